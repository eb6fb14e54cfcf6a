//! The I/O layer, with sockets and timers. Each connection has one task, on which all its calls run.

mod http1;
mod http2;
mod panics;
mod plain;
mod running;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{sleep, timeout};

pub use self::http1::{Protocol, Socket, Upgrade};
pub use self::panics::catching_panics;
use crate::frame::PREFACE;
use crate::limits::{ConnectionConfig, STALL_TIMEOUT};
use crate::memory::Memory;
use crate::service::{Peer, Service, Transport};

/// How long to keep reading from a connection after shutting it down, if it has failed or the server stops. Input on a
/// closed socket resets the connection, and the client loses what it has not read yet.
const LINGER: Duration = Duration::from_secs(1);
/// After a complete response, the kernel may hold megabytes for a slow client. The server then keeps reading until the
/// client closes, is silent for longer than the usual ping intervals, or has had `LINGER_MAX` in all.
const LINGER_SILENCE: Duration = Duration::from_secs(75);
const LINGER_MAX: Duration = Duration::from_secs(600);

/// The prefixes by which an HTTP/1 request is recognized.
const METHODS: [&[u8]; 9] =
    [b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE ", b"OPTIONS ", b"PATCH ", b"TRACE ", b"CONNECT "];

/// An HTTP/2 and HTTP/1 server that passes the requests of any number of connections to a [`Service`].
pub struct Server<S> {
    service: S,
    message_bytes_max: usize,
    config: ConnectionConfig,
    memory: Arc<Memory>,
}

impl<S: Service> Server<S> {
    /// Creates a server that accepts request messages of up to `message_bytes_max` bytes, and charges its connections'
    /// buffers to `memory`.
    pub fn new(service: S, message_bytes_max: usize, config: ConnectionConfig, memory: Arc<Memory>) -> Server<S> {
        Server { service, message_bytes_max, config, memory }
    }

    /// Returns the service that handles the requests.
    pub fn service(&self) -> &S {
        &self.service
    }

    /// Returns the memory budget that the connections share.
    pub fn memory(&self) -> &Memory {
        &self.memory
    }

    /// Serves one connection, detecting HTTP/1 or HTTP/2, until the client closes it. When `stopping` completes, shuts
    /// down gracefully: requests in progress are finished first.
    ///
    /// # Errors
    /// Fails on an I/O error, a protocol violation or a timeout.
    pub async fn serve<IO>(&self, io: IO, peer: Peer, stopping: impl Future<Output = ()> + Send) -> io::Result<()>
    where
        IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        self.serve_over(Transport::default(), io, peer, stopping).await
    }

    /// Like [`Server::serve`], for a connection that does not have the default [`Transport`].
    ///
    /// # Errors
    /// Fails on an I/O error, a protocol violation or a timeout.
    pub async fn serve_over<IO>(
        &self,
        transport: Transport,
        mut io: IO,
        peer: Peer,
        stopping: impl Future<Output = ()> + Send,
    ) -> io::Result<()>
    where
        IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut stopping = pin!(async {
            tokio::select! {
                biased;
                () = stopping => {}
                () = self.service.disconnects() => {}
            }
        });
        let preface = tokio::select! {
            biased;
            preface = timeout(STALL_TIMEOUT, read_preface(&mut io)) => preface,
            () = &mut stopping => return Ok(()),
        };
        let Ok(preface) = preface else { return Ok(()) };
        let preface = preface?;
        if METHODS.iter().any(|method| preface.starts_with(method)) {
            return http1::serve(self, preface, io, Arc::new(peer), transport, stopping).await;
        }
        if preface == PREFACE && !self.service.takes_calls() {
            return Ok(());
        }
        let served = match preface == PREFACE {
            true => http2::serve(self, &preface, &mut io, peer, transport, stopping).await,
            false => Err(io::Error::other("the client sent neither HTTP/1 nor HTTP/2")),
        };
        // Linger only briefly: the connection has failed, the client has closed it, or the server is stopping.
        linger(io, std::future::ready(())).await;
        served
    }
}

/// Shuts down the sending side and discards input, so that the client receives the last bytes (RFC 9112, section 9.6).
/// Ends [`LINGER`] after `hurry` at the latest.
async fn linger(mut io: impl AsyncRead + AsyncWrite + Unpin, hurry: impl Future<Output = ()>) {
    let discard = async {
        timeout(LINGER_SILENCE, io.shutdown()).await??;
        let mut buffer = vec![0; 8 << 10];
        while timeout(LINGER_SILENCE, io.read(&mut buffer)).await?? > 0 {}
        io::Result::Ok(())
    };
    let deadline = async {
        let _ = timeout(LINGER_MAX, hurry).await;
        sleep(LINGER).await;
    };
    tokio::select! {
        biased;
        () = deadline => {}
        _ = discard => {}
    }
}

/// Reads until the bytes identify HTTP/1 or HTTP/2, or match neither.
async fn read_preface(io: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut preface = Vec::with_capacity(PREFACE.len());
    // Continue while the bytes are a proper prefix of the HTTP/2 preface or of an HTTP/1 method.
    while [&PREFACE[..]].iter().chain(&METHODS).any(|begin| begin.len() > preface.len() && begin.starts_with(&preface))
    {
        let left = PREFACE.len() - preface.len();
        if (&mut *io).take(left as u64).read_buf(&mut preface).await? == 0 {
            break;
        }
    }
    Ok(preface)
}
