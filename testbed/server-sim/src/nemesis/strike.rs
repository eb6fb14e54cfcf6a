//! The task that applies one strike other than a partition, and reverts it when the schedule ends it.

use std::rc::Rc;
use std::sync::Arc;

use detcd_sim::faults::{ClusterView as _, Strike};
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth};
use detcd_sim::scenario::FaultKind;
use detcd_sim::scenario::kinds::Victim;
use tokio_util::sync::CancellationToken;

use super::Nemesis;
use crate::host::process::{Death, Process};
use crate::host::volume::Interrupt;
use crate::host::world::{MS, SECOND, State, World};
use crate::pki::Defect;

pub(super) struct StrikeTask {
    pub nemesis: Rc<Nemesis>,
    pub strike: Strike,
    /// Cancelled when the strike is to be reverted.
    pub ended: CancellationToken,
}

impl StrikeTask {
    pub fn world(&self) -> &Arc<World> {
        self.nemesis.world()
    }

    pub async fn run(self) {
        self.nemesis.report(&self.strike, true);
        if self.strike.fault.kind.is_for_programs() {
            self.strike_program().await
        } else if self.world().plan.has_inert_faults {
            self.ended.cancelled().await
        } else {
            self.strike_members().await
        }
        self.nemesis.report(&self.strike, false);
        self.nemesis.tasks.borrow_mut().remove(&self.strike.number);
        self.nemesis.settle();
    }

    async fn strike_members(&self) {
        let Strike { fault, machine, .. } = self.strike;
        let world = self.world();
        let cluster = &self.nemesis.operator.cluster;
        match fault.kind.victim() {
            Victim::Process if fault.kind != FaultKind::Restart => {
                for machine in self.machines() {
                    self.crash(machine).await;
                }
            }
            Victim::Certificate => {
                cluster.certify(machine, Some(Defect::Expired(world.now())));
                self.apply(&mut world.lock());
            }
            _ => self.apply(&mut world.lock()),
        }
        if fault.kind.is_fatal_on_disk() {
            self.keep_down_once_halted().await;
        }
        self.ended.cancelled().await;
        if fault.kind.victim() == Victim::Certificate {
            cluster.certify(machine, None);
        }
        self.revert(&mut world.lock());
        world.scheduler.resume();
    }

    /// Returns the machines that the strike affects.
    fn machines(&self) -> impl Iterator<Item = MachineId> {
        self.world().plan.nodes.machines().filter(|machine| self.strike.affects(*machine))
    }

    /// A crash whose time is not fixed waits up to a second for a moment between two changes to the disk.
    async fn crash(&self, machine: MachineId) {
        let world = self.world();
        let fault = self.strike.fault;
        let is_running = || world.lock().machines[machine].process.is_some();
        if is_running() {
            world.lock().machines[machine].hits.record(fault.kind);
        }
        world.lock().machines[machine].downs += 1;
        if matches!(fault.kind, FaultKind::Crash | FaultKind::Kill) && !fault.is_timed {
            let how = if self.strike.cuts_power() { Interrupt::PowerLoss } else { Interrupt::Kill };
            world.lock().machines[machine].volume.interrupt = Some((below(nth(fault.draw, 2), 30), how));
            world.wait_until(fault.end.min(world.now() + SECOND), || !is_running()).await;
        }
        match self.strike.cuts_power() {
            true => self.cut_power(machine),
            false => Process::kill(world, machine, Death::Exit, "killed"),
        }
        let interface = &mut world.lock().tcp.hosts[machine];
        interface.moves = interface.moves.wrapping_add((fault.kind == FaultKind::NewAddress).into());
    }

    fn cut_power(&self, machine: MachineId) {
        let world = self.world();
        let was_powered = world.lock().tcp.hosts[machine].is_powered;
        Process::kill(world, machine, Death::PowerLoss, "lost power");
        if was_powered && !self.strike.silences_host() {
            world.lock().tcp.power_on(machine);
        }
    }

    /// Keeps the service manager from restarting a member that ends at this fault of its disk, until the strike ends.
    async fn keep_down_once_halted(&self) {
        let world = self.world();
        let machine = self.strike.machine;
        let is_met = || self.nemesis.schedule().is_met(self.strike.number, &**world);
        let has_halted = || is_met() && !world.is_running(machine);
        tokio::select! {
            biased;
            () = self.ended.cancelled() => return,
            _ = world.wait_until(Nanos::MAX, has_halted) => {}
        }
        world.lock().machines[machine].downs += 1;
        if self.strike.cuts_power() {
            self.cut_power(machine);
        }
        self.ended.cancelled().await;
        world.lock().machines[machine].downs -= 1;
    }

    fn apply(&self, state: &mut State) {
        use FaultKind::{DiskStall, NoSpace, Pause, SlowDisk, SyncStall};
        let Strike { fault, machine, variant, .. } = self.strike;
        let now = self.world().now();
        let host = &mut state.machines[machine];
        if matches!(fault.kind, DiskStall | NoSpace | Pause | SlowDisk | SyncStall) {
            host.slowed_until = host.slowed_until.max(fault.end);
        }
        match (fault.kind.victim(), fault.kind) {
            (Victim::Process, FaultKind::Restart) => {
                host.downs += 1;
                host.hits.record(fault.kind);
                host.terminate(now);
            }
            (Victim::Cpu, Pause) => host.pauses += 1,
            (Victim::Disk, _) => host.volume.drive.apply(&self.strike),
            (Victim::Clock, FaultKind::ClockSkew) => host.clock.set_rate(now, self.strike.clock_rate_ppm()),
            (Victim::Clock, FaultKind::ClockStep) => {
                host.clock.step(now, fault.strength * MS);
                if host.process.is_some() {
                    host.hits.record(fault.kind);
                }
            }
            (Victim::Messages, _) => state.tcp.network.impair(self.nemesis.schedule().impairments()),
            (Victim::Clients, _) => state.tcp.hosts[machine].client_cuts += 1,
            (Victim::Memory, FaultKind::LowMemory) => host.memory_faults += 1,
            (Victim::Keys, _) => host.change_key(variant, nth(fault.draw, machine.word())),
            (Victim::Names, FaultKind::SlowDns) => host.dns_delays.push(fault.strength * MS),
            (Victim::Names, FaultKind::WrongDns) => host.dns_errors.extend(variant),
            (Victim::Connections, _) => state.tcp.add_trap(machine, fault, now),
            (Victim::Certificate, _) => state.tcp.hosts[machine].certificate_faults += 1,
            (_, kind) => unreachable!("the server level does not support {}", kind.name()),
        }
    }

    fn revert(&self, state: &mut State) {
        let Strike { fault, machine, variant, .. } = self.strike;
        let world = self.world();
        let host = &mut state.machines[machine];
        match (fault.kind.victim(), fault.kind) {
            (Victim::Process, _) => self.machines().for_each(|machine| state.machines[machine].downs -= 1),
            (Victim::Cpu, _) => host.pauses -= 1,
            (Victim::Disk, kind) => host.volume.drive.revert(kind, world.now(), true),
            (Victim::Clock, FaultKind::ClockSkew) => host.clock.set_rate(world.now(), world.plan.clock_ppm[machine]),
            (Victim::Messages, _) => state.tcp.network.impair(self.nemesis.schedule().impairments()),
            (Victim::Clients, _) => state.tcp.hosts[machine].client_cuts -= 1,
            (Victim::Memory, _) => host.memory_faults -= 1,
            (Victim::Names, FaultKind::SlowDns) => remove_one(&mut host.dns_delays, Some(fault.strength * MS)),
            (Victim::Names, _) => remove_one(&mut host.dns_errors, variant),
            (Victim::Connections, _) => state.tcp.remove_trap(fault.id),
            (Victim::Certificate, _) => state.tcp.hosts[machine].certificate_faults -= 1,
            (_, kind) => assert!(kind.is_instant(), "the server level cannot revert {}", kind.name()),
        }
    }
}

fn remove_one<T: Copy + PartialEq>(list: &mut Vec<T>, value: Option<T>) {
    if let Some(index) = list.iter().position(|it| Some(*it) == value) {
        list.remove(index);
    }
}
