//! The `locks` checker: mutual exclusion, FIFO order and fencing of distributed locks (LOCK).
//!
//! A lock is a key prefix. Each contender creates a key under it, attached to its own lease, and the key with the
//! lowest create revision owns the lock (contract, section 1.7). Rules:
//! * **Leases.** Every key has a lease, so that it cannot outlive its session.
//! * **Dead leases.** No worker acquires a lock through a request that was made after its lease had ended or its key
//!   was deleted (etcd 11456). A lease that ends while the response is in flight is no violation, as that is
//!   undetectable.
//! * **Order.** When a worker acquires a lock, no key that was created before its own is left. Create revisions only
//!   grow, so the oldest key stays the oldest, and no contender overtakes another.
//! * **Exclusion.** After a worker has acquired a lock, no other worker acquires it until the owner's lease may have
//!   expired or the owner has requested its release. Expiry is measured by the fastest legal clock from the invocation
//!   of the last acknowledged renewal. A simulation uses the true end instead, which [`super::leases`] judges.
//!   A release is a deletion of the owner's key, or of a key
//!   with its create revision. Two keys that one revision creates under one prefix would both be the oldest. etcd
//!   guarantees no more than this: an owner that is paused for longer than its TTL continues as if it held the lock
//!   while another worker does. So a worker that learns of its ownership late, when its lease may have expired, does
//!   not conflict with its successor.
//!   During that time, the cleanup of an abandoned call must not delete the owner's key.
//! * **Fencing.** A write that is conditional on the create revision of the owner's key succeeds only while that key is
//!   the oldest under the prefix. A former owner's writes fail once another worker owns the lock.
//!
//! A worker that uses the Lock service acquires the lock through the requests that the member makes for it. These
//! appear in the history under their own client ID, and the rules apply to them and not to the start of the worker's
//! call.
//!
//! `leading.rs` checks `Leader` and `Observe`: every reported leader is correct, and an observer misses nothing that it
//! must see. `Proclaim` must change the owner's own key, and never a later key with the same name.
//!
//! [`super::leases`] and [`super::serializability`] check that a contender's key is deleted with its lease and not
//! before.

// `locks` requires: 1.7 The oldest key owns the lock; 1.7 Lock; 1.7 Campaign; 1.7 Proclaim, Resign; 1.7 Leader
// `locks` requires: 1.7 Observe
// `locks` forbids: 1.7 The oldest key owns the lock; 1.7 Lock; 1.7 Campaign; 1.7 Proclaim, Resign; 1.7 Leader
// `locks` forbids: 1.7 Observe; 1.7 A waiter that disconnects loses its key; 1.7 Fencing; 2 Unknown

mod leading;
mod resigning;

use std::collections::VecDeque;

use bytes::Bytes;
use detcd_core::Note;
use detcd_core::api::{Request, Response};
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};
use detcd_core::types::{LeaseId, LogIndex, Revision};

use self::leading::Leading;
use self::resigning::{deleted, resigned};
use super::leases::shortest_life;
use super::model::show;
use super::{CheckConfig, Checker, Detail, Excuse, Excuses, Finding, Interest, Source, Violation};
use crate::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome};
use crate::observe::{LockEvent, Observation, Observed};
use crate::sorted::{SortedMap, SortedSet};
use crate::workload::locks::{LooksOn, Mutex};

/// The checker's name.
pub const NAME: &str = "locks";

const NANOS_PER_MS: u64 = 1_000_000;
/// How many ended leases, and deleted keys of a lock, are kept. No response is older than that.
const ENDED_MAX: usize = 10_000;

/// One lock: the keys under its prefix, and the workers that have acquired it.
#[derive(Debug, Default)]
struct Lock {
    /// The keys by their create revisions.
    keys: SortedMap<Revision, Bytes>,
    created: SortedMap<Bytes, Revision>,
    /// The keys that have not been deleted since their workers asked for the lock.
    wanted: SortedSet<Bytes>,
    /// When keys ended, by their create revisions, newest last.
    ended: VecDeque<(Revision, Nanos)>,
    /// The workers that have acquired it, and may still own it.
    owners: Vec<Owner>,
    /// The history of the lock's owners, and its observers.
    leading: Leading,
    /// The values of the `Proclaim` calls that may still take effect, each with the create revision of its owner's key.
    proclaimed: SortedMap<Bytes, Revision>,
    /// The values of the fenced writes that may still take effect, each with the create revision of its owner's key.
    writes: SortedMap<Bytes, Revision>,
}

/// A worker that has acquired a lock, and has not released it.
#[derive(Clone, Debug)]
struct Owner {
    key: Bytes,
    lease: i64,
    created: Revision,
    worker: ClientId,
}

/// What is known of a lease.
#[derive(Clone, Copy, Debug, Default)]
struct Lease {
    /// It cannot expire before this by any legal clock.
    promised: Nanos,
    /// It cannot have ended before this: `promised`, or its true end in a simulation.
    earliest: Nanos,
    gone: Option<Nanos>,
}

/// A request about a lease that is under way.
#[derive(Clone, Copy, Debug)]
struct PendingRenewal {
    at: Nanos,
    lease: i64,
}

/// Checks mutual exclusion, order and fencing of locks.
#[derive(Debug)]
pub struct Locks {
    is_simulated: bool,
    skew_ppm: u64,
    clock_steps: Nanos,
    /// The longest time until an observer learns of a change in a converged cluster.
    settle: Nanos,
    locks: SortedMap<Bytes, Lock>,
    /// The prefix of the lock that protects each key.
    guarded: SortedMap<Bytes, Bytes>,
    leases: SortedMap<i64, Lease>,
    ended_leases: VecDeque<i64>,
    /// The newest entry by which a lease ended.
    gone_index: LogIndex,
    renewals: SortedMap<OpId, PendingRenewal>,
    /// The lock and the value of the fenced write that is invoked next.
    next_write: Option<(Bytes, Bytes)>,
    writing: SortedMap<OpId, (Bytes, Bytes)>,
    /// The keys that a contender has asked to delete, and that have not been deleted since.
    cleanups: SortedSet<Bytes>,
    /// When each lock worker, and each service call for one, last invoked an operation.
    asked: SortedMap<ClientId, Nanos>,
    excuses: Excuses,
}

impl Locks {
    /// Creates the checker for a cluster that starts empty.
    pub fn new(config: &CheckConfig) -> Locks {
        Locks {
            is_simulated: config.is_simulated(),
            skew_ppm: config.clock_skew_ppm_max,
            clock_steps: config.clock_steps,
            settle: config.settle,
            locks: SortedMap::new(),
            guarded: SortedMap::new(),
            leases: SortedMap::new(),
            ended_leases: VecDeque::new(),
            gone_index: LogIndex(0),
            renewals: SortedMap::new(),
            next_write: None,
            writing: SortedMap::new(),
            cleanups: SortedSet::new(),
            asked: SortedMap::new(),
            excuses: Excuses::default(),
        }
    }

    fn shortest(&self, ttl_s: i64) -> Nanos {
        shortest_life(ttl_s, self.skew_ppm, self.clock_steps)
    }

    fn judge(&mut self, seen: &Observed<'_>) -> Result<(), Finding> {
        match &seen.what {
            Observation::Stepped { notes, .. } => {
                notes.with_rare().iter().for_each(|note| self.note(seen.at, note));
                Ok(())
            }
            Observation::History(event) => self.history(seen.at, event),
            Observation::Lock(LockEvent::Wants { mutex, worker }) => {
                self.locks.entry(mutex.prefix.clone()).or_default().wanted.insert(mutex.key.clone());
                self.guarded.insert(mutex.guarded.clone(), mutex.prefix.clone());
                self.asked.insert(*worker, seen.at);
                Ok(())
            }
            Observation::Lock(LockEvent::LosesKey { mutex }) => self.locks[&mutex.prefix].check_lost(&mutex.key),
            Observation::Lock(LockEvent::Owns { mutex, created, worker }) => {
                self.owns(seen.at, mutex, *created, *worker)
            }
            Observation::Lock(LockEvent::Writes { mutex, created, value }) => {
                let lock = self.locks.entry(mutex.prefix.clone()).or_default();
                lock.writes.insert((*value).clone(), *created);
                self.next_write = Some((mutex.prefix.clone(), (*value).clone()));
                Ok(())
            }
            Observation::Lock(LockEvent::Proclaims { mutex, created, value }) => {
                let lock = self.locks.entry(mutex.prefix.clone()).or_default();
                lock.proclaimed.insert((*value).clone(), *created);
                Ok(())
            }
            Observation::Lock(LockEvent::Proclaimed { mutex, value }) => {
                let lock = self.locks.entry(mutex.prefix.clone()).or_default();
                lock.check_done(value).map_err(|why| finding!("{} ", show(&mutex.key)).about(&mutex.key).then(why))
            }
            Observation::Lock(LockEvent::LooksOn { mutex, worker }) => {
                self.locks.entry(mutex.prefix.clone()).or_default().leading.asks(seen.at, *worker);
                Ok(())
            }
            Observation::Lock(LockEvent::Overtaken { worker, compacted }) => {
                self.locks.values_mut().for_each(|lock| lock.leading.overtaken(*worker, *compacted));
                Ok(())
            }
            Observation::Lock(LockEvent::ToldLeader { mutex, worker, how, leader }) => {
                let leading = &mut self.locks.entry(mutex.prefix.clone()).or_default().leading;
                let checked = match (how, leader) {
                    (LooksOn::Observes, Some(leader)) => leading.observed(*worker, leader),
                    (LooksOn::Asks, _) | (_, None) => leading.answered(seen.at, *worker, *leader),
                };
                self.excuses.add(Excuse::ObserverMisses, std::mem::take(&mut leading.misses));
                checked.map_err(|why| finding!("client {} observes {}: ", worker.0, show(&mutex.prefix)).then(why))
            }
            _ => Ok(()),
        }
    }

    /// Checks an observer that is still open after the cluster has converged.
    fn check_observer(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let Observation::Lock(LockEvent::StillObserves { mutex, worker }) = &seen.what else { return Ok(()) };
        let lock = self.locks.entry(mutex.prefix.clone()).or_default();
        lock.leading.knows(seen.at, *worker, self.settle).map_err(|why| {
            let finding = finding!("client {} observes {}: ", worker.0, show(&mutex.prefix)).then(why);
            finding.liveness(NAME, seen.at)
        })
    }

    fn note(&mut self, at: Nanos, note: &Note) {
        let Note::LeaseGone { lease, index } = note else { return };
        if *index <= self.gone_index {
            return;
        }
        self.gone_index = *index;
        let known = self.leases.entry(lease.0).or_default();
        known.gone = Some(at);
        if self.is_simulated {
            known.earliest = at;
        }
        self.ended_leases.push_back(lease.0);
        if self.ended_leases.len() > ENDED_MAX
            && let Some(old) = self.ended_leases.pop_front()
        {
            self.leases.remove(&old);
        }
    }

    fn history(&mut self, at: Nanos, event: &HistoryEvent) -> Result<(), Finding> {
        match event {
            HistoryEvent::Invoke { op, client, request } => self.invoked(at, *op, *client, request),
            HistoryEvent::Return { op, outcome } => self.returned(*op, outcome),
            HistoryEvent::Revision { revision, events } => return self.revision(at, *revision, events),
            _ => {}
        }
        Ok(())
    }

    fn invoked(&mut self, at: Nanos, op: OpId, client: ClientId, request: &Request) {
        if let Some(asked) = self.asked.get_mut(&client) {
            *asked = at;
        }
        // The client does not matter, because etcd lets any client delete a key or revoke a lease.
        let (lease, key) = match request {
            Request::LeaseGrant(grant) => {
                self.renewals.insert(op, PendingRenewal { at, lease: grant.id });
                return;
            }
            Request::LeaseKeepAlive(keep) => {
                self.renewals.insert(op, PendingRenewal { at, lease: keep.id });
                return;
            }
            Request::LeaseRevoke(revoke) => (Some(revoke.id), None),
            Request::DeleteRange(delete) => (None, Some(&delete.key)),
            Request::Txn(txn) => {
                self.writing.extend(self.next_write.take().map(|write| (op, write)));
                // A contender that has not acquired the lock deletes its key only to clean up.
                let is_contender = self.asked.contains_key(&client);
                self.cleanups.extend(deleted(txn).filter(|_| is_contender).cloned());
                if let Some((key, created)) = resigned(txn) {
                    let resigns = |owner: &Owner| {
                        owner.key == key && owner.created == created && (owner.worker == client || !is_contender)
                    };
                    self.locks.values_mut().for_each(|lock| lock.owners.retain(|owner| !resigns(owner)));
                }
                return;
            }
            _ => return,
        };
        for lock in self.locks.values_mut() {
            lock.owners.retain(|owner| Some(owner.lease) != lease && Some(&owner.key) != key);
        }
    }

    fn returned(&mut self, op: OpId, outcome: &Outcome) {
        if let Some((lock, value)) = self.writing.remove(&op)
            && *outcome != Outcome::Unknown
            && let Some(lock) = self.locks.get_mut(&lock)
        {
            lock.writes.remove(&value);
        }
        let Some(asked) = self.renewals.remove(&op) else { return };
        let (lease, ttl_s) = match outcome {
            Outcome::Ok(Response::LeaseGrant(granted)) => {
                let before = self.leases.entry(granted.id).or_default();
                if before.gone.is_some_and(|gone| gone < asked.at) {
                    // This is a new lease with the same ID.
                    *before = Lease::default();
                }
                (granted.id, granted.ttl)
            }
            Outcome::Ok(Response::LeaseKeepAlive(kept)) if kept.ttl > 0 => (asked.lease, kept.ttl),
            _ => return,
        };
        let earliest = asked.at.saturating_add(self.shortest(ttl_s));
        let lease = self.leases.entry(lease).or_default();
        lease.promised = lease.promised.max(earliest);
        lease.earliest = if self.is_simulated { lease.gone.unwrap_or(Nanos::MAX) } else { lease.promised };
    }

    fn revision(&mut self, at: Nanos, revision: Revision, events: &[Event]) -> Result<(), Finding> {
        if self.locks.is_empty() {
            return Ok(());
        }
        let leases = &self.leases;
        for event in events {
            let Some(kv) = &event.kv else { continue };
            if event.r#type() == EventType::Put
                && let Some(prefix) = self.guarded.get(&kv.key)
            {
                self.locks[prefix].check_write(revision, kv)?;
            }
            let Some(lock) = prefix_of(&kv.key).and_then(|prefix| self.locks.get_mut(prefix)) else { continue };
            match event.r#type() {
                EventType::Put if kv.lease == 0 => {
                    return Err(finding!("revision {revision} writes the lock key {} without a lease", show(&kv.key))
                        .about_revision(revision)
                        .about(&kv.key));
                }
                EventType::Put => {
                    lock.check_proclaimed(kv)?;
                    if kv.create_revision == revision {
                        lock.begins(revision, &kv.key)?;
                    }
                }
                EventType::Delete => {
                    if self.cleanups.remove(&kv.key) {
                        // The end of a lease is reported after its revision.
                        lock.check_deletion(revision, &kv.key, |lease| {
                            leases.get(&lease).is_some_and(|it| at < it.promised)
                        })?;
                    }
                    lock.wanted.remove(&kv.key);
                    lock.ends(at, &kv.key);
                }
            }
            lock.leading.changes(at, revision, event.r#type(), kv);
        }
        Ok(())
    }

    /// Checks a worker that considers itself the owner, because of the response to its last request.
    fn owns(&mut self, at: Nanos, mutex: &Mutex, created: Revision, worker: ClientId) -> Result<(), Finding> {
        let owner = Owner { key: mutex.key.clone(), lease: mutex.lease, created, worker };
        let asked = self.asked.get(&worker).copied().unwrap_or(at);
        let lease = self.leases.get(&mutex.lease).copied().unwrap_or_default();
        let lock = self.locks.entry(mutex.prefix.clone()).or_default();
        let claim = format!("client {} was told that it owns {}", worker.0, show(&mutex.prefix));
        if let Some(gone) = lease.gone.filter(|gone| *gone < asked) {
            let ms = (asked - gone) / NANOS_PER_MS;
            return Err(finding!(
                "{claim} by a request that it made {ms} ms after its lease {:x} had ended",
                mutex.lease
            )
            .about(LeaseId(mutex.lease)));
        }
        lock.check_key(&owner, asked).map_err(|why| finding!("{claim}, ").then(why))?;
        if let Some((first, key)) = lock.keys.range(..created).next() {
            let key = show(key);
            return Err(finding!("{claim} by revision {created}, while {key} has been there since revision {first}")
                .about_revision(created)
                .about_revision(first));
        }
        // An owner whose lease may have expired does not conflict with its successors.
        let leases = &self.leases;
        let may_own = |owner: &Owner| leases.get(&owner.lease).is_some_and(|lease| at < lease.earliest);
        lock.owners.retain(|other| may_own(other) || lock.keys.contains_key(&other.created));
        let is_other = |other: &&Owner| (&other.key, other.created) != (&owner.key, owner.created);
        let mut others = lock.owners.iter().filter(|other| is_other(other) && may_own(other));
        if let Some(other) = others.find(|other| other.created < created || at < lease.earliest) {
            let how_long = match leases[&other.lease].earliest {
                Nanos::MAX => "its lease exists".to_string(),
                end => format!("can for {} ms more", (end - at) / NANOS_PER_MS),
            };
            let (client, other) = (other.worker.0, other.created);
            let since = format!("client {client} has owned it by revision {other}");
            return Err(
                finding!("{claim} by revision {created}, while {since}, and {how_long}").about_revision(created)
            );
        }
        lock.owners.retain(|other| other.key != owner.key);
        lock.owners.push(owner);
        Ok(())
    }
}

impl Lock {
    /// Checks that a waiter which fails for the loss of its key has lost it.
    fn check_lost(&self, key: &Bytes) -> Result<(), Finding> {
        let Some(created) = self.created.get(key).filter(|_| self.wanted.contains(key)) else { return Ok(()) };
        Err(finding!("a waiter fails because its key {} is gone", show(key))
            .but(Source::History, format!("it has existed since revision {created}"))
            .about_revision(created))
    }

    fn begins(&mut self, revision: Revision, key: &Bytes) -> Result<(), Finding> {
        self.created.insert(key.clone(), revision);
        match self.keys.insert(revision, key.clone()) {
            Some(other) if other != *key => {
                let (one, other) = (show(&other), show(key));
                Err(finding!("revision {revision} created both {one} and {other}: neither is first")
                    .about_revision(revision))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a deleted key is not that of a current owner whose lease must be alive.
    fn check_deletion(&self, revision: Revision, key: &Bytes, is_alive: impl Fn(i64) -> bool) -> Result<(), Finding> {
        let holds = |owner: &&Owner| owner.key == *key && self.created.get(key) == Some(&owner.created);
        match self.owners.iter().find(holds).filter(|owner| is_alive(owner.lease)) {
            Some(owner) => Err(finding!(
                "revision {revision} deleted {}, by which client {} owns the lock",
                show(key),
                owner.worker.0
            )
            .about_revision(revision)
            .about(key)),
            None => Ok(()),
        }
    }

    fn ends(&mut self, at: Nanos, key: &Bytes) {
        let Some(created) = self.created.remove(key) else { return };
        self.keys.remove(&created);
        self.ended.push_back((created, at));
        if self.ended.len() > ENDED_MAX {
            self.ended.pop_front();
        }
    }

    /// Checks that the owner's key exists, or still existed when its last request was invoked.
    fn check_key(&self, owner: &Owner, asked: Nanos) -> Result<(), Finding> {
        if self.keys.get(&owner.created) == Some(&owner.key) {
            return Ok(());
        }
        let ended = self.ended.iter().rev().find(|(created, _)| *created == owner.created).map(|(_, at)| *at);
        match ended {
            Some(ended) if ended >= asked => Ok(()),
            Some(ended) => {
                let ms = (asked - ended) / NANOS_PER_MS;
                Err(finding!("whose key of revision {} had been gone for {ms} ms when it asked", owner.created)
                    .about_revision(owner.created))
            }
            None => Err(finding!("whose key was never created at revision {}", owner.created)),
        }
    }

    /// Checks that a proclaimed value is written to the key of the owner that proclaimed it.
    fn check_proclaimed(&mut self, kv: &KeyValue) -> Result<(), Finding> {
        let Some(created) = self.proclaimed.remove(&kv.value) else { return Ok(()) };
        if created == kv.create_revision {
            return Ok(());
        }
        let (key, now) = (show(&kv.key), kv.create_revision);
        Err(finding!("who owned the lock by revision {created} proclaimed something by {key} of revision {now}")
            .about_revision(created)
            .about_revision(now))
    }

    /// Checks that the value of an acknowledged `Proclaim` was written.
    fn check_done(&self, value: &Bytes) -> Result<(), Finding> {
        match self.proclaimed.get(value) {
            Some(created) => Err(finding!(
                "of revision {created} was told that it has proclaimed {}, which nobody wrote",
                show(value)
            )
            .about_revision(created)),
            None => Ok(()),
        }
    }

    /// Checks that a fenced write took effect while its writer owned the lock.
    fn check_write(&self, revision: Revision, written: &KeyValue) -> Result<(), Finding> {
        let Some(created) = self.writes.get(&written.value) else { return Ok(()) };
        let first = self.keys.first_key_value();
        if first.is_some_and(|(first, _)| first == created) {
            return Ok(());
        }
        let owner = first.map_or("nobody".into(), |(first, key)| format!("{} of revision {first}", show(key)));
        let key = show(&written.key);
        Err(finding!(
            "revision {revision} wrote {key} for who owned its lock by revision {created}, and {owner} owns it"
        )
        .about_revision(revision)
        .about_revision(created))
    }
}

/// The part of a key up to its last slash, with it.
fn prefix_of(key: &Bytes) -> Option<&[u8]> {
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    Some(&key[..=slash])
}

impl Checker for Locks {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::RARE_STEPS.and(Interest::CLIENTS).without(&[Detail::WatchResponse])
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        self.judge(seen).map_err(|finding| finding.safety(NAME, seen.at))?;
        self.check_observer(seen)
    }
}

#[cfg(test)]
mod tests;
