//! Value files, as records refer to them. `values/` writes them.
//!
//! ```text
//! file := "detcdva1" | value...      a value is plain or one zstd frame; if encrypted, it is followed by its tag
//! ```
//!
//! A file is written once. It has no index and no checksums: the checkpoint has the place and the CRC-32C of each
//! value, and the file's wrapped key. So damage to a file never costs more than the values that it hits.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use im::OrdMap;

use super::record::{Position, Record};
use crate::contract::Status;
use crate::encryption::{self, KeyId, ReadKey, TAG_BYTES};
use crate::value_disk::ValueReader;

/// The start of a value file, and the purpose of its data key.
pub(crate) const VALUE_FILE_MAGIC: &[u8; 8] = b"detcdva1";

/// The numbers from here on belong to the temporary files of a tool.
pub(crate) const SPOOLED_NUMBERS: u64 = 1 << 62;

/// Returns the name of a value file, relative to the data directory.
pub fn value_file_name(number: u64) -> String {
    format!("member/snap/{number:016x}.val")
}

/// Returns the number in a name that [`value_file_name`] produces.
pub fn parse_value_file_name(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("member/snap/")?.strip_suffix(".val")?;
    u64::from_str_radix(digits, 16).ok().filter(|number| *number < SPOOLED_NUMBERS && value_file_name(*number) == name)
}

/// A complete value file.
#[derive(Debug)]
pub(crate) struct ValueFile {
    pub(crate) number: u64,
    pub(crate) size_bytes: u64,
    /// The wrapped data key, and the key itself.
    pub(crate) key: Option<(Vec<u8>, ReadKey)>,
    pub(crate) reader: Option<Arc<dyn ValueReader>>,
}

impl ValueFile {
    /// Returns the master key, or `None` for plaintext.
    pub(crate) fn master_key(&self) -> Option<KeyId> {
        self.key.as_ref().map(|(_, key)| key.master.id())
    }
}

/// Where a value is in its file.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    pub(crate) file: Arc<ValueFile>,
    pub(crate) offset: u32,
    /// The length of the value or of its frame. Only a frame is shorter than its value.
    pub(crate) len: u32,
    /// The CRC-32C of the bytes in the file.
    pub(crate) crc: u32,
}

impl Location {
    /// Returns the bytes of the file that the value takes.
    pub(crate) fn span(&self) -> std::ops::Range<u64> {
        let tag_bytes = if self.file.key.is_some() { TAG_BYTES as u64 } else { 0 };
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.len) + tag_bytes
    }

    /// Verifies and decrypts the bytes that were read at [`Location::span`].
    pub(crate) fn open(&self, mut bytes: Vec<u8>) -> Result<Vec<u8>, &'static str> {
        if (bytes.len() as u64) < self.span().end - self.span().start {
            return Err("the file is too short");
        }
        if crc32c::crc32c(&bytes) != self.crc {
            return Err("checksum mismatch");
        }
        if let Some((_, key)) = &self.file.key {
            let at = encryption::Position { offset: self.offset.into(), crc: 0 };
            let len = key.open(at, 0, &mut bytes).or(Err("authentication failed"))?;
            bytes.truncate(len);
        }
        Ok(bytes)
    }

    /// Like [`Location::open`], given what a read at `offset` of the file has returned.
    pub(crate) fn open_within(&self, offset: u64, read: &[u8]) -> Result<Vec<u8>, &'static str> {
        let span = self.span();
        let within = (span.start - offset) as usize..(span.end - offset) as usize;
        self.open(read.get(within).unwrap_or_default().to_vec())
    }
}

/// A value that cannot be read from its file. It displays as one line that names the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable {
    /// The key.
    pub key: Bytes,
    /// The version of the key.
    pub at: Position,
    /// The number of the value file.
    pub file: u64,
    /// The offset of the value in it.
    pub offset: u32,
    /// The I/O error, or what is wrong with the bytes.
    pub why: String,
}

impl Unreadable {
    /// Describes the failure to read `record`, which must be on disk.
    pub(crate) fn new(record: &Record, why: impl Into<String>) -> Box<Unreadable> {
        let location = record.location().expect("a value in memory is readable");
        Box::new(Unreadable {
            key: Bytes::copy_from_slice(record.key()),
            at: record.at(),
            file: location.file.number,
            offset: location.offset,
            why: why.into(),
        })
    }

    /// Returns the name of the value file.
    pub fn file_name(&self) -> String {
        if self.file < SPOOLED_NUMBERS { value_file_name(self.file) } else { "a temporary file".into() }
    }
}

impl fmt::Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Unreadable { key, at, offset, why, .. } = self;
        let key = key.escape_ascii();
        write!(f, "key \"{key}\" at revision {}, in {} at offset {offset}: {why}", at.revision, self.file_name())
    }
}

/// Why a read has no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// The request fails on every member.
    Refused(Status),
    /// This member cannot read a value.
    Unreadable(Box<Unreadable>),
}

impl ReadError {
    /// Returns the error for the client.
    pub fn status(&self) -> Status {
        match self {
            ReadError::Refused(status) => *status,
            ReadError::Unreadable(_) => Status::ValueUnreadable,
        }
    }

    /// Returns the error for a write that has been applied. Clients must not take it for a refusal.
    #[must_use]
    pub fn after_write(self) -> ReadError {
        ReadError::Refused(if let ReadError::Refused(status) = self { status } else { Status::Timeout })
    }

    /// Returns the result of an entry, which must not depend on this member's disk.
    pub(super) fn into_refusal(self) -> Status {
        match self {
            ReadError::Refused(status) => status,
            ReadError::Unreadable(value) => panic!("an entry is applied without its value: {value}"),
        }
    }
}

impl From<Status> for ReadError {
    fn from(status: Status) -> ReadError {
        ReadError::Refused(status)
    }
}

impl From<Box<Unreadable>> for ReadError {
    fn from(value: Box<Unreadable>) -> ReadError {
        ReadError::Unreadable(value)
    }
}

/// What a store still uses of one value file.
#[derive(Clone, Debug)]
pub(crate) struct FileUse {
    pub(crate) file: Arc<ValueFile>,
    pub(crate) live_bytes: u64,
    /// No record outside these positions refers to the file.
    pub(crate) first: Position,
    pub(crate) last: Position,
}

impl FileUse {
    /// Returns the size of the values that no record refers to any more.
    pub(crate) fn garbage_bytes(&self) -> u64 {
        self.file.size_bytes.saturating_sub(self.live_bytes + VALUE_FILE_MAGIC.len() as u64)
    }
}

/// What a store has in value files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ValuesOnDisk {
    /// The number of files.
    pub files: u64,
    /// Their total size, with the garbage in them.
    pub file_bytes: u64,
    /// The number of values.
    pub values: u64,
    /// Their size as they are stored, without tags.
    pub value_bytes: u64,
}

/// The value files to which the records of a store refer.
#[derive(Clone, Debug, Default)]
pub(crate) struct ValueFiles {
    by_number: OrdMap<u64, FileUse>,
    pub(crate) totals: ValuesOnDisk,
}

impl ValueFiles {
    /// Returns whether all values are in memory.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.totals.files == 0
    }

    pub(crate) fn get(&self, number: u64) -> Option<&FileUse> {
        self.by_number.get(&number)
    }

    /// Returns the files, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &FileUse> {
        self.by_number.values()
    }

    /// Returns the numbers of the files.
    pub(crate) fn numbers(&self) -> impl DoubleEndedIterator<Item = u64> {
        self.by_number.keys().copied()
    }

    /// Counts a record that enters the store.
    #[inline]
    pub(super) fn acquire(&mut self, record: &Record) {
        let Some(location) = record.location() else { return };
        let at = record.at();
        let used = self.by_number.entry(location.file.number).or_insert_with(|| {
            self.totals.files += 1;
            self.totals.file_bytes += location.file.size_bytes;
            FileUse { file: location.file.clone(), live_bytes: 0, first: at, last: at }
        });
        used.live_bytes += location.span().end - location.span().start;
        used.first = used.first.min(at);
        used.last = used.last.max(at);
        self.totals.values += 1;
        self.totals.value_bytes += u64::from(location.len);
    }

    /// Counts a record that leaves the store.
    #[inline]
    pub(super) fn release(&mut self, record: &Record) {
        let Some(location) = record.location() else { return };
        let used = self.by_number.get_mut(&location.file.number).expect("every record is counted");
        used.live_bytes -= location.span().end - location.span().start;
        if used.live_bytes == 0 {
            self.by_number.remove(&location.file.number);
            self.totals.files -= 1;
            self.totals.file_bytes -= location.file.size_bytes;
        }
        self.totals.values -= 1;
        self.totals.value_bytes -= u64::from(location.len);
    }

    /// Asserts that exactly `records` are counted.
    pub(super) fn verify<'a>(&self, records: impl Iterator<Item = &'a Record>) {
        let mut recounted = ValueFiles::default();
        records.for_each(|record| recounted.acquire(record));
        assert_eq!(self.totals, recounted.totals, "the values on disk are counted");
        for (own, exact) in self.iter().zip(recounted.iter()) {
            assert!(Arc::ptr_eq(&own.file, &exact.file) && own.live_bytes == exact.live_bytes, "so is each file");
            assert!(own.first <= exact.first && exact.last <= own.last, "a file's records lie in its interval");
        }
    }
}
