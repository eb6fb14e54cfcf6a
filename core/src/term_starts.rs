//! How the last terms of a committed log began. The list outlasts the log's compaction, in checkpoints and snapshots,
//! so that a member can tell a later state of its own history from another history.
//!
//! Members whose disks were rolled back elect a leader before they write, and may use a term a second time, even from
//! the same index. The first request of that term tells the two apart, because each start draws new request IDs.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::log::Entry;
use crate::types::{LogIndex, Term};

/// The number of terms that are kept.
pub(crate) const TERMS_MAX: usize = 1024;

/// The beginning of one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TermStart {
    /// Its first entry. In the term that has raised the cluster version, the entry that did.
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
    /// The hash of its first entry with data, or 0 while it has none.
    pub(crate) fingerprint: u64,
}

/// The beginnings of consecutive terms, oldest first. They depend only on the log, but are in no digest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TermStarts(Arc<Vec<TermStart>>);

impl TermStarts {
    /// Returns `None` unless the starts are in order, and few enough.
    pub(crate) fn new(starts: Vec<TermStart>) -> Option<TermStarts> {
        let is_sorted = starts.is_sorted_by(|one, next| one.index < next.index && one.term < next.term);
        (is_sorted && starts.len() <= TERMS_MAX).then(|| TermStarts(Arc::new(starts)))
    }

    pub(crate) fn as_slice(&self) -> &[TermStart] {
        &self.0
    }

    /// Returns whether the next committed entry changes the list.
    pub(crate) fn is_changed_by(&self, entry: &Entry) -> bool {
        self.0.last().is_none_or(|last| last.term < entry.term || last.fingerprint == 0 && !entry.data.is_empty())
    }

    /// Adds the next committed entry.
    pub(crate) fn record(&mut self, entry: &Entry) {
        if !self.is_changed_by(entry) {
            return;
        }
        let starts = Arc::make_mut(&mut self.0);
        let fingerprint = if entry.data.is_empty() { 0 } else { xxh3_64(&entry.data) | 1 };
        match starts.last_mut().filter(|last| last.term >= entry.term) {
            Some(last) => last.fingerprint = fingerprint,
            None => starts.push(TermStart { index: entry.index, term: entry.term, fingerprint }),
        }
        starts.drain(..starts.len().saturating_sub(TERMS_MAX));
    }

    /// Returns whether the two logs provably differ. Both lists must be complete up to the index `through`.
    pub(crate) fn conflicts_with(&self, other: &TermStarts, through: LogIndex) -> bool {
        let Some((own, theirs)) = self.0.first().zip(other.0.first()) else { return false };
        let shared = own.index.max(theirs.index)..=through;
        let own = || self.0.iter().filter(|start| shared.contains(&start.index));
        let theirs = || other.0.iter().filter(|start| shared.contains(&start.index));
        let differ = |(one, other): (&TermStart, &TermStart)| {
            let are_known = one.fingerprint != 0 && other.fingerprint != 0;
            (one.index, one.term) != (other.index, other.term) || are_known && one.fingerprint != other.fingerprint
        };
        own().count() != theirs().count() || own().zip(theirs()).any(differ)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::EntryKind;

    fn of(log: &[(u64, &'static str)]) -> TermStarts {
        let mut starts = TermStarts::default();
        for (index, (term, data)) in (1..).zip(log) {
            let data = data.as_bytes().into();
            starts.record(&Entry { index: LogIndex(index), term: Term(*term), kind: EntryKind::Normal, data });
        }
        starts
    }

    const LOG: [(u64, &str); 7] = [(2, ""), (2, "a"), (3, ""), (3, "b"), (3, "c"), (5, ""), (5, "d")];

    #[test]
    fn no_prefix_of_a_log_conflicts_with_it() {
        for length in 0..=LOG.len() {
            assert!(!of(&LOG[..length]).conflicts_with(&of(&LOG), LogIndex(length as u64)), "{length}");
        }
    }

    #[test]
    fn a_reused_term_or_a_longer_one_conflicts() {
        let ends: [&[(u64, &str)]; 4] = [&[(3, ""), (3, "x")], &[(4, "")], &[(2, "b")], &[(2, "x"), (3, "")]];
        for end in ends {
            let log = [&LOG[..2], end].concat();
            assert!(of(&log).conflicts_with(&of(&LOG), LogIndex(log.len() as u64)), "{end:?}");
        }
    }

    #[test]
    fn terms_that_one_side_has_forgotten_are_no_conflict() {
        let log = Vec::from_iter((2..2 * TERMS_MAX as u64).map(|term| (term, "a")));
        assert_eq!(of(&log).as_slice().len(), TERMS_MAX);
        for length in [10, TERMS_MAX + 10] {
            assert!(!of(&log[..length]).conflicts_with(&of(&log), LogIndex(length as u64)));
        }
    }
}
