//! What the directories say at a start, and the markers that one run leaves for the next.

use std::path::Path;

use detcd_core::clones::Twin;
use detcd_core::start::{Directory, Remains, Report};
use detcd_core::types::NodeId;
use detcd_core::wal::{MARKS_FILE, WAL_DIR, directory_ids, recorded_incarnation_id, recorded_last_index};
use detcd_core::{HaltReason, StoreView};

use super::error::StartError;
use super::join::{JoinError, Joining};
use crate::config::Config;
use crate::disk::{DataDir, DataDirError, Marker, lost, wal_dir};
use crate::os::fs::{fs, names_in};
use crate::os::host::Host;
use crate::os::urls::Url;

/// Reads the directories. Also returns the saved member list, if the member has joined.
pub(super) fn inspect(config: &Config) -> Result<(Directory, Option<Joining>), StartError> {
    let dir = &config.data_dir;
    if Marker::Restoring.is_set(dir) {
        return Err(StartError::UnfinishedRestore(dir.clone()));
    }
    let unpaired = config.wal_dir.as_deref().filter(|wal| wal_dir::is_unpaired(dir, wal));
    if unpaired.is_none() {
        wal_dir::attach_existing(dir, config.wal_dir.as_deref())?;
    }
    let wal = unpaired.map_or_else(|| dir.join(WAL_DIR), Path::to_path_buf);
    let marks = fs().read(&wal_dir::path_of(dir, &wal, MARKS_FILE)).unwrap_or_default();
    let incarnation = recorded_incarnation_id(&marks);
    let has_wal = wal_dir::holds_wal(&wal);
    let has_state = incarnation.is_some() || wal_dir::holds_checkpoint(dir);
    let is_at_bootstrap = recorded_last_index(&marks).is_some_and(|it| it.0 <= config.initial_cluster.len() as u64);
    let (saved, is_damaged) = match Joining::load(config) {
        // A checkpoint has a newer member list.
        Err(JoinError::Damaged(_)) if has_wal && wal_dir::holds_checkpoint(dir) => (None, true),
        Err(error) if has_wal && !is_replacement_pending(dir) => return Err(error.into()),
        loaded => (loaded.as_ref().ok().cloned().flatten(), matches!(loaded, Err(JoinError::Damaged(_)))),
    };
    let directory = match &saved {
        _ if Marker::Cloned.is_set(dir) && (has_wal || has_state) => Directory::Cloned,
        _ if Marker::Displaced.is_set(dir) => Directory::Displaced,
        _ if Marker::Diverged.is_set(dir) && (has_wal || has_state) => Directory::Diverged,
        _ if Marker::Replacing.is_set(dir) => Directory::Lost,
        _ if unpaired.is_some() => {
            let directory = directory_ids(&DataDir::listing_with_wal(dir, &wal)?).first().copied();
            // A WAL without a directory ID may be etcd's, and must match no cluster.
            let incarnation = incarnation.or((has_wal && directory.is_none()).then_some(u64::MAX));
            Directory::Unpaired(Remains { incarnation, directory })
        }
        _ if has_state && !has_wal => Directory::WithoutWal,
        _ if Marker::Unusable.is_set(dir) && (!has_wal || !has_state && is_at_bootstrap) => Directory::Lost,
        _ if Marker::Unusable.is_set(dir) && Marker::RolledBack.is_set(dir) => {
            Directory::RolledBack(Remains { incarnation, directory: None })
        }
        _ if Marker::Unusable.is_set(dir) => Directory::Unusable(Remains { incarnation, directory: None }),
        Some(saved) if !has_state && (has_wal || !saved.report().has_history()) => Directory::Joining(saved.report()),
        _ if has_wal => Directory::Data,
        _ if is_damaged || saved.is_some() || !lost::names(dir).is_empty() => Directory::Lost,
        _ => Directory::Empty,
    };
    Ok((directory, saved))
}

/// Locks the directories. If the member `joins`, what they hold is moved aside.
pub(super) fn open(config: &Config, joins: bool, host: &Host) -> Result<DataDir, DataDirError> {
    let path = &config.data_dir;
    match config.wal_dir.as_deref() {
        Some(wal) if joins && wal_dir::is_unpaired(path, wal) => wal_dir::attach_for_replacement(path, wal)?,
        wal => wal_dir::attach(path, wal)?,
    }
    let dir = DataDir::open(path)?;
    if joins && dir.holds_files()? {
        Marker::Replacing.set(path, true)?;
        let name = lost::next_name(path, (host.calendar_nanos() / 1_000_000_000) as u64);
        dir.move_aside(&name)?;
        tracing::warn!(
            "moved-to" = format!("member/wal/{name},member/snap/{name}"),
            "next-step" = "delete these directories once the member is ready",
            "moved this member's data aside to rejoin the cluster"
        );
    }
    Ok(dir)
}

/// Leaves the marker that a halt for `reason` calls for. `view` is the member's last state.
pub(crate) fn record_halt(config: &Config, reason: &HaltReason, view: &StoreView) {
    let is_empty = view.founding() == 0 && view.revision() <= 1;
    let marker = match reason {
        HaltReason::Displaced { .. } => Marker::Displaced,
        HaltReason::Diverged { .. } | HaltReason::Inconsistent { is_outvoted: true, .. } => Marker::Diverged,
        HaltReason::LostAcknowledged { .. } => {
            record(config, Marker::RolledBack);
            Marker::Unusable
        }
        // Its old ID must not keep it from joining once it is added.
        HaltReason::Removed if is_empty || config.adds_itself => Marker::Replacing,
        HaltReason::Damaged { .. } | HaltReason::Bootstrapped { .. } if config.replaces_itself => Marker::Unusable,
        HaltReason::Bootstrapped { .. } if is_empty => Marker::Unusable,
        _ => return,
    };
    if config.replaces_itself && matches!(marker, Marker::Unusable) {
        tracing::warn!("this member's data cannot be used; --auto-replace will replace it at the next start");
    }
    record(config, marker);
}

/// Marks the directory of a process that exits for the `twin` which `witness` has reported. Returns its last words.
pub(crate) fn record_twin(config: &Config, witness: NodeId, twin: &Twin) -> String {
    let reason = if twin.is_listed { "it is at the listed peer URL" } else { "it has entries that this one lacks" };
    tracing::error!("remote-peer-id" = %witness, reason, "a peer hears another process as this member; exiting");
    record_clone(config).to_string()
}

/// Marks the directory as that of a clone, and returns the error to exit with.
pub(super) fn record_clone(config: &Config) -> JoinError {
    record(config, Marker::Cloned);
    JoinError::Cloned(config.data_dir.clone())
}

pub(super) fn record(config: &Config, marker: Marker) {
    if let Err(error) = marker.set(&config.data_dir, true) {
        tracing::warn!(%error, "failed to record why the member stopped");
    }
}

/// Marks an empty directory as lost. The marker has the peer URLs of the other members in the list that proves it.
pub(super) fn record_loss(config: &Config, proof: &Report, own: Option<NodeId>) {
    let urls = proof.members.iter().filter(|member| Some(member.id) != own).flat_map(|member| &member.peer_urls);
    let text = serde_json::to_vec(&Vec::from_iter(urls)).expect("strings are JSON");
    if let Err(error) = Marker::Unusable.write(&config.data_dir, &text) {
        tracing::warn!(%error, "failed to record which members have shown that this one has lost its data");
        // An empty marker needs no disk space, but never lapses.
        record(config, Marker::Unusable);
    }
}

/// Returns the URLs of [`record_loss`], if the directories have no file besides that marker.
pub(super) fn recorded_loss(config: &Config) -> Option<Vec<Url>> {
    let has_files = |wal: &Path| names_in(wal).any(|name| name != "lost+found");
    if !Marker::Unusable.is_alone(&config.data_dir) || config.wal_dir.as_deref().is_some_and(has_files) {
        return None;
    }
    let urls: Vec<String> = serde_json::from_slice(&fs().read(&Marker::Unusable.path(&config.data_dir)).ok()?).ok()?;
    urls.iter().map(|url| Url::parse(url).ok()).collect()
}

/// Returns whether the next start may join the cluster in place of the data, and so needs to find its peers.
pub(super) fn is_replacement_pending(data_dir: &Path) -> bool {
    Marker::Unusable.is_set(data_dir) || Marker::Replacing.is_set(data_dir)
}

/// Removes the markers, once the member has joined, has been forced, or continues with its data.
pub(super) fn clear_markers(data_dir: &Path) -> Result<(), DataDirError> {
    [Marker::Cloned, Marker::Displaced, Marker::Diverged, Marker::Unusable, Marker::RolledBack, Marker::Replacing]
        .into_iter()
        .chain([Marker::Behind])
        .try_for_each(|it| it.set(data_dir, false))
}
