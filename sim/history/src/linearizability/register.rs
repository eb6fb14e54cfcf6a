//! The sequential model for the linearizability search: one key as a register, and the steps that read or change it.

use std::fmt;

use bytes::Bytes;
use detcd_core::types::Revision;
use detcd_sim::sorted::SortedSet;

/// A predicate on the state of a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fact {
    There,
    Value(Bytes),
    Modified(Revision),
}

/// One observation or modification of a key by an operation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    /// Observes that the predicate is true or false.
    Finds(Fact, bool),
    /// A put. A `None` field keeps its previous value. The revision is 0 if it is unknown.
    Put {
        value: Option<Bytes>,
        lease: Option<i64>,
        revision: Revision,
    },
    Append(Bytes),
    Delete,
    /// Deletes the key if it is attached to this lease.
    EndLease(i64),
}

/// The state of a key that exists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Held {
    pub value: Bytes,
    pub lease: i64,
    pub revision: Revision,
}

/// The values that some operation read or compared. All other values are treated as equal, which removes most states
/// from the search.
pub(super) struct Values {
    seen: SortedSet<Bytes>,
    /// The representative of all other values. No observed value starts with it.
    pub unseen: Bytes,
}

impl Values {
    pub fn of<'a>(steps: impl Iterator<Item = &'a Step>) -> Values {
        let value =
            |step: &Step| if let Step::Finds(Fact::Value(value), _) = step { Some(value.clone()) } else { None };
        let mut values = Values { seen: steps.filter_map(value).collect(), unseen: Bytes::new() };
        let mut candidates = (1..).map(|length| vec![0xff; length]);
        values.unseen = candidates.find(|value| values.beginning(value).is_none()).expect("values end").into();
        values
    }

    fn beginning(&self, value: &[u8]) -> Option<Bytes> {
        let from = (std::ops::Bound::Included(value), std::ops::Bound::Unbounded);
        let next = self.seen.range::<[u8], _>(from).next().filter(|seen| seen.starts_with(value));
        next.map(|seen| seen.slice(..value.len()))
    }

    pub fn representative(&self, value: &[u8]) -> Bytes {
        self.beginning(value).unwrap_or_else(|| self.unseen.clone())
    }
}

impl Step {
    pub fn put(value: Bytes) -> Step {
        Step::Put { value: Some(value), lease: Some(0), revision: 0 }
    }

    /// Returns the step that reads `value`, or that finds the key absent for `None`.
    pub fn reads(value: Option<Bytes>) -> Step {
        value.map_or(Step::Finds(Fact::There, false), |value| Step::Finds(Fact::Value(value), true))
    }

    pub fn is_read(&self) -> bool {
        matches!(self, Step::Finds(..))
    }

    /// Returns whether this is a blind write, whose result does not depend on the previous state.
    pub(super) fn is_blind(&self) -> bool {
        matches!(self, Step::Delete | Step::Put { value: Some(_), lease: Some(_), .. })
    }

    /// Returns the state of the key after this step, or `None` if the step is impossible in the state `key`.
    pub(super) fn on(&self, key: Option<Held>, values: &Values) -> Option<Option<Held>> {
        Some(match self {
            Step::Finds(fact, is_so) => {
                let holds = |held: &Held| match fact {
                    Fact::There => true,
                    Fact::Value(value) => held.value == value,
                    Fact::Modified(_) if held.revision == 0 => *is_so,
                    Fact::Modified(revision) => held.revision == *revision,
                };
                (key.as_ref().is_some_and(holds) == *is_so).then_some(key)?
            }
            Step::Put { value, lease, revision } => Some(Held {
                lease: lease.or(key.as_ref().map(|held| held.lease))?,
                value: value.clone().or(key.map(|held| held.value))?,
                revision: *revision,
            }),
            Step::Append(more) => {
                let held = key.unwrap_or_default();
                Some(Held { value: values.representative(&[&held.value[..], more].concat()), ..held })
            }
            Step::Delete => None,
            Step::EndLease(lease) => key.filter(|held| held.lease != *lease),
        })
    }
}

/// Quotes a value for a message. A long value is shortened to its start and its end.
pub(super) fn shown(value: &[u8]) -> String {
    match value.len() {
        0..=48 => format!("\"{}\"", value.escape_ascii()),
        length => format!("\"{}…{}\"", value[..20].escape_ascii(), value[length - 20..].escape_ascii()),
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let finds = |is_so: bool| if is_so { "finds" } else { "does not find" };
        match self {
            Step::Finds(Fact::There, is_so) => write!(f, "{} the key", finds(*is_so)),
            Step::Finds(Fact::Value(value), is_so) => write!(f, "{} {}", finds(*is_so), shown(value)),
            Step::Finds(Fact::Modified(revision), is_so) => write!(f, "{} revision {revision}", finds(*is_so)),
            Step::Put { .. } | Step::Append(_) => f.write_str("writes"),
            Step::Delete | Step::EndLease(_) => f.write_str("deletes"),
        }
    }
}
