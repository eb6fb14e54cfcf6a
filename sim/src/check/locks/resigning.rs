//! Recognizes the transactions that delete a contender's key: `Resign`, and the cleanup of an abandoned call.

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

/// Returns the key of the first deletion in `txn`, in any branch and at any nesting level.
pub(super) fn deleted(txn: &pb::TxnRequest) -> Option<&Bytes> {
    txn.success.iter().chain(&txn.failure).find_map(|op| match &op.request {
        Some(Op::RequestDeleteRange(delete)) => Some(&delete.key),
        Some(Op::RequestTxn(nested)) => deleted(nested),
        _ => None,
    })
}
