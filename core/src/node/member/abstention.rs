//! The marker file that keeps a possibly wiped member from voting after a restart.
//!
//! Such a member is recognized by its empty log (ARCHITECTURE.md, "Member identity"). A part of the log looks like that
//! of any lagging member, so the marker must be durable before the first entry is written. It is removed when the
//! member has caught up. Older versions of detcd ignore it.

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, HaltReason};
use crate::input::{DiskError, DiskReply, Listing};
use crate::types::DiskOp;
use crate::wal::{ABSTENTION_FILE, WAL_DIR};

/// Creates and removes the marker file.
pub(crate) struct AbstentionMarker {
    /// Whether the file existed after the last completed change.
    exists: bool,
    stage: Stage,
}

enum Stage {
    /// The file is being created or removed.
    Changing(DiskOp),
    Syncing(DiskOp),
    Idle,
}

impl AbstentionMarker {
    /// Looks for the marker in the listing of a data directory.
    pub(crate) fn find(listing: &Listing) -> AbstentionMarker {
        AbstentionMarker { exists: listing.files.iter().any(|(name, _)| name == ABSTENTION_FILE), stage: Stage::Idle }
    }

    /// Returns whether the marker exists, and is not being removed.
    pub(super) fn is_set(&self) -> bool {
        self.exists && matches!(self.stage, Stage::Idle)
    }

    /// Starts creating or removing the marker if it disagrees with `abstains`, unless a change is in progress.
    pub(super) fn update(&mut self, abstains: bool, disk: &mut DiskQueue) {
        if self.exists != abstains && matches!(self.stage, Stage::Idle) {
            let file = ABSTENTION_FILE.into();
            let action =
                if abstains { DiskAction::Allocate { file, size_bytes: 0 } } else { DiskAction::Remove { file } };
            self.stage = Stage::Changing(disk.issue(action));
        }
    }

    /// Handles a completed disk operation. Returns false if the operation belongs to another component. A change that
    /// finds the disk full is retried by the next update.
    ///
    /// # Errors
    /// Returns the reason to halt if the operation failed with an I/O error.
    pub(super) fn disk_done(
        &mut self,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        disk: &mut DiskQueue,
    ) -> Result<bool, HaltReason> {
        if !matches!(self.stage, Stage::Changing(awaited) | Stage::Syncing(awaited) if awaited == op) {
            return Ok(false);
        }
        self.stage = match (result, &self.stage) {
            (Ok(_), Stage::Changing(_)) => Stage::Syncing(disk.issue(DiskAction::SyncDir { dir: WAL_DIR.into() })),
            (Ok(_), _) => {
                self.exists = !self.exists;
                Stage::Idle
            }
            (Err(DiskError::NoSpace), _) => Stage::Idle,
            (Err(error), _) => return Err(HaltReason::of_disk(format!("create or remove {ABSTENTION_FILE}"), error)),
        };
        Ok(true)
    }
}
