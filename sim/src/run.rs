//! One run: a scenario, a seed, a verdict.

use std::ops::Range;

use crate::check::{CheckConfig, Checker};
use crate::machine::MachineId;
pub use crate::options::{CrashPoint, Moment, RunOptions, Turn};
use crate::report::{RunReport, TraceLine};
use crate::scenario::Scenario;
use crate::world::World;

/// Runs `scenario` with `seed`.
///
/// The same arguments give the same report, on every machine and in every build.
pub fn run(scenario: &Scenario, seed: u64, options: &RunOptions) -> RunReport {
    World::new(scenario, seed, options, None).run()
}

/// Runs `scenario` with `seed` and gives `sink` a line for every event.
pub fn run_traced(scenario: &Scenario, seed: u64, options: &RunOptions, sink: &mut dyn FnMut(&TraceLine)) -> RunReport {
    World::new(scenario, seed, options, Some(sink)).run()
}

/// As [`run_observed`], and gives `sink` a line for every event.
pub fn run_observed_traced<'a>(
    scenario: &Scenario,
    seed: u64,
    options: &RunOptions,
    observer: impl FnOnce(&CheckConfig) -> Box<dyn Checker + 'a>,
    sink: &'a mut dyn FnMut(&TraceLine),
) -> RunReport {
    let mut world = World::new(scenario, seed, options, Some(sink));
    world.add_checker(observer(&world.check_config()));
    world.run()
}

/// Runs `scenario` with `seed` and lets no checker look: for benchmarks, to tell what the checkers cost. Only what the
/// kernel sees by itself is judged.
pub fn run_unjudged(scenario: &Scenario, seed: u64, options: &RunOptions) -> RunReport {
    let mut world = World::new(scenario, seed, options, None);
    world.dismiss_checkers();
    world.run()
}

/// Runs `scenario` with `seed`; the report lists the moments for a crash of the member on `machine` in a window of
/// virtual time, in nanoseconds.
pub fn run_scouting(scenario: &Scenario, seed: u64, machine: MachineId, window: Range<u64>) -> RunReport {
    let mut world = World::new(scenario, seed, &RunOptions::default(), None);
    world.scout(machine, window.start, window.end);
    world.run()
}

/// Runs `scenario` with `seed` under the eyes of one checker more, which is made from what checkers have to know.
pub fn run_observed<'a>(
    scenario: &Scenario,
    seed: u64,
    options: &RunOptions,
    observer: impl FnOnce(&CheckConfig) -> Box<dyn Checker + 'a>,
) -> RunReport {
    let mut world = World::new(scenario, seed, options, None);
    world.add_checker(observer(&world.check_config()));
    world.run()
}
