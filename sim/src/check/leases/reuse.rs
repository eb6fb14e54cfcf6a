//! Tells apart the leases that share an ID, by the order in which their grants and ends are first applied.
//!
//! If operations on one ID overlap, their responses do not say which lease they met. But a lease that ends before its
//! TTL has passed since its grant must have been revoked, and a revocation takes effect before its response. So at that
//! moment a revocation of the ID must be pending, or have an indeterminate outcome.

use std::collections::{BTreeMap, BTreeSet};

use detcd_core::api::Request;
use detcd_core::types::LogIndex;

use crate::history::{Nanos, OpId, Outcome};

/// The leases whose IDs clients chose.
#[derive(Debug, Default)]
pub(super) struct Reuse {
    ids: BTreeMap<i64, LeaseId>,
    /// The pending revocations, with their lease IDs.
    revoking: BTreeMap<OpId, i64>,
    /// The index of the newest grant.
    granted_index: LogIndex,
}

#[derive(Debug)]
struct LeaseId {
    /// The shortest TTL that any grant of the ID has requested.
    ttl_s: i64,
    grants: u32,
    /// When the current lease was granted, if there is one.
    granted_at: Option<Nanos>,
    has_ended: bool,
    /// The revocations that may still take effect.
    revocations: BTreeSet<OpId>,
}

impl Reuse {
    pub(super) fn invoked(&mut self, op: OpId, request: &Request) {
        let new = || LeaseId { ttl_s: i64::MAX, grants: 0, granted_at: None, has_ended: false, revocations: [].into() };
        match request {
            Request::LeaseGrant(grant) if grant.id != 0 => {
                let id = self.ids.entry(grant.id).or_insert_with(new);
                (id.ttl_s, id.grants) = (id.ttl_s.min(grant.ttl), id.grants + 1);
            }
            Request::LeaseRevoke(revoke) => {
                self.ids.entry(revoke.id).or_insert_with(new).revocations.insert(op);
                self.revoking.insert(op, revoke.id);
            }
            _ => {}
        }
    }

    pub(super) fn returned(&mut self, op: OpId, outcome: &Outcome) {
        let lease = self.revoking.remove(&op).filter(|_| *outcome != Outcome::Unknown);
        if let Some(id) = lease.and_then(|lease| self.ids.get_mut(&lease)) {
            id.revocations.remove(&op);
        }
    }

    /// Records that a member has applied the grant at `index`.
    pub(super) fn granted(&mut self, lease: i64, index: LogIndex, at: Nanos) {
        if index > self.granted_index {
            self.granted_index = index;
            self.ids.entry(lease).and_modify(|id| (id.granted_at, id.has_ended) = (Some(at), false));
        }
    }

    /// Records the end of a lease. If no revocation explains it, returns when the lease was granted, and its TTL.
    pub(super) fn ended(&mut self, lease: i64) -> Option<(Nanos, i64)> {
        let id = self.ids.get_mut(&lease)?;
        id.has_ended = true;
        id.granted_at.take().filter(|_| id.revocations.is_empty() && id.grants > 0).zip(Some(id.ttl_s))
    }

    /// Returns whether more than one grant of the ID was requested.
    pub(super) fn is_reused(&self, lease: i64) -> bool {
        self.ids.get(&lease).is_some_and(|id| id.grants > 1)
    }

    /// Returns whether the last lease with this ID has ended.
    pub(super) fn has_ended(&self, lease: i64) -> bool {
        self.ids.get(&lease).is_some_and(|id| id.has_ended)
    }

    /// Forgets an ID whose last lease ended long ago.
    pub(super) fn forget(&mut self, lease: i64) {
        self.ids.remove(&lease);
    }
}
