//! Integration tests of the simulator, through its public API.

mod damage;
mod faults;
mod fields;
mod links;
mod locks;
mod progress;
mod runs;
mod script;
mod shutdown;

/// Returns the size of a test in the gate, or in `.ci/run thorough`.
#[allow(clippy::disallowed_methods, reason = "it only chooses how many cases run")]
fn sized(quick: u64, thorough: u64) -> u64 {
    if std::env::var_os("DETCD_THOROUGH").is_some() { thorough } else { quick }
}
