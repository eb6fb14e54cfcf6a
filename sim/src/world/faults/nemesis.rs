//! The nemesis: applies each fault when it starts, and reverts it when it ends.

use std::collections::BTreeMap;

use super::aiming::Aiming;
use super::crash_trigger::DelayedCrash;
use super::partition::Partition;
use super::targeting::Script;
use crate::disk::Failing;
use crate::faults::Episode;
use crate::machine::MachineId;
use crate::network::{Impairment, Network};
use crate::observe::KernelEvent;
use crate::plan::Plan;
use crate::prng::{Domain, below, nth, permille};
use crate::scenario::FaultKind;
use crate::tag;
use crate::world::World;
use crate::world::cluster::start_stop::Death;
use crate::world::event::Event;

const MS: u64 = 1_000_000;

/// The effect of an active fault, which is reverted when the fault ends.
#[derive(Debug)]
pub(in crate::world) enum ActiveFault {
    Links(Partition),
    Down(Vec<MachineId>),
    Paused(MachineId),
    WokenLate(MachineId),
    SlowDisk(MachineId),
    StalledDisk,
    StalledSync(MachineId),
    FullDisk(MachineId),
    /// The member, and whether it has halted over it.
    FailingDisk(MachineId, bool),
    Clock(MachineId),
    /// Loss or delay on the links of one machine, or on all links.
    Impaired(Option<MachineId>, Impairment),
    Clients(MachineId),
    LowMemory(MachineId),
}

/// The state of all active faults.
#[derive(Debug, Default)]
pub(in crate::world) struct Nemesis {
    /// What each fault of the plan does at present.
    pub struck: Vec<Option<ActiveFault>>,
    /// Those that wait, or have waited, for their moment.
    pub delayed: BTreeMap<usize, DelayedCrash>,
    pub script: Script,
    pub aiming: Aiming,
    /// Where those are that are on, and what there was to meet before them, unless they met something at once.
    pub uncounted: BTreeMap<usize, (MachineId, Option<u64>)>,
}

impl Nemesis {
    pub fn new(plan: &Plan) -> Nemesis {
        let struck = plan.faults.iter().map(|_| None).collect();
        Nemesis { struck, ..Nemesis::default() }
    }

    /// What all faults that are on do.
    pub fn present(&self) -> impl Iterator<Item = &ActiveFault> {
        self.struck.iter().flatten()
    }

    /// Applies the active `loss` and `delay` faults to the network.
    fn impair(&self, network: &mut Network) {
        network.impair(self.present().filter_map(|fault| match fault {
            ActiveFault::Impaired(machine, impairment) => Some((*machine, *impairment)),
            _ => None,
        }));
    }
}

impl World<'_> {
    pub(in crate::world) fn fault_starts(&mut self, index: usize) {
        let fault = self.run.plan.faults[index];
        let found = match self.nemesis.delayed.get(&index) {
            Some(DelayedCrash::Over) => None,
            Some(DelayedCrash::For(machine)) => Some(*machine),
            None => self.find(&fault),
        };
        if let Some(machine) = found {
            self.fault_strikes(machine, index);
        }
    }

    pub(in crate::world) fn fault_strikes(&mut self, machine: MachineId, index: usize) {
        let fault = self.run.plan.faults[index];
        self.run.begin(tag::FAULT_START, self.target_of(&fault, machine));
        self.run.record.number(fault.id);
        self.run.record.say(|| {
            let ms = (fault.end - fault.start) / MS;
            let strength = fault.kind.strengths().map_or(String::new(), |_| format!(", strength {}", fault.strength));
            format!("FAULT {} (number {}) for {ms} ms{strength}", fault.kind.name(), fault.id)
        });
        if let Some(delayed) = self.nemesis.delayed.get_mut(&index) {
            *delayed = DelayedCrash::Over;
        } else if self.delay_crash(machine, index) {
            return;
        }
        let met = (!self.meets_at_once(fault.kind, machine)).then(|| self.met(fault.kind, machine));
        if fault.kind == FaultKind::ClockStep {
            self.cluster.step_clock(&mut self.run, machine, fault.strength * MS);
        } else if fault.kind == FaultKind::KeyChange {
            self.change_key(machine, fault.draw);
        } else {
            let Some(struck) = self.strike(machine, index) else {
                self.run.record.say(|| "which changes nothing".into());
                return;
            };
            self.nemesis.struck[index] = Some(struck);
            self.nemesis.impair(&mut self.cluster.network);
            self.run.at(self.end_of(&fault), Event::FaultEnd { index });
        }
        self.run.record.fault(self.run.now(), index, fault.kind, true);
        self.nemesis.uncounted.insert(index, (machine, met));
        if fault.kind.is_instant() {
            self.count_fault(index);
        }
        // A key change excuses no delay.
        if fault.kind != FaultKind::KeyChange {
            self.report_conditions();
        }
    }

    /// Returns the machine that was drawn for a fault, or `None` if the fault affects the whole cluster.
    fn target_of(&self, fault: &Episode, drawn: MachineId) -> Option<MachineId> {
        Some(drawn).filter(|_| !self.run.plan.templates[fault.list()].affects_all())
    }

    /// The fault strikes; none if it changes nothing that would have to be undone.
    fn strike(&mut self, machine: MachineId, index: usize) -> Option<ActiveFault> {
        let fault = self.run.plan.faults[index];
        if fault.kind.cuts_links() {
            return self.part(machine, index).map(ActiveFault::Links);
        }
        match fault.kind {
            FaultKind::Crash => {
                let death = if permille(nth(fault.draw, 1), 750) { Death::Power } else { Death::Process };
                Some(self.take_down(vec![machine], death))
            }
            FaultKind::RotTail | FaultKind::Rot | FaultKind::MisdirectedWrite | FaultKind::Wipe => {
                self.damage_disk(machine, &fault)
            }
            FaultKind::PowerLoss => Some(self.take_down(self.cluster.machines().collect(), Death::Power)),
            FaultKind::Restart => {
                if !self.cluster[machine].is_up() || self.cluster[machine].faults.is_paused() {
                    return None;
                }
                self.cluster[machine].faults.downs += 1;
                self.ask_to_stop(machine);
                Some(ActiveFault::Down(vec![machine]))
            }
            FaultKind::Pause => {
                self.cluster[machine].faults.pause();
                Some(ActiveFault::Paused(machine))
            }
            FaultKind::LateWakeups => {
                self.cluster[machine].wakeups.delay(fault.strength * MS, fault.end);
                Some(ActiveFault::WokenLate(machine))
            }
            FaultKind::ClockSkew => {
                let skew_ppm = fault.strength * 1_000;
                let is_fast = permille(nth(fault.draw, 1), 500);
                let rate_ppm = if is_fast { 1_000_000 + skew_ppm } else { 1_000_000 - skew_ppm };
                self.cluster.set_clock_rate(&mut self.run, machine, rate_ppm);
                Some(ActiveFault::Clock(machine))
            }
            FaultKind::Loss => {
                let impairment = Impairment { loss_permille: fault.strength, delay_ns: 0 };
                Some(ActiveFault::Impaired(self.target_of(&fault, machine), impairment))
            }
            FaultKind::Delay => {
                let impairment = Impairment { loss_permille: 0, delay_ns: fault.strength * MS };
                Some(ActiveFault::Impaired(self.target_of(&fault, machine), impairment))
            }
            FaultKind::ClientCut => {
                self.cluster[machine].service.cut();
                self.client_side().break_streams_at(machine);
                Some(ActiveFault::Clients(machine))
            }
            FaultKind::LowMemory => Some(ActiveFault::LowMemory(machine)),
            _ => Some(self.strike_disk(machine, &fault)),
        }
    }

    fn strike_disk(&mut self, machine: MachineId, fault: &Episode) -> ActiveFault {
        let drive = &mut self.cluster[machine].drive;
        match fault.kind {
            FaultKind::SlowDisk => {
                drive.slow_down(fault.strength, fault.end);
                ActiveFault::SlowDisk(machine)
            }
            FaultKind::DiskStall => {
                drive.stall(fault.end);
                ActiveFault::StalledDisk
            }
            FaultKind::SyncStall => {
                drive.hold_next_sync(fault.end);
                ActiveFault::StalledSync(machine)
            }
            FaultKind::NoSpace => {
                drive.no_space += 1;
                drive.disk.fill(permille(nth(fault.draw, 1), 500));
                ActiveFault::FullDisk(machine)
            }
            FaultKind::WriteError | FaultKind::SyncError => {
                let is_sync = fault.kind == FaultKind::SyncError;
                drive.disk.fail_next(Some(Failing { is_sync, reverts: permille(nth(fault.draw, 1), 500) }));
                ActiveFault::FailingDisk(machine, false)
            }
            kind => unreachable!("{} does nothing to a disk", kind.name()),
        }
    }

    pub(in crate::world) fn take_down(&mut self, machines: Vec<MachineId>, death: Death) -> ActiveFault {
        for machine in &machines {
            self.kill(*machine, death);
            self.cluster[*machine].faults.downs += 1;
        }
        ActiveFault::Down(machines)
    }

    pub(in crate::world) fn fault_ends(&mut self, index: usize) {
        let fault = self.run.plan.faults[index];
        let Some(struck) = self.nemesis.struck[index].take() else { return };
        self.run.begin(tag::FAULT_END, None);
        self.run.record.number(fault.id);
        self.run.record.say(|| format!("fault {} (number {}) ends", fault.kind.name(), fault.id));
        self.run.record.fault(self.run.now(), index, fault.kind, false);
        if let Some((machine, _)) = self.nemesis.uncounted.get(&index).filter(|_| !fault.kind.cuts_links()) {
            self.run.report(KernelEvent::FaultEnded(*machine));
        }
        self.count_fault(index);
        match struck {
            ActiveFault::Links(partition) => partition.unite(&mut self.cluster.network),
            ActiveFault::Down(machines) => machines.iter().for_each(|machine| self.bring_up(*machine)),
            ActiveFault::Paused(machine) => {
                if self.cluster[machine].faults.unpause() {
                    self.cluster.resume(&mut self.run, machine);
                }
            }
            ActiveFault::WokenLate(machine) => self.cluster.wake_in_time(&mut self.run, machine),
            ActiveFault::SlowDisk(machine) => self.cluster[machine].drive.speed_up(self.run.now()),
            ActiveFault::StalledDisk | ActiveFault::LowMemory(_) => {}
            ActiveFault::StalledSync(machine) => self.cluster[machine].drive.hold_next_sync(0),
            ActiveFault::FullDisk(machine) => self.cluster[machine].drive.no_space -= 1,
            ActiveFault::FailingDisk(machine, has_halted) => {
                self.cluster[machine].drive.disk.fail_next(None);
                if has_halted {
                    self.bring_up(machine);
                }
            }
            ActiveFault::Clock(machine) => {
                let rate_ppm = self.run.plan.clock_ppm[machine];
                self.cluster.set_clock_rate(&mut self.run, machine, rate_ppm);
            }
            ActiveFault::Impaired(..) => self.nemesis.impair(&mut self.cluster.network),
            ActiveFault::Clients(machine) => self.cluster[machine].service.mend(),
        }
        self.report_conditions();
    }

    /// A member has halted over an operation that failed. It stays down as long as the fault lasts.
    pub(in crate::world) fn halted_over_disk(&mut self, machine: MachineId) {
        let draw = self.run.prng.draw(Domain::Crash, &[machine.word(), self.run.now(), 1]);
        self.kill(machine, if permille(draw, 300) { Death::Power } else { Death::Process });
        self.cluster[machine].faults.downs += 1;
        let mut present = self.nemesis.struck.iter_mut().flatten();
        let over = present.find(|struck| matches!(struck, ActiveFault::FailingDisk(at, false) if *at == machine));
        match over {
            Some(struck) => *struck = ActiveFault::FailingDisk(machine, true),
            None => self.bring_up(machine),
        }
    }

    /// One fault less keeps the member down; if it was the last one, it starts soon.
    pub(in crate::world) fn bring_up(&mut self, machine: MachineId) {
        let host = &mut self.cluster[machine];
        host.faults.downs -= 1;
        if host.faults.downs == 0 {
            // A member that has not stopped in time is killed, as an operator would.
            self.kill(machine, Death::Process);
            let boot = self.cluster[machine].process.boot;
            let wait_ns = below(nth(machine.word(), self.run.now()), 20 * MS);
            self.run.after(wait_ns, Event::Start { machine, boot });
        }
    }
}
