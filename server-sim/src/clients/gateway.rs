//! Calls through the JSON gateway, over HTTP/2, HTTP/1.1 and WebSocket. The JSON is that of history files, so it does
//! not come from the gateway's own translation.

use std::convert::Infallible;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use detcd_core::api::{Code, Request};
use detcd_history::format::{event_to_json, response_from_json};
use detcd_sim::history::{HistoryEvent, OpId, Outcome};
use detcd_sim::machine::MachineId;
use detcd_sim::weather::{below, nth};
use http::header::{AUTHORIZATION, HOST};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tonic::body::Body;

use super::{Clients, Connection, users};
use crate::host::executor::spawn;
use crate::world::{host_name, within};

/// The fields whose values are bytes.
const BYTES_FIELDS: [&str; 4] = ["key", "range_end", "value", "keys"];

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
    connection: &mut Connection,
    op: OpId,
    request: Request,
    draw: u64,
) -> Option<Outcome> {
    let token = within(clients.timeout(), log_in(clients, connection)).await??;
    let (path, invoked) = (path(&request)?, HistoryEvent::Invoke { op, client: connection.id, request });
    let (name, mut body) = event_to_json(&invoked)?["request"].as_object()?.clone().into_iter().next()?;
    map_bytes(&mut body, &|text| BASE64_STANDARD.encode(text).into());
    clients.record(invoked);
    let exchange = async {
        let post = post(clients, connection.machine, path, &body, token.as_deref());
        match below(draw, 3) {
            0 => text_of(connection.http.send_request(post).await.ok()?).await,
            1 => {
                text_of(over_http1(clients.open(connection.machine, &clients.tls, b"http/1.1").await?, post).await?)
                    .await
            }
            _ => over_websocket(clients, connection.machine, post, &body, nth(draw, 0)).await,
        }
    };
    let text = within(clients.timeout(), exchange).await.flatten();
    Some(clients.returned(op, text.map_or(Outcome::Unknown, |text| outcome(clients, &name, &text))))
}

/// Sends several requests on one stream, cut into frames at random, and checks that each is answered in turn. They
/// renew leases that do not exist, so the history does not need them.
pub(super) async fn stream(clients: &Clients, machine: MachineId, draw: u64) -> Option<()> {
    let mut connection = clients.connect_anonymously(machine, draw, &clients.tls).await?;
    let token = within(clients.timeout(), log_in(clients, &mut connection)).await??;
    // Auth may be enabled at any moment, and a request without a token is then invalid.
    if token.is_none() && clients.world().plan.users.is_some() {
        return None;
    }
    let ids: Vec<String> = (0..2 + below(nth(draw, 10), 6)).map(|n| (UNUSED_LEASE + n).to_string()).collect();
    let padded = |(id, n)| format!("{{{:1$}\"ID\":{id}}}", "", below(nth(draw, n), 60) as usize);
    let mut text = Bytes::from(ids.iter().zip(20..).map(padded).collect::<String>());
    let frames = (100..).map_while(move |n| {
        let length = text.len().min(1 + below(nth(draw, n), 200) as usize);
        (length > 0).then(|| Ok::<_, Infallible>(Frame::data(text.split_to(length))))
    });
    let post = post(clients, machine, "lease/keepalive", &Value::Null, token.as_deref());
    let post = post.map(|_| Body::new(StreamBody::new(futures_util::stream::iter(frames))));
    let exchange = async { text_of(connection.http.send_request(post).await.ok()?).await };
    let text = within(clients.timeout(), exchange).await??;
    let mut responses = serde_json::Deserializer::from_str(&text).into_iter::<Value>().map(Result::unwrap_or_default);
    for id in ids {
        let response = responses.next().unwrap_or_default();
        let code = response["error"]["code"].as_i64().or(response["code"].as_i64());
        if code.is_some_and(|code| code != Code::InvalidArgument as i64) {
            return None;
        } else if response["result"]["ID"] != id {
            clients.malformed(format!("a gateway stream of {machine} answers request {id} with {response}"));
        }
    }
    clients.world().mark("server: a gateway stream was complete");
    Some(())
}

fn outcome(clients: &Clients, name: &str, text: &str) -> Outcome {
    let parse = || {
        let mut answer: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let error = answer.get("error").filter(|error| error.is_object()).unwrap_or(&answer);
        if let (Some(code), Some(message)) = (error["code"].as_i64(), error["message"].as_str()) {
            return Ok(clients.outcome_of_status(code as i32, message));
        }
        let mut response = answer.get_mut("result").map(Value::take).unwrap_or(answer);
        map_bytes(&mut response, &|text| json!({"base64": text}));
        response_from_json(&json!({name: response})).map(Outcome::Ok)
    };
    parse().unwrap_or_else(|error: String| {
        clients.malformed(format!("the gateway's response to {name} is invalid: {error}"));
        Outcome::Unknown
    })
}

/// Replaces the value of each bytes field.
fn map_bytes(value: &mut Value, map: &impl Fn(&str) -> Value) {
    let replace = |value: &mut Value| *value = map(value.as_str().unwrap_or_default());
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| map_bytes(item, map)),
        Value::Object(fields) => fields.iter_mut().for_each(|(name, value)| match value {
            _ if !BYTES_FIELDS.contains(&name.as_str()) || value.is_boolean() => map_bytes(value, map),
            Value::Array(items) => items.iter_mut().for_each(replace),
            _ => replace(value),
        }),
        _ => {}
    }
}

/// Returns root's token, or no token while auth is not enabled. Returns `None` if the login fails.
pub(super) async fn log_in(clients: &Clients, connection: &mut Connection) -> Option<Option<String>> {
    if clients.world().plan.users.is_none() {
        return Some(None);
    }
    let (name, password) = users::root();
    let login =
        post(clients, connection.machine, "auth/authenticate", &json!({"name": name, "password": password}), None);
    let answer: Value = serde_json::from_str(&text_of(connection.http.send_request(login).await.ok()?).await?).ok()?;
    Some(answer["token"].as_str().map(String::from))
}

fn post(clients: &Clients, machine: MachineId, path: &str, body: &Value, token: Option<&str>) -> http::Request<Body> {
    let mut request =
        http::Request::post(format!("{}/v3/{path}", clients.origin(machine))).header(HOST, host_name(machine));
    if let Some(token) = token {
        request = request.header(AUTHORIZATION, token);
    }
    request.body(Body::new(Full::new(Bytes::from(body.to_string())))).expect("a valid request")
}

/// Returns the body of a response, or `None` if it is incomplete.
pub(super) async fn text_of(response: http::Response<Incoming>) -> Option<String> {
    Some(String::from_utf8_lossy(&response.into_body().collect().await.ok()?.to_bytes()).into_owned())
}

/// Sends one request on a new HTTP/1.1 connection.
pub(super) async fn over_http1(
    transport: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    mut request: http::Request<Body>,
) -> Option<http::Response<Incoming>> {
    let (mut sender, driver) = http1::handshake(TokioIo::new(transport)).await.ok()?;
    spawn(async move { drop(driver.with_upgrades().await) });
    *request.uri_mut() = request.uri().path_and_query()?.clone().into();
    sender.send_request(request).await.ok()
}

/// Sends `body` as a WebSocket message, in two frames with a ping between them, and closes after the first reply.
async fn over_websocket(
    clients: &Clients,
    machine: MachineId,
    post: http::Request<Body>,
    body: &Value,
    draw: u64,
) -> Option<String> {
    let mut upgrade = post.map(|_| Body::empty());
    *upgrade.method_mut() = http::Method::GET;
    let fields = [("connection", "upgrade"), ("upgrade", "websocket"), ("sec-websocket-version", "13")];
    for (name, value) in fields.into_iter().chain([("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==")]) {
        upgrade.headers_mut().insert(name, value.parse().expect("a header value"));
    }
    let response = over_http1(clients.open(machine, &clients.tls, b"http/1.1").await?, upgrade).await?;
    let mut socket = TokioIo::new(hyper::upgrade::on(response).await.ok()?);
    let text = body.to_string();
    let (first, rest) = text.as_bytes().split_at(below(draw, text.len() as u64) as usize);
    let frames = [frame(0x01, first, draw), frame(0x89, b"ping", draw), frame(0x80, rest, draw)];
    socket.write_all(&frames.concat()).await.ok()?;
    socket.flush().await.ok()?;
    let mut message = Vec::new();
    loop {
        let [first, length] = socket.read_u16().await.ok()?.to_be_bytes();
        let length = match length {
            126 => socket.read_u16().await.ok()?.into(),
            127 => socket.read_u64().await.ok()?,
            short => short.into(),
        };
        let mut payload = vec![0; length as usize];
        socket.read_exact(&mut payload).await.ok()?;
        match first {
            0x01 | 0x00 => message.extend(payload),
            0x81 | 0x80 => {
                message.extend(payload);
                drop(socket.write_all(&frame(0x88, &1_000u16.to_be_bytes(), draw)).await);
                return Some(String::from_utf8_lossy(&message).into_owned());
            }
            0x8a => {}
            _ => return None,
        }
    }
}

/// Encodes a masked frame (RFC 6455, section 5.2).
fn frame(first: u8, payload: &[u8], draw: u64) -> Vec<u8> {
    let length = match payload.len() {
        length @ 0..126 => vec![0x80 | length as u8],
        length @ 126..65_536 => [&[0xfe][..], &(length as u16).to_be_bytes()].concat(),
        length => [&[0xff][..], &(length as u64).to_be_bytes()].concat(),
    };
    let mask = (draw as u32).to_be_bytes();
    let masked: Vec<u8> = payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask).collect();
    [&[first][..], &length, &mask, &masked].concat()
}
