//! WAL segment file names, in etcd's format (contract, section 7).

use std::collections::VecDeque;
use std::fmt;

use crate::effect::FileName;
use crate::input::Listing;
use crate::types::LogIndex;

use super::{NUMBER_MAX, WAL_DIR};

/// The name of a segment: its sequence number and the first entry index that it may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentName {
    /// The sequence number, which counts up from 0.
    pub(super) seq: u64,
    /// The log's last index plus one when the segment was started; 0 for the very first segment. Every live entry from
    /// this index on is in this segment or a later one. It can be lower than the previous segment's if entries were
    /// overwritten.
    pub(super) index: LogIndex,
}

impl SegmentName {
    /// Returns the file name, relative to the data directory.
    pub(super) fn file(self) -> FileName {
        format!("{WAL_DIR}/{self}").into()
    }

    /// Parses a file name without its directory. Returns `None` if it is not a segment name.
    pub(super) fn parse(name: &str) -> Option<SegmentName> {
        let (seq, index) = name.strip_suffix(".wal")?.split_once('-')?;
        let parsed = SegmentName {
            seq: u64::from_str_radix(seq, 16).ok()?,
            index: LogIndex(u64::from_str_radix(index, 16).ok()?),
        };
        let is_ours = parsed.seq <= NUMBER_MAX && parsed.index.0 <= NUMBER_MAX && parsed.to_string() == name;
        is_ours.then_some(parsed)
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}.wal", self.seq, self.index.0)
    }
}

/// Returns the segments in a directory listing with their sizes, oldest first.
pub(super) fn segments_of(listing: &Listing) -> Vec<(SegmentName, u64)> {
    let name_of = |file: &str| SegmentName::parse(file.strip_prefix(WAL_DIR)?.strip_prefix('/')?);
    let mut segments: Vec<(SegmentName, u64)> =
        listing.files.iter().filter_map(|(file, size_bytes)| Some((name_of(file)?, *size_bytes))).collect();
    segments.sort();
    segments
}

/// The live segments of a WAL, oldest first. Records are appended to the last one, whose file name is cached.
#[derive(Debug, Default)]
pub(super) struct Segments {
    names: VecDeque<SegmentName>,
    /// The file of the last one.
    file: Option<FileName>,
}

impl Segments {
    /// Creates the list from segment names, oldest first.
    pub(super) fn new(names: Vec<SegmentName>) -> Segments {
        Segments { file: names.last().map(|name| name.file()), names: names.into() }
    }

    /// Whether there is no log yet.
    pub(super) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// The segments, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = SegmentName> + '_ {
        self.names.iter().copied()
    }

    /// Returns the oldest segment.
    ///
    /// # Panics
    /// Panics if there are no segments.
    pub(super) fn first(&self) -> SegmentName {
        *self.names.front().expect("an open log has a segment")
    }

    /// Returns the segment that records are appended to.
    ///
    /// # Panics
    /// Panics if there are no segments.
    pub(super) fn last(&self) -> SegmentName {
        *self.names.back().expect("an open log has a segment")
    }

    /// Returns the file name of the last segment.
    ///
    /// # Panics
    /// Panics if there are no segments.
    pub(super) fn last_file(&self) -> FileName {
        self.file.clone().expect("an open log has a segment")
    }

    /// Adds a segment, to which records are appended from now on.
    pub(super) fn push(&mut self, name: SegmentName) {
        self.names.push_back(name);
        self.file = Some(name.file());
    }

    /// Removes and returns the segments before `kept`.
    pub(super) fn drain_before(&mut self, kept: SegmentName) -> impl Iterator<Item = SegmentName> + '_ {
        self.names.drain(..self.names.partition_point(|name| name.seq < kept.seq))
    }

    /// Removes and returns the oldest segment if the next one starts at or before `index`.
    pub(super) fn pop_before(&mut self, index: LogIndex) -> Option<SegmentName> {
        let holds_nothing_else = self.names.get(1).is_some_and(|second| second.index <= index);
        if holds_nothing_else { self.names.pop_front() } else { None }
    }
}

/// Returns the temporary file name under which segment `seq` is prepared.
pub(super) fn temporary_file(seq: u64) -> FileName {
    format!("{WAL_DIR}/{seq:016x}.tmp").into()
}
