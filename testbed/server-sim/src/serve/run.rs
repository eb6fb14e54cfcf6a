//! One run of `serve`: a new cluster, and the program once.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};
use std::io::{self, IsTerminal as _, Write as _};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use detcd_scenarios::campaign::runner::ending_of;
use detcd_scenarios::catalogue::Source;
use detcd_scenarios::failure::Ending;
use detcd_scenarios::usage::UsageError;
use detcd_sim::check::{Finding, ViolationKind};
use detcd_sim::facts::WARNING;
use detcd_sim::history::Nanos;
use detcd_sim::plan::Plan;
use detcd_sim::tested::Tested;
use detcd_sim::zero::Zero;
use detcd_sim::{RunOptions, Scenario, TraceLine};
use tokio::runtime::{Builder, Runtime};

use super::args::{ServeArgs, Tls};
use super::command::{End, Interrupt, Launch, Output, Program, Stopwatch};
use super::environment::Environment;
use super::ports::Ports;
use super::ready::Readiness;
use super::selection::{FaultName, Selection};
use super::{process_faults, quoted, say};
use crate::check::Account;
use crate::event::Event;
use crate::host::call_faults::CallFault;
use crate::host::executor::spawn;
use crate::host::world::{MS, sleep};
use crate::nemesis::{Followed, Nemesis, is_demanded};
use crate::program::tested::{Asked, judge};
use crate::program::users::with_root;
use crate::program::{CHECKER, warm_up};
use crate::run::{Simulation, paused_runtime};
use crate::settings::{KeyKind, Settings};

/// The maximum number of events in a report. Earlier ones are dropped.
const EVENTS_MAX: usize = 300_000;
/// Up to this many selected faults are named, and each is taken for a cause.
const FEW_FAULTS: usize = 3;

/// What is to be run.
#[derive(Clone)]
pub(super) struct Trial<'a> {
    pub args: &'a ServeArgs,
    pub interrupt: &'a Interrupt,
    /// The number of runs so far, including those of shrinking.
    pub runs: &'a Cell<u64>,
    pub source: Rc<Source>,
    /// Whether the user's scenario has faults, even if they are left out.
    pub declares_faults: bool,
    pub left_out: BTreeSet<String>,
    pub seed: u64,
    /// The faults, if they are not those of the seed.
    pub only: Option<Selection>,
    /// Whether the program has run before, so that its output is hidden.
    pub is_rerun: bool,
    pub timeout: Option<Duration>,
}

pub(super) struct Run<'a> {
    pub trial: Trial<'a>,
    /// How many runs came before it.
    pub number: u64,
    /// Why the planned faults never began.
    pub unready: Option<String>,
    pub tested: Tested,
    pub end: End,
    pub ending: Option<Ending>,
    pub finding: Option<Finding>,
    pub elapsed: Duration,
    pub output: String,
    pub successful_calls: u64,
    pub warnings: Vec<String>,
    pub account: Account,
    /// The planned faults that started, those that are most likely to have harmed the program first.
    pub started: Vec<FaultName>,
    /// The faults that would have fitted its calls, if the run is the recording of `--each-call`.
    pub fitting: Vec<CallFault>,
    /// How long the program ran after the fault phase, in nanoseconds, if faults were planned.
    pub outlasted: u64,
    pub lines: Vec<TraceLine>,
    pub zero: Zero,
}

impl Run<'_> {
    /// Returns what the faults did to the program. If a few faults were selected, their effects come first.
    pub fn story(&self) -> Vec<(Nanos, String)> {
        let are_few = self.trial.only.as_ref().is_some_and(|only| only.0.len() <= FEW_FAULTS);
        self.account.story(|fault| are_few && !is_demanded(fault))
    }
}

impl<'a> Trial<'a> {
    /// Returns the trial that repeats `run` with only these faults. A hang fails it.
    pub fn again(run: &Run<'a>, faults: &[FaultName]) -> Trial<'a> {
        let limit = Some(3 * run.elapsed + Duration::from_secs(30));
        let (only, timeout) = (Some(Selection(faults.to_vec())), run.trial.timeout.or(limit));
        Trial { only, is_rerun: true, timeout, ..run.trial.clone() }
    }

    /// Returns the seed, and the faults if they are not its own.
    pub fn name(&self) -> String {
        match &self.only {
            None => format!("seed {}", self.seed),
            Some(only) if only.0.is_empty() => format!("seed {}, no faults", self.seed),
            Some(only) if only.0.len() > FEW_FAULTS => format!("seed {}, {} faults", self.seed, only.0.len()),
            Some(only) => format!("seed {}, {only}", self.seed),
        }
    }

    fn asked(&self) -> Asked<'_> {
        let scenario = &self.source.scenario;
        let is_fault = |name: &FaultName| *name != FaultName::Steps || scenario.has_disruptive_steps();
        Asked {
            has_faults: self.only.as_ref().map_or(self.declares_faults, |only| only.0.iter().any(is_fault)),
            is_selection: self.only.is_some(),
            left_out: &self.left_out,
            expect: &scenario.expect,
        }
    }

    fn settings(&self, ports: &Ports) -> Settings {
        Settings {
            real_addresses: ports.addresses(),
            request_bytes_max: self.args.max_request_bytes,
            users: with_root(&self.args.user),
            has_tls: self.args.tls.is_some(),
            requires_client_certs: self.args.tls == Some(Tls::Mutual),
            // Not all TLS libraries support Ed25519.
            leaf_key: if self.args.tls.is_some() { KeyKind::Rsa } else { KeyKind::Ed25519 },
            ..Settings::draw(&self.source.scenario, self.seed)
        }
    }

    /// Returns the scenario, without its steps unless they are selected.
    fn scenario(&self) -> Result<Cow<'_, Scenario>, UsageError> {
        let mut scenario = Cow::Borrowed(&self.source.scenario);
        match self.only.as_ref().map(|only| only.0.contains(&FaultName::Steps)) {
            Some(true) if scenario.steps.is_empty() => {
                return Err(UsageError("--only: the scenario has no steps".into()));
            }
            Some(false) => scenario.to_mut().steps.clear(),
            Some(true) | None => {}
        }
        Ok(scenario)
    }

    /// Returns whether the command gets a process group of its own. A first run that no fault needs to signal keeps the
    /// terminal instead.
    fn has_process_group(&self) -> bool {
        let is_hidden = self.is_rerun && !self.args.no_capture;
        let keeps_terminal =
            io::stdin().is_terminal() && !is_hidden && !process_faults::are_planned(&self.source.scenario);
        self.args.owns_process() && !keeps_terminal
    }

    pub fn run(self) -> Result<Run<'a>, UsageError> {
        let Trial { args, seed, .. } = self;
        let scenario = &*self.scenario()?;
        let mut lines = VecDeque::new();
        let zero = Plan::zero_of(scenario, seed);
        let mut sink = |line: &TraceLine| {
            if !self.is_rerun {
                narrate(line, zero, args.quiet);
            }
            if !args.command.is_empty() || args.keep {
                lines.drain(..lines.len() / EVENTS_MAX);
                lines.push_back(line.clone());
            }
        };
        let planned = || Plan::draw(scenario, seed, &RunOptions::default()).faults;
        let removed_faults = self.only.as_ref().map(|only| only.removed_from(&planned())).transpose()?;
        let options = RunOptions { removed_faults: removed_faults.unwrap_or_default(), ..RunOptions::default() };
        let runtime = paused_runtime(Builder::new_current_thread().enable_io());
        let _context = runtime.enter();
        let ports = runtime.block_on(Ports::bind(scenario.machines_max() as u16, args.port))?;
        let settings = self.settings(&ports);
        let environment = Environment::new(args, &settings, &ports, scenario.nodes.min as usize, seed)?;
        let mut simulation = Simulation::new(scenario, seed, settings, &options, Some(&mut sink));
        simulation.checkers.allow(&args.allow);
        // A driver's test cannot be stopped, so it must keep its cluster.
        simulation.checkers.denies_warnings = args.deny_warnings && !args.driven;
        let world = Arc::clone(&simulation.world);
        world.tap.lock().calls.armed = self.only.iter().flat_map(Selection::of_calls).collect();
        if args.each_call.is_some() && !self.is_rerun {
            world.tap.lock().calls.start_recording();
        }
        let mut end = End::Aborted;
        let mut output = String::new();
        let mut elapsed = Duration::ZERO;
        let mut unready = None;
        let mut outlasted = 0;
        if let Some(readiness) = self.start_cluster(&mut simulation, &runtime, ports, &environment) {
            (end, output, elapsed) =
                self.serve(&mut simulation, &runtime, &readiness.nemesis, &environment.variables)?;
            readiness.nemesis.confirm_effects();
            unready = readiness.obstacle.take().map(|why| format!("the program was never ready for faults: {why}"));
            outlasted = if world.plan.faults.is_empty() { 0 } else { readiness.nemesis.outlasted() };
        }
        let (warnings, mut account) = simulation.checkers.findings(&world);
        let plan = &world.plan;
        let in_plan = |id: u64| plan.faults.iter().find(|planned| planned.id == id).map(FaultName::of);
        let steps = (!world.amendments().steps.begun.is_empty()).then_some(FaultName::Steps);
        let started = steps.into_iter().chain(account.faults.iter().filter_map(|fault| in_plan(fault.id))).collect();
        let mut report = simulation.checkers.report(scenario, seed, &world);
        if self.only.is_some() {
            // The minima are for all of the scenario's faults.
            report.shortfalls = report.shortfalls_of(&scenario.expect.upper_bounds());
        }
        let mut tested = judge(&self.asked(), plan, &mut account, &report);
        // A fault on demand does not make up for the planned ones.
        tested.untested_bounds.extend(unready.clone());
        let fitting = world.tap.lock().calls.take_recorded();
        let ending = ending_of(&report);
        let finding = report.verdict.violation().map(|violation| violation.finding.clone());
        let successful_calls = report.ops;
        let lines = lines.into();
        let trial = self.clone();
        Ok(Run {
            trial,
            number: self.runs.replace(self.runs.get() + 1),
            unready,
            tested,
            end,
            ending,
            finding,
            elapsed,
            output,
            successful_calls,
            warnings,
            account,
            started,
            fitting,
            outlasted,
            lines,
            zero,
        })
    }

    /// Warms the cluster up, and opens it to the program. Returns `None` if a checker fails first.
    fn start_cluster(
        &self,
        simulation: &mut Simulation<'_>,
        runtime: &Runtime,
        ports: Ports,
        environment: &Environment,
    ) -> Option<Rc<Readiness>> {
        let world = Arc::clone(&simulation.world);
        let scenario = &self.source.scenario;
        let args = self.args.ready.clone();
        let encounters = simulation.checkers.encounters();
        let program = Followed { encounters: Rc::clone(&encounters), has_real_ttl: self.args.real_ttl };
        let nemesis = simulation.run_until(runtime, warm_up(&world, scenario, program, args.startup_faults))?;
        nemesis.use_real_clock();
        spawn(Rc::clone(&nemesis).serve_call_faults());
        ports.serve(Rc::clone(&nemesis), self.has_process_group());
        let variables = environment.variables.clone();
        let readiness = Rc::new(Readiness { args, variables, nemesis, encounters, obstacle: None.into() });
        let has_fault_phase = !world.plan.faults.is_empty() || !world.plan.script.steps.is_empty();
        if !readiness.args.startup_faults && has_fault_phase {
            spawn(Rc::clone(&readiness).begin_faults(scenario.phases.warmup_ms.min * MS));
        }
        Some(readiness)
    }

    /// Runs the cluster until the program has ended. Also returns the end of its output, and its duration.
    fn serve(
        &self,
        simulation: &mut Simulation<'_>,
        runtime: &Runtime,
        nemesis: &Nemesis,
        variables: &[(&'static str, String)],
    ) -> Result<(End, String, Duration), UsageError> {
        let (Trial { args, interrupt, timeout, .. }, world) = (self, Arc::clone(&simulation.world));
        let stopwatch = Stopwatch::start();
        let mut program = self.start(variables)?;
        let exit = async {
            let Some(program) = &mut program else { return std::future::pending().await };
            process_faults::supervise(program, &world).await
        };
        let end = async {
            tokio::select! {
                biased;
                end = exit => end.map(|end| end.unwrap_or(End::Interrupted(1))),
                () = interrupt.wait() => Ok(End::Aborted),
                () = stopwatch.wait_for(*timeout) => Ok(End::TimedOut(timeout.unwrap_or_default())),
            }
        };
        let end = simulation.run_until(runtime, end).unwrap_or(Ok(End::Aborted))?;
        let (end, elapsed) = (interrupt.status().map_or(end, End::Interrupted), stopwatch.elapsed());
        // The command's own failure comes before a warning.
        simulation.checkers.denies_warnings = args.deny_warnings && end == End::Exited(0);
        let mut unfinished = nemesis.schedule().unfinished();
        if self.only.is_some() {
            unfinished.retain(|it| world.plan.faults.iter().any(|fault| fault.template() == it.template));
        }
        world.emit(Event::Deviated(unfinished));
        world.emit(Event::HistoryEnded);
        match end {
            End::Exited(1..) => world.fail(ViolationKind::Safety, CHECKER, end.to_string()),
            End::TimedOut(_) => world.fail(ViolationKind::Liveness, CHECKER, end.to_string()),
            _ => {}
        }
        simulation.run_until(runtime, sleep(0));
        let output = program.map(|program| runtime.block_on(program.stop(matches!(end, End::Interrupted(_)))));
        Ok((end, output.unwrap_or_default(), elapsed))
    }

    /// Starts the program, or prints the variables if there is none.
    fn start(&self, variables: &[(&'static str, String)]) -> Result<Option<Program>, UsageError> {
        let output = match self.args {
            ServeArgs { driven: true, .. } => return Ok(Some(Program::request(&self.name(), variables))),
            args if args.command.is_empty() => {
                variables.iter().for_each(|(name, it)| drop(writeln!(io::stdout(), "export {name}={}", quoted(it))));
                return Ok(None);
            }
            ServeArgs { no_capture: true, .. } => Output::Inherited,
            _ if self.is_rerun => Output::Hidden,
            ServeArgs { json: true, .. } => Output::ToStderr,
            _ => Output::Echoed,
        };
        let command = self.args.command.clone();
        let has_group = self.has_process_group();
        Program::spawn(Launch { command, variables: variables.to_vec(), output, has_group }).map(Some)
    }
}

/// Prints warnings, faults and steps as they happen.
fn narrate(line: &TraceLine, zero: Zero, is_quiet: bool) {
    let at = || format!("{:>9}", zero.time(line.at));
    if let Some(warning) = line.text.strip_prefix(WARNING) {
        say(format!("{}  warning: {warning}", at()));
    } else if (line.facts.kind == "program" || line.text.starts_with("STEP ")) && !is_quiet {
        say(format!("{}  {}", at(), line.text));
    } else if let Some((_, kind, is_active)) = line.facts.fault.filter(|_| !is_quiet) {
        let machine = line.machine.map(|machine| format!(" {machine}")).unwrap_or_default();
        say(format!("{}  {}{machine} {}", at(), kind.name(), if is_active { "starts" } else { "ends" }));
    }
}
