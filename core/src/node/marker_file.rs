//! Creates or removes an empty file beside the WAL, and then fsyncs the directory, which makes the change durable.

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, FileName};
use crate::input::{DiskError, DiskReply};
use crate::types::DiskOp;
use crate::wal::WAL_DIR;

/// The stage of a change, with the disk operation that it waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MarkerChange {
    /// No change is in progress.
    Idle,
    /// The file is being created or removed.
    Changing(DiskOp),
    /// The directory is being fsynced.
    Syncing(DiskOp),
}

/// What a completed disk operation means for a change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum MarkerProgress {
    /// The operation belongs to another component.
    NotOurs,
    /// The change waits for another operation.
    Busy,
    /// The change is durable.
    Durable,
    /// The change was abandoned, because the disk is full.
    NoSpace,
}

impl MarkerChange {
    /// Starts creating `file`.
    pub(crate) fn create(file: FileName, disk: &mut DiskQueue) -> MarkerChange {
        MarkerChange::Changing(disk.issue(DiskAction::Allocate { file, size_bytes: 0 }))
    }

    /// Starts removing `file`.
    pub(crate) fn remove(file: FileName, disk: &mut DiskQueue) -> MarkerChange {
        MarkerChange::Changing(disk.issue(DiskAction::Remove { file }))
    }

    /// Handles a completed disk operation.
    ///
    /// # Errors
    /// Returns the error if an operation of this change failed for another reason than a full disk.
    pub(crate) fn disk_done<'a>(
        &mut self,
        op: DiskOp,
        result: &'a Result<DiskReply, DiskError>,
        disk: &mut DiskQueue,
    ) -> Result<MarkerProgress, &'a DiskError> {
        let is_changed = *self == MarkerChange::Changing(op);
        if !is_changed && *self != MarkerChange::Syncing(op) {
            return Ok(MarkerProgress::NotOurs);
        }
        *self = MarkerChange::Idle;
        match result {
            Ok(_) if is_changed => {
                *self = MarkerChange::Syncing(disk.issue(DiskAction::SyncDir { dir: WAL_DIR.into() }));
                Ok(MarkerProgress::Busy)
            }
            Ok(_) => Ok(MarkerProgress::Durable),
            Err(DiskError::NoSpace) => Ok(MarkerProgress::NoSpace),
            Err(error) => Err(error),
        }
    }
}
