//! Creates, locks and lists the data directory.

use std::io;
use std::path::{Path, PathBuf};

use detcd_core::Listing;
use detcd_core::backup::etcdutl::{self, DATABASE};

use super::etcd_files::has_stray_database;
use crate::os::durable;
use crate::os::fs::{File, FileKind, LockMode, OpenMode, fs};

/// The folders inside a data directory, as etcd has them.
const FOLDERS: [&str; 3] = ["member", "member/wal", "member/snap"];
/// The member list that a joining member fetched from its peers. It is needed until the member has a snapshot.
const INTRODUCTION: &str = "member/introduction";

/// A file in `member` that tells the next start what to do.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Marker {
    /// `--force-new-cluster` has been applied, and has been set on every start since.
    Forced,
    /// The member bootstrapped a cluster of its own, although its ID belongs to another one.
    Displaced,
    /// Another process runs as this member, on a copy of this directory or on its original.
    Cloned,
    /// The member's data is lost or of no use, and `--auto-replace` may move it aside.
    Unusable,
    /// Beside that one: the data lacks writes that the member has acknowledged.
    RolledBack,
    /// A quorum has another history. The data is never moved aside, because it may have writes that they lack.
    Diverged,
    /// A force has been refused, because the archive has writes that the member lacks.
    Behind,
    /// The data is being moved aside, after which the member joins its cluster.
    Replacing,
    /// The files of an unused member are being deleted, after which the directory is empty.
    Discarding,
    /// `detcd restore` is running, or was interrupted.
    Restoring,
}

impl Marker {
    /// Returns its path in a data directory.
    pub(crate) fn path(self, data_dir: &Path) -> PathBuf {
        data_dir.join(match self {
            Marker::Forced => "member/forced",
            Marker::Displaced => "member/displaced",
            Marker::Cloned => "member/cloned",
            Marker::Unusable => "member/unusable",
            Marker::RolledBack => "member/rolled-back",
            Marker::Diverged => "member/diverged",
            Marker::Behind => "member/behind",
            Marker::Replacing => "member/replacing",
            Marker::Discarding => "member/discarding",
            Marker::Restoring => "member/restoring",
        })
    }

    pub(crate) fn is_set(self, data_dir: &Path) -> bool {
        fs().exists(&self.path(data_dir))
    }

    /// Returns whether a data directory has nothing else.
    pub(crate) fn is_alone(self, data_dir: &Path) -> bool {
        let count = |dir: &Path| crate::os::fs::names_in(dir).filter(|name| !is_incidental(name)).count();
        self.is_set(data_dir) && count(data_dir) == 1 && count(&data_dir.join("member")) == 1
    }

    /// Durably creates it with `contents`. A crash leaves all of them, or no marker.
    pub(crate) fn write(self, data_dir: &Path, contents: &[u8]) -> Result<(), DataDirError> {
        let file = self.path(data_dir);
        create(&data_dir.join("member"))?;
        sync_with_ancestors(data_dir)?;
        durable::replace(&file, contents).map_err(refused("write", &file))
    }

    /// Durably creates or removes it.
    pub(crate) fn set(self, data_dir: &Path, is_set: bool) -> Result<(), DataDirError> {
        if is_set == self.is_set(data_dir) {
            return Ok(());
        }
        let file = self.path(data_dir);
        if is_set {
            create(&data_dir.join("member"))?;
            sync_with_ancestors(data_dir)?;
            fs().open(&file, OpenMode::Create).map_err(refused("create", &file))?;
        } else {
            fs().remove_file(&file).map_err(refused("remove", &file))?;
        }
        sync_member(data_dir)
    }
}

/// Returns whether an entry of a data directory says nothing of a member's data. A start creates the auto-TLS
/// certificates before it looks at the directory.
pub(crate) fn is_incidental(name: &str) -> bool {
    matches!(name, "lost+found" | "fixtures")
}

/// A data directory that this process has locked exclusively.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    /// The locks on the directory and on `member/wal`, which may lead outside it.
    _locked: [Lock; 2],
}

/// An exclusive lock on a directory.
#[derive(Debug)]
pub(crate) struct Lock(File);

impl Drop for Lock {
    fn drop(&mut self) {
        // Closing the file is not enough while a child process that has not called exec yet shares it.
        let _ = self.0.unlock();
    }
}

/// Locks a directory exclusively, without waiting.
pub(crate) fn lock(path: &Path) -> Result<Lock, DataDirError> {
    let folder = fs().open(path, OpenMode::Read).map_err(refused("open", path))?;
    match folder.try_lock(LockMode::Exclusive) {
        Ok(()) => Ok(Lock(folder)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(DataDirError::InUse(path.to_path_buf())),
        Err(error) => Err(refused("lock", path)(error)),
    }
}

/// The reason why a data directory cannot be used, as one line for the operator.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// A file system operation failed.
    #[error("--data-dir: cannot {what} {}: {error}", path.display())]
    Refused {
        /// The operation, such as "create" or "sync".
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        error: io::Error,
    },
    /// The dedicated WAL directory cannot be used, or does not belong to the data directory.
    #[error("--wal-dir: {0}")]
    WalDir(String),
    /// Another process holds the lock.
    #[error("--data-dir: {} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// The directory belongs to etcd, whose on-disk format is different.
    #[error(
        "--data-dir: {path} is an etcd data directory; nothing was written. Stop all members of that cluster, then \
        import it with `detcd restore {path} OTHER-MEMBERS-DIRS... --data-dir NEW`. If it has no WAL, restore the \
        file member/snap/db instead, with --skip-hash-check",
        path = .0.display()
    )]
    Etcds(PathBuf),
    /// The directory belongs to detcd, but also has an etcd database that may hold data.
    #[error(
        "--data-dir: {path} is an etcd database in a detcd data directory; nothing was written. If \
        --snap-db-interval wrote it, delete it: it is stale. If etcd has served clients here, or the file is a backup, \
        recover its data with `detcd restore {path} --skip-hash-check --data-dir NEW`. Otherwise, move that file away",
        path = .0.display()
    )]
    ForeignDatabase(PathBuf),
}

pub(super) fn refused<'a>(what: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> DataDirError + 'a {
    move |error| DataDirError::Refused { what, path: path.to_path_buf(), error }
}

impl DataDir {
    /// Locks the data directory, creates what is missing of it and its subdirectories, and makes their names durable.
    /// Rejects an etcd data directory, unless its file names are those that `etcdutl snapshot restore` leaves.
    /// Deletes an empty database that etcd has left in detcd's directory.
    pub fn open(path: &Path) -> Result<DataDir, DataDirError> {
        let (database, mut is_stray) = (path.join(DATABASE), false);
        let listing = Listing { files: if fs().exists(&database) { files_of(path)? } else { Vec::new() } };
        if listing.has(DATABASE) {
            is_stray = has_stray_database(path, &listing)?;
            if !is_stray && !etcdutl::may_be_restored(&listing) {
                return Err(DataDirError::Etcds(path.to_path_buf()));
            }
        }
        create(path)?;
        let locked = lock(path)?;
        super::wal_dir::check_id(path, &path.join("member/wal"))?;
        for name in FOLDERS {
            create(&path.join(name))?;
        }
        sync_member(path)?;
        sync_with_ancestors(path)?;
        for name in ["", "member", "member/wal", "member/snap"] {
            let inner = path.join(name);
            fs().check_writable(&inner).map_err(refused("write to", &inner))?;
        }
        let locks = [locked, lock(&path.join("member/wal"))?];
        if is_stray {
            fs().remove_file(&database).map_err(refused("remove", &database))?;
            tracing::warn!(path = %database.display(), "removed an empty database; etcd was started on this directory");
        }
        Ok(DataDir { path: path.to_path_buf(), _locked: locks })
    }

    /// Returns whether the directory contains a WAL segment, which means that a member has been started there.
    pub fn holds_member(path: &Path) -> bool {
        files_of(path).is_ok_and(|files| files.iter().any(|(name, _)| name.ends_with(".wal")))
    }

    /// Reads `member/introduction`, the member list saved when this member joined its cluster, if the file exists.
    pub fn introduction(path: &Path) -> Result<Option<Vec<u8>>, DataDirError> {
        let file = path.join(INTRODUCTION);
        match fs().read(&file) {
            Ok(member_list) => Ok(Some(member_list)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(refused("read", &file)(error)),
        }
    }

    /// Durably saves the encoded member list in `member/introduction`. Writes nothing if the file is unchanged, so that
    /// a restart succeeds on a full disk.
    pub fn introduce(&self, member_list: &[u8]) -> Result<(), DataDirError> {
        let file = self.path.join(INTRODUCTION);
        if fs().read(&file).is_ok_and(|kept| kept == member_list) {
            return Ok(());
        }
        durable::replace(&file, member_list).map_err(refused("write", &file))
    }

    /// Returns whether `--force-new-cluster` has been applied and has been set on every start since.
    pub fn is_forced(&self) -> bool {
        Marker::Forced.is_set(&self.path)
    }

    /// Durably creates or removes `member/forced`, the marker that [`DataDir::is_forced`] checks.
    pub fn set_forced(&self, is_forced: bool) -> Result<(), DataDirError> {
        Marker::Forced.set(&self.path, is_forced)
    }

    /// Returns whether [`DataDir::move_aside`] has anything to move.
    pub(crate) fn holds_files(&self) -> Result<bool, DataDirError> {
        let is_moved = |file: &str| file.matches('/').count() == 2 && !file.ends_with(super::wal_dir::ID_FILE);
        Ok(files_of(&self.path)?.iter().any(|(file, _)| is_moved(file)))
    }

    /// Lists a directory that is not open, with the files of `wal_dir` as those of `member/wal`.
    pub(crate) fn listing_with_wal(path: &Path, wal_dir: &Path) -> Result<Listing, DataDirError> {
        Ok(Listing { files: files_with_wal(path, wal_dir)? })
    }

    /// Moves the files of the WAL and the checkpoints into a subdirectory `name` of their directories, which may be on
    /// different file systems. Reserved space is freed instead. An interrupted call can be repeated.
    pub(crate) fn move_aside(&self, name: &str) -> Result<(), DataDirError> {
        super::database_copy::remove(self).map_err(refused("remove", &self.path.join(DATABASE)))?;
        let mut files = files_of(&self.path)?;
        for (reserve, _) in files.extract_if(.., |(file, _)| file.ends_with(".tmp") || file.ends_with(".reserve")) {
            let path = self.path.join(reserve);
            fs().remove_file(&path).map_err(refused("remove", &path))?;
        }
        for folder in &FOLDERS[1..] {
            let (from, to) = (self.path.join(folder), self.path.join(folder).join(name));
            create(&to)?;
            durable::sync_dir(&from).map_err(refused("sync", &from))?;
            let names = files.iter().filter_map(|(file, _)| file.strip_prefix(folder)?.strip_prefix('/'));
            for file in names.filter(|file| *file != super::wal_dir::ID_FILE) {
                fs().rename(&from.join(file), &to.join(file)).map_err(refused("move", &from.join(file)))?;
            }
            durable::sync_dir(&to).and_then(|()| durable::sync_dir(&from)).map_err(refused("sync", &from))?;
        }
        Ok(())
    }

    /// Returns the full path of a file named relative to the data directory.
    pub fn path_of(&self, file: &str) -> PathBuf {
        self.path.join(file)
    }

    /// Returns the names and sizes of the member's files, sorted by name.
    pub fn listing(&self) -> Result<Listing, DataDirError> {
        Ok(Listing { files: files_of(&self.path)? })
    }
}

/// Lists the files in `member`, `member/wal` and `member/snap` with their sizes, sorted by name. Symlinks are followed,
/// so that a WAL behind one is never mistaken for a missing WAL. The member's own copy at `member/snap/db` is left
/// out.
pub(super) fn files_of(root: &Path) -> Result<Vec<(String, u64)>, DataDirError> {
    files_with_wal(root, &root.join("member/wal"))
}

/// Like [`files_of`], with the files of `wal_dir` as those of `member/wal`.
pub(super) fn files_with_wal(root: &Path, wal_dir: &Path) -> Result<Vec<(String, u64)>, DataDirError> {
    let mut files = Vec::new();
    for name in FOLDERS {
        let folder = if name == "member/wal" { wal_dir.to_path_buf() } else { root.join(name) };
        let entries = match fs().read_dir(&folder) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(refused("list", &folder)(error)),
        };
        for entry in entries {
            let entry = entry.map_err(refused("list", &folder))?;
            // detcd creates no file whose name is not UTF-8.
            let Ok(file) = entry.into_string() else { continue };
            if name == "member" && file == "wal" {
                // The symlink may lead nowhere. `DataDir::open` refuses that, but `verify` reads the checkpoints.
                continue;
            }
            let path = folder.join(&file);
            let metadata = fs().metadata(&path).map_err(refused("stat", &path))?;
            if metadata.kind == FileKind::File {
                files.push((format!("{name}/{file}"), metadata.len));
            }
        }
    }
    files.sort();
    let mut listing = Listing { files };
    if listing.has(DATABASE) && super::database_copy::is_own(root, &listing) {
        listing.files.retain(|(file, _)| file != DATABASE);
    }
    Ok(listing.files)
}

/// Creates a directory and its missing parents. Their names are not durable yet.
pub(super) fn create(path: &Path) -> Result<(), DataDirError> {
    fs().create_dir_all(path).map_err(refused("create", path))
}

fn sync_member(data_dir: &Path) -> Result<(), DataDirError> {
    let member = data_dir.join("member");
    durable::sync_dir(&member).map_err(refused("sync", &member))
}

/// Makes the names in a directory durable, and the path to it.
pub(super) fn sync_with_ancestors(path: &Path) -> Result<(), DataDirError> {
    durable::sync_dir(path).and_then(|()| durable::sync_ancestors(path)).map_err(refused("sync", path))
}
