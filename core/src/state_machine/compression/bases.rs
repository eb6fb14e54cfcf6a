//! Reference counts of the records that others were compressed against.

use std::ops::Bound;

use im::{OrdMap, OrdSet};

use crate::state_machine::record::{Position, Record};

/// The bases in a store. One that compaction removes is *retained* while it has dependents. It is then no
/// part of the replicated state, but it takes memory, and snapshots carry it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bases {
    /// The number of records, retained ones included, that depend on each base.
    dependents: OrdMap<Position, u64>,
    retained: OrdMap<Position, Record>,
    retained_bytes: u64,
    /// While a snapshot is loaded, the records that it has flagged as the bases of later ones.
    pub announced: OrdSet<Position>,
}

impl Bases {
    /// Counts a new record as a dependent of its base, if it has one.
    pub fn acquire(&mut self, record: &Record) {
        if let Some(base) = record.base() {
            *self.dependents.entry(base.at()).or_insert(0) += 1;
        }
    }

    /// Takes a record that compaction has removed from the history.
    pub fn on_swept(&mut self, record: Record) {
        if self.has_dependents(record.at()) { self.retain(record) } else { self.release(&record) }
    }

    /// Keeps a record that is not in the history.
    pub fn retain(&mut self, record: Record) {
        self.retained_bytes += record.stored_bytes();
        self.retained.insert(record.at(), record);
    }

    /// Undoes [`Bases::acquire`].
    pub fn release(&mut self, record: &Record) {
        let Some(at) = record.base().map(Record::at) else { return };
        let dependents = self.dependents.get_mut(&at).expect("every dependent is counted");
        *dependents -= 1;
        if *dependents == 0 {
            self.dependents.remove(&at);
            if let Some(base) = self.retained.remove(&at) {
                self.retained_bytes -= base.stored_bytes();
                self.release(&base);
            }
        }
    }

    /// Returns whether the record at `at` is a base.
    pub fn has_dependents(&self, at: Position) -> bool {
        self.dependents.contains_key(&at)
    }

    /// Returns whether the record at `at` must stay in memory.
    pub fn is_needed(&self, at: Position) -> bool {
        self.has_dependents(at) || self.announced.contains(&at)
    }

    /// Returns how many records have the one at `at` as their base.
    pub fn dependents(&self, at: Position) -> u64 {
        self.dependents.get(&at).copied().unwrap_or(0)
    }

    /// Like [`Bases::retained`], for replacing the record by a copy.
    pub fn retained_mut(&mut self, at: Position) -> Option<&mut Record> {
        self.retained.get_mut(&at)
    }

    /// Returns the retained record at `at`.
    pub fn retained(&self, at: Position) -> Option<&Record> {
        self.retained.get(&at)
    }

    /// Returns the retained records after `after`, in order.
    pub fn retained_after(&self, after: Option<Position>) -> impl Iterator<Item = &Record> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.retained.range((start, Bound::Unbounded)).map(|(_, record)| record)
    }

    /// Returns the stored size of the retained records.
    pub fn retained_bytes(&self) -> u64 {
        self.retained_bytes
    }

    /// Asserts that exactly the bases of `records` are counted, and that `find` finds each of them.
    pub fn verify<'a>(
        &'a self,
        records: impl Iterator<Item = &'a Record>,
        find: impl Fn(Position) -> Option<&'a Record>,
    ) {
        let mut recounted = Bases::default();
        for record in records.chain(self.retained.values()) {
            let is_kept = |base: &Record| {
                find(base.at()).is_some_and(|kept| kept.is_same(base) || kept.digest() == base.digest())
            };
            assert!(record.base().is_none_or(is_kept), "a base is kept while a record depends on it");
            assert!(record.base().is_none_or(|base| !base.is_on_disk()), "a base is in memory");
            recounted.acquire(record);
        }
        assert!(self.dependents.iter().eq(&recounted.dependents), "every dependent is counted");
        assert!(self.retained.keys().all(|at| self.has_dependents(*at)), "only bases are retained");
        assert_eq!(self.retained_bytes, self.retained.values().map(Record::stored_bytes).sum::<u64>());
    }
}
