//! Removes compacted values from a member's files: for `Defragment`, and by itself within a day of a compaction.
//!
//! A compacted value can remain in the store until it is swept, as the base of compressed values, as garbage in a value
//! file, in the checkpoint, and in the WAL. An *erasure* has a [`Stage`] for each, and rewrites no file in place. A
//! crash leaves an ordinary data directory. Nothing records the progress, so the first erasure of a boot comes early.

use std::time::Duration;

use crate::activity::Event;
use crate::contract::{Response, Status};
use crate::effect::{DiskAction, Outputs};
use crate::mark::Mark;
use crate::node::member::Member;
use crate::proto::etcdserverpb as pb;
use crate::seed;
use crate::snapshot::CHECKPOINT_DIR;
use crate::state_machine::value_file::FileUse;
use crate::time::Instant;
use crate::types::{CallId, DiskOp, LogIndex, NodeId, Revision};
use crate::wal::WAL_DIR;

/// The first erasure after a start or a snapshot divides [`crate::NodeConfig::erasure_delay_ms`] by this.
const FIRST_DELAY_PARTS: u64 = 100;

/// Distinguishes the draw of the delay from the node's other draws.
const DELAY: u64 = u64::from_be_bytes(*b"erasure_");

/// What has been erased, and what is to be.
#[derive(Default)]
pub(super) struct Erasure {
    /// No file has a value that was compacted at this revision. It is 0 until the first erasure is complete.
    pub(super) erased: Revision,
    /// The compacted revision for which a client has asked, or 0 once it is erased. The client may have given up.
    requested: Revision,
    /// The pending calls, each with the compacted revision at its admission.
    calls: Vec<(CallId, Revision)>,
    /// When the next erasure begins unasked.
    due_at: Option<Instant>,
    run: Option<Run>,
    /// Whether a run has begun since the start or the last snapshot.
    has_begun: bool,
    /// Since when the run cannot continue.
    blocked_since: Option<Instant>,
}

/// An erasure in progress.
struct Run {
    /// The compacted revision and the applied index at its beginning.
    compacted: Revision,
    applied: LogIndex,
    stage: Stage,
}

enum Stage {
    /// The sweep removes the records from the store.
    Sweeping,
    /// The dependents of retained bases are compressed again.
    Rebasing,
    /// The value files up to this number are collected if they have garbage.
    Collecting { last_file: u64 },
    /// The WAL rotates, and a checkpoint after this index replaces the older segments, checkpoint and value files.
    Rewriting { last_file: u64, after: LogIndex },
    /// These fsyncs of directories make the removals durable.
    Syncing(Vec<DiskOp>),
}

/// What may keep a run from ever ending.
#[derive(Clone, Copy)]
enum Obstacle {
    /// The sweep and the checkpoint need entries.
    NoQuorum,
    FullDisk,
    /// A file cannot be collected before its damage is repaired.
    DamagedValue,
    UnremovableSegment,
}

impl Obstacle {
    fn status(self) -> Status {
        match self {
            Obstacle::NoQuorum | Obstacle::UnremovableSegment => Status::Timeout,
            Obstacle::FullDisk => Status::DiskFull,
            Obstacle::DamagedValue => Status::ValueUnreadable,
        }
    }
}

impl Erasure {
    /// Notes that a disk operation has succeeded.
    pub(super) fn succeeded(&mut self, op: DiskOp) {
        if let Some(Run { stage: Stage::Syncing(syncs), .. }) = &mut self.run {
            syncs.retain(|sync| *sync != op);
        }
    }
}

impl Member {
    /// Serves `Defragment`, after a ReadIndex round. The call has no deadline, because the work grows with the store.
    pub(super) fn defragment(&mut self, call: CallId, _: pb::DefragmentRequest, _: &mut Outputs) {
        let compacted = self.store.state.as_view().compacted();
        self.clients.calls.clear_deadline(call);
        // The first caller gets the whole timeout, however long the erasure has been blocked.
        self.erasure.blocked_since.take_if(|_| self.erasure.calls.is_empty());
        self.erasure.calls.push((call, compacted));
        if compacted > self.erasure.erased {
            self.erasure.requested = compacted;
        }
        self.snapshots.grace.is_waived = true;
    }

    /// Starts over, because a snapshot brings whatever its sender has not erased.
    pub(super) fn restart_erasure(&mut self) {
        self.erasure.erased = 0;
        self.erasure.has_begun = false;
        self.store.rebasing = None;
        if self.erasure.run.take().is_some() {
            self.erasure.due_at = Some(self.ctx.now);
        }
    }

    /// Schedules the next erasure, and fails the calls whose erasure has been blocked for the request timeout. Called
    /// on every tick.
    pub(super) fn tick_erasure(&mut self, out: &mut Outputs) {
        let now = self.ctx.now;
        let Erasure { erased, requested, ref run, .. } = self.erasure;
        let covered = run.as_ref().map_or(erased, |run| run.compacted);
        if self.erasure.due_at.is_none() && self.store.state.as_view().compacted() > covered {
            self.erasure.due_at = Some(now + self.erasure_delay());
        }
        self.snapshots.grace.is_waived = requested > 0;
        self.snapshots.sending.is_awaited = self.erasure.run.is_some();
        self.erasure.calls.retain(|(call, _)| self.clients.calls.is_pending(*call));
        let Some(obstacle) = self.erasure_obstacle() else {
            self.erasure.blocked_since = None;
            return;
        };
        if now.since(*self.erasure.blocked_since.get_or_insert(now)) < self.ctx.config.request_timeout() {
            return;
        }
        self.erasure.blocked_since = None;
        for (call, _) in std::mem::take(&mut self.erasure.calls) {
            out.mark(Mark::ErasureBlocked);
            self.clients.reply(call, Err(obstacle.status()), out);
        }
        // Everything else is erased. A later run erases what is compacted meanwhile, and tries again.
        if matches!(obstacle, Obstacle::DamagedValue | Obstacle::UnremovableSegment) {
            self.erasure.run = None;
            self.erasure.requested = 0;
        }
    }

    /// Draws from the upper half of the delay, so that the members do not all rewrite their files at once.
    fn erasure_delay(&self) -> Duration {
        let config = &self.ctx.config;
        let parts = if self.erasure.has_begun { 1 } else { FIRST_DELAY_PARTS };
        let delay_ms = config.erasure_delay_ms / parts;
        let place = [config.node_id.0, self.ctx.boot, self.log.ticks, DELAY];
        Duration::from_millis(delay_ms - seed::draw_below(config.seed, &place, delay_ms / 2 + 1))
    }

    fn erasure_obstacle(&self) -> Option<Obstacle> {
        let stage = &self.erasure.run.as_ref()?.stage;
        if self.soft_state.leader == NodeId(0) || self.stranding.is_stranded {
            return Some(Obstacle::NoQuorum);
        }
        if self.snapshots.checkpoints.is_busy() {
            return None;
        }
        if self.log.lacks_reserve() || self.log.writer.lacks_space() || self.store.values.denied_bytes().is_some() {
            return Some(Obstacle::FullDisk);
        }
        let Stage::Rewriting { last_file, .. } = *stage else { return None };
        let is_damaged = |used: &FileUse| self.store.values.repair.has_damage_in(used.file.number);
        if self.log.writer.has_stale_segments() {
            None
        } else if self.log.writer.has_leftover() {
            Some(Obstacle::UnremovableSegment)
        } else {
            self.files_with_garbage(last_file).any(is_damaged).then_some(Obstacle::DamagedValue)
        }
    }

    /// Begins an erasure if one is due, takes it as far as possible, and answers the calls that it covers. Called in
    /// every step.
    pub(super) fn advance_erasure(&mut self, out: &mut Outputs) {
        let Erasure { requested, due_at, .. } = self.erasure;
        let is_due = requested > 0 || due_at.is_some_and(|at| at <= self.ctx.now);
        if (is_due || self.erasure.run.is_some()) && !self.ctx.is_stopping && !self.log.consensus.is_installing() {
            let run = self.erasure.run.take().unwrap_or_else(|| self.begin_erasure());
            self.erasure.run = self.continue_erasure(run, out);
        }
        let erased = self.erasure.erased;
        for (call, _) in self.erasure.calls.extract_if(.., |(_, compacted)| *compacted <= erased) {
            self.clients.reply(call, Ok(Response::Defragment(pb::DefragmentResponse { header: None })), out);
        }
    }

    fn begin_erasure(&mut self) -> Run {
        self.erasure.due_at = None;
        self.erasure.has_begun = true;
        Run { compacted: self.store.state.as_view().compacted(), applied: self.store.applied(), stage: Stage::Sweeping }
    }

    /// Returns the run, unless it is complete.
    fn continue_erasure(&mut self, mut run: Run, out: &mut Outputs) -> Option<Run> {
        loop {
            run.stage = match run.stage {
                Stage::Sweeping if self.store.state.as_view().store.mvcc.sweep_next().revision > run.compacted => {
                    self.store.begin_rebasing(&self.ctx.config, self.ctx.now);
                    Stage::Rebasing
                }
                Stage::Sweeping => {
                    self.maintenance.sweep.is_requested |= self.erasure.requested > 0;
                    return Some(run);
                }
                Stage::Rebasing if self.store.rebasing.is_none() && !self.may_write_older_values(run.applied) => {
                    let last_file = self.log.value_files.last_number();
                    self.store.values.collection.erased_until = last_file;
                    Stage::Collecting { last_file }
                }
                Stage::Collecting { last_file } if self.has_collected(last_file) => self.begin_rewrite(last_file, out),
                Stage::Rewriting { last_file, after } if self.has_outdated_checkpoint(last_file, after) => {
                    self.begin_rewrite(last_file, out)
                }
                Stage::Rewriting { last_file, after } if self.has_rewritten(last_file, after) => {
                    let sync = |dir: &str| self.log.disk.issue(DiskAction::SyncDir { dir: dir.into() });
                    Stage::Syncing([WAL_DIR, CHECKPOINT_DIR].map(sync).into())
                }
                Stage::Syncing(ref syncs) if syncs.is_empty() => {
                    out.mark(Mark::Erased);
                    out.activity.events.push(Event::Erased { compacted: run.compacted });
                    self.store.values.collection.erased_until = 0;
                    self.erasure.erased = run.compacted;
                    if self.erasure.requested <= run.compacted {
                        self.erasure.requested = 0;
                    }
                    return None;
                }
                Stage::Rebasing | Stage::Collecting { .. } | Stage::Rewriting { .. } | Stage::Syncing(_) => {
                    return Some(run);
                }
            };
        }
    }

    /// Returns whether a file that does not exist yet may get values from before the entry `applied`: from a collection
    /// that is reading, from the log for a snapshot's recipient, or from the WAL's queue.
    fn may_write_older_values(&self, applied: LogIndex) -> bool {
        self.store.values.collection.key().is_some()
            || self.snapshots.sending.oldest_needed(LogIndex(0)).is_some_and(|needed| needed < applied)
            || self.log.consensus.durable().0 < applied
    }

    fn files_with_garbage(&self, last_file: u64) -> impl Iterator<Item = &FileUse> {
        let files = self.store.state.as_view().store.mvcc.history.files.iter();
        files.take_while(move |used| used.file.number <= last_file).filter(|used| used.garbage_bytes() > 0)
    }

    /// Returns whether the store refers to no garbage in the files up to `last_file`. A damaged file cannot be
    /// collected before its repair, and must not keep the other files from being erased.
    fn has_collected(&self, last_file: u64) -> bool {
        let values = &self.store.values;
        values.new_files().all(|file| file.number > last_file)
            && self.files_with_garbage(last_file).all(|used| values.repair.has_damage_in(used.file.number))
    }

    fn begin_rewrite(&mut self, last_file: u64, out: &mut Outputs) -> Stage {
        out.mark(Mark::ErasureRewrites);
        self.log.writer.retire_segments();
        Stage::Rewriting { last_file, after: self.store.applied() }
    }

    /// Returns whether the checkpoint that has replaced the WAL began too early: before the rewrite, because apply was
    /// ahead of the disk, or before a file that it names was collected.
    fn has_outdated_checkpoint(&self, last_file: u64, after: LogIndex) -> bool {
        let checkpoints = &self.snapshots.checkpoints;
        let files = &self.store.state.as_view().store.mvcc.history.files;
        let mut named = checkpoints.newest_extent.value_files.range(..=last_file);
        !self.log.writer.has_stale_segments()
            && !checkpoints.is_busy()
            && (checkpoints.newest_index() <= after || named.any(|number| files.get(*number).is_none()))
    }

    fn has_rewritten(&self, last_file: u64, after: LogIndex) -> bool {
        let files = &self.store.state.as_view().store.mvcc.history.files;
        let is_clean = |number: &u64| files.get(*number).is_some_and(|used| used.garbage_bytes() == 0);
        self.log.writer.has_removed_stale()
            && self.snapshots.checkpoints.newest_index() > after
            && self.snapshots.receiving.is_idle()
            && self.snapshots.damaged_files.is_empty()
            && !self.snapshots.reserve.is_oversized()
            && self.log.value_files.files.range(..=last_file).all(|(number, _)| is_clean(number))
    }
}
