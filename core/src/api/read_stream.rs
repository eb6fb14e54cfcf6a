//! Splits a range read into a stream of chunks (contract, section 1.1 RangeStream). Pure; can run on any thread.

use bytes::Bytes;

use super::encoder::Encoder;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::state_machine::range::{Selection, cost, count, select, select_uncounted};
use crate::state_machine::{ReadError, Record, StoreView};

/// The number of keys in the first chunk.
const FIRST_CHUNK_KEYS: usize = 10;

/// Returns etcd's error message if `RangeStream` does not support the options of an otherwise valid range request.
///
/// As in etcd, a sort target without a sort order is accepted.
pub fn unsupported(request: &pb::RangeRequest) -> Option<&'static str> {
    let in_key_order = request.sort_order() == SortOrder::None
        || request.sort_order() == SortOrder::Ascend && request.sort_target() == SortTarget::Key;
    let bounds =
        [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision];
    if !in_key_order {
        return Some("RangeStream does not support custom sort orders");
    }
    (bounds != [0; 4]).then_some("RangeStream does not support revision filters")
}

/// Returns whether the whole range must be sorted before the first chunk, and so be held in memory until the last.
pub fn is_sorted(request: &pb::RangeRequest) -> bool {
    request.sort_order() == SortOrder::None && request.sort_target() != SortTarget::Key && !request.count_only
}

/// Produces the chunks of a range from one view. Only the last chunk has the header, the key count and the `more` flag.
#[derive(Debug)]
pub struct RangeChunks {
    view: StoreView,
    /// The part of the range that is not sent yet. Its limit applies to all chunks together.
    request: pb::RangeRequest,
    header: pb::ResponseHeader,
    /// How many keys the next chunk may have.
    chunk_keys: usize,
    /// The target size of a chunk, in bytes.
    chunk_bytes: usize,
    /// The number of keys returned so far.
    returned_keys: i64,
    /// The unsent records of a range that had to be sorted as a whole, in reverse order. etcd instead sorts each chunk
    /// and resumes after its last key, which can skip or repeat keys.
    sorted: Option<Selection<Record>>,
    is_over: bool,
}

impl RangeChunks {
    /// Starts streaming `request` from `view`. The request must have passed [`super::validate::validate`] and
    /// [`unsupported`]. The chunk size adapts towards `chunk_bytes`.
    pub fn new(
        view: StoreView,
        request: pb::RangeRequest,
        header: pb::ResponseHeader,
        chunk_bytes: usize,
    ) -> RangeChunks {
        let chunk_keys = FIRST_CHUNK_KEYS;
        RangeChunks { view, request, header, chunk_keys, chunk_bytes, returned_keys: 0, sorted: None, is_over: false }
    }

    /// Returns the next chunk as the encoder of a `RangeStreamResponse`, or `None` after the last chunk or an error. It
    /// reads no values, except to sort by them.
    ///
    /// # Errors
    /// Fails if the revision is compacted or does not exist yet, or if such a value cannot be read.
    pub fn next_encoder(&mut self) -> Option<Result<Encoder, ReadError>> {
        Some(self.select()?.map(|chunk| {
            let encoder = Encoder::range(self.header(), chunk);
            self.fit(encoder.remaining_bytes());
            encoder.nested(1)
        }))
    }

    /// Returns whether the next chunk has to sort the whole range, or may have to visit more than `keys_max` keys to
    /// count it at an older revision.
    pub fn scans_next(&self, keys_max: usize) -> bool {
        // Only the chunk that reaches the limit counts the rest of the range.
        let is_last = usize::try_from(self.request.limit.saturating_sub(self.returned_keys))
            .is_ok_and(|left| (1..=self.chunk_keys).contains(&left));
        let counts = self.request.count_only || is_last;
        let is_long = || {
            let counting = pb::RangeRequest { count_only: true, ..self.request.clone() };
            cost(&self.view.store.mvcc, &counting, keys_max).is_ok_and(|keys| keys > keys_max)
        };
        !self.is_over && self.sorted.is_none() && (is_sorted(&self.request) || counts && is_long())
    }

    fn header(&self) -> Option<pb::ResponseHeader> {
        self.is_over.then(|| pb::ResponseHeader { revision: self.view.revision(), ..self.header })
    }

    fn select(&mut self) -> Option<Result<Selection<Record>, ReadError>> {
        if self.is_over {
            return None;
        }
        let is_whole = self.request.count_only || is_sorted(&self.request);
        let chunk = if is_whole { self.some_sorted() } else { self.some_keys() };
        self.is_over |= chunk.is_err();
        Some(chunk)
    }

    fn some_sorted(&mut self) -> Result<Selection<Record>, ReadError> {
        let rest = match &mut self.sorted {
            Some(rest) => rest,
            none => {
                let mut all = select(&self.view.store.mvcc, &self.request)?;
                all.records.reverse();
                none.insert(all.detach())
            }
        };
        let left = rest.records.len().saturating_sub(self.chunk_keys);
        let records = Vec::from_iter(rest.records.drain(left..).rev());
        self.is_over = left == 0;
        let (more, count) = if self.is_over { (rest.more, rest.count) } else { (false, 0) };
        Ok(Selection { scanned: records.len(), records, fields: rest.fields, more, count })
    }

    fn some_keys(&mut self) -> Result<Selection<Record>, ReadError> {
        let mvcc = &self.view.store.mvcc;
        let left = if self.request.limit > 0 { self.request.limit - self.returned_keys } else { i64::MAX };
        let keys_max = self.chunk_keys.min(usize::try_from(left).unwrap_or(usize::MAX));
        let mut chunk = select_uncounted(mvcc, &self.request, keys_max)?;
        let more = std::mem::take(&mut chunk.more);
        self.returned_keys += chunk.records.len() as i64;
        self.is_over = !more || self.returned_keys == self.request.limit;
        if more && let Some(last) = chunk.records.last() {
            self.request.key = after(last.key());
        }
        if self.is_over {
            chunk.more = more;
            chunk.count = self.returned_keys + if more { count(mvcc, &self.request)? } else { 0 };
        }
        Ok(chunk)
    }

    /// Doubles or halves the number of keys per chunk if the last one, of `len` bytes, was far from the target size.
    fn fit(&mut self, len: usize) {
        self.chunk_keys = match len {
            len if len < self.chunk_bytes / 2 => self.chunk_keys.saturating_mul(2),
            len if len > self.chunk_bytes.saturating_mul(2) => (self.chunk_keys / 2).max(1),
            _ => self.chunk_keys,
        };
    }
}

/// The first key after `key`.
fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[cfg(test)]
#[path = "read_stream_tests.rs"]
mod tests;
