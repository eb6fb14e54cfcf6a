//! Compares the whole state digest, which the leader sends periodically with its applied index. A member with a
//! different digest at that index reports it, and the leader then runs a corruption check.
//!
//! `member/histories.rs` finds most differences first. This covers the member list, and peers up to release 0.4.0.

use crate::config::HASH_EXCHANGE_SINCE;
use crate::digest::Digest;
use crate::effect::Outputs;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::peer::Body;
use crate::proto::detcdpeer as pb;
use crate::types::{LogIndex, NodeId};

/// Holds the leader's state digest until this member has applied the same index and can compare it.
#[derive(Default)]
pub(crate) struct DivergenceCheck {
    reported: Option<PeerDigest>,
    /// The peer whose digest differed from this member's at the same index.
    diverged: Option<NodeId>,
}

struct PeerDigest {
    by: NodeId,
    applied: LogIndex,
    state: Digest,
}

impl DivergenceCheck {
    /// Compares the pending digest, if it is for `index`, with `state`, this member's digest after applying that index.
    pub(crate) fn applied(&mut self, index: LogIndex, state: Digest) {
        let Some(reported) = self.reported.take_if(|reported| reported.applied <= index) else { return };
        if reported.applied == index && reported.state != state {
            self.diverged = Some(reported.by);
        }
    }

    /// Returns and clears the peer whose digest was found to differ.
    pub(crate) fn take_diverged(&mut self) -> Option<NodeId> {
        self.diverged.take()
    }
}

impl Store {
    /// Compares the state digest in a hello from the peer `by`, if it has one, once its index is applied here.
    pub(crate) fn compare_state(&mut self, by: NodeId, hello: &pb::Hello) {
        let state = Digest(u128::from(hello.state_high) << 64 | u128::from(hello.state_low));
        let applied = LogIndex(hello.applied);
        // An earlier digest from the same peer, whose index is not applied yet, takes precedence.
        if applied > LogIndex(0) && self.divergence.reported.as_ref().is_none_or(|reported| reported.by != by) {
            self.divergence.reported = Some(PeerDigest { by, applied, state });
            self.divergence.applied(self.applied(), self.state.digest());
        }
    }

    /// On the leader, sends the applied index and state digest to the member `to`, or to all other members if it is
    /// `None`.
    pub(crate) fn send_state_digest(&self, ctx: &NodeContext, log: &Log, to: Option<NodeId>, out: &mut Outputs) {
        let view = self.state.as_view();
        if !log.consensus.is_leader() || view.version() < HASH_EXCHANGE_SINCE {
            return;
        }
        let Digest(state) = self.state.digest();
        let (applied, state_low, state_high) = (self.applied().0, state as u64, (state >> 64) as u64);
        let hello = pb::Hello { applied, state_low, state_high, ..pb::Hello::default() };
        let others = view.members().map(|member| NodeId(member.id)).filter(|id| *id != ctx.config.node_id);
        for member in others.filter(|id| to.is_none_or(|to| to == *id)) {
            ctx.send_peer(member, Body::Hello(hello.clone()), out);
        }
    }
}
