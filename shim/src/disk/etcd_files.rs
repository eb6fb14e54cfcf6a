//! Tells whose a data directory with etcd's database is.
//!
//! An etcd that is started on detcd's directory by mistake creates that file, and then panics on the WAL.

use std::io;
use std::path::Path;

use detcd_core::Listing;
use detcd_core::backup::etcdutl::{self, DATABASE};
use detcd_core::backup::is_unused_database;
use detcd_core::wal::MARKS_FILE;

use super::data_dir::{DataDirError, refused};
use crate::os::fs::{File, LockMode, OpenMode, fs};

/// Returns a function that reads a byte range of `file`, or returns `None` if the file lacks part of it.
pub(crate) fn reader(file: &File) -> impl Fn(u64, usize) -> Option<Vec<u8>> {
    let length = file.metadata().map_or(0, |metadata| metadata.len);
    move |offset, bytes| {
        let is_there = offset.checked_add(bytes as u64).is_some_and(|end| end <= length);
        let mut read = if is_there { vec![0; bytes] } else { return None };
        file.read_exact_at(&mut read, offset).ok().map(|()| read)
    }
}

/// Returns whether the directory at `path` is detcd's, and has an empty etcd database that can be ignored.
///
/// # Errors
/// Fails if the directory is detcd's, but an etcd uses that database or has stored data in it.
pub(super) fn has_stray_database(path: &Path, listing: &Listing) -> Result<bool, DataDirError> {
    let size_of = |name| listing.files.iter().find(|(file, _)| file == name).map(|(_, size_bytes)| *size_bytes);
    let (Some(size_bytes), Some(_)) = (size_of(DATABASE), size_of(MARKS_FILE)) else { return Ok(false) };
    if etcdutl::may_be_restored(listing) {
        return Ok(false);
    }
    let database = path.join(DATABASE);
    let file = fs().open(&database, OpenMode::Read).map_err(refused("open", &database))?;
    if file.try_lock(LockMode::Shared).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
        return Err(DataDirError::InUse(path.into()));
    }
    let is_unused = size_bytes == 0 || is_unused_database(&reader(&file));
    if is_unused { Ok(true) } else { Err(DataDirError::ForeignDatabase(database)) }
}
