//! The invariants between the key index, the history and the totals of the MVCC store.

use super::{Mvcc, live_bytes, live_key_bytes};
use crate::state_machine::record::Record;
use crate::types::Revision;

impl Mvcc {
    /// Asserts that the index, the history and their totals agree. O(n).
    pub(super) fn verify_totals(&self) {
        let mut last_key = None;
        let mut bytes = 0;
        let mut key_bytes = 0;
        self.index.verify(self.index_width, &mut |record| {
            assert!(last_key.replace(record.key()) < Some(record.key()), "the index is sorted");
            let stored = self.history.get(record.at());
            assert!(stored.is_some_and(|stored| stored.is_same(record)), "the index shares the history's records");
            bytes += live_bytes(record);
            key_bytes += live_key_bytes(record);
        });
        assert_eq!((self.live_bytes, self.live_key_bytes), (bytes, key_bytes), "the live sizes match the live records");
        assert_eq!(self.dead_bytes, self.count_dead_bytes(), "the dead size matches the compacted tombstones");
        self.history.verify();
    }

    /// Asserts all invariants, also those of the versions of each key. A standby has missed versions up to the revision
    /// `skipped`. O(n log n).
    pub(in crate::state_machine) fn verify(&self, skipped: Revision) {
        assert!(self.written == 0 && self.entry_puts == 0, "no transaction is open between two entries");
        assert!(self.compacted <= self.revision, "only revisions that exist are compacted");
        self.verify_totals();
        self.index.verify_counts(self.compacted..=self.revision, &|newest, at| self.as_of(newest, at).is_some());
        self.history.range(..).for_each(|record| self.verify_version(record, skipped));
    }

    fn verify_version(&self, record: &Record, skipped: Revision) {
        let at = record.at();
        assert!(at.revision <= self.revision, "no record is newer than the store");
        assert!(self.newest(record.key()).is_some_and(|newest| newest.at() >= at), "the index has each key's newest");
        let previous = self.history.get(record.lineage().previous);
        assert!(previous.is_none_or(|it| it.at() < at && it.key() == record.key()), "a lineage stays with its key");
        if at.revision <= skipped {
            return;
        } else if record.is_tombstone() {
            assert!(previous.is_none_or(|it| !it.is_tombstone()), "only a key that exists is deleted");
            return;
        }
        let expected = match previous {
            Some(previous) if previous.is_tombstone() => (1, at.revision),
            Some(previous) => (previous.version() + 1, previous.create_revision()),
            None if at.revision > self.compacted => (1, at.revision),
            None => return,
        };
        assert_eq!((record.version(), record.create_revision()), expected, "a version continues the one before it");
    }
}
