//! What a request may do to the keys, and whether it has changed any.

mod read_log;

use detcd_core::KeyRange;
use detcd_core::api::validate::is_serializable;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::response_op::Response as OpResponse;
use detcd_core::proto::etcdserverpb::{Compare, RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use detcd_core::proto::mvccpb::{Event, KeyValue};
use detcd_core::types::Revision;

pub(crate) use self::read_log::ReadLog;

/// Returns the reads, puts and deletions in all branches of a request.
pub(crate) fn operations(request: &Request) -> Vec<Op> {
    fn of_txn(txn: &TxnRequest) -> Vec<Op> {
        let all = txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request);
        all.flat_map(|op| if let Op::RequestTxn(nested) = op { of_txn(nested) } else { vec![op.clone()] }).collect()
    }
    match request {
        Request::Range(range) => vec![Op::RequestRange(range.clone())],
        Request::Put(put) => vec![Op::RequestPut(put.clone())],
        Request::DeleteRange(delete) => vec![Op::RequestDeleteRange(delete.clone())],
        Request::Txn(txn) => of_txn(txn),
        _ => Vec::new(),
    }
}

/// Returns the keys of each of the [`operations`], and whether it writes them.
pub(crate) fn key_ranges(request: &Request) -> Vec<(KeyRange, bool)> {
    let keys = |operation| match operation {
        Op::RequestRange(range) => Some((KeyRange::new(&range.key, &range.range_end), false)),
        Op::RequestPut(put) => Some((KeyRange::new(&put.key, &Default::default()), true)),
        Op::RequestDeleteRange(delete) => Some((KeyRange::new(&delete.key, &delete.range_end), true)),
        Op::RequestTxn(_) => None,
    };
    operations(request).into_iter().filter_map(keys).collect()
}

pub(crate) fn overlaps(one: &KeyRange, other: &KeyRange) -> bool {
    one.contains(other.start()) || other.contains(one.start())
}

/// Returns whether a request changes nothing, whichever branch it takes.
pub(crate) fn is_read(request: &Request) -> bool {
    match request {
        Request::Txn(_) => key_ranges(request).iter().all(|(_, is_write)| !is_write),
        Request::LeaseKeepAlive(_) => false,
        _ => !request.is_write(),
    }
}

/// Returns the keys that a request reads or compares, if its member may answer from a stale store.
pub(crate) fn serializable_keys(request: &Request) -> Vec<KeyRange> {
    let is_local = match request {
        Request::Range(range) => range.serializable && range.revision == 0,
        Request::Txn(txn) => is_serializable(txn),
        _ => false,
    };
    if !is_local {
        return Vec::new();
    }
    let compared = conditions(request).iter().map(|it| KeyRange::new(&it.key, &it.range_end));
    key_ranges(request).into_iter().map(|(keys, _)| keys).chain(compared).collect()
}

/// Returns the revision that a put, deletion or transaction has created, if it changed a key.
pub(crate) fn written_revision(response: &Response) -> Option<Revision> {
    fn has_written(txn: &TxnResponse) -> bool {
        txn.responses.iter().flat_map(|op| &op.response).any(|op| match op {
            OpResponse::ResponseRange(_) => false,
            OpResponse::ResponsePut(_) => true,
            OpResponse::ResponseDeleteRange(delete) => delete.deleted > 0,
            OpResponse::ResponseTxn(nested) => has_written(nested),
        })
    }
    let is_write = match response {
        Response::Put(_) => true,
        Response::DeleteRange(delete) => delete.deleted > 0,
        Response::Txn(txn) => has_written(txn),
        _ => false,
    };
    response.header().filter(|_| is_write).map(|header| header.revision)
}

/// Returns the results of a range, or of the ranges in a transaction.
pub(crate) fn range_responses(response: &mut Response) -> Vec<&mut RangeResponse> {
    match response {
        Response::Range(range) => vec![range],
        Response::Txn(txn) => {
            let all = txn.responses.iter_mut().flat_map(|op| &mut op.response);
            all.filter_map(|op| if let OpResponse::ResponseRange(range) = op { Some(range) } else { None }).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the ranges that a call has executed, each with its result.
pub(crate) fn executed_ranges<'a>(
    request: &'a Request,
    response: &'a Response,
) -> Vec<(&'a RangeRequest, &'a RangeResponse)> {
    fn of_txn<'a>(txn: &'a TxnRequest, response: &'a TxnResponse) -> Vec<(&'a RangeRequest, &'a RangeResponse)> {
        let branch = if response.succeeded { &txn.success } else { &txn.failure };
        let ranges =
            branch.iter().zip(&response.responses).flat_map(|(op, result)| match (&op.request, &result.response) {
                (Some(Op::RequestRange(range)), Some(OpResponse::ResponseRange(found))) => vec![(range, found)],
                (Some(Op::RequestTxn(nested)), Some(OpResponse::ResponseTxn(response))) => of_txn(nested, response),
                _ => Vec::new(),
            });
        ranges.collect()
    }
    match (request, response) {
        (Request::Range(range), Response::Range(found)) => vec![(range, found)],
        (Request::Txn(txn), Response::Txn(response)) => of_txn(txn, response),
        _ => Vec::new(),
    }
}

/// Returns whether the result of a range would have had `kv`, or have been its count, if that key had existed.
pub(crate) fn would_return(range: &RangeRequest, found: &RangeResponse, kv: &KeyValue) -> bool {
    let is_within = |revision, min, max| min <= revision && (max == 0 || revision <= max);
    let passes_filters = is_within(kv.mod_revision, range.min_mod_revision, range.max_mod_revision)
        && is_within(kv.create_revision, range.min_create_revision, range.max_create_revision);
    let precedes = |last: &KeyValue| {
        let order = match range.sort_target() {
            SortTarget::Key => kv.key.cmp(&last.key),
            SortTarget::Version => kv.version.cmp(&last.version),
            SortTarget::Create => kv.create_revision.cmp(&last.create_revision),
            SortTarget::Mod => kv.mod_revision.cmp(&last.mod_revision),
            SortTarget::Value => kv.value.cmp(&last.value),
        };
        if range.sort_order() == SortOrder::Descend { order.is_gt() } else { order.is_lt() }
    };
    let is_full = found.more || range.limit > 0 && found.count >= range.limit;
    let is_within_limit = !is_full || found.kvs.last().is_none_or(precedes);
    KeyRange::new(&range.key, &range.range_end).contains(&kv.key)
        && (range.count_only || passes_filters && is_within_limit)
}

/// Returns the comparisons of a transaction.
pub(crate) fn conditions(request: &Request) -> &[Compare] {
    if let Request::Txn(txn) = request { &txn.compare } else { &[] }
}

/// Returns the keys and values of events.
pub(crate) fn kvs(events: &[Event]) -> impl Iterator<Item = &KeyValue> {
    events.iter().flat_map(|event| &event.kv)
}
