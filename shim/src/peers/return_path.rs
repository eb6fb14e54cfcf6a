//! Sends frames back on a connection that the peer dialled, while this member cannot dial the peer.
//!
//! As with etcd, two members thus work together if either can reach the other. Only a peer that sends link heartbeats
//! reads frames on its outgoing connection, so nothing is written before the first one.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::types::NodeId;
use tokio::io::AsyncWrite;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::Outboxes;
use super::outbound::{BYTES_MAX, FRAMES_MAX};
use super::receive::HEARTBEAT_INTERVAL;
use super::wire::write_frame;
use super::witness::Exchange;
use crate::driver::inbox::Inbox;
use crate::os::host::Host;

type Queued = (Bytes, OwnedSemaphorePermit);

/// The bounded queue of an accepted connection.
#[derive(Clone, Debug)]
pub(super) struct ReturnPath {
    frames: mpsc::Sender<Queued>,
    bytes_free: Arc<Semaphore>,
}

impl ReturnPath {
    /// Queues a frame. Returns false if the queue is full or the connection is gone.
    pub(super) fn push(&self, frame: Bytes) -> bool {
        let length = u32::try_from(frame.len()).expect("a frame's length is limited");
        let permit = Arc::clone(&self.bytes_free).try_acquire_many_owned(length);
        permit.is_ok_and(|permit| self.frames.try_send((frame, permit)).is_ok())
    }

    pub(super) fn is_open(&self) -> bool {
        !self.frames.is_closed()
    }
}

/// The writing side of an accepted connection. Dropping it closes its return path.
pub(super) struct ReturnWriter {
    local: NodeId,
    peer: NodeId,
    outboxes: Outboxes,
    inbox: Arc<Inbox>,
    path: ReturnPath,
    queued: mpsc::Receiver<Queued>,
}

impl ReturnWriter {
    pub(super) fn new(local: NodeId, peer: NodeId, outboxes: Outboxes, inbox: Arc<Inbox>) -> ReturnWriter {
        let (frames, queued) = mpsc::channel(FRAMES_MAX);
        let path = ReturnPath { frames, bytes_free: Arc::new(Semaphore::new(BYTES_MAX)) };
        ReturnWriter { local, peer, outboxes, inbox, path, queued }
    }

    /// Writes presences, link heartbeats and the queued frames until that fails.
    pub(super) async fn run(
        mut self,
        host: &Host,
        mut stream: impl AsyncWrite + Unpin,
        exchange: &Exchange,
    ) -> io::Error {
        loop {
            for frame in exchange.frame().into_iter().chain([Bytes::new()]) {
                if let Err(error) = write_frame(&mut stream, &frame).await {
                    return error;
                }
            }
            // Offered in each round: the peer may have no outbox yet, or its previous connection may still be open.
            if let Some(outbox) = self.outboxes.get(self.peer)
                && exchange.is_admitted()
                && outbox.offer(&self.path)
            {
                outbox.report(self.local, &self.inbox, "");
            }
            let mut interval = pin!(host.sleep(HEARTBEAT_INTERVAL));
            while let Some((frame, _permit)) = tokio::select! {
                biased;
                () = &mut interval => None,
                queued = self.queued.recv() => queued,
            } {
                if let Err(error) = write_frame(&mut stream, &frame).await {
                    return error;
                }
            }
        }
    }
}

impl Drop for ReturnWriter {
    fn drop(&mut self) {
        self.queued.close();
        if let Some(outbox) = self.outboxes.get(self.peer).filter(|outbox| !outbox.is_connected()) {
            outbox.report(self.local, &self.inbox, "no connection in either direction");
        }
    }
}
