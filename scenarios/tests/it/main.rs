//! Integration tests of `detcd-sim` and `zoo`, run as processes, and of the checkers.

mod command_line;
mod costs;
mod crashpoints;
mod deploy;
mod falsified;
mod histories;
mod impact;
mod readme;
mod zoo_command_line;

/// Returns the size of a test in the gate, or in `.ci/run thorough`.
#[allow(clippy::disallowed_methods, reason = "it only chooses how many cases run")]
fn sized(quick: u64, thorough: u64) -> u64 {
    if std::env::var_os("DETCD_THOROUGH").is_some() { thorough } else { quick }
}
