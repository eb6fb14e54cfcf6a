//! Adapts any scenario to a run with a user's program.

use std::collections::BTreeSet;

use detcd_scenarios::catalogue::{self, Source};
use detcd_scenarios::usage::UsageError;
use detcd_sim::Scenario;

/// Returns what a program gets of `scenario` with this seed, and the names of what had to be left out. `test` is the
/// name of the Rust test, or empty for `serve`.
pub(crate) fn adapt(scenario: &Scenario, seed: u64, test: &str) -> Result<(Source, BTreeSet<String>), UsageError> {
    let (adapted, left_out) = scenario.settled(seed).for_program(test);
    let text = toml::to_string(&adapted).map_err(|error| UsageError(format!("{}: {error}", adapted.name)))?;
    Ok((catalogue::parse(&adapted.name, &text)?, left_out))
}
