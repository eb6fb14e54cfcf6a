//! A member publishes its name and client URLs through the log, as etcd's members do, and its data directory's number.

use crate::effect::Outputs;
use crate::node::clients::Clients;
use crate::node::clients::propose::InternalProposal;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;
use crate::types::{LogIndex, NodeId};

/// What is known of this member's publishing.
#[derive(Default)]
pub(crate) struct Attributes {
    /// Published, as far as this member has applied, when the cluster had this version.
    done_in: u64,
    proposal: InternalProposal,
}

impl Store {
    /// The version of the cluster in which the replicated list of members has what this one has to tell; 0 if it does
    /// not have it yet.
    pub(crate) fn listed_in(&self) -> u64 {
        self.attributes.done_in
    }

    /// Publishes the name and client URLs if the state does not have them, again if that takes too long.
    pub(crate) fn publish_attributes(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        log: &Log,
        out: &mut Outputs,
    ) {
        let version = self.state.as_view().version();
        // One that joins has the list from hearsay until it has the state.
        if self.attributes.done_in == version || ctx.is_stopping || self.applied() == LogIndex(0) {
            return;
        }
        let directory = if version > 1 { ctx.speaker.directory } else { 0 };
        let wanted = ctx.attributes();
        let known = self.state.as_view().members().find(|member| member.id == ctx.config.node_id.0);
        let Some(known) = known else { return };
        let has_directory = directory == 0 || self.state.as_view().directory_of(ctx.config.node_id) == directory;
        if known.name == wanted.name && known.client_ur_ls == wanted.client_urls && has_directory {
            self.attributes.done_in = version;
            return;
        }
        let leader = log.consensus.soft_state().leader;
        if leader == NodeId(0) || clients.is_under_way(ctx, self.attributes.proposal) {
            return;
        }
        let entry = etcd::InternalRaftRequest {
            cluster_member_attr_set: Some(etcd::ClusterMemberAttrSetRequest {
                member_id: ctx.config.node_id.0,
                member_attributes: Some(wanted),
                directory,
            }),
            ..Default::default()
        };
        self.attributes.proposal = clients.queue_internal(ctx, self.attributes.proposal, entry, out);
    }
}
