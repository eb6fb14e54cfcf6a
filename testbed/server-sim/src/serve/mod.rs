//! `detcd-sim serve`: a simulated cluster behind real ports, paced by the real clock, for programs in any language.

mod args;
mod command;
mod control;
mod ports;

use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::sync::Arc;

use detcd_replay::origin::{Observed, Origin};
use detcd_replay::report::write_report;
use detcd_scenarios::campaign::runner::{describe, ending_of};
use detcd_scenarios::catalogue::{self, Source};
use detcd_scenarios::usage::{self, UsageError};
use detcd_sim::check::ViolationKind;
use detcd_sim::facts::WARNING;
use detcd_sim::record::Sink;
use detcd_sim::scenario::Span;
use detcd_sim::{RunOptions, RunReport, Scenario, TraceLine};
use tokio::runtime::Builder;

use self::args::{Cli, ServeArgs};
use self::command::Interrupt;
use self::ports::Ports;
use crate::event::Event;
use crate::program::scenario::adapt;
use crate::program::{CHECKER, DEFAULT_SCENARIO, EXTENSION, summary, warm_up};
use crate::run::{Simulation, paused_runtime};
use crate::settings::Settings;
use crate::world::{MS, sleep};

/// The maximum number of events in a report. Earlier ones are dropped.
const EVENTS_MAX: usize = 300_000;

/// Runs the subcommand on the process's command line.
pub fn main() -> ExitCode {
    EXTENSION.install();
    let done = match usage::parse() {
        Ok(Cli::Serve(args)) => serve(&args),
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
    let (mut scenario, interrupt) = (catalogue::one(&args.scenario)?.scenario, Interrupt::catch());
    if let Some(time) = args.faults_for {
        scenario.phases.faults_ms = Span::fixed(time.as_millis() as u64);
    }
    let mut reported = Default::default();
    for seed in args.seeds.map_or(args.seed..=args.seed, |seeds| seeds.start..=seeds.end - 1) {
        let (source, left_out) = adapt(&scenario, seed, "")?;
        if args.scenario != DEFAULT_SCENARIO {
            left_out.difference(&reported).for_each(|what| say(format!("left out {what}")));
        }
        reported = left_out;
        let status = serve_seed(args, source, seed, &interrupt)?;
        match interrupt.status().unwrap_or(status) {
            0 => {}
            status => return Ok(status),
        }
    }
    Ok(0)
}

/// Serves one cluster, prints its results, and returns the exit status.
fn serve_seed(args: &ServeArgs, source: Source, seed: u64, interrupt: &Interrupt) -> Result<u8, UsageError> {
    let mut lines = VecDeque::new();
    let mut sink = |line: &TraceLine| {
        narrate(line, args.quiet);
        if !args.command.is_empty() {
            lines.drain(..lines.len() / EVENTS_MAX);
            lines.push_back(line.clone());
        }
    };
    let (report, warnings, status) = simulate(args, &source.scenario, seed, interrupt, &mut sink)?;
    let (ending, title) = (ending_of(&report), format!("{} (seed {seed})", report.scenario));
    let verdict = ending.as_ref().map_or(if interrupt.status().is_some() { "stopped" } else { "ok" }.into(), describe);
    let (calls, faults) = (report.ops, report.fault_count());
    say(format!("{title}: {verdict} (successful calls: {calls}, faults: {faults}, warnings: {})", warnings.len()));
    let status = status.max(ending.is_some().into());
    if !lines.is_empty() && (ending.is_some() || !warnings.is_empty()) {
        let html = args.out.join(format!("serve-{}-{seed}.html", report.scenario));
        let run = Observed { title, scenario: source.toml, lines: lines.into(), ending, warning: summary(&warnings) };
        let _ = std::fs::create_dir_all(&args.out);
        match write_report(&[Origin::Observed(Box::new(run))], &html) {
            Ok(()) => say(format!("report: {}", html.display())),
            Err(error) => say(format!("failed to write the report: {error}")),
        }
    }
    Ok(status)
}

/// Prints warnings and faults as they happen.
fn narrate(line: &TraceLine, is_quiet: bool) {
    if line.facts.kind == "program" {
        let warning = line.text.trim_start_matches(WARNING);
        say(format!("{:>6} ms  warning: {warning}", line.at / MS));
    } else if let Some((_, kind, is_active)) = line.facts.fault.filter(|_| !is_quiet) {
        let machine = line.machine.map(|machine| format!(" {machine}")).unwrap_or_default();
        say(format!("{:>6} ms  {}{machine} {}", line.at / MS, kind.name(), if is_active { "starts" } else { "ends" }));
    }
}

/// Runs the cluster until the command exits. Also returns the program's mistakes and its exit status.
fn simulate(
    args: &ServeArgs,
    scenario: &Scenario,
    seed: u64,
    interrupt: &Interrupt,
    sink: Sink<'_>,
) -> Result<(RunReport, Vec<String>, u8), UsageError> {
    let runtime = paused_runtime(Builder::new_current_thread().enable_io());
    let _context = runtime.enter();
    let ports = runtime.block_on(Ports::bind(scenario.nodes.min as u16, args.port))?;
    let (variables, mut status) = (ports.variables(seed), 0);
    let settings = Settings {
        real_addresses: ports.addresses(),
        request_bytes_max: args.max_request_bytes,
        ..Settings::draw(scenario, seed)
    };
    let mut simulation = Simulation::new(scenario, seed, settings, &RunOptions::default(), Some(sink));
    simulation.checkers.denies_warnings = args.deny_warnings;
    let world = Arc::clone(&simulation.world);
    if let Some(nemesis) = simulation.run_until(&runtime, warm_up(&world, scenario)) {
        nemesis.use_real_clock();
        ports.serve(nemesis);
        if args.command.is_empty() {
            variables.iter().for_each(|(name, value)| drop(writeln!(io::stdout(), "export {name}={value}")));
            simulation.run_until(&runtime, interrupt.wait());
        } else {
            let mut child = command::start(&args.command, &variables)?;
            let exit = simulation.run_until(&runtime, command::wait(&mut child, interrupt));
            runtime.block_on(command::stop(&mut child));
            world.emit(Event::HistoryEnded);
            if let Some(exit) = exit.filter(|exit| !exit.success() && interrupt.status().is_none()) {
                status = command::code(exit);
                world.fail(ViolationKind::Safety, CHECKER, format!("the command ended with {exit}"));
            }
            simulation.run_until(&runtime, sleep(0));
        }
    }
    let warnings = std::mem::take(&mut simulation.checkers.warnings);
    Ok((simulation.checkers.report(scenario, seed, &world), warnings, status))
}
