//! The number of a data directory, by which others tell it from another one of the same member.
//!
//! It is drawn once and stands in the name of an empty file beside the log, where no damaged sector can change it.
//! Versions that do not know it pass such a file over.

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, FileName, HaltReason};
use crate::input::{DiskError, DiskReply, Listing};
use crate::types::DiskOp;
use crate::wal::WAL_DIR;

/// How the file's name ends.
const EXTENSION: &str = ".directory";

/// Sees to it that the files of a directory tell its number, and no other.
pub(super) struct DirectoryId {
    number: u64,
    /// The others know it, so that a later life learns it without the file.
    is_known: bool,
    stage: Stage,
}

enum Stage {
    Creating(DiskOp),
    Syncing(DiskOp),
    Done,
}

impl DirectoryId {
    /// The directory has `number`, or none if that is 0; its files tell those that were `found`. A start on an empty
    /// directory may have left one, before its data was brought back.
    pub(super) fn begin(found: &[u64], number: u64, is_known: bool, disk: &mut DiskQueue) -> DirectoryId {
        for other in found.iter().filter(|other| **other != number) {
            disk.issue(DiskAction::Remove { file: file_of(*other) });
        }
        if number == 0 || found.contains(&number) {
            return DirectoryId { number, is_known, stage: Stage::Done };
        }
        let op = disk.issue(DiskAction::Allocate { file: file_of(number), size_bytes: 0 });
        DirectoryId { number, is_known, stage: Stage::Creating(op) }
    }

    /// The number; 0 if there was no room for the file, so that a later life would not know it.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Whether the number is there to stay, or there is none.
    pub(super) fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done)
    }

    /// Takes a completion; whether it was for this.
    ///
    /// # Errors
    /// The disk failed.
    pub(super) fn disk_done(
        &mut self,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        disk: &mut DiskQueue,
    ) -> Result<bool, HaltReason> {
        let is_creating = match self.stage {
            Stage::Creating(awaited) if awaited == op => true,
            Stage::Syncing(awaited) if awaited == op => false,
            Stage::Creating(_) | Stage::Syncing(_) | Stage::Done => return Ok(false),
        };
        self.stage = match result {
            Ok(_) if is_creating => Stage::Syncing(disk.issue(DiskAction::SyncDir { dir: WAL_DIR.into() })),
            Ok(_) => Stage::Done,
            Err(DiskError::NoSpace) => {
                self.number = if self.is_known { self.number } else { 0 };
                Stage::Done
            }
            Err(DiskError::Io(error)) => {
                let what = "write down the number of the data directory".to_string();
                return Err(HaltReason::Disk { what, error: error.clone() });
            }
        };
        Ok(true)
    }
}

fn file_of(number: u64) -> FileName {
    format!("{WAL_DIR}/{number:016x}{EXTENSION}").into()
}

/// The numbers that the files of a directory tell: one, as a rule.
pub(super) fn numbers_of(listing: &Listing) -> Vec<u64> {
    let number = |(file, _): &(String, u64)| {
        let name = file.strip_prefix(WAL_DIR)?.strip_prefix('/')?.strip_suffix(EXTENSION)?;
        u64::from_str_radix(name, 16).ok().filter(|_| name.len() == 16)
    };
    listing.files.iter().filter_map(number).collect()
}
