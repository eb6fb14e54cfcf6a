//! HTTP/1 on the peer port: etcd's `GET /members` and `/version`, on which start scripts wait, and the request with
//! which a member that has `--auto-join` adds itself.

use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use detcd_core::StoreView;
use detcd_core::api::{self, Caller};
use detcd_core::proto::etcdserverpb as pb;
use http::header::{CONTENT_TYPE, HOST, HeaderName};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use tokio::io::AsyncReadExt as _;

use super::Dialer;
use crate::driver::calls::Calls;
use crate::net::http::{answer, method_not_allowed, version};
use crate::net::http_client;
use crate::net::port::Admitted;
use crate::os::urls::Url;

/// The body of a POST to this path is a comma-separated list of peer URLs.
const JOIN_PATH: &str = "/detcd/join";
const BODY_BYTES_MAX: usize = 16 << 10;

/// A member as etcd lists it. Some parsers reject any other field.
#[derive(Serialize)]
struct Listed<'a> {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "clientURLs", skip_serializing_if = "<[_]>::is_empty")]
    client_urls: &'a [String],
}

/// Answers one request, whose first byte has been read. `joins` is set if this member accepts new ones.
///
/// # Errors
/// Fails if the request is invalid or has an unknown path, as that of an etcd member has.
pub(super) async fn serve(first: u8, stream: Admitted, view: StoreView, joins: Option<&Arc<Calls>>) -> io::Result<()> {
    let (reading, writing) = tokio::io::split(stream);
    let stream = TokioIo::new(tokio::io::join(io::Cursor::new([first]).chain(reading), writing));
    let unknown = Mutex::new(false);
    let service = hyper::service::service_fn(|request: Request<Incoming>| async {
        let request = request;
        Ok::<_, Infallible>(match (request.uri().path(), request.method()) {
            ("/version", method) => version(method.clone()).await,
            ("/members", &Method::GET) => members(&view),
            ("/members", _) => method_not_allowed(),
            (JOIN_PATH, &Method::POST) => add_member(request.into_body(), joins).await,
            _ => {
                *unknown.lock().unwrap_or_else(PoisonError::into_inner) = true;
                answer(StatusCode::NOT_FOUND, "404 page not found\n")
            }
        })
    });
    let mut builder = hyper::server::conn::http1::Builder::new();
    let served =
        builder.keep_alive(false).auto_date_header(false).half_close(true).serve_connection(stream, service).await;
    if served.is_err_and(|error| error.is_parse()) || *unknown.lock().unwrap_or_else(PoisonError::into_inner) {
        return Err(super::wire::foreign_protocol());
    }
    Ok(())
}

fn members(view: &StoreView) -> Response {
    let listed = view.members().map(|member| Listed {
        id: member.id,
        peer_urls: &member.peer_ur_ls,
        is_learner: member.is_learner,
        name: &member.name,
        client_urls: &member.client_ur_ls,
    });
    let body = serde_json::to_string(&listed.collect::<Vec<_>>()).expect("it has only numbers and strings") + "\n";
    let cluster = (HeaderName::from_static("x-etcd-cluster-id"), view.cluster_id().to_string());
    ([(CONTENT_TYPE, "application/json".into()), cluster], body).into_response()
}

async fn add_member(body: Incoming, joins: Option<&Arc<Calls>>) -> Response {
    let Some(calls) = joins else { return (StatusCode::FORBIDDEN, "that member lacks --auto-join").into_response() };
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let peer_ur_ls = String::from_utf8_lossy(&body).split(',').map(String::from).collect::<Vec<_>>();
    let request = pb::MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), ..Default::default() };
    match calls.call(Caller::Member, api::Request::MemberAdd(request)).await {
        Ok(_) => {
            tracing::warn!("peer-urls" = peer_ur_ls.join(","), "added a member at its own request");
            StatusCode::OK.into_response()
        }
        Err(status) => (StatusCode::SERVICE_UNAVAILABLE, status.message().to_string()).into_response(),
    }
}

/// Asks the member at `url` to add one with the peer URLs `own`.
///
/// # Errors
/// Fails if it cannot be reached, or returns its reason for refusing. The member may have been added all the same.
pub async fn request_addition(dialer: &Dialer, url: &Url, own: String) -> io::Result<()> {
    let stream = dialer.open(url).await?;
    let exchange = async {
        let stream = dialer.secure(stream, url).await?;
        let request = Request::post(JOIN_PATH).header(HOST, "detcd").body(Full::new(Bytes::from(own)));
        let (status, why) = http_client::exchange(&dialer.host, stream, request, BODY_BYTES_MAX).await?;
        if status.is_success() { Ok(()) } else { Err(io::Error::other(why.escape_ascii().to_string())) }
    };
    dialer.handshake(exchange).await
}
