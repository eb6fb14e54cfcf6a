//! Leadership goes to the member that a client names.

use crate::contract::{Response, Status};
use crate::effect::Outputs;
use crate::node::member::Member;
use crate::proto::etcdserverpb as pb;
use crate::types::{CallId, NodeId};

/// A client that waits for another leader.
pub(super) struct LeadershipTransfer {
    call: CallId,
    to: NodeId,
}

impl Member {
    /// A client wants another member to lead. It is answered when that one does.
    pub(super) fn move_leader(&mut self, call: CallId, request: pb::MoveLeaderRequest, out: &mut Outputs) {
        let to = NodeId(request.target_id);
        if !self.log.consensus.is_leader() {
            self.clients.reply(call, Err(Status::NotLeader), out);
        } else if !self.log.consensus.applied().conf_state.voters.contains(&to) {
            self.clients.reply(call, Err(Status::BadLeaderTransferee), out);
        } else {
            self.transfers.push(LeadershipTransfer { call, to });
            self.log.consensus.transfer_leadership(to);
        }
    }

    /// Answers who has waited for the member that leads now, and forgets who waits no more. An attempt that failed is
    /// made again at the next tick.
    pub(super) fn advance_transfers(&mut self, is_tick: bool, out: &mut Outputs) {
        let leader = self.log.consensus.soft_state().leader;
        for LeadershipTransfer { call, to } in std::mem::take(&mut self.transfers) {
            if to == leader {
                self.clients.reply(call, Ok(Response::MoveLeader(pb::MoveLeaderResponse { header: None })), out);
            } else if self.clients.calls.is_pending(call) {
                if is_tick && !self.log.consensus.is_transferring_leadership() {
                    self.log.consensus.transfer_leadership(to);
                }
                self.transfers.push(LeadershipTransfer { call, to });
            }
        }
    }
}
