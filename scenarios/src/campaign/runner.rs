//! Executes one simulated run, and writes a failure file if a checker reports a violation.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Instant;

use detcd_history::verdict::describe_violation_from;
use detcd_sim::abstract_state::StateId;
use detcd_sim::check::{CheckConfig, Checker, Finding, Violation, ViolationKind};
use detcd_sim::machine::MachineId;
use detcd_sim::plan::Plan;
use detcd_sim::report::{self, RunReport, TraceLine};
use detcd_sim::run::{self, RunOptions};
use detcd_sim::zero::Zero;

use crate::campaign::canary_checker::CanaryChecker;
use crate::campaign::run_result::{Measurements, RunResult, Verdict};
use crate::catalogue::Source;
use crate::extension::{Extension, program_prefix};
use crate::failure::{Build, Ending, Failure};

/// The checker name that is reported when two runs of the same seed differ.
pub const DETERMINISM: &str = "determinism";

/// The checker name that is reported for a run that does not end.
pub const TIMEOUT: &str = "timeout";

/// The outcome of one run of a campaign.
#[derive(Clone, Debug)]
pub struct RunOutcome {
    /// The statistics and the verdict.
    pub row: RunResult,
    /// The requirements of the scenario's `[expect]` section that the run did not meet.
    pub shortfalls: Vec<String>,
    /// The number of times that each coverage mark was hit.
    pub marks: BTreeMap<&'static str, u64>,
    /// The abstract states that the run reached.
    pub states: Vec<StateId>,
    /// The impact, the costs and the knobs.
    pub measured: Measurements,
    /// If the run failed, a message for the user with the violation and the command that reproduces it.
    pub notice: Option<String>,
}

/// Simulates `source` on `seed`, and writes a failure file into the directory `out` if the run fails. With `verify`,
/// the run is repeated, and any difference is reported as a determinism violation.
pub fn run_seed(source: &Source, seed: u64, verify: bool, out: &Path) -> RunOutcome {
    run_seed_monitored(source, seed, verify, out, RunOptions::default(), || false)
}

/// Like [`run_seed`], under the monitor of `options`. A run that it `has_stopped` is not judged.
pub(crate) fn run_seed_monitored(
    source: &Source,
    seed: u64,
    verify: bool,
    out: &Path,
    options: RunOptions,
    has_stopped: impl Fn() -> bool,
) -> RunOutcome {
    let began = Instant::now();
    let mut report = simulate(source, seed, &options);
    let mut difference = None;
    if has_stopped() {
        report.verdict = report::Verdict::Ok;
    } else if verify {
        let second = simulate(source, seed, &RunOptions { expected: Some(report.trail.clone()), ..options.clone() });
        if !has_stopped() {
            difference = compare_runs(source, seed, &report, &second);
        }
    }
    finish_run(source, &options, report, difference, began, out)
}

/// Simulates `source` on `seed` with `options`, and writes a failure file into the directory `out` if the run fails. If
/// `differs` returns a message for the run's report, that is reported as a determinism violation.
pub fn run_seed_with(
    source: &Source,
    seed: u64,
    options: &RunOptions,
    out: &Path,
    differs: impl Fn(&RunReport) -> Option<String>,
) -> RunOutcome {
    let began = Instant::now();
    let report = simulate(source, seed, options);
    let ending = |detail| Ending { kind: Verdict::Safety, checker: DETERMINISM.to_string(), detail, at_ns: 0 };
    let difference = differs(&report).map(ending);
    finish_run(source, options, report, difference, began, out)
}

/// Returns the outcome of a run that was abandoned at the simulated time `at_ns`. It has no failure file, because a
/// replay would not end either.
pub(crate) fn timed_out(source: &Source, seed: u64, at_ns: u64, began: Instant) -> RunOutcome {
    let detail = "the run does not end, and its simulated time stands still".to_string();
    let ending = Ending { kind: Verdict::Liveness, checker: TIMEOUT.into(), detail, at_ns };
    let notice = format!(
        "{} (seed {seed}): {}",
        source.scenario.name,
        describe_from(Plan::zero_of(&source.scenario, seed), &ending)
    );
    let row = RunResult {
        scenario: source.scenario.name.clone(),
        seed,
        sim_ms: at_ns / 1_000_000,
        wall_ms: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
        verdict: ending.kind,
        checker: Some(ending.checker),
        detail: Some(ending.detail),
        ..RunResult::default()
    };
    RunOutcome {
        row,
        shortfalls: vec!["the run did not end".to_string()],
        marks: BTreeMap::new(),
        states: Vec::new(),
        measured: Measurements::default(),
        notice: Some(notice),
    }
}

fn finish_run(
    source: &Source,
    options: &RunOptions,
    report: RunReport,
    difference: Option<Ending>,
    began: Instant,
    out: &Path,
) -> RunOutcome {
    let seed = report.seed;
    let ending = difference.or_else(|| ending_of(&report));
    let mut row = RunResult {
        scenario: report.scenario.clone(),
        seed,
        digest: report.digest.to_string(),
        events: report.events,
        sim_ms: report.sim_ms,
        wall_ms: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
        ops: report.ops,
        faults: report.fault_count(),
        leader_changes: report.leader_changes,
        ..RunResult::default()
    };
    let shortfalls = report.shortfalls.clone();
    let marks = report.marks.clone();
    let measured = Measurements {
        impact: report.impact.clone(),
        costs: report.costs,
        knobs: report.knobs.clone(),
        untested: report.untested.clone(),
        warnings: report.warnings.clone(),
        inconclusive: report.why_inconclusive(),
        not_tested: report.not_tested(),
    };
    let states = report.states.keys().copied().collect();
    row.detail = report.entitled.clone();
    let Some(ending) = ending else { return RunOutcome { row, shortfalls, marks, states, measured, notice: None } };
    row.verdict = ending.kind;
    row.checker = Some(ending.checker.clone());
    row.detail = Some(ending.detail.clone());
    let said = format!("{} (seed {seed}): {}", row.scenario, describe_from(report.impact.zero(), &ending));
    let notice = match failure_of(source, &report, options, ending).write(out) {
        Ok(path) => {
            let path = path.to_string_lossy().into_owned();
            let notice = format!("{said}\n  again: {}", replay_command(&path));
            row.repro = Some(path);
            notice
        }
        Err(error) => format!("{said}\n  its failure file could not be written: {error}"),
    };
    RunOutcome { row, shortfalls, marks, states, measured, notice: Some(notice) }
}

/// Simulates `source` on `seed` and returns the report. A panic in the simulator itself is reported as a crash verdict,
/// like a panic in a node, so that it does not abort a campaign.
pub fn simulate(source: &Source, seed: u64, options: &RunOptions) -> RunReport {
    let played = catch_unwind(AssertUnwindSafe(|| {
        if source.must_fail() {
            return run::run_observed(&source.scenario, seed, options, |config| Box::new(CanaryChecker::new(config)));
        }
        match Extension::of(&source.scenario) {
            Some(extension) => (extension.run)(&source.scenario, seed, options, None),
            None => run::run(&source.scenario, seed, options),
        }
    }));
    played.unwrap_or_else(|panic| report_of_panic(source, seed, &*panic))
}

/// Like [`simulate`] with default options, but the report also lists the crash points of `machine` within `window`, in
/// nanoseconds of simulated time.
pub fn simulate_listing_crash_points(source: &Source, seed: u64, machine: MachineId, window: Range<u64>) -> RunReport {
    let played = catch_unwind(AssertUnwindSafe(|| run::run_scouting(&source.scenario, seed, machine, window)));
    played.unwrap_or_else(|panic| report_of_panic(source, seed, &*panic))
}

/// Like [`simulate`] with default options, but with one additional checker, which `observer` creates.
pub fn simulate_observed<'a>(
    source: &Source,
    seed: u64,
    observer: impl FnOnce(&CheckConfig) -> Box<dyn Checker + 'a>,
) -> RunReport {
    let options = RunOptions::default();
    let played = catch_unwind(AssertUnwindSafe(|| run::run_observed(&source.scenario, seed, &options, observer)));
    played.unwrap_or_else(|panic| report_of_panic(source, seed, &*panic))
}

/// Like [`simulate`], but also calls `sink` with a trace line for every event.
pub fn simulate_traced(
    source: &Source,
    seed: u64,
    options: &RunOptions,
    sink: &mut dyn FnMut(&TraceLine),
) -> RunReport {
    let played = catch_unwind(AssertUnwindSafe(|| {
        if source.must_fail() {
            let canary = |config: &CheckConfig| -> Box<dyn Checker> { Box::new(CanaryChecker::new(config)) };
            return run::run_observed_traced(&source.scenario, seed, options, canary, sink);
        }
        match Extension::of(&source.scenario) {
            Some(extension) => (extension.run)(&source.scenario, seed, options, Some(sink)),
            None => run::run_traced(&source.scenario, seed, options, sink),
        }
    }));
    played.unwrap_or_else(|panic| report_of_panic(source, seed, &*panic))
}

/// Returns the violation that ended the run, or `None` if the run passed.
pub fn ending_of(report: &RunReport) -> Option<Ending> {
    report.verdict.violation().map(ending)
}

fn ending(violation: &Violation) -> Ending {
    let (checker, detail) = (violation.checker.to_string(), violation.detail.clone());
    Ending { kind: Verdict::of(violation.kind), checker, detail, at_ns: violation.at }
}

/// Formats a checker's violation as one line, as [`describe`] does.
pub fn describe_checker_violation(violation: &Violation) -> String {
    describe(&ending(violation))
}

/// Formats the violation that ended a run as one line: checker, time since the start of the run, verdict and detail.
pub fn describe(ending: &Ending) -> String {
    describe_from(Zero::default(), ending)
}

/// Like [`describe`], with the time on the clock of the run's scenario.
pub fn describe_from(zero: Zero, ending: &Ending) -> String {
    describe_violation_from(zero, &ending.checker, ending.at_ns, ending.kind, &ending.detail)
}

/// Returns the shell command that replays the failure file at `path`.
pub fn replay_command(path: &str) -> String {
    format!("{}-replay run {}", program_prefix(), quoted(path))
}

/// Quotes `path` for a POSIX shell, if it contains special characters.
pub fn quoted(path: &str) -> String {
    let plain = path.chars().all(|c| c.is_alphanumeric() || "/._-+:@,=".contains(c)) && !path.is_empty();
    if plain { path.to_string() } else { format!("'{}'", path.replace('\'', "'\\''")) }
}

/// Builds the contents of the failure file for a run that ended with `verdict`.
pub fn failure_of(source: &Source, report: &RunReport, options: &RunOptions, verdict: Ending) -> Failure {
    Failure {
        scenario: report.scenario.clone(),
        scenario_toml: source.toml.clone(),
        seed: report.seed,
        removed_ops: options.removed_ops.clone(),
        removed_faults: options.removed_faults.clone(),
        crash: options.crash.clone(),
        build: Build::for_scenarios([&source.scenario]),
        verdict,
        digest: report.digest.to_string(),
        events: report.events,
        trail: report.trail.clone(),
    }
}

fn report_of_panic(source: &Source, seed: u64, panic: &(dyn std::any::Any + Send)) -> RunReport {
    let detail = detcd_sim::describe::panic(panic);
    let violation = Finding::from(detail).violation(ViolationKind::Crash, "simulator", 0);
    RunReport {
        scenario: source.scenario.name.clone(),
        seed,
        shortfalls: vec!["the simulator panicked".to_string()],
        verdict: report::Verdict::Broken(violation),
        ..RunReport::default()
    }
}

/// Runs the seed again. If the two runs differ, returns a determinism violation that says where they diverge.
pub fn differs_when_repeated(source: &Source, seed: u64, first: &RunReport) -> Option<Ending> {
    let options = RunOptions { expected: Some(first.trail.clone()), ..RunOptions::default() };
    compare_runs(source, seed, first, &simulate(source, seed, &options))
}

fn compare_runs(source: &Source, seed: u64, first: &RunReport, second: &RunReport) -> Option<Ending> {
    if second.digest == first.digest && second.events == first.events && second.verdict == first.verdict {
        return None;
    }
    let stride = first.trail.stride;
    let last = second.parting.map_or(first.events.min(second.events) + stride, |parting| parting.event);
    let window = last.saturating_sub(stride) + 1..=last;
    let detail = match first_difference(source, seed, &window) {
        Some((one, other)) => format!("two runs of this seed diverge: \"{one}\" in one is \"{other}\" in the other"),
        None => format!("two runs of this seed diverge between events {} and {last}", window.start()),
    };
    let at_ns = second.parting.map_or(0, |parting| parting.at_ms * 1_000_000);
    Some(Ending { kind: Verdict::Safety, checker: DETERMINISM.to_string(), detail, at_ns })
}

/// Traces two more runs within `window`, and returns both versions of the first event in which they differ.
fn first_difference(source: &Source, seed: u64, window: &std::ops::RangeInclusive<u64>) -> Option<(String, String)> {
    let record = || {
        let mut lines = Vec::new();
        simulate_traced(source, seed, &RunOptions::default(), &mut |line| {
            if window.contains(&line.event) {
                lines.push(line.clone());
            }
        });
        lines
    };
    let (one, other) = (record(), record());
    let (a, b) = one.iter().zip(&other).find(|(a, b)| a.digest != b.digest)?;
    Some((format!("event {}: {}", a.event, a.text), format!("event {}: {}", b.event, b.text)))
}

// Former names, which keep working.
#[doc(hidden)]
pub use self::{
    RunOutcome as Trial, describe as said, run_seed as make, simulate as play, simulate_traced as play_traced,
};
