//! The operator's machines: their volumes, and their services.

use std::rc::Rc;

use detcd_core::config::CLUSTER_VERSION;
use detcd_sim::disk::Disk;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::Mistake;

use super::{Kept, Operator};
use crate::cluster::maybe_interrupt_start;
use crate::host::executor::spawn;
use crate::host::process::{Death, Process};
pub(super) use crate::service::{CLONED, DIVERGED, MARKED, ROLLED_BACK, Service, Unit};
use crate::service::{UNLISTED, UNREACHABLE};

/// The newest cluster version of the older release.
pub(super) const OLD_VERSION: u64 = CLUSTER_VERSION - 1;

/// The error of a member whose peers know it with another directory.
pub(super) const BOOTSTRAPPED: &str = "has already been bootstrapped";
/// The exit of a removed member.
pub(super) const REMOVED: &str = "Success";
/// The errors of a member that joins, while its peers are down or have not applied the changes.
pub(super) const FAILED_JOINS: &[&str] = &[UNREACHABLE, UNLISTED, BOOTSTRAPPED];
/// The same, if it had begun to join before the cluster was forced.
pub(super) const OUTDATED_JOINS: &[&str] = &[UNREACHABLE, UNLISTED, BOOTSTRAPPED, "was joining has been forced"];
/// The errors of a member that replaces itself, while its peers are down or its volumes are not its own.
const FAILED_REPLACEMENTS: &[&str] = &[UNREACHABLE, BOOTSTRAPPED, "no longer leads to", "--wal-dir: "];
pub(super) const ANY_EXIT: &[&str] = &[""];

impl Unit {
    /// Returns this unit for a member that joins.
    pub fn joining(self) -> Unit {
        Unit { joins: true, exits: FAILED_JOINS, ..self }
    }

    /// Returns this unit with `--auto-replace`.
    pub fn replacing(self) -> Unit {
        Unit { replaces_itself: true, exits: FAILED_REPLACEMENTS, ..self }
    }
}

impl Operator {
    pub(super) fn service(&self, machine: MachineId) -> Rc<Service> {
        self.clients.cluster.service(machine)
    }

    /// Returns the machines whose services are started.
    pub(super) fn started(&self) -> Vec<MachineId> {
        self.clients.cluster.services.borrow().keys().copied().collect()
    }

    pub(super) fn edit(&self, machine: MachineId, change: impl FnOnce(&mut Unit)) {
        change(&mut self.service(machine).unit.borrow_mut());
    }

    pub(super) fn start(self: &Rc<Self>, machine: MachineId, unit: Unit) {
        self.clients.cluster.start_service(machine, unit);
        spawn(Rc::clone(self).monitor(machine, self.service(machine)));
    }

    /// Draws whether the next process on `machine` is interrupted between two of its first disk changes.
    pub(super) fn maybe_interrupt(&self, machine: MachineId) {
        if self.makes(Mistake::InterruptedStep) {
            maybe_interrupt_start(&self.world, machine, 1_000);
        }
    }

    /// Stops a member with SIGTERM, and returns its unit.
    pub(super) async fn stop(&self, machine: MachineId) -> Unit {
        let (unit, world) = (self.disable(machine), &self.world);
        world.lock().machines[machine].terminate(world.now());
        world.wait_until(Nanos::MAX, || world.lock().machines[machine].process.is_none()).await;
        unit
    }

    /// Cuts the power of a member, and returns its unit.
    pub(super) fn power_off(&self, machine: MachineId) -> Unit {
        Process::kill(&self.world, machine, Death::PowerLoss, "lost power");
        self.disable(machine)
    }

    pub(super) fn disable(&self, machine: MachineId) -> Unit {
        self.clients.cluster.disable(machine).expect("the operator has started it")
    }

    /// Waits until the member on `machine` has exited `count` times with `text`.
    pub(super) async fn wait_for_exits(&self, machine: MachineId, text: &str, count: usize) -> Kept {
        let (service, world) = (self.service(machine), &self.world);
        let seen = || service.count_exits(text);
        if world.wait_until(world.now() + world.plan.converge_within_ns, || seen() >= count).await {
            return Ok(());
        }
        Err(format!("{machine} has made {} of {count} exits with \"{text}\"{}", seen(), service.describe_last_exit()))
    }

    /// Gives a stopped machine another volume, and returns the one that it had.
    pub(super) fn swap_volume(&self, machine: MachineId, disk: Disk) -> Disk {
        self.clients.cluster.swap_volume(machine, disk)
    }

    /// Gives a stopped machine an empty volume, and returns the one that it had.
    pub(super) fn wipe(&self, machine: MachineId) -> Disk {
        self.note(format!("gives {machine} an empty volume"));
        self.swap_volume(machine, Disk::default())
    }

    /// Returns the machines on which nothing runs.
    pub(super) fn spares(&self) -> Vec<MachineId> {
        self.world.plan.nodes.machines().filter(|machine| !self.started().contains(machine)).collect()
    }

    pub(super) fn pick_spare(&self) -> Option<MachineId> {
        self.pick(&self.spares())
    }
}
