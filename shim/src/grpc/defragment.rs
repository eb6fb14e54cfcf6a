//! `Defragment`: the node erases compacted values from its files, and then the copy at `member/snap/db` is replaced.
//! Value files that a backup still reads must be gone, too.

use std::sync::Arc;

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_wire::grpc::{Code, Status};
use tokio::sync::oneshot;

use super::status::to_grpc;
use super::{CallMetadata, Services};
use crate::disk::value_files::ValueFiles;

impl Services {
    /// Makes `Defragment` wait for the files that readers keep.
    pub(crate) fn defragment_with(&self, values: ValueFiles) {
        self.values.get_or_init(|| values);
    }

    /// Implements `Maintenance.Defragment`.
    pub(super) async fn defragment(
        self: Arc<Self>,
        metadata: CallMetadata,
        request: pb::DefragmentRequest,
    ) -> Result<pb::DefragmentResponse, Status> {
        self.admit(&metadata).await?;
        let Response::Defragment(response) =
            self.call(&metadata, Request::Defragment(request)).await.map_err(to_grpc)?
        else {
            unreachable!("an answer has the name of its request")
        };
        if let Some(copier) = self.calls.published().copy_requests.get() {
            let (request, copied) = oneshot::channel();
            drop(copier.send(request));
            copied.await.map_err(|_| Status::new(Code::Internal, "cannot replace member/snap/db"))?;
        }
        if let Some(values) = self.values.get() {
            let removed = values.outlast_parked(self.calls.host()).await;
            removed.map_err(|error| Status::new(Code::Internal, format!("cannot sync member/snap: {error}")))?;
        }
        Ok(response)
    }
}
