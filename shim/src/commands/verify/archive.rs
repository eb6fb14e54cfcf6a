//! `detcd verify` on an archive: lists its revisions, reads all its objects, or saves one state as a backup.

use std::path::Path;

use detcd_core::archive::{Archive, Break, History, Point, Problem, Span, Target};
use detcd_core::backup::restore_view;
use detcd_core::encryption::Keyring;
use detcd_core::proto::etcdserverpb::SourceGap;
use serde_json::{Value, json};

use super::Verified;
use super::report::line;
use crate::archive::{ArchiveReader, format_time};
use crate::config::arguments::Verify;
use crate::config::location::Location;
use crate::os::blocking::Blocking;
use crate::os::fs::fs;
use crate::recovery::point_in_time::{Archived, describe_bump, describe_selected, for_new_cluster, same_cluster, save};

const RETRIES: u32 = 3;

/// Reports on each history at `location`.
pub(super) fn verify(args: &Verify, location: &Location, keyring: &Keyring) -> Result<Verified, String> {
    if !args.other_dirs.is_empty() || args.wal_dir.is_some() {
        return Err("give one archive, without data directories or --wal-dir".into());
    }
    let blocking = Blocking::new()?;
    let reader = ArchiveReader::new(&blocking, location)?;
    if let Some(file) = &args.save {
        return save_state(args, file, &reader, keyring);
    }
    let (mut reports, mut is_undamaged) = (Vec::new(), true);
    for history in &reader.histories {
        let mut archive = check(&reader, *history, keyring, args.lists_only)?;
        let missed = if args.lists_only { Vec::new() } else { missed_by_standby(&mut archive) };
        is_undamaged &= is_whole(&archive) && missed.is_empty();
        let url = format!("{}/{history}", reader.root);
        reports.push(if args.as_json {
            format!("{}\n", json(&url, *history, &archive, &missed))
        } else {
            lines(args, &url, &archive, &missed)
        });
    }
    Ok(Verified { text: reports.join(if args.as_json { "" } else { "\n" }), is_undamaged })
}

/// Returns whether no object is missing or unusable, and the oldest base leads to the newest object without a gap.
fn is_whole(archive: &Archive<'_>) -> bool {
    archive.problems().is_empty() && archive.spans().first().is_some_and(|span| span.then.is_none())
}

/// Returns the gaps of a standby that the archive spans, newest first. A state has only the last gap before it.
fn missed_by_standby(archive: &mut Archive<'_>) -> Vec<SourceGap> {
    let mut missed = Vec::new();
    let spans = archive.spans();
    let is_standbys = archive.standby_source().is_ok_and(|source| source.is_some());
    let Some((first, last)) = spans.first().zip(spans.last()).filter(|_| is_standbys) else { return missed };
    let mut revision = last.last.revision;
    while let Ok(view) = archive.restore(Target::Revision(revision))
        && let Some(gap) = view.standby().and_then(|state| state.gap.clone())
        && gap.until > first.bases[0].revision
    {
        revision = gap.after;
        missed.push(gap);
    }
    missed
}

/// Reads or lists all objects. If retention deletes some meanwhile, it begins again, a few times.
fn check<'a>(
    reader: &'a ArchiveReader<'_>,
    history: History,
    keyring: &Keyring,
    lists_only: bool,
) -> Result<Archive<'a>, String> {
    let oldest = |archive: &Archive<'_>| archive.spans().first().map(|span| span.bases[0]);
    let mut archive = Archive::open(reader, history, keyring)?;
    let mut retries = 0..RETRIES;
    loop {
        let listed = oldest(&archive);
        archive.list_receipts()?;
        if lists_only { archive.list_parts() } else { archive.verify() }?;
        let problems = archive.problems();
        if reader.histories.len() == 1
            && archive.spans().is_empty()
            && !problems.is_empty()
            && problems.iter().all(|it| archive.is_locked(it))
        {
            return Err(problems[0].to_string());
        } else if problems.is_empty() || retries.next().is_none() {
            return Ok(archive);
        }
        match Archive::open(reader, history, keyring)? {
            current if oldest(&current) == listed => return Ok(archive),
            current => archive = current,
        }
    }
}

fn save_state(args: &Verify, file: &Path, reader: &ArchiveReader<'_>, keyring: &Keyring) -> Result<Verified, String> {
    if fs().exists(file) {
        return Err(format!("--save: {} exists", file.display()));
    }
    let (Archived { view, selected, warnings }, revisions, term) = for_new_cluster(reader, keyring, args.point)?;
    let saved = restore_view(&view, &same_cluster(&view), revisions).map_err(|error| error.to_string())?.view();
    save(file, &saved, term.highest).map_err(|error| format!("--save: cannot write {}: {error}", file.display()))?;
    let (revision, new) = (view.revision(), saved.revision());
    let text = match args.as_json {
        true => {
            let report = json!({
                "saved": file, "revision": revision, "newRevision": new, "warnings": warnings,
                "time": format_time(selected.unix_ms), "nextChange": selected.next_ms.map(format_time),
            });
            format!("{report}\n")
        }
        false => {
            let saved = format!("revision {revision}{}, in {}", describe_bump(revisions, new), file.display());
            let text = line("saved", saved) + &line("selected", describe_selected(&selected));
            warnings.iter().fold(text, |text, warning| text + &line("warning", warning))
        }
    };
    Ok(Verified { text, is_undamaged: true })
}

/// Returns the end of the first segment, if it has revisions without a base. Retention deletes a base before its
/// segments, and the first base follows the first segments, so only the base's receipt proves a loss.
fn first_unread(archive: &Archive<'_>) -> Option<Point> {
    let oldest = archive.spans().first()?.bases[0];
    archive.first_without_base().filter(|first| first.revision < oldest.revision)
}

fn lines(args: &Verify, url: &str, archive: &Archive<'_>, missed: &[SourceGap]) -> String {
    let at = |point: Point| format!("{} ({})", point.revision, format_time(point.unix_ms));
    let mut text = line("history", url);
    let spans = archive.spans();
    if let Some(first) = first_unread(archive) {
        text += &line("unread", format!("the segments from {} to the oldest base, which restore nothing", at(first)));
    } else if archive.has_expired() {
        text += &line("expired", "earlier bases are deleted with their segments, as retention does it");
    }
    for (number, Span { bases, last, then }) in spans.iter().enumerate() {
        text += &line("revisions", format!("{} to {}, from {} base(s)", at(bases[0]), at(*last), bases.len()));
        let why = if *then == Some(Break::Gap) { "" } else { ", because an object is missing or damaged" };
        text += &match (then, spans.get(number + 1)) {
            (None, _) => String::new(),
            (_, Some(next)) => line("gap", format!("nothing can be restored until {}{why}", at(next.bases[0]))),
            (_, None) => line("gap", format!("nothing later can be restored until a base follows{why}")),
        };
    }
    for SourceGap { after, until, .. } in missed.iter().rev() {
        text += &line("gap", format!("the standby has missed the revisions between {after} and {until}"));
    }
    text.extend(archive.caveat().map(|caveat| line("warning", caveat)));
    for problem in archive.problems() {
        text += &line(if archive.is_locked(&problem) { "locked" } else { "damaged" }, problem);
    }
    text + &match spans.last() {
        None => line("intact", "nothing; there is no usable base"),
        Some(span) if !is_whole(archive) || !missed.is_empty() => {
            line("intact", format!("the last revision that can be restored is {}", span.last.revision))
        }
        Some(_) if args.lists_only => line("ok", "no segment is missing; the objects were not read"),
        Some(_) if first_unread(archive).is_some() => line(
            "ok",
            format!(
                "every object from revision {} on was read; nothing earlier can be restored",
                spans[0].bases[0].revision
            ),
        ),
        Some(_) => line("ok", "every object was read, and the log leads to the recorded state digests"),
    }
}

fn json(url: &str, history: History, archive: &Archive<'_>, missed: &[SourceGap]) -> Value {
    let at = |at: &Point| json!({ "revision": at.revision, "index": at.index.0, "time": format_time(at.unix_ms) });
    let span = |span: &Span| {
        let bases: Vec<Value> = span.bases.iter().map(at).collect();
        json!({ "first": bases[0], "last": at(&span.last), "bases": bases, "gapAfter": span.then.is_some() })
    };
    let damage = |it: &Problem| json!({ "object": it.object, "what": it.what, "locked": archive.is_locked(it) });
    let spans = archive.spans();
    json!({
        "history": url, "cluster": format!("{:x}", history.cluster_id.0),
        "whole": is_whole(archive) && missed.is_empty(), "spans": spans.iter().map(span).collect::<Vec<_>>(),
        "missed": missed.iter().rev().map(|gap| json!({ "after": gap.after, "until": gap.until })).collect::<Vec<_>>(),
        "firstUnread": first_unread(archive).as_ref().map(at), "expired": archive.has_expired(),
        "damage": archive.problems().iter().map(damage).collect::<Vec<_>>(),
    })
}
