//! Estimates what an entry will cost when it is applied, where that depends on the state and not on the entry's size.

use bytes::Bytes;

use super::mvcc::ReadAt;
use super::store::Store;
use super::txn::{self, SCAN_BYTES_PER_KEY, orders_values, scan_cost, value_operand};
use super::{Command, Put, Record, StoreView};
use crate::contract::{ReadRequest, Response};
use crate::key_range::KeyRange;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::range_request::SortTarget;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::response_op::Response as OpResponse;
use crate::proto::mvccpb::KeyValue;
use crate::types::LeaseId;

/// The parts of a write whose cost depends on the state. Both branches of a transaction are included.
#[derive(Debug, Default)]
pub(crate) struct Footprint<'a> {
    /// The number of puts. A long key counts as several, as it does in a scan.
    pub(crate) puts: u64,
    /// The keys of the puts with `ignore_value`, each of which stores another copy of the key's current value.
    pub(crate) kept: Vec<&'a [u8]>,
    /// The compares that may scan a whole range, or decompress a whole value, on every member.
    pub(crate) scans: Vec<&'a pb::Compare>,
}

/// Upper bounds on what earlier entries may add to the store before a write is applied.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Growth {
    /// The sum of their [`Footprint::puts`].
    pub(crate) keys: u64,
    /// The total size of their new values.
    pub(crate) value_bytes: u64,
    /// The size of the largest of those values.
    pub(crate) value_bytes_max: u64,
}

impl Growth {
    /// Returns how much this growth may add to the cost, in keys, of a compare for which [`is_scan`] holds.
    fn scan_cost(self, compare: &pb::Compare) -> u64 {
        if compare.range_end.is_empty() {
            return self.value_bytes_max / SCAN_BYTES_PER_KEY;
        }
        let each_bytes =
            if orders_values(compare) { self.value_bytes_max } else { value_operand(compare).len() as u64 };
        self.keys + self.value_bytes.min(self.keys.saturating_mul(each_bytes)) / SCAN_BYTES_PER_KEY
    }
}

impl<'a> Footprint<'a> {
    /// Returns the footprint of a log entry.
    pub(crate) fn of(command: &'a Command<'_>) -> Footprint<'a> {
        match command {
            Command::Put(plain) => Footprint::default().with_put(plain.put.key, plain.put.ignore_value),
            Command::Request(request) => Footprint::of_write(request.put.as_ref(), request.txn.as_ref()),
            Command::Empty | Command::ConfChange(_) => Footprint::default(),
        }
    }

    /// Returns the footprint of a write that is a put, a transaction, or neither.
    pub(crate) fn of_write(put: Option<&'a pb::PutRequest>, txn: Option<&'a pb::TxnRequest>) -> Footprint<'a> {
        let of_txn = txn.into_iter().fold(Footprint::default(), Footprint::with_txn);
        let mut all = put.into_iter().fold(of_txn, |footprint, put| footprint.with_put(&put.key, put.ignore_value));
        // Several branches may put the same key, but only one of them runs.
        all.kept.sort_unstable();
        all.kept.dedup();
        all
    }

    fn with_put(mut self, key: &'a [u8], keeps_value: bool) -> Footprint<'a> {
        self.puts += 1 + key.len() as u64 / SCAN_BYTES_PER_KEY;
        if keeps_value {
            self.kept.push(key);
        }
        self
    }

    fn with_txn(mut self, txn: &'a pb::TxnRequest) -> Footprint<'a> {
        self.scans.extend(txn.compare.iter().filter(|compare| is_scan(compare)));
        txn.success.iter().chain(&txn.failure).fold(self, |footprint, op| match &op.request {
            Some(Op::RequestPut(put)) => footprint.with_put(&put.key, put.ignore_value),
            Some(Op::RequestTxn(nested)) => footprint.with_txn(nested),
            Some(Op::RequestRange(_) | Op::RequestDeleteRange(_)) | None => footprint,
        })
    }

    /// Returns the total size of the values that the write keeps, counting each as at least `value_bytes_min`.
    pub(crate) fn kept_bytes(&self, view: &StoreView, value_bytes_min: u64) -> i64 {
        let size = |key: &&[u8]| view.store.mvcc.get(key, ReadAt::Latest).map_or(0, |record| record.value_len());
        let bytes = self.kept.iter().map(|key| value_bytes_min.max(size(key) as u64)).sum::<u64>();
        i64::try_from(bytes).unwrap_or(i64::MAX)
    }

    /// Checks that the compares scan at most `keys_max` keys in total, even if all `growth` goes into each of their
    /// ranges first. One scan of the whole store is always allowed.
    ///
    /// Returns `None` if they may scan more, and otherwise the number of keys that this check had to visit.
    pub(crate) fn check_scans(&self, view: &StoreView, keys_max: u64, growth: Growth) -> Option<u64> {
        let scans = self.scans.len() as u64;
        let keys = view.store.mvcc.live_keys() + growth.keys;
        let keys_max = keys_max.max(keys);
        let for_bytes = (view.logical_bytes().1.unsigned_abs() + growth.value_bytes) / SCAN_BYTES_PER_KEY;
        if scans <= 1 || scans * (keys + for_bytes) <= keys_max {
            return Some(0);
        }
        let added_keys = self.scans.iter().map(|compare| growth.scan_cost(compare)).sum();
        let keys_max = keys_max.checked_sub(added_keys)?;
        let ranges = self.scans.iter().map(|&compare| {
            (KeyRange::new(&compare.key, &compare.range_end), move |record: &Record| scan_cost(compare, record))
        });
        count_keys(view, ranges, keys_max)
    }
}

/// Returns whether the cost of a compare depends on the state, so that its own size does not bound it.
fn is_scan(compare: &pb::Compare) -> bool {
    !compare.range_end.is_empty() || orders_values(compare)
}

/// Returns the cost of deleting `key`, in keys.
pub(super) fn key_cost(key: &[u8]) -> u64 {
    1 + key.len() as u64 / SCAN_BYTES_PER_KEY
}

/// Returns the cost, in keys, of copying the current value for a put with `ignore_value`.
pub(super) fn kept_cost(store: &Store, put: &Put<'_>) -> u64 {
    let kept = if put.ignore_value { store.mvcc.get(put.key, ReadAt::Latest) } else { None };
    kept.map_or(0, |record| record.value_len() as u64 / SCAN_BYTES_PER_KEY)
}

/// Returns the cost of an entry's compares, deletions and kept values in all branches, or `None` if it is more than
/// `keys_max` keys. Visits no more keys than that, and none for operations whose cost the entry's size bounds.
pub(super) fn apply_cost(command: &Command<'_>, view: &StoreView, keys_max: u64) -> Option<u64> {
    let mut estimate = Estimate { view, keys_left: keys_max };
    match command {
        Command::Put(plain) => estimate.put(&plain.put)?,
        Command::Request(request) => {
            request.put.iter().try_for_each(|put| estimate.put(&Put::from(put)))?;
            request.delete_range.iter().try_for_each(|delete| estimate.delete(delete))?;
            request.txn.iter().try_for_each(|txn| estimate.txn(txn))?;
            if let Some(lease) = command.revoked_lease().and_then(|id| view.store.leases.get(id)) {
                lease.keys.iter().try_for_each(|key| estimate.add(key_cost(key)))?;
            }
        }
        Command::Empty | Command::ConfChange(_) => {}
    }
    Some(keys_max - estimate.keys_left)
}

/// A sum of costs with a limit. Each method returns `None` if it exceeds the limit.
struct Estimate<'a> {
    view: &'a StoreView,
    keys_left: u64,
}

impl Estimate<'_> {
    fn add(&mut self, keys: u64) -> Option<()> {
        self.keys_left = self.keys_left.checked_sub(keys)?;
        Some(())
    }

    fn scan(&mut self, key: &Bytes, range_end: &Bytes, cost: impl Fn(&Record) -> u64) -> Option<()> {
        self.add(count_keys(self.view, std::iter::once((KeyRange::new(key, range_end), cost)), self.keys_left)?)
    }

    fn put(&mut self, put: &Put<'_>) -> Option<()> {
        self.add(kept_cost(&self.view.store, put))
    }

    fn delete(&mut self, delete: &pb::DeleteRangeRequest) -> Option<()> {
        if delete.range_end.is_empty() {
            return self.add(1);
        }
        self.scan(&delete.key, &delete.range_end, |record| key_cost(record.key()))
    }

    fn txn(&mut self, txn: &pb::TxnRequest) -> Option<()> {
        for compare in txn.compare.iter().filter(|compare| is_scan(compare)) {
            self.scan(&compare.key, &compare.range_end, |record| scan_cost(compare, record))?;
        }
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match &op.request {
            Some(Op::RequestPut(put)) => self.put(&Put::from(put)),
            Some(Op::RequestDeleteRange(delete)) => self.delete(delete),
            Some(Op::RequestTxn(nested)) => self.txn(nested),
            Some(Op::RequestRange(_)) | None => Some(()),
        })
    }

    /// Adds the cost of a read. `own` is what the read's own transaction may put, which a range operation also sees.
    fn read(&mut self, read: &Read<'_>, own: Growth) -> Option<()> {
        // The current state says nothing about the cost at an older revision.
        if read.is_of_past {
            return None;
        }
        let is_range = u64::from(!read.range_end.is_empty());
        // A read of a single key costs one key here, whether or not it exists.
        let (own_keys, own_bytes) = if is_range > 0 { (own.keys, own.value_bytes) } else { (1, own.value_bytes_max) };
        let returns_own_values = read.needs_values && !read.is_of_previous;
        self.add(own_keys + u64::from(returns_own_values) * own_bytes / SCAN_BYTES_PER_KEY)?;
        self.scan(read.key, read.range_end, |record| {
            let value_bytes = if read.needs_values { record.value_len() } else { 0 };
            is_range + (record.key().len() + value_bytes) as u64 / SCAN_BYTES_PER_KEY
        })
    }
}

/// A range operation, or the previous values that a write returns.
struct Read<'a> {
    key: &'a Bytes,
    range_end: &'a Bytes,
    needs_values: bool,
    is_of_past: bool,
    is_of_previous: bool,
}

impl<'a> Read<'a> {
    fn of_previous(key: &'a Bytes, range_end: &'a Bytes) -> Read<'a> {
        Read { key, range_end, needs_values: true, is_of_past: false, is_of_previous: true }
    }
}

/// Calls `each` for the operations in all branches of a transaction, except for the nested transactions themselves.
fn for_each_op(txn: &pb::TxnRequest, each: &mut impl FnMut(&Op)) {
    for op in txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request) {
        match op {
            Op::RequestTxn(nested) => for_each_op(nested, each),
            _ => each(op),
        }
    }
}

fn for_each_read(request: &pb::InternalRaftRequest, mut each: impl FnMut(&Read<'_>)) {
    if let Some(delete) = request.delete_range.as_ref().filter(|delete| delete.prev_kv) {
        each(&Read::of_previous(&delete.key, &delete.range_end));
    }
    let Some(txn) = &request.txn else { return };
    for_each_op(txn, &mut |op| for_read_of(op, &mut each));
}

fn for_read_of(op: &Op, each: &mut impl FnMut(&Read<'_>)) {
    match op {
        Op::RequestRange(range) => each(&Read {
            key: &range.key,
            range_end: &range.range_end,
            needs_values: !(range.keys_only || range.count_only) || range.sort_target() == SortTarget::Value,
            is_of_past: range.revision > 0,
            is_of_previous: false,
        }),
        Op::RequestPut(put) if put.prev_kv => each(&Read::of_previous(&put.key, &Bytes::new())),
        Op::RequestDeleteRange(delete) if delete.prev_kv => each(&Read::of_previous(&delete.key, &delete.range_end)),
        _ => {}
    }
}

/// Returns whether the response to a short entry needs a value on disk. A read in a branch that is not taken, such as
/// the one in each update of Kubernetes, does not count, if the compares cost at most `compared_keys_max`.
fn responds_from_disk(command: &Command<'_>, view: &StoreView, compared_keys_max: u64) -> bool {
    let Command::Request(request) = command else { return false };
    let is_on_disk = |read: &Read<'_>| {
        let mut is_found = read.is_of_past;
        view.store.mvcc.visit(&KeyRange::new(read.key, read.range_end), ReadAt::Latest, |record| {
            is_found |= record.is_on_disk();
            !is_found
        });
        is_found && read.needs_values
    };
    let mut may_need = false;
    for_each_read(request, |read| may_need = may_need || is_on_disk(read));
    let Some(txn) = &request.txn else { return may_need };
    if !may_need || apply_cost(command, view, compared_keys_max).is_none() {
        return may_need;
    }
    let Ok(path) = txn::decide(&view.store, txn, &mut 0) else { return true };
    let mut needs = false;
    for_each_chosen(txn, &mut path.into_iter(), &mut |op| for_read_of(op, &mut |read| needs |= is_on_disk(read)));
    needs
}

/// Like [`for_each_op`], for the branches on `path`.
fn for_each_chosen(txn: &pb::TxnRequest, path: &mut impl Iterator<Item = bool>, each: &mut impl FnMut(&Op)) {
    let succeeded = path.next().expect("the path has a turn for every transaction");
    for op in txn::branch(txn, succeeded).iter().flat_map(|op| &op.request) {
        match op {
            Op::RequestTxn(nested) => for_each_chosen(nested, path, each),
            _ => each(op),
        }
    }
}

/// Returns what the puts in all branches of a transaction may add to its own range operations.
fn own_growth(command: &Command<'_>) -> Growth {
    let mut own = Growth { keys: Footprint::of(command).puts, ..Growth::default() };
    if let Some(txn) = command.txn() {
        for_each_op(txn, &mut |op| {
            let Op::RequestPut(put) = op else { return };
            own.value_bytes += put.value.len() as u64;
            own.value_bytes_max = own.value_bytes_max.max(put.value.len() as u64);
        });
    }
    own
}

/// Returns the request by which the driver computes an entry's response from `view`, if its range operations and
/// previous values may cost more than `keys_max` keys, or are on disk. An entry that `is_sliced` leaves all of them to
/// the driver. It must have been prepared in slices of `slice_keys`.
pub(crate) fn long_read(
    command: &Command<'_>,
    view: &StoreView,
    keys_max: u64,
    slice_keys: u64,
    is_sliced: bool,
) -> Option<ReadRequest> {
    let Command::Request(request) = command else { return None };
    let (mut reads, mut has_range) = (0, false);
    for_each_read(request, |read| (reads, has_range) = (reads + 1, has_range || !read.range_end.is_empty()));
    let mut is_long = is_sliced && reads > 0;
    // A single value is no larger than a request, so the common compare-and-swap needs no lookup here.
    if reads > 1 || has_range {
        let (own, mut estimate) = (own_growth(command), Estimate { view, keys_left: keys_max });
        for_each_read(request, |read| is_long = is_long || estimate.read(read, own).is_none());
    }
    if !is_long && !(reads > 0 && view.has_value_files() && responds_from_disk(command, view, slice_keys.max(1))) {
        return None;
    }
    request.delete_range.clone().map(ReadRequest::DeleteRange).or_else(|| request.txn.clone().map(ReadRequest::Txn))
}

/// Returns the cost, in keys, of reading the values for the response to a write.
pub(crate) fn response_cost(response: &Response) -> u64 {
    fn of_values(kvs: &[KeyValue]) -> u64 {
        kvs.iter().map(|kv| kv.value.len() as u64).sum::<u64>() / SCAN_BYTES_PER_KEY
    }
    fn of_op(op: &pb::ResponseOp) -> u64 {
        op.response.as_ref().map_or(0, |response| match response {
            OpResponse::ResponseRange(range) => of_values(&range.kvs),
            OpResponse::ResponsePut(put) => of_values(put.prev_kv.as_slice()),
            OpResponse::ResponseDeleteRange(delete) => of_values(&delete.prev_kvs),
            OpResponse::ResponseTxn(nested) => nested.responses.iter().map(of_op).sum(),
        })
    }
    match response {
        Response::Put(put) => of_values(put.prev_kv.as_slice()),
        Response::DeleteRange(delete) => of_values(&delete.prev_kvs),
        Response::Txn(txn) => txn.responses.iter().map(of_op).sum(),
        _ => 0,
    }
}

/// Calls `each` for the lease of every put of an entry that has one, in all branches.
pub(crate) fn for_each_attached_lease(command: &Command<'_>, mut each: impl FnMut(LeaseId)) {
    let mut attach = |id| {
        if id != 0 {
            each(LeaseId(id));
        }
    };
    match command {
        Command::Put(plain) => attach(plain.put.lease),
        Command::Request(request) => request.put.iter().for_each(|put| attach(put.lease)),
        Command::Empty | Command::ConfChange(_) => {}
    }
    if let Some(txn) = command.txn() {
        for_each_op(txn, &mut |op| attach(if let Op::RequestPut(put) = op { put.lease } else { 0 }));
    }
}

/// Returns the total number of keys in `ranges`, or `None` as soon as it exceeds `keys_max`. Each range comes with a
/// function that returns how many keys one of its records counts as.
fn count_keys<C: Fn(&Record) -> u64>(
    view: &StoreView,
    mut ranges: impl Iterator<Item = (KeyRange, C)>,
    keys_max: u64,
) -> Option<u64> {
    ranges.try_fold(0, |mut keys: u64, (range, cost)| {
        view.store.mvcc.visit(&range, ReadAt::Latest, |record| {
            keys += cost(record);
            keys <= keys_max
        });
        (keys <= keys_max).then_some(keys)
    })
}
