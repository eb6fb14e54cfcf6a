//! The node's event loop: takes inputs, steps the node, publishes its view and dispatches its effects.
//!
//! The loop is the same in every environment; an [`IoBackend`] supplies the clock, the inputs and the I/O. A real
//! member uses a thread or a task (`real_backend`), and a simulated runtime uses tasks. The loop upholds two
//! invariants, so that no backend can break them: a step's view is published before clients get anything from it, and
//! effects are dispatched in order. The view is published once for a batch of steps, because apply has to copy whatever
//! it shares with that view. Under overload, clients' requests wait for their turn, and all other inputs pass them.

pub(crate) mod budgets;
pub(crate) mod calls;
#[cfg(test)]
mod cost_tests;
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
mod published;
mod recent_values;
pub(crate) mod require_leader;
pub(crate) mod slowed;
pub(crate) mod stages;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use detcd_core::api::Caller;
use detcd_core::effect::{Garbage, HashWork};
use detcd_core::encryption::Encryption;
use detcd_core::types::{DiskOp, NodeId, StreamId};
use detcd_core::{
    DiskAction, Effect, HaltReason, Input, Instant, Job, Listing, Node, NodeConfig, NodeStatus, Note, Outputs, Phase,
    StoreView, StreamOp,
};
use detcd_recording::{Beginning, Recorder, SOURCE};

use self::fair_queue::{Client, QueueLimits};
use self::inbox::{Answer, Item, Pushed, Waiting};
use self::pending::{Call, Pending};
pub use self::published::Published;
use self::stages::Stage;
pub use crate::os::environment::Step;

/// The phase that is published before the node is opened.
pub(crate) const BEFORE_START: Phase = Phase::Loading { read_bytes: 0, total_bytes: 0 };
/// The longest that the loop waits for an input, even if the node has requested no wake-up.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Within a batch of inputs, the node's timer is checked once per this many, so that a long batch cannot delay it.
const ITEMS_BETWEEN_WAKEUPS: usize = 64;
/// The responses of a batch are released early once its steps have taken this long.
const HOLD_TIME_MAX: Duration = Duration::from_millis(2);

/// The environment of the event loop: its only source of time and inputs, and the destination of its I/O.
///
/// Responses to requests and watch streams bypass the backend. They go to the channel given in each [`Item`].
pub trait IoBackend {
    /// Returns the time on the member's monotonic clock.
    fn now(&self) -> Instant;

    /// Moves all queued items to the empty vector `into`, in arrival order, waiting at most `timeout` for the first. A
    /// backend with a dedicated thread may block instead of returning `Pending`.
    fn take(&mut self, timeout: Duration, into: &mut Vec<Item>) -> impl Future<Output = ()>;

    /// Returns whether the tasks that serve clients run on the node's thread. They then cannot miss the published view
    /// during a batch, so the driver withdraws it. Such a backend must not read that view itself.
    fn shares_thread(&self) -> bool {
        false
    }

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

    /// Runs a job in the background. Its completion must come back as an input. A backend without background threads
    /// returns the job, and the driver runs it.
    fn run_job(&mut self, job: Job) -> Option<Job> {
        Some(job)
    }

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

/// An effect that waits until the view is published.
#[allow(clippy::large_enum_variant, reason = "a box would cost every call an allocation")]
enum Held {
    Answer(Waiting, Answer),
    Push(tokio::sync::mpsc::UnboundedSender<Pushed>, Pushed),
    /// Until then, the published view may share it, and so be the one that frees it.
    Garbage(Garbage),
}

/// The event loop that runs a node on an I/O backend.
pub struct Driver<B> {
    node: Node,
    backend: B,
    published: Arc<Published>,
    /// A copy of the published status, so that a batch that does not change it takes no lock.
    status: NodeStatus,
    held: Vec<Held>,
    /// The start of the first step whose view is not published yet.
    unpublished_since: Option<Instant>,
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
        let status = node.status();
        Driver {
            published: Arc::new(Published::new(node.view(), status)),
            status,
            node,
            backend,
            held: Vec::new(),
            unpublished_since: None,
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
        published.publish_view(self.node.view());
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
        self.publish();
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
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.process(&mut items))) {
                if self.backend.shares_thread() {
                    // Readers would wait forever, and the process could not exit.
                    self.published.publish_view(self.node.view());
                }
                resume_unwind(panic);
            }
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

    /// Steps the node with `items` and with whatever else is due, and publishes the result.
    fn process(&mut self, items: &mut Vec<Item>) {
        for (number, item) in items.drain(..).enumerate() {
            if number % ITEMS_BETWEEN_WAKEUPS == 0 {
                self.wake_if_due();
            }
            self.accept(item);
        }
        self.admit_queued();
        self.wake_if_due();
        // That step may have ended requests, and so given others their turn.
        self.admit_queued();
        self.publish();
    }

    fn wake_if_due(&mut self) {
        let now = self.backend.now();
        if self.node.next_wakeup().at <= now {
            self.step(now, Input::Wakeup);
        }
    }

    /// Passes the node the requests whose turn has come.
    fn admit_queued(&mut self) {
        let mut admitted = 0;
        while self.end.is_none() && self.calls.has_queued() {
            let now = self.backend.now();
            let Some(input) = self.calls.next(&self.published, now) else { break };
            self.step(now, input);
            admitted += 1;
            if admitted % ITEMS_BETWEEN_WAKEUPS == 0 {
                self.wake_if_due();
            }
        }
    }

    fn accept(&mut self, item: Item) {
        let now = self.backend.now();
        match item {
            Item::Input { input, permit } => {
                match &input {
                    Input::Cancel { call } if !self.calls.cancel(*call, now) => return,
                    Input::Memory(memory) => {
                        self.calls.set_memory(memory.with_reserve(self.node.view().deletion_bytes()))
                    }
                    Input::Stream { stream, op: StreamOp::Close } => drop(self.streams.remove(stream)),
                    _ => {}
                }
                self.step(now, input);
                drop(permit);
            }
            Item::Call { call, caller, deadline, request, waiting } => {
                let call = Call { call, caller, deadline, request };
                let user = |caller: &Caller| {
                    let view = self.node.view();
                    match view.auth().identify(caller) {
                        Caller::User { name, .. } if view.auth().is_enabled() => Some(Client::User(name)),
                        _ => None,
                    }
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
        if self.unpublished_since.is_some_and(|since| now.since(since) >= HOLD_TIME_MAX) {
            self.publish();
        }
        if self.unpublished_since.is_none() && self.backend.shares_thread() {
            self.published.withdraw_view();
        }
        if let Some(recorder) = &mut self.recorder {
            recorder.takes(now, &input);
        }
        self.node.step(now, input, &mut self.outputs);
        self.perform(now);
    }

    /// Reports the last step and performs its effects, except that those for clients are held.
    fn perform(&mut self, began: Instant) {
        self.unpublished_since.get_or_insert(began);
        let view = self.node.view();
        let status = self.node.status();
        if let Some(recorder) = &mut self.recorder {
            recorder.gave(&self.outputs, &status, &view);
        }
        self.backend.observe(&Step { began, outputs: &self.outputs, node: &self.node, status: &status, view: &view });
        self.backend.stepped(&self.outputs.notes, &status, &view);
        self.calls.add_applied(&self.outputs.activity);
        self.calls.record_progress(&self.outputs.activity, &status, began);
        self.calls.set_at_quota(self.node.has_writes_at_quota());
        for effect in self.outputs.effects.drain(..) {
            match effect {
                Effect::Send { to, kind: _, frame } => self.backend.send(to, frame),
                Effect::Reply { call, result } => {
                    let waiting = self.calls.finish(call, result.is_ok(), began);
                    self.held.extend(waiting.map(|waiting| Held::Answer(waiting, Answer::Reply(result))));
                }
                Effect::Read { call, request, view, header } => {
                    let answer = Answer::Read { request, view, header };
                    self.held.extend(self.calls.finish(call, true, began).map(|it| Held::Answer(it, answer)));
                }
                Effect::Push { stream, batch } => {
                    self.held.extend(self.streams.get(&stream).map(|it| Held::Push(it.clone(), Pushed::Batch(batch))));
                }
                Effect::EndStream { stream, status } => {
                    self.held.extend(self.streams.remove(&stream).map(|it| Held::Push(it, Pushed::End(status))));
                }
                Effect::Disk { op, action } => self.backend.issue(op, action),
                Effect::Hash(work) => self.backend.hash(work),
                Effect::Discard(garbage) => self.held.push(Held::Garbage(garbage)),
                Effect::Stopped => self.end = Some(End::Stopped),
                Effect::Halt(reason) => self.end = Some(End::Halted(reason)),
            }
        }
        let returned: Vec<Job> = self.outputs.jobs.drain(..).filter_map(|job| self.backend.run_job(job)).collect();
        self.outputs.clear();
        // The node runs a job itself when it needs the result.
        for input in returned.iter().filter_map(Job::completion) {
            self.step(began, input);
        }
    }

    /// Publishes the view and the status, and then releases the held effects. In this order, a client that has its
    /// response also sees its write in the published view.
    fn publish(&mut self) {
        if self.unpublished_since.take().is_none() {
            return;
        }
        self.published.publish_node(&self.node);
        let status = self.node.status();
        if status != self.status {
            self.published.publish_status(status);
            self.status = status;
        }
        let mut now = None;
        for held in self.held.drain(..) {
            match held {
                Held::Answer(waiting, answer) => {
                    if let Some(stages) = &waiting.stages {
                        let stage = if matches!(answer, Answer::Read { .. }) { Stage::Read } else { Stage::Send };
                        stages.enter(stage, *now.get_or_insert_with(|| self.backend.now()));
                    }
                    waiting.answer(answer);
                }
                // If the client has disconnected, the node learns that from the stream's `StreamOp::Close`.
                Held::Push(pushes, pushed) => drop(pushes.send(pushed)),
                Held::Garbage(garbage) => self.backend.discard(garbage),
            }
        }
    }
}
