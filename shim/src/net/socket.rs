//! Streams and listeners that are either TCP or Unix sockets.

use std::io::{self, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::task::{Context, Poll};

use rustix::net::{RecvFlags, recv};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_util::either::Either;

/// A TCP or Unix socket connection.
pub type Stream = Either<TcpStream, UnixStream>;

/// A TCP or Unix socket listener.
#[derive(Debug)]
pub enum Listener {
    /// A TCP listener.
    Network(TcpListener),
    /// A Unix socket listener.
    Socket(UnixListener),
}

impl Listener {
    /// Returns the local TCP address, or `None` for a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Listener::Network(listener) => listener.local_addr().ok(),
            Listener::Socket(_) => None,
        }
    }
}

/// Non-blocking access to a stream through a shared reference. Reads and writes return `WouldBlock` instead of waiting.
pub struct Shared<'a>(pub &'a Stream);

macro_rules! of_either {
    ($either:expr, $stream:ident => $what:expr) => {
        match $either {
            Either::Left($stream) => $what,
            Either::Right($stream) => $what,
        }
    };
}

impl Shared<'_> {
    /// Waits until the socket may be ready for `interest`. Spurious wake-ups are possible.
    pub async fn ready(self, interest: Interest) -> io::Result<()> {
        of_either!(self.0, stream => stream.ready(interest).await.map(drop))
    }

    /// Polls whether the socket may be readable. Spurious wake-ups are possible.
    pub fn poll_readable(self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        of_either!(self.0, stream => stream.poll_read_ready(context))
    }

    /// Waits for the next byte and returns it without consuming it. Returns `None` at the end of the stream.
    pub async fn peek(self) -> io::Result<Option<u8>> {
        let mut byte = [0];
        let (length, _) = of_either!(self.0, stream => {
            stream.async_io(Interest::READABLE, || Ok(recv(stream, &mut byte, RecvFlags::PEEK)?)).await?
        });
        Ok((length > 0).then_some(byte[0]))
    }
}

impl Read for Shared<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        of_either!(self.0, stream => stream.try_read(into))
    }
}

impl Write for Shared<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        of_either!(self.0, stream => stream.try_write(bytes))
    }

    fn write_vectored(&mut self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        of_either!(self.0, stream => stream.try_write_vectored(pieces))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Formats a connection's remote address for the log.
pub fn origin(address: Option<SocketAddr>) -> String {
    address.map_or_else(|| "a unix socket".to_string(), |address| address.to_string())
}
