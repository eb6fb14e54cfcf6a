//! Stores the ID of the data directory at startup (`wal/directory_id.rs`).

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, HaltReason};
use crate::input::{DiskError, DiskReply};
use crate::node::marker_file::{MarkerChange, MarkerProgress};
use crate::types::DiskOp;
use crate::wal::directory_id_file as file_of;

/// Ensures that the data directory contains exactly one ID file, with the right ID.
pub(super) struct DirectoryId {
    number: u64,
    /// Whether the ID is in the replicated state or the log, so that a restart can recover it without the file.
    is_known: bool,
    /// Whether the member must not start without an ID.
    is_required: bool,
    /// Whether the file is required, and the disk had no space for it.
    lacks_space: bool,
    file: MarkerChange,
}

impl DirectoryId {
    /// Starts creating the file for the ID `number`, unless it exists or `number` is 0, and removes the other ID files
    /// in `found`. Such a file remains if the member was started on an empty directory before its data was restored.
    pub(super) fn begin(
        found: &[u64],
        number: u64,
        (is_known, is_required): (bool, bool),
        disk: &mut DiskQueue,
    ) -> DirectoryId {
        for other in found.iter().filter(|other| **other != number) {
            disk.issue(DiskAction::Remove { file: file_of(*other) });
        }
        let is_stored = number == 0 || found.contains(&number);
        let file = if is_stored { MarkerChange::Idle } else { MarkerChange::create(file_of(number), disk) };
        DirectoryId { number, is_known, is_required, lacks_space: false, file }
    }

    /// Returns whether the member cannot start until [`DirectoryId::retry`] finds space for the file.
    pub(super) fn lacks_space(&self) -> bool {
        self.lacks_space
    }

    /// Tries again to create the file, if the disk had no space for it.
    pub(super) fn retry(&mut self, disk: &mut DiskQueue) {
        if std::mem::take(&mut self.lacks_space) {
            self.file = MarkerChange::create(file_of(self.number), disk);
        }
    }

    /// Returns the ID, or 0 if the disk had no space for the file and a restart could not recover the ID.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Returns whether the ID was found in the replicated state or the log.
    pub(super) fn is_known(&self) -> bool {
        self.is_known
    }

    /// Returns whether no disk operation is outstanding: the ID file is durable, or none will be written.
    pub(super) fn is_done(&self) -> bool {
        self.file == MarkerChange::Idle && !self.lacks_space
    }

    /// Handles a completed disk operation. Returns false if the operation belongs to another component.
    ///
    /// # Errors
    /// Returns the reason to halt if the operation failed with an I/O error.
    pub(super) fn disk_done(
        &mut self,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        disk: &mut DiskQueue,
    ) -> Result<bool, HaltReason> {
        let progress = self.file.disk_done(op, result, disk);
        let progress =
            progress.map_err(|error| HaltReason::of_disk("create the ID file of the data directory".into(), error))?;
        if progress == MarkerProgress::NoSpace && !self.is_known {
            self.lacks_space = self.is_required;
            self.number = if self.is_required { self.number } else { 0 };
        }
        Ok(progress != MarkerProgress::NotOurs)
    }
}
