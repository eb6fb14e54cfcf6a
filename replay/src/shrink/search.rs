//! Runs candidates on all cores, and keeps the first that fails in the same way. Which one that is does not depend on
//! how many run at once.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use detcd_scenarios::{interrupt, trial};
use detcd_sim::report::RunReport;
use detcd_sim::weather::nth;
use indicatif::ProgressBar;

use super::case::Case;

/// The smallest failing run so far, and what is left to look for a smaller one.
pub(super) struct Search {
    pub best: Case,
    pub report: RunReport,
    /// How many runs were looked at.
    pub runs: u64,
    /// With how many other seeds a candidate is tried. What is left out moves everything behind it in time, and a race
    /// that was lost by that may be won again with other luck.
    pub luck: u64,
    pub jobs: usize,
    pub began: Instant,
    pub time: Duration,
    pub bar: ProgressBar,
}

impl Search {
    pub fn is_over(&self) -> bool {
        self.began.elapsed() >= self.time || interrupt::has_come()
    }

    /// Takes the first of these that fails as the best one does; its place among them.
    pub fn take_first(&mut self, candidates: impl IntoIterator<Item = Case>) -> Option<usize> {
        let (best, luck, salt) = (self.best.clone(), self.luck, self.runs);
        let others = candidates.into_iter().enumerate().filter(|(_, case)| *case != best);
        let mut tries = others.flat_map(|(place, case)| {
            let seeds = (0..luck).map(move |n| nth(nth(salt, place as u64), n) % 1_000_000);
            [case.seed].into_iter().chain(seeds).map(move |seed| (place, Case { seed, ..case.clone() }))
        });
        let mut running = VecDeque::new();
        while !self.is_over() {
            running.extend(tries.by_ref().take(self.jobs - running.len()).map(|(place, case)| (place, start(case))));
            let (place, run) = running.pop_front()?;
            self.runs += 1;
            if let Some((case, report)) = self.wait(&run).filter(|(_, report)| fail_alike(report, &self.report)) {
                (self.best, self.report) = (case.tidied(), report);
                self.bar.set_message(self.best.size(&self.report).to_string());
                running.iter().for_each(|(_, run)| drop(self.wait(run)));
                return Some(place);
            }
        }
        None
    }

    /// A bug may make a run go on for ever.
    fn wait(&self, run: &Receiver<(Case, RunReport)>) -> Option<(Case, RunReport)> {
        run.recv_timeout(self.time.saturating_sub(self.began.elapsed())).ok()
    }
}

fn start(case: Case) -> Receiver<(Case, RunReport)> {
    let (sender, run) = mpsc::channel();
    thread::spawn(move || {
        let report = trial::play(&case.source()?, case.seed, &case.options());
        sender.send((case, report)).ok()
    });
    run
}

fn fail_alike(one: &RunReport, other: &RunReport) -> bool {
    let how = |report: &RunReport| report.verdict.violation().map(|violation| (violation.checker, violation.kind));
    how(one) == how(other)
}
