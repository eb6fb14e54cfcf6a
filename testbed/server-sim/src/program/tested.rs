//! What a run has tested of a user's program. The verdicts of `serve` and of Rust tests both come from here.

use std::collections::BTreeSet;

use detcd_sim::RunReport;
use detcd_sim::faults::Episode;
use detcd_sim::plan::Plan;
use detcd_sim::scenario::kinds::Victim;
use detcd_sim::scenario::{Expect, FaultKind};
use detcd_sim::tested::Tested;

use crate::check::Account;
use crate::host::tap::FIRST_OF_CALLS;
use crate::nemesis::{FIRST_DEMANDED, is_demanded};

const NO_EFFECT: &str = "no {} had an effect on the program";

/// What the user has asked a run to test.
pub(crate) struct Asked<'a> {
    /// Whether the scenario or the command line has faults, even if they are left out.
    pub has_faults: bool,
    /// Whether only some of the scenario's faults were selected.
    pub is_selection: bool,
    pub left_out: &'a BTreeSet<String>,
    pub expect: &'a Expect,
}

/// An entry of `[[faults]]`, and whether the program has met any of its faults.
struct Entry {
    name: String,
    /// Whether it waits for a state that the program may never be in.
    waits: bool,
    is_met: bool,
}

fn is_planned(fault: &Episode) -> bool {
    !is_demanded(fault) && !(u64::from(FIRST_OF_CALLS)..1 << 32).contains(&fault.id)
}

/// Returns the entries that the run was to test. With `is_selection`, those are the ones that have a fault left.
fn entries(plan: &Plan, account: &Account, is_selection: bool) -> Vec<Entry> {
    let met = &account.faults[..account.faults_met];
    let mut entries = Vec::new();
    for (index, spec) in plan.templates.iter().enumerate() {
        if spec.is_off() || is_selection && plan.faults.iter().all(|fault| fault.template() != index) {
            continue;
        }
        let alike = |count: usize| plan.templates[..count].iter().filter(|it| it.kind == spec.kind).count();
        let name = match alike(plan.templates.len()) {
            1 => format!("`{}`", spec.kind.name()),
            all => format!("`{}` (entry {} of {all})", spec.kind.name(), alike(index + 1)),
        };
        let is_met = met.iter().any(|fault| is_planned(fault) && fault.template() == index);
        entries.push(Entry { name, waits: spec.when.is_some(), is_met });
    }
    entries
}

/// Judges a run, and adds the faults that had no effect and what was left out to the coverage of `account`.
pub(crate) fn judge(asked: &Asked<'_>, plan: &Plan, account: &mut Account, report: &RunReport) -> Tested {
    let entries = entries(plan, account, asked.is_selection);
    entries.iter().for_each(|entry| account.coverage.note(NO_EFFECT, entry.name.clone(), entry.is_met));
    let step_of = |fault: &Episode| fault.id.wrapping_sub(FIRST_DEMANDED) as usize;
    let line_of = |fault: &Episode| plan.script.steps.get(step_of(fault)).map(|step| step.line.unwrap_or(1));
    for (index, fault) in account.faults.iter().enumerate().filter(|(_, fault)| !is_planned(fault)) {
        let is_alike = |it: &Episode| it.id != fault.id && it.kind == fault.kind && line_of(it) == line_of(fault);
        let origin = match line_of(fault) {
            Some(line) if account.faults.iter().any(is_alike) => {
                format!("in line {line} (step {})", step_of(fault) + 1)
            }
            Some(line) => format!("in line {line}"),
            None if is_demanded(fault) => "on demand".into(),
            None => "of a call".into(),
        };
        account.coverage.note(NO_EFFECT, format!("`{}` {origin}", fault.kind.name()), index < account.faults_met);
    }
    let is_fault = |name: &str| name.starts_with("fault");
    // A selection replaces the scenario's faults.
    let left_out = asked.left_out.iter().filter(|name| !(asked.is_selection && is_fault(name)));
    account.coverage.left_out = left_out.cloned().collect();
    // Steps that have not run have not checked what they expect.
    let mut untested_bounds = Vec::from_iter(account.steps.unfinished.iter().chain(&report.untested).cloned());
    untested_bounds.extend(unmeasured(asked.expect, account));
    if asked.expect.upper_bounds() != Expect::default() {
        let unmet = entries.iter().filter(|it| !it.is_met && !it.waits).map(|it| NO_EFFECT.replace("{}", &it.name));
        let left_out = account.coverage.left_out.iter().filter(|name| is_fault(name));
        let gaps = unmet.chain(left_out.map(|name| format!("{name} was left out")));
        untested_bounds.extend(gaps.map(|gap| format!("the bounds are untested, because {gap}")));
    }
    if untested_bounds.is_empty() {
        untested_bounds = report.impact.unsampled(asked.expect);
    }
    for why in &account.refusals {
        account.coverage.note("a fault on demand was refused: {}", why.clone(), false);
    }
    Tested {
        has_calls: account.has_called,
        expects_faults: asked.has_faults || !account.faults.is_empty() || !account.refusals.is_empty(),
        faults_met: (account.faults_met + account.steps.met.len()) as u64,
        shortfalls: report.shortfalls.clone(),
        untested_bounds,
        ..account.coverage.gaps()
    }
}

/// Returns whether a fault can keep a call, or its response, from passing between the program and a member.
fn cuts_calls(kind: FaultKind) -> bool {
    kind.stops_members()
        || matches!(kind.victim(), Victim::Cpu | Victim::Clients | Victim::Certificate | Victim::Connections)
        || kind.is_fatal_on_disk()
}

/// Only calls that reach a member are measured, and a resumed watch counts as a new one. So whatever keeps the program
/// from a member can hide what a bound is about.
fn unmeasured(expect: &Expect, account: &Account) -> Option<String> {
    if expect.watch_lag_p99_ms_max.is_some() && account.has_broken_watch {
        return Some("the time to resume a watch that was cut was not measured".into());
    }
    let fault = account.faults.iter().find(|fault| cuts_calls(fault.kind)).map(|it| format!("`{}`", it.kind.name()));
    let removal = account.steps.removed.map(|machine| format!("the removal of {machine}"));
    let cause = fault.or(removal).or(account.unreached.map(|machine| format!("a failed connection to {machine}")))?;
    if expect.bounds_calls() {
        Some(format!("the outage of calls that {cause} kept from the members was not measured"))
    } else if expect.leases_lost_max.is_some() && account.has_expiry {
        Some(format!("a lease has expired, and {cause} may have kept its keepalives from the members"))
    } else {
        expect.watch_lag_p99_ms_max.map(|_| format!("the time to resume a watch after {cause} was not measured"))
    }
}
