//! Counts how often the checkers use their excuses in a run.
//!
//! A counter is named `excuse:TEXT` for a [`detcd_sim::check::Excuse`], `skipped:CHECKER` for the cases that a checker
//! has passed over, `mark:TEXT` for a coverage mark, `error:STATUS` for an error that a member returns, or
//! [`UNKNOWN_OUTCOMES`].

use std::collections::BTreeMap;

use detcd_sim::check::{self, Checker, Excuses, Interest, Violation};
use detcd_sim::history::{HistoryEvent, Outcome};
use detcd_sim::observe::{IoEvent, Observation, Observed};
use detcd_sim::report::RunReport;
use detcd_sim::run::{RunOptions, run_observed};
use detcd_sim::scenario::Scenario;

/// The counter of operations whose outcome the client never learned.
pub(super) const UNKNOWN_OUTCOMES: &str = "outcome:unknown";

/// The values of the counters, summed over runs.
#[derive(Debug, Default)]
pub(super) struct Counts(BTreeMap<String, u64>);

impl Counts {
    /// Simulates one run, and adds its counts.
    pub fn add_run(&mut self, scenario: &Scenario, seed: u64) -> RunReport {
        let counts = &mut *self;
        let report = run_observed(scenario, seed, &RunOptions::default(), |config| {
            Box::new(Tally { checkers: check::all(config), counts })
        });
        report.marks.iter().for_each(|(mark, hits)| self.add(format!("mark:{mark}"), *hits));
        report
    }

    pub fn get(&self, counter: &str) -> u64 {
        self.0.get(counter).copied().unwrap_or(0)
    }

    fn add(&mut self, counter: String, count: u64) {
        *self.0.entry(counter).or_default() += count;
    }
}

/// Runs a second copy of all checkers, because a run does not return its own. Adds their counts when it is dropped.
struct Tally<'a> {
    checkers: Vec<Box<dyn Checker>>,
    counts: &'a mut Counts,
}

impl Checker for Tally<'_> {
    fn name(&self) -> &'static str {
        "tally"
    }

    fn interest(&self) -> Interest {
        Interest::ALL
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::Io { event: IoEvent::Answered { error: Some(error), .. }, .. } => {
                self.counts.add(format!("error:{error:?}"), 1);
            }
            Observation::History(HistoryEvent::Return { outcome: Outcome::Unknown, .. }) => {
                self.counts.add(UNKNOWN_OUTCOMES.to_string(), 1);
            }
            _ => {}
        }
        let mut interested = self.checkers.iter_mut().filter(|checker| checker.interest().covers(&seen.what));
        interested.try_for_each(|checker| checker.observe(seen))
    }
}

impl Drop for Tally<'_> {
    fn drop(&mut self) {
        for checker in &self.checkers {
            for (excuse, count) in checker.excuses().into_iter().flat_map(Excuses::iter) {
                self.counts.add(format!("excuse:{excuse}"), count);
            }
            if let Some((_, count)) = checker.passed_over() {
                self.counts.add(format!("skipped:{}", checker.name()), count);
            }
        }
    }
}
