//! What a run of `serve` has shown.

use std::collections::BTreeSet;
use std::fmt;

use detcd_scenarios::campaign::runner::describe_from;

use super::command::End;
use super::run::Run;
use super::selection::FaultName;
use crate::check::seconds;
use crate::host::world::SECOND;

/// As `timeout` of coreutils has it.
const EXIT_TIMED_OUT: u8 = 124;
/// How many lines of a stack trace or a test summary may follow an error.
const FOOTER_LINES_MAX: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Ok,
    /// The program passed, but for this reason nothing was tested.
    Inconclusive(String),
    Failed(String),
    Stopped,
}

impl Verdict {
    pub fn word(&self) -> &'static str {
        match self {
            Verdict::Ok => "ok",
            Verdict::Inconclusive(_) => "inconclusive",
            Verdict::Failed(_) => "failed",
            Verdict::Stopped => "stopped",
        }
    }

    pub fn detail(&self) -> Option<&str> {
        if let Verdict::Inconclusive(why) | Verdict::Failed(why) = self { Some(why) } else { None }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.word(), self.detail().map(|why| format!(": {why}")).unwrap_or_default())
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            End::Exited(status) => write!(f, "the command ended with exit status: {status}"),
            End::Skipped => f.write_str("the test has skipped itself"),
            End::TimedOut(time) => write!(f, "the command hangs: it still ran after {:.1} s", time.as_secs_f32()),
            End::Interrupted(_) | End::Aborted => f.write_str("the command was stopped before it ended"),
        }
    }
}

/// Returns the words of a line, without the times, IDs and counts that differ between runs.
fn words(line: &str) -> BTreeSet<&str> {
    let all = line.split(|it: char| !it.is_alphanumeric());
    all.filter(|word| word.len() > 1 && !word.contains(char::is_numeric)).collect()
}

/// Returns whether a line has an exception or a failed assertion, as Python, pytest, Node, Java, Go or Rust print them.
fn is_error(line: &str) -> bool {
    let line = line.strip_prefix("E  ").unwrap_or(line).trim_start();
    let first = line.split([' ', ':']).next().unwrap_or_default();
    first.ends_with("Error")
        || first.ends_with("Exception")
        || first.ends_with("_test.go")
        || first.starts_with("assert")
}

/// Returns the stack frames at the end of an output, as Python, pytest, Node or Java print them.
fn frames(output: &str) -> BTreeSet<&str> {
    let is_frame = |line: &&str| {
        line.starts_with("File \"") || line.starts_with("at ") || line.contains(".py:") && line.ends_with("Error")
    };
    output.lines().rev().take(FOOTER_LINES_MAX).map(str::trim).filter(is_frame).collect()
}

/// Returns whether two lines are the same message. They may name different keys or workers.
fn is_alike(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(words);
    2 * one.intersection(&other).count() > one.len().max(other.len())
}

impl Run<'_> {
    pub fn verdict(&self) -> Verdict {
        match (&self.ending, self.end) {
            (Some(ending), _) if ending.checker == crate::program::CHECKER => Verdict::Failed(ending.detail.clone()),
            (Some(ending), _) if self.trial.args.faults_for.is_some() => {
                Verdict::Failed(describe_from(self.zero, ending).replace("`phases.faults_ms`", "--faults-for"))
            }
            (Some(ending), _) => Verdict::Failed(describe_from(self.zero, ending)),
            (None, End::Interrupted(_)) => Verdict::Stopped,
            (None, End::Skipped) => Verdict::Inconclusive(self.end.to_string()),
            (None, _) => self.why_inconclusive().map_or(Verdict::Ok, Verdict::Inconclusive),
        }
    }

    /// Returns the reason of [`Run::tested`], or one that also says what to do about it.
    fn why_inconclusive(&self) -> Option<String> {
        let Run { trial, account, tested, .. } = self;
        let reason = tested.why_inconclusive()?;
        Some(match account.faults.len() {
            _ if !tested.has_calls && self.output.contains("(cached)") => {
                "the program made no call, because Go has cached its result; use `go test -count=1`".into()
            }
            _ if !tested.has_calls => "the program made no call to ETCD_ENDPOINTS".into(),
            _ if let Some(why) = self.unready.as_ref().or(account.steps.unfinished.as_ref()) => why.clone(),
            _ if !tested.expects_faults || tested.faults_met > 0 => reason,
            _ if self.started.contains(&FaultName::Steps) => "no step had an effect on the program".into(),
            0 if let Some(why) = account.refusals.first() => format!("a fault on demand was refused: {why}"),
            0 if trial.only.is_some() => "the fault did not take place".into(),
            0 if trial.source.scenario.faults.as_ref().is_none_or(Vec::is_empty) && !tested.left_out.is_empty() => {
                "each fault of the scenario was left out".into()
            }
            0 => "the program ended before the first fault; --each-call injects faults into short tests".into(),
            _ if trial.only.is_some() || !trial.declares_faults => "no fault had an effect on the program".into(),
            _ => "no fault had an effect on the program; try more --seeds, or --each-call".into(),
        })
    }

    pub fn status(&self) -> u8 {
        match self.end {
            End::Exited(status @ 1..) | End::Interrupted(status) => status,
            End::TimedOut(_) => EXIT_TIMED_OUT,
            End::Exited(0) | End::Skipped | End::Aborted => self.ending.is_some().into(),
        }
    }

    /// Returns whether this run has failed in the way of `other`. A denied warning must be of the same kind, a step in
    /// the same line, and a command that has failed must have printed the same error.
    pub fn fails_like(&self, other: &Run<'_>) -> bool {
        let how = |run: &Run<'_>| {
            let ending = run.ending.as_ref()?;
            let has_kind = ["mistakes", detcd_sim::steps::CHECKER].contains(&ending.checker.as_str());
            let kind = has_kind.then(|| ending.detail.split(':').next().map(String::from));
            Some((run.status(), ending.checker.clone(), kind))
        };
        let error = other.error_line().filter(|_| matches!(other.end, End::Exited(1..)));
        let has_error = error.is_none_or(|error| self.output.lines().any(|line| is_alike(line, error)));
        // An assertion, such as `AssertionError: 5 != 4`, is known only by its place.
        let is_bare = error.is_some_and(|error| words(error).len() <= 2 || error.to_lowercase().contains("assert"));
        let has_place = !is_bare || frames(&other.output).is_subset(&frames(&self.output));
        how(self).is_some() && how(self) == how(other) && has_error && has_place
    }

    /// Returns the line of the program's output that most likely says why it has failed. A test framework's last line
    /// is the same for all failures.
    pub fn error_line(&self) -> Option<&str> {
        let lines = || self.output.lines().rev().map(str::trim).filter(|line| !words(line).is_empty());
        let panic = lines().find(|line| line.starts_with("panic: "));
        let error = || lines().take(FOOTER_LINES_MAX).find(|line| is_error(line));
        panic.or_else(error).or_else(|| lines().find(|line| words(line).len() > 1))
    }

    /// Returns whether another run can follow. A driver waits for its test, even if the cluster is gone.
    pub fn can_go_on(&self) -> bool {
        match self.end {
            End::Exited(_) | End::Skipped => true,
            End::Interrupted(_) => false,
            End::TimedOut(_) | End::Aborted => !self.trial.args.driven,
        }
    }

    pub fn title(&self) -> String {
        format!("{} ({})", self.trial.source.scenario.name, self.trial.name())
    }

    /// Returns the numbers of calls, faults and warnings, and what the program met.
    pub fn counts(&self) -> String {
        let (calls, faults, warnings) = (self.successful_calls, self.account.faults.len(), self.warnings.len());
        let met = Some(self.account.tally.to_string()).filter(|it| !it.is_empty()).map(|it| format!("; {it}"));
        format!("successful calls: {calls}, faults: {faults}, warnings: {warnings}{}", met.unwrap_or_default())
    }

    pub fn verdict_line(&self) -> String {
        format!("{}: {} ({})", self.title(), self.verdict(), self.counts())
    }

    pub fn outlasted_faults(&self) -> Option<String> {
        let time =
            (self.outlasted >= SECOND && !self.trial.args.command.is_empty()).then(|| seconds(self.outlasted))?;
        Some(format!("the program ran for another {time} after the faults had ended; see --faults-for forever"))
    }
}
