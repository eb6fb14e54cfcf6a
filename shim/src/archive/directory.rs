//! A directory as an object store. Several members may share it.

use std::ffi::OsString;
use std::io::{self, ErrorKind::NotFound};
use std::path::Path;

use bytes::Bytes;
use detcd_core::archive::{Contents, MISSING};
use rustix::io::Errno;

use crate::os::durable;
use crate::os::fs::fs;

/// Ends the name of an object that is being written. One that a crash leaves behind expires like any other.
pub(super) const UNFINISHED: &str = ".tmp";

/// Stores an object atomically and durably. `writer` is a random number.
pub(super) fn put(path: &Path, body: &[u8], writer: u64) -> io::Result<()> {
    let (dir, new) = (parent(path), path.with_added_extension(format!("{writer:x}{UNFINISHED}")));
    fs().create_dir_all(dir)?;
    durable::write(&new, body).and_then(|()| fs().rename(&new, path)).inspect_err(|_| drop(fs().remove_file(&new)))?;
    durable::sync_ancestors(path)
}

pub(super) fn get(path: &Path) -> io::Result<Contents> {
    match existing(fs().read(path).map(Bytes::from)) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Ok(Err("reading it gives an I/O error")),
        result => result.map(|object| object.ok_or(MISSING)),
    }
}

/// Deletes an object durably, and the two levels of directories above it if they are numbered and empty.
pub(super) fn delete(path: &Path) -> io::Result<()> {
    existing(fs().remove_file(path).and_then(|()| durable::sync_dir(parent(path))))?;
    let is_numbered =
        |dir: &&Path| dir.file_name().is_some_and(|it| it.as_encoded_bytes().iter().all(u8::is_ascii_digit));
    let _ = path.ancestors().skip(1).take(2).take_while(is_numbered).try_for_each(|dir| fs().remove_dir(dir));
    Ok(())
}

/// Returns the entries of a directory, in any order. A missing directory has none.
pub(super) fn entries(path: &Path) -> io::Result<Vec<OsString>> {
    existing(fs().read_dir(path))?.unwrap_or_default().into_iter().collect()
}

/// Returns the first `count` names greater than `after` below `path`, whose own name is `dir`, with their mtimes.
pub(super) fn list(path: &Path, dir: &str, after: &str, count: usize) -> io::Result<Vec<(String, u64)>> {
    let entries = entries(path)?;
    let mut entries: Vec<_> = entries.iter().map(|it| (format!("{dir}/{}", it.to_string_lossy()), it)).collect();
    entries.retain(|(name, _)| name.as_str() > after || after.starts_with(name.as_str()));
    entries.sort_unstable();
    let mut names = Vec::new();
    for (name, entry) in entries {
        if names.len() == count {
            break;
        } else if fs().is_dir(&path.join(entry)) {
            names.extend(list(&path.join(entry), &name, after, count - names.len())?);
        } else if name.as_str() > after {
            names.extend(existing(fs().modified_ms(&path.join(entry)))?.map(|modified_ms| (name, modified_ms)));
        }
    }
    Ok(names)
}

fn parent(path: &Path) -> &Path {
    path.parent().expect("an object is in a directory")
}

fn existing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    result.map(Some).or_else(|error| if error.kind() == NotFound { Ok(None) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_starts_after_any_name_and_deletion_leaves_no_empty_directory() {
        let root = tempfile::tempdir().unwrap();
        let (names, log) = (["log/0/1/a", "log/0/1/b", "log/0/2/a", "log/1/0/a", "log/z"], root.path().join("log"));
        names.iter().for_each(|name| put(&root.path().join(name), b"", 1).unwrap());
        let listed = |after, count| Vec::from_iter(list(&log, "log", after, count).unwrap().into_iter().map(|it| it.0));
        assert_eq!(listed("log", 9), names);
        for (at, name) in names.iter().enumerate() {
            assert_eq!(listed(name, 2), names[at + 1..(at + 3).min(names.len())]);
        }
        names.iter().chain(&names).for_each(|name| delete(&root.path().join(name)).unwrap());
        assert_eq!(std::fs::read_dir(&log).unwrap().count(), 0);
    }
}
