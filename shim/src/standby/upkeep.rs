//! Follows what a watch does not show: the source's leases, compactions, users and members. Also compares the hashes,
//! and takes the leader's steps of a takeover. An error here does not end the session.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use detcd_core::Instant;
use detcd_core::api::{Caller, Request, Status};
use detcd_core::backup::users_of_backup;
use detcd_core::proto::etcdserverpb::{self as pb, StandbyChange};
use detcd_core::standby::{Feed, KnownLeases, check_auth_revision, compare, has_users_of};
use detcd_core::types::{LeaseId, Revision};
use futures_util::future::try_join_all;
use tokio::sync::mpsc;

use super::{Demand, Session, Snapshot, Work, own_error, propose, source};

/// How often the TTLs of new leases are fetched.
const TICK: Duration = Duration::from_secs(1);
/// How often the source is asked for its leases, its compaction, its auth revision and its members.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a comparison that could not be made.
const COMPARE_RETRY: Duration = Duration::from_secs(30);
/// A takeover takes an equal hash of up to this age, because a new one would stall a member of the source.
const EQUAL_AGE_MAX: Duration = Duration::from_secs(600);
/// No comparison begins for this long after a takeover's check.
const TAKEOVER_QUIET: Duration = Duration::from_secs(30);
/// How often a takeover tries to compare, because a compaction can spoil an attempt.
const COMPARE_ATTEMPTS: usize = 3;
/// The pause after a snapshot or a failed comparison is this many times as long as it took.
const PAUSE_FACTOR: u32 = 10;
const SNAPSHOT_RETRY: Duration = Duration::from_secs(60);
const TTL_CALLS_MAX: usize = 256;
const LEASES_PER_ENTRY_MAX: usize = 1000;

/// What a leader remembers across its sessions.
pub(super) struct Upkeep {
    leases: KnownLeases,
    poll_at: Instant,
    compare_at: Instant,
    snapshot_at: Instant,
    /// The end of the last comparison in this session, if its hashes were equal.
    equal_at: Option<Instant>,
    /// The errors of the last poll and of the last comparison.
    poll_error: Option<String>,
    compare_error: Option<String>,
}

impl Upkeep {
    pub fn new(now: Instant) -> Upkeep {
        Upkeep {
            leases: KnownLeases::default(),
            equal_at: None,
            poll_at: now,
            compare_at: now,
            snapshot_at: now,
            poll_error: None,
            compare_error: None,
        }
    }

    pub async fn run(&mut self, session: &Session<'_>, demands: &mut mpsc::Receiver<Demand>) -> Infallible {
        let standby = session.standby;
        // The source may have been restored since the last session, under the same cluster ID.
        self.equal_at = None;
        loop {
            self.do_what_is_due(session).await;
            let error = self.poll_error.clone().or_else(|| self.compare_error.clone());
            standby.update_progress(|progress| progress.upkeep_error = error);
            let pause = TICK.min(standby.settings.compare_interval);
            if let Some(Demand { work, done }) = standby.calls.host().within(pause, demands.recv()).await.flatten() {
                drop(done.send(match work {
                    Work::Compare => self.prepare(session, Duration::ZERO).await,
                    Work::Prepare => self.prepare(session, EQUAL_AGE_MAX).await,
                    Work::Drain(point) => self.drain(session, point).await,
                }));
            }
        }
    }

    async fn do_what_is_due(&mut self, session: &Session<'_>) {
        let host = session.standby.calls.host();
        if host.now() >= self.poll_at {
            self.poll_error = self.poll(session).await.err();
        } else if let Err(why) = self.update_leases(session, &BTreeSet::new()).await {
            self.poll_error = Some(why);
        }
        if host.now() >= self.compare_at {
            drop(self.compare(session).await);
        }
    }

    async fn poll(&mut self, session: &Session<'_>) -> Result<(), String> {
        self.poll_at = session.standby.calls.host().now() + POLL_INTERVAL;
        // Each is tried, so that one lasting error does not keep the store from being compacted.
        let compaction = session.follow_compaction().await;
        let leases = self.list_leases(session).await;
        let users = self.follow_users(session).await;
        let members = session.follow_members().await;
        compaction.and(leases).and(users).and(members)
    }

    /// Asks for all TTLs again, because a client may have granted an ID again between two polls.
    async fn prepare(&mut self, session: &Session<'_>, equal_age_max: Duration) -> Result<(), String> {
        let host = session.standby.calls.host();
        self.leases = KnownLeases::default();
        self.snapshot_at = host.now();
        session.catch_up().await?;
        self.poll(session).await?;
        if self.equal_at.is_none_or(|at| host.now() - at >= equal_age_max) {
            let mut compared = self.compare(session).await;
            for _ in 1..COMPARE_ATTEMPTS {
                if compared.is_err() {
                    compared = self.compare(session).await;
                }
            }
            compared?;
        }
        session.catch_up().await?;
        // The drain must not wait for the next poll or comparison.
        self.poll_at = host.now() + POLL_INTERVAL;
        self.compare_at = self.compare_at.max(host.now() + TAKEOVER_QUIET);
        Ok(())
    }

    async fn drain(&mut self, session: &Session<'_>, point: pb::TakeoverPoint) -> Result<(), String> {
        session.catch_up().await?;
        session.follow_compaction().await?;
        self.list_leases(session).await?;
        if !session.has_users().await? {
            return Err("the source's users have changed since the check".into());
        }
        session.commit(StandbyChange::Drain(point)).await
    }

    async fn list_leases(&mut self, session: &Session<'_>) -> Result<(), String> {
        let listed: pb::LeaseLeasesResponse =
            session.client.call("Lease/LeaseLeases", &pb::LeaseLeasesRequest {}).await?;
        let listed = listed.leases.iter().map(|lease| LeaseId(lease.id)).collect();
        self.leases.take_list(&session.standby.calls.view(), &listed);
        self.update_leases(session, &listed).await
    }

    /// Fetches the unknown TTLs of the standby's leases and of `listed`, and commits the changes.
    async fn update_leases(&mut self, session: &Session<'_>, listed: &BTreeSet<LeaseId>) -> Result<(), String> {
        let calls = &session.standby.calls;
        let unknown = Vec::from_iter(self.leases.unknown(&calls.view(), listed));
        for ids in unknown.chunks(TTL_CALLS_MAX) {
            let responses = try_join_all(ids.iter().map(|id| session.time_to_live(*id))).await?;
            ids.iter().zip(&responses).for_each(|(id, response)| self.leases.take_ttl(*id, response));
        }
        loop {
            let Some(changes) = self.leases.changes(&calls.view(), LEASES_PER_ENTRY_MAX) else { return Ok(()) };
            session.commit(StandbyChange::Leases(changes)).await?;
        }
    }

    /// Imports the users of a new snapshot if they have changed.
    async fn follow_users(&mut self, session: &Session<'_>) -> Result<(), String> {
        let standby = session.standby;
        let host = standby.calls.host();
        let began = host.now();
        if session.has_users().await? {
            return Ok(());
        } else if began < self.snapshot_at {
            return Err("the source's users have changed, and the next snapshot is not due yet".into());
        }
        // The session may end before the fetch does.
        self.snapshot_at = began + SNAPSHOT_RETRY;
        let fetch = async {
            let (client, _) = source::connect(&standby.endpoints, Some(session.source)).await?;
            Snapshot::fetch(host, &standby.config, &client).await
        };
        let snapshot = fetch.await;
        self.snapshot_at = host.now() + (host.now() - began) * PAUSE_FACTOR;
        let snapshot = snapshot?;
        let users = host.spawn_blocking(move || users_of_backup(&|offset, len| snapshot.read(offset, len))).await;
        let users = users.map_err(|error| format!("the source's snapshot: {error}"))?;
        let revision = users.revision;
        session.commit(StandbyChange::Users(users)).await?;
        tracing::info!("auth-revision" = revision, "imported the source's users and roles");
        Ok(())
    }

    /// Compares the hashes, and commits the result. A difference is not an error.
    async fn compare(&mut self, session: &Session<'_>) -> Result<(), String> {
        let standby = session.standby;
        let interval = standby.settings.compare_interval;
        let host = standby.calls.host();
        let began = host.now();
        // The session may end before the comparison does.
        self.compare_at = began + interval;
        self.compare_error = Some("cannot compare the hashes: the connection has ended".into());
        let compared = session.compare_hashes().await;
        self.equal_at = (compared == Ok(true)).then(|| host.now());
        let (counter, pause) = match compared {
            Ok(true) => (&standby.metrics.equal, interval),
            Ok(false) => (&standby.metrics.different, interval),
            Err(_) => (&standby.metrics.failed, interval.min(COMPARE_RETRY)),
        };
        counter.inc();
        // A source is not kept busy with hashes that fail slowly.
        self.compare_at = host.now() + pause.max(interval.min((host.now() - began) * PAUSE_FACTOR));
        self.compare_error = compared.err().map(|why| format!("cannot compare the hashes: {why}"));
        self.compare_error.clone().map_or(Ok(()), Err)
    }
}

impl Session<'_> {
    async fn commit(&self, change: StandbyChange) -> Result<(), String> {
        propose(&self.standby.calls, change).await.map(drop).map_err(own_error)
    }

    async fn time_to_live(&self, LeaseId(id): LeaseId) -> Result<pb::LeaseTimeToLiveResponse, String> {
        Ok(self.client.call("Lease/LeaseTimeToLive", &pb::LeaseTimeToLiveRequest { id, keys: false }).await?)
    }

    async fn has_users(&self) -> Result<bool, String> {
        let before = self.standby.calls.view().auth().revision();
        let status = self.client.auth_status().await?;
        if let Err(why) = check_auth_revision(before, &status) {
            self.commit(StandbyChange::Stop(why.clone())).await?;
            return Err(why);
        }
        Ok(has_users_of(&self.standby.calls.view(), &status))
    }

    /// Records where the source's voters are, because a takeover may have to find them when `--standby-of` is silent.
    async fn follow_members(&self) -> Result<(), String> {
        let voters = self.client.members().await?.members.into_iter().filter(|member| !member.is_learner);
        let urls = Vec::from_iter(voters.flat_map(|voter| voter.client_ur_ls).collect::<BTreeSet<_>>());
        if self.standby.calls.view().standby().is_none_or(|state| state.source_urls == urls) {
            return Ok(());
        }
        self.commit(StandbyChange::Urls(pb::SourceUrls { urls })).await
    }

    /// No response has the compacted revision but that of a watcher which starts before it.
    async fn follow_compaction(&self) -> Result<(), String> {
        let revision = self.standby.calls.view().compacted().max(1);
        let read = pb::RangeRequest { key: "\0".into(), revision, serializable: true, ..Default::default() };
        match self.client.call::<pb::RangeResponse>("KV/Range", &read).await {
            Err(error) if error.is(Status::Compacted) => {}
            result => return Ok(result.map(drop)?),
        }
        let mut responses = self.watch(&Feed::after(revision - 1, true).1).await?;
        while let Some(response) = responses.next().await? {
            if response.compact_revision > 0 {
                return self.compact(response.compact_revision).await;
            } else if response.canceled {
                return Err(format!("{}: a watch was canceled: {}", self.client.url, response.cancel_reason));
            }
        }
        Err(format!("{}: a watch has ended", self.client.url))
    }

    async fn compact(&self, revision: Revision) -> Result<(), String> {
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

    /// Returns whether the hashes are equal. It asks for the newest revision, because etcd answers for that of a
    /// compaction from a cache, as of the compaction before it.
    async fn compare_hashes(&self) -> Result<bool, String> {
        let calls = &self.standby.calls;
        let endpoints = &self.standby.endpoints;
        let (client, _) = source::connect_sparing(endpoints, Some(self.source), Some(&self.client.url)).await?;
        self.is_hashing.store(client.url == self.client.url, Ordering::Relaxed);
        let hash = client.call::<pb::HashKvResponse>("Maintenance/HashKV", &pb::HashKvRequest { revision: 0 }).await;
        self.is_hashing.store(false, Ordering::Relaxed);
        let hash = hash?;
        self.reach(hash.hashed_revision()).await?;
        self.compact(hash.compact_revision).await?;
        let view = calls.view();
        let compared = calls.spawn_blocking(move || compare(&view, &hash), ()).await?;
        let pb::HashComparison { revision, is_equal } = compared;
        if is_equal {
            tracing::info!(source = %client.url, revision, hash = hash.hash, "the standby has the source's hash");
        } else {
            tracing::error!(source = %client.url, revision, hash = hash.hash, "the standby's hash differs");
        }
        self.commit(StandbyChange::Compared(compared)).await?;
        Ok(is_equal)
    }
}
