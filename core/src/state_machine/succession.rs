//! Checks whether one state can be a later one of another's history, before a snapshot replaces a member's data. The
//! logs cannot show that once they are compacted, but the starts of their terms can, since cluster version 8.
//!
//! A later state contains the last revision of the earlier one, unless it has compacted it. A compaction only removes
//! records, and never uncovers an older version of a key.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::record::{Contents, Position, Record};
use super::view::StoreView;
use crate::digest::Digest;
use crate::types::Revision;

/// Limits each comparison, because a deletion can write millions of records in one revision.
const COMPARED_RECORDS_MAX: usize = 4096;
/// Histories differ at their ends, so only the records of so many last revisions are compared.
const COMPARED_REVISIONS: Revision = 1024;

/// A comparison of a state with the records of a supposedly later one, which need not be in memory at the same time.
#[derive(Clone, Debug)]
pub(crate) struct Succession {
    earlier: StoreView,
    /// The keys that `earlier` has written recently.
    keys: BTreeMap<Vec<u8>, RecentKey>,
    /// The last compared record that the later state has in the last revision of `earlier`.
    last_revision_end: Option<Position>,
    has_other_record: bool,
}

#[derive(Clone, Copy, Debug)]
struct RecentKey {
    written_at: Position,
    /// Whether the later state has an older version as the key's current one.
    is_undone: bool,
}

impl StoreView {
    /// Returns false if `other` provably has a different history.
    pub(crate) fn may_lead_to(&self, other: &StoreView) -> bool {
        let mut succession = Succession::after(self.clone());
        let later = &other.store.mvcc;
        let recent = later.history.range(recent_positions(self)).take(COMPARED_RECORDS_MAX);
        let last = later.events(self.revision(), self.revision()).take(COMPARED_RECORDS_MAX);
        let newest: Vec<&Record> = succession.keys.keys().filter_map(|key| later.newest(key)).collect();
        for record in recent.chain(last).chain(newest) {
            succession.compare(&record.stored_contents(), record.value_len(), || Some(record.digest()));
        }
        succession.may_lead_to(other)
    }
}

impl Succession {
    pub(crate) fn after(earlier: StoreView) -> Succession {
        let recent = earlier.store.mvcc.history.range(recent_positions(&earlier)).take(COMPARED_RECORDS_MAX);
        let key_of = |record: &Record| (record.key().to_vec(), RecentKey { written_at: record.at(), is_undone: false });
        let keys = recent.map(key_of).collect();
        Succession { earlier, keys, last_revision_end: None, has_other_record: false }
    }

    /// Returns the earlier state's record at `at`, on which a compressed value of the later one may depend.
    pub(crate) fn earlier_record(&self, at: Position) -> Option<&Record> {
        let history = &self.earlier.store.mvcc.history;
        history.get(at).or_else(|| history.bases.retained(at))
    }

    /// Compares a record of the later state. The newest record of each key must come last. Values may be large, so
    /// `digest` is called only in the last revision; it returns `None` if the value is not available.
    pub(crate) fn compare(&mut self, record: &Contents<'_>, value_len: usize, digest: impl FnOnce() -> Option<Digest>) {
        if let Some(key) = self.keys.get_mut(record.key) {
            key.is_undone = !record.is_tombstone() && record.at < key.written_at;
        }
        if !recent_positions(&self.earlier).contains(&record.at) {
            return;
        }
        let own = self.earlier.store.mvcc.history.get(record.at);
        let Some(own) = own.filter(|own| own.key() == record.key && own.value_len() == value_len) else {
            self.has_other_record = true;
            return;
        };
        if record.at.revision == self.earlier.revision() && (record.at.sub as usize) < COMPARED_RECORDS_MAX {
            self.has_other_record |= digest().is_some_and(|digest| digest != own.digest());
            self.last_revision_end = self.last_revision_end.max(Some(record.at));
        }
    }

    /// Returns false if the state whose records were compared provably has a different history. `later` need not have
    /// those records.
    pub(crate) fn may_lead_to(&self, later: &StoreView) -> bool {
        let earlier = &self.earlier;
        if later.applied() < earlier.applied() {
            return true;
        }
        let revision = earlier.revision();
        let last = earlier.store.mvcc.events(revision, revision).take(COMPARED_RECORDS_MAX).last();
        later.revision() >= revision
            && later.compacted() >= earlier.compacted()
            && later.auth().revision() >= earlier.auth().revision()
            && (revision <= later.compacted() || self.last_revision_end == last.map(Record::at))
            && !earlier.store.term_starts.conflicts_with(&later.store.term_starts, earlier.applied())
            && !self.has_other_record
            && !self.keys.values().any(|key| key.is_undone)
    }
}

fn recent_positions(view: &StoreView) -> RangeInclusive<Position> {
    Position::first_of((view.revision() - COMPARED_REVISIONS).max(0))..=Position::last_of(view.revision())
}
