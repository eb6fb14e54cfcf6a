//! Finds the entry that a time selects.
//!
//! Stamps come from the wall clocks of several members, so they need not rise with the index. An entry is *early* if
//! any copy of it has a stamp up to the time. A time selects the last early entry, if no stamp contradicts that.

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::Catalog;
use super::names::Segment;
use super::object::Stamp;
use crate::types::LogIndex;

/// Healthy clocks differ by up to this much, as in etcd. A smaller fall counts only if the time lies within it.
const SKEW_MS_MAX: u64 = 1_000;

/// The stamps of the segments that have been read.
pub(super) type Stamps = BTreeMap<Segment, Vec<Stamp>>;

/// Returns the segments whose names do not say on which side of `unix_ms` their entries are.
///
/// A segment ends before and after each stamp that falls, so its stamps lie between its predecessor's and its own.
/// Release 0.3.0 did not cut its segments so. For those, the segments after a crossing and at a fall are read, too.
pub(super) fn undecided(catalog: &Catalog, unix_ms: u64) -> Vec<Segment> {
    let mut ends: BTreeMap<LogIndex, u64> = BTreeMap::new();
    for Segment { end, .. } in &catalog.segments {
        ends.entry(end.index).and_modify(|earliest| *earliest = end.unix_ms.min(*earliest)).or_insert(end.unix_ms);
    }
    let mut crossed = BTreeSet::new();
    let is_undecided = |segment: &Segment| {
        let previous = ends.get(&segment.after).copied();
        let may_begin_early = segment.after == segment.since || previous.is_none_or(|previous| previous <= unix_ms);
        let crosses = may_begin_early && segment.end.unix_ms > unix_ms;
        crossed.extend(crosses.then_some(segment.end.index));
        crosses || crossed.contains(&segment.after) || previous > Some(segment.end.unix_ms)
    };
    catalog.segments.iter().copied().filter(is_undecided).collect()
}

/// The entries after `after` and up to `last`, which have one stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stamped {
    pub after: LogIndex,
    pub last: LogIndex,
    pub unix_ms: u64,
    is_delayed: bool,
}

/// Where the stamps of an archive pass a time.
#[derive(Debug)]
pub(super) struct Crossings {
    /// The early entries that a later one follows, and the last early entry. There is at least one.
    pub entries: Vec<LogIndex>,
    /// Whether the archive begins with a later entry.
    pub begins_later: bool,
    /// The highest stamp up to the time, and the lowest after it.
    pub nearest_before: Stamped,
    pub nearest_after: Option<Stamped>,
}

impl Crossings {
    /// Returns `None` if no entry is early. `stamps` must have the [`undecided`] segments.
    pub fn find(catalog: &Catalog, stamps: &Stamps, unix_ms: u64) -> Option<Crossings> {
        let (early, mut later): (Vec<_>, Vec<_>) =
            all(catalog, stamps).into_iter().partition(|it| it.unix_ms <= unix_ms);
        let nearest_before = *early.iter().max_by_key(|it| (it.unix_ms, it.last))?;
        let mut merged: Vec<Stamped> = Vec::new();
        for range in early {
            match merged.last_mut().filter(|previous| range.after <= previous.last) {
                Some(previous) => previous.last = previous.last.max(range.last),
                None => merged.push(range),
            }
        }
        let mut entries = BTreeSet::from([merged.last()?.last]);
        let begins_later = later.first().is_some_and(|first| first.after < merged[0].after);
        later.retain(|range| {
            // A member that catches up stamps many entries at once, which says nothing of the first of them.
            let after = if range.is_delayed { LogIndex(range.last.0 - 1) } else { range.after };
            let before = merged[..merged.partition_point(|early| early.after <= after)].last();
            let is_duplicate = before.is_some_and(|early| early.last >= range.last);
            entries.extend(before.filter(|_| !is_duplicate).map(|early| early.last));
            !is_duplicate
        });
        let nearest_after = later.into_iter().min_by_key(|it| it.unix_ms);
        Some(Crossings { entries: entries.into_iter().collect(), begins_later, nearest_before, nearest_after })
    }
}

/// Returns whether the step from one entry's stamp to that of a later entry shows a wrong clock.
pub(super) fn falls(from_ms: u64, to_ms: u64) -> bool {
    from_ms.saturating_sub(to_ms) > SKEW_MS_MAX
}

/// Returns the known stamps from the oldest base on, sorted. A base stamps its last entry.
fn all(catalog: &Catalog, stamps: &Stamps) -> Vec<Stamped> {
    let bases = catalog.bases.iter().map(|base| base.at);
    let mut all: Vec<Stamped> = bases
        .map(|at| Stamped {
            after: LogIndex(at.index.0.saturating_sub(1)),
            last: at.index,
            unix_ms: at.unix_ms,
            is_delayed: false,
        })
        .collect();
    let Some(start) = all.first().map(|oldest| oldest.after) else { return all };
    for segment in &catalog.segments {
        let named = [Stamp { index: segment.end.index, unix_ms: segment.end.unix_ms, is_delayed: false }];
        let mut after = segment.after.max(start);
        for stamp in stamps.get(segment).map_or(&named[..], Vec::as_slice).iter().filter(|it| it.index > start) {
            all.push(Stamped { after, last: stamp.index, unix_ms: stamp.unix_ms, is_delayed: stamp.is_delayed });
            after = stamp.index;
        }
    }
    all.sort_unstable();
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archive::names::{Base, Point};

    #[test]
    fn a_restarted_member_that_fills_a_gap_is_no_sign_of_a_wrong_clock() {
        let point = |index, unix_ms| Point { index: LogIndex(index), revision: 1, unix_ms };
        let segment = |after, end| Segment { after: LogIndex(after), end, since: LogIndex(after), digest: 0 };
        let replayed = segment(1, point(9, 900));
        let segments = vec![replayed, segment(3, point(5, 200)), segment(5, point(7, 400))];
        let bases = vec![Base { at: point(1, 100), upload: 0, parts: 0 }];
        let catalog = Catalog { bases, segments, ..Catalog::default() };
        for (is_delayed, expected) in [(true, vec![LogIndex(5)]), (false, vec![LogIndex(1), LogIndex(5)])] {
            let stamps = [(replayed, vec![Stamp { index: LogIndex(9), unix_ms: 900, is_delayed }])].into();
            assert_eq!(Crossings::find(&catalog, &stamps, 300).unwrap().entries, expected);
        }
    }
}
