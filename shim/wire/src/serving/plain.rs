//! Converts non-gRPC HTTP/2 requests (from browsers, curl and health probes) and their responses to and from the types
//! of the `http` crate.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::StreamExt;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, Uri, header};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};

use crate::messages::Messages;
use crate::request::Request;
use crate::service::{Body, Peer, Transport};

/// Converts a request; returns `None` if its method, path or a header is invalid. `:authority` becomes the `Host`
/// header, unless there is one.
pub fn request(
    request: &Request,
    peer: Arc<Peer>,
    transport: Transport,
    body: Messages,
) -> Option<http::Request<Body>> {
    let frames = StreamExt::map(body, |chunk| chunk.map(Frame::data).map_err(|status| status.message.into()));
    let mut plain = http::Request::new(Body::new(StreamBody::new(frames)));
    plain.extensions_mut().insert(transport);
    plain.extensions_mut().insert(peer);
    *plain.method_mut() = Method::from_bytes(&request.method).ok()?;
    *plain.uri_mut() = Uri::try_from(&request.path[..]).ok()?;
    *plain.version_mut() = http::Version::HTTP_2;
    for (name, value) in &request.fields {
        let name = HeaderName::from_bytes(name).ok()?;
        plain.headers_mut().append(name, HeaderValue::from_maybe_shared(value.clone()).ok()?);
    }
    if let Ok(host) = HeaderValue::from_maybe_shared(request.authority.clone())
        && !host.is_empty()
    {
        plain.headers_mut().entry(header::HOST).or_insert(host);
    }
    Some(plain)
}

/// Builds a response with a fixed text as its body.
pub fn text(status: StatusCode, text: &'static str) -> Response<Body> {
    let mut response = Response::new(whole(text.into()));
    *response.status_mut() = status;
    response
}

fn whole(bytes: Bytes) -> Body {
    Body::new(Full::new(bytes).map_err(|never| match never {}))
}

/// Returns the response's header fields for HTTP/2: removes the connection-specific ones, and adds `date` and,
/// if it is known, the `content-length`.
pub fn fields(response: &mut http::response::Parts, length: Option<u64>) -> Vec<(&[u8], &[u8])> {
    if let Some(length) = length {
        response.headers.entry(header::CONTENT_LENGTH).or_insert(length.into());
    }
    for name in [header::CONNECTION, header::TRANSFER_ENCODING, header::UPGRADE] {
        response.headers.remove(name);
    }
    let now = || HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now())).expect("a date is ASCII");
    response.headers.entry(header::DATE).or_insert_with(now);
    response.headers.iter().map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes())).collect()
}
