//! Fetches a snapshot of the source into a temporary file.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::proto::etcdserverpb as pb;
use futures_util::stream::{self, StreamExt as _};
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use super::scratch::Scratch;
use super::source::quota_bytes;
use crate::client::{Client, Endpoints};
use crate::disk::scratch::{PAGE_BYTES, ScratchFile};
use crate::os::host::Host;

const WRITE_BYTES: usize = 256 * PAGE_BYTES;
/// The SHA-256 that follows the database.
const CHECKSUM_BYTES: usize = 32;

const GROWTH_INTERVAL: Duration = Duration::from_secs(1);
/// A snapshot is given up once the database has grown by this share of the quota that was free.
const GROWTH_PARTS: i64 = 4;

/// A database of the source, whose checksum was verified.
pub(crate) struct Snapshot(ScratchFile);

impl Snapshot {
    /// Fetches the snapshot of the member that `client` calls.
    pub async fn fetch(endpoints: &Endpoints, client: &Client, scratch: &Scratch) -> Result<Arc<Snapshot>, String> {
        let status = client.status().await?;
        let file = scratch.create(&endpoints.host, status.db_size.unsigned_abs()).await?;
        let snapshot = Arc::new(Snapshot(file));
        tokio::select! {
            biased;
            result = snapshot.download(&endpoints.host, client, scratch) => result?,
            Err(why) = watch_growth(endpoints, client, &status) => return Err(why),
        }
        Ok(snapshot)
    }

    async fn download(self: &Arc<Self>, host: &Host, client: &Client, scratch: &Scratch) -> Result<(), String> {
        let request = stream::iter([pb::SnapshotRequest {}.encode_to_vec()]).boxed();
        let mut responses = client.stream::<pb::SnapshotResponse>("Maintenance/Snapshot", request).await?;
        let mut checksum = Sha256::new();
        let mut unwritten = Vec::new();
        let mut offset = 0;
        loop {
            let response = responses.next().await?;
            unwritten.extend_from_slice(response.as_ref().map_or(&[][..], |response| &response.blob));
            let database_bytes = unwritten.len().saturating_sub(CHECKSUM_BYTES);
            let bytes = if response.is_some() { database_bytes / WRITE_BYTES * WRITE_BYTES } else { database_bytes };
            if bytes > 0 {
                let rest = unwritten.split_off(bytes);
                let piece = std::mem::replace(&mut unwritten, rest);
                let snapshot = Arc::clone(self);
                let write = move || {
                    checksum.update(&piece);
                    snapshot.0.write(piece, offset).map(|()| checksum)
                };
                checksum = host.spawn_blocking(write).await.map_err(|error| scratch.failed(error))?;
                offset += bytes as u64;
            }
            if response.is_none() {
                break;
            }
        }
        if checksum.finalize()[..] != unwritten[..] {
            return Err(format!("{}: the snapshot is damaged: checksum mismatch", client.url));
        }
        Ok(())
    }

    /// Returns a range of the database, or `None` if it lacks a part of that.
    pub fn read(&self, offset: u64, len: usize) -> Option<Vec<u8>> {
        if offset.checked_add(len as u64)? > self.0.len().ok()? {
            return None;
        }
        self.0.read(offset, len).ok()
    }
}

/// etcd reuses no page while it sends a snapshot, so a slow one could take its database to the quota.
async fn watch_growth(
    endpoints: &Endpoints,
    client: &Client,
    before: &pb::StatusResponse,
) -> Result<Infallible, String> {
    endpoints.host.sleep(GROWTH_INTERVAL).await;
    let quota = quota_bytes(endpoints, &client.url, before).await.unwrap_or(i64::MAX);
    // What the writes add themselves is no cost of the snapshot.
    let unused = |status: &pb::StatusResponse| status.db_size - status.db_size_in_use;
    loop {
        let status = client.status().await?;
        let growth = (status.db_size - before.db_size).min(unused(&status) - unused(before));
        if growth > (quota - before.db_size).max(0) / GROWTH_PARTS {
            return Err(format!("{}: gave up a snapshot, which made the database grow towards its quota", client.url));
        }
        endpoints.host.sleep(GROWTH_INTERVAL).await;
    }
}
