//! The rules of the contract from `scenarios/contract.toml`, with their checkers from `scenarios/evidence/rules.tsv`.

use serde::Deserialize;

/// The entry for a direction without a checker.
pub(super) const NONE: &str = "-";

/// What precedes the checkers that claim a direction of a rule, and have not been seen to object.
pub(super) const CLAIMED: &str = "claimed:";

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
    /// its drills, begin with `server:`. Those without evidence follow [`CLAIMED`].
    #[serde(skip)]
    pub succeeds: String,
    /// The checkers that judge what must be refused or must not happen.
    #[serde(skip)]
    pub refused: String,
    /// The part of the rule that those checkers do not judge. Empty if there is none.
    #[serde(default)]
    pub gap: String,
    /// The name of a test of the rule, if it has a gap.
    #[serde(default)]
    pub test: String,
}

/// How much of a rule is judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    Fully,
    Partly,
    /// In some direction, no checker has been seen to object.
    Claimed,
    NotAtAll,
}

impl Table {
    /// Returns the table that is built into the program.
    pub fn built_in() -> Table {
        let mut table: Table = toml::from_str(include_str!("../../../contract.toml")).expect("a test parses it");
        let rows = include_str!("../../../evidence/rules.tsv").lines();
        for (rule, row) in table.sections.iter_mut().flat_map(|section| &mut section.rules).zip(rows) {
            let mut cells = row.split('\t').skip(1).map(String::from);
            rule.succeeds = cells.next().unwrap_or_default();
            rule.refused = cells.next().unwrap_or_default();
        }
        table
    }
}

impl Section {
    /// Returns the number in the heading.
    pub fn number(&self) -> &str {
        self.heading.split(' ').next().unwrap_or_default().trim_end_matches('.')
    }
}

impl Rule {
    /// Returns the names of the checkers in both directions.
    pub fn checkers(&self) -> impl Iterator<Item = &str> {
        let directions = [self.succeeds.as_str(), self.refused.as_str()].into_iter();
        directions.filter(|entry| *entry != NONE).flat_map(str::split_whitespace).filter(|word| *word != CLAIMED)
    }

    pub fn extent(&self) -> Extent {
        if self.checkers().next().is_none() {
            Extent::NotAtAll
        } else if self.succeeds.starts_with(CLAIMED) || self.refused.starts_with(CLAIMED) {
            Extent::Claimed
        } else if !self.gap.is_empty() {
            Extent::Partly
        } else {
            Extent::Fully
        }
    }
}
