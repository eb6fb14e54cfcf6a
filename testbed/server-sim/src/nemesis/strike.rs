//! The task that applies one strike other than a partition, and reverts it when the schedule ends it.

use std::rc::Rc;
use std::sync::Arc;

use detcd_sim::disk::Failing;
use detcd_sim::faults::Strike;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth, permille};
use detcd_sim::scenario::FaultKind;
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
        let hits_before = self.disk_hits();
        if self.strike.fault.kind.is_for_programs() {
            self.strike_program().await
        } else {
            self.strike_members().await
        }
        if hits_before.is_some() && hits_before == self.disk_hits() {
            self.nemesis.driver.borrow_mut().dismiss(&self.strike, "it met no disk operation");
        }
        self.nemesis.report(&self.strike, false);
        self.nemesis.tasks.borrow_mut().remove(&self.strike.number);
    }

    fn disk_hits(&self) -> Option<u64> {
        self.world().lock().machines[self.strike.machine].volume.drive.met.hits_of(self.strike.fault.kind)
    }

    async fn strike_members(&self) {
        let Strike { fault, machine, .. } = self.strike;
        let (world, cluster) = (self.world(), &self.nemesis.operator.cluster);
        match fault.kind {
            FaultKind::Crash | FaultKind::PowerLoss | FaultKind::NewAddress => {
                for machine in self.machines() {
                    self.crash(machine).await;
                }
            }
            FaultKind::CertificateExpiry => cluster.certify(machine, Some(Defect::Expired(world.now()))),
            _ => self.apply(&mut world.lock()),
        }
        self.ended.cancelled().await;
        match fault.kind {
            FaultKind::CertificateExpiry => cluster.certify(machine, None),
            _ => self.revert(&mut world.lock()),
        }
        world.scheduler.resume();
    }

    /// Returns the machines that the strike affects.
    fn machines(&self) -> impl Iterator<Item = MachineId> {
        self.world().plan.nodes.machines().filter(|machine| self.strike.affects(*machine))
    }

    /// A crash whose time is not fixed waits up to a second for a moment between two changes to the disk.
    async fn crash(&self, machine: MachineId) {
        let (world, fault) = (self.world(), self.strike.fault);
        let loses_power = fault.kind != FaultKind::Crash || permille(nth(fault.draw, 1), 750);
        world.lock().machines[machine].downs += 1;
        if fault.kind == FaultKind::Crash && !fault.is_timed {
            let how = if loses_power { Interrupt::PowerLoss } else { Interrupt::Kill };
            world.lock().machines[machine].volume.interrupt = Some((below(nth(fault.draw, 2), 30), how));
            let deadline = fault.end.min(world.now() + SECOND);
            world.wait_until(deadline, || world.lock().machines[machine].process.is_none()).await;
        }
        match loses_power {
            true => Process::kill(world, machine, Death::PowerLoss, "lost power"),
            false => Process::kill(world, machine, Death::Exit, "killed"),
        }
        let interface = &mut world.lock().tcp.hosts[machine];
        interface.moves = interface.moves.wrapping_add((fault.kind == FaultKind::NewAddress).into());
    }

    fn apply(&self, state: &mut State) {
        use FaultKind::{ClockSkew, DiskStall, NoSpace, Pause, SlowDisk, SyncStall};
        let (fault, machine, now) = (self.strike.fault, self.strike.machine, self.world().now());
        let (host, coin) = (&mut state.machines[machine], permille(nth(fault.draw, 1), 500));
        if matches!(fault.kind, DiskStall | NoSpace | Pause | SlowDisk | SyncStall) {
            host.slowed_until = host.slowed_until.max(fault.end);
        }
        let drive = &mut host.volume.drive;
        match fault.kind {
            FaultKind::Restart => {
                host.downs += 1;
                host.terminate(now);
            }
            Pause => host.pauses += 1,
            SlowDisk => drive.slow_down_by(&fault),
            DiskStall => drive.stall(fault.end),
            SyncStall => drive.hold_next_sync(fault.end),
            NoSpace => {
                drive.no_space += 1;
                drive.disk.fill(coin);
            }
            FaultKind::WriteError | FaultKind::SyncError => {
                drive.disk.fail_next(Some(Failing { is_sync: fault.kind == FaultKind::SyncError, reverts: coin }));
            }
            ClockSkew if coin => host.clock.set_rate(now, 1_000_000 + fault.strength * 1_000),
            ClockSkew => host.clock.set_rate(now, 1_000_000 - fault.strength * 1_000),
            FaultKind::ClockStep => host.clock.step(now, fault.strength * MS),
            FaultKind::Loss | FaultKind::Delay => state.tcp.network.impair(self.nemesis.schedule().impairments()),
            FaultKind::ClientCut => state.tcp.hosts[machine].client_cuts += 1,
            FaultKind::LowMemory => host.memory_faults += 1,
            FaultKind::KeyChange => host.change_key(nth(fault.draw, machine.word())),
            FaultKind::SlowDns => host.dns_delays.push(fault.strength * MS),
            FaultKind::WrongDns => host.dns_errors.push(fault.draw),
            FaultKind::ConnectionReset
            | FaultKind::ConnectionStall
            | FaultKind::HalfClose
            | FaultKind::ConnectionVanish => state.tcp.add_trap(machine, fault),
            kind => unreachable!("the server level does not support {}", kind.name()),
        }
    }

    fn revert(&self, state: &mut State) {
        let (fault, machine, world) = (self.strike.fault, self.strike.machine, self.world());
        let host = &mut state.machines[machine];
        let remove = |list: &mut Vec<u64>, value| list.iter().position(|it| *it == value).map(|at| list.remove(at));
        match fault.kind {
            FaultKind::Crash | FaultKind::PowerLoss | FaultKind::NewAddress | FaultKind::Restart => {
                self.machines().for_each(|machine| state.machines[machine].downs -= 1);
            }
            FaultKind::Pause => host.pauses -= 1,
            FaultKind::SlowDisk => host.volume.drive.speed_up(world.now()),
            FaultKind::SyncStall => host.volume.drive.hold_next_sync(0),
            FaultKind::NoSpace => host.volume.drive.no_space -= 1,
            FaultKind::WriteError | FaultKind::SyncError => _ = host.volume.drive.disk.fail_next(None),
            FaultKind::ClockSkew => host.clock.set_rate(world.now(), world.plan.clock_ppm[machine]),
            FaultKind::Loss | FaultKind::Delay => state.tcp.network.impair(self.nemesis.schedule().impairments()),
            FaultKind::ClientCut => state.tcp.hosts[machine].client_cuts -= 1,
            FaultKind::LowMemory => host.memory_faults -= 1,
            FaultKind::SlowDns => _ = remove(&mut host.dns_delays, fault.strength * MS),
            FaultKind::WrongDns => _ = remove(&mut host.dns_errors, fault.draw),
            _ => state.tcp.remove_trap(fault.id),
        }
    }
}
