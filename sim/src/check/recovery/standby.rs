//! Feeds a standby with a run's events as the server does, promotes it, and lets its leases expire (contract, section
//! 1.8). The standby restarts at random, and gets some entries twice.

use std::collections::BTreeMap;

use detcd_core::StoreView;
use detcd_core::api::{Caller, ReadRequest, Request, Response, Status};
use detcd_core::backup::{CatchUp, ReadAt, seed_standby, users_of_backup, write_member};
use detcd_core::proto::etcdserverpb::{self as pb, StandbyChange};
use detcd_core::standby::{Feed, KnownLeases, can_heal, compare, has_users_of, lease_changes};
use detcd_core::testing::cluster::Cluster;
use detcd_core::types::{LeaseId, LogIndex, Term};

use super::procedures::{back_up, reader};
use super::{Readable, read};
use crate::check::Finding;
use crate::prng::{below, nth, permille};

/// A larger store is not backed up as a seed.
const SEED_BYTES_MAX: i64 = 1 << 20;
/// How many of 1,000 batches are followed by a restart, and the limit for one drill.
const RESTARTS_PERMILLE: u64 = 100;
const RESTARTS_MAX: u32 = 2;
const STEP_MS: u64 = 500;
/// How long the leases are watched before the promotion, and after it.
const IDLE_MS: u64 = 4_000;
const PROMOTED_MS: u64 = 12_000;
/// How long a lease may outlast its TTL: an election timeout, and the interval between two checks for expiry.
const EXPIRY_DELAY_MS: u64 = 2_000;

/// A backup of a committed state.
#[derive(Debug)]
pub(super) struct Seed {
    file: Vec<u8>,
    incarnation: u64,
    applied: LogIndex,
}

impl Seed {
    pub fn of(view: &StoreView) -> Option<Seed> {
        let is_at_hand = !view.has_value_files() && !view.is_unloaded() && view.logical_bytes().0 <= SEED_BYTES_MAX;
        let file = is_at_hand.then(|| back_up(view, Term(1), 0))?.ok()?;
        Some(Seed { file, incarnation: view.founding(), applied: view.applied() })
    }

    pub fn precedes(&self, view: &StoreView) -> bool {
        self.incarnation == view.founding() && self.applied <= view.applied()
    }
}

/// A standby of one member, and the state of the source that it has to reach.
struct Standby<'a> {
    cluster: Cluster,
    source: &'a StoreView,
    draw: u64,
    restarts: u32,
}

pub(super) fn drill(seed: &Seed, source: &StoreView, draw: u64) -> Result<(), Finding> {
    let mut standby = Standby::start(seed, source, draw)?;
    let snapshot = back_up(source, Term(1), draw)?;
    // A poll may see the end of a lease before the watch has brought the deletion of its keys.
    let ended = standby.view().leases().filter(|id| source.lease(*id).is_none()).map(|id| id.0).collect();
    standby.commit(StandbyChange::Leases(pb::SourceLeases { ended, granted: Vec::new() }))?;
    if source.compacted() <= standby.view().revision() + 1 && permille(standby.next_draw(), 700) {
        standby.follow_watch()?;
    } else {
        standby.replay(&reader(&snapshot))?;
    }
    standby.poll(&reader(&snapshot))?;
    standby.cluster.run_ms(IDLE_MS);
    standby.compare()?;
    standby.promote()
}

impl<'a> Standby<'a> {
    fn start(seed: &Seed, source: &'a StoreView, draw: u64) -> Result<Standby<'a>, Finding> {
        let mut cluster = Cluster::unopened(1, |config| config.checkpoint_entries = 5 + below(draw, 200));
        let config = cluster.config(0).clone();
        let seeded = seed_standby(&reader(&seed.file), &config, source.cluster_id());
        let view = seeded.map_err(|error| finding!("cannot be seeded: {error}"))?.state.view();
        write_member(&config, None, &view, &mut |action| Ok(cluster.disk(0, action))).map_err(|why| why.to_string())?;
        cluster.caller = Caller::Member;
        cluster.open(0);
        cluster.leader();
        cluster.run_ms(STEP_MS);
        let standby = Standby { cluster, source, draw, restarts: 0 };
        if can_heal(&standby.view()) { Ok(standby) } else { Err("does not reach the newest cluster version".into()) }
    }

    fn view(&self) -> StoreView {
        self.cluster.node(0).view()
    }

    fn next_draw(&mut self) -> u64 {
        self.draw = nth(self.draw, 0);
        self.draw
    }

    fn propose(&mut self, change: StandbyChange) -> Result<(), Status> {
        self.cluster.ask(0, Request::Standby(pb::StandbyRequest { change: Some(change) })).map(drop)
    }

    fn commit(&mut self, change: StandbyChange) -> Result<(), Finding> {
        let changes_keys = matches!(change, StandbyChange::Revision(_) | StandbyChange::Seed(_));
        let copy = (changes_keys && permille(self.next_draw(), 100)).then(|| change.clone());
        let revision = self.view().revision();
        self.propose(change).map_err(|status| finding!("refuses an entry at revision {revision}: {status}"))?;
        if copy.is_some_and(|copy| self.propose(copy) != Err(Status::StandbyOutdated)) {
            return Err(finding!("takes the entry after revision {revision} twice"));
        }
        Ok(())
    }

    /// Returns whether it has restarted.
    fn restart_sometimes(&mut self) -> bool {
        let restarts = self.restarts < RESTARTS_MAX && permille(self.next_draw(), RESTARTS_PERMILLE);
        if restarts {
            self.restarts += 1;
            self.cluster.kill(0);
            self.cluster.open(0);
            self.cluster.leader();
            self.cluster.run_ms(STEP_MS);
        }
        restarts
    }

    fn commit_ttls(&mut self, ttls_s: impl IntoIterator<Item = (LeaseId, Option<i64>)>) -> Result<(), Finding> {
        lease_changes(&self.view(), ttls_s)
            .into_iter()
            .try_for_each(|leases| self.commit(StandbyChange::Leases(leases)))
    }

    fn follow_watch(&mut self) -> Result<(), Finding> {
        let source = self.source;
        let (mut feed, _) = Feed::after(self.view().revision());
        let mut known = KnownLeases::default();
        let mut events = source.events_since(self.view().revision() + 1).peekable();
        while events.peek().is_some() {
            let piece = events.by_ref().take(1 + below(self.next_draw(), 30) as usize).collect();
            let response = pb::WatchResponse { events: piece, fragment: events.peek().is_some(), ..Default::default() };
            let mut whole = Vec::new();
            feed.take(response, &mut whole)?;
            self.commit_ttls(
                known.take(&whole).into_iter().filter_map(|id| Some((id, Some(source.lease_ttl_s(id)?)))),
            )?;
            for revision in whole {
                let named = Vec::from_iter(revision.events.iter().flat_map(|it| &it.kv).map(|kv| LeaseId(kv.lease)));
                self.commit(StandbyChange::Revision(revision))?;
                self.check_ttls(named)?;
            }
            if self.restart_sometimes() {
                known = KnownLeases::default();
            }
        }
        Ok(())
    }

    fn replay(&mut self, snapshot: ReadAt<'_>) -> Result<(), Finding> {
        let failed = |error| finding!("cannot catch up from a snapshot: {error:?}");
        let bytes = 1 << below(self.next_draw(), 14);
        let mut plan = CatchUp::plan(snapshot, &self.view()).map_err(failed)?;
        while let Some(changes) = plan.next_changes(snapshot, bytes).map_err(failed)? {
            changes.into_iter().try_for_each(|change| self.commit(change))?;
            if self.restart_sometimes() {
                plan = CatchUp::plan(snapshot, &self.view()).map_err(failed)?;
            }
        }
        self.check_ttls(self.source.leases())
    }

    /// A forced promotion may follow any entry, so no lease may have another TTL than in the source.
    fn check_ttls(&self, ids: impl IntoIterator<Item = LeaseId>) -> Result<(), Finding> {
        let view = self.view();
        let mut ttls_s = ids.into_iter().filter_map(|id| Some((id, self.source.lease_ttl_s(id)?)));
        match ttls_s.find(|(id, ttl_s)| view.lease_ttl_s(*id) != Some(*ttl_s)) {
            Some((id, ttl_s)) => Err(finding!("gives lease {} of {ttl_s} s the TTL {:?}", id.0, view.lease_ttl_s(id))),
            None => Ok(()),
        }
    }

    fn poll(&mut self, snapshot: ReadAt<'_>) -> Result<(), Finding> {
        let source = self.source;
        let ids = Vec::from_iter(self.view().leases().chain(source.leases()));
        self.commit_ttls(BTreeMap::from_iter(ids.into_iter().map(|id| (id, source.lease_ttl_s(id)))))?;
        let auth = source.auth();
        let status =
            pb::AuthStatusResponse { enabled: auth.is_enabled(), auth_revision: auth.revision(), header: None };
        if !has_users_of(&self.view(), &status) {
            self.commit(StandbyChange::Users(users_of_backup(snapshot).map_err(|error| error.to_string())?))?;
        }
        if source.compacted() > self.view().compacted() {
            let compaction = Request::Compact(pb::CompactionRequest { revision: source.compacted(), physical: false });
            self.cluster.ask(0, compaction).map_err(|status| finding!("refuses a compaction: {status}"))?;
        }
        Ok(())
    }

    fn compare(&self) -> Result<(), Finding> {
        let view = self.view();
        let leases = |view: &StoreView| {
            Vec::from_iter(view.leases().filter_map(|id| view.lease(id).map(|lease| (id, lease.ttl_s, lease.keys))))
        };
        // A standby has no lease checkpoints, so the TTLs and keys are compared instead.
        let mut differences = Readable::of(self.source).differences(&view);
        differences.retain(|what| *what != "leases");
        differences.extend((leases(&view) != leases(self.source)).then_some("leases"));
        if let Some(what) = differences.first() {
            return Err(finding!("has different {what} at revision {}", view.revision()));
        }
        match read(self.source, &ReadRequest::HashKv(pb::HashKvRequest::default())) {
            Ok(Response::HashKv(hash)) if compare(&view, &hash).is_ok_and(|it| it.is_equal) => Ok(()),
            _ => Err("has the source's history, but does not find the hashes equal".into()),
        }
    }

    fn promote(&mut self) -> Result<(), Finding> {
        let point = pb::TakeoverPoint { takeover: 0, revision: self.source.revision() };
        let promoted_at = self.cluster.now();
        if permille(self.next_draw(), 300) {
            self.commit(StandbyChange::Force(1_000))?;
        } else {
            self.commit(StandbyChange::Drain(point))?;
            self.commit(StandbyChange::Promote(point))?;
        }
        while self.view().lease_count() > 0 && self.cluster.now().since(promoted_at).as_millis() < PROMOTED_MS.into() {
            self.cluster.run_ms(STEP_MS);
            let elapsed_ms = self.cluster.now().since(promoted_at).as_millis() as u64;
            for (id, time) in self.source.leases_after(None) {
                let ttl_ms = time.ttl_s.unsigned_abs() * 1_000;
                let is_alive = self.view().lease(id).is_some();
                if is_alive && elapsed_ms > ttl_ms + EXPIRY_DELAY_MS || !is_alive && elapsed_ms < ttl_ms {
                    let state = if is_alive { "still has" } else { "has lost" };
                    return Err(finding!("{state} lease {} of {ttl_ms} ms, {elapsed_ms} ms after its promotion", id.0));
                }
            }
        }
        Ok(())
    }
}
