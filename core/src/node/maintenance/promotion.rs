//! The request of a learner to be promoted, if it is configured to become a voter by itself.

use crate::node::clients::Clients;
use crate::node::clients::propose::InternalProposal;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::state_machine::{MemberAction, MemberChange};
use crate::types::NodeId;

/// The proposal by which this member, as a learner, requests its own promotion.
#[derive(Default)]
pub(crate) struct Promotion {
    proposal: InternalProposal,
}

impl Promotion {
    /// On an auto-promoting learner, proposes its own promotion. It is repeated until the leader accepts it.
    pub(crate) fn request(&mut self, ctx: &NodeContext, clients: &mut Clients, log: &Log, store: &Store) {
        let NodeContext { config, is_stopping, .. } = ctx;
        let leader = log.consensus.soft_state().leader;
        let is_learner = || store.state.as_view().is_learner(config.node_id);
        let wants_promotion = config.seeks_promotion && !is_stopping && is_learner() && leader != NodeId(0);
        if !wants_promotion || clients.is_under_way(ctx, self.proposal) {
            return;
        }
        let (proposer, action) = (config.node_id, MemberAction::Promote);
        let caller = store.state.as_view().member_as_caller();
        let change = MemberChange { proposer, id: 0, node_id: proposer, action, caller };
        self.proposal = clients.queue_internal_change(ctx, self.proposal, change);
    }
}
