//! Connections and listeners, over the network or on this machine alone.

use std::io::{self, IoSlice, Read, Write};
use std::net::SocketAddr;

use rustix::net::{RecvFlags, recv};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_util::either::Either;

/// A connection.
pub type Stream = Either<TcpStream, UnixStream>;

/// Where connections come in.
#[derive(Debug)]
pub enum Listener {
    /// Over the network.
    Network(TcpListener),
    /// From this machine alone.
    Socket(UnixListener),
}

impl Listener {
    /// Its address in the network, if it has one.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Listener::Network(listener) => listener.local_addr().ok(),
            Listener::Socket(_) => None,
        }
    }
}

/// A connection that several may use at once. Reads and writes never wait: they end with `WouldBlock`.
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
    /// Waits until it may be worth trying.
    pub async fn ready(self, interest: Interest) -> io::Result<()> {
        of_either!(self.0, stream => stream.ready(interest).await.map(drop))
    }

    /// The first byte that comes, which is left to be read; none if the connection ends before.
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

/// Where a connection comes from, for the log.
pub fn origin(address: Option<SocketAddr>) -> String {
    address.map_or_else(|| "a unix socket".to_string(), |address| address.to_string())
}
