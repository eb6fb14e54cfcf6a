//! The built-in scenarios that are meant for real servers only: the swarm, and those that show a bug of etcd.

use detcd_scenarios::catalogue::{self, Source};
use detcd_scenarios::usage::UsageError;
use detcd_sim::scenario::FaultKind;
use detcd_sim::scenario::levels::Level;

macro_rules! embedded {
    ($($name:literal)*) => {
        /// The name and the text of each file in `testbed/real/scenarios`.
        const EMBEDDED: &[(&str, &str)] = &[$(($name, include_str!(concat!("../scenarios/", $name, ".toml")))),*];
    };
}

embedded! {
    "swarm"
    "all-faults"
    "stalled-leader"
    "compacted-delete-restart"
    "compacted-read-in-txn"
    "crash-after-defrag"
    "crash-in-compaction"
    "early-progress"
    "empty-hash"
    "future-watch-progress"
    "future-watch-snapshot"
    "kill-in-catch-up"
    "kill-single"
    "negative-lease-id"
    "paused-leader"
    "remove-leader"
    "roles-after-snapshot"
    "stale-read-after-pause"
    "starved-watch"
    "watch-after-snapshot"
    "watch-creation-race"
}

/// Returns each of these scenarios.
pub fn all() -> Vec<Source> {
    Vec::from_iter(EMBEDDED.iter().map(|(name, text)| catalogue::parse(name, text).expect("it is valid")))
}

/// Loads one of these scenarios, a built-in one of the simulator, or a file.
pub fn one(argument: &str) -> Result<Source, UsageError> {
    if let Some(own) = all().into_iter().find(|source| source.scenario.name.eq_ignore_ascii_case(argument)) {
        return Ok(own);
    }
    let source = catalogue::one_of_any_level(argument).inspect(catalogue::warn_about)?;
    let is_wipe = |kind| kind == FaultKind::Wipe;
    if source.scenario.level() == Level::Core && source.scenario.first_step_with(is_wipe).is_some() {
        // On whole servers, that is an operator's step.
        catalogue::parse_any_level(argument, &format!("{}\n[server]", source.toml))
    } else if source.scenario.has_operator_steps() || source.scenario.level() == Level::Core {
        Ok(source)
    } else {
        catalogue::one_of_core_level(argument)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_file_is_built_in_under_its_name() {
        let directory = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios")).expect("it exists");
        let files = directory.map(|entry| entry.expect("readable").file_name().into_string().expect("UTF-8"));
        let names = all().into_iter().map(|source| format!("{}.toml", source.scenario.name));
        assert_eq!(BTreeSet::from_iter(files), BTreeSet::from_iter(names));
    }
}
