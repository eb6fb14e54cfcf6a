//! `detcd verify`: checks the data directories of stopped members, and can save a backup of the newest one even if it
//! is damaged. `archive` does the same for an archive.

mod archive;
mod report;

use std::path::{Path, PathBuf};

use detcd_core::backup::{Inspected, Newest, Restored, Source, inspect_revision, restore_revision};
use detcd_core::encryption::{KeyError, Keyring};
use detcd_core::types::{ClusterId, NodeId, Revision, Term};
use detcd_core::{HaltReason, Member, Node, NodeConfig, RecoveryOutcome};

use crate::archive::Location;
use crate::disk::ReadOnlyDir;
use crate::encryption::KeyFlags;
use crate::logging::progress::reading;
use crate::recovery::newest::{Selected, Selection, position};
use crate::recovery::point_in_time::{PointInTime, same_cluster, save, wanted};
use report::{Problem, Report, line};

/// The arguments of `detcd verify`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verify {
    /// The data directory or the archive to check.
    pub dir: PathBuf,
    /// The data directories of other members of its cluster.
    pub other_dirs: Vec<PathBuf>,
    /// The directory from which to read the WAL, instead of `member/wal`.
    pub wal_dir: Option<PathBuf>,
    /// The file in which to save a backup of the newest recoverable state.
    pub save: Option<PathBuf>,
    /// Which state to save.
    pub point: PointInTime,
    /// Whether to list an archive without reading its objects.
    pub lists_only: bool,
    /// The keys of encrypted data.
    pub keys: KeyFlags,
    /// Whether to report in JSON.
    pub as_json: bool,
}

/// The result of `detcd verify`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The report: lines of text, or one line of JSON for each directory.
    pub text: String,
    /// Whether a member started on each of the directories would recover all its data.
    pub is_undamaged: bool,
}

/// The contents of a detcd data directory, and what is wrong with it.
pub(crate) struct Examined {
    pub(crate) found: Inspected,
    pub(crate) problem: Option<Problem>,
    /// Why it may lack acknowledged writes even without damage.
    doubt: Option<&'static str>,
}

impl Examined {
    /// Reads a directory, and tries a member's recovery on it. Keeps the state of `revision`, if it has one. Fails if a
    /// key is missing.
    pub(crate) fn read(dir: &ReadOnlyDir, keyring: &Keyring, revision: Option<Revision>) -> Result<Examined, KeyError> {
        let found = inspect_revision(&dir.listing, keyring, &reading(dir), revision);
        // Without the key, a backup would silently lack data.
        if let Some(missing) = missing_key(&found) {
            return Err(missing.clone());
        }
        let problem = match (recovery_outcome(dir, keyring, &found), &found.damage) {
            (RecoveryOutcome::Halts(reason), _) => Some(Problem::Refused(reason)),
            (RecoveryOutcome::BeginsAnew(damage), _) => Some(Problem::Repairable(damage)),
            (RecoveryOutcome::GoesOn, Some(damage)) => Some(Problem::Repairable(damage.clone())),
            (RecoveryOutcome::GoesOn, None) => {
                found.newest.as_ref().and_then(|newest| newest.unknown).map(Problem::Unknown)
            }
        };
        let doubt = Source::doubt(&dir.listing, &|file, offset, len| dir.read(file, offset, len));
        Ok(Examined { found, problem, doubt })
    }

    /// Returns why the recoverable state may lack writes that the member has acknowledged, if it may.
    pub(crate) fn loss(&self) -> Option<String> {
        let Some(problem) = &self.problem else { return self.doubt.map(String::from) };
        let applied = self.found.newest.as_ref().map(|newest| newest.view.applied()).unwrap_or_default();
        let last = self.found.log.parts.iter().filter_map(|part| part.entries.last()).map(|entry| entry.index).max();
        let gap = last
            .filter(|last| *last > applied)
            .map(|last| format!("; its WAL reaches entry {last}, but nothing after entry {applied} can be recovered"));
        Some(format!("it is damaged: {}{}", problem.describe(), gap.unwrap_or_default()))
    }
}

/// Checks data directories without modifying them, and saves a backup of the newest one if `args.save` is set.
///
/// # Errors
/// Returns a one-line message if a directory does not belong to a stopped detcd member of the same cluster as the
/// others, if a key is missing, or if the backup cannot be written. Damage is not an error: it is described in the
/// report.
pub fn verify(args: &Verify) -> Result<Verified, String> {
    if args.save.is_none() && args.point != PointInTime::default() {
        return Err("--revision, --time, --bump-revision and --mark-compacted require --save".into());
    }
    if let Some(location) = Location::of_source(&args.dir)? {
        return archive::verify(args, &location, &args.keys.keyring()?);
    } else if args.lists_only {
        return Err(format!("--list: there is no archive at {}", args.dir.display()));
    }
    let (is_alone, revision) = (args.other_dirs.is_empty(), args.point.revision()?);
    if args.wal_dir.is_some() && !is_alone {
        return Err("--wal-dir: applies to one data directory; make member/wal in each a symlink to its WAL".into());
    }
    let paths: Vec<&PathBuf> = std::iter::once(&args.dir).chain(&args.other_dirs).collect();
    let dirs = paths.iter().map(|path| open(path, args)).collect::<Result<Vec<_>, _>>()?;
    let keyring = args.keys.keyring()?;
    let format = |report: Report<'_>| match (args.as_json, is_alone) {
        (true, _) => format!("{}\n", report.json()),
        (false, true) => report.lines(),
        (false, false) => line("directory", report.dir.display()) + &report.lines() + "\n",
    };
    // Only the newest state is kept in memory, so the others are reported at once.
    let (mut selection, mut reports, mut is_undamaged) = (Selection::new(), Vec::new(), true);
    for (path, dir) in paths.into_iter().zip(&dirs) {
        let examined =
            Examined::read(dir, &keyring, revision).map_err(|why| format!("cannot read {}: {why}", path.display()))?;
        let (is_intact, at) = (examined.loss().is_none(), reports.len());
        is_undamaged &= examined.problem.is_none();
        reports.push(if is_alone { String::new() } else { format(Report::new(path, &examined)) });
        selection.add(path, Source::of_member(&examined.found), is_intact, (at, examined))?;
    }
    let (Selected { dir, source, contents: (at, examined) }, incomplete) = selection.finish();
    let (saved, warnings) = match (&args.save, &examined.found.newest) {
        (Some(file), Some(newest)) => {
            let (revision, warnings) = save_state(file, &examined.found, newest, args.point)?;
            (Some((file.as_path(), revision)), warnings)
        }
        _ => (None, Vec::new()),
    };
    let incomplete = incomplete.filter(|_| revision.is_none() && (saved.is_some() || !is_alone));
    let warning = incomplete.into_iter().chain(warnings).reduce(|all, next| format!("{all}; {next}"));
    reports[at] = format(Report { saved, is_newest: true, warning: warning.clone(), ..Report::new(&dir, &examined) });
    if !args.as_json {
        let newest = format!("{}, whose last entry has {}", dir.display(), position(source.last));
        reports.extend((!is_alone).then(|| line("newest", newest)));
        reports.extend(warning.map(|warning| line("warning", warning)));
    }
    Ok(Verified { text: reports.concat(), is_undamaged })
}

/// Opens the data directory of a stopped detcd member.
fn open(path: &Path, args: &Verify) -> Result<ReadOnlyDir, String> {
    let (dir, path) = (ReadOnlyDir::open_with_wal(path, args.wal_dir.as_deref())?, path.display());
    if dir.etcds_store.is_some() {
        return Err(format!("{path} is an etcd data directory; import it with `detcd restore {path} --data-dir NEW`"));
    }
    if !dir.holds_member() {
        return Err(format!("{path} contains no member data"));
    }
    if let Some(file) = args.save.as_ref().filter(|file| dir.would_hold(file)) {
        return Err(format!("--save: {} must be outside the data directory", file.display()));
    }
    Ok(dir)
}

/// Returns the error for a master key that the WAL or the newest checkpoint needs, if it was not given.
fn missing_key(found: &Inspected) -> Option<&KeyError> {
    let mut reasons = found.damage.iter().chain(found.checkpoints.first().and_then(|file| file.damage.as_ref()));
    found.log.missing_key.as_ref().or(reasons.find_map(|reason| match reason {
        HaltReason::Encryption { error: missing @ KeyError::Missing { .. }, .. } => Some(missing),
        _ => None,
    }))
}

/// Runs the member's startup recovery read-only and returns its outcome.
fn recovery_outcome(dir: &ReadOnlyDir, keyring: &Keyring, found: &Inspected) -> RecoveryOutcome {
    let (id, cluster_id) = found.log.owner.unwrap_or((NodeId(0), ClusterId(0)));
    let mut members: Vec<Member> =
        found.newest.iter().flat_map(|newest| newest.view.members()).map(Member::from).collect();
    if members.iter().all(|member| member.id != id) {
        members.push(Member { id, name: String::new(), peer_urls: Vec::new() });
    }
    let config = NodeConfig { may_found: false, ..NodeConfig::with_etcd_defaults(cluster_id, id, members, 0) };
    Node::try_open(config, keyring, dir.listing.clone(), &|file, offset, len| dir.read(file, offset, len))
}

/// Saves the state that `point` selects. Returns its revision before any bump, and warnings.
fn save_state(
    file: &Path,
    found: &Inspected,
    newest: &Newest,
    point: PointInTime,
) -> Result<(Revision, Vec<String>), String> {
    let failed = |error| format!("--save: cannot write {}: {error}", file.display());
    if point == PointInTime::default() {
        return save(file, &newest.view, newest.term).map(|()| (newest.view.revision(), Vec::new())).map_err(failed);
    }
    let (view, revision) = match point.revision()? {
        Some(revision) => (wanted(found, revision)?, revision),
        None => (newest.view.clone(), newest.view.revision()),
    };
    let Restored { state, warnings } = restore_revision(&view, revision, &same_cluster(&view), point.revisions())
        .map_err(|error| error.to_string())?;
    save(file, &state.view(), Term(1)).map_err(failed)?;
    Ok((revision, warnings.iter().map(ToString::to_string).collect()))
}
