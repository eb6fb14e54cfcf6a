//! Keeps the values that watch streams have last read from disk, because other streams soon need the same ones.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

/// The size of the values that are kept.
const KEPT_BYTES_MAX: usize = 4 << 20;

/// While a value is here, its record returns it without a read.
#[derive(Default)]
pub(crate) struct RecentValues {
    /// Oldest first.
    values: VecDeque<Bytes>,
    /// Their addresses, whose order is never used.
    addresses: BTreeSet<usize>,
    bytes: usize,
}

impl RecentValues {
    /// Adds the values that are not here yet, and drops the oldest ones.
    pub(crate) fn keep(&mut self, values: impl IntoIterator<Item = Bytes>) {
        for value in values {
            if self.addresses.insert(value.as_ptr().addr()) {
                self.bytes += value.len();
                self.values.push_back(value);
            }
        }
        while let Some(oldest) = self.values.pop_front_if(|_| self.bytes > KEPT_BYTES_MAX) {
            self.bytes -= oldest.len();
            self.addresses.remove(&oldest.as_ptr().addr());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_many_streams_share_counts_once() {
        let [first, shared, last] = [1, 2, 3].map(|byte| Bytes::from(vec![byte; KEPT_BYTES_MAX / 2]));
        let mut recent = RecentValues::default();
        recent.keep([first.clone(), shared.clone(), shared.clone()]);
        assert_eq!(recent.values, [first, shared.clone()]);
        recent.keep([last.clone()]);
        assert_eq!(recent.values, [shared, last]);
    }
}
