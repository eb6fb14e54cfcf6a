//! A disk worker: performs disk actions one at a time, and caches open files.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::effect::FileName;
use detcd_core::{DiskAction, DiskError, DiskReply};

use super::reclaim::SpaceReclaimer;
use super::sync_pace::SyncPace;
use super::value_files::ValueFiles;
use super::{DataDir, is_value_file, wal_reserve};
use crate::os::durable;
use crate::os::fs::{File, OpenMode, fs};
use crate::os::host::Host;

/// How many files a worker keeps open. Files with unsynced writes stay open beyond that.
const OPEN_FILES_MAX: usize = 16;

struct Opened {
    file: File,
    contents: Contents,
    /// The bytes written since the last fsync.
    unsynced_bytes: u64,
    pace: SyncPace,
}

/// Whether an open file has unsynced writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contents {
    /// It was just opened, so it may have unsynced writes from before.
    Unknown,
    /// It was written since the last fsync.
    Written,
    /// It has no unsynced writes.
    Synced,
}

/// The state of one disk thread: its open files, and how much has been written to them since their last fsync.
pub struct Worker {
    host: Host,
    dir: Arc<DataDir>,
    reclaimer: SpaceReclaimer,
    opened: BTreeMap<FileName, Opened>,
    /// The size of the allocation that found the disk full, until one at least as large succeeds.
    lacked_bytes: Option<u64>,
    /// The readers that must outlast the removal of their files.
    pub value_files: Option<ValueFiles>,
}

impl Worker {
    /// Creates a worker for `dir` with no open files.
    pub fn new(host: Host, dir: Arc<DataDir>, reclaimer: SpaceReclaimer) -> Worker {
        Worker { host, dir, reclaimer, opened: BTreeMap::new(), lacked_bytes: None, value_files: None }
    }

    /// Performs one disk action, blocking until it is done.
    pub async fn perform(&mut self, action: DiskAction) -> Result<DiskReply, DiskError> {
        let done = |()| DiskReply::Done;
        match action {
            DiskAction::Allocate { file, size_bytes } => {
                let mut allocated = self.allocate(&file, size_bytes);
                if allocated == Err(DiskError::NoSpace) && self.reclaimer.wait_idle().await {
                    allocated = self.allocate(&file, size_bytes);
                }
                if allocated == Err(DiskError::NoSpace) && wal_reserve::release(&self.dir, &file) {
                    allocated = self.allocate(&file, size_bytes);
                } else if allocated.is_ok() {
                    wal_reserve::replenish(&self.dir, &file, size_bytes);
                }
                self.log_disk_space(&file, size_bytes, &allocated);
                return allocated.map(done);
            }
            DiskAction::Append { file, offset, bytes } => self.append(&file, offset, &bytes).map(done),
            DiskAction::Read { file, offset, len } => self.read(&file, offset, len).map(DiskReply::Data),
            DiskAction::Rename { from, to } => self.rename(&from, to).map(done),
            DiskAction::Remove { file } => self.remove(&file).map(done),
            DiskAction::Sync { file } => self.sync(&file).map(done),
            DiskAction::SyncDir { dir } => durable::sync_dir(&self.dir.path_of(&dir)).map(done),
        }
        .map_err(|error| DiskError::Io(error.to_string()))
    }

    fn allocate(&mut self, name: &FileName, size_bytes: u64) -> Result<(), DiskError> {
        let failed = |error: io::Error| DiskError::Io(error.to_string());
        let created = match self.create(name) {
            Ok(created) => created,
            Err(error) if no_space(&error) => return Err(DiskError::NoSpace),
            Err(error) => return Err(failed(error)),
        };
        let opened = self.open(name).map_err(failed)?;
        let old_bytes = opened.file.metadata().map_err(failed)?.len;
        if let Err(error) = opened.file.grow(old_bytes, size_bytes) {
            // A failed allocation must have no effect, so undo any partial growth.
            opened.file.set_len(old_bytes).map_err(failed)?;
            if created {
                self.opened.remove(name);
                fs().remove_file(&self.dir.path_of(name)).map_err(failed)?;
            }
            return Err(if no_space(&error) { DiskError::NoSpace } else { failed(error) });
        }
        opened.contents = Contents::Written;
        Ok(())
    }

    /// Creates a file unless it exists, and returns whether it did.
    fn create(&mut self, name: &FileName) -> io::Result<bool> {
        if self.opened.contains_key(name) {
            return Ok(false);
        }
        match fs().open(&self.dir.path_of(name), OpenMode::CreateNew) {
            Ok(file) => {
                self.keep(name.clone(), file);
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Logs once when the disk becomes full and once when it has space again. Failed allocations are retried
    /// constantly.
    fn log_disk_space(&mut self, file: &FileName, bytes: u64, allocated: &Result<(), DiskError>) {
        match (allocated, self.lacked_bytes) {
            (Err(DiskError::NoSpace), None) => {
                let path = self.dir.path_of(file);
                tracing::warn!(
                    path = %path.display(),
                    bytes,
                    "failed to allocate disk space: no space left on device; writes may be rejected. Free space on \
                     this disk, or delete keys and compact"
                );
                self.lacked_bytes = Some(bytes);
            }
            (Ok(()), Some(lacked)) if bytes >= lacked => {
                tracing::info!(path = %self.dir.path_of(file).display(), bytes, "disk space is available again");
                self.lacked_bytes = None;
            }
            _ => {}
        }
    }

    fn append(&mut self, name: &FileName, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let opened = self.open(name)?;
        opened.contents = Contents::Written;
        opened.file.write_all_at(bytes, offset)?;
        opened.unsynced_bytes += bytes.len() as u64;
        if opened.unsynced_bytes >= opened.pace.interval_bytes {
            let begun = self.host.now();
            self.sync(name)?;
            let took = self.host.now() - begun;
            self.open(name)?.pace.record(took);
        }
        Ok(())
    }

    fn read(&mut self, name: &FileName, offset: u64, len: u64) -> io::Result<Bytes> {
        // Another worker may remove a value file, whose space an open descriptor would keep.
        let value_file = is_value_file(name).then(|| fs().open(&self.dir.path_of(name), OpenMode::Read));
        let value_file = value_file.transpose()?;
        let file = match &value_file {
            Some(file) => file,
            None => &self.open(name)?.file,
        };
        let rest = file.metadata()?.len.saturating_sub(offset).min(len);
        file.read_vec_at(usize::try_from(rest).map_err(io::Error::other)?, offset).map(Bytes::from)
    }

    fn rename(&mut self, from: &FileName, to: FileName) -> io::Result<()> {
        fs().rename(&self.dir.path_of(from), &self.dir.path_of(&to))?;
        self.opened.remove(&to);
        if let Some(opened) = self.opened.remove(from) {
            self.opened.insert(to, opened);
        }
        Ok(())
    }

    fn remove(&mut self, name: &FileName) -> io::Result<()> {
        let path = self.dir.path_of(name);
        let file = self.opened.remove(name).map(|opened| opened.file);
        let file = if is_value_file(name) {
            self.value_files.iter().try_for_each(|files| files.keep_readable(name))?;
            // The reclaimer would truncate it under its readers.
            None
        } else {
            file.or_else(|| fs().open(&path, OpenMode::Write).ok())
        };
        match fs().remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            other => other?,
        }
        if let Some(file) = file {
            self.reclaimer.reclaim(file);
        }
        Ok(())
    }

    fn sync(&mut self, name: &FileName) -> io::Result<()> {
        let opened = self.open(name)?;
        if opened.contents != Contents::Synced {
            opened.file.sync_data()?;
        }
        (opened.unsynced_bytes, opened.contents) = (0, Contents::Synced);
        Ok(())
    }

    fn open(&mut self, name: &FileName) -> io::Result<&mut Opened> {
        if !self.opened.contains_key(name) {
            let file = fs().open(&self.dir.path_of(name), OpenMode::Write)?;
            self.keep(name.clone(), file);
        }
        Ok(self.opened.get_mut(name).expect("kept just now"))
    }

    fn keep(&mut self, name: FileName, file: File) {
        if self.opened.len() >= OPEN_FILES_MAX {
            // Keep files with unsynced writes open: after a close, a writeback error might never be reported.
            self.opened.retain(|_, opened| opened.contents == Contents::Written);
        }
        self.opened
            .insert(name, Opened { file, contents: Contents::Unknown, unsynced_bytes: 0, pace: SyncPace::new() });
    }
}

fn no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_a_full_disk_counts_as_no_space() {
        assert!(no_space(&Errno::NOSPC.into()));
        assert!(no_space(&Errno::DQUOT.into()));
        assert!(!no_space(&Errno::IO.into()));
        assert!(!no_space(&Errno::ROFS.into()));
    }
}
