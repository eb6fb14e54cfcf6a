//! The disk reserve: a file that holds the space which [the account](crate::node::space) sets aside.
//!
//! It grows with the state. If the disk has too little space, it finds out by bisection how much there is, and takes
//! that. It is *lent* by removing the file, and is allocated again once the borrowers are done.

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, HaltReason};
use crate::input::{DiskError, DiskReply};
use crate::node::log::Log;
use crate::node::space::{Grants, Holding};
use crate::snapshot::{CHECKPOINT_DIR, RESERVE_FILE};
use crate::types::DiskOp;

/// The number of ticks before a failed allocation is retried.
const RETRY_TICKS: u64 = 10;

/// The search for the free space ends within one of this many parts of it.
const PRECISION_PARTS: u64 = 64;

/// A reserve of less than this could not even take a checkpoint's header.
const BYTES_MIN: u64 = 16 << 10;

/// The state of the reserve file.
#[derive(Default)]
pub(crate) struct Reserve {
    bytes: u64,
    stage: Stage,
    /// Whether the last search has ended with less than was needed.
    is_denied: bool,
    /// During a search, the smallest size that the disk has refused.
    refused_bytes: Option<u64>,
    /// The earliest tick for the next search.
    next_tick: u64,
    /// Whether a borrower waits for the end of a disk operation or a search.
    is_requested: bool,
    loan: Option<Loan>,
    is_oversized: bool,
}

/// It lasts until the reserve has been allocated again.
struct Loan {
    /// The size of the reserve, the checkpoints and the value files when the loan began.
    capacity_bytes: u64,
    is_recalled: bool,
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

impl Reserve {
    pub(super) fn holding(&self) -> Holding {
        match self {
            Reserve { loan: Some(Loan { is_recalled: true, .. }), .. } => Holding::Recalled,
            Reserve { loan: Some(_), .. } => Holding::Lent,
            Reserve { is_denied: true, .. } | Reserve { refused_bytes: Some(_), .. } => Holding::Denied,
            Reserve { bytes: 0, .. } => Holding::Pending,
            Reserve { .. } => Holding::Granted,
        }
    }

    /// Returns the size of the reserve, or what is left of a loan if the checkpoints and value files take `held_bytes`.
    pub(super) fn spare_bytes(&self, held_bytes: u64) -> u64 {
        self.loan.as_ref().map_or(self.bytes, |loan| loan.capacity_bytes.saturating_sub(held_bytes))
    }

    /// Returns whether the reserve is finding out how much space there is. Borrowers should wait for that.
    pub(super) fn is_unsettled(&self) -> bool {
        self.refused_bytes.is_some() || matches!(self.holding(), Holding::Pending | Holding::Recalled)
    }

    /// Returns whether the state has shrunk, and the file has yet to follow.
    pub(crate) fn is_oversized(&self) -> bool {
        self.is_oversized
    }

    /// Asks for a loan of at least `needed_bytes`. Returns whether [`ReserveProgress::Gone`] follows.
    pub(super) fn request(&mut self, needed_bytes: u64) -> bool {
        let may_have = self.bytes >= needed_bytes.max(1) || self.refused_bytes.is_some();
        self.is_requested |= may_have || matches!(self.stage, Stage::Growing(..));
        self.is_requested || self.is_going()
    }

    /// Returns whether the file has at least `needed_bytes`, and nothing is being done to it.
    pub(super) fn can_lend(&self, needed_bytes: u64) -> bool {
        self.bytes >= needed_bytes && self.refused_bytes.is_none() && matches!(self.stage, Stage::Idle)
    }

    /// Ends the loan, if there is one, as soon as the reserve may grow.
    pub(super) fn recall(&mut self) {
        self.loan.iter_mut().for_each(|loan| loan.is_recalled = true);
    }

    /// Returns whether the borrowers have yet to learn that the file is gone.
    pub(super) fn is_going(&self) -> bool {
        matches!(self.stage, Stage::Going(_))
    }

    /// Lets the next search begin at once, because files have been removed.
    pub(super) fn expect_space(&mut self) {
        self.next_tick = 0;
    }

    /// Returns whether a borrower waits.
    pub(super) fn is_requested(&self) -> bool {
        self.is_requested
    }

    /// Takes the next step towards what the account `grants`. Returns whether that has begun a loan, which needs the
    /// `held_bytes` of the checkpoints and value files.
    pub(super) fn maintain(&mut self, grants: &Grants, held_bytes: u64, log: &mut Log) -> bool {
        let needed_bytes = grants.reserve_bytes;
        self.is_oversized = self.bytes / 3 * 2 > needed_bytes;
        if !matches!(self.stage, Stage::Idle) {
            return false;
        }
        let whole_bytes = needed_bytes + needed_bytes / 8;
        if let Some(refused_bytes) = self.refused_bytes {
            let gap_bytes = refused_bytes.min(whole_bytes).saturating_sub(self.bytes);
            let is_close = gap_bytes <= self.bytes / PRECISION_PARTS || refused_bytes <= BYTES_MIN;
            if !is_close && self.bytes < needed_bytes {
                self.grow(self.bytes + gap_bytes / 2, &mut log.disk);
                return false;
            }
            self.refused_bytes = None;
            self.loan = None;
            self.is_denied = self.bytes < needed_bytes;
            self.next_tick = log.ticks + RETRY_TICKS;
        }
        if self.is_requested && log.writer.is_allocating() {
            // That allocation runs on another thread, and could take the loan.
            return false;
        }
        if std::mem::take(&mut self.is_requested) {
            let capacity_bytes = self.loan.as_ref().map_or(held_bytes + self.bytes, |it| it.capacity_bytes);
            self.remove(&mut log.disk);
            self.loan = Some(Loan { capacity_bytes, is_recalled: false });
            return true;
        }
        let may_search = self.loan.as_ref().map_or(!self.is_denied || log.ticks >= self.next_tick, |it| it.is_recalled);
        if self.bytes >= needed_bytes {
            self.is_denied = false;
        } else if grants.may_reserve && may_search {
            self.grow(whole_bytes, &mut log.disk);
        }
        if grants.may_reserve && self.is_oversized {
            // A smaller reserve is allocated afterwards.
            self.remove(&mut log.disk);
        }
        false
    }

    fn grow(&mut self, size_bytes: u64, disk: &mut DiskQueue) {
        let op = disk.issue(DiskAction::Allocate { file: RESERVE_FILE.into(), size_bytes });
        self.stage = Stage::Growing(op, size_bytes);
    }

    fn remove(&mut self, disk: &mut DiskQueue) {
        let stage = Stage::Going(disk.issue(DiskAction::Remove { file: RESERVE_FILE.into() }));
        *self = Reserve { stage, ..Reserve::default() };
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
            Stage::Growing(_, size_bytes) if result.is_err() => self.refused_bytes = Some(size_bytes),
            Stage::Growing(_, size_bytes) => {
                self.bytes = size_bytes;
                if self.refused_bytes.is_none() {
                    self.loan = None;
                    self.is_denied = false;
                }
                self.stage = Stage::Syncing(log.disk.issue(DiskAction::Sync { file: RESERVE_FILE.into() }));
            }
            Stage::Syncing(_) => {
                self.stage = Stage::SyncingDir(log.disk.issue(DiskAction::SyncDir { dir: CHECKPOINT_DIR.into() }));
            }
            Stage::Going(_) => return Ok(ReserveProgress::Gone),
            Stage::SyncingDir(_) | Stage::Idle => {}
        }
        Ok(ReserveProgress::Kept)
    }
}
