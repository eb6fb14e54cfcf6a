//! Room on the disk that is kept for the next checkpoint and for another segment of the log. On a full disk a member
//! could not write its state down without it, and would never let go of the log that fills the disk.
//!
//! It is a file as long as both may get, and grows with the state. When one of them finds no room, the file goes, and
//! what it took is theirs. Where the disk does not have so much, it is what there is. While that is less than the next
//! checkpoint takes, clients are refused as if the log had no room: the state must not outgrow it, and deletions and
//! compactions make it fit again. If others took all that there was, nothing is left to be kept, and the log decides.

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, HaltReason};
use crate::input::{DiskError, DiskReply};
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::snapshots::checkpoint::stored_bytes;
use crate::node::store::Store;
use crate::snapshot::{CHECKPOINT_DIR, RESERVE_FILE};
use crate::types::DiskOp;

/// After it found no room, more is asked for so many ticks later; and so long the log may find none before it gets the
/// reserve.
const RETRY_TICKS: u64 = 10;

/// What a checkpoint takes beside records and leases: its header, which names the members.
const HEADER_BYTES_MAX: u64 = 16 << 10;

/// What a lease takes in a checkpoint, at most.
const LEASE_BYTES_MAX: u64 = 64;

/// The reserve of a member.
#[derive(Default)]
pub(crate) struct Reserve {
    bytes: u64,
    stage: Stage,
    /// The disk refused more when it was asked last.
    is_denied: bool,
    /// The disk refused this much just now, and is asked for a little less.
    refused_bytes: Option<u64>,
    /// Not before this tick is it asked again.
    next_tick: u64,
    /// Since which tick the log has no room, although no checkpoint is on its way.
    log_waits_since: Option<u64>,
}

#[derive(Clone, Copy, Default)]
enum Stage {
    #[default]
    Idle,
    /// Grows to so many bytes.
    Growing(DiskOp, u64),
    /// That becomes durable, as all else does: a loss of power leaves few states to begin with.
    Syncing(DiskOp),
    /// So does its name.
    SyncingDir(DiskOp),
    /// Makes room for others.
    Going(DiskOp),
}

/// What a completion meant to the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReserveProgress {
    /// It was for somebody else.
    NotOurs,
    /// It has grown, or could not.
    Kept,
    /// It is gone: whoever was refused may ask again.
    Gone,
}

/// What the next checkpoint may take: by the replicated measure, a record takes more than its bytes there.
fn checkpoint_bytes(store: &Store) -> u64 {
    let view = store.state.as_view();
    stored_bytes(&store.state) + view.lease_count() * LEASE_BYTES_MAX + view.auth().stored_bytes() + HEADER_BYTES_MAX
}

impl Reserve {
    /// Sees to it that the reserve is as large as it has to be, and gives it to a log that needs it. `is_busy` while
    /// something is written that needs room itself, or makes some.
    pub(crate) fn maintain(&mut self, ctx: &NodeContext, log: &mut Log, store: &Store, is_busy: bool) {
        let checkpoint_bytes = checkpoint_bytes(store);
        self.update_lacks_reserve(log, checkpoint_bytes);
        if is_busy || log.writer.has_room() {
            self.log_waits_since = None;
        } else if log.ticks - *self.log_waits_since.get_or_insert(log.ticks) >= RETRY_TICKS {
            self.release(ctx.config.wal_segment_bytes, &mut log.disk);
        }
        // The log comes first: without it nothing can be deleted.
        let may_grow = !is_busy && !ctx.is_stopping && !log.writer.lacks_room() && log.ticks >= self.next_tick;
        let needed_bytes = checkpoint_bytes + ctx.config.wal_segment_bytes;
        if !may_grow || !matches!(self.stage, Stage::Idle) {
            return;
        }
        if self.bytes < needed_bytes {
            let whole_bytes = needed_bytes + needed_bytes / 8;
            let size_bytes = self.refused_bytes.map_or(whole_bytes, a_little_less);
            let op = log.disk.issue(DiskAction::Allocate { file: RESERVE_FILE.into(), size_bytes });
            self.stage = Stage::Growing(op, size_bytes);
        } else if self.bytes / 2 > needed_bytes {
            // The state has shrunk; a smaller one takes its place.
            self.release(0, &mut log.disk);
        }
    }

    /// Tells the log whether there is enough for the next checkpoint.
    fn update_lacks_reserve(&self, log: &mut Log, checkpoint_bytes: u64) {
        let is_short = self.is_denied && (1..checkpoint_bytes).contains(&self.bytes);
        // The log keeps a segment for the mark of the last checkpoint until an entry follows it: one has to be taken.
        let lacks = is_short && !log.writer.waits_for_entry();
        if log.lacks_reserve && !lacks && !log.writer.lacks_room() {
            log.has_refused_for_space = false;
        }
        log.lacks_reserve = lacks;
    }

    /// Gives the room to whoever was refused some, if there is as much as that needs. Whether there is anything to wait
    /// for.
    pub(crate) fn release(&mut self, needed_bytes: u64, disk: &mut DiskQueue) -> bool {
        if self.bytes == 0 || self.bytes < needed_bytes || !matches!(self.stage, Stage::Idle) {
            return false;
        }
        let stage = Stage::Going(disk.issue(DiskAction::Remove { file: RESERVE_FILE.into() }));
        *self = Reserve { stage, ..Reserve::default() };
        true
    }

    /// Whether there is nothing left of it.
    pub(crate) fn is_gone(&self) -> bool {
        self.bytes == 0
    }

    /// Whether the disk has yet to be asked for it: after a start, and once it made room for others. A checkpoint that
    /// began before would have the log yield to it, and refuse writes, on a disk that is not full.
    pub(crate) fn awaits_first_allocation(&self, log: &Log) -> bool {
        self.bytes == 0 && !self.is_denied && !log.writer.lacks_room()
    }

    /// Takes a completion.
    ///
    /// # Errors
    /// The disk failed: the node must not go on.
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
            return Err(HaltReason::Disk { what: format!("keep room in {RESERVE_FILE}"), error: error.clone() });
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
