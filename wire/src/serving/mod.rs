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
use tokio::time::timeout;

pub use self::http1::{Protocol, Socket, Upgrade};
pub use self::panics::catching_panics;
use crate::frame::PREFACE;
use crate::limits::{ConnectionConfig, STALL_TIMEOUT};
use crate::memory::Memory;
use crate::service::{Peer, Service, Transport};

/// How long to keep reading from a connection after shutting it down. Closing a socket that has unread data resets it,
/// and the client could lose the last bytes sent to it.
const LINGER: Duration = Duration::from_secs(1);

/// What clients of HTTP/1 begin with.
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
        let mut stopping = pin!(stopping);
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
        linger(io).await;
        served
    }
}

/// Shuts down the sending side, and discards input for up to [`LINGER`], so that the client receives the last bytes.
async fn linger(mut io: impl AsyncRead + AsyncWrite + Unpin) {
    let _ = timeout(LINGER, async {
        io.shutdown().await?;
        tokio::io::copy(&mut io, &mut tokio::io::sink()).await
    })
    .await;
}

/// Reads until it is clear which protocol the client speaks.
async fn read_preface(io: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut preface = Vec::with_capacity(PREFACE.len());
    // As long as it may become either.
    while [&PREFACE[..]].iter().chain(&METHODS).any(|begin| begin.len() > preface.len() && begin.starts_with(&preface))
    {
        let left = PREFACE.len() - preface.len();
        if (&mut *io).take(left as u64).read_buf(&mut preface).await? == 0 {
            break;
        }
    }
    Ok(preface)
}
