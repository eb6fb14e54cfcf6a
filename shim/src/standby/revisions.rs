//! Copies the source's revisions from a watch into the log, and measures how far behind that is.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use detcd_core::api::Status;
use detcd_core::proto::etcdserverpb::{self as pb, StandbyChange};
use detcd_core::standby::Feed;
use detcd_core::types::Revision;
use detcd_wire::grpc::Code;
use futures_util::stream::{self, FuturesOrdered, StreamExt as _};
use prost::Message as _;

use super::{Interruption, Session, own_error, propose};
use crate::client::{CallError, Responses};

/// The limits on the revisions that are proposed and not applied yet. One revision is always allowed.
const IN_FLIGHT_MAX: usize = 1024;
const IN_FLIGHT_BYTES_MAX: usize = 8 << 20;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A member of the source is given up if it serves no read for this long, or sends no revision although it has some.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait for a revision doubles up to this, in case a response takes long to build.
const STALL_TIMEOUT_MAX: Duration = Duration::from_secs(160);
/// A longer response ends the session, and the next session asks for fragments until it has caught up.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// An idle source sends nothing, and the probes notice a dead one.
const WATCH_TIMEOUT: Duration = Duration::from_hours(24);

/// How a session watches, given how the sessions before it have ended.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Watching {
    uses_fragments: bool,
    revision_timeout: Duration,
}

impl Watching {
    pub const FIRST: Watching = Watching { uses_fragments: false, revision_timeout: STALL_TIMEOUT };

    /// Returns the settings for the session after an interruption.
    pub fn after(self, interruption: &Interruption) -> Watching {
        match interruption {
            Interruption::TooLarge(_) => Watching { uses_fragments: true, revision_timeout: STALL_TIMEOUT_MAX },
            Interruption::Stalled(_) => {
                Watching { revision_timeout: STALL_TIMEOUT_MAX.min(self.revision_timeout * 2), ..self }
            }
            Interruption::Retry(_) | Interruption::Stop(_) => Watching::FIRST,
        }
    }
}

impl Session<'_> {
    /// Opens a watch stream with one request.
    pub(super) async fn watch(&self, request: &pb::WatchRequest) -> Result<Responses<pb::WatchResponse>, CallError> {
        self.client
            .stream("Watch/Watch", stream::iter([request.encode_to_vec()]).chain(stream::pending()).boxed())
            .await
    }

    /// Proposes each revision as one entry, without waiting for the one before it.
    pub(super) async fn copy_revisions(&self) -> Result<Infallible, Interruption> {
        let (mut feed, request) = Feed::after(*self.applied.borrow(), self.watching.uses_fragments);
        let mut responses = self.watch(&request).await?;
        responses.timeout = WATCH_TIMEOUT;
        responses.bytes_max = RESPONSE_BYTES_MAX;
        responses.received_bytes = Some(Arc::clone(&self.received_bytes));
        let mut unproposed: VecDeque<pb::SourceRevision> = VecDeque::new();
        let mut in_flight = FuturesOrdered::new();
        let mut in_flight_bytes = 0;
        // It takes effect after the revisions that have arrived before it.
        let mut end = None;
        loop {
            while in_flight.len() < IN_FLIGHT_MAX
                && in_flight_bytes < IN_FLIGHT_BYTES_MAX
                && let Some(next) = unproposed.pop_front()
            {
                let revision = next.revision;
                let bytes = next.encoded_len();
                let proposal = propose(&self.standby.calls, StandbyChange::Revision(next));
                in_flight.push_back(async move { (revision, bytes, proposal.await) });
                in_flight_bytes += bytes;
            }
            if in_flight.is_empty()
                && let Some(end) = end
            {
                return Err(end);
            }
            tokio::select! {
                biased;
                Some((revision, bytes, result)) = in_flight.next() => {
                    in_flight_bytes -= bytes;
                    self.take_outcome(revision, result.map(drop))?;
                }
                response = responses.next(), if unproposed.is_empty() && end.is_none() => {
                    let mut whole = Vec::new();
                    end = self.take_response(&mut feed, response, &mut whole).err();
                    unproposed = whole.into();
                }
            }
        }
    }

    fn take_response(
        &self,
        feed: &mut Feed,
        response: Result<Option<pb::WatchResponse>, CallError>,
        whole: &mut Vec<pb::SourceRevision>,
    ) -> Result<(), Interruption> {
        let response = match response {
            Err(error) if error.code == Code::ResourceExhausted => return Err(Interruption::TooLarge(error.into())),
            response => response?,
        };
        let response = response.ok_or_else(|| format!("{}: the watch has ended", self.client.url))?;
        let canceled = response.canceled.then(|| response.cancel_reason.clone());
        feed.take(response, whole).map_err(Interruption::Stop)?;
        canceled.map_or(Ok(()), |why| Err(format!("{}: the watch was canceled: {why}", self.client.url).into()))
    }

    fn take_outcome(&self, revision: Revision, result: Result<(), Status>) -> Result<(), Interruption> {
        match result {
            Ok(()) => {}
            // A proposal of an earlier session has written it.
            Err(Status::StandbyOutdated) if self.standby.calls.view().revision() >= revision => {}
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

    /// Asks the source for its revision each second, and notes how long the standby takes to get there. Returns
    /// once the watch no longer needs its fragments.
    pub(super) async fn probe_lag(&self) -> Result<(), Interruption> {
        loop {
            self.catch_up().await?;
            if self.watching.uses_fragments {
                return Ok(());
            }
            self.standby.calls.host().sleep(PROBE_INTERVAL).await;
        }
    }

    /// Waits until the standby has each revision that the source had at the call. The member that this session calls
    /// has then applied all earlier entries, too.
    pub(super) async fn catch_up(&self) -> Result<(), Interruption> {
        let host = self.standby.calls.host();
        let began = host.now();
        let own = *self.applied.borrow();
        self.standby.update_progress(|progress| _ = progress.behind_since.get_or_insert(began));
        let header = self.unless_stalled(STALL_TIMEOUT, self.client.current()).await;
        let header = header.ok_or_else(|| format!("{}: timed out", self.client.url))??;
        if header.cluster_id != self.source.0 {
            return Err(format!("{} now belongs to cluster {:x}", self.client.url, header.cluster_id).into());
        } else if header.revision < own {
            return Err(Interruption::Stop(format!("the source went back from revision {own} to {}", header.revision)));
        }
        self.reach(header.revision).await.map_err(Interruption::Stalled)?;
        self.standby.update_progress(|progress| {
            progress.lag = host.now() - began;
            progress.behind_since = None;
            progress.session_error = None;
        });
        Ok(())
    }

    /// Returns `None` after `timeout`, or later if a long response is still arriving, or the standby's own call of
    /// `HashKV` has held the member up.
    async fn unless_stalled<T>(&self, timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
        let mut future = pin!(future);
        loop {
            let was_hashing = self.is_hashing.load(Ordering::Relaxed);
            let received_bytes = self.received_bytes.load(Ordering::Relaxed);
            let output = self.standby.calls.host().within(timeout, &mut future).await;
            let is_receiving = self.received_bytes.load(Ordering::Relaxed) != received_bytes;
            if output.is_some() || !(is_receiving || was_hashing || self.is_hashing.load(Ordering::Relaxed)) {
                return output;
            }
        }
    }

    /// Waits until the store has `revision`, for as long as it advances.
    pub(super) async fn reach(&self, revision: Revision) -> Result<(), String> {
        let timeout = self.watching.revision_timeout;
        let mut applied = self.applied.subscribe();
        while *applied.borrow_and_update() < revision {
            if self.unless_stalled(timeout, applied.changed()).await.is_none() {
                return Err(format!("no revision of {} was applied for {timeout:?}", self.client.url));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragments_follow_only_a_long_response_and_each_stall_doubles_the_wait() {
        let stalled = Watching::FIRST.after(&Interruption::Stalled(String::new()));
        assert_eq!(stalled, Watching { uses_fragments: false, revision_timeout: 2 * STALL_TIMEOUT });
        let long = stalled.after(&Interruption::TooLarge(String::new()));
        assert_eq!(long, Watching { uses_fragments: true, revision_timeout: STALL_TIMEOUT_MAX });
        assert_eq!(long.after(&Interruption::Stalled(String::new())), long);
        assert_eq!(long.after(&Interruption::Retry(String::new())), Watching::FIRST);
    }
}
