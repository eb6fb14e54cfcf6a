//! The entry point of `detcd-sim`, which runs fault-injection scenarios on a simulated cluster.

use std::io;
use std::process::ExitCode;

use detcd_scenarios::cli::args::{Cli, Command, RunArgs};
use detcd_scenarios::cli::{check, contract, crashpoints, export, merge, record, run};
use detcd_scenarios::interrupt::{self, EXIT_INTERRUPTED};
use detcd_scenarios::usage;

/// A simulated world makes and drops small things all the time; this allocator halves what that costs.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli: Cli = match usage::parse() {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    // A panic is a verdict here, told in one line; `detcd-replay run` shows where it came from.
    std::panic::set_hook(Box::new(|_| {}));
    let done = match cli.command.unwrap_or_else(|| Command::Run(RunArgs::default())) {
        Command::List => run::list(io::stdout().lock()).map(|()| 0),
        Command::Check(args) => check::check(&args, io::stdout().lock()),
        Command::Contract(args) => contract::contract(&args, io::stdout().lock()),
        Command::Export(args) => export::export(&args, io::stdout().lock()).map(|()| 0),
        Command::Record(args) => record::record(&args),
        Command::CrashPoints(args) => crashpoints::crashpoints(&args),
        Command::Merge(args) => merge::merge(&args, io::stdout().lock()),
        Command::Run(args) => {
            interrupt::catch();
            // What was cut short has not passed.
            run::run(&args)
                .map(|status| if status == 0 && interrupt::is_requested() { EXIT_INTERRUPTED } else { status })
        }
    };
    done.map_or_else(|error| usage::refuse::<Cli>(&error), ExitCode::from)
}
