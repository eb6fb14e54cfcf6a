//! Finds where the key histories of two stores part, and which keys differ now. Leases and users are not compared.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::mvcc::{Mvcc, ReadAt};
use super::record::Record;
use super::view::StoreView;
use crate::types::Revision;

/// The result of [`StoreView::fork_with`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fork {
    /// The last revision before `conflict` of which both stores have the same write, or 1 if there is none.
    pub common: Revision,
    /// The first revision that the stores are proven to have used for different writes. Those between `common` and this
    /// one are compacted. `None` if one history may be the beginning of the other.
    pub conflict: Option<Revision>,
    /// The keys that only one store has, or that have another value or lease in each, in byte order.
    pub keys: Vec<DifferingKey>,
}

/// A key on which two stores disagree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DifferingKey {
    /// The key.
    pub key: Bytes,
    /// Its state in the first store.
    pub ours: KeyState,
    /// Its state in the second store.
    pub theirs: KeyState,
}

/// The last change of a key in one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// It was put at this revision.
    Put(Revision),
    /// It was deleted at this revision.
    Deleted(Revision),
    /// It has never existed, or its deletion is compacted.
    Absent,
}

impl StoreView {
    /// Compares the keys and their history with those of `other`. This visits every record of both.
    #[doc(hidden)]
    pub fn fork_with(&self, other: &StoreView) -> Fork {
        let ours = &self.store.mvcc;
        let theirs = &other.store.mvcc;
        let mut conflict: Option<Revision> = None;
        let mut keys = BTreeSet::new();
        for (own, other) in [(ours, theirs), (theirs, ours)] {
            for record in own.history.range(..).filter(|record| !has(other, record)) {
                keys.insert(record.key());
                if conflict.is_none_or(|first| record.revision() < first) && rules_out(other, record) {
                    conflict = Some(record.revision());
                }
            }
        }
        let before = ours.history.range(..).take_while(|it| conflict.is_none_or(|first| it.revision() < first));
        let common = before.filter(|record| has(theirs, record)).last().map_or(1, Record::revision);
        let differing = keys.into_iter().filter(|key| !have_same_value(ours, theirs, key));
        let describe = |key: &[u8]| DifferingKey {
            key: Bytes::copy_from_slice(key),
            ours: state_of(ours, key),
            theirs: state_of(theirs, key),
        };
        Fork { common, conflict, keys: differing.map(describe).collect() }
    }
}

fn has(store: &Mvcc, record: &Record) -> bool {
    store.history.get(record.at()).is_some_and(|own| own.digest() == record.digest())
}

/// Returns whether `store`, which lacks `record`, has passed its revision and cannot have compacted it. A compaction
/// removes the older versions of a key first.
fn rules_out(store: &Mvcc, record: &Record) -> bool {
    let has_older_version =
        || store.get(record.key(), ReadAt::Revision(store.compacted())).is_some_and(|it| it.at() < record.at());
    record.revision() <= store.revision()
        && (record.revision() > store.compacted() || store.history.get(record.at()).is_some() || has_older_version())
}

fn have_same_value(ours: &Mvcc, theirs: &Mvcc, key: &[u8]) -> bool {
    // A value that cannot be read differs, because the error names its place.
    let contents = |store: &Mvcc| store.get(key, ReadAt::Latest).map(|it| (it.lease(), it.try_value().map(Vec::from)));
    contents(ours) == contents(theirs)
}

fn state_of(store: &Mvcc, key: &[u8]) -> KeyState {
    match store.newest(key) {
        Some(record) if record.is_tombstone() => KeyState::Deleted(record.revision()),
        Some(record) => KeyState::Put(record.revision()),
        None => KeyState::Absent,
    }
}
