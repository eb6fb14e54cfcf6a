//! Checks whether one state can be a later one of another's history, before a snapshot replaces a member's data. The
//! logs cannot show that once they are compacted.

use bytes::Bytes;

use super::mvcc::{Mvcc, ReadAt};
use super::record::{Position, Record};
use super::view::StoreView;
use crate::types::Revision;

/// Limits each comparison, because a deletion can write millions of records in one revision.
const COMPARED_RECORDS_MAX: usize = 4096;
/// Histories differ at their ends, so only the records of so many last revisions are compared.
const COMPARED_REVISIONS: Revision = 1024;

impl StoreView {
    /// Returns false if `other` provably has a different history.
    pub(crate) fn may_lead_to(&self, other: &StoreView) -> bool {
        if other.applied() < self.applied() {
            return true;
        }
        other.revision() >= self.revision()
            && other.compacted() >= self.compacted()
            && other.auth().revision() >= self.auth().revision()
            && has_last_revision(&self.store.mvcc, &other.store.mvcc)
            && agree_on_remaining_records(&self.store.mvcc, &other.store.mvcc)
    }
}

/// A later state contains the last revision of the earlier one, unless it has compacted it.
fn has_last_revision(earlier: &Mvcc, later: &Mvcc) -> bool {
    let revision = earlier.revision();
    let written = |mvcc| Mvcc::events(mvcc, revision, revision).take(COMPARED_RECORDS_MAX).map(Record::digest);
    revision <= later.compacted() || written(earlier).eq(written(later))
}

/// A compaction only removes records, and never uncovers an older version of a key. Values are not compared, because
/// they may be large.
fn agree_on_remaining_records(earlier: &Mvcc, later: &Mvcc) -> bool {
    let first = Position::first_of((earlier.revision() - COMPARED_REVISIONS).max(0));
    let recent = first..=Position::last_of(earlier.revision());
    let existed = |record: &Record| {
        let own = earlier.history.get(record.at());
        own.is_some_and(|own| own.key() == record.key() && own.value_len() == record.value_len())
    };
    let is_undone = |record: &Record| {
        later.get(&Bytes::copy_from_slice(record.key()), ReadAt::Latest).is_some_and(|it| it.at() < record.at())
    };
    later.history.range(recent.clone()).take(COMPARED_RECORDS_MAX).all(existed)
        && !earlier.history.range(recent).take(COMPARED_RECORDS_MAX).any(is_undone)
}
