//! The nemesis of the core level. It performs the actions of the fault [`Schedule`]: it applies each strike to the
//! simulated network, disks, clocks and processes, and reverts it when it ends.

use detcd_core::Phase;
use detcd_core::types::{LogIndex, NodeId};

use crate::faults::{Action, ClusterView, Episode, Schedule, Strike, Timer};
use crate::history::MS;
use crate::machine::MachineId;
use crate::observe::KernelEvent;
use crate::plan::Plan;
use crate::prng::{below, nth};
use crate::scenario::kinds::Victim;
use crate::scenario::{FaultKind, FaultSpec, Variant};
use crate::sorted::SortedMap;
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
    /// When a member last reached each coverage mark, for `when = "rare-branch"`.
    pub(super) marks_seen: SortedMap<&'static str, u64>,
}

impl Nemesis {
    pub fn new(plan: &Plan) -> Nemesis {
        let (kept_down, delayed, marks_seen) = Default::default();
        Nemesis { schedule: plan.fault_schedule(), kept_down, delayed, marks_seen }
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

    fn is_member(&self, machine: MachineId) -> bool {
        self.membership.lists(machine)
    }

    fn is_running(&self, machine: MachineId) -> bool {
        self[machine].is_up()
    }

    fn hits_on(&self, kind: FaultKind, machine: MachineId) -> u64 {
        let host = &self[machine];
        let of_clients = if kind == FaultKind::ClientCut { host.service.blocked.get() } else { 0 };
        host.hits.of(kind) + host.drive.met.hits.of(kind) + of_clients
    }

    fn hits_between(&self, kind: FaultKind, from: MachineId, to: MachineId) -> u64 {
        self.network.hits(kind, from, to)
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
            let kind = format!("{}{}", self.run.plan.script.verb(&fault), fault.kind.spell_variant(strike.variant));
            format!("FAULT {kind} ({}){duration}{strength}", self.run.plan.script.name(&fault))
        });
    }

    pub(super) fn start_strike(&mut self, strike: Strike) {
        let Strike { number, fault: Episode { kind, .. }, .. } = strike;
        if self.nemesis.schedule.admit(&strike, &self.cluster).is_err() {
            return self.run.record.say(|| "which changes nothing".into());
        }
        if !self.run.plan.has_inert_faults
            && let Err(why) = self.apply_strike(&strike)
        {
            self.nemesis.schedule.dismiss(&strike, why);
            return self.run.record.say(|| "which changes nothing".into());
        }
        self.run.record.fault(self.run.now(), number, kind, true);
        self.run.record.label_fault(number, self.run.plan.script.verb(&strike.fault), &strike.links);
        self.run.record.fact(|facts| facts.variant = strike.variant);
        if kind.is_instant() {
            self.settle_strike(number);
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
        match (fault.kind.victim(), fault.kind) {
            (Victim::Links, _) => {
                self.set_cut(strike, true);
                self.client_side().break_partitioned_streams();
                self.run.record.fact(|facts| facts.cut.clone_from(&strike.links));
                self.run.record.say(|| crate::describe::cut(&strike.links));
            }
            (Victim::Data(_), _) => return self.damage_disk(strike),
            (Victim::Disk, _) => host.drive.apply(strike),
            (Victim::Process, FaultKind::Restart) => {
                host.faults.downs += 1;
                host.hits.record(fault.kind);
                self.nemesis.kept_down.insert(strike.number, vec![machine]);
                self.ask_to_stop(machine);
            }
            (Victim::Process, FaultKind::PowerLoss) => self.crash(strike, self.cluster.machines().collect()),
            (Victim::Process, _) => self.crash(strike, vec![machine]),
            (Victim::Cpu, FaultKind::SlowMember) => host.faults.slow_down(fault.strength * 1_000, fault.end),
            (Victim::Cpu, FaultKind::LateWakeups) => host.wakeups.delay(fault.strength * MS, fault.end),
            (Victim::Cpu, FaultKind::Pause) => host.faults.pause(),
            (Victim::Clock, FaultKind::ClockSkew) => {
                self.cluster.set_clock_rate(&mut self.run, machine, strike.clock_rate_ppm());
            }
            (Victim::Clock, FaultKind::ClockStep) => {
                self.cluster.step_clock(&mut self.run, machine, fault.strength * MS)
            }
            (Victim::Clients, _) => {
                host.service.cut();
                self.client_side().break_streams_at(machine);
            }
            (Victim::Keys, _) => self.change_key(machine, strike.variant, fault.draw),
            (Victim::Values, FaultKind::RotValue) => return self.rot_value(strike),
            // `update_impairments`, `measure_memory` and the reads of value files take these from the schedule.
            (Victim::Messages | Victim::Memory | Victim::Values, _) => {}
            (_, kind) => unreachable!("the core level does not support {}", kind.name()),
        }
        Ok(())
    }

    fn crash(&mut self, strike: &Strike, machines: Vec<MachineId>) {
        for &machine in &machines {
            let host = &mut self.cluster[machine];
            host.service.silences += u32::from(strike.silences_host());
            if host.is_up() {
                host.hits.record(strike.fault.kind);
            }
        }
        self.keep_down(strike, machines, if strike.cuts_power() { Death::Power } else { Death::Process });
    }

    fn settle_strike(&mut self, number: usize) {
        if !self.nemesis.schedule.settle(number, &self.cluster) {
            self.run.record.meter.dismiss_fault(number);
            self.run.record.say(|| "it had no effect".into());
        }
    }

    /// Judges the effects of the strikes that are still active at the end of the run.
    pub(in crate::world) fn settle_active_strikes(&mut self) {
        self.nemesis.schedule.unsettled().into_iter().for_each(|number| self.settle_strike(number));
    }

    /// Passes the active `loss` and `delay` strikes to the network, after one of this kind has started or ended.
    fn update_impairments(&mut self, kind: FaultKind) {
        if kind.victim() == Victim::Messages && !self.run.plan.has_inert_faults {
            self.cluster.network.impair(self.nemesis.schedule.impairments());
        }
    }

    fn flap(&mut self, strike: &Strike, is_cut: bool) {
        let fault = strike.fault;
        if !self.run.plan.has_inert_faults {
            self.set_cut(strike, is_cut);
        }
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
        let script = &self.run.plan.script;
        self.run.record.say(|| format!("fault {} ({}) ends", script.verb(&fault), script.name(&fault)));
        self.run.record.fault(self.run.now(), strike.number, fault.kind, false);
        if !fault.kind.cuts_links() {
            self.run.report(KernelEvent::FaultEnded(strike.machine));
        }
        self.settle_strike(strike.number);
        if is_applied && !self.run.plan.has_inert_faults {
            self.revert_strike(strike);
        }
        self.report_conditions();
    }

    fn revert_strike(&mut self, strike: &Strike) {
        let kind = strike.fault.kind;
        let machine = strike.machine;
        let host = &mut self.cluster[machine];
        match kind {
            _ if kind.cuts_links() => self.set_cut(strike, false),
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
            _ if kind.victim() == Victim::Disk => {
                host.drive.revert(kind, self.run.now(), !self.nemesis.schedule.affects(kind, machine));
            }
            FaultKind::ClientCut => host.service.mend(),
            FaultKind::Loss | FaultKind::Delay => self.update_impairments(kind),
            _ => {}
        }
        for machine in self.nemesis.kept_down.remove(&strike.number).unwrap_or_default() {
            self.cluster[machine].service.silences -= u32::from(strike.silences_host());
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

    /// Ends the process that has met a `kill-at-write` or `kill-at-fsync`.
    pub(in crate::world) fn killed_at_disk(&mut self, machine: MachineId, boot: u32) {
        if self.cluster[machine].is_up() && self.cluster[machine].process.boot == boot {
            self.run.begin(tag::FAULT_START, Some(machine));
            self.run.record.say(|| "is killed at a disk operation".into());
            self.halted_over_disk(machine);
        }
    }

    /// Keeps a member that has ended at a write or fsync down until the strike that caused that has ended.
    pub(in crate::world) fn halted_over_disk(&mut self, machine: MachineId) {
        let is_cause = |strike: &&Strike| {
            strike.fault.kind.is_fatal_on_disk()
                && strike.machine == machine
                && !self.nemesis.kept_down.contains_key(&strike.number)
        };
        let cause = self.nemesis.schedule.active().find(is_cause).map(|strike| (strike.number, strike.variant));
        let reboots = cause.is_some_and(|(_, variant)| variant == Some(Variant::Reboot));
        self.take_down(machine, if reboots { Death::Power } else { Death::Process });
        match cause {
            Some((number, _)) => _ = self.nemesis.kept_down.insert(number, vec![machine]),
            None => self.bring_up(machine),
        }
    }
}
