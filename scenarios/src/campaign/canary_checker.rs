//! Injects the canary failure: a serializability checker that is given a falsified response, so that it must report a
//! violation.

use detcd_core::api::Response;
use detcd_sim::check::serializability::{self, Serializability};
use detcd_sim::check::{CheckConfig, Checker, Interest, Violation};
use detcd_sim::history::{HistoryEvent, Outcome};
use detcd_sim::observe::{Observation, Observed};

/// The ordinal number of the acknowledged put whose response is falsified.
const FALSIFIED_PUT: u64 = 20;

/// A serializability checker that sees one put response with its revision decremented by one.
pub struct CanaryChecker {
    checker: Serializability,
    puts: u64,
}

impl CanaryChecker {
    /// Creates the checker for a run with this configuration.
    pub fn new(config: &CheckConfig) -> CanaryChecker {
        CanaryChecker { checker: Serializability::new(config), puts: 0 }
    }

    /// If `event` is the put response to falsify, returns the falsified event and the true revision.
    fn lie(&mut self, event: &HistoryEvent) -> Option<(HistoryEvent, i64)> {
        let HistoryEvent::Return { op, outcome: Outcome::Ok(Response::Put(put)) } = event else { return None };
        self.puts += 1;
        let (revision, mut put) = (put.header?.revision, put.clone());
        put.header.as_mut().filter(|_| self.puts == FALSIFIED_PUT)?.revision -= 1;
        Some((HistoryEvent::Return { op: *op, outcome: Outcome::Ok(Response::Put(put)) }, revision))
    }
}

impl Checker for CanaryChecker {
    fn name(&self) -> &'static str {
        serializability::NAME
    }

    fn interest(&self) -> Interest {
        Interest::CLIENTS
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        if let Observation::History(event) = &seen.what
            && let Some((lie, revision)) = self.lie(event)
        {
            let judged = self.checker.observe(&Observed { at: seen.at, what: Observation::History(&lie) });
            let planted = format!("planted: the response has revision {revision}, but the checker was given one less");
            return judged.map_err(|found| Violation { detail: format!("{}; {planted}", found.detail), ..found });
        }
        self.checker.observe(seen)
    }
}
