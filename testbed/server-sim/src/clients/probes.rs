//! Health probes and scrapes, as an orchestrator and a monitoring system make them.

use bytes::Bytes;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth, permille};
use http::header::{HOST, ORIGIN};
use http::{Method, StatusCode};
use http_body_util::Full;
use tonic::body::Body;

use super::Clients;
use super::connection::{over_http1, text_of};
use crate::event::Event;
use crate::falsify::observed;
use crate::host::tcp::METRICS_PORT;
use crate::host::world::{host_name, within};

/// More than the size of `/metrics`.
const METRICS_BYTES_MAX: usize = 1 << 20;

/// Each path, with what a member claims by answering it with 200, if that needs a quorum.
const PATHS: [(&str, Option<&str>); 12] = [
    ("/health", Some("answered /health with 200")),
    ("/health?exclude=NOSPACE", Some("answered /health with 200")),
    ("/readyz", Some("answered /readyz with 200")),
    ("/readyz?verbose", Some("answered /readyz with 200")),
    ("/readyz/linearizable_read", Some("answered /readyz/linearizable_read with 200")),
    ("/readyz?exclude=linearizable_read", None),
    ("/health?serializable=true", None),
    ("/livez", None),
    ("/version", None),
    ("/metrics", None),
    ("/debug/vars", None),
    ("/nothing", None),
];

fn request(machine: MachineId, method: Method, path: &str) -> http::Request<Body> {
    let request = http::Request::builder().method(method).uri(path).header(HOST, host_name(machine));
    request.header(ORIGIN, "http://console.sim").body(Body::empty()).expect("a valid request")
}

/// Gets a path from the metrics port.
pub(crate) async fn get(clients: &Clients, machine: MachineId, path: &str) -> Option<(StatusCode, String)> {
    get_within(clients, machine, path, clients.timeout()).await
}

/// Gets `/metrics` for a checker. Besides the clients' timeout, each socket buffer of it may take a round trip.
pub(crate) async fn scrape(clients: &Clients, machine: MachineId) -> Option<String> {
    let world = clients.world();
    let round_trips = (METRICS_BYTES_MAX / world.settings.socket_buffer_bytes) as u64;
    let limit = clients.timeout() + round_trips * world.plan.topology.client_round_trip_ns(0, machine);
    Some(get_within(clients, machine, "/metrics", limit).await?.1)
}

/// Like [`get`], with this timeout.
pub(crate) async fn get_within(
    clients: &Clients,
    machine: MachineId,
    path: &str,
    limit: Nanos,
) -> Option<(StatusCode, String)> {
    let exchange = async {
        let response =
            over_http1(clients.open_tcp(machine, METRICS_PORT).await?, request(machine, Method::GET, path)).await?;
        Some(observed(path, (response.status(), text_of(response).await?)))
    };
    within(limit, exchange).await?
}

pub(super) async fn probe(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    let (asked_at, (path, claim)) = (clients.world().now(), PATHS[below(nth(draw, 10), PATHS.len() as u64) as usize]);
    let on_client_port = async |method| {
        let transport = clients.open(machine, &clients.tls, b"http/1.1").await?;
        within(clients.timeout(), over_http1(transport, request(machine, method, path))).await?.map(|it| it.status())
    };
    let status = match below(nth(draw, 11), 10) {
        0 => return on_client_port(Method::OPTIONS).await.map(drop),
        1 | 2 => return grpc_health(clients, machine, draw).await,
        3..6 => on_client_port(Method::GET).await?,
        _ => get(clients, machine, path).await?.0,
    };
    let claim = claim.filter(|_| status == StatusCode::OK)?;
    clients.world().emit(Event::Ready { machine, asked_at: Some(asked_at), claim });
    Some(())
}

/// Returns the sum of the samples in `metrics` whose name and labels begin with `series`.
pub(crate) fn metric(metrics: &str, series: &str) -> Option<f64> {
    let value = |line: &str| {
        line.strip_prefix(series).filter(|it| it.starts_with([' ', '{']))?.rsplit(' ').next()?.parse().ok()
    };
    metrics.lines().filter_map(value).reduce(|sum: f64, value| sum + value)
}

async fn grpc_health(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    let method =
        if permille(nth(draw, 12), 300) { "Watch" } else { ["Check", "List"][below(nth(draw, 13), 2) as usize] };
    let request = http::Request::post(format!("{}/grpc.health.v1.Health/{method}", clients.origin(machine)));
    let empty_message = Body::new(Full::new(Bytes::from_static(&[0; 5])));
    let request = request.header("content-type", "application/grpc").body(empty_message).expect("a valid request");
    let mut connection = clients.connect_anonymously(machine, draw, &clients.tls).await?;
    within(clients.timeout(), async { text_of(connection.http.send_request(request).await.ok()?).await })
        .await?
        .map(drop)
}
