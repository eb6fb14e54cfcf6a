//! Sends frames to one peer, through a bounded queue and a connection that is redialled when it breaks.

use std::io::{self, Read as _, Write as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use detcd_core::Input;
use detcd_core::types::NodeId;
use detcd_wire::outgoing::Outgoing;
use rustls::ClientConnection;
use tokio::io::Interest;
use tokio::sync::{Notify, watch};

use super::dialer::{Dialer, Dialled};
use super::wire::{HandshakeStatus, Hello, prefix, read_welcome, write_hello};
use super::{Identity, introduction};
use crate::config::urls::Url;
use crate::net::socket::Shared;
use crate::net::tls;
use crate::observe::metrics::PeerCounters;
use crate::runtime::host::Stream;
use crate::runtime::inbox::Inbox;

/// The queue to one member holds at most so much; what comes beyond is dropped.
const FRAMES_MAX: usize = 4_096;
const BYTES_MAX: usize = 64 << 20;
/// Between two attempts to dial: doubled after each failure.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How long dialling and the handshake may take.
const DIAL_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
struct Queue {
    connected: bool,
    frames: Vec<Bytes>,
    bytes: usize,
    /// The connection, and what was taken from the queue and is not out yet.
    stream: Option<Arc<Stream>>,
    out: Outgoing,
    /// Its keys, if it has TLS, and what is encrypted and not out yet.
    tls: Option<ClientConnection>,
    failed: Option<io::Error>,
}

/// The send queue for one peer. The node's thread writes to the socket itself, because waking another thread costs more
/// than the system call. The connection's task sends whatever the socket does not accept immediately.
#[derive(Debug)]
pub struct Outbox {
    counted: PeerCounters,
    queue: Mutex<Queue>,
    /// The task has something to do.
    left: Notify,
}

#[cfg(test)]
impl Default for Outbox {
    fn default() -> Outbox {
        Outbox::new(crate::observe::metrics::PeerMetrics::default().of(NodeId(2)))
    }
}

impl Outbox {
    /// Creates an empty queue with no connection.
    pub fn new(counted: PeerCounters) -> Outbox {
        Outbox { counted, queue: Mutex::default(), left: Notify::new() }
    }

    /// Queues a frame, which must not exceed the size limit, for the next [`Outbox::flush`]. Drops it if the queue is
    /// full, or if there is no connection, since it would be stale by the time there is one.
    pub fn push(&self, frame: Bytes) {
        let mut queue = self.lock();
        let full = queue.frames.len() >= FRAMES_MAX || queue.bytes + queue.out.len() + frame.len() > BYTES_MAX;
        if !queue.connected || full {
            self.counted.failed.inc();
            return;
        }
        self.counted.sent.inc_by(frame.len() as u64);
        queue.bytes += frame.len();
        queue.frames.push(frame);
    }

    /// Writes the queued frames without blocking, in one system call if the socket accepts them all.
    pub fn flush(&self) {
        let mut queue = self.lock();
        // Behind what waits for room there is none either.
        if !queue.frames.is_empty() && queue.out.is_empty() && !queue.write() {
            drop(queue);
            self.left.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets or clears the connection, and discards queued frames. Frames are accepted only while there is a connection.
    pub(super) fn connect(&self, stream: Option<Arc<Stream>>, tls: Option<ClientConnection>) {
        *self.lock() = Queue { connected: stream.is_some(), stream, tls, ..Queue::default() };
    }

    /// Makes the queue accept frames without a connection, so that tests can inspect them.
    #[cfg(test)]
    pub(super) fn open(&self) {
        *self.lock() = Queue { connected: true, ..Queue::default() };
    }

    /// Returns whether the peer is connected.
    pub(super) fn is_connected(&self) -> bool {
        self.lock().connected
    }

    /// Returns the number of queued frames and their total bytes.
    #[cfg(test)]
    pub(super) fn waiting(&self) -> (usize, usize) {
        let queue = self.lock();
        (queue.frames.len(), queue.bytes)
    }
}

impl Queue {
    /// Writes as much as the connection takes at once; whether that was all.
    fn write(&mut self) -> bool {
        let Some(stream) = self.stream.clone() else { return true };
        self.bytes = 0;
        for frame in self.frames.drain(..) {
            self.out.words().extend_from_slice(&prefix(&frame));
            self.out.body(frame);
        }
        let written = self.write_out(&mut Shared(&stream));
        let is_all = written.is_ok() && self.out.is_empty();
        self.failed = written.err().filter(|error| error.kind() != io::ErrorKind::WouldBlock);
        is_all
    }

    fn write_out(&mut self, socket: &mut Shared<'_>) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return self.out.write(|pieces| socket.write_vectored(pieces)).map(drop) };
        let mut drain = |tls: &mut ClientConnection| {
            while tls.wants_write() {
                tls.write_tls(socket)?;
            }
            io::Result::Ok(())
        };
        self.out.write(|pieces| drain(tls).and_then(|()| tls.writer().write_vectored(pieces)))?;
        drain(tls)
    }

    /// How many bytes the other end has said, 0 at the end of the connection. TLS has words of its own, about new keys.
    fn read(&mut self, mut socket: Shared<'_>) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return socket.read(&mut [0]) };
        if tls.read_tls(&mut socket)? == 0 {
            return Ok(0);
        }
        tls.process_new_packets().map_err(io::Error::other)?;
        tls.reader().read(&mut [0])
    }
}

/// Why a connection could not be made.
#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error("{0}")]
    Io(io::Error),
    #[error("no answer in time")]
    Silent,
    #[error("refused: {}", .0.reason())]
    Refused(HandshakeStatus),
}

impl From<io::Error> for DialError {
    fn from(error: io::Error) -> DialError {
        DialError::Io(tls::describe_error(error))
    }
}

/// Maintains a connection to `peer` and sends the frames in `outbox`, until the future is dropped or the peer reports
/// that this member was removed. Notifies the node when the link goes up or down. A working connection is kept when
/// `urls` changes, because the peer may listen at its old address until it restarts.
pub async fn dial(
    dialer: Dialer,
    identity: Identity,
    peer: NodeId,
    urls: watch::Receiver<Vec<Url>>,
    outbox: Arc<Outbox>,
    inbox: Arc<Inbox>,
) {
    let host = &dialer.host;
    let mut pause = PAUSE_MIN;
    let mut last_logged = String::new();
    for attempt in 0.. {
        let Some(url) = turn(&urls.borrow(), attempt) else {
            host.sleep(PAUSE_MAX).await;
            continue;
        };
        let dialled = host.within(DIAL_TIME_MAX, connect(&dialer, &identity, peer, &url)).await;
        match dialled.unwrap_or(Err(DialError::Silent)) {
            Ok(stream) => {
                tracing::info!(%peer, %url, "connected to a member");
                let (stream, tls) = match stream {
                    Dialled::Left(stream) => (stream, None),
                    Dialled::Right(stream) => {
                        let (stream, tls) = stream.into_inner();
                        (stream, Some(tls))
                    }
                };
                let stream = Arc::new(stream);
                outbox.connect(Some(Arc::clone(&stream)), tls);
                inbox.enqueue(Input::Link { peer, up: true }.into());
                let error = send(&stream, &outbox).await;
                outbox.connect(None, None);
                inbox.enqueue(Input::Link { peer, up: false }.into());
                tracing::warn!(%peer, %url, %error, "lost the connection to a member");
                pause = PAUSE_MIN;
                last_logged.clear();
            }
            Err(DialError::Refused(HandshakeStatus::Removed)) => {
                inbox.enqueue(Input::Removed { by: peer }.into());
                return;
            }
            Err(error) => {
                // The same words again and again would bury everything else.
                let words = error.to_string();
                if words != last_logged {
                    tracing::warn!(%peer, %url, error = %words, "cannot connect to a member");
                    last_logged = words;
                }
                pause = (pause * 2).min(PAUSE_MAX);
            }
        }
        host.sleep(pause).await;
    }
}

/// The URL whose turn it is.
fn turn(urls: &[Url], attempt: usize) -> Option<Url> {
    urls.get(attempt.checked_rem(urls.len())?).cloned()
}

async fn connect(dialer: &Dialer, identity: &Identity, peer: NodeId, url: &Url) -> Result<Dialled, DialError> {
    let mut stream = dialer.connect(url).await?;
    write_hello(&mut stream, Hello { cluster: identity.cluster, from: identity.local, to: peer }).await?;
    match read_welcome(&mut stream).await?.verdict {
        HandshakeStatus::Taken => Ok(stream),
        HandshakeStatus::Unknown => {
            let urls = identity.urls.borrow().clone();
            introduction::write_urls(&mut stream, &urls).await?;
            Ok(stream)
        }
        refused => Err(DialError::Refused(refused)),
    }
}

/// Sends what the node's thread could not, until the connection breaks; says how.
async fn send(stream: &Stream, outbox: &Outbox) -> io::Error {
    let heard = || outbox.lock().read(Shared(stream));
    loop {
        tokio::select! {
            () = outbox.left.notified() => loop {
                if let Err(error) = Shared(stream).ready(Interest::WRITABLE).await {
                    return error;
                }
                let mut queue = outbox.lock();
                let is_all = queue.write();
                if let Some(error) = queue.failed.take() {
                    return error;
                }
                if is_all {
                    break;
                }
            },
            // The other end never speaks here: what comes is the end of the connection.
            ready = Shared(stream).ready(Interest::READABLE) => match ready.and_then(|()| heard()) {
                Ok(0) => return io::Error::other("the member closed it"),
                Ok(_) => return io::Error::other("the member spoke out of turn"),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return error,
            },
        }
    }
}
