//! The leadership transfers of a leader that is leaving: one that is shutting down, or is being removed.
//!
//! A transfer blocks proposals for up to an election timeout, and may fail. It may also reach a member that is leaving,
//! too, and passes the leadership straight back. So the leader tries each successor once, and then pauses.

use std::collections::BTreeSet;

use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::time::Instant;
use crate::types::NodeId;

/// The successors are tried again so many election timeouts after the last attempt began. If that failed, proposals
/// get as much time as it took.
const RETRY_ELECTION_TIMEOUTS: u32 = 2;

/// The recent attempts. They outlast a leadership.
#[derive(Debug, Default)]
pub(crate) struct Successors {
    tried: BTreeSet<NodeId>,
    retry_at: Instant,
}

impl Log {
    /// On the leader, starts a transfer to the best successor, whatever was tried before.
    pub(crate) fn transfer_to_best_successor(&mut self, ctx: &NodeContext) {
        self.successors.tried.clear();
        self.transfer_to_untried(ctx);
    }

    /// On the leader, starts a transfer to the best successor that was not tried recently, unless one is in progress.
    /// This may be called in every step.
    pub(crate) fn transfer_to_next_successor(&mut self, ctx: &NodeContext) {
        if ctx.now >= self.successors.retry_at {
            self.successors.tried.clear();
        }
        if !self.consensus.is_transferring_leadership() {
            self.transfer_to_untried(ctx);
        }
    }

    fn transfer_to_untried(&mut self, ctx: &NodeContext) {
        if self.consensus.is_leader()
            && let Some(successor) = self.best_successor_among(|id| !self.successors.tried.contains(&id))
            // An earlier transfer may be about to time out, so it does not count as an attempt.
            && self.consensus.transferee() != Some(successor)
        {
            self.consensus.transfer_leadership(successor);
            self.successors.tried.insert(successor);
            self.successors.retry_at = ctx.now + ctx.config.election_timeout * RETRY_ELECTION_TIMEOUTS;
        }
    }
}
