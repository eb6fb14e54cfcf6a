//! Probes each peer for its round-trip time and its clock. Each probe uses its own connection, so it also shows whether
//! the peer can still be dialled, and which process answers at its URL.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::start::{Report, meet};
use tokio::sync::watch;

use super::Dialer;
use super::member_list::MemberList;
use super::outbound::Outbox;
use super::wire::{HandshakeStatus, Hello, read_welcome, write_hello};
use crate::driver::Published;
use crate::driver::member_status::MemberStatus;
use crate::os::urls::Url;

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
    let witness = outbox.witness.get().expect("a link has a witness");
    let mut failures = 0;
    let mut drifts = 0;
    loop {
        let prompt = async {
            tokio::select! {
                biased;
                () = outbox.probe_now.notified() => {}
                () = witness.probe_now.notified() => {}
            }
        };
        let is_prompted = dialer.host.within(EVERY, prompt).await.is_some();
        if !is_prompted && published.status().borrow().version < ANSWERED_SINCE {
            continue;
        }
        let peer = outbox.peer;
        let name = outbox.name();
        let urls = urls.borrow().clone();
        let connection = witness.open();
        match measure_as(&dialer, &urls, Some(&published)).await {
            Ok((url, Measured { round_trip, drift, status, .. })) => {
                if let Some(MemberStatus { id, presence: Some(presence), .. }) = status
                    && id == peer.0
                    && (url.is_tls() || dialer.accepts_plain)
                {
                    witness.exchange(connection, Some(url)).record(presence);
                }
                outbox.counted.round_trips.observe(round_trip.as_secs_f64());
                failures = 0;
                drifts = if drift > DRIFT_MAX { drifts + 1 } else { 0 };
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

/// Probes all members of another cluster for as long as any answers. The one that was met may be the only link between
/// the two, and may exit for that reason.
pub async fn probe_other_cluster(dialer: Dialer, published: Arc<Published>) {
    loop {
        dialer.host.sleep(EVERY).await;
        let others = published.meetings.others(dialer.host.now());
        let probes: Vec<_> = others.iter().map(|urls| measure_as(&dialer, urls, Some(&published))).collect();
        futures_util::future::join_all(probes).await;
    }
}

/// Probes the URLs in turn until one answers.
pub async fn measure(dialer: &Dialer, urls: &[Url]) -> io::Result<Measured> {
    Ok(measure_as(dialer, urls, None).await?.1)
}

/// Also returns the URL that has answered. With `own`, both members learn it if they belong to different clusters.
async fn measure_as<'a>(dialer: &Dialer, urls: &'a [Url], own: Option<&Published>) -> io::Result<(&'a Url, Measured)> {
    let mut failure = io::Error::other("the peer has no URL that can be dialled");
    for url in urls {
        let measured = match dialer.open(url).await {
            Ok(stream) => dialer.handshake(async { ask(dialer, dialer.secure(stream, url).await?, own).await }).await,
            Err(error) => Err(error),
        };
        match measured {
            Ok(measured) => return Ok((url, measured)),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

async fn ask(dialer: &Dialer, mut stream: super::dialer::Dialled, own: Option<&Published>) -> io::Result<Measured> {
    let host = &dialer.host;
    let (begun, earliest) = (host.now(), host.calendar_nanos());
    write_hello(&mut stream, Hello::MEMBER_LIST_REQUEST).await?;
    let verdict = read_welcome(&mut stream).await?.verdict;
    if matches!(verdict, HandshakeStatus::Empty | HandshakeStatus::Lost | HandshakeStatus::Unready) {
        // The peer may be unable to dial this member.
        if let Some(own) = own.and_then(|published| MemberList::of(published, host)) {
            own.write(&mut stream).await?;
        }
        return Err(io::Error::other(verdict.reason()));
    }
    let round_trip = host.now() - begun;
    let answer = MemberList::read(&mut stream).await?;
    // The peer read its clock between `earliest` and `latest`.
    let latest = host.calendar_nanos();
    if let Some((published, other)) = own.zip(answer.as_ref().map(MemberList::report))
        && let Some(own) = MemberList::of(published, host).filter(|own| is_meeting(&own.report(), &other))
    {
        // The peer may know no URL of this member. An older release has closed the connection.
        drop(own.write(&mut stream).await);
        published.meetings.record(host.now(), &own.report(), &other);
    }
    let (time, status) = answer.map_or((None, None), |it| (it.unix_ns, it.status));
    let drift = time.map_or(0, |at| earliest.saturating_sub(at).max(at.saturating_sub(latest)));
    let unix_ms = time.and_then(|at| (at / 1_000_000).try_into().ok());
    Ok(Measured { round_trip, status, unix_ms, drift: Duration::from_nanos(drift.try_into().unwrap_or(u64::MAX)) })
}

fn is_meeting(own: &Report, other: &Report) -> bool {
    own.is_apart_from(other) || meet(own, other).or(meet(other, own)).is_some()
}
