//! The `recovery` checker: an operator can recover from the loss of the quorum (RECOVER).
//!
//! When a member goes down, the checker sometimes acts as if all other members were lost, and runs both procedures on
//! disks of its own. The simulated cluster is not affected.
//! * A backup of the member's store has the same keys, history, leases, users and roles (contract, section 1.5).
//! * `--force-new-cluster` keeps every committed entry that the member's disk had fsynced, even beyond the commit index
//!   that the member knew. This holds if a power loss interrupts the first attempt.
//! * After either, and another power loss, the member elects itself and commits an entry.

mod procedures;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use detcd_core::api::read::execute;
use detcd_core::api::{ReadRequest, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{LogIndex, Revision, Term};
use detcd_core::{NodeConfig, NodeStatus, Note, Phase, StoreView};

use super::{CheckConfig, Checker, Excuse, Excuses, Interest, Violation};
use crate::describe;
use crate::disk::{Disk, WalRecord};
use crate::key_file::KeyFile;
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed};
use crate::prng::{nth, permille};

/// The checker's name.
pub const NAME: &str = "recovery";

/// How many of 1,000 crashes and stops start a drill, and the limit for one run. A drill costs about five restarts.
const DRILLS_PERMILLE: u64 = 150;
const DRILLS_MAX: u32 = 3;
/// How many of the newest entries are remembered, of the cluster and of each WAL.
const ENTRIES_MAX: usize = 1_000;

#[derive(Debug, Default)]
struct Member {
    config: Option<NodeConfig>,
    /// The end of its durable WAL.
    fsynced: VecDeque<(LogIndex, Term)>,
    is_damaged: bool,
    keys: KeyFile,
}

/// Runs recovery drills on the stores and disks that members leave behind.
#[derive(Debug)]
pub struct Recovery {
    members: PerMachine<Member>,
    /// Committed entries in ascending order, each with the store's revision after it.
    committed: VecDeque<(LogIndex, Term, Revision)>,
    drills: u32,
    excuses: Excuses,
}

impl Recovery {
    /// Creates the checker for a cluster that starts empty.
    pub fn new(config: &CheckConfig) -> Recovery {
        let members = PerMachine::new(config.members.count(), |_| Member::default());
        Recovery { members, committed: VecDeque::new(), drills: 0, excuses: Excuses::default() }
    }

    fn stepped(&mut self, notes: &[Note], view: &StoreView) {
        if self.committed.back().is_some_and(|(newest, ..)| *newest >= view.applied()) {
            return;
        }
        for note in notes {
            if let Note::Applied { index, term, .. } = *note
                && index == view.applied()
            {
                push_bounded(&mut self.committed, (index, term, view.revision()));
            }
        }
    }

    fn fsynced(&mut self, machine: MachineId, records: &[WalRecord]) {
        let fsynced = &mut self.members[machine].fsynced;
        for record in records {
            if let WalRecord::Entry(index, term) = *record {
                while fsynced.pop_back_if(|(overwritten, _)| *overwritten >= index).is_some() {}
                push_bounded(fsynced, (index, term));
            }
        }
    }

    /// Returns the newest committed revision that the member's disk has. `durable` excludes entries that the member
    /// has begun to overwrite.
    fn durable_revision(&self, machine: MachineId, durable: LogIndex) -> Revision {
        let fsynced = &self.members[machine].fsynced;
        let is_on_disk = |index, term| index <= durable && fsynced.binary_search(&(index, term)).is_ok();
        let newest = self.committed.iter().rfind(|(index, term, _)| is_on_disk(*index, *term));
        newest.map_or(1, |(.., revision)| *revision)
    }

    fn drill(&mut self, machine: MachineId, left: (&Disk, &NodeStatus, &StoreView), draw: u64) -> Result<(), String> {
        let (disk, status, before) = left;
        let member = &self.members[machine];
        let Some(config) = &member.config else { return Ok(()) };
        let restored = procedures::back_up_and_restore(before, status.term, config, &member.keys, nth(draw, 1));
        compare_restored(before, &restored.map_err(|why| format!("after a restore of its backup, {why}"))?)?;
        let forced = match member.is_damaged {
            true => Ok(None),
            false => procedures::force_new_cluster(disk.clone(), config, &member.keys, nth(draw, 2)),
        };
        match forced.map_err(|why| format!("with --force-new-cluster, {why}"))? {
            Some(forced) => compare_forced(before, &forced, self.durable_revision(machine, status.durable)),
            None => {
                self.excuses.count(Excuse::NotForced);
                Ok(())
            }
        }
    }
}

fn push_bounded<T>(queue: &mut VecDeque<T>, item: T) {
    if queue.len() == ENTRIES_MAX {
        queue.pop_front();
    }
    queue.push_back(item);
}

fn read(view: &StoreView, request: &ReadRequest) -> Result<Response, Status> {
    execute(view, request, pb::ResponseHeader::default())
}

fn all_keys(revision: Revision) -> ReadRequest {
    let key = Bytes::from_static(&[0]);
    ReadRequest::Range(pb::RangeRequest { key: key.clone(), range_end: key, revision, ..Default::default() })
}

/// Checks that clients read the same from both stores.
///
/// # Errors
/// Returns which part of the state differs.
pub fn compare_restored(before: &StoreView, restored: &StoreView) -> Result<(), String> {
    let mut reads = vec![
        ("keys", all_keys(0)),
        ("history", ReadRequest::HashKv(pb::HashKvRequest::default())),
        ("users", ReadRequest::UserList),
        ("roles", ReadRequest::RoleList),
    ];
    if let Ok(Response::UserList(listed)) = read(before, &ReadRequest::UserList) {
        let get = |name| ("users", ReadRequest::UserGet(pb::AuthUserGetRequest { name }));
        reads.extend(listed.users.into_iter().map(get));
    }
    if let Ok(Response::RoleList(listed)) = read(before, &ReadRequest::RoleList) {
        let get = |role| ("roles", ReadRequest::RoleGet(pb::AuthRoleGetRequest { role }));
        reads.extend(listed.roles.into_iter().map(get));
    }
    let mut equal = vec![
        ("compacted revision", before.compacted() == restored.compacted()),
        ("leases", before.leases_after(None).eq(restored.leases_after(None))),
        ("auth status", before.auth().is_enabled() == restored.auth().is_enabled()),
    ];
    equal.extend(reads.iter().map(|(what, request)| (*what, read(before, request) == read(restored, request))));
    match equal.into_iter().find(|(_, is_equal)| !is_equal) {
        Some((what, _)) => Err(format!("its backup of revision {} restores with different {what}", before.revision())),
        None => Ok(()),
    }
}

/// Checks that a forced cluster has the revision `durable`, and the keys that its member had before.
fn compare_forced(before: &StoreView, forced: &StoreView, durable: Revision) -> Result<(), String> {
    if forced.revision() < durable {
        let kept = forced.revision();
        return Err(format!("--force-new-cluster keeps revision {kept}, but its disk had the committed {durable}"));
    }
    let shared = durable.min(before.revision());
    match [before, forced].map(|view| read(view, &all_keys(shared))) {
        [Ok(Response::Range(old)), Ok(Response::Range(new))] if old.kvs != new.kvs => {
            Err(format!("--force-new-cluster changes the keys of revision {shared}"))
        }
        _ => Ok(()),
    }
}

impl Checker for Recovery {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::CHANGES.and(Interest::WALS)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::Stepped { notes, view, .. } => self.stepped(notes.all(), view),
            Observation::Damaged { machine, .. } => self.members[machine].is_damaged = true,
            Observation::Io { machine, event: IoEvent::Recovered(config) } => {
                self.members[machine].config = Some(config.clone());
                self.members[machine].fsynced.clear();
            }
            Observation::Io { machine, event: IoEvent::Keys(keys) } => self.members[machine].keys = keys.clone(),
            Observation::Io { machine, event: IoEvent::Fsynced(records) } => self.fsynced(machine, records),
            Observation::Io { machine, event: IoEvent::Down { disk, status, view } } => {
                let draw = nth(seen.at, machine.word());
                if status.phase == Phase::Serving && self.drills < DRILLS_MAX && permille(draw, DRILLS_PERMILLE) {
                    self.drills += 1;
                    let drilled = catch_unwind(AssertUnwindSafe(|| self.drill(machine, (disk, status, view), draw)));
                    let drilled = drilled.unwrap_or_else(|why| Err(format!("panic: {}", describe::panic(&*why))));
                    let detail = |why| format!("if only {machine} had survived: {why}");
                    return drilled.map_err(|why| Violation::safety(NAME, seen.at, detail(why)));
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }
}

#[cfg(test)]
mod tests;
