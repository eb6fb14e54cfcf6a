//! The receiving end of a watch stream in the node. It yields responses in order, and returns flow-control credit as
//! they are read.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use detcd_core::api::{self, Caller};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::types::{Revision, StreamId};
use detcd_core::watch::WatchMessage;
use detcd_core::{Input, StreamOp};
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use super::watch_credit::{Credit, RESPONSE_BYTES_MIN, share_bytes, total_credit};
use super::watch_values::{reads_disk, with_values};
use crate::driver::calls::Calls;
use crate::driver::inbox::{Item, Pushed};
use crate::load::WatchProgress;

/// An open watch stream in the node. Dropping it closes the stream.
pub struct WatchResponses {
    pub calls: Arc<Calls>,
    stream: StreamId,
    pushed: mpsc::UnboundedReceiver<Pushed>,
    batch: VecDeque<WatchMessage>,
    /// The status that follows `batch`, if [`WatchResponses::waiting`] has come across it.
    end: Option<api::Status>,
    credit: Credit,
    /// The bytes that the client has read since it last had to wait, and its place among the busy streams.
    burst_bytes: u64,
    busy: Option<Arc<()>>,
    /// Where to report how far the client has read, for the console.
    pub progress: Option<Arc<WatchProgress>>,
    /// The stream's permit under the limit on open streams. It is handed to the node with the close request.
    permit: Option<OwnedSemaphorePermit>,
}

impl WatchResponses {
    /// Opens a watch stream in the node and grants its initial credit.
    ///
    /// # Errors
    /// Returns [`api::Status::TooManyRequests`] if the limit on open streams is reached.
    pub fn open(calls: &Arc<Calls>) -> Result<WatchResponses, api::Status> {
        let permit = Arc::clone(&calls.streams_free).try_acquire_owned().map_err(|_| api::Status::TooManyRequests)?;
        let stream = calls.new_stream();
        let (pushes, pushed) = mpsc::unbounded_channel();
        calls.enqueue(Item::Open { stream, pushes });
        let total = total_credit(calls.budgets.watch_credit_bytes, RESPONSE_BYTES_MIN);
        let share = share_bytes(total, calls.streams_open());
        calls.enqueue(Input::Stream { stream, op: StreamOp::Credit(share) });
        let (calls, credit) = (Arc::clone(calls), Credit::new(share));
        Ok(WatchResponses {
            calls,
            stream,
            pushed,
            batch: VecDeque::new(),
            end: None,
            credit,
            burst_bytes: 0,
            busy: None,
            progress: None,
            permit: Some(permit),
        })
    }

    /// Opens a stream and creates `watchers` on it, for the Lock and Election services. There are only a few, so their
    /// create requests need no permits beyond the stream's own.
    ///
    /// # Errors
    /// Fails like [`WatchResponses::open`].
    pub fn watching(
        calls: &Arc<Calls>,
        caller: &Caller,
        watchers: Vec<pb::WatchCreateRequest>,
    ) -> Result<WatchResponses, api::Status> {
        let pushes = WatchResponses::open(calls)?;
        for watcher in watchers {
            let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(watcher)) };
            calls.enqueue(Input::Stream { stream: pushes.stream, op: StreamOp::RequestBy(caller.clone(), create) });
        }
        Ok(pushes)
    }

    /// Returns the ID by which the node knows this stream.
    pub fn stream(&self) -> StreamId {
        self.stream
    }

    /// Polls for the next response, or for the status that ended the stream. Reading a response returns its credit.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Result<WatchMessage, api::Status>> {
        loop {
            if let Some(message) = self.batch.pop_front() {
                self.taken(message.encoded_len() as u64);
                if let (Some(progress), Some(last)) = (&self.progress, message.events().last()) {
                    progress.advance(last.revision());
                }
                return Poll::Ready(Ok(message));
            }
            if let Some(why) = self.end {
                return Poll::Ready(Err(why));
            }
            match self.pushed.poll_recv(context) {
                Poll::Ready(Some(Pushed::Batch(batch))) => self.batch = batch.into(),
                Poll::Ready(Some(Pushed::End(why))) => return Poll::Ready(Err(why)),
                Poll::Ready(None) => return Poll::Ready(Err(api::Status::Stopped)),
                Poll::Pending => {
                    self.burst_bytes = 0;
                    self.progress.iter().for_each(|progress| progress.advance(Revision::MAX));
                    return Poll::Pending;
                }
            }
        }
    }

    /// Returns the responses that have not been read yet.
    pub fn waiting(&mut self) -> &VecDeque<WatchMessage> {
        while let Ok(pushed) = self.pushed.try_recv() {
            match pushed {
                Pushed::Batch(batch) => self.batch.extend(batch),
                Pushed::End(why) => self.end = Some(why),
            }
        }
        &self.batch
    }

    /// Waits for the next response.
    ///
    /// # Errors
    /// Returns the status that ended the stream.
    pub async fn next(&mut self) -> Result<pb::WatchResponse, api::Status> {
        let message = poll_fn(|context| self.poll_next(context)).await?;
        if !reads_disk(&message) {
            return Ok(message.into_response());
        }
        // A lock call may have written, so its error must not say that it had no effect.
        with_values(&self.calls, message, WatchMessage::into_response).await.or(Err(api::Status::Timeout))
    }

    fn taken(&mut self, bytes: u64) {
        let calls = &self.calls;
        self.burst_bytes += bytes;
        if self.credit.is_filled_by(self.burst_bytes) {
            self.busy.get_or_insert_with(|| Arc::clone(&calls.busy_streams));
        }
        let rivals = || self.busy.as_ref().map_or_else(|| calls.streams_open(), |busy| Arc::strong_count(busy) - 1);
        let share = || share_bytes(total_credit(calls.budgets.watch_credit_bytes, bytes), rivals());
        if let Some(bytes) = self.credit.taken(bytes, share) {
            calls.enqueue(Input::Stream { stream: self.stream, op: StreamOp::Credit(bytes) });
        }
    }
}

impl Drop for WatchResponses {
    fn drop(&mut self) {
        let input = Input::Stream { stream: self.stream, op: StreamOp::Close };
        self.calls.enqueue(Item::Input { input, permit: self.permit.take() });
    }
}

#[cfg(test)]
mod tests;
