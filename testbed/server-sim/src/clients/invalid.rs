//! Invalid HTTP and gRPC requests, which no member may answer with success (`protocol`).

use bytes::Bytes;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth};
use http::header::HOST;
use http_body_util::{BodyExt as _, Full};
use tonic::body::Body;

use super::Clients;
use super::connection::over_http1;
use super::frames::GRPC;
use super::raw::Protocol;
use super::raw::websocket::HANDSHAKE;
use crate::falsify::observed;
use crate::host::world::{host_name, within};

type Fields = &'static [(&'static str, &'static str)];

const RANGE: &str = "/etcdserverpb.KV/Range";
/// A `RangeRequest` for the key `k`, as a gRPC message and as JSON.
const MESSAGE: &[u8] = b"\0\0\0\0\x03\x0a\x01k";
const JSON: &[u8] = br#"{"key":"aw=="}"#;
const FOREIGN_ORIGIN: (&str, &str) = ("origin", "http://elsewhere.sim");

/// The method, path, header fields and body of each request.
const REQUESTS: [(&str, &str, Fields, &[u8]); 25] = [
    ("POST", "/etcdserverpb.KV/Nothing", &[GRPC], MESSAGE),
    ("POST", "/no%20service/Range", &[GRPC], MESSAGE),
    ("POST", RANGE, &[GRPC, ("grpc-encoding", "brotli")], b"\x01\0\0\0\x03\x0a\x01k"),
    ("POST", RANGE, &[GRPC, ("grpc-encoding", "gzip")], b"\x01\0\0\0\x03\x0a\x01k"),
    ("POST", RANGE, &[GRPC], b"\x02\0\0\0\x03\x0a\x01k"),
    ("POST", RANGE, &[GRPC], b"\0\x7f\0\0\0\x0a\x01k"),
    ("POST", RANGE, &[GRPC], b"\0\0\0\0\x09\x0a\x01k"),
    ("POST", RANGE, &[GRPC], b"\0\0\0\0\x03\x0a\x09k"),
    ("POST", RANGE, &[GRPC], b""),
    ("POST", "/etcdserverpb.KV/RangeStream", &[GRPC], b"\0\0\0\0\x05\x0a\x01k\x50\x01"),
    ("POST", "/etcdserverpb.Auth/Authenticate", &[GRPC], b"\0\0\0\0\x06\x0a\x01x\x12\x01y"),
    ("POST", "/grpc.health.v1.Health/Check", &[GRPC], b"\0\0\0\0\x03\x0a\x01k"),
    ("GET", "/v3/kv/range", &[], JSON),
    ("POST", "/v3/kv/nothing", &[], JSON),
    ("POST", "/v3/kv/range", &[("grpc-timeout", "soon")], JSON),
    ("POST", "/v3/kv/range", &[("grpc-timeout", "9S")], br#"{"key":"aw==","key":"aw=="}"#),
    ("POST", "/v3/kv/range", &[], br#"{"key":"aw==","limit":1.5,"\"":null}"#),
    ("POST", "/v3/kv/range", &[], br#"{"key":"aw==""#),
    ("POST", "/v3/lease/revoke", &[], br#"{"ID":"-77"}"#),
    ("POST", "/v3/auth/user/add", &[], br#"{"name":""}"#),
    ("POST", "/health", &[], b""),
    ("PUT", "/version", &[], b""),
    ("POST", "/v3/watch", &HANDSHAKE, b""),
    ("GET", "/v3/watch", &[HANDSHAKE[0], HANDSHAKE[1], HANDSHAKE[2]], b""),
    ("GET", "/v3/watch", &[HANDSHAKE[0], HANDSHAKE[1], HANDSHAKE[2], HANDSHAKE[3], FOREIGN_ORIGIN], b""),
];

pub(super) async fn run(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    let number = below(nth(draw, 20), REQUESTS.len() as u64 + 1) as usize;
    send(clients, machine, number, draw).await
}

/// Sends each of the requests.
pub(crate) async fn run_all(clients: &Clients, machine: MachineId) {
    for number in 0..=REQUESTS.len() {
        send(clients, machine, number, 0).await;
    }
}

async fn send(clients: &Clients, machine: MachineId, number: usize, draw: u64) -> Option<()> {
    let mut host = host_name(machine);
    let (method, path, fields, body) = match REQUESTS.get(number) {
        Some(request) => *request,
        // `--host-whitelist` applies only without TLS.
        None if clients.world().settings.has_tls => return None,
        None => {
            host = "elsewhere.sim".into();
            ("GET", "/version", &[][..], &[][..])
        }
    };
    let request = http::Request::builder().method(method).uri(format!("{}{path}", clients.origin(machine)));
    let request = fields.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let mut request = request.body(Body::new(Full::new(Bytes::from_static(body)))).expect("a valid request");
    let exchange = async {
        let mut connection = clients.connect_anonymously(machine, draw, &clients.tls).await?;
        for (name, token) in clients.session_on(&connection, Protocol::JsonOverHttp2).authorized().await.ok()?.fields {
            request.headers_mut().insert(name, token.parse().expect("a token is ASCII"));
        }
        let response = if fields.contains(&GRPC) {
            connection.http.send_request(request).await.ok()?
        } else {
            request.headers_mut().insert(HOST, host.parse().expect("a host name"));
            over_http1(clients.open(machine, &clients.tls, b"http/1.1").await?, request).await?
        };
        let (head, body) = response.into_parts();
        let body = body.collect().await.ok()?;
        let code = observed(path, body.trailers().unwrap_or(&head.headers).get("grpc-status").cloned());
        Some(head.status.as_u16() < 400 && code.is_none_or(|code| code == "0"))
    };
    if within(clients.timeout(), exchange).await?? {
        clients.malformed(format!("{machine} accepted invalid request {number}: {method} {path}"));
    }
    clients.world().mark("server: an invalid request was rejected");
    Some(())
}
