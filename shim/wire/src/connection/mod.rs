//! The state machine of one HTTP/2 connection: it turns received bytes into events, and responses into bytes to send.
//! It does no I/O and reads no clock, so tests can script a client byte by byte.
//!
//! It implements RFC 9113 except for what a gRPC server does not need: there is no server push, and stream priorities
//! are ignored.

mod lingering;
mod receiving;
mod sending;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub use self::receiving::Event;
use self::receiving::Expected;
use self::sending::{AfterBody, Waiting};
use crate::frame::{self, Reason, flag, kind, setting};
use crate::hpack::{Decoder, Encoder};
use crate::limits::{
    CONNECTION_WINDOW_BYTES, ConnectionConfig, FIELDS_BYTES_MAX, IDLE_FRAMES, RESETS, RateLimit, STREAM_WINDOW_BYTES,
};
use crate::memory::Memory;
use crate::outgoing::Outgoing;

/// The initial flow-control window of a connection and of a stream, in both directions (RFC 9113, section 6.9.2).
const INITIAL_WINDOW_BYTES: u32 = 65_535;
/// The largest flow-control window that the protocol allows.
const WINDOW_BYTES_MAX: i64 = (1 << 31) - 1;
/// The highest possible stream ID.
const STREAM_ID_MAX: u32 = (1 << 31) - 1;
/// How many closed streams are remembered, so that frames that were in flight when the server reset one are ignored
/// instead of being treated as errors.
const CLOSED_STREAMS_MAX: usize = 256;
/// How many frames a client may send in reply to one DATA frame: WINDOW_UPDATEs for the stream and the connection, and
/// more of them if it reads in small pieces.
const REPLIES_PER_DATA: u64 = 4;
const DATA_BYTES_PER_REPLY: usize = 64;
/// The same for each stream: the first WINDOW_UPDATEs, and the frames that end it after the server has.
const REPLIES_PER_STREAM: u64 = 8;
/// The payload of the PING that follows the first GOAWAY. Its acknowledgement shows that the client has seen the
/// GOAWAY.
const DRAIN_PING: [u8; 8] = *b"draining";

/// A connection error: the connection must be closed with a GOAWAY frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The error code of the GOAWAY frame.
    pub reason: Reason,
    /// A description of the error, sent as the debug data of the GOAWAY frame.
    pub why: &'static str,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({:?})", self.why, self.reason)
    }
}

impl std::error::Error for Failure {}

fn protocol_error(why: &'static str) -> Failure {
    Failure { reason: Reason::ProtocolError, why }
}

/// The progress of a graceful shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Draining {
    No,
    /// The first GOAWAY was sent. The client may have opened more streams before receiving it.
    Announced,
    /// The client has acknowledged the PING after the GOAWAY. Later streams are ignored.
    Acknowledged,
}

/// An open stream. It is removed when its whole response is in the write buffer, or when it is reset.
#[derive(Debug)]
struct Stream {
    /// Whether the client has sent END_STREAM.
    is_request_complete: bool,
    /// How many more bytes the client may send on this stream.
    receive_window: i64,
    /// Consumed bytes that no WINDOW_UPDATE has returned to the client yet.
    taken: u32,
    /// How many bytes of the request's `content-length` have not arrived yet, if it has that header.
    announced: Option<u64>,
    /// How many more bytes the server may send on this stream.
    send_window: i64,
    /// Response body data that is not in the write buffer yet.
    waiting: VecDeque<Waiting>,
    rest: AfterBody,
    /// Whether the stream is in the connection's send queue.
    is_queued: bool,
    /// Whether it lingers if its response ends before its request.
    may_linger: bool,
    opened_at: Duration,
}

/// The protocol state of one server-side HTTP/2 connection.
#[derive(Debug)]
pub struct Connection {
    config: ConnectionConfig,
    expected: Expected,
    partial: Vec<u8>,
    /// How many prefaces, frames and header blocks have been parsed. See [`Connection::incomplete_input`].
    parsed_items: u64,
    reader: Decoder,
    encoder: Encoder,
    streams: BTreeMap<u32, Stream>,
    /// The highest stream ID that the client has used.
    last: u32,
    /// Recently closed streams, each with whether the server closed it while the client could still be sending.
    ended: VecDeque<(u32, bool)>,
    /// The lingering streams, each with the time of its reset. That is `None` right after the response or new input.
    lingering: BTreeMap<u32, Option<Duration>>,
    receive_window: i64,
    taken: u32,
    send_window: i64,
    /// The send window of a new stream: the client's SETTINGS_INITIAL_WINDOW_SIZE.
    initial_send_window: i64,
    /// The round-robin queue of streams that have body data to send. It may contain IDs of closed streams.
    queue: VecDeque<u32>,
    /// The total size of all streams' `waiting` data.
    waiting_bytes: usize,
    /// The budget to which long parts of that data are charged directly, and their total size.
    memory: Option<Arc<Memory>>,
    shared_bytes: usize,
    out: Outgoing,
    draining: Draining,
    resets: RateLimit,
    idle_frames: RateLimit,
    /// How many more frames may follow what the server has sent, without counting as idle.
    replies_due: u64,
    pings: Pings,
    /// The total number of response body bytes that were put into the write buffer.
    sent_body_bytes: u64,
}

/// grpc-go's keepalive enforcement policy, with etcd's settings: a client that repeatedly pings too soon, while the
/// server sends it no headers or data, is disconnected.
#[derive(Debug, Default)]
struct Pings {
    last: Option<Duration>,
    strikes: u32,
    /// Whether the server has sent headers or data since the last ping, which resets the strikes.
    is_excused: bool,
    /// Whether the client may ping as often as it likes.
    is_unlimited: bool,
}

impl Pings {
    const STRIKES_MAX: u32 = 2;
    /// The minimum interval between pings while no stream is open.
    const PAUSE_MIN: Duration = Duration::from_secs(2 * 3600);

    /// Records a ping, and returns whether the client must be disconnected. `pause_min` is the minimum interval between
    /// pings, or `None` if no stream is open.
    fn is_violation(&mut self, now: Duration, pause_min: Option<Duration>) -> bool {
        let last = self.last.replace(now);
        if std::mem::take(&mut self.is_excused) || self.is_unlimited {
            self.strikes = 0;
            return false;
        }
        let pause_min = pause_min.unwrap_or(Pings::PAUSE_MIN);
        self.strikes += u32::from(last.is_some_and(|last| now < last + pause_min));
        self.strikes > Pings::STRIKES_MAX
    }
}

impl Default for Connection {
    fn default() -> Connection {
        Connection::new(ConnectionConfig::default())
    }
}

impl Connection {
    /// Creates a connection with the server's initial SETTINGS frame already queued in [`Connection::unsent`].
    pub fn new(config: ConnectionConfig) -> Connection {
        let mut connection = Connection {
            config,
            expected: Expected::Preface,
            partial: Vec::new(),
            parsed_items: 0,
            reader: Decoder::default(),
            encoder: Encoder::default(),
            streams: BTreeMap::new(),
            last: 0,
            ended: VecDeque::new(),
            lingering: BTreeMap::new(),
            receive_window: CONNECTION_WINDOW_BYTES.into(),
            taken: 0,
            send_window: INITIAL_WINDOW_BYTES.into(),
            initial_send_window: INITIAL_WINDOW_BYTES.into(),
            queue: VecDeque::new(),
            waiting_bytes: 0,
            memory: None,
            shared_bytes: 0,
            out: Outgoing::default(),
            draining: Draining::No,
            resets: RESETS,
            idle_frames: IDLE_FRAMES,
            replies_due: 0,
            pings: Pings::default(),
            sent_body_bytes: 0,
        };
        connection.write_settings();
        connection
    }

    fn write_settings(&mut self) {
        let small = |number: usize| u32::try_from(number).expect("limits are small");
        let mut settings = Vec::new();
        for (number, value) in [
            (setting::MAX_CONCURRENT_STREAMS, small(self.config.streams_max)),
            (setting::INITIAL_WINDOW_SIZE, STREAM_WINDOW_BYTES),
            (setting::MAX_HEADER_LIST_SIZE, small(FIELDS_BYTES_MAX)),
        ] {
            settings.extend_from_slice(&number.to_be_bytes());
            settings.extend_from_slice(&value.to_be_bytes());
        }
        frame::write(self.out.buffer(), kind::SETTINGS, 0, 0, &settings);
        let more = CONNECTION_WINDOW_BYTES - INITIAL_WINDOW_BYTES;
        frame::write(self.out.buffer(), kind::WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
    }

    /// Returns the write buffer. The caller writes it to the socket, and removes what was written.
    pub fn unsent(&mut self) -> &mut Outgoing {
        &mut self.out
    }

    /// Returns the bytes buffered for this client: a partly received frame, plus unsent output.
    pub fn held_bytes(&self) -> usize {
        self.partial.len() + self.unsent_bytes()
    }

    /// Charges long parts of responses to `memory` from now on, once for all connections that have them.
    pub(crate) fn share_through(&mut self, memory: &Arc<Memory>) {
        self.memory = Some(Arc::clone(memory));
    }

    /// Returns how much of [`Connection::held_bytes`] is charged in that way.
    pub(crate) fn shared_bytes(&self) -> usize {
        self.shared_bytes
    }

    /// Returns the bytes of output not yet written to the socket, including data blocked by flow control.
    pub fn unsent_bytes(&self) -> usize {
        self.waiting_bytes + self.out.len()
    }

    /// Returns the total number of response body bytes that were put into the write buffer.
    pub fn sent_body_bytes(&self) -> u64 {
        self.sent_body_bytes
    }

    /// Returns `Some` while the client is in the middle of the preface, a header block or a non-DATA frame. The number
    /// changes from one such item to the next, so the caller can time out a client that stalls on the same one.
    pub fn incomplete_input(&self) -> Option<u64> {
        let is_partial = !matches!(self.expected, Expected::Head | Expected::Body { .. }) || !self.partial.is_empty();
        is_partial.then_some(self.parsed_items)
    }

    /// Turns off the keepalive enforcement policy, so that every ping is answered.
    pub fn allow_all_pings(&mut self) {
        self.pings.is_unlimited = true;
    }

    /// Queues a keepalive PING.
    pub fn ping(&mut self) {
        frame::write(self.out.buffer(), kind::PING, 0, 0, b"alive?  ");
    }

    /// Starts a graceful shutdown: sends GOAWAY so that the client opens no more streams. Open streams run to
    /// completion.
    pub fn drain(&mut self) {
        if self.draining == Draining::No {
            self.draining = Draining::Announced;
            self.write_goaway(STREAM_ID_MAX, Reason::NoError, "");
            frame::write(self.out.buffer(), kind::PING, 0, 0, &DRAIN_PING);
        }
    }

    /// Returns whether a graceful shutdown has started.
    pub fn is_draining(&self) -> bool {
        self.draining != Draining::No
    }

    /// Returns whether a graceful shutdown is complete: the client has seen the GOAWAY, and all streams have finished.
    pub fn is_drained(&self) -> bool {
        self.draining == Draining::Acknowledged && self.streams.is_empty()
    }

    /// Handles a PING acknowledgement. If it is that of the shutdown PING, sends the final GOAWAY.
    fn on_ping_ack(&mut self, payload: &[u8]) {
        if self.draining == Draining::Announced && payload == DRAIN_PING {
            self.draining = Draining::Acknowledged;
            self.write_goaway(self.last, Reason::NoError, "");
        }
    }

    /// Queues a GOAWAY frame that reports `failure` to the client.
    pub fn fail(&mut self, failure: Failure) {
        self.write_goaway(self.last, failure.reason, failure.why);
    }

    fn write_goaway(&mut self, last: u32, reason: Reason, why: &str) {
        let payload = [&last.to_be_bytes(), &(reason as u32).to_be_bytes(), why.as_bytes()].concat();
        frame::write(self.out.buffer(), kind::GOAWAY, 0, 0, &payload);
    }

    /// Closes the stream, if it is open, and queues a RST_STREAM frame with `reason`.
    pub fn reset(&mut self, stream: u32, reason: Reason) {
        if self.remove(stream).is_some() {
            self.remember_closed(stream, true);
        }
        self.stop_lingering(stream);
        frame::write(self.out.buffer(), kind::RST_STREAM, 0, stream, &(reason as u32).to_be_bytes());
    }

    fn remove(&mut self, number: u32) -> Option<Stream> {
        let stream = self.streams.remove(&number)?;
        for waiting in &stream.waiting {
            self.waiting_bytes -= waiting.bytes.len();
            self.shared_bytes -= waiting.shared_bytes();
        }
        if self.queue.len() > 2 * self.streams.len() + CLOSED_STREAMS_MAX {
            self.queue.retain(|number| self.streams.contains_key(number));
        }
        Some(stream)
    }

    /// Adds a stream to the recently closed ones. `is_early` means that the client may still be sending on it.
    fn remember_closed(&mut self, stream: u32, is_early: bool) {
        if self.ended.len() == CLOSED_STREAMS_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back((stream, is_early));
    }

    /// Closes a stream whose response is complete.
    fn finish(&mut self, number: u32) {
        let Some(stream) = self.remove(number) else { return };
        if stream.is_request_complete {
            self.remember_closed(number, false);
        } else if stream.may_linger && self.lingering.len() < CLOSED_STREAMS_MAX {
            self.start_lingering(number);
        } else {
            self.remember_closed(number, true);
            // Ask the client to stop sending the request (RFC 9113, section 8.1).
            self.reset(number, Reason::NoError);
        }
    }

    /// Reports that `bytes` bytes of the request on stream `number` were consumed. Queues a WINDOW_UPDATE once half of
    /// the stream's window can be returned.
    pub fn taken(&mut self, number: u32, bytes: usize) {
        let Some(stream) = self.streams.get_mut(&number).filter(|stream| !stream.is_request_complete) else { return };
        stream.taken += u32::try_from(bytes).expect("no more than a window");
        if stream.taken >= STREAM_WINDOW_BYTES / 2 {
            stream.receive_window += i64::from(stream.taken);
            let taken = std::mem::take(&mut stream.taken);
            frame::write(self.out.buffer(), kind::WINDOW_UPDATE, 0, number, &taken.to_be_bytes());
        }
    }

    /// Notes a DATA frame with a payload of `bytes` in the write buffer.
    fn count_data(&mut self, bytes: usize) {
        self.sent_body_bytes += bytes as u64;
        self.replies_due += REPLIES_PER_DATA + (bytes / DATA_BYTES_PER_REPLY) as u64;
        self.pings.is_excused = true;
    }

    fn acknowledge(&mut self, kind: u8, payload: &[u8]) {
        frame::write(self.out.buffer(), kind, flag::ACK, 0, payload);
    }
}
