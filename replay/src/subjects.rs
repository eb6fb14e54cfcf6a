//! Determines which operations, watchers, keys and leases an event involves, so that traces can be filtered by them.

use std::collections::{BTreeMap, BTreeSet};

use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::{TxnRequest, request_op};
use detcd_core::proto::mvccpb::{Event, event::EventType};
use detcd_sim::check::{self, Finding};
use detcd_sim::history::HistoryEvent;
use detcd_sim::report::TraceLine;

/// An operation, watcher, key range or lease that an event involves.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A client operation, by its number.
    Op(u64),
    /// A watcher, by its number.
    Watcher(u64),
    /// A key range, as `key` and `range_end` of an etcd request.
    Keys(Vec<u8>, Vec<u8>),
    /// A lease, by its ID.
    Lease(i64),
}

impl Subject {
    /// Returns the number of the operation, if it is one.
    pub(crate) fn op(&self) -> Option<u64> {
        if let Subject::Op(op) = self { Some(*op) } else { None }
    }

    /// Returns the operation or watcher that `event` starts, followed by the keys and leases in its request.
    pub(crate) fn requested_in(event: &HistoryEvent) -> Vec<Subject> {
        match event {
            HistoryEvent::Invoke { op, request, .. } => [vec![Subject::Op(op.0)], of_request(request)].concat(),
            HistoryEvent::WatchOpen { watcher, request, .. } => {
                vec![Subject::Watcher(watcher.0), keys(&request.key, &request.range_end)]
            }
            _ => Vec::new(),
        }
    }

    /// Returns whether two subjects are equal or, for key ranges, overlap.
    pub fn meets(&self, other: &Subject) -> bool {
        let (Subject::Keys(start, end), Subject::Keys(other_start, other_end)) = (self, other) else {
            return self == other;
        };
        let has = |start: &[u8], end: &[u8], key: &[u8]| key == start || (key > start && (end == [0] || key < end));
        has(start, end, other_start) || has(other_start, other_end, start)
    }
}

/// Returns the operations, watchers and leases among the subjects of a finding.
pub(crate) fn named_in(finding: &Finding) -> BTreeSet<Subject> {
    let traced = finding.subjects.iter().filter_map(|subject| match subject {
        check::Subject::Operation(op) => Some(Subject::Op(op.0)),
        check::Subject::Watcher(watcher) => Some(Subject::Watcher(watcher.0)),
        check::Subject::Lease(lease) => Some(Subject::Lease(lease.0)),
        _ => None,
    });
    traced.collect()
}

/// Finds the subjects of a run's events. It remembers open requests, because a response has the subjects of its
/// request.
#[derive(Debug, Default)]
pub struct Subjects {
    asked: BTreeMap<Subject, Vec<Subject>>,
}

impl Subjects {
    /// Returns the subjects of `line`. Call it for every event of the run, in order.
    pub fn of(&mut self, line: &TraceLine) -> BTreeSet<Subject> {
        use detcd_core::Note::{
            LeaseCheckpointProposed, LeaseCheckpointed, LeaseExpired, LeaseGone, LeaseGranted, LeaseRenewed,
        };
        let mut all: BTreeSet<Subject> = line.facts.history.iter().flat_map(|event| self.of_history(event)).collect();
        for note in &line.facts.notes {
            if let LeaseGranted { lease, .. }
            | LeaseExpired { lease, .. }
            | LeaseGone { lease, .. }
            | LeaseRenewed { lease }
            | LeaseCheckpointProposed { lease, .. }
            | LeaseCheckpointed { lease, .. } = note
            {
                all.insert(Subject::Lease(lease.0));
            }
        }
        all.remove(&Subject::Lease(0));
        all
    }

    fn of_history(&mut self, event: &HistoryEvent) -> Vec<Subject> {
        match event {
            HistoryEvent::Invoke { .. } | HistoryEvent::WatchOpen { .. } => {
                let about = Subject::requested_in(event);
                self.asked.insert(about[0].clone(), about.clone());
                about
            }
            HistoryEvent::Return { op, .. } => self.asked.remove(&Subject::Op(op.0)).unwrap_or_default(),
            HistoryEvent::WatchEnd { watcher } => self.asked.remove(&Subject::Watcher(watcher.0)).unwrap_or_default(),
            HistoryEvent::WatchReceive { watcher, response } => {
                of_events(&response.events).chain([Subject::Watcher(watcher.0)]).collect()
            }
            HistoryEvent::Revision { events, .. } => of_events(events).collect(),
            HistoryEvent::Compaction { .. } => Vec::new(),
        }
    }
}

fn keys(key: &[u8], end: &[u8]) -> Subject {
    Subject::Keys(key.to_vec(), end.to_vec())
}

fn of_events(events: &[Event]) -> impl Iterator<Item = Subject> {
    events.iter().flat_map(|event| &event.kv).flat_map(|kv| [keys(&kv.key, &[]), Subject::Lease(kv.lease)])
}

fn of_request(request: &Request) -> Vec<Subject> {
    match request {
        Request::Range(range) => vec![keys(&range.key, &range.range_end)],
        Request::Put(put) => vec![keys(&put.key, &[]), Subject::Lease(put.lease)],
        Request::DeleteRange(delete) => vec![keys(&delete.key, &delete.range_end)],
        Request::Txn(txn) => of_txn(txn),
        Request::LeaseGrant(grant) => vec![Subject::Lease(grant.id)],
        Request::LeaseRevoke(revoke) => vec![Subject::Lease(revoke.id)],
        Request::LeaseKeepAlive(keep) => vec![Subject::Lease(keep.id)],
        Request::LeaseTimeToLive(asked) => vec![Subject::Lease(asked.id)],
        _ => Vec::new(),
    }
}

fn parts(txn: &TxnRequest) -> impl Iterator<Item = Request> {
    txn.success.iter().chain(&txn.failure).flat_map(|op| op.request.clone()).map(|op| match op {
        request_op::Request::RequestRange(range) => Request::Range(range),
        request_op::Request::RequestPut(put) => Request::Put(put),
        request_op::Request::RequestDeleteRange(delete) => Request::DeleteRange(delete),
        request_op::Request::RequestTxn(nested) => Request::Txn(nested),
    })
}

fn of_txn(txn: &TxnRequest) -> Vec<Subject> {
    let compared = txn.compare.iter().map(|compare| keys(&compare.key, &compare.range_end));
    compared.chain(parts(txn).flat_map(|part| of_request(&part))).collect()
}

/// Returns whether `request` has a write for each of the events of a revision.
pub(crate) fn may_cause(request: &Request, events: &[Event]) -> bool {
    events.iter().all(|event| match (request, event.r#type(), &event.kv) {
        (Request::Put(put), EventType::Put, Some(kv)) => {
            put.key == kv.key && if put.ignore_value { kv.version > 1 } else { put.value == kv.value }
        }
        (Request::DeleteRange(it), EventType::Delete, Some(kv)) => {
            keys(&it.key, &it.range_end).meets(&keys(&kv.key, &[]))
        }
        (Request::LeaseRevoke(_), EventType::Delete, _) => true,
        (Request::Txn(txn), ..) => parts(txn).any(|part| may_cause(&part, std::slice::from_ref(event))),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_meet_if_they_have_a_key_in_common() {
        for (start, end, meets) in [
            ("b", "", true),
            ("a", "", false),
            ("a", "b", false),
            ("a", "c", true),
            ("a", "\0", true),
            ("c", "\0", false),
        ] {
            let (range, key) = (keys(start.as_bytes(), end.as_bytes()), keys(b"b", b""));
            assert_eq!([range.meets(&key), key.meets(&range)], [meets; 2], "{start} {end:?}");
        }
    }
}
