//! The lines that a subcommand prints while it runs. Errors such as a closed pipe are ignored.

use std::fmt::Display;
use std::io::{self, Write};

use super::environment;

/// Prints a line of output at once, so that an interrupted command has said how far it got.
pub(crate) fn print(text: impl Display) {
    write_line(io::stdout(), text);
}

/// Prints a line of progress to stderr.
pub(crate) fn say(text: impl Display) {
    write_line(io::stderr(), text);
}

/// A simulated process has only its log.
fn write_line(mut stream: impl Write, text: impl Display) {
    match environment::current() {
        Some(_) => tracing::info!("{text}"),
        None => drop(writeln!(stream, "{text}")),
    }
}
