//! Chooses the values of a value file, and encodes it. This is pure, so a job can do it.

use std::sync::Arc;

use crate::config::NodeConfig;
use crate::encryption::{self, KeyId, WriteKey};
use crate::state_machine::compression::codec::Encoder;
use crate::state_machine::mvcc::Mvcc;
use crate::state_machine::value_file::{Location, VALUE_FILE_MAGIC, ValueFile};
use crate::state_machine::{Position, Record};
use crate::value_disk::ValueReader;

/// One file takes at most this many records from the history, because a step then passes them again.
const PASSED_RECORDS_MAX: usize = 1 << 16;

/// Without background threads, a step builds the file. It ends once it has compressed this much again.
const RECOMPRESSED_BYTES_PER_STEP: u64 = 4 << 20;

/// An old version may stay in memory if it takes less than one of this many parts of its length there.
const DELTA_PARTS: usize = 16;

/// A value file that is being assembled in memory.
pub(crate) struct Builder {
    key: Option<WriteKey>,
    bytes: Vec<u8>,
    items: Vec<Item>,
    encoder: Encoder,
    /// The length of the values that had a base.
    recompressed_bytes: u64,
}

struct Item {
    record: Record,
    offset: u32,
    len: u32,
    crc: u32,
}

/// The records that were considered for a file.
#[derive(Default)]
pub(crate) struct Considered {
    /// The position after the last one, unless only older ones were taken.
    pub(crate) end: Option<Position>,
    /// Those that stay in memory because they are bases.
    pub(crate) bases: Vec<Position>,
}

/// The contents of a file, whose records are still to be made.
pub(crate) struct Encoded {
    key: Option<WriteKey>,
    size_bytes: u64,
    items: Vec<Item>,
}

/// What decides which values go into a file.
#[derive(Clone, Copy)]
pub(crate) struct Choice {
    kept_bytes: u64,
    file_bytes: u64,
    value_bytes_min: usize,
    recompressed_bytes_max: u64,
}

impl Choice {
    /// Takes the result of [`super::due`].
    pub(crate) fn new(config: &NodeConfig, kept_bytes: u64) -> Choice {
        let value_bytes_min = config.value_file_value_bytes_min.max(1);
        let recompressed_bytes_max = if config.background_threads > 0 { u64::MAX } else { RECOMPRESSED_BYTES_PER_STEP };
        Choice { kept_bytes, file_bytes: config.value_file_bytes, value_bytes_min, recompressed_bytes_max }
    }

    /// Returns whether `record` is an old version that is so small in memory, with its share of its base, that writing
    /// it without the base would cost much and free little. A key's newest version never is: no compaction would free
    /// its base.
    fn is_small_delta(self, mvcc: &Mvcc, record: &Record) -> bool {
        let Some(base) = record.base() else { return false };
        let share_bytes = base.stored_len() as u64 / mvcc.history.bases.dependents(base.at()).max(1);
        let bytes_max = self.value_bytes_min.min(record.value_len() / DELTA_PARTS);
        record.stored_len() as u64 + share_bytes < bytes_max as u64
            && mvcc.newest(record.key()).is_some_and(|newest| newest.at() > record.at())
    }
}

impl Builder {
    /// Takes a key that was generated for [`VALUE_FILE_MAGIC`], or none for a plaintext file.
    pub(crate) fn new(key: Option<WriteKey>) -> Builder {
        let bytes = VALUE_FILE_MAGIC.to_vec();
        Builder { key, bytes, items: Vec::new(), encoder: Encoder::default(), recompressed_bytes: 0 }
    }

    /// Returns the master key, or `None` for plaintext.
    pub(crate) fn master_key(&self) -> Option<KeyId> {
        self.key.as_ref().map(|key| key.master.id())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Returns whether the file has reached `file_bytes`. It takes at least one value.
    pub(crate) fn is_full(&self, file_bytes: u64) -> bool {
        !self.is_empty() && self.bytes.len() as u64 >= file_bytes
    }

    fn is_complete(&self, choice: Choice) -> bool {
        self.is_full(choice.file_bytes) || self.recompressed_bytes >= choice.recompressed_bytes_max
    }

    /// Reserves capacity for `bytes` more, so that the buffer does not double.
    pub(crate) fn reserve(&mut self, bytes: u64) {
        self.bytes.reserve_exact((bytes + bytes / 16) as usize);
    }

    /// Adds the oldest large values of `mvcc` that are in memory, and are no bases.
    pub(crate) fn take_oldest(&mut self, mvcc: &Mvcc, choice: Choice) -> Considered {
        let history = &mvcc.history;
        self.reserve(choice.file_bytes);
        for at in history.passed.iter().filter(|at| !history.bases.is_needed(**at)) {
            if self.is_complete(choice) {
                break;
            }
            self.add_resident(history.get(*at).expect("a passed record is in the history"));
        }
        let mut considered = Considered::default();
        let mut unplaced_bytes = history.unplaced_bytes();
        for record in history.range(history.place_next..).take(PASSED_RECORDS_MAX) {
            if self.is_complete(choice) || unplaced_bytes <= choice.kept_bytes {
                break;
            }
            unplaced_bytes -= record.encoded_len() as u64;
            considered.end = Some(record.at().next());
            // A short value that is compressed moves, too, because it keeps its base in memory.
            let is_large = record.value_len() >= choice.value_bytes_min || record.base().is_some();
            if record.is_on_disk() || !is_large {
                continue;
            }
            if history.bases.is_needed(record.at()) {
                considered.bases.push(record.at());
            } else if !choice.is_small_delta(mvcc, record) {
                self.add_resident(record);
            }
        }
        considered
    }

    /// Adds a value that is in memory. One that has a base is compressed again without it.
    fn add_resident(&mut self, record: &Record) {
        if record.base().is_none() {
            return self.add(record, record.stored_contents().value);
        }
        let value = record.value();
        self.recompressed_bytes += value.len() as u64;
        let frame = self.encoder.compress(&value, &[]);
        self.add(record, frame.as_deref().unwrap_or(&value));
    }

    /// Adds the value of `record`, given as it is or as a frame without a base.
    pub(crate) fn add(&mut self, record: &Record, stored: &[u8]) {
        let start = self.bytes.len();
        match &mut self.key {
            Some(key) => key.seal(encryption::Position { offset: start as u64, crc: 0 }, &[], stored, &mut self.bytes),
            None => self.bytes.extend_from_slice(stored),
        }
        self.items.push(Item {
            record: record.clone(),
            offset: u32::try_from(start).expect("a value file is shorter than 4 GiB"),
            len: u32::try_from(stored.len()).expect("a value is shorter than 4 GiB"),
            crc: crc32c::crc32c(&self.bytes[start..]),
        });
    }

    /// Returns the bytes of the file, and what refers to them.
    pub(crate) fn finish(self) -> (Vec<u8>, Encoded) {
        let Builder { key, bytes, items, .. } = self;
        let size_bytes = bytes.len() as u64;
        (bytes, Encoded { key, size_bytes, items })
    }
}

impl Encoded {
    /// Returns the records that refer to the file, given its number and its reader.
    pub(crate) fn into_records(self, number: u64, reader: Option<Arc<dyn ValueReader>>) -> Vec<Record> {
        let Encoded { key, size_bytes, items } = self;
        let file = Arc::new(ValueFile { number, size_bytes, key: key.map(WriteKey::finish), reader });
        let moved =
            |Item { record, offset, len, crc }| record.moved_to(Location { file: file.clone(), offset, len, crc });
        items.into_iter().map(moved).collect()
    }
}
