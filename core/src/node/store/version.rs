//! Raises the cluster version, which determines the entries, messages and file formats that members may use.

use crate::node::clients::Clients;
use crate::node::context::{NodeContext, request_id};
use crate::node::log::Log;
use crate::node::peers::Peers;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;
use crate::seed;

/// The PRNG stream for cluster incarnation IDs.
const INCARNATION_ID: u64 = 0xf0;

impl Store {
    /// On the leader, proposes the newest version that all members support, if it is newer than the cluster's.
    pub(crate) fn raise_version(&mut self, ctx: &NodeContext, clients: &mut Clients, log: &mut Log, peers: &Peers) {
        let before = self.state.as_view().version();
        if before >= ctx.config.version || !log.is_active_leader(ctx) || ctx.now < self.next_raise {
            return;
        }
        let conf = &log.consensus.applied().conf_state;
        let others = conf.voters.iter().chain(&conf.learners).filter(|member| **member != ctx.config.node_id);
        // Who was not heard may be of any version.
        let known = others.map(|member| peers.version_of(*member, ctx.now, ctx.config.election_timeout).unwrap_or(1));
        let version = known.min().unwrap_or(u64::MAX).min(ctx.config.version);
        if version <= before {
            return;
        }
        let sequence = clients.proposals.next_sequence();
        let drawn = seed::draw(ctx.config.seed, &[ctx.config.node_id.0, ctx.boot, INCARNATION_ID, sequence]);
        let header = etcd::RequestHeader { id: request_id(ctx.boot, sequence), ..Default::default() };
        let data = ctx.encode_entry(etcd::InternalRaftRequest {
            header: Some(header),
            cluster_version: Some(etcd::ClusterVersion { version, founding: drawn >> 8 | 1 }),
            ..Default::default()
        });
        // Only this leader may say so, as it has heard the others: nothing is forwarded.
        if log.try_propose(ctx, self.state.as_view(), data).is_ok() {
            self.next_raise = ctx.now + ctx.config.request_timeout();
        }
    }
}
