//! WAL record framing, identical to etcd's (contract, section 7).
//!
//! A frame starts with a little-endian 64-bit word. Its low 56 bits are the record length, and its top byte is `0x80 |
//! padding` if the record is zero-padded to a multiple of eight bytes. The record is the protobuf message {type, crc,
//! data}, where `crc` is the CRC-32C of all `data` from the start of the WAL through this record.
//!
//! The checksum covers only `data`. To detect changes in the other bytes, the decoder accepts only the canonical
//! encoding: fields in order, shortest varints, and zero padding of the right length.

use bytes::Bytes;
use prost::encoding::encoded_len_varint;

use super::SECTOR_BYTES;
use crate::fields::Head;

/// The size of the length field before each record.
pub(super) const FRAME_BYTES: u64 = 8;

/// The maximum encoded size of a record before its data: the type field, the checksum field, and the data's key and
/// length.
const FIELDS_BYTES_MAX: usize = 2 + 6 + 1 + 10;

/// The type of a record, with etcd's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordKind {
    /// The member and cluster IDs; the second record of each segment.
    Metadata = 1,
    /// An entry of the Raft log.
    Entry = 2,
    /// The hard state.
    HardState = 3,
    /// The running checksum so far; the first record of each segment.
    Crc = 4,
    /// A snapshot record, which states that a checkpoint is durable.
    Snapshot = 5,
    /// The wrapped data key of the records that follow. etcd has no such type. No single bit flip turns this number
    /// into another type's.
    Key = 56,
}

impl RecordKind {
    fn from_number(number: u8) -> Option<RecordKind> {
        match number {
            1 => Some(RecordKind::Metadata),
            2 => Some(RecordKind::Entry),
            3 => Some(RecordKind::HardState),
            4 => Some(RecordKind::Crc),
            5 => Some(RecordKind::Snapshot),
            56 => Some(RecordKind::Key),
            _ => None,
        }
    }
}

/// Returns an upper bound on the framed size of a record with `data_bytes` of data.
pub(super) fn framed_bytes_max(data_bytes: usize) -> u64 {
    FRAME_BYTES + ((FIELDS_BYTES_MAX + data_bytes) as u64).next_multiple_of(8)
}

/// Appends a framed record to `out` and updates the running checksum. `put_data` must append exactly `data_bytes`.
pub(super) fn put_record(
    out: &mut Vec<u8>,
    running_crc: &mut u32,
    kind: RecordKind,
    data_bytes: usize,
    put_data: impl FnOnce(&mut Vec<u8>),
) {
    let start = out.len();
    // Write the data first and checksum it in one call, because for a typical entry the call overhead dominates.
    // Reserve space for the preceding fields on the assumption that the checksum's varint has five bytes, as nearly all
    // do.
    let expected_bytes = 2 + 6 + if data_bytes > 0 { 1 + encoded_len_varint(data_bytes as u64) } else { 0 };
    let data_start = start + FRAME_BYTES as usize + expected_bytes;
    out.extend_from_slice(&[0; FRAME_BYTES as usize + FIELDS_BYTES_MAX]);
    out.truncate(data_start);
    put_data(out);
    assert_eq!(out.len() - data_start, data_bytes, "a record's data is as long as it was said to be");
    *running_crc = crc32c::crc32c_append(*running_crc, &out[data_start..]);

    let mut fields = Head::<FIELDS_BYTES_MAX>::new();
    fields.always(1, kind as u64);
    fields.always(2, u64::from(*running_crc));
    if data_bytes > 0 {
        fields.length(3, data_bytes);
    }
    let fields = fields.bytes();
    let unused_bytes = expected_bytes - fields.len();
    if unused_bytes > 0 {
        out.copy_within(data_start.., data_start - unused_bytes);
        out.truncate(out.len() - unused_bytes);
    }
    let record_bytes = fields.len() + data_bytes;
    let (frame, behind) = out[start..].split_at_mut(FRAME_BYTES as usize);
    frame.copy_from_slice(&length_field(record_bytes as u64).to_le_bytes());
    behind[..fields.len()].copy_from_slice(fields);
    out.extend_from_slice(&[0; 7][..record_bytes.wrapping_neg() % 8]);
}

/// Returns the length field for a record of this size. As in etcd, its top byte encodes the padding.
fn length_field(record_bytes: u64) -> u64 {
    match record_bytes.wrapping_neg() % 8 {
        0 => record_bytes,
        padding => record_bytes | (0x80 | padding) << 56,
    }
}

/// The result of parsing a frame at some offset of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    /// A length of zero: the log of this segment ends here.
    End,
    /// More input is needed: this many bytes from the start of the frame.
    Needs(u64),
    /// An invalid frame, with the reason.
    Broken(&'static str),
    /// A well-formed record whose checksum is not yet compared.
    Record {
        /// The record's type.
        kind: RecordKind,
        /// The running checksum that is stored in the record.
        crc: u32,
        /// The range of its data, relative to the start of the frame.
        data: std::ops::Range<usize>,
        /// The size of the frame, with length field and padding.
        frame_bytes: usize,
    },
}

/// Parses the frame at the start of `bytes`. Accepts any input without panicking or allocating.
pub(super) fn parse_frame(bytes: &[u8]) -> Frame {
    let Some((field, rest)) = bytes.split_first_chunk::<8>() else {
        return Frame::Needs(FRAME_BYTES);
    };
    let field = u64::from_le_bytes(*field);
    if field == 0 {
        return Frame::End;
    }
    let record_bytes = field & ((1 << 56) - 1);
    if record_bytes == 0 || length_field(record_bytes) != field {
        return Frame::Broken("invalid record length");
    }
    let padded_bytes = record_bytes.next_multiple_of(8);
    if (rest.len() as u64) < padded_bytes {
        return Frame::Needs(FRAME_BYTES + padded_bytes);
    }
    // The casts are lossless: both numbers are at most the length of `rest`.
    let (record_bytes, padded_bytes) = (record_bytes as usize, padded_bytes as usize);
    if rest[record_bytes..padded_bytes].iter().any(|&byte| byte != 0) {
        return Frame::Broken("non-zero record padding");
    }
    let Ok((kind, crc, data)) = parse_fields(&rest[..record_bytes], record_bytes) else {
        return Frame::Broken("malformed record");
    };
    let start = FRAME_BYTES as usize + data.start;
    let end = FRAME_BYTES as usize + data.end;
    Frame::Record { kind, crc, data: start..end, frame_bytes: FRAME_BYTES as usize + padded_bytes }
}

/// The reason why a record's fields cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unread {
    /// The input ends within the fields.
    CutOff,
    /// The bytes are not a canonical encoding.
    Malformed,
}

/// Parses the fields of a canonically encoded record of `record_bytes`. `head` is its start; the data is not examined.
fn parse_fields(head: &[u8], record_bytes: usize) -> Result<(RecordKind, u32, std::ops::Range<usize>), Unread> {
    let mut at = 0;
    take_key(head, &mut at, 0x08)?;
    let kind = RecordKind::from_number(take_byte(head, &mut at)?).ok_or(Unread::Malformed)?;
    take_key(head, &mut at, 0x10)?;
    let crc = u32::try_from(take_varint(head, &mut at)?).or(Err(Unread::Malformed))?;
    if at == record_bytes {
        return Ok((kind, crc, at..at));
    }
    take_key(head, &mut at, 0x1a)?;
    let data_bytes = take_varint(head, &mut at)?;
    let is_rest = data_bytes > 0 && record_bytes.checked_sub(at).is_some_and(|rest| rest as u64 == data_bytes);
    if is_rest { Ok((kind, crc, at..record_bytes)) } else { Err(Unread::Malformed) }
}

/// Decides whether the invalid record at `offset` of a segment is torn or corrupt. Returns `None` if a crash can
/// explain it, and otherwise a description of the corruption.
///
/// `tail` holds the bytes from `offset` on; the rest of the file, which ends `available_bytes` after `offset`, is
/// zeros. A crash keeps or loses whole sectors, and the space was zeroed beforehand. So in a torn record, at least one
/// sector's share is all zeros and the others are as written.
pub(super) fn detect_corruption(tail: &[u8], offset: u64, available_bytes: u64) -> Option<&'static str> {
    let is_zero = |bytes: &[u8]| bytes.iter().all(|&byte| byte == 0);
    let first_piece_bytes = (SECTOR_BYTES - offset % SECTOR_BYTES) as usize;
    let mut field = [0; FRAME_BYTES as usize];
    let known_bytes = tail.len().min(field.len());
    field[..known_bytes].copy_from_slice(&tail[..known_bytes]);
    let field = u64::from_le_bytes(field);
    if field == 0 {
        // A record has at least 16 bytes. If a crash lost the sector with its length, those of them in that sector are
        // zero, too.
        let lost = &tail[..tail.len().min(first_piece_bytes).min(16)];
        return (!is_zero(lost)).then_some("record has data but a zero length field");
    }
    let record_bytes = field & ((1 << 56) - 1);
    if record_bytes == 0 || length_field(record_bytes) != field {
        return Some("invalid record length");
    }
    let frame_bytes = FRAME_BYTES + record_bytes.next_multiple_of(8);
    if frame_bytes > available_bytes {
        return Some("record extends past the end of the file");
    }
    // The casts are lossless: the frame fits into a file that was read.
    let (frame_bytes, record_bytes) = (frame_bytes as usize, record_bytes as usize);
    let frame = &tail[..frame_bytes.min(tail.len())];
    let lost_piece = (first_piece_bytes..frame_bytes)
        .step_by(SECTOR_BYTES as usize)
        .find(|&at| is_zero(&frame[at.min(frame.len())..(at + SECTOR_BYTES as usize).min(frame.len())]));
    let Some(lost_at) = lost_piece else { return Some("checksum mismatch in a fully written record") };
    let record = frame.get(FRAME_BYTES as usize..).unwrap_or_default();
    // The bytes before the lost sector are as written, including zeros beyond `tail`, so they must be a valid start of
    // a record.
    let mut head = [0; FIELDS_BYTES_MAX];
    let head = &mut head[..FIELDS_BYTES_MAX.min(lost_at - FRAME_BYTES as usize)];
    head.iter_mut().zip(record).for_each(|(known, byte)| *known = *byte);
    if !begins_a_record(head, record_bytes) {
        return Some("malformed record");
    }
    let padding = record.get(record_bytes..).unwrap_or_default();
    (!is_zero(padding)).then_some("non-zero record padding")
}

/// Returns whether `head` is a valid prefix of a record of `record_bytes`.
fn begins_a_record(head: &[u8], record_bytes: usize) -> bool {
    match parse_fields(head, record_bytes) {
        Ok(_) => true,
        Err(Unread::CutOff) => head.len() < record_bytes,
        Err(Unread::Malformed) => false,
    }
}

fn take_byte(bytes: &[u8], at: &mut usize) -> Result<u8, Unread> {
    let byte = *bytes.get(*at).ok_or(Unread::CutOff)?;
    *at += 1;
    Ok(byte)
}

/// Consumes a field key, which must be `key`.
fn take_key(bytes: &[u8], at: &mut usize, key: u8) -> Result<(), Unread> {
    if take_byte(bytes, at)? == key { Ok(()) } else { Err(Unread::Malformed) }
}

/// Consumes a varint, which must be in its shortest encoding.
fn take_varint(bytes: &[u8], at: &mut usize) -> Result<u64, Unread> {
    let start = *at;
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = take_byte(bytes, at)?;
        let part = u64::from(byte & 0x7f);
        if part << shift >> shift != part {
            return Err(Unread::Malformed);
        }
        value |= part << shift;
        if byte & 0x80 == 0 {
            let is_shortest = encoded_len_varint(value) == *at - start;
            return if is_shortest { Ok(value) } else { Err(Unread::Malformed) };
        }
    }
    Err(Unread::Malformed)
}

/// Returns whether `bytes` starts with two records, of which the second continues the checksum of the first.
pub(super) fn two_records_at(bytes: &[u8]) -> bool {
    let Frame::Record { crc: first, frame_bytes, .. } = parse_frame(bytes) else { return false };
    let rest = &bytes[frame_bytes..];
    match parse_frame(rest) {
        Frame::Record { crc, data, .. } => crc32c::crc32c_append(first, &rest[data]) == crc,
        _ => false,
    }
}

/// Returns the running checksums that may follow the corrupt record at the start of `bytes`: the one that it states,
/// and, in case that is the corrupt field, those that its data gives after `before`.
pub(super) fn checksums_after(bytes: &[u8], before: Option<u32>) -> Vec<u32> {
    let crc_offset = FRAME_BYTES as usize + 3;
    let stated = take_varint(bytes, &mut { crc_offset }).ok().and_then(|crc| u32::try_from(crc).ok());
    let computed = |crc_bytes: usize| {
        let mut at = crc_offset + crc_bytes;
        take_key(bytes, &mut at, 0x1a).ok()?;
        let data_bytes = usize::try_from(take_varint(bytes, &mut at).ok()?).ok()?;
        Some(crc32c::crc32c_append(before?, bytes[at..].get(..data_bytes)?))
    };
    (1..=encoded_len_varint(u32::MAX.into())).filter_map(computed).chain(stated).collect()
}

/// Returns a record's data as a slice of its frame, without copying.
pub(super) fn data_of(frame: &Bytes, data: std::ops::Range<usize>) -> Bytes {
    frame.slice(data)
}
