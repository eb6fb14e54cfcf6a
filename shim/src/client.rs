//! A small gRPC client for etcd's API, and the flags with which subcommands reach a cluster.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::marker::PhantomData;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use bytes::{Buf as _, Bytes, BytesMut};
use detcd_core::api::Status;
use detcd_core::archive::History;
use detcd_core::proto::etcdserverpb::{self as pb, alarm_request::AlarmAction};
use detcd_core::types::{LeaseId, Revision};
use detcd_wire::grpc::Code;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use http::HeaderMap;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::sync::oneshot;

use crate::config::arguments::ClientFlags;
use crate::config::tls::{FlagFile, Pair, TlsConfig};
use crate::net::http::HISTORY_PATH;
use crate::net::http_client::cause;
use crate::net::tls::{Http, Tls};
use crate::os::host::{Host, Task};
use crate::os::urls::Url;

/// How long a connection, and each piece of a response, may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// During a call whose duration grows with the store, the member is asked this often whether it still runs, and may
/// take this long to say so.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_mins(2);
const NO_TIMEOUT: Duration = Duration::from_hours(24);
const WINDOW_BYTES: u32 = 8 << 20;
/// A message follows a compression flag and its length.
const PREFIX_BYTES: usize = 5;

/// Validated [`ClientFlags`].
#[derive(Clone)]
pub(crate) struct Endpoints {
    pub host: Host,
    pub tls: Arc<Tls>,
    /// Each endpoint as it was given, and its URL.
    pub urls: Vec<(String, Url)>,
    /// The user's name and password.
    pub login: Option<(String, String)>,
}

impl ClientFlags {
    /// Validates the flags, and loads the TLS files.
    pub(crate) fn resolve(&self, host: &Host) -> Result<Endpoints, String> {
        let file = |flag, path: &Option<PathBuf>| path.clone().map(|path| FlagFile { flag, path });
        if self.cert.is_some() != self.key.is_some() {
            return Err("--cert and --key must be given together".into());
        }
        let pair = file("cert", &self.cert).zip(file("key", &self.key));
        let identity = pair.map(|(certificate, key)| Pair { certificate, key });
        let has_tls = identity.is_some() || self.cacert.is_some() || self.requires_tls || self.skips_verification;
        let scheme = if has_tls { "https" } else { "http" };
        let config = TlsConfig { identity, trusted_cas: file("cacert", &self.cacert), ..TlsConfig::default() };
        let config = TlsConfig { takes_any_server: self.skips_verification, ..config };
        let tls = Tls::new(host.clone(), config).map_err(|error| error.to_string())?;
        let login = match (self.user.as_deref(), self.password.as_deref()) {
            (Some(user), None) => Some(user.split_once(':').ok_or("--user must be name:password without --password")?),
            (user, password) => user.zip(password),
        };
        let parse = |address: &str| {
            let url = if address.contains("://") { address.into() } else { format!("{scheme}://{address}") };
            Ok((address.to_string(), Url::parse(&url).map_err(|error| format!("--endpoints: {error}"))?))
        };
        let urls = self.endpoints.split(',').map(str::trim).map(parse).collect::<Result<_, String>>()?;
        Ok(Endpoints { host: host.clone(), tls, urls, login: login.map(|(name, word)| (name.into(), word.into())) })
    }
}

impl Endpoints {
    /// Connects to a member, and logs in.
    pub async fn connect(&self, url: &Url) -> Result<Client, CallError> {
        let handshake = async {
            let stream = TokioIo::new(self.tls.dial(url, Http::Two).await?);
            let mut builder = http2::Builder::new(Spawner(self.host.clone()));
            builder.initial_stream_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
            builder.handshake(stream).await.map_err(cause)
        };
        let connected = self.host.within(CONNECT_TIMEOUT, handshake).await.unwrap_or_else(|| Err(timed_out()));
        let (sender, connection) = connected.map_err(|error| {
            let is_missing = url.socket().is_some() && error.kind() == io::ErrorKind::NotFound;
            let is_absent = is_missing || error.kind() == io::ErrorKind::ConnectionRefused;
            CallError { is_absent, ..CallError::new(url, error) }
        })?;
        let (host, login, task) =
            (self.host.clone(), self.login.clone(), self.host.spawn(async { drop(connection.await) }));
        let url = url.clone();
        let token = Mutex::default();
        let client = Client { host, url, timeout: RESPONSE_TIMEOUT, sender, login, token, _connection: task };
        client.log_in().await?;
        Ok(client)
    }

    /// Returns the same endpoints without the user.
    pub fn anonymous(&self) -> Endpoints {
        Endpoints { login: None, ..self.clone() }
    }

    /// Connects to the first endpoint that serves a linearizable request.
    pub async fn connect_any(&self) -> Result<Client, String> {
        self.connect_any_within(CONNECT_TIMEOUT * 2).await
    }

    /// Like [`Endpoints::connect_any`], and gives each endpoint `timeout`.
    pub async fn connect_any_within(&self, timeout: Duration) -> Result<Client, String> {
        let mut errors = Vec::new();
        for (_, url) in &self.urls {
            let attempt = async {
                let client = self.connect(url).await?;
                client.members().await.map(|_| client)
            };
            match self.host.within(timeout, attempt).await.unwrap_or_else(|| Err(CallError::new(url, timed_out()))) {
                Ok(client) => return Ok(client),
                Err(error) => errors.push(error.to_string()),
            }
        }
        Err(errors.join("; "))
    }
}

#[derive(Clone)]
struct Spawner(Host);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Spawner {
    fn execute(&self, future: F) {
        self.0.spawn_detached(future);
    }
}

fn timed_out() -> io::Error {
    io::ErrorKind::TimedOut.into()
}

/// A failed call. A write may have taken effect all the same.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{url}: {}", message.escape_debug().to_string().replace("\\\"", "\"").replace("\\'", "'"))]
pub(crate) struct CallError {
    url: Url,
    /// The server's message, or the transport's.
    pub message: String,
    /// The server's code, or the one that gRPC's clients give to such a failure.
    pub code: Code,
    /// The encoded `google.rpc.Status`, if the server has sent one.
    pub details: Box<[u8]>,
    /// Whether the host or a proxy has answered that there is no server.
    pub is_absent: bool,
}

impl CallError {
    fn new(url: &Url, message: impl ToString) -> CallError {
        let message = message.to_string();
        CallError { url: url.clone(), message, code: Code::Unavailable, details: Box::default(), is_absent: false }
    }

    fn with_code(self, code: Code) -> CallError {
        CallError { code, ..self }
    }

    /// Returns whether the server has returned this error.
    pub fn is(&self, status: Status) -> bool {
        self.message == status.message()
    }

    /// Returns whether the error has the wording of an etcd, as opposed to that of the transport or a proxy.
    pub fn is_etcds(&self) -> bool {
        ["etcdserver: ", "auth: "].iter().any(|prefix| self.message.starts_with(prefix))
    }
}

impl From<CallError> for String {
    fn from(error: CallError) -> String {
        error.to_string()
    }
}

type Requests = StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>;

/// A connection to one member.
pub(crate) struct Client {
    host: Host,
    pub url: Url,
    /// How long each piece of a response may take.
    pub timeout: Duration,
    sender: SendRequest<Requests>,
    login: Option<(String, String)>,
    token: Mutex<Option<String>>,
    _connection: Task,
}

impl Client {
    /// Makes a unary call of a method such as `KV/Range`. It logs in again if the token is no longer valid.
    pub async fn call<R: Message + Default>(&self, method: &str, request: &impl Message) -> Result<R, CallError> {
        self.call_at(&format!("/etcdserverpb.{method}"), request).await
    }

    /// Like [`Client::call`], with the whole path of the method.
    pub async fn call_at<R: Message + Default>(&self, path: &str, request: &impl Message) -> Result<R, CallError> {
        self.call_within(path, request, self.timeout).await
    }

    /// Like [`Client::call_at`], for a call whose duration grows with the store. It waits for as long as the member
    /// runs.
    pub async fn call_long<R: Message + Default>(&self, path: &str, request: &impl Message) -> Result<R, CallError> {
        let mut call = pin!(self.call_within(path, request, NO_TIMEOUT));
        loop {
            if let Some(result) = self.host.within(HEARTBEAT_INTERVAL, &mut call).await {
                return result;
            }
            tokio::select! {
                biased;
                result = &mut call => return result,
                // etcd serves this beside a stalled store. Sending it also breaks a connection whose host is gone.
                answer = self.host.within(HEARTBEAT_TIMEOUT, self.ask_for_history()) => {
                    drop(answer.ok_or_else(|| CallError::new(&self.url, timed_out()))?);
                }
            }
        }
    }

    async fn call_within<R: Message + Default>(
        &self,
        path: &str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<R, CallError> {
        match self.call_once(path, request, timeout).await {
            Err(error) if error.is(Status::InvalidAuthToken) || error.is(Status::AuthOldRevision) => {
                self.log_in().await?;
                self.call_once(path, request, timeout).await
            }
            result => result,
        }
    }

    /// Returns the hash up to `revision`, or 0 for the newest. An etcd applies nothing meanwhile.
    pub async fn hash_kv(&self, revision: Revision) -> Result<pb::HashKvResponse, CallError> {
        self.call_long("/etcdserverpb.Maintenance/HashKV", &pb::HashKvRequest { revision }).await
    }

    /// Returns the IDs of the leases that the member has applied.
    pub async fn leases(&self) -> Result<BTreeSet<LeaseId>, CallError> {
        let listed: pb::LeaseLeasesResponse = self.call("Lease/LeaseLeases", &pb::LeaseLeasesRequest {}).await?;
        Ok(listed.leases.iter().map(|lease| LeaseId(lease.id)).collect())
    }

    /// Returns the cluster's alarms.
    pub async fn alarms(&self) -> Result<Vec<pb::AlarmMember>, CallError> {
        Ok(self.call::<pb::AlarmResponse>("Maintenance/Alarm", &pb::AlarmRequest::default()).await?.alarms)
    }

    /// Raises a CORRUPT alarm for this member ID.
    pub async fn raise_fence(&self, member_id: u64) -> Result<(), CallError> {
        self.change_fence(AlarmAction::Activate, member_id).await
    }

    /// Clears that alarm.
    pub async fn clear_fence(&self, member_id: u64) -> Result<(), CallError> {
        self.change_fence(AlarmAction::Deactivate, member_id).await
    }

    async fn change_fence(&self, action: AlarmAction, member_id: u64) -> Result<(), CallError> {
        let request = pb::AlarmRequest { action: action.into(), member_id, alarm: pb::AlarmType::Corrupt.into() };
        self.call::<pb::AlarmResponse>("Maintenance/Alarm", &request).await.map(drop)
    }

    /// Opens a watch stream with one request.
    pub async fn watch(&self, request: &pb::WatchRequest) -> Result<Responses<pb::WatchResponse>, CallError> {
        self.stream("Watch/Watch", stream::iter([request.encode_to_vec()]).chain(stream::pending()).boxed()).await
    }

    /// Returns the compacted revision if it is after `revision`. The user must be allowed to read `key`. No response
    /// has that revision but the one for a watcher which starts before it, and which costs etcd no scan.
    pub async fn compacted_after(&self, key: Bytes, revision: Revision) -> Result<Option<Revision>, CallError> {
        let read = pb::RangeRequest { key: key.clone(), revision, serializable: true, ..Default::default() };
        match self.call::<pb::RangeResponse>("KV/Range", &pb::RangeRequest { count_only: true, ..read }).await {
            Err(error) if error.is(Status::Compacted) => {}
            result => return result.map(|_| None),
        }
        let create = pb::WatchCreateRequest { key, start_revision: revision, ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let mut responses = self.watch(&request).await?;
        while let Some(response) = responses.next().await? {
            if response.compact_revision > 0 {
                return Ok(Some(response.compact_revision));
            } else if response.canceled {
                return Err(CallError::new(&self.url, format!("a watch was canceled: {}", response.cancel_reason)));
            }
        }
        Err(CallError::new(&self.url, "a watch has ended"))
    }

    /// Returns the token of the last login.
    pub fn token(&self) -> Option<String> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Makes the following calls with this token.
    pub fn set_token(&self, token: Option<String>) {
        *self.token.lock().unwrap_or_else(PoisonError::into_inner) = token;
    }

    /// Returns whether the connection has ended.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Returns the member list, linearizably.
    pub async fn members(&self) -> Result<pb::MemberListResponse, CallError> {
        self.call("Cluster/MemberList", &pb::MemberListRequest { linearizable: true }).await
    }

    /// Returns the cluster's history, unless the server does not say it, as etcd does not.
    pub async fn history(&self) -> Option<History> {
        self.host.within(RESPONSE_TIMEOUT, self.ask_for_history()).await?.ok()?
    }

    /// Like [`Client::history`], without a timeout. Fails if the server sends no response at all.
    pub async fn ask_for_history(&self) -> io::Result<Option<History>> {
        let request = http::Request::get(format!("{}{HISTORY_PATH}", self.origin()));
        let request = request.body(StreamBody::new(stream::empty().boxed())).map_err(io::Error::other)?;
        let body = self.sender.clone().send_request(request).await.map_err(cause)?.into_body();
        let text = http_body_util::Limited::new(body, 64).collect().await.map(|it| it.to_bytes()).unwrap_or_default();
        Ok(str::from_utf8(&text).ok().and_then(|text| History::parse(text.trim_end())))
    }

    /// Returns the header of a linearizable read, which has the cluster's current revision.
    pub async fn current(&self) -> Result<pb::ResponseHeader, CallError> {
        let request = pb::RangeRequest { key: "\0".into(), count_only: true, ..Default::default() };
        Ok(self.call::<pb::RangeResponse>("KV/Range", &request).await?.header.unwrap_or_default())
    }

    /// Returns whether authentication is enabled, and the revision of the users and roles.
    pub async fn auth_status(&self) -> Result<pb::AuthStatusResponse, CallError> {
        self.call("Auth/AuthStatus", &pb::AuthStatusRequest {}).await
    }

    /// Returns the member's status.
    pub async fn status(&self) -> Result<pb::StatusResponse, CallError> {
        self.call("Maintenance/Status", &pb::StatusRequest {}).await
    }

    fn origin(&self) -> String {
        match (self.url.socket(), self.url.is_tls()) {
            (None, _) => self.url.to_string(),
            (Some(_), is_tls) => format!("http{}://localhost", if is_tls { "s" } else { "" }),
        }
    }

    async fn call_once<R: Message + Default>(
        &self,
        path: &str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<R, CallError> {
        let mut responses = self.stream_within(path, stream::iter([request.encode_to_vec()]).boxed(), timeout).await?;
        let response = responses.next().await?;
        responses.next().await?;
        response.ok_or_else(|| CallError::new(&self.url, "the call ended without a response"))
    }

    /// Obtains a new token. Like etcdctl, it continues without one if authentication is disabled.
    pub async fn log_in(&self) -> Result<(), CallError> {
        let Some((name, password)) = self.login.clone() else { return Ok(()) };
        self.set_token(None);
        let request = pb::AuthenticateRequest { name, password };
        match self.call_once("/etcdserverpb.Auth/Authenticate", &request, self.timeout).await {
            Ok(pb::AuthenticateResponse { token, .. }) => self.set_token(Some(token)),
            Err(error) if error.is(Status::AuthNotEnabled) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Starts a call with a stream of encoded requests.
    pub async fn stream<R>(
        &self,
        method: &str,
        requests: BoxStream<'static, Vec<u8>>,
    ) -> Result<Responses<R>, CallError> {
        self.stream_at(&format!("/etcdserverpb.{method}"), requests).await
    }

    /// Like [`Client::stream`], with the whole path of the method.
    pub async fn stream_at<R>(
        &self,
        path: &str,
        requests: BoxStream<'static, Vec<u8>>,
    ) -> Result<Responses<R>, CallError> {
        self.stream_within(path, requests, self.timeout).await
    }

    async fn stream_within<R>(
        &self,
        path: &str,
        requests: BoxStream<'static, Vec<u8>>,
        timeout: Duration,
    ) -> Result<Responses<R>, CallError> {
        let frame = |message: Vec<u8>| {
            let length = u32::try_from(message.len()).expect("a request is shorter than 4 GiB").to_be_bytes();
            Ok(Frame::data([&[0], &length[..], &message].concat().into()))
        };
        // hyper keeps a call and its connection open for as long as the requests go on.
        let (call, dropped) = oneshot::channel();
        let requests = requests.take_until(dropped);
        let mut request = http::Request::post(format!("{}{path}", self.origin()))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("user-agent", "detcd");
        if let Some(token) = self.token() {
            request = request.header("token", token);
        }
        let exchange = async {
            let request = request.body(StreamBody::new(requests.map(frame).boxed())).map_err(io::Error::other)?;
            let response = self.host.within(timeout, self.sender.clone().send_request(request)).await;
            response.ok_or_else(timed_out)?.map_err(cause)
        };
        let (head, body) = exchange.await.map_err(|error: io::Error| CallError::new(&self.url, error))?.into_parts();
        if !head.status.is_success() {
            let server = if path.starts_with("/etcdserverpb.") { "an etcd" } else { "a gRPC" };
            let error = CallError::new(&self.url, format!("not {server} server: HTTP status {}", head.status));
            // A proxy answers so while its backend is busy or down.
            return Err(match head.status.as_u16() {
                502 | 503 => CallError { is_absent: true, ..error },
                429 | 504 => error,
                _ => error.with_code(Code::Unknown),
            });
        }
        Ok(Responses {
            host: self.host.clone(),
            url: self.url.clone(),
            body,
            buffer: BytesMut::new(),
            bytes_max: usize::MAX,
            received_bytes: None,
            timeout,
            trailers: head.headers,
            message: PhantomData,
            _call: call,
        })
    }
}

/// The responses of a call.
pub(crate) struct Responses<R> {
    host: Host,
    url: Url,
    body: Incoming,
    buffer: BytesMut,
    /// A longer response is an error.
    pub bytes_max: usize,
    /// Counts the bytes as they arrive, also those of an incomplete response.
    pub received_bytes: Option<Arc<AtomicUsize>>,
    /// How long the server may be silent.
    pub timeout: Duration,
    /// At first the headers, which have the status if there is no response.
    trailers: HeaderMap,
    message: PhantomData<R>,
    /// Dropping this ends the requests.
    _call: oneshot::Sender<()>,
}

impl<R: Message + Default> Responses<R> {
    /// Returns the next response, or `None` if the call has ended with OK.
    pub async fn next(&mut self) -> Result<Option<R>, CallError> {
        let failure = |error: io::Error| CallError::new(&self.url, error);
        loop {
            let length =
                self.buffer.first_chunk::<PREFIX_BYTES>().map(|[_, length @ ..]| u32::from_be_bytes(*length) as usize);
            if let Some(length) = length
                && self.buffer.len() >= PREFIX_BYTES + length
            {
                self.buffer.advance(PREFIX_BYTES);
                let response = R::decode(self.buffer.split_to(length).freeze());
                return response.map(Some).map_err(|error| CallError::new(&self.url, error).with_code(Code::Internal));
            }
            if length.is_some_and(|length| length > self.bytes_max) {
                let message = format!("the response has more than {} bytes", self.bytes_max);
                return Err(CallError::new(&self.url, message).with_code(Code::ResourceExhausted));
            }
            let frame = self.host.within(self.timeout, self.body.frame()).await;
            let Some(frame) = frame.ok_or_else(timed_out).map_err(failure)? else {
                return self.status().map(|()| None);
            };
            match frame.map_err(cause).map_err(failure)?.into_data() {
                Ok(data) => {
                    if let Some(counter) = &self.received_bytes {
                        counter.fetch_add(data.len(), Ordering::Relaxed);
                    }
                    self.buffer.extend_from_slice(&data);
                }
                Err(frame) => self.trailers = frame.into_trailers().unwrap_or_default(),
            }
        }
    }

    /// Returns how the call has ended.
    fn status(&self) -> Result<(), CallError> {
        let field = |name| self.trailers.get(name).map(|value| value.as_bytes());
        let code = Code::ALL.iter().copied().find(|code| Some(code.text().as_bytes()) == field("grpc-status"));
        let message = match (code, field("grpc-message")) {
            (Some(Code::Ok), _) if self.buffer.is_empty() => return Ok(()),
            (_, Some(text)) => percent_encoding::percent_decode(text).decode_utf8_lossy(),
            (Some(code), None) if code != Code::Ok => code.name().into(),
            (_, None) => "the response is incomplete".into(),
        };
        // Base64 may come with padding or without.
        let unpadded = field("grpc-status-details-bin").and_then(|text| text.split(|byte| *byte == b'=').next());
        let details = unpadded.and_then(|text| BASE64_STANDARD_NO_PAD.decode(text).ok()).unwrap_or_default().into();
        let error = CallError::new(&self.url, message).with_code(code.unwrap_or(Code::Internal));
        // A gRPC proxy without a backend.
        let is_absent = error.code == Code::Unavailable && !error.is_etcds();
        Err(CallError { details, is_absent, ..error })
    }
}
