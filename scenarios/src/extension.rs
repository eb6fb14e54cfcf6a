//! The hook through which a program runs scenarios that `detcd-sim` cannot: those of the server level, and those with
//! the previous release. `detcd-sim` links neither, so that it builds quickly and without the repository's history. It
//! [delegates](crate::cli::delegate) them to a program that does.

use std::sync::OnceLock;

use detcd_sim::record::Sink;
use detcd_sim::scenario::levels;
use detcd_sim::{RunOptions, RunReport, Scenario};

use crate::sibling::Program;

/// Runs the scenarios that have a certain section.
#[derive(Clone, Copy, Debug)]
pub struct Extension {
    /// The name of that section.
    pub section: &'static str,
    /// What precedes `-sim` and `-replay` in the commands that the output suggests.
    pub program_prefix: &'static str,
    /// The name and text of each scenario that it adds to the catalogue.
    pub catalogue: &'static [(&'static str, &'static str)],
    /// Runs a scenario with a seed, and traces it if there is a sink.
    pub run: for<'a> fn(&Scenario, u64, &RunOptions, Option<Sink<'a>>) -> RunReport,
}

static INSTALLED: OnceLock<Extension> = OnceLock::new();
/// The source digest of the installed extension. It is no field, because programs write an [`Extension`] as a literal.
static SOURCE: OnceLock<&str> = OnceLock::new();

impl Extension {
    /// Makes the extension available to this process, which can have only one.
    pub fn install(self) {
        INSTALLED.get_or_init(|| self);
    }

    /// Like [`Extension::install`], with a digest of all sources that decide how the extension's runs go. Their failure
    /// files have it instead of the core level's.
    #[doc(hidden)]
    pub fn install_with_source(self, digest: &'static str) {
        INSTALLED.get_or_init(|| {
            SOURCE.get_or_init(|| digest);
            self
        });
    }

    /// Returns the source digest of the extension that runs `scenario`, if there is one and it has its own.
    pub(crate) fn source_for(scenario: &Scenario) -> Option<&'static str> {
        Extension::of(scenario).and(SOURCE.get().copied())
    }

    pub(crate) fn installed() -> Option<Extension> {
        INSTALLED.get().copied()
    }

    /// Returns the extension that `scenario` needs, if this process has it.
    pub(crate) fn of(scenario: &Scenario) -> Option<Extension> {
        let level = Level::of(scenario)?;
        Extension::installed().filter(|extension| extension.section == level.section)
    }
}

/// A level of simulation that needs an extension.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Level {
    /// The section that selects it in a scenario.
    pub section: &'static str,
    /// What `detcd-sim list` calls it.
    pub label: &'static str,
    /// Its counterparts of `detcd-sim` and `detcd-replay`, if it has any.
    pub programs: Option<[Program; 2]>,
    /// What to do if it cannot be delegated to.
    pub advice: &'static str,
}

const ALONE: &str = "give it to `detcd-sim` or `detcd-replay`, without scenarios of another level";

const SERVER: Level = Level {
    section: "server",
    label: "server level",
    programs: Some([
        Program::Workspace { name: "detcd-server-sim" },
        Program::Workspace { name: "detcd-server-replay" },
    ]),
    advice: ALONE,
};

const MIXED: Level = Level {
    section: "releases",
    label: "mixed versions",
    programs: Some([Program::Mixed { tool: "sim" }, Program::Mixed { tool: "replay" }]),
    advice: ALONE,
};

const PROGRAM: Level = Level {
    section: "program",
    label: "for `serve`",
    programs: None,
    advice: "use `detcd-sim serve`, or the Rust test that it belongs to",
};

impl Level {
    /// Returns the level of `scenario`, or `None` for the core level.
    pub fn of(scenario: &Scenario) -> Option<Level> {
        match scenario.level() {
            levels::Level::Server => Some(SERVER),
            levels::Level::Mixed => Some(MIXED),
            levels::Level::Program => Some(PROGRAM),
            _ => None,
        }
    }

    /// Returns the level of `scenario` if this process cannot run it.
    pub fn missing_for(scenario: &Scenario) -> Option<Level> {
        Level::of(scenario).filter(|_| Extension::of(scenario).is_none())
    }
}

/// Returns what precedes `-sim` and `-replay` in the commands that this process suggests.
pub fn program_prefix() -> &'static str {
    Extension::installed().map_or("detcd", |extension| extension.program_prefix)
}
