//! Decides which leases to ask the source about. A watch shows only the IDs of the leases that have keys.

use std::collections::{BTreeMap, BTreeSet};

use crate::proto::etcdserverpb as pb;
use crate::state_machine::{LEASE_TTL_MAX_S, StoreView};
use crate::types::LeaseId;

/// The TTLs that the source has reported, or `None` for a lease that had ended. It is local to the leader.
#[derive(Debug, Default)]
pub struct KnownLeases(BTreeMap<LeaseId, Option<i64>>);

impl KnownLeases {
    /// Takes the source's list of leases. Those that have left it are known to have ended, and the others not to have.
    pub fn take_list(&mut self, view: &StoreView, listed: &BTreeSet<LeaseId>) {
        self.0.retain(|id, ttl_s| ttl_s.is_some() && listed.contains(id));
        self.0.extend(view.leases().filter(|id| !listed.contains(id)).map(|id| (id, None)));
    }

    /// Returns the leases of the standby and of `listed` whose TTLs are not known.
    pub fn unknown(&self, view: &StoreView, listed: &BTreeSet<LeaseId>) -> BTreeSet<LeaseId> {
        view.leases().chain(listed.iter().copied()).filter(|id| !self.0.contains_key(id)).collect()
    }

    /// Takes the source's response to `LeaseTimeToLive`.
    pub fn take_ttl(&mut self, id: LeaseId, response: &pb::LeaseTimeToLiveResponse) {
        self.0.insert(id, (response.granted_ttl > 0).then_some(response.granted_ttl.min(LEASE_TTL_MAX_S)));
    }

    /// Returns up to `count_max` changes that give the standby the known leases, or `None` if it has them.
    pub fn changes(&self, view: &StoreView, count_max: usize) -> Option<pb::SourceLeases> {
        let mut changes = pb::SourceLeases::default();
        for (id, ttl_s) in &self.0 {
            match *ttl_s {
                _ if changes.granted.len() + changes.ended.len() == count_max => break,
                Some(ttl) if view.lease_ttl_s(*id) != Some(ttl) => {
                    changes.granted.push(pb::LeaseGrantRequest { id: id.0, ttl });
                }
                None if view.lease(*id).is_some_and(|lease| lease.keys.is_empty()) => changes.ended.push(id.0),
                _ => {}
            }
        }
        (changes != pb::SourceLeases::default()).then_some(changes)
    }
}
