//! The watchers that last to the end of a run. They are still open when the cluster has converged, and must then catch
//! up, so that a stalled stream does not pass.

use detcd_sim::check::watches::Watches;
use detcd_sim::check::{CheckConfig, Checker as _, RevisionSource, Violation};
use detcd_sim::history::{HistoryEvent, Nanos};
use detcd_sim::observe::{Observation, Observed};

/// Follows what the open watchers are owed. Their responses are judged later, from the history.
pub struct Debts(Option<Watches>);

impl Debts {
    pub(crate) fn new(has_users: bool) -> Debts {
        let mut config = CheckConfig::new(0);
        config.witness = RevisionSource::Recorded;
        config.token_ttl = has_users.then_some(0);
        config.settle = 0;
        let mut checker = Watches::new(&config);
        checker.observe(&Observed { at: 0, what: Observation::Healed }).expect("nothing has happened");
        Debts(Some(checker))
    }

    pub(crate) fn take(&mut self, at: Nanos, event: &HistoryEvent) {
        let Some(checker) = &mut self.0 else { return };
        let Err(violation) = checker.observe(&Observed { at, what: Observation::History(event) }) else { return };
        // The checker drops a watcher that has failed. After a wrong revision, it knows nothing.
        if !violation.detail.starts_with("watcher ") {
            self.0 = None;
        }
    }

    /// Returns the first response that a watcher still lacks.
    pub(crate) fn first(&mut self, now: Nanos) -> Option<Violation> {
        self.0.as_mut()?.finish(now).err()
    }
}
