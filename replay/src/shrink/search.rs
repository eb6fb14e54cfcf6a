//! Runs shrink candidates in parallel, and keeps the first one that fails the same checker. The result does not depend
//! on the number of threads.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use detcd_core::digest::Digest;
use detcd_scenarios::campaign::runner;
use detcd_scenarios::interrupt;
use detcd_sim::check::{Finding, Subject, Violation, ViolationKind};
use detcd_sim::prng::nth;
use detcd_sim::report::RunReport;
use indicatif::ProgressBar;

use super::case::Case;
use super::robust::SMALL_STEPS_MAX;
use crate::subjects::named_in;

/// From this many events on, time limits a shrink, and so candidates and passes are judged by events.
pub(super) const LONG_RUN_EVENTS: u64 = 8_000;
/// What a run costs besides its events, in events.
const SETUP_EVENTS: u64 = 2_000;

/// The state of a shrink: the smallest failing run so far, and the remaining budget.
pub(super) struct Search {
    pub best: Case,
    pub report: RunReport,
    /// The cases with few steps that were the best before.
    pub earlier: Vec<Case>,
    /// Whether the steps of the given run come from an earlier shrink, and not from an author.
    pub has_shrunk_steps: bool,
    /// The number of candidate runs evaluated so far.
    pub runs: u64,
    pub runs_max: u64,
    /// The number of extra seeds that each candidate is tried with. Removing an event shifts the timing of everything
    /// after it, which can hide a race; another seed may trigger the race again.
    pub extra_seeds: u64,
    /// The candidates of a long run that were rejected, with their seeds. A pass that resumes skips them.
    pub tried: BTreeSet<(Digest, u64)>,
    /// The events of all candidates so far. Unlike time, that is the same on every machine.
    pub spent_events: u64,
    /// The value of `spent_events` at which the current pass must yield.
    pub turn_ends_at: u64,
    pub jobs: usize,
    pub began: Instant,
    pub time: Duration,
    pub bar: ProgressBar,
}

impl Search {
    pub fn is_over(&self) -> bool {
        self.began.elapsed() >= self.time || self.runs >= self.runs_max || interrupt::is_requested()
    }

    pub fn is_long(&self) -> bool {
        self.report.events >= LONG_RUN_EVENTS
    }

    /// Returns whether the best case fails this checker.
    pub fn violates(&self, checker: &str) -> bool {
        self.report.verdict.violation().is_some_and(|violation| violation.checker == checker)
    }

    pub fn must_yield(&self) -> bool {
        self.spent_events >= self.turn_ends_at || self.is_over()
    }

    /// Makes the first candidate that fails the same checker, and as clearly, the new best case. Returns its index.
    pub fn take_first(&mut self, candidates: impl IntoIterator<Item = Case>) -> Option<usize> {
        let best = self.best.clone();
        let extra_seeds = self.extra_seeds;
        let is_in_turn = self.turn_ends_at != u64::MAX;
        let salt = if is_in_turn { 0 } else { self.runs };
        let events_max = if is_in_turn { self.report.events * 11 / 10 } else { u64::MAX };
        let others = candidates.into_iter().enumerate().filter(|(_, case)| *case != best);
        let mut tries = others.flat_map(|(index, case)| {
            let digest = is_in_turn.then(|| Digest::of(format!("{case:?}").as_bytes()));
            let seeds = (0..extra_seeds).map(move |n| nth(nth(salt, index as u64), n) % 1_000_000);
            [case.seed]
                .into_iter()
                .chain(seeds)
                .map(move |seed| (index, digest.zip(Some(seed)), Case { seed, ..case.clone() }))
        });
        let mut running = VecDeque::new();
        let mut taken = None;
        while taken.is_none() && !self.must_yield() {
            let untried = tries.by_ref().filter(|(_, key, _)| key.is_none_or(|key| !self.tried.contains(&key)));
            running.extend(untried.take(self.jobs - running.len()).map(|(index, key, case)| (index, key, start(case))));
            let (index, key, run) = running.pop_front()?;
            // With more jobs, an equal candidate may have been running when this one started.
            let result = self.wait(&run);
            if key.is_some_and(|key| !self.tried.insert(key)) {
                continue;
            }
            self.runs += 1;
            let Some((case, report)) = result else { continue };
            self.spent_events += report.events + SETUP_EVENTS;
            if report.events <= events_max && fail_alike(&report, &self.report) {
                if !best.has_only && best.scenario.steps.len() <= SMALL_STEPS_MAX {
                    self.earlier.push(best.clone());
                }
                self.best = case.tidied();
                self.report = report;
                self.bar.set_message(self.best.size(&self.report).to_string());
                taken = Some(index);
            }
        }
        if !self.is_over() {
            running.iter().for_each(|(.., run)| drop(self.wait(run)));
        }
        taken
    }

    /// Returns the `seeds` on which `case` fails as the best case does, until the time is up. It gives up early if
    /// there will hardly be `least` of them.
    pub fn failing_seeds(&self, case: &Case, mut seeds: Range<u64>, least: u64) -> Vec<u64> {
        let count = seeds.end - seeds.start;
        let mut running = VecDeque::new();
        let mut failing = Vec::new();
        for tried in 1..=count {
            running.extend(
                seeds.by_ref().take(self.jobs - running.len()).map(|seed| start(Case { seed, ..case.clone() })),
            );
            let Some((run, report)) = running.pop_front().and_then(|run| self.wait(&run)) else { break };
            if way_of_failing(&report) == way_of_failing(&self.report) {
                failing.push(run.seed);
            }
            let found = failing.len() as u64;
            // At the wanted rate, three more would have failed so far.
            if found + (count - tried) < least || (found + 3) * count <= least * tried {
                break;
            }
        }
        running.iter().for_each(|run| drop(self.wait(run)));
        failing
    }

    /// Waits for a candidate run, but only until the time limit, because a bug may make it run forever.
    fn wait(&self, run: &Receiver<(Case, RunReport)>) -> Option<(Case, RunReport)> {
        run.recv_timeout(self.time.saturating_sub(self.began.elapsed())).ok()
    }
}

fn start(case: Case) -> Receiver<(Case, RunReport)> {
    let (sender, run) = mpsc::channel();
    thread::spawn(move || {
        let report = runner::simulate(&case.source()?, case.seed, &case.options());
        sender.send((case, report)).ok()
    });
    run
}

/// Returns the checker and the kind of a violation. Some checkers have many conditions, so part of the message counts,
/// too: the exceeded bound, the location of the assertion, or the step and its result.
fn way_of_failing(report: &RunReport) -> Option<(&str, ViolationKind, Option<String>)> {
    let Violation { checker, kind, detail, .. } = report.verdict.violation()?;
    let subject = match *checker {
        "expect" | "program" => detail.split(' ').next().map(String::from),
        detcd_sim::steps::CHECKER => detail.split_once(": ").map(|(_, rest)| without_revision(rest)),
        _ => None,
    };
    Some((checker, *kind, subject))
}

fn without_revision(text: &str) -> String {
    text.split("revision ").map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit())).collect()
}

fn fail_alike(one: &RunReport, other: &RunReport) -> bool {
    let clarity = |report: &RunReport| report.verdict.violation().map(|it| clarity(&it.finding));
    way_of_failing(one) == way_of_failing(other) && clarity(one) >= clarity(other)
}

/// Ranks a finding: one with an operation, watcher or lease that a report can follow is better, and best if it ties
/// that to two revisions.
fn clarity(finding: &Finding) -> (bool, bool) {
    let revisions = finding.subjects.iter().filter(|it| matches!(it, Subject::Revision(_))).count();
    let is_named = !named_in(finding).is_empty();
    (is_named, is_named && revisions > 1)
}

#[cfg(test)]
mod tests {
    use detcd_sim::Verdict;
    use detcd_sim::history::OpId;

    use super::*;

    #[test]
    fn a_smaller_run_may_have_a_clearer_message_but_not_a_vaguer_one() {
        let unowned = Finding::default().about_revision(8);
        let wrong = Finding::default().about(OpId(7));
        let applied_twice = wrong.clone().about_revision(8).about_revision(9);
        let reports = [unowned, wrong, applied_twice].map(|finding| {
            let violation = finding.safety("any", 0);
            RunReport { verdict: Verdict::Broken(violation), ..RunReport::default() }
        });
        assert!(reports.windows(2).all(|pair| fail_alike(&pair[1], &pair[0]) && !fail_alike(&pair[0], &pair[1])));
    }
}
