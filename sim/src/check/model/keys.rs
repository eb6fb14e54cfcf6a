//! The key range that the `key` and `range_end` of a request select (contract, section 1.1 `range_end`).

use std::ops::Bound;

use bytes::Bytes;

/// A key, or a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    start: Bytes,
    end: End,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum End {
    /// Only the start itself.
    Point,
    /// Every key from the start on.
    Open,
    /// The keys before this one; none if it is not after the start.
    Before(Bytes),
}

impl KeyRange {
    /// Creates the range that a request's `key` and `range_end` select.
    pub fn new(key: &Bytes, range_end: &Bytes) -> KeyRange {
        let end = match range_end.as_ref() {
            [] => End::Point,
            [0] => End::Open,
            _ => End::Before(range_end.clone()),
        };
        KeyRange { start: key.clone(), end }
    }

    /// Returns the key if the request selects a single key.
    pub fn point(&self) -> Option<&Bytes> {
        (self.end == End::Point).then_some(&self.start)
    }

    /// Returns whether the range can contain no key.
    pub fn is_empty(&self) -> bool {
        matches!(&self.end, End::Before(end) if *end <= self.start)
    }

    /// Returns whether the range contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            End::Point => key == self.start,
            End::Open => key >= self.start.as_ref(),
            End::Before(end) => key >= self.start.as_ref() && key < end.as_ref(),
        }
    }

    /// Returns the range as bounds for `BTreeMap::range`. An empty range gives bounds that do not make it panic.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let start = Bound::Included(&self.start[..]);
        match &self.end {
            End::Point => (start, Bound::Included(&self.start[..])),
            End::Open => (start, Bound::Unbounded),
            End::Before(_) if self.is_empty() => (start, Bound::Excluded(&self.start[..])),
            End::Before(end) => (start, Bound::Excluded(&end[..])),
        }
    }
}
