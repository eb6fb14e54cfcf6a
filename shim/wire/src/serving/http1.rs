//! Serves HTTP/1 connections with hyper, and the protocols to which they upgrade.

use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker, ready};

use futures_util::FutureExt as _;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::panics::catching_panics;
use super::{Server, linger, plain};
use crate::limits::STALL_TIMEOUT;
use crate::memory::Usage;
use crate::service::{Body, Peer, Service, Transport};

/// What a connection is charged while its client does not read: about as much as hyper queues before it waits. It may
/// queue one chunk more, so a service with long chunks charges them itself, until they are dropped.
const STALLED_BYTES: usize = 400 << 10;

/// The byte stream of an upgraded connection.
pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<IO: AsyncRead + AsyncWrite + Unpin + Send> Socket for IO {}

/// A protocol to which an HTTP/1.1 connection can upgrade, such as WebSocket.
pub trait Protocol: Send + Sync {
    /// Serves the connection on its own task. The connection is closed when the future completes.
    fn serve<'a>(&'a self, socket: &'a mut dyn Socket) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send + 'a>>;
}

/// The extension of a response with status 101: the protocol that takes over once the response is sent.
#[derive(Clone)]
pub struct Upgrade(pub Arc<dyn Protocol>);

/// A stream with the bytes that were read for protocol detection put back in front, and with a write timeout.
struct Begun<'a, S, IO> {
    server: &'a Server<S>,
    preface: Vec<u8>,
    io: IO,
    /// The timer and the memory charge while the client reads nothing.
    stalled: Option<(Pin<Box<Sleep>>, Usage)>,
    /// Whether the last operation was a flush that is still pending.
    is_flushing: bool,
    /// Set while a GET is being answered. A client such as `nc` closes its side before that, and hyper would take the
    /// end of the input for a disconnect. For other methods it is one, and cancels the call, as in etcd.
    defers_eof: &'a AtomicBool,
    deferred_read: Option<Waker>,
}

impl<S, IO: AsyncRead + Unpin> AsyncRead for Begun<'_, S, IO> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.preface.is_empty() {
            let before = buf.filled().len();
            ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
            if buf.filled().len() == before && self.defers_eof.load(Relaxed) {
                self.deferred_read = Some(cx.waker().clone());
                return Poll::Pending;
            }
            return Poll::Ready(Ok(()));
        }
        let length = self.preface.len().min(buf.remaining());
        buf.put_slice(&self.preface[..length]);
        self.preface.drain(..length);
        Poll::Ready(Ok(()))
    }
}

impl<S: Service, IO> Begun<'_, S, IO> {
    /// Passes on the outcome of a write. Any progress ends a stall.
    fn after_write(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        self.stalled.take_if(|_| written.is_ready());
        self.is_flushing = false;
        self.unless_stalled(cx, written)
    }

    /// Passes on the outcome of a write or flush. While that is pending, charges the connection and may time it out.
    fn unless_stalled<T>(&mut self, cx: &mut Context<'_>, outcome: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if outcome.is_ready() {
            return outcome;
        }
        let server = self.server;
        let (timer, usage) =
            self.stalled.get_or_insert_with(|| (Box::pin(sleep(STALL_TIMEOUT)), Usage::new(&server.memory)));
        usage.set(STALLED_BYTES);
        loop {
            ready!(timer.as_mut().poll(cx));
            if usage.exceeds_share() || !server.service.waits_for_slow_readers() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            timer.set(sleep(STALL_TIMEOUT));
        }
    }
}

impl<S: Service, IO: AsyncWrite + Unpin> AsyncWrite for Begun<'_, S, IO> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write(cx, buf);
        self.after_write(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.after_write(cx, written)
    }

    /// TLS buffers what it is given, so small writes stall here.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.io).poll_flush(cx);
        let is_answered = flushed.is_ready() && !self.defers_eof.load(Relaxed);
        self.deferred_read.take_if(|_| is_answered).into_iter().for_each(Waker::wake);
        // A flush that had nothing to wait for says nothing about a pending write.
        let was_flushing = std::mem::replace(&mut self.is_flushing, flushed.is_pending());
        self.stalled.take_if(|_| was_flushing && flushed.is_ready());
        self.unless_stalled(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

fn builder(takes_calls: bool) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(STALL_TIMEOUT);
    // Otherwise hyper copies each chunk of a body into a buffer that never shrinks, and drops the chunk, with which the
    // service has released its charge, before the client has read it.
    builder.writev(true);
    // Write header names in title case, as Go's servers do, for clients that compare them case-sensitively.
    builder.title_case_headers(true);
    // While gRPC is refused, clients may fall back to HTTP/1. Close after one request, so that they negotiate again.
    builder.keep_alive(takes_calls);
    builder
}

/// Serves an HTTP/1 connection. `preface` holds the bytes that were already read from `io`.
pub async fn serve<S: Service, IO>(
    server: &Server<S>,
    preface: Vec<u8>,
    mut io: IO,
    peer: Arc<Peer>,
    transport: Transport,
    stopping: impl Future<Output = ()>,
) -> io::Result<()>
where
    IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let upgrade = OnceLock::new();
    let defers_eof = &AtomicBool::new(false);
    let answer = service_fn(|mut request: http::Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&peer));
        request.extensions_mut().insert(transport);
        let (uri, upgrade) = (request.uri().clone(), &upgrade);
        defers_eof.store(request.method().is_safe() && request.body().is_end_stream(), Relaxed);
        let answer = server.service.plain(request.map(|body| Body::new(body.map_err(Into::into))));
        async move {
            let response = catching_panics(uri.path().as_bytes(), answer).await;
            defers_eof.store(false, Relaxed);
            let mut response = response.unwrap_or_else(|_| plain::text(http::StatusCode::INTERNAL_SERVER_ERROR, ""));
            if let Some(protocol) = response.extensions_mut().remove::<Upgrade>() {
                upgrade.get_or_init(|| protocol);
            }
            Ok::<_, Infallible>(response)
        }
    });
    let begun =
        Begun { server, preface, io: &mut io, stalled: None, is_flushing: false, defers_eof, deferred_read: None };
    let mut connection = builder(server.service.takes_calls()).serve_connection(TokioIo::new(begun), answer);
    let mut stopping = pin!(stopping);
    let (served, is_stopping) = tokio::select! {
        biased;
        served = &mut connection => (served, false),
        () = &mut stopping => {
            Pin::new(&mut connection).graceful_shutdown();
            // An idle connection ends at once, and must not delay the shutdown.
            if let Some(served) = (&mut connection).now_or_never() {
                return served.map_err(io::Error::other);
            }
            ((&mut connection).await, true)
        }
    };
    // hyper has responded to a malformed request, so linger for that response as for any other.
    let served = match served {
        Err(error) if !error.is_parse() => return Err(io::Error::other(error)),
        served => served.map_err(io::Error::other),
    };
    let http1::Parts { io: begun, read_buf, .. } = connection.into_parts();
    let mut begun = begun.into_inner();
    // Linger only briefly in these cases: a service such as the liveness probe's may allow few connections.
    if served.is_err() || is_stopping || upgrade.get().is_none() && !server.service.waits_for_slow_readers() {
        linger(begun, std::future::ready(())).await;
        return served;
    }
    if let Some(Upgrade(protocol)) = upgrade.get() {
        begun.preface = [&read_buf[..], &begun.preface].concat();
        protocol.serve(&mut begun).await?;
    }
    // A client may still be sending pings, or a request that has been refused.
    linger(begun, stopping).await;
    Ok(())
}
