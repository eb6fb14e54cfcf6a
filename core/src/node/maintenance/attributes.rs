//! Publishes a member's name and client URLs through the log, as etcd does. In cluster versions 2 to 5, the same entry
//! binds its data directory.

use crate::effect::Outputs;
use crate::node::clients::Clients;
use crate::node::clients::propose::InternalProposal;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;
use crate::types::{LogIndex, NodeId};

/// The progress of publishing this member's attributes.
#[derive(Default)]
pub(crate) struct Attributes {
    /// The cluster version in which the applied state was last found to have the attributes.
    done_in: u64,
    proposal: InternalProposal,
}

impl Attributes {
    /// Returns the cluster version in which this member's attributes were last found in the replicated member list, or
    /// 0 if they are not published yet.
    pub(crate) fn listed_in(&self) -> u64 {
        self.done_in
    }

    /// Proposes this member's name, client URLs and directory ID if the applied state lacks them. Retries after a
    /// timeout.
    pub(crate) fn publish(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        log: &Log,
        store: &Store,
        out: &mut Outputs,
    ) {
        let version = store.state.as_view().version();
        // Until its first snapshot, a joining member has only the list that a peer reported, not the replicated one.
        if ctx.is_stopping || store.applied() == LogIndex(0) {
            return;
        }
        let directory = if version > 1 && !store.state.as_view().binds() { ctx.speaker.directory } else { 0 };
        let name = ctx.config.name.as_deref().unwrap_or_default();
        let known = store.state.as_view().members().find(|member| member.id == ctx.config.node_id.0);
        let Some(known) = known else { return };
        // The name and URLs are compared every time, because an entry from before a restart may still replace them.
        let is_current = known.name == name && known.client_ur_ls == ctx.config.client_urls;
        if is_current && (has_published_directory(ctx, store) || self.done_in == version) {
            self.done_in = version;
            return;
        }
        self.propose(ctx, clients, log, directory, out);
    }

    /// Proposes the published attributes again. The entry changes nothing, but advances the log of an idle cluster.
    pub(crate) fn republish(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        log: &Log,
        store: &Store,
        out: &mut Outputs,
    ) {
        let view = store.state.as_view();
        if self.done_in == view.version() && !ctx.is_stopping {
            self.propose(ctx, clients, log, view.directory_of(ctx.config.node_id), out);
        }
    }

    fn propose(&mut self, ctx: &NodeContext, clients: &mut Clients, log: &Log, directory: u64, out: &mut Outputs) {
        let leader = log.consensus.soft_state().leader;
        if leader == NodeId(0) || clients.is_under_way(ctx, self.proposal) {
            return;
        }
        let entry = etcd::InternalRaftRequest {
            cluster_member_attr_set: Some(etcd::ClusterMemberAttrSetRequest {
                member_id: ctx.config.node_id.0,
                member_attributes: Some(ctx.attributes()),
                directory,
            }),
            ..Default::default()
        };
        self.proposal = clients.queue_internal(ctx, self.proposal, entry, out);
    }
}

/// Returns whether the applied state has this member's directory ID, or there is none to publish.
pub(crate) fn has_published_directory(ctx: &NodeContext, store: &Store) -> bool {
    let (view, directory) = (store.state.as_view(), ctx.speaker.directory);
    view.version() <= 1 || view.binds() || directory == 0 || view.directory_of(ctx.config.node_id) == directory
}
