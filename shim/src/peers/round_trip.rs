//! Probes each peer for its round-trip time and its clock. Each probe uses its own connection, so it also shows whether
//! the peer can still be dialled.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::sync::watch;

use super::Dialer;
use super::outbound::Outbox;
use super::wire::{Hello, read_frame, read_welcome, write_hello};
use crate::config::urls::Url;
use crate::observe::member_status::MemberStatus;
use crate::runtime::driver::Published;

/// The time between probes, as in etcd.
const EVERY: Duration = Duration::from_secs(4);
/// A persistent problem is logged once per this many probes.
const LOG_EVERY: u64 = 8;
/// A larger difference between two clocks is logged, as in etcd.
const DRIFT_MAX: Duration = Duration::from_secs(1);
/// The first cluster version with probes. Older members would log each probe as an error.
pub const ANSWERED_SINCE: u64 = 3;

/// The result of a probe.
#[derive(Debug)]
pub struct Measured {
    pub round_trip: Duration,
    /// By how much the clocks differ at least. Zero if the peer is too old to send its time.
    pub drift: Duration,
    /// The peer's wall clock, unless it is too old to send it.
    pub unix_ms: Option<u64>,
    /// `None` if the peer is too old to send it.
    pub status: Option<MemberStatus>,
}

/// Probes a peer every 4 seconds, until the future is dropped.
pub async fn probe(dialer: Dialer, published: Arc<Published>, urls: watch::Receiver<Vec<Url>>, outbox: Arc<Outbox>) {
    let (mut failures, mut drifts) = (0, 0);
    loop {
        dialer.host.sleep(EVERY).await;
        if published.status().borrow().version < ANSWERED_SINCE {
            continue;
        }
        let (peer, name, urls) = (outbox.peer, outbox.name(), urls.borrow().clone());
        match measure(&dialer, &urls).await {
            Ok(Measured { round_trip, drift, .. }) => {
                outbox.counted.round_trips.observe(round_trip.as_secs_f64());
                (failures, drifts) = (0, if drift > DRIFT_MAX { drifts + 1 } else { 0 });
                if drifts % LOG_EVERY == 1 {
                    tracing::warn!(
                        "remote-peer-id" = %peer,
                        "remote-peer-name" = name,
                        "clock-drift" = format!("{:.3}s", drift.as_secs_f64()),
                        rtt = format!("{:.3}s", round_trip.as_secs_f64()),
                        hint = "synchronize the members' clocks; certificates and JWTs depend on them",
                        "prober found high clock drift"
                    );
                }
            }
            Err(error) => {
                failures += 1;
                if failures % LOG_EVERY == 1 {
                    tracing::warn!(
                        "remote-peer-id" = %peer, "remote-peer-name" = name, %error, "prober detected unhealthy status"
                    );
                }
            }
        }
    }
}

/// Probes the URLs in turn until one answers.
pub async fn measure(dialer: &Dialer, urls: &[Url]) -> io::Result<Measured> {
    let mut failure = io::Error::other("the peer has no URL that can be dialled");
    for url in urls {
        let measured = match dialer.open(url).await {
            Ok(stream) => dialer.handshake(async { ask(dialer, dialer.secure(stream, url).await?).await }).await,
            Err(error) => Err(error),
        };
        match measured {
            Ok(measured) => return Ok(measured),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

async fn ask(dialer: &Dialer, mut stream: super::dialer::Dialled) -> io::Result<Measured> {
    let host = &dialer.host;
    let (begun, earliest) = (host.now(), host.calendar_nanos());
    write_hello(&mut stream, Hello::MEMBER_LIST_REQUEST).await?;
    read_welcome(&mut stream).await?;
    let round_trip = host.now() - begun;
    // The time follows the member list. The peer read its clock between `earliest` and `latest`.
    let mut buffer = BytesMut::new();
    read_frame(&mut stream, &mut buffer).await?;
    let time = read_frame(&mut stream, &mut buffer).await?.and_then(|frame| frame.first_chunk().copied());
    let latest = host.calendar_nanos();
    let drift =
        time.map(u128::from_be_bytes).map_or(0, |at| earliest.saturating_sub(at).max(at.saturating_sub(latest)));
    let status = read_frame(&mut stream, &mut buffer).await?.and_then(|frame| serde_json::from_slice(&frame).ok());
    let unix_ms = time.and_then(|at| (u128::from_be_bytes(at) / 1_000_000).try_into().ok());
    Ok(Measured { round_trip, status, unix_ms, drift: Duration::from_nanos(drift.try_into().unwrap_or(u64::MAX)) })
}
