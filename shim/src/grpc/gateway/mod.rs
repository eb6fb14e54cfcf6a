//! The JSON gateway, which serves the gRPC API as JSON over HTTP/1, HTTP/2 and WebSocket (contract, section 3).
//! Requests go to the same services as gRPC requests; only the messages are converted.

mod duplicate_fields;
mod json;
mod json_pieces;
pub(crate) mod request_body;
mod shared_texts;
mod websocket;
pub(crate) mod websocket_frames;

use std::sync::Arc;
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use detcd_core::{Instant, api};
use detcd_wire::grpc::{self, Code, Status};
use detcd_wire::limits::SHARED_BYTES_MIN;
use detcd_wire::{
    Body, CallResponse, Many, Messages, Method, Part, Peer, Pieces, Reply, Report, RequestCount, catching_panics,
};
use futures_util::stream::{self, BoxStream, StreamExt};
use http::request::Parts;
use http::{HeaderName, Request, StatusCode, header};
use serde_json::json;

use self::json::Translation;
use self::json_pieces::Transcoder;
use self::request_body::{Bodies, requests};
use super::call_stats::CallStats;
use super::routes::{METHODS, Row};
use super::status::to_grpc;
use super::{CallMetadata, SHORT_BYTES_MAX, Services};
use crate::logging::audit::AuditEvent;
use crate::metrics::PREFIX_BYTES;
use crate::net::cors::is_websocket;
use crate::os::host::Host;

/// The path prefixes of the gateway. `v3beta/` is that of etcd 3.3.
const PREFIXES: [&str; 2] = ["v3/", "v3beta/"];
/// The prefix of the HTTP headers that carry gRPC metadata.
const METADATA: &str = "grpc-metadata-";
/// etcd's error text for a gateway client whose certificate has a common name.
const COMMON_NAME_IGNORED: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected\n";
const JSON: (HeaderName, &str) = (header::CONTENT_TYPE, "application/json");
/// The timeout of a call that has none, and the upper limit of all timeouts.
const TIMEOUT_MAX: Duration = Duration::from_secs(86_400 * 365);

/// Serves JSON requests under `/v3/`.
pub struct Gateway {
    services: Arc<Services>,
    stats: Arc<CallStats>,
    pub(super) bodies: Bodies,
}

/// Marks a request that no page of another site can have made, so that its client certificate may name the user.
#[derive(Clone)]
pub struct SameOrigin;

/// One gateway request in progress.
struct GatewayCall {
    row: &'static Row,
    translation: Translation,
    metadata: CallMetadata,
    guard: Guard,
    report: Reporting,
}

/// Does for a gateway call what the gRPC server does for its own: it fails the call on a timeout or a panic.
#[derive(Clone)]
struct Guard {
    host: Host,
    path: &'static str,
    deadline: Instant,
}

impl Guard {
    async fn run<T>(self, step: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let (now, late) = (self.host.now(), || to_grpc(api::Status::DeadlineExceeded));
        if now >= self.deadline {
            return Err(late());
        }
        let step = catching_panics(self.path.as_bytes(), step);
        self.host.within(self.deadline.since(now), step).await.ok_or_else(late)??
    }
}

/// The response to a call, over HTTP or WebSocket. A unary call that fails, or an invalid request, has a `Status`
/// instead.
enum JsonResponse {
    One(Bytes),
    Stream(Box<JsonStream>),
}

impl GatewayCall {
    /// Starts to convert a message, if it comes in pieces or parts.
    fn long(&mut self, message: &mut dyn Reply) -> Option<(Pieces, Transcoder)> {
        let length = message.length();
        let pieces = match message.take_pieces() {
            Some(pieces) => pieces,
            None if length < SHARED_BYTES_MIN => return None,
            None => Pieces::in_parts(length, stream::iter([Ok(message.take_parts()?)])),
        };
        Some((pieces, self.translation.transcoder(length)))
    }
}

/// The responses of a streaming call as lines of JSON, or the long response of a unary call.
struct JsonStream {
    gateway: Arc<Gateway>,
    call: GatewayCall,
    /// `None` for a unary call.
    parts: Option<Many>,
    /// The rest of a message that comes in pieces.
    long: Option<(Pieces, Transcoder)>,
}

impl JsonStream {
    /// Returns whether the text so far ends inside a message.
    fn is_in_message(&self) -> bool {
        self.long.is_some()
    }

    /// Returns whether an error must abort the response, because an error line cannot follow the text sent so far.
    fn is_cut_off(&self) -> bool {
        self.is_in_message() || self.parts.is_none()
    }

    /// Waits for the next line, the next part of a long message, or the end of the call.
    async fn text(&mut self) -> Result<Part<Bytes>, Status> {
        let text = self.call.guard.clone().run(self.convert()).await;
        match &text {
            Ok(Part::Message(_)) => {}
            Ok(Part::Finished) => self.call.report.edit().code = Code::Ok,
            Err(status) => self.call.report.edit().code = status.code,
        }
        text
    }

    /// Like [`JsonStream::text`]. With `is_chunked`, joins the parts of a stream's message as far as the budget allows,
    /// because some clients parse each HTTP chunk as one message.
    async fn chunk(&mut self, is_chunked: bool) -> Result<Part<Bytes>, Status> {
        let may_join = is_chunked && self.parts.is_some() && !self.is_in_message();
        let Part::Message(first) = self.text().await? else { return Ok(Part::Finished) };
        if !may_join || !self.is_in_message() {
            return Ok(Part::Message(first));
        }
        let Some(_turn) = self.gateway.bodies.wait_to_join().await else { return Ok(Part::Message(first)) };
        let mut texts = vec![first];
        while self.is_in_message() && self.gateway.bodies.may_join_more() {
            let Part::Message(text) = self.text().await? else { return Ok(Part::Finished) };
            texts.push(text);
        }
        let joined = texts.concat();
        drop(texts);
        self.gateway.bodies.hold(joined).map(Part::Message)
    }

    async fn convert(&mut self) -> Result<Part<Bytes>, Status> {
        const BEFORE: &[u8] = br#"{"result":"#;
        const AFTER: &[u8] = b"}\n";
        let JsonStream { gateway, call, parts, long } = self;
        if let Some((pieces, transcoder)) = long {
            let Some(piece) = pieces.next().await.transpose()? else {
                *long = None;
                call.report.edit().sent_bytes += PREFIX_BYTES;
                return Ok(Part::Message(if parts.is_some() { AFTER.into() } else { Bytes::new() }));
            };
            call.report.edit().sent_bytes += piece.len() as u64;
            return gateway.hold_response(call, transcoder.convert(&piece).into()).map(Part::Message);
        }
        let Some(parts) = parts else { return Ok(Part::Finished) };
        let Part::Message(mut message) = parts.part().await? else { return Ok(Part::Finished) };
        *long = call.long(&mut *message);
        if long.is_some() {
            return Ok(Part::Message(BEFORE.into()));
        }
        let text = gateway.translate(call, message).await;
        gateway.bodies.hold([BEFORE, &text[..], AFTER].concat()).map(Part::Message)
    }

    /// Builds the HTTP response, once the first text has determined its status.
    async fn into_http(mut self: Box<Self>, is_chunked: bool) -> Response {
        let first = match self.chunk(is_chunked).await {
            Ok(first) => first,
            Err(status) if self.parts.is_none() => return refused(&status),
            Err(status) => return (http_status(status.code), [JSON], error_line(&status)).into_response(),
        };
        let texts = stream::unfold(Some((self, Some(first))), move |state| async move {
            let (mut stream, first) = state?;
            let text = match first {
                Some(first) => Ok(first),
                None => stream.chunk(is_chunked).await,
            };
            match text {
                Ok(Part::Message(text)) => Some((Ok(text), Some((stream, None)))),
                Ok(Part::Finished) => None,
                Err(status) if stream.is_cut_off() => Some((Err(status.message.to_string()), None)),
                Err(status) => Some((Ok(error_line(&status)), None)),
            }
        });
        (fields(), axum::body::Body::from_stream(texts)).into_response()
    }
}

/// Records a call in the metrics when it is dropped, whether the call has finished or was canceled.
struct Reporting {
    begun: Instant,
    stats: Arc<CallStats>,
    report: Option<Report>,
}

impl Drop for Reporting {
    fn drop(&mut self) {
        let report = self.report.take().expect("it is there until now");
        self.stats.ended(Report { took: self.stats.host.now().since(self.begun), ..report });
    }
}

impl Reporting {
    fn edit(&mut self) -> &mut Report {
        self.report.as_mut().expect("it is there until the end")
    }
}

/// Returns the method's part of a gateway path, such as `kv/put` for `/v3/kv/put`, or `None` for any other path.
pub fn call(path: &str) -> Option<&str> {
    // Clients join a configured prefix and the method, and may double a slash. etcd redirects them.
    let path = path.trim_start_matches('/');
    let call = PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))?.trim_start_matches('/');
    // Older etcd versions served the lease methods under `kv/lease/`.
    Some(call.strip_prefix("kv/").filter(|call| call.starts_with("lease/")).unwrap_or(call))
}

impl Gateway {
    /// Creates a gateway to `services` that accepts messages of at most `message_bytes_max` bytes.
    pub fn new(services: Arc<Services>, stats: Arc<CallStats>, message_bytes_max: usize) -> Arc<Gateway> {
        let bodies = Bodies::new(Arc::clone(&services.calls), message_bytes_max);
        Arc::new(Gateway { services, stats, bodies })
    }

    /// Returns whether so little JSON is buffered that clients may keep unread responses for as long as they like.
    pub fn has_spare_memory(&self) -> bool {
        self.bodies.has_spare_memory()
    }

    /// Serves one HTTP request to the gateway.
    pub async fn answer(self: Arc<Self>, request: Request<Body>) -> Response {
        let (head, body) = request.into_parts();
        if self.services.calls.published().auth_enabled()
            && head.extensions.get::<SameOrigin>().is_none()
            && let Some(peer) = head.extensions.get::<Arc<Peer>>()
            && let caller @ api::Caller::User { .. } = &self.services.users.certified(peer)
        {
            let event = AuditEvent { caller, from: peer.address, call: "gateway", what: head.uri.path() };
            event.refused(api::Status::UserEmpty);
            return crate::net::http::answer(StatusCode::BAD_REQUEST, COMMON_NAME_IGNORED);
        }
        if is_websocket(&head.headers) {
            return websocket::accept(self, head);
        }
        match self.run(&head, body).await {
            Ok(JsonResponse::One(text)) => (fields(), text).into_response(),
            Ok(JsonResponse::Stream(stream)) => stream.into_http(head.version == http::Version::HTTP_11).await,
            Err(status) => refused(&status),
        }
    }

    /// Finds the method that a request calls, and starts to measure the call.
    fn begin(&self, head: &Parts) -> Result<GatewayCall, Status> {
        let call = call(head.uri.path()).unwrap_or_default();
        let number = METHODS.iter().position(|row| !row.gateway.is_empty() && row.gateway == call);
        let number = number.ok_or(Status::new(Code::NotFound, "Not Found"))?;
        if head.method != http::Method::POST {
            return Err(Status::new(Code::Unimplemented, "Method Not Allowed"));
        }
        let field = |name: &str| head.headers.get(name).map(|value| value.as_bytes());
        let timeout = timeout(field("grpc-timeout").unwrap_or_default())?;
        let row = &METHODS[number];
        let method = Method { number, asks: row.asks() };
        self.stats.begun(number);
        self.stats.count_gateway_request(row.asks());
        // A browser presents its client certificate on behalf of any page, so only a same-origin request may use it.
        let gateway_peer = head.extensions.get::<Arc<Peer>>().cloned();
        let address = gateway_peer.as_ref().and_then(|peer| peer.address);
        let certified = gateway_peer.clone().filter(|_| head.extensions.get::<SameOrigin>().is_some());
        let peer = certified.unwrap_or_else(|| Arc::new(Peer { address, certificate: None }));
        let metadata_field =
            |name: &str| field(&format!("{METADATA}{name}")).or(field(name).filter(|_| name == header::AUTHORIZATION));
        let trace = self.services.sample(metadata_field);
        let metadata = CallMetadata { gateway_peer, trace, ..CallMetadata::new(metadata_field, Arc::clone(&peer)) };
        let report = Report {
            method: Some(method),
            path: Bytes::from_static(row.path.as_bytes()),
            code: Code::Cancelled,
            received_bytes: 0,
            sent_bytes: 0,
            peer,
            took: Duration::ZERO,
        };
        let begun = self.stats.host.now();
        let report = Reporting { begun, stats: Arc::clone(&self.stats), report: Some(report) };
        let translation = Translation::of(row.path).expect("what has a path here is described");
        let guard = Guard { host: self.stats.host.clone(), path: row.path, deadline: begun + timeout };
        Ok(GatewayCall { row, translation, metadata, guard, report })
    }

    /// Runs a call until it has its only response, or its stream of responses.
    async fn run(self: Arc<Self>, head: &Parts, body: Body) -> Result<JsonResponse, Status> {
        let mut call = self.begin(head)?;
        let guard = call.guard.clone();
        let text = match guard.clone().run(self.start(&mut call, body)).await {
            Ok((CallResponse::Many(beginning), _)) => {
                let parts = guard.run(beginning).await.unwrap_or_else(Many::failed);
                let stream = JsonStream { gateway: self, call, parts: Some(parts), long: None };
                return Ok(JsonResponse::Stream(Box::new(stream)));
            }
            Ok((CallResponse::One(answer), rest)) => {
                let answer = guard.clone().run(async {
                    tokio::select! {
                        biased;
                        answer = answer => answer,
                        never = discard(rest) => match never {},
                    }
                });
                let mut answer = answer.await;
                if let Some(long) = answer.as_mut().ok().and_then(|answer| call.long(&mut **answer)) {
                    let stream = JsonStream { gateway: self, call, parts: None, long: Some(long) };
                    return Ok(JsonResponse::Stream(Box::new(stream)));
                }
                guard
                    .run(async {
                        let text = self.translate(&mut call, answer?).await;
                        self.hold_response(&call, text)
                    })
                    .await
            }
            Err(status) => Err(status),
        };
        call.report.edit().code = text.as_ref().map_or_else(|status| status.code, |_| Code::Ok);
        text.map(JsonResponse::One)
    }

    /// Charges a response to the memory budget. If that fails, a write must not get "too many requests", which would
    /// imply that it was not applied.
    fn hold_response(&self, call: &GatewayCall, text: Vec<u8>) -> Result<Bytes, Status> {
        let is_read = call.row.path.contains("/Range") || call.row.path.ends_with("/Watch");
        let timeout = || super::status::to_grpc(detcd_core::api::Status::Timeout);
        self.bodies.hold(text).map_err(|refusal| if is_read { refusal } else { timeout() })
    }

    /// Calls the method. Also returns the rest of the request body, which a unary method does not read.
    async fn start(&self, call: &mut GatewayCall, body: Body) -> Result<(CallResponse, Requests), Status> {
        let mut requests = requests(body, call.translation.clone(), self.bodies.clone()).boxed();
        let (services, metadata) = (Arc::clone(&self.services), call.metadata.clone());
        if call.row.asks() == RequestCount::Often {
            return Ok((call.row.many(services, metadata, Messages::new(requests)), stream::empty().boxed()));
        }
        let request = requests.next().await.transpose()?.unwrap_or_default();
        call.report.edit().received_bytes += PREFIX_BYTES + request.len() as u64;
        Ok((call.row.one(services, metadata, request), requests))
    }

    async fn translate(&self, call: &mut GatewayCall, answer: Box<dyn Reply>) -> Vec<u8> {
        let length = answer.length();
        call.report.edit().sent_bytes += PREFIX_BYTES + length as u64;
        if length <= SHORT_BYTES_MAX {
            return call.translation.response(&*answer);
        }
        let translation = call.translation.clone();
        self.services.calls.spawn_blocking(move || translation.response(&*answer), ()).await
    }
}

type Requests = BoxStream<'static, Result<Bytes, Status>>;

/// Reads and discards the rest of a unary request. The transport detects a disconnect only while it keeps reading.
async fn discard(mut rest: Requests) -> std::convert::Infallible {
    while let Some(Ok(_)) = rest.next().await {}
    drop(rest);
    std::future::pending().await
}

/// Parses a `Grpc-Timeout` header. Unlike over gRPC, it may have more than eight digits, and 0 means no timeout.
fn timeout(text: &[u8]) -> Result<Duration, Status> {
    let Some((unit, digits)) = text.split_last() else { return Ok(TIMEOUT_MAX) };
    let count = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse::<u64>().ok());
    let Some((count, unit)) = count.zip(grpc::timeout(&[b'1', *unit])) else {
        let message = format!("invalid grpc-timeout: {}", String::from_utf8_lossy(text));
        return Err(Status::new(Code::InvalidArgument, message));
    };
    let nanos = u64::try_from(unit.as_nanos() * u128::from(count)).ok().filter(|nanos| *nanos > 0);
    Ok(nanos.map_or(TIMEOUT_MAX, Duration::from_nanos).min(TIMEOUT_MAX))
}

fn fields() -> [(HeaderName, &'static str); 2] {
    [JSON, (HeaderName::from_static("grpc-metadata-content-type"), "application/grpc")]
}

/// Returns the last line of a stream that fails.
fn error_line(status: &Status) -> Bytes {
    format!("{}\n", json!({"error": words(status)})).into()
}

fn words(status: &Status) -> serde_json::Value {
    json!({"code": status.code as i32, "message": status.message})
}

/// Converts a gRPC error to an HTTP response with the matching status code and a JSON body.
pub fn refused(status: &Status) -> Response {
    (http_status(status.code), [JSON], words(status).to_string()).into_response()
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).expect("a number of three digits"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
