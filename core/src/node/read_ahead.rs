//! The reads of recovery. It parses files front to back, so the next reads can run while it parses the last one.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::config::NodeConfig;
use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, FileName, HaltReason};
use crate::input::{DiskError, DiskReply, Listing};
use crate::types::DiskOp;
use crate::wal::read_failed;

/// The number of reads in flight, if the node has background threads.
const READS_MAX: usize = 4;

/// The consecutive reads of one file that recovery has not taken yet. The first is the one that it waits for.
pub(super) struct ReadAhead {
    reads_max: usize,
    file: FileName,
    reads: VecDeque<Read>,
    /// All outstanding reads, including those whose data is no longer needed.
    in_flight: Vec<DiskOp>,
}

struct Read {
    op: DiskOp,
    offset: u64,
    end: u64,
    result: Option<Result<DiskReply, DiskError>>,
}

impl ReadAhead {
    pub(super) fn new(config: &NodeConfig) -> ReadAhead {
        let reads_max = if config.background_threads > 0 { READS_MAX } else { 1 };
        ReadAhead { reads_max, file: "".into(), reads: VecDeque::new(), in_flight: Vec::new() }
    }

    /// Makes this the read that [`ReadAhead::take`] returns next, and issues the ones that will probably follow it.
    pub(super) fn request(&mut self, file: FileName, offset: u64, len: u64, listing: &Listing, disk: &mut DiskQueue) {
        let size_bytes = listing.files.iter().find(|(name, _)| *name == *file).map_or(0, |(_, size)| *size);
        let is_same = |read: &Read| read.offset == offset && read.end == size_bytes.min(offset + len);
        if self.file != file || !self.reads.front().is_some_and(is_same) {
            self.file = file;
            self.reads.clear();
            self.issue(offset, len, disk);
        }
        while self.reads.len() < self.reads_max
            && let Some(offset) = self.reads.back().map(|read| read.end).filter(|end| *end < size_bytes)
        {
            self.issue(offset, len.min(size_bytes - offset), disk);
        }
    }

    fn issue(&mut self, offset: u64, len: u64, disk: &mut DiskQueue) {
        let op = disk.issue(DiskAction::Read { file: self.file.clone(), offset, len });
        self.reads.push_back(Read { op, offset, end: offset + len, result: None });
        self.in_flight.push(op);
    }

    /// Returns whether `op` is an outstanding read.
    pub(super) fn has(&self, op: DiskOp) -> bool {
        self.in_flight.contains(&op)
    }

    /// Returns whether the disk has completed all reads.
    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Stores the result of a read. An error counts only once recovery needs those bytes.
    pub(super) fn disk_done(&mut self, op: DiskOp, result: Result<DiskReply, DiskError>) {
        let at = self.in_flight.iter().position(|read| *read == op).expect("only reads are in flight");
        self.in_flight.remove(at);
        if let Some(read) = self.reads.iter_mut().find(|read| read.op == op) {
            read.result = Some(result);
        }
    }

    /// Returns the file and the data of the requested read, if it has completed.
    pub(super) fn take(&mut self) -> Result<Option<(FileName, Bytes)>, HaltReason> {
        let Some(result) = self.reads.front_mut().and_then(|read| read.result.take()) else { return Ok(None) };
        self.reads.pop_front();
        let DiskReply::Data(data) = result.map_err(|error| read_failed(&self.file, error))? else {
            unreachable!("a read gives data")
        };
        Ok(Some((self.file.clone(), data)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_read_halts_only_when_its_bytes_are_needed() {
        let mut ahead = ReadAhead { reads_max: 2, file: "".into(), reads: VecDeque::new(), in_flight: Vec::new() };
        let listing = Listing { files: vec![("file".into(), 2)] };
        ahead.request("file".into(), 0, 1, &listing, &mut DiskQueue::default());
        ahead.disk_done(ahead.in_flight[1], Err(DiskError::Io("bad sector".into())));
        ahead.disk_done(ahead.in_flight[0], Ok(DiskReply::Data("a".into())));
        assert!(matches!(ahead.take(), Ok(Some((_, data))) if data == "a"));
        assert!(ahead.take().is_err());
    }
}
