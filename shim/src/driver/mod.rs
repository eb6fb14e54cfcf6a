//! The node's event loop: takes inputs, steps the node, publishes its view and dispatches its effects.
//!
//! The loop is the same in every environment; an [`IoBackend`] supplies the clock, the inputs and the I/O. A real
//! member uses a blocking thread (`real_backend`), and a simulated runtime uses tasks. The loop upholds two invariants,
//! so that no backend can break them: a step's view is published before its first effect, and effects are dispatched
//! immediately and in order. Under overload, clients' requests wait for their turn, and all other inputs pass them.

pub(crate) mod budgets;
pub(crate) mod calls;
pub(crate) mod fair_queue;
#[cfg(test)]
pub(crate) mod fake_node;
pub(crate) mod hashing;
pub(crate) mod health;
#[doc(hidden)]
pub mod inbox;
pub(crate) mod lanes;
pub(crate) mod meetings;
pub(crate) mod member_status;
mod pending;
pub(crate) mod require_leader;
pub(crate) mod slowed;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use detcd_core::api::Caller;
use detcd_core::effect::{Garbage, HashWork};
use detcd_core::encryption::Encryption;
use detcd_core::types::{DiskOp, NodeId, StreamId};
use detcd_core::{
    DiskAction, Effect, HaltReason, Input, Instant, Listing, MemoryUse, Node, NodeConfig, NodeStatus, Note, Outputs,
    StoreView, StreamOp,
};
use detcd_recording::{Beginning, Recorder, SOURCE};
use tokio::sync::watch;

use self::fair_queue::{Client, QueueLimits};
use self::inbox::{Answer, Item, Pushed};
use self::member_status::{MemoryStatus, Usage};
use self::pending::{Call, Pending};
use self::slowed::Slowed;
pub use crate::os::environment::Step;

/// The longest that the loop waits for an input, even if the node has requested no wake-up.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Within a batch of inputs, the node's timer is checked once per this many, so that a long batch cannot delay it.
const ITEMS_BETWEEN_WAKEUPS: usize = 32;

/// The environment of the event loop: its only source of time and inputs, and the destination of its I/O.
///
/// Responses to requests and watch streams bypass the backend. They go to the channel given in each [`Item`].
pub trait IoBackend {
    /// Returns the time on the member's monotonic clock.
    fn now(&self) -> Instant;

    /// Moves all queued items to the empty vector `into`, in arrival order, waiting at most `timeout` for the first. A
    /// backend with a dedicated thread may block instead of returning `Pending`.
    fn take(&mut self, timeout: Duration, into: &mut Vec<Item>) -> impl Future<Output = ()>;

    /// Ends a batch of steps, before each [`IoBackend::take`]. In a simulation, their CPU time passes here.
    fn end_batch(&mut self) -> impl Future<Output = ()> {
        std::future::ready(())
    }

    /// Sends a frame to a peer without blocking. The frame may be lost.
    fn send(&mut self, to: NodeId, frame: Bytes);

    /// Starts a disk action without blocking. Its result must come back as [`Input::DiskDone`]. Actions are issued in
    /// call order, and [`DiskAction`] defines what that order guarantees.
    fn issue(&mut self, op: DiskOp, action: DiskAction);

    /// Computes a hash of the store in the background. The result must come back as an input.
    fn hash(&mut self, work: HashWork);

    /// Drops a large value in the background, so that freeing it does not stall the node.
    fn discard(&mut self, garbage: Garbage);

    /// Observes each step's notes, status and view, before the view is published and the effects are dispatched. The
    /// first call reports the opening of the node.
    fn stepped(&mut self, notes: &[Note], status: &NodeStatus, view: &StoreView) {
        let _ = (notes, status, view);
    }

    /// Observes everything about a step, for metrics and the log. It is called before [`IoBackend::stepped`].
    fn observe(&mut self, step: &Step<'_>) {
        let _ = step;
    }

    /// Closes the input queue after the node has exited. Queued and future items are dropped.
    fn close(&mut self);
}

/// The former name of [`IoBackend`].
pub use self::IoBackend as Body;

/// The reason why a node exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// The node stopped cleanly on request.
    Stopped,
    /// The node halted itself because it cannot safely continue.
    Halted(HaltReason),
    /// The node's thread panicked, which is a bug in detcd. The panic message went to stderr.
    Panicked,
    /// The member waited for its peers after [`crate::member::Member::start`] had returned, and then failed to start.
    NotStarted(String),
    /// The member has stopped its node, for this reason.
    Failed(String),
}

/// The node's latest store view and status, readable from any thread.
#[derive(Debug)]
pub struct Published {
    view: Mutex<StoreView>,
    status: watch::Sender<NodeStatus>,
    auth_enabled: CachePadded<AtomicBool>,
    watchers: AtomicUsize,
    is_hash_urgent: AtomicBool,
    /// The totals of the console's statistics, if it is enabled.
    pub(crate) usage: Mutex<Option<Usage>>,
    /// The last measurement of the memory.
    pub(crate) memory: Mutex<Option<MemoryStatus>>,
    /// The clients that had to wait for their turn.
    pub(crate) slowed: Slowed,
    /// The meetings with other clusters.
    pub(crate) meetings: meetings::Meetings,
}

/// Keeps a value that is read often and written rarely on its own cache line, to avoid false sharing.
#[derive(Debug)]
#[repr(align(128))]
struct CachePadded<T>(T);

impl Published {
    pub(crate) fn new(view: StoreView, status: NodeStatus) -> Published {
        let auth_enabled = CachePadded(AtomicBool::new(view.auth().is_enabled()));
        Published {
            auth_enabled,
            watchers: AtomicUsize::new(0),
            is_hash_urgent: AtomicBool::new(false),
            usage: Mutex::default(),
            memory: Mutex::default(),
            slowed: Slowed::default(),
            meetings: Default::default(),
            view: Mutex::new(view),
            status: watch::Sender::new(status),
        }
    }

    /// Returns an immutable view of the store as of the last step.
    pub fn view(&self) -> StoreView {
        self.view.lock().unwrap_or_else(PoisonError::into_inner).clone()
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
        self.memory.lock().unwrap_or_else(PoisonError::into_inner).is_some_and(|status| {
            let used_bytes = status.used_bytes + status.reserved_bytes;
            MemoryUse { used_bytes, limit_bytes: status.limit_bytes }.reaches(MemoryUse::WARNING_PERCENT)
        })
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

    pub(crate) fn publish_view(&self, view: StoreView) {
        if self.auth_enabled() != view.auth().is_enabled() {
            self.auth_enabled.0.store(view.auth().is_enabled(), Ordering::Relaxed);
        }
        *self.view.lock().unwrap_or_else(PoisonError::into_inner) = view;
    }

    pub(crate) fn publish_status(&self, new: NodeStatus) {
        self.status.send_if_modified(|old| {
            let soft_state = |status: &NodeStatus| {
                let NodeStatus { phase, role, term, leader, unheard, version, readiness, members, .. } = *status;
                (phase, role, term, leader, unheard, version, readiness, members, status.encryption)
            };
            let changed = soft_state(old) != soft_state(&new);
            *old = new;
            changed
        });
    }
}

/// The event loop that runs a node on an I/O backend.
pub struct Driver<B> {
    node: Node,
    backend: B,
    published: Arc<Published>,
    /// Copies of the published view and status, so that a step that changes neither takes no lock.
    view: StoreView,
    status: NodeStatus,
    calls: Pending,
    /// Ordered: when the node exits, the channels must close in a deterministic order for the simulator.
    streams: BTreeMap<StreamId, tokio::sync::mpsc::UnboundedSender<Pushed>>,
    outputs: Outputs,
    end: Option<End>,
    recorder: Option<Recorder>,
}

impl<B: IoBackend> Driver<B> {
    /// Opens the node on the files in `listing`. Its first effects are dispatched by [`Driver::run`].
    pub fn open(config: NodeConfig, listing: Listing, backend: B) -> Driver<B> {
        Driver::open_recorded(config, None, listing, backend, None)
    }

    /// Opens the node like [`Driver::open`], with optional encryption and flight recorder. The `u64` is the
    /// Unix time in nanoseconds at which the backend's clock read 0.
    pub fn open_recorded(
        mut config: NodeConfig,
        encryption: Option<Encryption>,
        listing: Listing,
        backend: B,
        recorder: Option<(Recorder, u64)>,
    ) -> Driver<B> {
        let now = backend.now();
        let mut outputs = Outputs::default();
        let recorder = recorder.map(|(mut recorder, epoch_ns)| {
            config.notes_entries = true;
            let config = config.clone();
            let files = listing.files.clone();
            recorder.opens(Beginning {
                config,
                epoch_ns,
                opened_ns: now.as_nanos(),
                files,
                steps: 0,
                source: SOURCE.into(),
            });
            if encryption.is_some() {
                recorder.omit_start();
            }
            recorder
        });
        let calls = Pending::new(config.calls_waiting_max, QueueLimits::default());
        let node = Node::open_encrypted(config, encryption, listing, now, &mut outputs);
        let view = node.view();
        let status = node.status();
        Driver {
            published: Arc::new(Published::new(view.clone(), status)),
            view,
            status,
            node,
            backend,
            calls,
            streams: BTreeMap::new(),
            outputs,
            end: None,
            recorder,
        }
    }

    /// Sets the limits of the fair queues, before the driver runs.
    pub(crate) fn with_queue_limits(self, limits: QueueLimits) -> Driver<B> {
        Driver { calls: Pending::new(self.calls.calls_max(), limits), ..self }
    }

    /// Makes the driver publish to a handle that is older than its node, before it runs.
    pub(crate) fn publishing_to(self, published: Arc<Published>) -> Driver<B> {
        published.publish_view(self.view.clone());
        published.publish_status(self.status);
        Driver { published, ..self }
    }

    /// Returns a handle to the node's published view and status.
    pub fn published(&self) -> Arc<Published> {
        Arc::clone(&self.published)
    }

    /// Runs the node until it stops or halts, and returns the reason. All pending requests and watch streams are closed
    /// by then.
    ///
    /// After a clean stop no disk action is in flight. After a halt some may be.
    pub async fn run(&mut self) -> End {
        self.perform(self.backend.now());
        let mut items = Vec::new();
        let mut woken_at = self.backend.now();
        let end = loop {
            if let Some(end) = self.end.clone() {
                break end;
            }
            self.backend.end_batch().await;
            let now = self.backend.now();
            self.calls.add_work(now.since(woken_at));
            let timeout = self.node.next_wakeup().at.since(now).min(self.calls.due_in(now));
            self.backend.take(timeout.min(WAIT_MAX), &mut items).await;
            woken_at = self.backend.now();
            for (number, item) in items.drain(..).enumerate() {
                if number % ITEMS_BETWEEN_WAKEUPS == 0 {
                    self.wake_if_due();
                }
                self.accept(item);
            }
            self.wake_if_due();
            self.admit_queued();
        };
        self.backend.close();
        self.calls = Pending::new(0, QueueLimits::default());
        self.streams.clear();
        self.recorder = None;
        end
    }

    /// Returns the backend and the node, so that the caller decides when to drop them. Dropping a node can be slow.
    pub fn into_parts(self) -> (B, Node) {
        (self.backend, self.node)
    }

    fn wake_if_due(&mut self) {
        let now = self.backend.now();
        if self.node.next_wakeup().at <= now {
            self.step(now, Input::Wakeup);
        }
    }

    /// Passes the node the requests whose turn has come.
    fn admit_queued(&mut self) {
        while self.end.is_none() && self.calls.has_queued() {
            let now = self.backend.now();
            let Some(input) = self.calls.next(&self.published, now) else { break };
            self.step(now, input);
        }
    }

    fn accept(&mut self, item: Item) {
        let now = self.backend.now();
        match item {
            Item::Input { input, permit } => {
                match &input {
                    Input::Cancel { call } if !self.calls.cancel(*call, now) => return,
                    Input::Stream { stream, op: StreamOp::Close } => drop(self.streams.remove(stream)),
                    _ => {}
                }
                self.step(now, input);
                drop(permit);
            }
            Item::Call { call, caller, deadline, request, waiting } => {
                let call = Call { call, caller, deadline, request };
                let auth = self.view.auth();
                let user = |caller: &Caller| match auth.identify(caller) {
                    Caller::User { name, .. } if auth.is_enabled() => Some(Client::User(name)),
                    _ => None,
                };
                if let Some(input) = self.calls.begin(call, waiting, user, &self.published, now) {
                    self.step(now, input);
                }
            }
            Item::Open { stream, pushes } => {
                let before = self.streams.insert(stream, pushes);
                assert!(before.is_none(), "stream {stream} is used twice");
                self.step(now, Input::Stream { stream, op: StreamOp::Open });
            }
        }
    }

    fn step(&mut self, now: Instant, input: Input) {
        if self.end.is_some() {
            return;
        }
        if let Some(recorder) = &mut self.recorder {
            recorder.takes(now, &input);
        }
        self.node.step(now, input, &mut self.outputs);
        self.perform(now);
    }

    /// Publishes the view and status of the last step, and then performs its effects. In this order, a client that has
    /// its response also sees its write in the published view.
    fn perform(&mut self, began: Instant) {
        let view = self.node.view();
        let status = self.node.status();
        if let Some(recorder) = &mut self.recorder {
            recorder.gave(&self.outputs, &status, &view);
        }
        self.backend.observe(&Step { began, outputs: &self.outputs, node: &self.node, status: &status, view: &view });
        self.backend.stepped(&self.outputs.notes, &status, &view);
        self.calls.add_applied(&self.outputs.activity);
        if !view.is_same(&self.view) {
            self.published.publish_view(view.clone());
            self.view = view;
        }
        if status != self.status {
            self.published.publish_status(status);
            self.status = status;
        }
        self.published.watchers.store(self.node.watcher_count(), Ordering::Relaxed);
        self.published.is_hash_urgent.store(self.node.is_hash_urgent(), Ordering::Relaxed);
        for effect in self.outputs.effects.drain(..) {
            match effect {
                Effect::Send { to, kind: _, frame } => self.backend.send(to, frame),
                Effect::Reply { call, result } => self.calls.answer(call, Answer::Reply(result), began),
                Effect::Read { call, request, view, header } => {
                    self.calls.answer(call, Answer::Read { request, view, header }, began);
                }
                Effect::Push { stream, batch } => {
                    if let Some(pushes) = self.streams.get(&stream) {
                        // If the client has disconnected, the node learns that from the stream's `StreamOp::Close`.
                        let _ = pushes.send(Pushed::Batch(batch));
                    }
                }
                Effect::EndStream { stream, status } => {
                    if let Some(pushes) = self.streams.remove(&stream) {
                        let _ = pushes.send(Pushed::End(status));
                    }
                }
                Effect::Disk { op, action } => self.backend.issue(op, action),
                Effect::Hash(work) => self.backend.hash(work),
                Effect::Discard(garbage) => self.backend.discard(garbage),
                Effect::Stopped => self.end = Some(End::Stopped),
                Effect::Halt(reason) => self.end = Some(End::Halted(reason)),
            }
        }
        self.outputs.clear();
    }
}
