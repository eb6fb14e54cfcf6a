//! The simulation kernel only drives a run. Every verdict is made in `sim/src/check`, which counts its excuses.

use super::expect_none;
use super::source::{Source, tree};

/// The kernel's own verdict, that a run does not end.
const EVENT_LIMIT: &str = "Violation::liveness(\"kernel\"";

/// Returns the places in the kernel that create a violation or define a checker.
fn verdicts_in_the_kernel(tree: &[Source]) -> Vec<String> {
    let mut offences = Vec::new();
    for source in tree.iter().filter(|source| source.path.starts_with("sim/src/world/")) {
        let code = source.code_without_tests();
        for verdict in ["Violation::", "Violation {", "ViolationKind", "Checker for "] {
            let places = code.match_indices(verdict).filter(|(at, _)| !source.text[*at..].starts_with(EVENT_LIMIT));
            offences.extend(places.map(|(at, _)| format!("{}:{}", source.path, source.line_of(at))));
        }
    }
    offences
}

#[test]
fn the_kernel_makes_no_verdict() {
    let text = "Violation::liveness(\"kernel\", at, detail);\nViolation::safety(\"work\", at, detail);\n";
    let sample = [Source::new("sim/src/world/a.rs", text), Source::new("sim/src/check/a.rs", text)];
    assert_eq!(verdicts_in_the_kernel(&sample), ["sim/src/world/a.rs:2"]);
    expect_none("verdicts that belong in sim/src/check", &verdicts_in_the_kernel(&tree()));
}

/// Returns the declared excuses and skips that no checker counts.
fn uncounted_excuses(tree: &[Source]) -> Vec<String> {
    let checkers: String = tree
        .iter()
        .filter(|source| source.path.starts_with("sim/src/check/"))
        .map(Source::code_without_tests)
        .collect();
    let declared = checkers.lines().filter_map(|line| {
        let (kind, rest) = line.trim_start().split_once(' ')?;
        let (name, _) = rest.split_once(" = ")?;
        ["Excuses", "Skips"].contains(&kind).then_some(name)
    });
    let is_counted = |name: &&str| [")", ","].iter().any(|end| checkers.contains(&format!("Excuse::{name}{end}")));
    declared.filter(|name| !is_counted(name)).map(String::from).collect()
}

#[test]
fn every_excuse_is_counted() {
    let text = "Excuses A = \"a\",\nSkips B = \"b\",\nTrusts C = \"c\",\nexcuses.count(Excuse::A);\n";
    assert_eq!(uncounted_excuses(&[Source::new("sim/src/check/a.rs", text)]), ["B"]);
    expect_none("excuses that no checker counts", &uncounted_excuses(&tree()));
}

#[test]
fn every_excuse_of_the_server_level_is_counted() {
    let tree = tree();
    let code: String = tree.iter().map(Source::code_without_tests).collect();
    let list = tree.iter().find(|source| source.path == "sim/src/check/server_excuses.rs").expect("it exists");
    let declared = list.text.lines().filter_map(|line| Some(line.trim_start().split_once(" = \"")?.0));
    let uncounted = declared.filter(|name| !code.contains(&format!("ServerExcuse::{name})")));
    expect_none("excuses that no checker counts", &Vec::from_iter(uncounted.map(String::from)));
}
