//! Decides which leases to ask the source about. A watch shows only the IDs of the leases that have keys.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::proto::etcdserverpb as pb;
use crate::state_machine::{LEASE_TTL_MAX_S, StoreView};
use crate::types::LeaseId;

const LEASES_PER_ENTRY_MAX: usize = 1000;

/// For each lease whose TTL was fetched, one of its keys. While the key has the lease, the ID cannot have been revoked
/// and granted with another TTL. It is local to one watch.
#[derive(Debug, Default)]
pub struct KnownLeases {
    by_key: BTreeMap<Bytes, LeaseId>,
    ids: BTreeSet<LeaseId>,
}

impl KnownLeases {
    /// Takes the next revisions, and returns the leases whose TTLs the standby must get before them.
    pub fn take(&mut self, revisions: &[pb::SourceRevision]) -> BTreeSet<LeaseId> {
        let mut unknown = BTreeSet::new();
        for kv in revisions.iter().flat_map(|revision| &revision.events).flat_map(|event| &event.kv) {
            let lease = LeaseId(kv.lease);
            if let Some(former) = self.by_key.get(&kv.key).filter(|former| **former != lease) {
                self.ids.remove(former);
                self.by_key.remove(&kv.key);
            }
            if lease.0 != 0 && self.ids.insert(lease) {
                self.by_key.insert(Bytes::copy_from_slice(&kv.key), lease);
                unknown.insert(lease);
            }
        }
        unknown
    }
}

/// Returns the entries that give the standby the TTLs of its source. A lease without a TTL has ended there.
pub fn lease_changes(
    view: &StoreView,
    ttls_s: impl IntoIterator<Item = (LeaseId, Option<i64>)>,
) -> Vec<pb::SourceLeases> {
    let mut entries = vec![pb::SourceLeases::default()];
    for (id, ttl_s) in ttls_s {
        let entry = entries.last_mut().expect("there is one");
        match ttl_s.map(|ttl_s| ttl_s.min(LEASE_TTL_MAX_S)) {
            Some(ttl) if view.lease_ttl_s(id) != Some(ttl) => {
                entry.granted.push(pb::LeaseGrantRequest { id: id.0, ttl })
            }
            None if view.lease(id).is_some_and(|lease| lease.keys.is_empty()) => entry.ended.push(id.0),
            _ => {}
        }
        if entry.granted.len() + entry.ended.len() == LEASES_PER_ENTRY_MAX {
            entries.push(pb::SourceLeases::default());
        }
    }
    entries.retain(|entry| *entry != pb::SourceLeases::default());
    entries
}
