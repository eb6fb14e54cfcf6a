//! Streams and listeners: TCP, Unix or simulated sockets.

use std::future::poll_fn;
use std::io::{self, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::task::{Context, Poll};

use rustix::net::{RecvFlags, recv};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_util::either::Either;

use super::environment::{Listen, Socket};

/// A TCP, Unix or simulated connection.
pub type Stream = Either<TcpStream, Either<UnixStream, Box<dyn Socket>>>;

/// A TCP, Unix or simulated listener.
#[derive(Debug)]
pub enum Listener {
    /// A TCP listener.
    Network(TcpListener),
    /// A Unix socket listener.
    Socket(UnixListener),
    /// A TCP listener in a simulated environment.
    Simulated(Box<dyn Listen>),
}

impl Listener {
    /// Returns the local TCP address, or `None` for a Unix socket.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Listener::Network(listener) => listener.local_addr().ok(),
            Listener::Socket(_) => None,
            Listener::Simulated(listener) => Some(listener.address()),
        }
    }
}

/// Non-blocking access to a stream through a shared reference. Reads and writes return `WouldBlock` instead of waiting.
pub struct Shared<'a>(pub &'a Stream);

macro_rules! of_either {
    ($either:expr, $stream:ident => $what:expr) => {
        of_either!($either, $stream => $what, simulated => $what)
    };
    ($either:expr, $stream:ident => $what:expr, simulated => $simulated:expr) => {
        match $either {
            Either::Left($stream) => $what,
            Either::Right(Either::Left($stream)) => $what,
            Either::Right(Either::Right($stream)) => $simulated,
        }
    };
}

impl Shared<'_> {
    /// Waits until the socket may be writable. Spurious wake-ups are possible.
    pub async fn writable(self) -> io::Result<()> {
        poll_fn(|context| of_either!(self.0, stream => stream.poll_write_ready(context))).await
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
        }, simulated => {
            return poll_fn(|context| stream.poll_read_ready(context)).await.map(|()| stream.peek());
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
        of_either!(self.0, stream => stream.try_write(bytes), simulated => {
            stream.try_write_vectored(&[IoSlice::new(bytes)])
        })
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
