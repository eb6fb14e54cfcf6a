//! HTTP/1 on the peer port: etcd's `GET /members` and `/version`, on which start scripts wait, and the request with
//! which a member that has `--auto-join` adds itself.

use std::convert::Infallible;
use std::io;
use std::sync::{Mutex, PoisonError};

use axum::response::{IntoResponse as _, Response};
use detcd_core::StoreView;
use http::header::{CONTENT_TYPE, HeaderName};
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use tokio::io::AsyncReadExt as _;

use super::joins::{JOIN_PATH, Joins};
use crate::net::http::{answer, method_not_allowed, version};
use crate::net::port::Admitted;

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
pub(super) async fn serve(first: u8, stream: Admitted, view: StoreView, joins: Option<&Joins>) -> io::Result<()> {
    let (reading, writing) = tokio::io::split(stream);
    let stream = TokioIo::new(tokio::io::join(io::Cursor::new([first]).chain(reading), writing));
    let unknown = Mutex::new(false);
    let service = hyper::service::service_fn(|request: Request<Incoming>| async {
        let request = request;
        Ok::<_, Infallible>(match (request.uri().path(), request.method()) {
            ("/version", method) => version(method.clone()).await,
            ("/members", &Method::GET) => members(&view),
            ("/members", _) => method_not_allowed(),
            (JOIN_PATH, &Method::POST) => match joins {
                Some(joins) => joins.answer(request).await,
                None => (StatusCode::FORBIDDEN, "that member lacks --auto-join").into_response(),
            },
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
