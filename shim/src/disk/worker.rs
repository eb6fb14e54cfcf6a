//! A disk worker: performs disk actions one at a time, and caches open files.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::effect::FileName;
use detcd_core::{DiskAction, DiskError, DiskReply};
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use super::reclaim::SpaceReclaimer;
use super::{DataDir, durable, wal_reserve};
use crate::runtime::host::Host;

/// Only the owner may read a file.
const MODE: u32 = 0o600;
/// How many files a worker keeps open, apart from those with writes that are not synced.
const OPEN_FILES_MAX: usize = 16;
/// What is written goes to the disk whenever it has become so much, at the least and at the most: one sync of a large
/// file would hold up those of all others.
const UNSYNCED_BYTES: (u64, u64) = (256 << 10, 4 << 20);
/// A disk that takes longer than this for what was written gets more at once: one that is slow whatever it gets.
const SYNC_IS_SLOW: Duration = Duration::from_millis(20);
/// Zeros are written in pieces of this size where the file system cannot reserve room.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

struct Opened {
    file: File,
    contents: Contents,
    /// How much was written that did not go to the disk yet.
    unsynced_bytes: u64,
}

/// Where the contents of a file are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contents {
    /// It was just opened: others may have written to it.
    Unknown,
    /// Some were written since the last sync.
    Written,
    /// All of them are on the disk.
    Synced,
}

/// The state of one disk thread: its open files, and how much has been written to them since their last fsync.
pub struct Worker {
    host: Host,
    dir: Arc<DataDir>,
    reclaimer: SpaceReclaimer,
    /// So much is written to a file before it goes to the disk.
    unsynced_bytes_max: u64,
    opened: BTreeMap<FileName, Opened>,
    /// The disk had no room for so many bytes, and has not had it since.
    lacked_bytes: Option<u64>,
}

impl Worker {
    /// Creates a worker for `dir` with no open files.
    pub fn new(host: Host, dir: Arc<DataDir>, reclaimer: SpaceReclaimer) -> Worker {
        let (unsynced_bytes_max, _) = UNSYNCED_BYTES;
        Worker { host, dir, reclaimer, unsynced_bytes_max, opened: BTreeMap::new(), lacked_bytes: None }
    }

    /// Performs one disk action, blocking until it is done.
    pub fn perform(&mut self, action: DiskAction) -> Result<DiskReply, DiskError> {
        let done = |()| DiskReply::Done;
        match action {
            DiskAction::Allocate { file, size_bytes } => {
                let mut allocated = self.allocate(&file, size_bytes);
                if allocated == Err(DiskError::NoSpace) && self.reclaimer.wait_idle() {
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
        let old_bytes = opened.file.metadata().map_err(failed)?.len();
        if let Err(error) = grow(&opened.file, old_bytes, size_bytes) {
            // Nothing must have happened: take back what was done.
            opened.file.set_len(old_bytes).map_err(failed)?;
            if created {
                self.opened.remove(name);
                fs::remove_file(self.dir.path_of(name)).map_err(failed)?;
            }
            return Err(if no_space(&error) { DiskError::NoSpace } else { failed(error) });
        }
        opened.contents = Contents::Written;
        Ok(())
    }

    /// Makes a file, unless there is one. Whether there was none.
    fn create(&mut self, name: &FileName) -> io::Result<bool> {
        if self.opened.contains_key(name) {
            return Ok(false);
        }
        let mut options = OpenOptions::new();
        match options.read(true).write(true).mode(MODE).create_new(true).open(self.dir.path_of(name)) {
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
        let (begun, unsynced_bytes_max) = (self.host.now(), self.unsynced_bytes_max);
        let opened = self.open(name)?;
        opened.contents = Contents::Written;
        opened.file.write_all_at(bytes, offset)?;
        opened.unsynced_bytes += bytes.len() as u64;
        if opened.unsynced_bytes >= unsynced_bytes_max {
            opened.file.sync_data()?;
            (opened.unsynced_bytes, opened.contents) = (0, Contents::Synced);
            let (least, most) = UNSYNCED_BYTES;
            let is_slow = self.host.now() - begun > SYNC_IS_SLOW;
            let fitting = if is_slow { unsynced_bytes_max * 2 } else { unsynced_bytes_max / 2 };
            self.unsynced_bytes_max = fitting.clamp(least, most);
        }
        Ok(())
    }

    fn read(&mut self, name: &FileName, offset: u64, len: u64) -> io::Result<Bytes> {
        let file = &self.open(name)?.file;
        let rest = file.metadata()?.len().saturating_sub(offset).min(len);
        let mut bytes = vec![0; usize::try_from(rest).map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes.into())
    }

    fn rename(&mut self, from: &FileName, to: FileName) -> io::Result<()> {
        fs::rename(self.dir.path_of(from), self.dir.path_of(&to))?;
        self.opened.remove(&to);
        if let Some(opened) = self.opened.remove(from) {
            self.opened.insert(to, opened);
        }
        Ok(())
    }

    fn remove(&mut self, name: &FileName) -> io::Result<()> {
        let path = self.dir.path_of(name);
        let file = self.opened.remove(name).map(|opened| opened.file);
        let file = file.or_else(|| OpenOptions::new().write(true).open(&path).ok());
        match fs::remove_file(path) {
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
            let file = OpenOptions::new().read(true).write(true).open(self.dir.path_of(name))?;
            self.keep(name.clone(), file);
        }
        Ok(self.opened.get_mut(name).expect("kept just now"))
    }

    fn keep(&mut self, name: FileName, file: File) {
        if self.opened.len() >= OPEN_FILES_MAX {
            // An error of writing back reaches those who have the file open: what is not synced stays open.
            self.opened.retain(|_, opened| opened.contents == Contents::Written);
        }
        self.opened.insert(name, Opened { file, contents: Contents::Unknown, unsynced_bytes: 0 });
    }
}

fn no_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Reserves room from `from` to `to` bytes, filled with zeros.
pub(super) fn grow(file: &File, from: u64, to: u64) -> io::Result<()> {
    if to <= from {
        return Ok(());
    }
    // Whoever tries what cannot succeed takes all that there is, for a moment, from others who need less.
    if let Ok(disk) = rustix::fs::fstatvfs(file)
        && exceeds_free_space(to - from, disk.f_frsize, disk.f_blocks, disk.f_bfree)
    {
        return Err(Errno::NOSPC.into());
    }
    loop {
        match rustix::fs::fallocate(file, FallocateFlags::empty(), from, to - from) {
            Ok(()) => return Ok(()),
            Err(Errno::INTR) => {}
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => return write_zeros(file, from, to),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns whether `statvfs` shows that `bytes` do not fit. Some file systems report no size at all: ramfs, tmpfs
/// without a limit, and many FUSE file systems.
fn exceeds_free_space(bytes: u64, block_bytes: u64, blocks: u64, free_blocks: u64) -> bool {
    blocks > 0 && bytes.checked_div(block_bytes).is_some_and(|needed| needed > free_blocks)
}

fn write_zeros(file: &File, from: u64, to: u64) -> io::Result<()> {
    let mut at = from;
    while at < to {
        let piece = usize::try_from(to - at).unwrap_or(usize::MAX).min(ZEROS.len());
        file.write_all_at(&ZEROS[..piece], at)?;
        at += piece as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_fill_the_room_where_a_file_system_cannot_reserve_it() {
        let file = tempfile::tempfile().expect("a temporary file");
        file.write_all_at(b"old", 0).expect("written");
        write_zeros(&file, 3, 200_000).expect("room");
        assert_eq!(file.metadata().expect("metadata").len(), 200_000);
        let mut bytes = vec![1; 200_000];
        file.read_exact_at(&mut bytes, 0).expect("read");
        assert!(bytes.starts_with(b"old"));
        assert!(bytes[3..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn a_file_system_that_reports_no_size_is_not_full() {
        assert!(!exceeds_free_space(1 << 26, 4096, 0, 0));
        assert!(!exceeds_free_space(1 << 26, 0, 100, 100));
        assert!(exceeds_free_space(1 << 26, 4096, 1 << 20, 0));
        assert!(!exceeds_free_space(1 << 26, 4096, 1 << 20, 1 << 14));
    }

    #[test]
    fn only_a_full_disk_counts_as_no_space() {
        assert!(no_space(&Errno::NOSPC.into()));
        assert!(no_space(&Errno::DQUOT.into()));
        assert!(!no_space(&Errno::IO.into()));
        assert!(!no_space(&Errno::ROFS.into()));
    }
}
