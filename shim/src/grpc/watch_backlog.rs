//! The responses of a watch stream that its client has not taken yet.
//!
//! Credit bounds them, except for their last revision, which can have any size. A connection does not poll the streams
//! of a client that does not read, so another task takes such a response back.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use detcd_core::parts::SHARED_BYTES_MIN;
use detcd_core::types::Revision;
use detcd_core::watch::WatchMessage;
use detcd_wire::grpc::{Code, Status};
use detcd_wire::{Pieces, Reply};
use prost::Message;

use super::producer::{SCARCE_STALL_TIMEOUT, must_release};
use super::status::{of_read, to_grpc};
use super::watch_responses::WatchResponses;
use super::watch_values::{reads_disk, with_values};
use crate::driver::calls::Calls;

/// A response is long if it exceeds this many pieces of a large read. That is more than a stream's flow-control credit.
const WHOLE_PIECES_MAX: usize = 4;
/// Each watcher holds its own copy of one piece, so those of a watch response are smaller.
const PIECE_BYTES_MAX: usize = 64 << 10;

/// A stream's untaken responses, or `None` once they were taken back.
pub struct Backlog {
    held: Mutex<Option<Held>>,
    piece_bytes: usize,
}

type Encoding = Box<dyn Iterator<Item = Vec<Bytes>> + Send>;

struct Held {
    source: WatchResponses,
    /// The first revision and the remaining pieces of the long response that is being sent.
    long: Option<(Revision, Encoding)>,
    /// What remains of the response that is being sent, if it has values on disk.
    unread: Option<WatchMessage>,
    /// Whether the client has taken anything since the last check.
    has_progressed: bool,
}

/// The status of a stream whose responses were taken back. Clients resume their watchers after it.
fn released() -> Status {
    Status::new(Code::Unavailable, "the client stopped reading events whose revision has been compacted")
}

impl Backlog {
    /// Wraps the responses of `source`. `piece_bytes` is the size of a piece of a large read.
    pub fn new(source: WatchResponses, piece_bytes: usize) -> Arc<Backlog> {
        let held = Held { source, long: None, unread: None, has_progressed: false };
        Arc::new(Backlog { held: Mutex::new(Some(held)), piece_bytes })
    }

    fn lock(&self) -> MutexGuard<'_, Option<Held>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Polls for the next response, or for the status that ended the stream.
    pub fn poll_next(&self, context: &mut Context<'_>) -> Poll<Result<WatchMessage, Status>> {
        let mut held = self.lock();
        let held = held.as_mut().ok_or_else(released)?;
        held.long = None;
        held.unread = None;
        let next = ready!(held.source.poll_next(context));
        held.has_progressed = true;
        Poll::Ready(next.map_err(to_grpc))
    }

    /// Prepares a response for sending. Unless it is small, it is encoded as the client takes it. The events of a long
    /// one keep no encoding for other watchers.
    pub fn reply(self: &Arc<Self>, message: WatchMessage) -> Box<dyn Reply> {
        let length = message.encoded_len();
        if reads_disk(&message) {
            if let Some(held) = &mut *self.lock() {
                held.unread = Some(message);
            }
            let next = async |backlog: Arc<Backlog>| Some((backlog.read_piece().await, backlog));
            return Pieces::in_parts(length, Box::pin(futures_util::stream::unfold(Arc::clone(self), next)))
                .into_reply();
        }
        let is_long = length > WHOLE_PIECES_MAX * self.piece_bytes;
        if message.events().is_empty() || length < SHARED_BYTES_MIN && !is_long {
            return Box::new(message);
        }
        let revision = message.events()[0].revision();
        let may_release = is_long && message.events().len() > 1;
        let pieces = message.into_parts(self.piece_bytes.min(PIECE_BYTES_MAX), !is_long);
        if !may_release {
            return Pieces::in_parts(length, futures_util::stream::iter(pieces.map(Ok))).into_reply();
        }
        if let Some(held) = &mut *self.lock() {
            held.long = Some((revision, Box::new(pieces)));
        }
        let backlog = Arc::clone(self);
        Pieces::in_parts(length, futures_util::stream::repeat_with(move || backlog.next_piece())).into_reply()
    }

    fn next_piece(&self) -> Result<Vec<Bytes>, Status> {
        let mut held = self.lock();
        let held = held.as_mut().ok_or_else(released)?;
        held.has_progressed = true;
        let piece = held.long.as_mut().and_then(|(_, pieces)| pieces.next());
        Ok(piece.expect("a response has as many pieces as its length says"))
    }

    /// Reads the values of the next piece of `unread` from disk, and encodes it.
    async fn read_piece(&self) -> Result<Vec<Bytes>, Status> {
        let (calls, piece) = {
            let mut held = self.lock();
            let held = held.as_mut().ok_or_else(released)?;
            held.has_progressed = true;
            let unread = held.unread.as_mut().expect("a response has as many pieces as its length says");
            (Arc::clone(&held.source.calls), unread.split_piece(self.piece_bytes.min(PIECE_BYTES_MAX)))
        };
        let encode = |piece: WatchMessage| piece.into_parts(usize::MAX, false).flatten().collect();
        with_values(&calls, piece, encode).await.map_err(|value| of_read(value.into()))
    }

    /// Waits until the client has stalled for too long on a long response whose revision is compacted. Then frees the
    /// responses, and returns the status with which the stream ends.
    pub async fn release_when_stalled(backlog: Weak<Backlog>, calls: &Calls) -> Status {
        let mut stalled_for = Duration::ZERO;
        loop {
            calls.host().sleep(SCARCE_STALL_TIMEOUT).await;
            let Some(backlog) = backlog.upgrade() else { return released() };
            let Some(revision) = backlog.stalled_at() else {
                stalled_for = Duration::ZERO;
                continue;
            };
            stalled_for += SCARCE_STALL_TIMEOUT;
            // Events have the previous values of their keys.
            if must_release(calls, revision - 1, stalled_for) {
                let held = backlog.lock().take();
                calls.spawn_blocking(move || drop(held), ()).await;
                return released();
            }
        }
    }

    /// Returns the oldest revision that is held, if no response was taken since the last call, and they are long or
    /// have values on disk.
    fn stalled_at(&self) -> Option<Revision> {
        let mut held = self.lock();
        let Held { source, long, unread, has_progressed } = held.as_mut()?;
        if std::mem::take(has_progressed) {
            return None;
        }
        // Such an event keeps its value file on the disk.
        if let Some(event) = unread.as_ref().and_then(|message| message.events().first()) {
            return Some(event.revision());
        }
        let waiting = source.waiting();
        let is_long = || waiting.iter().map(Message::encoded_len).sum::<usize>() > WHOLE_PIECES_MAX * self.piece_bytes;
        let oldest_waiting = || Some(waiting.iter().find_map(|message| message.events().first())?.revision());
        long.as_ref()
            .map(|(revision, _)| *revision)
            .or_else(|| oldest_waiting().filter(|_| is_long() || waiting.iter().any(reads_disk)))
    }
}
