//! A member that was removed stays until it is not needed any more.
//!
//! A change of who votes counts when it is applied, and others may not have applied it yet: they have the entry, and
//! have not heard that it is committed. If whoever told them is gone, they need the votes of a majority of the former
//! members to go on, and that of the removed one may be among them. (Two members, of which the leader is removed: the
//! other one would wait for ever.) So it still answers who asks for its vote. It does not campaign, serves no clients,
//! and goes when enough of the others have told it that they know, or when nobody has spoken to it for a while.

use std::collections::BTreeSet;

use crate::effect::{HaltReason, Outputs};
use crate::mark::Mark;
use crate::node::member::Member;
use crate::peer::Body;
use crate::proto::detcdpeer as pb;
use crate::time::Instant;
use crate::types::NodeId;

/// Whoever needs a vote asks for it more often than once in so many election timeouts.
const IDLE_ELECTION_TIMEOUTS: u32 = 5;

/// A member that was removed.
pub(super) struct Leaving {
    /// Who has said that it knows.
    confirmed_by: BTreeSet<NodeId>,
    /// When it goes if nobody speaks to it before.
    until: Instant,
}

impl Member {
    /// Another member knows that this one was removed.
    pub(super) fn on_removal_reported(&mut self, by: NodeId, out: &mut Outputs) {
        self.begin_leaving(out).confirmed_by.insert(by);
    }

    /// Somebody speaks to this member, who may need its vote.
    pub(super) fn postpone_exit(&mut self) {
        let until = self.leaves_at();
        if let Some(leaving) = &mut self.leaving {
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
        self.leaving.get_or_insert_with(|| Leaving { confirmed_by: BTreeSet::new(), until })
    }

    /// Whoever was removed goes, if nobody needs it any more.
    pub(super) fn leave_if_removed(&mut self, out: &mut Outputs) {
        if self.leaving.is_none() && self.store.state.as_view().has_removed(self.ctx.config.node_id) {
            self.begin_leaving(out);
        }
        let Some(Leaving { confirmed_by, until }) = &self.leaving else { return };
        let voters = &self.log.consensus.applied().conf_state.voters;
        let others = voters.iter().filter(|id| **id != self.ctx.config.node_id).count();
        if confirmed_by.len() > others / 2 || self.ctx.now >= *until {
            self.halt(HaltReason::Removed);
        }
    }

    /// Whoever knows that this member was removed says so when it speaks.
    pub(super) fn poll_removal_status(&self, out: &mut Outputs) {
        let Some(leaving) = &self.leaving else { return };
        let voters = self.log.consensus.applied().conf_state.voters.iter().copied();
        for other in voters.filter(|id| *id != self.ctx.config.node_id && !leaving.confirmed_by.contains(id)) {
            self.ctx.send_peer(other, Body::Hello(pb::Hello::default()), out);
        }
    }
}
