//! Usage errors, which `detcd-sim`, `detcd-replay` and `zoo` all report as one line on stderr with exit status 64.

use std::fmt;
use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::Parser;

use crate::output_file;

/// An invalid argument or input file. The message has one line for each problem, if possible with the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageError(pub String);

impl fmt::Display for UsageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for UsageError {}

impl From<clap::Error> for UsageError {
    /// Keeps only the first paragraph of clap's message, which states the problem, and joins it into one line.
    fn from(error: clap::Error) -> UsageError {
        let text = error.to_string();
        let first: Vec<&str> = text.lines().take_while(|line| !line.trim().is_empty()).map(str::trim).collect();
        UsageError(first.join(" ").trim_start_matches("error: ").to_string())
    }
}

/// Parses the process's command line, and checks the output files that it names. Prints the help, the version or a
/// usage error if it cannot return arguments.
///
/// # Errors
/// Returns the status to exit with: success after `--help` or `--version`, and otherwise [`EXIT_USAGE`].
pub fn parse<C: Parser>() -> Result<C, ExitCode> {
    let report = |error: clap::Error| {
        if error.use_stderr() {
            return refuse::<C>(&UsageError::from(error));
        }
        // Ignore a closed pipe, as after `--help | head`.
        let _ = error.print();
        ExitCode::SUCCESS
    };
    let mut command = C::command();
    let matches = command.try_get_matches_from_mut(std::env::args_os()).map_err(report)?;
    output_file::check_arguments(&command, &matches).map_err(|error| refuse::<C>(&UsageError(error)))?;
    C::from_arg_matches(&matches).map_err(report)
}

/// Prints `error` to stderr, prefixed with the program name, and returns [`EXIT_USAGE`].
pub fn refuse<C: Parser>(error: &UsageError) -> ExitCode {
    // If stderr is closed, the exit status still reports the error.
    error.0.split('\n').for_each(|line| drop(writeln!(io::stderr(), "{}: {line}", C::command().get_name())));
    ExitCode::from(EXIT_USAGE)
}

/// Exit status of a usage or configuration error (`EX_USAGE` of sysexits).
pub const EXIT_USAGE: u8 = 64;
