//! Finds a write that was sent again after it had committed, and so undid a newer change. Any other repetition is
//! idempotent, apart from the versions of its keys.

use detcd_core::types::Revision;
use detcd_sim::history::Outcome;
use detcd_sim::sorted::SortedSet;

use super::{Call, Served, names};
use crate::operations::{kvs, written_revision};

#[derive(Default)]
pub(super) struct RepeatedWrites {
    /// The writes whose outcome their client did not learn.
    indeterminate: Vec<Call>,
    /// The revisions whose write is known.
    explained: SortedSet<Revision>,
}

impl RepeatedWrites {
    pub fn complete(&mut self, call: &Call, outcome: &Outcome, served: &Served) -> Option<String> {
        let Outcome::Ok(response) = outcome else {
            self.indeterminate.extend((*outcome == Outcome::Unknown && call.request.is_write()).then(|| call.clone()));
            return None;
        };
        self.explained.extend(written_revision(response));
        let is_attempt = |earlier: &mut Call| earlier.op < call.op && earlier.request == call.request;
        let attempt = self.indeterminate.extract_if(.., is_attempt).min_by_key(|attempt| attempt.op)?;
        let second = written_revision(response).filter(|_| !served.is_routine(&attempt))?;
        let effect = |events| kvs(events).map(|kv| (&kv.key, &kv.value, kv.version > 0));
        let (_, repeated) = served.revisions.get(&second)?;
        let (&first, _) = served.revisions.range(attempt.after + 1..second).find(|(revision, (_, events))| {
            !self.explained.contains(revision) && effect(events).eq(effect(repeated))
        })?;
        self.explained.insert(first);
        let undone = served.undone_between(first, second)?;
        Some(format!(
            "repeated write: {} had committed, and its retry at {} undid revision {}, which {}",
            names::call(&attempt, served),
            names::seconds(call.at),
            undone.mod_revision,
            names::change(undone)
        ))
    }
}
