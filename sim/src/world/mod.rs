//! The simulation kernel. Its event loop pops the earliest event, executes it, and notifies the checkers.
//!
//! * `cluster/`: the machines and their members, and how inputs and effects reach them.
//! * `clients/`: the clients that send requests and watch.
//! * `locks/`: the lock workers, and the server side of the Lock and Election services.
//! * `faults/`: the nemesis, which injects faults.
//! * `archive/`: the archivers, and their object store.
//! * `steps.rs`: what the interpreter of a scenario's steps sees and does.
//! * `conditions.rs` and `healing.rs`: report the state of the cluster, during the faults and after them.
//!
//! The kernel makes no verdict but one: that a run does not end. All others are in [`crate::check`].
//!
//! A function takes only the parts that it may modify. Client logic is in `impl ClientSide`, which can read the
//! machines but not change them. `impl World` has access to everything, because a node that steps or crashes affects
//! its clients, its peers and its disk.

mod archive;
mod clients;
mod cluster;
mod conditions;
mod coverage_marks;
mod event;
mod faults;
mod healing;
mod locks;
mod notes;
mod reference_watcher;
mod run;
mod stats;
mod steps;
mod timeline;

use std::collections::BTreeMap;
use std::sync::Arc;

use detcd_core::Outputs;

use crate::check::{self, CheckConfig, Checker, Excuses, Suite, Violation};
use crate::history::MS;
use crate::machine::MachineId;
use crate::options::{Monitor, RunOptions, Turn};
use crate::plan::Plan;
use crate::prng::Prng;
use crate::record::{Record, Sink};
use crate::release::Open;
use crate::report::{Costs, RunReport, Verdict};
use crate::scenario::{Scenario, Span};
use crate::sorted::SortedSet;
use crate::steps::Interpreter;
use crate::workload::OpKind;
use clients::{ClientSide, Clients};
use cluster::Cluster;
use event::Event;
use faults::crash_point::Sweep;
use faults::nemesis::Nemesis;
use healing::Healing;
use reference_watcher::ReferenceWatcher;
use run::Run;
use stats::Stats;
use timeline::Timeline;

/// A run that needs more events than this for each hour or 100,000 operations of its plan will not end.
const EVENTS_MAX: u64 = 50_000_000;
/// The monitor is called after this many turns of the event loop.
const MONITOR_INTERVAL: u64 = 256;

/// The complete state of one simulation run.
pub(crate) struct World<'a> {
    scenario: Scenario,
    seed: u64,
    /// The knobs at the start, which steps may change.
    knobs: BTreeMap<String, Span>,
    check_config: CheckConfig,
    /// What all parts share: the plan, the time and the checkers.
    run: Run<'a>,
    /// The machines with their members, and the links between them.
    cluster: Cluster,
    clients: Clients,
    archiving: archive::Archiving,
    /// The active faults.
    nemesis: Nemesis,
    /// The steps, until they have ended the fault phase, and the times at which they will be polled.
    steps: Option<Interpreter>,
    step_timers: SortedSet<u64>,
    /// Since when the checkers have required progress during the current partition, for a coverage mark.
    partition_judged_since: Option<u64>,
    healing: Healing,
    /// The crash point to inject, or the crash points found so far.
    sweep: Option<Sweep>,
    /// A pending reseeding of the PRNG.
    turn: Option<Turn>,
    /// The event whose message is to be lost.
    lost_message: Option<u64>,
    /// The values that have rotted, each with the machine on which it did.
    rotten_values: crate::sorted::SortedMap<detcd_core::state_machine::Position, MachineId>,
    until: Option<u64>,
    monitor: Option<Arc<dyn Monitor>>,
    previous_release: Option<Open>,
    /// The outputs of the last step, kept to reuse their allocations.
    outputs: Outputs,
}

impl<'a> World<'a> {
    /// Draws the plan and creates the world, ready for its first event.
    pub(crate) fn new(scenario: &Scenario, seed: u64, options: &RunOptions, sink: Option<Sink<'a>>) -> World<'a> {
        let plan = Plan::draw(scenario, seed, options);
        let prng = Prng::new(seed);
        let check_config = check::check_config(&plan);
        let mut world = World {
            scenario: Scenario { expect: scenario.settled(seed).expect, ..scenario.clone() },
            seed,
            knobs: plan.knobs(),
            cluster: Cluster::new(&plan, prng),
            clients: Clients::new(&plan),
            archiving: archive::Archiving::default(),
            nemesis: Nemesis::new(&plan),
            steps: Interpreter::of(&plan),
            step_timers: SortedSet::new(),
            partition_judged_since: None,
            healing: Healing::default(),
            sweep: options.crash.as_ref().map(Sweep::strike),
            turn: options.turn,
            lost_message: options.lost_message,
            rotten_values: Default::default(),
            until: options.until,
            monitor: options.monitor.clone(),
            previous_release: options.previous_release,
            outputs: Outputs::default(),
            run: Run {
                throttle: plan.script.throttle(),
                plan,
                prng,
                time: Timeline::default(),
                record: Record::new(options, sink),
                checkers: Suite::new(&check_config, check::all(&check_config)),
                reference: ReferenceWatcher::default(),
                stats: Stats::new(options.record_fates),
            },
            check_config,
        };
        world.run.record.meter.add_regions(&world.run.plan);
        world.prepare();
        world.schedule_archive_tick();
        world
    }

    /// Adds a checker, which receives the observations that it is interested in.
    pub(crate) fn add_checker(&mut self, checker: Box<dyn Checker + 'a>) {
        self.run.checkers.add(checker);
    }

    /// Removes all checkers but those that end a run.
    pub(crate) fn dismiss_checkers(&mut self) {
        self.run.checkers = Suite::new(&self.check_config, check::essential(&self.check_config));
    }

    /// Collects the crash points of a member in a window of virtual time, in nanoseconds.
    pub(crate) fn scout(&mut self, machine: MachineId, from: u64, to: u64) {
        self.sweep = Some(Sweep::scout(machine, from, to));
    }

    /// Returns the configuration for the checkers of this run.
    pub(crate) fn check_config(&self) -> &CheckConfig {
        &self.check_config
    }

    fn prepare(&mut self) {
        for machine in self.cluster.machines() {
            self.run.at(self.cluster.first_start_at(machine), Event::Start { machine, boot: 0 });
        }
        self.run.plan_op(0);
        self.schedule_faults();
        self.schedule_false_link_reports();
    }

    /// Runs the simulation to its end.
    pub(crate) fn run(mut self) -> RunReport {
        self.run_event_loop();
        self.report()
    }

    /// Like [`World::run`], but also returns how often the checkers have used each excuse.
    pub(crate) fn run_counting_excuses(mut self) -> (RunReport, Excuses) {
        self.run_event_loop();
        let excuses = self.run.checkers.excuses();
        (self.report(), excuses)
    }

    /// Executes events until the cluster has converged or a violation is found.
    fn run_event_loop(&mut self) {
        let heal_at = self.run.plan.heal_at;
        let scale = (heal_at / (3_600_000 * MS)).max(self.run.plan.ops.len() as u64 / 100_000);
        let events_max = EVENTS_MAX * (1 + scale);
        let mut turns = 0u64;
        match self.steps {
            Some(_) => self.run.at(0, Event::Steps(None)),
            None => self.run.at(heal_at, Event::Heal),
        }
        while !self.run.has_failed() && !self.healing.is_over {
            let Some(event) = self.run.time.pass() else { break };
            if self.until.is_some_and(|until| until <= self.run.now()) {
                return;
            }
            turns += 1;
            if turns.is_multiple_of(MONITOR_INTERVAL)
                && self.monitor.as_ref().is_some_and(|monitor| monitor.should_stop(self.run.now(), heal_at))
            {
                return;
            }
            self.run.record.comes(self.run.time.counts(), matches!(event, Event::OpDue { .. }));
            if let Some(turn) = self.turn.take_if(|turn| turn.at <= self.run.time.now()) {
                self.run.prng = self.run.prng.other(turn.weather);
                self.cluster.network.weather = self.run.prng;
            }
            self.happen(event);
            self.run.record.end(self.run.now());
            if self.run.record.events > events_max {
                let detail = format!("no end after {events_max} events");
                self.run.checkers.violation.get_or_insert(Violation::liveness("kernel", self.run.time.now(), detail));
            }
        }
        if !self.run.has_failed() {
            self.finish();
        }
    }

    /// Returns the clients' side of the world, which can read the machines but not change them.
    fn client_side(&mut self) -> ClientSide<'_, 'a> {
        ClientSide { clients: &mut self.clients, cluster: &self.cluster, run: &mut self.run }
    }

    /// Executes one event.
    fn happen(&mut self, event: Event) {
        if let Some(waiting) = self.cluster.deferral_queue(&event, self.run.now()) {
            return waiting.push_back(event);
        }
        match event {
            Event::Wake { machine, token } => self.wake(machine, token),
            Event::Frame { from, to, frame } => self.frame_arrives(from, to, frame),
            Event::MemoryDue { machine, boot } => self.measure_memory(machine, boot),
            Event::Idle { machine } => {
                if let Some(event) = self.cluster.take_deferred(&mut self.run, machine) {
                    self.happen(event);
                }
            }
            Event::KeysDue { machine } => self.reload_keys(machine),
            Event::LinkHint { machine, peer, up } => self.hint_arrives(machine, peer, up),
            Event::LinkReport { machine, peer, up } => self.report_link(machine, peer, up),
            Event::DiskDone { machine, boot, op, reply, durable } => self.disk_done(machine, boot, op, reply, durable),
            Event::ReadDue { machine, boot, call, read } => self.read_due(machine, boot, call, &read),
            Event::JobDue { machine, boot, job } => self.job_due(machine, boot, job),
            Event::HashDue { machine, boot, work } => self.hash_due(machine, boot, *work),
            Event::Arrive { client, attempt, machine, asked } => self.call_arrives(client, attempt, machine, *asked),
            Event::Probe { machine, boot, draw } => self.probe_arrives(machine, boot, draw),
            Event::Hangup { machine, client, attempt } => self.hangup_arrives(machine, client, attempt),
            Event::Answer { client, attempt, from, answer } => {
                self.client_side().answer_arrives(client, attempt, from, answer)
            }
            Event::GiveUp { client } => self.client_side().call_timer_fires(client),
            Event::Retry { client, attempt } => self.client_side().retry(client, attempt),
            Event::OpDue { index } => self.client_side().op_due(index),
            Event::StreamIn { session, generation, machine, what } => {
                self.stream_in(session, generation, machine, what)
            }
            Event::StreamOut { session, generation, from, batch } => {
                self.client_side().stream_out(session, generation, from, batch);
            }
            Event::StreamEnded { session, generation, from } => {
                self.client_side().stream_ended(session, generation, from)
            }
            Event::Watch { session, generation, timer } => self.client_side().watch_timer(session, generation, timer),
            Event::Lock { worker, session, timer } => self.client_side().lock_timer(worker, session, timer),
            Event::Conversation { machine, number, word } => self.conversation(machine, number, word),
            Event::LockServiceReply { worker, number, from, reply } => {
                self.client_side().lock_service_replies(worker, number, from, reply)
            }
            Event::Fault(timer) => self.fire_fault_timer(timer),
            Event::DelayedCrash { number } => self.start_delayed_crash(number),
            Event::KilledAtDisk { machine, boot } => self.killed_at_disk(machine, boot),
            Event::Start { machine, boot } => self.start(machine, boot),
            Event::PowerReturns { machine } => self.power_returns(machine),
            Event::Join { machine } => self.join(machine),
            Event::Dismissed { machine, by } => self.dismissed(machine, by),
            Event::Archiver { machine, boot, step } => self.run_archiver(machine, boot, step),
            Event::StoreRequest { machine, reply_to, request } => self.serve_archiver(machine, reply_to, *request),
            Event::ArchiveTick => self.tick_archive(),
            Event::Steps(input) => self.run_steps(input),
            Event::Heal => self.heal(),
            Event::Survey => self.survey(),
        }
    }

    fn finish(&mut self) {
        let is_quorum_lost = self.healing.quorum_loss.is_some();
        if !is_quorum_lost {
            self.client_side().report_open_observers();
        }
        self.report_archive();
        self.run.checkers.finish(self.run.time.now(), is_quorum_lost);
    }

    fn report(mut self) -> RunReport {
        self.settle_active_strikes();
        let Run { mut plan, throttle, time, record, checkers, stats, .. } = self.run;
        plan.ops.retain(|op| throttle.admits(op));
        let drives = self.cluster.hosts.iter().map(|host| &host.drive);
        // These send any number of requests, or none.
        let is_assigned = |kind| !matches!(kind, OpKind::LockSession { .. } | OpKind::ChangeMembers);
        let report = RunReport {
            scenario: self.scenario.name.clone(),
            seed: self.seed,
            digest: record.digest,
            trail: record.trail,
            events: record.events,
            sim_ms: time.now() / 1_000_000,
            ops: stats.ops_acknowledged,
            ops_planned: plan.ops.len() as u64,
            faults: self.nemesis.schedule.faults_met(),
            leader_changes: stats.leader_changes,
            messages: stats.messages,
            impact: record.meter.finish_plan(time.now(), &plan, |op| is_assigned(op.kind)),
            costs: Costs::of(stats.messages, stats.message_bytes, drives),
            knobs: self.knobs,
            marks: stats.coverage.counts,
            states: record.states.reached,
            entitled: self.healing.quorum_loss,
            verdict: checkers.violation.map_or(Verdict::Ok, Verdict::Broken),
            parting: record.parting,
            fates: stats.fates.unwrap_or_default(),
            moments: self.sweep.map(Sweep::into_moments).unwrap_or_default(),
            ..RunReport::default()
        };
        report.compared_with(&self.scenario, self.nemesis.schedule.deviations())
    }
}

#[cfg(test)]
mod cost_tests;
