//! Subcommands and scenarios that other programs implement, so that `detcd-sim` and `detcd-replay` build quickly.

use std::ffi::OsString;
use std::path::Path;

use clap::Args;
use detcd_sim::Scenario;

use super::args::{Command, RunArgs};
use crate::campaign::results_file::ResultsFile;
use crate::catalogue;
use crate::extension::{Extension, Level};
use crate::failure::Failure;
use crate::sibling::Program;
use crate::usage::UsageError;

pub(super) const REAL: Program = Program::Workspace { name: "detcd-real" };
pub(super) const SERVE: Program = Program::Workspace { name: "detcd-serve" };
/// The build of `detcd-sim` that has a network stack.
const WITH_ENDPOINTS: Program = Program::Workspace { name: "detcd-sim" };

/// The arguments of a delegated subcommand, including `--help`. They are passed on unparsed.
#[derive(Args, Debug)]
#[command(disable_help_flag = true)]
pub struct Delegated {
    /// Use --help to list the arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Hands a command of `detcd-sim` to the program that can run it, unless that is this one. Arguments that cannot be
/// loaded are left for the command to report.
pub(super) fn simulation(command: &Command) -> Result<(), UsageError> {
    let arguments = match command {
        Command::Run(args) => scenarios_of_campaign(args),
        Command::Sweep(args) => args.scenarios.clone(),
        Command::Contract(args) => vec![args.scenario.clone()],
        Command::Record(args) if args.scenario.is_none() && !cfg!(feature = "endpoints") => {
            // A `detcd-sim` without the feature would start itself.
            let is_itself = std::env::current_exe().is_ok_and(|own| own.ends_with("detcd-sim"));
            return if is_itself { Ok(()) } else { Err(WITH_ENDPOINTS.exec()) };
        }
        _ => return Ok(()),
    };
    let set = if let Command::Run(args) = command { &args.set[..] } else { &[] };
    let programs = arguments.iter().find_map(|argument| programs_for(&scenario(argument, set)?));
    programs.map_or(Ok(()), |[sim, _]| Err(sim.exec()))
}

/// Hands a command of `detcd-replay` to the program that can replay `run`, unless that is this one. `run` is a failure
/// file or `SCENARIO:SEED`; anything else is left to the command.
///
/// # Errors
/// Fails if that program cannot be started.
#[doc(hidden)]
pub fn replay(run: &Path) -> Result<(), UsageError> {
    let scenario = if run.is_file() {
        Failure::read(run).ok().and_then(|failure| Scenario::parse("", &failure.scenario_toml).ok())
    } else {
        run.to_str().and_then(|run| scenario(run.rsplit_once(':')?.0, &[]))
    };
    scenario.as_ref().and_then(programs_for).map_or(Ok(()), |[_, replay]| Err(replay.exec()))
}

/// Returns the scenarios that `args` names, or else those of the campaign that it resumes.
fn scenarios_of_campaign(args: &RunArgs) -> Vec<String> {
    let resumed = args.campaign.as_ref().filter(|directory| args.scenarios.is_empty() && ResultsFile::is_in(directory));
    let past = resumed.and_then(|directory| ResultsFile::open(directory).ok());
    past.and_then(|(_, past)| Some(past.head()?.scenarios.clone())).unwrap_or_else(|| args.scenarios.clone())
}

/// Loads a scenario by name or path, with the arguments of `--set`. A pipe is left alone: it can be read only once.
fn scenario(argument: &str, set: &[String]) -> Option<Scenario> {
    let is_pipe = Path::new(argument).metadata().is_ok_and(|file| !file.is_file() && !file.is_dir());
    let source = (!is_pipe).then(|| catalogue::one_of_any_level(argument).ok())??;
    if set.is_empty() {
        return Some(source.scenario);
    }
    Scenario::parse("", &super::edit::with_arguments(&source, set).ok()?).ok()
}

/// A process with an extension has been delegated to, and does not delegate again.
fn programs_for(scenario: &Scenario) -> Option<[Program; 2]> {
    Level::of(scenario).filter(|_| Extension::installed().is_none())?.programs
}
