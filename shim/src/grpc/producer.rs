//! Response streams that a task produces from a view of the store: `RangeStream`, `Snapshot`, and the pieces of a
//! long response.
//!
//! As in etcd, the client may read as slowly as it likes. But each stream occupies one of a few slots and pins its
//! view, so a stalled one fails when its slot is needed, or when its revision has been compacted. Any
//! stream fails before the records that it pins raise the NOMEMORY alarm.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use detcd_core::api;
use detcd_core::pinned::Pinned;
use detcd_core::types::Revision;
use detcd_wire::Part;
use detcd_wire::grpc::{Code, Status};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_stream::Stream;

use super::status::to_grpc;
use crate::driver::calls::Calls;
use crate::os::host::{Host, Task};

/// A stream whose client has not taken a message for this long fails if its revision is compacted. A backup can then
/// also be evicted.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The same while the member's memory is scarce.
pub const SCARCE_STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A range can be evicted sooner, because ordinary clients wait for its slot.
pub const RANGE_EVICTABLE_AFTER: Duration = Duration::from_secs(5);
/// How often a stalled stream checks whether its revision is compacted.
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often a stream checks whether the member can afford its view.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a new call waits for evicted streams to release their slots.
const EVICTION_PAUSE: Duration = Duration::from_millis(100);

/// Returns whether a client that has taken nothing for `stalled_for` loses a response with records of `revision`. After
/// a compaction, that response may be all that keeps them in memory.
pub fn must_release(calls: &Calls, revision: Revision, stalled_for: Duration) -> bool {
    let is_scarce = calls.published().is_memory_scarce();
    stalled_for >= if is_scarce { SCARCE_STALL_TIMEOUT } else { STALL_TIMEOUT } && calls.view().compacted() > revision
        || is_loading_beside_readers(calls)
}

/// Returns whether the member has dropped its store to load a snapshot, and needs the memory that readers still hold.
fn is_loading_beside_readers(calls: &Calls) -> bool {
    calls.published().is_memory_scarce() && calls.view().is_unloaded()
}

/// Waits until the member cannot afford the swept records that a response which begins now may keep in memory: at most
/// `bytes_max`. Returns the status with which it fails.
pub async fn unaffordable(calls: &Calls, bytes_max: u64) -> Status {
    let pinned = Pinned::new(&calls.view(), calls.published().memory_use());
    loop {
        calls.host().sleep(MEMORY_POLL_INTERVAL).await;
        let kept_bytes = pinned.bytes(&calls.view()).min(bytes_max);
        if !pinned.may_keep(kept_bytes, calls.published().memory_use()) || is_loading_beside_readers(calls) {
            return to_grpc(api::Status::Compacted);
        }
    }
}

/// The messages that a task sends, followed by the task's result. Dropping the stream aborts the task.
pub struct Produced<M> {
    messages: mpsc::Receiver<M>,
    /// Separate from the messages, so that a task can fail without waiting for the client.
    result: oneshot::Receiver<Result<(), Status>>,
    _task: Task,
}

impl<M> Produced<M> {
    /// Spawns `produce`, which can be one message ahead of the client. The call succeeds only if it returns `Ok`.
    pub fn spawn<F>(host: &Host, produce: impl FnOnce(mpsc::Sender<M>) -> F) -> Produced<M>
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let ((sender, messages), (end, result)) = (mpsc::channel(1), oneshot::channel());
        let producing = produce(sender);
        Produced { messages, result, _task: host.spawn(async move { drop(end.send(producing.await)) }) }
    }
}

impl<M> Stream for Produced<M> {
    type Item = Result<Part<M>, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(message) = ready!(self.messages.poll_recv(context)) {
            return Poll::Ready(Some(Ok(Part::Message(message))));
        }
        if self.result.is_terminated() {
            return Poll::Ready(None);
        }
        // A task that panicked or was aborted leaves no result, so the stream ends unfinished.
        let result = ready!(Pin::new(&mut self.result).poll(context)).ok();
        Poll::Ready(result.map(|result| result.map(|()| Part::Finished)))
    }
}

/// The stalled streams among those that share a limited number of slots.
pub struct Stalled {
    host: Host,
    /// Each stalled stream has a receiver, and fails when it is notified.
    evict: watch::Sender<()>,
    evictable_after: Duration,
}

impl Stalled {
    /// Creates an empty set. A stream joins it when its client has not taken a message for `evictable_after`.
    pub fn new(host: &Host, evictable_after: Duration) -> Stalled {
        Stalled { host: host.clone(), evict: watch::Sender::new(()), evictable_after }
    }

    /// Makes the stalled streams fail, and returns whether there were any.
    pub fn evict(&self) -> bool {
        self.evict.send(()).is_ok()
    }

    /// Runs `open`, which takes a slot. If there is none, evicts the stalled streams, if any, and tries once more.
    pub async fn admit<T, F>(&self, open: impl Fn() -> F) -> Result<T, api::Status>
    where
        F: Future<Output = Result<T, api::Status>>,
    {
        match open().await {
            Err(api::Status::TooManyRequests) if self.evict() => {}
            opened => return opened,
        }
        self.host.sleep(EVICTION_PAUSE).await;
        open().await
    }

    /// Waits until the client has taken the previous message. Fails if the stream stalls, and then is evicted or
    /// `must_release` holds for the duration of the stall.
    pub async fn reserve<'a, M>(
        &self,
        sender: &'a mpsc::Sender<M>,
        must_release: impl Fn(Duration) -> bool,
    ) -> Result<mpsc::Permit<'a, M>, Status> {
        let given_up = async {
            let (mut stalled_for, mut evicted) = (SCARCE_STALL_TIMEOUT.min(self.evictable_after), None);
            self.host.sleep(stalled_for).await;
            loop {
                if must_release(stalled_for) {
                    return to_grpc(api::Status::Compacted);
                }
                if stalled_for < self.evictable_after {
                    self.host.sleep(COMPACTION_POLL_INTERVAL).await;
                } else {
                    let evicted = evicted.get_or_insert_with(|| self.evict.subscribe());
                    if self.host.within(COMPACTION_POLL_INTERVAL, evicted.changed()).await.is_some() {
                        break;
                    }
                }
                stalled_for += COMPACTION_POLL_INTERVAL;
            }
            Status::new(
                Code::ResourceExhausted,
                "the client stopped reading, and another call needed the stream's slot",
            )
        };
        tokio::select! {
            biased;
            permit = sender.reserve() => permit.map_err(|_| Status::new(Code::Cancelled, "context canceled")),
            why = given_up => Err(why),
        }
    }
}

#[cfg(test)]
mod tests;
