//! Encodes a response piece by piece. It holds records and not their values, so a value is read, and decompressed,
//! only for the piece that contains it.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{encoded_len_varint, int64, key_len};

use crate::parts::{Parts, write_prefix};
use crate::proto::etcdserverpb as pb;
use crate::proto::mvccpb;
use crate::state_machine::range::{Fields, Selection};
use crate::state_machine::{ReadError, Record, Unreadable};

/// A protobuf message whose exact length is known before it is encoded. The bytes are those that prost would produce.
#[derive(Clone, Debug, Default)]
pub struct Encoder {
    segments: VecDeque<Segment>,
    remaining_bytes: usize,
    indivisible_bytes: usize,
    reads_disk: bool,
    is_of_write: bool,
}

#[derive(Clone, Debug)]
enum Segment {
    /// Fields that are already encoded, or the tag and length of a nested message.
    Encoded(Vec<u8>),
    KeyValues(KeyValues),
}

/// The rest of a repeated `KeyValue` field.
#[derive(Clone, Debug)]
struct KeyValues {
    tag: u32,
    fields: Fields,
    records: std::vec::IntoIter<Record>,
}

impl Encoder {
    /// Starts a message with the fields of `message`.
    pub(super) fn of(message: &impl Message) -> Encoder {
        Encoder::encoded(message.encode_to_vec())
    }

    fn encoded(bytes: Vec<u8>) -> Encoder {
        let len = bytes.len();
        let segments = [Segment::Encoded(bytes)].into();
        Encoder { segments, remaining_bytes: len, indivisible_bytes: len, reads_disk: false, is_of_write: false }
    }

    /// Says whether this is the response to a write that has been applied.
    pub(super) fn of_write(self, is_of_write: bool) -> Encoder {
        Encoder { is_of_write, ..self }
    }

    /// Creates the field `tag` with a `KeyValue` for each record.
    pub(super) fn key_values(tag: u32, records: Vec<Record>, fields: Fields) -> Encoder {
        let mut encoder = Encoder::default();
        for record in &records {
            let len = field_len(tag, KeyValue::new(record, fields).len);
            encoder.remaining_bytes += len;
            encoder.reads_disk |= fields.has_value && record.is_on_disk();
            encoder.indivisible_bytes = encoder.indivisible_bytes.max(len);
        }
        encoder.segments.push_back(Segment::KeyValues(KeyValues { tag, fields, records: records.into_iter() }));
        encoder
    }

    /// Creates a `RangeResponse`.
    pub(super) fn range(header: Option<pb::ResponseHeader>, selection: Selection<Record>) -> Encoder {
        let Selection { records, fields, more, count, .. } = selection;
        Encoder::of(&pb::RangeResponse { header, ..Default::default() })
            .then(Encoder::key_values(2, records, fields))
            .then(Encoder::of(&pb::RangeResponse { more, count, ..Default::default() }))
    }

    /// Appends the fields of `next`.
    pub(super) fn then(mut self, mut next: Encoder) -> Encoder {
        self.segments.append(&mut next.segments);
        self.remaining_bytes += next.remaining_bytes;
        self.reads_disk |= next.reads_disk;
        self.indivisible_bytes = self.indivisible_bytes.max(next.indivisible_bytes);
        self
    }

    /// Makes the message the field `tag` of an enclosing one.
    pub(super) fn nested(self, tag: u32) -> Encoder {
        let mut prefix = Vec::new();
        write_prefix(tag, self.remaining_bytes, &mut prefix);
        Encoder::encoded(prefix).then(self)
    }

    /// Returns the number of bytes that are still to be encoded.
    pub fn remaining_bytes(&self) -> usize {
        self.remaining_bytes
    }

    /// Returns whether encoding may block on the disk, and fail. Only [`Encoder::try_next_parts`] is safe then.
    pub fn reads_disk(&self) -> bool {
        self.reads_disk
    }

    /// Returns the length of the longest part that is never split between pieces.
    pub fn indivisible_bytes(&self) -> usize {
        self.indivisible_bytes
    }

    /// Returns the memory that a new encoder takes, without the records, which it shares with the store.
    pub fn held_bytes(&self) -> usize {
        let bytes = |segment: &Segment| match segment {
            Segment::Encoded(bytes) => bytes.capacity(),
            Segment::KeyValues(list) => size_of_val(list.records.as_slice()),
        };
        self.segments.capacity() * size_of::<Segment>() + self.segments.iter().map(bytes).sum::<usize>()
    }

    /// Appends all remaining bytes to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        for segment in &self.segments {
            match segment {
                Segment::Encoded(bytes) => out.extend_from_slice(bytes),
                Segment::KeyValues(KeyValues { tag, fields, records }) => {
                    for record in records.as_slice() {
                        KeyValue::new(record, *fields).write(*tag, out).expect("the value is readable");
                    }
                }
            }
        }
    }

    /// Encodes the next piece, which is empty only at the end. It has at most `bytes_max` bytes, or
    /// [`Encoder::indivisible_bytes`] if that is more. A piece may end inside a nested message, but in no other field.
    pub fn next_piece(&mut self, bytes_max: usize) -> Vec<u8> {
        self.next_parts(bytes_max).concat()
    }

    /// Like [`Encoder::next_piece`], as [`Parts`] that share the long values.
    pub fn next_parts(&mut self, bytes_max: usize) -> Vec<Bytes> {
        self.try_next_parts(bytes_max).expect("the values are readable")
    }

    /// Like [`Encoder::next_parts`], for an encoder that [reads the disk](Encoder::reads_disk).
    ///
    /// # Errors
    /// Fails if a value cannot be read. The encoder must not be used after that.
    pub fn try_next_parts(&mut self, bytes_max: usize) -> Result<Vec<Bytes>, ReadError> {
        self.encode(bytes_max).map_err(|unreadable| self.error(unreadable))
    }

    /// Reads about `bytes_max` of the values on disk, after the first `skipped` records, and discards them. Returns how
    /// many records to skip next, or `None` at the end.
    ///
    /// # Errors
    /// Fails if a value cannot be read.
    pub fn verify_values(&self, skipped: usize, bytes_max: usize) -> Result<Option<usize>, ReadError> {
        let records = self.segments.iter().flat_map(|segment| match segment {
            Segment::KeyValues(list) if list.fields.has_value => list.records.as_slice(),
            _ => &[],
        });
        let mut bytes = 0;
        for (position, record) in records.enumerate().skip(skipped).filter(|(_, record)| record.is_on_disk()) {
            bytes += record.try_value().map_err(|unreadable| self.error(unreadable))?.len();
            if bytes >= bytes_max {
                return Ok(Some(position + 1));
            }
        }
        Ok(None)
    }

    fn error(&self, unreadable: Box<Unreadable>) -> ReadError {
        let error = ReadError::from(unreadable);
        if self.is_of_write { error.after_write() } else { error }
    }

    fn encode(&mut self, bytes_max: usize) -> Result<Vec<Bytes>, Box<Unreadable>> {
        let mut piece = Parts::of_piece(bytes_max);
        piece.open.reserve_exact(bytes_max.min(self.remaining_bytes));
        let fits = |piece: &Parts, len: usize| piece.len() == 0 || piece.len() + len <= bytes_max;
        'full: while let Some(segment) = self.segments.front_mut() {
            match segment {
                Segment::Encoded(bytes) if fits(&piece, bytes.len()) => piece.open.extend_from_slice(bytes),
                Segment::Encoded(_) => break,
                Segment::KeyValues(KeyValues { tag, fields, records }) => {
                    while let Some(record) = records.as_slice().first() {
                        let key_value = KeyValue::new(record, *fields);
                        if !fits(&piece, field_len(*tag, key_value.len)) {
                            break 'full;
                        }
                        if piece.is_long(key_value.value_len) {
                            piece.nested(*tag, [key_value.to_message()?]);
                        } else {
                            key_value.write(*tag, &mut piece.open)?;
                        }
                        records.next();
                    }
                }
            }
            self.segments.pop_front();
        }
        self.remaining_bytes -= piece.len();
        Ok(piece.finish())
    }
}

/// A record as an `mvccpb.KeyValue`.
struct KeyValue<'a> {
    record: &'a Record,
    /// The fields with the tags [`NUMBER_TAGS`].
    numbers: [i64; 4],
    value_len: usize,
    len: usize,
}

const KEY_TAG: u32 = 1;
const VALUE_TAG: u32 = 5;
const LEASE_TAG: u32 = 6;
const NUMBER_TAGS: [u32; 4] = [2, 3, 4, LEASE_TAG];

impl KeyValue<'_> {
    fn new(record: &Record, fields: Fields) -> KeyValue<'_> {
        let numbers = fields.numbers(record);
        let value_len = if fields.has_value { record.value_len() } else { 0 };
        let of_bytes = |tag, len| if len == 0 { 0 } else { field_len(tag, len) };
        let of_number = |(tag, number)| if number == 0 { 0 } else { int64::encoded_len(tag, &number) };
        let of_numbers: usize = NUMBER_TAGS.into_iter().zip(numbers).map(of_number).sum();
        let len = of_bytes(KEY_TAG, record.key().len()) + of_bytes(VALUE_TAG, value_len) + of_numbers;
        KeyValue { record, numbers, value_len, len }
    }

    fn to_message(&self) -> Result<mvccpb::KeyValue, Box<Unreadable>> {
        let [create_revision, mod_revision, version, lease] = self.numbers;
        Ok(mvccpb::KeyValue { create_revision, mod_revision, version, lease, ..self.record.try_key_value()? })
    }

    fn write(&self, tag: u32, out: &mut Vec<u8>) -> Result<(), Box<Unreadable>> {
        write_prefix(tag, self.len, out);
        write_bytes(KEY_TAG, self.record.key(), out);
        for (tag, number) in NUMBER_TAGS.into_iter().zip(self.numbers) {
            if tag == LEASE_TAG && self.value_len > 0 {
                write_bytes(VALUE_TAG, &self.record.try_value()?, out);
            }
            if number != 0 {
                int64::encode(tag, &number, out);
            }
        }
        Ok(())
    }
}

fn field_len(tag: u32, len: usize) -> usize {
    key_len(tag) + encoded_len_varint(len as u64) + len
}

fn write_bytes(tag: u32, bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.is_empty() {
        write_prefix(tag, bytes.len(), out);
        out.extend_from_slice(bytes);
    }
}
