//! Adapts any scenario to a run with a user's program.

use std::collections::BTreeSet;

use detcd_scenarios::catalogue::{self, Source};
use detcd_scenarios::usage::UsageError;
use detcd_sim::Scenario;

/// Returns what a program gets of `scenario` with this seed, and the names of what had to be left out. `test` is the
/// name of the Rust test, or empty for `serve`.
pub(crate) fn adapt(scenario: &Scenario, seed: u64, test: &str) -> Result<(Source, BTreeSet<String>), UsageError> {
    if let Some(step) = scenario.steps.first() {
        let line = step.line.unwrap_or(1);
        return Err(UsageError(format!(
            "{}:{line}: steps cannot run beside a program; use `[[faults]]`",
            scenario.name
        )));
    }
    let mut settled = scenario.without_short_runs().settled(seed);
    // A program may rely on etcd's default, unless the scenario sets another limit.
    settled.knobs.iter_mut().filter(|_| scenario.knobs.is_none()).for_each(|drawn| drawn.txn_ops_max = None);
    let (adapted, left_out) = settled.for_program(test);
    let text = toml::to_string(&adapted).map_err(|error| UsageError(format!("{}: {error}", adapted.name)))?;
    Ok((catalogue::parse(&adapted.name, &text)?, left_out))
}
