//! One fault on one machine: a task that applies it and reverts it.

use std::rc::Rc;

use detcd_sim::disk::Failing;
use detcd_sim::faults::Episode;
use detcd_sim::faults::partition::flap_ns;
use detcd_sim::faults::targets::Links;
use detcd_sim::history::Nanos;
use detcd_sim::machine::MachineId;
use detcd_sim::network::Impairment;
use detcd_sim::prng::{below, nth, permille};
use detcd_sim::scenario::FaultKind;
use tokio_util::sync::CancellationToken;

use super::{Nemesis, is_healable};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::host::process::{Death, Process};
use crate::host::volume::Interrupt;
use crate::pki::Defect;
use crate::world::{MS, SECOND, State};

pub(super) struct Strike {
    pub nemesis: Rc<Nemesis>,
    pub cluster: Rc<Cluster>,
    pub index: usize,
    pub fault: Episode,
    pub machine: MachineId,
    /// The machine, or `None` if the fault affects the whole cluster.
    pub target: Option<MachineId>,
    pub links: Links,
    pub healed: CancellationToken,
}

impl Strike {
    pub async fn run(&self) {
        let Strike { fault, machine, .. } = *self;
        let world = &self.cluster.world;
        if fault.kind.cuts_links() {
            return self.partition().await;
        }
        self.report(true, Vec::new());
        if fault.kind.is_for_programs() {
            self.strike_program().await;
            return self.report(false, Vec::new());
        }
        match fault.kind {
            FaultKind::Crash | FaultKind::PowerLoss | FaultKind::NewAddress => self.crash().await,
            FaultKind::CertificateExpiry => self.cluster.certify(machine, Some(Defect::Expired(world.now()))),
            _ => self.apply(&mut world.lock()),
        }
        self.last_until(fault.end).await;
        match fault.kind {
            FaultKind::CertificateExpiry => self.cluster.certify(machine, None),
            _ => self.revert(&mut world.lock()),
        }
        world.scheduler.resume();
        self.report(false, Vec::new());
    }

    /// Waits until `end`, or until the cluster is healed.
    pub async fn last_until(&self, end: Nanos) {
        tokio::select! {
            biased;
            () = self.healed.cancelled(), if is_healable(self.fault.kind) => {}
            () = self.cluster.world.sleep_until(end), if end < Nanos::MAX => {}
        }
    }

    fn report(&self, is_active: bool, cut: Links) {
        let Strike { index, fault, target: machine, .. } = *self;
        self.cluster.world.emit(Event::Fault { index, fault, machine, is_active, cut });
    }

    async fn partition(&self) {
        let (world, fault, links) = (&self.cluster.world, &self.fault, &self.links);
        let flip =
            |flips| if fault.flap_ns > 0 { fault.end.min(world.now() + flap_ns(fault, flips)) } else { fault.end };
        for flips in (0..).step_by(2).take_while(|_| world.now() < fault.end && !self.healed.is_cancelled()) {
            links.iter().for_each(|(from, to)| world.lock().tcp.network.cut(*from, *to));
            self.report(true, links.clone());
            self.last_until(flip(flips)).await;
            links.iter().for_each(|(from, to)| world.lock().tcp.network.mend(*from, *to));
            self.report(false, Vec::new());
            self.last_until(flip(flips + 1)).await;
        }
    }

    /// A crash whose time is not fixed waits up to a second for a moment between two changes to the disk.
    async fn crash(&self) {
        let Strike { fault, machine, .. } = *self;
        let world = &self.cluster.world;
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
        let (fault, now) = (self.fault, self.cluster.world.now());
        let (host, heads) = (&mut state.machines[self.machine], permille(nth(fault.draw, 1), 500));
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
            SlowDisk => drive.slow_down(fault.strength, fault.end),
            DiskStall => drive.stall(fault.end),
            SyncStall => drive.hold_next_sync(fault.end),
            NoSpace => {
                drive.no_space += 1;
                drive.disk.fill(heads);
            }
            FaultKind::WriteError | FaultKind::SyncError => {
                drive.disk.fail_next(Some(Failing { is_sync: fault.kind == FaultKind::SyncError, reverts: heads }));
            }
            ClockSkew if heads => host.clock.set_rate(now, 1_000_000 + fault.strength * 1_000),
            ClockSkew => host.clock.set_rate(now, 1_000_000 - fault.strength * 1_000),
            FaultKind::ClockStep => host.clock.step(now, fault.strength * MS),
            FaultKind::Loss => self.impair(state, Some(Impairment { loss_permille: fault.strength, delay_ns: 0 })),
            FaultKind::Delay => {
                self.impair(state, Some(Impairment { loss_permille: 0, delay_ns: fault.strength * MS }))
            }
            FaultKind::ClientCut => state.tcp.hosts[self.machine].client_cuts += 1,
            FaultKind::LowMemory => host.memory_faults += 1,
            FaultKind::KeyChange => host.change_key(nth(fault.draw, self.machine.word())),
            FaultKind::SlowDns => host.dns_delays.push(fault.strength * MS),
            FaultKind::WrongDns => host.dns_errors.push(fault.draw),
            FaultKind::ConnectionReset
            | FaultKind::ConnectionStall
            | FaultKind::HalfClose
            | FaultKind::ConnectionVanish => state.tcp.add_trap(self.machine, fault),
            kind => unreachable!("the server level does not support {}", kind.name()),
        }
    }

    fn revert(&self, state: &mut State) {
        let (fault, world) = (self.fault, &self.cluster.world);
        let host = &mut state.machines[self.machine];
        let remove = |list: &mut Vec<u64>, value| list.iter().position(|it| *it == value).map(|at| list.remove(at));
        match fault.kind {
            FaultKind::Crash | FaultKind::PowerLoss | FaultKind::NewAddress | FaultKind::Restart => host.downs -= 1,
            FaultKind::Pause => host.pauses -= 1,
            FaultKind::SlowDisk => host.volume.drive.speed_up(world.now()),
            FaultKind::SyncStall => host.volume.drive.hold_next_sync(0),
            FaultKind::NoSpace => host.volume.drive.no_space -= 1,
            FaultKind::WriteError | FaultKind::SyncError => _ = host.volume.drive.disk.fail_next(None),
            FaultKind::ClockSkew => host.clock.set_rate(world.now(), world.plan.clock_ppm[self.machine]),
            FaultKind::Loss | FaultKind::Delay => self.impair(state, None),
            FaultKind::ClientCut => state.tcp.hosts[self.machine].client_cuts -= 1,
            FaultKind::LowMemory => host.memory_faults -= 1,
            FaultKind::SlowDns => _ = remove(&mut host.dns_delays, fault.strength * MS),
            FaultKind::WrongDns => _ = remove(&mut host.dns_errors, fault.draw),
            _ => state.tcp.remove_trap(fault.id),
        }
    }

    /// Sets or removes this fault's share of the loss and delay.
    fn impair(&self, state: &mut State, impairment: Option<Impairment>) {
        let key = (self.fault.id, self.target);
        match impairment {
            Some(impairment) => state.impairments.insert(key, impairment),
            None => state.impairments.remove(&key),
        };
        state.tcp.network.impair(state.impairments.iter().map(|((_, machine), impairment)| (*machine, *impairment)));
    }
}
