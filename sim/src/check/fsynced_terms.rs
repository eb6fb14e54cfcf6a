//! The entries that a disk has fsynced at any time, including those that were overwritten or lost since.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use detcd_core::types::{LogIndex, Term};

use crate::disk::WalRecord;

/// The lowest and the highest index that was fsynced in each term. By Raft's Log Matching, a log that has an entry of
/// some term also has the earlier entries of that term.
#[derive(Debug, Default)]
pub(super) struct FsyncedTerms(BTreeMap<Term, (LogIndex, LogIndex)>);

impl FsyncedTerms {
    /// Adds the entries and snapshot records among `records`.
    pub fn add(&mut self, records: &[WalRecord]) {
        for record in records {
            if let WalRecord::Entry(index, term) | WalRecord::Snapshot(index, term) = *record {
                let (first, last) = self.0.entry(term).or_insert((index, index));
                (*first, *last) = (index.min(*first), index.max(*last));
            }
        }
    }

    /// Returns the indexes that are known to belong to `term`.
    pub fn span(&self, term: Term) -> Option<RangeInclusive<LogIndex>> {
        self.0.get(&term).map(|(first, last)| *first..=*last)
    }

    /// Returns whether an entry at `index` or later was fsynced in `term`, or in any term if that is `None`.
    pub fn reaches(&self, index: LogIndex, term: Option<Term>) -> bool {
        match term {
            Some(term) => self.0.get(&term).is_some_and(|(_, last)| *last >= index),
            None => self.0.values().any(|(_, last)| *last >= index),
        }
    }
}
