//! Copies the source's revisions from a watch into the log.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb::{self as pb, StandbyChange};
use detcd_core::standby::{Feed, KnownLeases, costs};
use detcd_core::types::Revision;
use detcd_wire::grpc::Code;
use futures_util::FutureExt as _;
use futures_util::future::join_all;

use super::queue::{Queue, Queued};
use super::{Interruption, Session, own_error, propose};
use crate::client::CallError;

/// The limits on the revisions that are proposed together.
const BATCH_MAX: usize = 1024;
pub(super) const BATCH_BYTES: usize = 2 << 20;

/// A longer response ends the session, and the next one begins with a snapshot.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// An idle source sends nothing, and the probes notice a dead one.
const WATCH_TIMEOUT: Duration = Duration::from_hours(24);
/// The shortest time between two rounds of calls for TTLs. A lock makes its lease unknown each time that it is
/// released.
const TTL_INTERVAL: Duration = Duration::from_millis(20);

impl Session<'_> {
    /// Passes the watch's revisions to the queue as soon as they arrive.
    pub(super) async fn receive(&self, mut queue: Queue) -> Result<Infallible, Interruption> {
        let (mut feed, request) = Feed::after(*self.received.borrow());
        let mut responses = self.client.watch(&request).await?;
        responses.timeout = WATCH_TIMEOUT;
        responses.bytes_max = RESPONSE_BYTES_MAX;
        responses.received_bytes = Some(Arc::clone(&self.received_bytes));
        loop {
            let mut whole = Vec::new();
            let mut result = self.take_response(&mut feed, responses.next().await, &mut whole);
            let bytes_max = self.bytes_received() + BATCH_BYTES;
            while result.is_ok()
                && self.bytes_received() < bytes_max
                && let Some(response) = responses.next().now_or_never()
            {
                result = self.take_response(&mut feed, response, &mut whole);
            }
            whole.iter_mut().for_each(|it| it.written_after_ms = self.last_seen_before(it.revision));
            if let Some(last) = whole.last().map(|it| it.revision) {
                queue.push(whole).await.map_err(Interruption::Missed)?;
                self.received.send_replace(last);
            }
            result?;
        }
    }

    fn take_response(
        &self,
        feed: &mut Feed,
        response: Result<Option<pb::WatchResponse>, CallError>,
        whole: &mut Vec<pb::SourceRevision>,
    ) -> Result<(), Interruption> {
        let url = &self.client.url;
        let response = match response {
            Err(error) if error.code == Code::ResourceExhausted => return Err(Interruption::Missed(error.into())),
            response => response?.ok_or_else(|| format!("{url}: the watch has ended"))?,
        };
        if response.compact_revision > 0 {
            return Err(Interruption::Missed(format!("{url} has compacted revisions that the standby lacks")));
        } else if response.canceled {
            return Err(format!("{url}: the watch was canceled: {}", response.cancel_reason).into());
        }
        // More than at the start, so that a session does not end for the writes of its first moments.
        let is_costly = costs::scan_bytes_after(&response) / 2 > self.standby.backlog_bytes_max() as u64;
        feed.take(response, whole).map_err(Interruption::Stop)?;
        if is_costly { Err(Interruption::Missed(format!("the watch of {url} has fallen far behind"))) } else { Ok(()) }
    }

    /// Proposes each revision as one entry, after the TTLs of its leases. Returns at the end of the queue.
    pub(super) async fn copy(&self, mut queued: Queued) -> Result<(), Interruption> {
        let host = self.standby.calls.host();
        let mut leases = KnownLeases::default();
        let mut may_ask_at = host.now();
        loop {
            let mut revisions = queued.take(BATCH_BYTES).await?;
            if revisions.is_empty() {
                return Ok(());
            }
            // A snapshot has brought the first ones.
            revisions.retain(|it| it.revision > *self.applied.borrow());
            let unknown = leases.take(&revisions);
            if !unknown.is_empty() {
                host.sleep(may_ask_at.since(host.now())).await;
                self.copy_ttls(unknown).await?;
                may_ask_at = host.now() + TTL_INTERVAL;
            }
            self.commit_all(revisions.into_iter().map(StandbyChange::Revision).collect()).await?;
        }
    }

    /// Proposes the changes without waiting for each other, and waits until they are applied.
    pub(super) async fn commit_all(&self, changes: Vec<StandbyChange>) -> Result<(), Interruption> {
        let mut changes = changes.into_iter().peekable();
        while changes.peek().is_some() {
            let proposals = changes.by_ref().take(BATCH_MAX).map(|change| {
                let revision = match &change {
                    StandbyChange::Revision(next) => Some(next.revision),
                    StandbyChange::Seed(part) => Some(part.revision),
                    _ => None,
                };
                propose(&self.standby.calls, change).map(move |result| (revision, result))
            });
            for (revision, result) in join_all(Vec::from_iter(proposals)).await {
                match revision {
                    Some(revision) => self.take_outcome(revision, result.map(drop))?,
                    None => drop(result.map_err(own_error)?),
                }
            }
        }
        Ok(())
    }

    fn take_outcome(&self, revision: Revision, result: Result<(), Status>) -> Result<(), Interruption> {
        let view = || self.standby.calls.view();
        match result {
            Ok(()) => {}
            // A proposal of an earlier session has written it.
            Err(Status::StandbyOutdated) if view().revision() >= revision && !view().is_seeding() => {}
            Err(Status::StandbyDiverged) => {
                return Err(Interruption::Stop(format!(
                    "revision {revision} of the source contradicts the standby's keys"
                )));
            }
            Err(status) => return Err(own_error(status).into()),
        }
        self.applied.send_replace(revision);
        Ok(())
    }
}
