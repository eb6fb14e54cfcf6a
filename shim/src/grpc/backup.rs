//! Implements `Maintenance.Snapshot`, which streams a backup of the store as a bbolt file (contract, section 1.5).

use std::sync::Arc;
use std::time::Duration;

use detcd_core::StoreView;
use detcd_core::api::{self, STORAGE_VERSION};
use detcd_core::backup::BackupWriter;
use detcd_core::proto::etcdserverpb as pb;
use detcd_wire::grpc::Status;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{CallMetadata, Services, status};

/// The maximum number of concurrent backups. Each one pins the view of the store from which it started.
pub const BACKUPS_MAX: usize = 4;
/// How much is made at once, and how much one message has.
const PIECE_BYTES: usize = 1 << 20;
const BLOB_BYTES: usize = 32 << 10;
/// A client that takes nothing for so long is given up.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

type Blobs = mpsc::Sender<Result<pb::SnapshotResponse, Status>>;

impl Services {
    /// Authorizes the caller, and starts to stream a backup of this member's store.
    pub(super) async fn snapshot(
        self: Arc<Self>,
        metadata: CallMetadata,
        _: pb::SnapshotRequest,
    ) -> Result<ReceiverStream<Result<pb::SnapshotResponse, Status>>, Status> {
        self.admit(&metadata).await?;
        // What the member had shown before it was started belongs to it.
        let is_whole = self.calls.host().within(self.calls.timeout(), self.calls.caught_up()).await;
        is_whole.ok_or_else(|| status::to_grpc(api::Status::Timeout))?;
        let caller = self.users.caller(&metadata.credentials);
        if matches!(caller, api::Caller::Token(_)) {
            self.catch_up(&caller).await;
        }
        let view = self.calls.view();
        let permitted = view
            .permits_backup(&caller)
            .inspect_err(|why| self.audit_refusal(&metadata, "snapshot", String::new, *why));
        permitted.map_err(status::to_grpc)?;
        self.back_up(view)
    }

    /// Begins to send a store.
    fn back_up(
        self: Arc<Self>,
        view: StoreView,
    ) -> Result<ReceiverStream<Result<pb::SnapshotResponse, Status>>, Status> {
        let permit = Arc::clone(&self.backups_free).try_acquire_owned();
        let permit = permit.map_err(|_| status::to_grpc(api::Status::TooManyRequests))?;
        let (blobs, stream) = mpsc::channel(1);
        let services = Arc::clone(&self);
        self.calls.host().spawn_detached(async move {
            tokio::select! {
                () = services.send_backup(view, &blobs) => {}
                why = services.stopped() => drop(blobs.send(Err(why)).await),
            }
            drop(permit);
        });
        Ok(ReceiverStream::new(stream))
    }

    /// Sends piece after piece as they are taken, and the checksum of all.
    async fn send_backup(&self, view: StoreView, blobs: &Blobs) {
        let term = self.calls.status().term;
        let mut backup = self.calls.spawn_blocking(move || BackupWriter::new(view, term), ()).await;
        let (mut checksum, mut left) = (Sha256::new(), backup.file_bytes());
        let blob = |blob, remaining_bytes| {
            let version = STORAGE_VERSION.to_string();
            pb::SnapshotResponse { header: None, remaining_bytes, blob, version }
        };
        loop {
            let make = move || {
                let piece = backup.next_piece(PIECE_BYTES);
                (piece, backup)
            };
            let (piece, rest) = self.calls.spawn_blocking(make, ()).await;
            backup = rest;
            let Some(mut piece) = piece else { break };
            checksum.update(&piece);
            while !piece.is_empty() {
                let part = piece.split_to(piece.len().min(BLOB_BYTES));
                left -= part.len() as u64;
                if !self.is_taken(blobs, blob(part, left)).await {
                    return;
                }
            }
        }
        self.is_taken(blobs, blob(checksum.finalize().to_vec().into(), 0)).await;
    }

    async fn is_taken(&self, blobs: &Blobs, blob: pb::SnapshotResponse) -> bool {
        matches!(self.calls.host().within(SEND_TIMEOUT, blobs.send(Ok(blob))).await, Some(Ok(())))
    }
}
