//! Finds the values on disk that an entry reads, so that they can be fetched before it is applied.
//!
//! Only value compares and `ignore_value` make the replicated state depend on a value. A compare always gets the bytes:
//! the digest is not cryptographic, so members that compared digests could be made to diverge.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::mvcc::ReadAt;
use super::record::{Position, Record};
use super::store::Store;
use super::txn::reads_value;
use super::{Command, Put};
use crate::key_range::KeyRange;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::compare::CompareTarget;
use crate::proto::etcdserverpb::request_op::Request as Op;

/// Values that were fetched. While they are here, their records return them without reading a file.
#[derive(Default)]
pub(crate) struct Held(BTreeMap<Position, (Record, Bytes)>);

impl Held {
    pub(crate) fn insert(&mut self, record: Record, value: Vec<u8>) {
        let value = record.hold(value);
        self.0.insert(record.at(), (record, value));
    }

    pub(crate) fn has(&self, record: &Record) -> bool {
        self.0.get(&record.at()).is_some_and(|(held, _)| held.is_same(record))
    }

    pub(crate) fn clear(&mut self) {
        if !self.0.is_empty() {
            self.0.clear();
        }
    }
}

/// Collects the records on disk whose values a write may read, in any branch.
pub(crate) struct Needs<'a> {
    store: &'a Store,
    pub(crate) records: Vec<Record>,
    /// The search ends once it has visited this many more keys.
    pub(crate) keys_left: u64,
}

impl<'a> Needs<'a> {
    pub(crate) fn new(store: &'a Store, keys_max: u64) -> Needs<'a> {
        Needs { store, records: Vec::new(), keys_left: keys_max }
    }

    pub(super) fn command(&mut self, command: &Command<'_>) {
        match command {
            Command::Put(plain) => self.put(&plain.put),
            Command::Request(request) => {
                request.put.iter().for_each(|put| self.put(&Put::from(put)));
                request.txn.iter().for_each(|txn| self.txn(txn));
            }
            Command::Empty | Command::ConfChange(_) => {}
        }
    }

    pub(crate) fn put(&mut self, put: &Put<'_>) {
        if put.ignore_value {
            self.records.extend(self.store.previous_on_disk(put.key).cloned());
        }
    }

    pub(crate) fn txn(&mut self, txn: &pb::TxnRequest) {
        txn.compare.iter().for_each(|compare| self.compare(compare));
        for op in txn.success.iter().chain(&txn.failure) {
            match &op.request {
                Some(Op::RequestPut(put)) => self.put(&Put::from(put)),
                Some(Op::RequestTxn(nested)) => self.txn(nested),
                Some(Op::RequestRange(_) | Op::RequestDeleteRange(_)) | None => {}
            }
        }
    }

    pub(super) fn compare(&mut self, compare: &pb::Compare) {
        if compare.target() != CompareTarget::Value {
            return;
        }
        self.store.mvcc.visit(&KeyRange::new(&compare.key, &compare.range_end), ReadAt::Latest, |record| {
            if record.is_on_disk() && reads_value(compare, record) {
                self.records.push(record.clone());
            }
            self.keys_left = self.keys_left.saturating_sub(1);
            self.keys_left > 0
        });
    }

    /// Returns the records that `is_held` lacks, each once, or `Ok` if there are none.
    pub(crate) fn missing(mut self, is_held: &dyn Fn(&Record) -> bool) -> Result<(), Vec<Record>> {
        self.records.retain(|record| !is_held(record));
        self.records.sort_by_key(Record::at);
        self.records.dedup_by_key(|record| record.at());
        if self.records.is_empty() { Ok(()) } else { Err(self.records) }
    }
}

impl Store {
    /// Returns the current version of `key`, if its value is on disk.
    pub(crate) fn previous_on_disk(&self, key: &[u8]) -> Option<&Record> {
        if self.mvcc.history.files.is_empty() {
            return None;
        }
        self.mvcc.get(key, ReadAt::Latest).filter(|record| record.is_on_disk())
    }
}
