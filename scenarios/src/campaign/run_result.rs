//! What one run came to: the line of `--json`, and the worst of many.

pub use detcd_history::Verdict;
use serde::{Deserialize, Serialize};

/// One run: the first fields of its line of `--json`. They, their order and their names are stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The scenario's name.
    pub scenario: String,
    /// The seed.
    pub seed: u64,
    /// The digest over every event of the run, in hexadecimal digits.
    pub digest: String,
    /// Events of the simulated world.
    pub events: u64,
    /// Virtual time that passed, in milliseconds.
    pub sim_ms: u64,
    /// Real time that the run took, in milliseconds.
    pub wall_ms: u64,
    /// Acknowledged client operations.
    pub ops: u64,
    /// Faults that struck.
    pub faults: u64,
    /// How often a member became leader after the first.
    pub leader_changes: u64,
    /// How it ended.
    pub verdict: Verdict,
    /// Who noticed, if it did not end well.
    pub checker: Option<String>,
    /// What happened, in one line.
    pub detail: Option<String>,
    /// The path of the failure file.
    pub repro: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_the_documented_fields_in_the_documented_order() {
        let line = serde_json::to_string(&Row::default()).expect("a row is JSON");
        let documented = [
            "scenario",
            "seed",
            "digest",
            "events",
            "sim_ms",
            "wall_ms",
            "ops",
            "faults",
            "leader_changes",
            "verdict",
            "checker",
            "detail",
            "repro",
        ];
        let places: Vec<usize> =
            documented.iter().map(|field| line.find(&format!("\"{field}\":")).expect("the field is there")).collect();
        assert!(places.is_sorted(), "{line}");
        assert_eq!(line.matches("\":").count(), documented.len(), "{line}");
    }
}
