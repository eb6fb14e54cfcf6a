//! Finds a write that was sent again after it had committed, and took effect twice.

use std::collections::BTreeSet;

use detcd_core::types::Revision;
use detcd_sim::history::Outcome;

use super::{Call, Revisions, first_key, kvs};
use crate::operations::written_revision;

#[derive(Default)]
pub(super) struct RepeatedWrites {
    /// The writes whose outcome their client did not learn.
    indeterminate: Vec<Call>,
    /// The revisions whose write is known.
    explained: BTreeSet<Revision>,
}

impl RepeatedWrites {
    pub fn complete(&mut self, call: &Call, outcome: &Outcome, revisions: &Revisions) -> Option<String> {
        let Outcome::Ok(response) = outcome else {
            self.indeterminate.extend((*outcome == Outcome::Unknown && call.request.is_write()).then(|| call.clone()));
            return None;
        };
        let second = written_revision(response)?;
        self.explained.insert(second);
        let is_attempt = |earlier: &mut Call| earlier.op < call.op && earlier.request == call.request;
        let attempt = self.indeterminate.extract_if(.., is_attempt).min_by_key(|attempt| attempt.op)?;
        let effect = |events| kvs(events).map(|kv| (&kv.key, &kv.value, kv.version > 0));
        let (_, repeated) = revisions.get(&second)?;
        let (&first, _) = revisions.range(attempt.after + 1..second).find(|(revision, (_, events))| {
            !self.explained.contains(revision) && effect(events).eq(effect(repeated))
        })?;
        self.explained.insert(first);
        let retry = call.op.0;
        let attempt = attempt.op.0;
        let key = first_key(revisions, second)?;
        Some(format!(
            "repeated write: operation {retry} repeats operation {attempt}, which had committed; {key} was written at \
             revisions {first} and {second}"
        ))
    }
}
