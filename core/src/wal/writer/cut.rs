//! Segment rotation. The next segment is preallocated, and is used once the current one is full and durable.
//!
//! The new segment's header is written and fsynced, then the file is renamed, then the directory is fsynced. Each step
//! waits for the one before, and the rename also waits until the previous segment is durable. A crash therefore never
//! leaves a gap or a segment without a header. The rename waits for the header's write as well as its fsync, because
//! the fsync may be reported before a write that then fails.

use bytes::Bytes;

use crate::disk_queue::DiskQueue;
use crate::effect::DiskAction;

use super::super::payload::header_bytes_max;
use super::super::segment::{SegmentName, temporary_file};
use super::super::watermark::Position;
use super::super::{SECTOR_BYTES, WAL_DIR};
use super::{Current, OpKind, Writer};

/// The state of the next segment's preparation.
#[derive(Debug, Default)]
pub(super) struct NextSegment {
    size_bytes: u64,
    state: NextState,
    /// Whether the last completed allocation found the disk full. It stays set during a retry.
    lacks_space: bool,
    /// Whether a record waits for that allocation.
    is_awaited: bool,
}

#[derive(Debug, Default)]
enum NextState {
    /// Its allocation has not started.
    #[default]
    Absent,
    /// Its file is being allocated.
    Allocating,
    /// The allocation failed because the disk is full.
    Denied,
    /// Its file is allocated.
    Ready,
    /// Its header is being written and synced.
    Header { name: SegmentName, begun: Current },
    /// It is being renamed from its temporary name.
    Renaming { name: SegmentName, begun: Current },
    /// The directory is being fsynced, to make the rename durable.
    SyncingDir { name: SegmentName, begun: Current },
}

impl NextSegment {
    pub(super) fn is_allocated(&self) -> bool {
        matches!(self.state, NextState::Ready)
    }

    pub(super) fn is_denied(&self) -> bool {
        matches!(self.state, NextState::Denied)
    }

    /// Returns whether the last allocation failed because the disk is full.
    pub(super) fn lacks_space(&self) -> bool {
        self.lacks_space
    }

    /// Returns whether a rotation is in progress, so that the current segment accepts no more writes.
    pub(super) fn is_cutting(&self) -> bool {
        matches!(self.state, NextState::Header { .. } | NextState::Renaming { .. } | NextState::SyncingDir { .. })
    }

    pub(super) fn deny(&mut self) {
        self.state = NextState::Denied;
        self.lacks_space = true;
    }

    pub(super) fn on_allocated(&mut self) {
        self.state = NextState::Ready;
        self.lacks_space = false;
        self.is_awaited = false;
    }
}

impl Writer {
    /// Returns whether a record cannot be written, because the disk has had no space for the next segment.
    pub(crate) fn waits_for_segment(&self) -> bool {
        self.next.is_awaited
    }

    /// Returns whether the disk has yet to answer the allocation of the next segment.
    pub(crate) fn is_allocating(&self) -> bool {
        matches!(self.next.state, NextState::Allocating)
    }

    /// Preallocates the next segment as soon as the current one is in use.
    pub(super) fn allocate_ahead(&mut self, disk: &mut DiskQueue) {
        if matches!(self.next.state, NextState::Absent) && !self.stopping && !self.defers {
            self.next.size_bytes = self.segment_bytes();
            if self.yields {
                self.next.deny();
            } else {
                self.allocate_next(disk);
            }
        }
    }

    pub(super) fn allocate_next(&mut self, disk: &mut DiskQueue) {
        let file = temporary_file(self.current_segment().seq + 1);
        let action = DiskAction::Allocate { file, size_bytes: self.next.size_bytes };
        self.issue(OpKind::AllocateNext, action, disk);
        self.next.state = NextState::Allocating;
    }

    /// Starts a rotation if the next segment is allocated and can hold `record_bytes`; otherwise allocates it.
    pub(super) fn begin_cut(&mut self, record_bytes: u64, disk: &mut DiskQueue) {
        let header_bytes = header_bytes_max() + self.sealing.header_overhead_bytes();
        let needed_bytes = (header_bytes + record_bytes).next_multiple_of(SECTOR_BYTES);
        match self.next.state {
            NextState::Absent => self.next.size_bytes = self.segment_bytes().max(needed_bytes),
            NextState::Ready if needed_bytes > self.next.size_bytes => self.next.size_bytes = needed_bytes,
            NextState::Ready => return self.write_header(disk),
            NextState::Denied => {
                self.next.is_awaited = true;
                return;
            }
            _ => return,
        }
        self.allocate_next(disk);
    }

    fn write_header(&mut self, disk: &mut DiskQueue) {
        if self.unsynced_bytes > 0 {
            self.sync_written(false, disk);
        }
        let name = SegmentName { seq: self.current_segment().seq + 1, index: self.last_index.next() };
        let mut crc = self.current.crc;
        let header = self.sealing.header(name, &mut crc, Some(self.written_state));
        let begun = Current { size_bytes: self.next.size_bytes, offset: header.len() as u64, crc };
        let file = temporary_file(name.seq);
        let action = DiskAction::Append { file: file.clone(), offset: 0, bytes: Bytes::from(header) };
        self.issue(OpKind::NextHeader, action, disk);
        self.issue(OpKind::NextHeader, DiskAction::Sync { file }, disk);
        self.next.state = NextState::Header { name, begun };
    }

    /// Renames the next segment once its header and all earlier writes are durable.
    pub(super) fn advance_cut(&mut self, disk: &mut DiskQueue) {
        let NextState::Header { name, begun } = self.next.state else { return };
        if !self.writes.is_empty() || self.is_under_way(OpKind::NextHeader) {
            return;
        }
        let action = DiskAction::Rename { from: temporary_file(name.seq), to: name.file() };
        self.issue(OpKind::NextRename, action, disk);
        self.next.state = NextState::Renaming { name, begun };
    }

    pub(super) fn on_next_renamed(&mut self, disk: &mut DiskQueue) {
        let NextState::Renaming { name, begun } = std::mem::take(&mut self.next.state) else {
            unreachable!("a segment was being renamed")
        };
        self.issue(OpKind::NextSyncDir, DiskAction::SyncDir { dir: WAL_DIR.into() }, disk);
        self.next.state = NextState::SyncingDir { name, begun };
    }

    /// Switches to the new segment, whose name is now durable.
    pub(super) fn on_next_durable(&mut self) {
        let NextState::SyncingDir { name, begun } = std::mem::take(&mut self.next.state) else {
            unreachable!("a segment's name was becoming durable")
        };
        assert!(self.writes.is_empty(), "a segment is left before it is durable");
        self.segments.push(name);
        self.watermarks.durable = Position { segment: name.seq, offset: begun.offset, ..self.watermarks.durable };
        self.watermarks.is_due = true;
        self.current = begun;
        self.sealing.enter_next_segment();
    }
}
