//! Notices that a leader is gone sooner than Raft's timeouts do.
//!
//! A follower suspects its leader when their link is down, or when the leader resigns (`consensus/suspicion.rs`). A
//! leader resigns when it has heard no quorum for an election timeout. raft-rs's own check takes up to two, and the
//! followers then wait for their own.

use std::collections::BTreeMap;

use crate::consensus::{SoftState, is_heartbeat};
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::member::Member;
use crate::proto::detcdpeer::hello::Signal;
use crate::time::Instant;
use crate::types::{NodeId, Term};
use crate::voters::quorum;

/// What a member has heard of its peers lately.
#[derive(Default)]
pub(super) struct Contact {
    /// The tick count at each peer's last frame. Time would also pass while this member is paused.
    heard_at: BTreeMap<NodeId, u64>,
    lost_link: Option<LostLink>,
    /// The term in which this member has resigned, and the tick count until which it repeats that.
    resigned: Option<(Term, u64)>,
}

/// The driver's report that the link to the leader is down.
struct LostLink {
    leader: NodeId,
    reported_at: Instant,
    /// The first redials fit before this.
    suspect_at: Instant,
}

impl Contact {
    /// Returns when the leader is suspected, unless its link returns.
    pub(super) fn suspect_at(&self) -> Option<Instant> {
        self.lost_link.as_ref().map(|link| link.suspect_at)
    }

    /// Gives all peers a whole election timeout to answer a new leader.
    pub(super) fn begin_leading(&mut self) {
        self.heard_at.clear();
    }
}

impl Member {
    /// Records an accepted frame.
    pub(super) fn record_contact(&mut self, from: NodeId) {
        self.contact.heard_at.insert(from, self.log.ticks);
        let now = self.ctx.now;
        let interval = self.ctx.config.heartbeat_interval;
        let Some(link) = self.contact.lost_link.as_mut().filter(|link| link.leader == from) else { return };
        if now - link.reported_at < interval {
            // The frame may be the last of a dead leader. If not, the next heartbeat arrives in time, even a late one.
            link.suspect_at = now + 2 * interval;
        } else {
            self.contact.lost_link = None;
        }
    }

    /// Returns the number of whole ticks since the last frame of `peer`, if there was one.
    pub(super) fn silent_ticks(&self, peer: NodeId) -> Option<u64> {
        self.contact.heard_at.get(&peer).map(|at| self.log.ticks - at)
    }

    /// Starts or cancels the wait after which the leader is suspected.
    pub(super) fn watch_leader_link(&mut self, peer: NodeId, is_up: bool) {
        if is_up {
            self.contact.lost_link.take_if(|link| link.leader == peer);
        } else if peer == self.log.consensus.soft_state().leader {
            let reported_at = self.ctx.now;
            let suspect_at = reported_at + self.ctx.config.heartbeat_interval;
            self.contact.lost_link = Some(LostLink { leader: peer, reported_at, suspect_at });
        }
    }

    /// Suspects the leader if its link has been down for long enough.
    pub(super) fn suspect_if_due(&mut self, out: &mut Outputs) {
        let now = self.ctx.now;
        if let Some(link) = self.contact.lost_link.take_if(|link| link.suspect_at <= now)
            && link.leader == self.log.consensus.soft_state().leader
        {
            out.mark(Mark::LeaderLinkLost);
            self.log.consensus.suspect_leader(self.log.is_willing_to_lead(&self.ctx));
        }
    }

    /// Handles a peer's hint about leadership.
    pub(super) fn on_signal(&mut self, from: NodeId, signal: Signal, out: &mut Outputs) {
        match signal {
            Signal::Resigned(term) => self.on_resigned(from, Term(term), out),
            Signal::QuorumQuery(_) => self.answer_quorum_query(from, out),
            Signal::QuorumReport(report) => self.on_quorum_report(from, report),
            Signal::Priority(priority) => self.log.on_priority_claim(&self.ctx, from, priority, out),
        }
    }

    fn on_resigned(&mut self, from: NodeId, led_term: Term, out: &mut Outputs) {
        let SoftState { term, leader, .. } = self.log.consensus.soft_state();
        if from == leader && led_term == term {
            out.mark(Mark::LeaderResigned);
            self.log.consensus.suspect_leader(self.log.is_willing_to_lead(&self.ctx));
        }
    }

    /// Advances Raft's clock. A leader that lacks a quorum, by either check, steps down and signals that to the other
    /// voters. It repeats the signal for an election timeout, since the link may return before theirs expires.
    pub(super) fn tick_raft(&mut self, out: &mut Outputs) {
        let was_leader = self.log.consensus.is_leader();
        if was_leader && !self.hears_quorum() {
            self.log.consensus.step_down();
        } else {
            self.log.tick(&self.ctx);
        }
        let term = self.log.consensus.soft_state().term;
        if was_leader && !self.log.consensus.is_leader() {
            self.contact.resigned = Some((term, self.log.ticks + self.log.consensus.election_ticks()));
        }
        if self.contact.resigned.is_some_and(|(led_term, until)| led_term == term && self.log.ticks < until) {
            self.signal_voters(Signal::Resigned(term.0), out);
        }
    }

    /// Any frame counts, so a follower that is busy with its disk does not depose this leader.
    fn hears_quorum(&mut self) -> bool {
        let conf = &self.log.consensus.applied().conf_state;
        for member in conf.voters.iter().chain(&conf.learners) {
            self.contact.heard_at.entry(*member).or_insert(self.log.ticks);
        }
        let timeout = Some(self.log.consensus.election_ticks());
        let is_heard = |id: &&NodeId| **id == self.ctx.config.node_id || self.silent_ticks(**id) < timeout;
        conf.voters.iter().filter(is_heard).count() >= quorum(conf.voters.len())
    }

    /// Sends some other frame in reply to a heartbeat whose response has to wait for the disk, or will not be sent.
    pub(super) fn reply_if_held_up(&self, from: NodeId, message: &[u8], out: &mut Outputs) {
        let consensus = &self.log.consensus;
        let is_held_up =
            self.snapshots.receiving.is_loaded() || consensus.is_installing() || !consensus.is_vote_durable();
        if is_held_up && is_heartbeat(message) {
            self.log.signal(&self.ctx, from, Signal::QuorumQuery(()), out);
        }
    }

    pub(super) fn signal_voters(&self, signal: Signal, out: &mut Outputs) {
        for voter in &self.log.consensus.applied().conf_state.voters {
            if *voter != self.ctx.config.node_id {
                self.log.signal(&self.ctx, *voter, signal, out);
            }
        }
    }
}
