//! Applies an entry that is too costly for one step in slices, on a private copy of the store.
//!
//! A compare or a deletion of a range has the same effect as one for each of its consecutive parts. So the size of the
//! slices affects neither the resulting state nor the response, and members need not agree on it.

use std::collections::VecDeque;

use bytes::Bytes;

use super::footprint::{kept_cost, key_cost};
use super::mvcc::ReadAt;
use super::needs::Needs;
use super::store::{Store, header};
use super::{Applied, Asker, Command, Put, Record, txn};
use crate::contract::{Response, Status};
use crate::key_range::KeyRange;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::response_op::Response as OpResponse;
use crate::types::{LeaseId, LogIndex};

/// The result of [`super::StateMachine::prepare`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Slice {
    /// Whether the entry can now be applied without exceeding the slice.
    pub is_last: bool,
    /// The cost of the slice, in keys. For the last one, this includes applying the entry.
    pub cost_keys: u64,
    /// The number of keys that compares scanned in the private copy.
    pub scanned_keys: u64,
    /// The number of keys that were deleted from the private copy.
    pub deleted_keys: u64,
}

/// An entry that is partly applied.
#[derive(Clone, Debug)]
pub(super) struct SlicedEntry {
    /// The private copy, with an uncommitted MVCC transaction.
    pub(super) store: Store,
    request: Sliceable,
    /// A stack of the operations whose compares are not evaluated yet. No write starts until it is empty.
    undecided: Vec<Op>,
    /// The branches chosen so far, or the error of the first operation that would fail.
    path: Result<txn::Path, Status>,
    writes: VecDeque<Write>,
    /// The responses of the finished puts and deletions.
    responses: VecDeque<OpResponse>,
}

#[derive(Clone, Debug)]
enum Sliceable {
    DeleteRange,
    Txn(pb::TxnRequest),
    Revoke(pb::LeaseRevokeRequest),
}

#[derive(Clone, Debug)]
enum Write {
    Put(pb::PutRequest),
    /// The rest of a range, and the number of keys deleted before it.
    Delete(pb::DeleteRangeRequest, i64),
    DeleteKeysOf(LeaseId),
}

impl SlicedEntry {
    /// Starts on an entry. Returns `None` if it is rejected or cannot be divided.
    pub(super) fn begin(store: &Store, command: &Command<'_>) -> Option<SlicedEntry> {
        let Command::Request(entry) = command else { return None };
        store.permits_entry(command).and_then(|()| store.check_alarms(entry)).ok()?;
        let (mut undecided, mut writes) = (Vec::new(), VecDeque::new());
        // The fields have the same precedence as in `Store::request`.
        let request = match &**entry {
            pb::InternalRaftRequest { put: Some(_), .. } => return None,
            pb::InternalRaftRequest { delete_range: Some(delete), .. } => {
                writes.push_back(Write::Delete(delete.clone(), 0));
                Sliceable::DeleteRange
            }
            pb::InternalRaftRequest { txn: Some(txn), .. } => {
                undecided.push(Op::RequestTxn(txn.clone()));
                Sliceable::Txn(txn.clone())
            }
            pb::InternalRaftRequest { compaction: None, lease_grant: None, lease_revoke: Some(revoke), .. } => {
                writes.push_back(Write::DeleteKeysOf(LeaseId(revoke.id)));
                Sliceable::Revoke(*revoke)
            }
            _ => return None,
        };
        let (path, responses) = (Ok(txn::Path::new()), VecDeque::new());
        Some(SlicedEntry { store: store.clone(), request, undecided, path, writes, responses })
    }

    /// Works until the cost reaches `keys_max`, or nothing is left but [`SlicedEntry::finish`].
    ///
    /// # Errors
    /// Returns the values on disk that the slice needs, unless `is_held` accepts them.
    pub(super) fn advance(&mut self, keys_max: u64, is_held: &dyn Fn(&Record) -> bool) -> Result<Slice, Vec<Record>> {
        let mut slice = Slice::default();
        while slice.cost_keys < keys_max {
            match self.needs_next(keys_max, slice.cost_keys).missing(is_held) {
                Err(records) if slice.cost_keys == 0 => return Err(records),
                Err(_) => break,
                Ok(()) => {}
            }
            if let Some(operation) = self.undecided.pop() {
                self.decide(operation, keys_max, &mut slice);
            } else if let Some(write) = self.writes.pop_front() {
                let keys_before = self.store.mvcc.live_keys();
                self.write(write, keys_max, &mut slice.cost_keys);
                slice.deleted_keys += keys_before.saturating_sub(self.store.mvcc.live_keys());
            } else {
                break;
            }
        }
        Ok(Slice { is_last: self.undecided.is_empty() && self.writes.is_empty(), ..slice })
    }

    /// Returns what the next compare or write reads from disk, in a slice that has cost `cost_keys` so far.
    fn needs_next(&self, keys_max: u64, mut cost_keys: u64) -> Needs<'_> {
        let mut needs = Needs::new(&self.store, u64::MAX);
        match (self.undecided.last(), self.writes.front()) {
            _ if self.store.mvcc.history.files.is_empty() => {}
            (Some(Op::RequestTxn(txn)), _) if let Some(first) = txn.compare.first() => {
                let range = KeyRange::new(&first.key, &first.range_end);
                let rest = split(&self.store, &range, |it| txn::scan_cost(first, it), keys_max, &mut cost_keys);
                needs.compare(&pb::Compare { range_end: rest.unwrap_or(first.range_end.clone()), ..first.clone() });
            }
            (None, Some(Write::Put(put))) => needs.put(&Put::from(put)),
            _ => {}
        }
        needs
    }

    /// Queues a write, or evaluates the next compare of a transaction. Validates the chosen branches after the last.
    fn decide(&mut self, operation: Op, keys_max: u64, slice: &mut Slice) {
        let (Sliceable::Txn(request), Ok(path)) = (&self.request, &mut self.path) else {
            unreachable!("only a transaction that has not failed has undecided operations");
        };
        match operation {
            Op::RequestRange(_) => {}
            Op::RequestPut(put) => self.writes.push_back(Write::Put(put)),
            Op::RequestDeleteRange(delete) => self.writes.push_back(Write::Delete(delete, 0)),
            Op::RequestTxn(mut txn) => {
                let holds = compare_next(&self.store, &mut txn.compare, keys_max, slice);
                if holds && !txn.compare.is_empty() {
                    return self.undecided.push(Op::RequestTxn(txn));
                }
                path.push(holds);
                let branch = if holds { txn.success } else { txn.failure };
                self.undecided.extend(branch.into_iter().rev().filter_map(|operation| operation.request));
            }
        }
        if self.undecided.is_empty()
            && let Err(status) = txn::check(&self.store, request, &mut path.iter().copied())
        {
            self.path = Err(status);
            self.writes.clear();
        }
    }

    /// Executes as much of a write as the slice allows, and queues the rest again.
    fn write(&mut self, write: Write, keys_max: u64, cost_keys: &mut u64) {
        let store = &mut self.store;
        match write {
            Write::Put(request) => {
                let put = Put::from(&request);
                *cost_keys += kept_cost(store, &put);
                store.put(&put, Asker::IsElsewhere);
                self.responses.push_back(OpResponse::ResponsePut(store.put_response(None)));
            }
            Write::Delete(request, deleted_before) => {
                let range = KeyRange::new(&request.key, &request.range_end);
                let rest = split(store, &range, |record| key_cost(record.key()), keys_max, cost_keys);
                let range_end = rest.as_ref().unwrap_or(&request.range_end).clone();
                let part = pb::DeleteRangeRequest { range_end, ..request.clone() };
                let mut response = store.delete_range(&part);
                response.deleted += deleted_before;
                match rest.map(|key| pb::DeleteRangeRequest { key, ..request }) {
                    Some(rest) => self.writes.push_front(Write::Delete(rest, response.deleted)),
                    None => self.responses.push_back(OpResponse::ResponseDeleteRange(response)),
                }
            }
            Write::DeleteKeysOf(id) => {
                let Some(key) = store.leases.get(id).and_then(|lease| lease.keys.get_min()).cloned() else { return };
                *cost_keys += key_cost(&key);
                store.leases.detach(&key, id.0);
                let deleted = store.mvcc.delete_key(&key);
                assert!(deleted.is_some_and(|record| record.lease() == id.0), "a lease's keys are attached to it");
                self.writes.push_front(Write::DeleteKeysOf(id));
            }
        }
    }

    /// Commits the entry, and returns the new store. The response has no previous values and no read results.
    pub(super) fn finish(self, index: LogIndex) -> (Store, Applied) {
        assert!(self.undecided.is_empty() && self.writes.is_empty(), "an entry is applied after its last slice");
        let SlicedEntry { mut store, request, path, mut responses, .. } = self;
        assert_eq!(index, store.applied.next(), "entries are applied in order, each once");
        let mut leases = Vec::new();
        store.mvcc.commit();
        let result = match request {
            Sliceable::DeleteRange => match responses.pop_front() {
                Some(OpResponse::ResponseDeleteRange(response)) => Ok(Response::DeleteRange(response)),
                _ => unreachable!("the deletion has finished"),
            },
            Sliceable::Txn(request) => path.map(|path| {
                let response = assemble(&request, &mut path.into_iter(), &mut responses);
                Response::Txn(pb::TxnResponse { header: header(store.mvcc.revision()), ..response })
            }),
            Sliceable::Revoke(request) => store.revoke(&request, &mut leases),
        };
        store.end_entry(index);
        (store, Applied { result, leases, scanned_keys: 0 })
    }
}

/// Evaluates the first of `compares` as far as the slice allows, and removes that part. Returns false if it fails.
fn compare_next(store: &Store, compares: &mut Vec<pb::Compare>, keys_max: u64, slice: &mut Slice) -> bool {
    let Some(first) = compares.first_mut() else { return true };
    let range = KeyRange::new(&first.key, &first.range_end);
    // Each part of a split range contains a key, so the special rule for comparing an empty range applies to neither.
    let part = match split(store, &range, |record| txn::scan_cost(first, record), keys_max, &mut slice.cost_keys) {
        Some(rest) => {
            pb::Compare { key: std::mem::replace(&mut first.key, rest.clone()), range_end: rest, ..first.clone() }
        }
        None => compares.remove(0),
    };
    txn::holds(store, &part, &mut slice.scanned_keys).expect("its values are held")
}

/// Adds the cost of the keys in `range` to `cost_keys` until that reaches `keys_max`. Returns the first key left over.
fn split(
    store: &Store,
    range: &KeyRange,
    cost: impl Fn(&Record) -> u64,
    keys_max: u64,
    cost_keys: &mut u64,
) -> Option<Bytes> {
    let mut rest = None;
    store.mvcc.visit(range, ReadAt::Latest, |record| {
        // As a `range_end`, the key `\0` would mean no end.
        if *cost_keys >= keys_max && record.key() != [0] {
            rest = Some(Bytes::copy_from_slice(record.key()));
        } else {
            *cost_keys += cost(record);
        }
        rest.is_none()
    });
    rest
}

/// Builds a transaction's response from those of its writes.
fn assemble(
    request: &pb::TxnRequest,
    path: &mut impl Iterator<Item = bool>,
    written: &mut VecDeque<OpResponse>,
) -> pb::TxnResponse {
    let succeeded = path.next().expect("the path has a turn for every transaction");
    let responses = txn::branch(request, succeeded).iter().map(|operation| pb::ResponseOp {
        response: operation.request.as_ref().map(|request| match request {
            Op::RequestRange(_) => OpResponse::ResponseRange(pb::RangeResponse::default()),
            Op::RequestPut(_) | Op::RequestDeleteRange(_) => written.pop_front().expect("every write has finished"),
            Op::RequestTxn(nested) => OpResponse::ResponseTxn(assemble(nested, path, written)),
        }),
    });
    pb::TxnResponse { header: header(0), succeeded, responses: responses.collect() }
}
