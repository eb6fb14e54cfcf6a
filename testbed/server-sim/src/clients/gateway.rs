//! The workload's calls through the JSON gateway, over HTTP/2, HTTP/1.1 and WebSocket.

use bytes::Bytes;
use detcd_core::api::{Code, Request};
use detcd_core::proto::etcdserverpb as pb;
use detcd_history::format::{event_to_json, response_from_json};
use detcd_sim::history::{HistoryEvent, OpId, Outcome};
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth};
use serde_json::json;

use super::raw::{End, KEEP_ALIVE, Protocol, Received, from_gateway, to_gateway};
use super::{Clients, Connection};
use crate::host::world::within;

/// The workload grants no lease with an ID from here on, except by a chance of about 2^-60.
const UNUSED_LEASE: u64 = 0x7654_3210_0000_0000;

/// Returns the gateway's path for a request, if the clients send it there.
pub(super) fn path(request: &Request) -> Option<&'static str> {
    Some(match request {
        Request::Range(_) => "kv/range",
        Request::Put(_) => "kv/put",
        Request::DeleteRange(_) => "kv/deleterange",
        Request::Txn(_) => "kv/txn",
        Request::Compact(_) => "kv/compaction",
        Request::LeaseGrant(_) => "lease/grant",
        Request::LeaseRevoke(_) => "lease/revoke",
        Request::LeaseKeepAlive(_) => "lease/keepalive",
        Request::LeaseTimeToLive(_) => "lease/timetolive",
        _ => return None,
    })
}

/// Makes a call and records it. Returns `None` if the login before it failed.
pub(super) async fn call(
    clients: &Clients,
    connection: &Connection,
    op: OpId,
    request: Request,
    draw: u64,
) -> Option<Outcome> {
    let session = clients.session_on(connection, Protocol::JSON[below(draw, 3) as usize]);
    let session = within(clients.timeout(), session.authorized()).await?.ok()?;
    let (path, invoked) =
        (path(&request)?, HistoryEvent::Invoke { op, client: connection.id, request: request.clone() });
    let (name, body) = event_to_json(&invoked)?["request"].as_object()?.clone().into_iter().next()?;
    let exchange = async { session.start((path, path), Some(to_gateway(body).to_string().into())).await?.next().await };
    let outcome = async {
        let outcome = match within(clients.timeout(), exchange).await.unwrap_or(Err(End::Broken)) {
            Ok(Received::Json(it)) => response_from_json(&json!({&name: from_gateway(it)})).map(Outcome::Ok),
            Err(End::Failed(code, message)) => Ok(clients.outcome_of_status(code, &message)),
            Err(End::Broken | End::Malformed(_)) => Ok(Outcome::Unknown),
            other => Err(format!("{other:?}")),
        };
        outcome.unwrap_or_else(|error| {
            clients.malformed(format!("the gateway's response to {name} is invalid: {error}"));
            Outcome::Unknown
        })
    };
    Some(clients.record_call(op, connection.id, request, outcome).await)
}

/// Sends several requests on one stream, cut into pieces at random, and checks that each is answered in turn. They
/// renew leases that do not exist, so the history does not need them.
pub(super) async fn stream(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    let connection = clients.connect_anonymously(machine, draw, &clients.tls).await?;
    // Over WebSocket, each message has to be a whole request.
    let session = clients.session_on(&connection, Protocol::JSON[below(nth(draw, 11), 2) as usize]);
    let session = within(clients.timeout(), session.authorized()).await?.ok()?;
    // Auth may be enabled at any moment, and a request without a token is then invalid.
    if session.fields.is_empty() && clients.world().plan.users.is_some() {
        return None;
    }
    let ids = UNUSED_LEASE..UNUSED_LEASE + 2 + below(nth(draw, 10), 6);
    let padded = |(id, n)| format!("{{{:1$}\"ID\":{id}}}", "", below(nth(draw, n), 60) as usize);
    let mut text = Bytes::from(ids.clone().zip(20..).map(padded).collect::<String>());
    let mut call = session.open(KEEP_ALIVE).await.ok()?;
    while !text.is_empty() {
        call.send_bytes(text.split_to(text.len().min(1 + below(nth(draw, text.len() as u64), 200) as usize)));
    }
    call.close();
    for id in ids {
        match within(clients.timeout(), call.receive::<pb::LeaseKeepAliveResponse>()).await? {
            Ok(response) if response.id as u64 == id => {}
            Err(End::Failed(code, _)) if code != Code::InvalidArgument as i32 => return None,
            Err(End::Broken) => return None,
            other => clients.malformed(format!("a gateway stream of {machine} answers request {id} with {other:?}")),
        }
    }
    clients.world().mark("server: a gateway stream was complete");
    Some(())
}
