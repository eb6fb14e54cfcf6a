//! Measures how far a standby is behind its source, and notices a member of the source that has stalled.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use detcd_core::types::Revision;

use super::{Interruption, Session, lock};

/// An archive vouches for a time only if a probe at most a second earlier has not found the next revision.
const PROBE_INTERVAL: Duration = Duration::from_millis(400);
/// A member of the source is given up if it serves no read for this long, or sends no revision although it has some.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How many probes are remembered. A revision may arrive after a probe has found it.
const PROBES_MAX: usize = 4;

impl Session<'_> {
    /// Asks the source for its revision again and again, and notes how long the standby takes to get there.
    pub(super) async fn probe_lag(&self) -> Result<Infallible, Interruption> {
        loop {
            self.catch_up().await?;
            self.standby.calls.host().sleep(PROBE_INTERVAL).await;
        }
    }

    /// Returns the source's current revision, which the member that this session calls has then applied.
    pub(super) async fn probe(&self) -> Result<Revision, Interruption> {
        let own = *self.applied.borrow();
        let unix_ms = (self.standby.calls.host().calendar_nanos() / 1_000_000) as u64;
        let header = self.unless_stalled(STALL_TIMEOUT, self.client.current()).await;
        let header = header.ok_or_else(|| format!("{}: timed out", self.client.url))??;
        if header.cluster_id != self.source.0 {
            return Err(format!("{} now belongs to cluster {:x}", self.client.url, header.cluster_id).into());
        } else if header.revision < own {
            return Err(Interruption::Stop(format!("the source went back from revision {own} to {}", header.revision)));
        }
        let mut probes = lock(&self.probes);
        probes.truncate(PROBES_MAX - 1);
        probes.push_front((header.revision, unix_ms));
        Ok(header.revision)
    }

    /// Returns the last Unix time in milliseconds at which the source is known to have lacked `revision`, or 0.
    pub(super) fn last_seen_before(&self, revision: Revision) -> u64 {
        lock(&self.probes).iter().find(|(found, _)| *found < revision).map_or(0, |(_, unix_ms)| *unix_ms)
    }

    /// Waits until the standby has each revision that the source had at the call.
    pub(super) async fn catch_up(&self) -> Result<(), Interruption> {
        let host = self.standby.calls.host();
        let began = host.now();
        self.standby.update_progress(|progress| _ = progress.behind_since.get_or_insert(began));
        self.reach(self.probe().await?).await.map_err(Interruption::Stalled)?;
        self.standby.update_progress(|progress| {
            progress.lag = host.now() - began;
            progress.behind_since = None;
            progress.session_error = None;
        });
        Ok(())
    }

    /// Waits until the store has `revision`, unless the watch stops short of it.
    pub(super) async fn reach(&self, revision: Revision) -> Result<(), String> {
        let timeout = self.revision_timeout;
        let mut received = self.received.subscribe();
        while *received.borrow_and_update() < revision {
            if self.unless_stalled(timeout, received.changed()).await.is_none() {
                return Err(format!("no revision of {} has arrived for {timeout:?}", self.client.url));
            }
        }
        drop(self.applied.subscribe().wait_for(|applied| *applied >= revision).await);
        Ok(())
    }

    /// Lets the member stall for up to `duration` from now, because a hash stops its applies.
    pub(super) fn expect_stall(&self, duration: Duration) {
        *lock(&self.may_stall_until) = self.standby.calls.host().now() + duration;
    }

    pub(super) fn bytes_received(&self) -> usize {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// Returns `None` after `timeout`, or later if a long response is still arriving, or a stall is expected.
    async fn unless_stalled<T>(&self, timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
        let host = self.standby.calls.host();
        let mut future = pin!(future);
        loop {
            let began = host.now();
            let received_bytes = self.bytes_received();
            let output = host.within(timeout, &mut future).await;
            if output.is_some() || self.bytes_received() == received_bytes && *lock(&self.may_stall_until) <= began {
                return output;
            }
        }
    }
}
