//! The write-ahead log (WAL): its record format, segments, durability watermark and crash recovery. This module does no
//! I/O itself; it turns values into disk actions and bytes back into values.
//!
//! Two things here are called a "mark" in file names and public identifiers. The *durability watermark* records how far
//! the WAL is known to be durable. A *snapshot record* is a WAL record stating that a checkpoint is durable.
//!
//! # Files
//!
//! - `member/wal/{seq:016x}-{index:016x}.wal`: the segments, in etcd's framing (contract, section 7), so that tools for
//!   etcd data directories can read them. The second number is the first entry index that the segment may contain.
//! - `member/wal/durable.marks`: the watermark, in two checksummed slots. It also records the first live segment, the
//!   number of boots, the highest term in which the member may have acted, and whether its peers can repair it.
//! - `member/wal/0…0-0…0.{boot}.marks`: an optional hard link to the watermark file, which the driver maintains.
//! - `member/wal/*.tmp`: files in preparation. They are never read, and are removed at startup.
//!
//! # Distinguishing a torn tail from corruption
//!
//! Records are written in order. Several writes may be in flight at once, up to a byte limit that each watermark
//! records. A write is in flight until an fsync issued after it completes, and nothing is acknowledged before then. A
//! commit index that nothing waits for is written without an fsync, and stays in flight until the next write's fsync.
//!
//! A power failure may lose any subset of the sectors in flight, each as a whole. A lost sector reads as zeros, because
//! space is preallocated with zeros, and a truncated tail is zeroed and fsynced before it is reused. A process crash
//! loses no completed write, but a write in progress may be missing or may end at a page boundary.
//!
//! Recovery classifies the first invalid record as follows:
//!
//! - *A watermark lies beyond it.* The record was durable, because a watermark is written only after the fsync that it
//!   describes. The watermark itself need not have been fsynced, as long as its checksum is valid. Recovery fails.
//! - *Valid records follow it*, further away than the in-flight limit. This also proves that it was durable, and
//!   recovery fails. Closer records prove nothing, since they may have been in flight at the same time. Two consecutive
//!   records with chained checksums are required, because a value can contain arbitrary bytes.
//! - *No sector of it is missing.* In a torn record, at least one sector's share is all zeros and the rest is as
//!   written. So if every share has non-zero bytes, the record is corrupt rather than torn, and it may have been
//!   acknowledged. The tail is truncated and the member enters repair (see the `consensus` module), or halts if repair
//!   is impossible.
//! - *A sector of it is missing.* This is what a crash leaves. The tail is truncated as never acknowledged, unless a
//!   watermark slot is corrupt. That slot may have covered the record, so recovery fails.
//!
//! The last rule has a blind spot. An acknowledged record of which the disk later zeroes a whole sector looks exactly
//! like a record whose sector was never written. The only difference is whether the fsync completed, and recording that
//! durably would take a second fsync before every acknowledgement. Instead, the window is kept short: a watermark is
//! written without an fsync on every tick in which the WAL grew, and with an fsync every ten ticks and after a
//! configured number of bytes. A zeroed sector therefore goes undetected only if it was written in the last tick before
//! a process crash, or after the newest watermark that survived a power failure (about ten ticks at most). Within that
//! window, a bit flip also passes for a torn write if the record's share of some sector is legitimately all zeros.
//! If the newest watermark is corrupt too, the window starts at the other one for records that vanish without a trace.
//!
//! The terms in which a member may have acted are known despite any data loss: no hard state is written before an
//! fsynced watermark allows its term, and no message is sent in a term before its hard state is durable.
//!
//! # Copies of a running member
//!
//! A tool that copies the files in name order, as `kubeadm upgrade` does, reads the watermark after the segments. The
//! copied watermark then lies beyond the copied log, exactly as if the disk had lost fsynced records. The link tells
//! the two apart: its name sorts before the segments, and on the member's own disk both names always have the same
//! bytes. If the link has an older watermark of the same boot, the directory is such a copy. The segments must reach
//! that older watermark, and any gap after it ends the log, because the writer may have overtaken the copier. A member
//! that its peers can rebuild is still held to the newer watermark.
//!
//! The link is named after its boot, and is removed at a shutdown. A copy that is written back over the member's files
//! thus keeps both contents.
//!
//! # Call order
//!
//! 1. Call [`Recovery::new`] with the directory listing, then [`Recovery::next_read`] and [`Recovery::feed`] until no
//!    read is left, then [`Recovery::finish`]. Nothing is written up to this point, whatever was found.
//! 2. Pick the newest of [`Recovered::marks`] whose checkpoint exists and for which [`Recovered::continues_from`]
//!    holds, and take the [`Recovered::entries_after`] it.
//! 3. Call [`Writer::open`] with [`Recovered::start`]. Before truncating a corrupt tail, it records the loss in an
//!    fsynced watermark. It then removes temporary files, zeroes the space after the last record, rewrites the records
//!    beyond the watermark (after a failed fsync they may exist only in the page cache), fsyncs, and increments the
//!    boot count. The node may serve once [`Writer::is_open`]; earlier appends are buffered.
//! 4. Call [`Writer::append`] as Raft requires and [`Writer::flush`] at the end of each step. Pass every `DiskDone` to
//!    [`Writer::on_disk_done`] first. Call [`Writer::retry_allocate`] on a timer.
//! 5. When a checkpoint is durable, [`Writer::append`] its snapshot record. When that write is durable and the
//!    checkpoint is the oldest one kept, call [`Writer::release_before`].
//! 6. To shut down, call [`Writer::stop`] and wait for [`Writer::is_stopped`].

mod directory_id;
mod entries;
pub(crate) mod etcds_log;
mod payload;
mod record;
mod recover;
mod sealed;
mod segment;
mod watermark;
mod writer;

#[cfg(test)]
mod tests;

use crate::config::NodeConfig;
use crate::encryption::Keyring;
use crate::types::{ClusterId, NodeId};

pub use crate::types::WriteId;
pub use directory_id::directory_ids;
pub(crate) use directory_id::{directory_id_file, draw_directory_id};
pub(crate) use entries::{decode_entries, encode_entries};
pub(crate) use recover::EntryReader;
pub use recover::{CutTail, LogPart, ReadFile, Recovered, Recovery, Salvaged, salvage};
pub(crate) use recover::{Rebuild, read_failed};
pub(crate) use watermark::Membership;
pub use watermark::{is_marks_link, is_plaintext, marks_link, recorded_incarnation_id, recorded_last_index};
pub use writer::{Claim, Progress, Writer, WriterStart};

/// The WAL directory, relative to the data directory.
pub const WAL_DIR: &str = "member/wal";

/// The durability watermark file, relative to the data directory. A driver should fsync it concurrently with the
/// segments, so that WAL writes do not wait for it.
pub const MARKS_FILE: &str = "member/wal/durable.marks";

/// The marker of a member that may have been wiped, which the node keeps beside its WAL.
pub(crate) const ABSTENTION_FILE: &str = "member/wal/abstains";

/// The prefix of the hard links to [`MARKS_FILE`]. Their names sort before all segments.
const LINK_PREFIX: &str = "member/wal/0000000000000000-0000000000000000.";

/// The sector size assumed when detecting torn writes (contract, section 7).
const SECTOR_BYTES: u64 = 512;

/// The largest valid index, sequence number or offset on disk, so that incrementing one cannot overflow.
const NUMBER_MAX: u64 = i64::MAX as u64;

/// The WAL's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalConfig {
    /// The member that owns the WAL.
    pub node_id: NodeId,
    /// The cluster ID to write if the WAL has to be created.
    pub cluster_id: ClusterId,
    /// The preallocated size of a segment in bytes, rounded up to whole sectors.
    pub segment_bytes: u64,
    /// The maximum number of writes in flight at once; at least 1.
    pub writes_in_flight_max: usize,
    /// The maximum size of one write in bytes, unless a single record is larger.
    pub write_bytes_max: usize,
    /// The maximum expected size of a record, in bytes.
    pub record_bytes_max: u64,
    /// A new durability watermark is due when this many more bytes have become durable.
    pub mark_interval_bytes: u64,
    /// A watermark that raises the bound on terms raises it by this many extra terms.
    pub terms_ahead: u64,
    /// The maximum size of one read during recovery, in bytes.
    pub read_bytes_max: u64,
    /// The master keys with which recovery decrypts.
    pub keyring: Keyring,
}

impl WalConfig {
    /// Extracts the WAL settings from a node's configuration.
    pub fn of(config: &NodeConfig) -> WalConfig {
        WalConfig {
            node_id: config.node_id,
            cluster_id: config.cluster_id,
            segment_bytes: config.wal_segment_bytes,
            writes_in_flight_max: config.wal_writes_in_flight_max.max(1),
            write_bytes_max: config.wal_write_bytes_max,
            record_bytes_max: config.request_bytes_max as u64 + (64 << 10),
            mark_interval_bytes: config.wal_mark_interval_bytes,
            terms_ahead: config.wal_terms_ahead,
            read_bytes_max: 256 << 10,
            keyring: Keyring::default(),
        }
    }

    /// Like [`WalConfig::of`], for a WAL that may be encrypted.
    pub fn with_keyring(config: &NodeConfig, keyring: &Keyring) -> WalConfig {
        WalConfig { keyring: keyring.clone(), ..WalConfig::of(config) }
    }

    /// Returns how many bytes at the end of the log can be written but not yet durable: the writes in flight, plus one
    /// record.
    ///
    /// If intact records follow a damaged one at a greater distance, the damaged one was durable, so it is corrupt and
    /// not torn.
    fn in_flight_bytes_max(&self) -> u64 {
        self.writes_in_flight_max as u64 * self.write_bytes_max as u64 + self.record_bytes_max
    }
}
