//! Enforces the repository's conventions: allowed dependencies, size limits and banned words.
//!
//! Each rule is a function that returns the violations in a source tree, and a test that expects none. A second test
//! runs the rule on a small synthetic tree with violations, to show that it still detects them.

mod advice;
mod builds;
mod contract;
mod dependencies;
mod imports;
mod links;
mod marks;
mod sizes;
mod source;
mod targets;
mod verdicts;
mod versions;
mod words;

/// Fails with one line for each offence.
fn expect_none(rule: &str, offences: &[String]) {
    assert!(offences.is_empty(), "{rule}:\n{}", offences.join("\n"));
}
