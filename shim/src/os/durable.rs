//! Makes files and their names durable, outside the node's disk actions.
//!
//! A name that exists need not be durable: whoever created it may have been killed before the fsync, or never issues
//! one, like `mkdir`. So a process fsyncs the directories that it relies on at every start, not only when it creates
//! them.

use std::collections::BTreeSet;
use std::io;
use std::io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
use std::path::Path;

use rustix::io::Errno;

use super::fs::{OpenMode, fs};

/// Makes the names in a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    fs().open(dir, OpenMode::Read)?.sync_all()
}

/// Makes the names on the way to `path` durable, both as it is given and with its symlinks resolved. Skips a directory
/// that this process may not read, or whose file system cannot fsync it.
pub fn sync_ancestors(path: &Path) -> io::Result<()> {
    // Resolving needs access to all ancestors of the working directory, which a relative path does not.
    let paths = [Path::new(".").join(path), fs().canonicalize(path).unwrap_or_default()];
    let dirs = paths.iter().flat_map(|path| path.ancestors().skip(1)).filter(|dir| !dir.as_os_str().is_empty());
    for dir in dirs.collect::<BTreeSet<_>>() {
        sync_dir(dir).or_else(|error| match error.kind() {
            PermissionDenied | InvalidInput | Unsupported | ReadOnlyFilesystem => Ok(()),
            // How macOS rejects `F_FULLFSYNC`. std has no kind for these.
            _ if matches!(Errno::from_io_error(&error), Some(Errno::NOTSUP | Errno::NOTTY)) => Ok(()),
            _ => Err(error),
        })?;
    }
    Ok(())
}

/// Writes and fsyncs a file that only the owner may read. Its name is not durable yet.
pub fn write(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let opened = fs().open(file, OpenMode::Truncate)?;
    opened.write_all_at(bytes, 0)?;
    opened.sync_all()
}

/// Replaces a file atomically and durably, by way of one with `.tmp` added to its name.
pub fn replace(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = file.with_added_extension("tmp");
    write(&new, bytes)?;
    fs().rename(&new, file)?;
    sync_dir(file.parent().expect("a file is in a directory"))
}
