//! `detcd-sim export`: prints a recorded history in the format of another checker or of a trace viewer.

use std::io::{self, BufWriter, Write};

use detcd_history::format::{Line, Reader};
use detcd_history::input;

use crate::cli::args::ExportArgs;
use crate::usage::UsageError;

/// Converts the history that `args` names and writes it to `to`.
///
/// # Errors
/// Fails if the history cannot be read or is malformed, or if the output cannot be written.
pub fn export(args: &ExportArgs, to: impl Write) -> Result<(), UsageError> {
    let wrong = |what: &dyn std::fmt::Display| UsageError(format!("{}: {what}", args.file.display()));
    let file = input::open(&args.file).map_err(|error| wrong(&error))?;
    let mut reader =
        Reader::begin(input::from_start(&file).map_err(|error| wrong(&error))?).map_err(|bad| wrong(&bad))?;
    let lines: Vec<Line> = reader.by_ref().collect::<Result<_, _>>().map_err(|bad| wrong(&bad))?;
    let text = detcd_history::export::export(args.tool, reader.header(), &lines);
    let mut to = BufWriter::new(to);
    match text.iter().try_for_each(|line| writeln!(to, "{line}")).and_then(|()| to.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(UsageError(format!("standard output: {error}"))),
        _ => Ok(()),
    }
}
