//! Counts coverage marks, and detects those that involve several members or a client's view.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use detcd_core::api::{Request, Response};
use detcd_core::in_order::InOrder;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::response_op::Response as OpResponse;
use detcd_core::types::{CallId, LeaseId, LogIndex, NodeId, Term};
use detcd_core::{Note, Role};
use smallvec::SmallVec;

use super::cluster::host::Caller;
use crate::history::{HistoryEvent, OpId, Outcome};
use crate::mark::Mark;

/// The hit counts of the coverage marks, and the state needed to detect the simulator's own marks.
#[derive(Debug, Default)]
pub(super) struct CoverageMarks {
    /// How often each mark was hit.
    pub counts: BTreeMap<&'static str, u64>,
    leases: LeaseEnds,
    writes: UnknownWrites,
    /// When the leader of each term began to lead, and who it is.
    elected: BTreeMap<Term, (u64, NodeId)>,
}

impl CoverageMarks {
    /// Counts a hit of `mark`.
    pub fn mark(&mut self, mark: Mark) {
        self.count_mark(mark.text());
    }

    fn count_mark(&mut self, text: &'static str) {
        *self.counts.entry(text).or_default() += 1;
    }

    /// Detects marks in the rare notes of a step. `calls` are the member's pending calls.
    pub fn learn_notes(&mut self, now: u64, notes: &[Note], calls: &InOrder<Caller, CallId>) {
        let mut entry_term = Term(0);
        for note in notes {
            match note {
                Note::Mark(mark) => self.count_mark(mark),
                Note::Applied { term, .. } => entry_term = *term,
                Note::Role { role: Role::Leader, term, leader } => {
                    self.elected.entry(*term).or_insert((now, *leader));
                }
                Note::ReadConfirmed { call, term } => self.read_confirmed(calls, *call, *term),
                _ => {}
            }
            let leads = |term: Term| self.elected.get(&term).map(|(_, leader)| *leader);
            if self.leases.note(note, entry_term, leads) {
                self.mark(Mark::LeaseExpiredUnderNextLeader);
            }
        }
    }

    /// Detects a read that was confirmed in a later term than the one in which it arrived.
    fn read_confirmed(&mut self, calls: &InOrder<Caller, CallId>, call: CallId, term: Term) {
        let caller = calls.get(call);
        if caller.is_some_and(|caller| is_across_election(&self.elected, caller.arrived_at, term)) {
            self.mark(Mark::ReadAcrossElection);
        }
    }

    /// Detects marks in the client history.
    pub fn learn_history(&mut self, event: &HistoryEvent) {
        if let HistoryEvent::Invoke { request: Request::LeaseRevoke(revoke), .. } = event {
            self.leases.asked.insert(LeaseId(revoke.id));
        }
        for _ in 0..self.writes.history(event) {
            self.mark(Mark::UnknownWriteSeen);
        }
    }
}

/// Returns whether the leader of `term` was elected after a request arrived, and an earlier leader before. It uses the
/// true times of the elections, because a lagging member learns of old ones late.
fn is_across_election(elected: &BTreeMap<Term, (u64, NodeId)>, arrived_at: u64, term: Term) -> bool {
    let is_later = elected.get(&term).is_some_and(|(at, _)| arrived_at < *at);
    is_later && elected.range(..term).any(|(_, (at, _))| *at <= arrived_at)
}

/// Detects leases that expire under another leader than the one that granted them.
#[derive(Debug, Default)]
struct LeaseEnds {
    /// The index of the newest grant or end. Other members report the same entries again.
    newest: LogIndex,
    /// The term in which each existing lease was granted.
    granted: BTreeMap<LeaseId, Term>,
    /// The term in which a leader last proposed the expiry of each lease.
    expired: BTreeMap<LeaseId, Term>,
    /// The leases that a client has asked to revoke. Their end may not be an expiry.
    asked: BTreeSet<LeaseId>,
}

impl LeaseEnds {
    /// Returns whether `note` reports the end of such a lease. `entry_term` is the term of the note's entry, if it has
    /// one, and `leads` identifies the leader of a term.
    fn note(&mut self, note: &Note, entry_term: Term, leads: impl Fn(Term) -> Option<NodeId>) -> bool {
        match note {
            Note::LeaseGranted { lease, index } if *index > self.newest => {
                self.newest = *index;
                self.granted.insert(*lease, entry_term);
                false
            }
            Note::LeaseExpired { lease, term } => {
                self.expired.insert(*lease, *term);
                false
            }
            Note::LeaseGone { lease, index } if *index > self.newest => {
                self.newest = *index;
                let (granted, expired) = (self.granted.remove(lease), self.expired.remove(lease));
                let by_clock = expired == Some(entry_term) && !self.asked.contains(lease);
                by_clock && granted.is_some_and(|granted| leads(granted) != leads(entry_term))
            }
            _ => false,
        }
    }
}

/// The values that an operation writes. Most have one.
type Values = SmallVec<Bytes, 1>;

/// Detects writes with an unknown outcome whose effect a client sees later.
#[derive(Debug, Default)]
struct UnknownWrites {
    /// The values of the open operations. No two writes of a run have the same value.
    open: InOrder<Values, OpId>,
    /// The values of the operations that ended without a response.
    unknown: BTreeMap<Bytes, OpId>,
}

impl UnknownWrites {
    /// Returns how many such writes `event` shows to a client for the first time.
    fn history(&mut self, event: &HistoryEvent) -> usize {
        match event {
            HistoryEvent::Invoke { op, request, .. } => {
                let mut values = Values::new();
                put_values(request, &mut values);
                if !values.is_empty() {
                    self.open.insert(*op, values);
                }
                0
            }
            HistoryEvent::Return { op, outcome } => {
                let written = self.open.remove(*op);
                match outcome {
                    Outcome::Unknown => {
                        self.unknown.extend(written.into_iter().flatten().map(|value| (value, *op)));
                        0
                    }
                    Outcome::Ok(_) if self.unknown.is_empty() => 0,
                    Outcome::Ok(Response::Range(found)) => self.seen_range(found),
                    Outcome::Ok(Response::Txn(done)) => self.seen_txn(done),
                    Outcome::Ok(_) | Outcome::Failed(_) => 0,
                }
            }
            HistoryEvent::WatchReceive { response, .. } if !self.unknown.is_empty() => {
                let kvs = response.events.iter().flat_map(|event| &event.kv);
                kvs.map(|kv| self.seen(&kv.value)).sum()
            }
            _ => 0,
        }
    }

    fn seen(&mut self, value: &Bytes) -> usize {
        let Some(op) = self.unknown.get(value).copied() else { return 0 };
        self.unknown.retain(|_, other| *other != op);
        1
    }

    fn seen_range(&mut self, found: &pb::RangeResponse) -> usize {
        found.kvs.iter().map(|kv| self.seen(&kv.value)).sum()
    }

    fn seen_txn(&mut self, done: &pb::TxnResponse) -> usize {
        let seen = |response: &pb::ResponseOp| match &response.response {
            Some(OpResponse::ResponseRange(found)) => self.seen_range(found),
            Some(OpResponse::ResponseTxn(nested)) => self.seen_txn(nested),
            _ => 0,
        };
        done.responses.iter().map(seen).sum()
    }
}

fn put_values(request: &Request, values: &mut Values) {
    match request {
        Request::Put(put) if !put.ignore_value => values.push(put.value.clone()),
        Request::Txn(txn) => txn_values(txn, values),
        _ => {}
    }
}

fn txn_values(txn: &pb::TxnRequest, values: &mut Values) {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Op::RequestPut(put)) if !put.ignore_value => values.push(put.value.clone()),
            Some(Op::RequestTxn(nested)) => txn_values(nested, values),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::observations::{
        answered, bytes, failed, invoke, invoke_get, put_answered, range_answered, unknown,
    };
    use detcd_core::api::Status;
    use detcd_core::proto::mvccpb::KeyValue;

    const L: LeaseId = LeaseId(7);

    fn granted(index: u64) -> Note {
        Note::LeaseGranted { lease: L, index: LogIndex(index) }
    }

    fn gone(index: u64) -> Note {
        Note::LeaseGone { lease: L, index: LogIndex(index) }
    }

    fn expired(term: u64) -> Note {
        Note::LeaseExpired { lease: L, term: Term(term) }
    }

    /// Notes with the terms of their entries; member 1 leads the odd terms, member 2 the even ones.
    fn ends(ends: &mut LeaseEnds, notes: &[(Note, u64)]) -> usize {
        let leads = |term: Term| Some(NodeId(2 - term.0 % 2));
        notes.iter().filter(|(note, term)| ends.note(note, Term(*term), leads)).count()
    }

    #[test]
    fn a_lease_that_another_leaders_clock_ended_counts_once() {
        let steps = [(granted(5), 1), (granted(5), 1), (expired(2), 0), (gone(9), 2), (gone(9), 2)];
        assert_eq!(ends(&mut LeaseEnds::default(), &steps), 1);
    }

    #[test]
    fn a_lease_that_ended_under_the_same_leader_or_by_a_client_does_not_count() {
        let steps = |notes: &[(Note, u64)]| ends(&mut LeaseEnds::default(), notes);
        assert_eq!(steps(&[(granted(5), 1), (expired(1), 0), (gone(9), 1)]), 0, "the same leader");
        assert_eq!(steps(&[(granted(5), 1), (expired(3), 0), (gone(9), 3)]), 0, "the same leader in a later term");
        assert_eq!(steps(&[(granted(5), 1), (gone(9), 2)]), 0, "no clock said so");
        assert_eq!(steps(&[(granted(5), 1), (expired(2), 0), (gone(9), 3)]), 0, "another proposal than that clock's");
        let mut revoked = LeaseEnds::default();
        revoked.asked.insert(L);
        assert_eq!(ends(&mut revoked, &[(granted(5), 1), (expired(2), 0), (gone(9), 2)]), 0, "a client asked for it");
    }

    #[test]
    fn an_election_before_a_read_arrived_is_not_one_that_it_waited_through() {
        let elected = [(Term(1), (10, NodeId(1))), (Term(3), (50, NodeId(2)))].into();
        let across = |arrived_at: u64, term: u64| is_across_election(&elected, arrived_at, Term(term));
        assert!(across(10, 3) && across(49, 3));
        assert!(!across(50, 3), "its member only heard late of the election");
        assert!(!across(9, 3), "there had been no leader to turn to");
        assert!(!across(9, 1) && !across(20, 2));
    }

    fn put(op: u64, value: &str) -> HistoryEvent {
        let put = pb::PutRequest { key: bytes("k"), value: bytes(value), ..Default::default() };
        invoke(op, 1, Request::Put(put))
    }

    fn read(op: u64, value: &str) -> [HistoryEvent; 2] {
        let kv = KeyValue { key: bytes("k"), value: bytes(value), ..Default::default() };
        let found = pb::RangeResponse { kvs: vec![kv], ..Default::default() };
        [invoke_get(op, 2, "k"), answered(op, Response::Range(found))]
    }

    fn seen(events: impl IntoIterator<Item = HistoryEvent>) -> usize {
        let mut writes = UnknownWrites::default();
        events.into_iter().map(|event| writes.history(&event)).sum()
    }

    #[test]
    fn a_write_without_an_answer_that_a_client_reads_later_counts_once() {
        let twice = [read(2, "a"), read(3, "a")].into_iter().flatten();
        assert_eq!(seen([put(1, "a"), unknown(1)].into_iter().chain(twice)), 1);
    }

    #[test]
    fn a_write_that_was_answered_or_refused_or_that_nobody_saw_does_not_count() {
        let then_read = |first: Vec<HistoryEvent>| seen(first.into_iter().chain(read(9, "a")));
        assert_eq!(then_read(vec![put(1, "a"), put_answered(1, 5)]), 0);
        assert_eq!(then_read(vec![put(1, "a"), failed(1, Status::NoSpace)]), 0);
        assert_eq!(then_read(vec![put(1, "a")]), 0, "its client still waits");
        assert_eq!(then_read(vec![put(1, "b"), unknown(1)]), 0, "another write was seen");
        assert_eq!(seen([put(1, "a"), unknown(1), invoke_get(2, 2, "k"), range_answered(2, 1, 5)]), 0);
    }
}
