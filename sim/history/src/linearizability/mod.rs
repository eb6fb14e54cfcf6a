//! Checks per-key linearizability, for histories that lack a reference watcher or some revision numbers.
//!
//! For each key, the checker searches for a linearization of the operations on it. A strictly serializable history is
//! linearizable on every key (Herlihy and Wing, 1990), so a key without a linearization proves a violation. The
//! converse holds only if every operation touches a single key.

mod operations;
mod register;
mod revisions;
mod search;

use std::collections::BTreeMap;

use bytes::Bytes;
use detcd_sim::check::Finding;
use detcd_sim::finding;
use detcd_sim::history::OpId;

pub(crate) use self::operations::of_history;
pub(crate) use self::register::{Fact, Step};
pub(crate) use self::revisions::check_revisions;

/// The steps of an operation, in order, each with its key.
pub(crate) type Steps = Vec<(Bytes, Step)>;
use self::search::{Call, Found};

/// The parts of a history that could not be checked: a description of each kind, and how often it occurred.
pub type Unchecked = BTreeMap<&'static str, u64>;

/// The reads and writes of one operation, key by key. Operations without any are omitted.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub number: u64,
    /// The indexes of its invocation and its response in the history. `returned` is `None` if the outcome is unknown.
    pub invoked: usize,
    pub returned: Option<usize>,
    pub steps: Vec<(Bytes, Step)>,
}

/// A violation, with the index of the history line that proves it.
#[derive(Clone, Debug)]
pub(crate) struct Counterexample {
    pub index: usize,
    pub checker: &'static str,
    pub finding: Finding,
}

/// The entry in [`Unchecked`] that counts the keys on which the search gave up.
pub(crate) const UNDECIDED: &str = "keys with too many possible orders";

/// Returns the earliest operation that cannot be linearized on one of its keys. All keys start with the value
/// `initial`.
pub(crate) fn find_non_linearizable(
    operations: &[Operation],
    initial: Option<&Bytes>,
    unjudged: &mut Unchecked,
) -> Option<Counterexample> {
    let mut by_key: BTreeMap<&Bytes, Vec<Call>> = BTreeMap::new();
    for &Operation { number, invoked, returned, ref steps } in operations {
        let mut calls = BTreeMap::new();
        for (key, step) in steps {
            calls.entry(key).or_insert(Call { number, invoked, returned, steps: Vec::new() }).steps.push(step.clone());
        }
        let has_many = returned.is_some() && calls.len() > 1;
        *unjudged.entry("operations of several keys, for being one step").or_default() += u64::from(has_many);
        calls.into_iter().for_each(|(key, call)| by_key.entry(key).or_default().push(call));
    }
    let proofs = by_key.into_iter().filter_map(|(key, calls)| match search::search(calls, initial) {
        Found::Linearizable => None,
        Found::GaveUp => {
            *unjudged.entry(UNDECIDED).or_default() += 1;
            None
        }
        Found::NotLinearizable(Call { number, returned, steps, .. }, could_be) => {
            let (key, steps) = (key.escape_ascii(), steps.iter().map(Step::to_string).collect::<Vec<_>>().join(", "));
            let finding = finding!(
                "operation {number} ({steps}) cannot be linearized on \"{key}\", which can only be {could_be}"
            );
            Some(Counterexample { index: returned?, checker: "linearizability", finding: finding.about(OpId(number)) })
        }
    });
    proofs.min_by_key(|proof| proof.index)
}

// Former names, which keep working.
#[doc(hidden)]
pub use self::Unchecked as Unjudged;
