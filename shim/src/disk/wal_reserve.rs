//! Reserves space for one more segment when the WAL has a file system of its own.
//!
//! The node's reserve, `member/snap/reserve.tmp`, covers the next checkpoint and one WAL segment, but deleting it frees
//! nothing for a WAL on another file system. There, this file provides the segment. It is deleted when a segment cannot
//! be allocated, and is created again after a later allocation has succeeded.

use detcd_core::snapshot::CHECKPOINT_DIR;
use detcd_core::wal::{MARKS_FILE, WAL_DIR};

use super::DataDir;
use crate::os::fs::{OpenMode, fs};

/// The node ignores this name.
pub(super) const FILE: &str = "member/wal/segment.reserve";

/// Restores the reserve, if there is space for it, after `file` has been allocated with `size_bytes`.
pub(super) fn replenish(dir: &DataDir, file: &str, size_bytes: u64) {
    if !file.starts_with(WAL_DIR) || file.starts_with(MARKS_FILE) || size_bytes == 0 {
        return;
    }
    let device = |name| fs().metadata(&dir.path_of(name)).map(|metadata| metadata.device).ok();
    let path = dir.path_of(FILE);
    let allocate = || {
        let reserve = fs().open(&path, OpenMode::Create)?;
        match reserve.metadata()?.len {
            0 => reserve.grow(0, size_bytes),
            _ => Ok(()),
        }
    };
    if device(WAL_DIR) == device(CHECKPOINT_DIR) || allocate().is_err() {
        // Usually there is no such file.
        let _ = fs().remove_file(&path);
    }
}

/// Frees the reserve for `file`, which could not be allocated. Returns whether that freed any space.
pub(super) fn release(dir: &DataDir, file: &str) -> bool {
    file.starts_with(WAL_DIR) && fs().remove_file(&dir.path_of(FILE)).is_ok()
}
