//! The replicated part of a standby: it takes changes only from its source, until a takeover promotes it.
//!
//! Each change names the revision or the takeover that it was made for. So a duplicate, a late proposal of a deposed
//! leader, or a request of a killed command has no effect.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message as _;

use super::mvcc::ReadAt;
use super::record::{Contents, Position};
use super::store::{Store, header};
use super::{Asker, Put, StoreView};
use crate::config::{AUTH_BUMP_SINCE, STANDBY_HEALING_SINCE, STANDBY_SINCE};
use crate::contract::{Caller, Response, Status};
use crate::digest::Digest;
use crate::proto::etcdserverpb::{self as pb, AuthChange, StandbyChange};
use crate::proto::mvccpb::event::EventType;
use crate::types::{LeaseId, Revision};

/// The TTL of a lease that had ended in the source before the standby got its keys. Their deletion is still to come.
pub const PLACEHOLDER_TTL_S: i64 = 60;

/// A forced promotion must stay far below the highest revision that a checkpoint may have.
pub(super) const BUMPED_REVISION_MAX: Revision = Revision::MAX / 4;

impl pb::StandbyState {
    pub(super) fn digest(&self) -> Digest {
        Digest::of(&[&b"sby1"[..], &self.encode_to_vec()].concat())
    }
}

impl pb::StandbyRequest {
    pub(crate) fn cluster_version_min(&self) -> u64 {
        match self.change {
            Some(StandbyChange::Seed(_) | StandbyChange::Lapse(_)) => STANDBY_HEALING_SINCE,
            _ => STANDBY_SINCE,
        }
    }

    pub(super) fn changes_keys(&self) -> bool {
        matches!(self.change, Some(StandbyChange::Revision(_) | StandbyChange::Seed(_)))
    }
}

impl StoreView {
    /// Returns whether the cluster is a standby in the middle of a gap. Its source never had these keys together.
    #[doc(hidden)]
    pub fn is_seeding(&self) -> bool {
        self.store.is_seeding()
    }

    /// Returns the state of a standby, or `None` for any other cluster.
    #[doc(hidden)]
    pub fn standby(&self) -> Option<&pb::StandbyState> {
        self.store.standby()
    }

    /// Returns whether the cluster is a standby that is drained, or was one and has been promoted.
    #[doc(hidden)]
    pub fn takes_over(&self) -> bool {
        self.store.standby.as_ref().is_some_and(|state| state.is_drained || state.is_promoted)
    }
}

impl Store {
    pub(crate) fn standby(&self) -> Option<&pb::StandbyState> {
        self.standby.as_deref().filter(|state| !state.is_promoted)
    }

    fn is_seeding(&self) -> bool {
        self.standby().and_then(|state| state.gap.as_ref()).is_some_and(|gap| self.mvcc.revision() < gap.until)
    }

    /// Makes a restored state that of a standby. Leases lose their checkpoints, because it sees no keepalives.
    pub(crate) fn begin_standby(&mut self, state: pb::StandbyState) {
        for id in self.leases.ids().collect::<Vec<_>>() {
            self.leases.checkpoint(id, 0, self.applied);
        }
        self.standby = Some(Arc::new(state));
    }

    /// Rejects a change of keys, leases or users on a standby. A member's own compaction repeats one of the source.
    pub(super) fn check_standby(&self, entry: &pb::InternalRaftRequest) -> Result<(), Status> {
        if self.standby().is_none() {
            return Ok(());
        }
        let caller = entry.header.as_ref().map(|header| Caller::of(&header.username, header.auth_revision));
        let is_refused = entry.delete_range.is_some()
            || entry.txn.is_some()
            || entry.lease_grant.is_some()
            || entry.lease_revoke.is_some()
            || entry.compaction.is_some() && caller != Some(Caller::Member)
            || !matches!(entry.auth, None | Some(AuthChange::Login(_) | AuthChange::Tokens(_)));
        if is_refused { Err(Status::Standby) } else { Ok(()) }
    }

    /// Applies a change of a standby. One that fails has no effect.
    pub(super) fn change_standby(&mut self, request: &pb::StandbyRequest) -> Result<Response, Status> {
        let mut state = self.standby().ok_or(Status::NotStandby)?.clone();
        let change = request.change.as_ref().ok_or(Status::UnknownMethod)?;
        let here = pb::TakeoverPoint { takeover: state.takeover, revision: self.mvcc.revision() };
        let follows = state.stop_reason.is_empty();
        let is_whole = !self.is_seeding();
        match change {
            StandbyChange::Seed(part) if follows && part.after == here.revision => {
                self.write_seed(part)?;
                state.gap.clone_from(&part.gap);
                state.bumps.clone_from(&part.bumps);
                state.equal_revision = 0;
                state.is_drained = false;
            }
            StandbyChange::Lapse(reason) => state.lapse.clone_from(reason),
            StandbyChange::Revision(_) | StandbyChange::Drain(_) | StandbyChange::Force(_) if !is_whole => {
                return Err(Status::StandbyOutdated);
            }
            StandbyChange::Revision(next) if follows && next.revision == here.revision + 1 => {
                self.write_revision(next)?;
                // The source has made a revision, so it was not fenced.
                state.is_drained = false;
            }
            StandbyChange::Leases(leases) if follows => self.follow_leases(leases),
            StandbyChange::Users(users) if follows && users.revision >= self.auth.revision() => {
                self.auth = Arc::new(self.auth.replaced_by(users).ok_or(Status::StandbyDiverged)?);
            }
            StandbyChange::Urls(pb::SourceUrls { urls }) => state.source_urls.clone_from(urls),
            StandbyChange::Compared(pb::HashComparison { revision, is_equal: true }) => {
                state.equal_revision = *revision;
                state.differs = false;
            }
            StandbyChange::Compared(pb::HashComparison { revision, is_equal: false }) => {
                state.different_revision = *revision;
                state.differs = true;
                state.is_drained = false;
            }
            StandbyChange::Stop(reason) if follows => {
                state.stop_reason.clone_from(reason);
                state.is_drained = false;
            }
            StandbyChange::NextTakeover(()) => {
                state.takeover += 1;
                state.is_drained = false;
            }
            StandbyChange::Drain(point) if *point == here && follows && !state.differs => state.is_drained = true,
            StandbyChange::Promote(point) if *point == here && state.is_drained => {}
            StandbyChange::Force(bump) if (1..BUMPED_REVISION_MAX - here.revision).contains(bump) => {
                if self.settled.version >= AUTH_BUMP_SINCE {
                    self.bump_and_compact(*bump);
                } else {
                    self.mvcc.bump_and_compact(*bump);
                }
            }
            _ => return Err(Status::StandbyOutdated),
        }
        let takeover = state.takeover;
        state.is_promoted = matches!(change, StandbyChange::Promote(_) | StandbyChange::Force(_));
        self.standby = Some(Arc::new(state));
        Ok(Response::Standby(pb::StandbyResponse { header: header(self.mvcc.revision()), takeover }))
    }

    fn write_revision(&mut self, next: &pb::SourceRevision) -> Result<(), Status> {
        if !self.is_continued_by(next) {
            return Err(Status::StandbyDiverged);
        }
        for event in &next.events {
            let kv = event.kv.as_ref().expect("each event was checked");
            if event.r#type() == EventType::Delete {
                let deleted = self.mvcc.delete_key(&kv.key).expect("each event was checked");
                self.leases.detach(&kv.key, deleted.lease());
                continue;
            }
            self.provide_lease(LeaseId(kv.lease));
            let put =
                pb::PutRequest { key: kv.key.clone(), value: kv.value.clone(), lease: kv.lease, ..Default::default() };
            self.put(&Put::from(&put), Asker::IsElsewhere);
        }
        self.mvcc.commit();
        Ok(())
    }

    fn provide_lease(&mut self, id: LeaseId) {
        if id.0 != 0 && self.leases.get(id).is_none() {
            self.leases.grant(id, PLACEHOLDER_TTL_S, self.applied.next()).expect("its ID is free");
        }
    }

    /// Writes what is left of several revisions, and compacts at the last. The deletions, whose revisions are unknown,
    /// go into the first. No watcher sees them there, because that revision is compacted at once.
    fn write_seed(&mut self, part: &pb::SeedPart) -> Result<(), Status> {
        let versions = versions_of(part).ok_or(Status::StandbyDiverged)?;
        let (first, later) = versions.split_at(versions.partition_point(|it| it.at.revision == part.after + 1));
        first.iter().for_each(|version| self.write_version(version));
        let mut at = first.last().map_or(Position::first_of(part.after + 1), |last| last.at.next());
        for key in &part.deleted {
            if self.mvcc.get(key, ReadAt::Latest).is_some() {
                self.write_version(&Contents::tombstone(key, at));
                at = at.next();
            }
        }
        later.iter().for_each(|version| self.write_version(version));
        self.mvcc.bump_and_compact(part.revision - part.after);
        Ok(())
    }

    fn write_version(&mut self, version: &Contents<'_>) {
        self.provide_lease(LeaseId(version.lease));
        let former_lease = self.mvcc.append(version, None).map_or(0, |former| former.lease());
        self.leases.attach(version.key, former_lease, version.lease);
    }

    /// Returns whether each put gets the version and the create revision of its event, and each deleted key exists.
    fn is_continued_by(&self, next: &pb::SourceRevision) -> bool {
        // etcd can put and delete one key in the same revision.
        let mut written = BTreeMap::new();
        for event in &next.events {
            let Some(kv) = event.kv.as_ref().filter(|kv| !kv.key.is_empty() && kv.mod_revision == next.revision) else {
                return false;
            };
            let stored = || self.mvcc.get(&kv.key, ReadAt::Latest).map(|it| (it.create_revision(), it.version()));
            let before = written.get(&kv.key).copied().unwrap_or_else(stored);
            let (create_revision, version) = before.unwrap_or((next.revision, 0));
            let after = match EventType::try_from(event.r#type) {
                Ok(EventType::Put) if (kv.create_revision, kv.version) == (create_revision, version + 1) => {
                    Some((create_revision, kv.version))
                }
                Ok(EventType::Delete) if before.is_some() => None,
                _ => return false,
            };
            written.insert(&kv.key, after);
        }
        !written.is_empty()
    }

    /// A lease that has keys stays, because its end is a revision of the source, which is still to come.
    fn follow_leases(&mut self, leases: &pb::SourceLeases) {
        for grant in &leases.granted {
            self.leases.grant_or_update(LeaseId(grant.id), grant.ttl, self.applied.next());
        }
        for id in leases.ended.iter().copied().map(LeaseId) {
            if self.leases.get(id).is_some_and(|lease| lease.keys.is_empty()) {
                self.leases.revoke(id).expect("it exists");
            }
        }
    }
}

/// Returns the versions of a part, or `None` unless they are valid, in order and within the part.
fn versions_of(part: &pb::SeedPart) -> Option<Vec<Contents<'_>>> {
    let until = part.gap.as_ref()?.until;
    let mut last = Position::last_of(part.after);
    let mut versions = Vec::new();
    for pb::SeedVersion { kv, sub } in &part.versions {
        let kv = kv.as_ref()?;
        let at = Position { revision: kv.mod_revision, sub: *sub };
        let is_put = kv.version > 0 && (1..=at.revision).contains(&kv.create_revision);
        // The deletions need sub-revisions, too.
        let is_placed = last < at && at.revision <= part.revision && at.sub < u32::MAX / 2;
        if kv.key.is_empty() || !is_placed || !is_put && kv.version != 0 {
            return None;
        }
        last = at;
        versions.push(if is_put { Contents::of(kv, at) } else { Contents::tombstone(&kv.key, at) });
    }
    (part.after + 2 <= part.revision && part.revision <= until && until < BUMPED_REVISION_MAX).then_some(versions)
}
