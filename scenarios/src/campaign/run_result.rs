//! The statistics and the verdict of one run, as they appear in the output of `run --json`.

use std::collections::BTreeMap;
use std::fmt;

pub use detcd_history::Verdict;
use detcd_sim::impact::Impact;
use detcd_sim::report::Costs;
use detcd_sim::scenario::Span;
use serde::{Deserialize, Serialize};

use crate::wrap;

/// The result of one run: the first fields of its line in `run --json`. The field names and their order are stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunResult {
    /// The name of the scenario.
    pub scenario: String,
    /// The seed of the run.
    pub seed: u64,
    /// The digest of all events of the run, in hexadecimal.
    pub digest: String,
    /// The number of simulator events.
    pub events: u64,
    /// The simulated duration of the run, in milliseconds.
    pub sim_ms: u64,
    /// The wall-clock duration of the run, in milliseconds.
    pub wall_ms: u64,
    /// The number of acknowledged client operations.
    pub ops: u64,
    /// The number of faults that were injected.
    pub faults: u64,
    /// The number of times that a member became leader, not counting the first leader.
    pub leader_changes: u64,
    /// The verdict of the run.
    pub verdict: Verdict,
    /// The name of the checker that found the violation, if the run failed.
    pub checker: Option<String>,
    /// A one-line description of the violation. For a run that passed after losing quorum, the reason why liveness was
    /// not required.
    pub detail: Option<String>,
    /// The path of the failure file, if the run failed.
    pub repro: Option<String>,
}

impl RunResult {
    /// Returns the message of the bound that the run has exceeded, or an empty string.
    #[doc(hidden)]
    pub fn excess(&self) -> &str {
        if self.checker.as_deref() == Some("expect") { self.detail.as_deref().unwrap_or_default() } else { "" }
    }
}

/// The measurements of a run, and the knobs that it ran with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measurements {
    /// What the clients experienced.
    pub impact: Impact,
    /// What the members sent and wrote.
    pub costs: Costs,
    /// The knobs that differ from their defaults, each with the range of the members' values.
    pub knobs: BTreeMap<String, Span>,
    /// Why the run has not tested upper bounds of `[expect]`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub untested: Vec<String>,
    /// What the run did instead of what its scenario says.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Why a run without a violation has tested too little to be called `ok`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inconclusive: Option<String>,
    /// What the scenario asks for, and the run has not tested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_tested: Vec<String>,
}

/// Formats knobs under a label, aligned like an [`Impact`].
pub fn describe_knobs(knobs: &BTreeMap<String, Span>) -> String {
    let knobs: Vec<String> = knobs.iter().map(|(name, span)| format!("{name} = {span}")).collect();
    if knobs.is_empty() { "knobs:      defaults".into() } else { wrap::list("knobs:      ", &knobs) }
}

impl fmt::Display for Measurements {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Costs { messages, message_bytes, fsyncs, disk_bytes } = self.costs;
        self.impact.fmt_figures(f)?;
        writeln!(f)?;
        write!(f, "costs:      {messages} messages, {message_bytes} bytes; {fsyncs} fsyncs, {disk_bytes} disk bytes")?;
        if !self.knobs.is_empty() {
            write!(f, "\n{}", describe_knobs(&self.knobs))?;
        }
        self.impact.fmt_tables(f)
    }
}

// Former names, which keep working.
#[doc(hidden)]
pub use self::RunResult as Row;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_the_documented_fields_in_the_documented_order() {
        let line = serde_json::to_string(&RunResult::default()).expect("a row is JSON");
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
