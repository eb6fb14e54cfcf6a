//! Bounds the log in memory, and keeps the entries that the recipient of a snapshot needs next.

use crate::effect::Outputs;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::snapshots::Snapshots;
use crate::node::store::Store;
use crate::types::LogIndex;

/// The in-memory log may grow to this multiple of its byte and entry limits while followers receive a snapshot or catch
/// up after one.
const LOG_FACTOR_SENDING: u64 = 8;

/// It may also grow to one of this many parts of the store in memory. The transfer of a large store takes long, and if
/// the log were dropped meanwhile, the follower would need one snapshot after another.
const LOG_PARTS_SENDING: u64 = 4;

/// What an entry takes in memory beside its data.
const ENTRY_BYTES: u64 = 64;

/// Returns whether the log in memory has reached `factor` times one of its limits.
fn is_full(ctx: &NodeContext, log: &Log, applied: LogIndex, factor: u64) -> bool {
    let entries_max = ctx.config.catchup_entries.saturating_add(ctx.config.checkpoint_entries.max(1));
    log.consensus.log_bytes() >= ctx.config.log_bytes_max.saturating_mul(factor)
        || applied.0.saturating_sub(log.consensus.log_base().0) >= entries_max.saturating_mul(factor)
}

impl Snapshots {
    /// Drops applied entries from memory when the log exceeds its limits. They stay in the WAL until a checkpoint
    /// covers them. A store with value files moves those that a follower needs into such files.
    pub(crate) fn trim_log(&self, ctx: &NodeContext, log: &mut Log, store: &mut Store, out: &mut Outputs) {
        if log.consensus.is_installing() {
            return;
        }
        let needed = |log: &Log| self.sending.oldest_needed(log.consensus.kept_after());
        if !store.values.log.is_empty() {
            store.values.log.advance(log, needed(log), out);
        }
        let applied = store.applied();
        if !is_full(ctx, log, applied, 1) {
            return;
        }
        let view = store.state.as_view();
        let bytes = log.consensus.log_bytes();
        let bytes_max = ctx.config.log_bytes_max;
        let entries = applied.0.saturating_sub(log.consensus.log_base().0);
        let may_grow = !is_full(ctx, log, applied, LOG_FACTOR_SENDING)
            || bytes + entries * ENTRY_BYTES < view.resident_bytes() / LOG_PARTS_SENDING;
        let may_keep = may_grow && self.sending.newest.may_keep(bytes.saturating_sub(bytes_max), self.memory());
        let at_most = match needed(log) {
            Some(needed) if may_keep => log.consensus.spilled().map_or(needed, |(_, last)| last).min(applied),
            _ => applied,
        };
        if bytes >= bytes_max {
            log.consensus.compact_to_bytes(bytes_max / 2, at_most);
        } else {
            log.consensus.compact(at_most.min(LogIndex(applied.0 - ctx.config.catchup_entries)));
        }
        if view.has_value_files()
            && is_full(ctx, log, applied, 1)
            && let Some(needed) = needed(log)
        {
            // Beyond the size of the store, another snapshot is cheaper.
            store.values.log.begin_file(ctx, log, needed, view.stored_bytes());
        }
    }
}
