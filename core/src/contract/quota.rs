//! The number of bytes that a request is charged against the storage quota (contract, section 1.5 NOSPACE).

use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::mvccpb::KeyValue;

/// The quota cost of a put on top of its key and value, in bytes.
const PUT_BYTES: i64 = 256;

/// The quota cost of a lease, in bytes.
pub const GRANT_BYTES: i64 = 64;

/// The default storage quota, in bytes.
pub use crate::config::QUOTA_BYTES as DEFAULT_BYTES;

/// Returns the quota cost of a request that adds no data, which is 0.
pub(super) fn nothing<R>(_: &R) -> i64 {
    0
}

/// Returns the quota cost of a lease grant, in bytes.
pub(super) fn of_grant(_: &pb::LeaseGrantRequest) -> i64 {
    GRANT_BYTES
}

/// Returns the quota cost of a put, in bytes.
pub fn of_put(request: &pb::PutRequest) -> i64 {
    of_put_bytes(request.key.len() + request.value.len())
}

/// Returns the quota cost of a put whose key and value total `contents` bytes.
pub fn of_put_bytes(contents: usize) -> i64 {
    PUT_BYTES + i64::try_from(contents).expect("a request fits in memory")
}

/// Returns the quota cost of a transaction's more expensive branch, in bytes; 0 if neither branch has a put.
pub fn of_txn(request: &pb::TxnRequest) -> i64 {
    let branch = |operations: &[pb::RequestOp]| operations.iter().map(of_operation).sum::<i64>();
    branch(&request.success).max(branch(&request.failure))
}

/// Returns the quota cost of the puts in a revision of a standby's source, in bytes.
pub(crate) fn of_standby(request: &pb::StandbyRequest) -> i64 {
    let of_put = |kv: &KeyValue| if kv.version > 0 { of_put_bytes(kv.key.len() + kv.value.len()) } else { 0 };
    match &request.change {
        Some(pb::StandbyChange::Revision(revision)) => revision.events.iter().flat_map(|it| &it.kv).map(of_put).sum(),
        Some(pb::StandbyChange::Seed(part)) => part.versions.iter().flat_map(|it| &it.kv).map(of_put).sum(),
        _ => 0,
    }
}

fn of_operation(operation: &pb::RequestOp) -> i64 {
    match &operation.request {
        Some(Op::RequestPut(put)) => of_put(put),
        Some(Op::RequestTxn(nested)) => of_txn(nested),
        Some(Op::RequestRange(_) | Op::RequestDeleteRange(_)) | None => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::Request;

    fn op(request: Op) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }

    fn put(value: &'static str) -> pb::PutRequest {
        pb::PutRequest { key: "key".into(), value: value.into(), ..Default::default() }
    }

    #[test]
    fn the_larger_branch_counts_with_what_is_nested_in_it() {
        let nested = pb::TxnRequest { failure: vec![op(Op::RequestPut(put("")))], ..Default::default() };
        let txn = pb::TxnRequest {
            success: vec![op(Op::RequestPut(put("12345"))), op(Op::RequestTxn(nested))],
            failure: vec![op(Op::RequestPut(put("123456"))), op(Op::RequestDeleteRange(Default::default()))],
            ..Default::default()
        };
        assert_eq!(of_txn(&txn), 256 + 8 + 256 + 3);
        let entry = pb::InternalRaftRequest { txn: Some(txn), ..Default::default() };
        assert_eq!(Request::cost_bytes_of_entry(&entry), 523);
    }

    #[test]
    fn reads_and_deletions_cost_nothing() {
        let reads = pb::TxnRequest { success: vec![op(Op::RequestRange(Default::default()))], ..Default::default() };
        assert_eq!(of_txn(&reads), 0);
        let frees = pb::InternalRaftRequest { delete_range: Some(Default::default()), ..Default::default() };
        assert_eq!(Request::cost_bytes_of_entry(&frees), 0);
        let grants = pb::InternalRaftRequest { lease_grant: Some(Default::default()), ..Default::default() };
        assert_eq!(Request::cost_bytes_of_entry(&grants), 64);
    }
}
