//! The task of an HTTP/2 connection. Each round reads the available input, polls the calls that are ready, and writes
//! their output in one batch. It also enforces timeouts, keepalives and the memory budget.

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

/// How much is read at once.
const READ_BYTES: usize = 32 << 10;
/// So much is written without waiting for more.
const WORTH_A_CALL_BYTES: usize = 8 << 10;
/// How often a connection reads before others have their turn, and after how many new requests they have it anyway.
const ROUNDS_MAX: usize = 8;
const REQUESTS_MAX: usize = 64;
/// How long a connection sleeps at the most.
const SLEEP_MAX: Duration = Duration::from_secs(3600);
/// How soon a connection looks again whether it may hold more.
const MEMORY_PAUSE: Duration = Duration::from_millis(100);
/// The number of what is no call: time, and the server's end.
const HOUSEKEEPING: u32 = 0;
/// How many wakers are kept for later calls.
const SPARE_MAX: usize = 64;

struct Http2<'a, S: Service, IO> {
    server: &'a Server<S>,
    io: &'a mut IO,
    peer: Arc<Peer>,
    transport: Transport,
    connection: Connection,
    /// Whether the client has made a non-gRPC request.
    has_plain_requests: bool,
    /// In boxes, since a tree moves its values whenever one comes or goes.
    running: BTreeMap<u32, Box<Running>>,
    ready: Arc<Ready>,
    housekeeping: Waker,
    /// Calls that have something to do, and those that have to wait for their turn.
    turns: Vec<Arc<CallWaker>>,
    later: Vec<Arc<CallWaker>>,
    spare: Vec<(Arc<CallWaker>, Waker)>,
    /// What is kept of messages that are not whole, of the heads of requests, and of whole messages that nobody took.
    assembling_bytes: usize,
    head_bytes: usize,
    waiting_bytes: Arc<AtomicUsize>,
    usage: Usage,
    /// How many requests were begun in this turn.
    requests: usize,
    begun: Instant,
    now: Duration,
    alarm: Pin<Box<Sleep>>,
    alarm_at: Duration,
    /// What the client owes of what it has begun to say, and since when.
    owes: Option<(u64, Duration)>,
    /// Since when there is always a message that is not whole.
    assembles_since: Option<Duration>,
    /// Since when it takes nothing of what there is for it, and how much it had been told of bodies then.
    takes_nothing_since: Option<Duration>,
    sent_body_bytes: u64,
    /// What it had not taken when the turn began.
    unsent_bytes: usize,
    received_at: Duration,
    pinged_at: Option<Duration>,
    /// How much was waiting to be written when others were given their turn.
    gathered: usize,
    /// Why the connection ends when all is written.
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
    // It gives way to others by rules of its own; the runtime's would have it ask calls for nothing.
    unconstrained(poll_fn(|cx| http2.poll(cx, stopping.as_mut()))).await
}

impl<'a, S: Service, IO: AsyncRead + AsyncWrite + Unpin> Http2<'a, S, IO> {
    fn new(server: &'a Server<S>, io: &'a mut IO, peer: Peer, transport: Transport) -> Self {
        let ready = Arc::new(Ready::default());
        let housekeeping = CallWaker::new(&ready, HOUSEKEEPING);
        let begun = Instant::now();
        let mut connection = Connection::new(server.config);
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
            turns: vec![housekeeping],
            later: Vec::new(),
            spare: Vec::new(),
            assembling_bytes: 0,
            head_bytes: 0,
            waiting_bytes: Arc::default(),
            usage: Usage::new(&server.memory),
            requests: 0,
            begun,
            now: Duration::ZERO,
            alarm: Box::pin(tokio::time::sleep_until(begun + STALL_TIMEOUT)),
            alarm_at: STALL_TIMEOUT,
            owes: None,
            assembles_since: None,
            takes_nothing_since: None,
            sent_body_bytes: 0,
            unsent_bytes: 0,
            received_at: Duration::ZERO,
            pinged_at: None,
            gathered: 0,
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
            self.ready.take(&mut self.turns);
            let took_turns = self.take_turns(stopping.as_mut());
            let has_sent = self.send();
            self.hold();
            if !has_read && !took_turns && !has_sent {
                break;
            }
            if round == ROUNDS_MAX || self.requests >= REQUESTS_MAX {
                cx.waker().wake_by_ref();
                break;
            }
        }
        if self.end.is_none() && self.connection.is_drained() {
            self.end = Some(Ok(()));
        }
        let written = self.write(cx);
        // What is out is not held any more, and there may be room for those who had to wait.
        self.hold();
        if written.is_pending() && !self.turns.is_empty() && !self.connection.is_full() && !self.hoards() {
            cx.waker().wake_by_ref();
        }
        written
    }

    /// Reads once. Whether anything came, or the end.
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

    fn receive_bytes(&mut self, mut words: &[u8]) {
        (self.received_at, self.pinged_at) = (self.now, None);
        while self.end.is_none() {
            match self.connection.receive(self.now, &mut words) {
                Ok(Some(event)) => self.happened(event),
                Ok(None) => break,
                Err(failure) => self.fail(failure),
            }
        }
        self.owes = match (self.connection.incomplete_input(), self.owes) {
            (Some(words), Some((before, since))) if words == before => Some((words, since)),
            (owed, _) => owed.map(|words| (words, self.now)),
        };
        if self.owes.is_some() {
            self.wake_within(STALL_TIMEOUT);
        }
    }

    fn fail(&mut self, failure: Failure) {
        self.connection.fail(failure);
        self.end = Some(Err(io::Error::other(failure)));
    }

    fn happened(&mut self, event: Event<'_>) {
        match event {
            Event::Begun { stream, request, is_last } => self.begin(stream, request, is_last),
            Event::Body { stream, bytes, is_last } => self.body(stream, bytes, is_last),
            Event::Canceled { stream } => self.over(stream, Code::Cancelled),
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
        let (path, head_bytes) = (request.path.clone(), request.held_bytes());
        let (is_call, is_head) = (grpc::is_call(request.field("content-type")), request.method == "HEAD");
        let timeout = request.field("grpc-timeout").filter(|_| is_call).and_then(grpc::timeout);
        let method = if is_call { Some(self.server.service.find(&path)) } else { None };
        let (intake, work) = match &method {
            Some(Ok(method)) => self.begin_call(*method, request, timeout),
            Some(Err(status)) => refused(status.clone()),
            None => self.begin_plain(number, &request, is_last),
        };
        // Not from the beginning of this turn on: who is told too early that the time is over may ask again.
        let deadline = timeout.map(|timeout| self.begun.elapsed() + timeout);
        if let Some(timeout) = timeout {
            self.wake_within(timeout);
        }
        if !matches!(work, Work::Waiting) {
            self.turns.push(Arc::clone(&call_waker));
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
            self.expect_memory(number);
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
        let (taken, room) = running.receive_body(bytes, is_last, self.server);
        self.assembling_bytes += running.intake.held_bytes();
        if was_waiting && !matches!(running.work, Work::Waiting) {
            self.turns.push(Arc::clone(&running.call_waker));
        }
        self.connection.taken(number, room);
        match taken {
            Err(status) => self.refuse(number, status),
            Ok(()) => self.expect_memory(number),
        }
        self.assembles_since = match self.assembling_bytes {
            0 => None,
            _ => self.assembles_since.or(Some(self.now)),
        };
        if self.assembles_since.is_some() {
            self.wake_within(STALL_TIMEOUT);
        }
    }

    /// Refuses a request that is not whole if there is no memory for the rest of it.
    fn expect_memory(&mut self, number: u32) {
        let Some(running) = self.running.get(&number) else { return };
        let is_growing = running.intake.held_bytes() > 0
            || matches!(running.work, Work::Waiting)
            || matches!(running.intake, Intake::Plain(_));
        if is_growing {
            self.hold();
            if self.usage.is_too_much() {
                self.refuse(
                    number,
                    Status::new(Code::ResourceExhausted, "the server's memory budget for requests is exhausted"),
                );
            }
        }
    }

    /// Ends a call with a reason of the server's.
    fn refuse(&mut self, number: u32, status: Status) {
        let Some(running) = self.running.get_mut(&number) else { return };
        // Trailers within a message reach a gRPC client as "unexpected EOF", without their status.
        if matches!(running.work, Work::Many(_, Some(_))) {
            self.assembling_bytes -= std::mem::replace(&mut running.intake, Intake::Nothing).held_bytes();
            running.error.get_or_insert(status);
            running.deadline = None;
            return;
        }
        let (has_begun, code) = (running.has_begun(), status.code);
        match running.is_call {
            true => running::end(&mut self.connection, number, has_begun, &Err(status)),
            false if has_begun => self.connection.reset(number, Reason::Cancel),
            false => self.connection.head(number, 503, &[], true),
        }
        self.over(number, code);
    }

    /// Goes on with what is ready, as long as there is room for what comes of it; whether there was anything.
    fn take_turns(&mut self, mut stopping: Pin<&mut impl Future<Output = ()>>) -> bool {
        let mut turns = std::mem::take(&mut self.turns);
        let mut has_taken = false;
        for call_waker in turns.drain(..) {
            let is_housekeeping = call_waker.number() == HOUSEKEEPING;
            let has_made = self.connection.unsent_bytes().saturating_sub(self.unsent_bytes);
            if !is_housekeeping && (self.connection.is_full() || self.hoards() || has_made >= UNSENT_BYTES_MAX) {
                self.later.push(call_waker);
                continue;
            }
            has_taken = true;
            match call_waker.turn() {
                HOUSEKEEPING => self.poll_shutdown_and_timers(stopping.as_mut()),
                number => self.poll_response(number),
            }
            self.hold();
        }
        // Those that became ready meanwhile come behind.
        turns.append(&mut self.later);
        turns.append(&mut self.turns);
        self.turns = turns;
        has_taken
    }

    /// Whether the client has to take something before more is made for it.
    fn hoards(&self) -> bool {
        self.connection.unsent_bytes() > 0 && self.usage.is_too_much()
    }

    fn poll_response(&mut self, number: u32) {
        let Some(running) = self.running.get_mut(&number) else { return };
        if let Intake::Many(sender, _) | Intake::Plain(sender) = &mut running.intake {
            let room = sender.room(0, &running.waker);
            self.connection.taken(number, room);
        }
        if let Some(code) = running.poll_response(number, &mut self.connection) {
            self.over(number, code);
        } else if self.connection.is_full() {
            // It may have stopped for want of room.
            self.turns.push(Arc::clone(&running.call_waker));
        }
    }

    /// Writes answers as far as the client takes them. Who has told all has another turn; whether there is anybody.
    fn send(&mut self) -> bool {
        let before = self.turns.len();
        let (running, turns) = (&self.running, &mut self.turns);
        self.connection
            .send(|number| turns.extend(running.get(&number).map(|running| Arc::clone(&running.call_waker))));
        turns.len() > before
    }

    fn hold(&mut self) {
        let waiting = self.waiting_bytes.load(Ordering::Relaxed);
        self.usage.set(self.connection.held_bytes() + self.assembling_bytes + self.head_bytes + waiting);
        if !self.turns.is_empty() && self.hoards() {
            self.wake_within(MEMORY_PAUSE);
        }
    }

    /// Has the connection look at the time when so much has gone by, or before.
    fn wake_within(&mut self, time: Duration) {
        let at = self.now + time;
        if at < self.alarm_at {
            self.alarm_at = at;
            self.alarm.as_mut().reset(self.begun + at);
            self.housekeeping.wake_by_ref();
        }
    }

    /// Looks whether the server stops, and what time it is.
    fn poll_shutdown_and_timers(&mut self, stopping: Pin<&mut impl Future<Output = ()>>) {
        let housekeeping = self.housekeeping.clone();
        let context = &mut Context::from_waker(&housekeeping);
        if !self.connection.is_draining() && stopping.poll(context).is_ready() {
            self.connection.drain();
            self.pinged_at = Some(self.now);
            self.wake_within(self.server.config.sign_time_max);
        }
        while self.alarm.as_mut().poll(context).is_ready() {
            self.now = self.begun.elapsed();
            let next = self.next_alarm();
            self.alarm_at = next;
            self.alarm.as_mut().reset(self.begun + next);
        }
    }

    /// Does what time demands, and says when it demands more.
    fn next_alarm(&mut self) -> Duration {
        let now = self.now;
        let is_late = |deadline: Option<Duration>| deadline.is_some_and(|deadline| deadline <= now);
        let late: Vec<u32> =
            self.running.iter().filter(|(_, running)| is_late(running.deadline)).map(|(number, _)| *number).collect();
        for number in late {
            self.refuse(number, Status::new(Code::DeadlineExceeded, "context deadline exceeded"));
        }
        let owes_since = self.owes.map(|(_, since)| since);
        if is_late(owes_since.map(|since| since + STALL_TIMEOUT)) {
            self.fail(Failure { reason: Reason::EnhanceYourCalm, why: "timed out waiting for the rest of a frame" });
        }
        if is_late(self.assembles_since.map(|since| since + STALL_TIMEOUT)) && self.usage.is_too_much() {
            let unfinished = self.running.iter().filter(|(_, running)| running.intake.held_bytes() > 0);
            for number in unfinished.map(|(number, _)| *number).collect::<Vec<_>>() {
                self.refuse(
                    number,
                    Status::new(Code::ResourceExhausted, "timed out waiting for the rest of the request"),
                );
            }
        }
        if is_late(self.takes_nothing_since.map(|since| since + STALL_TIMEOUT))
            && (self.usage.is_too_much() || self.has_plain_requests && !self.server.service.waits_for_slow_readers())
        {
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
            self.takes_nothing_since.map(|since| if since + STALL_TIMEOUT <= now { now } else { since });
        let stall_deadlines =
            [owes_since, self.assembles_since, stalled_since].into_iter().flatten().map(|at| at + STALL_TIMEOUT);
        let deadlines = self.running.values().filter_map(|running| running.deadline);
        let next = deadlines.chain(stall_deadlines).chain(silence).filter(|at| *at > now).min();
        next.unwrap_or(now + SLEEP_MAX)
    }

    /// Writes everything, unless more is about to come. Tells the end when all is out.
    fn write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let waiting = self.connection.unsent().len();
        if self.end.is_none() && (self.gathered + 1..WORTH_A_CALL_BYTES).contains(&waiting) {
            self.gathered = waiting;
            after_others(cx);
            return Poll::Pending;
        }
        self.gathered = 0;
        let was_full = self.connection.is_full();
        let (io, out) = (&mut *self.io, self.connection.unsent());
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
        // TLS takes more than the socket does, and keeps it until it is asked again.
        let flushed = Pin::new(&mut *io).poll_flush(cx);
        let is_all = out.is_empty();
        let written = match (written, flushed) {
            (Ok(written), Poll::Pending | Poll::Ready(Ok(()))) => written,
            (Err(error), _) | (_, Poll::Ready(Err(error))) => {
                return Poll::Ready(self.end.take().unwrap_or(Err(error)));
            }
        };
        // Who takes nothing does not get the last words, either.
        let is_given_up = self.takes_nothing_since.is_some_and(|since| since + LINGER <= self.now);
        if (is_all || is_given_up)
            && let Some(end) = self.end.take()
        {
            return Poll::Ready(end);
        }
        let has_all = self.connection.unsent_bytes() == 0;
        // To take pings alone is no progress.
        let has_taken = self.connection.sent_body_bytes() != self.sent_body_bytes || !is_all && written > 0;
        self.sent_body_bytes = self.connection.sent_body_bytes();
        self.takes_nothing_since = match has_all {
            true => None,
            false if has_taken => Some(self.now),
            false => self.takes_nothing_since.or(Some(self.now)),
        };
        if !has_all {
            self.wake_within(if self.end.is_some() { LINGER } else { STALL_TIMEOUT });
        }
        if was_full && !self.connection.is_full() {
            // There is room again for what had to wait.
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl<S: Service, IO> Http2<'_, S, IO> {
    /// Lets go of a call.
    fn over(&mut self, number: u32, code: Code) {
        let Some(running) = self.running.remove(&number) else { return };
        self.assembling_bytes -= running.intake.held_bytes();
        self.head_bytes -= running.head_bytes;
        let Running { call_waker, waker, work, intake, report, is_call, begun, .. } = *running;
        // What is dropped here is the service's.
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
            self.over(number, Code::Cancelled);
        }
    }
}

fn refused(status: Status) -> (Intake, Work) {
    (Intake::Nothing, Work::One(Box::pin(std::future::ready(Err(status)))))
}

/// Has the task that is polled with `cx` polled again when the others that are ready now have had their turn: what they
/// give the connection to say goes with the rest.
fn after_others(cx: &mut Context<'_>) {
    // Its second poll would end the pause; the first one asks for it.
    let _ = pin!(tokio::task::yield_now()).poll(cx);
}
