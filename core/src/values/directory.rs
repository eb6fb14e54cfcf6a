//! The value files on a member's disk, and the reads from them that its steps have issued.

use std::collections::BTreeMap;

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, FileName};
use crate::encryption::KeyId;
use crate::input::{DiskError, DiskReply, Listing};
use crate::state_machine::value_file::{parse_value_file_name, value_file_name};
use crate::state_machine::{Record, StoreView, Unreadable};
use crate::types::{CallId, DiskOp, LogIndex, NodeId};

/// One read covers neighbouring values up to this size.
const READ_BYTES_MAX: u64 = 1 << 20;

/// It also covers a gap of up to this size between two of them.
const GAP_BYTES_MAX: u64 = 16 << 10;

/// Who waits for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The next entry.
    Apply,
    /// A write to a sole member, which is not appended yet.
    Admit(CallId),
    /// A peer that repairs its own copy.
    Peer(NodeId),
    /// The snapshot of this index, for a follower.
    Snapshot(NodeId, LogIndex),
    /// A follower that needs entries which are no longer in memory.
    Log,
    /// The scrub or the collection of a whole file.
    File,
}

/// A record, and its verified value or frame.
pub(crate) type Fetched = (Record, Result<Vec<u8>, Box<Unreadable>>);

struct Read {
    purpose: Purpose,
    offset: u64,
    records: Vec<Record>,
}

/// What is known of a file on the disk.
#[derive(Clone, Copy)]
pub(crate) struct Listed {
    pub(crate) size_bytes: u64,
    /// Its master key, or `None` for plaintext. It is unknown for a file that no loaded checkpoint has named.
    pub(crate) key: Option<Option<KeyId>>,
}

/// The value files that exist or are being written, whether or not anything refers to them.
pub(crate) struct ValueDirectory {
    pub(crate) files: BTreeMap<u64, Listed>,
    /// The sum of their sizes.
    listed_bytes: u64,
    /// How much disk space new files may still take.
    pub(crate) granted_bytes: u64,
    last_number: u64,
    reads: BTreeMap<DiskOp, Read>,
}

impl Default for ValueDirectory {
    fn default() -> ValueDirectory {
        ValueDirectory::new(&Listing::default())
    }
}

impl ValueDirectory {
    pub(crate) fn new(listing: &Listing) -> ValueDirectory {
        let listed = |(name, size_bytes): &(String, u64)| {
            Some((parse_value_file_name(name)?, Listed { size_bytes: *size_bytes, key: None }))
        };
        let files: BTreeMap<u64, Listed> = listing.files.iter().filter_map(listed).collect();
        let last_number = files.keys().next_back().copied().unwrap_or(0);
        let listed_bytes = files.values().map(|listed| listed.size_bytes).sum();
        ValueDirectory { files, listed_bytes, granted_bytes: u64::MAX, last_number, reads: BTreeMap::new() }
    }

    /// Lists a new file.
    pub(crate) fn add(&mut self, number: u64, listed: Listed) {
        self.listed_bytes += listed.size_bytes;
        self.files.insert(number, listed);
    }

    /// Returns the size that the files have, or will have.
    pub(crate) fn listed_bytes(&self) -> u64 {
        self.listed_bytes
    }

    /// Takes the keys of a loaded checkpoint's files. Returns those files that are missing or too short.
    pub(crate) fn recognize(&mut self, view: &StoreView) -> Vec<u64> {
        let mut incomplete = Vec::new();
        for used in view.store.mvcc.history.files.iter() {
            let file = &used.file;
            let listed = self.files.entry(file.number).or_insert(Listed { size_bytes: 0, key: None });
            listed.key = Some(file.master_key());
            incomplete.extend((listed.size_bytes < file.size_bytes).then_some(file.number));
        }
        incomplete
    }

    /// Keeps new files from getting the number of one that a checkpoint names, but the disk has lost.
    pub(crate) fn reserve_number(&mut self, number: u64) {
        self.last_number = self.last_number.max(number);
    }

    /// Returns whether this run has had a file.
    pub(crate) fn is_used(&self) -> bool {
        self.last_number > 0
    }

    /// Returns the number of the newest file, or 0.
    pub(crate) fn last_number(&self) -> u64 {
        self.last_number
    }

    /// Returns the number for a new file. No append ever goes to a file of an earlier start.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Removes the files that are not `is_needed`. A reader that the driver has opened outlasts that.
    pub(crate) fn remove_unneeded(&mut self, is_needed: impl Fn(u64) -> bool, disk: &mut DiskQueue) {
        for (number, listed) in self.files.extract_if(.., |number, _| !is_needed(*number)) {
            self.listed_bytes -= listed.size_bytes;
            disk.issue(DiskAction::Remove { file: value_file_name(number).into() });
        }
    }

    /// Starts to read the values of `records`, which must be on disk.
    pub(crate) fn read(&mut self, purpose: Purpose, mut records: Vec<Record>, disk: &mut DiskQueue) {
        let place = |record: &Record| {
            let location = record.location().expect("the value is on disk");
            (location.file.number, location.span())
        };
        records.sort_by_key(|record| (place(record).0, place(record).1.start));
        let mut records = records.into_iter().peekable();
        while let Some(first) = records.next() {
            let (number, mut span) = place(&first);
            let mut together = vec![first];
            while let Some((next_number, next)) = records.peek().map(place)
                && next_number == number
                && next.start <= span.end + GAP_BYTES_MAX
                && next.end - span.start <= READ_BYTES_MAX
            {
                span.end = span.end.max(next.end);
                together.extend(records.next());
            }
            self.issue(purpose, number, span, together, disk);
        }
    }

    /// Starts to read a part of a file, for [`Purpose::File`].
    pub(crate) fn read_file(&mut self, number: u64, span: std::ops::Range<u64>, disk: &mut DiskQueue) -> DiskOp {
        self.issue(Purpose::File, number, span, Vec::new(), disk)
    }

    fn issue(
        &mut self,
        purpose: Purpose,
        number: u64,
        span: std::ops::Range<u64>,
        records: Vec<Record>,
        disk: &mut DiskQueue,
    ) -> DiskOp {
        let file = FileName::from(value_file_name(number));
        let op = disk.issue(DiskAction::Read { file, offset: span.start, len: span.end - span.start });
        self.reads.insert(op, Read { purpose, offset: span.start, records });
        op
    }

    /// Returns whether a read for `purpose` is outstanding.
    pub(crate) fn is_reading(&self, purpose: Purpose) -> bool {
        self.reads.values().any(|read| read.purpose == purpose)
    }

    /// Takes the result of a disk operation, if that was one of these reads. An error of such a read halts no member.
    pub(crate) fn read_done(
        &mut self,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
    ) -> Option<(Purpose, Vec<Fetched>)> {
        let Read { purpose, offset, records } = self.reads.remove(&op)?;
        let fetched = |record: Record| {
            let stored = open(&record, offset, result);
            (record, stored)
        };
        Some((purpose, records.into_iter().map(fetched).collect()))
    }
}

/// Returns the verified value or frame of `record`, given the result of a read at `offset` of its file.
pub(crate) fn open(
    record: &Record,
    offset: u64,
    result: &Result<DiskReply, DiskError>,
) -> Result<Vec<u8>, Box<Unreadable>> {
    let location = record.location().expect("the value is on disk");
    match result {
        Ok(DiskReply::Data(read)) => location.open_within(offset, read).map_err(|why| Unreadable::new(record, why)),
        Err(DiskError::Io(why)) => Err(Unreadable::new(record, why.as_str())),
        Ok(DiskReply::Done) | Err(DiskError::NoSpace) => unreachable!("a read gives data or an I/O error"),
    }
}
