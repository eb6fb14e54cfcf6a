//! A client that makes any call over any protocol: gRPC, or the JSON gateway over HTTP/2, HTTP/1.1 or WebSocket. Unlike
//! `etcd-client`, it shows each message and the end of a stream. Its JSON is that of history files, so it does not come
//! from the gateway's own translation.

// `protocol` requires: 1 Protocols of a client port; 1 Compression and grpc-timeout; 3 JSON gateway; 3 WebSocket
// `protocol` forbids: 1 grpc.health.v1.Health; 1 Encoding; 1 Compression and grpc-timeout; 3 JSON gateway; 3 WebSocket
// `protocol` forbids: 3 Browser access

mod grpc;
mod json;
pub(crate) mod websocket;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::api::{Code, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_history::format::Json;
use detcd_sim::check::ViolationKind;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::below;
use http::StatusCode;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use prost::Message;
use rustls::ClientConfig;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tonic::body::Body;

pub(super) use self::json::{from_gateway, to_gateway};
use super::connection::over_http1;
use super::{Clients, Connection, users};
use crate::falsify::{awaited, observed};
use crate::host::executor::spawn;
use crate::host::world::{MS, SECOND, World, host_name, sleep, within};

/// How long a call waits for its next message, besides ten election timeouts.
const RECEIVE_TIMEOUT: Nanos = 15 * SECOND;

/// The gRPC path of a method, and its path in the gateway.
pub(crate) type Method = (&'static str, &'static str);

pub(crate) const RANGE: Method = ("etcdserverpb.KV/Range", "kv/range");
pub(crate) const PUT: Method = ("etcdserverpb.KV/Put", "kv/put");
pub(crate) const DELETE: Method = ("etcdserverpb.KV/DeleteRange", "kv/deleterange");
pub(crate) const TXN: Method = ("etcdserverpb.KV/Txn", "kv/txn");
pub(crate) const COMPACT: Method = ("etcdserverpb.KV/Compact", "kv/compaction");
pub(crate) const RANGE_STREAM: Method = ("etcdserverpb.KV/RangeStream", "");
pub(crate) const WATCH: Method = ("etcdserverpb.Watch/Watch", "watch");
pub(crate) const GRANT: Method = ("etcdserverpb.Lease/LeaseGrant", "lease/grant");
pub(crate) const KEEP_ALIVE: Method = ("etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive");
pub(crate) const ALARM: Method = ("etcdserverpb.Maintenance/Alarm", "maintenance/alarm");
pub(crate) const SNAPSHOT: Method = ("etcdserverpb.Maintenance/Snapshot", "maintenance/snapshot");
pub(crate) const AUTH_STATUS: Method = ("etcdserverpb.Auth/AuthStatus", "auth/status");
const AUTHENTICATE: Method = ("etcdserverpb.Auth/Authenticate", "auth/authenticate");

const BUSY_RETRIES_MAX: u64 = 20;
const BUSY_RETRY_INTERVAL: Nanos = 50 * MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    GrpcWithGzip,
    JsonOverHttp2,
    JsonOverHttp1,
    WebSocket,
}

impl Protocol {
    pub const JSON: [Protocol; 3] = [Protocol::JsonOverHttp2, Protocol::JsonOverHttp1, Protocol::WebSocket];

    pub fn draw(draw: u64) -> Protocol {
        use Protocol::*;
        [Grpc, Grpc, GrpcWithGzip, JsonOverHttp2, JsonOverHttp1, WebSocket][below(draw, 6) as usize]
    }

    pub fn is_grpc(self) -> bool {
        matches!(self, Protocol::Grpc | Protocol::GrpcWithGzip)
    }
}

/// How a call ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Ok,
    /// The member sent this gRPC code and message.
    Failed(i32, String),
    /// The member sent this HTTP status, without a gRPC code.
    Http(StatusCode),
    /// The connection or the stream broke, or the member was silent.
    Broken,
    /// The response violates the protocol. This is reported as a violation.
    Malformed(String),
}

impl End {
    pub fn is(&self, status: Status) -> bool {
        *self == End::Failed(status.code() as i32, status.message().into())
    }

    pub fn has_code(&self, code: Code) -> bool {
        matches!(self, End::Failed(own, _) if *own == code as i32)
    }
}

/// A response message, as its protocol encodes it.
#[derive(Debug)]
pub(crate) enum Received {
    Protobuf(Bytes),
    Json(Value),
}

type Requests = mpsc::UnboundedReceiver<Bytes>;
type Responses = mpsc::Sender<Result<Received, End>>;

/// A client of one member. All its calls over HTTP/2 share one connection.
#[derive(Clone)]
pub(crate) struct Session<'a> {
    clients: &'a Clients,
    pub machine: MachineId,
    pub protocol: Protocol,
    /// The additional header fields of each call.
    pub fields: Vec<(&'static str, String)>,
    /// Whether it logs in as root before each call.
    pub is_root: bool,
    http: SendRequest<Body>,
    tls: ClientConfig,
}

/// A call in progress. Dropping it cancels the call.
pub(crate) struct Call {
    world: Arc<World>,
    protocol: Protocol,
    path: String,
    requests: Option<mpsc::UnboundedSender<Bytes>>,
    responses: mpsc::Receiver<Result<Received, End>>,
}

/// A response that has begun, and whose client does not read it. Dropping it cancels the call.
pub(crate) struct Stalled {
    pub response: http::Response<Incoming>,
    reader: Reader,
}

/// What is needed to read the response of a call.
struct Reader {
    world: Arc<World>,
    protocol: Protocol,
    machine: MachineId,
    path: String,
}

impl Clients {
    /// Connects to a member, as root.
    pub async fn session(&self, machine: MachineId, protocol: Protocol) -> Result<Session<'_>, End> {
        self.session_with(machine, protocol, &self.tls).await
    }

    /// Like [`Clients::session`], with another client certificate.
    pub async fn session_with(
        &self,
        machine: MachineId,
        protocol: Protocol,
        tls: &ClientConfig,
    ) -> Result<Session<'_>, End> {
        let connection = self.connect_anonymously(machine, 0, tls).await.ok_or(End::Broken)?;
        Ok(Session { tls: tls.clone(), ..self.session_on(&connection, protocol) })
    }

    /// Like [`Clients::session`]. Each stream over HTTP/2 receives only `window_bytes` before its client reads.
    pub async fn session_with_window(
        &self,
        machine: MachineId,
        protocol: Protocol,
        window_bytes: u32,
    ) -> Result<Session<'_>, End> {
        let connection =
            self.connect_with_window(machine, 0, &self.tls, Some(window_bytes)).await.ok_or(End::Broken)?;
        Ok(self.session_on(&connection, protocol))
    }

    pub(super) fn session_on(&self, Connection { machine, http, .. }: &Connection, protocol: Protocol) -> Session<'_> {
        let (machine, http, tls) = (*machine, http.clone(), self.tls.clone());
        Session { clients: self, machine, protocol, fields: Vec::new(), is_root: true, http, tls }
    }
}

impl Session<'_> {
    /// Returns a session on the same connection that does not log in, and sends these header fields.
    pub fn with(&self, fields: Vec<(&'static str, String)>) -> Self {
        Session { fields, is_root: false, ..self.clone() }
    }

    /// Opens a call whose requests follow.
    pub async fn open(&self, method: Method) -> Result<Call, End> {
        self.authorized().await?.start(method, None).await
    }

    /// Opens a call with its only request.
    pub async fn request(&self, method: Method, request: &(impl Message + Json)) -> Result<Call, End> {
        self.authorized().await?.start(method, Some(encode(self.protocol, request, 0))).await
    }

    /// Makes a call over HTTP/2 with its only request, and waits until the member begins to respond or refuses it.
    pub async fn stall(&self, method: Method, request: &(impl Message + Json)) -> Result<Stalled, End> {
        let body = Body::new(Full::new(encode(self.protocol, request, 0)));
        let request = self.authorized().await?.call_request(method, body);
        awaited(method.0, pin!(self.stall_request(request))).await
    }

    /// Like [`Session::stall`], with any HTTP request.
    pub async fn stall_request(&self, request: http::Request<Body>) -> Result<Stalled, End> {
        let reader = self.reader(&request);
        let response = within(RECEIVE_TIMEOUT, self.send(request).await?).await.ok_or(End::Broken)??;
        let is_refused = !response.status().is_success() || response.headers().contains_key("grpc-status");
        let stalled = Stalled { response, reader };
        if is_refused { Err(stalled.resume().rest().await.1) } else { Ok(stalled) }
    }

    /// Returns whether the HTTP/2 connection has ended.
    pub fn is_closed(&self) -> bool {
        self.http.is_closed()
    }

    /// Makes a call with one request and one response.
    pub async fn unary<R: Message + Json + Default>(
        &self,
        method: Method,
        request: &(impl Message + Json),
    ) -> Result<R, End> {
        let mut call = self.request(method, request).await?;
        let response = call.receive().await?;
        call.finish().await.map(|()| response)
    }

    /// Logs in, and returns the token.
    pub async fn log_in(&self, name: &str, password: &str) -> Result<String, End> {
        let request = match self.protocol.is_grpc() {
            true => {
                let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
                grpc::frame(self.protocol, &request.encode_to_vec())
            }
            false => json!({"name": name, "password": password}).to_string().into(),
        };
        Ok(match self.with(Vec::new()).start(AUTHENTICATE, Some(request)).await?.next().await? {
            Received::Protobuf(bytes) => pb::AuthenticateResponse::decode(bytes).unwrap_or_default().token,
            Received::Json(response) => response["token"].as_str().unwrap_or_default().into(),
        })
    }

    /// Returns a session with root's token, if it needs one. The token has at least a second to live.
    pub async fn authorized(&self) -> Result<Self, End> {
        let (mut fields, (name, password)) = (self.fields.clone(), users::root());
        if self.is_root && self.clients.world().plan.users.is_some() {
            let protocol = if self.protocol.is_grpc() { self.protocol } else { Protocol::JsonOverHttp2 };
            let session = Session { protocol, ..self.clone() };
            // With a small `uncommitted_bytes_max`, it is refused while the entry that expires tokens is in flight.
            match retry_while_busy(async || session.log_in(&name, &password).await).await {
                Err(end) if end.is(Status::AuthNotEnabled) => {}
                token => fields.push((AUTHORIZATION.as_str(), token?)),
            }
        }
        Ok(self.with(fields))
    }

    /// Returns a POST to `path`, with the session's header fields.
    pub fn post(&self, path: &str, body: Body) -> http::Request<Body> {
        let request = http::Request::post(format!("{}/{path}", self.clients.origin(self.machine)));
        let request = self.fields.iter().fold(request, |request, (name, value)| request.header(*name, value));
        request.header(HOST, host_name(self.machine)).body(body).expect("a valid request")
    }

    /// Sends a request over HTTP/1.1 or HTTP/2, as the protocol says, and returns a future for the response.
    pub async fn send(
        &self,
        request: http::Request<Body>,
    ) -> Result<impl Future<Output = Result<http::Response<Incoming>, End>> + use<>, End> {
        let mut http2 = self.http.clone();
        let mut http1 = None;
        if matches!(self.protocol, Protocol::JsonOverHttp1 | Protocol::WebSocket) {
            http1 = Some(self.clients.open(self.machine, &self.tls, b"http/1.1").await.ok_or(End::Broken)?);
        }
        Ok(async move {
            let path = request.uri().path().to_string();
            let response = match http1 {
                Some(transport) => over_http1(transport, request).await.ok_or(End::Broken),
                None => http2.send_request(request).await.or(Err(End::Broken)),
            };
            observed(&path, response)
        })
    }

    /// Starts a call with these bytes as its whole request, or else with an open one. It does not log in.
    pub async fn start(&self, method: (&str, &str), whole: Option<Bytes>) -> Result<Call, End> {
        let ((sender, mut requests), mut messages) = (mpsc::unbounded_channel(), None);
        let body = match whole {
            _ if self.protocol == Protocol::WebSocket => {
                whole.into_iter().for_each(|request| _ = sender.send(request));
                messages = Some(requests);
                Body::empty()
            }
            Some(request) => Body::new(Full::new(request)),
            None => Body::new(StreamBody::new(futures_util::stream::poll_fn(move |context| {
                requests.poll_recv(context).map(|bytes| bytes.map(|bytes| Ok::<_, Infallible>(Frame::data(bytes))))
            }))),
        };
        let request = self.call_request(method, body);
        let call = self.reader(&request).start(self.send(request).await?, messages);
        Ok(Call { requests: Some(sender), ..call })
    }

    /// Returns the HTTP request of a call.
    pub fn call_request(&self, (grpc_path, json_path): (&str, &str), body: Body) -> http::Request<Body> {
        let protocol = self.protocol;
        let mut request =
            self.post(&if protocol.is_grpc() { grpc_path.into() } else { format!("v3/{json_path}") }, body);
        let fields: &[(&str, &str)] = match protocol {
            Protocol::Grpc => &[("content-type", "application/grpc")],
            Protocol::GrpcWithGzip => &[("content-type", "application/grpc"), ("grpc-encoding", "gzip")],
            Protocol::WebSocket => {
                *request.method_mut() = http::Method::GET;
                &websocket::HANDSHAKE
            }
            _ => &[],
        };
        for (name, value) in fields {
            request.headers_mut().insert(*name, value.parse().expect("a header value"));
        }
        request
    }

    fn reader(&self, request: &http::Request<Body>) -> Reader {
        let (world, path) = (Arc::clone(self.clients.world()), request.uri().path().into());
        Reader { world, protocol: self.protocol, machine: self.machine, path }
    }
}

impl Stalled {
    /// Starts to read the response.
    pub fn resume(self) -> Call {
        self.reader.start(std::future::ready(Ok(self.response)), None)
    }
}

impl Reader {
    /// Starts the task that reads a response. Over WebSocket, it also sends the `messages`.
    fn start(
        self,
        response: impl Future<Output = Result<http::Response<Incoming>, End>> + 'static,
        messages: Option<Requests>,
    ) -> Call {
        let Reader { world, protocol, machine, path } = self;
        let (received, responses) = mpsc::channel(1);
        let call = Call { world: Arc::clone(&world), protocol, path: path.clone(), requests: None, responses };
        spawn(async move {
            let end = tokio::select! {
                biased;
                // A WebSocket client needs a moment to send its close frame.
                () = async { received.closed().await; sleep(MS).await } => return,
                end = read(protocol, response, messages, &received) => end.unwrap_or_else(|end| end),
            };
            if let End::Malformed(what) = &end {
                world.fail(ViolationKind::Safety, "protocol", format!("{machine}, {path}, {protocol:?}: {what}"));
            }
            // A test may replace a refusal by a message and OK.
            for last in observed(&path, vec![Err(end)]) {
                drop(received.send(last).await);
            }
        });
        call
    }
}

/// Passes on the messages of a response, and returns its end.
async fn read(
    protocol: Protocol,
    response: impl Future<Output = Result<http::Response<Incoming>, End>>,
    messages: Option<Requests>,
    received: &Responses,
) -> Result<End, End> {
    let response = response.await?;
    let has_type = |kind: &str| response.headers().get(CONTENT_TYPE).is_some_and(|it| it.as_bytes() == kind.as_bytes());
    match messages {
        Some(messages) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
            websocket::exchange(response, messages, received).await
        }
        _ if protocol.is_grpc() && has_type("application/grpc") => grpc::read(response, received).await,
        _ if !protocol.is_grpc() && has_type("application/json") => json::read(response, received).await,
        _ if response.status().is_success() => Err(End::Malformed("the response has the wrong content type".into())),
        _ => Ok(End::Http(response.status())),
    }
}

/// Repeats a call for up to a second while it fails with "too many requests".
pub(crate) async fn retry_while_busy<T>(call: impl AsyncFn() -> Result<T, End>) -> Result<T, End> {
    for _ in 0..BUSY_RETRIES_MAX {
        match call().await {
            Err(end) if end.is(Status::TooManyRequests) => sleep(BUSY_RETRY_INTERVAL).await,
            result => return result,
        }
    }
    call().await
}

/// Encodes a request, with an unknown field of `padding` bytes unless that is 0.
pub(crate) fn encode(protocol: Protocol, request: &(impl Message + Json), padding: usize) -> Bytes {
    if protocol.is_grpc() {
        let mut bytes = request.encode_to_vec();
        (padding > 0).then(|| prost::encoding::bytes::encode(1_000, &vec![0; padding], &mut bytes));
        return grpc::frame(protocol, &bytes);
    }
    let mut object = to_gateway(request.to_json());
    (padding > 0).then(|| object["padding"] = "}".repeat(padding).into());
    object.to_string().into()
}

impl Call {
    pub fn send(&self, request: &(impl Message + Json)) {
        self.send_bytes(encode(self.protocol, request, 0));
    }

    /// Sends a part of the request stream. If the call has ended, its next response says so.
    pub fn send_bytes(&self, bytes: Bytes) {
        self.requests.iter().for_each(|requests| _ = requests.send(bytes.clone()));
    }

    /// Closes the request stream, which a WebSocket cannot do.
    pub fn close(&mut self) {
        self.requests = None;
    }

    /// Returns the next message, or the end of the call.
    pub async fn next(&mut self) -> Result<Received, End> {
        let election_timeout = self.world.election_timeout(MachineId::at(0));
        let next = pin!(async { self.responses.recv().await.unwrap_or(Err(End::Broken)) });
        within(RECEIVE_TIMEOUT + 10 * election_timeout, awaited(&self.path, next)).await.unwrap_or(Err(End::Broken))
    }

    /// Returns all remaining messages, and the end of the call.
    pub async fn rest(&mut self) -> (Vec<Received>, End) {
        let mut messages = Vec::new();
        loop {
            match self.next().await {
                Ok(message) => messages.push(message),
                Err(end) => return (messages, end),
            }
        }
    }

    /// Like [`Call::next`], and decodes the message.
    pub async fn receive<R: Message + Json + Default>(&mut self) -> Result<R, End> {
        let decoded = match self.next().await? {
            Received::Protobuf(bytes) => R::decode(bytes).map_err(|error| error.to_string()),
            Received::Json(object) => R::from_json(&from_gateway(object)).map_err(|error| error.to_string()),
        };
        decoded.map_err(|error| self.malformed(format!("a response is invalid: {error}")))
    }

    /// Waits for the end of a call that has no more messages.
    pub async fn finish(&mut self) -> Result<(), End> {
        match self.next().await {
            Ok(message) => Err(self.malformed(format!("a response is surplus: {message:?}"))),
            Err(End::Ok) => Ok(()),
            Err(end) => Err(end),
        }
    }

    fn malformed(&self, what: String) -> End {
        self.world.fail(ViolationKind::Safety, "protocol", format!("{:?}: {what}", self.protocol));
        End::Malformed(what)
    }
}
