//! Submits client requests from async tasks to the node's thread, executes reads, and limits how many are in flight.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use detcd_core::api::planner::Planner;
use detcd_core::api::read_stream::{self, RangeChunks};
use detcd_core::api::{self, Caller, ReadRequest, Request, Response, Status};
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::{RangeRequest, ResponseHeader};
use detcd_core::types::{CallId, StreamId};
use detcd_core::{Input, NodeStatus, Phase, Readiness, StoreView};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::Published;
use super::budgets::Budgets;
use super::fair_queue::{Connection, Demand, Origin};
use super::inbox::{Answer, Inbox, Item, Waiting};
use super::recent_values::RecentValues;
use super::stages::Stages;
use crate::os::environment::Limit;
use crate::os::host::Host;

/// How often a call that [waits for a place](Calls::wait_for_place) looks for one.
const PLACE_INTERVAL: Duration = Duration::from_millis(20);

/// Places for pending requests are scarce once less than one of this many parts is free. That is about half of what the
/// fair queues leave free, so it takes a node that lags behind its inbox.
const SCARCE_PARTS: usize = 16;

/// A connection may take one of this many parts of the scarce places that are free.
const SHARE_PARTS: usize = 64;

/// The maximum number of concurrent reads that may touch many keys. They run on blocking threads, because on the async
/// workers they could delay peer messages.
const LONG_READS_MAX: usize = 4;

/// The maximum number of concurrent reads of a few values from disk. They mostly wait.
pub(crate) const DISK_READS_MAX: usize = 16;

/// The maximum number of concurrent `RangeStream` calls. Each pins the view of the store from which it started.
pub const CHUNKED_RANGES_MAX: usize = 256;

/// The maximum number of those that are sorted, and so hold all their keys in memory. Each takes many permits.
const SORTED_RANGES_MAX: usize = 4;

/// The handle through which the gRPC and HTTP services call the node.
pub struct Calls {
    host: Host,
    inbox: Arc<Inbox>,
    published: Arc<Published>,
    /// The request timeout (contract, section 1).
    timeout: Duration,
    next_call: AtomicU64,
    next_stream: AtomicU64,
    calls_max: usize,
    calls_free: Arc<Semaphore>,
    long_reads_free: Arc<Semaphore>,
    disk_reads_free: Arc<Semaphore>,
    recent_values: Arc<Mutex<RecentValues>>,
    chunked_ranges_free: Arc<Semaphore>,
    chunked_ranges_max: usize,
    /// One permit for each watch stream that may still be opened.
    pub streams_free: Arc<Semaphore>,
    /// Each watch stream that has filled its window holds a clone, which counts them.
    pub busy_streams: Arc<()>,
    pub budgets: Budgets,
    /// Whether clients are served only while authentication is enabled.
    pub requires_auth: bool,
    /// The same for as long as the cluster is a standby, because its ports are more open than its source's.
    pub(crate) may_expose_source: bool,
    /// Whether a stranded member closes and refuses gRPC connections.
    pub disconnects_when_stranded: bool,
}

/// A read that the node has authorized and that is not executed yet.
pub struct Unread {
    /// What to read.
    pub request: ReadRequest,
    /// The state to read from.
    pub view: StoreView,
    /// The header of the response, without its revision.
    pub header: ResponseHeader,
}

/// The result type of a call: [`Response`] to have every read executed here, or [`Answered`] to get large reads back
/// unexecuted.
pub trait Outcome: From<Response> + Send {
    /// The constructor for an unexecuted large read, or `None` if this type can only hold a response.
    const UNREAD: Option<fn(Box<Unread>) -> Self>;
}

impl Outcome for Response {
    const UNREAD: Option<fn(Box<Unread>) -> Response> = None;
}

/// The outcome of a call whose response may be too large to build.
#[allow(clippy::large_enum_variant, reason = "a box would cost every call an allocation")]
pub enum Answered {
    /// The response.
    Whole(Response),
    /// A read that the caller must execute to get the response.
    Unread(Box<Unread>),
}

impl From<Response> for Answered {
    fn from(response: Response) -> Answered {
        Answered::Whole(response)
    }
}

impl Outcome for Answered {
    const UNREAD: Option<fn(Box<Unread>) -> Answered> = Some(Answered::Unread);
}

/// A request that is queued for the node. Dropping it before the response arrives cancels the request.
struct PendingCall<'a> {
    inbox: &'a Inbox,
    call: Option<CallId>,
    answered: oneshot::Receiver<(Answer, OwnedSemaphorePermit)>,
}

impl Future for PendingCall<'_> {
    type Output = Result<(Answer, OwnedSemaphorePermit), Status>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = ready!(Pin::new(&mut self.answered).poll(cx));
        self.call = None;
        // The reply channel closes without an answer when the node exits.
        Poll::Ready(answer.map_err(|oneshot::error::RecvError { .. }| Status::Stopped))
    }
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        if let Some(call) = self.call {
            self.inbox.enqueue(Input::Cancel { call }.into());
        }
    }
}

impl Calls {
    /// Creates the handle. At most `calls_max` requests may be pending, each with a deadline of `timeout`.
    pub fn new(host: Host, inbox: Arc<Inbox>, published: Arc<Published>, timeout: Duration, calls_max: usize) -> Calls {
        let chunked_ranges_max = host.limit(Limit::RangeStreams, CHUNKED_RANGES_MAX);
        let budgets = Budgets::of(&host, None, 0);
        Calls {
            host,
            inbox,
            published,
            timeout,
            next_call: AtomicU64::new(1),
            next_stream: AtomicU64::new(1),
            calls_max,
            calls_free: Arc::new(Semaphore::new(calls_max)),
            busy_streams: Arc::default(),
            long_reads_free: Arc::new(Semaphore::new(LONG_READS_MAX)),
            disk_reads_free: Arc::new(Semaphore::new(DISK_READS_MAX)),
            recent_values: Arc::default(),
            chunked_ranges_free: Arc::new(Semaphore::new(chunked_ranges_max)),
            chunked_ranges_max,
            streams_free: Arc::new(Semaphore::new(budgets.watch_streams)),
            budgets,
            requires_auth: false,
            may_expose_source: false,
            disconnects_when_stranded: false,
        }
    }

    /// Returns whether no client may be served, because authentication is required and not enabled.
    pub fn awaits_auth(&self) -> bool {
        let may_be_standby = |view: StoreView| view.standby().is_some() || view.applied().0 == 0;
        (self.requires_auth || self.may_expose_source && may_be_standby(self.view())) && !self.published.auth_enabled()
    }

    /// Returns whether the member sends its clients away, because it is stranded.
    pub(crate) fn is_disconnecting(&self) -> bool {
        self.disconnects_when_stranded && self.status().is_stranded
    }

    /// Waits until [`Calls::is_disconnecting`] has this value.
    pub(crate) async fn disconnecting_is(&self, wanted: bool) {
        match self.disconnects_when_stranded {
            true => self.stranded_is(wanted).await,
            false if wanted => std::future::pending().await,
            false => {}
        }
    }

    /// Waits until the member is stranded, or until it is not.
    pub(crate) async fn stranded_is(&self, wanted: bool) {
        if self.published.status().wait_for(|status| status.is_stranded == wanted).await.is_err() {
            std::future::pending().await
        }
    }

    /// Replaces the budgets, which are otherwise those without a memory limit.
    pub fn with_budgets(self, budgets: Budgets) -> Calls {
        Calls { streams_free: Arc::new(Semaphore::new(budgets.watch_streams)), budgets, ..self }
    }

    /// Waits while nearly all requests that may be pending are, for at most the request timeout. It is for the calls of
    /// a stream, which one client can send by the thousand.
    pub async fn wait_for_place(&self) {
        let mut waited = Duration::ZERO;
        while self.calls_free.available_permits() < self.calls_max / SCARCE_PARTS && waited < self.timeout {
            self.host.sleep(PLACE_INTERVAL).await;
            waited += PLACE_INTERVAL;
        }
    }

    /// Like [`Calls::call_for`], for the whole response to a request that takes no turn.
    pub fn call(&self, caller: Caller, request: Request) -> impl Future<Output = Result<Response, Status>> {
        self.call_for(caller, None, None, request)
    }

    /// Queues a request for the node immediately, and returns a future for the response. Dropping the future cancels
    /// the request. Under overload, a request with an `origin` waits for its client's turn. `stages` records where its
    /// time goes.
    ///
    /// This is not an `async fn`, because then its future, and that of each caller, would have to store the request.
    pub fn call_for<T: Outcome>(
        &self,
        caller: Caller,
        origin: Option<Origin>,
        stages: Option<&Stages>,
        request: Request,
    ) -> impl Future<Output = Result<T, Status>> {
        let pending = self.submit(caller, origin, stages, request);
        async move {
            let long_read = match pending?.await? {
                (Answer::Reply(result), _) => return result.map(T::from),
                (Answer::Read { request, view, header }, slot) => match T::UNREAD {
                    Some(wrap) if Planner::takes(&request) || may_read_disk(&request, &view) => {
                        return Ok(wrap(Box::new(Unread { request, view, header })));
                    }
                    _ if is_short(&request) && !may_read_disk(&request, &view) => {
                        return api::read::execute(&view, &request, header).map(T::from);
                    }
                    _ => Box::pin(self.spawn_blocking(move || api::read::execute(&view, &request, header), slot)),
                },
            };
            long_read.await.map(T::from)
        }
    }

    /// Starts a range request that is answered in chunks of about `chunk_bytes`. Also returns a permit that limits
    /// concurrent range streams; hold it until the last chunk is sent.
    pub async fn range_in_chunks(
        &self,
        caller: Caller,
        request: RangeRequest,
        chunk_bytes: usize,
    ) -> Result<(RangeChunks, OwnedSemaphorePermit), Status> {
        let permits = if read_stream::is_sorted(&request) { self.chunked_ranges_max / SORTED_RANGES_MAX } else { 1 };
        let permits = u32::try_from(permits).expect("a small number");
        let slot = Arc::clone(&self.chunked_ranges_free).try_acquire_many_owned(permits);
        let slot = slot.map_err(|_| Status::TooManyRequests)?;
        match self.submit(caller, None, None, Request::Range(request))?.await? {
            (Answer::Read { request: ReadRequest::Range(request), view, header }, _) => {
                Ok((RangeChunks::new(view, request, header, chunk_bytes), slot))
            }
            (Answer::Reply(Err(status)), _) => Err(status),
            (other, _) => unreachable!("a range is read, or refused, not {other:?}"),
        }
    }

    /// Runs slow `work` on a blocking thread, under the limit on concurrent long reads. Once started, the work finishes
    /// even if the future is dropped, and `slot` is held until then.
    pub async fn spawn_blocking<T: Send + 'static, P: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
        slot: P,
    ) -> T {
        let permit = Arc::clone(&self.long_reads_free).acquire_owned().await.expect("this semaphore is never closed");
        let kept = move || {
            let result = work();
            drop((permit, slot));
            result
        };
        self.host.spawn_blocking(kept).await
    }

    /// Runs `work`, which reads a few values from disk, on a blocking thread. A task of its own waits for the turn,
    /// because a connection does not poll its calls while its client is not reading.
    pub(crate) async fn read_disk<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = oneshot::channel();
        let free = Arc::clone(&self.disk_reads_free);
        let host = self.host.clone();
        let _task = self.host.spawn(async move {
            let permit = free.acquire_owned().await;
            let (result, _permit) = host.spawn_blocking(move || (work(), permit)).await;
            drop(done.send(result));
        });
        result.await.expect("a read has panicked")
    }

    /// Keeps values that have been read from disk in memory for a while.
    pub(crate) fn keep_values(&self, values: Vec<Bytes>) {
        self.recent_values.lock().unwrap_or_else(PoisonError::into_inner).keep(values);
    }

    fn submit(
        &self,
        caller: Caller,
        origin: Option<Origin>,
        stages: Option<&Stages>,
        request: Request,
    ) -> Result<PendingCall<'_>, Status> {
        if origin.is_some_and(|origin| self.exceeds_share(origin.connection)) {
            return Err(Status::TooManyRequests);
        }
        let slot = Arc::clone(&self.calls_free).try_acquire_owned().map_err(|_| Status::TooManyRequests)?;
        let call = CallId(self.next_call.fetch_add(1, Ordering::Relaxed));
        let deadline = self.host.now() + self.timeout;
        let (mut waiting, answered) = Waiting::new(slot);
        waiting.demand = origin.and_then(|origin| Demand::of(&request, origin));
        waiting.stages = stages.cloned();
        self.inbox.enqueue(Item::Call { call, caller, deadline, request, waiting });
        Ok(PendingCall { inbox: &self.inbox, call: Some(call), answered })
    }

    /// Counts a call against its connection's share while places are scarce. The fair queues can evict only what the
    /// node has taken from the inbox, and a flood can fill all places before that.
    fn exceeds_share(&self, connection: Connection) -> bool {
        let free = self.calls_free.available_permits();
        free < self.calls_max / SCARCE_PARTS && self.inbox.count_call(connection) > free.div_ceil(SHARE_PARTS)
    }

    /// Returns the request timeout (contract, section 1).
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Allocates an ID for a new watch stream.
    pub fn new_stream(&self) -> StreamId {
        StreamId(self.next_stream.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns how many requests may be pending.
    pub(crate) fn calls_max(&self) -> usize {
        self.calls_max
    }

    /// Returns the number of pending requests.
    pub fn waiting(&self) -> usize {
        self.calls_max.saturating_sub(self.calls_free.available_permits())
    }

    /// Returns the number of open watch streams.
    pub fn streams_open(&self) -> usize {
        self.budgets.watch_streams.saturating_sub(self.streams_free.available_permits())
    }

    /// Adds an item to the node's input queue.
    pub fn enqueue(&self, item: impl Into<Item>) {
        self.inbox.enqueue(item.into());
    }

    /// Returns the node's current status.
    pub fn status(&self) -> NodeStatus {
        *self.published.status().borrow()
    }

    /// Returns the node's published state.
    pub fn published(&self) -> &Published {
        &self.published
    }

    /// Returns whether this member is a learner.
    pub fn is_learner(&self) -> bool {
        let own = self.status().member;
        self.view().members().any(|member| member.id == own.0 && member.is_learner)
    }

    /// Returns an immutable view of the store at this member's applied index.
    pub fn view(&self) -> StoreView {
        self.published.view()
    }

    /// Waits until the node has caught up enough after its start to serve reads. Never returns if it exits first.
    pub async fn caught_up(&self) {
        let mut status = self.published.status();
        if status.wait_for(|status| status.readiness >= Readiness::CaughtUp).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Waits until the node has halted or exited.
    pub async fn gone(&self) {
        // An error means that the status channel is closed, so the node has exited.
        let _ = self.published.status().wait_for(|status| status.phase == Phase::Halted).await;
    }

    /// Returns the host, which provides the clock and spawns tasks.
    pub fn host(&self) -> &Host {
        &self.host
    }
}

/// Returns whether a short read may need a value that is on disk.
fn may_read_disk(request: &ReadRequest, view: &StoreView) -> bool {
    match request {
        ReadRequest::Range(range) => view.may_read_disk(&range.key, range.revision),
        _ => view.has_value_files() && Planner::takes(request),
    }
}

/// Returns whether a read is known to touch few keys, so that it can run on the calling task.
fn is_short(request: &ReadRequest) -> bool {
    match request {
        ReadRequest::Range(range) => range.range_end.is_empty(),
        ReadRequest::Txn(txn) if txn.compare.iter().any(|compare| !compare.range_end.is_empty()) => false,
        ReadRequest::Txn(txn) => txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
            Some(Op::RequestRange(range)) => range.range_end.is_empty(),
            // Nested transactions are rare, so treat them as long instead of inspecting them.
            _ => false,
        }),
        ReadRequest::DeleteRange(_) | ReadRequest::LeaseLeases { .. } => false,
        ReadRequest::LeaseTimeToLive { request, .. } => !request.keys,
        ReadRequest::MemberList | ReadRequest::Alarm(_) | ReadRequest::Hash | ReadRequest::Downgrade => true,
        ReadRequest::AuthStatus | ReadRequest::UserGet(_) | ReadRequest::RoleGet(_) => true,
        ReadRequest::HashKv(_) | ReadRequest::UserList | ReadRequest::RoleList => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::fake_node::FakeNode;
    use detcd_core::StoreView;
    use detcd_core::proto::etcdserverpb::{RequestOp, TxnRequest};

    #[tokio::test]
    async fn a_call_that_is_dropped_is_cancelled_and_one_too_many_is_refused() {
        let fake = FakeNode::new(1);
        let request = || Request::Status(Default::default());
        let mut first = Box::pin(fake.calls.call(Caller::Nobody, request()));
        assert!(tokio::time::timeout(Duration::ZERO, &mut first).await.is_err());
        assert_eq!(fake.calls.call(Caller::Nobody, request()).await, Err(Status::TooManyRequests));
        drop(first);
        let items = fake.take();
        let [Item::Call { call, .. }, Item::Input { input: Input::Cancel { call: cancelled }, .. }] = &items[..] else {
            panic!("{items:?}");
        };
        assert_eq!(call, cancelled);
    }

    #[tokio::test]
    async fn a_flood_that_the_node_has_not_seen_leaves_places_for_other_connections() {
        let fake = FakeNode::new(20_000);
        let submit = |connection| {
            let origin = Origin { connection: Connection::Unix(connection), timeout: None };
            fake.calls.submit(Caller::Nobody, Some(origin), None, Request::Range(Default::default())).is_ok()
        };
        let accepted = |connection, calls| (0..calls).filter(|_| submit(connection)).count();
        let flood: usize = (0..50).map(|connection| accepted(connection, 5_000)).sum();
        assert!(flood > 18_750, "only {flood} calls were accepted");
        assert!((50..150).all(submit), "a connection with one call is refused");
        assert!(!submit(49));
        let _in_the_node = fake.take();
        assert!(submit(49), "the share is not renewed");
    }

    #[tokio::test]
    async fn cancelled_calls_keep_their_permits_until_the_node_has_seen_the_cancellation() {
        let fake = FakeNode::new(3);
        let request = || Request::Status(Default::default());
        for _ in 0..10 {
            let mut call = Box::pin(fake.calls.call(Caller::Nobody, request()));
            // The call is queued, or rejected for lack of a permit. Either way, the client then cancels it.
            let _ = tokio::time::timeout(Duration::ZERO, &mut call).await;
        }
        let items = fake.take();
        assert_eq!(items.len(), 6, "three calls and their ends, whatever clients do: {items:?}");
        assert_eq!(fake.calls.call(Caller::Nobody, request()).await, Err(Status::TooManyRequests));
        drop(items);
        assert_eq!(fake.calls.calls_free.available_permits(), 3);
    }

    #[test]
    fn a_long_read_counts_until_it_has_ended_even_if_its_client_went_away() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build();
        runtime.expect("a runtime").block_on(async {
            let fake = FakeNode::new(1);
            // Occupy the only blocking thread, so that the read stays queued.
            let (finish, finished) = std::sync::mpsc::channel::<()>();
            let busy = tokio::task::spawn_blocking(move || finished.recv());
            let range = RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
            let mut call = Box::pin(fake.calls.call(Caller::Nobody, Request::Range(range.clone())));
            assert!(poll_once(&mut call).is_none());
            let Some(Item::Call { waiting, .. }) = fake.take().pop() else { panic!("a call is expected") };
            let request = ReadRequest::Range(range);
            let view = StoreView::default();
            waiting.answer(Answer::Read { request, view, header: Default::default() });
            assert!(poll_once(&mut call).is_none(), "it waits for a thread");
            drop(call);
            let free = || (fake.calls.long_reads_free.available_permits(), fake.calls.calls_free.available_permits());
            assert_eq!(free(), (LONG_READS_MAX - 1, 0), "the read still has to run");
            finish.send(()).expect("it waits for this");
            busy.await.expect("no panic").expect("it was released");
            // The only blocking thread runs jobs in order, so the read has finished when this has.
            tokio::task::spawn_blocking(|| {}).await.expect("no panic");
            assert_eq!(free(), (LONG_READS_MAX, 1));
        });
    }

    /// Polls a future once, and returns its output if it is ready.
    fn poll_once<F: Future + Unpin>(future: &mut F) -> Option<F::Output> {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        match std::pin::Pin::new(future).poll(&mut context) {
            std::task::Poll::Ready(output) => Some(output),
            std::task::Poll::Pending => None,
        }
    }

    #[tokio::test]
    async fn the_future_of_a_pending_call_does_not_store_its_request() {
        let fake = FakeNode::new(1);
        let call = fake.calls.call(Caller::Nobody, Request::Status(Default::default()));
        assert!(matches!(fake.take()[..], [Item::Call { .. }]), "the node has it already");
        assert!(size_of_val(&call) < size_of::<Request>(), "{} bytes", size_of_val(&call));
    }

    #[tokio::test]
    async fn an_answered_call_is_not_cancelled_and_releases_its_permit() {
        let fake = FakeNode::new(1);
        for _ in 0..3 {
            let mut call = Box::pin(fake.calls.call(Caller::Nobody, Request::Status(Default::default())));
            assert!(tokio::time::timeout(Duration::ZERO, &mut call).await.is_err());
            let Some(Item::Call { waiting, .. }) = fake.take().pop() else { panic!("a call is expected") };
            waiting.answer(Answer::Reply(Err(Status::NoLeader)));
            assert_eq!(call.await, Err(Status::NoLeader));
            assert!(fake.take().is_empty());
        }
    }

    #[test]
    fn reads_of_single_keys_are_short_and_those_of_ranges_are_not() {
        for (end, expected) in [("", true), ("z", false)] {
            let request = RangeRequest { range_end: end.into(), limit: 1, ..Default::default() };
            let op = RequestOp { request: Some(Op::RequestRange(request.clone())) };
            let txn = TxnRequest { success: vec![op], ..Default::default() };
            assert_eq!(is_short(&ReadRequest::Range(request)), expected, "{end:?}");
            assert_eq!(is_short(&ReadRequest::Txn(txn)), expected, "{end:?}");
        }
    }
}
