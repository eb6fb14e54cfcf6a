//! Listening ports for clients, metrics and peers. Every incoming connection passes through [`Acceptor::admit`], which
//! performs the TLS handshake, and [`PendingHandshakes`] bounds how many handshakes are in progress.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use detcd_core::Instant;
use detcd_wire::Peer;
use tokio::sync::oneshot;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

use crate::net::tls::{Http, Tls};
use crate::os::host::{Host, Listener, Stream};
use crate::os::socket::Shared;
use crate::os::urls::Url;

/// The first byte of a TLS handshake. No plaintext protocol served here starts with it.
const HANDSHAKE: u8 = 0x16;
/// When all handshake slots are taken, at most one is evicted per interval. Under a flood, each connection therefore
/// gets this long, times the number of slots, to finish.
const TURN: Duration = Duration::from_millis(1);

/// An accepted connection, either plain or TLS.
pub type Admitted = Either<Stream, Box<TlsStream<Stream>>>;

/// A bound listener and its TLS mode.
pub struct Port {
    /// The listening socket.
    pub listener: Listener,
    /// The TLS mode for incoming connections.
    pub acceptor: Acceptor,
}

/// The TLS mode of a port.
#[derive(Clone)]
pub enum Acceptor {
    /// No TLS.
    Plain,
    /// TLS only.
    Tls(Arc<Tls>),
    /// TLS or plaintext, detected from the client's first byte.
    Both(Arc<Tls>),
}

impl Port {
    /// Binds a listener for each URL. An address that is listed both with and without TLS gets one listener for both.
    ///
    /// # Errors
    /// Returns the URL that cannot be bound, with the I/O error.
    pub async fn open_all(host: &Host, urls: &[Url], tls: &Arc<Tls>) -> Result<Vec<Port>, (Url, io::Error)> {
        let mut ports = Vec::new();
        for url in urls {
            let has_both = urls.iter().any(|other| other.same_address(url) && other.is_tls() != url.is_tls());
            let acceptor = match (url.is_tls(), has_both) {
                (false, true) => continue,
                (false, false) => Acceptor::Plain,
                (true, false) => Acceptor::Tls(Arc::clone(tls)),
                (true, true) => Acceptor::Both(Arc::clone(tls)),
            };
            ports.push(Port { listener: host.listen(url).await.map_err(|error| (url.clone(), error))?, acceptor });
        }
        Ok(ports)
    }
}

impl Acceptor {
    /// Performs the TLS handshake if the port requires one. Returns the stream, and the remote address and certificate.
    ///
    /// # Errors
    /// Fails if the handshake fails or the client's certificate is rejected.
    pub async fn admit(
        &self,
        stream: Stream,
        address: Option<SocketAddr>,
        preferred: Http,
    ) -> io::Result<(Admitted, Peer)> {
        let tls = match self {
            Acceptor::Tls(tls) => tls,
            Acceptor::Both(tls) if Shared(&stream).peek().await? == Some(HANDSHAKE) => tls,
            Acceptor::Plain | Acceptor::Both(_) => {
                return Ok((Either::Left(stream), Peer { address, ..Peer::default() }));
            }
        };
        // Boxed, so that the handshake's large future does not stay part of every connection's task.
        let (stream, peer) = Box::pin(tls.accept(stream, address, preferred)).await?;
        Ok((Either::Right(Box::new(stream)), peer))
    }
}

/// Bounds the connections whose handshake is still in progress. At the limit the oldest one is evicted, so that
/// connections which never finish cannot lock out others.
pub struct PendingHandshakes {
    host: Host,
    capacity: u32,
    timeout: Duration,
    /// The pending handshakes by arrival time. Dropping a sender evicts its connection.
    waiting: Mutex<BTreeMap<(Instant, u64), oneshot::Sender<()>>>,
}

impl PendingHandshakes {
    /// Creates a set that allows `capacity` concurrent handshakes, each for at most `timeout`.
    pub fn new(host: Host, capacity: u32, timeout: Duration) -> Arc<PendingHandshakes> {
        Arc::new(PendingHandshakes { host, capacity, timeout, waiting: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(Instant, u64), oneshot::Sender<()>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a free slot, evicting the oldest handshake if it has had its share of time.
    pub async fn enter(self: &Arc<PendingHandshakes>) -> HandshakeSlot {
        loop {
            if let Some(slot) = self.try_enter() {
                return slot;
            }
            self.host.sleep(TURN).await;
        }
    }

    fn try_enter(self: &Arc<PendingHandshakes>) -> Option<HandshakeSlot> {
        let mut waiting = self.lock();
        let now = self.host.now();
        if waiting.len() >= self.capacity as usize {
            waiting.first_entry().filter(|oldest| now.since(oldest.key().0) >= TURN * self.capacity)?.remove();
        }
        let key = (now, waiting.last_key_value().map_or(0, |((_, number), _)| number + 1));
        let (stays, evicted) = oneshot::channel();
        waiting.insert(key, stays);
        Some(HandshakeSlot { pending: Arc::clone(self), key, evicted })
    }
}

/// One slot in [`PendingHandshakes`]. Dropping it frees the slot.
pub struct HandshakeSlot {
    pending: Arc<PendingHandshakes>,
    key: (Instant, u64),
    evicted: oneshot::Receiver<()>,
}

impl HandshakeSlot {
    /// Runs `handshake`, and fails if it times out or the slot is evicted first.
    pub async fn run<T>(mut self, handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::select! {
            biased;
            done = self.pending.host.within(self.pending.timeout, handshake) => done.ok_or(io::ErrorKind::TimedOut)?,
            _ = &mut self.evicted => Err(io::Error::other("it took too long while others waited")),
        }
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.pending.lock().remove(&self.key);
    }
}
