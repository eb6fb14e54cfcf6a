//! `detcd verify`: checks the data directories of stopped members, and can save a backup of the newest one even if it
//! is damaged. `archive` does the same for an archive.

mod archive;
mod comparison;
mod report;

use std::path::{Path, PathBuf};

use detcd_core::StoreView;
use detcd_core::backup::{Restored, Source, rescue, restore_revision_from, unreadable_values};
use report::{Report, Saved, line};

use crate::config::backups::PointInTime;
use crate::config::location::Location;
use crate::disk::ReadOnlyDir;
use crate::recovery::examined::Examined;
use crate::recovery::newest::{Selected, Selection, position};
use crate::recovery::point_in_time::{same_cluster, save, wanted};

pub use crate::config::arguments::Verify;

/// The result of `detcd verify`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verified {
    /// The report: lines of text, or one line of JSON for each directory.
    pub text: String,
    /// Whether a member started on each of the directories would recover all its data, and a saved backup is known to
    /// have all acknowledged writes or the revision that was asked for.
    pub is_undamaged: bool,
}

/// Checks data directories without modifying them, and saves a backup of the newest one if `args.save` is set.
///
/// # Errors
/// Returns a one-line message if a directory does not belong to a stopped detcd member of the same cluster and
/// history as the others, if a key is missing, or if the backup cannot be written. Damage is not an error: it is
/// described in the report.
pub fn verify(args: &Verify) -> Result<Verified, String> {
    if args.save.is_none() && args.point != PointInTime::default() {
        return Err("--revision, --time, --bump-revision and --mark-compacted require --save".into());
    }
    let archive = Location::of_source(&args.dir)?;
    if args.compare.is_some() && (archive.is_some() || !args.other_dirs.is_empty()) {
        return Err("--compare: applies to one data directory".into());
    }
    if let Some(location) = archive {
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
    // Only one state is in memory at a time, so each directory is reported at once.
    let cannot_read = |path: &Path, why| format!("cannot read {}: {why}", path.display());
    let (mut selection, mut reports, mut is_undamaged) = (Selection::new(), Vec::new(), true);
    for (path, dir) in paths.into_iter().zip(&dirs) {
        let mut examined = Examined::read(dir, &keyring, revision).map_err(|why| cannot_read(path, why))?;
        let (is_intact, at) = (examined.loss().is_none(), reports.len());
        is_undamaged &= examined.problem.is_none();
        reports.push(if is_alone { String::new() } else { format(Report::new(path, &examined)) });
        let source = Source::of_member(&examined.found);
        if at + 1 < dirs.len() {
            examined.unload();
        }
        selection.add(path, source, is_intact, (at, examined))?;
    }
    selection.check_history()?;
    let (Selected { dir, source, contents: (at, mut examined), is_covered, .. }, incomplete) = selection.finish();
    examined.reload(&dirs[at], &keyring, revision).map_err(|why| cannot_read(&dir, why))?;
    let view = examined.found.newest.as_ref().map(|newest| &newest.view);
    let fork = args.compare.as_ref().map(|other| comparison::compare(view, other, &keyring)).transpose()?;
    let mut saved = None;
    if let Some(file) = args.save.as_ref().filter(|_| examined.found.newest.is_some()) {
        saved = Some(save_state(file, &mut examined, args.point)?);
        examined.reload(&dirs[at], &keyring, revision).map_err(|why| cannot_read(&dir, why))?;
    }
    let mut warnings = Vec::from_iter(incomplete.filter(|_| revision.is_none() && (saved.is_some() || !is_alone)));
    if let Some(saved) = &saved {
        warnings.extend(examined.doubt.filter(|_| !is_covered && revision.is_none()).map(String::from));
        if let Err(loss) = args.point.accept_loss(&warnings, saved.revision) {
            warnings = vec![loss];
            is_undamaged = false;
        }
        warnings.extend(saved.warnings.iter().cloned());
    }
    let warning = warnings.into_iter().reduce(|all, next| format!("{all}; {next}"));
    let report = Report::new(&dir, &examined);
    reports[at] = format(Report { saved, is_newest: true, warning: warning.clone(), fork, ..report });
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

/// Saves the state that `point` selects, less its damaged values. It may unload `examined`.
fn save_state<'a>(file: &'a Path, examined: &mut Examined, point: PointInTime) -> Result<Saved<'a>, String> {
    let term = examined.found.highest_term();
    let write = |view: &StoreView| {
        save(file, view, term).map_err(|error| format!("--save: cannot write {}: {error}", file.display()))
    };
    let mut view = examined.found.newest.as_ref().expect("the directory has a state").view.clone();
    let revision = point.revision()?.unwrap_or(view.revision());
    if point.revision()?.is_some() {
        view = wanted(&examined.found, revision)?;
        examined.unload();
    }
    let has_damaged_values = examined.problem.is_some() && unreadable_values(&view).next().is_some();
    let mut saved = Saved { file, revision, lost_values: None, warnings: Vec::new() };
    if point == PointInTime::default() && !has_damaged_values {
        return write(&view).map(|()| saved);
    }
    let config = same_cluster(&view);
    let restored = if has_damaged_values {
        rescue(view, revision, &config, point.revisions_to_save()).map(|(restored, lost)| {
            saved.lost_values = Some(lost);
            restored
        })
    } else {
        restore_revision_from(view, revision, &config, point.revisions_to_save())
    };
    let Restored { state, warnings } = restored.map_err(|error| error.to_string())?;
    write(&state.view())?;
    Ok(Saved { warnings: warnings.iter().map(ToString::to_string).collect(), ..saved })
}
