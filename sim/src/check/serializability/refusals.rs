//! Checks that an error response is justified at some point between the operation's invocation and its return.

use detcd_core::api::{Request, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::Revision;
use pb::request_op::Request as Op;

use super::leases::LeaseHistories;
use super::operation::{Operation, is_linearizable};
use crate::check::Finding;
use crate::check::dialect::Difference;
use crate::check::model::{NEVER_COMPACTED, Refused, Store, defects, execute};
use crate::history::OpId;

/// The state against which an error response is checked.
pub(super) struct RefusalContext<'a> {
    pub(super) store: &'a Store,
    pub(super) leases: &'a LeaseHistories,
    pub(super) txn_ops_max: usize,
    pub(super) is_simulated: bool,
    /// The newest compaction that may have happened by now.
    pub(super) compacted_possible: Revision,
    pub(super) now: u64,
    pub(super) steps: &'a mut u64,
}

impl RefusalContext<'_> {
    /// Checks that the operation may fail with `status`.
    pub(super) fn allows(&mut self, op: OpId, operation: &Operation, status: Status) -> Result<(), Finding> {
        if defects(&operation.request, self.txn_ops_max).contains(&status) {
            return Ok(());
        }
        let allowed = match status {
            // The limit on scanned keys is never below what `txn_ops_max` compares of the workload can reach.
            Status::TooManyOps if matches!(&operation.request, Request::Txn(txn) if scans(txn) > self.txn_ops_max) => {
                true
            }
            Status::EmptyKey
            | Status::ValueProvided
            | Status::LeaseProvided
            | Status::TooManyOps
            | Status::DuplicateKey
            | Status::InvalidSortOption
            | Status::LeaseTtlTooLarge => return Err("the request has no such defect".into()),
            Status::KeyNotFound => self.somewhere(operation, status, NEVER_COMPACTED),
            Status::Compacted => self.compacted(operation),
            Status::FutureRevision => self.future(operation),
            Status::LeaseNotFound => names_a_lease(&operation.request, !self.is_simulated),
            Status::LeaseExists => match &operation.request {
                Request::LeaseGrant(grant) => self.leases.may_exist(grant.id, op, operation.invoked),
                _ => false,
            },
            _ => true,
        };
        if allowed { Ok(()) } else { Err(finding!("nothing up to position {} of the history allows that", self.now)) }
    }

    /// Returns whether the model fails the operation with `status` at some revision at which it may have executed.
    fn somewhere(&mut self, operation: &Operation, status: Status, compacted: Revision) -> bool {
        let oldest = if is_linearizable(&operation.request) { operation.floor } else { self.store.floor() };
        if oldest < self.store.floor() {
            return true; // Forgotten: nobody can judge it any more.
        }
        // The newest first: it is nearly always the one.
        (oldest..=self.store.head()).rev().any(|base| {
            *self.steps += 1;
            let refused = execute(self.store, base, compacted, &operation.request, None).err();
            refused == Some(Refused::With(status))
        })
    }

    fn compacted(&mut self, operation: &Operation) -> bool {
        match &operation.request {
            Request::Compact(compact) => compact.revision <= self.compacted_possible,
            Request::Range(range) => range.revision > 0 && range.revision < self.compacted_possible,
            Request::HashKv(hash) => {
                let is_inclusive = self.store.dialect.has(Difference::HashRefusesCompactionRevision);
                hash.revision > 0 && hash.revision < self.compacted_possible + i64::from(is_inclusive)
            }
            Request::Txn(_) => self.somewhere(operation, Status::Compacted, self.compacted_possible),
            _ => false,
        }
    }

    fn future(&mut self, operation: &Operation) -> bool {
        // What is not linearizable may have been answered by a member as far back as the empty store.
        let oldest = if is_linearizable(&operation.request) { operation.floor } else { 1 };
        match &operation.request {
            Request::Compact(compact) => compact.revision > oldest,
            Request::Range(range) => range.revision > oldest,
            Request::HashKv(hash) => hash.revision > oldest,
            Request::Txn(txn) if is_linearizable(&operation.request) => {
                txn_reads_after(txn, oldest) && self.somewhere(operation, Status::FutureRevision, NEVER_COMPACTED)
            }
            Request::Txn(txn) => txn_reads_after(txn, oldest),
            _ => false,
        }
    }
}

/// Returns the number of compares over key ranges in a transaction, at all nesting levels.
fn scans(txn: &pb::TxnRequest) -> usize {
    let nested = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
        Some(Op::RequestTxn(nested)) => scans(nested),
        _ => 0,
    });
    txn.compare.iter().filter(|compare| !compare.range_end.is_empty()).count() + nested.sum::<usize>()
}

fn txn_reads_after(txn: &pb::TxnRequest, revision: Revision) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Op::RequestRange(range)) => range.revision > revision,
        Some(Op::RequestTxn(nested)) => txn_reads_after(nested, revision),
        _ => false,
    })
}

fn names_a_lease(request: &Request, is_recorded: bool) -> bool {
    match request {
        Request::Put(put) => put.lease != 0,
        Request::Txn(txn) => !leases_of(txn).is_empty(),
        Request::LeaseRevoke(_) => true,
        // A client library or a proxy may turn their responses into this error. A member does not.
        Request::LeaseTimeToLive(_) | Request::LeaseKeepAlive(_) => is_recorded,
        _ => false,
    }
}

/// Returns the leases to which a transaction attaches keys, in both branches and at all nesting levels.
pub(in crate::check) fn leases_of(txn: &pb::TxnRequest) -> Vec<i64> {
    let leases = txn.success.iter().chain(&txn.failure).flat_map(|op| match &op.request {
        Some(Op::RequestPut(put)) if put.lease != 0 => vec![put.lease],
        Some(Op::RequestTxn(nested)) => leases_of(nested),
        _ => Vec::new(),
    });
    leases.collect()
}
