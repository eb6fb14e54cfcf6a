//! Moves large values into value files, when a store outgrows its memory. Keys and small values always stay in memory.
//!
//! Like compression, this is local to a member: no digest, hash, quota or response depends on where a value is.
//!
//! - `builder` chooses the values of a file, and encodes it.
//! - `new_file` makes it durable, and only then replaces the records. So a checkpoint may name any file of its store.
//! - `placer` repeats that for a store that grows, whether it is applied to, replayed or loaded.
//! - `directory` knows the files on the disk, and reads from them for a step.
//! - `spool` does the same as `placer` for a tool, synchronously and with temporary files.

pub(crate) mod builder;
pub(crate) mod directory;
pub(crate) mod new_file;
pub(crate) mod placer;
pub(crate) mod spool;

use crate::config::{NodeConfig, VALUE_FILES_SINCE};
use crate::state_machine::store::Store;

/// A store that has value files keeps its newest records in memory, up to one of this many parts of the budget. The
/// rest is left for the view of a backup or a snapshot, which keeps those records while newer ones take their place.
const KEPT_PARTS: u64 = 4;

/// Returns whether the cluster version allows `store` to have value files. A restored store may have them before its
/// cluster has agreed on a version, because no older release can have that state.
pub(crate) fn is_allowed(store: &Store) -> bool {
    store.settled.version >= VALUE_FILES_SINCE || !store.mvcc.history.files.is_empty()
}

/// If `store` is due for another value file, returns the size of the newest records that stay in memory. Another store
/// may take `beside_bytes` of the same budget.
pub(crate) fn due(config: &NodeConfig, store: &Store, beside_bytes: u64) -> Option<u64> {
    let budget_bytes = config.value_budget_bytes?;
    let kept_bytes = budget_bytes / KEPT_PARTS;
    let history = &store.mvcc.history;
    let is_due = history.unplaced_bytes() >= kept_bytes + config.value_file_bytes.max(1)
        && (!history.files.is_empty() || store.size().memory_bytes() + beside_bytes > budget_bytes);
    is_due.then_some(kept_bytes)
}
