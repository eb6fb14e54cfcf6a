//! Whether the member has data, which makes the flags for bootstrapping irrelevant.

use std::path::Path;

use crate::os::fs::names_in;

/// Returns whether a directory contains a WAL segment.
pub fn holds_wal(wal_dir: &Path) -> bool {
    names_in(wal_dir).any(|name| name.ends_with(".wal"))
}

/// Returns whether a member has been started in a data directory.
pub(super) fn holds_member(data_dir: &Path) -> bool {
    holds_wal(&data_dir.join(detcd_core::wal::WAL_DIR))
}
