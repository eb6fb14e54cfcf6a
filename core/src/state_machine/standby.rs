//! The replicated part of a standby: it takes changes only from its source, until a takeover promotes it.
//!
//! Each change names the revision or the takeover that it was made for. So a duplicate, a late proposal of a deposed
//! leader, or a request of a killed command has no effect.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message as _;

use super::mvcc::ReadAt;
use super::store::{Store, header};
use super::{Asker, Put, StoreView};
use crate::config::AUTH_BUMP_SINCE;
use crate::contract::{Caller, Response, Status};
use crate::digest::Digest;
use crate::proto::etcdserverpb::{self as pb, AuthChange, StandbyChange};
use crate::proto::mvccpb::event::EventType;
use crate::types::{LeaseId, Revision};

/// The TTL of a lease that an event names before the source has reported its TTL. The lease may have ended by then.
pub const PLACEHOLDER_TTL_S: i64 = 60;

/// A forced promotion must stay far below the highest revision that a checkpoint may have.
pub(super) const BUMPED_REVISION_MAX: Revision = Revision::MAX / 4;

impl pb::StandbyState {
    pub(super) fn digest(&self) -> Digest {
        Digest::of(&[&b"sby1"[..], &self.encode_to_vec()].concat())
    }
}

impl StoreView {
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
        match change {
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
            if kv.lease != 0 && self.leases.get(LeaseId(kv.lease)).is_none() {
                self.leases.grant(LeaseId(kv.lease), PLACEHOLDER_TTL_S, self.applied.next()).expect("its ID is free");
            }
            let put =
                pb::PutRequest { key: kv.key.clone(), value: kv.value.clone(), lease: kv.lease, ..Default::default() };
            self.put(&Put::from(&put), Asker::IsElsewhere);
        }
        self.mvcc.commit();
        Ok(())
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
