//! Writes a real run as steps, in several ways.

use std::collections::BTreeMap;

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::{CompactionRequest, RequestOp, TxnRequest, request_op::Request as Op};
use detcd_core::types::Revision;
use detcd_core::{Note, Role};
use detcd_sim::check::{has_effect, header_revision};
use detcd_sim::history::{HistoryEvent, MS, Nanos, OpId, Outcome, PROBES};
use detcd_sim::machine::MachineId;
use detcd_sim::plan::Plan;
use detcd_sim::scenario::{FaultKind, FaultTarget, Group, Phases, Span, Speller, Step, WorkloadSpec, spell_duration};
use detcd_sim::{RunOptions, Scenario, TraceLine};

use crate::candidate::Candidate;
use crate::saved::{Action, Saved, Violation};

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
    let requests = requests(lines, &violation.ids, plan.workload.timeout_ns / 2);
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
    loaded.phases.ends_with_steps = loaded.users.is_none().then_some(true);
    loaded.workload.get_or_insert_default();
    let last_at = end.min(plan.heal_at.saturating_sub(AFTERMATH_NS));
    let mut timed_faults = at_their_times(&actions, lines);
    timed_faults.retain(|(at, _)| *at < last_at);

    let with_steps = |scenario: &Scenario, mut steps: Vec<Timed>, zero: Option<Nanos>| {
        steps.sort_by_key(|(at, _)| *at);
        for (at, step) in &mut steps {
            step.at_us = zero.map(|zero| at.saturating_sub(zero) / MS * 1_000);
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
    machine.map(|machine| FaultTarget::one_of(Group::Machine(machine)))
}

fn first_leader(lines: &[TraceLine]) -> Option<MachineId> {
    lines.iter().find(|line| matches!(line.facts.notes[..], [Note::Role { role: Role::Leader, .. }]))?.machine
}

/// The end of an operation: its time, the member that has answered, and the outcome.
type End<'a> = (Nanos, Option<MachineId>, &'a Outcome);

/// Returns the requests that may have changed anything, and the operations and watchers with these `ids`. A request
/// that took longer than `slow_ns` runs in the background.
fn requests(lines: &[TraceLine], ids: &[u64], slow_ns: Nanos) -> Vec<Timed> {
    let mut ends: BTreeMap<OpId, End<'_>> = BTreeMap::new();
    let mut members_of_watchers = BTreeMap::new();
    // A write takes the time of its revision, so that writes keep their order.
    let mut revisions = BTreeMap::new();
    for line in lines {
        match &line.facts.history[..] {
            [HistoryEvent::Revision { revision, .. }] => _ = revisions.insert(*revision, line.at),
            [HistoryEvent::Return { op, outcome }] => _ = ends.insert(*op, (line.at, line.machine, outcome)),
            [HistoryEvent::WatchReceive { watcher, .. }] => {
                members_of_watchers.entry(*watcher).or_insert(line.machine);
            }
            _ => {}
        }
    }
    let mut speller = Speller::default();
    let mut steps: Vec<Timed> = Vec::new();
    for line in lines {
        match &line.facts.history[..] {
            [HistoryEvent::Invoke { op, request, .. }] => {
                let (ended_at, machine, outcome) =
                    ends.get(op).copied().unwrap_or((Nanos::MAX, None, &Outcome::Unknown));
                let response = if let Outcome::Ok(response) = outcome { Some(response) } else { None };
                let action = match ids.contains(&op.0) {
                    true => speller.request(request),
                    false if PROBES.contains(&op.0) || !may_have_changed(request, outcome) => None,
                    false => speller.request(&repeatable(request, response)),
                };
                let Some(action) = action else { continue };
                let written = response.filter(|it| has_effect(it)).and_then(header_revision);
                // A later step cannot use the name of one that has failed.
                let may_fail = depends_on_state(request);
                let mut step = Step::doing(action);
                step.via = via(machine);
                step.background = ended_at - line.at > slow_ns && written.is_none();
                step.name = if may_fail { None } else { written.map(|revision| format!("r{revision}")) };
                steps.push((written.and_then(|it| revisions.get(&it).copied()).unwrap_or(line.at), step));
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

fn may_have_changed(request: &Request, outcome: &Outcome) -> bool {
    use Request::{Compact, Defragment, DeleteRange, LeaseGrant, LeaseKeepAlive, LeaseRevoke, Put, Txn};
    match (request, outcome) {
        (Put(_) | DeleteRange(_) | Txn(_), Outcome::Ok(response)) => has_effect(response),
        // Members may disagree on whether a transaction fails.
        (Txn(_), _) => true,
        (_, Outcome::Failed(_)) => false,
        (Put(_) | DeleteRange(_) | Compact(_) | Defragment(_), _) => true,
        (LeaseGrant(_) | LeaseKeepAlive(_) | LeaseRevoke(_), _) => true,
        _ => false,
    }
}

/// Returns a request that has the effect of `response` also among fewer and faster steps. A transaction loses its
/// compares, and a compaction is awaited.
fn repeatable(request: &Request, response: Option<&Response>) -> Request {
    match (request, response) {
        (Request::Txn(txn), Some(Response::Txn(done))) => {
            let success = if done.succeeded { txn.success.clone() } else { txn.failure.clone() };
            Request::Txn(TxnRequest { success, ..TxnRequest::default() })
        }
        (Request::Compact(it), Some(_)) => Request::Compact(CompactionRequest { physical: true, ..*it }),
        _ => request.clone(),
    }
}

/// Returns whether a request names a lease, a revision or a key that another run may lack.
fn depends_on_state(request: &Request) -> bool {
    let of_op = |op: &RequestOp| match op.request.clone() {
        Some(Op::RequestPut(put)) => depends_on_state(&Request::Put(put)),
        Some(Op::RequestRange(range)) => depends_on_state(&Request::Range(range)),
        Some(Op::RequestTxn(txn)) => depends_on_state(&Request::Txn(txn)),
        _ => false,
    };
    match request {
        Request::Put(put) => put.lease != 0 || put.ignore_value || put.ignore_lease,
        Request::Range(range) => range.revision != 0,
        Request::Txn(txn) => txn.success.iter().chain(&txn.failure).any(of_op),
        _ => false,
    }
}

/// Replaces each revision that an earlier step has written by that step's name. Another run has other numbers.
fn name_revisions(steps: &mut [Timed]) {
    let mut written: Vec<Revision> = Vec::new();
    for (_, step) in steps {
        let text = step.text();
        let mut before = "";
        let mut words = Vec::new();
        for word in text.split_inclusive([' ', '=']) {
            let number = word.trim_end();
            let is_revision = ["--rev=", "compact "].contains(&before);
            // A revision that no step has written, such as the end of a lease, stands for the one before it.
            let named = number.parse().ok().and_then(|wanted| {
                let is_past = is_revision && written.iter().any(|revision| *revision >= wanted);
                if is_past { written.iter().filter(|revision| **revision <= wanted).max() } else { None }
            });
            words.push(named.map_or(word.into(), |revision| word.replace(number, &format!("$r{revision}"))));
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
