//! What happens when a Rust test fails: the run is repeated, shrunk and reported.

use std::fmt;
use std::path::PathBuf;

use detcd_replay::origin::{Origin, Simulated};
use detcd_replay::report::{ProgramRun, write_program_report};
use detcd_replay::shrink::smaller_within;
use detcd_scenarios::campaign::runner::{describe_from, differs_when_repeated, ending_of, quoted};
use detcd_scenarios::catalogue::Source;
use detcd_sim::{RunOptions, RunReport};

use super::{Outcome, Test};
use crate::check::Account;
use crate::nemesis::is_demanded;
use crate::program::summary;

/// A failed run of a [`Test`]. It displays as a message with the commands that reproduce it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The digest of all events of the run.
    pub digest: String,
    /// The assertion or invariant that was violated, or why the test is inconclusive.
    pub violation: String,
    /// The typical mistakes that the members saw.
    pub warnings: Vec<String>,
    /// Where a second run differed, if it did. Such a failure is neither shrunk nor reported.
    pub divergence: Option<String>,
    /// The faults of the shrunk run.
    pub faults: Vec<String>,
    /// What those faults did to the test's calls.
    pub story: Vec<String>,
    /// The scenario file and the seed of the shrunk run.
    pub shrunk: Option<(PathBuf, u64)>,
    /// The HTML report.
    pub report: Option<PathBuf>,
}

impl Failure {
    pub(super) fn inconclusive(run: &RunReport, why: &str) -> Failure {
        let violation = format!("inconclusive: {why}");
        Failure { seed: run.seed, digest: run.digest.to_string(), violation, ..Failure::default() }
    }

    pub(super) fn examine(
        test: &Test,
        source: Source,
        run: &RunReport,
        warnings: Vec<String>,
        account: Account,
    ) -> Failure {
        let (seed, digest) = (run.seed, run.digest.to_string());
        let zero = run.impact.zero();
        let violation = describe_from(zero, &ending_of(run).expect("the run has failed"));
        let divergence = differs_when_repeated(&source, seed, run);
        let divergence = divergence.map(|it| format!("at {}, {}", zero.time(it.at_ns), it.detail));
        let mut failure = Failure { seed, digest, violation, warnings, divergence, ..Failure::default() };
        if failure.divergence.is_none() {
            let full = Simulated { source, seed, options: RunOptions::default(), warning: None };
            if let Err(error) = failure.shrink_and_report(test, full, &account) {
                eprintln!("failed to write the report to {}: {error}", test.out.display());
            }
        }
        failure
    }

    fn shrink_and_report(&mut self, test: &Test, full: Simulated, account: &Account) -> Outcome {
        let shrunk = smaller_within(&full, test.shrink_runs).ok_or("the shrunk scenario is invalid")?;
        let (run, _, shrunk_account) = super::run::run(&shrunk.source.scenario, shrunk.seed, &shrunk.options, None);
        let story = shrunk_account.story(|fault| test.shrink_runs > 0 && !is_demanded(fault));
        self.story = story.iter().map(|(_, text)| text.clone()).collect();
        let faults = run.impact.faults.into_iter();
        self.faults = faults.map(|it| it.machine.map_or(it.kind.clone(), |at| format!("{} {at}", it.kind))).collect();
        self.faults.extend(shrunk.source.scenario.steps.iter().map(|step| format!("step `{:.60}`", step.text())));
        std::fs::create_dir_all(&test.out)?;
        let stem = std::path::absolute(test.out.join(format!("{}-{}", test.name, self.seed)))?;
        let (scenario, html) = (stem.with_extension("shrunk.toml"), stem.with_extension("html"));
        std::fs::write(&scenario, &shrunk.source.toml)?;
        self.shrunk = Some((scenario, shrunk.seed));
        let runs =
            [("Shrunk run", shrunk, story), ("Full run", full, account.story(|_| false))].map(|(name, run, story)| {
                let command = format!("DETCD_SEEDS={} cargo test", self.seed);
                let program = ProgramRun { name, command, story, ..ProgramRun::default() };
                (Origin::Simulated(Box::new(run)), program)
            });
        write_program_report(runs.into(), &html)?;
        self.report = Some(html);
        Ok(())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {}", self.seed, self.violation)?;
        summary(&self.warnings).iter().try_for_each(|warning| writeln!(f, "  warning: {warning}"))?;
        if let Some(divergence) = &self.divergence {
            writeln!(f, "  not reproducible: {divergence}")?;
            return write!(
                f,
                "  look for the real clock, entropy, HashMap order, threads, statics or an unbiased select!"
            );
        }
        write!(f, "  digest:  {}\n  again:   DETCD_SEEDS={} cargo test", self.digest, self.seed)?;
        if let Some((scenario, seed)) = &self.shrunk {
            let faults = if self.faults.is_empty() { "no fault".into() } else { self.faults.join(", ") };
            write!(f, "\n  shrunk:  {faults}")?;
            write!(
                f,
                "\n           DETCD_SEEDS={seed} DETCD_SCENARIO={} cargo test",
                quoted(&scenario.to_string_lossy())
            )?;
        }
        self.story.iter().try_for_each(|sentence| write!(f, "\n  effect:  {sentence}"))?;
        self.report.iter().try_for_each(|report| write!(f, "\n  report:  {}", report.display()))
    }
}
