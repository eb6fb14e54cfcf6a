//! Locks and elections (contract, section 1.7).

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::proto::v3electionpb::LeaderResponse;
use detcd_core::types::Revision;
use detcd_sim::history::HistoryEvent;
use detcd_sim::observe::{LockEvent, Observation};
use detcd_sim::workload::locks::{LooksOn, Mutex};
use pb::request_op::Request as Op;

use super::claim::{Applied, Claim, Part, Table, edited, only, set};
use super::facts::{Facts, execute};

pub const PARTS: &[Part] = &[ownership, elections, releases_and_fencing];

const ONE_LOCK: &str = "
nodes = 1
phases = { faults_ms = 10000 }
[workload]
ops_per_second = 0
locks = { workers = 10, locks = 1, hold_ms = 200, pause_permille = 0, service_permille = 1000 }
";

/// Returns the second oldest key of the lock.
fn first_waiter(facts: &Facts) -> Option<KeyValue> {
    let key = facts.owners.first()?.0.prefix.clone();
    let range_end = [&key[..], b"\xff"].concat().into();
    let request = Request::Range(pb::RangeRequest { key, range_end, ..Default::default() });
    let mut keys = variant!(Response::Range, execute(&facts.view, &request)?).kvs;
    keys.sort_by_key(|kv| kv.create_revision);
    keys.into_iter().nth(1)
}

/// Returns the create revision of an earlier key with the same name.
fn earlier_key(facts: &Facts, mutex: &Mutex, created: Revision) -> Option<Revision> {
    facts.owners.iter().find(|(owner, at)| owner.key == mutex.key && *at < created).map(|(_, at)| *at)
}

impl Claim<'_> {
    /// Falsifies the key with which a call of Lock or Campaign returns. Only the key of a campaign has a value.
    fn owner(self, is_campaign: bool, edit: fn(&Facts, &mut Mutex, &mut Revision) -> Applied) {
        self.observation(move |facts, what, show| {
            let Observation::Lock(LockEvent::Owns { mutex, mut created, worker }) = *what else { return None };
            only(facts.view.get(&mutex.key)?.value.is_empty() != is_campaign)?;
            let mut mutex = mutex.clone();
            edit(facts, &mut mutex, &mut created)?;
            show(Observation::Lock(LockEvent::Owns { mutex: &mutex, created, worker }))
        });
    }

    /// Falsifies a response of Leader or Observe.
    fn leader(self, call: LooksOn, edit: fn(&Facts, &mut Option<LeaderResponse>) -> Applied) {
        self.observation(move |facts, what, show| {
            let Observation::Lock(LockEvent::ToldLeader { mutex, worker, how, leader }) = *what else { return None };
            only(how == call)?;
            let leader = edited(&leader.cloned(), |leader| edit(facts, leader))?;
            show(Observation::Lock(LockEvent::ToldLeader { mutex, worker, how, leader: leader.as_ref() }))
        });
    }
}

fn use_current_revision(facts: &Facts, _: &mut Mutex, created: &mut Revision) -> Applied {
    only(*created != facts.view.revision())?;
    set(created, facts.view.revision())
}

fn use_deleted_key(facts: &Facts, mutex: &mut Mutex, created: &mut Revision) -> Applied {
    set(created, earlier_key(facts, mutex, *created)?)
}

fn name_waiter(facts: &Facts, leader: &mut Option<LeaderResponse>) -> Applied {
    set(&mut leader.as_mut()?.kv, Some(first_waiter(facts)?))
}

fn ownership(table: &mut Table) {
    table.select("locks", ONE_LOCK);
    let rule = "1.7 The oldest key owns the lock";
    table.forbids(rule, "The second oldest key gets the lock.").owner(false, |facts, mutex, created| {
        let waiter = first_waiter(facts)?;
        *created = waiter.create_revision;
        set(mutex, mutex.clone().with_key(waiter.key))
    });
    table.requires("1.7 Lock", "Lock returns a key with a wrong create revision.").owner(false, use_current_revision);
    table.forbids("1.7 Lock", "Lock succeeds with a key that was deleted.").owner(false, use_deleted_key);
    table
        .requires("1.7 Campaign", "Campaign returns the current revision as its key's.")
        .owner(true, use_current_revision);
    table.forbids("1.7 Campaign", "Campaign succeeds with a key that was deleted.").owner(true, use_deleted_key);
    table.requires("1.7 Lock", "A waiter whose key exists fails with \"session is expired\".").observation(
        |_, what, show| {
            let Observation::Lock(LockEvent::Owns { mutex, .. }) = *what else { return None };
            show(Observation::Lock(LockEvent::LosesKey { mutex }))
        },
    );
}

fn elections(table: &mut Table) {
    table.select("locks", ONE_LOCK);
    let rules = "1.7 Leader; 1.7 The oldest key owns the lock";
    table.requires(rules, "Nobody leads although there are keys.").leader(LooksOn::Asks, |facts, leader| {
        first_waiter(facts)?;
        set(leader, None)
    });
    table.forbids("1.7 Leader", "Leader returns a contender that waits.").leader(LooksOn::Asks, name_waiter);
    table.requires("1.7 Observe", "A proclamation arrives with the old value.").leader(
        LooksOn::Observes,
        |facts, leader| {
            let kv = leader.as_mut()?.kv.as_mut()?;
            set(&mut kv.value, facts.views.get(&(kv.mod_revision - 1))?.get(&kv.key)?.value)
        },
    );
    table.forbids("1.7 Observe", "Observe reports a contender that waits.").leader(LooksOn::Observes, name_waiter);
    let rule = "1.7 Proclaim, Resign";
    table.requires(rule, "Proclaim succeeds, but the key keeps its value.").revision(|facts, events| {
        let kv = events.first_mut()?.kv.as_mut().filter(|kv| facts.proclaimed.contains(&kv.value))?;
        set(&mut kv.value, facts.views.get(&(kv.mod_revision - 1))?.get(&kv.key)?.value)
    });
    table.forbids(rule, "Proclaim changes a later key of the same name.").observation(|facts, what, show| {
        let Observation::Lock(LockEvent::Proclaims { mutex, created, value }) = *what else { return None };
        show(Observation::Lock(LockEvent::Proclaims { mutex, created: earlier_key(facts, mutex, created)?, value }))
    });
}

fn releases_and_fencing(table: &mut Table) {
    table.select("locks", ONE_LOCK);
    let rule = "1.7 A waiter that disconnects loses its key";
    table.forbids(rule, "The cleanup of an abandoned call deletes the owner's key.").history(|facts, event| {
        let HistoryEvent::Invoke { client, request, .. } = event else { return None };
        let unlock = variant!(Request::DeleteRange, &*request).clone();
        only(unlock.key == facts.owners.last()?.0.key)?;
        *client = facts.contender;
        let success = vec![pb::RequestOp { request: Some(Op::RequestDeleteRange(unlock)) }];
        set(request, Request::Txn(pb::TxnRequest { success, ..Default::default() }))
    });
    table.forbids("1.7 Fencing", "The fenced write of a former owner is applied.").observation(|facts, what, show| {
        let Observation::Lock(LockEvent::Writes { mutex, created, value }) = *what else { return None };
        show(Observation::Lock(LockEvent::Writes { mutex, created: earlier_key(facts, mutex, created)?, value }))
    });

    table.select("serializability", ONE_LOCK);
    table.requires("1.7 Unlock", "The deletion of an Unlock leaves the key.").response(|_, _, response| {
        let deletion = variant!(Response::DeleteRange, response);
        deletion.header.as_mut()?.revision -= 1;
        only(std::mem::take(&mut deletion.deleted) == 1)
    });
    table.requires("1.7 Fencing", "The fenced write of the owner fails its compare.").response(
        |facts, op, response| {
            let write = variant!(Request::Txn, &op.request).success.first()?.request.as_ref()?;
            only(variant!(Op::RequestPut, write).key == facts.owners.last()?.0.guarded)?;
            let txn = variant!(Response::Txn, response);
            txn.header.as_mut()?.revision -= 1;
            txn.responses.clear();
            only(std::mem::take(&mut txn.succeeded))
        },
    );
}
