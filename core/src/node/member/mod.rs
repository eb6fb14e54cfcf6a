//! A serving member: its parts, and the order in which each step runs them.

mod admit;
mod apply;
mod authorization;
mod dispatch;
pub(super) mod diverged_peers;
mod erasure;
mod failover;
mod frames;
mod hashes;
mod histories;
mod identity;
mod invariants;
mod leadership_transfer;
mod memory;
pub(super) mod older_versions;
mod reconfiguration;
pub(super) mod rekeying;
mod removal;
mod settle;
mod status;
mod stopping;
mod stranded;
mod timers;
mod upgrade;
mod values;
mod watch_streams;

use crate::config::NodeConfig;
use crate::consensus::{Consensus, SoftState, Start};
use crate::contract::{Caller, Status};
use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, Effect, FileName, HaltReason, Note, Outputs};
use crate::input::{DiskError, DiskReply, Input};
use crate::job::JobQueue;
use crate::mark::Mark;
use crate::node::budget::StepBudget;
use crate::node::clients::Clients;
use crate::node::clients::deferred::{DeferredQueue, ReadBarrier};
use crate::node::context::{NodeContext, initial_sequence};
use crate::node::log::Log;
use crate::node::maintenance::Maintenance;
use crate::node::member::diverged_peers::DivergedPeers;
use crate::node::member::erasure::Erasure;
use crate::node::member::failover::Contact;
use crate::node::member::histories::Histories;
use crate::node::member::leadership_transfer::LeadershipTransfer;
use crate::node::member::older_versions::AbstentionMarker;
use crate::node::member::rekeying::Rekeying;
use crate::node::member::removal::Leaving;
use crate::node::member::stopping::Stopping;
use crate::node::member::stranded::Stranding;
use crate::node::peers::Peers;
use crate::node::snapshots::Snapshots;
use crate::node::snapshots::checkpoint::Checkpoints;
use crate::node::store::Store;
use crate::node_status::Role;
use crate::peer::Speaker;
use crate::state_machine::{Position, StateMachine, StoreView};
use crate::time::Instant;
use crate::types::{CallId, DiskOp, NodeId, Term, WriteId};
use crate::values::directory::ValueDirectory;
use crate::wal;

/// The result of recovery, from which a [`Member`] is built.
pub(super) struct MemberStart {
    pub(super) config: NodeConfig,
    pub(super) consensus: Start,
    pub(super) state: StateMachine,
    /// See [`crate::activity::Activity::checkpointed`].
    pub(super) checkpointed: Vec<crate::log::Entry>,
    pub(super) writer: wal::Writer,
    pub(super) disk: DiskQueue,
    pub(super) checkpoints: Checkpoints,
    pub(super) value_files: ValueDirectory,
    /// The value files of the state that are missing or too short.
    pub(super) incomplete_files: Vec<u64>,
    /// The ID of the data directory.
    pub(super) directory: u64,
    pub(super) abstention_marker: AbstentionMarker,
    pub(super) diverged_peers: DivergedPeers,
    /// Whether the directory ID was found in the member's own log or state.
    pub(super) is_directory_published: bool,
    /// How far the member must apply the log before it serves reads.
    pub(super) read_barrier: ReadBarrier,
    /// Whether this is an initial member that has never served.
    pub(super) is_founding: bool,
    /// Whether its log begins with the bootstrap entries of the flags. That of a restored member does not.
    pub(super) is_from_flags: bool,
    /// Damaged files, which are kept until the member has been rebuilt from its peers.
    pub(super) damaged_files: Vec<FileName>,
    pub(super) rekeying: Rekeying,
}

/// The reason why a member has terminated.
pub(super) enum Exit {
    /// It shut down cleanly.
    Stopped,
    /// It halted on a fatal error.
    Halted(HaltReason),
}

/// A member that has finished recovery and participates in the cluster.
pub(super) struct Member {
    pub(super) ctx: NodeContext,
    pub(super) clients: Clients,
    pub(super) log: Log,
    pub(super) store: Store,
    pub(super) snapshots: Snapshots,
    pub(super) maintenance: Maintenance,
    peers: Peers,
    contact: Contact,
    stranding: Stranding,
    histories: Histories,
    diverged_peers: DivergedPeers,
    transfers: Vec<LeadershipTransfer>,
    /// The pending requests to finalize an upgrade, with their timeouts.
    finalizing: Vec<(CallId, Instant)>,
    rekeying: Rekeying,
    erasure: Erasure,
    abstention_marker: AbstentionMarker,
    /// The soft state that `observe_soft_state` last saw.
    soft_state: SoftState,
    next_tick: Instant,
    /// Whether the last step has admitted a call, and left its timers and `settle` to the next one.
    is_batching: bool,
    /// Whether this learner's last report said that it is short of memory.
    is_short_of_memory: bool,
    stopping: Option<Stopping>,
    leaving: Option<Leaving>,
    exit: Option<Exit>,
}

impl Member {
    /// Builds a member from the recovered state. A sole voter campaigns immediately.
    pub(super) fn new(start: MemberStart, now: Instant, out: &mut Outputs) -> Member {
        let MemberStart { config, consensus, state, writer, disk, checkpoints, directory, .. } = start;
        assert_eq!(state.as_view().applied(), consensus.applied.index, "log and state begin at one place");
        let boot = consensus.boot;
        out.activity.checkpointed = start.checkpointed;
        // At cluster version 1, a frame identifies its sender only by the cluster and member IDs.
        let (version, directory) = if config.version > 1 { (config.version, directory) } else { (0, 0) };
        let cluster = config.cluster_id;
        let member = config.node_id;
        let speaker = Speaker { cluster, member, version, directory, ..Speaker::default() };
        let mut member = Member {
            clients: Clients::new(DeferredQueue::new(start.read_barrier, config.compares_itself)),
            log: Log::new(Consensus::open(&config, consensus), writer, disk, JobQueue::new(&config), start.value_files),
            store: Store::new(&config, state),
            maintenance: Maintenance::new(&config, now),
            snapshots: Snapshots::new(checkpoints, start.damaged_files),
            soft_state: SoftState { role: Role::Follower, term: Term(0), leader: NodeId(0) },
            next_tick: now + config.heartbeat_interval,
            is_batching: false,
            is_short_of_memory: false,
            stopping: None,
            leaving: None,
            exit: None,
            ctx: NodeContext {
                budget: StepBudget::new(&config),
                config,
                boot,
                now,
                speaker,
                is_stopping: false,
                is_founding: start.is_founding,
                is_from_flags: start.is_from_flags,
            },
            peers: Peers::default(),
            contact: Contact::default(),
            stranding: Stranding::default(),
            histories: Histories::default(),
            diverged_peers: start.diverged_peers,
            transfers: Vec::new(),
            finalizing: Vec::new(),
            rekeying: start.rekeying,
            erasure: Erasure::default(),
            abstention_marker: start.abstention_marker,
        };
        member.log.consensus.restore_term_bounds(&member.store.state.as_view().store.term_starts);
        member.store.values.collection.suspects.extend(start.incomplete_files);
        member.resume_abstention(start.is_directory_published, out);
        member.clients.proposals.begin_after(initial_sequence(&member.ctx.config));
        member.log.consensus.set_identity(speaker);
        member.refresh_history();
        member.store.pass_bindings(&mut member.log);
        member.advance_upgrade(out);
        member.log.consensus.campaign_if_alone();
        member.refresh_incarnation_id();
        out.notes.push(Note::Phase(member.phase()));
        member.store.report_configuration(&member.log, out);
        member.settle(out);
        member
    }

    /// Processes one input. Returns `Some` if the member has terminated and must not be stepped again.
    ///
    /// The order of the phases matters:
    ///
    /// 1. The time and the budget are set first, because all other code uses them. A slice of compression may follow.
    /// 2. The input is handled. This mostly queues work: proposals, reads and Raft messages. If it halts the member,
    ///    the step ends here, so that no queued message is sent and nothing more is written. It also ends after a
    ///    call, with [`NodeConfig::batches_calls`], unless a timer is due.
    /// 3. `run_timers` runs on every input, not only on a wakeup, so that a busy member still ticks. It follows the
    ///    input, so that a heartbeat or a completion that has already arrived counts before a timeout does.
    /// 4. `settle` comes last, because it carries out what both earlier phases have queued.
    pub(super) fn step(&mut self, now: Instant, input: Input, out: &mut Outputs) -> Option<Exit> {
        self.ctx.now = now;
        self.ctx.budget.begin_step(matches!(input, Input::Wakeup));
        if self.log_is_stopped() {
            return self.step_stopped(input, out);
        }
        if let Input::JobDone { id } = input {
            self.store.compression.job_done(id);
        }
        self.store.compress_some(&self.ctx, &mut self.log.jobs, out);
        let is_call = matches!(input, Input::Call { .. } | Input::CallBy { .. });
        match input {
            Input::Wakeup => {}
            Input::Peer { from, frame } => self.on_frame(from, frame, out),
            Input::Link { peer, up } => self.on_link(peer, up, out),
            Input::Removed { by } if self.trusts_removal_by(by) => self.on_removal_reported(by, out),
            Input::Removed { .. } => {}
            Input::Call { call, deadline, request } => self.accept(call, Caller::Nobody, deadline, request, out),
            Input::CallBy { caller, call, deadline, request } => self.accept(call, caller, deadline, request, out),
            Input::Cancel { call } => {
                self.clients.calls.finish(call);
            }
            Input::Stream { stream, op } => self.on_stream_op(stream, op, out),
            Input::DiskDone { op, result } => self.disk_done(op, &result, out),
            Input::Hashed { id, hash } => self.store.hashes.hashed(id, hash),
            Input::JobDone { id } => {
                self.snapshots.job_done(id, &mut self.log);
                self.store.values.job_done(id, &mut self.log);
                self.store.rebasing.iter_mut().for_each(|rebasing| rebasing.job_done(id));
            }
            Input::Unreadable { revision, sub } => self.store.on_unreadable_reported(Position { revision, sub }),
            Input::Memory(memory) => self.on_memory_measured(memory, out),
            Input::ActiveKey(key) => self.change_key(key, out),
            Input::HandOn => self.log.transfer_to_best_successor(&self.ctx),
            Input::Stop => self.begin_stop(out),
        }
        if let Some(exit) = self.exit.take() {
            // After a halt, no queued message may be sent and nothing more may be written.
            return Some(exit);
        }
        // A shutdown has deadlines that are no timers, and no calls to batch.
        let may_batch = is_call && self.ctx.config.batches_calls && !self.ctx.is_stopping;
        self.is_batching = may_batch && self.next_timer().at > now;
        if self.is_batching {
            self.snapshots.trim_log(&self.ctx, &mut self.log, &mut self.store, out);
            return None;
        }
        // Before the tick, whose quorum check would forget a response that has just arrived.
        self.retry_shutdown_transfer();
        self.transfer_if_leaving();
        self.run_timers(out);
        self.settle(out);
        self.exit.take()
    }

    /// Processes an input during the last phase of shutdown, when the WAL only finishes its outstanding writes.
    fn step_stopped(&mut self, input: Input, out: &mut Outputs) -> Option<Exit> {
        match input {
            Input::DiskDone { op, result } => self.disk_done(op, &result, out),
            Input::Call { call, .. } | Input::CallBy { call, .. } => {
                out.effects.push(Effect::Reply { call, result: Err(Status::Stopped) })
            }
            Input::Wakeup
            | Input::Peer { .. }
            | Input::Link { .. }
            | Input::Removed { .. }
            | Input::Cancel { .. }
            | Input::Stream { .. }
            | Input::Hashed { .. }
            | Input::JobDone { .. }
            | Input::Memory(_)
            | Input::Unreadable { .. }
            | Input::ActiveKey(_)
            | Input::HandOn
            | Input::Stop => {}
        }
        if let Some(exit) = self.exit.take() {
            return Some(exit);
        }
        self.log.writer.flush(&mut self.log.disk);
        self.log.disk.drain(out);
        self.finish_stop(out);
        self.exit.take()
    }

    /// Returns an immutable view of the applied state.
    pub(super) fn view(&self) -> StoreView {
        self.store.state.view()
    }

    /// Returns whether clients see this member as a learner.
    fn is_learner(&self) -> bool {
        self.log.consensus.is_learner() && self.store.state.as_view().is_learner(self.ctx.config.node_id)
    }

    /// Copies the cluster incarnation ID from the applied state into the identity that outgoing frames carry.
    fn refresh_incarnation_id(&mut self) {
        let founding = self.store.state.as_view().founding();
        if self.ctx.speaker.founding != founding {
            self.ctx.speaker.founding = founding;
            self.log.consensus.set_identity(self.ctx.speaker);
        }
    }

    /// Passes the applied membership to the WAL, which keeps it where recovery finds it even if the log is corrupt.
    fn record_membership(&mut self) {
        let applied = self.log.consensus.applied();
        self.log.writer.record_membership(wal::Membership {
            index: applied.index,
            is_repairable: self.log.consensus.elects_without_self(),
            founding: self.ctx.speaker.founding,
        });
    }

    fn on_link(&mut self, peer: NodeId, up: bool, out: &mut Outputs) {
        self.clients.timeout_causes.link(peer, up, self.ctx.now);
        self.watch_leader_link(peer, up);
        if up {
            self.store.send_state_digest(&self.ctx, &self.log, Some(peer), out);
        } else {
            self.log.on_link_down(peer);
        }
    }

    fn disk_done(&mut self, op: DiskOp, result: &Result<DiskReply, DiskError>, out: &mut Outputs) {
        match self.log.writer.on_disk_done(op, result, &mut self.log.disk) {
            Err(reason) => self.halt(reason),
            Ok(progress) if progress.ours => {
                if progress.rotated {
                    out.mark(Mark::SegmentRotated);
                }
                if progress.regained_space && std::mem::take(&mut self.log.has_refused_for_space) {
                    out.mark(Mark::RoomCameBack);
                }
                if let Some(write) = progress.durable {
                    self.on_wal_durable(write, out);
                }
            }
            Ok(_) => {
                if result.is_ok() {
                    self.rekeying.succeeded(op);
                    self.erasure.succeeded(op);
                }
                if !self.value_disk_done(op, result, out)
                    && !self.abstention_disk_done(op, result)
                    && !self.diverged_peer_disk_done(op, result)
                    && let Err(reason) =
                        self.snapshots.file_done(&self.ctx, &mut self.log, &mut self.store, op, result, out)
                {
                    self.halt(reason);
                }
            }
        }
    }

    fn on_wal_durable(&mut self, write: WriteId, out: &mut Outputs) {
        let (_, term, vote) = self.log.consensus.durable();
        let was_repairing = self.log.consensus.is_repairing();
        self.log.on_durable(write);
        self.snapshots.on_snapshot_record_durable(&mut self.log, write, out);
        match self.snapshots.install_durable(&self.ctx, &mut self.log, &mut self.store, write, out) {
            Some(before) => {
                // The snapshot may be that of a restored member.
                self.ctx.is_from_flags = false;
                self.clients.proposals.drop_covered_by_snapshot();
                self.clients.deferred.set_unloaded(false);
                self.maintenance.quota.installed(before.as_view(), self.store.state.as_view());
            }
            None => self.log.consensus.persisted(write),
        }
        let (index, durable_term, durable_vote) = self.log.consensus.durable();
        out.notes.push(Note::Durable { index, term: durable_term, vote: durable_vote });
        self.update_abstention_marker();
        if was_repairing && !self.log.consensus.is_repairing() {
            out.mark(Mark::RepairOver);
            self.remove_damaged_files();
            out.notes.push(Note::Phase(self.phase()));
        }
        if (durable_term, durable_vote) != (term, vote) && durable_vote != NodeId(0) {
            out.notes.push(Note::Voted { term: durable_term, candidate: durable_vote });
        }
    }

    /// Removes the damaged files after a repair. One that has the name of a checkpoint in progress stays listed until
    /// that has replaced it, or has been abandoned.
    fn remove_damaged_files(&mut self) {
        let mut files = std::mem::take(&mut self.snapshots.damaged_files);
        files.retain(|file| !self.snapshots.checkpoints.is_newest(file));
        for file in files.extract_if(.., |file| !self.snapshots.uses(file)) {
            self.log.disk.issue(DiskAction::Remove { file });
        }
        self.snapshots.damaged_files = files;
    }

    /// Ends the member with a fatal error when the current step returns. Only the first reason is kept.
    pub(super) fn halt(&mut self, reason: HaltReason) {
        self.exit.get_or_insert(Exit::Halted(reason));
    }
}
