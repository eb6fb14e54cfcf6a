//! The wrapper around raft-rs, and the only module that uses it.
//!
//! raft-rs is used unmodified. This module enforces the rules of its API (what must be persisted or applied first, and
//! which calls must not be interleaved) and hides them from the node. The node sees only [`RaftReady`] values, with
//! entries to write and entries to apply, and messages that are safe to send now.

mod carried;
mod committed;
mod conf_change;
mod convert;
mod directories;
mod election;
mod invariants;
mod log_cache;
mod outbox;
mod probes;
mod proposing;
mod repair;
mod sending;
mod spilled;
mod suspicion;
mod validate;
mod wire;

use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::{self, MessageType};
use raft::{ProgressState, RawNode, ReadOnlyOption, SnapshotStatus, StateRole};

pub(crate) use self::carried::{Carried, carried, grants_vote, is_heartbeat, is_request, requests_vote};
pub(crate) use self::convert::entry_digest;
use self::directories::Directories;
use self::election::ElectionTimeouts;
use self::log_cache::LogCache;
use self::outbox::{InFlight, Outbox};
use self::probes::Probes;
use self::repair::Repair;
use self::sending::EncodedEntries;
use self::suspicion::Suspicion;
use crate::config::NodeConfig;
use crate::log::{Entry, HardState, SnapshotMeta};
use crate::node_status::Role;
use crate::peer::Speaker;
use crate::types::WriteId;
use crate::types::{LogIndex, NodeId, Term};

/// The Raft state that was recovered from disk.
pub(crate) struct Start {
    /// The hard state.
    pub(crate) hard_state: HardState,
    /// The index and term of the entry before the first of `entries`.
    pub(crate) base: (LogIndex, Term),
    /// The log entries after `base`.
    pub(crate) entries: Vec<Entry>,
    /// The position of the state machine: the applied index, its term, and the configuration at that index.
    pub(crate) applied: SnapshotMeta,
    /// The number of this incarnation, which has never been used before.
    pub(crate) boot: u64,
    /// If set, the disk may have lost entries that the member acknowledged in terms up to this one. `hard_state` then
    /// has a later term.
    pub(crate) lost_until: Option<Term>,
}

/// Raft's volatile state: the role and the leader, together with the term that they belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SoftState {
    /// This member's role.
    pub(crate) role: Role,
    /// The current term, which may not be durable yet.
    pub(crate) term: Term,
    /// The leader of that term, or 0 if none is known.
    pub(crate) leader: NodeId,
}

/// An encoded Raft message for a peer.
pub(crate) struct Outgoing {
    /// The recipient.
    pub(crate) to: NodeId,
    /// The name of the message type, such as `append`.
    pub(crate) kind: &'static str,
    /// Whether it has no entries.
    pub(crate) is_empty: bool,
    /// The encoded frame.
    pub(crate) frame: Bytes,
    /// The snapshot's metadata, if this is a snapshot message.
    pub(crate) snapshot: Option<Box<SnapshotMeta>>,
}

/// The work that one raft-rs `Ready` requests, in the core's own types.
#[derive(Default)]
pub(crate) struct RaftReady {
    /// Entries to append to the WAL. They replace any existing entries from their first index on.
    pub(crate) entries: Vec<Entry>,
    /// A hard state to write with the entries.
    pub(crate) hard_state: Option<HardState>,
    /// Whether the write needs an fsync. A change of only the commit index does not.
    pub(crate) must_sync: bool,
    /// Committed entries to apply.
    pub(crate) committed: Vec<Entry>,
    /// Completed ReadIndex rounds: the round's ID and the read index.
    pub(crate) reads: Vec<(u64, LogIndex)>,
    /// A snapshot to install. Consensus must not be used until it is durable.
    pub(crate) snapshot: Option<SnapshotMeta>,
    /// If there is a snapshot: the last index of the log that it replaces.
    pub(crate) replaced_last: LogIndex,
    number: u64,
    /// The first index, last index and last term of `entries`, which are moved to the WAL before
    /// [`Consensus::submitted_to_wal`] is called.
    span: Option<(LogIndex, LogIndex, Term)>,
    later: Vec<Outgoing>,
}

/// The reason why a peer's Raft message was not processed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Rejected {
    /// The message is malformed, and is dropped.
    Malformed(&'static str),
    /// The message cannot be processed now. The sender will retry.
    Busy,
    /// The leader of this term announces a snapshot, which has to be fetched first.
    NeedsSnapshot(Term, Box<SnapshotMeta>),
    /// The message proves that this member has lost entries that it acknowledged.
    ProvesLoss(String),
    /// The sender is a leader that lacks an entry which this member knows to be committed. raft-rs would acknowledge
    /// its own, different entry, or panic.
    LacksCommitted,
    /// The message is a response from a data directory that does not count, and is dropped.
    NotCounted,
}

/// The reason why a proposal was not accepted. Nothing was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// This member is not the leader, or is transferring leadership.
    NotLeader,
    /// Too much data is uncommitted.
    Busy,
}

/// The state of a member whose data directory may have been emptied, before cluster version 6.
#[derive(Default)]
struct Newcomer {
    /// The commit index in the first append message that it received.
    commit: Option<LogIndex>,
}

/// One member's Raft state machine: a raft-rs `RawNode`, with its in-memory log and the messages that wait for fsyncs.
pub(crate) struct Consensus {
    raw: RawNode<LogCache>,
    /// The identity that each outgoing frame carries.
    speaker: Speaker,
    node: NodeId,
    boot: u64,
    timeouts: ElectionTimeouts,
    /// See [`NodeConfig::leader_priority`]. raft-rs's own priority would refuse votes.
    priority: u64,
    suspicion: Option<Suspicion>,
    outbox: Outbox,
    outgoing: Vec<Outgoing>,
    /// A cache of recently encoded entries.
    encoded: EncodedEntries,
    probes: Probes,
    /// A snapshot that is not durable yet. raft-rs must not be called until it is.
    installing: Option<(raft::Ready, SnapshotMeta, Vec<Outgoing>)>,
    last_ready: u64,
    repair: Repair,
    directories: Directories,
    /// The positions on both sides of the latest changes of term that were committed since the start.
    term_bounds: Vec<(LogIndex, Term)>,
    /// Set if the data directory may have been emptied. The member then neither votes nor campaigns.
    newcomer: Option<Newcomer>,
    /// The batch of accepted proposals that are not in the log yet. They belong to the term in `uncommitted`.
    proposed: Vec<Bytes>,
    /// The total size of `proposed`.
    proposed_bytes: u64,
    /// The term in which this member last accepted proposals, and the size of those that are still uncommitted.
    uncommitted: (Term, u64),
    uncommitted_bytes_max: u64,
    message_bytes_max: u64,
}

impl Consensus {
    /// Starts Raft as a follower, from the recovered state.
    pub(crate) fn open(config: &NodeConfig, start: Start) -> Consensus {
        let commit = start.hard_state.commit.max(start.applied.index);
        let hard_state = HardState { commit, ..start.hard_state };
        let read_bytes_max = config.append_bytes_max.max(64 << 10);
        let mut cache = LogCache::new(start.base, start.applied.clone(), hard_state, read_bytes_max);
        cache.append(&start.entries);
        let last = cache.last();
        assert!(commit <= last, "the log ends before its commit index");
        assert!(start.lost_until.is_none_or(|lost| hard_state.term > lost), "terms with a loss are left behind");
        let election_ticks = election_ticks(config);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw =
            RawNode::new(&raft_config(config, &start, election_ticks), cache, &logger).expect("a valid configuration");
        let mut consensus = Consensus {
            raw,
            speaker: Speaker { cluster: config.cluster_id, member: config.node_id, ..Speaker::default() },
            node: config.node_id,
            boot: start.boot,
            timeouts: ElectionTimeouts::new(config.seed, config.node_id, start.boot, election_ticks),
            priority: config.leader_priority,
            suspicion: None,
            outbox: Outbox::new(hard_state, last),
            outgoing: Vec::new(),
            encoded: EncodedEntries::default(),
            probes: Probes::default(),
            installing: None,
            last_ready: 0,
            repair: Repair::of(start.lost_until),
            directories: Directories::default(),
            term_bounds: Vec::new(),
            newcomer: None,
            proposed: Vec::new(),
            proposed_bytes: 0,
            uncommitted: (Term(0), 0),
            uncommitted_bytes_max: config.uncommitted_bytes_max.max(config.append_bytes_max),
            message_bytes_max: config.append_bytes_max,
        };
        consensus.fix_election_timeout();
        consensus.raw.raft.election_elapsed = ticks_in(config.listened, config).min(election_ticks - 1);
        consensus
    }

    // ---- Queries ----

    /// Returns the member's current role, term and leader.
    pub(crate) fn soft_state(&self) -> SoftState {
        let role = match self.raw.raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::PreCandidate => Role::PreCandidate,
            StateRole::Candidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        };
        SoftState { role, term: Term(self.raw.raft.term), leader: NodeId(self.raw.raft.leader_id) }
    }

    /// Returns whether this member is the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Returns whether this member is the leader and has committed an entry of its own term. Only then does its commit
    /// index cover everything that earlier leaders acknowledged (Raft thesis, section 6.4).
    pub(crate) fn leads_with_commit(&self) -> bool {
        // A leader's own entries reach the log cache before they commit, so one that is missing is of an earlier term.
        self.is_leader() && self.term_of(self.commit()) == Some(Term(self.raw.raft.term))
    }

    /// Returns whether this member is a learner in Raft: one that clients see as such, or an unbound member.
    pub(crate) fn is_learner(&self) -> bool {
        self.applied().conf_state.learners.contains(&self.node)
    }

    /// Returns the commit index.
    pub(crate) fn commit(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.committed)
    }

    /// Returns the index of the last log entry, whether it is durable or not.
    pub(crate) fn last(&self) -> LogIndex {
        self.raw.store().last()
    }

    /// Returns the index up to which the current log is durable, and the durable term and vote.
    pub(crate) fn durable(&self) -> (LogIndex, Term, NodeId) {
        self.outbox.durable()
    }

    /// Returns whether the current term and vote are durable.
    pub(crate) fn is_vote_durable(&self) -> bool {
        self.outbox.is_vote_durable(Term(self.raw.raft.term), NodeId(self.raw.raft.vote))
    }

    /// Returns the election timeout, in ticks.
    pub(crate) fn election_ticks(&self) -> u64 {
        self.raw.raft.election_timeout() as u64
    }

    /// Returns how many ticks ago a follower has last heard its leader.
    pub(crate) fn ticks_without_leader(&self) -> u64 {
        self.raw.raft.election_elapsed as u64
    }

    /// Returns the applied index, with its term and configuration.
    pub(crate) fn applied(&self) -> &SnapshotMeta {
        self.raw.store().snapshot_meta()
    }

    /// Returns the index just before the first entry in memory.
    pub(crate) fn log_base(&self) -> LogIndex {
        self.raw.store().base()
    }

    /// Returns the total size of the entry data in memory.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.raw.store().bytes()
    }

    /// Returns the term of the entry at `index`, if it is still in the in-memory log.
    pub(crate) fn term_of(&self, index: LogIndex) -> Option<Term> {
        self.raw.store().term_of(index)
    }

    /// Returns whether this member may lack entries that it once acknowledged. It does not vote until it has them
    /// again.
    pub(crate) fn is_repairing(&self) -> bool {
        self.repair.is_needed()
    }

    /// Returns whether this member abstains because it may have been wiped, and has not caught up yet.
    pub(crate) fn is_newcomer(&self) -> bool {
        self.newcomer.is_some()
    }

    /// Returns whether a snapshot is being installed. Consensus accepts no input during that time.
    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Returns whether the log already covers this snapshot, so that raft-rs would not install it.
    pub(crate) fn contains(&self, meta: &SnapshotMeta) -> bool {
        meta.index <= self.commit() || self.term_of(meta.index) == Some(meta.term)
    }

    /// Returns whether this member is the leader and `peer`'s progress is in the snapshot state.
    pub(crate) fn wants_snapshot(&self, peer: NodeId) -> bool {
        let progress = self.raw.raft.prs().get(peer.0);
        self.is_leader() && progress.is_some_and(|progress| progress.state == ProgressState::Snapshot)
    }

    /// Returns the leader's match index for `peer`, and whether the peer was recently active. Returns `None` if it is
    /// not a member.
    pub(crate) fn matched(&self, peer: NodeId) -> Option<(LogIndex, bool)> {
        let progress = self.raw.raft.prs().get(peer.0)?;
        Some((LogIndex(progress.matched), progress.recent_active))
    }

    /// Returns the best target for a leadership transfer: of the other voters that are eligible and recently active,
    /// the one with the highest match index.
    pub(crate) fn best_successor_among(&self, is_eligible: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let conf = &self.applied().conf_state;
        let peers = conf.voters.iter().filter(|id| **id != self.node && is_eligible(**id));
        let reach = |id: &&NodeId| {
            let progress = self.raw.raft.prs().get(id.0)?;
            // A peer whose connection was lost is probed, but counts as active until the next quorum check.
            let is_replicating = progress.state == ProgressState::Replicate;
            progress.recent_active.then_some((progress.matched, is_replicating, u64::MAX - id.0))
        };
        peers.filter(|id| reach(id).is_some()).max_by_key(reach).copied()
    }

    // ---- Inputs ----

    /// Stops this member from voting and campaigning until it has caught up with a leader. Called when the cluster has
    /// run before but this log has only bootstrap entries: the member may have lost entries that it acknowledged.
    pub(crate) fn abstain_as_newcomer(&mut self) {
        self.newcomer.get_or_insert_default();
    }

    /// Called when the last durable entry has the term `last_term`, which may end a repair or an abstention. An entry
    /// of the current leader's term implies that everything committed in earlier terms is here. What that leader
    /// committed itself is here once the log reaches its commit index.
    fn on_durable(&mut self, last_term: Term) {
        self.repair.on_durable(last_term);
        let (durable, ..) = self.outbox.durable();
        let is_current = last_term == Term(self.raw.raft.term);
        let has_all = |newcomer: &Newcomer| newcomer.commit.is_some_and(|commit| is_current && durable >= commit);
        if self.newcomer.as_ref().is_some_and(has_all) {
            self.newcomer = None;
        }
    }

    /// Sets the identity that outgoing frames carry.
    pub(crate) fn set_identity(&mut self, speaker: Speaker) {
        self.speaker = speaker;
    }

    /// Starts an election immediately if this member is the only voter and is not repairing its log.
    pub(crate) fn campaign_if_alone(&mut self) {
        let conf = &self.applied().conf_state;
        let may_campaign = self.counts(self.node) && !self.is_repairing();
        if conf.is_alone() && conf.voters[0] == self.node && may_campaign && self.raw.campaign().is_ok() {
            self.timeouts.campaigned();
            self.fix_election_timeout();
        }
    }

    /// Advances Raft's clock by one heartbeat interval. Does nothing while the member must not campaign, or while its
    /// election timer is paused for a slow disk.
    pub(crate) fn tick(&mut self) {
        self.probes.tick();
        if self.is_clock_stopped() {
            return;
        }
        if !self.counts(self.node) {
            // It may be bound without knowing it. Its vote is then needed, so the old leader's lease must still expire.
            self.raw.raft.election_elapsed += 1;
            return;
        }
        let leads = self.is_leader();
        let is_candidate = self.raw.raft.state == StateRole::Candidate;
        if !leads && self.timeouts.tick_pause(self.is_vote_durable(), is_candidate) {
            return;
        }
        if self.raw.tick() && !leads {
            self.timeouts.campaigned();
            self.suspicion = None;
        }
        self.fix_election_timeout();
        self.tick_suspicion();
    }

    fn is_clock_stopped(&self) -> bool {
        self.installing.is_some() || self.could_win_unsynced() || self.is_repairing() || self.newcomer.is_some()
    }

    /// Validates an encoded Raft message from the peer `from`, and passes it to raft-rs.
    pub(crate) fn receive(&mut self, from: NodeId, bytes: &[u8]) -> Result<(), Rejected> {
        if self.installing.is_some() {
            return Err(Rejected::Busy);
        }
        let mut received = wire::decode(bytes).map_err(|_| Rejected::Malformed("not a raft message"))?;
        if !self.directories.admit(&mut received.message) {
            return Err(Rejected::NotCounted);
        }
        let message = &received.message;
        let SoftState { term, leader, .. } = self.soft_state();
        let here = validate::LocalState { node: self.node, term, leader, last: self.last() };
        validate::check(&here, from, message).map_err(|refused| match refused {
            validate::Refused::Malformed(what) => Rejected::Malformed(what),
            validate::Refused::ProvesLoss { commit } => Rejected::ProvesLoss(format!(
                "member {from} knows this log to be committed up to {commit}, but it ends at {}",
                here.last
            )),
        })?;
        if self.contradicts_committed(message) {
            return Err(Rejected::LacksCommitted);
        }
        if message.msg_type == MessageType::MsgTimeoutNow as i32 && !(self.outbox.is_empty() && self.counts(self.node))
        {
            return Err(Rejected::Busy);
        }
        let restriction = if self.newcomer.is_some() { Repair::ALL_AT_STAKE } else { self.repair };
        if !restriction.allows(message.msg_type) {
            return Err(Rejected::Busy);
        }
        if message.msg_type == MessageType::MsgAppend as i32
            && let Some(newcomer) = &mut self.newcomer
        {
            newcomer.commit.get_or_insert(LogIndex(message.commit));
        }
        if let Some(meta) = self.snapshot_to_fetch(message) {
            return Err(Rejected::NeedsSnapshot(Term(message.term), Box::new(meta)));
        }
        if self.suspicion.is_some() && !self.passes_ranking(message) {
            return Ok(());
        }
        self.step(received.message);
        let mut payloads = received.payloads;
        // raft-rs may have ignored the message, or a part of it.
        payloads.retain(|payload| self.is_taken(payload));
        self.raw.mut_store().keep(&payloads);
        Ok(())
    }

    /// Returns whether raft-rs has this payload's entry in its unstable log.
    fn is_taken(&self, payload: &wire::Payload<'_>) -> bool {
        let unstable = self.raw.raft.raft_log.unstable();
        let offset = payload.index.0.checked_sub(unstable.offset).and_then(|offset| usize::try_from(offset).ok());
        let entry = offset.and_then(|offset| unstable.entries.get(offset));
        entry.is_some_and(|entry| wire::is_stub(entry) && entry.term == payload.term.0)
    }

    /// Passes a snapshot message to raft-rs, after the snapshot has been fetched and made durable, or has turned out to
    /// be unnecessary.
    pub(crate) fn receive_fetched(&mut self, bytes: &[u8]) {
        assert!(self.installing.is_none(), "one snapshot at a time");
        let received = wire::decode(bytes).expect("decoded once before");
        self.step(received.message);
    }

    /// Starts a ReadIndex round. Its result appears in [`RaftReady::reads`], or never. `round` must be unique in this
    /// incarnation.
    ///
    /// # Panics
    /// Panics during a snapshot installation, or unless this member is a leader that has committed in its term. raft-rs
    /// would silently drop the request.
    pub(crate) fn read_index(&mut self, round: u64) {
        assert!(self.installing.is_none() && self.leads_with_commit(), "only a leader that knows confirms");
        let mut context = Vec::with_capacity(16);
        context.extend(self.boot.to_le_bytes());
        context.extend(round.to_le_bytes());
        self.raw.read_index(context);
        self.fix_election_timeout();
    }

    /// Starts a leadership transfer to `to`, which succeeds if that member catches up in time. Does nothing on a
    /// follower.
    pub(crate) fn transfer_leadership(&mut self, to: NodeId) {
        if self.installing.is_none() && self.is_leader() {
            // Replicate the batched proposals before the successor campaigns, or they would be lost.
            self.append_proposed();
            self.raw.transfer_leader(to.0);
            self.fix_election_timeout();
        }
    }

    /// Reports to raft-rs that the connection to `peer` was lost.
    pub(crate) fn unreachable(&mut self, peer: NodeId) {
        if self.installing.is_none() && self.is_leader() {
            self.probe_again(peer);
            self.raw.report_unreachable(peer.0);
            self.fix_election_timeout();
        }
    }

    /// Announces a snapshot to `peer`, even if the log has the entries that it lacks. Returns whether it did.
    pub(crate) fn offer_snapshot(&mut self, peer: NodeId) -> bool {
        if self.installing.is_some() || !self.is_leader() || self.wants_snapshot(peer) {
            return false;
        }
        let Some(progress) = self.raw.raft.mut_prs().get_mut(peer.0) else { return false };
        progress.become_probe();
        progress.recent_active = true;
        // Any snapshot satisfies this request. raft-rs would repeat it after an acknowledgement.
        progress.pending_request_snapshot = 1;
        self.raw.raft.send_append(peer.0);
        self.raw.raft.mut_prs().get_mut(peer.0).expect("it is a member").pending_request_snapshot = 0;
        self.wants_snapshot(peer)
    }

    /// Reports a snapshot transfer to `peer` that ended without an acknowledgement. If `all_sent` is set, Raft
    /// continues with the entries after the snapshot. Every such transfer must be reported, or the follower waits
    /// forever.
    pub(crate) fn snapshot_sent(&mut self, peer: NodeId, all_sent: bool) {
        if self.installing.is_none() && self.is_leader() {
            let status = if all_sent { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
            self.raw.report_snapshot(peer.0, status);
            self.fix_election_timeout();
        }
    }

    // ---- Ready processing ----

    /// Returns whether [`Consensus::next_ready`] would return work.
    pub(crate) fn has_work(&self) -> bool {
        self.installing.is_none() && self.raw.has_ready()
    }

    /// Takes raft-rs's next `Ready`, if there is one. The caller must pass it to [`Consensus::submitted_to_wal`] before
    /// any other call.
    pub(crate) fn next_ready(&mut self) -> Option<RaftReady> {
        if self.installing.is_some() || !self.raw.has_ready() {
            return None;
        }
        let mut raw_ready = self.raw.ready();
        assert_eq!(raw_ready.number(), self.last_ready + 1, "every Ready is taken");
        self.last_ready = raw_ready.number();
        let mut ready =
            RaftReady { number: raw_ready.number(), must_sync: raw_ready.must_sync(), ..RaftReady::default() };
        ready.hard_state = raw_ready.hs().map(convert::hard_state_from_raft);
        ready.reads = raw_ready.take_read_states().iter().filter_map(|read| self.round_of(read)).collect();
        ready.entries = self.raw.mut_store().complete(raw_ready.take_entries());
        self.raw.mut_store().append(&ready.entries);
        let ends = ready.entries.first().zip(ready.entries.last());
        ready.span = ends.map(|(first, last)| (first.index, last.index, last.term));
        if let Some((first, last, _)) = ready.span {
            assert!(ready.must_sync, "new entries need an fsync");
            assert!(first > self.applied().index, "an applied entry is never overwritten");
            assert_eq!(last, self.last(), "new entries are consecutive and end the log");
        }
        let immediate = self.frames(raw_ready.take_messages());
        ready.later = self.frames(raw_ready.take_persisted_messages());
        if raw_ready.snapshot().get_metadata().index > 0 {
            self.begin_install(raw_ready, immediate, &mut ready);
            return Some(ready);
        }
        if self.is_vote_durable() {
            self.send(immediate);
            // A heartbeat response promises nothing about the log, so it does not wait for the fsync. With slow disks,
            // the leader would otherwise fail its quorum check.
            let heard = ready.later.extract_if(.., |message| message.kind == "heartbeat-reply").collect();
            self.send(heard);
        } else {
            ready.later.splice(0..0, immediate);
        }
        ready.committed = self.committed(&raw_ready.take_committed_entries());
        self.raw.advance_append_async(raw_ready);
        Some(ready)
    }

    /// Reports that `ready` was appended to the WAL. `write` is the write whose fsync its messages must wait for, or
    /// `None` if it needs no fsync.
    pub(crate) fn submitted_to_wal(&mut self, ready: &mut RaftReady, write: Option<WriteId>) {
        assert_eq!(ready.number, self.last_ready, "a Ready is submitted before the next one is taken");
        assert!(write.is_some() || ready.span.is_none(), "new entries wait for an fsync");
        let later = std::mem::take(&mut ready.later);
        if let Some((_, _, held)) = &mut self.installing {
            held.extend(later);
            return;
        }
        if let Some(write) = write {
            self.outbox.push(InFlight {
                write,
                ready: ready.number,
                entries: ready.span.map(|(first, last, _)| (first, last)),
                last_term: ready.span.map(|(_, _, term)| term),
                hard_state: ready.hard_state,
                messages: later,
            });
        } else if let Err(free) = self.outbox.attach(later, ready.number) {
            self.send(free);
            self.raw.on_persist_ready(ready.number);
            self.fix_election_timeout();
        }
    }

    /// Reports that all WAL writes up to and including `write` are durable, and releases the messages that waited for
    /// them.
    pub(crate) fn persisted(&mut self, write: WriteId) {
        let completed = self.outbox.complete(write);
        if let Some(term) = completed.last_term {
            self.on_durable(term);
        }
        self.send(completed.messages);
        if let Some(ready) = completed.persisted {
            self.raw.on_persist_ready(ready);
            self.fix_election_timeout();
        }
    }

    /// Returns whether no `Ready` is waiting for an fsync, which is the precondition for installing a snapshot.
    pub(crate) fn has_no_writes_in_flight(&self) -> bool {
        self.outbox.is_empty()
    }

    /// Reports that the last `Ready`'s snapshot is installed: its WAL record is durable, and the state machine is
    /// replaced.
    pub(crate) fn installed(&mut self, hard_state: Option<HardState>) {
        let (ready, meta, messages) = self.installing.take().expect("a snapshot was being installed");
        assert_eq!(meta.index, self.last(), "the log does not change during an installation");
        assert_eq!(meta.index, self.commit(), "an installed snapshot is committed, and nothing after it");
        let number = ready.number();
        self.raw.advance_append_async(ready);
        self.raw.on_persist_ready(number);
        self.raw.advance_apply_to(meta.index.0);
        self.outbox.installed(meta.index, hard_state);
        self.on_durable(meta.term);
        self.send(messages);
        self.fix_election_timeout();
    }

    /// Reports that entries up to `index` are applied. Conf changes among them must have been passed to
    /// [`Consensus::reconfigure`] first.
    pub(crate) fn applied_to(&mut self, index: LogIndex, term: Term) {
        assert!(index <= self.commit(), "only committed entries are applied");
        self.raw.mut_store().applied_to(index, term);
        self.raw.advance_apply_to(index.0);
        self.fix_election_timeout();
    }

    /// Drops the entries up to `index` from memory. A follower that needs them gets a snapshot.
    pub(crate) fn compact(&mut self, index: LogIndex) {
        if index > self.log_base() {
            self.raw.mut_store().compact(index);
        }
    }

    /// Drops the oldest entries from memory until at most `bytes` of data remain, but none after `at_most`.
    pub(crate) fn compact_to_bytes(&mut self, bytes: u64, at_most: LogIndex) {
        self.raw.mut_store().compact_to_bytes(bytes, at_most);
    }

    /// Moves the messages that are safe to send now to the end of `out`.
    pub(crate) fn take_outgoing(&mut self, out: &mut Vec<Outgoing>) {
        out.append(&mut self.outgoing);
    }

    // ---- Internals ----

    fn step(&mut self, message: eraftpb::Message) {
        let committed = self.raw.raft.raft_log.committed;
        // A pre-vote request carries the term after its sender's.
        let pre_voter_term = (message.msg_type == MessageType::MsgRequestPreVote as i32).then_some(message.term);
        // An error means that raft-rs ignored the message: an unknown sender, a dropped reply.
        let _ignored = self.raw.step(message);
        // raft-rs takes the commit index of a pre-vote that it rejects, but not the term. The leader of an older term
        // may lack those entries, and `contradicts_committed` would take that for a split brain.
        if let Some(term) = pre_voter_term.map(|term| term.saturating_sub(1))
            && self.raw.raft.raft_log.committed > committed
            && term > self.raw.raft.term
        {
            self.raw.raft.become_follower(term, raft::INVALID_ID);
        }
        self.fix_election_timeout();
    }

    /// Overwrites raft-rs's random election timeout with a deterministic one. raft-rs chooses a new timeout at every
    /// reset, and does not read it before the next tick.
    fn fix_election_timeout(&mut self) {
        let ticks = self.timeouts.ticks(Term(self.raw.raft.term));
        self.raw.raft.set_randomized_election_timeout(ticks);
    }

    /// Returns whether this member is the sole voter, is not leader, and has writes in flight. It would become leader
    /// within the call that campaigns, and raft-rs panics if earlier entries are not persisted by then.
    fn could_win_unsynced(&self) -> bool {
        !self.is_leader() && !self.outbox.is_empty() && self.raw.raft.prs().is_singleton()
    }

    /// Returns the snapshot that `message` announces, if raft-rs would install it.
    fn snapshot_to_fetch(&self, message: &eraftpb::Message) -> Option<SnapshotMeta> {
        if message.msg_type != MessageType::MsgSnapshot as i32 || message.term < self.raw.raft.term {
            return None;
        }
        let meta = convert::meta_from_raft(message.get_snapshot().get_metadata());
        (!self.contains(&meta)).then_some(meta)
    }

    fn begin_install(&mut self, raw_ready: raft::Ready, immediate: Vec<Outgoing>, ready: &mut RaftReady) {
        assert!(raw_ready.committed_entries().is_empty(), "nothing is committed beside a snapshot");
        assert!(ready.entries.is_empty(), "nothing is appended beside a snapshot");
        let meta = convert::meta_from_raft(raw_ready.snapshot().get_metadata());
        ready.replaced_last = self.last();
        self.raw.mut_store().install(meta.clone());
        ready.snapshot = Some(meta.clone());
        ready.must_sync = true;
        self.installing = Some((raw_ready, meta, immediate));
    }

    fn round_of(&self, read: &raft::ReadState) -> Option<(u64, LogIndex)> {
        let boot = u64::from_le_bytes(read.request_ctx.get(..8)?.try_into().ok()?);
        let round = u64::from_le_bytes(read.request_ctx.get(8..16)?.try_into().ok()?);
        (boot == self.boot).then_some((round, LogIndex(read.index)))
    }

    /// Looks up committed entries, with their data, and deducts them from the uncommitted size.
    fn committed(&mut self, entries: &[eraftpb::Entry]) -> Vec<Entry> {
        if let Some(last) = entries.last() {
            assert!(LogIndex(entries[0].index) > self.applied().index, "an entry is applied once");
            assert!(LogIndex(last.index) <= self.durable().0, "an entry is durable here before it is applied");
        }
        self.record_term_bounds(entries);
        let log = self.raw.store();
        let whole = |entry: &eraftpb::Entry| log.entry(LogIndex(entry.index), Term(entry.term)).cloned();
        let entries: Vec<Entry> = entries
            .iter()
            .map(|entry| whole(entry).expect("what is committed and not applied is in the log"))
            .collect();
        let own = entries.iter().filter(|entry| entry.term == self.uncommitted.0);
        let bytes: u64 = own.map(|entry| entry.data.len() as u64).sum();
        self.uncommitted.1 = self.uncommitted.1.saturating_sub(bytes);
        entries
    }
}

/// Returns the election timeout in ticks (heartbeat intervals).
fn election_ticks(config: &NodeConfig) -> usize {
    ticks_in(config.election_timeout, config).clamp(2, 1 << 20)
}

fn ticks_in(duration: Duration, config: &NodeConfig) -> usize {
    let ticks = duration.as_nanos() / config.heartbeat_interval.max(Duration::from_nanos(1)).as_nanos();
    usize::try_from(ticks).unwrap_or(usize::MAX)
}

fn raft_config(config: &NodeConfig, start: &Start, election_ticks: usize) -> raft::Config {
    raft::Config {
        id: config.node_id.0,
        election_tick: election_ticks,
        heartbeat_tick: 1,
        applied: start.applied.index.0,
        max_size_per_msg: config.append_bytes_max,
        max_inflight_msgs: config.appends_in_flight_max,
        check_quorum: true,
        pre_vote: true,
        min_election_tick: election_ticks,
        max_election_tick: election_ticks * 2,
        read_only_option: ReadOnlyOption::Safe,
        skip_bcast_commit: false,
        batch_append: false,
        priority: 0,
        // raft-rs sees only stubs. `propose` limits the uncommitted data, and the log cache the committed data.
        max_uncommitted_size: raft::NO_LIMIT,
        max_committed_size_per_ready: raft::NO_LIMIT,
    }
}

#[cfg(test)]
mod tests;
