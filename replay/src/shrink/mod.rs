//! `detcd-replay shrink`: searches for the smallest run that violates the same invariant as a given failure.

mod case;
mod halves;
mod passes;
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
use detcd_sim::history::MS;
use indicatif::{ProgressBar, ProgressStyle};

use self::case::Case;
pub use self::case::{paths, text_of, without};
use self::search::{LONG_RUN_EVENTS, Search};
pub use self::steps::simplifications;
pub use self::transcribe::{spell_fault, spell_partition};
use crate::args::ShrinkArgs;
use crate::origin::Simulated;
use crate::replay::{Recorded, other_build};

/// On how many seeds the shrunk steps are tried, and for how long at most.
const SEEDS: u64 = 20;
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
    let may_become_steps = can_be_steps(&search.best, checker);
    if may_become_steps {
        search.time = args.for_time / 4 * 3;
    }
    search.shrink();
    // A long run would make too many steps to read.
    if may_become_steps && search.is_long() && search.is_over() {
        search.time = args.for_time;
        search.shrink_long_run();
    }
    let finished = !search.is_over();
    let after = search.best.size(&search.report);
    let (mut source, report, ending) = rerun(&search, None)?;
    write_new(&repro, &runner::failure_of(&source, &report, &search.best.options(), ending.clone()).to_text())?;

    search.time = args.for_time;
    let has_scenario = search.best.crash.is_none();
    let has_steps = has_scenario && (!search.best.has_only || may_become_steps && search.turn_into_steps());
    search.time = search.began.elapsed() + SEEDS_TIME_MAX;
    let failing_seeds = (has_steps && !interrupt::is_requested()).then(|| search.failing_seeds(SEEDS));
    search.bar.finish_and_clear();
    if has_steps {
        (source, ..) = rerun(&search, failing_seeds)?;
    }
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
        steps: has_steps.then_some((search.best.scenario.steps.len() + search.best.scenario.sequence().len()) as u64),
        failing_seeds,
    };
    Ok((shrunk, ending))
}

/// Returns whether a run of `before` events is easier to read with `after`, or has been easy to read anyway.
pub(crate) fn has_shrunk(before: u64, after: u64) -> bool {
    after < LONG_RUN_EVENTS || after * 5 < before * 4
}

/// Returns whether steps may replace what `case` draws. A bound of `[expect]` is meant for its workload.
fn can_be_steps(Case { scenario, .. }: &Case, checker: &str) -> bool {
    let has_own_script = scenario.server.as_ref().is_some_and(|it| it.operator.is_some() || it.overload.is_some());
    scenario.steps.is_empty()
        && scenario.program.is_none()
        && !scenario.drills
        && !has_own_script
        && checker != "expect"
}

/// Returns the text of the best case and its run. A failed step has its line only in that text.
fn rerun(search: &Search, failing_seeds: Option<u64>) -> Result<(Source, RunReport, Ending), UsageError> {
    let best = &search.best;
    let text = best.text();
    let source_of = |report: &RunReport| -> Result<_, UsageError> {
        let ending = runner::ending_of(report).expect("only a run that fails is kept");
        let rate =
            failing_seeds.map_or("#".into(), |count| format!("# It fails so on {count} of the first {SEEDS} seeds."));
        let why = runner::describe(&ending).replace(char::is_control, " ");
        let whole = format!("# With seed {}: {why}\n{rate}\n{}\n{text}", best.seed, legend(best));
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
    finish(run, begin(run, time, None))
}

/// Shrinks a failing run with at most `runs_max` candidates, one at a time. The result is the same on every machine.
pub fn smaller_within(run: &Simulated, runs_max: u64) -> Option<Simulated> {
    finish(run, Search { runs_max, ..begin(run, Duration::MAX, Some(1)) })
}

fn finish(run: &Simulated, mut search: Search) -> Option<Simulated> {
    search.shrink();
    search.bar.finish_and_clear();
    Some(Simulated {
        source: catalogue::parse("", &search.best.text()).ok()?,
        seed: search.best.seed,
        options: search.best.options(),
        warning: run.warning.clone(),
    })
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
        (fault.start, format!("fault {}: {kind} ({place}) until {} ms", fault.id, fault.end / MS))
    });
    let mut steps: Vec<_> = ops.chain(faults).collect();
    steps.sort();
    steps.iter().map(|(at, what)| format!("# {:>7} ms  {what}\n", at / MS)).collect()
}

/// Writes a new file; fails if it exists.
fn write_new(path: &Path, text: &str) -> Result<(), UsageError> {
    let written = File::create_new(path).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| UsageError(format!("{}: {error}; use --out to choose another path", path.display())))
}
