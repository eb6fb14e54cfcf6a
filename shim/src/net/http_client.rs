//! One HTTP/1 request on a connection of its own.

use std::error::Error as _;
use std::io;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::os::host::Host;

/// Sends `request`, and returns the status and the body, which may have at most `bytes_max`.
pub(crate) async fn exchange(
    host: &Host,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: http::Result<Request<Full<Bytes>>>,
    bytes_max: usize,
) -> io::Result<(StatusCode, Bytes)> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(cause)?;
    let _connection = host.spawn(async { drop(connection.await) });
    let (head, body) = sender.send_request(request.map_err(io::Error::other)?).await.map_err(cause)?.into_parts();
    Ok((head.status, Limited::new(body, bytes_max).collect().await.map_err(io::Error::other)?.to_bytes()))
}

/// Unwraps an error of hyper, whose own message says only "connection error".
pub(crate) fn cause(error: hyper::Error) -> io::Error {
    io::Error::other(error.source().unwrap_or(&error).to_string())
}
