//! Gateway calls over WebSocket (RFC 6455). The client's messages form the request body, and each line of the response
//! is a text message.

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use detcd_wire::{Body, Part, Protocol, Socket, Upgrade};
use futures_util::stream::{self, StreamExt};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Version, header};
use http_body_util::BodyExt;
use sha1::{Digest, Sha1};
use tokio::io::{AsyncWrite, BufReader};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::websocket_frames::{Close, Writer, receive};
use super::{Gateway, JsonResponse, error_line, words};

/// The constant with which the client's key is hashed (RFC 6455, section 1.3).
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const VERSION: &str = "13";
/// The subprotocol that a client offers in front of its token.
const BEARER: &str = "Bearer";

/// One WebSocket connection, which carries one call.
struct Session {
    gateway: Arc<Gateway>,
    /// The handshake request, rewritten as the equivalent POST.
    head: Parts,
}

/// Responds to a WebSocket handshake. As in etcd, errors of the call itself, even an unknown path, come as messages.
pub fn accept(gateway: Arc<Gateway>, mut head: Parts) -> Response {
    let field = |name| head.headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok()).unwrap_or_default();
    let key = field(header::SEC_WEBSOCKET_KEY);
    if head.method != Method::GET {
        return refuse(StatusCode::METHOD_NOT_ALLOWED);
    }
    let has_version = items(&head.headers, header::SEC_WEBSOCKET_VERSION, b',').any(|version| version == VERSION);
    if head.version != Version::HTTP_11 || !has_version || !STANDARD.decode(key).is_ok_and(|key| key.len() == 16) {
        return refuse(StatusCode::BAD_REQUEST);
    }
    let proof = STANDARD.encode(Sha1::digest(format!("{key}{KEY_SUFFIX}")));
    let fields =
        [(header::UPGRADE, "websocket"), (header::CONNECTION, "Upgrade"), (header::SEC_WEBSOCKET_ACCEPT, &proof)];
    let mut response = (StatusCode::SWITCHING_PROTOCOLS, fields).into_response();
    if items(&head.headers, header::SEC_WEBSOCKET_PROTOCOL, b',').any(|protocol| protocol == BEARER) {
        response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }
    if let Some(token) = browser_token(&head.headers) {
        head.headers.entry(header::AUTHORIZATION).or_insert(token);
    }
    head.method = Method::POST;
    response.extensions_mut().insert(Upgrade(Arc::new(Session { gateway, head })));
    response
}

fn refuse(status: StatusCode) -> Response {
    let text = format!("{}\n", status.canonical_reason().unwrap_or_default());
    ([(header::SEC_WEBSOCKET_VERSION, VERSION)], crate::net::http::answer(status, text)).into_response()
}

/// Returns the token of a client that cannot set `Authorization`: the cookie `token`, or the subprotocols
/// `Bearer, TOKEN`. A browser sends the cookie on behalf of any page, so it counts only from the server's own origin.
fn browser_token(fields: &HeaderMap) -> Option<HeaderValue> {
    let values = |name| fields.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    let is_own = |origin: &str| values(header::HOST).any(|host| origin.ends_with(&format!("://{host}")));
    let is_same_origin = values(header::ORIGIN).all(is_own);
    let mut cookies = items(fields, header::COOKIE, b';').filter(|_| is_same_origin);
    let cookie = cookies.find_map(|cookie| cookie.strip_prefix("token=")).map(|token| token.trim_matches('"'));
    let subprotocol = || items(fields, header::SEC_WEBSOCKET_PROTOCOL, b',').skip_while(|it| *it != BEARER).nth(1);
    HeaderValue::from_str(cookie.or_else(subprotocol)?).ok()
}

/// Returns the items of a list, which may span several header lines. One that is not text does not hide the others.
fn items(fields: &HeaderMap, name: header::HeaderName, separator: u8) -> impl Iterator<Item = &str> {
    let lines = fields.get_all(name).into_iter().map(HeaderValue::as_bytes);
    let items = lines.flat_map(move |line| line.split(move |byte| *byte == separator));
    items.filter_map(|item| str::from_utf8(item.trim_ascii()).ok())
}

impl Protocol for Session {
    fn serve<'a>(&'a self, socket: &'a mut dyn Socket) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send + 'a>> {
        Box::pin(self.run(socket))
    }
}

impl Session {
    /// Runs the call until it ends, or until the client closes the connection, which cancels it.
    async fn run(&self, socket: impl Socket) -> io::Result<()> {
        let (reader, writer) = tokio::io::split(socket);
        let writer = Writer::new(writer);
        let (chunks, body) = mpsc::channel(1);
        tokio::select! {
            biased;
            responded = self.respond(request_body(body), &writer) => responded,
            received = receive(BufReader::new(reader), &writer, chunks) => received,
        }
    }

    async fn respond(&self, body: Body, writer: &Writer<impl AsyncWrite + Unpin>) -> io::Result<()> {
        let mut is_first = true;
        let (last, close) = match Arc::clone(&self.gateway).run(&self.head, body).await {
            Ok(JsonResponse::One(text)) => (text, Close::Normal),
            Err(status) => (words(&status).to_string().into(), Close::Failed),
            Ok(JsonResponse::Stream(mut stream)) => loop {
                match stream.text().await {
                    Ok(Part::Message(text)) => {
                        let is_last = !stream.is_in_message();
                        writer.fragment(text.trim_ascii_end(), is_first, is_last).await?;
                        is_first = is_last;
                    }
                    Ok(Part::Finished) => return writer.close(Close::Normal).await,
                    Err(_) if stream.is_cut_off() => return writer.close(Close::Failed).await,
                    Err(status) => break (error_line(&status), Close::Failed),
                }
            },
        };
        writer.text(last.trim_ascii_end()).await?;
        writer.close(close).await
    }
}

/// Returns a body that never ends, because a WebSocket client cannot close only its sending side.
fn request_body(chunks: mpsc::Receiver<Bytes>) -> Body {
    let chunks = ReceiverStream::new(chunks).chain(stream::pending()).map(Ok::<_, std::convert::Infallible>);
    Body::new(axum::body::Body::from_stream(chunks).map_err(axum::Error::into_inner))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_comes_from_the_cookie_or_else_from_the_subprotocols() {
        for (cookie, protocols, expected) in [
            ("a=b; token=c.1", "Bearer, p.2", Some("c.1")),
            ("mytoken=c.1", "Bearer, p.2", Some("p.2")),
            ("", "Bearer,p.2", Some("p.2")),
            ("a=b", "chat", None),
            ("city=Zürich; token=c.1", "", Some("c.1")),
            ("", "chat, Bearer, p.2, other", Some("p.2")),
            ("", "Bearer\np.2", Some("p.2")),
            ("", "NoBearer, p.2", None),
        ] {
            let lines = protocols.lines().map(|line| (header::SEC_WEBSOCKET_PROTOCOL, line));
            let fields = lines.chain([(header::COOKIE, cookie)]);
            let fields =
                fields.map(|(name, value)| (name, HeaderValue::from_bytes(value.as_bytes()).expect("valid"))).collect();
            assert_eq!(browser_token(&fields), expected.map(HeaderValue::from_static), "{cookie} {protocols}");
        }
    }

    #[test]
    fn a_page_of_another_origin_cannot_use_the_cookie() {
        for (origin, is_used) in [("https://m1:2379", true), ("https://m1:8080", false), ("null", false)] {
            let fields = [(header::COOKIE, "token=c.1"), (header::HOST, "m1:2379"), (header::ORIGIN, origin)];
            let fields = fields.into_iter().map(|(name, value)| (name, HeaderValue::from_static(value))).collect();
            assert_eq!(browser_token(&fields).is_some(), is_used, "{origin}");
        }
    }
}
