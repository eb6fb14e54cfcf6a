//! A port, for clients, probes or members, and the one way in: [`Acceptor::admit`].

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

use crate::config::urls::Url;
use crate::net::socket::Shared;
use crate::net::tls::{Http, Tls};
use crate::runtime::host::{Host, Listener, Stream};

/// What a client of TLS begins with, and no other protocol here.
const HANDSHAKE: u8 = 0x16;
/// In a full lobby one makes way so often at most. So who comes in a crowd has this time for each place there.
const TURN: Duration = Duration::from_millis(1);

/// A connection that was let in.
pub type Admitted = Either<Stream, Box<TlsStream<Stream>>>;

/// A port that is open.
pub struct Port {
    /// Where connections come in.
    pub listener: Listener,
    /// What they have to pass.
    pub acceptor: Acceptor,
}

/// What is spoken at a port.
#[derive(Clone)]
pub enum Acceptor {
    /// No TLS.
    Plain,
    /// TLS alone.
    Tls(Arc<Tls>),
    /// Whichever the client begins with.
    Both(Arc<Tls>),
}

impl Port {
    /// Opens the ports of these URLs. A place that is named with TLS and without has both.
    ///
    /// # Errors
    /// The URL that cannot be listened on, and why.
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
    /// Lets a connection in, and says who it is.
    ///
    /// # Errors
    /// It does not speak what it has to, or is not let in.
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
        // Boxed, so that a connection does not keep room for a handshake all its life.
        let (stream, peer) = Box::pin(tls.accept(stream, address, preferred)).await?;
        Ok((Either::Right(Box::new(stream)), peer))
    }
}

/// Connections that have not shown yet who they are. When there are too many the oldest makes way, so that those which
/// never finish keep nobody out.
pub struct PendingHandshakes {
    host: Host,
    capacity: u32,
    timeout: Duration,
    /// By arrival; who loses its sender has to go.
    waiting: Mutex<BTreeMap<(Instant, u64), oneshot::Sender<()>>>,
}

impl PendingHandshakes {
    /// One with so many places, each for so long.
    pub fn new(host: Host, capacity: u32, timeout: Duration) -> Arc<PendingHandshakes> {
        Arc::new(PendingHandshakes { host, capacity, timeout, waiting: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(Instant, u64), oneshot::Sender<()>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a place.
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
        Some(HandshakeSlot { handshakes: Arc::clone(self), key, evicted })
    }
}

/// A place in a lobby.
pub struct HandshakeSlot {
    handshakes: Arc<PendingHandshakes>,
    key: (Instant, u64),
    evicted: oneshot::Receiver<()>,
}

impl HandshakeSlot {
    /// Runs a greeting for as long as this place is its own.
    pub async fn run<T>(mut self, handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::select! {
            biased;
            done = self.handshakes.host.within(self.handshakes.timeout, handshake) => done.ok_or(io::ErrorKind::TimedOut)?,
            _ = &mut self.evicted => Err(io::Error::other("it took too long while others waited")),
        }
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        self.handshakes.lock().remove(&self.key);
    }
}
