//! Checks that a test follows the advice of each state in which a member waits or exits.
//!
//! The states are the variants of [`ENUMS`], and the start rules that wait or refuse. A test, drill or procedure names
//! its states in its doc comment, after [`CLAIM`]. It brings a member into the state, does what the message says, and
//! expects a cluster that serves.

use std::collections::BTreeSet;

use detcd_core::start::{Action, Rule};

use crate::expect_none;
use crate::source::{Source, tree};

const CLAIM: &str = "/// Follows the advice of ";

/// The enums whose variants are such states, with their files. One that only wraps another error is none.
const ENUMS: [(&str, &str); 6] = [
    ("HaltReason", "core/src/effect.rs"),
    ("StartError", "shim/src/bootstrap/error.rs"),
    ("JoinError", "shim/src/bootstrap/join.rs"),
    ("ForceError", "shim/src/bootstrap/force_new_cluster.rs"),
    ("DataDirError", "shim/src/disk/data_dir.rs"),
    ("Impasse", "shim/src/logging/advice.rs"),
];

/// The states that have no advice to follow, by reason.
const WITHOUT_ADVICE: [(&str, &[&str]); 5] = [
    ("it ends by itself", &["Rule::Asking"]),
    ("it is no longer returned", &["JoinError::LateFounder"]),
    ("only a later release can read the entry; `TooOld` has the same advice", &["HaltReason::Unknown"]),
    (
        "it passes on an error of the operating system or of another state",
        &[
            "StartError::Listen",
            "StartError::System",
            "DataDirError::Refused",
            "DataDirError::InUse",
            "ForceError::Halted",
        ],
    ),
    (
        "it names a flag, and what is wrong with its value",
        &[
            "StartError::Keys",
            "StartError::Archive",
            "StartError::Recording",
            "JoinError::Discovery",
            "JoinError::TokenDiscovery",
            "JoinError::Restore",
            "JoinError::ListedElsewhere",
        ],
    ),
];

/// Returns the variants of the enum `name` in `source`, each with that name.
fn variants(name: &str, source: &Source) -> Vec<String> {
    let code = source.code();
    let (_, body) = code.split_once(&format!("pub enum {name} {{\n")).expect("the file has the enum");
    let mut found = Vec::new();
    let mut is_wrapper = false;
    for line in body.lines().take_while(|line| *line != "}") {
        is_wrapper |= line.contains("#[error(transparent)]");
        let Some(rest) = line.strip_prefix("    ").filter(|rest| rest.starts_with(char::is_uppercase)) else {
            continue;
        };
        if !std::mem::take(&mut is_wrapper) {
            found.push(format!("{name}::{}", String::from_iter(rest.chars().take_while(char::is_ascii_alphanumeric))));
        }
    }
    found
}

/// Returns the names in backticks from each claim to the end of its comment.
fn claimed(tree: &[Source]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for source in tree.iter().filter(|source| source.is_rust()) {
        for rest in source.code_and_comments().split(CLAIM).skip(1) {
            let is_comment = |(number, line): &(usize, &str)| *number == 0 || line.trim_start().starts_with("///");
            let comment: String = rest.lines().enumerate().take_while(is_comment).map(|(_, line)| line).collect();
            names.extend(comment.split('`').skip(1).step_by(2).map(String::from));
        }
    }
    names
}

fn offences(states: &BTreeSet<String>, covered: &BTreeSet<String>) -> Vec<String> {
    let untested = states.difference(covered).map(|state| format!("no test has the comment \"{CLAIM}`{state}`.\""));
    untested.chain(covered.difference(states).map(|name| format!("`{name}` is not such a state"))).collect()
}

#[test]
fn a_test_follows_the_advice_of_each_state_in_which_a_member_waits_or_exits() {
    let tree = tree();
    let rules = Rule::ALL.iter().filter(|rule| matches!(rule.action(), Action::Wait | Action::Refuse));
    let mut states: BTreeSet<String> = rules.map(|rule| format!("Rule::{rule:?}")).collect();
    for (name, path) in ENUMS {
        states.extend(variants(name, tree.iter().find(|source| source.path == path).expect("the file exists")));
    }
    let mut covered = claimed(&tree);
    covered.extend(WITHOUT_ADVICE.iter().flat_map(|(_, states)| *states).map(ToString::to_string));
    expect_none("advice that no test follows", &offences(&states, &covered));
}

#[test]
fn a_state_without_a_test_and_a_claim_without_a_state_are_found() {
    let lines = ["/// Doc.", "A(u8),", "#[error(transparent)]", "W(X),", "B {", "    C: c,", "},", "D,"];
    let declared = format!("pub enum E {{\n    {}\n}}\n", lines.join("\n    "));
    let states = BTreeSet::from_iter(variants("E", &Source::new("a.rs", &declared)));
    let test = format!("{CLAIM}`E::A`,\n/// `E::D`, `E::Gone`.\nfn test() {{}} // `E::B`\n");
    let found = offences(&states, &claimed(&[Source::new("b.rs", &test)]));
    assert_eq!(found, [format!("no test has the comment \"{CLAIM}`E::B`.\""), "`E::Gone` is not such a state".into()]);
}
