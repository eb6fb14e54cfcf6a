//! Executes transactions (contract, section 1.1).
//!
//! All compares are evaluated, and all operations in the chosen branches are validated, against the state before the
//! transaction. Writes start only after that, so a transaction that fails changes nothing.

use std::cmp::Ordering;

use super::Asker;
use super::mvcc::ReadAt;
use super::put::Put;
use super::range::range;
use super::record::Record;
use super::store::{Store, header};
use super::value_file::{ReadError, Unreadable};
use crate::contract::Status;
use crate::key_range::KeyRange;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::response_op::Response as OpResponse;
use crate::types::LeaseId;

/// The branch that each transaction takes (`true` for success): the outermost first, then the nested ones in execution
/// order.
pub(super) type Path = Vec<bool>;

/// Comparing this many bytes takes about as long as visiting a key.
pub(crate) const SCAN_BYTES_PER_KEY: u64 = 1024;

/// Returns the cost, in keys, of a compare's visit to `record`. It includes the key's length, because the index
/// compares keys as it scans them.
pub(super) fn scan_cost(compare: &pb::Compare, record: &Record) -> u64 {
    let value_bytes =
        if orders_values(compare) { record.value_len() } else { record.value_len().min(value_operand(compare).len()) };
    1 + (record.key().len() + value_bytes) as u64 / SCAN_BYTES_PER_KEY
}

/// Returns the value that a compare tests against; empty if it has none.
pub(super) fn value_operand(compare: &pb::Compare) -> &[u8] {
    if let Some(TargetUnion::Value(value)) = &compare.target_union { value } else { &[] }
}

/// Returns whether a compare reads, and so may decompress, values whose length differs from that of its operand.
pub(super) fn orders_values(compare: &pb::Compare) -> bool {
    !value_operand(compare).is_empty()
        && compare.target() == CompareTarget::Value
        && matches!(compare.result(), CompareResult::Greater | CompareResult::Less)
}

/// Returns whether a compare of values needs the bytes of this one, and not only its length.
pub(super) fn reads_value(compare: &pb::Compare, record: &Record) -> bool {
    record.value_len() == value_operand(compare).len() || orders_values(compare)
}

/// Executes a transaction that may write, and adds the number of keys that it scans to `scanned_keys`.
pub(crate) fn txn(
    store: &mut Store,
    request: &pb::TxnRequest,
    asker: Asker,
    scanned_keys: &mut u64,
) -> Result<pb::TxnResponse, ReadError> {
    let path = decide(store, request, scanned_keys)?;
    let mut response = execute(&mut Writer { store, asker, scanned_keys }, request, &mut path.iter().copied())?;
    response.header = header(store.mvcc.newest_revision());
    store.mvcc.commit();
    Ok(response)
}

/// Executes a transaction that only reads.
pub(crate) fn read_txn(store: &Store, request: &pb::TxnRequest) -> Result<pb::TxnResponse, ReadError> {
    let path = decide(store, request, &mut 0)?;
    let mut response = execute(&mut Reader(store), request, &mut path.iter().copied())?;
    response.header = header(store.mvcc.revision());
    Ok(response)
}

/// Evaluates the compares of a transaction, and validates the operations that they choose.
pub(crate) fn decide(store: &Store, request: &pb::TxnRequest, scanned_keys: &mut u64) -> Result<Path, ReadError> {
    let mut path = Path::new();
    choose(store, request, &mut path, scanned_keys)?;
    check(store, request, &mut path.iter().copied())?;
    Ok(path)
}

fn choose(store: &Store, request: &pb::TxnRequest, path: &mut Path, scanned_keys: &mut u64) -> Result<(), ReadError> {
    let mut succeeded = true;
    for compare in &request.compare {
        succeeded = succeeded && holds(store, compare, scanned_keys)?;
    }
    path.push(succeeded);
    for operation in branch(request, succeeded) {
        if let Some(Op::RequestTxn(nested)) = &operation.request {
            choose(store, nested, path, scanned_keys)?;
        }
    }
    Ok(())
}

pub(super) fn branch(request: &pb::TxnRequest, succeeded: bool) -> &[pb::RequestOp] {
    if succeeded { &request.success } else { &request.failure }
}

/// Evaluates a compare, which must hold for every key in its range. If there is no key, it is evaluated against zeros,
/// except that a value compare always fails.
pub(super) fn holds(store: &Store, compare: &pb::Compare, scanned_keys: &mut u64) -> Result<bool, Box<Unreadable>> {
    let mut found = false;
    let mut all = Ok(true);
    store.mvcc.visit(&KeyRange::new(&compare.key, &compare.range_end), ReadAt::Latest, |record| {
        found = true;
        if !compare.range_end.is_empty() {
            *scanned_keys += scan_cost(compare, record);
        }
        all = matches(compare, Some(record));
        matches!(all, Ok(true))
    });
    if found { all } else { Ok(compare.target() != CompareTarget::Value && matches(compare, None)?) }
}

/// Evaluates a compare for one record. As in etcd, an unknown target compares as equal, an unknown result succeeds, and
/// an operand of the wrong type counts as zero.
fn matches(compare: &pb::Compare, record: Option<&Record>) -> Result<bool, Box<Unreadable>> {
    let number = |field: fn(&Record) -> i64| record.map_or(0, field);
    let operand = compare.target_union.as_ref();
    let ordering = match (CompareTarget::try_from(compare.target), operand) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(version))) => number(|r| r.version()).cmp(version),
        (Ok(CompareTarget::Version), _) => number(|r| r.version()).cmp(&0),
        (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(revision))) => {
            number(|r| r.create_revision()).cmp(revision)
        }
        (Ok(CompareTarget::Create), _) => number(|r| r.create_revision()).cmp(&0),
        (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(revision))) => number(|r| r.at().revision).cmp(revision),
        (Ok(CompareTarget::Mod), _) => number(|r| r.at().revision).cmp(&0),
        (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(lease))) => number(|r| r.lease()).cmp(lease),
        (Ok(CompareTarget::Lease), _) => number(|r| r.lease()).cmp(&0),
        (Ok(CompareTarget::Value), _) => match record {
            Some(record) if reads_value(compare, record) => record.try_value()?[..].cmp(value_operand(compare)),
            _ => record.map_or(0, Record::value_len).cmp(&value_operand(compare).len()),
        },
        (Err(_), _) => Ordering::Equal,
    };
    Ok(match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering == Ordering::Equal,
        Ok(CompareResult::NotEqual) => ordering != Ordering::Equal,
        Ok(CompareResult::Greater) => ordering == Ordering::Greater,
        Ok(CompareResult::Less) => ordering == Ordering::Less,
        Err(_) => true,
    })
}

/// Validates the operations of the chosen branches, and returns the error of the first one that would fail.
pub(super) fn check(
    store: &Store,
    request: &pb::TxnRequest,
    path: &mut impl Iterator<Item = bool>,
) -> Result<(), Status> {
    let succeeded = path.next().expect("the path has a turn for every transaction");
    for operation in branch(request, succeeded) {
        match &operation.request {
            Some(Op::RequestRange(request)) => check_range(store, request)?,
            Some(Op::RequestPut(request)) => check_put(store, &Put::from(request))?,
            Some(Op::RequestTxn(nested)) => check(store, nested, path)?,
            Some(Op::RequestDeleteRange(_)) | None => {}
        }
    }
    Ok(())
}

/// Validates the revision of a range inside a transaction. Only 0 means the latest here; anything below the compacted
/// revision (−1 before the first compaction) is rejected as compacted.
fn check_range(store: &Store, request: &pb::RangeRequest) -> Result<(), Status> {
    match request.revision {
        0 => Ok(()),
        revision if revision > store.mvcc.revision() => Err(Status::FutureRevision),
        revision if revision < store.mvcc.compacted() => Err(Status::Compacted),
        _ => Ok(()),
    }
}

/// Checks that a put can be executed: its lease must exist, and so must its key if it keeps the current value or lease.
/// As in etcd, the lease is checked first.
pub(crate) fn check_put(store: &Store, put: &Put<'_>) -> Result<(), Status> {
    if put.lease != 0 && store.leases.get(LeaseId(put.lease)).is_none() {
        return Err(Status::LeaseNotFound);
    }
    let keeps = put.ignore_value || put.ignore_lease;
    let exists = !keeps || store.mvcc.get(put.key, ReadAt::Latest).is_some();
    if exists { Ok(()) } else { Err(Status::KeyNotFound) }
}

/// Executes the operations of a transaction, on a mutable or a read-only store.
trait Executor {
    fn range(&mut self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, ReadError>;
    fn put(&mut self, request: &pb::PutRequest) -> Result<pb::PutResponse, ReadError>;
    fn delete_range(&mut self, request: &pb::DeleteRangeRequest) -> Result<pb::DeleteRangeResponse, ReadError>;
}

struct Writer<'a> {
    store: &'a mut Store,
    asker: Asker,
    scanned_keys: &'a mut u64,
}

struct Reader<'a>(&'a Store);

impl Executor for Writer<'_> {
    fn range(&mut self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, ReadError> {
        let response = match self.asker {
            Asker::Waits => range(&self.store.mvcc, request)?,
            Asker::IsElsewhere => pb::RangeResponse::default(),
        };
        if !request.range_end.is_empty() {
            *self.scanned_keys += response.count.unsigned_abs();
        }
        Ok(response)
    }

    fn put(&mut self, request: &pb::PutRequest) -> Result<pb::PutResponse, ReadError> {
        let previous = self.store.try_put(&Put::from(request), self.asker)?;
        let prev_kv = previous.as_ref().map(Record::try_key_value).transpose()?;
        Ok(pb::PutResponse { prev_kv, ..self.store.put_response(None) })
    }

    fn delete_range(&mut self, request: &pb::DeleteRangeRequest) -> Result<pb::DeleteRangeResponse, ReadError> {
        self.store.try_delete_range(request, self.asker)
    }
}

impl Executor for Reader<'_> {
    fn range(&mut self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, ReadError> {
        range(&self.0.mvcc, request)
    }

    fn put(&mut self, _request: &pb::PutRequest) -> Result<pb::PutResponse, ReadError> {
        unreachable!("a transaction with a put is no read")
    }

    fn delete_range(&mut self, _request: &pb::DeleteRangeRequest) -> Result<pb::DeleteRangeResponse, ReadError> {
        unreachable!("a transaction with a deletion is no read")
    }
}

fn execute(
    executor: &mut impl Executor,
    request: &pb::TxnRequest,
    path: &mut dyn Iterator<Item = bool>,
) -> Result<pb::TxnResponse, ReadError> {
    let succeeded = path.next().expect("the path has a turn for every transaction");
    let mut responses = Vec::with_capacity(branch(request, succeeded).len());
    for operation in branch(request, succeeded) {
        let response = match &operation.request {
            Some(Op::RequestRange(request)) => Some(OpResponse::ResponseRange(executor.range(request)?)),
            Some(Op::RequestPut(request)) => Some(OpResponse::ResponsePut(executor.put(request)?)),
            Some(Op::RequestDeleteRange(request)) => {
                Some(OpResponse::ResponseDeleteRange(executor.delete_range(request)?))
            }
            Some(Op::RequestTxn(nested)) => Some(OpResponse::ResponseTxn(execute(executor, nested, path)?)),
            None => None,
        };
        responses.push(pb::ResponseOp { response });
    }
    // Only the outermost transaction fills its header, as in etcd.
    Ok(pb::TxnResponse { header: Some(pb::ResponseHeader::default()), succeeded, responses })
}
