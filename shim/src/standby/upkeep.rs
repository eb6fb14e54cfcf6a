//! Follows what a watch does not show: the source's leases, compactions, users and members. Also takes the leader's
//! steps of a takeover. An error here does not end the session.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use detcd_core::api::{Caller, Request, Status};
use detcd_core::proto::etcdserverpb::{self as pb, StandbyChange};
use detcd_core::standby::takeover::Fence;
use detcd_core::standby::{check_auth_revision, has_users_of, lease_changes};
use detcd_core::types::{LeaseId, Revision};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use tokio::sync::mpsc;

use super::comparisons::Comparisons;
use super::{Demand, Session, Work, own_error, propose};

/// How often the source is asked for its leases, its compaction, its auth revision and its members.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// What each lease adds to that, because etcd copies and sorts them under the lock of its grants.
const POLL_INTERVAL_PER_LEASE: Duration = Duration::from_micros(100);
/// The number of concurrent calls for TTLs.
const TTL_CALLS_MAX: usize = 32;
/// No comparison begins for this long after a takeover's check.
const TAKEOVER_QUIET: Duration = Duration::from_secs(30);
/// The slowest rate at which the members of the source are expected to hash for a takeover, one after the other.
const HASHED_BYTES_PER_S: u64 = 10 << 20;

impl Session<'_> {
    /// Polls, and serves the demands in between.
    pub(super) async fn keep_up(&self, comparisons: &Comparisons, demands: &mut mpsc::Receiver<Demand>) -> Infallible {
        let calls = &self.standby.calls;
        loop {
            let error = self.poll(false).await.err();
            self.standby.update_progress(|progress| progress.poll_error = error);
            let leases = calls.view().lease_count().try_into().unwrap_or(u32::MAX);
            let pause = POLL_INTERVAL + POLL_INTERVAL_PER_LEASE * leases;
            // A drain must not wait for a poll.
            while let Some(Demand { work, done }) = calls.host().within(pause, demands.recv()).await.flatten() {
                drop(done.send(match work {
                    Work::Prepare => self.prepare(comparisons).await,
                    Work::Compare(hash) => self.compare(comparisons, hash).await,
                    Work::Drain(point) => self.drain(point).await,
                }));
            }
        }
    }

    /// A takeover `is_urgent`, and does not wait until a snapshot is due.
    async fn poll(&self, is_urgent: bool) -> Result<(), String> {
        // Each is tried, so that one lasting error does not keep the store from being compacted.
        let fences = self.lift_late_fences().await;
        let compaction = self.follow_compaction().await;
        let leases = self.follow_leases(false).await;
        let members = self.follow_members().await;
        let users = self.follow_users(is_urgent).await;
        fences.and(compaction).and(leases).and(members).and(users)
    }

    async fn prepare(&self, comparisons: &Comparisons) -> Result<(), String> {
        let hashes = Duration::from_secs(self.client.status().await?.db_size.unsigned_abs() / HASHED_BYTES_PER_S);
        comparisons.put_off(self, TAKEOVER_QUIET + hashes).await;
        self.catch_up().await?;
        self.poll(true).await?;
        self.expect_stall(hashes);
        Ok(())
    }

    async fn compare(&self, comparisons: &Comparisons, hash: Option<pb::HashKvResponse>) -> Result<(), String> {
        comparisons.compare(self, hash).await?;
        comparisons.put_off(self, TAKEOVER_QUIET).await;
        // The first call waits for what the hashes have held up, and the second measures the lag.
        self.catch_up().await?;
        self.poll(true).await?;
        self.expect_stall(Duration::ZERO);
        Ok(self.catch_up().await?)
    }

    /// Asks for all TTLs again, because a client may have revoked and granted an ID since a poll.
    async fn drain(&self, point: pb::TakeoverPoint) -> Result<(), String> {
        self.catch_up().await?;
        self.follow_compaction().await?;
        self.follow_leases(true).await?;
        if !self.has_users().await? {
            return Err("the source's users have changed since the check".into());
        }
        self.commit(StandbyChange::Drain(point)).await
    }

    pub(super) async fn commit(&self, change: StandbyChange) -> Result<(), String> {
        propose(&self.standby.calls, change).await.map(drop).map_err(own_error)
    }

    /// Lifts the fences of takeovers that have been called off. The request for one may arrive after its timeout.
    async fn lift_late_fences(&self) -> Result<(), String> {
        let view = self.standby.calls.view();
        let Some(state) = view.standby().filter(|state| state.takeover > 0) else { return Ok(()) };
        let current = Fence::new(view.founding(), state.takeover);
        drop(view);
        for alarm in self.client.alarms().await?.iter().filter(|alarm| current.supersedes(alarm)) {
            self.client.clear_fence(alarm.member_id).await?;
            tracing::warn!("lifted the fence of a takeover that was called off");
        }
        Ok(())
    }

    /// Takes the leases that have no keys, and with `asks_all` the TTLs of the others, too.
    async fn follow_leases(&self, asks_all: bool) -> Result<(), String> {
        let known = BTreeSet::from_iter(self.standby.calls.view().leases());
        // The member has then applied the grant of each known lease, so those that it does not list have ended.
        self.client.current().await?;
        let listed = self.client.leases().await?;
        let ended = lease_changes(&self.standby.calls.view(), known.difference(&listed).map(|id| (*id, None)));
        self.commit_all(ended.into_iter().map(StandbyChange::Leases).collect()).await?;
        self.copy_ttls(if asks_all { listed } else { &listed - &known }).await
    }

    /// Fetches and commits the TTLs of those leases that the source still has.
    pub(super) async fn copy_ttls(&self, ids: BTreeSet<LeaseId>) -> Result<(), String> {
        let ask = |id: LeaseId| async move {
            let request = pb::LeaseTimeToLiveRequest { id: id.0, keys: false };
            let response = self.client.call::<pb::LeaseTimeToLiveResponse>("Lease/LeaseTimeToLive", &request).await;
            response.map(|it| (it.granted_ttl > 0).then_some((id, Some(it.granted_ttl))))
        };
        let ttls: Vec<_> = stream::iter(ids).map(ask).buffered(TTL_CALLS_MAX).try_collect().await?;
        let changes = lease_changes(&self.standby.calls.view(), ttls.into_iter().flatten());
        Ok(self.commit_all(changes.into_iter().map(StandbyChange::Leases).collect()).await?)
    }

    /// Imports the users of a new snapshot if they have changed.
    async fn follow_users(&self, is_urgent: bool) -> Result<(), String> {
        if self.has_users().await? {
            return Ok(());
        } else if !is_urgent && !self.standby.snapshot_pause().is_zero() {
            return Err("the source's users have changed, and the next snapshot is not due yet".into());
        }
        self.import_users(self.standby.fetch_snapshot().await?).await
    }

    pub(super) async fn has_users(&self) -> Result<bool, String> {
        let before = self.standby.calls.view().auth().revision();
        let status = self.client.auth_status().await?;
        if let Err(why) = check_auth_revision(before, &status) {
            self.commit(StandbyChange::Stop(why.clone())).await?;
            return Err(why);
        }
        Ok(has_users_of(&self.standby.calls.view(), &status))
    }

    /// Records where the source's members are, to find them once none is left at `--standby-of`.
    async fn follow_members(&self) -> Result<(), String> {
        let members = self.client.members().await?.members.into_iter();
        let urls = Vec::from_iter(members.flat_map(|member| member.client_ur_ls).collect::<BTreeSet<_>>());
        if self.standby.calls.view().standby().is_none_or(|state| state.source_urls == urls) {
            return Ok(());
        }
        self.commit(StandbyChange::Urls(pb::SourceUrls { urls })).await
    }

    async fn follow_compaction(&self) -> Result<(), String> {
        let own = self.standby.calls.view().compacted().max(1);
        self.compact(self.client.compacted_after("\0".into(), own).await?.unwrap_or(0)).await
    }

    pub(super) async fn compact(&self, revision: Revision) -> Result<(), String> {
        if revision <= self.standby.calls.view().compacted() {
            return Ok(());
        }
        self.reach(revision).await?;
        let request = Request::Compact(pb::CompactionRequest { revision, physical: false });
        match self.standby.calls.call(Caller::Member, request).await {
            Ok(_) | Err(Status::Compacted) => Ok(()),
            Err(status) => Err(own_error(status)),
        }
    }
}
