//! Bounds the memory of recovery. A WAL can be many times larger than the store, so the first pass keeps only the data
//! of its newest entries. A second pass reads the others again, once there is a state to apply them to.

use crate::log::Entry;
use crate::types::{LogIndex, Term};

use super::{Recovered, Recovery};

/// The approximate memory that a recovered entry takes beside its data.
const ENTRY_BYTES: u64 = 128;

/// What is remembered of the committed entries before [`Recovered::entries`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Evicted {
    /// The first index of each term.
    terms: Vec<(LogIndex, Term)>,
    /// The entries of term 1, which bootstrap the cluster.
    bootstrap: Vec<Entry>,
    /// The last index that may be evicted. It trails the commit index by a round, because the member may have crashed
    /// before it applied the newest commits, and only a running member reports what it applies.
    evictable: LogIndex,
    /// The commit index and the last index at the start of the current round.
    round: (LogIndex, LogIndex),
    /// The number of entries that the last eviction has left.
    kept: usize,
}

impl Evicted {
    /// Follows a hard state that commits `commit` in a log that ends at `last`.
    pub(super) fn committed(&mut self, commit: LogIndex, last: LogIndex) {
        if commit > self.round.1 {
            self.evictable = std::mem::replace(&mut self.round, (commit, last)).0;
        }
    }

    /// Forgets the entries from `index` on.
    pub(super) fn truncate(&mut self, index: LogIndex) {
        self.terms.retain(|(first, _)| *first < index);
        self.bootstrap.retain(|entry| entry.index < index);
    }

    fn push(&mut self, entry: Entry) {
        if self.terms.last().is_none_or(|(_, term)| *term != entry.term) {
            self.terms.push((entry.index, entry.term));
        }
        if entry.term == Term(1) {
            self.bootstrap.push(entry);
        }
    }
}

impl Recovery {
    /// Evicts the oldest committed entries, as long as `kept_bytes` of newer ones remain. The last entry always does.
    pub(crate) fn evict(&mut self, kept_bytes: u64) {
        let log = &mut self.log;
        // Each eviction scans the remaining entries, so amortize it by waiting for enough new ones.
        let new = log.entries.get(log.evicted.kept..).unwrap_or(&log.entries);
        if new.iter().map(|entry| entry.data.len() as u64 + ENTRY_BYTES).sum::<u64>() < kept_bytes / 8 {
            return;
        }
        let mut bytes = 0;
        let surplus = log.entries.iter().rposition(|entry| {
            bytes += entry.data.len() as u64 + ENTRY_BYTES;
            bytes >= kept_bytes
        });
        let count = log.entries[..surplus.unwrap_or(0)].partition_point(|entry| entry.index <= log.evicted.evictable);
        log.first_index.0 += count as u64;
        log.entries.drain(..count).for_each(|entry| log.evicted.push(entry));
        log.evicted.kept = log.entries.len();
    }

    /// Removes and returns the entries that have been read so far. Later records may still overwrite them.
    pub(crate) fn take_entries(&mut self) -> Vec<Entry> {
        self.log.first_index = self.log.last_index().next();
        std::mem::take(&mut self.log.entries)
    }
}

impl Recovered {
    /// Returns the index of the WAL's first entry, evicted or not.
    pub(crate) fn oldest_index(&self) -> LogIndex {
        self.evicted.terms.first().map_or(self.first_index, |(index, _)| *index)
    }

    /// Returns the term of the entry at `index`, evicted or not, if the WAL has one.
    pub(crate) fn term_of(&self, index: LogIndex) -> Option<Term> {
        match index.0.checked_sub(self.first_index.0) {
            Some(at) => self.entries.get(at as usize).map(|entry| entry.term),
            None => {
                let terms = &self.evicted.terms;
                terms[..terms.partition_point(|(first, _)| *first <= index)].last().map(|(_, term)| *term)
            }
        }
    }

    /// Returns the entries of term 1, evicted or not.
    pub(crate) fn bootstrap(&self) -> Vec<Entry> {
        self.evicted.bootstrap.iter().chain(&self.entries).take_while(|entry| entry.term == Term(1)).cloned().collect()
    }
}
