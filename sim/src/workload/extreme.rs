//! Builds small transactions with a large cost. Each also has a put of a unique value, which identifies its revision.

use bytes::Bytes;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::compare::CompareResult;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;

use super::Workload;
use super::request::{compare_mod, op_of};
use super::values::padded;
use crate::prng::{below, nth, permille};

/// The number of keys with large values.
pub(super) const LARGE_KEYS: u64 = 4;

/// Builds a transaction with hundreds of range operations or compares, each over most of the store. Nesting takes it
/// beyond the limit on the operations of one transaction.
pub(super) fn many_ranges(put: pb::PutRequest, draw: u64) -> pb::TxnRequest {
    let (key, range_end) = (Bytes::from_static(b"k"), Bytes::from_static(b"\0"));
    let count = |n| usize::try_from(12 + below(nth(draw, n), 16)).expect("a small bound");
    let inner = if permille(nth(draw, 20), 500) {
        let range = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
        pb::TxnRequest { success: vec![op_of(Op::RequestRange(range)); count(21)], ..Default::default() }
    } else {
        let compare = pb::Compare { result: CompareResult::Greater as i32, range_end, ..compare_mod(key, 0) };
        pb::TxnRequest { compare: vec![compare; count(21)], ..Default::default() }
    };
    let mut success = vec![op_of(Op::RequestTxn(inner)); count(22)];
    success.push(op_of(Op::RequestPut(put)));
    pb::TxnRequest { success, ..Default::default() }
}

/// Builds a transaction that writes values which together take a fifth of the quota, if the run has a small one.
pub(super) fn large_values(id: u64, load: &Workload) -> pb::TxnRequest {
    let bytes = load.quota_bytes.map_or(500, |quota| (quota / 5 / LARGE_KEYS).min(64 << 10));
    let put = |n| pb::PutRequest { key: large_key(n), value: padded(id, n, bytes), ..Default::default() };
    pb::TxnRequest { success: (0..LARGE_KEYS).map(|n| op_of(Op::RequestPut(put(n)))).collect(), ..Default::default() }
}

/// Builds a transaction that stores all large values again, as one does to move keys to another lease.
pub(super) fn keep_values(put: pb::PutRequest) -> pb::TxnRequest {
    let keep = |n| pb::PutRequest { key: large_key(n), ignore_value: true, ..Default::default() };
    let success = (0..LARGE_KEYS).map(keep).chain([put]).map(|put| op_of(Op::RequestPut(put))).collect();
    pb::TxnRequest { success, ..Default::default() }
}

/// Returns a key that the workload's range deletions reach, and that no other put uses.
fn large_key(number: u64) -> Bytes {
    Bytes::from(format!("wide/large{number}"))
}
