//! Recognizes the transaction with which the Election service's `Resign` releases a lock.

use bytes::Bytes;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::types::Revision;

/// If `txn` deletes a key on the sole condition that it has a certain create revision, returns the key and that
/// revision.
pub(super) fn resigned(txn: &pb::TxnRequest) -> Option<(&Bytes, Revision)> {
    let ([compare], [delete]) = (&txn.compare[..], &txn.success[..]) else { return None };
    let Some(TargetUnion::CreateRevision(created)) = compare.target_union else { return None };
    let Some(Op::RequestDeleteRange(delete)) = &delete.request else { return None };
    let is_its_own = compare.result == CompareResult::Equal as i32
        && compare.target == CompareTarget::Create as i32
        && compare.key == delete.key
        && compare.range_end.is_empty()
        && delete.range_end.is_empty();
    is_its_own.then_some((&delete.key, created))
}
