//! The part with sockets and time: a task for each connection, on which all its calls run.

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

/// How long a connection is listened to that has ended, so that its last words arrive: who closes a socket with unread
/// bytes takes them back.
const LINGER: Duration = Duration::from_secs(1);

/// What clients of HTTP/1 begin with.
const METHODS: [&[u8]; 9] =
    [b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE ", b"OPTIONS ", b"PATCH ", b"TRACE ", b"CONNECT "];

/// A server, for any number of connections.
pub struct Server<S> {
    service: S,
    message_bytes_max: usize,
    manners: Manners,
    memory: Arc<Memory>,
}

impl<S: Service> Server<S> {
    /// A server that takes messages of at most so many bytes. What it keeps for its connections counts in `memory`.
    pub fn new(service: S, message_bytes_max: usize, manners: Manners, memory: Arc<Memory>) -> Server<S> {
        Server { service, message_bytes_max, manners, memory }
    }

    /// Who answers.
    pub fn service(&self) -> &S {
        &self.service
    }

    /// What is kept for all connections.
    pub fn memory(&self) -> &Memory {
        &self.memory
    }

    /// Serves a connection until its client ends it, or until `stopping` is done and what has begun is finished.
    ///
    /// # Errors
    /// How the connection ended before its time.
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
            false => Err(io::Error::other("the client speaks no HTTP")),
        };
        linger(io).await;
        served
    }
}

/// Lets the last words of a connection arrive. Whoever does not read them any more does not get them.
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
