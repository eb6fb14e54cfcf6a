//! Membership changes (contract, section 1.4). A client may ask any member, which proposes the change. The leader
//! checks that it is safe, since only the leader knows which members are reachable and caught up, and appends one
//! change at a time (`clients/member_changes.rs`).

use crate::contract::{Request, Status, validate};
use crate::effect::Outputs;
use crate::node::context::request_id;
use crate::node::member::Member;
use crate::proto::etcdserverpb as pb;
use crate::seed;
use crate::state_machine::{MemberAction, MemberAttributes, MemberChange};
use crate::types::{CallId, NodeId};
use crate::voters::quorum;

/// The PRNG stream for member IDs.
const MEMBER: u64 = 0x3e;

impl Member {
    /// Serves MemberAdd: queues a proposal to add a voter or a learner.
    pub(super) fn add_member(&mut self, call: CallId, request: pb::MemberAddRequest, out: &mut Outputs) {
        let pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner, id } = request;
        let attributes = MemberAttributes { peer_urls, ..MemberAttributes::default() };
        let action = if is_learner { MemberAction::AddLearner } else { MemberAction::AddVoter };
        // The server chooses the ID. Other drivers may leave that to the member.
        let id = if id == 0 { self.draw_member_id(call) } else { NodeId(id) };
        self.queue_member_change(call, id, action(attributes), out);
    }

    /// Serves MemberRemove: queues a proposal to remove a member.
    pub(super) fn remove_member(&mut self, call: CallId, request: pb::MemberRemoveRequest, out: &mut Outputs) {
        self.queue_member_change(call, NodeId(request.id), MemberAction::Remove, out);
    }

    /// Serves MemberPromote: queues a proposal to make a learner a voter.
    pub(super) fn promote_member(&mut self, call: CallId, request: pb::MemberPromoteRequest, out: &mut Outputs) {
        self.queue_member_change(call, NodeId(request.id), MemberAction::Promote, out);
    }

    fn draw_member_id(&self, call: CallId) -> NodeId {
        let key = [self.ctx.config.node_id.0, self.ctx.boot, MEMBER, call.0];
        NodeId(seed::draw(self.ctx.config.seed, &key) | 1)
    }

    /// Rejects a membership change that is certain to fail, instead of letting it wait for a leader.
    pub(super) fn check_member_change(&self, request: &Request) -> Result<(), Status> {
        match request {
            Request::MemberRemove(pb::MemberRemoveRequest { id: 0 })
            | Request::MemberPromote(pb::MemberPromoteRequest { id: 0 }) => Err(Status::MemberNotFound),
            Request::MemberAdd(_) if self.is_too_isolated_to_add() => Err(Status::Unhealthy),
            _ => Ok(()),
        }
    }

    /// Returns whether the strict check fails at once: there is no leader, and no connection to a quorum of voters.
    pub(super) fn is_too_isolated_to_add(&self) -> bool {
        let leader = self.log.consensus.soft_state().leader;
        let voters = &self.log.consensus.applied().conf_state.voters;
        let own_id = self.ctx.config.node_id;
        let is_reached = |id: &&NodeId| **id == own_id || self.clients.timeout_causes.is_connected(**id);
        self.ctx.config.strict_reconfiguration
            && leader == NodeId(0)
            && voters.iter().filter(is_reached).count() < quorum(voters.len())
    }

    fn queue_member_change(&mut self, call: CallId, node_id: NodeId, action: MemberAction, out: &mut Outputs) {
        let sequence = self.clients.proposals.next_sequence();
        let id = request_id(self.ctx.boot, sequence);
        let caller = self.store.state.as_view().auth().identify(&self.clients.calls.queue(call, sequence));
        let data = MemberChange { proposer: self.ctx.config.node_id, id, node_id, action, caller }.encode();
        match validate::check_size(data.len(), &validate::Limits::of(&self.ctx.config)) {
            Ok(()) => self.clients.proposals.insert_change(sequence, Some(call), data),
            Err(status) => self.clients.reply(call, Err(status), out),
        }
    }
}
