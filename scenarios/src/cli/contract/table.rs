//! The contents of `scenarios/contract.toml`: the rules of the contract with their checkers.

use serde::Deserialize;

/// The entry for a direction that no checker judges.
pub(super) const NOT_JUDGED: &str = "not judged";

/// The entry for a direction that a rule does not have.
pub(super) const NOT_APPLICABLE: &str = "-";

/// The whole file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Table {
    #[serde(rename = "section")]
    pub sections: Vec<Section>,
}

/// A section of the contract.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Section {
    /// The section's number and title, as in its heading.
    pub heading: String,
    /// Whether the simulator runs the code that implements the section. If not, no checker can judge it.
    pub simulated: bool,
    pub rules: Vec<Rule>,
}

/// A rule, written as an array of its fields.
#[derive(Debug, Deserialize)]
pub(super) struct Rule {
    pub name: String,
    /// The checkers that judge what must succeed and its result, separated by spaces. Those of the server level, and
    /// its drills, begin with `server:`.
    pub succeeds: String,
    /// The checkers that judge what must be refused or must not happen.
    pub refused: String,
    /// The part of the rule that those checkers do not judge. Empty if there is none.
    #[serde(default)]
    pub gap: String,
    /// The name of a test of the rule, unless it is wholly judged.
    #[serde(default)]
    pub test: String,
}

/// How much of a rule is judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    Fully,
    Partly,
    NotAtAll,
}

impl Table {
    /// Returns the table that is built into the program.
    pub fn built_in() -> Table {
        toml::from_str(include_str!("../../../contract.toml")).expect("a test parses the table")
    }
}

impl Rule {
    /// Returns the names of the checkers in both directions.
    pub fn checkers(&self) -> impl Iterator<Item = &str> {
        let directions = [self.succeeds.as_str(), self.refused.as_str()].into_iter();
        directions.filter(|entry| ![NOT_JUDGED, NOT_APPLICABLE].contains(entry)).flat_map(str::split_whitespace)
    }

    pub fn extent(&self) -> Extent {
        if self.checkers().next().is_none() {
            Extent::NotAtAll
        } else if self.succeeds == NOT_JUDGED || self.refused == NOT_JUDGED || !self.gap.is_empty() {
            Extent::Partly
        } else {
            Extent::Fully
        }
    }
}
