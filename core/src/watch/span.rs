//! Key intervals, with an ordering that lets a search tree store them.

use bytes::Bytes;

use crate::key_range::KeyRange;

/// A half-open range of keys, in byte order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Span {
    /// The first key.
    pub start: Bytes,
    /// The exclusive end.
    pub end: SpanEnd,
}

/// The end of a span. A later end compares as greater.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SpanEnd {
    /// The span ends just before this key.
    Before(Bytes),
    /// The span has no upper bound.
    Unbounded,
}

impl SpanEnd {
    /// Returns whether `key` is less than this end.
    pub fn is_behind(&self, key: &[u8]) -> bool {
        match self {
            SpanEnd::Before(end) => key < end.as_ref(),
            SpanEnd::Unbounded => true,
        }
    }
}

impl Span {
    /// Converts a key range to a span, or returns `None` if it is a single key.
    pub fn of(range: &KeyRange) -> Option<Span> {
        match range {
            KeyRange::One(_) => None,
            KeyRange::Span(start, end) => Some(Span { start: start.clone(), end: SpanEnd::Before(end.clone()) }),
            KeyRange::From(start) => Some(Span { start: start.clone(), end: SpanEnd::Unbounded }),
        }
    }
}

/// Returns the range of a create request, or `None` if it is empty. An empty key means `\0` (contract, section 1.2).
pub(super) fn watched_range(key: &Bytes, range_end: &Bytes) -> Option<KeyRange> {
    let smallest = Bytes::from_static(&[0]);
    let range = KeyRange::new(if key.is_empty() { &smallest } else { key }, range_end);
    (!range.is_empty()).then_some(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, end: &'static str) -> Option<KeyRange> {
        watched_range(&Bytes::from_static(key.as_bytes()), &Bytes::from_static(end.as_bytes()))
    }

    #[test]
    fn an_empty_key_is_the_smallest_key() {
        assert_eq!(range("", ""), range("\0", ""));
        assert!(range("", "\0").unwrap().contains(b"\0"));
        assert!(range("", "\0\0").unwrap().contains(b"\0"));
    }

    #[test]
    fn an_end_that_is_not_behind_the_key_is_an_empty_range() {
        assert_eq!(range("b", "b"), None);
        assert_eq!(range("b", "a"), None);
    }
}
