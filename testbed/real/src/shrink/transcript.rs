//! Writes a real run as steps, in several ways.

use std::collections::BTreeMap;

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::TxnRequest;
use detcd_core::types::Revision;
use detcd_core::{Note, Role};
use detcd_sim::check::{has_effect, header_revision};
use detcd_sim::history::{HistoryEvent, MS, Nanos, Outcome, PROBES};
use detcd_sim::machine::MachineId;
use detcd_sim::plan::Plan;
use detcd_sim::scenario::{FaultKind, FaultTarget, Group, Phases, Span, Speller, Step, WorkloadSpec, spell_duration};
use detcd_sim::{RunOptions, Scenario, TraceLine};

use super::candidate::Candidate;
use super::saved::{Action, Saved, Violation};

/// A scenario has at most 1,000 steps, and the faults need some.
const REQUESTS_MAX: usize = 800;
/// A violation may show only in what happens this soon after its time.
const AFTERMATH_NS: Nanos = 500 * MS;

/// A step, and when it took effect.
type Timed = (Nanos, Step);

/// Returns the ways to write the run up to `violation`, the most readable first: as a sequence of steps; as steps at
/// their times; with the faults as steps beside the workload; and as it was.
pub(super) fn candidates(saved: &Saved, violation: &Violation, lines: &[TraceLine]) -> Vec<Candidate> {
    let original = saved.scenario.as_ref().expect("it was read");
    let plan = Plan::draw(original, saved.seed, &RunOptions::default());
    let end = violation.at_ns + AFTERMATH_NS;
    let lines = &lines[..lines.partition_point(|line| line.at <= end)];
    let actions = Vec::from_iter(saved.actions.iter().filter(|action| action.at_ns <= end));
    let requests = requests(lines, &violation.ids);
    let first = Vec::from_iter(
        first_leader(lines).filter(|_| plan.founders > 1).map(|leader| (0, until(format!("move-leader {leader}")))),
    );

    let nodes = Span::fixed(plan.founders as u64);
    let base =
        Scenario { name: "shrunk".into(), why: String::new(), nodes, expect: Default::default(), ..original.clone() };
    let mut quiet = Scenario { faults: None, users: None, phases: Phases::default(), ..base.clone() };
    quiet.phases.warmup_ms = Span::fixed(0);
    quiet.phases.converge_within_ms = original.phases.converge_within_ms;
    let timeout_ms = Span::fixed(plan.workload.timeout_ns / MS);
    quiet.workload = Some(WorkloadSpec { ops_per_second: Span::fixed(0), timeout_ms, ..WorkloadSpec::default() });
    let mut loaded = Scenario { faults: None, ..base.clone() };
    loaded.phases.ends_with_steps = Some(true);
    loaded.workload.get_or_insert_default();
    let last_at = end.min(plan.heal_at.saturating_sub(AFTERMATH_NS));
    let mut timed_faults = at_their_times(&actions, lines);
    timed_faults.retain(|(at, _)| *at < last_at);

    let with_steps = |scenario: &Scenario, mut steps: Vec<Timed>, zero: Option<Nanos>| {
        steps.sort_by_key(|(at, _)| *at);
        for (at, step) in &mut steps {
            step.at_us = zero.map(|zero| at.saturating_sub(zero) / MS * 1_000);
            step.background |= zero.is_some() && step.via.is_some();
        }
        let mut candidate = Candidate::of(&Scenario { steps: Vec::new(), ..scenario.clone() });
        candidate.steps = steps.into_iter().map(|(_, step)| step).collect();
        candidate.without_unused_names()
    };
    let pause = vec![(last_at, Step::doing("sleep 100ms".into()))];
    let mut all = vec![
        with_steps(&quiet, [first.clone(), requests.clone(), in_sequence(&actions, lines)].concat(), None),
        with_steps(&quiet, [first, requests, timed_faults.clone(), pause.clone()].concat(), Some(0)),
        with_steps(&loaded, [timed_faults, pause].concat(), Some(plan.script.begins_at)),
    ];
    // Written steps say more than their transcription.
    all.insert(if original.steps.is_empty() { all.len() } else { 1 }, Candidate::of(&base));
    all.retain(|candidate| candidate.scenario().is_some());
    all
}

fn until(condition: String) -> Step {
    let mut step = Step::default();
    step.until = Some(condition);
    step
}

fn via(machine: Option<MachineId>) -> Option<FaultTarget> {
    Some(FaultTarget::one_of(machine.map_or(Group::Any, Group::Machine)))
}

fn first_leader(lines: &[TraceLine]) -> Option<MachineId> {
    lines.iter().find(|line| matches!(line.facts.notes[..], [Note::Role { role: Role::Leader, .. }]))?.machine
}

/// Returns the requests that may have changed anything, and the operations and watchers with these `ids`.
fn requests(lines: &[TraceLine], ids: &[u64]) -> Vec<Timed> {
    let mut speller = Speller::default();
    let mut outcomes = BTreeMap::new();
    let mut members_of_watchers = BTreeMap::new();
    for line in lines {
        match &line.facts.history[..] {
            [HistoryEvent::Return { op, outcome }] => _ = outcomes.insert(*op, (line.at, line.machine, outcome)),
            [HistoryEvent::WatchReceive { watcher, .. }] => {
                _ = members_of_watchers.entry(*watcher).or_insert(line.machine)
            }
            _ => {}
        }
    }
    let mut steps: Vec<Timed> = Vec::new();
    for line in lines {
        match &line.facts.history[..] {
            [HistoryEvent::Invoke { op, request, .. }]
                if ids.contains(&op.0) || may_change(request) && !PROBES.contains(&op.0) =>
            {
                let (returned_at, machine, outcome) = outcomes.get(op).copied().unwrap_or((0, None, &Outcome::Unknown));
                let response = if let Outcome::Ok(response) = outcome { Some(response) } else { None };
                let written = response.filter(|it| has_effect(it)).and_then(header_revision);
                let request = if ids.contains(&op.0) { request.clone() } else { taken_branch(request, response) };
                let Some(action) = speller.request(&request) else { continue };
                let mut step = Step::doing(action);
                step.via = via(machine);
                step.background = *outcome == Outcome::Unknown;
                step.name = written.map(|revision| format!("r{revision}"));
                // Responses come in the order of their revisions more often than requests do.
                steps.push((if written.is_some() { returned_at } else { line.at }, step));
            }
            [HistoryEvent::WatchOpen { watcher, request, .. }] if ids.contains(&watcher.0) => {
                let mut step = Step::doing(Speller::watch(request));
                step.via = via(members_of_watchers.get(watcher).copied().flatten());
                steps.push((line.at, step));
            }
            _ => {}
        }
    }
    steps.sort_by_key(|(at, _)| *at);
    steps.drain(..steps.len().saturating_sub(REQUESTS_MAX));
    name_revisions(&mut steps);
    steps
}

fn may_change(request: &Request) -> bool {
    use Request::{HashKv, LeaseLeases, LeaseTimeToLive, MemberList, Range, Status};
    !matches!(request, Range(_) | HashKv(_) | LeaseLeases(_) | LeaseTimeToLive(_) | MemberList(_) | Status(_))
}

/// Returns a transaction without its compares, which would take another branch once steps are removed.
fn taken_branch(request: &Request, response: Option<&Response>) -> Request {
    let (Request::Txn(txn), Some(Response::Txn(done))) = (request, response) else { return request.clone() };
    let success = if done.succeeded { txn.success.clone() } else { txn.failure.clone() };
    Request::Txn(TxnRequest { success, ..TxnRequest::default() })
}

/// Replaces each revision that an earlier step has written by that step's name. Another run has other numbers.
fn name_revisions(steps: &mut [Timed]) {
    let mut written: Vec<Revision> = Vec::new();
    for (_, step) in steps {
        let text = step.text();
        let mut before = "";
        let mut words = Vec::new();
        for word in text.split_inclusive([' ', '=']) {
            let is_named = ["--rev=", "compact "].contains(&before)
                && word.trim_end().parse().is_ok_and(|revision| written.contains(&revision));
            words.push(if is_named { format!("$r{word}") } else { word.into() });
            before = word;
        }
        step.action = Some(words.concat());
        // A member that has lost a write gives its revision to another.
        match step.name.as_ref().and_then(|name| name[1..].parse().ok()) {
            Some(revision) if written.contains(&revision) => step.name = None,
            revision => written.extend(revision),
        }
    }
}

fn lasting(command: &str, from: Nanos, to: Nanos) -> Step {
    Step::doing(format!("{command} for {}", spell_duration(to.saturating_sub(from).div_ceil(MS).max(1) * 1_000)))
}

fn request_of(action: &Action) -> Timed {
    let mut step = Step::doing(action.command.clone());
    step.via = action.member.and_then(|number| via(Some(MachineId::at(number.saturating_sub(1) as usize))));
    (action.at_ns, step)
}

fn end_of(action: &Action, lines: &[TraceLine]) -> Nanos {
    action.end_ns.or(lines.last().map(|line| line.at)).unwrap_or(action.at_ns)
}

/// Returns the faults with their durations.
fn at_their_times(actions: &[&Action], lines: &[TraceLine]) -> Vec<Timed> {
    let step = |action: &&Action| {
        if action.kind.is_none() {
            return request_of(action);
        }
        let mut step = lasting(&action.command, action.at_ns, end_of(action, lines));
        step.background = action.kind == Some(FaultKind::Restart);
        (action.at_ns, step)
    };
    actions.iter().map(step).collect()
}

/// Returns a step for the start and for the end of each fault. A fault of the disk that has ended a process becomes a
/// kill at that moment. Once no fault is left, the steps wait for the members.
fn in_sequence(actions: &[&Action], lines: &[TraceLine]) -> Vec<Timed> {
    let mut steps = Vec::new();
    for (number, action) in (1..).zip(actions) {
        let end = end_of(action, lines);
        let mut start = (action.at_ns, Step::doing(action.command.clone()));
        match action.kind {
            None => {
                steps.push(request_of(action));
                continue;
            }
            Some(kind) if !kind.can_end_early() => {
                steps.push((action.at_ns, lasting(&action.command, action.at_ns, end)));
                continue;
            }
            Some(kind) if kind.is_fatal_on_disk() => {
                let is_death = |line: &&TraceLine| line.facts.died.iter().any(|it| Some(it.number()) == action.member);
                let Some(death) = lines.iter().filter(|line| (action.at_ns..=end).contains(&line.at)).find(is_death)
                else {
                    continue;
                };
                start = (death.at, Step::doing(format!("kill {}", death.facts.died[0])));
            }
            Some(_) => {}
        }
        start.1.name = Some(format!("f{number}"));
        steps.extend([start, (end, Step::doing(format!("heal f{number}")))]);
        let is_active = |other: &&Action| other.kind.is_some() && other.at_ns <= end && end < end_of(other, lines);
        if !actions.iter().any(is_active) {
            steps.push((end, until("ready".into())));
        }
    }
    steps
}
