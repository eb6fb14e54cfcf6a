//! The results of all runs of one `serve`: its verdict and exit status, as JSON and as JUnit XML.

use std::path::PathBuf;

use detcd_history::check::EXIT_NOT_JUDGED;
use detcd_scenarios::junit::{Status, Suite};
use serde_json::{Map, Value, json};

use super::args::ServeArgs;
use super::command::End;
use super::run::Run;
use super::verdict::Verdict;
use crate::check::Coverage;

/// One run, without those of shrinking.
pub(super) struct Case {
    title: String,
    pub verdict: Verdict,
    status: u8,
    /// Whether it is the fault-free run of `--each-call`, which tests nothing by itself.
    is_recording: bool,
    seconds: f32,
    pub json: Value,
    /// What the terminal got besides the verdict.
    pub explanation: Vec<String>,
    /// The number of the run that this explains, which may be one of shrinking.
    pub explained_run: u64,
    /// It has only what was left out, if the run was not meant to have faults.
    pub coverage: Coverage,
    pub report: Option<PathBuf>,
}

pub(super) fn story_json(run: &Run<'_>) -> Value {
    run.story().into_iter().map(|(_, text)| text).collect()
}

impl Case {
    pub fn of(run: &Run<'_>) -> Case {
        let verdict = run.verdict();
        let trial = &run.trial;
        let met = run.account.tally.named().map(|(name, count)| (name.replace(' ', "_"), json!(count)));
        let mut coverage = run.account.coverage.clone();
        if run.end == End::Skipped || !run.tested.expects_faults && trial.args.each_call.is_none() {
            coverage.forget_unmet();
        }
        let json = json!({
            "scenario": trial.source.scenario.name, "seed": trial.seed,
            "only": trial.only.as_ref().map(ToString::to_string),
            "verdict": verdict.word(), "detail": verdict.detail(), "wall_ms": run.elapsed.as_millis() as u64,
            "successful_calls": run.successful_calls, "faults": run.account.faults.len(), "met": Map::from_iter(met),
            "warnings": run.warnings, "outlasted_faults_ms": run.outlasted / crate::host::world::MS,
            "story": story_json(run), "untested": coverage.gaps().not_tested(), "shrunk": null, "again": null,
        });
        let is_recording = trial.args.each_call.is_some() && !trial.is_rerun;
        let title = run.title();
        let status = run.status();
        let seconds = run.elapsed.as_secs_f32();
        Case {
            title,
            verdict,
            status,
            is_recording,
            seconds,
            json,
            explanation: Vec::new(),
            explained_run: run.number,
            coverage,
            report: None,
        }
    }
}

pub(super) struct Results<'a> {
    pub args: &'a ServeArgs,
    pub cases: Vec<Case>,
}

impl Results<'_> {
    /// Returns the first failure. Otherwise, one run that has tested something is enough.
    pub fn verdict(&self) -> Verdict {
        let has_ended = |case: &&Case| matches!(case.verdict, Verdict::Failed(_) | Verdict::Stopped);
        let tested = self.cases.iter().find(|case| case.verdict == Verdict::Ok && !case.is_recording);
        let untested = self.cases.iter().rfind(|case| matches!(case.verdict, Verdict::Inconclusive(_)));
        let case = self.cases.iter().find(has_ended).or(tested).or(untested);
        case.map_or(Verdict::Inconclusive("no fault fits the program's calls".into()), |case| case.verdict.clone())
    }

    fn is_denied(&self) -> bool {
        self.args.denies_inconclusive() && matches!(self.verdict(), Verdict::Inconclusive(_))
    }

    pub fn status(&self) -> u8 {
        let of_runs = self.cases.iter().map(|case| case.status).find(|status| *status != 0);
        of_runs.unwrap_or(if self.is_denied() { EXIT_NOT_JUDGED } else { 0 })
    }

    /// Returns what the runs have tested together, unless one has failed.
    fn coverage(&self) -> Coverage {
        let mut all = Coverage::default();
        if matches!(self.verdict(), Verdict::Ok | Verdict::Inconclusive(_)) {
            self.cases.iter().for_each(|case| all.merge(&case.coverage));
        }
        all
    }

    pub fn summary(&self) -> String {
        let count = |word| self.cases.iter().filter(|case| case.verdict.word() == word).count();
        let untested = self.coverage().line().map(|line| format!("; {line}")).unwrap_or_default();
        format!("{} (runs: {}, inconclusive: {}){untested}", self.verdict(), self.cases.len(), count("inconclusive"))
    }

    pub fn json(&self, status: u8) -> Value {
        let run = |case: &Case| {
            let mut run = case.json.clone();
            run["report"] = json!(case.report.as_ref().map(|path| path.to_string_lossy()));
            run
        };
        let explained = self.cases.iter().rfind(|case| !case.explanation.is_empty());
        let explanation = explained.iter().flat_map(|case| case.explanation.iter().cloned());
        let text = Vec::from_iter([self.summary()].into_iter().chain(explanation)).join("\n");
        let verdict = self.verdict();
        json!({
            "verdict": verdict.word(), "detail": verdict.detail(), "status": status, "summary": text,
            "untested": self.coverage().gaps().not_tested(), "explained_run": explained.map(|case| case.explained_run),
            "runs": Vec::from_iter(self.cases.iter().map(run)),
        })
    }

    /// Returns a test case for each run. One that is inconclusive is skipped, and one more fails if that is denied.
    pub fn junit(&self) -> Suite {
        let mut suite = Suite::default();
        for case in &self.cases {
            let status = match case.verdict {
                Verdict::Ok => Status::Passed,
                Verdict::Inconclusive(_) => Status::Skipped,
                Verdict::Failed(_) => Status::Failure,
                Verdict::Stopped => Status::Error,
            };
            let mut lines = case.explanation.clone();
            if case.is_recording {
                lines.extend(self.coverage().line());
            } else if matches!(status, Status::Passed | Status::Skipped) && self.args.each_call.is_none() {
                lines.extend(case.coverage.line());
            }
            suite.add(&case.title, case.seconds, status, &case.verdict.to_string(), &lines.join("\n"));
        }
        if self.is_denied() {
            suite.add("some run is conclusive", 0.0, Status::Failure, &self.summary(), "");
        }
        suite
    }
}
