//! `detcd-sim check`: checks a recorded history with `detcd-history` and prints the verdict.

use std::io::Write;

use bytes::Bytes;
// Re-exported for code that uses the former path `detcd_scenarios::check`.
#[doc(hidden)]
pub use detcd_history::check::*;
use detcd_history::import::Origin;

use crate::cli::args::CheckArgs;
use crate::usage::UsageError;

/// Checks the history that `args` names, prints the verdict to `to`, and returns the exit status.
///
/// # Errors
/// Fails if the history cannot be read or is malformed, or if `--initial` does not apply to its format.
pub fn check(args: &CheckArgs, mut to: impl Write) -> Result<u8, UsageError> {
    if args.initial.is_some() && !matches!(args.from, Origin::Jepsen | Origin::Porcupine) {
        return Err(UsageError("--initial requires --from jepsen or --from porcupine".into()));
    }
    let checked = check_path(args.from, &args.file, args.initial.clone().map(Bytes::from).as_ref());
    let checked = checked.map_err(|why| UsageError(format!("{}: {why}", args.file.display())))?;
    let mut json = serde_json::to_string(&checked).expect("it is JSON");
    if checked.exit_status() == EXIT_NOT_JUDGED {
        json = json.replacen(r#""verdict":"ok""#, r#""verdict":"not-judged""#, 1);
    }
    // If the output is closed, the exit status still reports the verdict.
    let _ = writeln!(to, "{}", if args.json { json } else { checked.to_string() });
    Ok(checked.exit_status())
}
