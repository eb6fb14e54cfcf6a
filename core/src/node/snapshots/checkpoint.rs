//! Checkpoints (snapshot files on disk): decides when one is due, writes it in the background, and releases the WAL
//! before it.
//!
//! The order is essential. First the file becomes durable under its final name. Then a snapshot record is appended to
//! the WAL. Only when that is durable are older WAL segments and checkpoints removed. The planted bug
//! `scenarios/bugs/snap-wal-order` reverses this order.

use std::collections::BTreeSet;

use crate::effect::{DiskAction, Effect, Garbage, HaltReason, Outputs};
use crate::encryption::KeyId;
use crate::input::{DiskError, DiskReply, MemoryUse};
use crate::log::SnapshotMeta;
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::snapshots::Snapshots;
use crate::node::snapshots::checkpoint_file::{CheckpointFile, FileProgress};
use crate::node::snapshots::reserve::ReserveProgress;
use crate::node::store::Store;
use crate::snapshot::{SEALED_MAGIC, SnapshotWriter, checkpoint_name, snapshot_bytes};
use crate::state_machine::{StateMachine, StoreView};
use crate::types::{DiskOp, JobId, LogIndex, WriteId};
use crate::wal::Claim;

/// Apply waits for a checkpoint that pins this share of the memory limit, once the member uses the second share.
const PINNED_PERCENT: u64 = 10;
const PINNING_USED_PERCENT: u64 = 70;

/// The size that an entry counts for in addition to its data. It equals the overhead of an MVCC record.
const ENTRY_FLAT_BYTES: u64 = 64;

/// The maximum size of a checkpoint's header, which lists the members.
const HEADER_BYTES_MAX: u64 = 16 << 10;

/// The number of chunks in one write while compression has work. Each disk completion then waits behind large steps,
/// and with single chunks the WAL would grow to many times the size of the checkpoint. It is also the
/// number while memory is scarce, because the checkpoint's view keeps what is overwritten and compacted meanwhile.
const CHUNKS_PER_WRITE_BUSY: usize = 8;

/// The number of ticks before a checkpoint is retried after the disk was full.
const RETRY_TICKS: u64 = 10;

/// This member's newest checkpoint, and the progress of the next one.
pub(crate) struct Checkpoints {
    /// The checkpoint that a restart would load, or `None` if it would start from the bootstrap state.
    newest: Option<SnapshotMeta>,
    /// The applied index of that checkpoint or bootstrap state.
    newest_index: LogIndex,
    /// The size of the state when the last checkpoint was started. `applied_bytes` counts the entries applied since.
    state_bytes: u64,
    applied_bytes: u64,
    /// The cluster version at that time.
    version: u64,
    /// No checkpoint starts before this tick, because the disk was recently full.
    not_before_tick: u64,
    writing: Option<Writing>,
    /// A durable checkpoint file whose WAL snapshot record is not durable yet.
    pending_record: Option<(WriteId, SnapshotMeta)>,
    /// The master key of `newest`, or `None` for plaintext.
    pub(crate) newest_key: Option<KeyId>,
    /// The same for the file of `pending_record`.
    pub(super) pending_key: Option<KeyId>,
    /// What `newest` and the checkpoint of `pending_record` keep on the disk.
    pub(crate) newest_extent: Extent,
    pub(super) pending_extent: Extent,
    /// Whether another checkpoint is wanted for the disk space that it frees (`value_files.rs`).
    pub(crate) frees_files: bool,
}

/// The size of a checkpoint file, and the value files that it names.
#[derive(Clone, Default)]
pub(crate) struct Extent {
    pub(crate) size_bytes: u64,
    pub(crate) value_files: BTreeSet<u64>,
}

struct Writing {
    meta: SnapshotMeta,
    /// What remains to be written of the state. The driver drops it in the end, which may be slow.
    view: StoreView,
    file: CheckpointFile,
    /// An upper bound on the file's final size.
    bytes_max: u64,
    /// The previous `state_bytes` and `applied_bytes`, which are restored if this checkpoint is abandoned.
    before: (u64, u64),
    value_files: BTreeSet<u64>,
}

impl Checkpoints {
    /// Creates the tracker for a member that recovered `state` from the checkpoint `newest`, or bootstrapped it if that
    /// is `None`.
    pub(crate) fn new(newest: Option<SnapshotMeta>, state: &StateMachine) -> Checkpoints {
        let (newest_index, state_bytes) = (state.applied(), stored_bytes(state));
        Checkpoints {
            newest,
            newest_index,
            state_bytes,
            applied_bytes: 0,
            version: state.as_view().version(),
            not_before_tick: 0,
            writing: None,
            pending_record: None,
            newest_key: None,
            pending_key: None,
            newest_extent: Extent::default(),
            pending_extent: Extent::default(),
            frees_files: false,
        }
    }

    /// Adds newly applied entries and their data bytes to the log growth since the last checkpoint.
    pub(crate) fn applied(&mut self, (entries, payload_bytes): (u64, u64)) {
        self.applied_bytes += payload_bytes + entries * ENTRY_FLAT_BYTES;
    }

    fn began(&mut self, state: &StateMachine) {
        (self.state_bytes, self.applied_bytes) = (stored_bytes(state), 0);
        self.version = state.as_view().version();
        self.frees_files = false;
    }

    /// Returns whether the checkpoint in progress keeps too many values in memory that have since moved to disk. Each
    /// further write would move another, and so take memory, although the store stays within its budget.
    fn pins_memory(&self, store: &Store, memory: MemoryUse) -> bool {
        let pinned_bytes = |it: &Writing| it.view.store.mvcc.history.unplaced_bytes().min(self.applied_bytes);
        store.state.as_view().has_value_files()
            && memory.reaches(PINNING_USED_PERCENT)
            && self.writing.as_ref().is_some_and(|it| pinned_bytes(it) >= memory.share_bytes(PINNED_PERCENT))
    }

    /// Returns whether one of the checkpoints that [`Checkpoints::kept`] returns names this value file.
    pub(super) fn names(&self, number: u64) -> bool {
        let writing = self.writing.iter().map(|writing| &writing.value_files);
        let durable = [&self.newest_extent.value_files, &self.pending_extent.value_files];
        writing.chain(durable).any(|files| files.contains(&number))
    }

    /// Returns the checkpoints whose files exist or are being written.
    pub(super) fn kept(&self) -> impl Iterator<Item = &SnapshotMeta> {
        let writing = self.writing.as_ref().map(|writing| &writing.meta);
        self.newest.iter().chain(self.pending_record.as_ref().map(|(_, meta)| meta)).chain(writing)
    }

    /// Returns the applied index of the state that a restart would load.
    pub(crate) fn newest_index(&self) -> LogIndex {
        self.newest_index
    }

    /// Returns whether a restart would load this file.
    pub(crate) fn is_newest(&self, file: &str) -> bool {
        self.newest.as_ref().is_some_and(|meta| checkpoint_name(meta.term, meta.index) == file)
    }

    /// Returns the master keys of the checkpoints that [`Checkpoints::kept`] returns.
    pub(super) fn keys(&self) -> impl Iterator<Item = Option<KeyId>> {
        let newest = self.newest.iter().map(|_| self.newest_key);
        let pending = self.pending_record.iter().map(|_| self.pending_key);
        newest.chain(pending).chain(self.writing.iter().map(|writing| writing.file.key()))
    }

    /// Returns the applied index from which a checkpoint replaces the files that do not match the active master key.
    /// Returns `None` if there are none, or if the WAL has to rotate first.
    pub(crate) fn rewrite_at(&self, log: &Log) -> Option<LogIndex> {
        let next = self.newest_index.next();
        if log.writer.has_stale_segments() {
            return log.writer.stale_until().map(|index| index.max(next));
        }
        (self.newest.is_some() && self.newest_key != log.writer.active_key()).then_some(next)
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.writing.is_some() || self.pending_record.is_some()
    }

    /// Returns the final and the present size of the checkpoint that is replacing the newest, or zeros.
    pub(super) fn new_bytes(&self) -> (u64, u64) {
        let pending_bytes = self.pending_extent.size_bytes;
        self.writing.as_ref().map_or((pending_bytes, pending_bytes), |it| (it.bytes_max, it.file.written_bytes()))
    }
}

/// Returns an upper bound on the size of the next checkpoint. A record's stored size exceeds its size in the file.
pub(super) fn checkpoint_bytes(store: &Store) -> u64 {
    snapshot_bytes(store.state.as_view()) + HEADER_BYTES_MAX
}

/// Returns whether a checkpoint of the applied state would release a WAL segment.
pub(super) fn frees_segment(log: &Log, store: &Store) -> bool {
    log.writer.has_segment_before(store.applied().next())
}

/// Returns the size of the state in a checkpoint of this member.
pub(super) fn stored_bytes(state: &StateMachine) -> u64 {
    state.as_view().resident_bytes()
}

/// Returns this member's share of [`crate::NodeConfig::checkpoint_stagger_percent`].
fn stagger_percent(ctx: &NodeContext, store: &Store) -> u64 {
    let members = || store.state.as_view().members();
    let rank = members().filter(|member| member.id < ctx.config.node_id.0).count() as u64;
    ctx.config.checkpoint_stagger_percent * rank / members().count().max(1) as u64
}

impl Snapshots {
    /// Starts a checkpoint if one is due, divides the disk's space, and writes the next chunk of the current
    /// checkpoint.
    pub(crate) fn checkpoint_step(&mut self, ctx: &NodeContext, log: &mut Log, store: &Store, out: &mut Outputs) {
        if self.checkpoint_is_due(ctx, log, store) {
            let meta = store.applied_meta(log);
            let chunks = SnapshotWriter::new(store.state.view(), meta.clone(), ctx.config.cluster_id).referring();
            let file = CheckpointFile::new(&meta, log.writer.generate_key(SEALED_MAGIC), Some(chunks));
            let before = (self.checkpoints.state_bytes, self.checkpoints.applied_bytes);
            let value_files = store.state.as_view().store.mvcc.history.files.numbers().collect();
            let bytes_max = checkpoint_bytes(store);
            let view = store.state.view();
            self.checkpoints.writing = Some(Writing { meta, view, file, bytes_max, before, value_files });
            self.checkpoints.began(&store.state);
            out.mark(Mark::CheckpointBegun);
        }
        if log.grants.is_tight && self.checkpoints.newest.is_some() {
            // The segment with the newest snapshot record may be released as soon as an entry follows it.
            log.writer.release_rest(self.checkpoints.newest_index.next(), &mut log.disk);
        }
        self.account(ctx, log, store, out);
        let is_memory_scarce = self.memory().reaches(MemoryUse::WARNING_PERCENT);
        log.checkpoint_pins_memory = self.checkpoints.pins_memory(store, self.memory());
        let Some(writing) = &mut self.checkpoints.writing else { return };
        if writing.file.is_idle() {
            writing.view = writing.file.view().expect("an idle file has its writer").clone();
            // A job adds a round trip through the driver to each write.
            let usual = if ctx.config.background_threads > 0 { 2 } else { 1 };
            let is_busy = store.has_compression_backlog(ctx) || is_memory_scarce;
            let count = if is_busy { CHUNKS_PER_WRITE_BUSY } else { usual };
            writing.file.push_next(count, ctx.config.checkpoint_chunk_bytes, &mut log.jobs, &mut log.disk);
        }
    }

    /// Passes a job's completion to the files that are being written.
    pub(crate) fn job_done(&mut self, id: JobId, log: &mut Log) {
        let own = self.checkpoints.writing.as_mut().map(|writing| &mut writing.file);
        own.into_iter().chain(self.receiving.file()).for_each(|file| file.job_done(id, &mut log.disk));
        self.receiving.placer.file.iter_mut().for_each(|file| file.job_done(id, &mut log.value_files, &mut log.disk));
    }

    /// Returns whether no checkpoint or snapshot is being written.
    pub(super) fn is_idle(&self) -> bool {
        !self.checkpoints.is_busy() && self.receiving.is_idle()
    }

    /// Returns whether only a checkpoint in progress or the reserve's search could delay a new one.
    fn may_checkpoint(&self, ctx: &NodeContext, log: &Log) -> bool {
        let has_waited = log.ticks >= self.checkpoints.not_before_tick;
        has_waited && self.receiving.is_idle() && !ctx.is_stopping && log.writer.has_space_for(0, Claim::Relief)
    }

    /// Returns whether a checkpoint is being written on a tight disk, or is about to begin without a further entry.
    pub(super) fn will_free_space(&self, ctx: &NodeContext, log: &Log, store: &Store) -> bool {
        let may = store.applied() > self.checkpoints.newest_index && self.may_checkpoint(ctx, log);
        let frees = || frees_segment(log, store) || self.is_checkpoint_worthwhile(ctx, log, store);
        self.checkpoints.writing.is_some() || may && frees()
    }

    fn checkpoint_is_due(&self, ctx: &NodeContext, log: &Log, store: &Store) -> bool {
        let Checkpoints { newest_index, state_bytes, applied_bytes, frees_files, .. } = self.checkpoints;
        let since = store.applied().0 - newest_index.0;
        // A new cluster version needs a checkpoint: an older binary rejects its format, but would skip unknown entries.
        let raised = store.state.as_view().version() > self.checkpoints.version;
        let may = !self.checkpoints.is_busy() && !(self.reserve.is_unsettled() && log.grants.may_reserve);
        let long = since >= ctx.config.checkpoint_entries.max(1) || applied_bytes >= ctx.config.log_bytes_max;
        let growth_bytes = state_bytes / 100 * ctx.config.checkpoint_growth_percent;
        let is_turn = |excess_bytes| excess_bytes >= growth_bytes / 100 * stagger_percent(ctx, store);
        let grown = long && applied_bytes.checked_sub(growth_bytes).is_some_and(is_turn);
        let frees_segment = log.grants.is_tight && frees_segment(log, store);
        // The state may have grown since the tick that set `frees_files`.
        let frees_space = || may && frees_files && self.is_checkpoint_worthwhile(ctx, log, store);
        let wanted = raised || grown || since > 0 && (frees_segment || frees_space());
        let rewrites = self.checkpoints.rewrite_at(log).is_some_and(|index| index <= store.applied());
        may && (wanted || rewrites) && self.may_checkpoint(ctx, log)
    }

    /// Handles a completed disk operation that is not the WAL's: one for the reserve, a checkpoint or an incoming
    /// snapshot.
    pub(crate) fn file_done(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        store: &mut Store,
        op: DiskOp,
        result: &Result<DiskReply, DiskError>,
        out: &mut Outputs,
    ) -> Result<(), HaltReason> {
        match self.reserve.disk_done(op, result, log)? {
            ReserveProgress::NotOurs => {}
            ReserveProgress::Kept => return Ok(()),
            ReserveProgress::Gone => {
                if let Some(writing) = &mut self.checkpoints.writing {
                    writing.file.retry(&mut log.disk);
                }
                self.receiving.retry_files(log);
                store.values.retry(log);
                return Ok(());
            }
        }
        if let Some(writing) = &mut self.checkpoints.writing {
            let rest_bytes = self.checkpoints.state_bytes.saturating_sub(writing.file.written_bytes());
            match writing.file.disk_done(op, result, &mut log.disk)? {
                FileProgress::NotOurs => {}
                FileProgress::Busy | FileProgress::Wrote => return Ok(()),
                FileProgress::NoSpace if self.reserve.request(rest_bytes) => return Ok(()),
                FileProgress::NoSpace => {
                    out.mark(Mark::CheckpointWithoutRoom);
                    self.checkpoints.not_before_tick = log.ticks + RETRY_TICKS;
                    self.checkpoint_abandon(log, out);
                    return Ok(());
                }
                FileProgress::Complete => {
                    let written = self.checkpoints.writing.take().expect("looked at");
                    self.checkpoints.pending_key = written.file.key();
                    self.checkpoints.pending_extent =
                        Extent { size_bytes: written.file.written_bytes(), value_files: written.value_files };
                    out.effects.push(Effect::Discard(Garbage(written.view)));
                    self.append_snapshot_record(ctx, log, written.meta);
                    return Ok(());
                }
            }
        }
        self.received_file_done(ctx, log, store, op, result, out)
    }

    /// Abandons the checkpoint that is being written, if any, and removes its file.
    pub(crate) fn checkpoint_abandon(&mut self, log: &mut Log, out: &mut Outputs) {
        if let Some(writing) = self.checkpoints.writing.take() {
            writing.file.abandon(&self.damaged_files, &mut log.disk);
            out.effects.push(Effect::Discard(Garbage(writing.view)));
            let (state_bytes, applied_bytes) = writing.before;
            self.checkpoints.state_bytes = state_bytes;
            self.checkpoints.applied_bytes += applied_bytes;
            // It may have been due because the cluster has a newer version.
            self.checkpoints.version = 0;
            self.reserve.recall();
        }
    }

    /// Appends the WAL snapshot record for a checkpoint whose file is durable.
    fn append_snapshot_record(&mut self, ctx: &NodeContext, log: &mut Log, meta: SnapshotMeta) {
        let write = log.writer.append([], None, Some(meta.clone()));
        log.writes.begin(write, ctx.now);
        self.checkpoints.pending_record = Some((write, meta));
    }

    /// Makes a received snapshot the next checkpoint, in place of any that is in progress. `write` carries its WAL
    /// snapshot record.
    pub(crate) fn checkpoint_replaced(
        &mut self,
        log: &mut Log,
        state: &StateMachine,
        write: WriteId,
        meta: SnapshotMeta,
        out: &mut Outputs,
    ) {
        self.checkpoint_abandon(log, out);
        self.checkpoints.began(state);
        if let Some((_, older)) = self.checkpoints.pending_record.take() {
            log.disk.issue(DiskAction::Remove { file: checkpoint_name(older.term, older.index).into() });
        }
        self.checkpoints.pending_record = Some((write, meta));
    }

    /// Called when the WAL is durable up to `write`. If that includes a new snapshot record, removes the previous
    /// checkpoint and the WAL segments that are no longer needed.
    pub(crate) fn on_snapshot_record_durable(&mut self, log: &mut Log, write: WriteId, out: &mut Outputs) {
        let is_recorded = self.checkpoints.pending_record.as_ref().is_some_and(|(record, _)| *record <= write);
        if !is_recorded {
            return;
        }
        let (_, meta) = self.checkpoints.pending_record.take().expect("looked at");
        if let Some(older) = self.checkpoints.newest.replace(meta.clone()) {
            assert!(older.index < meta.index, "checkpoints do not go back");
            log.disk.issue(DiskAction::Remove { file: checkpoint_name(older.term, older.index).into() });
        }
        self.checkpoints.newest_index = meta.index;
        self.checkpoints.newest_key = self.checkpoints.pending_key;
        self.checkpoints.newest_extent = std::mem::take(&mut self.checkpoints.pending_extent);
        log.writer.release_before(meta.index.next(), &mut log.disk);
        self.reserve.recall();
        self.reserve.expect_space();
        out.mark(Mark::CheckpointDurable);
    }
}
