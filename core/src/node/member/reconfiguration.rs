//! Membership changes (contract, section 1.4). A client may ask any member, which proposes the change. The leader
//! checks that it is safe, since only the leader knows which members are reachable and caught up, and appends one
//! change at a time (`clients/member_changes.rs`).

use crate::config::MEMBERS_CHANGE_SINCE;
use crate::contract::{Status, validate};
use crate::effect::Outputs;
use crate::node::clients::member_changes::quorum;
use crate::node::context::{NodeContext, request_id};
use crate::node::member::Member;
use crate::proto::etcdserverpb as pb;
use crate::seed;
use crate::state_machine::{MemberAction, MemberAttributes, MemberChange};
use crate::time::Instant;
use crate::types::{CallId, NodeId};

/// The PRNG stream for member IDs.
const MEMBER: u64 = 0x3e;

/// The number of election timeouts within which a new or fully upgraded cluster agrees on its version.
pub(super) const AGREED_WITHIN_ELECTION_TIMEOUTS: u32 = 3;

/// A membership change that waits until the cluster version supports such changes.
pub(super) struct DeferredMemberChange {
    call: CallId,
    node_id: NodeId,
    action: MemberAction,
    until: Instant,
}

impl Member {
    /// Serves MemberAdd: queues a proposal to add a voter or a learner.
    pub(super) fn add_member(&mut self, call: CallId, request: pb::MemberAddRequest, out: &mut Outputs) {
        let pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner, id } = request;
        let attributes = MemberAttributes { peer_urls, ..MemberAttributes::default() };
        let action = if is_learner { MemberAction::AddLearner } else { MemberAction::AddVoter };
        // Whoever serves clients has chosen an id.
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

    fn queue_member_change(&mut self, call: CallId, node_id: NodeId, action: MemberAction, out: &mut Outputs) {
        if node_id == NodeId(0) {
            return self.clients.reply(call, Err(Status::MemberNotFound), out);
        }
        let grows = matches!(action, MemberAction::AddVoter(_) | MemberAction::AddLearner(_));
        if grows && self.is_too_isolated_to_add() {
            // Who leads would say so, and would be waited for in vain.
            return self.clients.reply(call, Err(Status::Unhealthy), out);
        }
        if self.store.state.as_view().version() < MEMBERS_CHANGE_SINCE {
            // A leader of an older version would take it for something else.
            let until = self.ctx.now + self.ctx.config.election_timeout * AGREED_WITHIN_ELECTION_TIMEOUTS;
            return self.deferred_member_changes.push(DeferredMemberChange { call, node_id, action, until });
        }
        self.insert_change(call, node_id, action, out);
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

    fn insert_change(&mut self, call: CallId, node_id: NodeId, action: MemberAction, out: &mut Outputs) {
        let sequence = self.clients.proposals.next_sequence();
        let id = request_id(self.ctx.boot, sequence);
        let caller = self.clients.identify(&self.store, call);
        let data = MemberChange { proposer: self.ctx.config.node_id, id, node_id, action, caller }.encode();
        match validate::check_size(data.len(), &validate::Limits::of(&self.ctx.config)) {
            Ok(()) => self.clients.proposals.insert_change(sequence, Some(call), data),
            Err(status) => self.clients.reply(call, Err(status), out),
        }
    }

    /// Queues the deferred membership changes if the cluster version now supports them. A change that has timed out
    /// fails, except for a removal, which is proposed anyway.
    pub(super) fn retry_deferred_member_changes(&mut self, out: &mut Outputs) {
        let can = self.store.state.as_view().version() >= MEMBERS_CHANGE_SINCE;
        for deferred in std::mem::take(&mut self.deferred_member_changes) {
            if can {
                self.queue_member_change(deferred.call, deferred.node_id, deferred.action, out);
            } else if deferred.until <= self.ctx.now && deferred.action == MemberAction::Remove {
                self.insert_change(deferred.call, deferred.node_id, deferred.action, out);
            } else if deferred.until <= self.ctx.now {
                self.clients.reply(deferred.call, Err(Status::NotCapable), out);
            } else {
                self.deferred_member_changes.push(deferred);
            }
        }
    }

    /// On an auto-promoting learner, proposes its own promotion. It is repeated until the leader accepts it.
    pub(super) fn request_own_promotion(&mut self) {
        let NodeContext { config, is_stopping, .. } = &self.ctx;
        let leader = self.log.consensus.soft_state().leader;
        let wants_promotion =
            config.seeks_promotion && !is_stopping && self.log.consensus.is_learner() && leader != NodeId(0);
        if !wants_promotion || self.clients.is_under_way(&self.ctx, self.promotion) {
            return;
        }
        let (proposer, action) = (config.node_id, MemberAction::Promote);
        let caller = self.store.state.as_view().member_as_caller();
        let change = MemberChange { proposer, id: 0, node_id: proposer, action, caller };
        self.promotion = self.clients.queue_internal_change(&self.ctx, self.promotion, change);
    }
}
