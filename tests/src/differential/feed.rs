//! Collects the responses of one server on one watch stream, grouped by watcher.

use std::collections::{BTreeMap, VecDeque};

use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::Event;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::step::Reply;

/// An event as one watcher received it.
#[derive(Clone, Debug, PartialEq)]
pub struct Received {
    /// The put or deletion.
    pub event: Event,
    /// The revision in the header of the response.
    pub header_revision: i64,
}

/// The client's end of a watch stream to one server. Dropping it ends the stream.
#[derive(Debug)]
pub(super) struct Feed {
    requests: mpsc::Sender<pb::WatchRequest>,
    received: mpsc::UnboundedReceiver<Reply>,
    reader: JoinHandle<()>,
    /// Replies without events, in order.
    pub replies: VecDeque<Reply>,
    /// The events that have not been compared yet, by watch ID.
    pub events: BTreeMap<i64, VecDeque<Received>>,
    /// The number of responses that were fragments.
    pub fragments: u64,
}

impl Feed {
    /// Creates a feed of the responses that the task `reader` forwards.
    pub fn new(
        requests: mpsc::Sender<pb::WatchRequest>,
        received: mpsc::UnboundedReceiver<Reply>,
        reader: JoinHandle<()>,
    ) -> Feed {
        let (replies, events) = (VecDeque::new(), BTreeMap::new());
        Feed { requests, received, reader, replies, events, fragments: 0 }
    }

    /// Sends a request on the stream.
    pub async fn send(&self, request: pb::WatchRequest) {
        // If the stream has ended, its final status is among the replies, and is compared there.
        let _ = self.requests.send(request).await;
    }

    /// Sorts the responses that have arrived into `replies` and `events`.
    pub fn drain(&mut self) {
        while let Ok(reply) = self.received.try_recv() {
            match reply {
                Ok(response) if !response.events.is_empty() => self.take(response),
                other => self.replies.push_back(other),
            }
        }
    }

    fn take(&mut self, response: pb::WatchResponse) {
        self.fragments += u64::from(response.fragment);
        let header_revision = response.header.as_ref().map_or(0, |header| header.revision);
        let received = response.events.into_iter().map(|event| Received { event, header_revision });
        self.events.entry(response.watch_id).or_default().extend(received);
    }

    /// Returns the number of a watcher's events that have not been compared yet.
    pub fn waiting(&self, watch_id: i64) -> usize {
        self.events.get(&watch_id).map_or(0, VecDeque::len)
    }

    /// Removes and returns a watcher's events that have not been compared yet.
    pub fn events_of(&mut self, watch_id: i64) -> Vec<Received> {
        self.events.remove(&watch_id).unwrap_or_default().into()
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.reader.abort();
    }
}
