//! Serves HTTP/1 connections with hyper.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::{Server, linger};
use crate::limits::STALL_TIMEOUT;
use crate::service::{Body, Peer, Service};

/// A stream with the bytes that were read for protocol detection put back in front, and with a write timeout.
struct Begun<IO> {
    preface: Vec<u8>,
    io: IO,
    /// Runs while the client takes nothing of what there is for it.
    stuck: Option<Pin<Box<Sleep>>>,
}

impl<IO: AsyncRead + Unpin> AsyncRead for Begun<IO> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.preface.is_empty() {
            return Pin::new(&mut self.io).poll_read(cx, buf);
        }
        let length = self.preface.len().min(buf.remaining());
        buf.put_slice(&self.preface[..length]);
        self.preface.drain(..length);
        Poll::Ready(Ok(()))
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for Begun<IO> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write(cx, buf);
        if written.is_ready() {
            self.stuck = None;
            return written;
        }
        let stuck = self.stuck.get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT)));
        stuck.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

/// Serves an HTTP/1 connection. `preface` holds the bytes that were already read from `io`.
pub async fn serve<S: Service, IO>(
    server: &Server<S>,
    preface: Vec<u8>,
    mut io: IO,
    peer: Arc<Peer>,
    stopping: impl Future<Output = ()>,
) -> io::Result<()>
where
    IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let answer = service_fn(|mut request: http::Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&peer));
        let answer = server.service.plain(request.map(|body| Body::new(body.map_err(Into::into))));
        async move { Ok::<_, Infallible>(answer.await) }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(STALL_TIMEOUT);
    // As servers in Go write them, for clients that look for them letter by letter.
    builder.title_case_headers(true);
    // Who has taken this version for want of the other is to choose again.
    builder.keep_alive(server.service.takes_calls());
    let served = {
        let begun = Begun { preface, io: &mut io, stuck: None };
        let mut connection = pin!(builder.serve_connection(TokioIo::new(begun), answer));
        tokio::select! {
            served = connection.as_mut() => served,
            () = stopping => {
                connection.as_mut().graceful_shutdown();
                return connection.await.map_err(io::Error::other);
            }
        }
    };
    // A client may still be sending what it has been refused.
    if served.is_ok() {
        linger(io).await;
    }
    served.map_err(io::Error::other)
}
