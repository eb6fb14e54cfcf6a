//! The command dispatch of `detcd-replay`, which the programs that it delegates to share.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use crate::args::{Cli, Command, RunSelector, ShrinkArgs};
use crate::flight::{Flight, SHRUNK};
use crate::history::is_history;
use crate::origin::{warn, zero_of};
use crate::replay::{Recorded, Replayed, other_build};
use crate::{bisect, diff, explain, moments, report, reseed, trace, tui};
use detcd_scenarios::campaign::runner;
use detcd_scenarios::cli::delegate;
use detcd_scenarios::extension::program_prefix;
use detcd_scenarios::interrupt;
use detcd_scenarios::usage::{self, UsageError};

/// Runs the subcommand on the process's command line.
pub fn main() -> ExitCode {
    let mut cli: Cli = match usage::parse() {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    if !is_history(cli.command.run())
        && let Err(error) = delegate::replay(cli.command.run())
    {
        return usage::refuse::<Cli>(&error);
    }
    let run_name = cli.command.run().to_path_buf();
    if let Err(error) = cli.command.convert_times(|| zero_of(&run_name)) {
        return usage::refuse::<Cli>(&error);
    }
    // A panic in a simulated run becomes its verdict, and shrinking causes thousands, so only a plain `run` prints
    // them. Panics of this crate are always printed. They are recognized by the directory of this file.
    let is_verdict = |file: &str| !file.starts_with(file!().trim_end_matches("program.rs"));
    if !matches!(&cli.command, Command::Run(RunSelector { from: None, .. })) {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            panic.location().filter(|location| !is_verdict(location.file())).into_iter().for_each(|_| usual(panic));
        }));
    }
    let print_page = |page: String| {
        print(page.trim_end());
        ExitCode::SUCCESS
    };
    let done = match cli.command {
        Command::Run(selector) if selector.what.is_dir() => Flight::of(&selector)
            .inspect(|it| warn(it.warning()))
            .and_then(|it| it.run(&mut print))
            .map(|are_same| u8::from(!are_same).into()),
        Command::Run(RunSelector { what, from: None, private_key: None, .. }) if what.exists() => run(&what),
        Command::Run(selector) => reseed::run(&selector, print).map(ExitCode::from),
        Command::Shrink(args) if args.file.is_dir() || args.private_key.is_some() => {
            shrink_recording(args).map(print_page)
        }
        Command::Shrink(args) => shrink(&args),
        Command::Explain(args) => explain::explain(&args).map(print_page),
        Command::Bisect(args) => bisect::bisect(&args).map(print_page),
        Command::State(args) => moments::state(&args).map(print_page),
        Command::Report(args) => report::report(&args).map(print_page),
        Command::Tui(args) => tui::tui(&args).map(|()| ExitCode::SUCCESS),
        Command::Diff(args) => diff::diff(&args).map(|page| {
            print(page.as_deref().unwrap_or("no single removal that was tried makes the run pass").trim_end());
            ExitCode::from(u8::from(page.is_none()))
        }),
        Command::Trace(args) => trace::trace(&args, io::stdout().lock()).map(|said| {
            let _ = writeln!(io::stderr(), "{said}");
            ExitCode::SUCCESS
        }),
    };
    done.unwrap_or_else(|error| usage::refuse::<Cli>(&error))
}

/// Prints a line to stdout. A closed pipe is ignored, because the exit status carries the same result.
fn print(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

fn run(file: &Path) -> Result<ExitCode, UsageError> {
    let recorded = Recorded::read(file)?;
    match recorded.replay() {
        Replayed::Same { reworded } => {
            print(&format!("reproduced: {recorded}"));
            if let Some(detail) = reworded {
                print(&format!("  this build reports it as: {detail}"));
            }
            Ok(ExitCode::SUCCESS)
        }
        Replayed::Parted(how) => {
            print(&format!("not reproduced: {recorded}\n  {how}"));
            if let Some(other) = other_build(&recorded.failure) {
                print(&format!("  {other}"));
            }
            Ok(ExitCode::FAILURE)
        }
    }
}

fn shrink_recording(
    ShrinkArgs { file, private_key, out, for_time, jobs, json }: ShrinkArgs,
) -> Result<String, UsageError> {
    if jobs.is_some_and(|jobs| jobs > 1) {
        return Err(UsageError("--jobs must be 1 for a recording, which is shrunk on a single thread".into()));
    }
    let out = out.unwrap_or_else(|| file.with_added_extension(SHRUNK));
    let mut incarnation =
        Flight::of(&RunSelector { what: file, private_key, ..RunSelector::default() })?.failing_incarnation()?;
    let before = incarnation.inputs();
    interrupt::catch();
    incarnation.shrink(for_time, &out)?;
    let (after, repro) = (incarnation.inputs(), out.to_string_lossy());
    Ok(match json {
        true => {
            serde_json::json!({"before": {"inputs": before}, "after": {"inputs": after}, "repro": repro}).to_string()
        }
        false => {
            let (end, command) = (&incarnation.end, runner::replay_command(&repro));
            format!("shrunk from {before} to {after} inputs; the member {end}\n  replay: {command}")
        }
    })
}

fn shrink(args: &ShrinkArgs) -> Result<ExitCode, UsageError> {
    interrupt::catch();
    let (shrunk, ending) = crate::shrink::shrink(args)?;
    if args.json {
        print(&serde_json::to_string(&shrunk).expect("it is JSON"));
        return Ok(ExitCode::SUCCESS);
    }
    let end = if shrunk.finished {
        "nothing more can be removed"
    } else if !crate::shrink::has_shrunk(shrunk.before.events, shrunk.after.events) {
        "stopped early, and the run did not shrink; allow more time with --for"
    } else {
        "stopped early; shrink the result to continue"
    };
    print(&format!("before: {}\nafter:  {}\n{} runs; {end}", shrunk.before, shrunk.after, shrunk.runs));
    let violation = runner::describe_from(zero_of(shrunk.repro.as_ref())?, &ending);
    print(&format!("{violation}\n  explain: {}-replay explain {}", program_prefix(), runner::quoted(&shrunk.repro)));
    let Some(path) = shrunk.scenario.as_deref().map(runner::quoted) else {
        print("  no scenario was written: the failure needs a crash point, which a scenario cannot express");
        return Ok(ExitCode::SUCCESS);
    };
    let seeds = shrunk.seeds_needed.map_or(format!("--seed {}", shrunk.seed), |count| format!("--seeds {count}"));
    print(&format!("  as a test: {}-sim run {path} {seeds}", program_prefix()));
    if let Some(steps) = shrunk.steps {
        let robustness = crate::shrink::robustness(shrunk.failing_seeds, shrunk.seeds_needed);
        print(&format!("  It has {steps} step{}. {robustness}", if steps == 1 { "" } else { "s" }));
    }
    Ok(ExitCode::SUCCESS)
}
