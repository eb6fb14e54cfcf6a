//! The files from which a run can be shrunk, besides its history.

use std::io;
use std::path::Path;

use detcd_replay::shrink::{spell_fault, spell_partition};
use detcd_scenarios::usage::UsageError;
use detcd_sim::Scenario;
use detcd_sim::check::Subject;
use detcd_sim::faults::Strike;
use detcd_sim::history::{MS, Nanos};
use detcd_sim::impact::StepResult;
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::FaultKind;
use serde::{Deserialize, Serialize};

use crate::candidate;
use crate::findings::Found;
use crate::support::Setup;

/// The scenario, with the sections that a swarm has drawn.
const SCENARIO: &str = "scenario.toml";
const RUN: &str = "run.json";
const FORMAT: &str = "detcd-real-run";

#[derive(Deserialize, Serialize)]
pub(crate) struct Saved {
    format: String,
    version: u64,
    pub seed: u64,
    #[serde(skip)]
    pub scenario: Option<Scenario>,
    pub violations: Vec<Violation>,
    /// What the faults and steps have done, unless the history has it.
    pub actions: Vec<Action>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct Violation {
    pub signature: String,
    /// The checker and the detail.
    pub message: String,
    pub at_ns: Nanos,
    /// The operations and watchers that it is about.
    pub ids: Vec<u64>,
}

/// A fault with its members, or a request of a step.
#[derive(Deserialize, Serialize)]
pub(crate) struct Action {
    /// The command of a step, without a duration.
    pub command: String,
    pub kind: Option<FaultKind>,
    /// The number of the member that it struck or asked.
    pub member: Option<u64>,
    pub at_ns: Nanos,
    pub end_ns: Option<Nanos>,
}

impl Violation {
    fn of(Found { ending, finding, signature, .. }: &Found) -> Violation {
        let id = |subject: &Subject| match subject {
            Subject::Operation(op) => Some(op.0),
            Subject::Watcher(watcher) => Some(watcher.0),
            _ => None,
        };
        Violation {
            signature: signature.clone(),
            message: format!("{}: {}", ending.checker, ending.detail),
            at_ns: ending.at_ns,
            ids: finding.subjects.iter().filter_map(id).collect(),
        }
    }
}

/// Writes the files of a run, in which `strikes` were applied and `steps` have ended.
pub(crate) fn save(
    setup: &Setup,
    findings: &[Found],
    strikes: &[(Strike, Nanos, Option<Nanos>)],
    steps: &[StepResult],
    directory: &Path,
) -> io::Result<()> {
    let mut actions = Vec::new();
    for (strike, at_ns, end_ns) in strikes {
        let mut fault = strike.fault;
        // The runner has made a power loss one strike for each member.
        if fault.kind == FaultKind::PowerLoss && strike.target().is_some() {
            fault.kind = FaultKind::Crash;
        }
        let commands = match fault.kind.cuts_links() {
            true => spell_partition(strike.links.clone(), setup.flags.len(), |machine| machine.to_string()),
            false => vec![spell_fault(&fault, strike.target().map(|it| it.to_string()), strike.variant)],
        };
        let member = strike.target().map(MachineId::number);
        let action = |command| Action { command, kind: Some(fault.kind), member, at_ns: *at_ns, end_ns: *end_ns };
        actions.extend(commands.into_iter().map(action));
    }
    for step in steps {
        let member = match Vec::from_iter(step.step.split_whitespace())[..] {
            ["fill", ..] => step.machines.first().and_then(|name| name.parse().ok()).map(MachineId::number),
            ["move-leader", successor] if successor.parse::<MachineId>().is_ok() => None,
            _ => continue,
        };
        actions.push(Action {
            command: step.step.clone(),
            kind: None,
            member,
            at_ns: step.start_ms * MS,
            end_ns: None,
        });
    }
    let violations = findings.iter().map(Violation::of).collect();
    let saved = Saved { format: FORMAT.into(), version: 1, seed: setup.seed, scenario: None, violations, actions };
    std::fs::write(directory.join(SCENARIO), candidate::text(&setup.scenario))?;
    std::fs::write(directory.join(RUN), serde_json::to_vec(&saved)?)
}

impl Saved {
    pub fn read(directory: &Path) -> Result<Saved, UsageError> {
        let failed = |name: &str, why: String| {
            UsageError(format!("{}: {why}; expected the directory of a real run", directory.join(name).display()))
        };
        let read =
            |name| std::fs::read_to_string(directory.join(name)).map_err(|error| failed(name, error.to_string()));
        let saved: Saved = serde_json::from_str(&read(RUN)?).map_err(|error| failed(RUN, error.to_string()))?;
        if saved.format != FORMAT || saved.version != 1 {
            return Err(failed(RUN, format!("this build reads version 1 of {FORMAT}")));
        }
        let scenario = Scenario::parse(SCENARIO, &read(SCENARIO)?).map_err(|error| UsageError(error.to_string()))?;
        Ok(Saved { scenario: Some(scenario), ..saved })
    }
}
