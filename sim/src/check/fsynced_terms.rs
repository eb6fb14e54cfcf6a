//! The entries that a disk has fsynced at any time, including those that were overwritten since.

use detcd_core::types::{LogIndex, Term};

use super::lineage::{Lineage, Position};
use crate::disk::WalRecord;
use crate::sorted::SortedMap;

/// The highest index that was fsynced in each term.
#[derive(Debug, Default)]
pub(super) struct FsyncedTerms(SortedMap<Term, LogIndex>);

impl FsyncedTerms {
    /// Adds the entries and snapshot records among `records`.
    pub fn add(&mut self, records: &[WalRecord]) {
        for record in records {
            if let WalRecord::Entry(index, term) | WalRecord::Snapshot(index, term) = *record {
                let last = self.0.entry(term).or_default();
                *last = index.max(*last);
            }
        }
    }

    /// Returns whether a log with `entry` was fsynced.
    pub fn reaches(&self, logs: &Lineage, entry: Position) -> bool {
        self.0.range(entry.1..).any(|(term, last)| logs.has((*last, *term), entry))
    }
}
