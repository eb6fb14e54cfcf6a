//! The plain HTTP responses that client, peer and metrics ports share.

use axum::Router;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use detcd_wire::Body;
use http_body_util::BodyExt as _;
use tower::ServiceExt as _;

use crate::version;

/// The response is the name of this cluster's history in an archive.
pub(crate) const HISTORY_PATH: &str = "/detcd/history";

/// Dispatches a plain HTTP request to `router`.
pub fn plain(router: &Router, request: http::Request<Body>) -> impl Future<Output = http::Response<Body>> + use<> {
    let answer = router.clone().oneshot(request.map(axum::body::Body::new));
    async move { boxed(answer.await.unwrap_or_else(|never| match never {})) }
}

/// Converts an axum response to the response type of `detcd-wire`.
pub fn boxed(response: Response) -> http::Response<Body> {
    response.map(|body| Body::new(body.map_err(axum::Error::into_inner)))
}

/// Builds a plain-text response with the headers that Go's `http.Error` sets.
pub fn answer(status: StatusCode, words: impl Into<String>) -> Response {
    let headers = [(header::CONTENT_TYPE, "text/plain; charset=utf-8"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (status, headers, words.into()).into_response()
}

/// Serves `/version`.
pub async fn version(method: Method) -> Response {
    if method != Method::GET {
        return method_not_allowed();
    }
    let body = format!(
        r#"{{"etcdserver":"{}","etcdcluster":"{}","storage":"{}"}}"#,
        version::SERVER,
        version::CLUSTER,
        version::STORAGE
    );
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// Builds the 405 response for an endpoint that only supports GET.
pub fn method_not_allowed() -> Response {
    let mut response = answer(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
    response
}
