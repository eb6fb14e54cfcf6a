//! The short names of a run's faults, by which `--only` selects them.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use detcd_scenarios::cli::args::parse_ms;
use detcd_scenarios::usage::UsageError;
use detcd_sim::Scenario;
use detcd_sim::faults::Episode;
use detcd_sim::scenario::FaultKind;

use crate::host::call_faults::CallFault;
use crate::host::world::MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultName {
    /// A fault of the seed's plan, by its start: `crash@3412ms`.
    Planned {
        kind: FaultKind,
        at_ms: u64,
    },
    OfCall(CallFault),
    /// All steps of the scenario. Each may depend on those before it, so they are selected together.
    Steps,
}

impl FaultName {
    pub fn of(fault: &Episode) -> FaultName {
        FaultName::Planned { kind: fault.kind, at_ms: fault.start / MS }
    }
}

impl fmt::Display for FaultName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FaultName::Planned { kind, at_ms } => write!(f, "{}@{at_ms}ms", kind.name()),
            FaultName::OfCall(fault) => fault.fmt(f),
            FaultName::Steps => f.write_str("steps"),
        }
    }
}

/// The faults of a run, written as a list with commas, or as `none`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Selection(pub Vec<FaultName>);

impl Selection {
    pub fn of_calls(&self) -> Vec<CallFault> {
        self.0.iter().filter_map(|name| if let FaultName::OfCall(fault) = name { Some(*fault) } else { None }).collect()
    }

    /// Names the steps and the kinds of faults of `scenario` of which nothing is selected.
    pub fn omissions(&self, scenario: &Scenario) -> BTreeSet<String> {
        let is_selected =
            |kind| self.0.iter().any(|name| matches!(name, FaultName::Planned { kind: it, .. } if *it == kind));
        let entries = scenario.faults.iter().flatten().filter(|entry| !entry.is_off() && !is_selected(entry.kind));
        let mut names = BTreeSet::from_iter(entries.map(|entry| format!("the scenario's `{}`", entry.kind.name())));
        if !scenario.steps.is_empty() && !self.0.contains(&FaultName::Steps) {
            names.insert("each step".into());
        }
        names
    }

    /// Returns the IDs of the `planned` faults that are not selected.
    pub fn removed_from(&self, planned: &[Episode]) -> Result<BTreeSet<u64>, UsageError> {
        let is_known = |name: &&FaultName| {
            !matches!(name, FaultName::Planned { .. }) || planned.iter().any(|fault| FaultName::of(fault) == **name)
        };
        if let Some(name) = self.0.iter().find(|name| !is_known(name)) {
            return Err(UsageError(format!("--only: {name} is not planned for this scenario, seed and --faults-for")));
        }
        Ok(planned.iter().filter(|fault| !self.0.contains(&FaultName::of(fault))).map(|fault| fault.id).collect())
    }
}

impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut faults = self.0.clone();
        faults.sort_by_key(|name| if let FaultName::Planned { at_ms, .. } = name { *at_ms } else { 0 });
        let names = Vec::from_iter(faults.iter().map(FaultName::to_string)).join(",");
        f.write_str(if names.is_empty() { "none" } else { &names })
    }
}

impl FromStr for Selection {
    type Err = String;

    fn from_str(text: &str) -> Result<Selection, String> {
        let name = |text: &str| {
            if text == "steps" {
                return Ok(FaultName::Steps);
            }
            let planned = text.split_once('@').and_then(|(kind, at)| {
                let kind = *FaultKind::ALL.iter().find(|it| it.name() == kind)?;
                Some(FaultName::Planned { kind, at_ms: parse_ms(at).ok()? })
            });
            planned.map_or_else(|| text.parse().map(FaultName::OfCall), Ok)
        };
        let text = text.to_ascii_lowercase();
        let names = text.split(',').map(str::trim).filter(|it| *it != "none").map(name);
        let all = names.collect::<Result<_, String>>();
        all.map(Selection).map_err(|form| format!("{form}; or KIND@TIME, such as crash@3412ms; or steps; or none"))
    }
}
