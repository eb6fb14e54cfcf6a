//! Runs the core of the previous release beside today's in one simulated cluster. See `testbed/mixed/README.md`.

mod convert;
mod mirror;
mod node;
mod value_files;

use detcd_scenarios::extension::Extension;
use detcd_sim::record::Sink;
use detcd_sim::{RunOptions, RunReport, Scenario};

/// Runs the scenarios with a `[releases]` section, for the tools of `detcd-scenarios` and `detcd-replay`.
pub const EXTENSION: Extension = Extension { section: "releases", program_prefix: "detcd", catalogue: &[], run };

fn run(scenario: &Scenario, seed: u64, options: &RunOptions, sink: Option<Sink<'_>>) -> RunReport {
    let options = RunOptions { previous_release: Some(node::open), ..options.clone() };
    match sink {
        Some(sink) => detcd_sim::run_traced(scenario, seed, &options, sink),
        None => detcd_sim::run(scenario, seed, &options),
    }
}
