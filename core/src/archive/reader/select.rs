//! Selects the state that a revision or a time stands for, or says why there is not exactly one.

use std::collections::BTreeSet;
use std::fmt;

use super::replay::Replay;
use super::{Archive, TWO_CLUSTERS};
use crate::archive::catalog::{Break, Goal, Target};
use crate::archive::names::{BASES, History, Segment};
use crate::archive::object::{Entries, Stamp};
use crate::archive::timeline::{self, Crossings, falls};
use crate::state_machine::StoreView;
use crate::types::{LogIndex, Revision};

/// Each candidate takes a replay, so only this many are listed: the first ones, and the last.
const CANDIDATES_MAX: usize = 6;

const WRONG_CLOCK: &str = "timestamps go backwards around that time, so a member's clock was wrong";
const GAP: &str = "the archive has a gap there, or no base after one";
const DELAYED: &str = "the next writes were archived by a member that was catching up, so their times are unknown";
const NOT_FOLLOWED: &str =
    "the standby does not know when its source made the next revision: it was behind or down, or has no later one";

/// A revision with its times, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Selected {
    /// The revision.
    pub revision: Revision,
    /// By when it had been written.
    pub unix_ms: u64,
    /// By when the next one had been written, if the archive has that.
    pub next_ms: Option<u64>,
}

/// The reason why a state could not be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The store has failed.
    Store(String),
    /// The archive does not have that state.
    Unavailable {
        /// The cause, with the object if one is at fault.
        why: String,
        /// The last revision before it that can be restored.
        last: Option<Revision>,
    },
    /// The time may stand for several states.
    Ambiguous {
        /// The cause.
        why: String,
        /// The revisions at which the possible ranges begin or end, oldest first.
        candidates: Vec<Selected>,
    },
}

impl From<String> for ReadError {
    fn from(why: String) -> ReadError {
        ReadError::Store(why)
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::Unavailable { why, last: Some(last) } => {
                write!(f, "{why}; the last revision that can be restored is {last}")
            }
            ReadError::Store(why) | ReadError::Unavailable { why, .. } | ReadError::Ambiguous { why, .. } => {
                f.write_str(why)
            }
        }
    }
}

/// The entries that a time may select.
struct Candidates {
    entries: BTreeSet<LogIndex>,
    /// Whether it may also select a state that the archive does not have.
    is_incomplete: bool,
    /// Why there are several, if so.
    why: &'static str,
}

/// Fails if the replay has ended in revisions that the cluster has skipped, as a standby does at a gap or when forced.
fn check_not_skipped(view: &StoreView, goal: Goal) -> Result<(), ReadError> {
    let gap = view.standby().and_then(|state| state.gap.as_ref());
    let wanted = if let Goal::Revision(revision) = goal { revision } else { view.revision() };
    match gap.filter(|gap| gap.after < wanted && wanted < gap.until) {
        Some(gap) => {
            let why = format!("the standby has missed the revisions between {} and {}", gap.after, gap.until);
            Err(ReadError::Unavailable { why, last: Some(gap.after) })
        }
        None if wanted != view.revision() => {
            Err(ReadError::Unavailable { why: format!("the cluster has skipped revision {wanted}"), last: None })
        }
        None => Ok(()),
    }
}

impl Archive<'_> {
    /// Like [`Archive::select`], without the times.
    ///
    /// # Errors
    /// Fails if that does.
    pub fn restore(&mut self, target: Target) -> Result<StoreView, ReadError> {
        self.select(target).map(|(view, _)| view)
    }

    /// Restores a state. If an object is unusable, it tries an overlapping segment or an older base.
    ///
    /// # Errors
    /// Fails if the store does, if no usable objects lead to that state, or if a time does not identify one.
    pub fn select(&mut self, target: Target) -> Result<(StoreView, Selected), ReadError> {
        let is_shared = self.is_shared();
        let goal = match target {
            Target::Revision(revision) => Goal::Revision(revision),
            Target::Newest if is_shared => {
                let last = self.spans().last().map(|span| span.last.revision);
                return Err(ReadError::Unavailable { why: TWO_CLUSTERS.into(), last });
            }
            Target::Newest => Goal::Newest,
            // The search starts over without the stamps of the objects that it has found unusable.
            Target::Time(unix_ms) => loop {
                let known = self.problems.len();
                match self.select_time(unix_ms) {
                    _ if self.problems.len() > known => {}
                    Ok((_, selected)) if is_shared => {
                        return Err(ReadError::Ambiguous { why: TWO_CLUSTERS.into(), candidates: vec![selected] });
                    }
                    result => return result,
                }
            },
        };
        let replay = self.replay_to(goal)?;
        check_not_skipped(&replay.view(), goal)?;
        Ok(self.describe(&replay)?)
    }

    fn replay_to(&mut self, goal: Goal) -> Result<Replay, ReadError> {
        while let Some(chain) = self.catalog.chain_to(goal) {
            if let Some(replay) = self.replay(&chain, goal, &mut |_| {})? {
                return Ok(replay);
            }
        }
        Err(self.unavailable(goal))
    }

    fn unavailable(&self, goal: Goal) -> ReadError {
        let before = self.catalog.span_before(goal);
        let why = match (self.problems.first(), before.as_ref().map(|span| &span.then), self.spans().first()) {
            (Some(problem), ..) => problem.to_string(),
            (_, Some(Some(missing @ Break::Missing { .. })), _) => self.history.join(&missing.to_string()),
            (_, Some(Some(Break::Gap)), _) => GAP.into(),
            (_, Some(None), _) if self.catalog.beyond_log.is_some() => {
                "the log after the newest base is lost or not listed".into()
            }
            (_, Some(None), _) => "the archive ends earlier".into(),
            (_, None, _) if self.history.branch > 0 => {
                let earlier = History { branch: self.history.branch - 1, ..self.history };
                format!("this branch of the archive begins later; name the subdirectory {earlier}")
            }
            (_, None, Some(oldest)) => {
                let hint = self.hint_at_other_histories().map_or(String::new(), |hint| format!("; {hint}"));
                format!("the archive begins later, at revision {}{hint}", oldest.bases[0].revision)
            }
            (_, None, None) => format!("{} has no base", self.history.join(BASES)),
        };
        ReadError::Unavailable { why, last: before.map(|span| span.last.revision) }
    }

    fn describe(&mut self, replay: &Replay) -> Result<(StoreView, Selected), String> {
        let view = replay.view();
        let revision = view.revision();
        // If the base has that revision already, the first object that has it bounds its time.
        let named = self.catalog.points().filter(|point| point.revision >= revision).min().expect("it was restored");
        let unix_ms = self.time_of(replay.made_by.unwrap_or(named.index))?.unwrap_or(named.unix_ms);
        let next_ms = replay.changed_by.map_or(Ok(None), |index| self.time_of(index))?;
        Ok((view, Selected { revision, unix_ms, next_ms }))
    }

    fn select_time(&mut self, unix_ms: u64) -> Result<(StoreView, Selected), ReadError> {
        let Candidates { mut entries, is_incomplete, why } = self.candidates(unix_ms)?;
        let mut first = None;
        let mut is_vouched = true;
        let mut candidates: Vec<Selected> = Vec::new();
        while let Some(index) = entries.pop_first() {
            let replay = self.replay_to(Goal::Entry(index))?;
            let (view, selected) = self.describe(&replay)?;
            check_not_skipped(&view, Goal::Entry(index))?;
            // A standby's stamps say when it got a revision. The source may have had the next one by then.
            is_vouched &= view.standby().is_none() || !falls(unix_ms, replay.changed_after_ms);
            candidates.push(selected);
            // Entries with one revision are one candidate, because `--revision` could not tell them apart.
            candidates.dedup_by_key(|candidate| candidate.revision);
            let last = entries.last().copied().filter(|_| candidates.len() + 1 >= CANDIDATES_MAX);
            entries.retain(|other| Some(*other) >= replay.changed_by.max(last));
            first = first.or(Some(view)).filter(|_| candidates.len() == 1 && !is_incomplete);
        }
        match (first, self.problems.first().filter(|_| why == GAP)) {
            (Some(view), _) if is_vouched => Ok((view, candidates[0])),
            (Some(_), _) => Err(ReadError::Ambiguous { why: NOT_FOLLOWED.into(), candidates }),
            (None, problem) => {
                Err(ReadError::Ambiguous { why: problem.map_or(why.into(), ToString::to_string), candidates })
            }
        }
    }

    fn candidates(&mut self, unix_ms: u64) -> Result<Candidates, ReadError> {
        self.read_stamps(timeline::undecided(&self.catalog, unix_ms))?;
        let crossings = Crossings::find(&self.catalog, &self.stamps, unix_ms);
        let Crossings { mut entries, begins_later, nearest_before, nearest_after } =
            crossings.ok_or_else(|| self.unavailable(Goal::Entry(LogIndex(0))))?;
        let last = *entries.last().expect("an entry is early");
        let begins_later = begins_later || self.was_replayed_before_oldest_base(last)?;
        // The last early entries may have come later under a slow clock, and the next ones earlier under a fast one.
        if self.time_of(nearest_before.last)?.zip(self.time_of(last)?).is_some_and(|(from, to)| falls(from, to)) {
            entries.push(nearest_before.last);
        }
        let next_ms = self.time_of(last.next())?.unwrap_or(0);
        entries.extend(nearest_after.filter(|it| it.after > last && falls(next_ms, it.unix_ms)).map(|it| it.after));
        let mut why = if begins_later || entries.len() > 1 { WRONG_CLOCK } else { DELAYED };
        let mut end = last;
        while let Some(stamp) = self.stamp_of(end.next())?.filter(|stamp| stamp.is_delayed) {
            end = stamp.index;
        }
        let is_at_gap = self.stamp_of(end.next())?.is_none() && self.newest().is_some_and(|it| it.index > end);
        entries.push(if is_at_gap { end.next() } else { end });

        let spans = self.spans();
        let mut restorable = BTreeSet::new();
        let mut is_incomplete = begins_later;
        for index in entries {
            let (before, after) = spans.split_at(spans.partition_point(|span| span.bases[0].index <= index));
            let reached = before.last().map(|span| span.last.index.min(index));
            restorable.extend(reached);
            if reached != Some(index) {
                restorable.extend(after.first().map(|span| span.bases[0].index));
                is_incomplete |= after.is_empty();
                why = if why == DELAYED { GAP } else { why };
            }
        }
        match is_incomplete && why == GAP {
            true => Err(self.unavailable(Goal::Entry(last))),
            false => Ok(Candidates { entries: restorable, is_incomplete, why }),
        }
    }

    /// Returns the earliest Unix time in milliseconds by which a member had applied an entry, if the archive has one.
    ///
    /// # Errors
    /// Returns the store's error.
    pub fn time_of(&mut self, index: LogIndex) -> Result<Option<u64>, String> {
        Ok(self.stamp_of(index)?.map(|stamp| stamp.unix_ms))
    }

    /// Returns whether a member that was catching up has stamped an entry with a time before the oldest base, which the
    /// entry follows. That shows a wrong clock, also once the stamps from which it fell have expired.
    fn was_replayed_before_oldest_base(&mut self, index: LogIndex) -> Result<bool, String> {
        let Some(base) = self.catalog.bases.first().map(|base| base.at) else { return Ok(false) };
        let stamps = self.segment_stamps_of(index)?;
        Ok(index > base.index && stamps.iter().any(|stamp| stamp.is_delayed && falls(base.unix_ms, stamp.unix_ms)))
    }

    /// Returns an entry's stamp in each segment that has it.
    fn segment_stamps_of(&mut self, index: LogIndex) -> Result<Vec<Stamp>, String> {
        let has_entry = |segment: &Segment| segment.after < index && index <= segment.end.index;
        let copies: Vec<Segment> = self.catalog.segments.iter().copied().filter(has_entry).collect();
        self.read_stamps(copies.clone())?;
        let stamps = copies.iter().filter_map(|copy| self.stamps.get(copy)?.iter().find(|it| it.index >= index));
        Ok(stamps.copied().collect())
    }

    /// Combines the stamps of all copies of an entry. A base may be taken long after its last entry.
    fn stamp_of(&mut self, index: LogIndex) -> Result<Option<Stamp>, String> {
        let stamps = self.segment_stamps_of(index)?;
        let bases = self.catalog.bases.iter().filter(|base| base.at.index == index);
        let bases = bases.map(|base| Stamp { index, unix_ms: base.at.unix_ms, is_delayed: true });
        Ok(stamps.into_iter().chain(bases).reduce(|one, other| Stamp {
            index: one.index.min(other.index),
            unix_ms: one.unix_ms.min(other.unix_ms),
            is_delayed: one.is_delayed && other.is_delayed,
        }))
    }

    fn read_stamps(&mut self, mut segments: Vec<Segment>) -> Result<(), String> {
        segments.retain(|segment| !self.stamps.contains_key(segment));
        for segment in segments {
            if self.catalog.segments.binary_search(&segment).is_err() {
                continue;
            }
            let mut found = None;
            self.read_segments(&[segment], &mut |_, Entries { stamps, .. }| {
                found = Some(stamps);
                Ok(())
            })?;
            self.stamps.extend(found.map(|stamps| (segment, stamps)));
        }
        Ok(())
    }
}
