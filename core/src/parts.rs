//! Encodes responses without copying their long values, so that any number of readers hold a value once.

use std::mem::take;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::response_op::Response as OpResponse;
use crate::proto::mvccpb::{Event, KeyValue};
use crate::proto::v3electionpb::LeaderResponse;

/// Readers share a value of at least this size. A shorter one is decompressed and copied for each.
pub const SHARED_BYTES_MIN: usize = 32 << 10;

/// The field number of `KeyValue::value`. Only the lease follows it.
const VALUE_TAG: u32 = 5;

/// Encoded fields, as a list of parts. A long value is a part of its own, which refers to the store's bytes. Every
/// other part ends between two fields, or after the tag and length of a nested message or a long value.
#[derive(Debug)]
pub struct Parts {
    closed: Vec<Bytes>,
    closed_bytes: usize,
    /// The part that fields are appended to.
    pub(crate) open: Vec<u8>,
    shared_bytes_min: usize,
}

impl Parts {
    /// Encodes a whole message.
    pub fn of(message: impl InParts) -> Vec<Bytes> {
        let mut parts = Parts::of_piece(usize::MAX);
        message.write(&mut parts);
        parts.finish()
    }

    /// Starts a piece of about `bytes_max` bytes. A value that would fill it counts as long.
    pub(crate) fn of_piece(bytes_max: usize) -> Parts {
        let shared_bytes_min = bytes_max.clamp(1, SHARED_BYTES_MIN);
        Parts { closed: Vec::new(), closed_bytes: 0, open: Vec::new(), shared_bytes_min }
    }

    /// Returns the total length so far.
    pub(crate) fn len(&self) -> usize {
        self.closed_bytes + self.open.len()
    }

    /// Returns whether a value of `len` bytes gets a part of its own.
    pub(crate) fn is_long(&self, len: usize) -> bool {
        len >= self.shared_bytes_min
    }

    /// Appends the fields of `message`, by copying them.
    pub(crate) fn fields(&mut self, message: &impl Message) {
        message.encode_raw(&mut self.open);
    }

    /// Appends each of `messages` as the field `tag`.
    pub(crate) fn nested<M: InParts>(&mut self, tag: u32, messages: impl IntoIterator<Item = M>) {
        for message in messages {
            write_prefix(tag, message.encoded_len(), &mut self.open);
            message.write(self);
        }
    }

    fn value(&mut self, value: Bytes) {
        if !value.is_empty() {
            write_prefix(VALUE_TAG, value.len(), &mut self.open);
        }
        if !self.is_long(value.len()) {
            return self.open.extend_from_slice(&value);
        }
        self.closed_bytes = self.len() + value.len();
        // A copy has no spare capacity, which nobody would be charged for.
        self.closed.extend([Bytes::copy_from_slice(&self.open), value]);
        self.open.clear();
    }

    /// Returns the parts, none of which is empty.
    pub(crate) fn finish(mut self) -> Vec<Bytes> {
        if !self.open.is_empty() {
            self.open.shrink_to(2 * self.open.len());
            self.closed.push(self.open.into());
        }
        self.closed
    }
}

/// Writes the tag and the length of a field that has `len` bytes of contents.
pub(crate) fn write_prefix(tag: u32, len: usize, out: &mut Vec<u8>) {
    encode_key(tag, WireType::LengthDelimited, out);
    encode_varint(len as u64, out);
}

/// A message that may contain values.
pub trait InParts: Message {
    /// Appends the bytes that prost would produce.
    fn write(self, out: &mut Parts);
}

impl InParts for KeyValue {
    fn write(mut self, out: &mut Parts) {
        let value = take(&mut self.value);
        let rest = KeyValue { lease: take(&mut self.lease), ..Default::default() };
        out.fields(&self);
        out.value(value);
        out.fields(&rest);
    }
}

impl InParts for Event {
    fn write(self, out: &mut Parts) {
        let Event { r#type, kv, prev_kv } = self;
        out.fields(&Event { r#type, ..Default::default() });
        out.nested(2, kv);
        out.nested(3, prev_kv);
    }
}

impl InParts for pb::RangeResponse {
    fn write(mut self, out: &mut Parts) {
        out.fields(&pb::RangeResponse { header: self.header.take(), ..Default::default() });
        out.nested(2, take(&mut self.kvs));
        out.fields(&self);
    }
}

impl InParts for pb::PutResponse {
    fn write(mut self, out: &mut Parts) {
        let previous = self.prev_kv.take();
        out.fields(&self);
        out.nested(2, previous);
    }
}

impl InParts for pb::DeleteRangeResponse {
    fn write(mut self, out: &mut Parts) {
        let previous = take(&mut self.prev_kvs);
        out.fields(&self);
        out.nested(3, previous);
    }
}

impl InParts for pb::TxnResponse {
    fn write(mut self, out: &mut Parts) {
        let responses = take(&mut self.responses);
        out.fields(&self);
        out.nested(3, responses);
    }
}

impl InParts for pb::ResponseOp {
    fn write(self, out: &mut Parts) {
        match self.response {
            Some(OpResponse::ResponseRange(range)) => out.nested(1, [range]),
            Some(OpResponse::ResponsePut(put)) => out.nested(2, [put]),
            Some(OpResponse::ResponseDeleteRange(delete)) => out.nested(3, [delete]),
            Some(OpResponse::ResponseTxn(txn)) => out.nested(4, [txn]),
            None => {}
        }
    }
}

impl InParts for LeaderResponse {
    fn write(mut self, out: &mut Parts) {
        let leader = self.kv.take();
        out.fields(&self);
        out.nested(2, leader);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that the parts are the message's encoding, and returns the number of bytes that were copied.
    fn copied_bytes(message: impl InParts, value: &Bytes) -> usize {
        let expected = message.encode_to_vec();
        let parts = Parts::of(message);
        assert!(parts.concat() == expected && parts.iter().all(|part| !part.is_empty()));
        parts.iter().filter(|part| part.as_ptr() != value.as_ptr()).map(Bytes::len).sum()
    }

    #[test]
    fn every_response_refers_to_its_long_values() {
        let value = Bytes::from(vec![7; SHARED_BYTES_MIN]);
        let header = Some(pb::ResponseHeader { revision: 2, ..Default::default() });
        let long = KeyValue { key: "k".into(), value: value.clone(), version: 1, lease: -1, ..Default::default() };
        let short = KeyValue { value: "v".into(), ..long.clone() };
        let kvs = vec![long.clone(), short, KeyValue::default(), KeyValue { lease: 0, ..long.clone() }];
        let txn = |responses: Vec<OpResponse>| {
            let responses = responses.into_iter().map(|it| pb::ResponseOp { response: Some(it) }).collect();
            pb::TxnResponse { header, succeeded: true, responses }
        };
        let txn = txn(vec![
            OpResponse::ResponseRange(pb::RangeResponse { header, kvs: kvs.clone(), more: true, count: 7 }),
            OpResponse::ResponsePut(pb::PutResponse { header, prev_kv: Some(long.clone()) }),
            OpResponse::ResponseTxn(txn(vec![OpResponse::ResponsePut(Default::default())])),
            OpResponse::ResponseDeleteRange(pb::DeleteRangeResponse { header, deleted: 2, prev_kvs: kvs }),
        ]);
        assert!(copied_bytes(txn, &value) < 300);
        assert!(copied_bytes(Event { r#type: 1, kv: Some(long.clone()), prev_kv: Some(long.clone()) }, &value) < 100);
        assert!(copied_bytes(LeaderResponse { header, kv: Some(long) }, &value) < 100);
    }
}
