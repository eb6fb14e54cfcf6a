//! A port, for clients, probes or members, and the one way in: [`Door::admit`].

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
    pub door: Door,
}

/// What is spoken at a port.
#[derive(Clone)]
pub enum Door {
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
            let has_both = urls.iter().any(|other| other.shares_place_with(url) && other.is_tls() != url.is_tls());
            let door = match (url.is_tls(), has_both) {
                (false, true) => continue,
                (false, false) => Door::Plain,
                (true, false) => Door::Tls(Arc::clone(tls)),
                (true, true) => Door::Both(Arc::clone(tls)),
            };
            ports.push(Port { listener: host.listen(url).await.map_err(|error| (url.clone(), error))?, door });
        }
        Ok(ports)
    }
}

impl Door {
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
            Door::Tls(tls) => tls,
            Door::Both(tls) if Shared(&stream).peek().await? == Some(HANDSHAKE) => tls,
            Door::Plain | Door::Both(_) => return Ok((Either::Left(stream), Peer { address, ..Peer::default() })),
        };
        // Boxed, so that a connection does not keep room for a handshake all its life.
        let (stream, peer) = Box::pin(tls.accept(stream, address, preferred)).await?;
        Ok((Either::Right(Box::new(stream)), peer))
    }
}

/// Connections that have not shown yet who they are. When there are too many the oldest makes way, so that those which
/// never finish keep nobody out.
pub struct Lobby {
    host: Host,
    places: u32,
    patience: Duration,
    /// By arrival; who loses its sender has to go.
    waiting: Mutex<BTreeMap<(Instant, u64), oneshot::Sender<()>>>,
}

impl Lobby {
    /// One with so many places, each for so long.
    pub fn new(host: Host, places: u32, patience: Duration) -> Arc<Lobby> {
        Arc::new(Lobby { host, places, patience, waiting: Mutex::default() })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(Instant, u64), oneshot::Sender<()>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a place.
    pub async fn enter(self: &Arc<Lobby>) -> Place {
        loop {
            if let Some(place) = self.try_enter() {
                return place;
            }
            self.host.sleep(TURN).await;
        }
    }

    fn try_enter(self: &Arc<Lobby>) -> Option<Place> {
        let mut waiting = self.lock();
        let now = self.host.now();
        if waiting.len() >= self.places as usize {
            waiting.first_entry().filter(|oldest| now.since(oldest.key().0) >= TURN * self.places)?.remove();
        }
        let key = (now, waiting.last_key_value().map_or(0, |((_, number), _)| number + 1));
        let (stays, has_to_go) = oneshot::channel();
        waiting.insert(key, stays);
        Some(Place { lobby: Arc::clone(self), key, has_to_go })
    }
}

/// A place in a lobby.
pub struct Place {
    lobby: Arc<Lobby>,
    key: (Instant, u64),
    has_to_go: oneshot::Receiver<()>,
}

impl Place {
    /// Runs a greeting for as long as this place is its own.
    pub async fn during<T>(mut self, greeting: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::select! {
            biased;
            done = self.lobby.host.within(self.lobby.patience, greeting) => done.ok_or(io::ErrorKind::TimedOut)?,
            _ = &mut self.has_to_go => Err(io::Error::other("it took too long while others waited")),
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.lobby.lock().remove(&self.key);
    }
}
