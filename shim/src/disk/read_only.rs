//! Read-only access to a data directory, for `verify` and `restore`. It modifies nothing and creates no lock file.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use detcd_core::backup::etcdutl::DATABASE;
use detcd_core::wal::WAL_DIR;
use detcd_core::{DiskError, Listing};

use super::Marker;
use super::data_dir::{DataDirError, files_with_wal};
use super::etcd_files::has_stray_database;
use super::wal_dir::{check_id, check_not_copied, holds_checkpoint, path_of};
use crate::config::existing_data::holds_wal;
use crate::os::fs::{File, LockMode, OpenMode, fs};

/// A detcd or etcd data directory under a shared lock. No member can run on it, but other readers can open it.
#[derive(Debug)]
pub struct ReadOnlyDir {
    path: PathBuf,
    /// The directory with the files of `member/wal`.
    wal_dir: PathBuf,
    /// The names and sizes of its files.
    pub listing: Listing,
    /// The bbolt database, if the directory belongs to etcd.
    pub etcds_store: Option<File>,
    /// Holds the locks that a member of detcd takes.
    _locked: (File, Option<File>),
}

impl ReadOnlyDir {
    /// Opens an existing directory and takes the shared lock.
    ///
    /// # Errors
    /// Returns a one-line message if the directory cannot be read or a member is running on it.
    pub fn open(path: &Path) -> Result<ReadOnlyDir, String> {
        ReadOnlyDir::open_with_wal(path, None)
    }

    /// Like [`ReadOnlyDir::open`], but reads the WAL from `wal_dir`, if that is given, instead of from `member/wal`.
    ///
    /// # Errors
    /// Also fails if that is not the WAL of this data directory.
    pub fn open_with_wal(path: &Path, wal_dir: Option<&Path>) -> Result<ReadOnlyDir, String> {
        let locked = opened_and_locked(path)?;
        if wal_dir.is_none() {
            check_not_copied(path).map_err(|error| error.to_string().replacen("--wal-dir: ", "", 1))?;
        }
        let has_wal_dir = wal_dir.is_some() || fs().exists(&path.join(WAL_DIR));
        let wal_dir = wal_dir.map_or_else(|| path.join(WAL_DIR), Path::to_path_buf);
        let locked = (locked, has_wal_dir.then(|| opened_and_locked(&wal_dir)).transpose()?);
        // Skip the check if the WAL is lost but a checkpoint remains, so that its data can still be salvaged.
        if holds_wal(&wal_dir) || !holds_checkpoint(path) {
            check_id(path, &wal_dir).map_err(|error| error.to_string())?;
        }
        // These errors name a flag that may not have been given.
        let without_flag = |error: DataDirError| error.to_string().replacen("--data-dir: ", "", 1);
        let listing = Listing { files: files_with_wal(path, &wal_dir).map_err(without_flag)? };
        let store = path.join(DATABASE);
        let is_etcds = listing.has(DATABASE) && !has_stray_database(path, &listing).map_err(without_flag)?;
        let etcds_store = is_etcds.then(|| opened_and_locked(&store)).transpose()?;
        Ok(ReadOnlyDir { path: path.to_path_buf(), wal_dir, listing, etcds_store, _locked: locked })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns what the member has found out about its data, if that keeps it from starting.
    pub(crate) fn marked_as(&self) -> Option<&'static str> {
        let is_set = |marker: Marker| marker.is_set(&self.path);
        if is_set(Marker::Cloned) {
            return Some("another process ran on a copy of it, so its member starts only by force");
        }
        if is_set(Marker::Diverged) {
            return Some("its history differs from that of a quorum, so its member starts only by force");
        }
        (is_set(Marker::RolledBack) && is_set(Marker::Unusable))
            .then_some("it was rolled back, so its member starts only by force")
    }

    /// Returns whether the directory contains a WAL segment or a checkpoint.
    pub fn holds_member(&self) -> bool {
        self.listing.files.iter().any(|(name, _)| name.ends_with(".wal") || name.ends_with(".ckpt"))
    }

    /// Reads `len` bytes of `file` starting at `offset`, or fewer at the end of the file.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn read(&self, file: &str, offset: u64, len: u64) -> Result<Bytes, DiskError> {
        let read = || {
            let opened = fs().open(&path_of(&self.path, &self.wal_dir, file), OpenMode::Read)?;
            let len = len.min(opened.metadata()?.len.saturating_sub(offset));
            let mut bytes = vec![0; usize::try_from(len).map_err(io::Error::other)?];
            opened.read_exact_at(&mut bytes, offset)?;
            Ok(bytes.into())
        };
        read().map_err(|error: io::Error| DiskError::Io(error.to_string()))
    }

    /// Returns whether the path `file`, which need not exist, is inside this directory or its WAL directory.
    pub fn would_hold(&self, file: &Path) -> bool {
        let folder = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let Ok(folder) = fs().canonicalize(folder) else { return false };
        [&self.path, &self.wal_dir]
            .into_iter()
            .flat_map(|own| fs().canonicalize(own))
            .any(|own| folder.starts_with(own))
    }
}

/// Opens a file or directory with a shared lock. That fails while a member runs: detcd locks its data directory
/// exclusively, and etcd its database.
fn opened_and_locked(path: &Path) -> Result<File, String> {
    let opened = fs().open(path, OpenMode::Read).map_err(|error| format!("cannot open {}: {error}", path.display()))?;
    match opened.try_lock(LockMode::Shared) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(format!("{} is in use by another process; stop that member first", path.display()))
        }
        // If the file system does not support locks, no process can hold one.
        Ok(()) | Err(_) => Ok(opened),
    }
}
