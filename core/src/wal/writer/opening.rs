//! Opens the WAL for writing: cleans up after a crash or creates a new WAL, and increments the boot count.
//!
//! The only way to order disk operations is to wait for them, so each stage starts when the previous one has completed.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, FileName};
use crate::encryption::{Entropy, MasterKey};
use crate::log::HardState;
use crate::types::{DiskOp, LogIndex, Term, WriteId};

use super::super::payload::{Payload, header_bytes_max};
use super::super::segment::{SegmentName, Segments, temporary_file};
use super::super::watermark::{Position, WATERMARK_FILE_BYTES, Watermark, watermark_file, watermark_temporary_file};
use super::super::{SECTOR_BYTES, WAL_DIR, WalConfig};
use super::cut::NextSegment;
use super::watermarking::Watermarks;
use super::{Current, KeysInUse, Op, OpKind, Sealing, Writer};

/// A torn tail is zeroed with writes of this many bytes.
const ZEROS_BYTES: u64 = 64 << 10;

/// The name of a new WAL's first segment.
pub(in super::super) const FIRST_SEGMENT: SegmentName = SegmentName { seq: 0, index: LogIndex(0) };

/// The results of recovery that [`Writer::open`] needs in order to resume writing.
#[derive(Clone, Debug)]
pub struct WriterStart {
    /// The number of this boot.
    pub(in super::super) boot: u64,
    /// Files to remove before anything else.
    pub(in super::super) leftovers: Vec<FileName>,
    /// Segments that the newest watermark has released. They are removed once it is known to be durable.
    pub(in super::super) released: Vec<SegmentName>,
    /// The live segments, oldest first; empty if the WAL must be created.
    pub(in super::super) segments: Vec<SegmentName>,
    /// The name of the first segment, if the WAL must be created.
    pub(in super::super) first_segment: SegmentName,
    /// The end of the last segment.
    pub(in super::super) tail: TailStart,
    /// The newest watermark, with any loss that this recovery found added to it.
    pub(in super::super) watermark: Watermark,
    /// Whether this recovery found a new loss, which must be durable before the corrupt tail is zeroed.
    pub(in super::super) records_loss: bool,
    /// The newest hard state.
    pub(in super::super) hard_state: HardState,
    /// The newest hard state that has a record. `hard_state` may be higher, from entries and snapshot records.
    pub(in super::super) recorded_state: HardState,
    /// The master keys of the recovered records.
    pub(in super::super) keys: KeysInUse,
    /// The last index of the log.
    pub(in super::super) last_index: LogIndex,
    /// The last entry record of the log.
    pub(in super::super) last_entry: (LogIndex, Term),
    /// The index of the newest snapshot record, if no entry follows it.
    pub(in super::super) trailing_snapshot: Option<LogIndex>,
}

/// The position at which writing resumes.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct TailStart {
    /// The segment's allocated size.
    pub(in super::super) size_bytes: u64,
    /// The end of its last record.
    pub(in super::super) offset: u64,
    /// The running checksum there.
    pub(in super::super) crc: u32,
    /// What has to be zeroed first.
    pub(in super::super) torn: Range<u64>,
    /// The records after the watermark, which are not proven durable.
    pub(in super::super) unproven: Bytes,
}

/// The stage that opening the WAL is waiting to complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The recovered watermark is being fsynced, before the other slot is overwritten.
    SyncingWatermark,
    /// The possible loss of entries is being recorded, before the corrupt tail is zeroed.
    RecordingLoss,
    /// Leftover files are being removed, the tail zeroed, and the recovered records rewritten and fsynced.
    Cleaning,
    /// The directory is being fsynced, to make those removals durable.
    SyncingCleaned,
    /// The first segment and the watermark file are being allocated.
    Allocating,
    /// Both are being written and fsynced under their temporary names.
    Creating,
    /// The first segment is being renamed.
    NamingSegment,
    /// The first segment's name is being made durable.
    SyncingSegment,
    /// The watermark file is being renamed. This comes last, because it makes the WAL exist.
    NamingWatermarkFile,
    /// The watermark file's name is being made durable.
    SyncingWatermarkName,
    /// A watermark with the new boot number is being written and fsynced.
    CountingBoot,
    /// Opening is complete.
    Open,
}

impl Writer {
    /// Starts opening the WAL from the results of recovery. Appends are buffered until [`Writer::is_open`]. The driver
    /// must create a file's parent directory when it creates the file.
    pub fn open(config: WalConfig, start: WriterStart, disk: &mut DiskQueue) -> Writer {
        Writer::open_encrypted(config, start, (None, None), disk)
    }

    /// Like [`Writer::open`], with the active master key and the entropy of a node that has a keyring.
    pub(crate) fn open_encrypted(
        config: WalConfig,
        start: WriterStart,
        keys: (Option<MasterKey>, Option<Entropy>),
        disk: &mut DiskQueue,
    ) -> Writer {
        let mut writer = Writer {
            sealing: Sealing::new((config.node_id, config.cluster_id), start.keys, keys),
            config,
            boot: start.boot,
            ops: BTreeMap::new(),
            stage: Stage::Cleaning,
            stopping: false,
            rest_is_due: false,
            pending: VecDeque::new(),
            pending_bytes: 0,
            last_id: WriteId(0),
            issued_id: WriteId(0),
            durable_id: WriteId(0),
            open_id: WriteId(0),
            writes: VecDeque::new(),
            unsynced_bytes: 0,
            synced: DiskOp(0),
            segments: Segments::new(start.segments),
            first_segment: start.first_segment,
            current: Current { size_bytes: start.tail.size_bytes, offset: start.tail.offset, crc: start.tail.crc },
            next: NextSegment::default(),
            yields: false,
            defers: false,
            watermarks: Watermarks::after(start.watermark, start.released),
            torn: start.tail.torn,
            unproven: start.tail.unproven,
            leftovers: start.leftovers,
            appended_state: start.recorded_state,
            written_state: start.recorded_state,
            last_index: start.last_index,
            last_entry: start.last_entry,
            trailing_snapshot: start.trailing_snapshot,
            snapshot_segment: None,
            denied: Vec::new(),
        };
        // Recovery raised the hard state from entries or snapshot records, which may later be overwritten or released.
        // So write it as a record of its own.
        if start.hard_state != start.recorded_state {
            writer.last_id.0 += 1;
            writer.open_id = writer.last_id;
            writer.appended_state = start.hard_state;
            writer.push(Payload::HardState(start.hard_state), true);
        }
        if start.records_loss {
            writer.stage = Stage::SyncingWatermark;
            writer.rewrite_watermark(disk);
        } else {
            writer.stage = writer.clean(disk);
        }
        writer.enter_next_stages(disk);
        writer
    }

    /// Removes temporary files, and zeroes the space after the last valid record.
    fn clean(&mut self, disk: &mut DiskQueue) -> Stage {
        let leftovers = std::mem::take(&mut self.leftovers);
        if self.segments.is_empty() && leftovers.is_empty() {
            // The directory may not exist yet: there is nothing to sync.
            return Stage::SyncingCleaned;
        }
        for file in leftovers {
            self.issue_stage(DiskAction::Remove { file }, disk);
        }
        if !self.segments.is_empty() {
            self.watermarks.durable = self.position();
            self.rewrite_unproven(disk);
            self.zero(self.behind_the_end(), disk);
            self.issue_stage(DiskAction::Sync { file: self.current_file() }, disk);
            self.rewrite_watermark(disk);
        }
        Stage::Cleaning
    }

    /// Rewrites the recovered records after the watermark. They may exist only in the page cache, after a process crash
    /// or a failed fsync. After a failed fsync, operating systems mark the unwritten pages clean, so that reads return
    /// them and another fsync succeeds without writing ("Can Applications Recover from fsync Failures?", Rebello et
    /// al., ATC 2020). Rewriting bytes that are already on disk cannot tear them.
    fn rewrite_unproven(&mut self, disk: &mut DiskQueue) {
        let bytes = std::mem::take(&mut self.unproven);
        if !bytes.is_empty() {
            let offset = self.current.offset - bytes.len() as u64;
            self.issue_stage(DiskAction::Append { file: self.current_file(), offset, bytes }, disk);
        }
    }

    /// Rewrites and fsyncs the recovered watermark, which may also exist only in the page cache.
    fn rewrite_watermark(&mut self, disk: &mut DiskQueue) {
        let watermark = self.watermarks.newest;
        let (file, offset, bytes) = (watermark_file(), watermark.slot_offset(), watermark.encode());
        self.issue_stage(DiskAction::Append { file: file.clone(), offset, bytes }, disk);
        self.issue_stage(DiskAction::Sync { file }, disk);
    }

    /// Returns the range to zero after the last record. It covers everything that may have been in flight, even if it
    /// read as zeros: an earlier boot may have zeroed it only in the page cache, and its fsync may have failed.
    fn behind_the_end(&self) -> Range<u64> {
        let in_flight_end = self.torn.start.saturating_add(self.watermarks.newest.in_flight_bytes_max);
        self.torn.start..self.torn.end.max(in_flight_end.min(self.current.size_bytes))
    }

    /// Zeroes a torn tail, so that no part of it can later be mistaken for a record.
    fn zero(&mut self, torn: Range<u64>, disk: &mut DiskQueue) {
        let zeros = Bytes::from_static(&[0; ZEROS_BYTES as usize]);
        for offset in torn.clone().step_by(ZEROS_BYTES as usize) {
            let bytes = zeros.slice(..ZEROS_BYTES.min(torn.end - offset) as usize);
            self.issue_stage(DiskAction::Append { file: self.current_file(), offset, bytes }, disk);
        }
    }

    fn issue_stage(&mut self, action: DiskAction, disk: &mut DiskQueue) {
        let allocate_bytes = match action {
            DiskAction::Allocate { size_bytes, .. } => size_bytes,
            _ => 0,
        };
        self.issue(OpKind::Stage { allocate_bytes }, action, disk);
    }

    pub(super) fn on_stage_done(&mut self, disk: &mut DiskQueue) {
        self.enter_next_stages(disk);
    }

    /// Remembers an allocation that failed because the disk is full, for a later retry.
    pub(super) fn deny_stage(&mut self, op: Op) {
        let OpKind::Stage { allocate_bytes } = op.kind else { unreachable!("a stage allocated") };
        self.denied.push((op.file, allocate_bytes));
    }

    pub(super) fn is_denied_opening(&self) -> bool {
        !self.denied.is_empty()
    }

    pub(super) fn retry_stage(&mut self, disk: &mut DiskQueue) {
        for (file, size_bytes) in std::mem::take(&mut self.denied) {
            self.issue_stage(DiskAction::Allocate { file, size_bytes }, disk);
        }
    }

    /// Advances through the stages until one has outstanding operations or the WAL is open.
    fn enter_next_stages(&mut self, disk: &mut DiskQueue) {
        while self.ops.is_empty() && self.denied.is_empty() && !self.is_ready() {
            self.stage = self.enter_stage_after(self.stage, disk);
        }
    }

    fn enter_stage_after(&mut self, stage: Stage, disk: &mut DiskQueue) -> Stage {
        let sync_dir = DiskAction::SyncDir { dir: WAL_DIR.into() };
        match stage {
            Stage::SyncingWatermark => {
                // Keep the watermark's other fields: they still describe the tail, which is not zeroed yet.
                let found = self.watermarks.newest;
                self.put_watermark(Watermark { sequence: found.next_sequence(0), boot: self.boot, ..found }, disk);
                Stage::RecordingLoss
            }
            Stage::RecordingLoss => self.clean(disk),
            Stage::Cleaning => {
                self.issue_stage(sync_dir, disk);
                Stage::SyncingCleaned
            }
            Stage::SyncingCleaned if !self.segments.is_empty() => {
                self.put_watermark(self.current_watermark(), disk);
                Stage::CountingBoot
            }
            Stage::SyncingCleaned => {
                let size_bytes = self.segment_bytes().max(header_bytes_max().next_multiple_of(SECTOR_BYTES));
                self.issue_stage(DiskAction::Allocate { file: temporary_file(0), size_bytes }, disk);
                let size_bytes = WATERMARK_FILE_BYTES;
                self.issue_stage(DiskAction::Allocate { file: watermark_temporary_file(), size_bytes }, disk);
                Stage::Allocating
            }
            Stage::Allocating => {
                self.create(disk);
                Stage::Creating
            }
            Stage::Creating => {
                self.issue_stage(DiskAction::Rename { from: temporary_file(0), to: self.first_segment.file() }, disk);
                Stage::NamingSegment
            }
            Stage::NamingSegment => {
                self.issue_stage(sync_dir, disk);
                Stage::SyncingSegment
            }
            Stage::SyncingSegment => {
                self.issue_stage(DiskAction::Rename { from: watermark_temporary_file(), to: watermark_file() }, disk);
                Stage::NamingWatermarkFile
            }
            Stage::NamingWatermarkFile => {
                self.issue_stage(sync_dir, disk);
                Stage::SyncingWatermarkName
            }
            Stage::SyncingWatermarkName | Stage::CountingBoot | Stage::Open => Stage::Open,
        }
    }

    /// Writes the first segment's header and the first watermark, both under temporary names.
    fn create(&mut self, disk: &mut DiskQueue) {
        let mut crc = 0;
        let header = self.sealing.header(self.first_segment, &mut crc, None);
        self.sealing.enter_next_segment();
        let size_bytes = self.segment_bytes().max(header_bytes_max().next_multiple_of(SECTOR_BYTES));
        self.current = Current { size_bytes, offset: header.len() as u64, crc };
        self.segments.push(self.first_segment);
        let segment = self.first_segment.seq;
        self.watermarks.durable = Position { segment, offset: self.current.offset, ..Position::default() };
        let file = temporary_file(0);
        self.issue_stage(DiskAction::Append { file: file.clone(), offset: 0, bytes: Bytes::from(header) }, disk);
        self.issue_stage(DiskAction::Sync { file }, disk);
        let watermark = self.current_watermark();
        let (file, offset, bytes) = (watermark_temporary_file(), watermark.slot_offset(), watermark.encode());
        self.issue_stage(DiskAction::Append { file: file.clone(), offset, bytes }, disk);
        self.issue_stage(DiskAction::Sync { file }, disk);
        self.watermarks.begin(watermark);
    }

    /// Advances the opening stages that wait for a durable watermark.
    pub(super) fn on_opening_watermark_durable(&mut self, disk: &mut DiskQueue) {
        match self.stage {
            Stage::RecordingLoss => self.enter_next_stages(disk),
            Stage::CountingBoot => self.stage = Stage::Open,
            _ => {}
        }
    }
}
