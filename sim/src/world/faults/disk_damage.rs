//! Injects disk corruption, and checks that a member refuses to start or enters repair only if its disk was corrupted.

use detcd_core::HaltReason;

use super::nemesis::ActiveFault;
use crate::check::ViolationKind;
use crate::disk::{Damage, MARKS_FILE};
use crate::faults::Episode;
use crate::machine::MachineId;
use crate::mark::Mark;
use crate::observe::Observation;
use crate::prng::nth;
use crate::world::World;
use crate::world::cluster::host::Host;
use crate::world::cluster::start_stop::Death;

impl World<'_> {
    /// The member's machine loses power, and its disk is damaged; none if it may not be, or cannot.
    pub(in crate::world) fn damage_disk(&mut self, machine: MachineId, fault: &Episode) -> Option<ActiveFault> {
        let host = &self.cluster[machine];
        let others = self.cluster.hosts.iter().filter(|other| other.drive.damages.are_there()).count() as u64;
        let within_budget = host.drive.damages.are_there() || others < self.run.plan.disk.damaged_members_max;
        // What is damaged before the member has looked at the damage before could take away what gives that away.
        if !within_budget || host.drive.damages.are_open(host.process.boot) {
            return None;
        }
        let damage = fault.kind.damage().expect("it damages disks");
        let (is_emptied, is_known) = (damage == Damage::Everything, self.is_directory_known(machine));
        let is_whole = |other: MachineId| other != machine && !self.cluster[other].drive.damages.are_there();
        // Any other wipe can lose writes, whatever the members do. A sole initial member would bootstrap a new cluster.
        let is_detected = self.run.plan.nodes[machine].joins || is_known && self.run.plan.founders > 1;
        // So can one before the cluster has an incarnation ID, for which it waits until a late member has started.
        let has_id = |host: &Host| host.process.node.as_ref().is_some_and(|node| node.view().founding() != 0);
        let is_detected = is_detected && (self.cluster.late_start.is_none() || self.cluster.hosts.iter().any(has_id));
        if is_emptied && !(is_detected && self.cluster.is_quorum(is_whole)) {
            return None;
        }
        self.expect_repair_or_refusal(machine);
        let struck = self.take_down(vec![machine], Death::Power);
        let host = &mut self.cluster[machine];
        if let Some(what) = host.drive.suffer(damage, nth(fault.draw, 3), host.process.boot) {
            self.run.record.say(|| what);
            self.run.observe(Observation::Damaged { machine, is_emptied, is_known });
        } else {
            self.run.record.say(|| "and its disk keeps everything".into());
        }
        Some(struck)
    }

    /// Returns whether all other members know the ID of the data directory on `machine`.
    fn is_directory_known(&self, machine: MachineId) -> bool {
        let own = self.cluster.members.on(machine);
        let mut others = self.cluster.machines().filter(|other| *other != machine).map(|other| &self.cluster[other]);
        let knows = |host: &Host| host.process.node.as_ref().is_some_and(|node| node.view().directory_of(own) != 0);
        others.all(|host| host.drive.damages.is_emptied || knows(host))
    }

    /// The member says that others know more of it than its disk does, which was emptied. It stays down for good.
    pub(in crate::world) fn refused_as_emptied(&mut self, machine: MachineId, reason: &HaltReason) {
        self.stays_down(machine, reason, "go on", Mark::EmptiedDiskRefused);
    }

    /// The member says that its disk is damaged. If it is, and there, the member stays down for good.
    pub(in crate::world) fn refused(&mut self, machine: MachineId, reason: &HaltReason, (named, offset): (&str, u64)) {
        let host = &self.cluster[machine];
        let is_there = |file: &str| host.drive.damages.files.iter().any(|damaged| &**damaged == file);
        // The checksums are one chain, so that what is missing at the end of a segment shows at the start of the next.
        let is_start = offset == 0 && named.ends_with(".wal");
        if !is_there(named) && !is_there(MARKS_FILE) && !is_start {
            let detail = format!("{machine} halted, and nothing is wrong with that file: {reason}");
            self.run.fail(ViolationKind::Crash, "no-halt", detail);
            return;
        }
        if !is_there(MARKS_FILE) && self.configurations.take_repairable(machine) == Some(true) {
            let detail = format!("{machine} halted, although its peers could repair it: {reason}");
            return self.run.fail(ViolationKind::Crash, "no-halt", detail);
        }
        self.stays_down(machine, reason, "start", Mark::DamagedDiskRefused);
    }

    /// The member rightly refuses to do `what`, and the others do without it from now on.
    fn stays_down(&mut self, machine: MachineId, reason: &HaltReason, what: &str, mark: Mark) {
        let host = &mut self.cluster[machine];
        host.drive.damages.refusal = Some(reason.to_string());
        host.faults.downs += 1;
        self.run.record.say(|| format!("{machine} refuses to {what}: {reason}"));
        self.run.mark(mark);
        self.kill(machine, Death::Process);
        self.do_without(machine);
    }

    /// The member says that its disk may have lost what it had acknowledged. A disk that kept its promises never gives
    /// that impression, whatever a crash left of what was not synced.
    pub(in crate::world) fn repairs(&mut self, machine: MachineId) {
        if !self.cluster[machine].drive.damages.may_lack {
            let detail = format!("{machine} is in repair, and nothing was wrong with its disk since it last served");
            self.run.fail(ViolationKind::Crash, "no-halt", detail);
        }
        if self.configurations.take_repairable(machine) == Some(false) {
            let detail = format!("{machine} discarded data for a repair, although no leader can be elected without it");
            self.run.fail(ViolationKind::Safety, "durability", detail);
        }
    }
}
