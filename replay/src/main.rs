//! `detcd-replay`: runs a failing seed again, and shows what happened.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use detcd_replay::args::{Cli, Command, ShrinkArgs};
use detcd_replay::replay::{Recorded, Replayed, other_build};
use detcd_replay::{diff, explain, trace};
use detcd_scenarios::usage::{self, UsageError};
use detcd_scenarios::{interrupt, trial};

/// A simulated world makes and drops small things all the time; this allocator halves what that costs.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli: Cli = match usage::parse() {
        Ok(cli) => cli,
        Err(told) => return told,
    };
    let done = match cli.command {
        Command::Run { file } => run(&file),
        Command::Shrink(args) => shrink(&args),
        Command::Explain { what } => explain::explain(&what).inspect(|page| tell(page)).map(|_| ExitCode::SUCCESS),
        Command::Diff { what } => diff::diff(&what).map(|page| {
            tell(page.as_deref().unwrap_or("it fails without any one of its last faults and operations").trim_end());
            ExitCode::from(u8::from(page.is_none()))
        }),
        Command::Trace(args) => trace::trace(&args, io::stdout().lock()).map(|report| {
            let ending = trial::ending_of(&report);
            let said = ending.as_ref().map_or("every promise was kept".to_string(), trial::said);
            let _ = writeln!(io::stderr(), "{said}");
            ExitCode::SUCCESS
        }),
    };
    done.unwrap_or_else(|error| usage::refuse::<Cli>(&error))
}

/// A line for whoever reads; the status says the same to whoever does not.
fn tell(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

fn run(file: &Path) -> Result<ExitCode, UsageError> {
    let recorded = Recorded::read(file)?;
    match recorded.replay() {
        Replayed::Same { reworded } => {
            tell(&format!("reproduced: {recorded}"));
            if let Some(detail) = reworded {
                tell(&format!("  this build says: {detail}"));
            }
            Ok(ExitCode::SUCCESS)
        }
        Replayed::Parted(how) => {
            tell(&format!("not reproduced: {recorded}\n  {how}"));
            if let Some(other) = other_build(&recorded.failure) {
                tell(&format!("  {other}"));
            }
            Ok(ExitCode::FAILURE)
        }
    }
}

fn shrink(args: &ShrinkArgs) -> Result<ExitCode, UsageError> {
    // In a run, a panic is a verdict; there may be thousands.
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| std::thread::current().name().map_or((), |_| usual(panic))));
    interrupt::catch();
    let (shrunk, ending) = detcd_replay::shrink::shrink(args)?;
    if args.json {
        tell(&serde_json::to_string(&shrunk).expect("it is JSON"));
        return Ok(ExitCode::SUCCESS);
    }
    let end = if shrunk.finished { "nothing smaller was found" } else { "shrink the result to go on" };
    tell(&format!("before: {}\nafter:  {}\n{} runs; {end}", shrunk.before, shrunk.after, shrunk.runs));
    tell(&format!("{}\n  again: {}", trial::said(&ending), trial::replay_command(&shrunk.repro)));
    match &shrunk.scenario {
        Some(path) => tell(&format!("  as a test: detcd-sim run {} --seed {}", trial::quoted(path), shrunk.seed)),
        None => tell("  it needs its crash point, which no scenario can say"),
    }
    Ok(ExitCode::SUCCESS)
}
