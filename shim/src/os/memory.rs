//! Reads the member's memory limit through the file system seam.

use std::io;
use std::path::Path;

pub(crate) use detcd_core::memory_probe::Probe;

use super::fs::fs;

/// Returns the member's memory limit, if it is known. `flag` is `--memory-limit-bytes`.
pub fn limit_bytes(flag: i64) -> Option<u64> {
    let measured = Probe::default().measure(&|path: &Path| read_text(path).ok(), flag);
    measured.map(|memory| memory.limit_bytes).filter(|bytes| *bytes > 0)
}

pub(crate) fn read_text(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs().read(path)?).into_owned())
}
