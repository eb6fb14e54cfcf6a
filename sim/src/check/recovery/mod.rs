//! The `recovery` checker: an operator can recover from the loss of the quorum (RECOVER).
//!
//! When a member goes down, the checker sometimes acts as if all other members were lost, and runs both procedures on
//! disks of its own. The simulated cluster is not affected.
//! * A backup of the member's store has the same keys, history, leases, users and roles (contract, section 1.5).
//! * `--force-new-cluster` keeps every committed entry that the member's disk had fsynced, even beyond the commit index
//!   that the member knew. This holds if a power loss interrupts the first attempt.
//!   Only a disk that is corrupt, or whose member may have been removed or is too old, may be refused.
//! * If the others could commit without the member, a force bumps the revision and compacts, and changes nothing else.
//! * After either, and another power loss, the member elects itself and commits an entry.
//! * A standby that was seeded earlier in the run gets the same data, and its leases expire only after its promotion
//!   (`standby.rs`).

// `recovery` requires: 1.5 Snapshot; 4 --force-new-cluster

mod procedures;
mod standby;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use detcd_core::api::read::execute;
use detcd_core::api::{ReadRequest, Response, Status};
use detcd_core::config::CLUSTER_VERSION;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{LogIndex, Revision, Term};
use detcd_core::{HaltReason, Note, Phase, StoreView};

use super::cluster_model::{ClusterModel, MemberModel};
use super::{
    CheckConfig, Detail, Excuse, Excuses, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Violation,
};
use crate::describe;
use crate::disk::Disk;
use crate::key_file::KeyFile;
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed};
use crate::prng::{below, nth, permille};

/// The checker's name.
pub const NAME: &str = "recovery";

/// How many of 1,000 crashes and stops start a drill, and the limit for one run. A drill costs about five restarts.
const DRILLS_PERMILLE: u64 = 150;
const DRILLS_MAX: u32 = 3;
/// How many of the newest committed entries are remembered.
const ENTRIES_MAX: usize = 1_000;

/// Runs recovery drills on the stores and disks that members leave behind.
pub type Recovery = Standalone<RecoveryCheck>;

#[derive(Debug)]
pub struct RecoveryCheck {
    keys: PerMachine<KeyFile>,
    /// Committed entries in ascending order, each with the store's revision after it.
    committed: VecDeque<(LogIndex, Term, Revision)>,
    drills: u32,
    /// A backup from earlier in the run, and the revision from which a newer one replaces it.
    seed: Option<standby::Seed>,
    next_seed_revision: Revision,
    excuses: Excuses,
}

impl FromConfig for RecoveryCheck {
    fn new(config: &CheckConfig) -> RecoveryCheck {
        RecoveryCheck {
            keys: PerMachine::new(config.members.count(), |_| KeyFile::default()),
            committed: VecDeque::new(),
            drills: 0,
            seed: None,
            next_seed_revision: 2,
            excuses: Excuses::default(),
        }
    }
}

impl RecoveryCheck {
    fn stepped(&mut self, notes: &[Note], view: &StoreView) {
        if self.committed.back().is_some_and(|(newest, ..)| *newest >= view.applied()) {
            return;
        }
        if view.revision() >= self.next_seed_revision && self.drills < DRILLS_MAX {
            let draw = nth(view.applied().0, view.digest().0 as u64);
            self.next_seed_revision = view.revision().saturating_mul(2 + below(draw, 3).cast_signed());
            self.seed = standby::Seed::of(view).or(self.seed.take());
        }
        for note in notes {
            if let Note::Applied { index, term, .. } = *note
                && index == view.applied()
            {
                if self.committed.len() == ENTRIES_MAX {
                    self.committed.pop_front();
                }
                self.committed.push_back((index, term, view.revision()));
            }
        }
    }

    /// Returns the newest committed revision that the member's disk has, and that it has not begun to overwrite.
    fn durable_revision(&self, cluster: &ClusterModel, member: &MemberModel) -> Revision {
        let written_from = member.unsynced.iter().map(|(index, _)| *index).min().unwrap_or(LogIndex(u64::MAX));
        let is_on_disk = |index, term| index < written_from && cluster.logs.has(member.disk_end, (index, term));
        let newest = self.committed.iter().rfind(|(index, term, _)| is_on_disk(*index, *term));
        newest.map_or(1, |(.., revision)| *revision)
    }

    fn drill(
        &mut self,
        cluster: &ClusterModel,
        machine: MachineId,
        (disk, before): (&Disk, &StoreView),
        draw: u64,
    ) -> Result<(), Finding> {
        let (member, keys) = (&cluster[machine], &self.keys[machine]);
        let Some(config) = &member.config else { return Ok(()) };
        let restored = procedures::back_up_and_restore(before, member.status.term, config, keys, nth(draw, 1));
        compare_restored(before, &restored.map_err(|why| finding!("after a restore of its backup, ").then(why))?)?;
        if let Some(seed) = self.seed.as_ref().filter(|seed| seed.precedes(before)) {
            standby::drill(seed, before, nth(draw, 3)).map_err(|why| finding!("its standby ").then(why))?;
        }
        // Without its peers, the member cannot apply an entry that needs a damaged value.
        if disk.rotten_value_files().next().is_some() {
            self.excuses.count(Excuse::NotForced);
            return Ok(());
        }
        let may_refuse = |reason: &HaltReason| match reason {
            HaltReason::Damaged { .. } => member.is_damaged,
            // Its disk may have a removal that nobody has applied yet.
            HaltReason::Removed => member.is_removed || member.log_end.0 > member.status.applied,
            HaltReason::Foreign { .. } => before.applied() == LogIndex(0) || member.is_installing,
            HaltReason::TooOld { .. } => config.version < CLUSTER_VERSION,
            _ => false,
        };
        let forced =
            procedures::force_new_cluster(disk.clone(), before.founding(), (config, keys), &may_refuse, nth(draw, 2));
        match forced.map_err(|why| finding!("with --force-new-cluster, ").then(why))? {
            Some(forced) => compare_forced(before, &forced, self.durable_revision(cluster, member)),
            None => {
                self.excuses.count(Excuse::NotForced);
                Ok(())
            }
        }
    }
}

fn read(view: &StoreView, request: &ReadRequest) -> Result<Response, Status> {
    execute(view, request, pb::ResponseHeader::default())
}

/// Like [`read`], without the header and its revision.
fn read_body(view: &StoreView, request: &ReadRequest) -> Result<Response, Status> {
    let mut response = read(view, request)?;
    *response.header_mut() = None;
    Ok(response)
}

fn all_keys(revision: Revision) -> ReadRequest {
    let key = Bytes::from_static(&[0]);
    ReadRequest::Range(pb::RangeRequest { key: key.clone(), range_end: key, revision, ..Default::default() })
}

/// What clients can read from a store, except for what a backup leaves out.
pub(super) struct Readable<'a> {
    view: &'a StoreView,
    reads: Vec<(&'static str, ReadRequest, Result<Response, Status>)>,
}

impl Readable<'_> {
    pub fn of(view: &StoreView) -> Readable<'_> {
        let mut reads = vec![
            ("keys", all_keys(0)),
            ("history", ReadRequest::HashKv(pb::HashKvRequest::default())),
            ("users", ReadRequest::UserList),
            ("roles", ReadRequest::RoleList),
        ];
        if let Ok(Response::UserList(listed)) = read(view, &ReadRequest::UserList) {
            let get = |name| ("users", ReadRequest::UserGet(pb::AuthUserGetRequest { name }));
            reads.extend(listed.users.into_iter().map(get));
        }
        if let Ok(Response::RoleList(listed)) = read(view, &ReadRequest::RoleList) {
            let get = |role| ("roles", ReadRequest::RoleGet(pb::AuthRoleGetRequest { role }));
            reads.extend(listed.roles.into_iter().map(get));
        }
        let execute = |(what, request)| {
            let result = read_body(view, &request);
            (what, request, result)
        };
        Readable { view, reads: reads.into_iter().map(execute).collect() }
    }

    /// Names a part in which `other` differs, if there is one.
    pub fn difference(&self, other: &StoreView) -> Option<&'static str> {
        self.differences(other).first().copied()
    }

    fn differences(&self, other: &StoreView) -> Vec<&'static str> {
        let equal = [
            ("compacted revision", self.view.compacted() == other.compacted()),
            ("leases", self.view.leases_after(None).eq(other.leases_after(None))),
            ("auth status", self.view.auth().is_enabled() == other.auth().is_enabled()),
        ];
        let reads = self.reads.iter().map(|(what, request, result)| (*what, *result == read_body(other, request)));
        let revision = ("revision", self.view.revision() == other.revision());
        equal
            .into_iter()
            .chain(reads)
            .chain([revision])
            .filter(|(_, is_equal)| !is_equal)
            .map(|(what, _)| what)
            .collect()
    }
}

/// Checks that clients read the same from both stores.
///
/// # Errors
/// Returns which part of the state differs.
pub fn compare_restored(before: &StoreView, restored: &StoreView) -> Result<(), String> {
    match Readable::of(before).difference(restored) {
        Some(what) => Err(format!("its backup of revision {} restores with different {what}", before.revision())),
        None => Ok(()),
    }
}

/// Checks that `bumped` is compacted at a later revision, and otherwise has what clients read from `before`.
///
/// # Errors
/// Returns which part of the state differs.
pub fn compare_bumped(before: &StoreView, bumped: &StoreView) -> Result<(), String> {
    let revision = bumped.revision();
    if revision <= before.revision() || bumped.compacted() != revision {
        return Err(format!("the bumped revision {revision} is compacted at {}", bumped.compacted()));
    }
    let mut differences = Readable::of(before).differences(bumped);
    differences.retain(|what| !["revision", "history", "compacted revision"].contains(what));
    differences
        .first()
        .map_or(Ok(()), |what| Err(format!("a bump of revision {} changes the {what}", before.revision())))
}

/// Checks that a forced cluster has the revision `durable`, and the keys that its member had before.
fn compare_forced(before: &StoreView, forced: &StoreView, durable: Revision) -> Result<(), Finding> {
    if forced.revision() < durable {
        let kept = forced.revision();
        return Err(finding!("--force-new-cluster keeps revision {kept}")
            .but(Source::Disk, format!("its disk had the committed {durable}"))
            .about_revision(kept));
    }
    let shared = durable.min(before.revision());
    match [before, forced].map(|view| read(view, &all_keys(shared))) {
        [Ok(Response::Range(old)), Ok(Response::Range(new))] if old.kvs != new.kvs => {
            Err(finding!("--force-new-cluster changes the keys of revision {shared}").about_revision(shared))
        }
        _ => Ok(()),
    }
}

impl ModelChecker for RecoveryCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::STATES.with(&[Detail::Wal])
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        match seen.what {
            Observation::Stepped { notes, view, .. } => self.stepped(notes.all(), view),
            Observation::Io { machine, event: IoEvent::Keys(keys) } => self.keys[machine] = keys.clone(),
            Observation::Io { machine, event: IoEvent::Down { disk, status, view } } => {
                let draw = nth(seen.at, machine.word());
                let has_store = status.phase == Phase::Serving && !view.is_unloaded();
                if has_store && self.drills < DRILLS_MAX && permille(draw, DRILLS_PERMILLE) {
                    self.drills += 1;
                    let drilled = catch_unwind(AssertUnwindSafe(|| self.drill(cluster, machine, (disk, view), draw)));
                    let drilled = drilled.unwrap_or_else(|why| Err(finding!("panic: {}", describe::panic(&*why))));
                    let finding = |why| finding!("if only {machine} had survived: ").then(why);
                    return drilled.map_err(|why| finding(why).safety(NAME, seen.at));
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
