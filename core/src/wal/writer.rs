//! The WAL writer. It turns appends into disk actions, batching many of them into one write and one fsync (group
//! commit).
//!
//! A write is durable when an fsync issued after it completes. A new segment is used only once everything in the
//! current one is durable, so the durable part is always a prefix of the WAL. A failed write or fsync is never retried.

mod cut;
mod invariants;
mod opening;
mod releasing;
mod sealing;
mod watermarking;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, FileName, HaltReason};
use crate::input::{DiskError, DiskReply};
use crate::log::{Entry, HardState, SnapshotMeta};
use crate::types::{DiskOp, LogIndex, Term, WriteId};

use super::payload::Payload;
use super::segment::{SegmentName, Segments};
use super::watermark::Position;
use super::{SECTOR_BYTES, WalConfig};

use cut::NextSegment;
use opening::Stage;
pub use opening::WriterStart;
pub(super) use opening::{FIRST_SEGMENT, TailStart};
pub(super) use sealing::KeysInUse;
use sealing::Sealing;
use watermarking::Watermarks;

/// What changed in the WAL as a result of a disk completion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Whether the operation was issued by the WAL writer.
    pub ours: bool,
    /// The newest durable write, if it advanced. All earlier writes are durable too.
    pub durable: Option<WriteId>,
    /// Whether the WAL switched to a new segment.
    pub rotated: bool,
    /// Whether the next segment was allocated after an earlier attempt had found the disk full.
    pub regained_space: bool,
}

/// The priority of a write when the disk is full. The remaining WAL space is rationed: each variant may use more of it
/// than the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// A client write that this member proposes as leader.
    Proposal,
    /// Entries replicated from a leader that still has disk space.
    Replication,
    /// Entries that free space, or that the cluster needs in order to make progress.
    Relief,
}

/// Appends records to the WAL, and tracks which of them are durable.
#[derive(Debug)]
pub struct Writer {
    config: WalConfig,
    boot: u64,
    ops: BTreeMap<DiskOp, Op>,
    stage: Stage,
    stopping: bool,
    /// Whether the next flush also writes records that need no fsync, such as a changed commit index.
    rest_is_due: bool,

    pending: VecDeque<Pending>,
    pending_bytes: u64,
    last_id: WriteId,
    issued_id: WriteId,
    durable_id: WriteId,
    /// The write that opening the WAL queued, if any. The WAL is not open until it is durable.
    open_id: WriteId,
    writes: VecDeque<Write>,
    /// The bytes written since the last fsync was issued. Writes that nobody waits for are not followed by one.
    unsynced_bytes: u64,
    /// The newest completed fsync of the log.
    synced: DiskOp,

    segments: Segments,
    /// The name of the first segment, if the WAL is being created.
    first_segment: SegmentName,
    current: Current,
    next: NextSegment,
    /// Whether the next segment's allocation is suspended, to leave the free disk space to another writer.
    yields: bool,
    /// Whether the next segment is allocated only once it is needed.
    defers: bool,
    watermarks: Watermarks,
    sealing: Sealing,
    /// While opening: the range of the current segment that must be zeroed.
    torn: Range<u64>,
    /// While opening: the records after the watermark, which must be written again.
    unproven: Bytes,
    /// While opening: the files to remove.
    leftovers: Vec<FileName>,

    /// The newest hard state that was appended, written or not.
    appended_state: HardState,
    /// The newest hard state that was written.
    written_state: HardState,
    /// The last index of the log as written.
    last_index: LogIndex,
    /// The last entry record as written.
    last_entry: (LogIndex, Term),
    /// The index of the newest snapshot record, until an entry written after it is durable. Until then the entry at
    /// that index must be kept, because only its term shows whether the snapshot replaced the entries after it.
    trailing_snapshot: Option<LogIndex>,
    /// The segment that holds the newest snapshot record written in this boot.
    snapshot_segment: Option<u64>,
    /// The allocations of the first segment and the watermark file that failed for lack of space.
    denied: Vec<(FileName, u64)>,
}

/// A record that is queued for writing.
#[derive(Debug)]
struct Pending {
    id: WriteId,
    payload: Payload,
    /// An upper bound on its framed size.
    bytes_max: u64,
    /// Whether it must be written and fsynced promptly. Only a changed commit index may wait for a later write.
    must_sync: bool,
}

/// A write that is not known to be durable.
#[derive(Debug)]
struct Write {
    sync: DiskOp,
    /// The newest append that becomes durable with this write.
    id: WriteId,
    bytes: u64,
    end: Position,
    /// Whether it contains an entry that no snapshot record follows.
    ends_with_entry: bool,
}

/// The segment that records are appended to.
#[derive(Clone, Copy, Debug, Default)]
struct Current {
    size_bytes: u64,
    offset: u64,
    crc: u32,
}

/// An outstanding disk operation.
#[derive(Debug)]
struct Op {
    kind: OpKind,
    what: &'static str,
    file: FileName,
}

/// The purpose of a disk operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpKind {
    /// An operation that the current stage of opening waits for. `allocate_bytes` is its size if it is an allocation.
    Stage {
        allocate_bytes: u64,
    },
    LogAppend,
    LogSync,
    AllocateNext,
    /// The write or the fsync of the next segment's header.
    NextHeader,
    NextRename,
    NextSyncDir,
    /// The write or the fsync of a watermark.
    Watermark,
    UnsyncedWatermark,
    Release,
}

impl Writer {
    /// Returns the number of this boot, counted from 1. Once [`Writer::is_open`], no other boot that served requests
    /// has the same number.
    pub fn boot(&self) -> u64 {
        self.boot
    }

    /// Returns whether startup is complete: all recovered records and the new boot count are durable.
    pub fn is_open(&self) -> bool {
        self.is_ready() && self.durable_id >= self.open_id
    }

    /// Whether records may be written.
    pub(super) fn is_ready(&self) -> bool {
        self.stage == Stage::Open
    }

    /// Returns whether the shutdown requested by [`Writer::stop`] is complete.
    pub fn is_stopped(&self) -> bool {
        self.stopping
            && if self.is_ready() {
                self.is_idle() && !self.watermarks.is_writing() && self.watermarks.is_current()
            } else {
                self.is_denied_opening()
            }
    }

    /// Returns the newest durable write. All earlier writes are durable too.
    pub fn durable(&self) -> WriteId {
        self.durable_id
    }

    /// Returns an upper bound on the bytes that were appended but not yet written.
    pub fn pending_bytes(&self) -> u64 {
        self.pending_bytes
    }

    /// Returns the file names of the live segments, oldest first. For tests and tools.
    pub fn segment_files(&self) -> impl Iterator<Item = FileName> + '_ {
        self.segments.iter().map(|segment| segment.file())
    }

    /// Returns whether there is space for new proposals. There is none if the next segment could not be allocated and
    /// the current one has less than the reserve left. [`Writer::retry_allocate`] retries the allocation.
    pub fn has_space(&self) -> bool {
        self.has_space_for(0, Claim::Proposal)
    }

    /// Returns whether the last allocation failed because the disk is full. Appends must then fit into the current
    /// segment; see [`Writer::has_space_for`].
    pub fn lacks_space(&self) -> bool {
        if self.is_ready() { self.next.lacks_space() } else { self.is_denied_opening() }
    }

    /// Returns whether `bytes` of records may be appended in addition to those pending. If the next segment could not
    /// be allocated, they must fit into the current one and leave the reserve for higher-priority claims. The last
    /// quarter of the reserve is for votes and snapshot records, which are never rejected.
    pub fn has_space_for(&self, bytes: u64, claim: Claim) -> bool {
        if !self.is_ready() {
            return !self.is_denied_opening();
        }
        let reserve_bytes = match claim {
            Claim::Proposal => self.reserve_bytes(),
            Claim::Replication => self.reserve_bytes() / 2,
            Claim::Relief => self.reserve_bytes() / 4,
        };
        let available_bytes = self.current.size_bytes - self.current.offset;
        !self.lacks_space() || available_bytes >= self.pending_bytes + bytes + reserve_bytes
    }

    /// Returns the space reserved in the current segment for when no next segment can be allocated.
    fn reserve_bytes(&self) -> u64 {
        self.config.in_flight_bytes_max().min(self.segment_bytes() / 4)
    }

    fn segment_bytes(&self) -> u64 {
        self.config.segment_bytes.next_multiple_of(SECTOR_BYTES)
    }

    /// Queues a snapshot record for a durable checkpoint, then entries, then the hard state.
    ///
    /// Returns the write to wait for. Compare it with [`Writer::durable`] immediately, because it may be durable
    /// already: a change of only the commit index is not fsynced (contract, section 7), and goes out with the next
    /// write.
    ///
    /// An entry at an existing index overwrites that entry and all later ones. A snapshot record replaces the whole log
    /// if its index is beyond the last entry, or if its term differs from that of the entry at its index.
    pub fn append(
        &mut self,
        entries: impl IntoIterator<Item = Entry, IntoIter: ExactSizeIterator>,
        hard_state: Option<HardState>,
        snapshot: Option<SnapshotMeta>,
    ) -> WriteId {
        let entries = entries.into_iter();
        assert!(!self.stopping, "append to a WAL that is stopping");
        let hard_state = hard_state.filter(|state| *state != self.appended_state);
        let is_vote = hard_state
            .is_some_and(|state| (state.term, state.vote) != (self.appended_state.term, self.appended_state.vote));
        let must_sync = is_vote || entries.len() > 0 || snapshot.is_some();
        if must_sync {
            self.last_id.0 += 1;
        }
        if let Some(snapshot) = snapshot {
            self.push(Payload::Snapshot(Box::new(snapshot)), must_sync);
        }
        for entry in entries {
            self.push(Payload::Entry(entry), must_sync);
        }
        if let Some(state) = hard_state {
            assert!(state.term >= self.appended_state.term, "a term goes back");
            self.appended_state = state;
            self.push(Payload::HardState(state), must_sync);
        }
        self.last_id
    }

    /// Queues the newest hard state for an fsync, even if only its commit index changed. Returns the write to wait for.
    pub fn sync_state(&mut self) -> WriteId {
        self.last_id.0 += 1;
        self.push(Payload::HardState(self.appended_state), true);
        self.last_id
    }

    fn push(&mut self, payload: Payload, must_sync: bool) {
        if !must_sync
            && let Some(last) = self.pending.back_mut()
            && !last.must_sync
        {
            last.payload = payload;
            return;
        }
        let bytes_max = payload.framed_bytes_max();
        self.pending_bytes += bytes_max;
        self.pending.push_back(Pending { id: self.last_id, payload, bytes_max, must_sync });
    }

    /// Issues writes and fsyncs for the pending records, as far as the in-flight limits allow. Call it at the end of
    /// each step. Records that do not fit stay pending.
    pub fn flush(&mut self, disk: &mut DiskQueue) {
        self.rotate_if_stale(disk);
        while self.wants_write() && self.writes.len() < self.config.writes_in_flight_max {
            let first = &self.pending[0];
            let first_bytes = first.bytes_max + self.sealing.overhead_bytes(&first.payload);
            if self.is_barred(&first.payload) {
                break;
            }
            if first_bytes > self.current.size_bytes - self.current.offset {
                self.begin_cut(first_bytes, disk);
                break;
            }
            let limit_bytes = self.write_limit_bytes();
            if first_bytes > limit_bytes && !self.writes.is_empty() {
                break;
            }
            self.write(limit_bytes.max(first_bytes), disk);
        }
        if self.stopping && self.unsynced_bytes > 0 && self.is_free() {
            self.sync_written(false, disk);
        }
        self.advance(disk);
    }

    /// Lets the next flush write a pending commit index that would otherwise wait for the next entry, so that it
    /// survives a process crash. The write is skipped if the disk is full, and is not fsynced, so as not to delay the
    /// next entry.
    pub fn write_rest(&mut self) {
        self.rest_is_due = !self.pending.is_empty() && !self.lacks_space();
    }

    /// Returns whether a new append could be written without waiting for a write in flight or a segment rotation.
    pub fn is_free(&self) -> bool {
        self.writes.len() < self.config.writes_in_flight_max && !self.next.is_cutting()
    }

    fn wants_write(&self) -> bool {
        let is_due = self.issued_id < self.last_id || self.stopping || self.rest_is_due;
        self.is_ready() && is_due && !self.pending.is_empty() && !self.next.is_cutting() && !self.waits_for_fence()
    }

    /// Returns the size limit of the next write, which keeps the bytes in flight within the limit that recovery
    /// assumes.
    fn write_limit_bytes(&self) -> u64 {
        let in_flight_bytes = self.writes.iter().map(|write| write.bytes).sum::<u64>() + self.unsynced_bytes;
        let available_bytes = self.current.size_bytes - self.current.offset;
        (self.config.write_bytes_max as u64)
            .min(available_bytes)
            .min(self.config.in_flight_bytes_max().saturating_sub(in_flight_bytes))
    }

    /// Issues one write of the pending records that are sure to fit into `limit_bytes`.
    fn write(&mut self, limit_bytes: u64, disk: &mut DiskQueue) {
        self.rest_is_due = false;
        let is_waited_for = self.issued_id < self.last_id || self.stopping;
        let mut out = Vec::with_capacity(limit_bytes.min(self.pending_bytes) as usize);
        let mut ends_with_entry = false;
        while let Some(pending) = self.pending.front() {
            let bytes_max = pending.bytes_max;
            let end_max = out.len() as u64 + bytes_max + self.sealing.overhead_bytes(&pending.payload);
            if end_max > limit_bytes || self.is_barred(&pending.payload) {
                break;
            }
            self.sealing.put(&pending.payload, self.segments.last(), &mut self.current, &mut out);
            match &pending.payload {
                Payload::Entry(entry) => {
                    self.last_index = entry.index;
                    self.last_entry = (entry.index, entry.term);
                    ends_with_entry = true;
                }
                Payload::HardState(state) => self.written_state = *state,
                Payload::Snapshot(snapshot) => {
                    self.last_index = self.last_index.max(snapshot.index);
                    self.trailing_snapshot = Some(snapshot.index);
                    self.snapshot_segment = Some(self.segments.last().seq);
                    self.writes.iter_mut().for_each(|write| write.ends_with_entry = false);
                    ends_with_entry = false;
                }
            }
            self.pending_bytes -= bytes_max;
            self.pending.pop_front();
        }
        self.issued_id = match self.pending.front() {
            None => self.last_id,
            Some(pending) if pending.must_sync => WriteId(pending.id.0 - 1),
            Some(pending) => pending.id,
        };
        let bytes = out.len() as u64;
        assert!(bytes > 0, "a write of the log is empty");
        assert!(bytes <= self.current.size_bytes - self.current.offset, "a write exceeds the allocated segment");
        let file = self.current_file();
        let action = DiskAction::Append { file, offset: self.current.offset, bytes: Bytes::from(out) };
        self.issue(OpKind::LogAppend, action, disk);
        self.current.offset += bytes;
        self.unsynced_bytes += bytes;
        if is_waited_for || self.unsynced_bytes > SECTOR_BYTES {
            self.sync_written(ends_with_entry, disk);
        }
    }

    /// Syncs what was written since the last sync.
    fn sync_written(&mut self, ends_with_entry: bool, disk: &mut DiskQueue) {
        let sync = self.issue(OpKind::LogSync, DiskAction::Sync { file: self.current_file() }, disk);
        let bytes = std::mem::take(&mut self.unsynced_bytes);
        self.writes.push_back(Write { sync, id: self.issued_id, bytes, end: self.position(), ends_with_entry });
    }

    /// The end of the log as written.
    fn position(&self) -> Position {
        Position {
            segment: self.current_segment().seq,
            offset: self.current.offset,
            last_index: self.last_entry.0,
            last_term: self.last_entry.1,
        }
    }

    fn current_segment(&self) -> SegmentName {
        self.segments.last()
    }

    fn current_file(&self) -> FileName {
        self.segments.last_file()
    }

    /// Handles the completion of a disk operation. Completions may arrive in any order, and those of operations that
    /// the writer did not issue are ignored.
    ///
    /// After an error, the node must halt and the writer must not be used again.
    pub fn on_disk_done(
        &mut self,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        disk: &mut DiskQueue,
    ) -> Result<Progress, HaltReason> {
        let Some(done) = self.ops.remove(&op) else {
            return Ok(Progress::default());
        };
        let before = self.durable_id;
        let rotated = result.is_ok() && done.kind == OpKind::NextSyncDir;
        let regained_space = result.is_ok() && done.kind == OpKind::AllocateNext && self.next.lacks_space();
        match (result, done.kind) {
            (Ok(_), kind) => self.on_done(op, kind, disk),
            (Err(DiskError::NoSpace), OpKind::AllocateNext) => self.next.deny(),
            (Err(DiskError::NoSpace), OpKind::Stage { allocate_bytes: 1.. }) => self.deny_stage(done),
            // A failed removal is harmless: the next start removes the segment.
            (Err(_), OpKind::Release) => {
                self.sealing.has_leftover = true;
                self.on_stage_done(disk);
            }
            (Err(error), _) => return Err(halt(&done, error)),
        }
        if self.stopping {
            self.flush(disk);
        } else {
            self.advance(disk);
        }
        let durable = (self.durable_id > before).then_some(self.durable_id);
        Ok(Progress { ours: true, durable, rotated, regained_space })
    }

    fn on_done(&mut self, op: DiskOp, kind: OpKind, disk: &mut DiskQueue) {
        match kind {
            OpKind::Stage { .. } => self.on_stage_done(disk),
            OpKind::LogSync => self.on_log_sync(op),
            OpKind::LogAppend => self.on_log_sync(self.synced),
            OpKind::AllocateNext => self.next.on_allocated(),
            OpKind::NextRename => self.on_next_renamed(disk),
            OpKind::NextSyncDir => self.on_next_durable(),
            OpKind::Watermark => self.on_watermark_done(disk),
            OpKind::UnsyncedWatermark => self.watermarks.on_unsynced(),
            // `advance_cut` continues the rotation once both the write and the fsync have completed.
            OpKind::NextHeader => {}
            OpKind::Release => self.on_stage_done(disk),
        }
    }

    /// Returns whether an operation of this kind is outstanding, and so may still fail.
    fn is_under_way(&self, kind: OpKind) -> bool {
        self.ops.values().any(|op| op.kind == kind)
    }

    /// Advances the durable position after an fsync. An fsync covers every earlier write, but completions may be
    /// reordered: a write that is still outstanding may yet fail, so nothing from that write on is durable until it
    /// completes.
    fn on_log_sync(&mut self, op: DiskOp) {
        self.synced = self.synced.max(op);
        let unreported = self.ops.iter().find(|(_, open)| open.kind == OpKind::LogAppend).map(|(append, _)| *append);
        let counts = |write: &Write| write.sync <= self.synced && unreported.is_none_or(|append| write.sync < append);
        while self.writes.front().is_some_and(counts) {
            let write = self.writes.pop_front().expect("just seen");
            self.durable_id = write.id;
            self.watermarks.durable = write.end;
            if write.ends_with_entry {
                self.trailing_snapshot = None;
            }
        }
    }

    /// Advances segment rotation, preallocation, shutdown and the watermark. Does not write pending records.
    fn advance(&mut self, disk: &mut DiskQueue) {
        if !self.is_ready() {
            return;
        }
        self.advance_cut(disk);
        self.allocate_ahead(disk);
        if self.stopping {
            self.advance_stop();
        }
        self.advance_watermarks(disk);
    }

    /// Retries the allocations that failed because the disk was full. Safe to call at any time.
    pub fn retry_allocate(&mut self, disk: &mut DiskQueue) {
        self.retry_stage(disk);
        if self.next.is_denied() && !self.yields {
            self.allocate_next(disk);
        }
    }

    /// Sets whether the WAL leaves the free disk space to another writer, such as a checkpoint that will free more.
    /// While set, it allocates no new segment and behaves as if the disk were full.
    pub fn yield_space(&mut self, yields: bool) {
        self.yields = yields;
    }

    /// Sets whether the WAL lets the disk reserve allocate first. Unlike with [`Writer::yield_space`], it accepts all
    /// appends meanwhile.
    pub(crate) fn defer_allocation(&mut self, defers: bool) {
        self.defers = defers;
    }

    /// Writes and fsyncs the durability watermark if it is out of date. The writer also does this by itself after every
    /// `mark_interval_bytes`; call this periodically to cover times of low traffic.
    #[doc(alias = "sync_watermark")]
    pub fn write_mark(&mut self, disk: &mut DiskQueue) {
        self.watermarks.is_due |= !self.watermarks.is_current();
        self.advance(disk);
    }

    /// Writes the durability watermark without an fsync if it is out of date. It then survives a process crash, and
    /// also a power failure once the operating system has flushed it.
    #[doc(alias = "write_watermark")]
    pub fn note_mark(&mut self, disk: &mut DiskQueue) {
        if self.is_ready() {
            self.put_unsynced_watermark(disk);
        }
    }

    /// Starts a shutdown: writes and fsyncs all pending records, then the watermark. No appends are allowed afterwards.
    ///
    /// Records for which there is no disk space are dropped; they were never reported as durable.
    pub fn stop(&mut self, disk: &mut DiskQueue) {
        self.stopping = true;
        self.flush(disk);
    }

    fn advance_stop(&mut self) {
        if self.next.is_denied() && self.writes.is_empty() {
            self.pending.clear();
            self.pending_bytes = 0;
        }
        // Wait for a watermark in flight to become durable before deciding whether a final one is needed.
        if self.is_idle() && !self.watermarks.is_writing() {
            self.watermarks.is_due |= !self.watermarks.is_current();
        }
    }

    /// Returns whether nothing is pending, unsynced or in flight.
    fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.writes.is_empty() && self.unsynced_bytes == 0 && !self.next.is_cutting()
    }

    fn issue(&mut self, kind: OpKind, action: DiskAction, disk: &mut DiskQueue) -> DiskOp {
        let (what, file) = match &action {
            DiskAction::Allocate { file, .. } => ("allocate", file),
            DiskAction::Append { file, .. } => ("write", file),
            DiskAction::Read { file, .. } => ("read", file),
            DiskAction::Rename { from, .. } => ("rename", from),
            DiskAction::Remove { file } => ("remove", file),
            DiskAction::Sync { file } => ("sync", file),
            DiskAction::SyncDir { dir } => ("sync directory", dir),
        };
        let known = Op { kind, what, file: file.clone() };
        let op = disk.issue(action);
        self.ops.insert(op, known);
        op
    }
}

fn halt(op: &Op, error: &DiskError) -> HaltReason {
    HaltReason::of_disk(format!("{} {}", op.what, op.file), error)
}
