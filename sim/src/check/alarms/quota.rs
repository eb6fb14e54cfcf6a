//! Decides whether any member can have had a reason to raise its NOSPACE alarm (contract, section 1.5 NOSPACE).
//!
//! A member raises it when its store, with its leases and the cost of one request, reaches its quota. The bound here
//! has the most leases and the costliest request so far. `responses` checks that no write beyond the quota succeeds.

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op};
use detcd_core::{Note, StoreView};

/// What a put costs beside its key and value.
pub(in crate::check) const PUT_BYTES: i64 = 256;
/// What a lease costs.
pub(in crate::check) const LEASE_BYTES: i64 = 64;

/// An upper bound on the size that any member has compared with its quota.
#[derive(Debug, Default)]
pub(super) struct QuotaUse {
    quota_bytes: i64,
    store_bytes_max: i64,
    /// The size and the revision of the newest store.
    newest: (i64, i64),
    leases_max: i64,
    cost_bytes_max: i64,
    value_bytes_max: i64,
    /// The largest number of puts with `ignore_value` in a request. Each costs as much as the value that it keeps.
    kept_values_max: i64,
    /// Whether a client has asked to activate a NOSPACE alarm.
    is_raised_by_client: bool,
}

impl QuotaUse {
    pub fn new(quota_bytes: i64) -> QuotaUse {
        QuotaUse { quota_bytes, ..QuotaUse::default() }
    }

    pub fn record_store(&mut self, notes: &[Note], view: &StoreView) {
        self.store_bytes_max = self.store_bytes_max.max(view.logical_bytes().0);
        if notes.iter().any(|note| matches!(note, Note::LeaseGranted { .. })) {
            self.leases_max = self.leases_max.max(signed(view.leases().count()));
        }
    }

    pub fn record_request(&mut self, request: &Request) {
        let (cost_bytes, kept_values) = match request {
            Request::Put(put) => self.cost_of_put(put),
            Request::Txn(txn) => self.cost_of_txn(txn),
            Request::LeaseGrant(_) => (LEASE_BYTES, 0),
            Request::Alarm(alarm) => {
                self.is_raised_by_client |= matches!(super::change(alarm), Some(((super::NOSPACE, _), true)));
                return;
            }
            _ => return,
        };
        self.cost_bytes_max = self.cost_bytes_max.max(cost_bytes);
        self.kept_values_max = self.kept_values_max.max(kept_values);
    }

    /// Returns whether a NOSPACE alarm can have been raised by now.
    pub fn may_have_alarm(&self) -> bool {
        self.is_raised_by_client || self.store_bytes_max + self.added_bytes_max() >= self.quota_bytes
    }

    pub fn record_newest(&mut self, view: &StoreView) {
        self.newest = (view.logical_bytes().0, view.revision());
    }

    /// Returns whether a request can have reached this quota during the step from the newest store to `view`.
    pub fn may_reach(&self, quota_bytes: i64, view: &StoreView) -> bool {
        let (bytes, revision) = self.newest;
        let written: i64 =
            view.records_between(revision + 1, view.revision()).iter().map(|it| it.logical_bytes()).sum();
        (0..=bytes + written + self.added_bytes_max()).contains(&quota_bytes)
    }

    fn added_bytes_max(&self) -> i64 {
        self.leases_max * LEASE_BYTES + self.cost_bytes_max + self.kept_values_max * self.value_bytes_max
    }

    /// Returns the cost without kept values, and the number of those.
    fn cost_of_put(&mut self, put: &pb::PutRequest) -> (i64, i64) {
        self.value_bytes_max = self.value_bytes_max.max(signed(put.value.len()));
        (put_bytes(put), put.ignore_value.into())
    }

    /// Like [`QuotaUse::cost_of_put`], for the puts of both branches.
    fn cost_of_txn(&mut self, txn: &pb::TxnRequest) -> (i64, i64) {
        let costs = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
            Some(Op::RequestPut(put)) => self.cost_of_put(put),
            Some(Op::RequestTxn(nested)) => self.cost_of_txn(nested),
            _ => (0, 0),
        });
        costs.fold((0, 0), |sum, cost| (sum.0 + cost.0, sum.1 + cost.1))
    }
}

/// Returns the cost of a put, without a value that it keeps.
pub(in crate::check) fn put_bytes(put: &pb::PutRequest) -> i64 {
    PUT_BYTES + signed(put.key.len() + put.value.len())
}

fn signed(count: usize) -> i64 {
    i64::try_from(count).expect("it fits in memory")
}
