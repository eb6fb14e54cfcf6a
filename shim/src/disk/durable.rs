//! Makes files and their names durable, outside the node's disk actions.
//!
//! A name that exists need not be durable: whoever created it may have been killed before the fsync, or never issues
//! one, like `mkdir`. So a process fsyncs the directories that it relies on at every start, not only when it creates
//! them.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

/// Creates a directory and its missing parents, for the owner only. Their names are not durable yet.
pub fn create_dirs(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Makes the names in a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Makes the name of `path` durable, and those of its ancestors up to the mount point. Skips a directory that this
/// process may not read.
pub fn sync_ancestors(path: &Path) -> io::Result<()> {
    let path = fs::canonicalize(path)?;
    let device = fs::metadata(&path)?.dev();
    for dir in path.ancestors().skip(1) {
        match File::open(dir) {
            Ok(dir) if dir.metadata()?.dev() != device => break,
            Ok(dir) => dir.sync_all()?,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Writes and fsyncs a file that only the owner may read. Its name is not durable yet.
pub fn write(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut opened = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file)?;
    opened.write_all(bytes)?;
    opened.sync_all()
}

/// Replaces a file atomically and durably, by way of one with `.tmp` added to its name.
pub fn replace(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let new = file.with_added_extension("tmp");
    write(&new, bytes)?;
    fs::rename(new, file)?;
    sync_dir(file.parent().expect("a file is in a directory"))
}
