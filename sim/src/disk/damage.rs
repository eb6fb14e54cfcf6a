//! Corruption of data that was already durable: bit flips, lost sectors and misdirected writes.
//!
//! Raft guarantees nothing if a member silently loses data, so all corruption that is injected here must be detectable
//! by the member. The rules are those of `detcd_core::wal`, implemented again here from the raw bytes:
//! * Data below a durability watermark is known to have been durable, so any corruption there is detectable.
//! * Beyond the watermark, a bit flip is distinguishable from a torn write only if no sector-aligned piece of its
//!   record is all zeros. Lost sectors there are indistinguishable from sectors that were never written.
//! * Checkpoint chunks and watermarks have their own checksums.

use bytes::{Bytes, BytesMut};
use detcd_core::effect::FileName;
use xxhash_rust::xxh3::xxh3_64;

use super::{Disk, SECTOR_BYTES};
use crate::prng::{below, nth, permille};
use crate::variant::Variant;

pub(super) const WAL_DIR: &str = "member/wal/";
const SNAP_DIR: &str = "member/snap/";
/// The file with the durability watermarks. They refer to WAL segments, so corruption in this file may be reported for
/// a segment.
pub(crate) const MARKS_FILE: &str = "member/wal/durable.marks";
/// The distance between the two watermark slots. Each slot has eleven `u64` fields and their checksum.
const MARK_STRIDE_BYTES: u64 = 4_096;
const MARK_BYTES: usize = 96;
/// The most bytes that are read of one WAL segment.
const SEGMENT_READ_BYTES: u64 = 16 << 20;
/// The size of the length field that starts a WAL record.
const LENGTH_BYTES: usize = 8;
/// An upper bound on the size of a record's leading fields: its length, type, checksum and data length.
const FIELDS_BYTES_MAX: usize = 32;

/// A kind of disk corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// A bit flips in one of the last WAL records, or the last sectors below the durability watermark are lost.
    LogEnd,
    /// A bit flips in an older WAL record, in a checkpoint or in a durability watermark.
    Older,
    /// Some sectors of the WAL or of a checkpoint were written to the wrong location.
    Misdirected,
    /// All files are lost.
    Everything,
}

/// Describes the corruption that was injected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damaged {
    /// The files that were changed.
    pub files: Vec<FileName>,
    /// A human-readable description of the corruption.
    pub what: String,
}

/// The part of the WAL that a watermark proves durable: from `first_segment` up to `offset` in `segment`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Proven {
    first_segment: u64,
    segment: u64,
    offset: u64,
}

#[derive(Clone, Debug)]
struct ByteRange {
    file: FileName,
    from: u64,
    until: u64,
}

impl ByteRange {
    fn len(&self) -> u64 {
        self.until - self.from
    }

    fn pick(&self, draw: u64) -> u64 {
        self.from + below(draw, self.len())
    }
}

impl Disk {
    /// Corrupts durable data, after a crash, in a way that the member can detect. `draw` selects the location. Returns
    /// `None`, and changes nothing, if it finds no suitable data.
    pub fn damage(&mut self, damage: Damage, draw: u64) -> Option<Damaged> {
        self.damage_as(damage, None, draw)
    }

    /// Like [`Disk::damage`]. A `variant` narrows what `draw` may select.
    pub(crate) fn damage_as(&mut self, damage: Damage, variant: Option<Variant>, draw: u64) -> Option<Damaged> {
        let flips = variant.map_or(permille(nth(draw, 0), 600), |variant| variant == Variant::BitFlip);
        match damage {
            Damage::LogEnd if flips => self.flip_at_the_end(self.proven()?, draw),
            Damage::LogEnd => self.lose_the_end(self.proven()?, draw),
            Damage::Older => self.flip_older(self.proven()?, variant, draw),
            Damage::Misdirected => self.misdirect(self.proven()?, variant, draw),
            Damage::Everything => self.lose_everything(),
        }
    }

    fn lose_everything(&mut self) -> Option<Damaged> {
        let files: Vec<FileName> = std::mem::take(&mut self.durable_names).into_keys().collect();
        self.names.clear();
        self.forget_unreachable();
        (!files.is_empty()).then(|| Damaged { files, what: "the disk is empty".to_string() })
    }

    /// Reads the newest watermark that has a valid checksum.
    fn proven(&self) -> Option<Proven> {
        let bytes = self.durable_bytes(&MARKS_FILE.into(), 0, 2 * MARK_STRIDE_BYTES)?;
        let slots = [0, MARK_STRIDE_BYTES as usize].map(|at| bytes.get(at..at + MARK_BYTES));
        let marks = slots.into_iter().flatten().filter_map(|slot| {
            let (numbers, checksum) = slot.split_at(MARK_BYTES - 8);
            let number = |at: usize| u64::from_le_bytes(numbers[8 * at..8 * at + 8].try_into().expect("eight bytes"));
            let is_whole = xxh3_64(numbers).to_le_bytes() == *checksum;
            is_whole.then(|| (number(1), Proven { first_segment: number(3), segment: number(4), offset: number(5) }))
        });
        marks.max_by_key(|(sequence, _)| *sequence).map(|(_, proven)| proven)
    }

    /// Returns the sequence numbers and names of the WAL segments from `proven.first_segment` on, oldest first.
    fn segments(&self, proven: Proven) -> Vec<(u64, FileName)> {
        let number = |name: &FileName| {
            let name = name.strip_prefix(WAL_DIR)?.strip_suffix(".wal")?;
            u64::from_str_radix(name.split('-').next()?, 16).ok()
        };
        let all = self.durable_names.keys().filter_map(|name| Some((number(name)?, name.clone())));
        all.filter(|(number, _)| *number >= proven.first_segment).collect()
    }

    /// Returns the part of each segment that the watermark covers.
    fn proven_ranges(&self, proven: Proven) -> Vec<ByteRange> {
        let segments = self.segments(proven).into_iter().filter(|(number, _)| *number <= proven.segment);
        let range = |(number, file): (u64, FileName)| {
            let until = if number == proven.segment { proven.offset } else { self.end_of_records(&file) };
            ByteRange { file, from: 0, until }
        };
        segments.map(range).filter(|range| range.len() > 0).collect()
    }

    fn end_of_records(&self, file: &FileName) -> u64 {
        let bytes = self.durable_bytes(file, 0, SEGMENT_READ_BYTES).unwrap_or_default();
        frames(&bytes).last().map_or(0, |(_, end)| end as u64)
    }

    /// Flips a bit in one of the last four WAL records, unless the result would look like a torn write.
    fn flip_at_the_end(&mut self, proven: Proven, draw: u64) -> Option<Damaged> {
        let (number, file) = self.segments(proven).pop()?;
        let bytes = self.durable_bytes(&file, 0, SEGMENT_READ_BYTES)?;
        let last: Vec<(usize, usize)> = frames(&bytes).collect();
        let back = usize::try_from(below(nth(draw, 1), 4)).expect("below four");
        let (start, end) = *last.get(last.len().checked_sub(1 + back)?)?;
        let at = start + usize::try_from(below(nth(draw, 2), (end - start) as u64)).expect("within a record");
        let flipped = bytes[at] ^ 1 << below(nth(draw, 3), 8);
        let is_covered = number < proven.segment || number == proven.segment && (start as u64) < proven.offset;
        if !is_covered && !is_flip_detectable(&bytes[start..end], start, at - start, flipped) {
            return None;
        }
        self.overwrite(&file, at as u64, Bytes::copy_from_slice(&[flipped]));
        let where_to = if is_covered { "before" } else { "behind" };
        Some(damaged(&file, format!("{file}: a bit flips at offset {at}, {where_to} what a mark covers")))
    }

    /// Zeroes up to eight of the last sectors that the watermark covers.
    fn lose_the_end(&mut self, proven: Proven, draw: u64) -> Option<Damaged> {
        let end = self.proven_ranges(proven).pop()?;
        let sectors = 1 + below(nth(draw, 1), 8);
        let last = (end.until - 1) / SECTOR_BYTES;
        let from = (last + 1).saturating_sub(sectors) * SECTOR_BYTES;
        let until = (last + 1) * SECTOR_BYTES;
        let known = self.durable_bytes(&end.file, from, end.until - from)?;
        if known.iter().all(|byte| *byte == 0) {
            return None;
        }
        self.overwrite(&end.file, from, BytesMut::zeroed(bounded(until - from)).freeze());
        Some(damaged(&end.file, format!("{}: sectors from {from} up to {until} are lost", end.file)))
    }

    /// Flips a bit in a checkpoint, in a watermark slot, or in the part of the WAL that the watermark covers.
    fn flip_older(&mut self, proven: Proven, variant: Option<Variant>, draw: u64) -> Option<Damaged> {
        let marks = [0, 1].map(|slot| ByteRange {
            file: MARKS_FILE.into(),
            from: slot * MARK_STRIDE_BYTES,
            until: slot * MARK_STRIDE_BYTES + MARK_BYTES as u64,
        });
        let choice = match variant {
            Some(Variant::Wal) => self.proven_ranges(proven),
            Some(Variant::Checkpoint) => self.checkpoints(),
            Some(Variant::Watermark) => marks.to_vec(),
            _ => [self.proven_ranges(proven), self.checkpoints(), marks.to_vec()].concat(),
        };
        let range = pick(&choice, nth(draw, 1))?;
        let at = range.pick(nth(draw, 2));
        let byte = *self.durable_bytes(&range.file, at, 1)?.first()?;
        let flipped = byte ^ 1 << below(nth(draw, 3), 8);
        self.overwrite(&range.file, at, Bytes::copy_from_slice(&[flipped]));
        Some(damaged(&range.file, format!("{}: a bit flips at offset {at}", range.file)))
    }

    /// Simulates a misdirected write: up to four sectors overwrite other data, and their own location is zeroed.
    fn misdirect(&mut self, proven: Proven, variant: Option<Variant>, draw: u64) -> Option<Damaged> {
        let wal = self.proven_ranges(proven);
        let checkpoints = self.checkpoints();
        let all = [&wal[..], &checkpoints].concat();
        let [sources, targets] = match variant {
            Some(Variant::Wal) => [&wal, &wal],
            Some(Variant::Checkpoint) => [&checkpoints, &checkpoints],
            Some(Variant::Across) if permille(nth(draw, 0), 500) => [&wal, &checkpoints],
            Some(Variant::Across) => [&checkpoints, &wal],
            _ => [&all, &all],
        };
        let source = pick(sources, nth(draw, 1))?.clone();
        let target = pick(targets, nth(draw, 2))?.clone();
        let len = SECTOR_BYTES * (1 + below(nth(draw, 3), 4));
        let sector = |range: &ByteRange, draw| range.pick(draw) / SECTOR_BYTES * SECTOR_BYTES;
        let (from, to) = (sector(&source, nth(draw, 4)), sector(&target, nth(draw, 5)));
        let bytes = self.durable_bytes(&source.file, from, len.min(source.until - from))?;
        if bytes.iter().all(|byte| *byte == 0) || (&source.file, from) == (&target.file, to) {
            return None;
        }
        let fitting_bytes = bounded(target.until - to);
        let what = format!("{}: what belongs at offset {from} stands at {to} of {}", source.file, target.file);
        self.overwrite(&source.file, from, BytesMut::zeroed(bytes.len()).freeze());
        self.overwrite(&target.file, to, bytes.slice(..bytes.len().min(fitting_bytes)));
        Some(Damaged { files: vec![source.file, target.file], what })
    }

    fn checkpoints(&self) -> Vec<ByteRange> {
        let whole = |(file, inode): (&FileName, &u64)| {
            let is_checkpoint = file.starts_with(SNAP_DIR) && file.ends_with(".ckpt");
            let until = self.inodes[inode].durable.len();
            (is_checkpoint && until > 0).then(|| ByteRange { file: file.clone(), from: 0, until })
        };
        self.durable_names.iter().filter_map(whole).collect()
    }

    fn durable_bytes(&self, file: &FileName, offset: u64, len: u64) -> Option<Bytes> {
        self.durable_names.get(file).map(|inode| self.inodes[inode].durable.read(offset, len))
    }

    pub(super) fn overwrite(&mut self, file: &FileName, offset: u64, bytes: Bytes) {
        let inode = self.inodes.get_mut(&self.durable_names[file]).expect("a name leads to its file");
        inode.durable.write(offset, bytes);
        inode.live = inode.durable.clone();
    }
}

fn damaged(file: &FileName, what: String) -> Damaged {
    Damaged { files: vec![file.clone()], what }
}

fn pick(choice: &[ByteRange], draw: u64) -> Option<&ByteRange> {
    choice.get(bounded(below(draw, choice.len() as u64)))
}

fn bounded(bytes: u64) -> usize {
    usize::try_from(bytes).expect("a simulated file fits into memory")
}

/// Returns the start and end offset of each record in a segment. Stops at a length that is zero or out of bounds.
fn frames(bytes: &[u8]) -> impl Iterator<Item = (usize, usize)> + '_ {
    let mut start = 0;
    std::iter::from_fn(move || {
        let field = u64::from_le_bytes(bytes.get(start..start + LENGTH_BYTES)?.try_into().expect("eight bytes"));
        let record_bytes = usize::try_from(field & ((1 << 56) - 1)).ok().filter(|bytes| *bytes > 0)?;
        let end = start.checked_add(LENGTH_BYTES)?.checked_add(record_bytes.checked_next_multiple_of(8)?)?;
        if end > bytes.len() {
            return None;
        }
        let frame = (start, end);
        start = end;
        Some(frame)
    })
}

/// Returns whether recovery can distinguish a record from a torn write once its byte `at` is `flipped`. That requires a
/// non-zero byte in each of the record's sectors. `start` is the record's offset in its file.
fn is_flip_detectable(record: &[u8], start: usize, at: usize, flipped: u8) -> bool {
    let mut record = record.to_vec();
    record[at] = flipped;
    let sector = bounded(SECTOR_BYTES);
    let mut from = 0;
    while from < record.len() {
        let to = record.len().min(from + sector - (start + from) % sector);
        if record[from..to].iter().all(|byte| *byte == 0) {
            return false;
        }
        from = to;
    }
    // A corrupt length can point into the zeros after the log, like a torn write. It is detected only if the fields
    // that contradict it are in the same sector.
    at >= LENGTH_BYTES || start % sector + FIELDS_BYTES_MAX <= sector
}

#[cfg(test)]
#[path = "damage_tests.rs"]
mod tests;
