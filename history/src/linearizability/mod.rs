//! Histories without a witness, or without all numbers: for each key, an order of its operations is searched for.
//!
//! A history that is strictly serializable is linearizable on each key (Herlihy and Wing, 1990), so a key without an
//! order proves a violation. The reverse holds only for operations of one key.

mod operations;
mod register;
mod revisions;
mod search;

use std::collections::BTreeMap;

use bytes::Bytes;

pub(crate) use self::operations::of_history;
pub(crate) use self::register::{Fact, Step};
pub(crate) use self::revisions::contradiction;

/// What is done to keys, in order.
pub(crate) type Steps = Vec<(Bytes, Step)>;
use self::search::{Call, Found};

/// What was not judged, and how many of each.
pub type Unjudged = BTreeMap<&'static str, u64>;

/// What an operation did and saw, key by key. One that did nothing is left out.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub number: u64,
    /// The places of its lines in the history. One that may or may not have happened has not returned.
    pub invoked: usize,
    pub returned: Option<usize>,
    pub steps: Vec<(Bytes, Step)>,
}

/// What the line at a place of a history proves.
#[derive(Clone, Debug)]
pub(crate) struct Proof {
    pub place: usize,
    pub checker: &'static str,
    pub detail: String,
}

/// Keys on which the search has given up.
pub(crate) const UNDECIDED: &str = "keys with too many possible orders";

/// The earliest operation that has no place in the order of one of its keys, which all have `initial` at first.
pub(crate) fn disorder(operations: &[Operation], initial: Option<&Bytes>, unjudged: &mut Unjudged) -> Option<Proof> {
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
        Found::Order => None,
        Found::Nothing => {
            *unjudged.entry(UNDECIDED).or_default() += 1;
            None
        }
        Found::Misfit(Call { number, returned, steps, .. }, could_be) => {
            let (key, steps) = (key.escape_ascii(), steps.iter().map(Step::to_string).collect::<Vec<_>>().join(", "));
            let detail =
                format!("operation {number} ({steps}) fits no order of \"{key}\", which can be {could_be} then");
            Some(Proof { place: returned?, checker: "linearizability", detail })
        }
    });
    proofs.min_by_key(|proof| proof.place)
}
