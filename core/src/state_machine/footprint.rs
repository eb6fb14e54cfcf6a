//! Estimates what an entry will cost when it is applied, where that depends on the state and not on the entry's size.

use super::mvcc::ReadAt;
use super::txn::{SCAN_BYTES_PER_KEY, scan_cost};
use super::{Command, Record, StoreView};
use crate::key_range::KeyRange;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::range_request::SortTarget;
use crate::proto::etcdserverpb::request_op::Request as Op;

/// The parts of a write whose cost depends on the state. Both branches of a transaction are included.
#[derive(Debug, Default)]
pub(crate) struct Footprint<'a> {
    /// The number of puts. A long key counts as several, as it does in a scan.
    pub(crate) puts: u64,
    /// The keys of the puts with `ignore_value`, each of which stores another copy of the key's current value.
    pub(crate) kept: Vec<&'a [u8]>,
    /// The compares with a `range_end`, each of which may scan its whole range on every member.
    pub(crate) scans: Vec<&'a pb::Compare>,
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
        self.scans.extend(txn.compare.iter().filter(|compare| !compare.range_end.is_empty()));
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

    /// Checks that the compares scan at most `keys_max` keys in total, even if `new_keys` are created in each of their
    /// ranges first. One scan of the whole store is always allowed.
    ///
    /// Returns `None` if they may scan more, and otherwise the number of keys that this check had to visit.
    pub(crate) fn check_scans(&self, view: &StoreView, keys_max: u64, new_keys: u64) -> Option<u64> {
        let scans = self.scans.len() as u64;
        let keys = view.store.mvcc.live_keys() + new_keys;
        let keys_max = keys_max.max(keys);
        let for_bytes = view.logical_bytes().1.unsigned_abs() / SCAN_BYTES_PER_KEY;
        if scans <= 1 || scans * (keys + for_bytes) <= keys_max {
            return Some(0);
        }
        let keys_max = keys_max.checked_sub(scans * new_keys)?;
        let ranges = self.scans.iter().map(|&compare| {
            (KeyRange::new(&compare.key, &compare.range_end), move |record: &Record| scan_cost(compare, record))
        });
        count_keys(view, ranges, keys_max)
    }
}

/// Returns whether the range operations of a transaction, in all branches, may scan more than `keys_max` keys.
pub(crate) fn reads_many_keys(txn: &pb::TxnRequest, view: &StoreView, keys_max: u64) -> bool {
    let mut ranges = Vec::new();
    collect_ranges(txn, &mut ranges);
    if ranges.is_empty() {
        return false;
    }
    // A range also sees the transaction's own puts, and at an old revision it walks over deleted keys.
    let own_keys = ranges.len() as u64 * Footprint::default().with_txn(txn).puts;
    let keys = ranges
        .iter()
        .map(|&range| (KeyRange::new(&range.key, &range.range_end), move |record: &Record| read_cost(range, record)));
    ranges.iter().any(|range| range.revision > 0)
        || keys_max.checked_sub(own_keys).and_then(|keys_max| count_keys(view, keys, keys_max)).is_none()
}

/// Returns how many keys it counts as when a range operation visits `record`. The index compares keys as it scans them,
/// and only a sort reads the values.
fn read_cost(range: &pb::RangeRequest, record: &Record) -> u64 {
    let value_bytes = if range.sort_target() == SortTarget::Value { record.value_len() } else { 0 };
    1 + (record.key().len() + value_bytes) as u64 / SCAN_BYTES_PER_KEY
}

fn collect_ranges<'a>(txn: &'a pb::TxnRequest, ranges: &mut Vec<&'a pb::RangeRequest>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Op::RequestRange(range)) if !range.range_end.is_empty() => ranges.push(range),
            Some(Op::RequestTxn(nested)) => collect_ranges(nested, ranges),
            _ => {}
        }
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
