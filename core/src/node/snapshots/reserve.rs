//! The disk reserve: space that is set aside for the next checkpoint and one more WAL segment. Without it, a member
//! with a full disk could not write a checkpoint, and so could never release the WAL that fills the disk.
//!
//! The reserve is a file of that size, which grows with the state. When a checkpoint or the WAL runs out of space, the
//! file is removed. If the disk has too little space, the reserve takes what there is. While that is less than the next
//! checkpoint needs, clients' writes are rejected as on a full disk, so that the state does not outgrow it; deletions
//! and compactions make it fit again. If other programs have used all the space, there is no reserve, and only the
//! WAL's own space decides.

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, HaltReason};
use crate::input::{DiskError, DiskReply};
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::snapshot::{CHECKPOINT_DIR, RESERVE_FILE, snapshot_bytes};
use crate::types::DiskOp;

/// The number of ticks before a failed allocation is retried, and for which the WAL may lack space before it gets the
/// reserve.
const RETRY_TICKS: u64 = 10;

/// A store with value files also reserves this many, so that collection can copy the survivors of a deletion.
const VALUE_FILES: u64 = 2;

/// The maximum size of a checkpoint's header, which lists the members.
const HEADER_BYTES_MAX: u64 = 16 << 10;

/// The state of the reserve file.
#[derive(Default)]
pub(crate) struct Reserve {
    bytes: u64,
    stage: Stage,
    /// Whether the last allocation found the disk full.
    is_denied: bool,
    /// The size that was just denied. The next attempt asks for slightly less.
    refused_bytes: Option<u64>,
    /// The earliest tick for the next allocation.
    next_tick: u64,
    /// The tick since which the WAL has lacked space while no checkpoint was in progress.
    log_waits_since: Option<u64>,
}

#[derive(Clone, Copy, Default)]
enum Stage {
    #[default]
    Idle,
    /// Growing the file to this size.
    Growing(DiskOp, u64),
    /// Fsyncing the file, like all others, to limit the number of states that a power loss can leave.
    Syncing(DiskOp),
    /// Fsyncing its directory.
    SyncingDir(DiskOp),
    /// Removing the file to free its space.
    Going(DiskOp),
}

/// The effect of a completed disk operation on the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReserveProgress {
    /// The operation belongs to another component.
    NotOurs,
    /// The reserve has grown, or failed to grow.
    Kept,
    /// The reserve's space is free, so failed allocations may be retried.
    Gone,
}

/// Returns an upper bound on the size of the next checkpoint. A record's stored size exceeds its size in the file.
pub(super) fn checkpoint_bytes(store: &Store) -> u64 {
    snapshot_bytes(store.state.as_view()) + HEADER_BYTES_MAX
}

impl Reserve {
    /// Grows or shrinks the reserve to the size that is needed, and releases it to a WAL that has run out of space.
    /// `is_busy` says that a checkpoint or snapshot is being written, which needs space itself or will free some.
    pub(crate) fn maintain(&mut self, ctx: &NodeContext, log: &mut Log, store: &Store, is_busy: bool) {
        let checkpoint_bytes = checkpoint_bytes(store);
        self.update_lacks_reserve(log, checkpoint_bytes);
        if is_busy || log.writer.has_space() {
            self.log_waits_since = None;
        } else if log.ticks - *self.log_waits_since.get_or_insert(log.ticks) >= RETRY_TICKS {
            self.release(ctx.config.wal_segment_bytes, &mut log.disk);
        }
        // The WAL gets free space before the reserve does, because a deletion needs an entry.
        let may_grow = !is_busy && !ctx.is_stopping && !log.writer.lacks_space() && log.ticks >= self.next_tick;
        let value_files = if store.state.as_view().has_value_files() { VALUE_FILES } else { 0 };
        let needed_bytes = checkpoint_bytes + ctx.config.wal_segment_bytes + value_files * ctx.config.value_file_bytes;
        if !may_grow || !matches!(self.stage, Stage::Idle) {
            return;
        }
        if self.bytes < needed_bytes {
            let whole_bytes = needed_bytes + needed_bytes / 8;
            let size_bytes = self.refused_bytes.map_or(whole_bytes, a_little_less);
            let op = log.disk.issue(DiskAction::Allocate { file: RESERVE_FILE.into(), size_bytes });
            self.stage = Stage::Growing(op, size_bytes);
        } else if self.bytes / 2 > needed_bytes {
            // The state has shrunk. A smaller reserve is allocated afterwards.
            self.release(0, &mut log.disk);
        }
    }

    /// Records in `log` whether the reserve is too small for the next checkpoint.
    fn update_lacks_reserve(&self, log: &mut Log, checkpoint_bytes: u64) {
        let is_short = self.is_denied && (1..checkpoint_bytes).contains(&self.bytes);
        // The WAL keeps the segment with the last snapshot record until an entry follows it, so one must be accepted.
        let lacks = is_short && !log.writer.waits_for_entry();
        if log.lacks_reserve && !lacks && !log.writer.lacks_space() {
            log.has_refused_for_space = false;
        }
        log.lacks_reserve = lacks;
    }

    /// Starts removing the reserve file if it is idle and has at least `needed_bytes`. Returns whether it did, in which
    /// case [`ReserveProgress::Gone`] follows.
    pub(crate) fn release(&mut self, needed_bytes: u64, disk: &mut DiskQueue) -> bool {
        if self.bytes == 0 || self.bytes < needed_bytes || !matches!(self.stage, Stage::Idle) {
            return false;
        }
        let stage = Stage::Going(disk.issue(DiskAction::Remove { file: RESERVE_FILE.into() }));
        *self = Reserve { stage, ..Reserve::default() };
        true
    }

    /// Returns whether the reserve holds no space.
    pub(crate) fn is_gone(&self) -> bool {
        self.bytes == 0
    }

    /// Returns whether the reserve has yet to be allocated, after startup or after a release. A checkpoint must wait
    /// for that: otherwise the WAL would yield its space to the checkpoint, and reject writes although the disk is not
    /// full.
    pub(crate) fn needs_first_allocation(&self, log: &Log) -> bool {
        self.bytes == 0 && !self.is_denied && !log.writer.lacks_space()
    }

    /// Handles a completed disk operation, and issues the next one.
    ///
    /// # Errors
    /// Returns the reason to halt if the operation failed with an I/O error.
    pub(crate) fn disk_done(
        &mut self,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        log: &mut Log,
    ) -> Result<ReserveProgress, HaltReason> {
        let awaited = match self.stage {
            Stage::Growing(op, _) | Stage::Syncing(op) | Stage::SyncingDir(op) | Stage::Going(op) => Some(op),
            Stage::Idle => None,
        };
        if awaited != Some(op) {
            return Ok(ReserveProgress::NotOurs);
        }
        if let Err(DiskError::Io(error)) = result {
            return Err(HaltReason::Disk {
                what: format!("reserve disk space in {RESERVE_FILE}"),
                error: error.clone(),
            });
        }
        match std::mem::take(&mut self.stage) {
            Stage::Growing(_, size_bytes) => self.on_allocated(size_bytes, result.is_ok(), log),
            Stage::Syncing(_) => {
                self.stage = Stage::SyncingDir(log.disk.issue(DiskAction::SyncDir { dir: CHECKPOINT_DIR.into() }));
            }
            Stage::Going(_) => return Ok(ReserveProgress::Gone),
            Stage::SyncingDir(_) | Stage::Idle => {}
        }
        Ok(ReserveProgress::Kept)
    }

    fn on_allocated(&mut self, size_bytes: u64, is_done: bool, log: &mut Log) {
        self.is_denied = !is_done;
        if is_done {
            (self.bytes, self.refused_bytes) = (size_bytes, None);
            self.stage = Stage::Syncing(log.disk.issue(DiskAction::Sync { file: RESERVE_FILE.into() }));
        } else if a_little_less(size_bytes) > self.bytes.max(HEADER_BYTES_MAX) {
            self.refused_bytes = Some(size_bytes);
        } else {
            (self.refused_bytes, self.next_tick) = (None, log.ticks + RETRY_TICKS);
        }
    }
}

fn a_little_less(bytes: u64) -> u64 {
    bytes / 8 * 7
}
