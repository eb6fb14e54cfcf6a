//! The version of the cluster: what every member knows, and so may be proposed, sent and written.

use crate::node::clients::Clients;
use crate::node::context::{Own, request_id};
use crate::node::log::Log;
use crate::node::peers::Peers;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;
use crate::seed;

/// What the draw of a founding's number is for.
const FOUNDING: u64 = 0xf0;

impl Store {
    /// Proposes the newest version that all members know, if the cluster has an older one and this member leads.
    pub(crate) fn raise_version(&mut self, own: &Own, clients: &mut Clients, log: &mut Log, peers: &Peers) {
        let before = self.state.as_view().version();
        if before >= own.config.version || !log.tends_store(own) || own.now < self.next_raise {
            return;
        }
        let conf = &log.consensus.applied().conf_state;
        let others = conf.voters.iter().chain(&conf.learners).filter(|member| **member != own.config.node_id);
        // Who was not heard may be of any version.
        let known = others.map(|member| peers.version_of(*member, own.now, own.config.election_timeout).unwrap_or(1));
        let version = known.min().unwrap_or(u64::MAX).min(own.config.version);
        if version <= before {
            return;
        }
        let sequence = clients.proposals.next_sequence();
        let drawn = seed::draw(own.config.seed, &[own.config.node_id.0, own.boot, FOUNDING, sequence]);
        let header = etcd::RequestHeader { id: request_id(own.boot, sequence), ..Default::default() };
        let data = own.encode_entry(etcd::InternalRaftRequest {
            header: Some(header),
            cluster_version: Some(etcd::ClusterVersion { version, founding: drawn >> 8 | 1 }),
            ..Default::default()
        });
        // Only this leader may say so, as it has heard the others: nothing is forwarded.
        if log.try_propose(own, self.applied(), data).is_ok() {
            self.next_raise = own.now + own.config.request_timeout();
        }
    }
}
