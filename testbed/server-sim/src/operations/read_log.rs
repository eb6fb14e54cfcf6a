//! Which keys a program has read, so that a watch can be related to the reads before it.

use std::collections::BTreeMap;

use bytes::Bytes;
use detcd_core::KeyRange;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;

use super::{conditions, operations, overlaps};

/// What is known about the latest read of each key and range.
#[derive(Default)]
pub(crate) struct ReadLog<T> {
    keys: BTreeMap<Bytes, T>,
    /// By their key and their range end.
    ranges: BTreeMap<(Bytes, Bytes), T>,
}

impl<T: Copy> ReadLog<T> {
    /// Records the ranges and the comparisons of a request.
    pub fn record(&mut self, request: &Request, value: T) {
        for operation in operations(request) {
            if let Op::RequestRange(range) = operation {
                self.insert(range.key, range.range_end, value);
            }
        }
        for compare in conditions(request) {
            self.insert(compare.key.clone(), compare.range_end.clone(), value);
        }
    }

    fn insert(&mut self, key: Bytes, range_end: Bytes, value: T) {
        if range_end.is_empty() {
            self.keys.insert(key, value);
        } else {
            self.ranges.insert((key, range_end), value);
        }
    }

    /// Returns the reads that have a key in common with `keys`.
    pub fn overlapping<'a>(&'a self, keys: &'a KeyRange) -> impl Iterator<Item = (KeyRange, T)> + 'a {
        let single = self.keys.range(keys.start().clone()..).take_while(|(key, _)| keys.contains(key));
        let single = single.map(|(key, value)| (KeyRange::One(key.clone()), *value));
        let ranges = self.ranges.iter().map(|((key, end), value)| (KeyRange::new(key, end), *value));
        ranges.filter(|(range, _)| overlaps(range, keys)).chain(single)
    }
}
