//! Builds the requests that lock and election calls send, and parses their responses.

use bytes::Bytes;

use crate::contract::{Request, Response};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::response_op::Response as OpResponse;
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::mvccpb::KeyValue;
use crate::types::Revision;

/// The TTL of the lease that is granted when the caller gives none, in seconds (contract, section 1.7).
const LEASE_TTL_S: i64 = 60;

/// The separator between the name and the lease ID in a key. Every prefix ends with it.
const SEPARATOR: u8 = b'/';

/// Returns the key prefix of the lock or election `name`.
pub fn prefix_of(name: &[u8]) -> Bytes {
    [name, &[SEPARATOR]].concat().into()
}

/// Returns the key of the contender with this lease: the prefix followed by the lease ID in hexadecimal, with a minus
/// sign if it is negative, as Go prints it.
pub fn key_of(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let digits = format!("{sign}{:x}", lease.unsigned_abs());
    [prefix, digits.as_bytes()].concat().into()
}

/// Builds a request to grant a lease for a caller that has none. The member chooses the ID.
pub fn grant() -> Request {
    Request::LeaseGrant(pb::LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 })
}

/// Builds a request to revoke a lease, which also deletes its keys.
pub fn revoke(lease: i64) -> Request {
    Request::LeaseRevoke(pb::LeaseRevokeRequest { id: lease })
}

/// Builds a transaction that creates a contender's key or reads the existing one, and also reads the oldest key under
/// the prefix.
pub fn enter(prefix: &Bytes, key: &Bytes, value: &Bytes, lease: i64) -> Request {
    let first = op(Op::RequestRange(pb::RangeRequest { keys_only: true, ..first(prefix) }));
    Request::Txn(pb::TxnRequest {
        compare: vec![created_at(key, 0)],
        success: vec![put(key, value, lease), first.clone()],
        failure: vec![op(Op::RequestRange(single(key))), first],
    })
}

/// Builds a transaction that reads both the key created just before the contender's, and the contender's own key.
pub fn look(prefix: &Bytes, key: &Bytes, created: Revision) -> Request {
    let before = pb::RangeRequest {
        max_create_revision: created - 1,
        sort_order: SortOrder::Descend as i32,
        keys_only: true,
        ..first(prefix)
    };
    let own = pb::RangeRequest { keys_only: true, ..single(key) };
    let success = vec![op(Op::RequestRange(before)), op(Op::RequestRange(own))];
    Request::Txn(pb::TxnRequest { success, ..pb::TxnRequest::default() })
}

/// Builds a transaction that sets the value of a contender's key if its create revision is still `created`.
pub fn proclaim(key: &Bytes, created: Revision, value: &Bytes, lease: i64) -> Request {
    let (compare, success) = (vec![created_at(key, created)], vec![put(key, value, lease)]);
    Request::Txn(pb::TxnRequest { compare, success, failure: Vec::new() })
}

/// Builds a transaction that deletes a contender's key if its create revision is still `created`.
pub fn resign(key: &Bytes, created: Revision) -> Request {
    Request::Txn(delete_if(created_at(key, created), key))
}

/// Builds a transaction that deletes a contender's key unless it was written after its creation at `created`.
pub fn withdraw_unclaimed(key: &Bytes, created: Revision) -> Request {
    let unmodified = pb::Compare {
        target: CompareTarget::Mod as i32,
        target_union: Some(TargetUnion::ModRevision(created)),
        ..created_at(key, created)
    };
    Request::Txn(delete_if(unmodified, key))
}

/// Builds a transaction that deletes a contender's key if its create revision is still `created`, and it is not the
/// oldest under the prefix.
pub fn withdraw_waiting(prefix: &Bytes, key: &Bytes, created: Revision) -> Request {
    let none_older = pb::Compare {
        result: CompareResult::Greater as i32,
        range_end: end_of(prefix),
        ..created_at(prefix, created - 1)
    };
    let failure = vec![op(Op::RequestTxn(delete_if(created_at(key, created), key)))];
    Request::Txn(pb::TxnRequest { compare: vec![none_older], success: Vec::new(), failure })
}

fn delete_if(compare: pb::Compare, key: &Bytes) -> pb::TxnRequest {
    let delete = pb::DeleteRangeRequest { key: key.clone(), ..pb::DeleteRangeRequest::default() };
    pb::TxnRequest { compare: vec![compare], success: vec![op(Op::RequestDeleteRange(delete))], failure: Vec::new() }
}

/// Builds a transaction that reads which key was the oldest under the prefix at `revision`.
pub fn first_at(prefix: &Bytes, revision: Revision) -> Request {
    let read = op(Op::RequestRange(pb::RangeRequest { revision, keys_only: true, ..first(prefix) }));
    Request::Txn(pb::TxnRequest { success: vec![read], ..pb::TxnRequest::default() })
}

/// Builds a request for the key with the lowest create revision under the prefix.
pub fn first(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: end_of(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..pb::RangeRequest::default()
    }
}

/// Builds a request to watch `key` from revision `from`, filtering out events of type `skip`.
pub fn watch_key(key: &Bytes, from: Revision, skip: Option<FilterType>) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: key.clone(),
        start_revision: from,
        filters: skip.map(|filter| filter as i32).into_iter().collect(),
        ..pb::WatchCreateRequest::default()
    }
}

/// Builds a request to watch for puts under `prefix`, from revision `from`.
pub fn watch_prefix(prefix: &Bytes, from: Revision) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { range_end: end_of(prefix), ..watch_key(prefix, from, Some(FilterType::Nodelete)) }
}

fn end_of(prefix: &Bytes) -> Bytes {
    let name = prefix.strip_suffix(&[SEPARATOR]).expect("a prefix ends with the separator");
    [name, &[SEPARATOR + 1]].concat().into()
}

fn created_at(key: &Bytes, revision: Revision) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

fn put(key: &Bytes, value: &Bytes, lease: i64) -> pb::RequestOp {
    let (key, value) = (key.clone(), value.clone());
    op(Op::RequestPut(pb::PutRequest { key, value, lease, ..pb::PutRequest::default() }))
}

fn single(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key: key.clone(), ..pb::RangeRequest::default() }
}

fn op(op: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(op) }
}

/// Unwraps a transaction response. Panics on any other response.
pub fn txn_of(response: Response) -> pb::TxnResponse {
    match response {
        Response::Txn(txn) => txn,
        other => unreachable!("a transaction is answered by a transaction, not {other:?}"),
    }
}

/// Returns the lease ID from a grant response. Panics on any other response.
pub fn lease_of(response: &Response) -> i64 {
    match response {
        Response::LeaseGrant(granted) => granted.id,
        other => unreachable!("a grant is answered by a grant, not {other:?}"),
    }
}

/// Returns the first key found by the range operation at `index` of a transaction.
pub fn found_at(txn: &pb::TxnResponse, index: usize) -> Option<&KeyValue> {
    match txn.responses.get(index).map(|response| &response.response) {
        Some(Some(OpResponse::ResponseRange(found))) => found.kvs.first(),
        other => unreachable!("a range is answered by a range, not {other:?}"),
    }
}

/// Returns the revision in a response header.
pub fn revision_of(header: Option<&pb::ResponseHeader>) -> Revision {
    header.expect("every answer has a header").revision
}
