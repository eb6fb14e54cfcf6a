//! The JSON gateway: calls as plain HTTP, for clients without gRPC (contract, section 3). Each is the same call as over
//! gRPC; only its messages are translated.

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
use self::request_body::{Bodies, questions};
use super::abortable::Ending;
use super::call_stats::Ledger;
use super::routes::{METHODS, Row};
use super::status::to_grpc;
use super::{SHORT_BYTES_MAX, Services, Terms};
use crate::users::audit::Deed;

/// Where its paths begin. The second is that of etcd 3.3.
const PLACES: [&str; 2] = ["/v3/", "/v3beta/"];
/// What stands before metadata of a call among the fields of a request.
const METADATA: &str = "grpc-metadata-";
/// What a client is told whose certificate names a user, in etcd's words.
const NAME_DOES_NOT_COUNT: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected\n";
/// Nobody waits longer.
const FOR_EVER: Duration = Duration::from_secs(86_400 * 365);

/// Calls that come as JSON.
pub struct Gateway {
    services: Arc<Services>,
    ledger: Arc<Ledger>,
    bodies: Bodies,
}

/// One of them.
struct Asked {
    row: &'static Row,
    translation: Translation,
    terms: Terms,
    /// How long the client waits.
    timeout: Duration,
    report: Reporting,
}

/// Counts a call when it is over, or when nobody wants its answer any more.
struct Reporting {
    begun: Instant,
    ledger: Arc<Ledger>,
    report: Option<Report>,
}

impl Drop for Reporting {
    fn drop(&mut self) {
        let report = self.report.take().expect("it is there until now");
        self.ledger.ended(Report { took: self.ledger.host.now().since(self.begun), ..report });
    }
}

impl Reporting {
    fn edit(&mut self) -> &mut Report {
        self.report.as_mut().expect("it is there until the end")
    }
}

/// What stands behind the gateway's place, if a request with this path is for the gateway.
pub fn call(path: &str) -> Option<&str> {
    let call = PLACES.iter().find_map(|place| path.strip_prefix(place))?;
    // Leases were among the keys once.
    Some(call.strip_prefix("kv/").filter(|call| call.starts_with("lease/")).unwrap_or(call))
}

impl Gateway {
    /// A gateway to these services, which takes messages of so many bytes.
    pub fn new(services: Arc<Services>, ledger: Arc<Ledger>, message_bytes_max: usize) -> Arc<Gateway> {
        let bodies = Bodies::new(Arc::clone(&services.calls), message_bytes_max);
        Arc::new(Gateway { services, ledger, bodies })
    }

    /// The answer to a request for the gateway.
    pub async fn answer(self: Arc<Self>, request: Request<Body>) -> Response {
        let call = call(request.uri().path()).unwrap_or_default();
        let Some(number) = METHODS.iter().position(|row| !row.gateway.is_empty() && row.gateway == call) else {
            return refused(&Status::new(Code::NotFound, "Not Found"));
        };
        if request.method() != http::Method::POST {
            return refused(&Status::new(Code::Unimplemented, "Method Not Allowed"));
        }
        let peer = request.extensions().get::<Arc<Peer>>().cloned().unwrap_or_default();
        if self.services.calls.published().checks_users()
            && let caller @ api::Caller::User { .. } = &self.services.users.certified(&peer)
        {
            let deed = Deed { caller, from: peer.address, call: "gateway", what: request.uri().path() };
            deed.refused(api::Status::UserEmpty);
            return crate::observe::http::answer(StatusCode::BAD_REQUEST, NAME_DOES_NOT_COUNT);
        }
        // A browser shows its certificate for whichever page asks.
        let peer = Arc::new(Peer { address: peer.address, certificate: None });
        let asked = self.begin(number, request.headers(), peer);
        self.run(asked, request.into_body()).await.unwrap_or_else(|status| refused(&status))
    }

    fn begin(&self, number: usize, fields: &HeaderMap, peer: Arc<Peer>) -> Asked {
        let row = &METHODS[number];
        let method = Method { number, asks: row.asks() };
        self.ledger.begun(number);
        let field = |name: &str| fields.get(name).map(|value| value.as_bytes());
        let metadata =
            |name: &str| field(&format!("{METADATA}{name}")).or(field(name).filter(|_| name == header::AUTHORIZATION));
        let terms = Terms::new(metadata, Arc::clone(&peer));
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
        let begun = self.ledger.host.now();
        let report = Reporting { begun, ledger: Arc::clone(&self.ledger), report: Some(report) };
        let translation = Translation::of(row.path).expect("what has a path here is described");
        Asked { row, translation, terms, timeout, report }
    }

    async fn run(self: Arc<Self>, mut asked: Asked, body: Body) -> Result<Response, Status> {
        let (host, timeout) = (self.services.calls.host().clone(), asked.timeout);
        let late = || to_grpc(api::Status::DeadlineExceeded);
        let result = host.within(timeout, self.ask(&mut asked, body)).await;
        match result.unwrap_or_else(|| Err(late())) {
            Ok(Given::One(text)) => {
                asked.report.edit().code = Code::Ok;
                Ok((fields(), text).into_response())
            }
            Ok(Given::Many(first, rest)) => Ok(self.tell(asked, first, rest)),
            Err(status) => {
                asked.report.edit().code = status.code;
                Err(status)
            }
        }
    }

    async fn ask(&self, asked: &mut Asked, body: Body) -> Result<Given, Status> {
        let mut questions = Box::pin(questions(body, asked.translation.clone(), self.bodies.clone()));
        let services = Arc::clone(&self.services);
        let answers = match asked.row.asks() {
            Asks::Once => {
                let question = questions.next().await.transpose()?.unwrap_or_default();
                asked.report.edit().received_bytes += question.len() as u64;
                asked.row.one(services, asked.terms.clone(), question)
            }
            Asks::Often => asked.row.many(services, asked.terms.clone(), Messages::new(questions)),
        };
        match answers {
            Answers::One(answer) => {
                let answer = answer.await?;
                Ok(Given::One(self.bodies.hold(self.translate(asked, answer).await)?))
            }
            Answers::Many(answers) => {
                let mut answers = answers.await?;
                // An error instead of the first answer has a status of its own.
                let first = answers.next().await.transpose()?;
                Ok(Given::Many(first, answers))
            }
        }
    }

    async fn translate(&self, asked: &mut Asked, answer: Box<dyn Reply>) -> Vec<u8> {
        let length = answer.length();
        asked.report.edit().sent_bytes += length as u64;
        if length <= SHORT_BYTES_MAX {
            return asked.translation.answer(&*answer);
        }
        let translation = asked.translation.clone();
        self.services.calls.apart(move || translation.answer(&*answer), ()).await
    }

    /// Many answers, each a line, as they come.
    fn tell(self: Arc<Self>, asked: Asked, first: Option<Box<dyn Reply>>, rest: Many) -> Response {
        let (host, timeout) = (self.services.calls.host().clone(), asked.timeout);
        let is_over = async move {
            host.sleep(timeout).await;
            to_grpc(api::Status::DeadlineExceeded)
        };
        let answers = Box::pin(Ending::new(stream::iter(first.map(Ok)).chain(rest), is_over));
        let lines = stream::unfold(Some((self, asked, answers)), async |state| {
            let (gateway, mut asked, mut answers) = state?;
            match answers.next().await {
                Some(answer) => {
                    let line = match answer {
                        Ok(answer) => {
                            let text = gateway.translate(&mut asked, answer).await;
                            gateway.bodies.hold([br#"{"result":"#, &text[..], b"}\n"].concat())
                        }
                        Err(status) => Err(status),
                    };
                    match line {
                        Ok(line) => Some((line, Some((gateway, asked, answers)))),
                        Err(status) => {
                            asked.report.edit().code = status.code;
                            Some((format!("{}\n", json!({"error": words(&status)})).into(), None))
                        }
                    }
                }
                None => {
                    asked.report.edit().code = Code::Ok;
                    None
                }
            }
        });
        (fields(), axum::body::Body::from_stream(lines.map(Ok::<_, std::convert::Infallible>))).into_response()
    }
}

type Many = Pin<Box<dyn stream::Stream<Item = Answer> + Send>>;

/// What there is to tell.
enum Given {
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

/// An error as HTTP tells it.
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
