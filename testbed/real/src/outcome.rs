//! The verdict, the impact and the report of a run. They are computed from its history file, after the processes are
//! gone, so that checking takes no CPU time from them.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use detcd_core::Note;
use detcd_history::Verdict;
use detcd_history::check::{CheckReport, EXIT_NOT_JUDGED};
use detcd_replay::history::History;
use detcd_replay::origin::{Observed, Origin};
use detcd_replay::report::write_report;
use detcd_scenarios::campaign::results::RunRecord;
use detcd_scenarios::campaign::run_result::{Measurements, RunResult};
use detcd_scenarios::campaign::runner::{describe_from, quoted};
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

use crate::findings::{self, Found, Known};
use crate::run::{HISTORY, Recorded, Runner};
use crate::support::Setup;
use crate::world::Account;
use crate::{candidate, saved};

const REPORT: &str = "report.html";

/// A run that has been checked.
pub struct Outcome {
    pub setup: Setup,
    run: RunReport,
    checked: CheckReport,
    /// The distinct violations. Those that are not known come first.
    pub findings: Vec<Found>,
    /// The last lines of the log of a member that has exited by itself.
    last_lines: Vec<String>,
    is_interrupted: bool,
    /// Why the run has tested too little.
    inconclusive: Option<String>,
    /// Where the files are, if they were kept.
    pub directory: Option<PathBuf>,
}

/// Which runs keep their files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Keep {
    None,
    Failures,
    All,
}

/// Counts the leader changes of a history, and measures the impact.
fn measure(lines: &[TraceLine], plan: &Plan, account: &Account) -> RunReport {
    let mut meter = Meter::with_overview();
    meter.add_regions(plan);
    let mut samples = account.samples.iter().peekable();
    let mut attempts = account.attempts.iter().peekable();
    // The time of the plan begins when the cluster is ready.
    meter.start(0);
    account.steps.iter().for_each(|step| meter.add_step(step.clone()));
    let mut terms = BTreeSet::new();
    for line @ TraceLine { at, facts, .. } in lines {
        while let Some(sample) = samples.next_if(|sample| sample.at < *at) {
            meter.sample(sample);
        }
        while let Some((since, op, machine)) = attempts.next_if(|(since, ..)| since <= at) {
            meter.attempt(*since, *op, *machine);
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
    account.idle_faults.iter().for_each(|number| meter.dismiss_fault(*number as usize));
    let end = lines.last().map_or(0, |line| line.at);
    let leader_changes = terms.len().saturating_sub(1) as u64;
    let late_watches = (account.late_watches > 0)
        .then(|| format!("{} watches were never opened, because the load fell behind", account.late_watches));
    RunReport {
        sim_ms: end.div_ceil(1_000_000),
        faults: account.faults.clone(),
        leader_changes,
        warnings: Vec::from_iter(late_watches),
        impact: meter.finish_plan(end, plan, |op| !account.skipped.contains(&op.id) && account.throttle.admits(op)),
        ..RunReport::default()
    }
}

/// Gives the faults of a history the words of its scenario.
fn reword_faults(lines: &mut [TraceLine], account: &Account) {
    for TraceLine { machine, text, facts, .. } in lines {
        let Some((number, kind, is_active)) = facts.fault else { continue };
        let Some(verb) = account.verbs.get(&(number as u64)) else { continue };
        *text = text.replacen(kind.name(), verb, 1);
        facts.fault_label = is_active.then(|| detcd_sim::describe::fault(verb, *machine, &facts.cut));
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
    let text = format!("{} was still shutting down when the load ended", stopping.first()?);
    Some(Deviation { template: usize::MAX, text, is_omission: true })
}

impl Outcome {
    /// Makes a run in the empty `directory`, and checks it. Returns `None` if it was interrupted before it began.
    pub fn of_run(
        runner: &mut Runner,
        setup: Setup,
        directory: PathBuf,
        known: &Known,
        keep: Keep,
    ) -> Result<Option<Outcome>, UsageError> {
        let recorded = runner.record(&setup, &directory);
        // This succeeds only if the cluster never ran.
        let _ = std::fs::remove_dir(&directory);
        let Some(mut recorded) = recorded.map_err(UsageError)? else { return Ok(None) };
        let mut history = History::read(&directory.join(HISTORY))?;
        reword_faults(&mut history.lines, &recorded.account);
        let strikes = std::mem::take(&mut recorded.account.strikes);
        let outcome = Outcome::judge(setup, recorded, &history, &directory, known)?;
        let failed = |error: std::io::Error| UsageError(format!("{}: {error}", directory.display()));
        if keep == Keep::None || keep == Keep::Failures && matches!(outcome.exit_status(), 0 | EXIT_INTERRUPTED) {
            return std::fs::remove_dir_all(&directory).map(|()| Some(outcome)).map_err(failed);
        }
        saved::save(&outcome.setup, &outcome.findings, &strikes, &outcome.run.impact.steps, &directory)
            .map_err(failed)?;
        outcome.write_report(history, &directory)?;
        Ok(Some(Outcome { directory: Some(directory), ..outcome }))
    }

    fn judge(
        setup: Setup,
        recorded: Recorded,
        history: &History,
        directory: &Path,
        known: &Known,
    ) -> Result<Outcome, UsageError> {
        let Recorded { violation, is_interrupted, mut account, .. } = recorded;
        let run = RunReport {
            scenario: setup.scenario.name.clone(),
            ops: history.checked.acknowledged,
            verdict: violation.map_or(detcd_sim::Verdict::Ok, detcd_sim::Verdict::Broken),
            ..measure(&history.lines, &setup.plan, &account)
        };
        let mut scenario = setup.scenario.clone();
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
        let (findings, is_cut_short) =
            findings::distinct(&directory.join(HISTORY), history, run.verdict.violation().cloned(), known)?;
        let checked = history.checked.clone();
        if is_cut_short && findings.iter().all(|found| found.known_as.is_some()) {
            run.tested.unmet.push("the rest of the run, because a known violation has ended its check".into());
        }
        run.tested.has_calls = checked.acknowledged > 0;
        run.tested.left_out = setup.left_out.iter().cloned().collect();
        run.tested.untested_bounds.clone_from(&run.untested);
        if !has_all_faults {
            // The minima are for the whole scenario.
            let waived = std::mem::take(&mut run.tested.shortfalls);
            run.tested.unmet.extend(waived.into_iter().map(|what| format!("a minimum of [expect], with {what}")));
        }
        let unchecked = (checked.exit_status() == EXIT_NOT_JUDGED).then(|| checked.detail.clone().unwrap_or_default());
        let is_only_known = findings.iter().all(|found| found.known_as.is_some()) && !is_cut_short;
        let has_passed = (findings.is_empty() || is_only_known) && !is_interrupted;
        let inconclusive = if has_passed { run.why_inconclusive().or(unchecked) } else { None };
        let last_lines = account.last_lines;
        Ok(Outcome { setup, run, checked, findings, last_lines, is_interrupted, inconclusive, directory: None })
    }

    /// Writes the report, which is about the first violation.
    fn write_report(&self, mut history: History, directory: &Path) -> Result<(), UsageError> {
        history.ending = self.findings.first().map(|found| found.ending.clone());
        history.checked.finding = self.findings.first().map(|found| found.finding.clone()).unwrap_or_default();
        if history.ending.as_ref().is_some_and(|ending| ending.kind == Verdict::Crash) {
            self.last_lines.iter().for_each(|line| history.checked.finding.actual += &format!("\n{line}"));
        }
        let scenario = candidate::text(&self.setup.scenario);
        let mut run = Observed { scenario, ..Observed::of_history(self.title(), history) };
        run.path = Some(directory.join(HISTORY));
        run.impact = Some(self.run.impact.clone());
        let inconclusive = self.inconclusive.as_ref().map(|why| format!("inconclusive: {why}"));
        let others = self.findings.iter().skip(1).map(|found| format!("also: {}", self.describe(&found.ending)));
        let warnings = run.warning.into_iter().chain(inconclusive).chain(others).chain(self.left_out());
        run.warning = warnings.chain(self.run.warnings.clone()).reduce(|one, other| format!("{one}; {other}"));
        write_report(&[Origin::Observed(Box::new(run))], &directory.join(REPORT)).map(drop)
    }

    fn describe(&self, ending: &Ending) -> String {
        describe_from(self.setup.plan.zero(), ending)
    }

    /// Returns the first violation that is not known.
    fn ending(&self) -> Option<&Ending> {
        self.findings.first().filter(|found| found.known_as.is_none()).map(|found| &found.ending)
    }

    pub fn verdict(&self) -> Verdict {
        self.ending().map_or(Verdict::Ok, |ending| ending.kind)
    }

    pub fn exit_status(&self) -> u8 {
        match self.verdict() {
            Verdict::Ok if self.is_interrupted => EXIT_INTERRUPTED,
            Verdict::Ok if self.inconclusive.is_some() => EXIT_NOT_JUDGED,
            verdict => verdict.exit_status(),
        }
    }

    /// Returns the verdict as the JSON has it.
    fn word(&self) -> &'static str {
        match self.exit_status() {
            EXIT_INTERRUPTED => "interrupted",
            EXIT_NOT_JUDGED => "not-judged",
            0 if !self.findings.is_empty() => "known",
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
        let disks = self.setup.disk_obstacle.as_ref().map(|why| format!("; there are no disk faults, because {why}"));
        let names = names.join(", ") + &disks.unwrap_or_default();
        (!names.is_empty()).then(|| format!("not tested, because this level or server leaves them out: {names}"))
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
            checker: self.ending().map(|ending| ending.checker.clone()),
            detail: self.ending().map(|ending| ending.detail.clone()),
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
        let Outcome { setup, run, checked, .. } = self;
        let ending = self.ending();
        let violations = self.findings.iter().map(|Found { ending, signature, known_as, .. }| {
            json!({
                "verdict": ending.kind, "checker": ending.checker, "detail": ending.detail, "at_ns": ending.at_ns,
                "signature": signature, "known": known_as,
            })
        });
        let inconclusive = self.inconclusive.as_ref().map(|why| format!("inconclusive: {why}"));
        let unchecked = if self.findings.is_empty() { checked.detail.as_ref() } else { None };
        let detail = ending.map(|it| &it.detail).or(unchecked).or(inconclusive.as_ref());
        let all = json!({
            "scenario": run.scenario, "seed": setup.seed, "server": setup.program.to_string_lossy(),
            "flags": setup.flags, "left_out": setup.left_out, "verdict": self.word(),
            "checker": ending.map(|it| &it.checker), "detail": detail, "by_key": checked.by_key,
            "unjudged": checked.unjudged, "wall_ms": run.sim_ms, "ops": run.ops, "deaths": checked.deaths,
            "faults": run.faults, "leader_changes": run.leader_changes, "shortfalls": run.shortfalls,
            "untested": run.untested, "warnings": run.warnings,
            "inconclusive": self.inconclusive, "not_tested": run.not_tested(),
            "violations": Vec::from_iter(violations), "last_log_lines": self.last_lines,
            "impact": run.impact, "history": self.file(HISTORY), "report": self.file(REPORT),
        });
        all.to_string()
    }
}

/// Formats the verdict and the files. The alternate form, `{:#}`, leaves out the impact.
impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inconclusive = self.inconclusive.as_ref().map(|why| format!("inconclusive: {why}"));
        let verdict = self.ending().map(|ending| self.describe(ending)).or(inconclusive);
        writeln!(f, "{}: {}", self.title(), verdict.as_deref().unwrap_or(self.word()))?;
        for found in self.findings.iter().skip(self.ending().iter().len()) {
            let label = found.known_as.as_ref().map_or("also".into(), |name| format!("known as {name}"));
            writeln!(f, "  {label}: {}", self.describe(&found.ending))?;
        }
        self.last_lines.iter().try_for_each(|line| writeln!(f, "  | {line}"))?;
        if self.findings.is_empty() {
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
            // A history shows only its first violation, and none about exits, convergence, bounds or two members.
            if self.ending().is_none_or(|ending| Some(&ending.detail) == self.checked.detail.as_ref()) {
                writeln!(f, "  explain: detcd-replay explain {}", quoted(&history))?;
            }
        }
        if let Some(directory) = &self.directory
            && self.ending().is_some_and(|ending| ending.checker != detcd_sim::steps::CHECKER)
        {
            let directory = quoted(&directory.to_string_lossy());
            writeln!(f, "  shrink:  detcd-sim real --shrink {directory} {}", self.setup.target_arguments)?;
        }
        if f.alternate() {
            return Ok(());
        }
        let row = self.record().row;
        let summary = self.run.impact.overview.as_ref().map(|overview| terminal::summary(overview, row.excess()));
        writeln!(f, "\n{}{}", summary.unwrap_or_default(), self.run.impact)
    }
}
