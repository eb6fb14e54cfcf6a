//! `detcd verify --compare`: where a directory's history parts from that of a backup or another directory.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use detcd_core::StoreView;
use detcd_core::backup::{DifferingKey, Fork, KeyState, Revisions, restore_with_warnings};
use detcd_core::encryption::Keyring;
use serde_json::{Value, json};

use super::report::line;
use crate::disk::{ReadOnlyDir, etcd_files};
use crate::os::fs::{OpenMode, fs};
use crate::recovery::examined::Examined;
use crate::recovery::point_in_time::same_cluster;
use crate::recovery::restore::check_checksum;

/// Compares `own` with the newest state in the backup or the stopped member's directory at `other`.
pub fn compare(own: Option<&StoreView>, other: &Path, keyring: &Keyring) -> Result<Fork, String> {
    let own = own.ok_or("--compare: no state can be recovered from the data directory")?;
    let loaded = if fs().is_dir(other) { load_directory(other, keyring) } else { load_backup(other, own) };
    let theirs = loaded.map_err(|why| format!("--compare: cannot read {}: {why}", other.display()))?;
    Ok(own.fork_with(&theirs))
}

fn load_directory(path: &Path, keyring: &Keyring) -> Result<StoreView, String> {
    let dir = ReadOnlyDir::open(path)?;
    let examined = Examined::read(&dir, keyring, None).map_err(|error| error.to_string())?;
    let newest = examined.found.newest.ok_or("no state can be recovered from this directory")?;
    // Its missing writes would be reported as differences.
    match examined.problem {
        Some(problem) => Err(format!("it is damaged: {}; compare a backup of it instead", problem.describe())),
        None => Ok(newest.view),
    }
}

fn load_backup(path: &Path, own: &StoreView) -> Result<StoreView, String> {
    let file = fs().open(path, OpenMode::Read).map_err(|error| error.to_string())?;
    let length = file.metadata().map_err(|error| error.to_string())?.len;
    check_checksum(&file, length).map_err(|error| error.to_string())?;
    let restored = restore_with_warnings(&etcd_files::reader(&file), &same_cluster(own), Revisions::default());
    Ok(restored.map_err(|error| error.to_string())?.state.view())
}

/// Formats the result as text, with one line for each key.
pub fn lines(Fork { common, conflict, keys }: &Fork) -> String {
    let fork = match conflict {
        Some(first) if *first == common + 1 => {
            format!("at revision {first}; the histories are equal up to revision {common}")
        }
        Some(first) => format!("after revision {common}, and at {first} at the latest; those between are compacted"),
        None => format!("none is visible; the last write that both have is revision {common}"),
    };
    let describe = |state: KeyState| match state {
        KeyState::Put(revision) => format!("put at revision {revision}"),
        KeyState::Deleted(revision) => format!("deleted at revision {revision}"),
        KeyState::Absent => "absent".to_owned(),
    };
    let mut text = line("fork", fork) + &line("differing", format!("{} keys", keys.len()));
    for DifferingKey { key, ours, theirs } in keys {
        text += &line("key", format!("{}: here {}, there {}", key.escape_ascii(), describe(*ours), describe(*theirs)));
    }
    text
}

/// Formats the result as a JSON object. Keys are in base64, as etcdctl prints them.
pub fn json(Fork { common, conflict, keys }: &Fork) -> Value {
    let state = |state: KeyState| match state {
        KeyState::Put(revision) => json!({ "revision": revision, "deleted": false }),
        KeyState::Deleted(revision) => json!({ "revision": revision, "deleted": true }),
        KeyState::Absent => Value::Null,
    };
    let key = |it: &DifferingKey| {
        let key = STANDARD.encode(&it.key);
        json!({ "key": key, "here": state(it.ours), "there": state(it.theirs) })
    };
    json!({ "commonRevision": common, "conflictRevision": conflict, "keys": keys.iter().map(key).collect::<Vec<_>>() })
}
