//! The ID of a data directory, which lets peers detect that a member's directory was emptied or replaced.
//!
//! The ID is chosen at random, once. It is stored in the name of an empty file beside the WAL, where a damaged sector
//! cannot change it. Older versions of detcd ignore that file.

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, FileName, HaltReason};
use crate::input::{DiskError, DiskReply, Listing};
use crate::node::marker_file::{MarkerChange, MarkerProgress};
use crate::types::DiskOp;
use crate::wal::WAL_DIR;

/// The extension of the ID file.
const EXTENSION: &str = ".directory";

/// Ensures that the data directory contains exactly one ID file, with the right ID.
pub(super) struct DirectoryId {
    number: u64,
    /// Whether the ID is in the replicated state or the log, so that a restart can recover it without the file.
    is_known: bool,
    file: MarkerChange,
}

impl DirectoryId {
    /// Starts creating the file for the ID `number`, unless it exists or `number` is 0, and removes the other ID files
    /// in `found`. Such a file remains if the member was started on an empty directory before its data was restored.
    pub(super) fn begin(found: &[u64], number: u64, is_known: bool, disk: &mut DiskQueue) -> DirectoryId {
        for other in found.iter().filter(|other| **other != number) {
            disk.issue(DiskAction::Remove { file: file_of(*other) });
        }
        if number == 0 || found.contains(&number) {
            return DirectoryId { number, is_known, file: MarkerChange::Idle };
        }
        DirectoryId { number, is_known, file: MarkerChange::create(file_of(number), disk) }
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
        self.file == MarkerChange::Idle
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
            self.number = 0;
        }
        Ok(progress != MarkerProgress::NotOurs)
    }
}

fn file_of(number: u64) -> FileName {
    format!("{WAL_DIR}/{number:016x}{EXTENSION}").into()
}

/// Returns the IDs of all ID files in a directory listing. There is normally one.
pub(super) fn numbers_of(listing: &Listing) -> Vec<u64> {
    let number = |(file, _): &(String, u64)| {
        let name = file.strip_prefix(WAL_DIR)?.strip_prefix('/')?.strip_suffix(EXTENSION)?;
        u64::from_str_radix(name, 16).ok().filter(|_| name.len() == 16)
    };
    listing.files.iter().filter_map(number).collect()
}
