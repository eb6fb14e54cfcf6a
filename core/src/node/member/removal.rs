//! Shutdown of a removed member, which keeps running while the others may still need its vote.
//!
//! A membership change takes effect when it is applied. Other members may have the entry without knowing that it is
//! committed. If the leader then disappears, they need a majority of the old configuration to elect a new one, and that
//! may include the removed member. (For example, if the leader of two members is removed, the other would wait
//! forever.) So a removed member still responds to vote requests, but it does not campaign or serve clients. It exits
//! when a majority of the remaining voters have confirmed the removal, or when at least one has and no remaining
//! peer has contacted it for several election timeouts. A learner's confirmation does not count: it cannot become
//! leader, so it cannot tell the voters.

use std::collections::{BTreeMap, BTreeSet};

use crate::effect::{HaltReason, Outputs};
use crate::log::ConfState;
use crate::mark::Mark;
use crate::node::member::Member;
use crate::peer::Body;
use crate::proto::detcdpeer as pb;
use crate::time::Instant;
use crate::types::NodeId;

/// A removed member exits after this many election timeouts without a frame. A candidate asks for votes more often.
const IDLE_ELECTION_TIMEOUTS: u32 = 5;

/// The state of a member that has been removed and has not exited yet.
pub(super) struct Leaving {
    /// The peers that have confirmed the removal.
    confirmed_by: BTreeSet<NodeId>,
    /// When the member exits, unless a peer contacts it first.
    until: Instant,
    /// When each peer last sent an empty hello, as a removed member does on every tick.
    polled_at: BTreeMap<NodeId, Instant>,
}

impl Member {
    /// Records that the peer `by` has applied this member's removal, and stops serving clients.
    pub(super) fn on_removal_reported(&mut self, by: NodeId, out: &mut Outputs) {
        self.begin_leaving(out).confirmed_by.insert(by);
    }

    /// Extends the exit deadline of a removed member. Called for each frame, since its sender may need this member's
    /// vote. A sender that has been removed too does not, or the two would keep each other running.
    pub(super) fn postpone_exit(&mut self, from: NodeId, body: &Body) {
        let (now, until) = (self.ctx.now, self.leaves_at());
        let Some(leaving) = &mut self.leaving else { return };
        if matches!(body, Body::Hello(hello) if hello.is_removed) {
            return;
        }
        if matches!(body, Body::Hello(hello) if *hello == pb::Hello::default()) {
            leaving.polled_at.insert(from, now);
        }
        if leaving.polled_at.get(&from).is_none_or(|at| now - *at > self.ctx.config.election_timeout) {
            leaving.until = until;
        }
    }

    fn leaves_at(&self) -> Instant {
        self.ctx.now + self.ctx.config.election_timeout * IDLE_ELECTION_TIMEOUTS
    }

    fn begin_leaving(&mut self, out: &mut Outputs) -> &mut Leaving {
        if self.leaving.is_none() {
            out.mark(Mark::RemovedMemberStays);
            self.ctx.is_stopping = true;
            self.store.watches.stop(out);
        }
        let until = self.leaves_at();
        self.leaving.get_or_insert_with(|| Leaving { confirmed_by: BTreeSet::new(), until, polled_at: BTreeMap::new() })
    }

    /// If this member has been removed, stops serving clients, and halts once its vote is no longer needed.
    pub(super) fn leave_if_removed(&mut self, out: &mut Outputs) {
        if self.leaving.is_none() && self.store.state.as_view().has_removed(self.ctx.config.node_id) {
            self.begin_leaving(out);
        }
        let Some(Leaving { confirmed_by, until, .. }) = &self.leaving else { return };
        let ConfState { voters, learners, .. } = &self.log.consensus.applied().conf_state;
        let others = voters.iter().filter(|id| **id != self.ctx.config.node_id).count();
        let confirmations = confirmed_by.iter().filter(|id| !learners.contains(id)).count();
        if confirmations > others / 2 || confirmations > 0 && self.ctx.now >= *until {
            self.halt(HaltReason::Removed);
        }
    }

    /// If this member leads although a peer has reported its removal, transfers leadership. It accepts no proposals, so
    /// its followers would wait forever if they have not applied that removal, as after a disk rollback.
    pub(super) fn transfer_if_leaving(&mut self) {
        if self.leaving.is_some() {
            self.log.transfer_to_next_successor(&self.ctx);
        }
    }

    /// If this member has been removed, sends a hello to each voter that has not confirmed it. A voter that has applied
    /// the removal replies with a confirmation.
    pub(super) fn poll_removal_status(&self, out: &mut Outputs) {
        let Some(leaving) = &self.leaving else { return };
        let voters = self.log.consensus.applied().conf_state.voters.iter().copied();
        for other in voters.filter(|id| *id != self.ctx.config.node_id && !leaving.confirmed_by.contains(id)) {
            self.ctx.send_peer(other, Body::Hello(pb::Hello::default()), out);
        }
    }
}
