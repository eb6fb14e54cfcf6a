//! The MoveLeader request: leadership transfer to a member that the client names.

use crate::contract::{Response, Status};
use crate::effect::Outputs;
use crate::node::member::Member;
use crate::proto::etcdserverpb as pb;
use crate::time::Instant;
use crate::types::{CallId, NodeId};

/// A MoveLeader call that waits for its target to become leader.
pub(super) struct LeadershipTransfer {
    call: CallId,
    to: NodeId,
    /// The earliest time of the next attempt.
    again_at: Instant,
}

impl Member {
    /// Starts a leadership transfer for a MoveLeader call, which is answered when the target has become leader. Fails
    /// the call if this member is not the leader or the target is not a voter.
    pub(super) fn move_leader(&mut self, call: CallId, request: pb::MoveLeaderRequest, out: &mut Outputs) {
        let to = NodeId(request.target_id);
        if !self.log.consensus.is_leader() {
            self.clients.reply(call, Err(Status::NotLeader), out);
        } else if !self.log.consensus.applied().conf_state.voters.contains(&to) {
            self.clients.reply(call, Err(Status::BadLeaderTransferee), out);
        } else {
            self.transfers.push(LeadershipTransfer { call, to, again_at: self.next_transfer_at() });
            self.log.consensus.transfer_leadership(to);
        }
    }

    /// Answers the MoveLeader calls whose target is now the leader, and drops those that are no longer pending. If
    /// `is_tick` is set, retries failed transfers whose target is reachable.
    pub(super) fn advance_transfers(&mut self, is_tick: bool, out: &mut Outputs) {
        let leader = self.log.consensus.soft_state().leader;
        for LeadershipTransfer { call, to, mut again_at } in std::mem::take(&mut self.transfers) {
            if to == leader {
                self.clients.reply(call, Ok(Response::MoveLeader(pb::MoveLeaderResponse { header: None })), out);
            } else if self.clients.calls.is_pending(call) {
                let is_due = is_tick && self.ctx.now >= again_at && !self.log.consensus.is_transferring_leadership();
                if is_due && self.peers.is_active(to, self.ctx.now, self.ctx.config.election_timeout) {
                    self.log.consensus.transfer_leadership(to);
                    again_at = self.next_transfer_at();
                }
                self.transfers.push(LeadershipTransfer { call, to, again_at });
            }
        }
    }

    /// Returns when a transfer that starts now may be retried. An attempt blocks all writes for up to an election
    /// timeout, so they get as long again to proceed.
    fn next_transfer_at(&self) -> Instant {
        self.ctx.now + self.ctx.config.election_timeout * 2
    }
}
