//! Reads the history for watchers: that of all keys, or that of a few keys without visiting the others.

use std::collections::BTreeMap;

use super::StoreView;
use super::history::History;
use super::mvcc::ReadAt;
use super::record::{Lineage, Position, Record};
use crate::key_range::KeyRange;

/// The records of one key, oldest first.
///
/// A lineage points only backwards, so the records passed on the way from the newest are kept on a stack. Skip pointers
/// keep that way short, and no record is looked up twice.
struct Versions<'a> {
    history: &'a History,
    from: Position,
    stack: Vec<&'a Record>,
}

impl<'a> Iterator for Versions<'a> {
    type Item = &'a Record;

    fn next(&mut self) -> Option<&'a Record> {
        loop {
            let Lineage { previous, jump, .. } = self.stack.last()?.lineage();
            let Some(older) = [jump, previous].into_iter().find(|at| *at >= self.from) else {
                return self.stack.pop().inspect(|record| self.from = record.at().next());
            };
            self.stack.push(self.history.get(older).expect("only compacted records are swept"));
        }
    }
}

impl StoreView {
    /// Returns the records from position `from` on, in write order. Before the compacted revision, these are only the
    /// ones that the store still holds.
    pub fn records_from(&self, from: Position) -> impl Iterator<Item = &Record> {
        self.store.mvcc.history.range(from..)
    }

    /// Returns the versions and deletions of a key that a read or a watch can still see, newest first.
    pub fn versions(&self, key: &[u8]) -> impl Iterator<Item = &Record> {
        let (mvcc, compacted) = (&self.store.mvcc, self.compacted());
        std::iter::successors(mvcc.newest(key), move |newer| {
            mvcc.history.get(newer.lineage().previous).filter(|_| newer.at().revision > compacted)
        })
        .filter(move |record| !record.is_tombstone() || record.at().revision >= compacted)
    }

    /// Returns the number of keys in `range`, including deleted ones that are not swept yet, and their records among
    /// [`StoreView::records_from`]. The cost does not depend on other keys. Returns `None` beyond `keys_max` keys.
    pub(crate) fn records_in<'a>(
        &'a self,
        range: &KeyRange,
        from: Position,
        keys_max: usize,
    ) -> Option<(usize, impl Iterator<Item = &'a Record> + use<'a>)> {
        assert!(from.revision >= self.compacted().max(1), "compacted events are not read");
        let mvcc = &self.store.mvcc;
        let newest = match range {
            KeyRange::One(key) => Vec::from_iter(mvcc.newest(key)),
            _ => mvcc.newest_in(range, keys_max + 1),
        };
        let keys = newest.len();
        if keys > keys_max {
            return None;
        }
        let head = |mut versions: Versions<'a>| versions.next().map(|record| (record.at(), (record, versions)));
        let changed = newest.into_iter().filter(|record| record.at() >= from);
        let mut heads: BTreeMap<_, _> =
            changed.filter_map(|record| head(Versions { history: &mvcc.history, from, stack: vec![record] })).collect();
        let records = std::iter::from_fn(move || {
            let (_, (record, versions)) = heads.pop_first()?;
            heads.extend(head(versions));
            Some(record)
        });
        Some((keys, records))
    }

    /// Returns the version of a record's key at the preceding revision, which must not be compacted.
    pub(crate) fn record_before(&self, record: &Record) -> Option<&Record> {
        self.store.mvcc.get(record.key(), ReadAt::Revision(record.at().revision - 1))
    }
}
