//! The verdict, the impact and the report of a run. They are computed from its history file, after the processes are
//! gone, so that checking takes no CPU time from them.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use detcd_core::Note;
use detcd_history::Verdict;
use detcd_history::check::{CheckReport, EXIT_NOT_JUDGED};
use detcd_replay::history::History;
use detcd_replay::origin::{Observed, Origin};
use detcd_replay::report::write_report;
use detcd_scenarios::campaign::results::RunRecord;
use detcd_scenarios::campaign::run_result::{Measurements, RunResult};
use detcd_scenarios::campaign::runner::{describe, ending_of, quoted};
use detcd_scenarios::catalogue::Source;
use detcd_scenarios::charts::terminal;
use detcd_scenarios::failure::Ending;
use detcd_scenarios::interrupt::EXIT_INTERRUPTED;
use detcd_scenarios::usage::UsageError;
use detcd_sim::faults::Deviation;
use detcd_sim::history::{HistoryEvent, Nanos};
use detcd_sim::impact::Meter;
use detcd_sim::plan::Plan;
use detcd_sim::scenario::FaultKind;
use detcd_sim::{RunReport, TraceLine};
use serde_json::json;

use crate::run::{HISTORY, Recorded};
use crate::support::Setup;
use crate::world::Account;

const REPORT: &str = "report.html";

pub struct Outcome {
    setup: Setup,
    run: RunReport,
    checked: CheckReport,
    ending: Option<Ending>,
    is_interrupted: bool,
    /// Why the run has tested too little.
    inconclusive: Option<String>,
    /// Where the files are, if they were kept.
    directory: Option<PathBuf>,
}

/// Counts the leader changes of a history, and measures the impact.
fn measure(lines: &[TraceLine], plan: &Plan, account: &Account) -> RunReport {
    let mut meter = Meter::with_overview();
    meter.add_regions(plan);
    let mut samples = account.samples.iter().peekable();
    // The time of the plan begins when the cluster is ready.
    meter.start(0);
    account.steps.iter().for_each(|step| meter.add_step(step.clone()));
    let mut terms = BTreeSet::new();
    for line @ TraceLine { at, facts, .. } in lines {
        while let Some(sample) = samples.next_if(|sample| sample.at < *at) {
            meter.sample(sample);
        }
        match facts.history[..] {
            [HistoryEvent::Invoke { op, .. }] if let Some(due) = account.assigned.get(&op.0) => {
                meter.assign_call(op, *due);
            }
            [HistoryEvent::WatchOpen { watcher, .. }] if let Some(due) = account.assigned.get(&watcher.0) => {
                meter.assign_watcher(watcher, *due);
            }
            _ => {}
        }
        line.add_to(&mut meter, *at);
        if let [Note::Role { term, .. }] = facts.notes[..] {
            terms.insert(term);
        }
    }
    let end = lines.last().map_or(0, |line| line.at);
    let leader_changes = terms.len().saturating_sub(1) as u64;
    RunReport {
        sim_ms: end.div_ceil(1_000_000),
        faults: account.faults.clone(),
        leader_changes,
        impact: meter.finish_plan(end, plan, |op| !account.skipped.contains(&op.id) && account.throttle.admits(op)),
        ..RunReport::default()
    }
}

/// Reports a member that was still shutting down when the load ended. With open watches, etcd takes 7 s for that.
fn unfinished_restart(lines: &[TraceLine], load_end: Nanos) -> Option<Deviation> {
    let mut stopping = BTreeSet::new();
    for line in lines.iter().take_while(|line| line.at <= load_end) {
        if let Some((_, FaultKind::Restart, true)) = line.facts.fault {
            stopping.extend(line.machine);
        }
        line.facts.died.iter().for_each(|machine| _ = stopping.remove(machine));
    }
    let text = format!("{} was still shutting down for its `restart` when the load ended", stopping.first()?);
    Some(Deviation { template: usize::MAX, text, is_omission: true })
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
        let mut history = History::read(&directory.join(HISTORY))?;
        let Recorded { violation, is_interrupted, mut account, .. } = recorded;
        let run = RunReport {
            scenario: source.scenario.name.clone(),
            ops: history.checked.acknowledged,
            verdict: violation.map_or(detcd_sim::Verdict::Ok, detcd_sim::Verdict::Broken),
            ..measure(&history.lines, &setup.plan, &account)
        };
        let mut scenario = source.scenario.clone();
        scenario.expect.marks.clear();
        // The run names these as left out.
        account.deviations.retain(|deviation| !setup.left_out_faults.contains(&deviation.template));
        let load_end = account.throttle.ended_at.unwrap_or(setup.plan.heal_at);
        account.deviations.extend(unfinished_restart(&history.lines, load_end));
        let mut run = run.compared_with(&scenario, account.deviations);
        let has_all_faults = setup.left_out_faults.is_empty();
        if scenario.expect.upper_bounds() != Default::default() {
            let is_of_checks =
                |name: &&String| ["workload.", "expect.", "drills"].iter().any(|it| name.starts_with(it));
            if !has_all_faults {
                run.untested.push("the bounds are untested, because faults were left out".into());
            } else if let Some(name) = setup.left_out.iter().find(|name| !is_of_checks(name)) {
                run.untested.push(format!("the bounds are untested, because {name} was left out"));
            }
        }
        history.ending = history.ending.or(ending_of(&run));
        let checked = history.checked.clone();
        let ending = history.ending.clone();
        run.tested.has_calls = checked.acknowledged > 0;
        run.tested.left_out = setup.left_out.iter().cloned().collect();
        run.tested.untested_bounds.clone_from(&run.untested);
        if !has_all_faults {
            // The minima are for the whole scenario.
            let waived = std::mem::take(&mut run.tested.shortfalls);
            run.tested.unmet.extend(waived.into_iter().map(|what| format!("a minimum of [expect], with {what}")));
        }
        let unchecked = (checked.exit_status() == EXIT_NOT_JUDGED).then(|| checked.detail.clone().unwrap_or_default());
        let has_passed = ending.is_none() && !is_interrupted;
        let inconclusive = if has_passed { run.why_inconclusive().or(unchecked) } else { None };
        let outcome = Outcome { setup, run, checked, ending, is_interrupted, inconclusive, directory: None };
        if !keep && matches!(outcome.exit_status(), 0 | EXIT_INTERRUPTED) {
            let removed = std::fs::remove_dir_all(&directory);
            return removed.map(|()| outcome).map_err(|error| UsageError(format!("{}: {error}", directory.display())));
        }
        let mut run = Observed { scenario: source.toml.clone(), ..Observed::of_history(outcome.title(), history) };
        run.path = Some(directory.join(HISTORY));
        run.impact = Some(outcome.run.impact.clone());
        let inconclusive = outcome.inconclusive.as_ref().map(|why| format!("inconclusive: {why}"));
        let warnings = run.warning.into_iter().chain(inconclusive).chain(outcome.left_out());
        run.warning = warnings.chain(outcome.run.warnings.clone()).reduce(|one, other| format!("{one}; {other}"));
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

    /// Returns the verdict as the JSON has it.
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

    /// Names what the scenario has, and this level has not.
    pub fn left_out(&self) -> Option<String> {
        let names = Vec::from_iter(self.setup.left_out.iter().cloned());
        (!names.is_empty()).then(|| format!("not tested, because this level leaves them out: {}", names.join(", ")))
    }

    fn file(&self, name: &str) -> Option<String> {
        self.directory.as_ref().map(|directory| directory.join(name).display().to_string())
    }

    /// Returns the path of the report, if it was kept.
    pub fn report(&self) -> Option<PathBuf> {
        self.directory.as_ref().map(|directory| directory.join(REPORT))
    }

    /// Returns the run in the form of a simulated one. Its history takes the place of a failure file.
    pub fn record(&self) -> RunRecord {
        let row = RunResult {
            scenario: self.run.scenario.clone(),
            seed: self.setup.seed,
            leader_changes: self.run.leader_changes,
            verdict: self.verdict(),
            checker: self.ending.as_ref().map(|ending| ending.checker.clone()),
            detail: self.ending.as_ref().map(|ending| ending.detail.clone()),
            repro: self.file(HISTORY),
            ..RunResult::default()
        };
        let interruption = self.is_interrupted.then(|| "the run was interrupted".to_string());
        let measured = Measurements {
            impact: self.run.impact.clone(),
            inconclusive: self.inconclusive.clone().or(interruption),
            not_tested: self.run.not_tested(),
            ..Measurements::default()
        };
        RunRecord { row, measured: Some(measured), ..RunRecord::default() }
    }

    pub fn json(&self) -> String {
        let Outcome { setup, run, checked, ending, .. } = self;
        let inconclusive = self.inconclusive.as_ref().map(|why| format!("inconclusive: {why}"));
        let detail = ending.as_ref().map(|it| &it.detail).or(checked.detail.as_ref()).or(inconclusive.as_ref());
        let all = json!({
            "scenario": run.scenario, "seed": setup.seed, "server": setup.program.to_string_lossy(),
            "flags": setup.flags, "left_out": setup.left_out, "verdict": self.word(),
            "checker": ending.as_ref().map(|it| &it.checker), "detail": detail, "by_key": checked.by_key,
            "unjudged": checked.unjudged, "wall_ms": run.sim_ms, "ops": run.ops, "deaths": checked.deaths,
            "faults": run.faults, "leader_changes": run.leader_changes, "shortfalls": run.shortfalls,
            "untested": run.untested, "warnings": run.warnings,
            "inconclusive": self.inconclusive, "not_tested": run.not_tested(),
            "impact": run.impact, "history": self.file(HISTORY), "report": self.file(REPORT),
        });
        all.to_string()
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inconclusive = self.inconclusive.as_ref().map(|why| format!("inconclusive: {why}"));
        let verdict = self.ending.as_ref().map(describe).or(inconclusive);
        writeln!(f, "{}: {}", self.title(), verdict.as_deref().unwrap_or(self.word()))?;
        if self.ending.is_none() {
            writeln!(f, "  {}", self.checked.to_string().trim_start_matches("ok: "))?;
            self.run.shortfalls.iter().try_for_each(|what| writeln!(f, "  less than expected: {what}"))?;
        }
        let unmet = &self.run.tested.unmet;
        let mut warnings = self.run.warnings.iter().filter(|what| !unmet.contains(what));
        warnings.try_for_each(|what| writeln!(f, "  warning: {what}"))?;
        unmet.iter().try_for_each(|what| writeln!(f, "  not tested: {what}"))?;
        self.left_out().iter().try_for_each(|names| writeln!(f, "  {names}"))?;
        if let Some((report, history)) = self.file(REPORT).zip(self.file(HISTORY)) {
            writeln!(f, "  report:  {report}")?;
            // Exits, convergence and bounds are not part of a history.
            if self.ending.is_none() || self.ending != ending_of(&self.run) {
                writeln!(f, "  explain: detcd-replay explain {}", quoted(&history))?;
            }
        }
        writeln!(f, "\n{}", self.run.impact)?;
        let row = self.record().row;
        self.run
            .impact
            .overview
            .iter()
            .try_for_each(|overview| write!(f, "\n{}", terminal::summary(overview, row.excess())))
    }
}
