//! The replicated part of leases: TTLs and attached keys. Deadlines exist only on the leader (contract, section 1.3).

use bytes::Bytes;
use im::{OrdMap, OrdSet};

use crate::contract::Status;
pub use crate::contract::validate::LEASE_TTL_MAX_S;
use crate::digest::Digest;
use crate::types::{LeaseId, LogIndex};

/// The replicated state of a lease. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRecord {
    /// The granted TTL, in seconds.
    pub ttl_s: i64,
    /// The remaining TTL from the last lease checkpoint, in seconds. A new leader gives the lease at least this long; 0
    /// means the full TTL.
    pub remaining_s: i64,
    /// The index of the entry that granted the lease. It distinguishes leases that reuse an ID.
    pub granted: LogIndex,
    /// The attached keys, which are deleted when the lease ends.
    pub keys: OrdSet<Bytes>,
}

/// The replicated TTLs of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTime {
    /// The granted TTL, in seconds.
    pub ttl_s: i64,
    /// The checkpointed remaining TTL that a new leader starts from, in seconds; 0 means the full TTL.
    pub remaining_s: i64,
}

impl LeaseRecord {
    /// Returns the lease's granted and checkpointed TTLs.
    pub(crate) fn time(&self) -> LeaseTime {
        LeaseTime { ttl_s: self.ttl_s, remaining_s: self.remaining_s }
    }
}

/// All leases.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leases {
    leases: OrdMap<LeaseId, LeaseRecord>,
    contents: Digest,
}

impl Leases {
    /// Returns no leases, with the digest of these.
    pub(crate) fn unloaded(&self) -> Leases {
        Leases { leases: OrdMap::new(), contents: self.contents }
    }

    pub(crate) fn grant(&mut self, id: LeaseId, ttl_s: i64, granted: LogIndex) -> Result<(), Status> {
        if id == LeaseId(0) {
            return Err(Status::LeaseNotFound);
        }
        if ttl_s > LEASE_TTL_MAX_S {
            return Err(Status::LeaseTtlTooLarge);
        }
        if self.leases.contains_key(&id) {
            return Err(Status::LeaseExists);
        }
        let lease = LeaseRecord { ttl_s, remaining_s: 0, granted, keys: OrdSet::new() };
        self.contents = self.contents.with(lease_digest(id, &lease));
        self.leases.insert(id, lease);
        Ok(())
    }

    /// Gives a lease this TTL, and grants it if necessary. Does nothing for the ID 0.
    pub(super) fn grant_or_update(&mut self, id: LeaseId, ttl_s: i64, granted: LogIndex) {
        let ttl_s = ttl_s.clamp(1, LEASE_TTL_MAX_S);
        let Some(lease) = self.leases.get_mut(&id) else { return self.grant(id, ttl_s, granted).unwrap_or_default() };
        let contents = self.contents.without(lease_digest(id, lease));
        lease.ttl_s = ttl_s;
        self.contents = contents.with(lease_digest(id, lease));
    }

    /// Checkpoints a lease's remaining TTL in seconds (0 for the full TTL), and returns whether it changed. `seen` is
    /// the leader's applied index when it proposed the checkpoint.
    ///
    /// A lease granted after `seen` is left unchanged: it reuses the ID of a revoked lease, and is owed its full TTL.
    pub(crate) fn checkpoint(&mut self, id: LeaseId, remaining_s: i64, seen: LogIndex) -> bool {
        let Some(lease) = self.leases.get_mut(&id) else { return false };
        let news = (0..lease.ttl_s).contains(&remaining_s) && lease.granted <= seen && remaining_s != lease.remaining_s;
        if news {
            let contents = self.contents.without(lease_digest(id, lease));
            lease.remaining_s = remaining_s;
            self.contents = contents.with(lease_digest(id, lease));
        }
        news
    }

    /// Removes a lease and returns it. The caller must delete its keys.
    pub(crate) fn revoke(&mut self, id: LeaseId) -> Result<LeaseRecord, Status> {
        let lease = self.leases.remove(&id).ok_or(Status::LeaseNotFound)?;
        self.contents = self.contents.without(lease_digest(id, &lease));
        for key in &lease.keys {
            self.contents = self.contents.without(attachment_digest(id, key));
        }
        Ok(lease)
    }

    /// Moves a key from lease `from` to lease `to`, where 0 means none. `from` may no longer exist.
    pub(crate) fn attach(&mut self, key: &[u8], from: i64, to: i64) {
        if from == to {
            return;
        }
        if from != 0 {
            self.detach(key, from);
        }
        if to != 0 {
            let id = LeaseId(to);
            let lease = self.leases.get_mut(&id).expect("a key is attached to a lease that exists: checked before");
            // Copy the key, so that it does not pin the buffer of the log entry.
            if lease.keys.insert(Bytes::copy_from_slice(key)).is_none() {
                self.contents = self.contents.with(attachment_digest(id, key));
            }
        }
    }

    /// Detaches a key from lease `from`, if that lease still exists.
    pub(crate) fn detach(&mut self, key: &[u8], from: i64) {
        let id = LeaseId(from);
        if let Some(lease) = self.leases.get_mut(&id)
            && lease.keys.remove(key).is_some()
        {
            self.contents = self.contents.without(attachment_digest(id, key));
        }
    }

    pub(crate) fn get(&self, id: LeaseId) -> Option<&LeaseRecord> {
        self.leases.get(&id)
    }

    pub(crate) fn len(&self) -> usize {
        self.leases.len()
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = LeaseId> + '_ {
        self.leases.keys().copied()
    }

    /// The leases after `after`, by id.
    pub(crate) fn after(&self, after: Option<LeaseId>) -> impl Iterator<Item = (LeaseId, &LeaseRecord)> {
        use std::ops::Bound;
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.leases.range((start, Bound::Unbounded)).map(|(id, lease)| (*id, lease))
    }

    pub(crate) fn digest(&self) -> Digest {
        self.contents
    }

    pub(crate) fn recompute_digest(&self) -> Digest {
        self.leases.iter().fold(Digest::default(), |digest, (id, lease)| {
            let digest = digest.with(lease_digest(*id, lease));
            lease.keys.iter().fold(digest, |digest, key| digest.with(attachment_digest(*id, key)))
        })
    }
}

/// The digest of a lease without its keys.
fn lease_digest(id: LeaseId, lease: &LeaseRecord) -> Digest {
    let mut bytes = [0u8; 36];
    bytes[0..4].copy_from_slice(b"lea2");
    bytes[4..12].copy_from_slice(&id.0.to_le_bytes());
    bytes[12..20].copy_from_slice(&lease.ttl_s.to_le_bytes());
    bytes[20..28].copy_from_slice(&lease.remaining_s.to_le_bytes());
    bytes[28..36].copy_from_slice(&lease.granted.0.to_le_bytes());
    Digest::of(&bytes)
}

fn attachment_digest(id: LeaseId, key: &[u8]) -> Digest {
    let mut bytes = [0u8; 28];
    bytes[0..4].copy_from_slice(b"att1");
    bytes[4..12].copy_from_slice(&id.0.to_le_bytes());
    bytes[12..28].copy_from_slice(&Digest::of(key).0.to_le_bytes());
    Digest::of(&bytes)
}
