//! Times out calls, and chooses the error for a write with an unknown outcome from the recent leader changes and
//! connection losses (contract, section 2).

use std::collections::BTreeMap;
use std::time::Duration;

use crate::contract::Status;
use crate::effect::{Effect, Outputs};
use crate::node::clients::Clients;
use crate::node::clients::calls::{CallState, Kind, Reason, needs_entry};
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::time::Instant;
use crate::types::NodeId;
use crate::voters::quorum;

/// The recent leader changes and connection losses, which may explain why a write timed out.
#[derive(Default)]
pub(crate) struct TimeoutCauses {
    /// When this member last saw the leader change.
    elected_at: Option<Instant>,
    /// When this member last became leader. Unlike `elected_at`, a re-election changes it.
    leads_since: Option<Instant>,
    /// The last known leader.
    leader: NodeId,
    /// The links that the driver has reported. Others are assumed to be up.
    links: BTreeMap<NodeId, Link>,
}

/// The state of the link to one peer.
struct Link {
    is_up: bool,
    /// When `is_up` last changed.
    since: Instant,
    /// When it was last reported. A link that stays up is reported again if it moves to another connection, which may
    /// lose frames.
    reported_at: Instant,
}

impl TimeoutCauses {
    /// Records the current leader, or 0 if there is none.
    pub(crate) fn leader(&mut self, leader: NodeId, now: Instant) {
        if leader != NodeId(0) && leader != self.leader {
            (self.leader, self.elected_at) = (leader, Some(now));
        }
    }

    /// Records that the link to `peer` went up or down.
    pub(crate) fn link(&mut self, peer: NodeId, up: bool, now: Instant) {
        let since = match self.links.get(&peer) {
            Some(link) if link.is_up == up => link.since,
            _ => now,
        };
        self.links.insert(peer, Link { is_up: up, since, reported_at: now });
    }

    /// Records that this member has become the leader of a new term.
    pub(crate) fn begin_leading(&mut self, now: Instant) {
        self.leads_since = Some(now);
    }

    /// Returns when this member last became leader.
    pub(crate) fn leads_since(&self) -> Option<Instant> {
        self.leads_since
    }

    /// Returns whether the link to `peer` is not known to be down.
    pub(crate) fn is_connected(&self, peer: NodeId) -> bool {
        self.links.get(&peer).is_none_or(|link| link.is_up)
    }

    /// Returns whether the link to `peer` has been up for at least `time`, as far as is known.
    pub(crate) fn is_connected_for(&self, peer: NodeId, time: Duration, now: Instant) -> bool {
        self.links.get(&peer).is_none_or(|link| link.is_up && now - link.since >= time)
    }

    /// Returns whether one connection to `peer` has been up since `since`, as far as is known.
    fn was_connected(&self, peer: NodeId, since: Instant) -> bool {
        self.links.get(&peer).is_none_or(|link| link.is_up && link.reported_at < since)
    }
}

impl Clients {
    /// Fails the calls whose deadline has passed. A write that was never sent is dropped, and fails with
    /// `DeadlineExceeded`, the one error after which etcd's Go client retries by itself.
    pub(crate) fn end_overdue(&mut self, ctx: &NodeContext, log: &Log, out: &mut Outputs) {
        while let Some((call, kind, state)) = self.calls.pop_overdue(ctx.now) {
            let status = match state {
                // This write was not sent either, but every release has reported it as an ordinary timeout.
                CallState::Waiting(Reason::ClusterVersion { .. }, _) => self.timeout_of(ctx, log, kind),
                CallState::Waiting(_, request) if needs_entry(&request) => Status::DeadlineExceeded,
                CallState::Queued(sequence) => {
                    self.proposals.remove(sequence);
                    Status::DeadlineExceeded
                }
                CallState::Waiting(..) | CallState::Sent => self.timeout_of(ctx, log, kind),
            };
            out.effects.push(Effect::Reply { call, result: Err(status) });
        }
    }

    /// Fails the calls that a stranded member holds, and that have had no effect.
    pub(crate) fn refuse_held(&mut self, out: &mut Outputs) {
        for (call, status, queued) in self.calls.held() {
            if let Some(sequence) = queued {
                self.proposals.remove(sequence);
            }
            self.reply(call, Err(status), out);
        }
    }

    /// Returns the timeout error for a call whose outcome the client must treat as unknown.
    fn timeout_of(&self, ctx: &NodeContext, log: &Log, kind: Kind) -> Status {
        match kind {
            Kind::Write { begun } => self.timeout_of_write(ctx, log, begun),
            Kind::KeepAlive if log.consensus.soft_state().leader == NodeId(0) => Status::NoLeader,
            Kind::KeepAlive | Kind::Read => Status::Timeout,
        }
    }

    /// Returns the timeout error for a write that arrived at `begun`.
    fn timeout_of_write(&self, ctx: &NodeContext, log: &Log, begun: Instant) -> Status {
        let election = 2 * ctx.config.election_timeout;
        if self.timeout_causes.elected_at.is_some_and(|elected| begun < elected && elected < begun + election) {
            return Status::TimeoutLeaderFail;
        }
        let leader = log.consensus.soft_state().leader;
        let connected = if leader == ctx.config.node_id {
            let voters = &log.consensus.applied().conf_state.voters;
            let reached = |id: &&NodeId| **id == leader || self.timeout_causes.was_connected(**id, begun);
            voters.iter().filter(reached).count() >= quorum(voters.len())
        } else {
            // Without a leader it is not known which link matters.
            leader == NodeId(0) || self.timeout_causes.was_connected(leader, begun)
        };
        if connected { Status::Timeout } else { Status::TimeoutConnectionLost }
    }
}
