//! The verdict, the impact and the report of a run. They are computed from its history file, after the processes are
//! gone, so that checking takes no CPU time from them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::PathBuf;

use detcd_core::Note;
use detcd_history::Verdict;
use detcd_history::check::{CheckReport, EXIT_NOT_JUDGED};
use detcd_replay::history::History;
use detcd_replay::origin::{Observed, Origin};
use detcd_replay::report::write_report;
use detcd_scenarios::campaign::runner::{describe, ending_of, quoted};
use detcd_scenarios::catalogue::Source;
use detcd_scenarios::failure::Ending;
use detcd_scenarios::interrupt::EXIT_INTERRUPTED;
use detcd_scenarios::usage::UsageError;
use detcd_sim::impact::Meter;
use detcd_sim::scenario::Expect;
use detcd_sim::{RunReport, TraceLine};
use serde_json::json;

use crate::run::{HISTORY, Recorded};
use crate::support::Setup;

const REPORT: &str = "report.html";

pub struct Outcome {
    setup: Setup,
    run: RunReport,
    checked: CheckReport,
    ending: Option<Ending>,
    is_interrupted: bool,
    /// Why the run has tested too little.
    inconclusive: Option<&'static str>,
    /// Where the files are, if they were kept.
    directory: Option<PathBuf>,
}

/// Counts the faults and leader changes of a history, and measures their impact.
fn measure(lines: &[TraceLine]) -> RunReport {
    let (mut meter, mut kinds, mut terms) = (Meter::default(), BTreeMap::new(), BTreeSet::new());
    for line @ TraceLine { at, facts, .. } in lines {
        line.add_to(&mut meter, *at);
        if let Some((number, kind, _)) = facts.fault {
            kinds.insert(number, kind.name());
        }
        if let [Note::Role { term, .. }] = facts.notes[..] {
            terms.insert(term);
        }
    }
    let (end, mut faults) = (lines.last().map_or(0, |line| line.at), BTreeMap::new());
    kinds.into_values().for_each(|kind| *faults.entry(kind).or_default() += 1);
    let leader_changes = terms.len().saturating_sub(1) as u64;
    RunReport {
        sim_ms: end.div_ceil(1_000_000),
        faults,
        leader_changes,
        impact: meter.finish(end),
        ..RunReport::default()
    }
}

impl Outcome {
    /// Checks the run in `directory`. Adds the report if the run does not pass or `keep` is set, and otherwise deletes
    /// the directory.
    pub fn judge(
        source: &Source,
        setup: Setup,
        recorded: Recorded,
        directory: PathBuf,
        keep: bool,
    ) -> Result<Outcome, UsageError> {
        let (mut history, Recorded { violation, is_interrupted, .. }) =
            (History::read(&directory.join(HISTORY))?, recorded);
        let run = RunReport {
            scenario: source.scenario.name.clone(),
            ops: history.checked.acknowledged,
            verdict: violation.map_or(detcd_sim::Verdict::Ok, detcd_sim::Verdict::Broken),
            ..measure(&history.lines)
        };
        let run = run.checked_against(&Expect { marks: Vec::new(), ..source.scenario.expect.clone() });
        history.ending = history.ending.or(ending_of(&run));
        let (checked, ending) = (history.checked.clone(), history.ending.clone());
        let has_faults = source.scenario.settled(setup.seed).faults.is_some_and(|faults| !faults.is_empty());
        let is_idle = has_faults && run.faults.is_empty();
        let has_passed = ending.is_none() && !is_interrupted;
        // The minima are for the whole scenario.
        let is_short = !run.shortfalls.is_empty() && setup.has_all_faults;
        let inconclusive = is_idle.then_some("inconclusive: none of the scenario's faults took place");
        let inconclusive =
            inconclusive.or(is_short.then_some("inconclusive: [expect] is not met")).filter(|_| has_passed);
        let outcome = Outcome { setup, run, checked, ending, is_interrupted, inconclusive, directory: None };
        if !keep && matches!(outcome.exit_status(), 0 | EXIT_INTERRUPTED) {
            let removed = std::fs::remove_dir_all(&directory);
            return removed.map(|()| outcome).map_err(|error| UsageError(format!("{}: {error}", directory.display())));
        }
        let mut run = Observed { scenario: source.toml.clone(), ..Observed::of_history(outcome.title(), history) };
        let warnings = run.warning.into_iter().chain(inconclusive.map(String::from)).chain(outcome.left_out());
        run.warning = warnings.reduce(|one, other| format!("{one}; {other}"));
        write_report(&[Origin::Observed(Box::new(run))], &directory.join(REPORT))?;
        Ok(Outcome { directory: Some(directory), ..outcome })
    }

    pub fn verdict(&self) -> Verdict {
        self.ending.as_ref().map_or(Verdict::Ok, |ending| ending.kind)
    }

    pub fn exit_status(&self) -> u8 {
        match self.verdict() {
            Verdict::Ok if self.is_interrupted => EXIT_INTERRUPTED,
            Verdict::Ok if self.inconclusive.is_some() => EXIT_NOT_JUDGED,
            Verdict::Ok => self.checked.exit_status(),
            verdict => verdict.exit_status(),
        }
    }

    fn word(&self) -> &'static str {
        match self.exit_status() {
            EXIT_INTERRUPTED => "interrupted",
            EXIT_NOT_JUDGED => "not-judged",
            _ => self.verdict().word(),
        }
    }

    fn title(&self) -> String {
        let Setup { seed, plan, program, .. } = &self.setup;
        format!("{} (seed {seed}) on {} × {}", self.run.scenario, plan.founders, program.display())
    }

    fn left_out(&self) -> Option<String> {
        let names = Vec::from_iter(self.setup.left_out.iter().cloned());
        (!names.is_empty()).then(|| format!("left out: {}", names.join(", ")))
    }

    fn file(&self, name: &str) -> Option<String> {
        self.directory.as_ref().map(|directory| directory.join(name).display().to_string())
    }

    pub fn json(&self) -> String {
        let Outcome { setup, run, checked, ending, .. } = self;
        let detail = ending.as_ref().map(|it| &*it.detail).or(checked.detail.as_deref()).or(self.inconclusive);
        let all = json!({
            "scenario": run.scenario, "seed": setup.seed, "server": setup.program.to_string_lossy(),
            "flags": setup.flags, "left_out": setup.left_out, "verdict": self.word(),
            "checker": ending.as_ref().map(|it| &it.checker), "detail": detail, "by_key": checked.by_key,
            "unjudged": checked.unjudged, "wall_ms": run.sim_ms, "ops": run.ops, "deaths": checked.deaths,
            "faults": run.faults, "leader_changes": run.leader_changes, "shortfalls": run.shortfalls,
            "impact": run.impact, "history": self.file(HISTORY), "report": self.file(REPORT),
        });
        all.to_string()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {}", self.title(), self.ending.as_ref().map_or(self.word().into(), describe))?;
        if self.ending.is_none() {
            self.inconclusive.iter().try_for_each(|why| writeln!(f, "  {why}"))?;
            writeln!(f, "  {}", self.checked.to_string().trim_start_matches("ok: "))?;
            self.run.shortfalls.iter().try_for_each(|what| writeln!(f, "  less than expected: {what}"))?;
        }
        self.left_out().iter().try_for_each(|names| writeln!(f, "  {names}"))?;
        if let Some((report, history)) = self.file(REPORT).zip(self.file(HISTORY)) {
            writeln!(f, "  report:  {report}")?;
            // Exits, convergence and bounds are not part of a history.
            if self.ending.is_none() || self.ending != ending_of(&self.run) {
                writeln!(f, "  explain: detcd-replay explain {}", quoted(&history))?;
            }
        }
        writeln!(f, "\n{}", self.run.impact)
    }
}
