//! The key range that a request's `key` and `range_end` denote (contract, section 1.1).

use std::ops::Bound;

use bytes::Bytes;

/// The set of keys that a request's `key` and `range_end` denote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRange {
    /// A single key, when `range_end` is empty.
    One(Bytes),
    /// The half-open interval from the first key to the second. It is empty unless the second is greater.
    Span(Bytes, Bytes),
    /// All keys from this one on, when `range_end` is `\0`.
    From(Bytes),
}

impl KeyRange {
    /// Interprets `key` and `range_end` as etcd does.
    pub fn new(key: &Bytes, range_end: &Bytes) -> KeyRange {
        match range_end.as_ref() {
            [] => KeyRange::One(key.clone()),
            [0] => KeyRange::From(key.clone()),
            _ => KeyRange::Span(key.clone(), range_end.clone()),
        }
    }

    /// Returns whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            KeyRange::One(one) => one == key,
            KeyRange::Span(start, end) => start <= key && *end > key,
            KeyRange::From(start) => start <= key,
        }
    }

    /// Returns whether the range cannot contain any key.
    pub fn is_empty(&self) -> bool {
        matches!(self, KeyRange::Span(start, end) if end <= start)
    }

    /// Returns the inclusive start of the range.
    pub fn start(&self) -> &Bytes {
        match self {
            KeyRange::One(start) | KeyRange::Span(start, _) | KeyRange::From(start) => start,
        }
    }

    /// Returns the range as bounds for an ordered map. Panics if the range is empty, because maps reject reversed
    /// bounds.
    pub fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        assert!(!self.is_empty(), "bounds of an empty range");
        match self {
            KeyRange::One(one) => (Bound::Included(one), Bound::Included(one)),
            KeyRange::Span(start, end) => (Bound::Included(start), Bound::Excluded(end)),
            KeyRange::From(start) => (Bound::Included(start), Bound::Unbounded),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(&Bytes::from_static(key.as_bytes()), &Bytes::from_static(end.as_bytes()))
    }

    /// Contract, section 1.1, row "range_end".
    #[test]
    fn range_end_means_what_the_contract_says() {
        assert_eq!(range("a", ""), KeyRange::One(Bytes::from_static(b"a")));
        assert!(range("a", "\0").contains(b"zzz"));
        assert!(!range("b", "\0").contains(b"a"));
        assert!(range("\0", "\0").contains(b"\0"));
        assert!(range("a", "c").contains(b"b"));
        assert!(!range("a", "c").contains(b"c"));
        assert!(range("c", "a").is_empty());
        assert!(range("a", "a").is_empty());
    }
}
