//! Writes down as steps what the clients and faults of a run did. What steps cannot say is left out.

use std::collections::BTreeMap;

use detcd_core::Role;
use detcd_scenarios::campaign::runner;
use detcd_sim::facts::Io;
use detcd_sim::faults::{Episode, Links};
use detcd_sim::history::{HistoryEvent, MS, OpId, PROBES, WatcherId};
use detcd_sim::machine::MachineId;
use detcd_sim::plan::Plan;
use detcd_sim::scenario::{FaultKind, FaultTarget, Group, KnobSpec, Span, Speller, Step, Variant, spell_duration};
use detcd_sim::{Scenario, TraceLine};
use toml::Table;

use super::case::Case;

/// Which requests become steps.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Requests {
    /// The scenario keeps its workload.
    None,
    Workload,
    WorkloadAndProbes,
}

struct Transcript {
    plan: Plan,
    speller: Speller,
    requests: Requests,
    /// Whether members are named by their roles, which fits more seeds.
    has_roles: bool,
    leader: Option<MachineId>,
    steps: Vec<Step>,
    /// The index of the step of each operation and watcher, and those of each active strike.
    calls: BTreeMap<OpId, usize>,
    watchers: BTreeMap<WatcherId, usize>,
    strikes: BTreeMap<usize, (FaultKind, Vec<usize>)>,
    joined: Vec<MachineId>,
}

/// Returns the ways to write the run of `case` as steps, the most readable first. Its violation is at `end_ms`.
pub(super) fn transcriptions(case: &Case, end_ms: u64, keeps_workload: bool) -> Vec<Case> {
    let mut plan = case.plan();
    if keeps_workload {
        return with_plan(case, &plan, Requests::None);
    }
    let mut all = with_plan(case, &plan, Requests::Workload);
    // A violation after the faults may need a request that is still waiting then, or a probe.
    if end_ms * MS >= plan.heal_at {
        plan.heal_at = (end_ms + 1) * MS;
        all.extend(with_plan(case, &plan, Requests::Workload));
        all.extend(with_plan(case, &plan, Requests::WorkloadAndProbes));
    }
    all
}

fn with_plan(case: &Case, plan: &Plan, requests: Requests) -> Vec<Case> {
    let mut base = without_draws(&case.scenario, plan);
    if requests == Requests::None {
        base.workload.clone_from(&case.scenario.workload);
    }
    let mut all = Vec::new();
    for (has_roles, is_exact) in [(true, false), (false, false), (false, true)] {
        let Some(steps) = transcribe(case, plan, requests, has_roles, is_exact) else { continue };
        let pinned = plan.nodes.machines().take(plan.founders).map(|machine| knobs_of(&base, plan, machine));
        // The seed of `[only]` draws the same values from the ranges as before.
        for (knobs, seed) in pinned.map(|knobs| (knobs, case.seed)).chain([(base.knobs.clone(), case.only.seed)]) {
            let scenario = Scenario { steps: steps.clone(), knobs, ..base.clone() };
            let one = Case { scenario, seed, has_only: false, ..case.clone() };
            if !all.contains(&one) {
                all.push(one);
            }
        }
    }
    all
}

/// Returns `scenario` without anything that draws operations or faults.
fn without_draws(scenario: &Scenario, plan: &Plan) -> Scenario {
    let mut scenario = Scenario { faults: None, users: None, why: String::new(), ..scenario.clone() };
    scenario.phases.warmup_ms = Span::fixed(0);
    scenario.phases.faults_ms = Span::fixed(plan.heal_at / MS + 1);
    scenario.phases.exact_faults = None;
    scenario.members.iter_mut().for_each(|members| members.changes_per_minute = Span::fixed(0));
    let drawn = scenario.workload.take().unwrap_or_default();
    let load = scenario.workload.insert(Default::default());
    load.ops_per_second = Span::fixed(0);
    load.timeout_ms = Span::fixed(plan.workload.timeout_ns / MS);
    load.short_deadlines_permille = drawn.short_deadlines_permille;
    load.startup_probes_permille = drawn.startup_probes_permille;
    load.watch_read_ms = drawn.watch_read_ms;
    scenario
}

/// Returns the knobs that `scenario` sets, with the values that `machine` has drawn.
fn knobs_of(scenario: &Scenario, plan: &Plan, machine: MachineId) -> Option<KnobSpec> {
    let written = Table::try_from(scenario.knobs.as_ref()?).ok()?;
    let drawn = KnobSpec::of(plan.nodes[machine].clone()).fields();
    let set = drawn.iter().filter(|knob| written.contains_key(knob.name));
    Table::from_iter(set.filter_map(|it| Some((it.name.into(), i64::try_from(it.span?.min).ok()?.into()))))
        .try_into()
        .ok()
}

fn transcribe(case: &Case, plan: &Plan, requests: Requests, has_roles: bool, is_exact: bool) -> Option<Vec<Step>> {
    let mut transcript = Transcript {
        plan: plan.clone(),
        requests,
        speller: Speller::default(),
        has_roles,
        leader: None,
        steps: Vec::new(),
        calls: BTreeMap::new(),
        watchers: BTreeMap::new(),
        strikes: BTreeMap::new(),
        joined: Vec::new(),
    };
    transcript.speller.is_exact = is_exact;
    runner::simulate_traced(&case.source()?, case.seed, &case.options(), &mut |line| transcript.add(line));
    for number in Vec::from_iter(transcript.strikes.keys().copied()) {
        transcript.end_strike(number, transcript.plan.heal_at);
    }
    transcript.steps.sort_by_key(|step| step.at_us);
    if transcript.steps.is_empty() {
        transcript.push(0, format!("sleep {}", spell_duration(plan.heal_at / MS * 1_000)), false);
    }
    Some(transcript.steps)
}

impl Transcript {
    fn push(&mut self, at: u64, action: String, is_background: bool) -> usize {
        let mut step = Step::doing(action);
        step.at_us = Some(at.min(self.plan.heal_at) / 1_000);
        step.background = is_background;
        self.steps.push(step);
        self.steps.len() - 1
    }

    fn place(&self, machine: MachineId) -> FaultTarget {
        FaultTarget::one_of(match self.leader {
            Some(leader) if self.has_roles && leader == machine => Group::Leader,
            Some(_) if self.has_roles => Group::Follower,
            _ => Group::Machine(machine),
        })
    }

    fn add(&mut self, line: &TraceLine) {
        let TraceLine { at, facts, .. } = line;
        if facts.status.is_some_and(|status| status.role == Role::Leader) && facts.notes.iter().any(is_role_change) {
            self.leader = line.machine;
        }
        if self.requests != Requests::None {
            facts.history.iter().for_each(|event| self.add_request(*at, event));
        }
        for (io, machine) in facts.io.iter().filter_map(|io| Some((io, line.machine?))) {
            if let Io::Called(_, op) = io
                && let Some(&index) = self.calls.get(op)
            {
                // A step makes one attempt: the last one.
                let place = self.place(machine);
                self.steps[index].via = Some(place);
                self.steps[index].at_us = Some((*at).min(self.plan.heal_at) / 1_000);
            }
        }
        match (facts.fault, line.machine) {
            (Some((number, kind, true)), _) => self.begin_strike(number, kind, line),
            (Some((number, ..)), _) => self.end_strike(number, *at),
            (None, Some(machine))
                if facts.kind == "start"
                    && machine.place() >= self.plan.founders
                    && !self.joined.contains(&machine) =>
            {
                self.joined.push(machine);
                self.push(*at, format!("start {machine}"), false);
            }
            _ => {}
        }
    }

    fn add_request(&mut self, at: u64, event: &HistoryEvent) {
        match event {
            HistoryEvent::Invoke { op, request, .. }
                if self.requests == Requests::WorkloadAndProbes || !PROBES.contains(&op.0) =>
            {
                if let Some(action) = self.speller.request(request) {
                    let index = self.push(at, action, true);
                    self.calls.insert(*op, index);
                }
            }
            HistoryEvent::WatchOpen { watcher, request, .. } => {
                let index = self.push(at, Speller::watch(request), true);
                self.watchers.insert(*watcher, index);
            }
            // Its first response says which member it has asked.
            HistoryEvent::WatchReceive { watcher, response } if let Some(index) = self.watchers.remove(watcher) => {
                let id = response.header.as_ref().map(|header| header.member_id);
                let machine = self.plan.nodes.machines().find(|machine| Some(machine.number()) == id);
                self.steps[index].via = machine.map(|machine| self.place(machine));
            }
            _ => {}
        }
    }

    fn begin_strike(&mut self, number: usize, kind: FaultKind, line: &TraceLine) {
        let latest =
            || self.plan.faults.iter().filter(|it| it.kind == kind).min_by_key(|it| it.start.abs_diff(line.at));
        let Some(fault) = self.plan.faults.get(number).filter(|it| it.kind == kind).or_else(latest) else { return };
        let place = |machine| String::from(self.place(machine));
        let actions = if kind.cuts_links() {
            let exists = |it: MachineId| it.place() < self.plan.founders || self.joined.contains(&it);
            let links = line.facts.cut.iter().copied().filter(|(from, to)| exists(*from) && exists(*to));
            spell_partition(links.collect(), self.plan.founders + self.joined.len(), place)
        } else {
            vec![spell_fault(fault, line.machine.map(place), line.facts.variant)]
        };
        let is_awaited = kind == FaultKind::Restart;
        let steps = actions.into_iter().map(|action| self.push(line.at, action, is_awaited)).collect();
        self.strikes.insert(number, (kind, steps));
    }

    fn end_strike(&mut self, number: usize, at: u64) {
        let Some((kind, indexes)) = self.strikes.remove(&number) else { return };
        if kind.is_instant() {
            return;
        }
        for index in indexes {
            let step = &mut self.steps[index];
            let ms = (at / 1_000).saturating_sub(step.at_us.unwrap_or(0)).div_ceil(1_000);
            step.action = Some(format!("{} for {}", step.text(), spell_duration(ms * 1_000)));
        }
    }
}

/// Returns the command, without its duration, that starts a fault which cuts no links.
pub fn spell_fault(fault: &Episode, place: Option<String>, variant: Option<Variant>) -> String {
    let kind = fault.kind;
    let verb = if kind == FaultKind::Restart { "stop" } else { kind.name() };
    let place = place.map_or(String::new(), |place| format!(" {place}"));
    let strength = match kind.strengths() {
        Some(factors) if fault.strength > *factors.end() => format!(" by {}", spell_duration(fault.strength / 1_000)),
        Some(_) => format!(" by {}", fault.strength),
        None => String::new(),
    };
    format!("{verb}{place}{}{strength}", kind.spell_variant(variant))
}

/// Returns commands that cut these links between this number of members. `place` names a member that is isolated.
pub fn spell_partition(mut links: Links, members: usize, place: impl Fn(MachineId) -> String) -> Vec<String> {
    let mut actions = Vec::new();
    while let Some(from) =
        links.iter().map(|it| it.0).max_by_key(|from| links.iter().filter(|it| it.0 == *from).count())
    {
        let far = Vec::from_iter(links.iter().filter(|it| it.0 == from).map(|it| it.1));
        let is_mutual = far.iter().all(|to| links.contains(&(*to, from)));
        links.retain(|it| it.0 != from && !(is_mutual && it.1 == from && far.contains(&it.0)));
        let names = Vec::from_iter(far.iter().map(MachineId::to_string)).join(", ");
        actions.push(match (is_mutual, far.len() + 1 == members) {
            (true, true) => format!("isolate {}", place(from)),
            (true, false) => format!("isolate {from} from {names}"),
            (false, _) => format!("one-way-cut {from} to {names}"),
        });
    }
    actions
}

fn is_role_change(note: &detcd_core::Note) -> bool {
    matches!(note, detcd_core::Note::Role { .. })
}
