//! The simulation kernel only drives a run. Every verdict is made in `sim/src/check`.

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
