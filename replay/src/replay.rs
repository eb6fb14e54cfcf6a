//! `detcd-replay run`: reruns a failure file and checks that the run is reproduced.

use std::fmt;
use std::path::Path;

use detcd_scenarios::campaign::runner::{self, DETERMINISM};
use detcd_scenarios::catalogue::{self, Source};
use detcd_scenarios::failure::{Build, Ending, Failure};
use detcd_scenarios::usage::UsageError;
use detcd_sim::history::MS;
use detcd_sim::plan::Plan;
use detcd_sim::report::RunReport;
use detcd_sim::run::RunOptions;
use detcd_sim::zero::Zero;

/// A failure file that was loaded for replay.
#[derive(Clone, Debug)]
pub struct Recorded {
    /// The contents of the file.
    pub failure: Failure,
    /// The scenario embedded in the file.
    pub source: Source,
}

/// The result of comparing a replay with its failure file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Replayed {
    /// The replay has the same state digests and the same violation.
    Same {
        /// This build's message for the violation, if it is worded differently from the one in the file.
        reworded: Option<String>,
    },
    /// The replay diverged. The string says where and how.
    Parted(String),
}

impl Recorded {
    /// Reads a failure file and parses the scenario in it.
    ///
    /// # Errors
    /// Fails if the file is missing, corrupt or not a failure file, or if its scenario is invalid.
    pub fn read(path: &Path) -> Result<Recorded, UsageError> {
        if path.extension().is_some_and(|it| it == "stretch") {
            return Err(UsageError(format!(
                "{}: this is one segment of a recording; pass its directory",
                path.display()
            )));
        }
        if crate::history::is_history(path) {
            let what = "a history cannot be repeated; use explain, report, trace, state or tui";
            return Err(UsageError(format!("{}: {what}", path.display())));
        }
        let failure = Failure::read(path).map_err(|error| UsageError(error.to_string()))?;
        let source = catalogue::parse(&format!("{} (its scenario)", path.display()), &failure.scenario_toml)?;
        Ok(Recorded { failure, source })
    }

    /// Returns the simulator options that repeat this run: the removed faults and operations, and the expected digests.
    pub fn options(&self) -> RunOptions {
        self.failure.options()
    }

    pub(crate) fn zero(&self) -> Zero {
        Plan::zero_of(&self.source.scenario, self.failure.seed)
    }

    /// Simulates the run again, and compares its digests and its verdict with those in the file.
    pub fn replay(&self) -> Replayed {
        self.compare(&runner::simulate(&self.source, self.failure.seed, &self.options()))
    }

    /// Returns whether the same checker failed at the same time as in the file. The message must match, too, unless
    /// another build wrote the file.
    fn is_same_end(&self, now: &Ending) -> bool {
        let before = &self.failure.verdict;
        let is_reworded = self.failure.build.source != Build::for_scenarios([&self.source.scenario]).source;
        (now.kind, &now.checker, now.at_ns) == (before.kind, &before.checker, before.at_ns)
            && (is_reworded || now.detail == before.detail)
    }

    /// Compares `report`, from a run with [`Recorded::options`], with the failure file.
    fn compare(&self, report: &RunReport) -> Replayed {
        let failure = &self.failure;
        if let Some(parting) = report.parting {
            let before = parting.event.saturating_sub(failure.trail.stride);
            return Replayed::Parted(format!(
                "the runs diverge between events {before} and {}, at {}",
                parting.event,
                self.zero().time(parting.at_ms * MS)
            ));
        }
        if report.events != failure.events || report.digest.to_string() != failure.digest {
            let common = failure.trail.stride * failure.trail.points.len() as u64;
            return Replayed::Parted(format!(
                "the runs diverge after event {common}: the file has {} events and digest {}, the replay {} and {}",
                failure.events, failure.digest, report.events, report.digest
            ));
        }
        let ending = runner::ending_of(report);
        if let Some(now) = ending.as_ref().filter(|now| self.is_same_end(now)) {
            let reworded = (now.detail != failure.verdict.detail).then(|| now.detail.clone());
            return Replayed::Same { reworded };
        }
        if failure.verdict.checker == DETERMINISM {
            return Replayed::Parted(format!(
                "this replay matches the file, which reports nondeterminism: {}",
                failure.verdict.detail
            ));
        }
        let now =
            ending.as_ref().map_or("all invariants held".to_string(), |it| runner::describe_from(self.zero(), it));
        Replayed::Parted(format!("all digests match, but the verdict differs: {now}"))
    }
}

impl fmt::Display for Recorded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failure { scenario, seed, verdict, events, digest, .. } = &self.failure;
        let violation = runner::describe_from(self.zero(), verdict);
        write!(f, "{scenario} (seed {seed}), {events} events, digest {digest}: {violation}")
    }
}

/// Returns a message that names both builds if the failure was found by a build from different sources, which can
/// explain why a replay diverges. Returns `None` if the sources are the same.
pub fn other_build(failure: &Failure) -> Option<String> {
    let scenario = detcd_sim::Scenario::parse("", &failure.scenario_toml).ok();
    let found = &failure.build;
    let now = Build::for_scenarios(&scenario);
    (found.source != now.source).then(|| {
        format!(
            "the failure was found by a different build ({} {}, this one is {} {})",
            found.version, found.source, now.version, now.source
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use detcd_history::Verdict;

    const TOML: &str = "name = \"brief\"\nwhy = \"To be run again.\"\nnodes = 3\n\n[phases]\nfaults_ms = 2_000\n";

    /// Returns a failure file with this `verdict` for a run that really passes, and that run's report.
    fn recorded(verdict: Ending) -> (Recorded, RunReport) {
        let source = catalogue::parse("brief.toml", TOML).expect("it is right");
        let report = runner::simulate(&source, 7, &RunOptions::default());
        let failure = Failure {
            scenario: "brief".to_string(),
            scenario_toml: TOML.to_string(),
            seed: 7,
            removed_ops: Default::default(),
            removed_faults: Default::default(),
            crash: None,
            build: Build::this(),
            verdict,
            digest: report.digest.to_string(),
            events: report.events,
            trail: report.trail.clone(),
        };
        (Recorded { failure, source }, report)
    }

    fn parted(recorded: &Recorded) -> String {
        match recorded.replay() {
            Replayed::Parted(line) => line,
            Replayed::Same { .. } => panic!("it is not the same"),
        }
    }

    fn some_ending() -> Ending {
        let (checker, detail) = ("nobody".to_string(), "nothing".to_string());
        Ending { kind: Verdict::Safety, checker, detail, at_ns: 0 }
    }

    fn broken(detail: &str) -> detcd_sim::report::Verdict {
        detcd_sim::report::Verdict::Broken(detcd_sim::check::Violation::safety("nobody", 0, detail.into()))
    }

    #[test]
    fn a_run_with_the_recorded_end_is_the_same() {
        let (mut recorded, report) = recorded(some_ending());
        let mut again = runner::simulate(&recorded.source, 7, &recorded.options());
        assert_eq!(again.digest, report.digest);
        again.verdict = broken("nothing");
        assert_eq!(recorded.compare(&again), Replayed::Same { reworded: None });
        recorded.failure.verdict.at_ns = 6;
        assert!(matches!(recorded.compare(&again), Replayed::Parted(_)));
    }

    #[test]
    fn only_another_build_may_word_the_violation_differently() {
        let (mut recorded, _) = recorded(some_ending());
        let mut again = runner::simulate(&recorded.source, 7, &recorded.options());
        again.verdict = broken("nothing at m2");
        assert!(matches!(recorded.compare(&again), Replayed::Parted(_)));
        recorded.failure.build.source = "another".to_string();
        assert_eq!(recorded.compare(&again), Replayed::Same { reworded: Some("nothing at m2".to_string()) });
    }

    #[test]
    fn a_different_verdict_with_the_same_digests_is_reported() {
        let (recorded, report) = recorded(some_ending());
        assert_eq!(runner::ending_of(&report), None);
        assert!(parted(&recorded).contains("all invariants held"));
    }

    #[test]
    fn another_seed_diverges_and_the_event_is_named() {
        let (mut recorded, _) = recorded(some_ending());
        recorded.failure.seed = 8;
        let line = parted(&recorded);
        assert!(line.starts_with("the runs diverge between events ") && line.ends_with("s"), "{line}");
    }

    #[test]
    fn a_replay_that_is_longer_than_the_recorded_run_is_reported() {
        let (mut recorded, _) = recorded(some_ending());
        recorded.failure.trail.points.truncate(10);
        recorded.failure.events = 10 * recorded.failure.trail.stride;
        assert!(parted(&recorded).starts_with("the runs diverge after event "));
    }
}
