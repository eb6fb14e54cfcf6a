//! Explains a run that has failed, was stopped or has warnings: on the terminal, and in an HTML report.

use std::ffi::OsString;
use std::path::PathBuf;

use detcd_replay::origin::{Observed, Origin};
use detcd_replay::report::{ProgramRun, write_program_report};
use detcd_sim::scenario::FaultKind;

use super::run::{Run, Trial};
use super::selection::FaultName;
use super::shrink::Shrunk;
use super::verdict::Verdict;
use super::{quoted, say};

const WARNINGS_MAX: usize = 3;
/// How many lines of a hidden run's output the terminal gets.
const OUTPUT_LINES_MAX: usize = 10;

pub(super) struct Findings<'a> {
    pub run: Run<'a>,
    pub shrunk: Option<Shrunk<'a>>,
}

fn shell_words(words: impl IntoIterator<Item = OsString>) -> String {
    Vec::from_iter(words.into_iter().map(|word| quoted(&word.to_string_lossy()))).join(" ")
}

/// Returns our own flags, without those that choose seeds and faults.
fn other_flags() -> Vec<OsString> {
    let (mut words, mut flags) = (std::env::args_os().skip(1).take_while(|word| word != "--"), Vec::new());
    while let Some(word) = words.next() {
        let text = word.to_string_lossy();
        match text.split('=').next().unwrap_or_default() {
            "--seed" | "--seeds" | "--only" | "--max-runs" => drop((!text.contains('=')).then(|| words.next())),
            "--each-call" => {}
            _ => flags.push(word),
        }
    }
    flags
}

/// The tests of a suite share a directory, and run in others, so a driver's report has its test's name and a full path.
fn report_path(Trial { args, source, seed, .. }: &Trial<'_>) -> PathBuf {
    let name = format!("serve-{}-{seed}", source.scenario.name);
    let Some(test) = args.command.last().filter(|_| args.driven) else { return args.out.join(name + ".html") };
    let test = test.to_string_lossy();
    let words = Vec::from_iter(test.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|it| !it.is_empty()));
    let test = words.join("-");
    let path =
        args.out.join(format!("{name}-{}.html", &test[test.ceil_char_boundary(test.len().saturating_sub(120))..]));
    std::path::absolute(&path).unwrap_or(path)
}

impl<'a> Findings<'a> {
    /// Returns the run with the fewest faults.
    pub fn smallest(&self) -> &Run<'a> {
        self.shrunk.as_ref().and_then(|shrunk| shrunk.run.as_ref()).unwrap_or(&self.run)
    }

    /// Returns the command that repeats the smallest run.
    pub fn repeat(&self) -> String {
        let trial = &self.smallest().trial;
        let (seed, command) = (trial.seed, shell_words(trial.args.command.iter().cloned()));
        let only = self.shrunk.as_ref().map(|shrunk| &shrunk.faults).or(trial.only.as_ref());
        let only = |flag: &str| only.map(|only| format!(" {flag}{only}")).unwrap_or_default();
        match trial.args.driven {
            true => format!("DETCD_SEEDS={seed}{} {command}", only("DETCD_ONLY=")),
            false if command.is_empty() => format!("detcd-sim {} --seed {seed}", shell_words(other_flags())),
            false => format!("detcd-sim {} --seed {seed}{} -- {command}", shell_words(other_flags()), only("--only ")),
        }
    }

    fn about_shrinking(&self) -> Option<String> {
        let Shrunk { faults, before, failed, runs, is_complete, .. } = self.shrunk.as_ref()?;
        let rate = if *runs > 0 { format!("; it failed again in {failed} of {runs} runs") } else { String::new() };
        let limit =
            if *is_complete { "" } else { "; --shrink-for has ended the search, but --each-call may do better" };
        Some(match faults.0.len() {
            0 => format!("shrunk: the command also fails without injected faults{rate}"),
            1 if *before == 1 => format!("shrunk: one fault is enough, {faults}{rate}"),
            count if count == *before => {
                format!("not shrunk: no run with fewer than {count} faults failed{rate}{limit}")
            }
            count => format!("shrunk: from {before} faults to {count}, {faults}{rate}{limit}"),
        })
    }

    fn notes(&self, run: &Run<'_>) -> Vec<String> {
        let mut notes = Vec::new();
        if run.story().is_empty() {
            notes.push("no fault changed a call's result, as far as the members saw".into());
            notes.extend(run.account.last_error.iter().map(|error| format!("last error: {error}")));
        }
        notes.extend(run.warnings.iter().take(WARNINGS_MAX).map(|warning| format!("warning: {warning}")));
        let more = run.warnings.len().saturating_sub(WARNINGS_MAX);
        notes.extend((more > 0).then(|| format!("warning: and {more} more")));
        notes.extend(run.unready.clone());
        notes.extend(run.outlasted_faults());
        let has_planned_expiry = |it: &FaultName| matches!(it, FaultName::Planned { kind: FaultKind::LeaseExpiry, .. });
        if run.account.has_early_expiry && !run.trial.args.real_ttl && run.started.iter().any(has_planned_expiry) {
            notes.push(
                "an early expiry stands for a paused program; if yours relies on its clock, use --real-ttl".into(),
            );
        }
        notes.push(format!("again: {}", self.repeat()));
        notes
    }

    /// Returns the explanation for the terminal. All of it is about the smallest run.
    pub fn lines(&self) -> Vec<String> {
        let run = self.smallest();
        let mut lines = Vec::from_iter(self.about_shrinking());
        lines.extend(self.shrunk.is_some().then(|| run.verdict_line()));
        if (run.trial.is_rerun || self.shrunk.is_some()) && !run.trial.args.driven {
            let output: Vec<&str> = run.output.lines().collect();
            let tail = &output[output.len().saturating_sub(OUTPUT_LINES_MAX)..];
            let error = run.error_line().filter(|error| !tail.iter().any(|line| line.trim() == *error));
            let above = error.into_iter().flat_map(|error| [error, "…"]);
            lines.extend(above.chain(tail.iter().copied()).map(|line| format!("| {line}")));
        }
        lines.extend(run.story().iter().map(|(_, text)| format!("- {text}")));
        [lines, self.notes(run)].concat()
    }

    fn page(&self, name: &'static str, run: &Run<'_>) -> (Origin, ProgramRun) {
        let headline = match run.verdict() {
            Verdict::Failed(why) => why,
            Verdict::Stopped => run.end.to_string(),
            Verdict::Ok if !run.warnings.is_empty() => "the command passed, with warnings".into(),
            Verdict::Ok => "the command passed".into(),
            inconclusive => inconclusive.to_string(),
        };
        let observed = Observed {
            impact: None,
            path: None,
            zero: run.zero,
            title: format!("{}; {}", run.title(), run.counts()),
            scenario: run.trial.source.toml.clone(),
            lines: run.lines.clone(),
            ending: run.ending.clone(),
            finding: run.finding.clone(),
            warning: None,
        };
        let program = ProgramRun {
            name,
            headline: Some(headline),
            command: shell_words(run.trial.args.command.iter().cloned()),
            output: run.output.clone(),
            story: run.story(),
            notes: self.about_shrinking().into_iter().chain(self.notes(run)).collect(),
        };
        (Origin::Observed(Box::new(observed)), program)
    }

    /// Writes the report, and returns its path. Without a command, events are only kept with `--keep`.
    pub fn write_report(&self) -> Option<PathBuf> {
        if self.run.lines.is_empty() {
            return None;
        }
        let trial = &self.run.trial;
        let html = report_path(trial);
        let smaller = self.shrunk.as_ref().filter(|it| it.faults.0.len() < it.before).and_then(|it| it.run.as_ref());
        let runs = match smaller {
            Some(smaller) => vec![self.page("Shrunk run", smaller), self.page("Full run", &self.run)],
            None => vec![self.page("Run", self.smallest())],
        };
        let _ = std::fs::create_dir_all(&trial.args.out);
        let written = write_program_report(runs, &html);
        written.inspect_err(|error| say(format!("failed to write the report: {error}"))).ok().map(|()| html)
    }
}
