//! Adapts any scenario to a run with a user's program.

use std::collections::BTreeSet;

use detcd_scenarios::catalogue::{self, Source};
use detcd_scenarios::usage::UsageError;
use detcd_sim::Scenario;
use detcd_sim::scenario::FaultKind;

/// Returns what a program gets of `scenario` with this seed, and the names of what had to be left out. `test` is the
/// name of the Rust test, or empty for `serve`. The runner lacks the faults of the kinds `lacking`, although its level
/// has them.
pub(crate) fn adapt(
    scenario: &Scenario,
    seed: u64,
    test: &str,
    lacking: &[FaultKind],
) -> Result<(Source, BTreeSet<String>), UsageError> {
    let mut settled = scenario.without_short_runs().settled(seed);
    // A program may rely on etcd's default, unless the scenario sets another limit.
    settled.knobs.iter_mut().filter(|_| scenario.knobs.is_none()).for_each(|drawn| drawn.txn_ops_max = None);
    let workload = settled.workload.clone().unwrap_or_default();
    let (mut adapted, mut left_out) = settled.for_program(test);
    left_out.extend(adapted.leave_out_faults(lacking));
    // Such a step keeps its time and its name, but its fault does nothing.
    let idle_kinds = adapted.step_fault_kinds().filter(|kind| lacking.contains(kind));
    left_out.extend(idle_kinds.map(|kind| format!("fault `{}`", kind.name())));
    if !adapted.steps.is_empty() {
        adapted.workload.get_or_insert_default().timeout_ms = workload.timeout_ms;
    }
    if adapted.leave_out_rates() {
        left_out.insert("step `rate`".into());
    }
    if let Some((line, what)) = adapted.first_step_problem() {
        return Err(UsageError(format!("{}:{line}: this step cannot run beside a program: {what}", adapted.name)));
    }
    let text = toml::to_string(&adapted).map_err(|error| UsageError(format!("{}: {error}", adapted.name)))?;
    Ok((catalogue::parse(&adapted.name, &text)?, left_out))
}

/// Returns whether the user's scenario has faults or disruptive steps with this seed, even if they are left out.
pub(crate) fn declares_faults(scenario: &Scenario, seed: u64) -> bool {
    scenario.settled(seed).faults.is_some_and(|faults| !faults.is_empty()) || scenario.has_disruptive_steps()
}
