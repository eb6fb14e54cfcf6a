//! Keeps the store from before a compaction while the hub is behind, so that apply need not wait for watchers, and the
//! hub's own lag cancels none of them.

use std::time::Duration;

use crate::effect::{Effect, Garbage, Outputs};
use crate::state_machine::StoreView;
use crate::time::Instant;
use crate::types::Revision;

/// How long a hub that is never idle keeps compacted history for its lagging watchers.
const RETENTION: Duration = Duration::from_secs(10);

/// A client that takes longer to return credit is slow, and no history is kept for it.
pub(super) const CREDIT_DELAY_MAX: Duration = Duration::from_secs(1);

/// At most one view from before a compaction, with the time at which it expires.
#[derive(Debug, Default)]
pub(super) struct Retained(Option<(StoreView, Instant)>);

impl Retained {
    /// Keeps `view` in place of the former one.
    pub fn keep(&mut self, view: &StoreView, now: Instant, out: &mut Outputs) {
        self.release(out);
        self.0 = Some((view.clone(), now + RETENTION));
    }

    /// Passes the view to the driver to drop.
    pub fn release(&mut self, out: &mut Outputs) {
        out.effects.extend(self.0.take().map(|(view, _)| Effect::Discard(Garbage(view))));
    }

    /// Returns whether there is a view, and it has expired.
    pub fn has_expired(&self, now: Instant) -> bool {
        self.0.as_ref().is_some_and(|(_, until)| *until <= now)
    }

    /// Returns whether the view has the events of `revision`.
    pub fn has(&self, revision: Revision) -> bool {
        self.0.as_ref().is_some_and(|(view, _)| (view.compacted()..=view.revision()).contains(&revision))
    }

    /// Returns the view if it has `revision`, and `current` has lost that or its previous values.
    pub fn view_of(&self, revision: Revision, current: &StoreView) -> Option<StoreView> {
        let (view, _) = self.0.as_ref()?;
        (revision <= current.compacted() && self.has(revision)).then(|| view.clone())
    }
}
