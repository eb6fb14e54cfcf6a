//! The task of an HTTP/2 connection. Each round reads the available input, polls the calls that are ready, and writes
//! their output in one batch. It also enforces timeouts, keepalives and the memory budget.
//!
//! A unary call passes through `read`, `begin` (its headers) and `body` (its message, which goes to [`Service::one`]).
//! When the service's future is ready, `poll_response` encodes the response, and `write` sends it.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use http::StatusCode;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::unconstrained;
use tokio::time::{Instant, Sleep};

use super::panics::catch_panic;
use super::running::{self, Intake, Running, Work};
use super::{LINGER, Server, plain};
use crate::connection::{Connection, Event, Failure};
use crate::frame::Reason;
use crate::grpc::{self, Code, Encoding, MessageDecoder, Status};
use crate::limits::{ConnectionConfig, STALL_TIMEOUT, UNSENT_BYTES_MAX};
use crate::memory::Usage;
use crate::messages::channel;
use crate::ready::{CallWaker, Ready};
use crate::request::Request;
use crate::service::{Call, Method, Peer, Report, RequestCount, Service, Transport};

/// The size of one read from the socket.
const READ_BYTES: usize = 32 << 10;
/// Output of this size is written at once. For less, the task first yields, so that more responses can join the write.
const WRITE_BATCH_BYTES: usize = 8 << 10;
/// The task yields to other connections after this many rounds, or after this many new requests.
const ROUNDS_MAX: usize = 8;
const REQUESTS_MAX: usize = 64;
/// The timer's interval when no deadline is pending.
const SLEEP_MAX: Duration = Duration::from_secs(3600);
/// How often a connection that is paused by the memory budget checks it again.
const MEMORY_PAUSE: Duration = Duration::from_millis(100);
/// While the process is low on memory, a client may leave this much unread for longer than this.
const SCARCE_UNSENT_BYTES_MAX: usize = 1 << 20;
const SCARCE_STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The pseudo stream ID whose waker stands for the timer and the shutdown signal. No request has this ID.
const HOUSEKEEPING: u32 = 0;
/// The maximum number of wakers that are kept for reuse.
const SPARE_MAX: usize = 64;

struct Http2<'a, S: Service, IO> {
    server: &'a Server<S>,
    io: &'a mut IO,
    peer: Arc<Peer>,
    transport: Transport,
    connection: Connection,
    /// Whether the client has made a non-gRPC request.
    has_plain_requests: bool,
    /// The requests in progress, by stream ID. They are boxed because the map moves values on insertion and removal.
    running: BTreeMap<u32, Box<Running>>,
    ready: Arc<Ready>,
    housekeeping: Waker,
    /// The calls that are ready to be polled. `deferred` collects those that backpressure holds back during a round.
    ready_calls: Vec<Arc<CallWaker>>,
    deferred: Vec<Arc<CallWaker>>,
    spare: Vec<(Arc<CallWaker>, Waker)>,
    /// Memory that is charged to the budget: incomplete messages, request headers, and messages that the service has
    /// not read yet, in this order.
    assembling_bytes: usize,
    head_bytes: usize,
    waiting_bytes: Arc<AtomicUsize>,
    usage: Usage,
    /// The number of requests that started in the current poll.
    requests: usize,
    begun: Instant,
    now: Duration,
    timer: Pin<Box<Sleep>>,
    timer_at: Duration,
    /// The preface, frame or header block that the client has left incomplete, and since when.
    incomplete: Option<(u64, Duration)>,
    /// Since when at least one request message has been incomplete, without interruption.
    assembles_since: Option<Duration>,
    /// Since when output has been pending without the client reading any. Progress is detected by comparing the
    /// connection's count with `sent_body_bytes`.
    write_stalled_since: Option<Duration>,
    sent_body_bytes: u64,
    /// The connection's unsent bytes at the start of the current poll.
    unsent_bytes: usize,
    received_at: Duration,
    pinged_at: Option<Duration>,
    /// The size of the write buffer when the task last yielded to batch more output.
    batched_bytes: usize,
    /// The result with which the connection closes, once its output is written.
    end: Option<io::Result<()>>,
}

/// Serves an HTTP/2 connection. `preface` holds the bytes that were already read from `io`.
pub async fn serve<S: Service, IO: AsyncRead + AsyncWrite + Unpin>(
    server: &Server<S>,
    preface: &[u8],
    io: &mut IO,
    peer: Peer,
    transport: Transport,
    stopping: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let mut stopping = pin!(stopping);
    let mut http2 = Http2::new(server, io, peer, transport);
    http2.receive_bytes(preface);
    // The task yields by its own limits. With tokio's cooperative budget exhausted, it would poll calls that then
    // return `Pending` without progress.
    unconstrained(poll_fn(|cx| http2.poll(cx, stopping.as_mut()))).await
}

impl<'a, S: Service, IO: AsyncRead + AsyncWrite + Unpin> Http2<'a, S, IO> {
    fn new(server: &'a Server<S>, io: &'a mut IO, peer: Peer, transport: Transport) -> Self {
        let ready = Arc::new(Ready::default());
        let housekeeping = CallWaker::new(&ready, HOUSEKEEPING);
        let begun = Instant::now();
        let mut connection = Connection::new(server.config);
        connection.share_through(&server.memory);
        if !transport.limits_pings {
            connection.allow_all_pings();
        }
        Http2 {
            server,
            io,
            peer: Arc::new(peer),
            transport,
            connection,
            has_plain_requests: false,
            running: BTreeMap::new(),
            ready,
            housekeeping: Waker::from(Arc::clone(&housekeeping)),
            ready_calls: vec![housekeeping],
            deferred: Vec::new(),
            spare: Vec::new(),
            assembling_bytes: 0,
            head_bytes: 0,
            waiting_bytes: Arc::default(),
            usage: Usage::new(&server.memory),
            requests: 0,
            begun,
            now: Duration::ZERO,
            timer: Box::pin(tokio::time::sleep_until(begun + STALL_TIMEOUT)),
            timer_at: STALL_TIMEOUT,
            incomplete: None,
            assembles_since: None,
            write_stalled_since: None,
            sent_body_bytes: 0,
            unsent_bytes: 0,
            received_at: Duration::ZERO,
            pinged_at: None,
            batched_bytes: 0,
            end: None,
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>, mut stopping: Pin<&mut impl Future<Output = ()>>) -> Poll<io::Result<()>> {
        self.ready.register(cx.waker());
        self.now = self.begun.elapsed();
        self.unsent_bytes = self.connection.unsent_bytes();
        self.requests = 0;
        for round in 0.. {
            let has_read = self.end.is_none() && !self.connection.is_full() && self.read(cx);
            self.ready.take(&mut self.ready_calls);
            let has_polled = self.poll_ready_calls(stopping.as_mut());
            let has_sent = self.send();
            self.update_usage();
            if !has_read && !has_polled && !has_sent {
                break;
            }
            if round == ROUNDS_MAX || self.requests >= REQUESTS_MAX {
                cx.waker().wake_by_ref();
                break;
            }
        }
        if let Some(next) = self.connection.reset_lingering(self.now) {
            self.wake_within(next - self.now);
        }
        if self.end.is_none() && self.connection.is_drained() {
            self.end = Some(Ok(()));
        }
        let written = self.write(cx);
        // The write has released memory and buffer space, so paused calls may be able to continue.
        self.update_usage();
        if written.is_pending()
            && !self.ready_calls.is_empty()
            && !self.connection.is_full()
            && !self.is_paused_for_memory()
        {
            cx.waker().wake_by_ref();
        }
        written
    }

    /// Reads from the socket once, and processes the bytes. Returns `false` if the read would block.
    fn read(&mut self, cx: &mut Context<'_>) -> bool {
        let mut space = [MaybeUninit::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut space);
        match Pin::new(&mut *self.io).poll_read(cx, &mut buffer) {
            Poll::Pending => return false,
            Poll::Ready(Err(error)) => self.end = Some(Err(error)),
            Poll::Ready(Ok(())) if buffer.filled().is_empty() => self.end = Some(Ok(())),
            Poll::Ready(Ok(())) => self.receive_bytes(buffer.filled()),
        }
        true
    }

    fn receive_bytes(&mut self, mut input: &[u8]) {
        self.received_at = self.now;
        self.pinged_at = None;
        while self.end.is_none() {
            match self.connection.receive(self.now, &mut input) {
                Ok(Some(event)) => self.on_event(event),
                Ok(None) => break,
                Err(failure) => self.fail(failure),
            }
        }
        self.incomplete = match (self.connection.incomplete_input(), self.incomplete) {
            (Some(item), Some((before, since))) if item == before => Some((item, since)),
            (current, _) => current.map(|item| (item, self.now)),
        };
        if self.incomplete.is_some() {
            self.wake_within(STALL_TIMEOUT);
        }
        if let Some(silence) = self.server.config.silence_max {
            self.wake_within(silence);
        }
    }

    fn fail(&mut self, failure: Failure) {
        self.connection.fail(failure);
        self.end = Some(Err(io::Error::other(failure)));
    }

    fn on_event(&mut self, event: Event<'_>) {
        match event {
            Event::Begun { stream, request, is_last } => self.begin(stream, request, is_last),
            Event::Body { stream, bytes, is_last } => self.body(stream, bytes, is_last),
            Event::Canceled { stream } => self.finish(stream, Code::Cancelled),
        }
    }

    fn begin(&mut self, number: u32, request: Request, is_last: bool) {
        if self.server.service.is_refusing() {
            return self.connection.reset(number, Reason::RefusedStream);
        }
        let (call_waker, waker) = match self.spare.pop() {
            Some(spare) => spare,
            None => {
                let call_waker = CallWaker::new(&self.ready, number);
                (Arc::clone(&call_waker), Waker::from(call_waker))
            }
        };
        call_waker.reuse(number);
        let path = request.path.clone();
        let head_bytes = request.held_bytes();
        let is_call = grpc::is_call(request.field("content-type"));
        let is_head = request.method == "HEAD";
        let timeout = request.field("grpc-timeout").filter(|_| is_call).and_then(grpc::timeout);
        let method = if is_call { Some(self.server.service.find(&path)) } else { None };
        let (intake, work) = match &method {
            Some(Ok(method)) => self.begin_call(*method, request, timeout),
            Some(Err(status)) => refused(status.clone()),
            None => self.begin_plain(number, &request, is_last),
        };
        // Read the clock again: `self.now` is from the start of this poll, so the deadline would expire before the
        // client's own, and the client might retry.
        let deadline = timeout.map(|timeout| self.begun.elapsed() + timeout);
        if let Some(timeout) = timeout {
            self.wake_within(timeout);
        }
        if !matches!(work, Work::Waiting) {
            self.ready_calls.push(Arc::clone(&call_waker));
        }
        let method = method.and_then(Result::ok);
        let peer = Arc::clone(&self.peer);
        let took = Duration::ZERO;
        let report = Report { method, path, code: Code::Ok, received_bytes: 0, sent_bytes: 0, peer, took };
        let begun = self.now;
        let running = Running {
            intake,
            work,
            call_waker,
            waker,
            begun,
            deadline,
            error: None,
            is_call,
            is_head,
            head_bytes,
            report,
        };
        self.running.insert(number, Box::new(running));
        self.requests += 1;
        self.head_bytes += head_bytes;
        if is_last {
            self.body(number, &[], true);
        } else {
            self.enforce_memory_budget(number);
        }
    }

    fn begin_call(&mut self, method: Method, request: Request, timeout: Option<Duration>) -> (Intake, Work) {
        self.server.service.begun(method);
        let decoder = match Encoding::named(request.field("grpc-encoding")) {
            Ok(encoding) => MessageDecoder::new(encoding, self.server.message_bytes_max),
            Err(status) => return refused(status),
        };
        let call = Call { method, request, peer: Arc::clone(&self.peer), timeout };
        if method.asks == RequestCount::Once {
            return (Intake::One(Some(call), decoder), Work::Waiting);
        }
        let (sender, messages) = channel(Arc::clone(&self.waiting_bytes));
        let path = call.request.path.clone();
        match catch_panic(&path, || self.server.service.many(call, messages)) {
            Ok(answers) => (Intake::Many(sender, decoder), answers.into()),
            Err(status) => refused(status),
        }
    }

    fn begin_plain(&mut self, number: u32, request: &Request, is_last: bool) -> (Intake, Work) {
        self.has_plain_requests = true;
        self.connection.allow_lingering(number);
        let refused =
            |status, text| (Intake::Nothing, Work::Plain(Box::pin(std::future::ready(plain::text(status, text)))));
        let (sender, body) = channel(Arc::clone(&self.waiting_bytes));
        let Some(converted) = plain::request(request, Arc::clone(&self.peer), self.transport, body) else {
            return refused(StatusCode::BAD_REQUEST, "malformed request\n");
        };
        if !is_last && request.field("expect").is_some_and(|value| value.eq_ignore_ascii_case(b"100-continue")) {
            self.connection.head(number, 100, &[], false);
        }
        match catch_panic(&request.path, || Work::Plain(Box::pin(self.server.service.plain(converted)))) {
            Ok(work) => (Intake::Plain(sender), work),
            Err(_) => refused(StatusCode::INTERNAL_SERVER_ERROR, ""),
        }
    }

    /// Passes received body bytes to the call on stream `number`. `is_last` marks the end of the request.
    fn body(&mut self, number: u32, bytes: &[u8], is_last: bool) {
        let Some(running) = self.running.get_mut(&number) else { return };
        running.report.received_bytes += bytes.len() as u64;
        self.assembling_bytes -= running.intake.held_bytes();
        let was_waiting = matches!(running.work, Work::Waiting);
        let (taken, window) = running.receive_body(bytes, is_last, self.server);
        self.assembling_bytes += running.intake.held_bytes();
        if was_waiting && !matches!(running.work, Work::Waiting) {
            self.ready_calls.push(Arc::clone(&running.call_waker));
        }
        self.connection.taken(number, window);
        match taken {
            Err(status) => self.refuse(number, status),
            Ok(()) => self.enforce_memory_budget(number),
        }
        self.assembles_since = match self.assembling_bytes {
            0 => None,
            _ => self.assembles_since.or(Some(self.now)),
        };
        if self.assembles_since.is_some() {
            self.wake_within(STALL_TIMEOUT);
        }
    }

    /// Rejects an incomplete request if the connection exceeds its share of the memory budget.
    fn enforce_memory_budget(&mut self, number: u32) {
        let Some(running) = self.running.get(&number) else { return };
        let is_growing = running.intake.held_bytes() > 0
            || matches!(running.work, Work::Waiting)
            || matches!(running.intake, Intake::Plain(_));
        if is_growing {
            self.update_usage();
            // Unsent responses pause the connection instead.
            let holds_requests = self.request_bytes() > self.usage.share_bytes() / 2;
            if holds_requests && self.usage.exceeds_share() && self.server.memory.has_many_requests() {
                self.refuse(
                    number,
                    Status::new(Code::ResourceExhausted, "the server's memory budget for requests is exhausted"),
                );
            }
        }
    }

    /// Fails a request with `status`, which comes from the transport and not from the service.
    fn refuse(&mut self, number: u32, status: Status) {
        let Some(running) = self.running.get_mut(&number) else { return };
        // A message is partly sent. Delay the error until it is complete, or the client would see "unexpected EOF"
        // instead of the status.
        if matches!(running.work, Work::Many(_, Some(_))) {
            self.assembling_bytes -= std::mem::replace(&mut running.intake, Intake::Nothing).held_bytes();
            running.error.get_or_insert(status);
            running.deadline = None;
            return;
        }
        let has_begun = running.has_begun();
        let code = status.code;
        match running.is_call {
            true => running::end(&mut self.connection, number, has_begun, &Err(status)),
            false if has_begun => self.connection.reset(number, Reason::Cancel),
            false => self.connection.head(number, 503, &[], true),
        }
        self.finish(number, code);
    }

    /// Polls the ready calls, deferring the rest once the write buffer or the memory budget is exhausted. Returns
    /// whether it polled any.
    fn poll_ready_calls(&mut self, mut stopping: Pin<&mut impl Future<Output = ()>>) -> bool {
        let mut ready_calls = std::mem::take(&mut self.ready_calls);
        let mut has_taken = false;
        for call_waker in ready_calls.drain(..) {
            let is_housekeeping = call_waker.number() == HOUSEKEEPING;
            let produced_bytes = self.connection.unsent_bytes().saturating_sub(self.unsent_bytes);
            if !is_housekeeping
                && (self.connection.is_full() || self.is_paused_for_memory() || produced_bytes >= UNSENT_BYTES_MAX)
            {
                self.deferred.push(call_waker);
                continue;
            }
            has_taken = true;
            match call_waker.turn() {
                HOUSEKEEPING => self.poll_shutdown_and_timers(stopping.as_mut()),
                number => self.poll_response(number),
            }
            self.update_usage();
        }
        // Deferred calls stay ahead of those that became ready during this round.
        ready_calls.append(&mut self.deferred);
        ready_calls.append(&mut self.ready_calls);
        self.ready_calls = ready_calls;
        has_taken
    }

    /// Returns whether the connection is over its memory share and has unsent output. Its calls are then paused until
    /// the client reads.
    fn is_paused_for_memory(&self) -> bool {
        self.connection.unsent_bytes() > 0 && self.usage.exceeds_share()
    }

    fn holds_much(&self) -> bool {
        self.connection.unsent_bytes() > SCARCE_UNSENT_BYTES_MAX
    }

    fn poll_response(&mut self, number: u32) {
        let Some(running) = self.running.get_mut(&number) else { return };
        if let Intake::Many(sender, _) | Intake::Plain(sender) = &mut running.intake {
            let window = sender.release_window(0, &running.waker);
            self.connection.taken(number, window);
        }
        if let Some(code) = running.poll_response(number, &mut self.connection) {
            self.finish(number, code);
        } else if self.connection.is_full() {
            // The call may have stopped at the full write buffer, and nothing else would wake it.
            self.ready_calls.push(Arc::clone(&running.call_waker));
        }
    }

    /// Moves response data into the write buffer as flow control allows. Schedules each call whose data is now all
    /// sent, and returns whether there was one.
    fn send(&mut self) -> bool {
        let before = self.ready_calls.len();
        let running = &self.running;
        let ready_calls = &mut self.ready_calls;
        self.connection
            .send(|number| ready_calls.extend(running.get(&number).map(|running| Arc::clone(&running.call_waker))));
        ready_calls.len() > before
    }

    fn request_bytes(&self) -> usize {
        self.assembling_bytes + self.head_bytes + self.waiting_bytes.load(Ordering::Relaxed)
    }

    fn update_usage(&mut self) {
        let request_bytes = self.request_bytes();
        let shared_bytes = self.connection.shared_bytes();
        let own_bytes = self.connection.held_bytes() - shared_bytes + request_bytes;
        self.usage.set_in_detail(own_bytes, request_bytes, shared_bytes);
        if !self.ready_calls.is_empty() && self.is_paused_for_memory() {
            self.wake_within(MEMORY_PAUSE);
        }
    }

    /// Makes the timer fire no later than `time` from now.
    fn wake_within(&mut self, time: Duration) {
        let at = self.now + time;
        if at < self.timer_at {
            self.timer_at = at;
            self.timer.as_mut().reset(self.begun + at);
            self.housekeeping.wake_by_ref();
        }
    }

    /// Starts a graceful shutdown if the server is stopping, and handles the timer if it has fired.
    fn poll_shutdown_and_timers(&mut self, stopping: Pin<&mut impl Future<Output = ()>>) {
        let housekeeping = self.housekeeping.clone();
        let context = &mut Context::from_waker(&housekeeping);
        if !self.connection.is_draining() && stopping.poll(context).is_ready() {
            self.connection.drain();
            self.pinged_at = Some(self.now);
            self.wake_within(self.server.config.sign_time_max);
        }
        while self.timer.as_mut().poll(context).is_ready() {
            self.now = self.begun.elapsed();
            let next = self.run_timers();
            self.timer_at = next;
            self.timer.as_mut().reset(self.begun + next);
        }
    }

    /// Enforces the call deadlines, stall timeouts and keepalives that are due. Returns when the next one is due.
    fn run_timers(&mut self) -> Duration {
        let now = self.now;
        let is_late = |deadline: Option<Duration>| deadline.is_some_and(|deadline| deadline <= now);
        let late: Vec<u32> =
            self.running.iter().filter(|(_, running)| is_late(running.deadline)).map(|(number, _)| *number).collect();
        for number in late {
            self.refuse(number, Status::new(Code::DeadlineExceeded, "context deadline exceeded"));
        }
        let incomplete_since = self.incomplete.map(|(_, since)| since);
        if is_late(incomplete_since.map(|since| since + STALL_TIMEOUT)) {
            self.fail(Failure { reason: Reason::EnhanceYourCalm, why: "timed out waiting for the rest of a frame" });
        }
        if is_late(self.assembles_since.map(|since| since + STALL_TIMEOUT)) && self.usage.exceeds_share() {
            let unfinished = self.running.iter().filter(|(_, running)| running.intake.held_bytes() > 0);
            for number in unfinished.map(|(number, _)| *number).collect::<Vec<_>>() {
                self.refuse(
                    number,
                    Status::new(Code::ResourceExhausted, "timed out waiting for the rest of the request"),
                );
            }
        }
        if is_late(self.write_stalled_since.map(|since| since + STALL_TIMEOUT))
            && (self.usage.exceeds_share() || self.has_plain_requests && !self.server.service.waits_for_slow_readers())
        {
            self.end = Some(Err(io::Error::other("the client stopped reading while memory is short")));
        }
        let holds_since = self.write_stalled_since.filter(|_| self.holds_much());
        if is_late(holds_since.map(|since| since + SCARCE_STALL_TIMEOUT)) && self.server.memory.is_scarce() {
            self.end = Some(Err(io::Error::other("the client stopped reading while memory is short")));
        }
        let ConnectionConfig { silence_max, sign_time_max, .. } = self.server.config;
        let ping_at = silence_max.map(|silence| self.received_at + silence);
        match self.pinged_at {
            Some(asked) if asked + sign_time_max <= now => self.end = Some(Err(io::ErrorKind::TimedOut.into())),
            None if is_late(ping_at) => {
                self.pinged_at = Some(now);
                self.connection.ping();
            }
            _ => {}
        }
        let silence = self.pinged_at.map(|asked| asked + sign_time_max).or(ping_at);
        // Memory may become short later, so a client that stays stalled is checked again.
        let stalled_since =
            self.write_stalled_since.map(|since| if since + STALL_TIMEOUT <= now { now } else { since });
        let stall_deadlines =
            [incomplete_since, self.assembles_since, stalled_since].into_iter().flatten().map(|at| at + STALL_TIMEOUT);
        let deadlines = self.running.values().filter_map(|running| running.deadline);
        let scarcity_check = holds_since.map(|_| now + SCARCE_STALL_TIMEOUT / 5);
        let next = deadlines.chain(stall_deadlines).chain(scarcity_check).chain(silence).filter(|at| *at > now).min();
        next.unwrap_or(now + SLEEP_MAX)
    }

    /// Writes the buffer to the socket, unless it is short and still growing. Returns `Ready` when the connection
    /// closes.
    fn write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let waiting = self.connection.unsent().len();
        if self.end.is_none() && (self.batched_bytes + 1..WRITE_BATCH_BYTES).contains(&waiting) {
            self.batched_bytes = waiting;
            yield_to_others(cx);
            return Poll::Pending;
        }
        self.batched_bytes = 0;
        let was_full = self.connection.is_full();
        let io = &mut *self.io;
        let out = self.connection.unsent();
        let written = out.write(|pieces| {
            let written = match pieces {
                [piece] => Pin::new(&mut *io).poll_write(cx, piece),
                _ => Pin::new(&mut *io).poll_write_vectored(cx, pieces),
            };
            match written {
                Poll::Ready(written) => written,
                Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
            }
        });
        // TLS buffers what the socket does not accept, until it is flushed.
        let flushed = Pin::new(&mut *io).poll_flush(cx);
        let is_all = out.is_empty();
        let written = match (written, flushed) {
            (Ok(written), Poll::Pending | Poll::Ready(Ok(()))) => written,
            (Err(error), _) | (_, Poll::Ready(Err(error))) => {
                return Poll::Ready(self.end.take().unwrap_or(Err(error)));
            }
        };
        // Do not wait forever to deliver the last frames to a client that has stopped reading.
        let is_given_up = self.write_stalled_since.is_some_and(|since| since + LINGER <= self.now);
        if (is_all || is_given_up)
            && let Some(end) = self.end.take()
        {
            return Poll::Ready(end);
        }
        let has_all = self.connection.unsent_bytes() == 0;
        // Reading only control frames, such as pings, does not count as progress.
        let has_taken = self.connection.sent_body_bytes() != self.sent_body_bytes || !is_all && written > 0;
        self.sent_body_bytes = self.connection.sent_body_bytes();
        self.write_stalled_since = match has_all {
            true => None,
            false if has_taken => Some(self.now),
            false => self.write_stalled_since.or(Some(self.now)),
        };
        if !has_all {
            let timeout = if self.holds_much() { SCARCE_STALL_TIMEOUT } else { STALL_TIMEOUT };
            self.wake_within(if self.end.is_some() { LINGER } else { timeout });
        }
        if was_full && !self.connection.is_full() {
            // The write buffer has space again, so paused reads and calls can continue.
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl<S: Service, IO> Http2<'_, S, IO> {
    /// Removes a finished or canceled request, releases its memory, and reports a gRPC call to the service.
    fn finish(&mut self, number: u32, code: Code) {
        let Some(running) = self.running.remove(&number) else { return };
        self.assembling_bytes -= running.intake.held_bytes();
        self.head_bytes -= running.head_bytes;
        let Running { call_waker, waker, work, intake, report, is_call, begun, .. } = *running;
        // These destructors run the service's code, which may panic.
        let _ = catch_panic(&report.path, || drop((work, intake)));
        if self.spare.len() < SPARE_MAX {
            self.spare.push((call_waker, waker));
        }
        if is_call {
            self.server.service.ended(Report { code, took: self.now.saturating_sub(begun), ..report });
        }
    }
}

impl<S: Service, IO> Drop for Http2<'_, S, IO> {
    fn drop(&mut self) {
        while let Some(number) = self.running.keys().next().copied() {
            self.finish(number, Code::Cancelled);
        }
    }
}

fn refused(status: Status) -> (Intake, Work) {
    (Intake::Nothing, Work::One(Box::pin(std::future::ready(Err(status)))))
}

/// Schedules the current task behind all other ready tasks, so that the responses that they produce join the same
/// write.
fn yield_to_others(cx: &mut Context<'_>) {
    // The first poll of `yield_now` schedules the wake-up, which is all that is needed here.
    let _ = pin!(tokio::task::yield_now()).poll(cx);
}
