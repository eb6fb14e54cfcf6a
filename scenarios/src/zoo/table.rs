//! The output of `zoo`: one line per planted bug, as a table row or as JSON.

use serde::{Deserialize, Serialize};

use crate::size::Shrunk;
use crate::zoo::hunt::HuntResult;
use crate::zoo::planted_bug::{Level, PlantedBug};

/// The name of the last row, which reports on the unpatched code.
pub const CLEAN: &str = "clean";

/// The result for one planted bug or for the unpatched code, as `--json` prints it. The JSON field names are stable.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    /// The name of the bug, or `clean` for the unpatched code.
    pub slug: String,
    /// The level of the search.
    #[serde(default)]
    pub level: Level,
    /// The last scenario that was searched.
    #[serde(default)]
    pub scenario: String,
    /// Whether a run failed whose seed passes without the bug. For the unpatched code, that is a false positive.
    pub found: bool,
    /// The checker that reported the violation.
    pub checker: Option<String>,
    /// The checkers that are expected to catch the bug. Empty if any checker is accepted, and for the unpatched code.
    pub expected: Vec<String>,
    /// The number of seeds that were run.
    pub seeds: u64,
    /// The wall-clock seconds until the bug was caught, or until the time limit.
    pub seconds: f64,
    /// The CPU seconds of all parallel runs in that time; `null` except on Linux.
    #[serde(default)]
    pub cpu_seconds: Option<f64>,
    /// The number of events in the failed run, or in all runs together if none failed.
    pub events: u64,
    /// The number of failed runs of the unpatched code; `null` for a planted bug.
    pub false_positives: Option<u64>,
    /// Whether a new process reproduced the same violation and digests; `null` if no run failed.
    pub replayed: Option<bool>,
    /// Whether the result is as expected.
    pub ok: bool,
    /// A one-line description of the problem, if `ok` is false.
    pub problem: Option<String>,
    /// The path of the failure file.
    pub repro: Option<String>,
    /// The result of shrinking the failed run; only present with `--shrink`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shrunk: Option<Shrunk>,
}

impl Line {
    /// Builds the line for a planted bug. It is `ok` if an expected checker caught the bug, the failure replays, and
    /// its seed passes without the bug.
    pub fn of_plant(plant: &PlantedBug, result: Result<HuntResult, String>) -> Line {
        let expected = plant.expect.clone();
        let catch = match result {
            Ok(catch) => catch,
            Err(problem) => return Line::broken(&plant.slug, expected, problem),
        };
        let checker = catch.caught.as_ref().and_then(|row| row.checker.clone());
        let problem = match &checker {
            None => Some("not caught".to_string()),
            Some(_) if catch.fails_unpatched => Some("its seed also fails without the bug".to_string()),
            Some(checker) if !plant.expects(checker) => Some("caught by an unexpected checker".to_string()),
            Some(_) if !catch.replayed => Some("its failure file does not replay".to_string()),
            Some(_) => None,
        };
        Line::new(&plant.slug, expected, &catch, problem)
    }

    /// Builds the line for the unpatched code, where every violation is a false positive.
    pub fn of_clean(result: Result<HuntResult, String>) -> Line {
        match result {
            Ok(catch) => {
                let problem = (catch.violations > 0).then(|| "the unpatched code must not fail".to_string());
                let line = Line::new(CLEAN, Vec::new(), &catch, problem);
                Line { false_positives: Some(catch.violations), ..line }
            }
            Err(problem) => Line::broken(CLEAN, Vec::new(), problem),
        }
    }

    fn new(slug: &str, expected: Vec<String>, catch: &HuntResult, problem: Option<String>) -> Line {
        Line {
            slug: slug.to_string(),
            level: Level::default(),
            scenario: catch.scenario.clone(),
            found: catch.caught.is_some() && !catch.fails_unpatched,
            checker: catch.caught.as_ref().and_then(|row| row.checker.clone()),
            expected,
            seeds: catch.seeds,
            seconds: catch.wall_ms as f64 / 1000.0,
            cpu_seconds: catch.cpu_ms.map(|cpu_ms| cpu_ms as f64 / 1000.0),
            events: catch.events,
            false_positives: None,
            replayed: catch.caught.is_some().then_some(catch.replayed),
            ok: problem.is_none(),
            problem,
            repro: catch.caught.as_ref().and_then(|row| row.repro.clone()),
            shrunk: catch.shrunk.clone(),
        }
    }

    fn broken(slug: &str, expected: Vec<String>, problem: String) -> Line {
        Line::new(slug, expected, &HuntResult::default(), Some(problem))
    }

    /// Formats the line as a table row. `slug_width` is the width of the first column.
    pub fn text(&self, slug_width: usize) -> String {
        let replayed = self.replayed.map_or("-", |replayed| if replayed { "yes" } else { "no" });
        let ok = self.false_positives.map_or("ok".to_string(), |count| format!("ok: {count} false positives"));
        let count = self.false_positives.map_or(String::new(), |count| format!("{count} false positives: "));
        let verdict = self.problem.as_ref().map_or(ok, |problem| format!("WRONG: {count}{problem}"));
        format!(
            "{:<slug_width$}  {:<24}  {:>6}  {:>8.1}  {:>12}  {:<8}  {:<40}  {}",
            self.slug,
            self.checker.as_deref().unwrap_or("-"),
            self.seeds,
            self.seconds,
            self.events,
            replayed,
            self.expected.join(", "),
            verdict
        )
    }
}

/// Returns the header row of the table. `slug_width` is the width of the first column.
pub fn head(slug_width: usize) -> String {
    format!(
        "{:<slug_width$}  {:<24}  {:>6}  {:>8}  {:>12}  {:<8}  {:<40}  {}",
        "bug", "caught by", "seeds", "seconds", "events", "replayed", "expected", "verdict"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::campaign::run_result::{RunResult, Verdict};

    fn plant() -> PlantedBug {
        let expect = vec!["a".to_string(), "b".to_string()];
        PlantedBug { slug: "x".to_string(), patch: String::new(), what: "w".to_string(), expect, hard: None }
    }

    fn catch_by(checker: &str, replayed: bool) -> HuntResult {
        let row = RunResult { verdict: Verdict::Safety, checker: Some(checker.to_string()), ..RunResult::default() };
        HuntResult { seeds: 3, violations: 1, caught: Some(row), replayed, ..HuntResult::default() }
    }

    #[test]
    fn only_a_catch_by_an_expected_checker_that_replays_is_right() {
        assert!(Line::of_plant(&plant(), Ok(catch_by("b", true))).ok);
        assert!(!Line::of_plant(&plant(), Ok(catch_by("b", false))).ok);
        assert!(!Line::of_plant(&plant(), Ok(catch_by("c", true))).ok);
        assert!(!Line::of_plant(&plant(), Ok(HuntResult { seeds: 9, ..HuntResult::default() })).ok);
        assert!(!Line::of_plant(&plant(), Err("the patch no longer applies".to_string())).ok);
    }

    #[test]
    fn a_seed_that_also_fails_without_the_bug_has_not_found_it() {
        let line = Line::of_plant(&plant(), Ok(HuntResult { fails_unpatched: true, ..catch_by("b", true) }));
        assert!(!line.found && !line.ok);
    }

    #[test]
    fn the_clean_tree_must_be_silent() {
        assert!(Line::of_clean(Ok(HuntResult { seeds: 9, ..HuntResult::default() })).ok);
        let line = Line::of_clean(Ok(catch_by("a", true)));
        assert_eq!((line.ok, line.found, line.false_positives), (false, true, Some(1)));
        assert!(line.text(5).ends_with("WRONG: 1 false positives: the unpatched code must not fail"));
    }
}
