//! The rule for members whose histories differ, as after a disk rollback or a restore of different backups.
//!
//! Every frame says how far its sender has committed, and has the digest of its applied state. The recipient compares
//! that with its own log and recent digests before it handles the body.
//!
//! | Evidence | Consequence |
//! |---|---|
//! | The peer is behind or silent | None |
//! | The peer has committed an entry that this log lacks | This member wins no election while it hears that peer |
//! | Two committed histories conflict | The two members reject each other |
//! | A member conflicts with so many voters that no quorum can have its history | It serves no data |
//! | That holds for so many that no quorum agrees | They accept each other again, to commit a CORRUPT alarm |
//! | A quorum confirms a history that conflicts with a member's | That member halts |
//!
//! A leader that lacks a peer's committed entry may only be stale. It ignores that peer's responses, whose term would
//! depose it, and appends an entry. If a quorum applies that entry, no later leader had been elected before it, so by
//! leader completeness (Raft thesis, section 3.6.1) the peer's entry belongs to another history. A stale leader steps
//! down as usual, at its quorum check or when it hears from its successor.
//!
//! By the same argument, a candidate that lacks a committed entry gets a quorum of votes only if a disk has lost data.
//! Dropping those votes therefore delays no healthy election, and lets the holder of the entry win.
//!
//! Conflicts are not persisted, because the next frames prove them again. The driver persists a halt, and the
//! quorum remembers whom it has contradicted (`diverged_peers.rs`).

use std::collections::BTreeMap;

use crate::activity::Event;
use crate::consensus::{grants_vote, is_request};
use crate::effect::{HaltReason, Outputs};
use crate::mark::Mark;
use crate::node::member::Member;
use crate::node_status::{PeerRejection, Role};
use crate::peer::{Body, Speaker};
use crate::proto::detcdpeer::{self as pb, HistoryPoint};
use crate::proto::etcdserverpb::AlarmType;
use crate::types::{LogIndex, NodeId, Term};
use crate::voters::{BINDINGS_SINCE, quorum};

/// A member without a leader sends each voter a frame within this many election timeouts.
const HOLDER_ELECTION_TIMEOUTS: u32 = 2;
/// A follower announces its commit point once it has missed this many heartbeats. Its own election timeout would be too
/// late if the candidates have a shorter one, which is at least five heartbeats.
const ANNOUNCE_AFTER_TICKS: u64 = 4;

/// What the peers' frames have shown of their histories.
#[derive(Default)]
pub(super) struct Histories {
    peers: BTreeMap<NodeId, PeerHistory>,
    /// Whether this member conflicts with any voter.
    has_conflicts: bool,
    /// Whether no quorum can have this member's history.
    is_in_minority: bool,
    /// Whether no quorum can agree on any history.
    lacks_agreement: bool,
}

/// What is known of one data directory.
#[derive(Clone, Copy, Default)]
struct PeerHistory {
    directory: u64,
    /// The point in its last frame.
    last: HistoryPoint,
    /// Whether that frame is known to be of this member's incarnation.
    is_comparable: bool,
    /// The highest index at which it had this member's digest.
    agreed: LogIndex,
    /// Whether a digest could be compared since the last count.
    was_compared: bool,
    /// A point of its history that conflicts with this member's.
    conflict: Option<HistoryPoint>,
    /// What it has last said of itself. This counts only during a conflict.
    is_in_minority: bool,
    challenge: Option<Challenge>,
}

/// A leader's attempt to have its history confirmed against a peer's.
#[derive(Clone, Copy)]
struct Challenge {
    point: HistoryPoint,
    term: Term,
    /// The first entry that the leader appends after it has seen that point.
    barrier: LogIndex,
}

impl Histories {
    pub(super) fn conflicts_with(&self, peer: NodeId) -> bool {
        self.peers.get(&peer).is_some_and(|known| known.conflict.is_some())
    }

    /// Returns whether `peer` has had this member's state at `index` or later.
    pub(super) fn has_agreed(&self, peer: NodeId, index: LogIndex) -> bool {
        self.peers.get(&peer).is_some_and(|known| known.agreed >= index && known.conflict.is_none())
    }

    /// Drops what is known of a peer that has turned out to be another incarnation's, or to have no history.
    pub(super) fn forget(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    fn of(&mut self, peer: NodeId) -> &mut PeerHistory {
        self.peers.entry(peer).or_default()
    }
}

impl Member {
    /// Updates the point that outgoing frames carry.
    pub(super) fn refresh_history(&mut self) {
        let commit = self.log.consensus.commit().0;
        let applied = self.store.applied().0;
        let is_current = self.ctx.speaker.history.is_some_and(|own| own.commit == commit && own.applied == applied);
        if is_current || applied == 0 || self.ctx.config.version < BINDINGS_SINCE {
            return;
        }
        let commit_term = self.log.consensus.commit_term().0;
        let digest = self.store.digests.at(LogIndex(applied)).expect("the newest digest is kept");
        self.ctx.speaker.history = Some(HistoryPoint { commit, commit_term, applied, digest });
        self.log.consensus.set_identity(self.ctx.speaker);
    }

    /// Compares the history in a frame with this member's, and returns whether the body may be handled.
    pub(super) fn check_history(&mut self, speaker: &Speaker, body: &Body, out: &mut Outputs) -> bool {
        let from = speaker.member;
        let Some(point) = speaker.history else {
            self.histories.forget(from);
            return true;
        };
        // Without an incarnation ID, this member cannot tell whether a peer that has one belongs to its cluster.
        let is_comparable = self.ctx.speaker.founding != 0 || speaker.founding == 0;
        let digest = self.store.digests.at(LogIndex(point.applied));
        let known = self.histories.of(from);
        if known.directory != speaker.directory {
            *known = PeerHistory { directory: speaker.directory, ..PeerHistory::default() };
        }
        known.last = point;
        known.is_comparable = is_comparable;
        known.was_compared |= digest.is_some();
        if digest == Some(point.digest) {
            known.agreed = known.agreed.max(LogIndex(point.applied));
        }
        let differs = digest.is_some_and(|own| own != point.digest)
            || self.log.consensus.rules_out_entry(LogIndex(point.commit), Term(point.commit_term));
        if differs && is_comparable {
            self.record_conflict(from, point, out);
        }
        if let Body::Hello(pb::Hello { conflict: Some(conflict), .. }) = body {
            self.on_conflict_reported(from, point, conflict, out);
        }
        if self.histories.conflicts_with(from) && !self.histories.lacks_agreement {
            self.peers.reject_last_frame(from, PeerRejection::LostHistory);
            return false;
        }
        let is_raft = |is_kind: fn(&[u8]) -> bool| matches!(body, Body::Raft(message) if is_kind(message));
        match self.soft_state.role {
            Role::Follower => true,
            Role::Leader => !is_comparable || !self.lacks(point) || is_raft(is_request),
            Role::PreCandidate | Role::Candidate if !is_raft(grants_vote) => true,
            Role::PreCandidate | Role::Candidate => !(is_comparable && self.lacks(point) || self.hears_holder()),
        }
    }

    /// Returns whether a running member has committed an entry that this log lacks. A member with another history does
    /// not count, or it could keep the others from electing the leader that stops it.
    fn hears_holder(&self) -> bool {
        let lately = self.ctx.config.election_timeout * HOLDER_ELECTION_TIMEOUTS;
        self.histories.peers.iter().any(|(peer, known)| {
            known.is_comparable
                && known.conflict.is_none()
                && self.log.consensus.counts(*peer)
                && self.peers.version_of(*peer, self.ctx.now, lately).is_some()
                && self.lacks(known.last)
        })
    }

    /// Returns whether this member hears neither a leader nor a peer that knows more.
    pub(crate) fn may_be_last_survivor(&self) -> bool {
        let has_leader = self.soft_state.leader != NodeId(0);
        (!has_leader || self.misses_leader(self.log.consensus.election_ticks())) && !self.hears_holder()
    }

    /// Returns whether this member follows a leader that has sent no heartbeat for `ticks`. Other frames do not count,
    /// since the leader may have restarted. A learner never campaigns, so it waits until another leader appears.
    fn misses_leader(&self, ticks: u64) -> bool {
        let own = self.ctx.config.node_id;
        match self.soft_state.leader {
            NodeId(0) => self.log.consensus.applied().conf_state.learners.contains(&own),
            leader if leader == own => false,
            // Raft's clock stops during a repair.
            leader => self.log.consensus.ticks_without_leader() >= ticks || self.silent_ticks(leader) >= Some(ticks),
        }
    }

    /// Shows the voters this member's commit point before they elect a leader. A voter's quorum queries do that only
    /// once it has campaigned.
    fn announce_history(&self, out: &mut Outputs) {
        let is_starting = self.log.ticks <= u64::from(HOLDER_ELECTION_TIMEOUTS) * self.log.consensus.election_ticks();
        let is_due = is_starting && self.soft_state.leader == NodeId(0) || self.misses_leader(ANNOUNCE_AFTER_TICKS);
        if is_due && self.ctx.speaker.founding != 0 {
            for voter in self.voters().iter().filter(|voter| **voter != self.ctx.config.node_id) {
                self.ctx.send_peer(*voter, Body::Hello(pb::Hello::default()), out);
            }
        }
    }

    fn lacks(&self, point: HistoryPoint) -> bool {
        self.log.consensus.lacks_entry(LogIndex(point.commit), Term(point.commit_term))
    }

    fn record_conflict(&mut self, peer: NodeId, point: HistoryPoint, out: &mut Outputs) {
        if self.histories.of(peer).conflict.replace(point).is_none() {
            out.mark(Mark::HistoriesConflict);
            self.count_conflicts();
        }
    }

    /// Handles a report from `peer`, whose frame has the point `theirs`.
    fn on_conflict_reported(&mut self, peer: NodeId, theirs: HistoryPoint, conflict: &pb::Conflict, out: &mut Outputs) {
        let point = conflict.point;
        if conflict.is_denied {
            let known = self.histories.of(peer);
            // A restart can take a member back to an earlier point that conflicts, too.
            known.challenge.take_if(|challenge| challenge.point == point);
            if known.conflict == Some(point) {
                *known = PeerHistory { conflict: None, challenge: None, is_in_minority: false, ..*known };
            }
            return;
        }
        // The report may be about data that this member had before a restart.
        let has_state = self.store.digests.at(LogIndex(point.applied)) == Some(point.digest);
        if !has_state || self.lacks(point) {
            return self.send_conflict(peer, pb::Conflict { point, is_denied: true, ..pb::Conflict::default() }, out);
        }
        self.histories.of(peer).is_in_minority = conflict.is_in_minority;
        self.record_conflict(peer, theirs, out);
        // Peers that were rolled back to an earlier membership may be a quorum in their own eyes only.
        let view = self.store.state.as_view();
        let confirmations = conflict.confirmed_by.iter().filter(|id| !view.has_removed(NodeId(**id))).count();
        // Two quorums of the same voters overlap. So either this member's leader is stale, and will be gone at a later
        // report, or the peer's quorum consists of copies, which must not stop a working cluster.
        let has_own_quorum = ![NodeId(0), peer].contains(&self.soft_state.leader)
            && conflict.confirmed_by.iter().all(|id| self.voters().contains(&NodeId(*id)));
        if confirmations >= quorum(self.voters().len()) && !has_own_quorum {
            self.halt(HaltReason::Diverged { by: peer });
        }
    }

    /// Handles a leader's message that contradicts a committed entry, and has been dropped.
    pub(super) fn on_leader_lacks_committed(&mut self, leader: NodeId, out: &mut Outputs) {
        out.mark(Mark::LostHistory);
        // Any other leader finds out from this member's frames.
        if !self.histories.peers.contains_key(&leader) {
            self.peers.record_divergence(leader, PeerRejection::LostHistory);
        }
    }

    /// Handles a leader's snapshot that cannot be a later state of this member's history.
    pub(super) fn on_conflicting_snapshot(&mut self, leader: NodeId, out: &mut Outputs) {
        self.on_leader_lacks_committed(leader, out);
        if let Some(known) = self.histories.peers.get(&leader) {
            self.record_conflict(leader, known.last, out);
        }
    }

    fn voters(&self) -> &[NodeId] {
        &self.log.consensus.applied().conf_state.voters
    }

    fn count_conflicts(&mut self) {
        let voters = self.voters();
        let blocks_quorum = |count: usize| count > 0 && voters.len() - count < quorum(voters.len());
        let known = || voters.iter().filter_map(|voter| self.histories.peers.get(voter));
        let conflicting = || known().filter(|peer| peer.conflict.is_some());
        let conflicts = conflicting().count();
        let is_in_minority = blocks_quorum(conflicts);
        let own = usize::from(is_in_minority && voters.contains(&self.ctx.config.node_id));
        let lacks_agreement = blocks_quorum(own + conflicting().filter(|peer| peer.is_in_minority).count());
        if is_in_minority && !self.histories.is_in_minority {
            // They must not be answered once the members accept each other again.
            self.clients.calls.expire_all(self.ctx.now);
        }
        self.histories.has_conflicts = conflicts > 0;
        self.histories.is_in_minority = is_in_minority;
        self.histories.lacks_agreement = is_in_minority && lacks_agreement;
    }

    /// Reports each conflict to its peer, and on the leader works towards a decision. Called on every tick.
    pub(super) fn resolve_conflicts(&mut self, out: &mut Outputs) {
        self.announce_history(out);
        self.count_conflicts();
        let leads = self.log.is_active_leader(&self.ctx);
        let is_open = |(peer, known): &(&NodeId, &PeerHistory)| {
            let is_heard = self.peers.version_of(**peer, self.ctx.now, self.ctx.config.election_timeout).is_some();
            is_heard && (known.conflict.is_some() || leads && self.lacks(known.last))
        };
        let open: Vec<NodeId> = self.histories.peers.iter().filter(is_open).map(|(peer, _)| *peer).collect();
        for peer in open {
            let confirmed_by = if leads { self.challenge(peer, out) } else { Vec::new() };
            if let Some(point) = self.histories.of(peer).conflict {
                if !confirmed_by.is_empty() {
                    self.record_diverged_peer(peer, self.store.applied(), out);
                }
                let is_in_minority = self.histories.is_in_minority;
                self.send_conflict(peer, pb::Conflict { point, confirmed_by, is_in_minority, is_denied: false }, out);
            }
        }
        if leads && self.histories.lacks_agreement {
            let Member { ctx, clients, store, maintenance, .. } = self;
            maintenance.comparison.raise_for_cluster(ctx, clients, store, out);
        }
    }

    /// Has this leader's history confirmed against that of `peer`. Returns the quorum that did, if one has.
    fn challenge(&mut self, peer: NodeId, out: &mut Outputs) -> Vec<u64> {
        if self.ctx.speaker.founding == 0 && self.peers.last_identity(peer).is_some_and(|it| it.founding != 0) {
            return Vec::new();
        }
        let term = self.log.consensus.soft_state().term;
        let last = self.log.consensus.last();
        let known = self.histories.of(peer);
        known.challenge.take_if(|challenge| challenge.term != term);
        let new = Challenge { point: known.last, term, barrier: last.next() };
        let Challenge { point, barrier, .. } = *known.challenge.get_or_insert(new);
        if last < barrier {
            let Member { ctx, clients, log, store, maintenance, .. } = self;
            maintenance.attributes.republish(ctx, clients, log, store, out);
        }
        let confirms = |voter: &&NodeId| match self.histories.peers.get(voter) {
            Some(known) => known.agreed >= barrier && known.conflict.is_none() && self.log.consensus.counts(**voter),
            None => **voter == self.ctx.config.node_id && self.store.applied() >= barrier,
        };
        let others = self.voters().iter().filter(|voter| **voter != peer);
        let confirmed_by: Vec<u64> = others.filter(confirms).map(|voter| voter.0).collect();
        if confirmed_by.len() < quorum(self.voters().len()) {
            return Vec::new();
        }
        if self.lacks(point) {
            self.record_conflict(peer, point, out);
        } else if !self.histories.conflicts_with(peer) {
            // With a reused term, this log can grow to contain the point.
            self.histories.of(peer).challenge = None;
        }
        confirmed_by
    }

    fn send_conflict(&self, to: NodeId, conflict: pb::Conflict, out: &mut Outputs) {
        self.ctx.send_peer(to, Body::Hello(pb::Hello { conflict: Some(conflict), ..pb::Hello::default() }), out);
    }

    /// On the leader, reports whether the digests of all active peers could be compared since the last call.
    pub(super) fn count_digest_comparison(&mut self, out: &mut Outputs) {
        let mut is_complete = None;
        for (peer, known) in &mut self.histories.peers {
            let was_compared = std::mem::take(&mut known.was_compared);
            if self.peers.is_active(*peer, self.ctx.now, self.ctx.config.election_timeout) {
                *is_complete.get_or_insert(true) &= was_compared;
            }
        }
        if let Some(is_complete) = is_complete
            && self.log.consensus.is_leader()
        {
            out.activity.events.push(Event::Compared { check: "digest", is_complete });
        }
    }

    /// Returns whether this member knows that no quorum has its data.
    pub(super) fn is_known_to_differ(&self) -> bool {
        // After a restart, the alarm stands for the conflicts with the peers that are still down.
        let has_alarm = || self.store.state.as_view().has_alarm(AlarmType::Corrupt, NodeId(0));
        self.histories.is_in_minority
            || self.histories.has_conflicts && has_alarm()
            || self.maintenance.comparison.own_hash_differs()
    }
}
