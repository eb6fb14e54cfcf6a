//! The hook through which a program adds the server level. `detcd-sim` does not link it, because it would then have to
//! compile the server.

use std::sync::OnceLock;

use detcd_sim::record::Sink;
use detcd_sim::{RunOptions, RunReport, Scenario};

/// Runs the scenarios that have a `[server]` section.
#[derive(Clone, Copy, Debug)]
pub struct ServerLevel {
    /// The name and text of each built-in scenario of this level.
    pub catalogue: &'static [(&'static str, &'static str)],
    /// Runs a scenario with a seed, and traces it if there is a sink.
    pub run: for<'a> fn(&Scenario, u64, &RunOptions, Option<Sink<'a>>) -> RunReport,
}

static INSTALLED: OnceLock<ServerLevel> = OnceLock::new();

impl ServerLevel {
    /// Makes the level available to this process.
    pub fn install(self) {
        INSTALLED.get_or_init(|| self);
    }

    pub(crate) fn installed() -> Option<ServerLevel> {
        INSTALLED.get().copied()
    }

    /// Returns the level if `scenario` needs it.
    pub(crate) fn of(scenario: &Scenario) -> Option<ServerLevel> {
        scenario.server.as_ref().map(|_| ServerLevel::installed().expect("the scenario was checked when it was parsed"))
    }
}

/// Returns what precedes `-sim` and `-replay` in the names of the programs that have this process's levels.
pub fn program_prefix() -> &'static str {
    if ServerLevel::installed().is_some() { "detcd-server" } else { "detcd" }
}
