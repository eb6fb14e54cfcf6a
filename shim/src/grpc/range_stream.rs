//! Implements `KV.RangeStream`, which returns a range in chunks.

use std::sync::Arc;

use detcd_core::api::read_stream::{self, RangeChunks};
use detcd_core::api::validate::check_range;
use detcd_core::proto::etcdserverpb as pb;
use detcd_wire::grpc::{Code, Status};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use super::{CallMetadata, Services, status};
use crate::users::audit;

/// What cannot be streamed, with etcd's texts.
fn check_streamed(request: &pb::RangeRequest) -> Result<(), Status> {
    check_range(request).map_err(status::to_grpc)?;
    match read_stream::unsupported(request) {
        Some(why) => Err(Status::new(Code::Unimplemented, why)),
        None => Ok(()),
    }
}

type Chunks = mpsc::Sender<Result<pb::RangeStreamResponse, Status>>;

impl Services {
    /// Validates a range request and starts to stream its result in chunks.
    pub(super) async fn range_stream(
        self: Arc<Self>,
        metadata: CallMetadata,
        request: pb::RangeRequest,
    ) -> Result<ReceiverStream<Result<pb::RangeStreamResponse, Status>>, Status> {
        self.admit(&metadata).await?;
        check_streamed(&request)?;
        let caller = self.users.caller(&metadata.credentials);
        let chunks = self.calls.range_in_chunks(caller, request.clone(), self.chunk_bytes).await;
        let keys = || audit::keys(&request.key, &request.range_end);
        let chunks = chunks.inspect_err(|why| self.audit_refusal(&metadata, "range", keys, *why));
        let (chunks, permit) = chunks.map_err(status::to_grpc)?;
        // One chunk may wait; the next is made when it has been taken.
        let (responses, stream) = mpsc::channel(1);
        let services = Arc::clone(&self);
        self.calls.host().spawn_detached(async move { services.send_chunks(chunks, &responses, permit).await });
        Ok(ReceiverStream::new(stream))
    }

    /// Makes chunk after chunk as they are taken, to the end or until none was taken for as long as requests may wait:
    /// what is not told yet is of a store that nobody else may need any more.
    async fn send_chunks(&self, mut chunks: RangeChunks, responses: &Chunks, permit: OwnedSemaphorePermit) {
        loop {
            let taken = self.calls.host().within(self.calls.timeout(), responses.reserve()).await;
            let Some(Ok(taken)) = taken else { break };
            let make = move || {
                let chunk = chunks.next_chunk();
                (chunk, chunks)
            };
            let (chunk, rest) = self.calls.spawn_blocking(make, ()).await;
            chunks = rest;
            let Some(chunk) = chunk else { break };
            let response = |range| pb::RangeStreamResponse { range_response: Some(range) };
            taken.send(chunk.map(response).map_err(status::to_grpc));
        }
        drop(permit);
    }
}
