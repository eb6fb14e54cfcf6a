//! What a write is told whose time is over before its outcome is known: what the cause may be, by what this member
//! knows of leaders and links (contract, section 2).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::contract::Status;
use crate::effect::{Effect, Outputs};
use crate::node::clients::Clients;
use crate::node::clients::calls::Kind;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::time::Instant;
use crate::types::NodeId;

/// What may have held up writes.
#[derive(Default)]
pub(crate) struct TimeoutCauses {
    /// When this member last learnt of a leader that was not the one before.
    elected_at: Option<Instant>,
    /// The last leader.
    leader: NodeId,
    /// The links that were told to be down, or up again, and since when. Of others nothing is known.
    links: BTreeMap<NodeId, (bool, Instant)>,
}

impl TimeoutCauses {
    /// This member follows, or is, that leader; 0 for none.
    pub(crate) fn leader(&mut self, leader: NodeId, now: Instant) {
        if leader != NodeId(0) && leader != self.leader {
            (self.leader, self.elected_at) = (leader, Some(now));
        }
    }

    /// A link to another member went up or down.
    pub(crate) fn link(&mut self, peer: NodeId, up: bool, now: Instant) {
        self.links.insert(peer, (up, now));
    }

    /// When this member last learnt of a leader that was not the one before.
    pub(crate) fn elected_at(&self) -> Option<Instant> {
        self.elected_at
    }

    /// Whether the link is not known to be down.
    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.links.get(&peer).is_none_or(|(up, _)| *up)
    }

    /// Whether nothing is known of a break of the link for so long.
    pub(crate) fn is_connected_for(&self, peer: NodeId, time: Duration, now: Instant) -> bool {
        self.links.get(&peer).is_none_or(|(up, at)| *up && now - *at >= time)
    }

    /// Whether nothing is known of a break of the link since then.
    fn was_connected(&self, peer: NodeId, since: Instant) -> bool {
        self.links.get(&peer).is_none_or(|(up, at)| *up && *at < since)
    }
}

impl Clients {
    /// Answers the calls whose time is over. A write that no leader was asked for is not done any more, and is told the
    /// one thing after which etcd's Go client asks again by itself.
    pub(crate) fn end_overdue(&mut self, ctx: &NodeContext, log: &Log, out: &mut Outputs) {
        let overdue: Vec<_> = std::iter::from_fn(|| self.calls.pop_overdue(ctx.now)).collect();
        if overdue.is_empty() {
            return;
        }
        let unsent = self.proposals.remove_unsent(|call| self.calls.is_pending(call));
        let leader = log.consensus.soft_state().leader;
        for (call, kind) in overdue {
            let status = match kind {
                _ if unsent.contains(&call) => Status::DeadlineExceeded,
                Kind::Write { begun } => self.timeout_of_write(ctx, log, begun),
                Kind::KeepAlive if leader == NodeId(0) => Status::NoLeader,
                Kind::KeepAlive | Kind::Read => Status::Timeout,
            };
            out.effects.push(Effect::Reply { call, result: Err(status) });
        }
    }

    /// What a write is told that began then.
    fn timeout_of_write(&self, ctx: &NodeContext, log: &Log, begun: Instant) -> Status {
        let election = 2 * ctx.config.election_timeout;
        if self.timeout_causes.elected_at.is_some_and(|elected| begun < elected && elected < begun + election) {
            return Status::TimeoutLeaderFail;
        }
        let leader = log.consensus.soft_state().leader;
        let connected = if leader == ctx.config.node_id {
            let voters = &log.consensus.applied().conf_state.voters;
            let reached = |id: &&NodeId| **id == leader || self.timeout_causes.was_connected(**id, begun);
            voters.iter().filter(reached).count() > voters.len() / 2
        } else {
            // Without a leader it is not known which link matters.
            leader == NodeId(0) || self.timeout_causes.was_connected(leader, begun)
        };
        if connected { Status::Timeout } else { Status::TimeoutConnectionLost }
    }
}
