//! What the event loop publishes to other tasks and threads.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, OnceLock, PoisonError};

use detcd_core::clones::{Presence, Twin};
use detcd_core::types::{ClusterId, NodeId};
use detcd_core::{MemoryUse, Node, NodeStatus, StoreView};
use tokio::sync::{mpsc, oneshot, watch};

use super::meetings;
use super::member_status::{Following, MemoryStatus, Usage};
use super::slowed::Slowed;

/// The node's latest store view and status, readable from any thread.
#[derive(Debug)]
pub struct Published {
    view: Mutex<ViewSlot>,
    republished: Condvar,
    status: watch::Sender<NodeStatus>,
    member: OnceLock<NodeId>,
    auth_enabled: CachePadded<AtomicBool>,
    watchers: AtomicUsize,
    is_hash_urgent: AtomicBool,
    /// See [`Node::damaged_values`].
    pub(crate) damaged_values: AtomicU64,
    /// See [`Node::may_be_last_survivor`].
    pub(crate) may_be_last_survivor: AtomicBool,
    /// The ID of the cluster that the member's flags would found.
    pub(crate) flags_cluster: OnceLock<ClusterId>,
    presence: Mutex<Option<Presence>>,
    /// The other process of this member for which this one must exit, and the peer that has reported it.
    yields_to: watch::Sender<Option<(NodeId, Twin)>>,
    /// The totals of the console's statistics, if it is enabled.
    pub(crate) usage: Mutex<Option<Usage>>,
    /// The last measurement of the memory.
    pub(crate) memory: Mutex<Option<MemoryStatus>>,
    /// How far a standby is behind its source, while this member is its leader.
    pub(crate) following: Mutex<Option<Following>>,
    /// The newest revision that this member knows its archive to restore.
    pub(crate) archived_revision: AtomicI64,
    /// Whether the store is loaded, and is not that of a standby before its drain.
    takes_over: watch::Sender<bool>,
    /// The clients that had to wait for their turn.
    pub(crate) slowed: Slowed,
    /// The meetings with other clusters.
    pub(crate) meetings: meetings::Meetings,
    /// Set while the member keeps a copy at `member/snap/db`. Takes requests to replace it now, and answers on success.
    pub(crate) copy_requests: OnceLock<mpsc::UnboundedSender<oneshot::Sender<()>>>,
}

#[derive(Debug)]
struct ViewSlot {
    /// `None` while it is withdrawn.
    view: Option<StoreView>,
    /// The number of threads that wait for it.
    readers: usize,
}

/// Keeps a value that is read often and written rarely on its own cache line, to avoid false sharing.
#[derive(Debug)]
#[repr(align(128))]
struct CachePadded<T>(T);

impl Published {
    pub(crate) fn new(view: StoreView, status: NodeStatus) -> Published {
        let auth_enabled = CachePadded(AtomicBool::new(view.auth().is_enabled()));
        Published {
            member: OnceLock::new(),
            auth_enabled,
            watchers: AtomicUsize::new(0),
            is_hash_urgent: AtomicBool::new(false),
            damaged_values: AtomicU64::new(0),
            may_be_last_survivor: AtomicBool::new(false),
            flags_cluster: OnceLock::new(),
            presence: Mutex::default(),
            yields_to: watch::Sender::default(),
            usage: Mutex::default(),
            memory: Mutex::default(),
            following: Mutex::default(),
            archived_revision: AtomicI64::new(0),
            takes_over: watch::Sender::default(),
            slowed: Slowed::default(),
            meetings: Default::default(),
            copy_requests: OnceLock::new(),
            view: Mutex::new(ViewSlot { view: Some(view), readers: 0 }),
            republished: Condvar::new(),
            status: watch::Sender::new(status),
        }
    }

    /// Returns an immutable view of the store as of the last batch of steps. It may wait for the current batch, so the
    /// caller must hold no lock that the event loop takes.
    pub fn view(&self) -> StoreView {
        let mut slot = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            if let Some(view) = &slot.view {
                return view.clone();
            }
            slot.readers += 1;
            slot = self.republished.wait(slot).unwrap_or_else(PoisonError::into_inner);
            slot.readers -= 1;
        }
    }

    /// Drops the view until the next one is published, so that the node can change its store in place.
    pub(super) fn withdraw_view(&self) {
        let mut slot = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        // Otherwise a reader could miss one view after another.
        if slot.readers == 0 {
            slot.view = None;
        }
    }

    /// Publishes all of the node's state but its status.
    pub(super) fn publish_node(&self, node: &Node) {
        self.publish_view(node.view());
        self.watchers.store(node.watcher_count(), Ordering::Relaxed);
        self.is_hash_urgent.store(node.is_hash_urgent(), Ordering::Relaxed);
        self.damaged_values.store(node.damaged_values(), Ordering::Relaxed);
        self.may_be_last_survivor.store(node.may_be_last_survivor(), Ordering::Relaxed);
        self.publish_presence(node.presence());
    }

    /// Keeps the leader's process ID for as long as the node follows the same leader.
    pub(crate) fn publish_presence(&self, mut presence: Option<Presence>) {
        let mut published = self.presence.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((new, old)) = presence.as_mut().zip(*published).filter(|(new, _)| new.leader_process == 0) {
            new.leader_process = if new.leader_term == old.leader_term { old.leader_process } else { 0 };
        }
        *published = presence;
    }

    /// Notes the presence of this member's leader. The first one of a term counts.
    pub(crate) fn note_leader_process(&self, leader: &Presence) {
        let mut published = self.presence.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(own) = published.as_mut().filter(|own| own.leader_term == leader.leader_term)
            && own.leader_process == 0
        {
            own.leader_process = leader.process;
        }
    }

    /// See [`Node::presence`].
    pub(crate) fn presence(&self) -> Option<Presence> {
        *self.presence.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes this process exit for the `twin` that `witness` has reported.
    pub(crate) fn yield_to(&self, witness: NodeId, twin: Twin) {
        self.yields_to.send_replace(Some((witness, twin)));
    }

    /// Waits for a call of [`Published::yield_to`], and returns its arguments.
    pub(crate) async fn yielded(&self) -> (NodeId, Twin) {
        let mut changes = self.yields_to.subscribe();
        let found = changes.wait_for(Option::is_some).await;
        found.ok().and_then(|yields_to| *yields_to).expect("the sender is alive")
    }

    /// Returns whether auth is enabled. Every request checks this, so it does not take the view's lock.
    pub(crate) fn auth_enabled(&self) -> bool {
        self.auth_enabled.0.load(Ordering::Relaxed)
    }

    /// Returns the number of watchers on this node.
    pub(crate) fn watchers(&self) -> usize {
        self.watchers.load(Ordering::Relaxed)
    }

    /// Returns whether the last measurement of the memory reached the warning level.
    pub(crate) fn is_memory_scarce(&self) -> bool {
        self.memory_use().reaches(MemoryUse::WARNING_PERCENT)
    }

    /// Returns the last measurement of the memory, with the reserve for deletions. Before the first, it has no limit.
    pub(crate) fn memory_use(&self) -> MemoryUse {
        let Some(status) = *self.memory.lock().unwrap_or_else(PoisonError::into_inner) else {
            return MemoryUse::default();
        };
        MemoryUse { used_bytes: status.used_bytes + status.reserved_bytes, limit_bytes: status.limit_bytes }
    }

    /// See [`Node::is_hash_urgent`].
    pub(crate) fn is_hash_urgent(&self) -> bool {
        self.is_hash_urgent.load(Ordering::Relaxed)
    }

    /// Subscribes to the node's status. The receiver always holds the latest value, but is not woken when only the log
    /// indexes, the state digest or the disk-full flag change.
    pub fn status(&self) -> watch::Receiver<NodeStatus> {
        self.status.subscribe()
    }

    /// Waits until it has this value whether the member should listen on `--takeover-listen-urls`.
    pub(crate) async fn takes_over_is(&self, wanted: bool) {
        self.takes_over.subscribe().wait_for(|takes_over| *takes_over == wanted).await.expect("the sender is alive");
    }

    /// Returns the last report of a standby's leader, if that is this member.
    pub(crate) fn following(&self) -> Option<Following> {
        self.following.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn publish_view(&self, view: StoreView) {
        let takes_over = view.takes_over();
        if *self.takes_over.borrow() != takes_over {
            self.takes_over.send_replace(takes_over);
        }
        if self.auth_enabled() != view.auth().is_enabled() {
            self.auth_enabled.0.store(view.auth().is_enabled(), Ordering::Relaxed);
        }
        let mut slot = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        let previous = slot.view.replace(view);
        if slot.readers > 0 {
            self.republished.notify_all();
        }
        // In this order, readers do not wait while the replaced rows are freed.
        drop(slot);
        drop(previous);
    }

    /// Returns this member's ID, once the node has loaded its data. The status loses it when the node halts.
    pub(crate) fn member(&self) -> Option<NodeId> {
        self.member.get().copied()
    }

    pub(crate) fn publish_status(&self, new: NodeStatus) {
        if new.member != NodeId(0) {
            self.member.get_or_init(|| new.member);
        }
        self.status.send_if_modified(|old| {
            let soft_state = |status: &NodeStatus| {
                let NodeStatus { phase, role, term, leader, unheard, version, readiness, members, .. } = *status;
                (phase, role, term, leader, unheard, version, readiness, members, status.encryption, status.is_stranded)
            };
            let changed = soft_state(old) != soft_state(&new);
            *old = new;
            changed
        });
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::Phase;

    use super::*;

    #[test]
    fn a_reader_of_a_withdrawn_view_gets_the_next_one() {
        let published = Published::new(StoreView::default(), NodeStatus::of_phase(Phase::Serving));
        let next = StoreView::default();
        published.withdraw_view();
        std::thread::scope(|scope| {
            let reader = scope.spawn(|| published.view());
            while published.view.lock().expect("no panic").readers == 0 {
                std::thread::yield_now();
            }
            published.publish_view(next.clone());
            published.withdraw_view();
            assert!(reader.join().expect("no panic").is_same(&next));
        });
    }
}
