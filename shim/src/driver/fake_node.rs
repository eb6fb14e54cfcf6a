//! A fake node for unit tests of the services. The test reads the input queue and answers in the node's place.

use std::sync::Arc;
use std::time::Duration;

use detcd_core::digest::Digest;
use detcd_core::types::{LogIndex, NodeId, Term};
use detcd_core::{NodeStatus, Phase, Readiness, Role, StoreView};

use super::Published;
use super::calls::Calls;
use super::inbox::{Inbox, Item};
use crate::os::host::Host;

/// A [`Calls`] handle with no real node behind it.
pub struct FakeNode {
    inbox: Arc<Inbox>,
    published: Arc<Published>,
    /// The handle to give to the services under test.
    pub calls: Arc<Calls>,
}

fn status(leader: u64) -> NodeStatus {
    NodeStatus {
        phase: Phase::Serving,
        member: NodeId(1),
        role: Role::Follower,
        term: Term(1),
        leader: NodeId(leader),
        commit: LogIndex(0),
        applied: LogIndex(0),
        last: LogIndex(0),
        durable: LogIndex(0),
        state: Digest(0),
        unheard: None,
        version: 2,
        members: Digest(0),
        readiness: Readiness::Ready,
        is_disk_full: false,
        standing: Default::default(),
        diverged_peer: None,
        is_stranded: false,
        erased: 0,
        encryption: Default::default(),
    }
}

impl FakeNode {
    /// Creates a fake member that knows a leader and allows `calls_max` pending requests.
    pub fn new(calls_max: usize) -> FakeNode {
        let inbox = Arc::new(Inbox::default());
        let published = Arc::new(Published::new(StoreView::default(), status(1)));
        let timeout = Duration::from_secs(7);
        let calls = Calls::new(Host::start(), Arc::clone(&inbox), Arc::clone(&published), timeout, calls_max);
        FakeNode { inbox, published, calls: Arc::new(calls) }
    }

    /// Returns the fake node's published state.
    pub fn published(&self) -> &Published {
        &self.published
    }

    /// Removes and returns all items queued for the node.
    pub fn take(&self) -> Vec<Item> {
        let mut items = Vec::new();
        self.inbox.take(Duration::ZERO, &mut items);
        items
    }

    /// Reports the member's disk as full.
    pub fn fill_disk(&self) {
        self.published.publish_status(NodeStatus { is_disk_full: true, ..status(1) });
    }

    /// Sets the leader's ID. 0 means no leader.
    pub fn lead(&self, leader: u64) {
        self.published.publish_status(status(leader));
    }
}
