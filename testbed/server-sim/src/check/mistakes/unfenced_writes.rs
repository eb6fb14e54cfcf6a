//! Finds an unconditional write by a lock holder whose lease had ended.
//!
//! A lock key is one that a transaction creates with a lease, on the condition that it does not exist. That is how the
//! Lock and Election services and the recipes of client libraries work. A client may have a connection to each member,
//! so all connections that have used the lease count as its holder.

use std::collections::BTreeSet;

use bytes::Bytes;
use detcd_core::KeyRange;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::compare::TargetUnion;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::{Compare, PutRequest};
use detcd_core::proto::mvccpb::Event;
use detcd_core::types::Revision;
use detcd_sim::history::{ClientId, Outcome};

use super::{Call, Revisions, first_key, kvs};
use crate::operations::{operations, written_revision};

struct Lock {
    key: Bytes,
    lease: i64,
    /// The revision that deleted the key, if its holder lost the lock without releasing it.
    lost_at: Option<Revision>,
}

#[derive(Default)]
pub(super) struct UnfencedWrites {
    /// The lock keys that clients have asked for, with their leases.
    requested: BTreeSet<(Bytes, i64)>,
    /// The lock keys that were created and not released, oldest first.
    locks: Vec<Lock>,
    /// All lock keys that were ever created.
    known: BTreeSet<Bytes>,
    renewed: BTreeSet<i64>,
    /// The pairs of a lease and a client that has used it.
    users: BTreeSet<(i64, ClientId)>,
}

impl Lock {
    /// Returns the name of the lock. Contenders that queue append their lease ID to it.
    fn name(&self) -> &[u8] {
        self.key.strip_suffix(format!("{:x}", self.lease).as_bytes()).unwrap_or(&self.key)
    }
}

fn conditions(request: &Request) -> &[Compare] {
    if let Request::Txn(txn) = request { &txn.compare } else { &[] }
}

fn is_absence_of(put: &PutRequest, compare: &Compare) -> bool {
    use TargetUnion::{CreateRevision, ModRevision, Version};
    compare.key == put.key
        && matches!(compare.target_union, None | Some(CreateRevision(0) | ModRevision(0) | Version(0)))
}

impl UnfencedWrites {
    pub fn invoke(&mut self, Call { client, request, .. }: &Call) {
        match request {
            Request::LeaseKeepAlive(renewal) => {
                self.users.insert((renewal.id, *client));
                self.renewed.insert(renewal.id);
            }
            Request::LeaseRevoke(revoke) => self.locks.retain(|lock| lock.lease != revoke.id),
            // A client that asks for a new lease knows that it has lost its locks.
            Request::LeaseGrant(_) => {
                self.locks.retain(|lock| lock.lost_at.is_none() || !self.users.contains(&(lock.lease, *client)));
            }
            _ => {}
        }
        for operation in operations(request) {
            match operation {
                Op::RequestPut(put) if put.lease != 0 => {
                    self.users.insert((put.lease, *client));
                    if conditions(request).iter().any(|compare| is_absence_of(&put, compare)) {
                        self.requested.insert((put.key, put.lease));
                    }
                }
                Op::RequestDeleteRange(delete) => {
                    self.locks.retain(|lock| !KeyRange::new(&delete.key, &delete.range_end).contains(&lock.key));
                }
                _ => {}
            }
        }
    }

    pub fn apply(&mut self, events: &[Event]) {
        for kv in kvs(events) {
            if kv.version == 1 && self.requested.remove(&(kv.key.clone(), kv.lease)) {
                self.known.insert(kv.key.clone());
                self.locks.push(Lock { key: kv.key.clone(), lease: kv.lease, lost_at: None });
            }
            let is_deleted = |lock: &Lock| kv.version == 0 && lock.key == kv.key && lock.lost_at.is_none();
            let Some(index) = self.locks.iter().position(is_deleted) else { continue };
            let is_ahead = |other: &Lock| other.lost_at.is_none() && other.name() == self.locks[index].name();
            // A key without a lease suffix, whose lease was never renewed, is meant to expire and is not a lock.
            let is_marker = self.locks[index].name() == kv.key && !self.renewed.contains(&self.locks[index].lease);
            match is_marker || self.locks[..index].iter().any(is_ahead) {
                true => drop(self.locks.remove(index)),
                false => self.locks[index].lost_at = Some(kv.mod_revision),
            }
        }
    }

    pub fn complete(&mut self, call: &Call, outcome: &Outcome, revisions: &Revisions) -> Option<String> {
        let Outcome::Ok(response) = outcome else { return None };
        if let Response::LeaseGrant(granted) = response {
            self.users.insert((granted.id, call.client));
        }
        let revision = written_revision(response).filter(|_| conditions(&call.request).is_empty())?;
        let is_own = |lock: &Lock| self.users.contains(&(lock.lease, call.client));
        // A lease on the written key fences the write. A client with another lock may be writing under that one.
        let (_, events) = revisions.get(&revision)?;
        let has_lease = kvs(events).any(|kv| kv.lease != 0);
        let is_unlock = kvs(events).any(|kv| self.known.contains(&kv.key));
        if has_lease || is_unlock || self.locks.iter().any(|lock| is_own(lock) && lock.lost_at.is_none()) {
            return None;
        }
        let index = self.locks.iter().position(|lock| is_own(lock) && lock.lost_at < Some(revision))?;
        let lock = self.locks.remove(index);
        let op = call.op.0;
        let key = first_key(revisions, revision)?;
        let name = lock.key.escape_ascii();
        let lost_at = lock.lost_at?;
        Some(format!(
            "unfenced write: operation {op} wrote {key} at revision {revision}, but the lease of its client's lock \
             {name} had ended at revision {lost_at}"
        ))
    }
}
