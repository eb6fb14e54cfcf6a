//! Keeps a command from overwriting a file that it did not write.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

/// Checks that `path` can be created, or is an earlier output: a file that starts with `beginning`. `kind` names such
/// an output in the error, as in "report".
///
/// # Errors
/// Fails if `path` is anything else, or on an I/O error.
pub fn check_replaceable(path: &Path, beginning: &str, kind: &str) -> io::Result<()> {
    if !path.exists() {
        return File::create_new(path).and_then(|_| fs::remove_file(path));
    }
    let mut first = vec![0; beginning.len()];
    match path.is_file() && File::open(path)?.read_exact(&mut first).is_ok() && first == beginning.as_bytes() {
        true => Ok(()),
        false => Err(io::Error::other(format!("the file exists and is not a {kind}; refusing to overwrite it"))),
    }
}
