//! The result of a run: its verdict, statistics, coverage and digests.

use std::collections::BTreeMap;

use detcd_core::api::Request;
use detcd_core::digest::Digest;
use serde::{Deserialize, Serialize};

use crate::abstract_state::StateId;
use crate::check::{Violation, ViolationKind};
use crate::drive::Drive;
use crate::facts::Facts;
use crate::faults::Deviation;
use crate::impact::{Impact, Meter, first_excess};
use crate::machine::MachineId;
pub use crate::network::MessageFate;
use crate::options::Moment;
use crate::scenario::steps::Command;
use crate::scenario::{Expect, Scenario, Span};
use crate::tested::Tested;
use crate::trail::DigestTrail;

/// Whether a run passed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// No checker found a violation.
    #[default]
    Ok,
    /// A checker found this violation.
    Broken(Violation),
}

impl Verdict {
    /// Returns the name of the verdict in reports: `ok`, `safety`, `liveness` or `crash`.
    pub fn name(&self) -> &'static str {
        match self {
            Verdict::Ok => "ok",
            Verdict::Broken(violation) => match violation.kind {
                ViolationKind::Safety => "safety",
                ViolationKind::Liveness => "liveness",
                ViolationKind::Crash => "crash",
            },
        }
    }

    /// Returns the violation, if there is one.
    pub fn violation(&self) -> Option<&Violation> {
        match self {
            Verdict::Ok => None,
            Verdict::Broken(violation) => Some(violation),
        }
    }
}

/// The point at which a run diverged from the expected digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parting {
    /// The first sampled event, counted from 1, whose digest differs. The actual divergence is at this event or up to
    /// one [`DigestTrail::stride`] before it.
    pub event: u64,
    /// The virtual time of that event, in milliseconds.
    pub at_ms: u64,
}

/// Identifies a peer message by the values from which its [`MessageFate`] is drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MessageKey {
    /// The sender.
    pub from: MachineId,
    /// The recipient.
    pub to: MachineId,
    /// The millisecond of virtual time in which it was sent.
    pub ms: u64,
    /// The number of earlier messages on this link in the same millisecond.
    pub position: u64,
}

/// What all members of a run have sent and written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Costs {
    /// The number of peer messages.
    pub messages: u64,
    /// Their size.
    pub message_bytes: u64,
    /// The number of fsyncs of files and directories.
    pub fsyncs: u64,
    /// The bytes that were written to disks.
    pub disk_bytes: u64,
}

impl Costs {
    /// Adds up the costs of a run with these messages and drives.
    pub fn of<'a>(messages: u64, message_bytes: u64, drives: impl Iterator<Item = &'a Drive>) -> Costs {
        let (fsyncs, disk_bytes) = drives.fold((0, 0), |sum, it| (sum.0 + it.met.syncs, sum.1 + it.met.written_bytes));
        Costs { messages, message_bytes, fsyncs, disk_bytes }
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct RunReport {
    /// The scenario's name.
    pub scenario: String,
    /// The seed.
    pub seed: u64,
    /// The rolling digest over all events. Two runs with the same digest are identical.
    pub digest: Digest,
    /// Samples of the rolling digest, for locating where two runs diverge.
    pub trail: DigestTrail,
    /// How many events there were.
    pub events: u64,
    /// How much virtual time passed.
    pub sim_ms: u64,
    /// How many operations were acknowledged.
    pub ops: u64,
    /// How many operations were planned.
    pub ops_planned: u64,
    /// The number of faults of each kind that had an effect.
    pub faults: BTreeMap<&'static str, u64>,
    /// The number of leader elections after the first.
    pub leader_changes: u64,
    /// How many frames the members sent each other.
    pub messages: u64,
    /// What the clients experienced.
    pub impact: Impact,
    /// What the members sent and wrote.
    pub costs: Costs,
    /// The knobs that differ from their defaults, each with the range of the members' values.
    pub knobs: BTreeMap<String, Span>,
    /// How often each coverage mark was hit.
    pub marks: BTreeMap<&'static str, u64>,
    /// The abstract states that the run reached, each with the time in nanoseconds at which it first did.
    pub states: BTreeMap<StateId, u64>,
    /// The `[expect]` conditions of the scenario that the run did not meet.
    pub shortfalls: Vec<String>,
    /// Why the run has not tested upper bounds of `[expect]`.
    pub untested: Vec<String>,
    /// What the run did instead of what its scenario says.
    pub warnings: Vec<String>,
    /// The facts behind [`RunReport::why_inconclusive`] and [`RunReport::not_tested`].
    #[doc(hidden)]
    pub tested: Tested,
    /// Set, with the reason, if the run ended without converging because quorum was permanently lost. That is not a
    /// violation, as no correct system could have made progress.
    pub entitled: Option<String>,
    /// Whether the run passed.
    pub verdict: Verdict,
    /// Where the run diverged from [`crate::RunOptions::expected`], if it did.
    pub parting: Option<Parting>,
    /// What the network did to each peer message, if [`crate::RunOptions::record_fates`] was set.
    pub fates: BTreeMap<MessageKey, MessageFate>,
    /// The crash points that [`crate::run::run_scouting`] found, or the one at which [`crate::RunOptions::crash`] was
    /// injected.
    pub moments: Vec<Moment>,
}

impl Scenario {
    /// Says so if each of an operator's acts has failed, by these results.
    #[doc(hidden)]
    pub fn idle_steps(&self, results: &[crate::impact::StepResult]) -> Option<String> {
        let has_failed = |text| results.iter().any(|it| it.is_unexpected_error && it.step == text);
        let acts = Vec::from_iter(self.commands().filter(|(_, command)| matches!(command, Command::Host(_))));
        let is_idle = !acts.is_empty() && acts.iter().all(|(step, _)| has_failed(step.text()));
        is_idle.then(|| "each of the operator's steps has failed".into())
    }
}

impl RunReport {
    /// Like [`RunReport::checked_against`], but also says where the load or the faults differed from `scenario`.
    #[doc(hidden)]
    pub fn compared_with(mut self, scenario: &Scenario, mut deviations: Vec<Deviation>) -> RunReport {
        // A violation cuts the plan short, and so does the shrinker.
        let has_whole_plan = self.verdict == Verdict::Ok && scenario.only.is_none();
        self = self.checked_against(&scenario.expect);
        for step in self.impact.steps.iter().filter(|step| step.is_unexpected_error) {
            let text = format!("line {}: `{}` has no `expect`, and got \"{}\"", step.line, step.step, step.result);
            // A change of the cluster that was refused is like a fault without an effect.
            match scenario.commands().position(|(it, command)| it.text() == step.step && command.changes_cluster()) {
                Some(index) if has_whole_plan => {
                    let template = scenario.faults.as_ref().map_or(0, Vec::len) + index;
                    deviations.push(Deviation { template, text, is_omission: true });
                }
                _ => self.warnings.push(text),
            }
        }
        if has_whole_plan {
            self.add_deviations(scenario, deviations);
            // The other reasons say more. A program's runner has further ones.
            if self.untested.is_empty() && scenario.program.is_none() {
                self.untested = self.impact.unsampled(&scenario.expect);
            }
        }
        self.tested = Tested {
            // The final probes do not count.
            has_calls: self.ops_planned > 0 || scenario.has_calls_beside_workload(),
            expects_faults: scenario.expects_faults(),
            faults_met: self.fault_count(),
            shortfalls: self.shortfalls.clone(),
            untested_bounds: self.untested.clone(),
            ..self.tested
        };
        self.tested.untested_bounds.extend(self.idle_operator(scenario));
        self
    }

    /// Says so if the scenario is about an operator, who has done nothing.
    fn idle_operator(&self, scenario: &Scenario) -> Option<String> {
        let operator = scenario.server.as_ref()?.operator.as_ref()?;
        if scenario.has_operator_steps() {
            return scenario.idle_steps(&self.impact.steps);
        }
        let has_acted = operator.procedures.iter().any(|procedure| self.marks.contains_key(procedure.mark()));
        (!has_acted).then(|| "the operator could perform none of the procedures; some need `members.joins`".into())
    }

    fn add_deviations(&mut self, scenario: &Scenario, mut deviations: Vec<Deviation>) {
        let Impact { unsent, planned, .. } = self.impact;
        if unsent > 0 && (scenario.workload.is_some() || !scenario.swarm) {
            self.warnings.push(format!(
                "{unsent} of {planned} operations were never sent, because their clients were busy; to reach \
                 `ops_per_second`, set `open_loop = true` or raise `clients`"
            ));
        }
        let has_bounds = scenario.expect.upper_bounds() != Expect::default();
        // Steps that expect nothing are run for their figures, as in a sweep.
        let measures =
            has_bounds || planned > 0 && scenario.steps.iter().all(|it| it.expect.is_none() && !it.repeats());
        let needs_recovery = if scenario.faults.is_some() { scenario.expect.bounds_calls() } else { measures };
        let ends_early =
            needs_recovery && self.impact.ends_before_recovery || self.impact.has_unrecovered_bound(&scenario.expect);
        // An operator's steps may leave no cluster to recover.
        if ends_early && (has_bounds || !scenario.has_operator_steps()) {
            let remedy = if scenario.steps.is_empty() { "let the load outlast it" } else { "end with a `sleep`" };
            let text = format!("the load ends before it has seen the cluster recover from a fault; {remedy}");
            let template = scenario.faults.as_ref().map_or(0, Vec::len) + scenario.steps.len();
            deviations.push(Deviation { template, text, is_omission: true });
        }
        let is_transfer = |command: Command| matches!(command, Command::About(_, Request::MoveLeader(_)));
        if let Some(index) = scenario.commands().position(|(_, command)| is_transfer(command))
            && self.leader_changes == 0
            && !scenario.expects_faults()
            && has_bounds
        {
            let template = scenario.faults.as_ref().map_or(0, Vec::len) + index;
            let text = format!("step {} (`move-leader`) has not changed the leader", index + 1);
            deviations.push(Deviation { template, text, is_omission: true });
        }
        // The faults that a swarm has drawn are not the author's.
        if scenario.faults.is_some() || !scenario.swarm {
            for Deviation { text, is_omission, .. } in deviations {
                self.tested.unmet.extend(is_omission.then(|| text.clone()));
                if is_omission && has_bounds {
                    self.untested.push(format!("the bounds are untested, because {text}"));
                } else {
                    self.warnings.push(text);
                }
            }
        }
    }

    /// Returns why a run without a violation has tested too little to be called `ok`, if it has.
    pub fn why_inconclusive(&self) -> Option<String> {
        if self.verdict == Verdict::Ok { self.tested.why_inconclusive() } else { None }
    }

    /// Lists what the scenario asks for, and the run has not tested.
    pub fn not_tested(&self) -> Vec<String> {
        self.tested.not_tested()
    }

    /// Compares a finished run with `expect`: sets its shortfalls and its untested bounds, and fails it if it exceeds
    /// an upper bound.
    pub fn checked_against(mut self, expect: &Expect) -> RunReport {
        self.shortfalls = self.shortfalls_of(expect);
        self.untested = self.impact.untested(expect);
        let counts = [
            ("ops", self.ops, expect.ops_max),
            ("faults", self.fault_count(), expect.faults_max),
            ("fault_kinds", self.faults.len() as u64, expect.fault_kinds_max),
            ("leader_changes", self.leader_changes, expect.leader_changes_max),
            ("sim_ms", self.sim_ms, expect.sim_ms_max),
        ];
        let excess = self.impact.excess(expect).or_else(|| first_excess(&counts));
        if let (Verdict::Ok, Some(detail)) = (&self.verdict, excess) {
            self.verdict = Verdict::Broken(Violation::liveness("expect", self.sim_ms * 1_000_000, detail));
        }
        self
    }

    /// Returns the conditions of `expect` that this run did not meet.
    pub fn shortfalls_of(&self, expect: &Expect) -> Vec<String> {
        let wanted = [
            ("acknowledged operations", self.ops, expect.ops),
            ("faults", self.fault_count(), expect.faults),
            ("kinds of faults", self.faults.len() as u64, expect.fault_kinds),
            ("leader changes", self.leader_changes, expect.leader_changes),
            ("simulated ms", self.sim_ms, expect.sim_ms),
        ];
        let short = wanted.into_iter().filter(|(_, reached, wanted)| reached < wanted);
        let short = short.map(|(what, reached, wanted)| format!("{reached} of {wanted} {what}"));
        let missed = expect.marks.iter().filter(|mark| !self.marks.contains_key(mark.as_str()));
        let percentiles = [
            ("write_p99_ms_max", expect.write_p99_ms_max, self.impact.write_latency_us),
            ("read_p99_ms_max", expect.read_p99_ms_max, self.impact.read_latency_us),
            ("watch_lag_p99_ms_max", expect.watch_lag_p99_ms_max, self.impact.watch_lag_us),
        ];
        let empty = percentiles.into_iter().filter(|(_, bound, latency)| bound.is_some() && latency.max == 0);
        let empty = empty.map(|(name, ..)| format!("no sample for {name}"));
        short.chain(empty).chain(missed.map(|mark| format!("not the mark \"{mark}\""))).collect()
    }

    /// Returns the total number of faults that had an effect.
    pub fn fault_count(&self) -> u64 {
        self.faults.values().sum()
    }
}

/// One event in the trace of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceLine {
    /// The number of the event, counted from 1.
    pub event: u64,
    /// The virtual time, in nanoseconds.
    pub at: u64,
    /// The machine on which the event happened, if any.
    pub machine: Option<MachineId>,
    /// The zero-based index of that machine.
    pub node: Option<usize>,
    /// A one-line description of the event and its consequences.
    pub text: String,
    /// The event and its consequences as structured data.
    pub facts: Facts,
    /// The rolling digest after the event.
    pub digest: Digest,
}

impl TraceLine {
    /// Adds the line's fault and history events to `meter`, as of the time `at`.
    #[doc(hidden)]
    pub fn add_to(&self, meter: &mut Meter, at: u64) {
        if let Some(fault) = self.facts.fault {
            meter.fault(at, fault, self.machine);
            self.facts.fault_label.iter().for_each(|label| meter.label_fault(fault.0, label));
        }
        self.facts.history.iter().for_each(|event| meter.history(at, event));
        meter.event(at, self.machine, &self.facts);
    }
}
