//! Drills of the limits on streams, header blocks and pings (contract, section 1), with a client that writes its own
//! HTTP/2 frames.

// `anonymous_watch_streams` requires: 1 Watch streams
// `anonymous_watch_streams` forbids: 1 Watch streams
// `cancellations` requires: 1 Calls cancelled by the client
// `cancellations` forbids: 1 Calls cancelled by the client
// `header_blocks` requires: 1 Metadata of a call
// `header_blocks` forbids: 1 Metadata of a call
// `idle_hours` requires: 1 Client pings; 1 Idle time
// `idle_hours` forbids: 1 Client pings; 1 Idle time
// `ping_intervals` requires: 1 Client pings
// `ping_intervals` forbids: 1 Client pings
// `stream_limit` requires: 1 Concurrent calls and streams
// `stream_limit` forbids: 1 Concurrent calls and streams
// `watch_streams` requires: 1 Watch streams
// `watch_streams` forbids: 1 Watch streams

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use detcd_sim::history::Nanos;

use super::{expect, refused};
use crate::clients::Transport;
use crate::clients::frames::{
    self, CONTINUATION, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, REFUSED_STREAM, RST_STREAM, SETTINGS, encode,
};
use crate::clients::raw::{Call, End, KEEP_ALIVE, Method, Session, WATCH};
use crate::drills::connections::{ACK, DELAY_MAX, METADATA_BYTES_MAX, closing, next_frame, opening};
use crate::drills::streams::watch_keys;
use crate::drills::{Drill, DrillResult, or_retry, skip_unless};
use crate::flags;
use crate::host::world::{MS, SECOND, sleep, within};

const CANCEL_BURST: u64 = 16_384;
const CANCELS_PER_MS: u64 = 10;
const PING_INTERVAL_MIN: Nanos = 5 * SECOND;
const IDLE_TIME: Nanos = 2 * 3_600 * SECOND;
const PING_TIMEOUT: Nanos = 20 * SECOND;
const WATCH_STREAMS_MAX: usize = 65_536;
const ANONYMOUS_WATCH_STREAMS_MAX: usize = 1_024;

const CANCEL: u32 = 8;
const ENHANCE_YOUR_CALM: u32 = 11;
const FRAME_BYTES_MAX: usize = 16 << 10;
/// What each field adds to the size of the metadata, besides its name and value (RFC 9113, section 6.5.2).
const FIELD_BYTES: usize = 32;
/// How many calls are opened at once. A connection above its share of memory revisits all of them for each response.
const BATCH: usize = 64;
const EXCHANGE_TIME_MAX: Nanos = 20 * SECOND;

/// A connection whose calls are all of one method, and have no messages.
pub(super) struct Http2 {
    transport: Transport,
    calls: u32,
}

/// What a member has sent in return for some frames.
#[derive(Debug, Default, PartialEq, Eq)]
struct Reactions {
    /// The number of responses that have begun, and of those that have ended.
    opened: usize,
    ended: usize,
    /// The error codes of the streams that it has reset.
    resets: Vec<u32>,
    /// The last stream, the error code and the text with which it has closed the connection.
    goaway: Option<(u32, u32, String)>,
}

impl Reactions {
    fn opened(opened: usize) -> Reactions {
        Reactions { opened, ..Reactions::default() }
    }

    fn has_too_many_pings(&self) -> bool {
        matches!(&self.goaway, Some((_, ENHANCE_YOUR_CALM, text)) if text == "too_many_pings")
    }
}

/// Encodes a literal field (RFC 7541, section 6.2), which enters the dynamic table if it `is_indexed`.
fn field(name: &str, value: &str, is_indexed: bool) -> Vec<u8> {
    let mut bytes = [&[u8::from(is_indexed) << 6, name.len() as u8], name.as_bytes()].concat();
    bytes.push(value.len().min(127) as u8);
    if let Some(rest) = value.len().checked_sub(127) {
        prost::encoding::encode_varint(rest as u64, &mut bytes);
    }
    [&bytes, value.as_bytes()].concat()
}

fn fields(method: Method) -> [(&'static str, String); 4] {
    let path = format!("/{}", method.0);
    [
        (":method", "POST".into()),
        (":scheme", "http".into()),
        (":path", path),
        ("content-type", "application/grpc".into()),
    ]
}

/// The header block that repeats the four [`fields`] of a connection's first call.
const REPEATED: &[u8] = b"\xc1\xc0\xbf\xbe";

fn cancel(stream: u32) -> Vec<u8> {
    encode((RST_STREAM, 0, stream, &CANCEL.to_be_bytes()))
}

impl Http2 {
    /// Connects, and waits until the member serves the connection.
    pub(super) async fn open(drill: &Drill) -> DrillResult<Http2> {
        let mut http2 = Http2 { transport: drill.open_with(frames::PREFACE).await?, calls: 0 };
        http2.exchange(&[], 0).await.map(|_| http2)
    }

    fn last_stream(&self) -> u32 {
        2 * self.calls - 1
    }

    /// Returns the frames that begin the next call with this header block.
    fn headers(&mut self, block: &[u8]) -> Vec<u8> {
        self.calls += 1;
        let last = (block.len() - 1) / FRAME_BYTES_MAX;
        let frame = |(n, part)| {
            let (kind, flags) = (if n == 0 { HEADERS } else { CONTINUATION }, if n == last { END_HEADERS } else { 0 });
            encode((kind, flags, self.last_stream(), part))
        };
        block.chunks(FRAME_BYTES_MAX).enumerate().map(frame).collect::<Vec<_>>().concat()
    }

    /// Returns the frame that begins the next call.
    fn call(&mut self, method: Method) -> Vec<u8> {
        match self.calls {
            0 => self.headers(&fields(method).map(|(name, value)| field(name, &value, true)).concat()),
            _ => self.headers(REPEATED),
        }
    }

    /// Sends frames. Reads until the member has processed them and has answered `calls` calls, or sends GOAWAY.
    async fn exchange(&mut self, bytes: &[u8], calls: usize) -> DrillResult<Reactions> {
        let exchange = async {
            // After a failed write, the GOAWAY may still be there.
            frames::write(&mut self.transport, &[bytes, &encode((SETTINGS, 0, 0, b""))].concat()).await;
            let (mut found, mut is_processed) = (Reactions::default(), false);
            while found.goaway.is_none() && !(is_processed && found.opened + found.ended + found.resets.len() >= calls)
            {
                let (kind, flags, _, payload) = frames::read(&mut self.transport).await?;
                let number = |offset: usize| Some(u32::from_be_bytes(*payload.get(offset..)?.first_chunk()?));
                match kind {
                    SETTINGS => is_processed |= flags & ACK != 0,
                    HEADERS if flags & END_STREAM == 0 => found.opened += 1,
                    HEADERS => found.ended += 1,
                    RST_STREAM => found.resets.extend(number(0).filter(|code| *code != 0)),
                    GOAWAY => found.goaway = Some((number(0)?, number(4)?, payload[8..].escape_ascii().to_string())),
                    _ => {}
                }
            }
            Some(found)
        };
        or_retry(within(EXCHANGE_TIME_MAX, exchange).await.flatten(), "an exchange of frames")
    }

    /// Opens `count` calls, all of which the member must serve.
    async fn open_calls(&mut self, method: Method, count: usize) -> DrillResult {
        for batch in (0..count).step_by(BATCH).map(|done| BATCH.min(count - done)) {
            let bytes = (0..batch).map(|_| self.call(method)).collect::<Vec<_>>().concat();
            let found = self.exchange(&bytes, batch).await?;
            expect(&format!("{} calls on a connection", self.calls), found, Reactions::opened(batch))?;
        }
        Ok(())
    }

    /// Opens `count` calls, and cancels each at once.
    async fn cancel_calls(&mut self, count: u64) -> DrillResult<Reactions> {
        let bytes = (0..count).flat_map(|_| [self.call(KEEP_ALIVE), cancel(self.last_stream())]);
        let bytes = bytes.collect::<Vec<_>>().concat();
        self.exchange(&bytes, 0).await
    }

    /// Sends `count` pings, each after a pause, and returns whether the last one is too many. No earlier one may be.
    async fn ping(&mut self, count: usize, pause: Nanos) -> DrillResult<bool> {
        for n in 1..=count {
            sleep(pause).await;
            if self.exchange(&encode((PING, 0, 0, b"8 bytes!")), 0).await?.has_too_many_pings() {
                ensure!(n == count, "ping {n} of {count} at intervals of {} ms is too many", pause / MS);
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn check_closed(&mut self) -> DrillResult {
        or_retry(within(DELAY_MAX, closing(&mut self.transport)).await, "closing the connection after GOAWAY")
    }
}

/// A connection has any number of calls at a time. One beyond `--max-concurrent-streams` is refused, and the others go
/// on.
pub(super) async fn stream_limit(drill: &Drill) -> DrillResult {
    drill.once_in(8)?;
    drill.skip_on_slow_links()?;
    let mut http2 = Http2::open(drill).await?;
    let Some(streams_max) = flags::streams_max(&drill.world, drill.machine) else {
        return http2.open_calls(KEEP_ALIVE, 16_400).await;
    };
    http2.open_calls(KEEP_ALIVE, streams_max as usize).await?;
    let surplus = http2.call(KEEP_ALIVE);
    let found = http2.exchange(&surplus, 1).await?;
    let expected = Reactions { resets: vec![REFUSED_STREAM], ..Reactions::default() };
    ensure!(found == expected, "a call beyond the limit of a connection gets {found:?}");
    http2.exchange(&cancel(1), 0).await?;
    http2.open_calls(KEEP_ALIVE, 1).await
}

/// A client may cancel a burst of 16,384 calls, and then 10,000 per second. One that cancels more is disconnected.
pub(super) async fn cancellations(drill: &Drill) -> DrillResult {
    const BATCH_CALLS: u64 = 2_000;
    drill.once_in(8)?;
    // The client must be able to cancel several times as fast as it may. A call and its cancellation take 26 bytes.
    let batch_time = drill.transfer_time(26 * BATCH_CALLS as usize) + drill.round_trip();
    skip_unless(4 * batch_time / MS * CANCELS_PER_MS < BATCH_CALLS)?;
    let (mut http2, began) = (Http2::open(drill).await?, drill.world.now());
    let mut found = http2.cancel_calls(CANCEL_BURST).await?;
    ensure!(found.goaway.is_none(), "a burst of {CANCEL_BURST} cancellations gets {found:?}");
    let pause_ms = 100 + drill.pick(0, 300) as u64;
    sleep(pause_ms * MS).await;
    let allowed_max = || CANCEL_BURST + CANCELS_PER_MS * ((drill.world.now() - began) / MS + 1);
    while found.goaway.is_none() {
        ensure!(u64::from(http2.calls) <= allowed_max(), "{} cancellations are allowed", http2.calls);
        retry_unless!(u64::from(http2.calls) < 3 * CANCEL_BURST, "the client cancels too slowly");
        found = http2.cancel_calls(BATCH_CALLS).await?;
    }
    let (last, code, _) = found.goaway.unwrap_or_default();
    let (allowed, expected) = (u64::from(last / 2), CANCEL_BURST + CANCELS_PER_MS * (pause_ms - 1)..=allowed_max());
    ensure!(expected.contains(&allowed), "{allowed} cancellations are allowed instead of {expected:?}");
    ensure!(code == ENHANCE_YOUR_CALM, "too many cancellations get the error code {code}");
    http2.check_closed().await
}

/// Metadata of 64 KiB is served. More fails the call, and closes the connection if the header block is larger, too.
pub(super) async fn header_blocks(drill: &Drill) -> DrillResult {
    drill.skip_on_slow_links()?;
    let block = |padding: usize| {
        let fields = fields(KEEP_ALIVE).into_iter().chain([("padding", "a".repeat(padding))]);
        fields.map(|(name, value)| field(name, &value, false)).collect::<Vec<_>>().concat()
    };
    let decoded: usize = fields(KEEP_ALIVE).iter().map(|(name, value)| name.len() + value.len() + FIELD_BYTES).sum();
    let served_max = METADATA_BYTES_MAX - decoded - "padding".len() - FIELD_BYTES;
    let read_max = served_max + METADATA_BYTES_MAX - block(served_max).len();
    let mut http2 = Http2::open(drill).await?;
    for (padding, ended) in [(served_max + 1, 1), (read_max, 1), (served_max, 0)] {
        let bytes = http2.headers(&block(padding));
        let found = http2.exchange(&bytes, 1).await?;
        ensure!(
            found == Reactions { ended, ..Reactions::opened(1 - ended) },
            "a field of {padding} bytes gets {found:?}"
        );
    }
    let bytes = http2.headers(&block(read_max + 1));
    let found = http2.exchange(&bytes, 1).await?;
    ensure!(matches!(found.goaway, Some((_, ENHANCE_YOUR_CALM, _))), "too long a header block gets {found:?}");
    http2.check_closed().await
}

/// Without TLS, the third early ping since the last response is too many. During a call, one is early within 5 s.
pub(super) async fn ping_intervals(drill: &Drill) -> DrillResult {
    drill.skip_on_slow_links()?;
    let (mut http2, is_limited) = (Http2::open(drill).await?, !drill.world.settings.has_tls);
    let (is_too_many, is_expected) = match drill.is_thorough(1).then(|| drill.pick(0, 4)) {
        Some(0) => (http2.ping(4, PING_INTERVAL_MIN + MS).await?, is_limited),
        Some(1) => {
            http2.open_calls(KEEP_ALIVE, 1).await?;
            (http2.ping(4, PING_INTERVAL_MIN + MS).await?, false)
        }
        Some(2) => {
            http2.open_calls(KEEP_ALIVE, 1).await?;
            (http2.ping(4, PING_INTERVAL_MIN - 500 * MS).await?, is_limited)
        }
        _ => {
            http2.ping(3, 0).await?;
            http2.open_calls(KEEP_ALIVE, 1).await?;
            (http2.ping(4, 0).await?, is_limited)
        }
    };
    ensure!(is_expected || !is_too_many, "pings that are allowed are too many");
    retry_unless!(is_too_many || !is_expected, "the third early ping is allowed");
    if is_too_many { http2.check_closed().await } else { Ok(()) }
}

/// By default, an idle client gets a ping after 2 h, and has 20 s to answer. It may itself ping as rarely.
pub(super) async fn idle_hours(drill: &Drill) -> DrillResult {
    // Two hours of heartbeats would be too costly.
    skip_unless(drill.world.plan.nodes.count() == 1 && !flags::has_keepalive(&drill.world, drill.machine))?;
    drill.once_in(8)?;
    let (began, mut silent) = (drill.world.now(), drill.open_with(&opening()).await?);
    let (mut answering, mut early, mut patient) =
        (Http2::open(drill).await?, Http2::open(drill).await?, Http2::open(drill).await?);
    ensure!(!early.ping(3, 0).await? && !patient.ping(3, 0).await?, "three pings are too many");
    let pinged = drill.check_timeout("the silence before a ping", began, IDLE_TIME, next_frame(&mut silent, PING));
    let (pinged, is_too_many) = tokio::join!(biased; pinged, early.ping(1, IDLE_TIME - 5 * SECOND));
    or_retry(pinged?, "the keepalive ping")?;
    expect("a ping before 2 h is too many", is_too_many?, !drill.world.settings.has_tls)?;
    let ping = within(DELAY_MAX, next_frame(&mut answering.transport, PING)).await.flatten();
    let answer = encode((PING, ACK, 0, &or_retry(ping, "the keepalive ping")?));
    drill.world.sleep_until(began + IDLE_TIME + PING_TIMEOUT - DELAY_MAX).await;
    answering.exchange(&answer, 0).await?;
    ensure!(!patient.ping(1, 0).await?, "a ping after 2 h is too many");
    drill.check_timeout("an unanswered ping", began, IDLE_TIME + PING_TIMEOUT, closing(silent)).await?;
    sleep(DELAY_MAX).await;
    answering.open_calls(KEEP_ALIVE, 1).await
}

/// Opens a watch stream, and waits until a request on it is answered.
async fn watch(drill: &Drill, session: &Session<'_>) -> Result<Call, End> {
    let mut call = session.open(WATCH).await?;
    call.send(&watch_keys(drill, 1));
    call.receive::<pb::WatchResponse>().await.map(|_| call)
}

/// Checks that the member serves `limit` watch streams of clients without a token, and no more until one ends. Returns
/// the streams.
async fn check_watch_limit(drill: &Drill, limit: usize) -> DrillResult<(Vec<Http2>, Call)> {
    // The tasks of a connection's streams all end at once, and the executor is slow with thousands of ready tasks.
    const CALLS_MAX: usize = 256;
    drill.skip_on_slow_links()?;
    drill.wait_for_no_clients().await?;
    let mut connections = Vec::<Http2>::new();
    for done in (0..limit - 1).step_by(CALLS_MAX) {
        let mut http2 = Http2::open(drill).await?;
        http2.open_calls(WATCH, CALLS_MAX.min(limit - 1 - done)).await?;
        connections.push(http2);
    }
    let session = drill.grpc().await?.with(Vec::new());
    let last = watch(drill, &session).await?;
    refused(&format!("watch stream {}", limit + 1), watch(drill, &session).await, Status::TooManyRequests)?;
    drop(last);
    sleep(200 * MS).await;
    Ok((connections, watch(drill, &session).await?))
}

/// A member serves as many watch streams as its memory allows, which in a simulation is 65,536.
pub(super) async fn watch_streams(drill: &Drill) -> DrillResult {
    // The connections are silent meanwhile, and would not answer keepalive pings.
    skip_unless(!drill.view().auth().is_enabled() && !flags::has_keepalive(&drill.world, drill.machine))?;
    drill.once_in(64)?;
    for connection in check_watch_limit(drill, WATCH_STREAMS_MAX).await?.0 {
        drop(connection);
        sleep(2 * MS).await;
    }
    Ok(())
}

/// With auth enabled, unauthenticated clients get 1,024 watch streams. Users get further ones.
pub(super) async fn anonymous_watch_streams(drill: &Drill) -> DrillResult {
    skip_unless(drill.view().auth().is_enabled())?;
    let _streams = check_watch_limit(drill, ANONYMOUS_WATCH_STREAMS_MAX).await?;
    Ok(watch(drill, &drill.grpc().await?).await.map(drop)?)
}
