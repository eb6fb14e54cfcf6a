//! `detcd-replay shrink`: searches for the smallest run that violates the same invariant as a given failure.

mod bulk;
mod case;
mod halves;
mod passes;
mod robust;
mod schedule;
mod search;
mod steps;
mod transcribe;

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use detcd_scenarios::campaign::runner;
use detcd_scenarios::catalogue::{self, Source};
use detcd_scenarios::failure::Ending;
use detcd_scenarios::interrupt;
use detcd_scenarios::size::Shrunk;
use detcd_scenarios::usage::UsageError;
use detcd_sim::RunReport;
use detcd_sim::describe::planned;
use indicatif::{ProgressBar, ProgressStyle};

use self::case::Case;
pub use self::case::{paths, text_of, without};
use self::search::{LONG_RUN_EVENTS, Search};
pub use self::steps::simplifications;
pub use self::transcribe::{spell_fault, spell_partition};
use crate::args::ShrinkArgs;
use crate::origin::{SHRUNK_HEADING, Simulated};
use crate::replay::{Recorded, other_build};

/// On how many seeds the shrunk steps are tried; on how many if few of those fail; and for how long at most.
const SEEDS: u64 = 20;
const SEEDS_IF_RARE: u64 = 200;
const RARE_FAILURES_MAX: u64 = 4;
const SEEDS_TIME_MAX: Duration = Duration::from_secs(600);

/// Shrinks a failure, and writes the result as a failure file and, unless it needs a crash point, as a scenario.
/// Returns the sizes before and after, and the violation of the shrunk run.
///
/// # Errors
/// Fails if the input is not a valid failure file or does not fail with this build, or if an output file exists or
/// cannot be created.
pub fn shrink(args: &ShrinkArgs) -> Result<(Shrunk, Ending), UsageError> {
    if let Some((scenario, seed)) =
        args.file.to_str().filter(|_| !args.file.exists()).and_then(|it| it.rsplit_once(':'))
    {
        // `run` would refuse such a scenario, too.
        catalogue::one(scenario)?;
        return Err(UsageError(format!(
            "shrink needs a failure file; create one with `detcd-sim run {} --seed {seed}`",
            runner::quoted(scenario)
        )));
    }
    let recorded = Recorded::read(&args.file)?;
    let repro = args.out.clone().unwrap_or_else(|| args.file.with_extension("shrunk.json"));
    let scenario = repro.with_extension("toml");
    if scenario == repro {
        return Err(UsageError(
            "--out must not end in .toml, which is for the scenario; use a name like small.json".into(),
        ));
    }
    // Check that the output files can be created before spending time on shrinking.
    for path in [&repro, &scenario] {
        write_new(path, "")?;
        let _ = std::fs::remove_file(path);
    }
    let run = Simulated {
        source: recorded.source.clone(),
        seed: recorded.failure.seed,
        options: recorded.options(),
        warning: None,
    };
    let Ending { kind, checker, .. } = &recorded.failure.verdict;
    let mut search = begin(&run, args.for_time, args.jobs);
    if runner::ending_of(&search.report).is_none_or(|now| (&now.kind, &now.checker) != (kind, checker)) {
        search.bar.finish_and_clear();
        let why = other_build(&recorded.failure).map_or(String::new(), |other| format!(": {other}"));
        return Err(UsageError(format!(
            "{}: this run does not violate {checker} with this build{why}",
            args.file.display()
        )));
    }
    let before = search.best.size(&search.report);
    let finished = search.shrink_to_steps();
    let has_scenario = search.best.crash.is_none();
    let has_steps = has_scenario && !search.best.has_only;
    let rates = (has_steps && !interrupt::is_requested()).then(|| search.measure_robustness());
    let (failing_seeds, seeds_needed) = rates.map_or((None, None), |(failing, needed)| (Some(failing), needed));
    search.bar.finish_and_clear();
    let after = search.best.size(&search.report);
    let (source, report, ending) = rerun(&search, &robustness(failing_seeds, seeds_needed))?;
    write_new(&repro, &runner::failure_of(&source, &report, &search.best.options(), ending.clone()).to_text())?;
    if has_scenario {
        write_new(&scenario, &source.toml)?;
    }
    let shrunk = Shrunk {
        before,
        after,
        runs: search.runs,
        finished,
        repro: repro.display().to_string(),
        scenario: has_scenario.then(|| scenario.display().to_string()),
        seed: search.best.seed,
        steps: has_steps.then_some(search.best.scenario.steps.len() as u64),
        failing_seeds,
        seeds_needed,
    };
    Ok((shrunk, ending))
}

impl Search {
    /// Shrinks the run, turns it into steps, and makes those robust. Each phase has a share of the time. Returns
    /// whether the run has become minimal before its time was up.
    fn shrink_to_steps(&mut self) -> bool {
        let time = self.time;
        let may_become_steps = can_be_steps(&self.best);
        // The author's own steps say what they mean to.
        let is_plain = self.best.scenario.program.is_none() && !self.best.scenario.has_operator_steps();
        let may_change_steps = may_become_steps || is_plain && self.has_shrunk_steps;
        if may_become_steps {
            self.time = time / 5 * 2;
        }
        self.shrink();
        let mut is_minimal = !self.is_over();
        self.time = time / 5 * 4;
        if may_become_steps && self.best.crash.is_none() && self.turn_into_steps() {
            is_minimal = !self.is_over();
        } else if may_become_steps && !is_minimal {
            self.time = time;
            self.shrink();
            return !self.is_over();
        }
        self.time = time;
        // With a harsher disk or network, a bound would be exceeded for another cause.
        if may_change_steps && !self.has_excess() && !self.best.has_only && self.best.crash.is_none() {
            self.make_robust();
        }
        is_minimal
    }

    /// Returns on how many of the first seeds the best case fails, and how many seeds a regression test needs.
    fn measure_robustness(&mut self) -> (u64, Option<u64>) {
        self.time = self.began.elapsed() + SEEDS_TIME_MAX;
        let failures = self.failing_seeds(&self.best, 0..SEEDS, 0).len() as u64;
        if failures > RARE_FAILURES_MAX || self.is_long() {
            return (failures, robust::seeds_needed(failures, SEEDS));
        }
        let further = self.failing_seeds(&self.best, SEEDS..SEEDS_IF_RARE, 0).len() as u64;
        (failures, robust::seeds_needed(failures + further, SEEDS_IF_RARE))
    }
}

/// Says how often the shrunk steps fail, if that was measured.
pub(crate) fn robustness(failing_seeds: Option<u64>, seeds_needed: Option<u64>) -> String {
    let Some(count) = failing_seeds else { return String::new() };
    let test = match seeds_needed {
        Some(needed) => format!("a regression test needs {needed}"),
        None => "no number of seeds is known to make it a regression test".into(),
    };
    format!("It fails on {count} of the first {SEEDS} seeds; {test}.")
}

/// Returns whether a run of `before` events is easier to read with `after`, or has been easy to read anyway.
pub(crate) fn has_shrunk(before: u64, after: u64) -> bool {
    after < LONG_RUN_EVENTS || after * 5 < before * 4
}

/// Returns whether steps may replace what `case` draws.
fn can_be_steps(Case { scenario, .. }: &Case) -> bool {
    let has_own_script = scenario.server.as_ref().is_some_and(|it| it.operator.is_some() || it.overload.is_some());
    scenario.steps.is_empty() && scenario.program.is_none() && !scenario.drills && !has_own_script
}

/// Returns the text of the best case and its run. A failed step has its line only in that text.
fn rerun(search: &Search, robustness: &str) -> Result<(Source, RunReport, Ending), UsageError> {
    let best = &search.best;
    let text = best.text();
    let source_of = |report: &RunReport| -> Result<_, UsageError> {
        let ending = runner::ending_of(report).expect("only a run that fails is kept");
        let why = runner::describe_from(report.impact.zero(), &ending).replace(char::is_control, " ");
        let rate = format!("# {robustness}");
        let whole = format!("{SHRUNK_HEADING}{}: {why}\n{}\n{}\n{text}", best.seed, rate.trim_end(), legend(best));
        Ok((catalogue::parse("the shrunk scenario", &whole)?, report.clone(), ending))
    };
    let first = source_of(&search.report)?;
    if best.scenario.steps.is_empty() {
        return Ok(first);
    }
    let report = runner::simulate(&first.0, best.seed, &best.options());
    source_of(&report)
}

/// Shrinks a failing run for at most `time`, and returns the smallest failing run found.
pub(crate) fn smaller(run: &Simulated, time: Duration) -> Option<Simulated> {
    let mut search = begin(run, time, None);
    search.shrink_to_steps();
    search.bar.finish_and_clear();
    let (source, ..) = rerun(&search, "").ok()?;
    Some(Simulated { source, seed: search.best.seed, options: search.best.options(), warning: run.warning.clone() })
}

/// Shrinks a failing run with at most `runs_max` candidates, one at a time. The result is the same on every machine.
pub fn smaller_within(run: &Simulated, runs_max: u64) -> Option<Simulated> {
    let mut search = Search { runs_max, ..begin(run, Duration::MAX, Some(1)) };
    search.shrink();
    search.bar.finish_and_clear();
    let source = catalogue::parse("", &search.best.text()).ok()?;
    Some(Simulated { source, seed: search.best.seed, options: search.best.options(), warning: run.warning.clone() })
}

fn begin(Simulated { source, seed, options, .. }: &Simulated, time: Duration, jobs: Option<usize>) -> Search {
    let began = Instant::now();
    let report = runner::simulate(source, *seed, options);
    let bar = ProgressBar::new_spinner();
    bar.set_style(ProgressStyle::with_template("{spinner} {elapsed}  {msg}").expect("the template is right"));
    bar.enable_steady_tick(Duration::from_millis(200));
    let jobs = jobs.unwrap_or_else(detcd_scenarios::jobs::default_jobs);
    Search {
        best: Case::drawn(&source.scenario, *seed, options),
        report,
        earlier: Vec::new(),
        has_shrunk_steps: source.toml.starts_with(SHRUNK_HEADING),
        runs: 0,
        runs_max: u64::MAX,
        extra_seeds: 0,
        tried: Default::default(),
        spent_events: 0,
        turn_ends_at: u64::MAX,
        jobs,
        began,
        time,
        bar,
    }
}

/// Returns a TOML comment that describes the operations and faults which `[only]` lists by number.
fn legend(case: &Case) -> String {
    if !case.has_only {
        return String::new();
    }
    let plan = case.plan();
    let ops =
        plan.ops.iter().map(|op| (op.at, format!("operation {}, client {}: {}", op.id, op.client, planned(op.kind))));
    let schedule = plan.fault_schedule();
    let faults = plan.faults.iter().map(|fault| {
        let kind = format!("{}{}", fault.kind.name(), fault.kind.spell_variant(schedule.planned_variant(fault)));
        let place = String::from(plan.templates[fault.template()].place.clone());
        (fault.start, format!("fault {}: {kind} ({place}) until {}", fault.id, plan.zero().time(fault.end)))
    });
    let mut steps: Vec<_> = ops.chain(faults).collect();
    steps.sort();
    steps.iter().map(|(at, what)| format!("# {:>9}  {what}\n", plan.zero().time(*at))).collect()
}

/// Writes a new file; fails if it exists.
fn write_new(path: &Path, text: &str) -> Result<(), UsageError> {
    let written = File::create_new(path).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| UsageError(format!("{}: {error}; use --out to choose another path", path.display())))
}
