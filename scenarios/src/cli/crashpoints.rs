//! `detcd-sim crashpoints`: systematic testing of crash recovery. It simulates one run, and then repeats it with one
//! member crashing at each crash point, once for each disk state that the disk model allows after that crash.
//!
//! There is a crash point (a `Moment`) before and after every effect of the member, such as a write, an fsync or a sent
//! message.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use detcd_sim::disk::{Image, images};
use detcd_sim::machine::MachineId;
use detcd_sim::report::RunReport;
use detcd_sim::run::{CrashPoint, Moment, RunOptions};
use serde_json::json;

use crate::campaign::aggregate::Aggregate;
use crate::campaign::plan::Plan;
use crate::campaign::results::{Commit, RunRecord};
use crate::campaign::run_result::Verdict;
use crate::campaign::runner::{self, RunOutcome};
use crate::campaign::seeds::{SeedRange, Seeds, Shard};
use crate::catalogue::{self, Source};
use crate::cli::args::{CrashPointsArgs, DEFAULT_OUT};
use crate::output_file::Output;
use crate::usage::UsageError;

/// The maximum number of post-crash disk states that are tested for one crash point.
const IMAGES_MAX: usize = 64;

/// The crash points and disk states that are selected for testing, and the totals that they were selected from.
#[derive(Debug)]
struct Sweep {
    points: Vec<(Moment, Image)>,
    moments: usize,
    moments_tried: usize,
    /// The number of possible disk states of the selected crash points.
    outcomes: u128,
}

impl Sweep {
    /// Selects at most `max` crashes: evenly spaced crash points, each with as many disk states as the budget allows.
    fn choose(moments: &[Moment], seed: u64, max: usize) -> Sweep {
        // Prefer many crash points with a few disk states each to a few crash points with many.
        let each = (max / moments.len().max(1)).clamp(max.min(4), IMAGES_MAX);
        let mut sweep = Sweep { points: Vec::new(), moments: moments.len(), moments_tried: 0, outcomes: 0 };
        let places = (max / each.max(1)).max(1);
        let step = moments.len().div_ceil(places).max(1);
        for moment in moments.iter().step_by(step) {
            let budget = max.saturating_sub(sweep.points.len()).min(each);
            if budget == 0 {
                break;
            }
            let (images, total) = images(&moment.unsynced, budget, seed ^ moment.number);
            sweep.points.extend(images.into_iter().map(|image| (moment.clone(), image)));
            sweep.moments_tried += 1;
            sweep.outcomes = sweep.outcomes.saturating_add(total);
        }
        sweep
    }

    /// Describes how much of the search space was tested.
    fn describe(&self) -> String {
        let Sweep { points, moments, moments_tried, outcomes } = self;
        let outcomes = if *outcomes > 1_000_000_000 { "more than a billion".to_string() } else { outcomes.to_string() };
        format!("tested {moments_tried} of {moments} crash points, {} of their {outcomes} disk states", points.len())
    }
}

/// Runs the crash point sweep, prints its summary, and returns the exit status.
///
/// # Errors
/// Fails if the arguments are invalid, if the run fails even without a crash, or if the time window has no crash
/// points. At most the baseline run has been executed then.
pub fn crashpoints(args: &CrashPointsArgs) -> Result<u8, UsageError> {
    let source = catalogue::one_of_core_level(&args.scenario)?;
    catalogue::warn_about(&source);
    check_machine(args.node, &source)?;
    let out = args.out.clone().unwrap_or_else(|| PathBuf::from(DEFAULT_OUT));
    Output::Directory.check_flag("out", &out).map_err(UsageError)?;
    let base = run_baseline(&source, args)?;
    let sweep = Sweep::choose(&base.moments, args.seed, args.max);
    let aggregate = run_sweep(&source, args, &sweep, &out);
    print_summary(args, &sweep, &aggregate);
    Ok(aggregate.exit_status())
}

/// Checks that the machine given with `--node` can exist in a run of the scenario.
///
/// # Errors
/// Returns a message with the scenario's maximum number of machines.
pub fn check_machine(machine: MachineId, source: &Source) -> Result<(), UsageError> {
    let most = source.scenario.machines_max();
    if machine.number() > most {
        return Err(UsageError(format!("--node {machine}: the scenario has at most {most} machines")));
    }
    Ok(())
}

/// Simulates the run without an injected crash. It must pass, and must have crash points in the time window.
fn run_baseline(source: &Source, args: &CrashPointsArgs) -> Result<RunReport, UsageError> {
    let ns = |ms: u64| ms.saturating_mul(1_000_000);
    let zero = detcd_sim::plan::Plan::zero_of(&source.scenario, args.seed);
    let from_ms = args.since.map_or(args.from_ms, |time| zero.run_ms(time));
    let to_ms = args.until.map(|time| zero.run_ms(time)).or(args.to_ms);
    let window = ns(from_ms)..to_ms.map_or(u64::MAX, ns);
    if window.is_empty() {
        let [from, to] = [window.start, window.end].map(|at| zero.time(at));
        return Err(UsageError(format!("the interval from {from} to {to} is empty")));
    }
    let base = runner::simulate_listing_crash_points(source, args.seed, args.node, window);
    if let Some(ending) = runner::ending_of(&base) {
        let violation = runner::describe_from(zero, &ending);
        return Err(UsageError(format!("this seed fails without a crash injected (see detcd-sim run): {violation}")));
    }
    if base.moments.is_empty() {
        let end = zero.time(ns(base.sim_ms));
        return Err(UsageError(format!("{} does nothing in this window; the run ends at {end}", args.node)));
    }
    Ok(base)
}

/// Runs the seed once for each crash point of `sweep`, writes failure files to `out`, and returns the totals.
fn run_sweep(source: &Source, args: &CrashPointsArgs, sweep: &Sweep, out: &Path) -> Aggregate {
    let strike = |_: usize, number: u64| {
        let (moment, image) = &sweep.points[usize::try_from(number).expect("a place in a list")];
        let crash = CrashPoint { machine: args.node, moment: moment.number, image: image.clone() };
        let options = RunOptions { crash: Some(crash), ..RunOptions::default() };
        runner::run_seed_with(source, args.seed, &options, out, |report| diverges_before_the_crash(report, moment))
    };
    let mut aggregate = Aggregate::of([source.scenario.name.clone()]);
    let commit = Commit::of_this_build();
    let collect = |outcome: RunOutcome| {
        if aggregate.add(&RunRecord::of(&outcome), &commit)
            && let Some(notice) = outcome.notice
        {
            let _ = writeln!(io::stderr(), "{notice}");
        }
    };
    let plan = Plan {
        scenarios: 1,
        seeds: Seeds::Range(SeedRange { start: 0, end: sweep.points.len() as u64 }),
        shard: Shard::WHOLE,
        for_time: None,
        jobs: args.jobs.unwrap_or_else(crate::jobs::default_jobs),
        begin: 0,
    };
    plan.execute(strike, collect);
    aggregate
}

/// Checks that a run is identical to the baseline up to its crash point. Returns a message if it is not.
fn diverges_before_the_crash(report: &RunReport, moment: &Moment) -> Option<String> {
    match report.moments.first() {
        Some(struck) if struck == moment => None,
        // A run that fails before the crash point has a violation of its own to report.
        _ if runner::ending_of(report).is_some() => None,
        Some(struck) => Some(format!("the crash was injected at {struck:?}, not at {moment:?}")),
        None => Some(format!("the crash point {moment:?} was never reached")),
    }
}

fn print_summary(args: &CrashPointsArgs, sweep: &Sweep, aggregate: &Aggregate) {
    let text = if args.json {
        let mut value = aggregate.json();
        value["moments"] = json!({ "all": sweep.moments, "tried": sweep.moments_tried });
        value["outcomes"] = json!({ "all": sweep.outcomes.to_string(), "tried": sweep.points.len() });
        format!("{value}\n")
    } else {
        let verdict = if aggregate.worst() == Verdict::Ok { "all runs passed" } else { "some runs failed" };
        format!("{}: {}; {verdict}\n{}", args.node, sweep.describe(), aggregate.text_without_coverage())
    };
    // If stdout is closed, the exit status still reports the verdict.
    let _ = io::stdout().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moments(count: u64, unsynced: &[u64]) -> Vec<Moment> {
        let moment =
            |number| Moment { number, at: number, events: 1, digest: Default::default(), unsynced: unsynced.to_vec() };
        (1..=count).map(moment).collect()
    }

    #[test]
    fn a_sweep_that_fits_is_complete() {
        let sweep = Sweep::choose(&moments(10, &[1, 2]), 1, 1_000);
        assert_eq!((sweep.points.len(), sweep.moments_tried, sweep.outcomes), (80, 10, 80));
        assert_eq!(sweep.describe(), "tested 10 of 10 crash points, 80 of their 80 disk states");
    }

    #[test]
    fn a_sweep_that_does_not_fit_says_what_it_leaves_out() {
        let sweep = Sweep::choose(&moments(1_000, &[1, 30]), 1, 100);
        assert_eq!((sweep.points.len(), sweep.moments_tried, sweep.moments), (100, 25, 1_000));
        assert!(sweep.describe().starts_with("tested 25 of 1000 crash points, 100 of their more than a billion disk"));
        assert_eq!(Sweep::choose(&moments(3, &[]), 1, 1).points.len(), 1);
    }
}
