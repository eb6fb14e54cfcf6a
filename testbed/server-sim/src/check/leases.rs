//! The leases and locks of a user's program. An election counts as a lock.
//!
//! A lock key is one that a transaction creates with a lease, on the condition that it does not exist. That is how the
//! Lock and Election services and the recipes of client libraries work. Contenders that queue append their lease ID to
//! the lock's name. A key without that suffix, whose lease is never renewed, is meant to expire and is not a lock.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use detcd_core::KeyRange;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::compare::TargetUnion;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::{Compare, PutRequest};
use detcd_core::proto::mvccpb::{Event, KeyValue};
use detcd_core::types::Revision;
use detcd_sim::history::{ClientId, Nanos};
use detcd_sim::prng::nth;
use detcd_sim::scenario::When;

use crate::host::world::{MS, SECOND};
use crate::operations::{conditions, kvs, operations};

#[derive(Default)]
pub(super) struct Lease {
    pub ttl_s: i64,
    pub keys: BTreeSet<Bytes>,
    /// The newest version of each of those keys.
    pub versions: BTreeMap<Bytes, KeyValue>,
    /// The directory of its first key, or that key if it has no slash. Leases of one purpose share it.
    pub directory: Bytes,
    /// The connections that have used it. A client may have one to each member.
    pub clients: BTreeSet<ClientId>,
    pub is_renewed: bool,
    /// When its grant or its last successful keepalive arrived.
    pub renewed_at: Nanos,
    /// The index of the last fault that has set out to end it.
    pub aimed_by: Option<usize>,
    /// The index of the fault that has withheld a keepalive since the last successful one.
    pub withheld_by: Option<usize>,
    /// Whether the program has asked to revoke it.
    is_released: bool,
    /// Whether a reply has shown that it exists. A program that chooses the ID needs none.
    is_confirmed: bool,
}

impl Lease {
    fn new(ttl_s: i64, client: ClientId, at: Nanos) -> Lease {
        Lease { ttl_s, clients: [client].into(), renewed_at: at, ..Lease::default() }
    }

    fn is_used(&self) -> bool {
        self.is_renewed && self.is_confirmed || !self.keys.is_empty()
    }
}

/// A lease that has ended although the program had not revoked it.
pub(super) struct Expired {
    pub id: i64,
    pub lease: Lease,
    pub at: Nanos,
    /// The newest revision at that time.
    pub after: Revision,
    pub places: Vec<Place>,
}

impl Expired {
    /// Returns how much of its TTL was left.
    pub fn early_by(&self) -> Nanos {
        (self.lease.renewed_at + self.lease.ttl_s as u64 * SECOND).saturating_sub(self.at)
    }

    /// Returns whether it has ended earlier than the drift of a healthy clock explains.
    pub fn is_early(&self) -> bool {
        self.early_by() >= (100 * MS).max(self.lease.ttl_s as u64 * SECOND / 100)
    }

    pub fn roles(&self) -> Vec<Role> {
        roles_of(&self.lease, &self.places)
    }

    /// Returns the key by which the program knows the lease: that of its lock, or else the first.
    pub fn key(&self) -> Option<&Bytes> {
        self.places.first().map(|place| &place.key).or(self.lease.keys.first())
    }
}

/// The place of a key in the queue of a lock.
pub(super) struct Place {
    pub lock: Bytes,
    pub key: Bytes,
    /// The key for whose deletion it waits. The holder has none.
    pub behind: Option<Bytes>,
    /// The key that is next in the queue.
    pub before: Option<Bytes>,
}

/// What a program does with a lease. Faults are to hit each role at least once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Lease { ttl_s: i64, directory: Bytes },
    Holder(Bytes),
    Waiter(Bytes),
}

impl Role {
    fn when(&self) -> When {
        match self {
            Role::Lease { .. } => When::Lease,
            Role::Holder(_) => When::LockHolder,
            Role::Waiter(_) => When::LockWaiter,
        }
    }
}

struct Contender {
    key: Bytes,
    /// Whether the program has asked to delete the key.
    is_released: bool,
}

#[derive(Default)]
pub(crate) struct Leases {
    live: BTreeMap<i64, Lease>,
    /// The lease of each key that has one.
    owners: BTreeMap<Bytes, i64>,
    /// The lock keys that clients have asked for, with their leases.
    requested: BTreeSet<(Bytes, i64)>,
    /// By the name of a lock, its contenders, oldest first.
    queues: BTreeMap<Bytes, Vec<Contender>>,
    /// All lock keys that were ever created, with the names of their locks.
    pub(super) lock_keys: BTreeMap<Bytes, Bytes>,
    pub(super) expired: Vec<Expired>,
    /// The roles that leases have had, and whether one has expired in that role after a fault was aimed at it.
    roles: BTreeMap<Role, bool>,
}

/// Returns a key without the ID of its lease, if it ends with that.
pub(super) fn without_id(key: &Bytes, lease: i64) -> Bytes {
    let suffix = [format!("{lease:x}"), lease.to_string()].into_iter().find(|id| key.ends_with(id.as_bytes()));
    key.slice(..key.len() - suffix.map_or(0, |id| id.len()))
}

fn is_absence_of(put: &PutRequest, compare: &Compare) -> bool {
    use TargetUnion::{CreateRevision, ModRevision, Version};
    compare.key == put.key
        && matches!(compare.target_union, None | Some(CreateRevision(0) | ModRevision(0) | Version(0)))
}

fn roles_of(lease: &Lease, places: &[Place]) -> Vec<Role> {
    let role = |place: &Place| match place.behind {
        None => Role::Holder(place.lock.clone()),
        Some(_) => Role::Waiter(place.lock.clone()),
    };
    places.iter().map(role).chain([Role::Lease { ttl_s: lease.ttl_s, directory: lease.directory.clone() }]).collect()
}

/// Recording.
impl Leases {
    pub(super) fn invoke(&mut self, at: Nanos, client: ClientId, request: &Request) {
        match request {
            Request::LeaseGrant(grant) if grant.id != 0 => {
                self.live.entry(grant.id).or_insert_with(|| Lease::new(grant.ttl.max(1), client, at));
            }
            Request::LeaseKeepAlive(renewal) => _ = self.used(renewal.id, client).map(|it| it.is_renewed = true),
            Request::LeaseRevoke(revoke) => _ = self.used(revoke.id, client).map(|it| it.is_released = true),
            _ => {}
        }
        for operation in operations(request) {
            match operation {
                Op::RequestPut(put) => {
                    let has_lease = self.used(put.lease, client).is_some();
                    if has_lease && conditions(request).iter().any(|compare| is_absence_of(&put, compare)) {
                        self.requested.insert((put.key, put.lease));
                    }
                }
                Op::RequestDeleteRange(delete) => {
                    let keys = KeyRange::new(&delete.key, &delete.range_end);
                    self.queues.values_mut().flatten().for_each(|it| it.is_released |= keys.contains(&it.key));
                }
                _ => {}
            }
        }
    }

    fn used(&mut self, id: i64, client: ClientId) -> Option<&mut Lease> {
        let lease = self.live.get_mut(&id)?;
        lease.clients.insert(client);
        Some(lease)
    }

    /// Records the response to a call that arrived at the time `at`.
    pub(super) fn complete(&mut self, at: Nanos, client: ClientId, response: &Response) {
        match response {
            Response::LeaseGrant(grant) => {
                self.live.insert(grant.id, Lease { is_confirmed: true, ..Lease::new(grant.ttl, client, at) });
            }
            Response::LeaseKeepAlive(renewal) => {
                if let Some(lease) = self.used(renewal.id, client) {
                    lease.renewed_at = at;
                    lease.withheld_by = None;
                    lease.is_confirmed |= renewal.ttl > 0;
                }
            }
            _ => {}
        }
    }

    pub(super) fn apply(&mut self, events: &[Event]) {
        for kv in kvs(events) {
            if kv.version == 0 {
                self.dequeue(&kv.key);
            }
            if let Some(former) = self.owners.remove(&kv.key).and_then(|id| self.live.get_mut(&id)) {
                former.keys.remove(&kv.key);
                former.versions.remove(&kv.key);
            }
            let Some(lease) = self.live.get_mut(&kv.lease) else { continue };
            if lease.directory.is_empty() {
                let slash = kv.key.iter().rposition(|byte| *byte == b'/').filter(|at| *at > 0);
                lease.directory = slash.map_or_else(|| without_id(&kv.key, kv.lease), |at| kv.key.slice(..=at));
            }
            self.roles.entry(Role::Lease { ttl_s: lease.ttl_s, directory: lease.directory.clone() }).or_default();
            lease.keys.insert(kv.key.clone());
            lease.versions.insert(kv.key.clone(), kv.clone());
            self.owners.insert(kv.key.clone(), kv.lease);
            if kv.version == 1 && self.requested.remove(&(kv.key.clone(), kv.lease)) {
                let lock = without_id(&kv.key, kv.lease);
                self.lock_keys.insert(kv.key.clone(), lock.clone());
                let queue = self.queues.entry(lock.clone()).or_default();
                if lock != kv.key {
                    self.roles
                        .entry(if queue.is_empty() { Role::Holder(lock) } else { Role::Waiter(lock) })
                        .or_default();
                }
                queue.push(Contender { key: kv.key.clone(), is_released: false });
            }
        }
    }

    fn dequeue(&mut self, key: &Bytes) {
        let Some(lock) = self.lock_keys.get(key) else { return };
        if self.owners.get(key).and_then(|id| self.live.get(id)).is_some_and(|lease| lease.is_renewed) {
            self.roles.entry(Role::Holder(lock.clone())).or_default();
        }
        let queue = self.queues.entry(lock.clone()).or_default();
        queue.retain(|contender| contender.key != key);
        if queue.is_empty() {
            self.queues.remove(lock);
        }
    }

    pub(super) fn aim_at(&mut self, id: i64, fault: usize) {
        self.live.entry(id).and_modify(|lease| lease.aimed_by = Some(fault));
    }

    pub(super) fn withhold(&mut self, id: i64, fault: usize) {
        self.live.entry(id).and_modify(|lease| lease.withheld_by = Some(fault));
    }

    /// Notes that a member has removed a lease. Call this before the revision that deletes its keys.
    pub(super) fn end(&mut self, at: Nanos, after: Revision, id: i64) {
        let Some(lease) = self.live.remove(&id) else { return };
        let is_by_fault = lease.aimed_by.or(lease.withheld_by).is_some();
        let places = self.places(&lease);
        let is_used = lease.is_used();
        for role in roles_of(&lease, &places).into_iter().filter(|_| is_used) {
            *self.roles.entry(role).or_default() |= is_by_fault && !lease.is_released;
        }
        if is_used && !lease.is_released {
            self.expired.push(Expired { id, lease, at, after, places });
        }
    }
}

/// Queries.
impl Leases {
    fn places(&self, lease: &Lease) -> Vec<Place> {
        let place = |key: &Bytes| {
            let lock = self.lock_keys.get(key).filter(|lock| lease.is_renewed || *lock != key)?;
            let queue = self.queues.get(lock)?;
            let index = queue.iter().position(|contender| contender.key == key && !contender.is_released)?;
            let behind = queue[..index].last().map(|contender| contender.key.clone());
            let before = queue.get(index + 1).map(|contender| contender.key.clone());
            Some(Place { lock: lock.clone(), key: key.clone(), behind, before })
        };
        lease.keys.iter().filter_map(place).collect()
    }

    /// Returns the roles of a live lease. It has none until it is used, and none once it is released.
    fn current_roles(&self, lease: &Lease) -> Vec<Role> {
        let is_used = !lease.is_released && lease.is_used();
        if is_used { roles_of(lease, &self.places(lease)) } else { Vec::new() }
    }

    /// Returns all roles that leases have had.
    pub(super) fn roles(&self) -> BTreeSet<Role> {
        let current = self.live.values().flat_map(|lease| self.current_roles(lease));
        current.chain(self.roles.keys().cloned()).collect()
    }

    /// Draws a lease in the state `when`, and returns its ID and its TTL in seconds. It prefers one with keys, then
    /// a role in which none has expired, and then one that is renewed.
    pub fn choose(&self, when: When, draw: u64) -> Option<(i64, i64)> {
        let ranked = self.live.iter().flat_map(|(id, lease)| {
            self.current_roles(lease).into_iter().filter(|role| role.when() == when).map(move |role| {
                let is_new = self.roles.get(&role) != Some(&true);
                ((!lease.keys.is_empty(), is_new, lease.is_renewed, nth(draw, *id as u64)), (*id, lease.ttl_s))
            })
        });
        ranked.max().map(|(_, chosen)| chosen)
    }

    /// Returns whether no lease has expired for the purpose of one that has keys now.
    pub fn has_untested(&self) -> bool {
        let with_keys = self.live.values().filter(|lease| !lease.keys.is_empty());
        let mut roles = with_keys.flat_map(|lease| self.current_roles(lease));
        roles.any(|role| role.when() == When::Lease && self.roles.get(&role) != Some(&true))
    }

    /// Returns whether a lease exists, and is in the state `when`.
    pub fn is_in(&self, id: i64, when: When) -> bool {
        self.live.get(&id).is_some_and(|lease| self.current_roles(lease).iter().any(|role| role.when() == when))
    }

    /// Returns whether a lease has expired in the state `when`.
    pub fn has_expired_in(&self, id: i64, when: When) -> bool {
        let expired = self.expired.iter().rfind(|it| it.id == id);
        expired.is_some_and(|it| it.roles().iter().any(|role| role.when() == when))
    }
}
