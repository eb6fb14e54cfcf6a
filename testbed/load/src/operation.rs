//! The operations that clients can repeat, and their gRPC requests.

use bytes::Bytes;
use detcd_core::proto::etcdserverpb as pb;

/// The operation that each client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Operation {
    /// Write one key.
    Put,
    /// Read one key (linearizable).
    Get,
    /// Read `--limit` consecutive keys (linearizable).
    Range,
    /// Run a transaction that reads and overwrites a key if it exists, and otherwise creates it.
    Txn,
    /// Write one key and wait until its watchers receive the event.
    Watch,
    /// Grant a lease with a TTL of one day.
    LeaseGrant,
    /// Renew the client's lease on a long-lived keepalive stream.
    LeaseKeepalive,
}

impl Operation {
    /// Returns the operation's name as `--op` accepts it.
    pub fn name(self) -> &'static str {
        match self {
            Operation::Put => "put",
            Operation::Get => "get",
            Operation::Range => "range",
            Operation::Txn => "txn",
            Operation::Watch => "watch",
            Operation::LeaseGrant => "lease-grant",
            Operation::LeaseKeepalive => "lease-keepalive",
        }
    }

    /// Returns whether the operation reads keys, which must then be preloaded.
    pub fn reads(self) -> bool {
        matches!(self, Operation::Get | Operation::Range)
    }
}

/// Returns the 16-byte key with index `number`. Keys sort in index order.
pub fn key(number: u64) -> Bytes {
    Bytes::from(format!("load/{number:011}"))
}

/// Returns the key that client `number` writes in the `watch` operation.
pub fn watched_key(number: u64) -> Bytes {
    Bytes::from(format!("watched/{number:08}"))
}

/// Returns the `key` and `range_end` of the range that contains every [`watched_key`].
pub fn watched_keys() -> (Bytes, Bytes) {
    (Bytes::from_static(b"watched/"), Bytes::from_static(b"watched0"))
}

/// Builds a Put request.
pub fn put(key: Bytes, value: Bytes) -> pb::PutRequest {
    pb::PutRequest { key, value, ..Default::default() }
}

/// Builds a Range request for `count` keys starting at index `first`. It sets an exact `range_end` instead of a
/// `limit`, because with a limit etcd would still count all keys up to the end of the range.
pub fn range(first: u64, count: u64) -> pb::RangeRequest {
    pb::RangeRequest { key: key(first), range_end: key(first + count), ..Default::default() }
}

/// Builds a transaction that reads and overwrites `key` if it exists, and otherwise creates it.
pub fn read_and_write(key: &Bytes, value: &Bytes) -> pb::TxnRequest {
    use pb::request_op::Request;
    let operation = |request| pb::RequestOp { request: Some(request) };
    let write = operation(Request::RequestPut(put(key.clone(), value.clone())));
    let read = operation(Request::RequestRange(pb::RangeRequest { key: key.clone(), ..Default::default() }));
    let exists = pb::Compare {
        result: pb::compare::CompareResult::Greater.into(),
        target: pb::compare::CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(pb::compare::TargetUnion::CreateRevision(0)),
        ..Default::default()
    };
    pb::TxnRequest { compare: vec![exists], success: vec![read, write.clone()], failure: vec![write] }
}
