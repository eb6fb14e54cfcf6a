//! The transport between members: one connection in each direction, with or without TLS.
//!
//! Each member dials every peer, and sends on the connection that it dialled. While it has none, it sends on the one
//! that it accepted (`return_path`). A connection starts with a handshake that names the cluster and both members;
//! length-prefixed frames follow. Frames that cannot be sent are dropped, and Raft retransmits.
//!
//! A member that was offline through membership changes may not know any current peer's address. So a dialling member
//! that the other side cannot reach announces its URLs, and is dialled back there. A removed member learns of its
//! removal in the handshake, and a clone learns of its original from the peers that hear both (`witness`).

mod dialer;
mod http;
mod inbound;
mod introduction;
mod joins;
mod links;
mod member_list;
mod outbound;
mod receive;
mod redial;
mod return_path;
mod round_trip;
mod starting;
mod wire;
mod witness;

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use detcd_core::types::{ClusterId, NodeId};
use tokio::sync::watch;

pub use dialer::Dialer;
pub use inbound::Inbound;
pub use introduction::{Occupant, ask_for_members, occupant};
pub use joins::request_addition;
pub use links::Links;
pub use member_list::{MemberList, peer_urls};
pub use outbound::dial;
pub use round_trip::{ANSWERED_SINCE, measure, probe_other_cluster};
pub use starting::Starting;
pub use wire::FRAME_BYTES_MAX;

use outbound::Outbox;

use crate::metrics::{PeerCounters, PeerMetrics};
use crate::os::urls::Url;

/// The identity that this member presents in the peer handshake.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// This member's ID.
    pub local: NodeId,
    /// This member's current peer URLs, announced to peers that do not know them.
    pub urls: watch::Receiver<Vec<Url>>,
}

/// Logs that `peer`, at `url`, belongs to the cluster `theirs`. etcd has one line for its streams and one for its
/// single messages, and programs wait for either, by level and text.
pub(crate) fn log_cluster_mismatch(own: ClusterId, peer: NodeId, theirs: ClusterId, url: &Url) {
    tracing::warn!(
        "remote-peer-id" = %peer, "remote-peer-cluster-id" = %theirs, "local-member-cluster-id" = %own, %url,
        error = "cluster ID mismatch",
        "request sent was ignored by remote peer due to cluster ID mismatch"
    );
    tracing::error!(
        "remote-peer-id" = %peer, "remote-peer-cluster-id" = %theirs, "local-member-cluster-id" = %own, %url,
        "next-step" = "give all initial members the same --initial-cluster, token and --restore-from; if the peer has \
                       another cluster's data, stop it or correct the URL; to join the peer's cluster, empty this \
                       member's directory and run `etcdctl member add`",
        "request sent was ignored due to cluster ID mismatch"
    );
}

/// The send queues, one for each peer.
#[derive(Clone)]
#[cfg_attr(test, derive(Default))]
pub struct Outboxes {
    queues: Arc<RwLock<BTreeMap<NodeId, Arc<Outbox>>>>,
    counted: PeerMetrics,
}

impl Outboxes {
    /// Creates an empty set of queues that records peer traffic in `counted`.
    pub fn new(counted: PeerMetrics) -> Outboxes {
        Outboxes { queues: Arc::default(), counted }
    }

    /// Returns the traffic metrics of a peer.
    fn counted(&self, peer: NodeId) -> PeerCounters {
        self.counted.of(peer)
    }

    /// Returns the queue for `peer`, creating it if needed.
    pub fn to(&self, peer: NodeId) -> Arc<Outbox> {
        let mut queues = self.queues.write().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(queues.entry(peer).or_insert_with(|| Arc::new(Outbox::new(peer, self.counted.clone()))))
    }

    /// Returns the queue for `peer`, if there is one.
    fn get(&self, peer: NodeId) -> Option<Arc<Outbox>> {
        self.queues.read().unwrap_or_else(PoisonError::into_inner).get(&peer).cloned()
    }

    /// Returns whether there is an outgoing connection to `peer`.
    fn is_connected(&self, peer: NodeId) -> bool {
        self.get(peer).is_some_and(|outbox| outbox.is_connected())
    }

    /// Removes the queues and metrics of the peers for which `is_wanted` returns false.
    pub fn keep(&self, is_wanted: impl Fn(&NodeId) -> bool) {
        self.queues.write().unwrap_or_else(PoisonError::into_inner).retain(|peer, _| {
            let stays = is_wanted(peer);
            if !stays {
                self.counted.forget(*peer);
            }
            stays
        });
    }

    /// Writes the queued frames to the sockets, without blocking.
    pub fn flush(&self) {
        for outbox in self.queues.read().unwrap_or_else(PoisonError::into_inner).values() {
            outbox.flush();
        }
    }

    /// Queues a frame for the next [`Outboxes::flush`], without blocking. The frame is dropped if the peer is unknown
    /// or disconnected, or if its queue is full. An oversized frame is dropped with an error in the log, because a
    /// retry cannot succeed.
    pub fn send(&self, to: NodeId, frame: Bytes) {
        if frame.len() > FRAME_BYTES_MAX {
            let limit = FRAME_BYTES_MAX;
            tracing::error!(
                "remote-peer-id" = %to, bytes = frame.len(), limit, "dropped a message that exceeds the size limit"
            );
            return;
        }
        if let Some(outbox) = self.queues.read().unwrap_or_else(PoisonError::into_inner).get(&to) {
            outbox.push(frame);
        }
    }
}

#[cfg(test)]
mod tests;
