//! Client-side watch streams: creating watchers, and waiting for the event of a write.

use bytes::Bytes;
use detcd_core::proto::etcdserverpb as pb;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use detcd_rpc::watch_client::WatchClient;

/// A watch stream. Dropping it closes the stream.
pub struct WatchStream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl WatchStream {
    /// Opens a stream on `channel` with `count` watchers of the range from `key` to `range_end`. An empty `range_end`
    /// watches only `key`. The watched keys must not be written until this returns.
    ///
    /// # Errors
    /// Fails on a server or transport error, or if a watcher is not created.
    pub async fn open(channel: Channel, key: Bytes, range_end: Bytes, count: u32) -> Result<WatchStream, Status> {
        WatchStream::create(channel, pb::WatchCreateRequest { key, range_end, ..Default::default() }, count).await
    }

    /// Like [`WatchStream::open`], for any kind of watcher.
    pub async fn create(channel: Channel, create: pb::WatchCreateRequest, count: u32) -> Result<WatchStream, Status> {
        let union = pb::watch_request::RequestUnion::CreateRequest(create);
        let request = pb::WatchRequest { request_union: Some(union) };
        let (requests, outgoing) = mpsc::channel(1);
        let closed = |_| Status::internal("the watch stream is closed");
        // Send first, because a server may withhold the response headers until it has a message to send.
        requests.send(request.clone()).await.map_err(closed)?;
        let mut watches = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        let responses = watches.watch(ReceiverStream::new(outgoing)).await?.into_inner();
        let mut stream = WatchStream { requests, responses };
        stream.expect_created().await?;
        for _ in 1..count {
            stream.requests.send(request.clone()).await.map_err(closed)?;
            stream.expect_created().await?;
        }
        Ok(stream)
    }

    async fn expect_created(&mut self) -> Result<(), Status> {
        match self.responses.message().await? {
            Some(response) if response.created && !response.canceled => Ok(()),
            other => Err(Status::unknown(format!("failed to create a watcher: {other:?}"))),
        }
    }

    /// Returns the events of the next watch response.
    ///
    /// # Errors
    /// Fails if the stream has ended or the watcher was canceled.
    pub async fn next(&mut self) -> Result<Vec<detcd_core::proto::mvccpb::Event>, Status> {
        let response = self.responses.message().await?.ok_or_else(|| Status::unknown("the watch stream ended"))?;
        if response.canceled {
            return Err(Status::unknown(format!("a watcher was canceled: {}", response.cancel_reason)));
        }
        Ok(response.events)
    }
}

/// A watcher of a single key, with its own stream.
pub struct Watcher {
    stream: WatchStream,
}

impl Watcher {
    /// Opens a stream on `channel` and watches `key`.
    ///
    /// # Errors
    /// Fails if the watcher cannot be created.
    pub async fn open(channel: Channel, key: Bytes) -> Result<Watcher, Status> {
        Ok(Watcher { stream: WatchStream::open(channel, key, Bytes::new(), 1).await? })
    }

    /// Waits until the watcher has received the event with this revision.
    ///
    /// # Errors
    /// Fails if the stream has ended or the watcher was canceled.
    pub async fn wait(&mut self, revision: i64) -> Result<(), Status> {
        loop {
            let events = self.stream.next().await?;
            let newest = events.last().and_then(|event| event.kv.as_ref()).map_or(0, |kv| kv.mod_revision);
            if newest >= revision {
                return Ok(());
            }
        }
    }
}
