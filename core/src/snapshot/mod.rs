//! The snapshot format: the whole replicated state as a sequence of checksummed chunks. It is used both for checkpoint
//! files and for snapshots sent to peers.
//!
//! ```text
//! chunk   := length u32 | number u64 | payload | crc32c u32      length of the payload; all numbers little-endian
//! payload := kind u8 | body                                      the checksum covers everything before it
//! kinds   := 1 header, once, first | 5 users, if there ever were any | 2 leases | 3 records | 4 trailer, once, last
//! ```
//!
//! The sections come in this order and each is sorted, so one view always produces the same bytes. Values are
//! written in the form in which the member stores them (`records`). A checkpoint refers to the values in value files,
//! and a snapshot contains them. The trailer holds the item counts and the state digest. A snapshot always replaces the
//! existing state; merging the two would bring back removed members (the planted bug zombie-member).

mod assembly;
mod auth;
mod codec;
mod file_name;
mod header;
mod load;
mod prepare;
mod records;
mod sealed;
mod skim;
mod write;

use std::fmt;

use crate::effect::HaltReason;
use crate::encryption::KeyError;
use crate::state_machine::{StateMachine, StoreView};
use crate::types::ClusterId;

pub(crate) use assembly::Assembly;
pub(crate) use file_name::RESERVE_FILE;
pub use file_name::{CHECKPOINT_DIR, checkpoint_name, parse_checkpoint_name};
pub(crate) use load::read_standby_source;
pub use load::{SnapshotHeader, SnapshotLoader, read_header};
pub use sealed::CheckpointLoader;
pub(crate) use sealed::{CheckpointSealer, SEALED_MAGIC};
pub use write::SnapshotWriter;

pub use crate::log::SnapshotMeta;

/// The maximum length of a payload. Real ones are far shorter; this only bounds what a corrupt length can allocate.
const PAYLOAD_BYTES_MAX: usize = 1 << 30;

/// The size of the length and the chunk number that precede the payload.
const CHUNK_HEAD_BYTES: usize = 12;

/// The checksum after the payload.
const CHUNK_TAIL_BYTES: usize = 4;

/// The encoded size of a lease: its ID, TTL, remaining TTL and the index of its grant.
const LEASE_BYTES: usize = 32;

/// The magic bytes at the start of the header, which name the format and its version.
const MAGIC: &[u8; 8] = b"detcdck4";

/// The magic bytes of a state that has, or has had, users or roles.
const MAGIC_WITH_USERS: &[u8; 8] = b"detcdck5";

/// The magic bytes of a state with compressed values. A flag in the header says whether it has users.
const MAGIC_COMPRESSED: &[u8; 8] = b"detcdck6";

/// The magic bytes of a standby. The standby's state follows them, and then the magic bytes of the remaining header.
const MAGIC_OF_STANDBY: &[u8; 8] = b"detcdck8";

/// The magic bytes of a state with value files. The table of those files follows them, and then the remaining header.
const MAGIC_WITH_VALUE_FILES: &[u8; 8] = b"detcdck9";

/// An upper bound on the size of an entry in that table.
const FILE_ENTRY_BYTES: u64 = 128;

/// The magic bytes of a state that says how its last terms began. That list follows, and then the remaining header.
const MAGIC_WITH_TERM_STARTS: &[u8; 8] = b"detcdckA";

/// The encoded size of the start of a term: its index, its number and its fingerprint.
const TERM_START_BYTES: u64 = 24;

/// The magic bytes of a cluster at version 1, whose header lacks the fields added since.
const MAGIC_OF_VERSION_1: &[u8; 8] = b"detcdck3";

/// Returns an upper bound on the size of a checkpoint of `view`, without the members in its header. Without value
/// files, that is also the size of its snapshot.
pub(crate) fn snapshot_bytes(view: &StoreView) -> u64 {
    // As much again covers the framing, even of a chunk with one lease.
    let lease_bytes = 2 * LEASE_BYTES as u64;
    let table_bytes = view.values_on_disk().files * FILE_ENTRY_BYTES;
    let term_bytes = view.store.term_starts.as_slice().len() as u64 * TERM_START_BYTES;
    view.resident_bytes() + view.lease_count() * lease_bytes + view.auth().stored_bytes() + table_bytes + term_bytes
}

/// What a chunk contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ChunkKind {
    Header = 1,
    Leases = 2,
    Records = 3,
    Trailer = 4,
    Auth = 5,
}

/// The reason why a snapshot could not be loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The data ends before the trailer.
    Incomplete,
    /// The data does not start with a snapshot header of a supported version.
    NotASnapshot,
    /// The header is intact, and names a later format than this build supports.
    NewerFormat,
    /// A chunk is corrupt.
    Damaged {
        /// The number of the chunk, from 0.
        chunk: u64,
        /// The byte offset of the chunk.
        offset: u64,
        /// A description of the corruption.
        what: &'static str,
    },
    /// A chunk has a valid checksum, but cannot be decrypted or authenticated.
    Encryption {
        /// The byte offset of the chunk.
        offset: u64,
        /// The cause.
        error: KeyError,
    },
    /// Every chunk is valid, but the loaded state does not match the trailer.
    Inconsistent {
        /// A description of the mismatch.
        what: &'static str,
    },
}

impl SnapshotError {
    /// Converts the error into the halt reason for a corrupt checkpoint `file`.
    pub(crate) fn in_file(&self, file: &str) -> HaltReason {
        if *self == SnapshotError::NewerFormat {
            // A newer format must not be reported as corruption, which would start a repair.
            return HaltReason::TooOld { what: format!("{file} has a newer format") };
        }
        if let SnapshotError::Encryption { offset, error } = self.clone() {
            return HaltReason::Encryption { file: file.to_owned(), offset, error };
        }
        let offset = if let SnapshotError::Damaged { offset, .. } = self { *offset } else { 0 };
        HaltReason::Damaged { file: file.to_owned(), offset, what: self.to_string() }
    }
}

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SnapshotError::Incomplete => f.write_str("the snapshot is incomplete"),
            SnapshotError::NotASnapshot => f.write_str("not a snapshot, or an unsupported snapshot version"),
            SnapshotError::NewerFormat => f.write_str("the snapshot was written by a newer version of detcd"),
            SnapshotError::Damaged { chunk, offset, what } => {
                write!(f, "the snapshot is damaged in chunk {chunk} at offset {offset}: {what}")
            }
            SnapshotError::Encryption { offset, error } => write!(f, "cannot read offset {offset}: {error}"),
            SnapshotError::Inconsistent { what } => write!(f, "the snapshot is inconsistent: {what}"),
        }
    }
}

impl std::error::Error for SnapshotError {}

/// Checks that `state`, which was loaded from the checkpoint `file`, is of the cluster that the WAL belongs to.
pub(crate) fn check_cluster(file: &str, state: &StateMachine, wal_cluster_id: ClusterId) -> Result<(), HaltReason> {
    let found = state.as_view().cluster_id();
    if found != wal_cluster_id {
        let what = format!("checkpoint {file} belongs to cluster {found}, but the WAL belongs to another");
        return Err(HaltReason::Foreign { what });
    }
    Ok(())
}
