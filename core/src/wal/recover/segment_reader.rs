//! Reads one WAL segment: accepts records while they are valid, then classifies what follows the last valid one.

use bytes::{Buf, Bytes, BytesMut};

use crate::effect::{FileName, HaltReason};

use super::super::record::{FRAME_BYTES, Frame, RecordKind, data_of, detect_corruption, parse_frame, two_records_at};
use super::super::segment::SegmentName;
use super::super::watermark::Watermark;
use super::TailStart;
use super::log::{LogBuilder, RecordLocation};

/// The result of feeding bytes to a [`SegmentReader`].
#[derive(Debug)]
pub(super) enum SegmentOutcome {
    /// More bytes of the segment must be read.
    More,
    /// The segment is fully read. Holds its tail, and a description of the corruption if a crash cannot explain that
    /// tail.
    End(TailStart, Option<&'static str>),
}

/// Incrementally parses one segment.
#[derive(Debug)]
pub(super) struct SegmentReader {
    file: FileName,
    name: SegmentName,
    size_bytes: u64,
    is_first: bool,
    is_last: bool,
    watermark: Option<Watermark>,
    /// The number of records consumed so far.
    records: u64,
    /// The bytes that were read but not parsed yet. They start at `offset` in the file.
    unread: BytesMut,
    offset: u64,
    /// The number of zeros that were read after `unread`. A tail has megabytes of them, which are not worth copying.
    zeros: usize,
    /// How long `unread` must be before the frame at `offset` can be parsed.
    needs_bytes: u64,
    /// Whether the reader has passed the offset in the durability watermark.
    is_watermark_passed: bool,
    /// In the last segment, the records after the watermark.
    unproven: BytesMut,
    tail: Option<Tail>,
}

/// The bytes after the last intact record of the last segment.
#[derive(Debug)]
struct Tail {
    what: &'static str,
    /// The length of the tail up to its last non-zero byte.
    used_bytes: u64,
    /// How many bytes of the tail have been scanned.
    seen_bytes: u64,
}

impl SegmentReader {
    pub(super) fn new(
        name: SegmentName,
        size_bytes: u64,
        is_first: bool,
        is_last: bool,
        watermark: Option<Watermark>,
    ) -> SegmentReader {
        SegmentReader {
            file: name.file(),
            name,
            size_bytes,
            is_first,
            is_last,
            watermark,
            records: 0,
            unread: BytesMut::new(),
            offset: 0,
            zeros: 0,
            needs_bytes: FRAME_BYTES,
            is_watermark_passed: false,
            unproven: BytesMut::new(),
            tail: None,
        }
    }

    /// Returns the byte range to read next.
    pub(super) fn next_range(&self, bytes_max: u64) -> std::ops::Range<u64> {
        let start = self.offset + self.unread_bytes();
        start..self.size_bytes.min(start + bytes_max.max(1)).max(start)
    }

    fn unread_bytes(&self) -> u64 {
        (self.unread.len() + self.zeros) as u64
    }

    fn append_zeros(&mut self) {
        self.unread.resize(self.unread.len() + std::mem::take(&mut self.zeros), 0);
    }

    /// Parses the next bytes. `is_end` means that the file ends after them, although it was listed as longer.
    pub(super) fn feed(
        &mut self,
        mut bytes: Bytes,
        is_end: bool,
        log: &mut LogBuilder,
    ) -> Result<SegmentOutcome, HaltReason> {
        if is_end {
            self.size_bytes = self.offset + self.unread_bytes() + bytes.len() as u64;
        }
        // Only a record that spans two reads is copied.
        let mut stop = None;
        if self.tail.is_none() && !self.unread.is_empty() {
            let missing = self.needs_bytes.saturating_sub(self.unread.len() as u64).min(bytes.len() as u64) as usize;
            self.unread.extend_from_slice(&bytes[..missing]);
            bytes.advance(missing);
            stop = self.take_records(log)?;
        }
        if self.tail.is_some() && last_nonzero(&bytes).is_none() {
            self.zeros += bytes.len();
        } else if self.unread_bytes() == 0 {
            self.unread = bytes.into();
        } else {
            self.append_zeros();
            self.unread.extend_from_slice(&bytes);
        }
        if self.tail.is_none() {
            match if stop.is_some() { stop } else { self.take_records(log)? } {
                None => return Ok(SegmentOutcome::More),
                Some(_) if !self.is_last => return Ok(SegmentOutcome::End(TailStart::default(), None)),
                Some(what) => self.tail = Some(Tail { what, used_bytes: 0, seen_bytes: 0 }),
            }
        }
        self.look_at_tail(log)
    }

    fn location(&self) -> RecordLocation<'_> {
        RecordLocation { file: &self.file, offset: self.offset }
    }

    /// Consumes records until one is invalid, and describes that one. Returns `None` if more bytes are needed.
    fn take_records(&mut self, log: &mut LogBuilder) -> Result<Option<&'static str>, HaltReason> {
        loop {
            self.check_watermark(log)?;
            let rest_bytes = self.size_bytes - self.offset;
            let stop = if self.needs_bytes > rest_bytes {
                if rest_bytes == 0 { Stop::End } else { Stop::Broken("record extends past the end of the file") }
            } else if (self.unread.len() as u64) < self.needs_bytes {
                return Ok(None);
            } else {
                match parse_frame(&self.unread) {
                    Frame::End => Stop::End,
                    Frame::Needs(bytes) => {
                        self.needs_bytes = bytes;
                        continue;
                    }
                    Frame::Broken(what) => Stop::Broken(what),
                    Frame::Record { kind, crc, data, frame_bytes } => {
                        if self.take_record(kind, crc, data, frame_bytes, log)? {
                            continue;
                        }
                        Stop::Broken("record checksum mismatch")
                    }
                }
            };
            return self.check_stop(stop).map(Some);
        }
    }

    /// Consumes a well-formed record. Returns false if its checksum is wrong.
    fn take_record(
        &mut self,
        kind: RecordKind,
        crc: u32,
        data: std::ops::Range<usize>,
        frame_bytes: usize,
        log: &mut LogBuilder,
    ) -> Result<bool, HaltReason> {
        let is_start = self.is_first && self.name.seq > 0 && self.records == 0;
        if is_start && kind == RecordKind::Crc {
            log.crc = crc;
        }
        if crc32c::crc32c_append(log.crc, &self.unread[data.clone()]) != crc {
            return Ok(false);
        }
        let fits = match self.records {
            0 => kind == RecordKind::Crc,
            1 => kind == RecordKind::Metadata,
            _ => !matches!(kind, RecordKind::Crc | RecordKind::Metadata),
        };
        if !fits {
            return Err(self.location().damaged("unexpected record type"));
        }
        let mut frame = self.unread.split_to(frame_bytes);
        let crc_before = std::mem::replace(&mut log.crc, crc);
        if self.is_last
            && self
                .watermark
                .is_none_or(|watermark| watermark.durable.segment != self.name.seq || self.is_watermark_passed)
        {
            self.unproven.extend_from_slice(&frame);
        }
        let segment = (log.owner.unwrap_or_default(), self.name);
        let length = log.decryption.open((kind, &mut frame[data.clone()]), crc_before, segment, self.location())?;
        log.take(kind, data_of(&frame.freeze(), data.start..data.start + length), self.location())?;
        self.records += 1;
        self.offset += frame_bytes as u64;
        self.needs_bytes = FRAME_BYTES;
        Ok(true)
    }

    /// Checks that the watermark points at a record boundary, and names the last entry before it.
    fn check_watermark(&mut self, log: &LogBuilder) -> Result<(), HaltReason> {
        let Some(Watermark { durable, .. }) = self.watermark else { return Ok(()) };
        if durable.segment != self.name.seq || self.offset < durable.offset {
            return Ok(());
        }
        let known = (durable.last_index, durable.last_term);
        match log.last_entry {
            _ if self.offset > durable.offset && !self.is_watermark_passed => Err(self
                .location()
                .damaged(&format!("durability watermark at offset {} points inside a record", durable.offset))),
            Some(entry) if self.offset == durable.offset && entry != known => {
                let what =
                    format!("found entry {} of term {}, but the watermark expects entry {}", entry.0, entry.1, known.0);
                Err(self.location().damaged(&what))
            }
            _ => {
                self.is_watermark_passed = true;
                Ok(())
            }
        }
    }

    /// Checks that the records may end at this offset. An invalid record is allowed only where a crash can have torn
    /// it.
    fn check_stop(&self, stop: Stop) -> Result<&'static str, HaltReason> {
        let what = match stop {
            Stop::End => "end of the log",
            Stop::Broken(what) => what,
        };
        if self.records < 2 && self.watermark.is_some() {
            return Err(self.location().damaged(&format!("{what} in the segment header")));
        }
        if let Some(Watermark { durable, .. }) = self.watermark
            && durable.segment == self.name.seq
            && self.offset < durable.offset
        {
            let what = format!("{what}, but the log was durable up to offset {}", durable.offset);
            return Err(self.location().damaged(&what));
        }
        match stop {
            Stop::Broken(_) if !self.is_last => Err(self.location().damaged(what)),
            _ => Ok(what),
        }
    }

    /// Finds the last non-zero byte of the tail, and classifies the tail. The scan stops at the end of the file, or
    /// after more consecutive zeros than the in-flight limit.
    fn look_at_tail(&mut self, log: &LogBuilder) -> Result<SegmentOutcome, HaltReason> {
        let unread_bytes = self.unread_bytes();
        let tail = self.tail.as_mut().expect("the tail is being read");
        let fresh = self.unread.get(tail.seen_bytes as usize..).unwrap_or_default();
        if let Some(at) = last_nonzero(fresh) {
            tail.used_bytes = tail.seen_bytes + at as u64 + 1;
        }
        tail.seen_bytes = unread_bytes;
        let in_flight_bytes_max = self.watermark.map_or(u64::MAX, |watermark| watermark.in_flight_bytes_max);
        let is_end = self.offset + tail.seen_bytes >= self.size_bytes;
        if !is_end && tail.seen_bytes - tail.used_bytes <= in_flight_bytes_max {
            return Ok(SegmentOutcome::More);
        }
        if tail.used_bytes > in_flight_bytes_max {
            // The records that `check_tail` looks for may end with zeros.
            self.append_zeros();
        }
        self.check_tail(in_flight_bytes_max)?;
        let tail = self.tail.as_ref().expect("the tail was read");
        let used = &self.unread[..tail.used_bytes as usize];
        let rot = detect_corruption(used, self.offset, self.size_bytes - self.offset);
        let start = TailStart {
            size_bytes: self.size_bytes,
            offset: self.offset,
            crc: log.crc,
            torn: self.offset..self.offset + tail.used_bytes,
            unproven: std::mem::take(&mut self.unproven).freeze(),
        };
        Ok(SegmentOutcome::End(start, rot))
    }

    /// Fails if two valid records follow the invalid one at a distance beyond the in-flight limit. Writes are issued in
    /// order, so this proves that the invalid record had been durable.
    fn check_tail(&self, in_flight_bytes_max: u64) -> Result<(), HaltReason> {
        let tail = self.tail.as_ref().expect("the tail was read");
        let start = in_flight_bytes_max.checked_next_multiple_of(8).unwrap_or(u64::MAX);
        let mut at = start;
        while at < tail.used_bytes {
            if two_records_at(&self.unread[at as usize..]) {
                let what = format!("{}, yet intact records follow at offset {}", tail.what, self.offset + at);
                return Err(self.location().damaged(&what));
            }
            at += 8;
        }
        Ok(())
    }
}

/// Returns the position of the last byte that is not zero. It compares whole blocks, which is many times faster.
fn last_nonzero(bytes: &[u8]) -> Option<usize> {
    const ZEROS: &[u8] = &[0; 1 << 10];
    let (number, block) = bytes.chunks(ZEROS.len()).enumerate().rfind(|(_, block)| !ZEROS.starts_with(block))?;
    Some(number * ZEROS.len() + block.iter().rposition(|byte| *byte != 0)?)
}

/// The reason why parsing stopped at an offset.
#[derive(Clone, Copy, Debug)]
enum Stop {
    End,
    Broken(&'static str),
}
