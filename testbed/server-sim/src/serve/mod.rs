//! `detcd-sim serve`: a simulated cluster behind real ports, paced by the real clock, for programs in any language.

mod args;
mod command;
mod control;
mod environment;
mod findings;
mod ports;
mod process_faults;
mod ready;
mod results;
mod run;
mod selection;
mod shrink;
mod verdict;

use std::cell::Cell;
use std::fmt::Display;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::rc::Rc;

use detcd_scenarios::campaign::runner::quoted;
use detcd_scenarios::catalogue;
use detcd_scenarios::output_file::Output;
use detcd_scenarios::usage::{self, UsageError};
use serde_json::json;

use self::args::{Cli, ServeArgs};
use self::command::Interrupt;
use self::findings::Findings;
use self::results::{Case, Results, story_json};
use self::run::{Run, Trial};
use self::selection::{FaultName, Selection};
use self::verdict::Verdict;
use crate::program::DEFAULT_SCENARIO;
use crate::program::scenario::{adapt, declares_faults};
use crate::testing::EXTENSION;

/// Runs the subcommand on the process's command line.
pub fn main() -> ExitCode {
    EXTENSION.install();
    let done = match usage::parse() {
        Ok(Cli::Serve(args)) => args.resolve().and_then(|args| serve(&args)),
        Ok(Cli::Fault(args)) => control::fault(args).map(|it| u8::from(writeln!(io::stdout(), "{it}").is_err())),
        Err(status) => return status,
    };
    done.map_or_else(|error| usage::refuse::<Cli>(&error), ExitCode::from)
}

/// Prints to stderr, because stdout belongs to the command.
fn say(line: impl Display) {
    let _ = io::stderr().write_all(format!("detcd-sim: {line}\n").as_bytes());
}

fn serve(args: &ServeArgs) -> Result<u8, UsageError> {
    // Only the default can fail here. It may be below the sources of a test, which may be read-only.
    if !args.command.is_empty()
        && let Err(error) = Output::Directory.check_flag("out", &args.out)
    {
        say(format!("warning: no report can be written: {error}"));
    }
    let (mut results, interrupt) = (Results { args, cases: Vec::new() }, Interrupt::catch());
    // An error in a later run must not lose the results of the earlier ones.
    let error = match serve_seeds(&mut results, &interrupt) {
        Err(error) if results.cases.is_empty() => return Err(error),
        ended => ended.err(),
    };
    if results.cases.len() > 1 || args.each_call.is_some() {
        say(results.summary());
    }
    let status = error.as_ref().map(|_| usage::EXIT_USAGE).or(interrupt.status()).unwrap_or(results.status());
    if args.json || args.driven {
        let _ = writeln!(io::stdout(), "{}", results.json(status));
    }
    if let Some(path) = &args.junit {
        results.junit().write("serve", path)?;
    }
    error.map_or(Ok(status), Err)
}

/// Makes the runs of each seed, until one fails.
fn serve_seeds(results: &mut Results<'_>, interrupt: &Interrupt) -> Result<(), UsageError> {
    let args = results.args;
    let mut given = catalogue::one(&args.scenario).inspect(catalogue::warn_about)?;
    if let Some(time) = args.faults_for {
        given.scenario.resize_fault_phase(&given.toml, time.as_millis() as u64);
    }
    let scenario = given.scenario;
    let is_default = args.scenario.eq_ignore_ascii_case(DEFAULT_SCENARIO);
    // Not every command can be started twice on one cluster, so the default scenario spares it.
    let lacking: &[_] = if args.owns_process() && !is_default { &[] } else { &process_faults::KINDS };
    let runs = &Cell::new(0);
    let mut reported = Default::default();
    for seed in args.seeds.map_or(args.seed..=args.seed, |seeds| seeds.start..=seeds.end - 1) {
        let (source, mut left_out) = adapt(&scenario, seed, "", lacking)?;
        let only = args.each_call.as_ref().map(|_| Selection::default()).or(args.only.clone());
        // Faults of calls are meant to replace those of the default scenario.
        let is_replaced = is_default && args.only != Some(Selection::default());
        if !is_replaced && let Some(only) = &only {
            left_out.extend(only.omissions(&source.scenario));
        }
        if !is_default {
            left_out.difference(&reported).for_each(|what| say(format!("left out {what}")));
        }
        reported.clone_from(&left_out);
        let declares_faults = declares_faults(&scenario, seed);
        let (source, timeout) = (Rc::new(source), args.timeout);
        let is_rerun = false;
        let trial = Trial { args, interrupt, runs, source, declares_faults, left_out, seed, only, is_rerun, timeout };
        if !serve_seed(trial, results)? || interrupt.status().is_some() {
            break;
        }
    }
    Ok(())
}

/// Makes the runs of one seed, and returns whether all have passed.
fn serve_seed(trial: Trial<'_>, results: &mut Results<'_>) -> Result<bool, UsageError> {
    let (args, run) = (trial.args, trial.run()?);
    let is_wanted =
        |kind: &str| args.each_call.as_ref().is_some_and(|it| it.is_empty() || it.iter().any(|it| it == kind));
    let wanted = run.fitting.iter().filter(|fault| is_wanted(fault.kind.name()));
    let trials = Vec::from_iter(wanted.map(|fault| Trial::again(&run, &[FaultName::OfCall(*fault)])));
    if !conclude(run, results)? {
        return Ok(false);
    }
    let count = args.max_runs.map_or(trials.len(), |most| trials.len().min(most as usize));
    if let Some(case) = results.cases.last_mut().filter(|_| count < trials.len()) {
        case.coverage.note("--max-runs left out {} of the faults", (trials.len() - count).to_string(), false);
    }
    if count > 0 {
        say(format!("rerunning the command with {count} of the {} faults that fit its calls", trials.len()));
    }
    for trial in trials.into_iter().take(count) {
        if !conclude(trial.run()?, results)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Prints the result of a run, shrinks and reports it if need be, and returns whether it has passed.
fn conclude(run: Run<'_>, results: &mut Results<'_>) -> Result<bool, UsageError> {
    let (args, mut case) = (results.args, Case::of(&run));
    let has_passed = matches!(case.verdict, Verdict::Ok | Verdict::Inconclusive(_));
    if !has_passed || !args.quiet || !run.trial.is_rerun {
        let untested = case.coverage.line().filter(|_| has_passed && args.each_call.is_none());
        say(run.verdict_line() + &untested.map(|line| format!("; {line}")).unwrap_or_default());
    }
    // A seed has one report: that of a failure, or else of the first run with warnings, or else of the first run.
    let kept = results.cases.iter().rfind(|it| it.report.is_some() && it.json["seed"] == run.trial.seed);
    let has_first_warnings = !run.warnings.is_empty() && kept.is_none_or(|it| it.json["warnings"][0].is_null());
    let is_explained = !has_passed || has_first_warnings || args.keep && kept.is_none();
    if !is_explained || run.lines.is_empty() {
        run.warnings.iter().filter(|_| run.trial.is_rerun).for_each(|warning| say(format!("warning: {warning}")));
        run.outlasted_faults().into_iter().for_each(say);
        results.cases.push(case);
        return Ok(has_passed);
    }
    let faults = run.trial.only.clone().map_or(run.started.clone(), |only| only.0);
    let mut findings = Findings { run, shrunk: None };
    // Written before shrinking, too, in case this process is killed.
    case.report = findings.write_report();
    let may_shrink = !args.no_shrink && args.only.is_none() && !args.command.is_empty() && findings.run.can_go_on();
    if may_shrink && !has_passed && !faults.is_empty() {
        let shrunk = shrink::shrink(&findings.run, faults)?;
        case.json["shrunk"] =
            json!({ "only": shrunk.faults.to_string(), "failed": shrunk.failed, "runs": shrunk.runs });
        findings.shrunk = Some(shrunk);
        case.json["shrunk"]["story"] = story_json(findings.smallest());
        case.explained_run = findings.smallest().number;
        case.report = findings.write_report();
    }
    case.json["again"] = json!(findings.repeat());
    case.explanation = findings.lines();
    case.explanation.extend(case.report.iter().map(|report| format!("report: {}", report.display())));
    case.explanation.iter().for_each(say);
    results.cases.push(case);
    Ok(has_passed)
}
