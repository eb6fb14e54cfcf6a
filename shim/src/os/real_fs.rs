//! The operating system's file system.
//!
//! Every fsync, also that of a directory, goes through std. On macOS that issues `F_FULLFSYNC`, whereas fsync(2) would
//! leave the data in the drive's cache.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this is the real environment")]

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, FallocateFlags, FlockOperation};
use rustix::io::Errno;

use super::fs::{FileKind, FileSystem, LockMode, Metadata, OpenFile, OpenMode};

/// Zeros are written in pieces of this size where the file system cannot reserve space.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

pub(super) struct Os;

impl FileSystem for Os {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn OpenFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(mode != OpenMode::Read).mode(0o600);
        options.create(matches!(mode, OpenMode::Create | OpenMode::Truncate)).truncate(mode == OpenMode::Truncate);
        Ok(Box::new(options.create_new(mode == OpenMode::CreateNew).open(path)?))
    }

    fn available_bytes(&self, dir: &Path) -> Option<u64> {
        rustix::fs::statvfs(dir).ok().map(|found| found.f_bavail.saturating_mul(found.f_frsize))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        fs::metadata(path).map(Metadata::from)
    }

    fn modified_ms(&self, path: &Path) -> io::Result<u64> {
        let since_epoch = std::fs::metadata(path)?.modified()?.duration_since(std::time::UNIX_EPOCH);
        Ok(since_epoch.unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX))
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<io::Result<OsString>>> {
        Ok(fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect())
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn symlink(&self, target: &Path, link: &Path) -> io::Result<()> {
        std::os::unix::fs::symlink(target, link)
    }

    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()> {
        fs::hard_link(original, link)
    }

    fn read_link(&self, link: &Path) -> io::Result<PathBuf> {
        fs::read_link(link)
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        fs::canonicalize(path)
    }

    fn check_writable(&self, dir: &Path) -> io::Result<()> {
        Ok(rustix::fs::access(dir, Access::WRITE_OK | Access::EXEC_OK)?)
    }
}

impl From<fs::Metadata> for Metadata {
    fn from(stat: fs::Metadata) -> Metadata {
        let kind = match stat.file_type() {
            kind if kind.is_file() => FileKind::File,
            kind if kind.is_dir() => FileKind::Dir,
            _ => FileKind::Other,
        };
        let changed_ns = i128::from(stat.ctime()) * 1_000_000_000 + i128::from(stat.ctime_nsec());
        Metadata { kind, len: stat.len(), device: stat.dev(), inode: stat.ino(), links: stat.nlink(), changed_ns }
    }
}

impl OpenFile for File {
    fn metadata(&self) -> io::Result<Metadata> {
        File::metadata(self).map(Metadata::from)
    }

    fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        FileExt::read_exact_at(self, into, offset)
    }

    /// Does not zero the buffer first, which would take half as long as the read.
    fn read_vec_at(&self, len: usize, offset: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let at = offset + bytes.len() as u64;
            if rustix::io::retry_on_intr(|| rustix::io::pread(self, rustix::buffer::spare_capacity(&mut bytes), at))?
                == 0
            {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        bytes.truncate(len);
        Ok(bytes)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        FileExt::write_all_at(self, bytes, offset)
    }

    fn grow(&self, from: u64, to: u64) -> io::Result<()> {
        if to <= from {
            return Ok(());
        }
        // An fallocate that cannot succeed briefly takes all free space from writers that need less.
        if let Ok(disk) = rustix::fs::fstatvfs(self)
            && exceeds_free_space(to - from, disk.f_frsize, disk.f_blocks, disk.f_bfree)
        {
            return Err(Errno::NOSPC.into());
        }
        // On macOS, rustix reserves all `to` bytes beyond the file's end, so each call would waste `from` bytes.
        if cfg!(target_vendor = "apple") {
            return write_zeros(self, from, to);
        }
        loop {
            match rustix::fs::fallocate(self, FallocateFlags::empty(), from, to - from) {
                Ok(()) => return Ok(()),
                Err(Errno::INTR) => {}
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => return write_zeros(self, from, to),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        File::set_len(self, len)
    }

    fn sync_data(&self) -> io::Result<()> {
        File::sync_data(self)
    }

    fn sync_all(&self) -> io::Result<()> {
        File::sync_all(self)
    }

    fn try_lock(&self, mode: LockMode) -> io::Result<()> {
        let operation = match mode {
            LockMode::Shared => FlockOperation::NonBlockingLockShared,
            LockMode::Exclusive => FlockOperation::NonBlockingLockExclusive,
        };
        Ok(rustix::fs::flock(self, operation)?)
    }

    fn unlock(&self) -> io::Result<()> {
        Ok(rustix::fs::flock(self, FlockOperation::Unlock)?)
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
        FileExt::write_all_at(file, &ZEROS[..piece], at)?;
        at += piece as u64;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_are_written_where_a_file_system_cannot_reserve_space() {
        let file = tempfile::tempfile().expect("a temporary file");
        FileExt::write_all_at(&file, b"old", 0).expect("written");
        write_zeros(&file, 3, 200_000).expect("it fits");
        assert_eq!(file.metadata().expect("metadata").len(), 200_000);
        let mut bytes = vec![1; 200_000];
        FileExt::read_exact_at(&file, &mut bytes, 0).expect("read");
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
}
