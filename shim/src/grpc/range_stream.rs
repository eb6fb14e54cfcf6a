//! Implements `KV.RangeStream`, which returns a range in chunks.

use std::sync::Arc;

use detcd_core::api;
use detcd_core::api::read_stream::{self, RangeChunks};
use detcd_core::api::validate::check_range;
use detcd_core::proto::etcdserverpb as pb;
use detcd_wire::Reply;
use detcd_wire::grpc::{Code, Status};
use tokio::sync::mpsc;

use super::large_reads::Reader;
use super::producer::{Produced, must_release, unaffordable};
use super::stranded::Library;
use super::{CallMetadata, Services, status};
use crate::logging::audit;

/// Rejects the range options that `RangeStream` does not support, with etcd's messages.
fn check_streamed(request: &pb::RangeRequest) -> Result<(), Status> {
    check_range(request).map_err(status::to_grpc)?;
    match read_stream::unsupported(request) {
        Some(why) => Err(Status::new(Code::Unimplemented, why)),
        None => Ok(()),
    }
}

type Chunks = mpsc::Sender<Box<dyn Reply>>;

impl Services {
    /// Validates a range request and starts to stream its result in chunks.
    pub(super) async fn range_stream(
        self: Arc<Self>,
        metadata: CallMetadata,
        request: pb::RangeRequest,
    ) -> Result<Produced<Box<dyn Reply>>, Status> {
        self.admit(&metadata).await?;
        check_streamed(&request)?;
        let span = metadata.trace.as_ref().map(|call| call.range_stream(&request));
        let caller = self.users.caller(&metadata.credentials);
        let open = || self.calls.range_in_chunks(caller.clone(), request.clone(), self.chunk_bytes);
        let began = self.calls.host().now();
        let chunks = loop {
            match self.stalled_ranges.admit(open).await {
                // No library repeats this call.
                Err(why) if self.outlasts_stranding(&metadata, Library::Other, why, began, request.key.len()).await => {
                }
                result => break result,
            }
        };
        let keys = || audit::keys(&request.key, &request.range_end);
        let chunks = chunks.inspect_err(|why| self.audit_refusal(&metadata, "range", keys, *why));
        let (chunks, permit) = chunks.map_err(status::to_grpc)?;
        let revision = if request.revision > 0 { request.revision } else { self.calls.view().revision() };
        let reader = Reader { connection: Arc::clone(metadata.connection()), revision, has_written: false };
        let services = Arc::clone(&self);
        Ok(Produced::spawn(self.calls.host(), move |responses| async move {
            let _permit = permit;
            let _span = span;
            tokio::select! {
                biased;
                sent = services.send_chunks(chunks, reader, &responses) => sent,
                why = unaffordable(&services.calls, u64::MAX) => Err(why),
                // Like a unary read, it may finish while the member drains its connections.
                () = services.calls.gone() => Err(status::to_grpc(api::Status::Stopped)),
            }
        }))
    }

    /// Plans each chunk of a range when the client has begun to take the previous one.
    async fn send_chunks(&self, mut chunks: RangeChunks, reader: Reader, responses: &Chunks) -> Result<(), Status> {
        let ticket = self.large_reads.ticket(reader.clone());
        loop {
            let must_release = |stalled_for| must_release(&self.calls, reader.revision, stalled_for);
            let slot = self.stalled_ranges.reserve(responses, must_release).await?;
            let is_scan = chunks.scans_next(self.large_reads.slice_keys());
            let (chunk, rest) = ticket.run(is_scan, move || (chunks.next_encoder(), chunks)).await;
            chunks = rest;
            let Some(chunk) = chunk else { return Ok(()) };
            let reply = self.large_reads.reply(reader.clone(), chunk.map_err(status::of_read)?).await;
            slot.send(reply.map_err(status::of_read)?);
        }
    }
}
