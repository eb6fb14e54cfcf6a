//! Finds out whether the clients have seen the cluster serve again after a fault. If not, an outage is only a lower
//! bound.

use crate::history::Nanos;
use crate::sorted::SortedMap;

/// The recoveries of writes, or of linearizable reads.
#[derive(Clone, Debug, Default)]
pub(super) struct Recoveries {
    /// The starts of the faults after which no operation that was due has succeeded yet.
    awaited: Vec<Nanos>,
    /// By the start of each other fault, when the first did.
    served_at: SortedMap<Nanos, Nanos>,
}

impl Recoveries {
    pub fn add_fault(&mut self, start: Nanos) {
        self.awaited.push(start);
    }

    pub fn succeed(&mut self, due_at: Nanos, at: Nanos) {
        for start in self.awaited.extract_if(.., |start| *start <= due_at) {
            self.served_at.entry(start).or_insert(at);
        }
    }

    /// Returns whether an operation that was due after the fault at `start` has succeeded by `deadline`.
    pub fn has_recovered(&self, start: Nanos, deadline: Nanos) -> bool {
        self.served_at.get(&start).is_some_and(|at| *at <= deadline)
    }
}
