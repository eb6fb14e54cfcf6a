//! Drills of the limits on a connection (contract, section 1).

// `keepalive` requires: 1 Idle time
// `keepalive` forbids: 1 Idle time
// `metadata` requires: 1 Metadata of a call
// `metadata` forbids: 1 Metadata of a call
// `pings` requires: 1 Concurrent calls and streams; 1 Client pings; 4 Numbers; 4 --max-concurrent-streams
// `pings` forbids: 1 Client pings
// `stalls` requires: 1 Client TLS handshakes in progress
// `stalls` requires: 1 Time to send the connection preface, a call's metadata, or the rest of a frame
// `stalls` forbids: 1 Client TLS handshakes in progress
// `stalls` forbids: 1 Time to send the connection preface, a call's metadata, or the rest of a frame

use std::pin::pin;

use detcd_core::proto::etcdserverpb as pb;
use detcd_sim::history::Nanos;
use http::StatusCode;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::{Drill, DrillError, DrillResult, or_retry, skip_unless};
use crate::clients::Transport;
use crate::clients::frames::{self, GOAWAY, HEADERS, PING, PREFACE, SETTINGS, encode};
use crate::clients::raw::{End, Protocol, RANGE};
use crate::falsify::awaited;
use crate::flags;
use crate::host::tcp::CLIENT_PORT;
use crate::host::world::{MS, SECOND, within};

pub(super) const STALL_TIMEOUT: Nanos = 30 * SECOND;
pub(super) const METADATA_BYTES_MAX: usize = 64 << 10;
/// The identifier of SETTINGS_MAX_CONCURRENT_STREAMS, and the flag of an acknowledgement.
const MAX_CONCURRENT_STREAMS: [u8; 2] = [0, 3];
pub(super) const ACK: u8 = 1;
/// How much later than a timeout its effect may reach the client.
pub(super) const DELAY_MAX: Nanos = 3 * SECOND;

impl Drill {
    /// Opens a connection for HTTP/2, and sends `bytes`.
    pub(super) async fn open_with(&self, bytes: &[u8]) -> DrillResult<Transport> {
        let transport = self.clients.open_port((self.machine, CLIENT_PORT), &self.clients.tls, b"h2").await;
        let mut transport = or_retry(transport, "connecting")?;
        or_retry(frames::write(&mut transport, bytes).await, "sending").map(|()| transport)
    }

    /// Checks that `what` ends `timeout` after `began`, and returns its output. The timers of a connection run
    /// in true time.
    pub(super) async fn check_timeout<T>(
        &self,
        what: &str,
        began: Nanos,
        timeout: Nanos,
        end: impl Future<Output = T>,
    ) -> DrillResult<T> {
        let output = within((began + timeout + DELAY_MAX).saturating_sub(self.world.now()), end).await;
        let (took_ms, timeout_ms) = ((self.world.now() - began) / MS, timeout / MS);
        let late_enough = output.filter(|_| took_ms + 10 >= timeout_ms);
        late_enough.ok_or_else(|| DrillError::Failed(format!("{what} lasts {took_ms} ms instead of {timeout_ms} ms")))
    }
}

pub(super) fn opening() -> Vec<u8> {
    [PREFACE, &encode((SETTINGS, 0, 0, b""))].concat()
}

pub(super) async fn closing(mut socket: impl AsyncRead + Unpin) {
    awaited("close", pin!(async { drop(socket.read_to_end(&mut Vec::new()).await) })).await;
}

/// Reads up to the first frame of this type that is no acknowledgement, and returns its payload.
pub(super) async fn next_frame(transport: &mut Transport, wanted: u8) -> Option<Vec<u8>> {
    loop {
        let (kind, flags, _, payload) = frames::read(transport).await?;
        if kind == wanted && flags & ACK == 0 {
            return Some(payload);
        }
    }
}

/// A client that stalls in the TLS handshake, the preface, a header block or a frame is disconnected after 30 s.
pub(super) async fn stalls(drill: &Drill) -> DrillResult {
    let began = drill.world.now();
    if drill.world.settings.has_tls && drill.flip(0) {
        let socket = or_retry(drill.clients.open_tcp(drill.machine, CLIENT_PORT).await, "connecting")?;
        let timeout = drill.true_time(drill.machine, STALL_TIMEOUT);
        return drill.check_timeout("a stalled TLS handshake", began, timeout, closing(socket)).await;
    }
    let ping = encode((PING, 0, 0, b"8 bytes!"));
    let bytes = match drill.pick(1, 3) {
        0 => PREFACE[..drill.pick(2, PREFACE.len())].to_vec(),
        // Keepalive pings would end the connection sooner.
        _ if flags::has_keepalive(&drill.world, drill.machine) => return skip_unless(false),
        1 => [opening(), encode((HEADERS, 0, 1, b"\x83"))].concat(),
        _ => [&opening(), &ping[..1 + drill.pick(2, ping.len() - 1)]].concat(),
    };
    let transport = drill.open_with(&bytes).await?;
    drill.check_timeout(&format!("a stall after {bytes:x?}"), began, STALL_TIMEOUT, closing(transport)).await
}

/// An idle client gets a ping, and is disconnected if it does not answer.
pub(super) async fn keepalive(drill: &Drill) -> DrillResult {
    skip_unless(flags::has_keepalive(&drill.world, drill.machine))?;
    let (began, mut transport) = (drill.world.now(), drill.open_with(&opening()).await?);
    let pinged = next_frame(&mut transport, PING);
    let ping = drill.check_timeout("the silence before a ping", began, flags::KEEPALIVE_S * SECOND, pinged).await?;
    retry_unless!(ping.is_some(), "an idle client is disconnected without a ping");
    drill.check_timeout("an unanswered ping", began, 2 * flags::KEEPALIVE_S * SECOND, closing(transport)).await
}

/// A member announces its limit on streams. Without TLS, it allows one ping and two early ones, and no more.
pub(super) async fn pings(drill: &Drill) -> DrillResult {
    let mut transport = drill.open_with(&opening()).await?;
    let settings = or_retry(within(DELAY_MAX, next_frame(&mut transport, SETTINGS)).await.flatten(), "the preface")?;
    let streams_max = flags::streams_max(&drill.world, drill.machine).unwrap_or(u32::MAX);
    let expected = [&MAX_CONCURRENT_STREAMS[..], &streams_max.to_be_bytes()].concat();
    ensure!(settings.chunks(6).any(|setting| setting == expected), "a member announces the settings {settings:x?}");
    let count = 3 + drill.pick(0, 2);
    or_retry(frames::write(&mut transport, &encode((PING, 0, 0, b"8 bytes!")).repeat(count)).await, "sending")?;
    let goaway = within(DELAY_MAX, next_frame(&mut transport, GOAWAY)).await;
    let stays_open = goaway.is_none();
    let is_too_many = goaway.flatten().is_some_and(|payload| payload.ends_with(b"too_many_pings"));
    if count > 3 && !drill.world.settings.has_tls {
        retry_unless!(is_too_many, "{count} pings at once are allowed");
    } else {
        ensure!(!is_too_many, "{count} pings are too many");
        retry_unless!(stays_open, "{count} pings end the connection");
    }
    Ok(())
}

/// A call with more than 64 KiB of metadata fails, and its connection still serves one with less.
pub(super) async fn metadata(drill: &Drill) -> DrillResult {
    skip_unless(drill.world.settings.socket_buffer_bytes >= 16 << 10)?;
    let session = drill.clients.session(drill.machine, Protocol::Grpc).await?;
    let read = async |bytes: usize| {
        let mut session = session.clone();
        session.fields.push(("padding", "a".repeat(bytes)));
        session.unary::<pb::RangeResponse>(RANGE, &drill.keys()).await
    };
    let result = read(METADATA_BYTES_MAX).await;
    ensure!(result.is_err(), "a call with too much metadata is served");
    let is_refused = result == Err(End::Http(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE));
    retry_unless!(is_refused, "a call with too much metadata ends with {result:?}");
    Ok(read(METADATA_BYTES_MAX - 4_000).await.map(drop)?)
}
