//! A run-length encoding of the terms of the entries in a Raft log.

use std::collections::VecDeque;

use detcd_core::types::Term;

/// A run of entries with the same term, or with an unknown term: its first index, and the term.
type TermRun = (u64, Option<Term>);

/// The term of each log entry, where it is known. Runs of entries with the same term are stored once.
#[derive(Debug, Default)]
pub(super) struct LogTerms {
    /// The index before the first entry that is kept.
    base: u64,
    last: u64,
    /// The last run, which most lookups hit.
    newest: TermRun,
    /// The earlier runs, in order. The first one may begin at or before `base`.
    older: VecDeque<TermRun>,
}

impl LogTerms {
    /// Creates a log in which only the entry at `index` is known.
    pub(super) fn beginning_with(index: u64, term: Term) -> LogTerms {
        LogTerms { base: index - 1, last: index, newest: (index, Some(term)), older: VecDeque::new() }
    }

    /// Returns the index of the last entry.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Returns the term of the entry at `index`, if it is retained and known.
    pub(super) fn get(&self, index: u64) -> Option<Term> {
        if index <= self.base || index > self.last {
            None
        } else if self.newest.0 <= index {
            self.newest.1
        } else {
            self.older.iter().rev().find(|(first, _)| *first <= index).and_then(|(_, term)| *term)
        }
    }

    /// Truncates or extends the log so that it ends at `index`. Added entries have an unknown term. If there are more
    /// than `limit` of them, nothing is retained.
    pub(super) fn end_at(&mut self, index: u64, limit: u64) {
        if index < self.base || index.saturating_sub(self.last) > limit {
            *self = LogTerms { base: index, last: index, newest: (index + 1, None), older: VecDeque::new() };
        } else if index > self.last {
            self.append(None, index);
        } else {
            self.last = index;
            while self.newest.0 > index
                && let Some(older) = self.older.pop_back()
            {
                self.newest = older;
            }
        }
    }

    /// Appends an entry. Drops the oldest entry if there are then more than `limit`.
    pub(super) fn push(&mut self, term: Term, limit: u64) {
        self.append(Some(term), self.last + 1);
        if self.last - self.base > limit {
            self.base += 1;
            let next = self.older.get(1).unwrap_or(&self.newest).0;
            if next <= self.base + 1 {
                self.older.pop_front();
            }
        }
    }

    /// Extends the log up to `last` with entries of this term.
    fn append(&mut self, term: Option<Term>, last: u64) {
        if self.newest.1 != term {
            let before = std::mem::replace(&mut self.newest, (self.last + 1, term));
            self.older.push_back(before);
        }
        self.last = last;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMIT: u64 = 12;

    /// A reference implementation that stores the term of every entry.
    #[derive(Default)]
    struct Plain {
        base: u64,
        terms: VecDeque<Option<Term>>,
    }

    impl Plain {
        fn last(&self) -> u64 {
            self.base + self.terms.len() as u64
        }

        fn get(&self, index: u64) -> Option<Term> {
            let place = usize::try_from(index.checked_sub(self.base + 1)?).ok()?;
            self.terms.get(place).copied().flatten()
        }

        fn end_at(&mut self, index: u64) {
            if index < self.base || index > self.last() + LIMIT {
                (self.base, self.terms) = (index, VecDeque::new());
            }
            self.terms.resize((index - self.base) as usize, None);
        }

        fn push(&mut self, term: Term) {
            self.terms.push_back(Some(term));
            if self.terms.len() as u64 > LIMIT {
                self.terms.pop_front();
                self.base += 1;
            }
        }
    }

    proptest! {
        #[test]
        fn it_knows_what_a_list_of_all_entries_knows(
            steps in prop::collection::vec((0..10u8, 0..40u64, 0..4u64), 0..120),
        ) {
            let (mut log, mut plain) = (LogTerms::default(), Plain::default());
            for (what, index, term) in steps {
                match what {
                    0 => {
                        log = LogTerms::beginning_with(index + 1, Term(term));
                        plain = Plain { base: index, terms: VecDeque::from([Some(Term(term))]) };
                    }
                    1 | 2 => {
                        log.end_at(index, LIMIT);
                        plain.end_at(index);
                    }
                    _ => {
                        log.push(Term(term), LIMIT);
                        plain.push(Term(term));
                    }
                }
                prop_assert_eq!(log.last(), plain.last());
                for index in 0..plain.last() + 3 {
                    prop_assert_eq!(log.get(index), plain.get(index), "at {}", index);
                }
            }
        }
    }
}
