//! Executes `Range` requests (contract, section 1.1).

use std::borrow::Borrow;

use super::mvcc::{Mvcc, ReadAt};
use super::record::Record;
use super::sort::sort;
use super::txn::SCAN_BYTES_PER_KEY;
use super::value_file::{ReadError, Unreadable};
use crate::contract::Status;
use crate::key_range::KeyRange;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::proto::mvccpb;
use crate::types::Revision;

/// The cost of a read from the disk, in keys. No thread that serves connections may spend that much at once.
const DISK_READ_KEYS: usize = 1 << 20;

/// Which of its optional fields a `KeyValue` has in a response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fields {
    pub(crate) has_value: bool,
    has_lease: bool,
}

impl Fields {
    pub(crate) const ALL: Fields = Fields { has_value: true, has_lease: true };

    /// With `keys_only`, etcd 3.7 reads only its index and so omits the lease, unless it sorts by value (contract,
    /// section 0).
    fn of(request: &pb::RangeRequest) -> Fields {
        let has_value = !request.keys_only;
        Fields { has_value, has_lease: has_value || request.sort_target() == SortTarget::Value }
    }

    /// Returns the create revision, the mod revision, the version and the lease.
    pub(crate) fn numbers(self, record: &Record) -> [i64; 4] {
        let numbers = record.numbers();
        [numbers.create_revision, record.revision(), numbers.version, if self.has_lease { numbers.lease } else { 0 }]
    }

    fn present(self, record: &Record) -> Result<mvccpb::KeyValue, Box<Unreadable>> {
        match self {
            Fields { has_value: true, .. } => record.try_key_value(),
            Fields { has_lease: true, .. } => Ok(record.to_key_only()),
            Fields { .. } => Ok(mvccpb::KeyValue { lease: 0, ..record.to_key_only() }),
        }
    }
}

/// The result of a range, as records whose values have not been read.
#[derive(Clone, Debug)]
pub(crate) struct Selection<R> {
    pub(crate) records: Vec<R>,
    pub(crate) fields: Fields,
    pub(crate) more: bool,
    pub(crate) count: i64,
    /// The number of keys that were visited to find the records.
    pub(crate) scanned: usize,
}

impl<R: Borrow<Record>> Selection<R> {
    /// Makes the selection independent of the store.
    pub(crate) fn detach(&self) -> Selection<Record> {
        let records = self.records.iter().map(|record| record.borrow().clone()).collect();
        Selection { records, fields: self.fields, more: self.more, count: self.count, scanned: self.scanned }
    }

    /// Reads the values, and builds the response.
    pub(crate) fn response(&self, header: Option<pb::ResponseHeader>) -> Result<pb::RangeResponse, ReadError> {
        let mut kvs = Vec::with_capacity(self.records.len());
        for record in &self.records {
            kvs.push(self.fields.present(record.borrow())?);
        }
        Ok(pb::RangeResponse { header, kvs, more: self.more, count: self.count })
    }
}

/// Executes a plain `Range`. The response's header carries only the revision.
pub(crate) fn range(mvcc: &Mvcc, request: &pb::RangeRequest) -> Result<pb::RangeResponse, ReadError> {
    let header = Some(pb::ResponseHeader { revision: mvcc.newest_revision(), ..pb::ResponseHeader::default() });
    select(mvcc, request)?.response(header)
}

/// Finds the records that a range returns. In either order of keys, it visits none beyond the first that it omits.
pub(crate) fn select<'a>(mvcc: &'a Mvcc, request: &pb::RangeRequest) -> Result<Selection<&'a Record>, ReadError> {
    let at = read_at(mvcc, request.revision)?;
    let keys = KeyRange::new(&request.key, &request.range_end);
    let (mut records, scanned, is_complete) =
        if request.count_only { Default::default() } else { collect(mvcc, &keys, at, request)? };
    let count = if is_complete { scanned } else { mvcc.count(&keys, at) } as i64;
    let more = records.len() > limit_of(request);
    records.truncate(limit_of(request));
    Ok(Selection { records, fields: Fields::of(request), more, count, scanned })
}

/// Returns up to `keys_max` keys from the start of a range, without sorting, filtering or counting.
pub(crate) fn select_uncounted(
    mvcc: &Mvcc,
    request: &pb::RangeRequest,
    keys_max: usize,
) -> Result<Selection<Record>, Status> {
    let at = read_at(mvcc, request.revision)?;
    let (mut records, mut more) = (Vec::new(), false);
    mvcc.visit(&KeyRange::new(&request.key, &request.range_end), at, |record| {
        more = records.len() == keys_max;
        if !more {
            records.push(record.clone());
        }
        !more
    });
    Ok(Selection { scanned: records.len(), records, fields: Fields::of(request), more, count: 0 })
}

/// Returns how many keys [`select`] visits at most, or some number above `keys_max`. The values of a sort by value
/// count as further keys.
pub(crate) fn cost(mvcc: &Mvcc, request: &pb::RangeRequest, keys_max: usize) -> Result<usize, Status> {
    if request.range_end.is_empty() {
        return Ok(1);
    }
    let (keys, at) = (KeyRange::new(&request.key, &request.range_end), read_at(mvcc, request.revision)?);
    let count_cost = mvcc.count_cost(&keys, at, keys_max);
    if request.count_only || count_cost > keys_max {
        return Ok(count_cost + 1);
    }
    let is_page = stops_at_limit(request) && !has_filters(request);
    let mut cost = if is_page { limit_of(request) } else { usize::MAX };
    if cost >= keys_max {
        cost = cost.min(mvcc.count(&keys, at));
    }
    if request.sort_target() == SortTarget::Value {
        cost += value_cost(mvcc, &keys, at, keys_max);
    }
    Ok(count_cost + cost + 1)
}

/// Returns how many keys [`select`] visits at most, at the newest revision. It visits none itself.
pub(crate) fn keys_to_scan(mvcc: &Mvcc, request: &pb::RangeRequest) -> usize {
    let keys = KeyRange::new(&request.key, &request.range_end);
    let count = read_at(mvcc, 0).map_or(0, |at| mvcc.count(&keys, at));
    if request.count_only {
        0
    } else if stops_at_limit(request) && !has_filters(request) {
        count.min(limit_of(request))
    } else {
        count
    }
}

/// Returns the cost, in keys, of reading the values of `keys`, or some number above `keys_max`.
pub(crate) fn value_cost(mvcc: &Mvcc, keys: &KeyRange, at: ReadAt, keys_max: usize) -> usize {
    let mut cost = 0;
    mvcc.visit(keys, at, |record| {
        cost += 1 + record.value_len() / SCAN_BYTES_PER_KEY as usize;
        if record.is_on_disk() {
            cost += DISK_READ_KEYS;
        }
        cost <= keys_max
    });
    cost
}

/// Returns the number of keys in a range.
pub(crate) fn count(mvcc: &Mvcc, request: &pb::RangeRequest) -> Result<i64, Status> {
    let at = read_at(mvcc, request.revision)?;
    Ok(mvcc.count(&KeyRange::new(&request.key, &request.range_end), at) as i64)
}

/// Resolves the revision of a `Range` request, where 0 or less means the latest.
fn read_at(mvcc: &Mvcc, revision: Revision) -> Result<ReadAt, Status> {
    if revision > mvcc.newest_revision() {
        return Err(Status::FutureRevision);
    }
    if revision <= 0 || revision == mvcc.newest_revision() {
        return Ok(ReadAt::Latest);
    }
    if revision < mvcc.compacted() {
        return Err(Status::Compacted);
    }
    Ok(ReadAt::Revision(revision))
}

/// Returns the sorted records that pass the filters, as many as the limit needs and at least one more if there is one.
/// Also returns how many keys it has visited, and whether those are all.
fn collect<'a>(
    mvcc: &'a Mvcc,
    keys: &KeyRange,
    at: ReadAt,
    request: &pb::RangeRequest,
) -> Result<(Vec<&'a Record>, usize, bool), Box<Unreadable>> {
    let (target, descends) = (request.sort_target(), request.sort_order() == SortOrder::Descend);
    let wanted = limit_of(request).saturating_add(1);
    let (stops, filters) = (stops_at_limit(request), has_filters(request));
    // A sort drops all but the best records whenever it has this many. The slack amortizes the sorts of a small limit.
    let kept_max = wanted.saturating_mul(2).max(32);
    let (mut records, mut visited, mut has_stopped) = (Vec::new(), 0, false);
    let mut sorted = Ok(());
    let each = |record: &'a Record| {
        visited += 1;
        if !filters || passes(record, request) {
            records.push(record);
        }
        if records.len() == kept_max {
            sorted = sort(&mut records, target, descends);
            records.truncate(wanted);
        }
        has_stopped = stops && records.len() == wanted;
        !has_stopped && sorted.is_ok()
    };
    if descends && target == SortTarget::Key {
        mvcc.visit_reverse(keys, at, each);
    } else {
        mvcc.visit(keys, at, each);
    }
    sorted?;
    sort(&mut records, target, descends)?;
    Ok((records, visited, !has_stopped))
}

/// Returns whether the scan may stop at the limit. A sort by anything but the key must see all keys, except that etcd
/// applies the limit before the sort if there is neither a sort order nor a filter.
fn stops_at_limit(request: &pb::RangeRequest) -> bool {
    request.sort_target() == SortTarget::Key || is_key_order(request) && !has_filters(request)
}

fn limit_of(request: &pb::RangeRequest) -> usize {
    if request.limit <= 0 { usize::MAX } else { usize::try_from(request.limit).unwrap_or(usize::MAX) }
}

fn is_key_order(request: &pb::RangeRequest) -> bool {
    match request.sort_order() {
        SortOrder::None => true,
        SortOrder::Ascend => request.sort_target() == SortTarget::Key,
        SortOrder::Descend => false,
    }
}

fn has_filters(request: &pb::RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

fn passes(record: &Record, request: &pb::RangeRequest) -> bool {
    let within =
        |value: Revision, min: Revision, max: Revision| (min == 0 || value >= min) && (max == 0 || value <= max);
    within(record.at().revision, request.min_mod_revision, request.max_mod_revision)
        && within(record.create_revision(), request.min_create_revision, request.max_create_revision)
}
