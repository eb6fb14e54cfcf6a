//! For tests: the asynchronous side with a node that the test plays, through the inbox.

use std::sync::Arc;
use std::time::Duration;

use detcd_core::digest::Digest;
use detcd_core::types::{LogIndex, NodeId, Term};
use detcd_core::{NodeStatus, Phase, Readiness, Role, StoreView};

use crate::runtime::calls::Calls;
use crate::runtime::driver::Published;
use crate::runtime::host::Host;
use crate::runtime::inbox::{Inbox, Item};

/// Calls without a node behind them.
pub struct FakeNode {
    inbox: Arc<Inbox>,
    published: Arc<Published>,
    /// What the services use.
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
    }
}

impl FakeNode {
    /// A member that knows a leader and lets `calls_max` calls wait.
    pub fn new(calls_max: usize) -> FakeNode {
        let inbox = Arc::new(Inbox::default());
        let published = Arc::new(Published::new(StoreView::default(), status(1)));
        let timeout = Duration::from_secs(7);
        let calls = Calls::new(Host::start(), Arc::clone(&inbox), Arc::clone(&published), timeout, calls_max);
        FakeNode { inbox, published, calls: Arc::new(calls) }
    }

    /// What the node shows.
    pub fn published(&self) -> &Published {
        &self.published
    }

    /// What came for the node.
    pub fn take(&self) -> Vec<Item> {
        let mut items = Vec::new();
        self.inbox.take(Duration::ZERO, &mut items);
        items
    }

    /// Fills the member's disk.
    pub fn fill_disk(&self) {
        self.published.publish_status(NodeStatus { is_disk_full: true, ..status(1) });
    }

    /// Changes the leader; 0 for nobody.
    pub fn lead(&self, leader: u64) {
        self.published.publish_status(status(leader));
    }
}
