//! Passes a peer's frames to the node, and detects a peer that has gone silent.
//!
//! An empty frame is a link heartbeat. A dialling member sends one each second, and the accepting member then does the
//! same. Older versions drop empty frames and send none, so silence counts only after a first heartbeat.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use detcd_core::Input;
use detcd_core::types::NodeId;
use tokio::io::AsyncRead;
use tokio::sync::Semaphore;

use super::wire::{FRAME_BYTES_MAX, read_frame};
use super::witness::Exchange;
use crate::driver::inbox::{Inbox, Item};
use crate::metrics::PeerCounters;
use crate::os::host::Host;

/// The time between link heartbeats.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A connection is dead after this many intervals without a byte (etcd's read timeout). Counting intervals instead of
/// time keeps a pause of this process from being blamed on the peer.
const SILENT_INTERVALS_MAX: u32 = 5;
/// Frames are counted in units of this size, rounded up, against a budget for each peer.
const UNIT_BYTES: usize = 4 << 10;
const UNITS_WAITING_MAX: usize = FRAME_BYTES_MAX / UNIT_BYTES + 1;

/// Receives the frames of one peer, on one connection after another.
#[derive(Clone)]
pub(super) struct Receiver {
    host: Host,
    from: NodeId,
    inbox: Arc<Inbox>,
    counted: PeerCounters,
    /// The remaining budget for this peer's frames that wait for the node. All its connections share it.
    units_free: Arc<Semaphore>,
    /// Whether frames are passed on. If not, the connection only carries heartbeats in this direction.
    is_trusted: bool,
    exchange: Option<Arc<Exchange>>,
}

impl Receiver {
    pub(super) fn new(host: Host, from: NodeId, inbox: Arc<Inbox>, counted: PeerCounters) -> Receiver {
        Receiver {
            host,
            from,
            inbox,
            counted,
            units_free: Arc::new(Semaphore::new(UNITS_WAITING_MAX)),
            is_trusted: true,
            exchange: None,
        }
    }

    /// Returns a receiver for a connection whose frames are dropped unless it `is_trusted`.
    pub(super) fn trusting(&self, is_trusted: bool) -> Receiver {
        Receiver { is_trusted, ..self.clone() }
    }

    /// Returns a receiver for a connection whose presences go to `exchange`.
    pub(super) fn with_exchange(&self, exchange: Option<Arc<Exchange>>) -> Receiver {
        Receiver { exchange, ..self.clone() }
    }

    /// Reads frames, no faster than the node takes them, until the connection ends. Returns why it did.
    pub(super) async fn run(
        &self,
        mut stream: impl AsyncRead + Unpin,
        mut buffer: BytesMut,
        on_heartbeat: impl Fn(),
    ) -> io::Error {
        let mut interval = pin!(self.host.sleep(HEARTBEAT_INTERVAL));
        let (mut expects_heartbeats, mut silent_intervals, mut buffered) = (false, 0, 0);
        let error = loop {
            let frame = tokio::select! {
                biased;
                frame = read_frame(&mut stream, &mut buffer) => frame,
                () = &mut interval => {
                    interval.set(self.host.sleep(HEARTBEAT_INTERVAL));
                    // A large frame on a slow link is not silence.
                    silent_intervals = if buffer.len() > buffered { 1 } else { silent_intervals + 1 };
                    buffered = buffer.len();
                    if expects_heartbeats && silent_intervals > SILENT_INTERVALS_MAX {
                        break io::Error::other(format!("i/o timeout: nothing received for {SILENT_INTERVALS_MAX}s"));
                    }
                    continue;
                }
            };
            (silent_intervals, buffered) = (0, 0);
            match frame {
                Ok(Some(frame)) if frame.is_empty() => {
                    expects_heartbeats = true;
                    on_heartbeat();
                }
                Ok(Some(frame)) if Exchange::is_presence(&frame) => {
                    if let Some(exchange) = &self.exchange
                        && self.is_trusted
                    {
                        exchange.receive(&frame);
                    }
                }
                Ok(Some(_)) if !self.is_trusted || self.exchange.as_ref().is_some_and(|it| !it.is_admitted()) => {
                    self.counted.receive_failures.inc();
                }
                Ok(Some(frame)) => {
                    self.counted.received.inc_by(frame.len() as u64);
                    let units = u32::try_from(frame.len() / UNIT_BYTES + 1).expect("a frame's length is limited");
                    let permit = Arc::clone(&self.units_free).acquire_many_owned(units).await;
                    let permit = Some(permit.expect("this semaphore is never closed"));
                    self.inbox.enqueue(Item::Input { input: Input::Peer { from: self.from, frame }, permit });
                }
                Ok(None) => return io::Error::other("the peer closed the connection"),
                Err(error) => break error,
            }
        };
        self.counted.receive_failures.inc();
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::PeerMetrics;
    use crate::peers::wire::prefix;

    #[tokio::test]
    async fn frames_on_an_untrusted_connection_do_not_reach_the_node() {
        let frame = bytes::Bytes::from_static(b"frame");
        let sent = [&prefix(&frame)[..], &frame].concat();
        for is_trusted in [false, true] {
            let counted = PeerMetrics::default().of(NodeId(2));
            let receiver = Receiver::new(Host::start(), NodeId(2), Arc::default(), counted).trusting(is_trusted);
            receiver.run(&sent[..], BytesMut::new(), || {}).await;
            let waiting = UNITS_WAITING_MAX - receiver.units_free.available_permits();
            assert_eq!(waiting, usize::from(is_trusted));
        }
    }
}
