//! Drills of the timeouts and the memory of the JSON gateway, and of how WebSockets close (contract, section 3).

// `close_codes` requires: 3 WebSocket
// `close_codes` forbids: 3 WebSocket
// `cut_off_responses` forbids: 3 JSON gateway; 3 WebSocket
// `gateway_memory` requires: 3 JSON gateway
// `gateway_memory` forbids: 3 JSON gateway; 3 WebSocket
// `gateway_timeouts` requires: 3 JSON gateway
// `gateway_timeouts` forbids: 3 JSON gateway
// `lingering` requires: 3 WebSocket
// `lingering` forbids: 3 WebSocket

use detcd::usual_limits::TEXT_BYTES_MIN;
use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use detcd_sim::history::Nanos;
use http::header::CONTENT_LENGTH;
use tokio::io::AsyncReadExt as _;

use super::{KEYS, expect, refused};
use crate::clients::raw::websocket::{self, CLOSE, CONTINUATION, FIN, PING, TEXT, frame};
use crate::clients::raw::{Call, End, KEEP_ALIVE, Protocol, RANGE, encode};
use crate::clients::{Transport, frames};
use crate::drills::connections::{DELAY_MAX, STALL_TIMEOUT};
use crate::drills::messages::noise;
use crate::drills::{Drill, DrillResult, or_retry, skip_unless};
use crate::host::tcp::{CLIENT_PORT, METRICS_PORT};
use crate::host::world::{MS, SECOND, host_name, sleep, within};

const MESSAGE_TIME_MAX: Nanos = 30 * SECOND;
/// How long a member discards input after its last output: while the client is silent, in all, and if it cannot wait.
const LINGER_SILENCE: Nanos = 75 * SECOND;
const LINGER_MAX: Nanos = 600 * SECOND;
const LINGER_MIN: Nanos = SECOND;
/// More than a drill's other requests and responses take of the gateway's memory.
const SPARE_BYTES: usize = 64 << 10;

/// An HTTP/1.1 connection, after the head of its first response.
pub(super) struct Http1 {
    pub transport: Transport,
    pub head: String,
    /// The number of the TCP connection.
    number: u64,
}

impl Http1 {
    /// Sends a request without a body. `line` is its method and path.
    pub async fn request(drill: &Drill, port: u16, line: &str, fields: &[(&str, &str)]) -> DrillResult<Http1> {
        let transport = match port {
            METRICS_PORT => drill.clients.open_tcp(drill.machine, port).await.map(Transport::Left),
            _ => drill.clients.open_port((drill.machine, port), &drill.clients.tls, b"http/1.1").await,
        };
        let (mut transport, mut head) = (or_retry(transport, "connecting")?, String::new());
        let number = match &transport {
            Transport::Left(socket) => socket.connection(),
            Transport::Right(tls) => tls.get_ref().0.connection(),
        };
        let fields: String = fields.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let request = format!("{line} HTTP/1.1\r\nhost: {}\r\n{fields}\r\n", host_name(drill.machine));
        let exchange = async {
            frames::write(&mut transport, request.as_bytes()).await?;
            while !head.ends_with("\r\n\r\n") {
                head.push(transport.read_u8().await.ok()?.into());
            }
            Some(())
        };
        or_retry(within(DELAY_MAX, exchange).await.flatten(), line)?;
        Ok(Http1 { transport, head, number })
    }

    /// Opens a WebSocket for a range, as root, and sends these bytes.
    async fn websocket(drill: &Drill, timeout: &str, bytes: &[u8]) -> DrillResult<Http1> {
        let token = drill.session_over(Protocol::Grpc).await?.fields;
        let token = token.iter().map(|(name, value)| (*name, value.as_str()));
        let fields: Vec<_> = token.chain(websocket::HANDSHAKE).chain([("grpc-timeout", timeout)]).collect();
        let mut socket = Http1::request(drill, CLIENT_PORT, "GET /v3/kv/range", &fields).await?;
        retry_unless!(socket.head.starts_with("HTTP/1.1 101"), "a WebSocket handshake gets {}", socket.head);
        socket.send(bytes).await.map(|()| socket)
    }

    async fn send(&mut self, bytes: &[u8]) -> DrillResult {
        or_retry(frames::write(&mut self.transport, bytes).await, "sending")
    }

    /// Reads up to a WebSocket's close frame. Returns the first bytes of the other frames, and the status code.
    async fn read_to_close(&mut self) -> DrillResult<(Vec<u8>, u16)> {
        let mut firsts = Vec::new();
        loop {
            let next = within(5 * DELAY_MAX, websocket::read_frame(&mut self.transport)).await.and_then(Result::ok);
            match or_retry(next, "reading a WebSocket")? {
                (first, payload) if first == FIN | CLOSE => {
                    return Ok((firsts, payload.first_chunk().copied().map_or(0, u16::from_be_bytes)));
                }
                (first, _) => firsts.push(first),
            }
        }
    }

    /// Checks that the member closes its socket `time` after `began`.
    async fn check_linger(&self, drill: &Drill, began: Nanos, time: Nanos) -> DrillResult {
        let is_closed = || !drill.world.lock().tcp.connections.get(&self.number).is_some_and(|it| it.ends[1].is_held());
        drill.world.sleep_until(began + time - 100 * MS).await;
        drill.check_end("discarding input", began, time, is_closed).await
    }
}

/// Checks that the member closes its socket a second after an HTTP/1 response.
async fn check_short_linger(drill: &Drill, port: u16) -> DrillResult {
    let began = drill.world.now();
    let socket = Http1::request(drill, port, "GET /version", &[("connection", "close")]).await?;
    socket.check_linger(drill, began, LINGER_MIN).await
}

/// A message must be complete 30 s after its start. A stream may be silent for longer between messages.
pub(super) async fn gateway_timeouts(drill: &Drill) -> DrillResult {
    drill.once_in(2)?;
    drill.skip_on_slow_links()?;
    // A token could expire meanwhile. Without one, a member that has auth answers a message with a refusal.
    let session = drill.clients.session(drill.machine, Protocol::JSON[drill.pick(0, 3)]).await?.with(Vec::new());
    let check_answered = async |what: &str, mut call: Call| {
        let end = call.next().await.err();
        retry_unless!(end.as_ref().is_none_or(|end| end.is(Status::UserEmpty)), "{what} ends with {end:?}");
        Ok(())
    };
    let (silent, slow, mut late) =
        (session.open(KEEP_ALIVE).await?, session.open(KEEP_ALIVE).await?, session.open(KEEP_ALIVE).await?);
    let began = drill.world.now();
    [&slow, &late].into_iter().for_each(|call| call.send_bytes(r#"{"ID":"#.into()));
    drill.sleep_after(began, MESSAGE_TIME_MAX - SECOND).await;
    late.send_bytes(" ".into());
    slow.send_bytes("-1}".into());
    check_answered("a message that is complete in time", slow).await?;
    let timeout = drill.true_time(drill.machine, MESSAGE_TIME_MAX);
    let result = drill.check_timeout("an incomplete message", began, timeout, late.next()).await?;
    refused("an incomplete message", result, Status::DeadlineExceeded)?;
    sleep(SECOND).await;
    silent.send(&pb::LeaseKeepAliveRequest { id: -1 });
    check_answered("a message after a long silence", silent).await
}

/// Requests fail beyond the gateway's memory budget. While more than half of it is in use, a client that reads nothing
/// for 30 s is disconnected, and the member does not wait for slow readers after an HTTP/1 response.
pub(super) async fn gateway_memory(drill: &Drill) -> DrillResult {
    const CALLS: usize = 4;
    let budget = drill.world.settings.memory_budget_bytes.max(TEXT_BYTES_MIN);
    drill.once_in(2)?;
    drill.skip_on_slow_links()?;
    skip_unless(drill.transfer_time(budget) <= 3 * SECOND)?;
    drill.put(&drill.grpc().await?, drill.key(0), noise(drill.draw, 4 << 10)).await?;
    let reader = drill.slow_session(Protocol::JsonOverHttp2, 1 << 10).await?;
    let (began, unread) = (drill.world.now(), reader.stall(RANGE, &drill.one_key("0")).await?);
    // The incomplete messages that fill the memory must outlast the reader's timeout.
    sleep(STALL_TIMEOUT / 2).await;
    let used = [budget / 2 - SPARE_BYTES, budget / 2 + SPARE_BYTES, budget - SPARE_BYTES][drill.pick(0, 3)];
    let (filler, mut calls) = (drill.session_over(Protocol::JsonOverHttp1).await?, Vec::new());
    for _ in 0..CALLS {
        let call = filler.open(RANGE).await?;
        call.send_bytes([&b"{"[..], &vec![b' '; used / CALLS]].concat().into());
        calls.push(call);
    }
    drill.wait_until_sent().await?;
    let session = drill.session_over(Protocol::JSON[drill.pick(1, 3)]).await?;
    let read = async |padding| {
        let request = encode(session.protocol, &drill.one_key("none"), padding);
        session.start(RANGE, Some(request)).await?.next().await
    };
    read(SPARE_BYTES / 2).await?;
    if used + SPARE_BYTES == budget {
        refused("a request beyond the gateway's memory", read(SPARE_BYTES).await, Status::TooManyRequests)?;
    }
    if used < budget / 2 {
        drill.world.sleep_until(began + STALL_TIMEOUT + DELAY_MAX).await;
        return expect("an unread response while memory is spare", unread.resume().rest().await.1, End::Ok);
    }
    check_short_linger(drill, CLIENT_PORT).await?;
    drill.check_end("a client that reads nothing", began, STALL_TIMEOUT, || reader.is_closed()).await
}

/// A response in pieces has no length, or comes in fragments. If it fails after it has begun, it is cut off.
pub(super) async fn cut_off_responses(drill: &Drill) -> DrillResult {
    // More than this stalls a WebSocket. TLS buffers 64 KiB.
    let buffered_bytes = drill.world.settings.socket_buffer_bytes + (72 << 10);
    drill.skip_on_slow_links()?;
    drill.fill(buffered_bytes * 3 / 2 / KEYS).await?;
    let mut session = drill.slow_session(Protocol::JsonOverHttp2, 1 << 10).await?.authorized().await?;
    session.fields.push(("grpc-timeout", "2S".into()));
    let unread = session.stall(RANGE, &drill.keys()).await?;
    ensure!(!unread.response.headers().contains_key(CONTENT_LENGTH), "a response in pieces has a length");
    let request = frame(FIN | TEXT, &encode(Protocol::WebSocket, &drill.keys(), 0));
    let mut socket = Http1::websocket(drill, "2S", &request).await?;
    drill.sleep_after(drill.world.now(), 3 * SECOND).await;
    let (messages, end) = unread.resume().rest().await;
    expect("a response that fails after it has begun", (messages.len(), end), (0, End::Broken))?;
    let (firsts, code) = socket.read_to_close().await?;
    let is_cut_off = matches!(&firsts[..], [TEXT, rest @ ..] if rest.iter().all(|first| *first == CONTINUATION));
    retry_unless!(is_cut_off && code == 1_011, "a response that fails has the frames {firsts:x?} and the code {code}");
    drill.clean_up().await
}

/// The code with which a member closes a WebSocket says whether the call has failed, or a frame was invalid.
pub(super) async fn close_codes(drill: &Drill) -> DrillResult {
    let request = encode(Protocol::WebSocket, &drill.one_key("none"), 0);
    let (begun, euro) = (frame(TEXT, b"{"), "€".as_bytes());
    let split = [&br#"{"unknown":""#[..], euro, br#"","#, &request[1..]].concat();
    let (first, rest) = split.split_at(13);
    let cases = [
        (frame(FIN | TEXT, &request), 1_000),
        ([frame(TEXT, first), frame(FIN | CONTINUATION, rest)].concat(), 1_000),
        // It has no key.
        (frame(FIN | TEXT, b"{}"), 1_011),
        // Frames without a mask, with a reserved bit or opcode, or with a length of 2^63.
        (vec![FIN | TEXT, 1, b'{'], 1_002),
        (frame(FIN | 0x40 | TEXT, b"{"), 1_002),
        (frame(FIN | 3, b"{"), 1_002),
        ([&[FIN | TEXT, 0xff][..], &[0x80; 12]].concat(), 1_002),
        // Frames that are out of place, and control frames that are fragmented or too long.
        (frame(FIN | CONTINUATION, b"{"), 1_002),
        (begun.repeat(2), 1_002),
        (frame(PING, b""), 1_002),
        (frame(FIN | PING, &[0; 126]), 1_002),
        (frame(TEXT, b"{\xff"), 1_007),
        ([begun, frame(FIN | CONTINUATION, &euro[..2])].concat(), 1_007),
    ];
    for (bytes, code) in cases {
        let messages = if [1_000, 1_011].contains(&code) { vec![FIN | TEXT] } else { Vec::new() };
        let found = Http1::websocket(drill, "1M", &bytes).await?.read_to_close().await?;
        expect(&format!("the reaction to the frames {bytes:x?}"), found, (messages, code))?;
    }
    Ok(())
}

/// After its last frame or HTTP/1 response, a member discards input until the client is silent for 75 s, or for ten
/// minutes. On a metrics port it stops after a second.
pub(super) async fn lingering(drill: &Drill) -> DrillResult {
    drill.skip_on_slow_links()?;
    check_short_linger(drill, METRICS_PORT).await?;
    let (began, ping) = (drill.world.now(), frame(FIN | PING, b"ping"));
    let mut socket = match drill.flip(0) {
        true => Http1::websocket(drill, "1M", &frame(FIN | TEXT, b"{}")).await?,
        false => Http1::request(drill, CLIENT_PORT, "GET /version", &[("connection", "close")]).await?,
    };
    sleep(2 * LINGER_MIN).await;
    socket.send(&ping).await?;
    let pinged_at = drill.world.now();
    sleep(LINGER_MIN).await;
    // This fails if the member has closed its socket, and so has answered the first ping with a reset.
    socket.send(&ping).await?;
    match drill.pick(1, 6) {
        _ if !drill.is_thorough(1) => Ok(()),
        0 => socket.check_linger(drill, pinged_at + LINGER_MIN, LINGER_SILENCE).await,
        // Ten minutes of heartbeats would be too costly.
        1 | 2 if drill.world.plan.nodes.count() == 1 => {
            while drill.world.now() + LINGER_SILENCE < began + LINGER_MAX + DELAY_MAX {
                sleep(LINGER_SILENCE - DELAY_MAX).await;
                socket.send(&ping).await?;
            }
            socket.check_linger(drill, began, LINGER_MAX).await
        }
        _ => Ok(()),
    }
}
