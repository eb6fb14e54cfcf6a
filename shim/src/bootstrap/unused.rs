//! The directory of a member that has only run alone and holds nothing, as after a package has started it. Nothing is
//! lost if it makes way for the cluster that its new flags list.

use detcd_core::NodeConfig;
use detcd_core::backup::Survivor;
use detcd_core::encryption::Keyring;
use detcd_core::wal::{MARKS_FILE, recorded_last_index};

use super::error::StartError;
use crate::config::Config;
use crate::disk::{DataDir, Marker, ReadOnlyDir, lost, wal_dir};
use crate::os::fs::fs;
use crate::os::host::Host;

/// A longer log is not read a second time to find out. Each start of an unused member adds a few entries.
const ENTRIES_MAX: u64 = 256;
/// The subdirectory through which the files are deleted.
const DISCARDED: &str = "discarded";

/// Returns whether the flags list other members, and the directory is unused.
pub(super) fn is_unused(config: &Config, node: &NodeConfig, keyring: &Keyring) -> bool {
    let marks = fs().read(&config.data_dir.join(MARKS_FILE)).unwrap_or_default();
    if !config.expects_peers() || recorded_last_index(&marks).is_none_or(|last| last.0 > ENTRIES_MAX) {
        return false;
    }
    ReadOnlyDir::open(&config.data_dir).is_ok_and(|dir| {
        let found = Survivor::find(node, keyring, &dir.listing, &|file, offset, len| dir.read(file, offset, len));
        found.is_ok_and(|member| member.view().is_unused() && member.others().next().is_none())
    })
}

/// Deletes the member's files. After a crash, the marker makes the next start finish that.
pub(super) fn discard(config: &Config, host: &Host) -> Result<(), StartError> {
    let path = &config.data_dir;
    wal_dir::attach(path, config.wal_dir.as_deref())?;
    let dir = DataDir::open(path)?;
    Marker::Discarding.set(path, true)?;
    dir.move_aside(DISCARDED)?;
    lost::delete(host, path, DISCARDED)?;
    Ok(Marker::Discarding.set(path, false)?)
}
