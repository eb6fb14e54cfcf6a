//! Drills of the header fields and deadlines of calls, and of the queues in which they wait (contract, section 1).

// `deadlines` requires: 1 Compression and grpc-timeout
// `deadlines` forbids: 1 Compression and grpc-timeout
// `lenient_calls` requires: 1 Compression and grpc-timeout
// `queue_shares` requires: 1 Overload
// `queue_shares` forbids: 1 Overload

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb as pb;
use http::Method;
use http_body_util::Full;
use prost::Message as _;
use tonic::body::Body;

use super::{expect, refused};
use crate::clients::raw::{End, KEEP_ALIVE, Protocol, RANGE, encode};
use crate::drills::{Drill, DrillResult, skip_unless};
use crate::host::world::{MS, SECOND, sleep, within};
use crate::settings::WAITING_BYTES_MAX;

/// The size of a request that fits every memory budget. The window of a fair queue admits two requests of any size.
const LARGE_REQUEST_BYTES: usize = 900_000;
const ADMITTED: usize = 2;
/// The window can grow 48 times as large as this, and two large requests still fill it.
const ADMISSION_WINDOW_MAX: u64 = 32;

/// A gRPC call is served with any method and authority, and with a malformed timeout.
pub(super) async fn lenient_calls(drill: &Drill) -> DrillResult {
    let session =
        drill.clients.session(drill.machine, [Protocol::Grpc, Protocol::GrpcWithGzip][drill.pick(0, 2)]).await?;
    // A lenient parser would take most of these for a deadline that expires at once.
    let timeouts = ["000000001n", "1", "n", "-1n", "1x", "1 n", "0.1n", ""];
    for (n, timeout) in timeouts.into_iter().enumerate() {
        let mut session = session.authorized().await?;
        session.fields.extend([("grpc-timeout", timeout.into()), ("grpc-accept-encoding", "gzip".into())]);
        let body = Body::new(Full::new(encode(session.protocol, &drill.keys(), 0)));
        let mut request = session.call_request(RANGE, body);
        *request.method_mut() = [Method::POST, Method::PUT, Method::GET, Method::DELETE][n % 4].clone();
        *request.uri_mut() = format!("http://elsewhere.sim/{}", RANGE.0).parse().expect("a URL");
        request.headers_mut().remove("host");
        let (messages, end) = session.stall_request(request).await?.resume().rest().await;
        expect(&format!("a call with the timeout {timeout:?}"), (messages.len(), end), (1, End::Ok))?;
    }
    Ok(())
}

/// A call fails when its timeout expires, in whichever unit. A message that has begun is completed first.
pub(super) async fn deadlines(drill: &Drill) -> DrillResult {
    drill.skip_on_slow_links()?;
    drill.fill(1 << 10).await?;
    let mut session = drill.slow_session(Protocol::Grpc, 1 << 10).await?.authorized().await?;
    session.fields.push(("grpc-timeout", "1S".into()));
    let begun = session.stall(RANGE, &drill.keys()).await?;
    let open = async |timeout: &str| session.with(vec![("grpc-timeout", timeout.into())]).open(KEEP_ALIVE).await;
    let (mut minute, mut hour) = (open("1M").await?, open("1H").await?);
    for (timeout, ms) in [("99000000n", 99), ("200000u", 200), ("300m", 300), ("1S", 1_000)] {
        let (began, mut call) = (drill.world.now(), open(timeout).await?);
        refused("a call past its deadline", call.next().await, Status::DeadlineExceeded)?;
        let took_ms = (drill.world.now() - began) / MS;
        retry_unless!((ms..ms + 100).contains(&took_ms), "a call with the timeout {timeout} lasts {took_ms} ms");
    }
    let early = (within(0, minute.next()).await, within(0, hour.next()).await);
    retry_unless!(matches!(early, (None, None)), "calls with long timeouts end early: {early:?}");
    let (messages, end) = begun.resume().rest().await;
    ensure!(messages.len() == 1 || end == End::Broken, "a deadline cuts a message short, with {end:?}");
    refused("a response past its deadline", Err::<(), _>(end), Status::DeadlineExceeded)
}

/// A client's request is refused at once if the client holds most of the pending requests, or of the memory for
/// waiting ones. Another client's request still waits.
pub(super) async fn queue_shares(drill: &Drill) -> DrillResult {
    let settings = &drill.world.settings;
    let pending_max = drill.world.plan.nodes[drill.machine].calls_waiting_max;
    // With auth, both connections would be one client.
    skip_unless(settings.admission_window <= ADMISSION_WINDOW_MAX && !drill.view().auth().is_enabled())?;
    let large = pb::RangeRequest { key: vec![b'k'; LARGE_REQUEST_BYTES].into(), ..Default::default() };
    let share = ADMITTED + WAITING_BYTES_MAX / (large.encoded_len() + (1 << 10));
    let (count, large_count, expected) = match pending_max {
        // The other client's request takes one place of the eight ninths.
        5..=64 => (pending_max, ADMITTED, pending_max / 2 + 1..=pending_max * 8 / 9 - 1),
        200.. => (share + 3, share + 3, share - 1..=share),
        _ => return skip_unless(false),
    };
    let time_max = drill.true_time(drill.machine, drill.request_timeout());
    skip_unless(drill.transfer_time(large_count * LARGE_REQUEST_BYTES) + 64 * drill.round_trip() < time_max / 2)?;
    let flooding = drill.session_over(Protocol::Grpc).await?;
    let other = drill.session_over(Protocol::Grpc).await?;
    let small = encode(Protocol::Grpc, &drill.keys(), 0);
    let large = encode(Protocol::Grpc, &large, 0);
    let flood = async {
        let began = drill.world.now();
        let mut calls = Vec::new();
        for n in 0..count {
            calls.push(flooding.start(RANGE, Some(if n < large_count { large.clone() } else { small.clone() })).await?);
            drill.wait_until_sent().await?;
            // A large request is decoded on another thread, and a small one could overtake it.
            sleep(if n + 1 == large_count { 20 * MS } else { 0 }).await;
        }
        let mut modest = other.start(RANGE, Some(small.clone())).await?;
        let early = within(100 * MS + drill.round_trip(), modest.next()).await;
        retry_unless!(drill.world.now() - began < time_max, "the flood takes too long");
        retry_unless!(early.is_none(), "beside a flood, another client's request gets {early:?}");
        let mut waiting = 0;
        for call in &mut calls {
            match within(0, call.next()).await {
                Some(result) => refused("a read without a quorum", result, Status::TooManyRequests)?,
                None => waiting += 1,
            }
        }
        retry_unless!(expected.contains(&waiting), "{waiting} of {count} requests wait instead of {expected:?}");
        Ok(())
    };
    drill.isolated(flood).await?;
    // The member has yet to learn that the calls were canceled.
    sleep(SECOND).await;
    Ok(())
}
