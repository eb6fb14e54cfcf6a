//! Requests over HTTP/2 that are no calls, as the types of the crate `http`: browsers, curl and probes.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Full};

use crate::request::Request;
use crate::service::{Body, Peer};

/// The request, if there is one in these words; its host is what the client calls the server, if that is a host.
pub fn request(request: &Request, peer: Arc<Peer>, body: Bytes) -> Option<http::Request<Body>> {
    let mut plain = http::Request::new(whole(body));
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

/// An answer of these words.
pub fn words(status: StatusCode, words: &'static str) -> Response<Body> {
    let mut response = Response::new(whole(words.into()));
    *response.status_mut() = status;
    response
}

fn whole(bytes: Bytes) -> Body {
    Body::new(Full::new(bytes).map_err(|never| match never {}))
}

/// The fields of an answer; those that are of a connection of HTTP/1 are left out.
pub fn fields(response: &mut http::response::Parts) -> Vec<(&[u8], &[u8])> {
    for name in [header::CONNECTION, header::TRANSFER_ENCODING, header::UPGRADE] {
        response.headers.remove(name);
    }
    let now = || HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now())).expect("a date is ASCII");
    response.headers.entry(header::DATE).or_insert_with(now);
    response.headers.iter().map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes())).collect()
}
