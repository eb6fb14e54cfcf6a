//! Reads the changes of keys from a running cluster: with watches, or from a snapshot if those would stall an etcd.

use std::time::Duration;

use detcd_core::api::Status;
use detcd_core::backup::BackupHistory;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::watch_request::RequestUnion;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::standby::costs::{SCAN_BYTES_MAX, scan_bytes};
use detcd_core::types::Revision;
use futures_util::stream::{self, StreamExt as _};
use prost::Message as _;

use super::Sources;
use super::changes::Changes;
use crate::os::host::Host;
use crate::standby::{Scratch, Snapshot};

/// A watcher that has not caught up gets no response to a progress request, so it is repeated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The size of the history is not known, only that of the database. These are the most that a revision has by default,
/// and the most that it usually has.
const REVISION_BYTES_MAX: u64 = 3 << 19;
const USUAL_REVISION_BYTES: u64 = 16 << 10;
const PIECE_BYTES: usize = 16 << 20;

impl Sources<'_> {
    /// Reads the cluster's history up to its revision at the start.
    pub(super) async fn read_history(&self) -> Result<Changes, String> {
        let mut compacted = self.client.compacted_after(self.keys.first(), 1).await?.unwrap_or(1);
        loop {
            let revisions = self.revision - compacted;
            if self.stalls_etcd(revisions, REVISION_BYTES_MAX).await {
                match self.read_snapshot().await {
                    // Only root gets a snapshot.
                    Err(_) if !self.stalls_etcd(revisions, USUAL_REVISION_BYTES).await => {}
                    changes => return changes,
                }
            }
            match self.watch_since(compacted).await? {
                Ok(changes) => return Ok(changes),
                Err(later) => compacted = later,
            }
        }
    }

    async fn stalls_etcd(&self, revisions: Revision, revision_bytes: u64) -> bool {
        // Without the status, the revisions alone decide.
        let status = self.client.status().await.unwrap_or_default();
        let bytes = status.db_size_in_use.unsigned_abs();
        let versions = revisions.unsigned_abs().max(bytes / revision_bytes);
        scan_bytes(revisions, bytes, versions) > SCAN_BYTES_MAX && self.client.history().await.is_none()
    }

    /// Returns the compacted revision instead, if it has passed `first` meanwhile.
    async fn watch_since(&self, first: Revision) -> Result<Result<Changes, Revision>, String> {
        let mut changes = Changes::since(first);
        for (number, (key, range_end)) in self.keys.ranges() {
            let create = pb::WatchCreateRequest { key, range_end, start_revision: first, ..Default::default() };
            let mut responses =
                self.client.stream::<pb::WatchResponse>("Watch/Watch", requests(self.host, create)).await?;
            let mut reached = 0;
            while reached < self.revision {
                let response = responses.next().await?.ok_or("the watch has ended")?;
                if response.compact_revision > first {
                    return Ok(Err(response.compact_revision));
                } else if response.canceled {
                    return Err(format!("cannot watch the keys: {}", response.cancel_reason.escape_debug()));
                } else if response.events.is_empty() && !response.created {
                    reached = response.header.unwrap_or_default().revision;
                }
                for (event, kv) in response.events.iter().filter_map(|event| Some((event, event.kv.as_ref()?))) {
                    reached = kv.mod_revision;
                    if self.keys.pattern_of(&kv.key) == Some(number) {
                        changes.add_event(event);
                    }
                }
            }
        }
        Ok(Ok(changes))
    }

    async fn read_snapshot(&self) -> Result<Changes, String> {
        let scratch = Scratch { dir: std::env::temp_dir(), is_encrypted: true };
        let snapshot = Snapshot::fetch(self.endpoints, self.client, &scratch).await.map_err(|why| {
            let lacks_root = why.contains(Status::PermissionDenied.message());
            let advice = if lacks_root { "give a user with the root role, or --revision" } else { "give --revision" };
            format!("a watch of this long a history would stall etcd, and its snapshot failed: {why}; {advice}")
        })?;
        let read = &|offset, len| snapshot.read(offset, len);
        let unreadable = |error| format!("etcd's snapshot: {error}");
        let mut changes = Changes::since(BackupHistory::compacted(read).map_err(unreadable)?.max(1));
        let mut history = BackupHistory::since(changes.since);
        while let Some(piece) = history.next_piece(read, PIECE_BYTES).map_err(unreadable)? {
            let is_wanted = |kv: &KeyValue| kv.mod_revision <= self.revision && self.keys.pattern_of(&kv.key).is_some();
            piece.events.iter().filter(|it| it.kv.as_ref().is_some_and(is_wanted)).for_each(|it| changes.add_event(it));
        }
        Ok(changes)
    }
}

/// Returns the request that creates a watcher, followed by progress requests.
fn requests(host: &Host, create: pb::WatchCreateRequest) -> stream::BoxStream<'static, Vec<u8>> {
    let encode = |request| pb::WatchRequest { request_union: Some(request) }.encode_to_vec();
    let progress = stream::repeat(host.clone()).then(move |host| async move {
        host.sleep(PROGRESS_INTERVAL).await;
        encode(RequestUnion::ProgressRequest(pb::WatchProgressRequest {}))
    });
    stream::iter([encode(RequestUnion::CreateRequest(create))]).chain(progress).boxed()
}
