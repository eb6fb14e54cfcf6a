//! What `restore`, `verify` and `migrate` share: choosing a revision, and saving a state as a backup.

use std::io;
use std::path::Path;

use detcd_core::archive::{Archive, ReadError, Selected, Target};
use detcd_core::backup::{BackupWriter, Inspected, RESTORE_BUMP, Revisions};
use detcd_core::encryption::Keyring;
use detcd_core::state_machine::PLACEHOLDER_TTL_S;
use detcd_core::types::{LeaseId, NodeId, Revision, Term};
use detcd_core::{Member, NodeConfig, StoreView, standby};
use sha2::{Digest as _, Sha256};

use super::source_term::{SourceTerm, highest_in_archive};
use crate::archive::{ArchiveReader, format_time};
use crate::config::backups::PointInTime;
use crate::disk::value_files::for_tool;
use crate::logging::progress::Progress;
use crate::os::durable;
use crate::os::fs::{OpenMode, fs};
use crate::os::host::Host;

/// The size of the chunks in which a backup is written.
const PIECE_BYTES: usize = 1 << 20;

impl PointInTime {
    /// Returns the adjustment for a new cluster. No source proves that clients have seen no later revisions, so by
    /// default they are made to list again.
    pub(crate) fn revisions(&self) -> Revisions {
        self.revisions_with(RESTORE_BUMP)
    }

    /// Returns the adjustment for a backup of a data directory. By default, that is left to its restore.
    pub(crate) fn revisions_to_save(&self) -> Revisions {
        self.revisions_with(0)
    }

    fn revisions_with(&self, default_bump: Revision) -> Revisions {
        let bump = self.bump.unwrap_or(default_bump);
        Revisions { bump, mark_compacted: self.mark_compacted.unwrap_or(bump > 0) }
    }

    /// Fails if there are `reasons` why the state with `revision` may lack acknowledged writes, unless the operator has
    /// accepted that by naming a revision.
    pub(crate) fn accept_loss(&self, reasons: &[String], revision: Revision) -> Result<(), String> {
        if reasons.is_empty() || matches!(self.target, Target::Revision(_)) {
            return Ok(());
        }
        Err(format!("{}. To accept the loss of later writes, give --revision {revision}", reasons.join("; ")))
    }

    /// Returns `--revision`, for a source that has no times.
    pub(crate) fn revision(&self) -> Result<Option<Revision>, String> {
        match self.target {
            Target::Newest => Ok(None),
            Target::Revision(revision) => Ok(Some(revision)),
            Target::Time(_) => Err("--time: only an archive has times; use --revision".into()),
        }
    }
}

/// Describes an adjustment that has led to the revision `new`, if there is one.
pub(crate) fn describe_bump(revisions: Revisions, new: Revision) -> String {
    let bumped = if revisions.bump > 0 { format!(", bumped to {new}") } else { String::new() };
    bumped + if revisions.mark_compacted { ", marked compacted" } else { "" }
}

pub(crate) fn unavailable(revision: Revision, oldest: Revision, newest: Revision) -> String {
    format!("revision {revision} is not available; revisions {oldest} to {newest} are")
}

/// Returns the state of a data directory from which `revision` can be restored.
pub(crate) fn wanted(found: &Inspected, revision: Revision) -> Result<StoreView, String> {
    let newest = found.newest.as_ref().ok_or("no state can be recovered from this directory")?;
    found.wanted.clone().ok_or_else(|| unavailable(revision, found.oldest_revision, newest.view.revision()))
}

/// Describes a revision with its times.
pub(crate) fn describe_selected(selected: &Selected) -> String {
    let next =
        selected.next_ms.map_or("no later change is known".into(), |it| format!("next change at {}", format_time(it)));
    format!("revision {} (written by {}, {next})", selected.revision, format_time(selected.unix_ms))
}

/// A state from an archive.
pub(crate) struct Archived {
    pub view: StoreView,
    pub selected: Selected,
    pub warnings: Vec<String>,
}

/// Restores a state from an archive, with a warning for each unusable object that it could do without.
pub(crate) fn from_archive(archive: &mut Archive<'_>, target: Target) -> Result<Archived, String> {
    let (view, selected) = archive.select(target).map_err(|error| match &error {
        ReadError::Ambiguous { candidates, .. } => {
            let candidates: Vec<String> = candidates.iter().map(describe_selected).collect();
            format!("{error}; give --revision; candidates: {}", candidates.join(", "))
        }
        ReadError::Unavailable { last: Some(_), .. } => format!("{error}; give that or an earlier --revision"),
        _ => error.to_string(),
    })?;
    let problems = archive.problems();
    let mut warnings = Vec::from_iter(problems.iter().map(ToString::to_string));
    warnings.extend(archive.caveat().map(String::from));
    warnings.extend(caveats_of_standby(&view));
    Ok(Archived { view, selected, warnings })
}

/// Returns the ways in which a state from a standby's archive may differ from the source's.
fn caveats_of_standby(view: &StoreView) -> Vec<String> {
    let mut caveats = Vec::from_iter(standby::trouble(view).map(|why| format!("it was archived by a {why}")));
    let is_doubtful = |id: &LeaseId| view.standby().is_some() && view.lease_ttl_s(*id) == Some(PLACEHOLDER_TTL_S);
    let leases = view.leases().filter(is_doubtful).count();
    if leases > 0 {
        caveats.push(format!(
            "{leases} lease(s) have a TTL of {PLACEHOLDER_TTL_S} s, which a standby also gives to a lease that has \
             ended before it got the keys"
        ));
    }
    caveats
}

/// Returns a warning if the target is a time after the archive's end.
pub(crate) fn ends_earlier(archive: &Archive<'_>, target: Target) -> Option<String> {
    let end_ms = archive.newest().unwrap_or_default().unix_ms;
    matches!(target, Target::Time(unix_ms) if unix_ms > end_ms)
        .then(|| format!("the archive ends earlier, at {}; later writes, if any, are lost", format_time(end_ms)))
}

/// Reads the state for a new cluster from an archive. Also returns the adjustment of its revision, and the term.
pub(crate) fn for_new_cluster(
    reader: &ArchiveReader<'_>,
    keyring: &Keyring,
    point: PointInTime,
) -> Result<(Archived, Revisions, SourceTerm), String> {
    let mut archive = reader.open_only(keyring)?;
    let Archived { view, selected, mut warnings } = from_archive(&mut archive, point.target)?;
    let lost_log = archive.lacks_log().then(|| "the log is lost or not listed from the newest base on".to_string());
    let may_be_later = point.target == Target::Newest || selected.next_ms.is_none();
    let doubts = lost_log.filter(|_| may_be_later).into_iter().chain(ends_earlier(&archive, point.target));
    point.accept_loss(&Vec::from_iter(doubts), view.revision())?;
    let mut revisions = point.revisions();
    let (highest, term) = highest_in_archive(reader, keyring)?;
    // The cluster of an earlier restore may have got further than its archive.
    let margin = if point.bump.is_none() { RESTORE_BUMP / 2 } else { 0 };
    let is_reused = view.revision().saturating_add(revisions.bump - margin) < highest;
    if is_reused && point.is_only_restore {
        revisions.bump = highest.saturating_add(RESTORE_BUMP);
    } else if is_reused {
        warnings.push(format!(
            "clients may have seen revisions up to {highest}; restart them, or give all members --bump-revision {}",
            highest.saturating_add(RESTORE_BUMP)
        ));
    }
    Ok((Archived { view, selected, warnings }, revisions, term))
}

/// Returns the settings of a cluster with the members of `view`, for a state that is only saved.
pub(crate) fn same_cluster(view: &StoreView) -> NodeConfig {
    let members = view.members().map(Member::from).collect();
    for_tool(NodeConfig::with_etcd_defaults(view.cluster_id(), NodeId(0), members, 0), None)
}

/// Writes the same file as `etcdctl snapshot save`: a database and its checksum. The file must not exist.
pub(crate) fn save(file: &Path, view: &StoreView, term: Term) -> io::Result<()> {
    let written = fs().open(file, OpenMode::CreateNew)?;
    let write = || {
        let mut backup = BackupWriter::new(view.clone(), term);
        let mut progress = Progress::new(&Host::start(), "writing the backup", backup.file_bytes());
        let mut checksum = Sha256::new();
        let mut offset = 0;
        let unreadable = |value| io::Error::other(format!("cannot read {value}"));
        while let Some(piece) = backup.try_next_piece(PIECE_BYTES).map_err(unreadable)? {
            checksum.update(&piece);
            written.write_all_at(&piece, offset)?;
            offset += piece.len() as u64;
            progress.advance(piece.len() as u64);
        }
        written.write_all_at(&checksum.finalize(), offset)?;
        written.sync_all()
    };
    // Remove a partial file, so that it cannot be mistaken for a backup.
    write().inspect_err(|_| drop(fs().remove_file(file)))?;
    durable::sync_ancestors(file)
}
