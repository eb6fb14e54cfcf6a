//! Moves the leadership to the voter with the highest [`crate::NodeConfig::leader_priority`].
//!
//! A follower that is fit to lead claims its priority once in each election timeout. Priorities never keep a member
//! from campaigning or voting: it may have the only current log.

use std::collections::BTreeMap;

use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::time::Instant;
use crate::types::{LogIndex, NodeId};

/// A follower gets the leadership once it has claimed it, and kept up, for this many election timeouts.
const STEADY_ELECTION_TIMEOUTS: u64 = 10;

/// A follower gets the leadership at most once in this many election timeouts. It may be flapping, and a failed
/// transfer blocks writes for an election timeout.
const PAUSE_ELECTION_TIMEOUTS: u32 = 60;

/// What a member knows of its peers' priorities.
#[derive(Debug, Default)]
pub(crate) struct Priorities {
    /// The claims that are in force. Only a leader has any.
    claims: BTreeMap<NodeId, Claim>,
    /// The commit index at the last two ticks, the older one first.
    commits: [LogIndex; 2],
    /// When each peer last took over from another leader, or was asked to. Followers track this, too, since one of them
    /// leads when that peer fails.
    took_over_at: BTreeMap<NodeId, Instant>,
    last_leader: NodeId,
}

#[derive(Clone, Copy, Debug)]
struct Claim {
    priority: u64,
    /// The tick counts at the first and the last of an unbroken series.
    since: u64,
    at: u64,
    /// The commit index at the last one.
    commit: LogIndex,
}

impl Priorities {
    /// Returns the priority that `peer` claims, or 0.
    pub(super) fn of(&self, peer: NodeId) -> u64 {
        self.claims.get(&peer).map_or(0, |claim| claim.priority)
    }
}

impl Log {
    /// Drops the claims that were not repeated, and notes a change of the leader. Called on every tick.
    pub(crate) fn tick_priorities(&mut self, ctx: &NodeContext) {
        let priorities = &mut self.priorities;
        let lifetime = self.consensus.election_ticks() * 3 / 2;
        priorities.claims.retain(|_, claim| self.consensus.is_leader() && self.ticks - claim.at <= lifetime);
        priorities.commits = [priorities.commits[1], self.consensus.commit()];
        let leader = self.consensus.soft_state().leader;
        if leader != NodeId(0) && ![NodeId(0), leader].contains(&std::mem::replace(&mut priorities.last_leader, leader))
        {
            priorities.took_over_at.insert(leader, ctx.now);
        }
    }

    /// Records that the link to `peer` is down. Its claim no longer makes it the best successor.
    pub(crate) fn on_link_down(&mut self, peer: NodeId) {
        self.priorities.claims.remove(&peer);
        self.consensus.unreachable(peer);
    }

    /// Returns whether this member would take part in an early election as a candidate.
    pub(crate) fn is_willing_to_lead(&self, ctx: &NodeContext) -> bool {
        !ctx.is_stopping && !self.is_disk_full() && self.consensus.may_campaign()
    }

    /// Returns whether a transfer to this member would be quick. It blocks writes during this member's fsyncs.
    pub(crate) fn is_fit_for_transfer(&self, ctx: &NodeContext) -> bool {
        let is_slow = self.writes.oldest().is_some_and(|begun| ctx.now - begun > ctx.config.heartbeat_interval);
        self.is_willing_to_lead(ctx) && !is_slow
    }

    /// Records a follower's claim, and starts a transfer to it if that is due. The claim proves that it is up.
    pub(crate) fn on_priority_claim(&mut self, ctx: &NodeContext, from: NodeId, priority: u64, out: &mut Outputs) {
        let is_voter = self.consensus.applied().conf_state.voters.contains(&from) && self.consensus.counts(from);
        let Some((matched, _)) = self.consensus.matched(from) else { return };
        if !is_voter || !self.is_active_leader(ctx) {
            return;
        }
        let since = match self.priorities.claims.get(&from) {
            Some(before) if matched >= before.commit => before.since,
            _ => self.ticks,
        };
        self.priorities.claims.insert(from, Claim { priority, since, at: self.ticks, commit: self.consensus.commit() });
        let pause = ctx.config.election_timeout * PAUSE_ELECTION_TIMEOUTS;
        let is_paused = |peer: &NodeId| self.priorities.took_over_at.get(peer).is_some_and(|at| ctx.now - *at < pause);
        let has_rival =
            self.priorities.claims.iter().any(|(peer, claim)| claim.priority > priority && !is_paused(peer));
        let is_preferred = priority > ctx.config.leader_priority && !has_rival && !is_paused(&from);
        let is_steady = self.ticks - since >= STEADY_ELECTION_TIMEOUTS * self.consensus.election_ticks();
        let is_caught_up = matched >= self.priorities.commits[0];
        if is_preferred && is_steady && is_caught_up && !self.consensus.is_transferring_leadership() {
            out.mark(Mark::PriorityTransfer);
            self.priorities.took_over_at.insert(from, ctx.now);
            self.consensus.transfer_leadership(from);
        }
    }
}
