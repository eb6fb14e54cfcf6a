//! Delivers watch events to the clients of one node, with flow control and batching (contract, section 1.2).
//!
//! A watcher is only a *position*: the revision up to which it has received all events. Events are never queued for it.
//! They are read from the store when its stream has *credit*, the number of bytes that the driver can accept. As a
//! result, a slow client delays only itself, and installing a snapshot does not affect watchers whose position is still
//! readable. A watcher whose position was compacted is canceled with the compacted revision, and never skips events.
//!
//! The hub follows the store with a single cursor. A watcher is *synced* if it has all events up to the cursor. It
//! costs nothing until the cursor reaches an event in its range, which an index over keys and ranges detects. The
//! watcher then *lags* at that event's revision until it is served. Streams with credit are served round-robin, and so
//! are the watchers of each stream.
//!
//! A lagging watcher reads only as far as the index has seen events of its range. If it still skips most of what it
//! reads, it follows the versions of its keys instead. A revision with more events than a slice of work is collected
//! over several slices, and then sent as one response.
//!
//! Where the contract leaves a choice, clients see the following:
//!
//! - Each revision has a response of its own, with that revision in the header. Only a *backlog* is sent in batches:
//!   the history from before the watcher's creation, and what piles up for a client that reads too slowly.
//! - The header of a batch has the revision up to which the watcher is complete. etcd sends the store's revision even
//!   if more batches follow, so a client that resumes from the header's revision can miss events.
//! - A progress response is built when it is sent, and only if none of the watchers that it covers lags. Progress
//!   requests that arrive while events wait for credit get a single response after those events; etcd responds after
//!   the events that it has queued, or not at all. There is no response if the stream has no watchers, or has one that
//!   starts at a future revision.
//! - Created and canceled responses also wait for credit. If more than [`CONTROL_REPLIES_MAX`] are waiting, and three
//!   for each watcher, the client is sending without reading, and its stream is closed with "too many requests". etcd
//!   stops reading the client's requests instead, which can deadlock a client while its writes are blocked.
//!
//! This module knows nothing about Raft, leases or other members.

mod access;
mod budget;
mod deliver;
mod follow;
mod interests;
mod invariants;
mod retained;
mod round_robin;
mod span;
mod span_map;
mod stream;
mod window;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use prost::Message as _;

use self::access::Reauthorization;
use self::budget::Budget;
use self::follow::Announced;
use self::interests::Interests;
use self::retained::{CREDIT_DELAY_MAX, Retained};
use self::round_robin::RoundRobin;
use self::stream::{Stream, WatchId, Watcher};
use self::window::Window;
pub use crate::config::SLICE_EVENTS;
use crate::contract::{Caller, Status};
use crate::effect::{Effect, Outputs};
use crate::key_range::KeyRange;
use crate::mark::Mark;
use crate::proto::etcdserverpb::watch_create_request::FilterType;
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::seed::draw_below;
use crate::state_machine::{Position, StoreView};
use crate::time::{Instant, nanos};
use crate::types::{Revision, StreamId};
pub use crate::watch_message::{SharedEvent, WatchMessage};

/// The number of created and canceled responses that may wait for credit, even on a stream without watchers.
pub const CONTROL_REPLIES_MAX: usize = 1024;
/// The minimum interval between progress notifications (contract, section 1.2).
pub const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The watch ID of a response that concerns no single watcher: a rejected create request, or the progress of a stream.
const NO_WATCHER: WatchId = -1;
/// The default size from which a response is fragmented, if the watcher allows it: etcd's request limit plus 512 KiB.
const FRAGMENT_BYTES: usize = 1_572_864 + (512 << 10);
/// The maximum number of streams whose progress timers are handled in one call.
const TICKS_MAX: usize = 1000;

const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";

/// Identifies a watcher on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct WatcherKey {
    stream: StreamId,
    id: WatchId,
}

/// All watch streams and watchers of a node.
///
/// Each method that delivers events does one slice of work, bounded in events read and bytes sent, and returns whether
/// more work is ready. If so, call [`WatchHub::pump`] again soon, after letting other work run. Until the hub has
/// caught up, clients' requests and credit do no slice, or every other input would queue behind them.
#[derive(Debug)]
#[doc(hidden)]
pub struct WatchHub {
    batch_bytes: usize,
    fragment_bytes: usize,
    slice_events: usize,
    progress_interval: Duration,
    /// The store's revision when the hub last looked.
    head: Revision,
    /// The revision up to which events have been matched against watchers. Every synced watcher has all its events up
    /// to here.
    cursor: Revision,
    streams: BTreeMap<StreamId, Stream>,
    watchers: BTreeMap<WatcherKey, Watcher>,
    interests: Interests,
    /// The watchers that match an event at the cursor, and are not marked as lagging yet.
    announced: VecDeque<Announced>,
    /// The events of the cursor's revision that are not matched against watchers yet, as indexes into `live`.
    unmatched: Range<usize>,
    /// Where the cursor's revision continues, if `live` ends within it.
    continues_at: Option<Position>,
    /// Streams with credit that have something pending.
    ready: RoundRobin<StreamId>,
    /// The next progress tick of each stream that has one.
    ticks: BTreeSet<(Instant, StreamId)>,
    /// The cached events that the cursor read last.
    live: Window,
    /// The cached events that a watcher far behind the cursor read last.
    history: Window,
    /// The events of `narrow_range` alone, which a lagging watcher of a few keys read last.
    narrow: Window,
    narrow_range: Option<KeyRange>,
    /// The events of abandoned responses, which are freed in slices.
    abandoned: Vec<Vec<SharedEvent>>,
    retained: Retained,
    reauthorization: Reauthorization,
    /// Whether the last slice has left work.
    is_behind: bool,
    /// Whether the store is unloaded, so that no event can be read.
    is_paused: bool,
    /// When a client that reads promptly has returned the credit that its stream used up last.
    credit_due_at: Instant,
}

impl WatchHub {
    /// Creates a hub without streams.
    ///
    /// Each response carries about `batch_bytes` of events, and at least one revision. Idle watchers that requested
    /// progress notifications get one every `progress_interval` (at least [`PROGRESS_INTERVAL_MIN`]), plus up to 10%
    /// jitter.
    pub fn new(batch_bytes: usize, progress_interval: Duration) -> WatchHub {
        WatchHub {
            batch_bytes: batch_bytes.max(1),
            fragment_bytes: FRAGMENT_BYTES,
            slice_events: SLICE_EVENTS,
            progress_interval: progress_interval.max(PROGRESS_INTERVAL_MIN),
            head: 0,
            cursor: 0,
            streams: BTreeMap::new(),
            watchers: BTreeMap::new(),
            interests: Interests::default(),
            announced: VecDeque::new(),
            unmatched: 0..0,
            continues_at: None,
            ready: RoundRobin::default(),
            ticks: BTreeSet::new(),
            live: Window::new(crate::config::slice_bytes()),
            history: Window::new(crate::config::slice_bytes()),
            narrow: Window::new(crate::config::slice_bytes()),
            narrow_range: None,
            abandoned: Vec::new(),
            retained: Retained::default(),
            reauthorization: Reauthorization::default(),
            is_behind: false,
            is_paused: false,
            credit_due_at: Instant::default(),
        }
    }

    /// Sets the response size, in bytes, from which responses are fragmented for watchers that allow it. The default is
    /// etcd's request size limit plus 512 KiB.
    pub fn with_fragment_bytes(mut self, fragment_bytes: usize) -> WatchHub {
        self.fragment_bytes = fragment_bytes.max(1);
        self
    }

    /// Sets the approximate number of events and watchers processed in one slice of work.
    pub fn with_slice_events(mut self, slice_events: usize) -> WatchHub {
        self.slice_events = slice_events.max(1);
        self
    }

    /// Sets [`crate::NodeConfig::watch_window_bytes`].
    pub(crate) fn with_window_bytes(mut self, bytes: usize) -> WatchHub {
        [self.live, self.history, self.narrow] = [bytes; 3].map(Window::new);
        self
    }

    /// Returns the number of watchers, in O(1).
    pub fn watcher_count(&self) -> usize {
        self.watchers.len()
    }

    /// Returns the total number of watchers and the number that lag behind the store.
    pub fn watchers(&self) -> (usize, usize) {
        let lagging = self.streams.values().map(|stream| stream.lagging.len()).sum();
        (self.watchers.len(), lagging)
    }

    /// Registers a stream that a client opened. It starts without credit.
    pub fn open(&mut self, stream: StreamId) {
        let old = self.streams.insert(stream, Stream::default());
        assert!(old.is_none(), "a stream is opened once");
    }

    /// Grants a stream `bytes` more credit for encoded responses, and delivers. Returns whether more work is ready.
    pub fn credit(
        &mut self,
        stream: StreamId,
        bytes: u64,
        view: &StoreView,
        header: &ResponseHeader,
        now: Instant,
        out: &mut Outputs,
    ) -> bool {
        if let Some(state) = self.streams.get_mut(&stream) {
            state.add_credit(bytes, self.head, now);
            self.refresh(stream);
        }
        self.pump_unless_behind(view, header, now, out)
    }

    /// Removes a stream whose client is gone. An unknown stream is ignored, since the hub may have closed it already.
    pub fn close(&mut self, stream: StreamId) {
        let all = WatcherKey { stream, id: WatchId::MIN }..=WatcherKey { stream, id: WatchId::MAX };
        let keys: Vec<_> = self.watchers.range(all).map(|(key, _)| *key).collect();
        for key in keys {
            self.forget(key);
        }
        if let Some(closed) = self.streams.remove(&stream) {
            assert!(closed.watchers == 0 && closed.tick.is_none(), "a closed stream leaves no watcher and no timer");
        }
        self.ready.remove(stream);
    }

    /// Handles a create, cancel or progress request, and delivers. Unknown streams and empty requests are ignored.
    /// Returns whether more work is ready.
    pub fn request(
        &mut self,
        stream: StreamId,
        request: WatchRequest,
        view: &StoreView,
        header: &ResponseHeader,
        now: Instant,
        out: &mut Outputs,
    ) -> bool {
        self.request_by(stream, (Caller::Nobody, request), view, header, now, out)
    }

    /// Like [`WatchHub::request`], for an authorized caller whose token is resolved.
    pub(crate) fn request_by(
        &mut self,
        stream: StreamId,
        (owner, request): (Caller, WatchRequest),
        view: &StoreView,
        header: &ResponseHeader,
        now: Instant,
        out: &mut Outputs,
    ) -> bool {
        self.look(view);
        if self.streams.contains_key(&stream) {
            match request.request_union {
                Some(RequestUnion::CreateRequest(create)) => self.create(stream, owner, create, view, header, now),
                Some(RequestUnion::CancelRequest(cancel)) => self.cancel(stream, cancel.watch_id, header),
                Some(RequestUnion::ProgressRequest(_)) => self.ask_for_progress(stream),
                None => {}
            }
            self.replied(stream, out);
        }
        self.pump_unless_behind(view, header, now, out)
    }

    /// Rejects a create request that failed authorization. The response is sent by the next [`WatchHub::pump`].
    pub(crate) fn forbid(
        &mut self,
        stream: StreamId,
        why: Status,
        view: &StoreView,
        header: &ResponseHeader,
        out: &mut Outputs,
    ) {
        self.look(view);
        if self.streams.contains_key(&stream) {
            self.refuse(stream, &why.long_form(), header);
            self.replied(stream, out);
        }
    }

    /// Reschedules a stream after a control response was queued, or closes it if too many are waiting.
    fn replied(&mut self, stream: StreamId, out: &mut Outputs) {
        // Responses must not pile up because the hub is slow.
        let state = self.streams.get_mut(&stream).expect("the stream is open");
        if self.is_behind
            && state.credit > 0
            && let Some(reply) = state.control.pop_front()
        {
            state.credit = state.credit.saturating_sub_unsigned(reply.encoded_len() as u64);
            out.effects.push(Effect::Push { stream, batch: vec![reply.into()] });
        }
        if self.streams[&stream].has_excess_replies() {
            self.end(stream, Status::TooManyRequests, out);
        } else {
            self.refresh(stream);
        }
    }

    /// Delivers new events after entries were applied or a snapshot was installed. Returns whether more work is ready.
    ///
    /// If a compaction removes events before the hub has seen them, the affected watchers are canceled, unless
    /// `prepare_compaction` was called before it.
    pub fn applied(&mut self, view: &StoreView, header: &ResponseHeader, now: Instant, out: &mut Outputs) -> bool {
        self.is_paused = false;
        self.pump(view, header, now, out)
    }

    /// Stops delivering until [`WatchHub::applied`] is called, and keeps no view meanwhile.
    pub(crate) fn pause(&mut self, out: &mut Outputs) {
        self.is_paused = true;
        self.retained.release(out);
    }

    /// Does one slice of work: advances the cursor, schedules due progress notifications, and sends responses on
    /// streams that have credit.
    ///
    /// `header` supplies the cluster ID, member ID and term; the hub sets the revision. Returns whether more work is
    /// ready.
    pub fn pump(&mut self, view: &StoreView, header: &ResponseHeader, now: Instant, out: &mut Outputs) -> bool {
        self.look(view);
        // This runs in every step of the node, and usually there is nothing to do.
        if self.has_work() || self.next_wakeup().is_some_and(|at| at <= now) {
            self.work(view, header, now, out);
        }
        self.is_behind = self.has_work();
        if !self.is_delivering(now) || self.retained.has_expired(now) && !self.follows_retained(view) {
            self.retained.release(out);
        }
        self.is_behind
    }

    /// Like [`WatchHub::pump`], but does nothing if the last slice has left work.
    pub(crate) fn pump_unless_behind(
        &mut self,
        view: &StoreView,
        header: &ResponseHeader,
        now: Instant,
        out: &mut Outputs,
    ) -> bool {
        (self.is_behind && self.has_work()) || self.pump(view, header, now, out)
    }

    /// Keeps the history that a compaction of `view` up to `revision` removes, if the hub is still delivering.
    /// Returns false if the compaction has to wait, because the cursor has not even passed the previous one.
    pub(crate) fn prepare_compaction(
        &mut self,
        view: &StoreView,
        revision: Revision,
        now: Instant,
        out: &mut Outputs,
    ) -> bool {
        self.look(view);
        let is_valid = view.compacted() < revision && revision <= view.revision();
        if !is_valid || !self.is_delivering(now) || self.retained.has(revision) {
            return true;
        }
        if self.follows_retained(view) {
            return false;
        }
        out.mark(Mark::WatchHistoryRetained);
        self.retained.keep(view, now, out);
        true
    }

    /// Returns whether watchers may lag although their clients read promptly.
    fn is_delivering(&self, now: Instant) -> bool {
        self.has_work() || now < self.credit_due_at
    }

    /// Returns whether the cursor is at a revision that only the retained view has.
    fn follows_retained(&self, view: &StoreView) -> bool {
        let revision = self.first_unmatched().revision;
        revision < view.compacted() && self.retained.has(revision)
    }

    fn work(&mut self, view: &StoreView, header: &ResponseHeader, now: Instant, out: &mut Outputs) {
        for _ in 0..TICKS_MAX {
            match self.ticks.first() {
                Some(&(at, stream)) if at <= now => self.tick(stream, now),
                _ => break,
            }
        }
        if let Some(events) = self.abandoned.last_mut() {
            events.truncate(events.len().saturating_sub(self.slice_events));
            self.abandoned.pop_if(|events| events.is_empty());
        }
        let [mut matching, mut sending] = [self.slice_events; 2].map(Budget::of_a_slice);
        self.reauthorize_some(view, header, &mut Budget::of_a_slice(self.slice_events), out);
        self.follow(view, &mut matching, out);
        self.deliver(view, header, &mut sending, out);
        if sending.has_used_up_credit {
            self.credit_due_at = now + CREDIT_DELAY_MAX;
        }
        out.activity.watch_work += (matching.events + sending.events) as u64;
    }

    /// Returns whether [`WatchHub::pump`] has work to do now.
    pub fn has_work(&self) -> bool {
        let has_chores = !self.abandoned.is_empty() || self.reauthorization.is_running();
        (!self.has_arrived() || !self.ready.is_empty() || has_chores) && !self.is_paused
    }

    /// Returns whether the cursor has reached the store's revision, and all matching watchers are marked as lagging.
    fn has_arrived(&self) -> bool {
        self.cursor == self.head
            && self.announced.is_empty()
            && self.unmatched.is_empty()
            && self.continues_at.is_none()
    }

    /// Returns when [`WatchHub::wake`] should next be called for progress notifications.
    pub fn next_wakeup(&self) -> Option<Instant> {
        if self.is_paused { None } else { self.ticks.first().map(|(at, _)| *at) }
    }

    /// Handles the timer from [`WatchHub::next_wakeup`]: sends progress notifications to the watchers that requested
    /// them and got no events since the last tick. Returns whether more work is ready.
    pub fn wake(&mut self, now: Instant, view: &StoreView, header: &ResponseHeader, out: &mut Outputs) -> bool {
        self.pump(view, header, now, out)
    }

    /// Closes every stream with "server stopped", because the node is shutting down.
    pub fn stop(&mut self, out: &mut Outputs) {
        let streams: Vec<_> = self.streams.keys().copied().collect();
        for stream in streams {
            self.end(stream, Status::Stopped, out);
        }
        assert!(self.watchers.is_empty(), "a watcher belongs to a stream");
    }

    pub(crate) fn is_open(&self, stream: StreamId) -> bool {
        self.streams.contains_key(&stream)
    }

    /// Closes a stream from the server side with the given error.
    pub(crate) fn end(&mut self, stream: StreamId, status: Status, out: &mut Outputs) {
        self.close(stream);
        out.effects.push(Effect::EndStream { stream, status });
    }

    /// Updates `head` to the store's revision. Without watchers, the cursor jumps there too.
    fn look(&mut self, view: &StoreView) {
        assert!(view.revision() >= self.head, "a store does not go back");
        assert!(self.cursor <= self.head, "the cursor does not pass the store");
        self.head = view.revision();
        self.reauthorization.follow(view, !self.watchers.is_empty());
        if self.watchers.is_empty() {
            self.cursor = self.head;
            self.announced.clear();
            self.unmatched = 0..0;
            self.continues_at = None;
        }
    }

    /// Creates a watcher, or queues a response that rejects it.
    fn create(
        &mut self,
        stream: StreamId,
        owner: Caller,
        create: WatchCreateRequest,
        view: &StoreView,
        header: &ResponseHeader,
        now: Instant,
    ) {
        if create.start_revision < 0 {
            return self.refuse(stream, Status::Compacted.message(), header);
        }
        let Some(range) = span::watched_range(&create.key, &create.range_end) else {
            return self.refuse(stream, EMPTY_RANGE, header);
        };
        let Some(id) = self.choose_id(stream, create.watch_id) else {
            return self.refuse(stream, DUPLICATE_ID, header);
        };
        let start = create.start_revision;
        let next = if start == 0 { self.head + 1 } else { start };
        let lagging = next <= self.cursor;
        let key = WatcherKey { stream, id };
        self.interests.add(&range, self.first_unmatched());
        let state = self.streams.get_mut(&stream).expect("the stream is open");
        state.watchers += 1;
        state.watchers_peak = state.watchers_peak.max(state.watchers);
        state.ended.remove(&id);
        if lagging {
            state.lagging.insert(id);
        }
        if start > self.head {
            state.future.insert((start, id));
        }
        if create.progress_notify {
            state.notified.insert(id);
            if state.tick.is_none() {
                let at = now + jittered(self.progress_interval, stream);
                state.tick = Some(at);
                self.ticks.insert((at, stream));
            }
        }
        let revision = self.head;
        state.control.push_back(WatchResponse { created: true, ..response(header, revision, id) });
        let watcher = Watcher {
            owner,
            range,
            start,
            created_at: revision,
            compacted: view.compacted(),
            next,
            lagging,
            no_put: create.filters.contains(&(FilterType::Noput as i32)),
            no_delete: create.filters.contains(&(FilterType::Nodelete as i32)),
            prev_kv: create.prev_kv,
            fragment: create.fragment,
            quiet: true,
            skipped_events: 0,
        };
        if !lagging {
            self.interests.wait(&watcher, key);
        }
        let replaced = self.watchers.insert(key, watcher);
        assert!(replaced.is_none(), "a watcher's ID is unique in its stream");
    }

    /// Returns the ID for a new watcher: `wanted`, or the next free one if that is 0. Returns `None` if `wanted` is
    /// taken.
    fn choose_id(&mut self, stream: StreamId, wanted: WatchId) -> Option<WatchId> {
        if wanted != 0 {
            let free = !self.watchers.contains_key(&WatcherKey { stream, id: wanted });
            return free.then_some(wanted);
        }
        let state = self.streams.get_mut(&stream).expect("the stream is open");
        while self.watchers.contains_key(&WatcherKey { stream, id: state.next_id }) {
            state.next_id += 1;
        }
        let id = state.next_id;
        state.next_id += 1;
        Some(id)
    }

    /// Queues the response that rejects a create request.
    fn refuse(&mut self, stream: StreamId, reason: &str, header: &ResponseHeader) {
        let reply = WatchResponse {
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..response(header, self.head, NO_WATCHER)
        };
        self.streams.get_mut(&stream).expect("the stream is open").control.push_back(reply);
    }

    /// Handles a cancel request, ignoring unknown watchers. A watcher that the server canceled is still acknowledged,
    /// because the client may be waiting for the response.
    fn cancel(&mut self, stream: StreamId, id: WatchId, header: &ResponseHeader) {
        let key = WatcherKey { stream, id };
        let is_there = self.watchers.contains_key(&key);
        if is_there {
            self.forget(key);
        }
        let state = self.streams.get_mut(&stream).expect("the stream is open");
        if state.ended.remove(&id) || is_there {
            let reply = WatchResponse { canceled: true, ..response(header, self.head, id) };
            state.control.push_back(reply);
        }
    }

    /// Records a progress request, unless the stream has no watchers or has one that starts in the future.
    fn ask_for_progress(&mut self, stream: StreamId) {
        let state = self.streams.get_mut(&stream).expect("the stream is open");
        if state.watchers > 0 && !state.waits_for_the_future(self.head) {
            state.progress_asked = true;
        }
    }

    /// Handles a stream's progress timer: schedules a notification for each watcher that got no events since the last
    /// tick.
    fn tick(&mut self, stream: StreamId, now: Instant) {
        let state = self.streams.get_mut(&stream).expect("a stream that ticks is open");
        let at = state.tick.take().expect("a stream that ticks has a tick");
        let was_scheduled = self.ticks.remove(&(at, stream));
        assert!(was_scheduled && at <= now, "a progress timer fires only when it is due");
        assert!(!state.notified.is_empty(), "only a stream with progress notifications has a timer");
        for &id in &state.notified {
            let watcher = self.watchers.get_mut(&WatcherKey { stream, id }).expect("a notified watcher exists");
            if watcher.quiet {
                state.progress_due.insert(id);
            }
            watcher.quiet = true;
        }
        let at = now + jittered(self.progress_interval, stream);
        state.tick = Some(at);
        self.ticks.insert((at, stream));
        self.refresh(stream);
    }

    /// Drops the cached events whose values are on disk. They would keep the space of removed files in use.
    pub(crate) fn release_value_files(&mut self) {
        self.history.release_value_files();
        self.narrow.release_value_files();
        if self.unmatched.is_empty() {
            self.live.release_value_files();
        }
    }

    /// Removes a watcher from the hub and from its stream.
    fn forget(&mut self, key: WatcherKey) {
        let watcher = self.watchers.remove(&key).expect("the watcher exists");
        self.interests.remove(&watcher, key);
        let stream = self.streams.get_mut(&key.stream).expect("a watcher's stream is open");
        stream.forget(key.id, watcher.start);
        let unfinished = stream.unfinished.take_if(|unfinished| unfinished.id == key.id);
        self.abandoned.extend(unfinished.map(|unfinished| unfinished.gathered.events));
        if stream.notified.is_empty()
            && let Some(at) = stream.tick.take()
        {
            self.ticks.remove(&(at, key.stream));
        }
    }

    /// Adds a stream to the ready set if it has credit and pending work, and removes it otherwise. A stream without
    /// credit loses the response that it was collecting, because its client may never read again.
    fn refresh(&mut self, stream: StreamId) {
        match self.streams.get_mut(&stream) {
            Some(state) if state.credit > 0 && state.is_pending() => self.ready.insert(stream),
            state => {
                let unfinished = state.and_then(|state| state.unfinished.take());
                self.abandoned.extend(unfinished.map(|unfinished| unfinished.gathered.events));
                self.ready.remove(stream);
            }
        }
    }
}

/// Returns an empty response for watcher `id` at `revision`.
fn response(header: &ResponseHeader, revision: Revision, id: WatchId) -> WatchResponse {
    let header = ResponseHeader { revision, ..*header };
    WatchResponse { header: Some(header), watch_id: id, ..WatchResponse::default() }
}

/// Adds up to 10% jitter to `interval`, fixed per stream, so that the streams' timers do not all fire together.
fn jittered(interval: Duration, stream: StreamId) -> Duration {
    interval + Duration::from_nanos(draw_below(0, &[stream.0], nanos(interval) / 10))
}

#[cfg(test)]
mod tests;
