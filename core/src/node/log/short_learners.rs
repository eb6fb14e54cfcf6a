//! The leader's side of the rule that a learner never stops writes.
//!
//! A learner that is short of memory reports that, and the leader then treats it like one that is down: it ignores its
//! responses, so Raft sends it nothing but heartbeats, and no log or view is kept for it. The leader decides, because a
//! learner that dropped entries would not learn of its own promotion.
//!
//! Such a learner applies no deletions, so its own store never shrinks. It gets a snapshot once the leader's would fit.

use std::collections::BTreeMap;

use crate::activity::Event;
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::peer::Speaker;
use crate::snapshot::snapshot_bytes;
use crate::state_machine::StoreView;
use crate::time::Instant;
use crate::types::{LogIndex, NodeId};

/// The last report of each peer that has been short of memory.
#[derive(Debug, Default)]
pub(crate) struct ShortLearners(BTreeMap<NodeId, Report>);

#[derive(Debug)]
struct Report {
    /// When it arrived, unless the peer has since begun to fetch a snapshot.
    at: Option<Instant>,
    /// The commit index then.
    commit: LogIndex,
}

impl Log {
    /// Returns whether `peer` is a learner in Raft that has reported a shortage within the last election timeout.
    pub(crate) fn is_short_learner(&self, ctx: &NodeContext, peer: NodeId) -> bool {
        let reported_at = self.short_learners.0.get(&peer).and_then(|report| report.at);
        reported_at.is_some_and(|at| ctx.now - at <= ctx.config.election_timeout)
            && self.consensus.applied().conf_state.learners.contains(&peer)
    }

    /// Returns whether `peer` has been short of memory, and has not shown since that it can hold the store. Neither its
    /// silence nor another try at a snapshot shows that.
    pub(crate) fn may_be_short(&self, ctx: &NodeContext, peer: NodeId) -> bool {
        let (matched, _) = self.consensus.matched(peer).unwrap_or_default();
        let is_behind = self.short_learners.0.get(&peer).is_some_and(|report| matched < report.commit);
        is_behind || self.is_short_learner(ctx, peer)
    }

    /// Records that `peer` is short of memory, and can hold a store of at most `capacity_bytes`.
    pub(crate) fn on_shortage_report(
        &mut self,
        ctx: &NodeContext,
        view: &StoreView,
        peer: &Speaker,
        capacity_bytes: u64,
        out: &mut Outputs,
    ) {
        let learner = peer.member;
        self.short_learners.0.insert(learner, Report { at: Some(ctx.now), commit: self.consensus.commit() });
        if !self.consensus.is_leader() || !self.is_short_learner(ctx, learner) {
            return;
        }
        let is_behind = peer.history.is_none_or(|history| history.commit < view.applied().0);
        if is_behind && snapshot_bytes(view) <= capacity_bytes {
            if self.consensus.offer_snapshot(learner) {
                out.mark(Mark::ShortLearnerOfferedSnapshot);
            }
        } else {
            self.consensus.unreachable(learner);
            out.activity.events.push(Event::LearnerWithheld { learner, capacity_bytes });
        }
    }

    /// Accepts the responses of `peer` again, because it has begun to fetch a snapshot.
    pub(crate) fn end_shortage(&mut self, peer: NodeId) {
        if let Some(report) = self.short_learners.0.get_mut(&peer) {
            report.at = None;
        }
    }
}
