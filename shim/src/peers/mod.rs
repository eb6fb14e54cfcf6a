//! The network between members: one connection for each direction, with TLS or without.
//!
//! Each member dials every other one and only sends on the connection that it dialled; what it receives comes on the
//! connections that it accepted. A connection begins with a handshake that names cluster and both ends; then frames
//! follow, each a length and so many bytes. What cannot be sent is dropped: Raft sends again.
//!
//! Members come and go, or listen elsewhere, and one that was away for long may reach none of those that are there now.
//! So one that is not reached where it is known to listen says where it does, and is answered there; and one that was
//! removed is told so.

mod dialer;
mod inbound;
mod introduction;
mod links;
mod outbound;
mod round_trip;
mod wire;

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::Bytes;
use detcd_core::types::{ClusterId, NodeId};
use tokio::sync::watch;

pub use dialer::Dialer;
pub use inbound::Inbound;
pub use introduction::{introduction, introduction_on};
pub use links::Links;
pub use outbound::dial;
pub use wire::FRAME_BYTES_MAX;

use outbound::Outbox;

use crate::config::urls::Url;
use crate::observe::metrics::{PeerCounters, PeerMetrics};

/// Who this member is.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterId,
    /// This member.
    pub local: NodeId,
    /// Where it listens for others at the time, for those who do not know it yet.
    pub urls: watch::Receiver<Vec<Url>>,
}

/// The queues to the other members: those to whom there are links.
#[derive(Clone)]
#[cfg_attr(test, derive(Default))]
pub struct Outboxes {
    queues: Arc<RwLock<HashMap<NodeId, Arc<Outbox>>>>,
    counted: PeerMetrics,
}

impl Outboxes {
    /// No queues yet. What goes through them, and comes from those members, is counted.
    pub fn new(counted: PeerMetrics) -> Outboxes {
        Outboxes { queues: Arc::default(), counted }
    }

    /// What is counted of a member.
    fn counted(&self, peer: NodeId) -> PeerCounters {
        self.counted.of(peer)
    }

    /// The queue to a member; a new one if there was none.
    pub fn to(&self, peer: NodeId) -> Arc<Outbox> {
        let mut queues = self.queues.write().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(queues.entry(peer).or_insert_with(|| Arc::new(Outbox::new(self.counted(peer)))))
    }

    /// Whether there is a connection to a member.
    fn is_connected(&self, peer: NodeId) -> bool {
        let queues = self.queues.read().unwrap_or_else(PoisonError::into_inner);
        queues.get(&peer).is_some_and(|outbox| outbox.is_connected())
    }

    /// Only the queues to these members stay.
    pub fn keep(&self, is_wanted: impl Fn(&NodeId) -> bool) {
        self.queues.write().unwrap_or_else(PoisonError::into_inner).retain(|peer, _| {
            let stays = is_wanted(peer);
            if !stays {
                self.counted.forget(*peer);
            }
            stays
        });
    }

    /// Writes what was queued. Never blocks.
    pub fn flush(&self) {
        for outbox in self.queues.read().unwrap_or_else(PoisonError::into_inner).values() {
            outbox.flush();
        }
    }

    /// Queues a frame for the next [`Outboxes::flush`]. Never blocks: without a connection, without room, or to a
    /// member that is not known, it is lost. One that is longer than a frame may be is lost too, and that is told:
    /// whoever waits for it waits in vain.
    pub fn send(&self, to: NodeId, frame: Bytes) {
        if frame.len() > FRAME_BYTES_MAX {
            let limit = FRAME_BYTES_MAX;
            tracing::error!(peer = %to, bytes = frame.len(), limit, "dropped a message that is too long for a member");
            return;
        }
        if let Some(outbox) = self.queues.read().unwrap_or_else(PoisonError::into_inner).get(&to) {
            outbox.push(frame);
        }
    }
}

#[cfg(test)]
mod tests;
