//! A serving member: its parts, and the order in which each step runs them.

use crate::activity::Event;
use crate::config::NodeConfig;
use crate::consensus::{Carried, Consensus, Outgoing, Rejected, SoftState, Start, carried, grants_vote};
use crate::contract::{Caller, Status};
use crate::disk_queue::DiskQueue;
use crate::effect::{DiskAction, Effect, FileName, HaltReason, Note, Outputs};
use crate::input::{DiskError, DiskReply, Input};
use crate::log::SnapshotMeta;
use crate::mark::Mark;
use crate::node::abstention::AbstentionMarker;
use crate::node::authorization::DeferredAuthChange;
use crate::node::clients::Clients;
use crate::node::clients::propose::InternalProposal;
use crate::node::context::{NodeContext, initial_sequence};
use crate::node::deferred::{Deferred, DeferredQueue, ReadBarrier};
use crate::node::leadership_transfer::LeadershipTransfer;
use crate::node::log::Log;
use crate::node::peers::Peers;
use crate::node::reconfiguration::DeferredMemberChange;
use crate::node::rekeying::Rekeying;
use crate::node::removal::Leaving;
use crate::node::snapshots::Snapshots;
use crate::node::snapshots::checkpoint::Checkpoints;
use crate::node::snapshots::receive::Announced;
use crate::node::stopping::Stopping;
use crate::node::store::Store;
use crate::node::store::hashes::HashRequester;
use crate::node_status::{PeerRejection, Role, Wakeup};
use crate::peer::{self, Body, Speaker};
use crate::proto::detcdpeer as pb;
use crate::state_machine::{StateMachine, StoreView};
use crate::time::Instant;
use crate::types::{CallId, DiskOp, NodeId, Term, WriteId};
use crate::wal;

/// The result of recovery, from which a [`Member`] is built.
pub(super) struct MemberStart {
    pub(super) config: NodeConfig,
    pub(super) consensus: Start,
    pub(super) state: StateMachine,
    pub(super) writer: wal::Writer,
    pub(super) disk: DiskQueue,
    pub(super) checkpoints: Checkpoints,
    /// The ID of the data directory.
    pub(super) directory: u64,
    pub(super) abstention_marker: AbstentionMarker,
    /// Whether the directory ID was found in the member's own log or state.
    pub(super) is_directory_published: bool,
    /// How far the member must apply the log before it serves reads.
    pub(super) read_barrier: ReadBarrier,
    /// Whether this is an initial member that has never served.
    pub(super) is_founding: bool,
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

/// The interval, in ticks, at which a leader sends its state digest to the other members.
const STATE_INTERVAL_TICKS: u64 = 10;

/// A member that has finished recovery and participates in the cluster.
pub(super) struct Member {
    pub(super) ctx: NodeContext,
    pub(super) clients: Clients,
    pub(super) log: Log,
    pub(super) store: Store,
    pub(super) snapshots: Snapshots,
    pub(super) peers: Peers,
    pub(super) deferred: DeferredQueue,
    pub(super) transfers: Vec<LeadershipTransfer>,
    pub(super) deferred_member_changes: Vec<DeferredMemberChange>,
    pub(super) deferred_auth_changes: Vec<DeferredAuthChange>,
    /// The pending requests to finalize an upgrade, with their timeouts.
    pub(super) finalizing: Vec<(CallId, Instant)>,
    pub(super) rekeying: Rekeying,
    /// The proposal by which this member, as a learner, requests its own promotion.
    pub(super) promotion: InternalProposal,
    abstention_marker: AbstentionMarker,
    /// The soft state that `observe_soft_state` last saw.
    soft_state: SoftState,
    next_tick: Instant,
    pub(super) stopping: Option<Stopping>,
    pub(super) leaving: Option<Leaving>,
    pub(super) exit: Option<Exit>,
}

impl Member {
    /// Builds a member from the recovered state. A sole voter campaigns immediately.
    pub(super) fn new(start: MemberStart, now: Instant, out: &mut Outputs) -> Member {
        let MemberStart { config, consensus, state, writer, disk, checkpoints, directory, .. } = start;
        assert_eq!(state.as_view().applied(), consensus.applied.index, "log and state begin at one place");
        let boot = consensus.boot;
        // Members of the first version know nothing of what comes after their ids.
        let (version, directory) = if config.version > 1 { (config.version, directory) } else { (0, 0) };
        let (cluster, member) = (config.cluster_id, config.node_id);
        let speaker = Speaker { cluster, member, version, directory, ..Speaker::default() };
        let mut member = Member {
            clients: Clients::default(),
            log: Log::new(Consensus::open(&config, consensus), writer, disk),
            store: Store::new(&config, state, now),
            snapshots: Snapshots::new(checkpoints, start.damaged_files),
            soft_state: SoftState { role: Role::Follower, term: Term(0), leader: NodeId(0) },
            next_tick: now + config.heartbeat_interval,
            stopping: None,
            leaving: None,
            exit: None,
            deferred: DeferredQueue::new(start.read_barrier, config.compares_itself),
            ctx: NodeContext { config, boot, now, speaker, is_stopping: false, is_founding: start.is_founding },
            peers: Peers::default(),
            transfers: Vec::new(),
            deferred_member_changes: Vec::new(),
            deferred_auth_changes: Vec::new(),
            finalizing: Vec::new(),
            rekeying: start.rekeying,
            promotion: InternalProposal::default(),
            abstention_marker: start.abstention_marker,
        };
        member.resume_abstention(start.is_directory_published, out);
        member.clients.proposals.begin_after(initial_sequence(&member.ctx.config));
        member.log.consensus.set_identity(speaker);
        member.advance_upgrade(out);
        member.log.consensus.campaign_if_alone();
        member.refresh_incarnation_id();
        out.notes.push(Note::Phase(member.phase()));
        let SnapshotMeta { index, conf_state: conf, .. } = member.log.consensus.applied().clone();
        out.notes.push(Note::Configured { index, conf });
        member.settle(out);
        member
    }

    /// Processes one input. Returns `Some` if the member has terminated and must not be stepped again.
    ///
    /// The order of the phases matters:
    ///
    /// 1. The time is set first, because all other code reads it from `ctx`. A slice of compression may follow.
    /// 2. The input is handled. This mostly queues work: proposals, reads and Raft messages. If it halts the member,
    ///    the step ends here, so that no queued message is sent and nothing more is written.
    /// 3. `run_timers` runs on every input, not only on a wakeup, so that a busy member still ticks. It follows the
    ///    input, so that a heartbeat or a completion that has already arrived counts before a timeout does.
    /// 4. `settle` comes last, because it carries out what both earlier phases have queued.
    pub(super) fn step(&mut self, now: Instant, input: Input, out: &mut Outputs) -> Option<Exit> {
        self.ctx.now = now;
        self.store.begin_step(matches!(input, Input::Wakeup));
        self.log.in_flight.step_keys = 0;
        self.clients.counted_keys = 0;
        if self.log_is_stopped() {
            return self.step_stopped(input, out);
        }
        self.store.compress_some(&self.ctx, out);
        match input {
            Input::Wakeup => {}
            Input::Peer { from, frame } => self.on_frame(from, frame, out),
            Input::Link { peer, up } => self.on_link(peer, up, out),
            Input::Removed { by } => self.on_removal_reported(by, out),
            Input::Call { call, deadline, request } => {
                self.validate_and_accept(call, Caller::Nobody, deadline, request, out)
            }
            Input::CallBy { caller, call, deadline, request } => {
                self.validate_and_accept(call, caller, deadline, request, out)
            }
            Input::Cancel { call } => {
                self.clients.calls.finish(call);
            }
            Input::Stream { stream, op } => self.on_stream_op(stream, op, out),
            Input::DiskDone { op, result } => self.disk_done(op, &result, out),
            Input::Hashed { id, hash } => self.store.hashes.hashed(id, hash),
            Input::Memory(memory) => {
                self.store.memory_measured(&self.ctx, &mut self.clients, memory, self.deferred.readiness(), out)
            }
            Input::ActiveKey(key) => self.change_key(key, out),
            Input::HandOn => self.transfer_to_successor(),
            Input::Stop => self.begin_stop(out),
        }
        if let Some(exit) = self.exit.take() {
            // Nothing may follow, and nothing that is still withheld may leave.
            return Some(exit);
        }
        // Before the tick, whose quorum check would forget a response that has just arrived.
        self.retry_shutdown_transfer();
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
            | Input::Memory(_)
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

    /// Returns the time of the next timer, or `now` if work is left over from the last step.
    pub(super) fn next_wakeup(&self, now: Instant) -> Wakeup {
        if self.log_is_stopped() {
            return Wakeup { at: Instant::NEVER, why: "the last writes" };
        }
        if !self.store.unapplied.is_empty() && !self.log.is_syncing_commit() {
            return Wakeup { at: now, why: "entries to apply" };
        }
        if self.store.watches.has_work() {
            return Wakeup { at: now, why: "events to deliver" };
        }
        if self.store.leases.has_work() {
            return Wakeup { at: now, why: "leases of a leadership" };
        }
        if self.deferred.has_work() {
            return Wakeup { at: now, why: "clients who came early" };
        }
        if self.log.in_flight.step_keys >= self.ctx.config.scan_keys_max || !self.clients.uncounted.is_empty() {
            return Wakeup { at: now, why: "proposals to admit" };
        }
        let never = |at: Option<Instant>| at.unwrap_or(Instant::NEVER);
        Wakeup { at: self.next_tick, why: "raft tick" }
            .or(never(self.clients.calls.next_deadline()), "deadline of a call")
            .or(never(self.clients.reads.next_wakeup()), "read round")
            .or(
                never(self.clients.proposals.next_again().filter(|_| self.log.follows(&self.ctx))),
                "forwarded proposal",
            )
            .or(never(self.clients.forwarded_lease_ops.next_again()), "forwarded lease operation")
            .or(
                never(self.store.leases.next_wakeup().filter(|_| self.log.is_active_leader(&self.ctx))),
                "lease deadline",
            )
            .or(never(self.store.next_sweep(&self.ctx, &self.clients, &self.log)), "sweep")
            .or(never(self.store.next_compression(&self.ctx)), "compression")
            .or(self.store.compactor.next_at(), "automatic compaction")
            .or(never(self.store.watches.next_wakeup()), "watch progress")
            .or(never(self.snapshots.receiving.next_wakeup()), "snapshot to fetch")
    }

    fn on_frame(&mut self, from: NodeId, frame: bytes::Bytes, out: &mut Outputs) {
        // A wiped joiner cannot abstain like an initial member, so it must halt before it handles a vote request.
        let is_wiped = self.ctx.config.joins
            && self.may_be_wiped()
            && peer::is_for_other_directory(&frame, self.ctx.speaker.directory);
        let Ok((speaker, body)) = peer::decode(self.ctx.config.cluster_id, from, self.ctx.config.node_id, frame) else {
            out.mark(Mark::MalformedFrame);
            return;
        };
        if let Err(unheard) = self.peers.record_and_check(self.ctx.now, self.store.state.as_view(), &speaker) {
            return self.reject_peer(&speaker, unheard, &body, out);
        }
        if is_wiped {
            return self.halt(HaltReason::Bootstrapped { by: from });
        }
        self.postpone_exit(from, &body);
        // The incarnation ID is chosen after all members have been heard, so this member has run before.
        let may_be_emptied = !self.ctx.config.joins && self.is_empty();
        if speaker.founding != 0 && self.ctx.speaker.founding == 0 && may_be_emptied {
            self.abstain(out);
            // It gives no vote, by which the other one would learn of its directory.
            self.ctx.send_peer(from, Body::Hello(pb::Hello::default()), out);
        }
        self.update_abstention_marker();
        match body {
            Body::Raft(bytes) => self.on_raft_message(from, bytes, out),
            Body::Forward(request) => self.clients.on_forward_request(
                &self.ctx,
                &mut self.log,
                &self.store,
                &self.peers,
                (from, &request),
                out,
            ),
            Body::ForwardReply(reply) => self.clients.on_forward_reply(&self.ctx, reply, out),
            Body::SnapshotFetch(fetch) => self.snapshots.snapshot_fetched(&self.ctx, &mut self.log, from, &fetch, out),
            Body::SnapshotChunk(chunk) => self.snapshots.snapshot_chunk(&self.ctx, &mut self.log, from, chunk, out),
            Body::Unknown(unknown) => self.on_unknown_directory(from, unknown),
            Body::Hello(pb::Hello { is_disk_full: Some(is_full), .. }) => {
                self.log.on_disk_space_report(&self.ctx, &self.peers, from, is_full)
            }
            Body::Hello(pb::Hello { cluster_version: version @ 1.., .. }) => self.halt_if_too_old(version),
            Body::Hello(hello) => self.store.compare_state(from, &hello),
            Body::HashRequest(request) => self.store.hashes.request(HashRequester::Member(from), request.revision),
            Body::HashReply(reply) => self.store.comparison.on_reply(from, reply),
        }
    }

    /// Drops a frame from a rejected peer. Where that helps the peer's operator, replies with this member's identity or
    /// with the reason for the rejection.
    fn reject_peer(&self, speaker: &Speaker, unheard: PeerRejection, body: &Body, out: &mut Outputs) {
        match unheard {
            PeerRejection::OlderVersion => {
                out.mark(Mark::OlderMember);
                if !matches!(body, Body::Hello(_) | Body::Unknown(_)) {
                    self.report_cluster_version(speaker.member, out);
                }
            }
            PeerRejection::OtherFounding | PeerRejection::OtherHistory => {
                out.mark(Mark::OtherFounding);
                // A peer that is not a member would not learn of it otherwise. Replying to a rejection would loop.
                if !matches!(body, Body::Hello(_) | Body::Unknown(_)) {
                    self.ctx.send_peer(speaker.member, Body::Hello(pb::Hello::default()), out);
                }
            }
            PeerRejection::LostHistory => out.mark(Mark::LostHistory),
            PeerRejection::OtherDirectory => {
                out.mark(Mark::OtherDirectory);
                // The peer may reject this member's directory, too. Replying to its rejection would loop.
                if !matches!(body, Body::Unknown(_)) {
                    let directory = speaker.directory;
                    self.ctx.send_peer(speaker.member, Body::Unknown(pb::UnknownDirectory { directory }), out);
                }
            }
        }
    }

    /// Handles a peer's report that the cluster knows this member with a different data directory. If this member's log
    /// is empty, it has lost its data and halts. Otherwise the histories have diverged, and the peer is rejected.
    fn on_unknown_directory(&mut self, from: NodeId, unknown: pb::UnknownDirectory) {
        if unknown.directory != self.ctx.speaker.directory {
            return;
        }
        if self.may_be_wiped() {
            self.halt(HaltReason::Bootstrapped { by: from });
        } else {
            self.peers.record_divergence(from, PeerRejection::OtherHistory);
        }
    }

    /// Returns whether this member's data is consistent with its having lost an earlier data directory.
    fn may_be_wiped(&self) -> bool {
        // A wiped joiner can be sent data before the peers apply the directory ID that it had published earlier.
        let published = self.store.state.as_view().directory_of(self.ctx.config.node_id);
        self.is_empty() || self.ctx.config.joins && published != self.ctx.speaker.directory
    }

    /// Rejects all further frames from a leader that lacks entries which this member knows to be committed.
    fn reject_diverged_leader(&mut self, leader: NodeId, out: &mut Outputs) {
        self.peers.record_divergence(leader, PeerRejection::LostHistory);
        out.mark(Mark::LostHistory);
    }

    /// Returns whether the log holds nothing beyond the bootstrap entries.
    fn is_empty(&self) -> bool {
        self.log.consensus.last().0 <= self.ctx.config.members.len() as u64
    }

    /// Continues an abstention from before the restart. The marker is stale if the log has reached this directory's own
    /// publication, which follows everything from before a wipe, or if the member was forced into a new cluster.
    fn resume_abstention(&mut self, is_directory_published: bool, out: &mut Outputs) {
        let is_stale = is_directory_published || self.log.consensus.applied().conf_state.is_alone();
        if self.abstention_marker.is_set() && !is_stale {
            self.abstain(out);
        }
    }

    fn abstain(&mut self, out: &mut Outputs) {
        if !self.log.consensus.is_newcomer() {
            self.log.consensus.abstain_as_newcomer();
            out.activity.events.push(Event::Abstaining);
        }
    }

    fn update_abstention_marker(&mut self) {
        self.abstention_marker.update(self.log.consensus.is_newcomer(), &mut self.log.disk);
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
            is_repairable: applied.conf_state.elects_without(self.ctx.config.node_id),
            founding: self.ctx.speaker.founding,
        });
    }

    fn on_raft_message(&mut self, from: NodeId, bytes: bytes::Bytes, out: &mut Outputs) {
        if self.snapshots.receiving.is_loaded() {
            // A loaded snapshot waits for the log to be quiet.
            return;
        }
        if self.log.consensus.is_newcomer() && !self.abstention_marker.is_set() {
            // No entry may reach the disk before the marker. The leader retries.
            return;
        }
        let campaigns = matches!(self.log.consensus.soft_state().role, Role::PreCandidate | Role::Candidate);
        let (view, lately) = (self.store.state.as_view(), self.ctx.config.election_timeout);
        // Only the vote is ignored. A peer that merely seems empty may be the leader, or the only electable voter.
        if campaigns && self.peers.must_ignore_vote(view, from, self.ctx.now, lately) && grants_vote(&bytes) {
            return out.mark(Mark::EmptyVoteIgnored);
        }
        if self.log.writer.lacks_space() && !self.log.has_space_to_receive(&bytes) {
            // Taking it would promise room that is not there; silence costs the leader a retry.
            self.log.has_refused_for_space = true;
            out.mark(Mark::EntriesWithoutRoom);
            return;
        }
        let is_backlogged = self.store.unapplied_bytes / 2 > self.ctx.config.log_bytes_max;
        if (is_backlogged || self.log.is_wal_backlogged(&self.ctx)) && matches!(carried(&bytes), Carried::Entries(_)) {
            // A follower that is slower than the quorum would queue without limit. The leader retries.
            return out.mark(Mark::AppendBehindApply);
        }
        match self.log.consensus.receive(from, &bytes) {
            Ok(()) | Err(Rejected::Busy) => {}
            Err(Rejected::Malformed(_)) => out.mark(Mark::MalformedRaftMessage),
            Err(Rejected::NeedsSnapshot(leads_in, meta)) => {
                self.snapshots.snapshot_announced(
                    &self.ctx,
                    &mut self.log,
                    Announced { from, leads_in, meta: *meta, message: bytes },
                    out,
                );
            }
            Err(Rejected::LacksCommitted) => self.reject_diverged_leader(from, out),
            Err(Rejected::ProvesLoss(what)) => self.halt(HaltReason::LostAcknowledged { what }),
        }
    }

    fn on_link(&mut self, peer: NodeId, up: bool, out: &mut Outputs) {
        self.clients.timeout_causes.link(peer, up, self.ctx.now);
        if up {
            self.store.send_state_digest(&self.ctx, &self.log, Some(peer), out);
        } else {
            self.log.consensus.unreachable(peer);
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
                }
                let done = self.abstention_marker.disk_done(op, result, &mut self.log.disk).and_then(|is_marker| {
                    if is_marker { Ok(()) } else { self.snapshots.file_done(&self.ctx, &mut self.log, op, result, out) }
                });
                if let Err(reason) = done {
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
        if !self.snapshots.install_durable(&self.ctx, &mut self.log, &mut self.store, write, out) {
            self.log.consensus.persisted(write);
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

    /// Runs the Raft tick and the periodic work if a heartbeat interval has passed, then fires the expired deadlines.
    ///
    /// Most of these calls are independent, but their order is the order of the effects, so changing it changes the
    /// simulator's digests. The real dependencies are:
    ///
    /// - Proposals, Raft messages and disk actions are only queued here, and `settle` carries them out afterwards.
    /// - `advance_ticks` follows `write_watermark`, so that the first tick syncs the watermark, and precedes the test
    ///   of `STATE_INTERVAL_TICKS`.
    /// - The Raft tick precedes everything that tests for leadership or reads the term, because it can make a leader
    ///   step down.
    fn run_timers(&mut self, out: &mut Outputs) {
        if self.ctx.now >= self.next_tick {
            // A late member does not tick twice for what it missed: others waited only once.
            self.next_tick = self.ctx.now + self.ctx.config.heartbeat_interval;
            self.log.tick(&self.ctx);
            self.log.step_down_if_blocked(&self.ctx, &self.peers, out);
            self.log.report_disk_space(&self.ctx, true, out);
            self.clients.reads.unpark();
            self.log.transfer_leadership_if_stalled(&self.ctx, out);
            // Room for small proposals may be left when larger ones are refused: it is asked for more in any case.
            self.log.writer.retry_allocate(&mut self.log.disk);
            self.log.write_watermark();
            self.log.advance_ticks();
            self.snapshots.sending_tick(&self.ctx, &mut self.log, out);
            self.clients.forget_unwanted(&self.ctx);
            self.store.quota.forget_unwanted(&self.clients);
            if !self.transfers.is_empty() {
                self.advance_transfers(true, out);
            }
            let calls = &self.clients.calls;
            self.deferred.retain(|deferred| !matches!(deferred, Deferred::Call(call, _) if !calls.is_pending(*call)));
            self.store.publish_attributes(&self.ctx, &mut self.clients, &self.log, out);
            if self.rewrite_needs_entry() {
                self.store.republish_attributes(&self.ctx, &mut self.clients, &self.log, out);
            }
            self.poll_removal_status(out);
            if self.log.ticks.is_multiple_of(STATE_INTERVAL_TICKS) {
                self.store.send_state_digest(&self.ctx, &self.log, None, out);
            }
            self.retry_deferred_member_changes(out);
            self.retry_deferred_auth_changes(out);
            self.store.maintain_tokens(&self.ctx, &mut self.clients, &self.log, out);
            self.store.clear_abandoned_memory_alarm(&self.ctx, &mut self.clients, &self.log, &self.peers, out);
            self.request_own_promotion();
            self.advance_upgrade(out);
            self.store.raise_version(&self.ctx, &mut self.clients, &mut self.log, &self.peers);
            self.compare_data(out);
        }
        self.clients.end_overdue(&self.ctx, &self.log, &self.store, &self.deferred, out);
        let term = self.log.consensus.soft_state().term;
        if let Some(event) = self.clients.reads.give_up_stale(self.ctx.now, term) {
            out.activity.events.push(event);
        }
        self.store.expire_leases(&self.ctx, &mut self.clients, &mut self.log, out);
        self.store.checkpoint_leases(&self.ctx, &mut self.clients, &mut self.log, out);
        self.store.compact_automatically(&self.ctx, &mut self.clients, &self.log, out);
        let header = self.store.header(&self.ctx, &self.log);
        self.store.watches.wake(self.ctx.now, self.store.state.as_view(), &header, out);
        self.snapshots.receiving_wakeup(&self.ctx, &mut self.log, out);
    }

    /// Carries out all work that the input and the timers have queued, as far as possible without waiting for I/O.
    ///
    /// `settle_round` repeats until Raft has no `Ready` left, because a round can propose entries or commit them. The
    /// rest runs once, in this order:
    ///
    /// 1. The lease clock and the watchers catch up, the in-memory log is trimmed and a checkpoint may begin. They
    ///    follow the rounds, so that they see everything that this step applied.
    /// 2. `flush` turns all WAL appends of this step into disk actions. It follows every append, so that they share a
    ///    write and an fsync.
    /// 3. Messages are emitted before the disk actions, so that replication overlaps the leader's own write. Messages
    ///    that need an fsync first are still held back by `Consensus`.
    /// 4. `finish_stop` and `leave_if_removed` come last, so that a member terminates only after it has emitted this
    ///    step's messages and writes.
    fn settle(&mut self, out: &mut Outputs) {
        loop {
            self.settle_round(out);
            if self.exit.is_some() {
                return;
            }
            if !self.clients.to_reauthorize.is_empty() {
                self.reauthorize(out);
            } else if !self.log.consensus.has_work() && !self.store.quota.is_confirmed {
                break;
            }
        }
        self.store.leases.adopt_some(self.ctx.now, |after| self.store.state.as_view().leases_after(after));
        self.store.leases.release_some();
        let header = self.store.header(&self.ctx, &self.log);
        self.store.watches.pump(self.store.state.as_view(), &header, self.ctx.now, out);
        self.activate_key();
        self.snapshots.trim_log(&self.ctx, &mut self.log, &self.store);
        self.snapshots.checkpoint_step(&self.ctx, &mut self.log, &self.store, out);
        if self.store.state.as_view().needs_version_5() || self.snapshots.receiving.is_compressed() {
            self.log.writer.fence_older_releases();
        }
        self.record_membership();
        self.log.writer.flush(&mut self.log.disk);
        if !self.snapshots.damaged_files.is_empty() && !self.log.consensus.is_repairing() {
            self.remove_damaged_files();
        }
        self.finish_rewrite(out);
        self.log.report_disk_space(&self.ctx, false, out);
        self.send_outgoing(out);
        self.log.disk.drain(out);
        self.finish_stop(out);
        self.leave_if_removed(out);
    }

    /// Runs one pass over Raft's output, the state machine and the pending requests. The order is:
    ///
    /// 1. `drain_consensus` comes first: it supplies the committed entries and ReadIndex results that the rest uses.
    /// 2. `apply_some` precedes everything that reads the applied state: the divergence report, the incarnation ID,
    ///    deferred requests, the quota, the sweep, hashes and reads. It also requeues proposals that an old leader
    ///    lost.
    /// 3. `observe_soft_state` follows it, because applying a membership change can make a leader step down. It
    ///    precedes proposals and lease operations, which must not use the state of a former leadership.
    /// 4. `release_deferred`, `queue_uncounted`, `enforce_quota` and `advance_sweep` queue proposals, so they precede
    ///    `propose_all` and `forward_waiting`.
    /// 5. `append_proposed` follows `propose_all`, so that its proposals form one batch.
    /// 6. `reply_keep_alives` follows `advance_reads`, which produces the leader's keepalive results.
    ///
    /// This function is not inlined. Inside the loop of `settle`, the compiler would hoist the address computations of
    /// all these calls in front of the first round, although most of them have nothing to do in most steps.
    #[inline(never)]
    fn settle_round(&mut self, out: &mut Outputs) {
        self.drain_consensus(out);
        let Member { ctx, clients, log, store, snapshots, .. } = self;
        match store.apply_some(ctx, clients, log, out) {
            Ok(applied) => snapshots.checkpoints.applied(applied),
            Err(index) => self.halt(HaltReason::Unknown { index }),
        }
        self.halt_if_too_old(self.store.state.as_view().version());
        if let Some(leader) = self.store.divergence.take_diverged() {
            out.mark(Mark::OtherState);
            self.ctx.send_peer(leader, Body::Hello(pb::Hello { differs: true, ..pb::Hello::default() }), out);
        }
        self.refresh_incarnation_id();
        self.observe_soft_state(out);
        if !self.deferred.is_done() {
            self.release_deferred(out);
        }
        if !self.transfers.is_empty() {
            self.advance_transfers(false, out);
        }
        let Member { ctx, clients, log, store, peers, .. } = self;
        clients.queue_uncounted(ctx, store, out);
        store.enforce_quota(ctx, clients, out);
        store.advance_sweep(ctx, clients, log, out);
        store.advance_hashes(ctx, clients, log, out);
        clients.answer_swept(store, out);
        clients.propose_all(ctx, log, store, peers, out);
        log.append_proposed(ctx);
        clients.forward_waiting(ctx, log, store, peers, out);
        clients.advance_reads(ctx, log, store, out);
        clients.reply_keep_alives(ctx, log, store, out);
    }

    fn drain_consensus(&mut self, out: &mut Outputs) {
        if let Some((from, offered)) = self.snapshots.receiving.loaded()
            && !self.store.state.as_view().may_lead_to(offered.as_view())
        {
            self.reject_diverged_leader(from, out);
            self.snapshots.receiving_abandon(&mut self.log, out);
        }
        let offered = self.snapshots.install_when_quiet(&mut self.log);
        // Checked before the call, which is not inlined: most steps have no `Ready`.
        let installs = self.log.consensus.has_work() && self.process_readies(out);
        if offered && !installs {
            self.snapshots.install_refused(&self.ctx, &mut self.log, out);
        }
    }

    /// Processes every pending Raft `Ready`. Returns true if it stopped at one that contains a snapshot, which must be
    /// installed before Raft can continue.
    #[inline(never)]
    fn process_readies(&mut self, out: &mut Outputs) -> bool {
        while let Some(mut ready) = self.log.consensus.next_ready() {
            // The `Ready` was produced in the member's current role, so observers must learn of the role first.
            self.observe_soft_state(out);
            if let Some(meta) = ready.snapshot.clone() {
                self.snapshots.install_begin(&self.ctx, &mut self.log, &mut self.store, &mut ready, meta, out);
                self.clients.proposals.set_snapshot_barrier();
                return true;
            }
            self.log.write(&self.ctx, &mut ready, out);
            self.take_outgoing(out);
            for (round, index) in std::mem::take(&mut ready.reads) {
                self.clients.on_read_index(round, index, out);
            }
            self.store.unapplied_bytes += ready.committed.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
            self.store.unapplied.extend(std::mem::take(&mut ready.committed));
        }
        false
    }

    /// Reacts to a change of role, term or leader: reports it, and drops or resets the state that only a leader has.
    fn observe_soft_state(&mut self, out: &mut Outputs) {
        let soft_state = self.log.consensus.soft_state();
        if soft_state == self.soft_state {
            return;
        }
        let SoftState { role: before, term: led_term, .. } = self.soft_state;
        let SoftState { role, term, leader } = soft_state;
        self.soft_state = soft_state;
        self.clients.timeout_causes.leader(leader, self.ctx.now);
        out.notes.push(Note::Role { role, term, leader });
        self.clients.reads.unpark();
        let is_new_leader = role == Role::Leader && (before != Role::Leader || term != led_term);
        if before == Role::Leader && (role != Role::Leader || is_new_leader) {
            self.store.leases.step_down();
            self.store.leads_in = None;
            self.clients.reads.step_down();
            self.snapshots.sending.forget_all(out);
        }
        if is_new_leader {
            self.clients.dedup.begin(term);
            self.clients.timeout_causes.begin_leading(self.ctx.now);
            self.store.leads_in = Some(term);
        }
    }

    /// Collects the Raft messages that may be sent now. A snapshot message starts a snapshot transfer, or is dropped if
    /// the state has moved past its index.
    fn take_outgoing(&mut self, out: &mut Outputs) {
        let mut position = self.log.outgoing.len();
        self.log.consensus.take_outgoing(&mut self.log.outgoing);
        while let Some(message) = self.log.outgoing.get_mut(position) {
            let to = message.to;
            match message.snapshot.take() {
                Some(meta) if !self.snapshots.begin_sending(&self.ctx, &mut self.log, &self.store, to, &meta, out) => {
                    drop(self.log.outgoing.remove(position))
                }
                Some(_) | None => position += 1,
            }
        }
    }

    fn send_outgoing(&mut self, out: &mut Outputs) {
        self.take_outgoing(out);
        let (peers, now, lately) = (&self.peers, self.ctx.now, self.ctx.config.election_timeout);
        let is_heard = |sent: &Outgoing| !peers.is_rejected(sent.to, now, lately);
        for Outgoing { to, kind, mut frame, .. } in self.log.outgoing.drain(..).filter(is_heard) {
            if matches!(kind, "vote" | "pre-vote") {
                frame = peer::with_recipient_directory(&frame, self.store.state.as_view().directory_of(to));
            }
            out.effects.push(Effect::Send { to, kind, frame });
        }
    }
}
