//! The JSON gateway, which serves the gRPC API as JSON over plain HTTP (contract, section 3). Requests go to the same
//! services as gRPC requests; only the messages are converted.

mod duplicate_fields;
mod json;
mod request_body;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use detcd_core::{Instant, api};
use detcd_wire::grpc::{self, Code, Status};
use detcd_wire::{Answer, Answers, Asks, Body, Messages, Method, Peer, Reply, Report};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderName, Request, StatusCode, header};
use serde_json::json;

use self::json::Translation;
use self::request_body::{Bodies, requests};
use super::abortable::Abortable;
use super::call_stats::CallStats;
use super::routes::{METHODS, Row};
use super::status::to_grpc;
use super::{CallMetadata, SHORT_BYTES_MAX, Services};
use crate::users::audit::AuditEvent;

/// Where its paths begin. The second is that of etcd 3.3.
const PREFIXES: [&str; 2] = ["/v3/", "/v3beta/"];
/// What stands before metadata of a call among the fields of a request.
const METADATA: &str = "grpc-metadata-";
/// What a client is told whose certificate names a user, in etcd's words.
const COMMON_NAME_IGNORED: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected\n";
/// Nobody waits longer.
const FOR_EVER: Duration = Duration::from_secs(86_400 * 365);

/// Serves JSON requests under `/v3/`.
pub struct Gateway {
    services: Arc<Services>,
    stats: Arc<CallStats>,
    bodies: Bodies,
}

/// One gateway request in progress.
struct GatewayCall {
    row: &'static Row,
    translation: Translation,
    metadata: CallMetadata,
    /// How long the client waits.
    timeout: Duration,
    report: Reporting,
}

/// Counts a call when it is over, or when nobody wants its answer any more.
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
    let call = PREFIXES.iter().find_map(|prefix| path.strip_prefix(prefix))?;
    // Leases were among the keys once.
    Some(call.strip_prefix("kv/").filter(|call| call.starts_with("lease/")).unwrap_or(call))
}

impl Gateway {
    /// Creates a gateway to `services` that accepts messages of at most `message_bytes_max` bytes.
    pub fn new(services: Arc<Services>, stats: Arc<CallStats>, message_bytes_max: usize) -> Arc<Gateway> {
        let bodies = Bodies::new(Arc::clone(&services.calls), message_bytes_max);
        Arc::new(Gateway { services, stats, bodies })
    }

    /// Serves one HTTP request to the gateway.
    pub async fn answer(self: Arc<Self>, request: Request<Body>) -> Response {
        let call = call(request.uri().path()).unwrap_or_default();
        let Some(number) = METHODS.iter().position(|row| !row.gateway.is_empty() && row.gateway == call) else {
            return refused(&Status::new(Code::NotFound, "Not Found"));
        };
        if request.method() != http::Method::POST {
            return refused(&Status::new(Code::Unimplemented, "Method Not Allowed"));
        }
        let peer = request.extensions().get::<Arc<Peer>>().cloned().unwrap_or_default();
        if self.services.calls.published().auth_enabled()
            && let caller @ api::Caller::User { .. } = &self.services.users.certified(&peer)
        {
            let event = AuditEvent { caller, from: peer.address, call: "gateway", what: request.uri().path() };
            event.refused(api::Status::UserEmpty);
            return crate::observe::http::answer(StatusCode::BAD_REQUEST, COMMON_NAME_IGNORED);
        }
        // A browser shows its certificate for whichever page asks.
        let peer = Arc::new(Peer { address: peer.address, certificate: None });
        let call = self.begin(number, request.headers(), peer);
        self.run(call, request.into_body()).await.unwrap_or_else(|status| refused(&status))
    }

    fn begin(&self, number: usize, fields: &HeaderMap, peer: Arc<Peer>) -> GatewayCall {
        let row = &METHODS[number];
        let method = Method { number, asks: row.asks() };
        self.stats.begun(number);
        let field = |name: &str| fields.get(name).map(|value| value.as_bytes());
        let metadata_field =
            |name: &str| field(&format!("{METADATA}{name}")).or(field(name).filter(|_| name == header::AUTHORIZATION));
        let metadata = CallMetadata::new(metadata_field, Arc::clone(&peer));
        let timeout = field("grpc-timeout").and_then(grpc::timeout).unwrap_or(FOR_EVER);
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
        GatewayCall { row, translation, metadata, timeout, report }
    }

    async fn run(self: Arc<Self>, mut call: GatewayCall, body: Body) -> Result<Response, Status> {
        let (host, timeout) = (self.services.calls.host().clone(), call.timeout);
        let late = || to_grpc(api::Status::DeadlineExceeded);
        let result = host.within(timeout, self.ask(&mut call, body)).await;
        match result.unwrap_or_else(|| Err(late())) {
            Ok(JsonAnswers::One(text)) => {
                call.report.edit().code = Code::Ok;
                Ok((fields(), text).into_response())
            }
            Ok(JsonAnswers::Many(first, rest)) => Ok(self.stream_response(call, first, rest)),
            Err(status) => {
                call.report.edit().code = status.code;
                Err(status)
            }
        }
    }

    async fn ask(&self, call: &mut GatewayCall, body: Body) -> Result<JsonAnswers, Status> {
        let mut requests = Box::pin(requests(body, call.translation.clone(), self.bodies.clone()));
        let services = Arc::clone(&self.services);
        let answers = match call.row.asks() {
            Asks::Once => {
                let request = requests.next().await.transpose()?.unwrap_or_default();
                call.report.edit().received_bytes += request.len() as u64;
                call.row.one(services, call.metadata.clone(), request)
            }
            Asks::Often => call.row.many(services, call.metadata.clone(), Messages::new(requests)),
        };
        match answers {
            Answers::One(answer) => {
                let answer = answer.await?;
                Ok(JsonAnswers::One(self.bodies.hold(self.translate(call, answer).await)?))
            }
            Answers::Many(answers) => {
                let mut answers = answers.await?;
                // An error instead of the first answer has a status of its own.
                let first = answers.next().await.transpose()?;
                Ok(JsonAnswers::Many(first, answers))
            }
        }
    }

    async fn translate(&self, call: &mut GatewayCall, answer: Box<dyn Reply>) -> Vec<u8> {
        let length = answer.length();
        call.report.edit().sent_bytes += length as u64;
        if length <= SHORT_BYTES_MAX {
            return call.translation.response(&*answer);
        }
        let translation = call.translation.clone();
        self.services.calls.spawn_blocking(move || translation.response(&*answer), ()).await
    }

    /// Builds a streaming response with one line of JSON for each message.
    fn stream_response(self: Arc<Self>, call: GatewayCall, first: Option<Box<dyn Reply>>, rest: Many) -> Response {
        let (host, timeout) = (self.services.calls.host().clone(), call.timeout);
        let is_over = async move {
            host.sleep(timeout).await;
            to_grpc(api::Status::DeadlineExceeded)
        };
        let answers = Box::pin(Abortable::new(stream::iter(first.map(Ok)).chain(rest), is_over));
        let lines = stream::unfold(Some((self, call, answers)), async |state| {
            let (gateway, mut call, mut answers) = state?;
            match answers.next().await {
                Some(answer) => {
                    let line = match answer {
                        Ok(answer) => {
                            let text = gateway.translate(&mut call, answer).await;
                            gateway.bodies.hold([br#"{"result":"#, &text[..], b"}\n"].concat())
                        }
                        Err(status) => Err(status),
                    };
                    match line {
                        Ok(line) => Some((line, Some((gateway, call, answers)))),
                        Err(status) => {
                            call.report.edit().code = status.code;
                            Some((format!("{}\n", json!({"error": words(&status)})).into(), None))
                        }
                    }
                }
                None => {
                    call.report.edit().code = Code::Ok;
                    None
                }
            }
        });
        (fields(), axum::body::Body::from_stream(lines.map(Ok::<_, std::convert::Infallible>))).into_response()
    }
}

type Many = Pin<Box<dyn stream::Stream<Item = Answer> + Send>>;

/// The result of a call: one JSON response, or the first message and the rest of a stream.
enum JsonAnswers {
    One(Bytes),
    Many(Option<Box<dyn Reply>>, Many),
}

fn fields() -> [(HeaderName, &'static str); 2] {
    let of_the_call = HeaderName::from_static("grpc-metadata-content-type");
    [(header::CONTENT_TYPE, "application/json"), (of_the_call, "application/grpc")]
}

fn words(status: &Status) -> serde_json::Value {
    json!({"code": status.code as i32, "message": status.message})
}

/// Converts a gRPC error to an HTTP response with the matching status code and a JSON body.
pub fn refused(status: &Status) -> Response {
    let code = match status.code {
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
    };
    (code, [(header::CONTENT_TYPE, "application/json")], words(status).to_string()).into_response()
}
