//! Injects disk corruption.

use detcd_core::StoreView;

use crate::disk::Damage;
use crate::faults::Strike;
use crate::machine::MachineId;
use crate::observe::Observation;
use crate::prng::nth;
use crate::scenario::Variant;
use crate::world::World;
use crate::world::cluster::host::Host;
use crate::world::cluster::start_stop::Death;

/// How many positions a timed fault tries.
const TIMED_ATTEMPTS: u64 = 32;

impl World<'_> {
    /// Cuts the power of the target and corrupts its disk. Does nothing, and says why, if that would exceed the
    /// fault model that the cluster must survive.
    pub(super) fn damage_disk(&mut self, strike: &Strike) -> Result<(), &'static str> {
        let Strike { fault, machine, .. } = *strike;
        let host = &self.cluster[machine];
        let others = self.cluster.hosts.iter().filter(|other| other.drive.damages.are_there()).count() as u64;
        let within_budget = host.drive.damages.are_there() || others < self.run.plan.disk.damaged_members_max;
        if !within_budget {
            return Err("`disk.damaged_members_max` was reached");
        }
        // A second corruption before the member has read its disk could destroy the evidence of the first.
        if host.drive.damages.are_open(host.process.boot) {
            return Err("the member had not read its disk since the last corruption");
        }
        let damage = fault.kind.damage().expect("it damages disks");
        let is_emptied = damage == Damage::Everything;
        let is_known = self.is_directory_known(machine);
        let is_whole = |other: MachineId| other != machine && !self.cluster[other].drive.damages.are_there();
        // Any other wipe can lose writes, whatever the members do. A sole initial member would bootstrap a new cluster.
        let is_detected = self.run.plan.nodes[machine].joins || is_known && self.run.plan.founders > 1;
        // So can one before the cluster has an incarnation ID, for which it waits until a late member has started.
        let has_id = |host: &Host| host.process.node.as_ref().is_some_and(|node| node.view().founding() != 0);
        let is_detected = is_detected && (self.cluster.late_start.is_none() || self.cluster.hosts.iter().any(has_id));
        let needs_quorum = is_emptied || self.run.now() < self.run.plan.intact_quorum_until;
        if is_emptied && !is_detected {
            return Err("the other members could not have detected the empty disk");
        }
        if needs_quorum && !self.cluster.is_quorum(is_whole) {
            return Err("no quorum of intact disks would have remained");
        }
        self.report_before_damage(machine);
        self.keep_down(strike, vec![machine], Death::Power);
        // A position may have no data whose damage could be detected.
        let attempts = if fault.is_timed { TIMED_ATTEMPTS } else { 1 };
        let mut draws = (0..attempts).map(|attempt| nth(fault.draw, 3 + attempt));
        if draws.any(|draw| self.inflict(machine, damage, strike.variant, draw, is_known)) {
            self.cluster[machine].hits.record(fault.kind);
        } else {
            self.run.record.say(|| "and its disk keeps everything".into());
            self.nemesis.schedule.dismiss(strike, "the member lost power, but its disk had no such data to corrupt");
        }
        Ok(())
    }

    /// Empties the disk of a member that is down, and that was wiped before.
    pub(in crate::world) fn wipe_again(&mut self, machine: MachineId) {
        self.inflict(machine, Damage::Everything, None, 0, true);
    }

    /// Returns whether the disk had anything to damage.
    fn inflict(
        &mut self,
        machine: MachineId,
        damage: Damage,
        variant: Option<Variant>,
        draw: u64,
        is_known: bool,
    ) -> bool {
        let host = &mut self.cluster[machine];
        let is_emptied = damage == Damage::Everything;
        let Some(what) = host.drive.suffer_as(damage, variant, draw, host.process.boot) else { return false };
        self.run.record.say(|| what);
        self.run.observe(Observation::Damaged { machine, is_emptied, is_known });
        self.cluster.membership.is_excluded[machine] |= is_emptied && self.cluster.membership.binds;
        true
    }

    /// Returns whether all other members would tell a new data directory on `machine` from the present one.
    fn is_directory_known(&self, machine: MachineId) -> bool {
        let own = self.cluster.members.on(machine);
        let mut others = self.cluster.machines().filter(|other| *other != machine).map(|other| &self.cluster[other]);
        let knows = |view: StoreView| view.binds() || view.directory_of(own) != 0;
        let knows = |host: &Host| host.process.node.as_ref().is_some_and(|node| knows(node.view()));
        others.all(|host| host.drive.damages.is_emptied || knows(host))
    }
}
