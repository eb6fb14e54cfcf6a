//! Clients that are broken or must not be served, with the checkers `admission` and `memory`.

// `admission` forbids: 1.6 jwt; 4 Client certificates; 4 Peer certificates
// `memory` forbids: 1 Memory for incomplete requests and unread responses, shared by all connections

use std::cell::Cell;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use detcd_sim::check::ViolationKind;
use detcd_sim::finding;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth, permille};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::io::AsyncWriteExt as _;
use tonic::body::Body;

use super::{Clients, peer_port};
use crate::host::tcp::PEER_PORT;
use crate::host::world::{SECOND, sleep, within};
use crate::pki::{Defect, Key, Subject};
use crate::settings::KeyKind;

/// A client's first bytes, of which it sends only a part, or which make no sense.
const OPENINGS: [&[u8]; 6] = [
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x08\x06\0\0\0\0\0pingping\
      \0\0\x40\x01\x04\0\0\0\x01\x83\x86",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x04\0\0\0\0\0\x05data",
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x03\x01\x05\0\0\0\x01\xff\xff\xff",
    b"POST /v3/kv/range HTTP/1.1\r\nHost: m\r\nContent-Length: 100\r\n\r\n{\"key\":",
    b"POST /v3/kv/range HTTP/1.1\r\nHost: m\r\nContent-Length: 19\r\n\r\n{\"key\":1,\"key\":[2]}",
    b"\x16\x03\x01\x02\0\x01\0\x01\xfc\x03\x03",
];

/// A hoarder begins this many requests of 1 MiB, and sends all but the last piece of each.
const HOARDED_REQUESTS: usize = 16;
const PIECE_BYTES: usize = 16 << 10;
const PIECES: usize = 64;
/// What a member may hold beyond its budget: the connection's flow control window of 4 MiB, which it has already
/// granted, and the one request that may always complete. The client's own buffers count, too.
const MEMORY_SLACK_BYTES: usize = 6 << 20;

pub(super) async fn run(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    match below(nth(draw, 10), 100) {
        0 => hoard(clients, machine).await,
        1..40 if clients.world().settings.has_tls => intrude(clients, machine, draw).await,
        _ => babble(clients, machine, draw).await,
    }
}

/// Sends the beginning of a request, then stays silent for a while, and never reads.
async fn babble(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    let opening = OPENINGS[below(nth(draw, 11), OPENINGS.len() as u64) as usize];
    let length = opening.len().min(below(nth(draw, 12), 2 * opening.len() as u64) as usize);
    let mut transport = match permille(nth(draw, 13), 200) {
        true => tokio_util::either::Either::Left(clients.open_tcp(machine, PEER_PORT).await?),
        false => clients.open(machine, &clients.tls, b"h2").await?,
    };
    within(clients.timeout(), transport.write_all(&opening[..length])).await?.ok()?;
    sleep(below(nth(draw, 14), if permille(nth(draw, 15), 30) { 40 } else { 6 } * SECOND)).await;
    Some(())
}

/// Tries a certificate that no member may accept, on the client port or the peer port.
async fn intrude(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    let (world, ca, is_peer) = (clients.world(), &clients.cluster.ca, permille(nth(draw, 12), 400));
    let (subject, defect) = (Subject::client(&world.settings), Defect::draw(world, is_peer, nth(draw, 13)));
    let (what, identity) = match below(nth(draw, 11), 12) {
        0 => ("no certificate".into(), None),
        1 => {
            let mut stolen = ca.issue(&Subject { key: KeyKind::Ed25519, ..subject }, None);
            stolen.key = Key::new(KeyKind::Ed25519, 51);
            ("a certificate whose key it lacks".into(), Some(stolen))
        }
        _ => (format!("a certificate with the defect {defect:?}"), Some(ca.issue(&subject, Some(defect)))),
    };
    let tls = ca.client_config(world, identity);
    if is_peer {
        peer_port::handshake(clients, machine, &tls, peer_port::MEMBER_LIST_REQUEST).await?;
    } else {
        let mut connection = clients.connect_anonymously(machine, 0, &tls).await?;
        let request = http::Request::post(format!("{}/v3/maintenance/status", clients.origin(machine)));
        let request = request.body(Body::empty()).expect("a valid request");
        within(clients.timeout(), connection.http.send_request(request)).await?.ok()?;
    }
    let who = if is_peer { "peer" } else { "client" };
    world.fail(ViolationKind::Safety, "admission", finding!("answered a {who} with {what}").by(machine));
    Some(())
}

/// Begins more requests than the memory budget holds, and checks how many bytes of them the member keeps.
async fn hoard(clients: &Clients, machine: MachineId) -> Option<()> {
    let (world, connection) = (clients.world(), clients.connect(machine, 0).await?);
    let requests: Vec<(Arc<AtomicUsize>, Cell<bool>)> = (0..HOARDED_REQUESTS).map(|_| Default::default()).collect();
    let send = async |(sent_bytes, is_refused): &(Arc<AtomicUsize>, Cell<bool>)| {
        let prefix = [&[0][..], &((PIECES * PIECE_BYTES) as u32).to_be_bytes()].concat();
        let pieces = std::iter::once(prefix.into()).chain(vec![Bytes::from(vec![0; PIECE_BYTES]); PIECES - 1]);
        let sent_bytes = Arc::clone(sent_bytes);
        let frames =
            futures_util::stream::iter(pieces).chain(futures_util::stream::pending()).map(move |piece: Bytes| {
                sent_bytes.fetch_add(piece.len(), Ordering::Relaxed);
                Ok::<_, Infallible>(Frame::data(piece))
            });
        let request = http::Request::post(format!("{}/etcdserverpb.KV/Range", clients.origin(machine)));
        let request = request.header("content-type", "application/grpc").body(Body::new(StreamBody::new(frames)));
        drop(connection.http.clone().send_request(request.expect("a valid request")).await);
        is_refused.set(true);
    };
    within(8 * SECOND, join_all(requests.iter().map(send))).await;
    let held: usize = requests.iter().filter(|it| !it.1.get()).map(|it| it.0.load(Ordering::Relaxed)).sum();
    if held > world.settings.memory_budget_bytes + world.settings.socket_buffer_bytes + MEMORY_SLACK_BYTES {
        let detail = finding!("keeps {} MiB of one client's incomplete requests", held >> 20).by(machine);
        world.fail(ViolationKind::Safety, "memory", detail);
    }
    world.mark("server: a client hoarded memory");
    Some(())
}
