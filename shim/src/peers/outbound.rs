//! Sends frames to one peer, through a bounded queue and a connection that is redialled when it breaks.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use detcd_core::Input;
use detcd_core::types::NodeId;
use detcd_wire::outgoing::Outgoing;
use rustls::ClientConnection;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::sync::{Notify, watch};

use super::dialer::{Dialer, Dialled};
use super::receive::{HEARTBEAT_INTERVAL, Receiver};
use super::redial::Redial;
use super::return_path::ReturnPath;
use super::wire::{HandshakeStatus, Hello, Welcome, prefix, read_frame, read_welcome, write_hello};
use super::witness::{Exchange, Witness};
use super::{Identity, introduction, log_cluster_mismatch};
use crate::driver::inbox::Inbox;
use crate::metrics::{PeerCounters, PeerMetrics};
use crate::os::host::{Host, Stream};
use crate::os::socket::Shared;
use crate::os::urls::Url;

/// The limits of the queue to one peer. Further frames are dropped.
pub(super) const FRAMES_MAX: usize = 4_096;
pub(super) const BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Default)]
struct Queue {
    connected: bool,
    frames: Vec<Bytes>,
    bytes: usize,
    /// The connection. `out` holds the bytes that were taken from `frames` and are not written yet.
    stream: Option<Arc<Stream>>,
    out: Outgoing,
    /// The connection's TLS state, if any, which buffers encrypted bytes that are not written yet.
    tls: Option<ClientConnection>,
    failed: Option<io::Error>,
    /// The frames dropped because the queue was full, since that was last logged.
    dropped: u64,
    /// Where frames go while there is no outgoing connection.
    return_path: Option<ReturnPath>,
}

/// The send queue for one peer. The node's thread writes to the socket itself, because waking another thread costs more
/// than the system call. The connection's task sends whatever the socket does not accept immediately.
#[derive(Debug)]
pub struct Outbox {
    pub(super) peer: NodeId,
    pub(super) counted: PeerCounters,
    metrics: PeerMetrics,
    /// The peer's name, for the log.
    name: Mutex<String>,
    /// Whether the peer was last reported as active.
    is_active: Mutex<bool>,
    queue: Mutex<Queue>,
    /// Wakes the connection's task when the node's thread could not write everything.
    left: Notify,
    /// Wakes the prober when the peer's URL leads to another cluster, or to a member that waits to start.
    pub(super) probe_now: Notify,
    /// Set before the peer is dialled.
    pub(super) witness: OnceLock<Arc<Witness>>,
}

/// The outbox for the peer that tests dial.
#[cfg(test)]
impl Default for Outbox {
    fn default() -> Outbox {
        Outbox::new(super::tests::B, PeerMetrics::default())
    }
}

impl Outbox {
    /// Creates an empty queue with no connection.
    pub fn new(peer: NodeId, metrics: PeerMetrics) -> Outbox {
        Outbox {
            peer,
            counted: metrics.of(peer),
            metrics,
            name: Mutex::default(),
            is_active: Mutex::default(),
            queue: Mutex::default(),
            left: Notify::new(),
            probe_now: Notify::new(),
            witness: OnceLock::new(),
        }
    }

    /// Returns the peer's name, which is empty until an added member has started.
    pub(super) fn name(&self) -> String {
        self.name.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn set_name(&self, name: &str) {
        *self.name.lock().unwrap_or_else(PoisonError::into_inner) = name.into();
    }

    /// Takes `path` as the return path unless there is an open one. Returns whether frames now go there.
    pub(super) fn offer(&self, path: &ReturnPath) -> bool {
        let mut queue = self.lock();
        if queue.return_path.as_ref().is_some_and(ReturnPath::is_open) {
            return false;
        }
        queue.return_path = Some(path.clone());
        !queue.connected
    }

    /// Tells the node whether frames can be sent to the peer, and the operator if that has changed. `cause` says why a
    /// connection was lost.
    pub(super) fn report(&self, local: NodeId, inbox: &Inbox, cause: &str) {
        let mut is_active = self.is_active.lock().unwrap_or_else(PoisonError::into_inner);
        let queue = self.lock();
        let up = queue.connected || queue.return_path.as_ref().is_some_and(ReturnPath::is_open);
        drop(queue);
        let (was_up, peer, name) = (std::mem::replace(&mut *is_active, up), self.peer, self.name());
        if !up && !was_up {
            return;
        }
        self.metrics.set_active(local, peer, up, was_up);
        inbox.enqueue(Input::Link { peer, up }.into());
        if !was_up {
            tracing::info!("peer-id" = %peer, "peer-name" = name, "peer became active");
        } else if !up {
            tracing::warn!(
                "peer-id" = %peer,
                "peer-name" = name,
                error = cause,
                "peer became inactive (message send to peer failed)"
            );
        }
    }

    /// Queues a frame, which must not exceed the size limit, for the next [`Outbox::flush`]. Without an outgoing
    /// connection it takes the return path. Drops it if the queue is full, or if there is no connection at all, since
    /// it would be stale by the time there is one.
    pub fn push(&self, frame: Bytes) {
        let mut queue = self.lock();
        let full = queue.frames.len() >= FRAMES_MAX || queue.bytes + queue.out.len() + frame.len() > BYTES_MAX;
        if !queue.connected || full {
            let length = frame.len() as u64;
            if !queue.connected && queue.return_path.as_ref().is_some_and(|path| path.push(frame)) {
                self.counted.sent.inc_by(length);
            } else {
                queue.dropped += 1;
                self.counted.failed.inc();
            }
            return;
        }
        self.counted.sent.inc_by(frame.len() as u64);
        queue.bytes += frame.len();
        queue.frames.push(frame);
    }

    /// Writes the queued frames without blocking, in one system call if the socket accepts them all.
    pub fn flush(&self) {
        let mut queue = self.lock();
        // If earlier bytes are still waiting, the socket is full, and the connection's task will send these frames,
        // too.
        if !queue.frames.is_empty() && queue.out.is_empty() && !queue.write() {
            drop(queue);
            self.left.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets or clears the connection, and replaces the queued frames by the `first` one.
    fn connect(&self, stream: Option<Arc<Stream>>, tls: Option<ClientConnection>, first: Option<Bytes>) {
        let mut queue = self.lock();
        let return_path = queue.return_path.take();
        let frames = Vec::from_iter(first);
        *queue = Queue { connected: stream.is_some(), stream, tls, return_path, frames, ..Queue::default() };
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
    /// Writes as much as the socket accepts without blocking, and returns whether that was everything.
    fn write(&mut self) -> bool {
        let Some(stream) = self.stream.clone() else { return true };
        self.bytes = 0;
        for frame in self.frames.drain(..) {
            self.out.buffer().extend_from_slice(&prefix(&frame));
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

    /// Reads what the peer has sent, without blocking. Returns 0 at the end of the connection.
    fn read(&mut self, mut socket: Shared<'_>, into: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else { return socket.read(into) };
        loop {
            match tls.reader().read(into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
            if tls.read_tls(&mut socket)? == 0 {
                return Ok(0);
            }
            tls.process_new_packets().map_err(io::Error::other)?;
        }
    }
}

/// The reading side of an outgoing connection, whose TLS state is in the outbox.
struct Incoming<'a>(&'a Stream, &'a Outbox);

impl AsyncRead for Incoming<'_> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Incoming(stream, outbox) = *self;
        loop {
            let read = outbox.lock().read(Shared(stream), into.initialize_unfilled_to(into.remaining().min(16 << 10)));
            match read {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    ready!(Shared(stream).poll_readable(context))?
                }
                read => return Poll::Ready(read.map(|length| into.advance(length))),
            }
        }
    }
}

/// Maintains a connection to `peer` and sends the frames in `outbox`, until the future is dropped. Notifies the node
/// when the link goes up or down, and when the peer reports that this member was removed. A working connection is kept
/// when `urls` changes, because the peer may listen at its old address until it restarts.
pub async fn dial(
    dialer: Dialer,
    identity: Identity,
    peer: NodeId,
    urls: watch::Receiver<Vec<Url>>,
    outbox: Arc<Outbox>,
    inbox: Arc<Inbox>,
) {
    let host = &dialer.host;
    let receiver = Receiver::new(host.clone(), peer, Arc::clone(&inbox), outbox.counted.clone());
    let mut redial = Redial::new(&dialer, urls);
    // Each URL's error is logged when it changes, and not at each attempt.
    let mut logged = BTreeMap::new();
    loop {
        let (url, opened) = redial.next().await;
        let exchange = outbox.witness.get().map(|witness| witness.exchange(witness.open(), Some(&url)));
        let (error, other_cluster) = match greet(&dialer, &identity, peer, &url, opened).await {
            Ok((stream, Welcome { verdict: HandshakeStatus::Taken | HandshakeStatus::Unknown, .. })) => {
                redial.cancel_pending();
                let receiver = receiver.trusting(url.is_tls() || dialer.accepts_plain).with_exchange(exchange.clone());
                let link = Link { host, local: identity.local, url: &url, outbox: &outbox, inbox: &inbox, exchange };
                link.run(stream, &receiver).await;
                logged.clear();
                redial.restart();
                continue;
            }
            Ok((mut stream, Welcome { verdict: HandshakeStatus::Removed, local: from, .. })) => {
                // The node decides, because the peer may belong to the cluster that this one was restored from.
                // The sender need not be `peer`: that may have been replaced by a member with the same URL.
                match dialer.handshake(read_frame(&mut stream, &mut BytesMut::new())).await {
                    Ok(Some(frame)) => inbox.enqueue(Input::Peer { from, frame }.into()),
                    Ok(None) => inbox.enqueue(Input::Removed { by: peer }.into()),
                    Err(_) => {}
                }
                continue;
            }
            Ok((_, Welcome { verdict: HandshakeStatus::Empty, .. })) => {
                outbox.probe_now.notify_one();
                (HandshakeStatus::Empty.reason().into(), None)
            }
            Ok((_, Welcome { verdict, cluster, .. })) => (
                format!("refused: {}", verdict.reason()),
                (verdict == HandshakeStatus::OtherCluster).then_some(cluster),
            ),
            Err(error) => (error.to_string(), None),
        };
        if logged.insert(url.clone(), error.clone()).as_ref() != Some(&error) {
            let name = outbox.name();
            other_cluster.inspect(|_| outbox.probe_now.notify_one());
            match other_cluster {
                Some(cluster) => log_cluster_mismatch(identity.cluster, peer, cluster, &url),
                None => tracing::warn!(
                    "remote-peer-id" = %peer, "remote-peer-name" = name, %url, error,
                    hint = "check that the member runs, and that this URL reaches it",
                    "cannot connect to a member"
                ),
            }
        }
        redial.back_off();
    }
}

/// Performs the handshake, if a connection was `opened`.
async fn greet(
    dialer: &Dialer,
    identity: &Identity,
    peer: NodeId,
    url: &Url,
    opened: io::Result<Stream>,
) -> io::Result<(Dialled, Welcome)> {
    let stream = opened?;
    let exchange = async {
        let mut stream = dialer.secure(stream, url).await?;
        write_hello(&mut stream, Hello { cluster: identity.cluster, from: identity.local, to: peer }).await?;
        let welcome = read_welcome(&mut stream).await?;
        if welcome.verdict == HandshakeStatus::Unknown {
            let urls = identity.urls.borrow().clone();
            introduction::write_urls(&mut stream, &urls).await?;
        }
        Ok((stream, welcome))
    };
    dialer.handshake(exchange).await
}

/// An established outgoing connection.
struct Link<'a> {
    host: &'a Host,
    local: NodeId,
    url: &'a Url,
    outbox: &'a Outbox,
    inbox: &'a Inbox,
    exchange: Option<Arc<Exchange>>,
}

impl Link<'_> {
    /// Uses the connection until it breaks.
    async fn run(&self, stream: Dialled, receiver: &Receiver) {
        let Link { local, url, outbox, inbox, .. } = *self;
        let (stream, tls) = match stream {
            Dialled::Left(stream) => (Arc::new(stream), None),
            Dialled::Right(stream) => {
                let (stream, tls) = stream.into_inner();
                (Arc::new(stream), Some(tls))
            }
        };
        outbox.connect(Some(Arc::clone(&stream)), tls, self.presence());
        outbox.report(local, inbox, "");
        tracing::info!(
            "local-member-id" = %local, "remote-peer-id" = %outbox.peer, "remote-peer-name" = outbox.name(), %url,
            direction = "outgoing", "established TCP streaming connection with remote peer"
        );
        let error = tokio::select! {
            biased;
            never = self.send_heartbeats() => match never {},
            error = self.write_backlog(&stream) => error,
            error = receiver.run(Incoming(&stream, outbox), BytesMut::new(), || {}) => error,
        };
        tracing::warn!(
            "local-member-id" = %local, "remote-peer-id" = %outbox.peer, "remote-peer-name" = outbox.name(), %url,
            direction = "outgoing", %error, "lost TCP streaming connection with remote peer"
        );
        outbox.connect(None, None, None);
        outbox.report(local, inbox, &error.to_string());
    }

    fn presence(&self) -> Option<Bytes> {
        self.exchange.as_ref()?.frame()
    }

    /// Writes what the socket did not accept from the node's thread, until that fails.
    async fn write_backlog(&self, stream: &Stream) -> io::Error {
        loop {
            self.outbox.left.notified().await;
            loop {
                if let Err(error) = Shared(stream).writable().await {
                    return error;
                }
                let mut queue = self.outbox.lock();
                let is_all = queue.write();
                if let Some(error) = queue.failed.take() {
                    return error;
                }
                if is_all {
                    break;
                }
            }
        }
    }

    /// Sends link heartbeats. They also make `TCP_USER_TIMEOUT` break an idle link to an older peer that has vanished.
    async fn send_heartbeats(&self) -> std::convert::Infallible {
        // The first presence is queued together with the connection.
        let mut presence = None;
        loop {
            let dropped = {
                let mut queue = self.outbox.lock();
                if queue.frames.len() < FRAMES_MAX {
                    queue.frames.extend(presence);
                    queue.frames.push(Bytes::new());
                }
                std::mem::take(&mut queue.dropped)
            };
            self.outbox.flush();
            if dropped > 0 {
                tracing::warn!(
                    "remote-peer-id" = %self.outbox.peer, "remote-peer-name" = self.outbox.name(), dropped,
                    "dropped internal Raft message since sending buffer is full (overloaded network)"
                );
            }
            self.host.sleep(HEARTBEAT_INTERVAL).await;
            presence = self.presence();
        }
    }
}
