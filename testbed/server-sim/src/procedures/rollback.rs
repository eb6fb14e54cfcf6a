//! Disks that return from snapshots, and the replacement of members whose data is not their cluster's.

use std::collections::BTreeSet;
use std::rc::Rc;

use detcd_core::Role;
use detcd_core::types::Term;
use detcd_history::operator::Seen;
use detcd_sim::disk::Disk;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::below;

use super::disks::keys_in;
use super::services::{CLONED, DIVERGED, MARKED, ROLLED_BACK, Unit};
use super::{Kept, Operator};
use crate::host::world::{Machine, SECOND, sleep};

/// How long members that can communicate may be ready with different data.
const DETECTION_TIME: Nanos = 10 * SECOND;
/// Enough writes for a checkpoint in some runs.
const BURST_WRITES_MAX: u64 = 200;

struct DiskSnapshot {
    machine: MachineId,
    taken_at: Nanos,
    disk: Disk,
}

impl Operator {
    /// Rolls back one disk or all of them. Only a rollback that goes undetected may lose writes. A member with other
    /// data than a quorum's stops, and the quorum keeps serving.
    pub(super) async fn roll_back(self: &Rc<Self>) -> Kept {
        self.grow_to(3).await?;
        let cluster = self.cluster.get().number;
        let members = self.shuffled(self.world.members());
        let (rolled_back, intact) = members.split_at(if self.chance(500) { 1 } else { members.len() });
        let mut snapshots = Vec::new();
        for machine in rolled_back.iter().copied() {
            let disk = self.world.lock().machines[machine].volume.drive.disk.clone();
            snapshots.push(DiskSnapshot { machine, taken_at: self.world.now(), disk });
            self.age_cluster(&members).await?;
        }
        intact.iter().for_each(|machine| self.edit(*machine, |unit| unit.exits = &[DIVERGED]));
        // Without this member, the last writes depend on the disk that will lose them.
        let lagging = if self.chance(600) { self.pick(intact) } else { None };
        let stopped = self.power_off_all(lagging.as_slice());
        self.write_burst(members[0]).await?;

        let leadership = self.leadership(intact);
        self.power_off_all(rolled_back);
        for DiskSnapshot { machine, taken_at, disk } in snapshots {
            self.note(format!("rolls back the disk of {machine}"));
            self.swap_volume(machine, disk);
            self.report(Seen::RolledBack { cluster, machine, to: taken_at });
        }
        let survey = self.survey_disks(members.iter().map(|machine| vec![*machine]).collect());
        let running: Vec<MachineId> = intact.iter().copied().filter(|it| Some(*it) != lagging).collect();
        self.report(Seen::Held { cluster, keys: self.applied_by(&running) });
        let unit = Unit { replaces_itself: self.chance(400), exits: MARKED, ..self.unit(&members) };
        self.start_in_any_order(rolled_back.iter().map(|machine| (*machine, unit.clone())).collect()).await;
        let returned_at = self.world.now();
        self.pause(if self.chance(500) { 2 * SECOND } else { 8 * SECOND }).await;
        // A leader resigns without a quorum, so one whose quorum needs the rolled-back member has heard from it.
        if let Some((leader, _)) = leadership
            && running.len() <= members.len() / 2
            && self.world.now() - returned_at > 3 * self.world.election_timeout(leader)
            && self.leadership(intact) == leadership
        {
            self.report(Seen::RollbackDetected { cluster, machine: rolled_back[0] });
        }
        // The members with the last writes may be down when the lagging one returns.
        let rebooting = self.power_off_all(if self.chance(600) { &running } else { &[] });
        if !rebooting.is_empty() {
            self.report(Seen::Held { cluster, keys: BTreeSet::new() });
        }
        self.start_in_any_order(stopped).await;
        self.pause(8 * SECOND).await;
        self.start_in_any_order(rebooting).await;
        sleep(DETECTION_TIME).await;
        drop(survey);
        self.report(Seen::Reunited { cluster });
        self.replace_marked().await
    }

    /// Returns the keys that those of `machines` have applied which serve, and are under no fault.
    fn applied_by(&self, machines: &[MachineId]) -> BTreeSet<u64> {
        let state = self.world.lock();
        let hosts = machines.iter().map(|machine| &state.machines[*machine]);
        let is_calm = |host: &&Machine| host.downs == 0 && host.pauses == 0 && host.slowed_until <= self.world.now();
        let serving = hosts.filter(|host| host.process.is_some() && host.is_ready).filter(is_calm);
        serving.flat_map(|host| keys_in(&host.view)).collect()
    }

    /// Returns the newest leader among `machines`, and its term.
    fn leadership(&self, machines: &[MachineId]) -> Option<(MachineId, Term)> {
        let status = |machine: &MachineId| Some((*machine, self.world.lock().machines[*machine].status?));
        let leaders = machines.iter().filter_map(status).filter(|(_, status)| status.role == Role::Leader);
        leaders.map(|(machine, status)| (machine, status.term)).max_by_key(|(_, term)| *term)
    }

    /// Lets the log grow, and sometimes the term.
    async fn age_cluster(self: &Rc<Self>, members: &[MachineId]) -> Kept {
        while self.chance(350) {
            self.start_in_any_order(self.power_off_all(members)).await;
            self.wait_for_members().await?;
        }
        if self.chance(600) { self.write_burst(members[0]).await } else { Ok(()) }
    }

    pub(super) async fn write_burst(&self, machine: MachineId) -> Kept {
        let burst = async || {
            let mut session = self.connect(machine).await?;
            for _ in 0..=below(self.draw(), BURST_WRITES_MAX) {
                self.write(&mut session).await?;
            }
            Ok(())
        };
        self.retry(burst).await
    }

    /// Waits until each member serves or has exited because of its data, and follows the advice of those that have.
    pub(super) async fn replace_marked(self: &Rc<Self>) -> Kept {
        let mut marked = Vec::new();
        for machine in self.world.members() {
            let service = self.service(machine);
            let needs_operator = if service.unit.borrow().replaces_itself { &[DIVERGED] } else { MARKED };
            let outcome = async || match needs_operator.iter().find(|text| service.count_exits(text) > 0) {
                Some(text) => Ok(Some(*text)),
                None => self.probe_and_write(machine).await.map(|()| None),
            };
            if let Some(text) = self.retry(outcome).await.map_err(|error| error + &service.describe_last_exit())? {
                self.wait_for_exits(machine, text, service.count_exits(text) + 1).await?;
                self.world.mark(match text {
                    ROLLED_BACK => "operator: a rolled-back member stayed down",
                    CLONED => "operator: a cloned member stayed down",
                    _ => "operator: a diverged member stayed down",
                });
                marked.push(machine);
            }
            service.exits.take();
            self.edit(machine, |unit| unit.replaces_itself = false);
        }
        let ids: Vec<u64> = marked.iter().map(|machine| self.dismiss(*machine)).collect();
        for (machine, id) in marked.iter().zip(ids) {
            self.stop(*machine).await;
            self.remove(id).await?;
        }
        for machine in marked {
            self.join(machine).await?;
        }
        self.settle().await
    }
}
