//! Finds the revisions at which keys changed, in the cluster's history and in an archive.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use detcd_core::archive::{Archive, Point, Problem};
use detcd_core::proto::mvccpb::Event;
use detcd_core::proto::mvccpb::event::EventType;
use detcd_core::types::{LogIndex, Revision};

use super::keys::Keys;
use crate::archive::format_time;

/// The table has at most this many rows, for several keys and for one.
const ROWS_MAX: usize = 20;
const ONE_KEY_ROWS_MAX: usize = 100;
/// The listing of one key begins at least this long before its deletion, to show the writes that led to it.
const LEAD_MS: u64 = 3_600_000;

/// What one or more revisions did to the keys.
#[derive(Clone, Debug, Default)]
struct Change {
    puts: u64,
    deletions: u64,
    first_key: Bytes,
    /// Only an archive has entries and times. A time is looked up only for a row of the table.
    index: Option<LogIndex>,
    unix_ms: Option<u64>,
}

/// The known changes of some keys, by revision.
#[derive(Debug, Default)]
pub(super) struct Changes {
    all: BTreeMap<Revision, Change>,
    /// For each key, whether each of its changes was a deletion.
    by_key: BTreeMap<Bytes, BTreeMap<Revision, bool>>,
    /// All changes from this revision on are known. It is 0 before any source has been read.
    pub since: Revision,
    /// Whether the archive's standby has missed the revisions before that.
    pub follows_gap: bool,
}

impl Changes {
    /// Returns an empty list that begins at `revision`.
    pub fn since(revision: Revision) -> Changes {
        Changes { since: revision, ..Changes::default() }
    }

    /// Adds an event of the cluster's history.
    pub fn add_event(&mut self, event: &Event) {
        if let Some(kv) = &event.kv {
            self.add(kv.mod_revision, &kv.key, event.r#type() == EventType::Delete);
        }
    }

    /// Adds a change of a key, unless it is known.
    fn add(&mut self, revision: Revision, key: &[u8], is_deletion: bool) -> &mut Change {
        let key = Bytes::copy_from_slice(key);
        let change = self.all.entry(revision).or_insert_with(|| Change { first_key: key.clone(), ..Change::default() });
        if self.by_key.entry(key).or_default().insert(revision, is_deletion).is_none() {
            *if is_deletion { &mut change.deletions } else { &mut change.puts } += 1;
        }
        change
    }

    /// Adds the changes in an archive, from its newest base backwards, until there is a deletion. It stops at a gap or
    /// an unusable object, which may hide a later deletion than any before it.
    pub fn add_archive(&mut self, archive: &mut Archive<'_>, keys: &Keys) -> Result<(), String> {
        let span = archive.spans().pop().ok_or("the archive has no base")?;
        if let Some(why) = span.then.filter(|_| self.since == 0) {
            return Err(format!("after revision {}, {why}; give --revision or --time", span.last.revision));
        }
        self.extend_back(archive, keys, |changes| changes.last_deletion().is_some())
            .map_err(|why| format!("{why}; give --revision or --time"))?;
        self.look_up_times(archive)
    }

    /// Completes the table for an operator who chooses a revision from it: all rows get their times, and a single key
    /// its compacted changes before the deletion. This replays more of the archive than writing back needs.
    pub fn complete_table(&mut self, archive: &mut Archive<'_>, keys: &Keys) -> Result<(), String> {
        let bases: Vec<Point> = archive.spans().into_iter().flat_map(|span| span.bases).collect();
        let base_before = |revision| bases.iter().copied().rfind(|base| base.revision < revision);
        let mut extended = Ok(());
        if let Some(last) = self.last_deletion().and_then(base_before).filter(|_| self.by_key.len() == 1) {
            let is_early = |base: &&Point| **base < last && base.unix_ms.saturating_add(LEAD_MS) <= last.unix_ms;
            let start = bases.iter().rfind(is_early).unwrap_or(&bases[0]).revision;
            if self.since > start {
                extended = self.extend_back(archive, keys, |changes| changes.since <= start);
            }
        }
        let known = archive.problems();
        let untimed = self.rows().into_iter().filter(|(_, _, change)| change.index.is_none());
        for base in BTreeSet::from_iter(untimed.filter_map(|(first, ..)| base_before(first))) {
            archive.scan(base, &mut |view| {
                self.all.entry(view.revision()).and_modify(|change| change.index = Some(view.applied()));
            })?;
        }
        self.look_up_times(archive)?;
        extended.and_then(|()| check_problems(archive, &known))
    }

    fn look_up_times(&mut self, archive: &mut Archive<'_>) -> Result<(), String> {
        for (first, _, change) in self.rows() {
            self.all.entry(first).or_default().unix_ms =
                change.index.map_or(Ok(None), |index| archive.time_of(index))?;
        }
        Ok(())
    }

    /// Adds the changes before those that are known, base by base, until `is_enough` or a gap.
    pub fn extend_back(
        &mut self,
        archive: &mut Archive<'_>,
        keys: &Keys,
        is_enough: impl Fn(&Changes) -> bool,
    ) -> Result<(), String> {
        let since = self.since;
        let is_earlier = |base: &Point| since == 0 || base.revision < since;
        let span = archive.spans().into_iter().rfind(|span| is_earlier(&span.bases[0]) && span.last.revision >= since);
        for base in span.into_iter().flat_map(|span| span.bases).rev().filter(is_earlier) {
            let is_whole = self.scan(archive, base, keys)?;
            if !is_whole || is_enough(self) {
                break;
            }
        }
        Ok(())
    }

    /// Adds the changes in an archive from a base up to the next one. Returns false if a standby has missed revisions
    /// there. It adds only the changes after those, because they may hide a later deletion than any before them.
    fn scan(&mut self, archive: &mut Archive<'_>, base: Point, keys: &Keys) -> Result<bool, String> {
        let known = archive.problems();
        let mut since = base.revision;
        archive.scan(base, &mut |view| {
            since = since.max(view.standby().and_then(|state| state.gap.as_ref()).map_or(0, |gap| gap.until));
            let records = view.records_between(view.revision(), view.revision());
            for record in records.iter().filter(|record| keys.pattern_of(record.key()).is_some()) {
                self.add(view.revision(), record.key(), record.is_tombstone()).index = Some(view.applied());
            }
        })?;
        check_problems(archive, &known)?;
        self.since = since;
        if since > base.revision {
            self.follows_gap = true;
            self.all = self.all.split_off(&since);
            self.by_key.values_mut().for_each(|changes| *changes = changes.split_off(&since));
            self.by_key.retain(|_, changes| !changes.is_empty());
        }
        Ok(since == base.revision)
    }

    /// Returns the last revision that changed one of the keys.
    pub fn last(&self) -> Option<Revision> {
        self.all.keys().next_back().copied()
    }

    /// Returns the last revision that deleted one of the keys.
    pub fn last_deletion(&self) -> Option<Revision> {
        self.all.iter().rfind(|(_, change)| change.deletions > 0).map(|(revision, _)| *revision)
    }

    /// Describes the deleted keys that going back to `revision` does not restore, or not with their last values.
    /// `current` has the keys that existed before the command.
    pub fn remainder(&self, revision: Revision, current: &BTreeSet<Bytes>) -> Vec<String> {
        // For each deleted key, its last put, or 0 if that is unknown, and its deletion.
        let deleted = self.by_key.iter().filter(|(key, _)| !current.contains(*key)).filter_map(|(_, changes)| {
            let mut changes = changes.iter().rev();
            let (deletion, _) = changes.next().filter(|(_, is_deletion)| **is_deletion)?;
            Some((changes.next().map_or(0, |(put, _)| *put), *deletion))
        });
        let (earlier, later): (Vec<_>, Vec<_>) = deleted.partition(|(_, deletion)| *deletion <= revision);
        let mut lines = Vec::new();
        let rewritten = later.iter().filter(|(put, _)| *put > revision).count();
        if rewritten > 0 {
            lines.push(format!(
                "{rewritten} deleted key(s) were written after revision {revision}; those values are not restored"
            ));
        }
        // Before the last put, a key would come back with an older value.
        let last_put = earlier.iter().map(|(put, _)| *put).max();
        let reached = earlier.iter().map(|(_, deletion)| *deletion).filter(|deletion| Some(*deletion) > last_put);
        if let Some(first) = reached.clone().min() {
            lines.push(format!(
                "{} key(s) were deleted earlier, and stay deleted; --revision {} restores {} of them",
                earlier.len(),
                first - 1,
                reached.count()
            ));
        }
        lines
    }

    /// Returns the last changes with their first and last revision. If there are many, consecutive ones of a kind share
    /// a row, except for those of a single key up to its deletion.
    fn rows(&self) -> Vec<(Revision, Revision, Change)> {
        let mut rows: Vec<(Revision, Revision, Change)> = Vec::new();
        let is_one_key = self.by_key.len() == 1;
        let separate_until = if is_one_key { self.last_deletion().unwrap_or(Revision::MAX) } else { 0 };
        for (revision, change) in &self.all {
            let may_share = self.all.len() > ROWS_MAX && *revision > separate_until;
            let is_alike = |row: &Change| may_share && (row.deletions > 0) == (change.deletions > 0);
            match rows.last_mut().filter(|(_, _, row)| is_alike(row)) {
                Some((_, last, row)) => {
                    *last = *revision;
                    row.puts += change.puts;
                    row.deletions += change.deletions;
                }
                None => rows.push((*revision, *revision, change.clone())),
            }
        }
        rows.split_off(rows.len().saturating_sub(if is_one_key { ONE_KEY_ROWS_MAX } else { ROWS_MAX }))
    }

    /// Formats the last changes, unless there are none.
    pub fn table(&self) -> Option<String> {
        let rows = self.rows();
        let mut text = format!("{:<24}{:<26}{:>8}{:>9}  FIRST KEY\n", "REVISION", "TIME", "PUT", "DELETED");
        for (first, last, Change { puts, deletions, first_key, unix_ms, .. }) in &rows {
            let revisions = if first == last { first.to_string() } else { format!("{first}-{last}") };
            let time = unix_ms.map_or("-".into(), format_time);
            text += &format!("{revisions:<23} {time:<26}{puts:>8}{deletions:>9}  {}\n", first_key.escape_ascii());
        }
        let (first, ..) = rows.first()?;
        let since = if self.all.range(..first).next().is_some() { *first } else { self.since };
        if since > 1 {
            text += &format!("changes before revision {since} are not listed\n");
        }
        Some(text)
    }
}

/// Fails if the archive has a problem that is not `known`.
fn check_problems(archive: &Archive<'_>, known: &[Problem]) -> Result<(), String> {
    archive.problems().iter().find(|problem| !known.contains(problem)).map_or(Ok(()), |new| Err(new.to_string()))
}
