//! The hook through which a program runs scenarios that `detcd-sim` cannot: those of the server level, and those with
//! the previous release. `detcd-sim` links neither, so that it builds quickly and without the repository's history.

use std::sync::OnceLock;

use detcd_sim::record::Sink;
use detcd_sim::{RunOptions, RunReport, Scenario};

/// Runs the scenarios that have a certain section.
#[derive(Clone, Copy, Debug)]
pub struct Extension {
    /// The name of that section.
    pub section: &'static str,
    /// What precedes `-sim` and `-replay` in the names of the programs that have the extension.
    pub program_prefix: &'static str,
    /// The name and text of each of its built-in scenarios.
    pub catalogue: &'static [(&'static str, &'static str)],
    /// Runs a scenario with a seed, and traces it if there is a sink.
    pub run: for<'a> fn(&Scenario, u64, &RunOptions, Option<Sink<'a>>) -> RunReport,
}

static INSTALLED: OnceLock<Extension> = OnceLock::new();

impl Extension {
    /// Makes the extension available to this process, which can have only one.
    pub fn install(self) {
        INSTALLED.get_or_init(|| self);
    }

    pub(crate) fn installed() -> Option<Extension> {
        INSTALLED.get().copied()
    }

    /// Returns the extension that `scenario` needs, if this process has it.
    pub(crate) fn of(scenario: &Scenario) -> Option<Extension> {
        let (section, _) = requirement(scenario)?;
        Extension::installed().filter(|extension| extension.section == section)
    }
}

/// Returns the section of `scenario` that needs an extension, and the programs that have it.
pub(crate) fn requirement(scenario: &Scenario) -> Option<(&'static str, &'static str)> {
    let server = ("server", "detcd-server-sim or detcd-server-replay (`cargo server-sim`, `cargo server-replay`)");
    let releases = ("releases", "detcd-mixed-sim or detcd-mixed-replay (see `testbed/mixed/run`)");
    let program = ("program", "`detcd-sim serve`, or the Rust test that it belongs to");
    let sections = [
        (scenario.server.is_some(), server),
        (scenario.releases.is_some(), releases),
        (scenario.program.is_some(), program),
    ];
    sections.into_iter().find_map(|(is_set, needed)| is_set.then_some(needed))
}

/// Returns what precedes `-sim` and `-replay` in the names of the programs that have this process's extension.
pub fn program_prefix() -> &'static str {
    Extension::installed().map_or("detcd", |extension| extension.program_prefix)
}
