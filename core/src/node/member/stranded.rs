//! Decides whether this member is *stranded*: it cannot serve, although the cluster can.
//!
//! A stranded member refuses the requests that it would otherwise hold until they time out, so that clients try another
//! member. Its own trouble proves nothing about the others, so it asks them. Without a peer that reports a working
//! quorum, requests wait as before, for example through an election.

use std::collections::BTreeMap;

use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::member::Member;
use crate::node_status::Readiness;
use crate::proto::detcdpeer as pb;
use crate::proto::detcdpeer::hello::Signal;
use crate::types::{LogIndex, NodeId};
use crate::voters::quorum;

/// A member asks its peers after this many election timeouts of trouble, when an ordinary election is over.
const ASKING_ELECTION_TIMEOUTS: u64 = 2;

/// It is stranded after this many.
const STRANDED_ELECTION_TIMEOUTS: u64 = 3;

/// A member's evidence on whether it serves, and whether its peers do. All times are tick counts.
#[derive(Default)]
pub(super) struct Stranding {
    pub(super) is_stranded: bool,
    /// The ticks since the last one at which it was in touch with a leader and applying.
    trouble_ticks: u64,
    /// Its applied index at that tick.
    applied: LogIndex,
    /// Since when a report has been in force during that trouble.
    reported_since: Option<u64>,
    /// When each peer last reported a working quorum.
    reported_at: BTreeMap<NodeId, u64>,
    /// Until when it believes a leader's report that its frames do not arrive.
    replies_missed_until: u64,
    /// Whether it has been unfit to lead at any tick since it last could claim its priority.
    was_unfit: bool,
}

impl Stranding {
    /// Notes that the member has applied a proposal of its own, which proves that it reaches the leader and applies.
    /// The client of that write must not be refused next, so this does not wait for a tick.
    pub(super) fn own_entry_applied(&mut self, index: LogIndex) {
        if std::mem::take(&mut self.is_stranded) {
            self.trouble_ticks = 0;
            self.applied = index;
        }
    }

    /// Returns whether peers have kept reporting a working quorum. A single report may come from the first member to
    /// hear of a new leader, just before this one does.
    fn update_reports(&mut self, is_asking: bool, ticks: u64, timeout: u64) -> bool {
        let last = self.reported_at.values().copied().max().unwrap_or(0);
        if !is_asking || ticks - last >= timeout {
            self.reported_since = None;
            return false;
        }
        last >= *self.reported_since.get_or_insert(ticks) + timeout / 2
    }
}

impl Member {
    /// Updates whether the member is stranded, and if so refuses the calls that it holds. Called on every tick.
    pub(super) fn tick_stranding(&mut self, out: &mut Outputs) {
        let timeout = self.log.consensus.election_ticks();
        let ticks = self.log.ticks;
        if self.is_in_touch() && self.is_applying() {
            self.stranding.trouble_ticks = 0;
            self.stranding.applied = self.store.applied();
        } else {
            self.stranding.trouble_ticks += 1;
        }
        let is_asking = self.stranding.trouble_ticks >= ASKING_ELECTION_TIMEOUTS * timeout;
        if is_asking && ticks.is_multiple_of(2) && !self.ctx.is_stopping {
            self.signal_voters(Signal::QuorumQuery(()), out);
        }
        let is_confirmed = self.stranding.update_reports(is_asking, ticks, timeout);
        let has_waited = self.stranding.trouble_ticks >= STRANDED_ELECTION_TIMEOUTS * timeout;
        let is_stranded = has_waited && is_confirmed || self.is_stuck_on_full_disk();
        if is_stranded && !self.stranding.is_stranded {
            out.mark(Mark::Stranded);
        }
        self.stranding.is_stranded = is_stranded;
        if is_stranded {
            self.clients.refuse_held(out);
        }
        self.report_missing_replies(out);
        self.claim_priority(out);
    }

    /// Returns whether the member leads, or has heard since the last tick from a leader that hears it.
    fn is_in_touch(&self) -> bool {
        let leader = self.log.consensus.soft_state().leader;
        self.log.consensus.is_leader()
            || self.silent_ticks(leader) == Some(0) && self.log.ticks >= self.stranding.replies_missed_until
    }

    /// Returns whether the member has applied all that is committed, or is getting there without waiting for I/O.
    fn is_applying(&self) -> bool {
        let applied = self.store.applied();
        let waits_for_disk = self.log.is_syncing_commit() || self.store.waits_for_values();
        let has_work = !self.store.unapplied.is_empty() && !waits_for_disk;
        applied != self.stranding.applied || applied >= self.leader_commit() || has_work
    }

    /// Returns the highest known commit index. Raft's own is never beyond the end of this member's log.
    fn leader_commit(&self) -> LogIndex {
        let leader = self.peers.last_identity(self.log.consensus.soft_state().leader);
        let commit = leader.and_then(|leader| leader.history).map_or(0, |history| history.commit);
        LogIndex(commit).max(self.log.consensus.commit())
    }

    /// Returns whether a live leader has committed entries for which the disk has no space. That needs no waiting.
    fn is_stuck_on_full_disk(&self) -> bool {
        let silent_ticks = self.silent_ticks(self.log.consensus.soft_state().leader);
        self.log.has_refused_next_entry()
            && self.leader_commit() > self.log.consensus.last()
            && silent_ticks.is_some_and(|ticks| ticks < self.log.consensus.election_ticks())
    }

    /// Reports a working quorum to a peer that asks, if this member serves. Otherwise it stays silent.
    pub(super) fn answer_quorum_query(&self, from: NodeId, out: &mut Outputs) {
        let consensus = &self.log.consensus;
        let has_leader = self.log.follows(&self.ctx) || consensus.leads_with_commit();
        let is_serving = self.stranding.trouble_ticks <= consensus.election_ticks() / 2 && !self.stranding.is_stranded;
        if has_leader && is_serving {
            self.log.signal(&self.ctx, from, Signal::QuorumReport(pb::QuorumReport { misses_replies: false }), out);
        }
    }

    pub(super) fn on_quorum_report(&mut self, from: NodeId, report: pb::QuorumReport) {
        self.stranding.reported_at.insert(from, self.log.ticks);
        if report.misses_replies && from == self.log.consensus.soft_state().leader {
            self.stranding.replies_missed_until = self.log.ticks + self.log.consensus.election_ticks().div_ceil(2);
        }
    }

    /// On the leader, reports to the members that it does not hear. They may hear it, and so suspect nothing.
    fn report_missing_replies(&self, out: &mut Outputs) {
        let consensus = &self.log.consensus;
        if !consensus.leads_with_commit() {
            return;
        }
        let conf = &consensus.applied().conf_state;
        for &peer in conf.voters.iter().chain(&conf.learners) {
            let misses_replies = self.silent_ticks(peer) >= Some(consensus.election_ticks());
            if misses_replies && peer != self.ctx.config.node_id && self.peers.rejection_of(peer).is_none() {
                self.log.signal(&self.ctx, peer, Signal::QuorumReport(pb::QuorumReport { misses_replies }), out);
            }
        }
    }

    /// Once per election timeout, sends this member's priority to the leader, if it has been fit to lead throughout.
    /// A transfer skips the pre-vote, so the member first has to get replies from a quorum.
    fn claim_priority(&mut self, out: &mut Outputs) {
        let priority = self.ctx.config.leader_priority;
        if priority == 0 {
            return;
        }
        let consensus = &self.log.consensus;
        let timeout = consensus.election_ticks();
        let is_fit = self.log.follows(&self.ctx)
            && self.stranding.trouble_ticks <= timeout / 2
            && self.clients.deferred.readiness() == Readiness::Ready
            && !self.is_known_to_differ()
            && !self.maintenance.memory.is_low()
            && self.log.is_fit_for_transfer(&self.ctx);
        self.stranding.was_unfit |= !is_fit;
        if !self.log.ticks.is_multiple_of(timeout) || std::mem::take(&mut self.stranding.was_unfit) {
            return;
        }
        let voters = &consensus.applied().conf_state.voters;
        let has_replied =
            |id: &NodeId| self.stranding.reported_at.get(id).is_some_and(|at| self.log.ticks - at <= timeout);
        let reached = voters.iter().filter(|id| **id == self.ctx.config.node_id || has_replied(id)).count();
        if reached >= quorum(voters.len()) {
            self.log.signal(&self.ctx, consensus.soft_state().leader, Signal::Priority(priority), out);
        }
        self.signal_voters(Signal::QuorumQuery(()), out);
    }
}
