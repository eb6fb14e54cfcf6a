//! The I/O layer, with sockets and timers. Each connection has one task, on which all its calls run.

mod http1;
mod http2;
mod plain;
mod running;

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::frame::PREFACE;
use crate::limits::{Manners, WORDS_TIME_MAX};
use crate::memory::Memory;
use crate::service::{Peer, Service};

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
    manners: Manners,
    memory: Arc<Memory>,
}

impl<S: Service> Server<S> {
    /// Creates a server that accepts request messages of up to `message_bytes_max` bytes, and charges its connections'
    /// buffers to `memory`.
    pub fn new(service: S, message_bytes_max: usize, manners: Manners, memory: Arc<Memory>) -> Server<S> {
        Server { service, message_bytes_max, manners, memory }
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
    pub async fn serve<IO>(&self, mut io: IO, peer: Peer, stopping: impl Future<Output = ()> + Send) -> io::Result<()>
    where
        IO: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let mut stopping = pin!(stopping);
        let words = tokio::select! {
            biased;
            words = timeout(WORDS_TIME_MAX, first_words(&mut io)) => words,
            () = &mut stopping => return Ok(()),
        };
        let Ok(words) = words else { return Ok(()) };
        let words = words?;
        if METHODS.iter().any(|method| words.starts_with(method)) {
            return http1::serve(self, words, io, Arc::new(peer), stopping).await;
        }
        if words == PREFACE && !self.service.takes_calls() {
            return Ok(());
        }
        let served = match words == PREFACE {
            true => http2::serve(self, &words, &mut io, peer, stopping).await,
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
async fn first_words(io: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut words = Vec::with_capacity(PREFACE.len());
    // As long as it may become either.
    while [&PREFACE[..]].iter().chain(&METHODS).any(|begin| begin.len() > words.len() && begin.starts_with(&words)) {
        let left = PREFACE.len() - words.len();
        if (&mut *io).take(left as u64).read_buf(&mut words).await? == 0 {
            break;
        }
    }
    Ok(words)
}
