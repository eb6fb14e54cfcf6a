//! The terms of the entries in all logs of a cluster.
//!
//! By Raft's Log Matching, which [`super::log_matching`] checks, the last entry of a log determines all others. So the
//! logs form a tree, in which each term branches off from one entry of an earlier term.

use detcd_core::types::{LogIndex, Term};

use crate::sorted::SortedMap;

/// The index and term of an entry. It also stands for the log that ends with that entry.
pub(super) type Position = (LogIndex, Term);

/// The term of the entries with which initial members begin, and which no leader commits.
pub(super) const BOOTSTRAP_TERM: Term = Term(1);

/// For each term, the index of its first entry and the term of the entry before that.
#[derive(Clone, Debug)]
pub(super) struct Lineage(SortedMap<Term, Position>);

impl Default for Lineage {
    fn default() -> Lineage {
        Lineage([(Term(0), (LogIndex(0), Term(0))), (BOOTSTRAP_TERM, (LogIndex(1), Term(0)))].into())
    }
}

impl Lineage {
    /// Records that `entry` was written to `log`.
    pub fn record(&mut self, log: Position, (index, term): Position) {
        if term != log.1
            && let Some(previous) = self.term_at(log, LogIndex(index.0.saturating_sub(1))).filter(|it| *it < term)
        {
            self.0.insert(term, (index, previous));
        }
    }

    /// Returns whether the first entry of `term` was recorded.
    pub fn knows(&self, term: Term) -> bool {
        self.0.contains_key(&term)
    }

    /// Returns the term of the entry at `index` in a log, or `None` if the log is shorter or was not observed.
    pub fn term_at(&self, (last, mut term): Position, index: LogIndex) -> Option<Term> {
        if index >= last {
            return (index == last).then_some(term);
        }
        loop {
            let (first, previous) = *self.0.get(&term)?;
            if first <= index {
                return Some(term);
            }
            term = previous;
        }
    }

    /// Returns the term that the entry at `index` has, or would get, in the log of the leader of `term`.
    pub fn leaders_term_at(&self, term: Term, index: LogIndex) -> Option<Term> {
        self.term_at((LogIndex(u64::MAX), term), index)
    }

    /// Returns whether `log` has `entry`.
    pub fn has(&self, log: Position, (index, term): Position) -> bool {
        self.term_at(log, index) == Some(term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_entry_of_a_log_determines_the_others() {
        let (mut logs, at) = (Lineage::default(), |index, term| (LogIndex(index), Term(term)));
        logs.record(at(3, 1), at(4, 2));
        logs.record(at(9, 2), at(6, 3));
        logs.record(at(3, 1), at(4, 4));
        assert!([at(0, 0), at(3, 1), at(5, 2), at(7, 3)].iter().all(|entry| logs.has(at(8, 3), *entry)));
        assert!([at(6, 2), at(5, 4), at(9, 3)].iter().all(|entry| !logs.has(at(8, 3), *entry)));
        assert_eq!(logs.leaders_term_at(Term(4), LogIndex(5)), Some(Term(4)));
        assert_eq!(logs.leaders_term_at(Term(5), LogIndex(5)), None);
    }
}
