//! A member's Raft log: the consensus state in memory, and the WAL that persists it.
//!
//! An accepted proposal is durable when its WAL write has been fsynced, and committed when it is durable on a quorum.

pub(crate) mod admission;
pub(crate) mod disk_space;
pub(crate) mod full_peers;
mod pace;
mod priorities;
mod short_learners;
mod successors;
pub(crate) mod writes;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::consensus::{Consensus, Outgoing, RaftReady, Refusal, SoftState, entry_digest};
use crate::contract::Status;
use crate::disk_queue::DiskQueue;
use crate::effect::{Note, Outputs};
use crate::job::JobQueue;
use crate::log::{Entry, EntryKind};
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::admission::{Delay, InFlight};
use crate::node::log::full_peers::FullPeers;
use crate::node::log::pace::Pace;
use crate::node::log::priorities::Priorities;
use crate::node::log::short_learners::ShortLearners;
use crate::node::log::successors::Successors;
use crate::node::log::writes::WritesInFlight;
use crate::node::space::Grants;
use crate::node_status::Role;
use crate::state_machine::value_file::VALUE_FILE_MAGIC;
use crate::state_machine::{Command, StoreView};
use crate::time::Instant;
use crate::types::{LeaseId, LogIndex, NodeId, Term, WriteId};
use crate::values::directory::ValueDirectory;
use crate::values::new_file::Io;
use crate::wal;

/// The reason why a proposal was not accepted. Nothing was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposeError {
    /// The disk has no space for the entry.
    NoSpace,
    /// Too many entries are uncommitted or unapplied.
    Busy,
    /// This member is not the leader, or is transferring leadership.
    NotLeader,
    /// The proposal must wait until earlier entries are applied, or for another leader.
    Later,
    /// A membership change could cost the cluster its quorum, or is not possible yet.
    Rejected(Status),
}

/// The interval, in ticks, between fsyncs of the durability watermark, if the log has grown.
const WATERMARK_SYNC_INTERVAL_TICKS: u64 = 10;

/// With [`crate::NodeConfig::batches_calls`], a batch waits for the commit of the one before it. It waits at most this
/// long for each uncommitted entry, so that a light load is not delayed on a slow network.
const LINGER_PER_ENTRY: Duration = Duration::from_micros(500);

/// It also waits for at most one of this many parts of the heartbeat interval.
const LINGER_PARTS: u32 = 20;

/// The Raft log in memory and on disk.
pub(crate) struct Log {
    pub(crate) consensus: Consensus,
    /// Messages to send at the end of the step.
    pub(crate) outgoing: Vec<Outgoing>,
    pub(crate) writer: wal::Writer,
    pub(crate) disk: DiskQueue,
    pub(crate) jobs: JobQueue,
    pub(crate) value_files: ValueDirectory,
    /// The WAL writes that are not durable yet, with their start times.
    pub(crate) writes: WritesInFlight,
    /// The commit index that is known to be durable in the WAL.
    durable_commit: LogIndex,
    /// The outstanding write that persists a newer commit index, and that index.
    commit_write: Option<(WriteId, LogIndex)>,
    /// The time until which new proposals wait for the commit of the last batch.
    linger_until: Instant,
    pub(crate) ticks: u64,
    /// Whether an entry was rejected for lack of disk space since the WAL last gained space.
    pub(crate) has_refused_for_space: bool,
    /// The last decisions of the account of disk space.
    pub(crate) grants: Grants,
    /// The size of the last write that the account has refused, for as long as it would again.
    refused_write_bytes: u64,
    /// Whether a checkpoint is about to free space for the value file that is being placed.
    pub(crate) awaits_checkpoint: bool,
    /// Whether apply must wait until a checkpoint has let go of the values that have moved to disk.
    pub(crate) checkpoint_pins_memory: bool,
    /// The last index at the time when a snapshot did not fit on the disk. The disk counts as full until it changes.
    pub(crate) snapshot_refused_at: Option<LogIndex>,
    /// The last index at the time when the leader's entries did not fit.
    pub(crate) entries_refused_at: Option<LogIndex>,
    /// Whether a proposal was rejected for lack of disk space since the last tick.
    lacked_space: bool,
    /// When this member last started a leadership transfer because its disk was stalled or full.
    transferred_at: Option<Instant>,
    successors: Successors,
    priorities: Priorities,
    pub(crate) in_flight: InFlight,
    pub(crate) full_peers: FullPeers,
    pace: Pace,
    short_learners: ShortLearners,
}

impl Log {
    /// Creates the log from the recovered Raft state and the opened WAL.
    pub(crate) fn new(
        consensus: Consensus,
        writer: wal::Writer,
        disk: DiskQueue,
        jobs: JobQueue,
        value_files: ValueDirectory,
    ) -> Log {
        Log {
            durable_commit: consensus.commit(),
            commit_write: None,
            consensus,
            outgoing: Vec::new(),
            writer,
            disk,
            jobs,
            value_files,
            writes: WritesInFlight::default(),
            linger_until: Instant::default(),
            ticks: 0,
            has_refused_for_space: false,
            grants: Grants::default(),
            refused_write_bytes: 0,
            awaits_checkpoint: false,
            checkpoint_pins_memory: false,
            snapshot_refused_at: None,
            entries_refused_at: None,
            lacked_space: false,
            transferred_at: None,
            successors: Successors::default(),
            priorities: Priorities::default(),
            in_flight: InFlight::default(),
            full_peers: FullPeers::default(),
            pace: Pace::default(),
            short_learners: ShortLearners::default(),
        }
    }

    /// Lends `work` what it needs to write a value file.
    pub(crate) fn with_io<T>(&mut self, ctx: &NodeContext, work: impl FnOnce(&mut Io<'_>) -> T) -> T {
        let Log { writer, disk, jobs, value_files, .. } = self;
        let generate_key = &mut || writer.generate_key(VALUE_FILE_MAGIC);
        work(&mut Io { config: &ctx.config, disk, jobs, directory: value_files, generate_key })
    }

    /// Returns whether this member is the leader of the term `asked` and is not stopping.
    pub(crate) fn leads_in(&self, ctx: &NodeContext, asked: Term) -> bool {
        let term = self.consensus.soft_state().term;
        self.consensus.is_leader() && asked == term && !ctx.is_stopping
    }

    /// Returns whether this member knows of a leader other than itself.
    pub(crate) fn follows(&self, ctx: &NodeContext) -> bool {
        let SoftState { role, leader, .. } = self.consensus.soft_state();
        role != Role::Leader && leader != NodeId(0) && leader != ctx.config.node_id
    }

    /// Returns whether this member is a leader that has committed an entry of its term and is not stopping. Only such a
    /// leader proposes maintenance, such as compactions.
    pub(crate) fn is_active_leader(&self, ctx: &NodeContext) -> bool {
        self.consensus.leads_with_commit() && !ctx.is_stopping
    }

    /// Proposes `data` to Raft. Fails if the disk is full, if the applied state `view` lags too far behind the commit
    /// index, if too much is in flight, or if this member is not the leader.
    pub(crate) fn try_propose(
        &mut self,
        ctx: &mut NodeContext,
        view: &StoreView,
        data: bytes::Bytes,
    ) -> Result<(), ProposeError> {
        let term = self.consensus.soft_state().term;
        self.in_flight.prune(term, view.applied());
        self.check_space(EntryKind::Normal, &data)?;
        if self.pace.waits(ctx, &self.consensus) && !disk_space::is_relief(EntryKind::Normal, &data) {
            return Err(ProposeError::NoSpace);
        }
        let lag = self.consensus.commit().0 - view.applied().0;
        if lag > ctx.config.apply_lag_max {
            return Err(ProposeError::Busy);
        }
        let admitted = self.in_flight.admit(ctx, (view, self.consensus.applied().term == term), &data)?;
        self.consensus.propose(data).map_err(|refusal| match refusal {
            Refusal::NotLeader => ProposeError::NotLeader,
            Refusal::Busy => ProposeError::Busy,
        })?;
        let index = self.consensus.last_proposed();
        assert!(index > self.consensus.commit(), "a new proposal is not committed yet");
        self.in_flight.push(index, admitted);
        Ok(())
    }

    /// Returns the current reason, if any, for which `try_propose` fails with `Later`.
    pub(crate) fn admission_delay(&mut self, ctx: &NodeContext, view: &StoreView) -> Option<Delay> {
        let term = self.consensus.soft_state().term;
        self.in_flight.prune(term, view.applied());
        self.in_flight.delay(ctx, self.consensus.applied().term == term).or(self.in_flight.keeping())
    }

    /// Returns the leases whose revocation this leader has proposed after the index `applied`.
    pub(crate) fn revocations_after(&mut self, applied: LogIndex) -> BTreeSet<LeaseId> {
        self.in_flight.prune(self.consensus.soft_state().term, applied);
        self.in_flight.revoked_leases().collect()
    }

    /// Proposes a membership change to Raft if the disk has space. The caller must have checked that the change is
    /// safe.
    pub(crate) fn try_change(&mut self, data: &bytes::Bytes) -> Result<(), ProposeError> {
        self.check_space(EntryKind::ConfChange, data)?;
        self.consensus.propose_change(data);
        Ok(())
    }

    fn check_space(&mut self, kind: EntryKind, data: &bytes::Bytes) -> Result<(), ProposeError> {
        if !self.has_space_to_propose(kind, data) {
            self.lacked_space = true;
            self.has_refused_for_space = true;
            if data.len() as u64 >= self.grants.write_bytes {
                self.refused_write_bytes = data.len() as u64;
            }
            return Err(ProposeError::NoSpace);
        }
        if self.full_peers.blocks_quorum && !disk_space::is_relief(kind, data) {
            return Err(ProposeError::NoSpace);
        }
        Ok(())
    }

    /// Returns whether the commit index in the WAL is durably at least `index`. If it is not, starts an fsync of the
    /// hard state, unless one is outstanding.
    ///
    /// A membership change is applied only after this returns true. Otherwise a restart could forget the change, and
    /// the member could need the vote of a removed peer that has already exited.
    pub(crate) fn ensure_commit_durable(&mut self, ctx: &NodeContext, index: LogIndex) -> bool {
        if self.durable_commit < index && self.commit_write.is_none() {
            let write = self.writer.sync_state();
            self.writes.begin(write, ctx.now);
            self.commit_write = Some((write, self.consensus.commit()));
        }
        self.durable_commit >= index
    }

    /// Returns whether the fsync that `ensure_commit_durable` started is still outstanding.
    pub(crate) fn is_syncing_commit(&self) -> bool {
        self.commit_write.is_some()
    }

    /// Returns whether so much waits for the disk that a follower must take no more entries. The limit on appends in
    /// flight does not bound this, because each heartbeat response lets the leader send another one.
    pub(crate) fn is_wal_backlogged(&self, ctx: &NodeContext) -> bool {
        let bytes_max = ctx.config.log_bytes_max.saturating_mul(2).max(ctx.config.uncommitted_bytes_max);
        self.writer.pending_bytes() > bytes_max && !self.consensus.has_no_writes_in_flight()
    }

    /// Records that all WAL writes up to and including `write` are durable.
    pub(crate) fn on_durable(&mut self, write: WriteId) {
        self.writes.on_durable(write);
        if let Some((_, commit)) = self.commit_write.take_if(|(waited_for, _)| *waited_for <= write) {
            self.durable_commit = commit;
        }
    }

    /// Appends the entries and hard state of a Raft `Ready` to the WAL, and tells consensus which write it has to wait
    /// for.
    pub(crate) fn write(&mut self, ctx: &NodeContext, ready: &mut RaftReady, out: &mut Outputs) {
        let appended =
            |entry: &Entry| Note::Appended { index: entry.index, term: entry.term, entry: entry_digest(entry) };
        out.notes.extend(ready.entries.iter().map(appended));
        let empty = ready.entries.is_empty() && ready.hard_state.is_none();
        if ready.entries.iter().any(Command::raises_memory_alarm) {
            self.writer.fence_older_releases();
        }
        let entries = std::mem::take(&mut ready.entries);
        let write = (!empty).then(|| self.writer.append(entries, ready.hard_state, None));
        let waits = write.filter(|write| ready.must_sync && *write > self.writer.durable());
        if let Some(write) = waits {
            self.writes.begin(write, ctx.now);
        }
        self.consensus.submitted_to_wal(ready, waits);
    }

    /// Appends the batched proposals to the Raft log if no other entries are uncommitted, if they fill a message, or at
    /// [`Log::next_append`]. Until then the batch keeps growing, since it costs the cluster as much as a single entry.
    pub(crate) fn append_proposed(&mut self, ctx: &NodeContext) {
        let (proposals, bytes) = self.consensus.proposed();
        let is_full = bytes >= ctx.config.append_bytes_max;
        let has_waited = || self.writer.is_free() && self.linger_until <= ctx.now;
        if proposals > 0 && (is_full || has_waited() || self.consensus.is_committed()) {
            self.consensus.append_proposed();
            self.linger_until = ctx.now;
            if ctx.config.batches_calls && self.consensus.proposed().0 == 0 {
                let entries = self.consensus.last_proposed().0.saturating_sub(self.consensus.commit().0);
                let linger = LINGER_PER_ENTRY.saturating_mul(entries.try_into().unwrap_or(u32::MAX));
                self.linger_until = ctx.now + linger.min(ctx.config.heartbeat_interval / LINGER_PARTS);
            }
        }
    }

    /// Returns when the batched proposals stop waiting for the last batch, if the WAL could write them now.
    pub(crate) fn next_append(&self, ctx: &NodeContext) -> Option<Instant> {
        let waits = self.linger_until > ctx.now && self.consensus.proposed().0 > 0 && self.writer.is_free();
        waits.then_some(self.linger_until)
    }

    /// Writes the durability watermark, which lets recovery distinguish corruption below it from a torn tail. Called on
    /// every tick, which covers a process crash. It is fsynced every `WATERMARK_SYNC_INTERVAL_TICKS`, which covers a
    /// power loss.
    pub(crate) fn write_watermark(&mut self) {
        if self.ticks.is_multiple_of(WATERMARK_SYNC_INTERVAL_TICKS) {
            self.writer.write_mark(&mut self.disk);
        } else {
            self.writer.note_mark(&mut self.disk);
        }
        self.writer.write_rest();
    }

    /// Advances the tick counter, which paces watermark fsyncs, state digests and retries after a full disk.
    pub(crate) fn advance_ticks(&mut self) {
        self.ticks += 1;
    }

    /// Transfers leadership if this leader's disk is stalled or full, since other members can still acknowledge writes.
    /// If all disks are slow, the leader stays, because an election needs fsyncs, too.
    pub(crate) fn transfer_leadership_if_stalled(&mut self, ctx: &NodeContext, out: &mut Outputs) {
        let timeout = ctx.config.election_timeout;
        let (durable, ..) = self.consensus.durable();
        let stalled = self.writes.detect_stall(ctx.now, self.consensus.commit() > durable, timeout);
        // A transfer blocks proposals for up to an election timeout. Pause as long before the next attempt, so that the
        // waiting proposals can commit on the other members.
        let tried_lately = self.transferred_at.is_some_and(|at| ctx.now - at < 2 * timeout);
        if (stalled && !tried_lately || self.should_transfer_for_disk_space(ctx))
            && self.consensus.is_leader()
            && let Some(successor) = self.best_successor_among(|_| true)
        {
            self.consensus.transfer_leadership(successor);
            self.transferred_at = Some(ctx.now);
            out.mark(Mark::LeaderWithoutDisk);
        }
        self.lacked_space = false;
    }
}
