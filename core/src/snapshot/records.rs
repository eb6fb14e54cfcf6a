//! The encoding of MVCC records in a snapshot.
//!
//! ```text
//! record   := position | create revision i64 | version i64 | lease i64 | key | value      up to `detcdck5`
//! record6  := record | flags u8 | length u32 if COMPRESSED | base position if HAS_BASE    in `detcdck6`
//! record9  := record6 | reference if ON_DISK                                              in `detcdck9`
//! reference := length u32 | file u64 | offset u32 | stored length u32 | stored CRC u32 | value CRC u32 | digest u128
//! position := revision i64 | sub-revision u32
//! ```
//!
//! A compressed value is a zstd frame, and its base is an earlier record of the snapshot.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::codec::{Decoder, Encoder, length};
use crate::digest::Digest;
use crate::state_machine::compression::FRAMES_MAX;
use crate::state_machine::compression::codec::VALUE_BYTES_MAX;
use crate::state_machine::record::{Contents, Frame, Position, Record, Reference};
use crate::state_machine::value_file::{Location, ValueFile};

const COMPRESSED: u8 = 1;
const HAS_BASE: u8 = 2;
/// The record is compacted, and is only the base of later ones.
const RETAINED: u8 = 4;
/// The value is in a value file, and the record has none. No other flag is set.
const ON_DISK: u8 = 8;
/// Later records depend on this one, so the loader must keep it in memory. Only `detcdck9` says so.
const IS_BASE: u8 = 16;

/// The value files that a checkpoint names, by their numbers.
pub(super) type FileTable = BTreeMap<u64, Arc<ValueFile>>;

pub(super) fn encode_position(chunk: &mut Encoder, at: Position) {
    chunk.i64(at.revision);
    chunk.u32(at.sub);
}

pub(super) fn decode_position(decoder: &mut Decoder<'_>) -> Option<Position> {
    Some(Position { revision: decoder.i64()?, sub: decoder.u32()? })
}

pub(super) fn encode_record(chunk: &mut Encoder, stored: &Contents<'_>) {
    let Contents { key, value, at, create_revision, version, lease } = *stored;
    let mut head = [0; 40];
    head[0..8].copy_from_slice(&at.revision.to_le_bytes());
    head[8..12].copy_from_slice(&at.sub.to_le_bytes());
    head[12..20].copy_from_slice(&create_revision.to_le_bytes());
    head[20..28].copy_from_slice(&version.to_le_bytes());
    head[28..36].copy_from_slice(&lease.to_le_bytes());
    head[36..40].copy_from_slice(&length(key).to_le_bytes());
    let pieces = [&head[..], key, &length(value).to_le_bytes(), value];
    chunk.bytes.reserve(pieces.iter().map(|piece| piece.len()).sum());
    pieces.into_iter().for_each(|piece| chunk.bytes.extend_from_slice(piece));
}

pub(super) fn decode_record<'a>(decoder: &mut Decoder<'a>) -> Option<Contents<'a>> {
    let at = decode_position(decoder)?;
    let create_revision = decoder.i64()?;
    let version = decoder.i64()?;
    let lease = decoder.i64()?;
    let key = decoder.string()?;
    let value = decoder.string()?;
    Some(Contents { key, value, at, create_revision, version, lease })
}

/// Writes the fields that follow a record with its value in `detcdck6` and `detcdck9`.
pub(super) fn encode_form(chunk: &mut Encoder, record: &Record, is_retained: bool, is_base: bool) {
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    let is_compressed = record.stored_len() < record.value_len();
    let base = record.base();
    chunk.u8(flag(is_retained, RETAINED)
        | flag(is_base, IS_BASE)
        | flag(is_compressed, COMPRESSED)
        | flag(base.is_some(), HAS_BASE));
    if is_compressed {
        chunk.u32(u32::try_from(record.value_len()).expect("long values are not compressed"));
    }
    if let Some(base) = base {
        encode_position(chunk, base.at());
    }
}

/// Writes the fields that follow a record whose value stays in its file.
pub(super) fn encode_reference(chunk: &mut Encoder, record: &Record, location: &Location) {
    chunk.u8(ON_DISK);
    chunk.u32(u32::try_from(record.value_len()).expect("a value is shorter than 4 GiB"));
    chunk.u64(location.file.number);
    chunk.u32(location.offset);
    chunk.u32(location.len);
    chunk.u32(location.crc);
    chunk.u32(record.value_crc().expect("a value on disk has one"));
    chunk.u128(record.digest().0);
}

/// Returns whether the next fields are those that [`encode_reference`] wrote.
pub(super) fn is_reference(mut decoder: Decoder<'_>) -> bool {
    decoder.u8() == Some(ON_DISK)
}

/// Reads what [`encode_reference`] wrote, and checks that it lies within one of `files`.
pub(super) fn decode_reference(decoder: &mut Decoder<'_>, files: &FileTable) -> Option<Reference> {
    decoder.u8()?;
    let value_len = decoder.u32()?;
    let file = files.get(&decoder.u64()?)?.clone();
    let location = Location { file, offset: decoder.u32()?, len: decoder.u32()?, crc: decoder.u32()? };
    let is_frame = location.len < value_len && value_len as usize <= VALUE_BYTES_MAX;
    let is_valid =
        location.len > 0 && (location.len == value_len || is_frame) && location.span().end <= location.file.size_bytes;
    is_valid.then_some(Reference { location, value_len, value_crc: decoder.u32()?, digest: Digest(decoder.u128()?) })
}

/// The fields that follow a record with its value in `detcdck6` and `detcdck9`.
#[derive(Clone, Copy, Default)]
pub(super) struct StoredForm {
    pub is_retained: bool,
    pub is_base: bool,
    /// The length of the value, if it is compressed.
    pub len: Option<usize>,
    pub base: Option<Position>,
}

impl StoredForm {
    /// Reads what [`encode_form`] wrote.
    pub fn decode(decoder: &mut Decoder<'_>) -> Option<StoredForm> {
        let is_known = |flags: &u8| [0, COMPRESSED, COMPRESSED | HAS_BASE].contains(&(flags & !(RETAINED | IS_BASE)));
        let flags = decoder.u8().filter(is_known)?;
        let len = if flags & COMPRESSED != 0 { Some(decoder.u32()? as usize) } else { None };
        let base = if flags & HAS_BASE != 0 { Some(decode_position(decoder)?) } else { None };
        Some(StoredForm { is_retained: flags & RETAINED != 0, is_base: flags & IS_BASE != 0, len, base })
    }

    /// Returns whether the record is neither compressed nor retained.
    pub fn is_plain(self) -> bool {
        self.len.is_none() && !self.is_retained
    }

    /// Adds the record at the position of the base. Returns `None` if the value needs one, and `base` is not suitable.
    pub fn with_base(self, base: Option<Record>) -> Option<Form> {
        let base = base.filter(|base| base.frames() < FRAMES_MAX && !base.is_on_disk());
        let StoredForm { is_retained, is_base, len, .. } = self;
        (base.is_some() == self.base.is_some()).then_some(Form { is_retained, is_base, len, base })
    }
}

/// How a record's value is stored.
pub(super) struct Form {
    pub is_retained: bool,
    pub is_base: bool,
    /// The length of the value, if it is compressed.
    len: Option<usize>,
    pub base: Option<Record>,
}

impl Form {
    /// Reads what [`encode_form`] wrote, and looks the base up with `find`.
    pub fn decode(decoder: &mut Decoder<'_>, find: impl FnOnce(Position) -> Option<Record>) -> Option<Form> {
        let stored = StoredForm::decode(decoder)?;
        stored.with_base(stored.base.and_then(find))
    }

    pub fn is_compressed(&self) -> bool {
        self.len.is_some()
    }

    /// Returns the value that `stored` stands for, and its frame if it is compressed, or `None` if that is corrupt.
    pub fn expand<'a>(&'a self, stored: &'a [u8]) -> Option<(Cow<'a, [u8]>, Option<Frame<'a>>)> {
        let Some(len) = self.len else { return Some((stored.into(), None)) };
        let frame = Frame { bytes: stored, base: self.base.as_ref() };
        (stored.len() < len).then_some((frame.decompress(len)?.into(), Some(frame)))
    }
}
