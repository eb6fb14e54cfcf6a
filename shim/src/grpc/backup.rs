//! Implements `Maintenance.Snapshot`, which streams a backup of the store as a bbolt file (contract, section 1.5).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use detcd_core::api::{self, STORAGE_VERSION};
use detcd_core::backup::BackupWriter;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::ReadError;
use detcd_core::types::Revision;
use detcd_core::{Phase, StoreView};
use detcd_wire::grpc::{Code, Status};
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;

use super::producer::{Produced, must_release, unaffordable};
use super::{CallMetadata, Services, status};
use crate::driver::health;

/// The maximum number of concurrent backups. Each one pins the view of the store from which it started.
pub const BACKUPS_MAX: usize = 4;
/// The size of the chunks in which the backup is generated and sent.
const PIECE_BYTES: usize = 1 << 20;
const BLOB_BYTES: usize = 32 << 10;

type Blobs = mpsc::Sender<pb::SnapshotResponse>;

impl Services {
    /// Returns the store, if the caller may back it up. `call` names the request in the audit log.
    pub(super) async fn authorize_backup(
        &self,
        metadata: &CallMetadata,
        call: &'static str,
    ) -> Result<StoreView, Status> {
        self.admit(metadata).await?;
        // After a restart, wait for the member to catch up, so that the backup includes all that it served before.
        let is_whole = self.calls.host().within(self.calls.timeout(), self.calls.caught_up()).await;
        is_whole.ok_or_else(|| status::to_grpc(api::Status::Timeout))?;
        let caller = self.users.caller(&metadata.credentials);
        if matches!(caller, api::Caller::Token(_)) {
            self.catch_up(&caller).await;
        }
        let view = self.calls.view();
        if view.is_unloaded() {
            return Err(status::to_grpc(api::Status::Timeout));
        }
        let permitted =
            view.permits_backup(&caller).inspect_err(|why| self.audit_refusal(metadata, call, String::new, *why));
        permitted.map_err(status::to_grpc)?;
        Ok(view)
    }

    /// Waits until the store has every write that was acknowledged before. A member that reaches nobody who knows more
    /// may be the last survivor, so it only logs that it cannot tell.
    async fn await_acknowledged_writes(&self) -> Result<(), Status> {
        let mut read = health::read(&self.calls, false).await;
        if read == Err(api::Status::LeaderChanged) {
            read = health::read(&self.calls, false).await;
        }
        let node = self.calls.status();
        let may_be_last = self.calls.published().may_be_last_survivor.load(Ordering::Relaxed);
        let reason = match read {
            Ok(()) => match self.source_answers().await {
                Ok(()) => return self.catch_up_with_source().await,
                Err(why) => format!("the standby's source does not answer: {why}"),
            },
            Err(api::Status::Corrupt) => "no quorum has this member's data".into(),
            Err(_) if node.phase == Phase::Serving && may_be_last && !node.is_stranded => {
                "this member reaches no quorum".into()
            }
            Err(why) => return Err(status::to_grpc(why)),
        };
        tracing::warn!(reason, "the backup may be stale");
        Ok(())
    }

    /// Authorizes the caller, and starts to stream a backup of this member's store.
    pub(super) async fn snapshot(
        self: Arc<Self>,
        metadata: CallMetadata,
        _: pb::SnapshotRequest,
    ) -> Result<Produced<pb::SnapshotResponse>, Status> {
        self.authorize_backup(&metadata, "snapshot").await?;
        self.await_acknowledged_writes().await?;
        let view = self.authorize_backup(&metadata, "snapshot").await?;
        if view.is_seeding() {
            return Err(status::to_grpc(api::Status::Standby));
        }
        let take_slot = || {
            let permit = Arc::clone(&self.backups_free).try_acquire_owned();
            std::future::ready(permit.map_err(|_| api::Status::TooManyRequests))
        };
        let permit = self.stalled_backups.admit(take_slot).await.map_err(status::to_grpc)?;
        let services = Arc::clone(&self);
        Ok(Produced::spawn(self.calls.host(), move |blobs| async move {
            let _permit = permit;
            tokio::select! {
                biased;
                why = services.stopped() => Err(why),
                why = unaffordable(&services.calls, u64::MAX) => Err(why),
                sent = services.send_backup(view, &blobs) => sent,
            }
        }))
    }

    /// Generates and sends the backup chunk by chunk as the client reads, followed by its SHA-256 checksum.
    async fn send_backup(&self, view: StoreView, blobs: &Blobs) -> Result<(), Status> {
        let (term, revision) = (self.calls.status().term, view.revision());
        let mut backup = self.calls.spawn_blocking(move || BackupWriter::new(view, term), ()).await;
        let (mut checksum, mut left) = (Sha256::new(), backup.file_bytes());
        let blob = |blob, remaining_bytes| {
            let version = STORAGE_VERSION.to_string();
            pb::SnapshotResponse { header: None, remaining_bytes, blob, version }
        };
        let mut unsent = BytesMut::new();
        loop {
            let make = move || {
                let piece = backup.try_next_piece(PIECE_BYTES);
                (piece, backup)
            };
            let (piece, rest) = self.calls.spawn_blocking(make, ()).await;
            backup = rest;
            // etcd's client would retry Unavailable without a limit, and a sole member's damage lasts.
            let lost = |value| Status::new(Code::DataLoss, status::of_read(ReadError::Unreadable(value)).message);
            let Some(piece) = piece.map_err(lost)? else { break };
            checksum.update(&piece);
            // A piece need not be a whole number of blobs, and only the last blob may be short.
            unsent.extend_from_slice(&piece);
            while unsent.len() as u64 >= left.clamp(1, BLOB_BYTES as u64) {
                let part = unsent.split_to(unsent.len().min(BLOB_BYTES)).freeze();
                left -= part.len() as u64;
                self.send_blob(blobs, revision, blob(part, left)).await?;
            }
        }
        self.send_blob(blobs, revision, blob(checksum.finalize().to_vec().into(), 0)).await
    }

    async fn send_blob(&self, blobs: &Blobs, revision: Revision, blob: pb::SnapshotResponse) -> Result<(), Status> {
        self.stalled_backups
            .reserve(blobs, |stalled_for| must_release(&self.calls, revision, stalled_for))
            .await?
            .send(blob);
        Ok(())
    }
}
