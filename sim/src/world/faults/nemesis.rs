//! The nemesis of the core level. It performs the actions of the fault [`Schedule`]: it applies each strike to the
//! simulated network, disks, clocks and processes, and reverts it when it ends.

use detcd_core::Phase;
use detcd_core::types::{LogIndex, NodeId};

use super::effectiveness::Uncounted;
use crate::disk::Failing;
use crate::faults::{Action, ClusterView, Episode, Schedule, Strike, Timer};
use crate::history::MS;
use crate::machine::MachineId;
use crate::observe::KernelEvent;
use crate::plan::Plan;
use crate::prng::{Domain, below, nth, permille};
use crate::scenario::{FaultKind, FaultSpec};
use crate::sorted::{SortedMap, SortedSet};
use crate::tag;
use crate::world::World;
use crate::world::cluster::Cluster;
use crate::world::cluster::start_stop::Death;
use crate::world::event::Event;

/// The fault schedule, and what the core level remembers about its strikes, by their numbers.
#[derive(Debug)]
pub(in crate::world) struct Nemesis {
    pub schedule: Schedule,
    /// The members that a strike keeps down. They restart when it ends.
    kept_down: SortedMap<usize, Vec<MachineId>>,
    /// The crashes that wait for a disk operation of their target.
    pub(super) delayed: SortedMap<usize, Strike>,
    /// The strikes that are not in the statistics yet.
    pub(super) uncounted: SortedMap<usize, Uncounted>,
    /// The coverage marks that members have reached, for `when = "rare-branch"`.
    pub(super) marks_seen: SortedSet<&'static str>,
}

impl Nemesis {
    pub fn new(plan: &Plan) -> Nemesis {
        let (kept_down, delayed, uncounted, marks_seen) = Default::default();
        Nemesis { schedule: plan.fault_schedule(), kept_down, delayed, uncounted, marks_seen }
    }

    /// Returns the kind of each active strike.
    pub fn active_kinds(&self) -> impl Iterator<Item = FaultKind> {
        self.schedule.active().map(|strike| strike.fault.kind)
    }
}

impl ClusterView for Cluster {
    fn machine_count(&self) -> usize {
        self.hosts.count()
    }

    fn candidates(&self, _: &FaultSpec) -> Vec<MachineId> {
        self.machines().collect()
    }

    fn leader(&self) -> Option<MachineId> {
        Cluster::leader(self)
    }

    fn commit_index(&self) -> LogIndex {
        self.commit
    }

    fn has_recovered(&self, machine: MachineId, index: LogIndex) -> bool {
        let host = &self[machine];
        let status = &self[machine].process.status;
        let is_serving = host.is_up() && status.phase == Phase::Serving && status.leader != NodeId(0);
        (is_serving && status.applied >= index) || !self.membership.lists(machine)
    }
}

impl World<'_> {
    /// Sets the first timers of the schedule.
    pub(in crate::world) fn schedule_faults(&mut self) {
        let actions = self.nemesis.schedule.begin();
        self.perform_fault_actions(actions);
    }

    pub(in crate::world) fn fire_fault_timer(&mut self, timer: Timer) {
        let actions = self.nemesis.schedule.fire(timer, self.run.now(), &self.cluster);
        self.perform_fault_actions(actions);
    }

    pub(in crate::world) fn perform_fault_actions(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::SetTimer(at, timer) => self.run.at(at, Event::Fault(timer)),
                Action::Start(strike) => {
                    self.trace_start(&strike);
                    if !self.delay_crash(&strike) {
                        self.start_strike(strike);
                    }
                }
                Action::Flap { strike, is_cut } => self.flap(&strike, is_cut),
                Action::End { strike, is_applied } => self.end_strike(&strike, is_applied),
            }
        }
    }

    pub(super) fn trace_start(&mut self, strike: &Strike) {
        let fault = strike.fault;
        self.run.begin(tag::FAULT_START, strike.target());
        self.run.record.number(fault.id);
        self.run.record.say(|| {
            let strength = fault.kind.strengths().map_or(String::new(), |_| format!(", strength {}", fault.strength));
            let strength = fault.disk_latency_ns().map_or(strength, |ns| format!(", latency {} us", ns / 1_000));
            // A later step may end it at any time.
            let is_open = self.run.plan.script.owns(&fault) && fault.end >= self.run.plan.heal_at;
            let duration = if is_open { String::new() } else { format!(" for {} ms", fault.duration_ns() / MS) };
            format!("FAULT {} ({}){duration}{strength}", fault.kind.name(), self.run.plan.script.name(&fault))
        });
    }

    pub(super) fn start_strike(&mut self, strike: Strike) {
        let Strike { number, fault: Episode { kind, .. }, .. } = strike;
        let uncounted = self.uncounted(&strike);
        if let Err(why) = self.apply_strike(&strike) {
            self.nemesis.schedule.dismiss(&strike, why);
            return self.run.record.say(|| "which changes nothing".into());
        }
        self.run.record.fault(self.run.now(), number, kind, true);
        self.nemesis.uncounted.insert(number, uncounted);
        if kind.is_instant() {
            self.count_strike(number);
        } else {
            let timers = self.nemesis.schedule.applied(strike, self.run.now());
            self.perform_fault_actions(timers);
            self.update_impairments(kind);
        }
        // A key change excuses no delay.
        if kind != FaultKind::KeyChange {
            self.report_conditions();
        }
    }

    /// Applies a strike. The error says why it changes nothing.
    fn apply_strike(&mut self, strike: &Strike) -> Result<(), &'static str> {
        let Strike { fault, machine, .. } = *strike;
        let host = &mut self.cluster[machine];
        let coin = permille(nth(fault.draw, 1), 500);
        match fault.kind {
            _ if strike.cuts_nothing() => return Err("it cut no link"),
            kind if kind.cuts_links() => {
                self.cluster.network.set_cut(&strike.links, true);
                self.client_side().break_partitioned_streams();
                self.run.record.fact(|facts| facts.cut.clone_from(&strike.links));
                self.run.record.say(|| crate::describe::cut(&strike.links));
            }
            kind if kind.damage().is_some() => return self.damage_disk(strike),
            FaultKind::Crash => {
                let death = if permille(nth(fault.draw, 1), 750) { Death::Power } else { Death::Process };
                self.keep_down(strike, vec![machine], death);
            }
            FaultKind::PowerLoss => self.keep_down(strike, self.cluster.machines().collect(), Death::Power),
            FaultKind::Restart if !host.is_up() || host.faults.is_paused() => return Err("the member was not running"),
            FaultKind::Restart => {
                host.faults.downs += 1;
                self.nemesis.kept_down.insert(strike.number, vec![machine]);
                self.ask_to_stop(machine);
            }
            FaultKind::Pause => host.faults.pause(),
            FaultKind::SlowMember => host.faults.slow_down(fault.strength * 1_000, fault.end),
            FaultKind::LateWakeups => host.wakeups.delay(fault.strength * MS, fault.end),
            FaultKind::ClockSkew => {
                let skew_ppm = fault.strength * 1_000;
                let rate_ppm = if coin { 1_000_000 + skew_ppm } else { 1_000_000 - skew_ppm };
                self.cluster.set_clock_rate(&mut self.run, machine, rate_ppm);
            }
            FaultKind::ClockStep => self.cluster.step_clock(&mut self.run, machine, fault.strength * MS),
            FaultKind::SlowDisk => host.drive.slow_down_by(&fault),
            FaultKind::DiskStall => host.drive.stall(fault.end),
            FaultKind::SyncStall => host.drive.hold_next_sync(fault.end),
            FaultKind::SyncIgnored => host.drive.disk.ignore_syncs(),
            FaultKind::NoSpace => {
                host.drive.no_space += 1;
                host.drive.disk.fill(coin);
            }
            FaultKind::WriteError | FaultKind::SyncError => {
                host.drive.disk.fail_next(Some(Failing { is_sync: fault.kind == FaultKind::SyncError, reverts: coin }));
            }
            FaultKind::ClientCut => {
                host.service.cut();
                self.client_side().break_streams_at(machine);
            }
            FaultKind::KeyChange => self.change_key(machine, fault.draw),
            // `update_impairments` and `measure_memory` read these from the schedule.
            FaultKind::Loss | FaultKind::Delay | FaultKind::LowMemory | FaultKind::MemoryLimit => {}
            kind => unreachable!("the core level does not support {}", kind.name()),
        }
        Ok(())
    }

    /// Passes the active `loss` and `delay` strikes to the network, after one of this kind has started or ended.
    fn update_impairments(&mut self, kind: FaultKind) {
        if matches!(kind, FaultKind::Loss | FaultKind::Delay) {
            self.cluster.network.impair(self.nemesis.schedule.impairments());
        }
    }

    fn flap(&mut self, strike: &Strike, is_cut: bool) {
        let fault = strike.fault;
        self.cluster.network.set_cut(&strike.links, is_cut);
        self.client_side().break_partitioned_streams();
        self.report_conditions();
        self.run.begin(tag::FLAP, None);
        self.run.record.number(fault.id);
        self.run.record.number(u64::from(is_cut));
        self.run.record.fault(self.run.now(), strike.number, fault.kind, is_cut);
        self.run.record.say(|| {
            let how = if is_cut { "closes again" } else { "opens" };
            format!("fault {} ({}) {how}", fault.kind.name(), self.run.plan.script.name(&fault))
        });
    }

    fn end_strike(&mut self, strike: &Strike, is_applied: bool) {
        let fault = strike.fault;
        self.run.begin(tag::FAULT_END, None);
        self.run.record.number(fault.id);
        self.run.record.say(|| format!("fault {} ({}) ends", fault.kind.name(), self.run.plan.script.name(&fault)));
        self.run.record.fault(self.run.now(), strike.number, fault.kind, false);
        if !fault.kind.cuts_links() {
            self.run.report(KernelEvent::FaultEnded(strike.machine));
        }
        self.count_strike(strike.number);
        if is_applied {
            self.revert_strike(strike);
        }
        self.report_conditions();
    }

    fn revert_strike(&mut self, strike: &Strike) {
        let kind = strike.fault.kind;
        let machine = strike.machine;
        let host = &mut self.cluster[machine];
        match kind {
            _ if kind.cuts_links() => self.cluster.network.set_cut(&strike.links, false),
            FaultKind::Pause => {
                let was_last_pause = host.faults.unpause();
                if was_last_pause {
                    self.cluster.resume(&mut self.run, machine);
                }
            }
            FaultKind::LateWakeups => self.cluster.wake_in_time(&mut self.run, machine),
            FaultKind::ClockSkew => {
                let rate_ppm = self.run.plan.clock_ppm[machine];
                self.cluster.set_clock_rate(&mut self.run, machine, rate_ppm);
            }
            FaultKind::SlowDisk => host.drive.speed_up(self.run.now()),
            FaultKind::SyncStall => host.drive.hold_next_sync(0),
            FaultKind::SyncIgnored if !self.nemesis.schedule.affects(kind, machine) => host.drive.disk.flush_cache(),
            FaultKind::NoSpace => host.drive.no_space -= 1,
            FaultKind::WriteError | FaultKind::SyncError => _ = host.drive.disk.fail_next(None),
            FaultKind::ClientCut => host.service.mend(),
            FaultKind::Loss | FaultKind::Delay => self.update_impairments(kind),
            _ => {}
        }
        for machine in self.nemesis.kept_down.remove(&strike.number).unwrap_or_default() {
            self.bring_up(machine);
        }
    }

    /// Kills the members on `machines`, and keeps them down until `strike` ends.
    pub(super) fn keep_down(&mut self, strike: &Strike, machines: Vec<MachineId>, death: Death) {
        machines.iter().for_each(|machine| self.take_down(*machine, death));
        self.nemesis.kept_down.insert(strike.number, machines);
    }

    /// Kills the member on `machine`, and keeps it down until a matching call of [`World::bring_up`].
    pub(in crate::world) fn take_down(&mut self, machine: MachineId, death: Death) {
        self.kill(machine, death);
        self.cluster[machine].faults.downs += 1;
    }

    /// Undoes one [`World::take_down`]. The member restarts shortly after the last one is undone.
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

    /// Keeps a member that has halted over a failed write or fsync down until the strike that caused that has ended.
    pub(in crate::world) fn halted_over_disk(&mut self, machine: MachineId) {
        let draw = self.run.prng.draw(Domain::Crash, &[machine.word(), self.run.now(), 1]);
        self.take_down(machine, if permille(draw, 300) { Death::Power } else { Death::Process });
        let is_cause = |strike: &&Strike| {
            matches!(strike.fault.kind, FaultKind::WriteError | FaultKind::SyncError)
                && strike.machine == machine
                && !self.nemesis.kept_down.contains_key(&strike.number)
        };
        let cause = self.nemesis.schedule.active().find(is_cause).map(|strike| strike.number);
        match cause {
            Some(number) => _ = self.nemesis.kept_down.insert(number, vec![machine]),
            None => self.bring_up(machine),
        }
    }
}
