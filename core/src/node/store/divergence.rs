//! Whether another member has the same history as this one.
//!
//! Raft tells entries apart by index and term. That is enough as long as disks keep what they promised. But with one
//! that comes back as it was a while ago, a term may come twice, and then two leaders have written different entries
//! under one name. So a leader tells the others now and then the digest of its state. Who has another one at the same
//! place says so, and then the leader compares the data of all members, and raises the alarm CORRUPT. It costs next to
//! nothing: each member has that digest at each entry anyway.

use crate::config::HASHES_ARE_TOLD_SINCE;
use crate::digest::Digest;
use crate::effect::Outputs;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::peer::Body;
use crate::proto::detcdpeer as pb;
use crate::types::{LogIndex, NodeId};

/// What another member said of its state, until this one stands there, too.
#[derive(Default)]
pub(crate) struct DivergenceCheck {
    reported: Option<PeerDigest>,
    /// Who had another state at the same place.
    diverged: Option<NodeId>,
}

struct PeerDigest {
    by: NodeId,
    applied: LogIndex,
    state: Digest,
}

impl DivergenceCheck {
    /// This member's state is that at this entry.
    pub(crate) fn applied(&mut self, index: LogIndex, state: Digest) {
        let Some(reported) = self.reported.take_if(|reported| reported.applied <= index) else { return };
        if reported.applied == index && reported.state != state {
            self.diverged = Some(reported.by);
        }
    }

    /// Who turned out to have another state than this member had there.
    pub(crate) fn take_diverged(&mut self) -> Option<NodeId> {
        self.diverged.take()
    }
}

impl Store {
    /// Another member says where it stands, if it does, or that it stands elsewhere.
    pub(crate) fn compare_state(&mut self, by: NodeId, hello: &pb::Hello) {
        if hello.differs {
            self.comparison.wanted_by = Some(by);
        }
        let state = Digest(u128::from(hello.state_high) << 64 | u128::from(hello.state_low));
        let applied = LogIndex(hello.applied);
        // One that was told before and is still to be reached comes first.
        if applied > LogIndex(0) && self.divergence.reported.as_ref().is_none_or(|reported| reported.by != by) {
            self.divergence.reported = Some(PeerDigest { by, applied, state });
            self.divergence.applied(self.applied(), self.state.digest());
        }
    }

    /// As the leader, tells these members where it stands.
    pub(crate) fn send_state_digest(&self, ctx: &NodeContext, log: &Log, to: Option<NodeId>, out: &mut Outputs) {
        let view = self.state.as_view();
        if !log.consensus.is_leader() || view.version() < HASHES_ARE_TOLD_SINCE {
            return;
        }
        let Digest(state) = self.state.digest();
        let (applied, state_low, state_high) = (self.applied().0, state as u64, (state >> 64) as u64);
        let hello = pb::Hello { applied, state_low, state_high, differs: false };
        let others = view.members().map(|member| NodeId(member.id)).filter(|id| *id != ctx.config.node_id);
        for member in others.filter(|id| to.is_none_or(|to| to == *id)) {
            ctx.send_peer(member, Body::Hello(hello), out);
        }
    }
}
