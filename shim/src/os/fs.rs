//! The file system calls that the server makes. They go to the operating system, or to a simulated environment.

use std::ffi::OsString;
use std::fmt::Debug;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::environment;
use super::real_fs::Os;

/// Returns the file system of this thread's environment.
pub fn fs() -> Arc<dyn FileSystem> {
    match environment::current() {
        Some(environment) => environment,
        None => Arc::new(Os),
    }
}

/// An open file or directory.
pub type File = Box<dyn OpenFile>;

/// How to open a file. A file that is created is for the owner only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file or directory, read-only.
    Read,
    /// An existing file, for reading and writing.
    Write,
    /// Like `Write`, but creates a missing file.
    Create,
    /// Like `Create`, but empties an existing file.
    Truncate,
    /// Like `Create`, but fails if the file exists.
    CreateNew,
}

/// The mode of an `flock`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockMode {
    /// Excludes only an exclusive lock.
    Shared,
    /// Excludes every other lock.
    Exclusive,
}

/// The type of a directory entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// A regular file.
    File,
    /// A directory.
    Dir,
    /// Anything else, such as a socket.
    Other,
}

/// The part of `stat` that the server uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metadata {
    /// The type.
    pub kind: FileKind,
    /// The size in bytes.
    pub len: u64,
    /// The ID of the file system.
    pub device: u64,
    /// The inode number.
    pub inode: u64,
    /// The number of hard links.
    pub links: u64,
    /// The ctime, in nanoseconds.
    pub changed_ns: i128,
}

/// Calls that take a path. They work like their namesakes in `std::fs`.
#[expect(missing_docs, reason = "named as in std::fs")]
pub trait FileSystem: Send + Sync {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<File>;
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;
    /// Returns the names in a directory, in any order.
    fn read_dir(&self, path: &Path) -> io::Result<Vec<io::Result<OsString>>>;
    /// Creates a directory and its missing parents, for the owner only. Their names are not durable yet.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    fn remove_dir(&self, path: &Path) -> io::Result<()>;
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    fn symlink(&self, target: &Path, link: &Path) -> io::Result<()>;
    fn read_link(&self, link: &Path) -> io::Result<PathBuf>;
    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf>;
    /// Checks that this process may create files in a directory.
    fn check_writable(&self, dir: &Path) -> io::Result<()>;

    /// A file system without hard links fails with `Unsupported`.
    fn hard_link(&self, _original: &Path, _link: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the space that an ordinary user may still fill on the file system of `dir`, if that is known.
    fn available_bytes(&self, _dir: &Path) -> Option<u64> {
        None
    }

    /// Returns the mtime in Unix milliseconds. A file system without one returns the ctime.
    fn modified_ms(&self, path: &Path) -> io::Result<u64> {
        Ok((self.metadata(path)?.changed_ns / 1_000_000).try_into().unwrap_or(0))
    }

    fn exists(&self, path: &Path) -> bool {
        self.metadata(path).is_ok()
    }

    fn is_dir(&self, path: &Path) -> bool {
        self.metadata(path).is_ok_and(|metadata| metadata.kind == FileKind::Dir)
    }

    fn is_symlink(&self, path: &Path) -> bool {
        self.read_link(path).is_ok()
    }
}

/// Calls on an open file. They work like their namesakes on `std::fs::File`.
#[expect(missing_docs, reason = "named as in std::fs")]
pub trait OpenFile: Debug + Send + Sync {
    fn metadata(&self) -> io::Result<Metadata>;
    fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()>;
    /// Like `read_exact_at`, into a new buffer.
    fn read_vec_at(&self, len: usize, offset: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.read_exact_at(&mut bytes, offset).map(|()| bytes)
    }
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Extends a file of `from` bytes with zeros to `to` bytes, and reserves the space.
    fn grow(&self, from: u64, to: u64) -> io::Result<()>;
    fn set_len(&self, len: u64) -> io::Result<()>;
    fn sync_data(&self) -> io::Result<()>;
    fn sync_all(&self) -> io::Result<()>;
    /// Takes an `flock` without waiting. Fails with `WouldBlock` if another process holds a conflicting one.
    fn try_lock(&self, mode: LockMode) -> io::Result<()>;
    fn unlock(&self) -> io::Result<()>;
}

pub(crate) fn names_in(dir: &Path) -> impl Iterator<Item = String> {
    fs().read_dir(dir).into_iter().flatten().flatten().map(|name| name.to_string_lossy().into_owned())
}
