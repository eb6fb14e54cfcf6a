//! Assigns each revision to the operation that created it.
//!
//! A revision is pending until all operations that were in flight when it appeared have returned. If none of them
//! acknowledged it, it needs an indeterminate operation that would have had exactly its effects. Each such operation
//! can own only one revision, so the assignment is a bipartite matching. The first free operation that fits gets the
//! revision, and the most constrained operations are tried first. Only if none is free are others reassigned along an
//! augmenting path. An operation that is the only possible owner of a revision is assigned for good and discarded.

use std::collections::VecDeque;

use bytes::Bytes;
use detcd_core::api::{Request, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::{Event, event::EventType};
use detcd_core::types::Revision;
use pb::request_op::Request as Op;

use super::operation::{Operation, may_write};
use crate::check::model::{KeyRange, NEVER_COMPACTED, Store, execute, show_kv};
use crate::check::{Excuse, Excuses, Finding, Source};
use crate::history::OpId;
use crate::sorted::{SortedMap, SortedSet};

/// How many finished writes are kept, only to explain a revision without an owner.
const FINISHED_MAX: usize = 512;

#[derive(Debug)]
struct Unsettled {
    /// The position of the revision in the history.
    seq: u64,
    owner: Option<OpId>,
    /// It looks like the end of a lease.
    ends_lease: bool,
}

/// The key under which an indeterminate operation is indexed: one write that it would make.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WriteKey {
    /// It puts this value under this key, and does nothing else.
    Put(Bytes, Bytes),
    /// It puts this key with the value that it has, and does nothing else.
    PutAgain(Bytes),
    /// It deletes this key, and does nothing else.
    Delete(Bytes),
    /// A transaction that may put this value under this key.
    TxnPut(Bytes, Bytes),
    /// A transaction that may put this key with the value that it has.
    TxnPutAgain(Bytes),
    /// A transaction that may delete this key.
    TxnDelete(Bytes),
    /// It may delete a range of keys.
    DeleteRange,
}

/// An operation of unknown outcome.
#[derive(Debug)]
struct Unknown {
    operation: Operation,
    /// The revision that it is assigned for now, and that revision's position in the history.
    owns: Option<(Revision, u64)>,
}

/// The result of a search for an owner among the operations that already have a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Exchange {
    Found,
    /// None, as far as the states are known; some are forgotten.
    Forgotten,
    None,
}

/// The owners of all revisions.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    unsettled: VecDeque<Unsettled>,
    /// The revision before the first unsettled one; 1, the empty store, at first.
    settled: Option<Revision>,
    unknown: SortedMap<OpId, Unknown>,
    /// Operations without a revision.
    free: SortedSet<(WriteKey, OpId)>,
    /// Operations with a revision that they may still exchange.
    taken: SortedSet<(WriteKey, OpId)>,
    /// The latest writes that can own no further revision, each with its revision or its error.
    finished: VecDeque<(OpId, Box<Operation>, Result<Revision, Status>)>,
}

impl Ownership {
    /// The newest settled revision.
    pub(super) fn settled(&self) -> Revision {
        self.settled.unwrap_or(1)
    }

    fn slot(&mut self, revision: Revision) -> Option<&mut Unsettled> {
        let place = usize::try_from(revision - self.settled() - 1).ok()?;
        self.unsettled.get_mut(place)
    }

    /// A revision came at position `seq` of the history.
    pub(super) fn add_revision(&mut self, seq: u64, ends_lease: bool) {
        self.unsettled.push_back(Unsettled { seq, owner: None, ends_lease });
    }

    /// Records that `revision` is the end of a lease, and so needs no operation.
    pub(super) fn ends_lease(&mut self, revision: Revision) {
        self.slot(revision).into_iter().for_each(|slot| slot.ends_lease = true);
    }

    /// `op` was acknowledged as the one that made `revision`.
    pub(super) fn claim(&mut self, revision: Revision, op: OpId) -> Result<(), Finding> {
        let Some(slot) = self.slot(revision) else {
            return Err(finding!("it claims revision {revision}, which came before it began").about_revision(revision));
        };
        match slot.owner {
            Some(other) => Err(finding!("it claims revision {revision}, which operation {} made", other.0)
                .about_revision(revision)
                .about(other)),
            None => {
                slot.owner = Some(op);
                Ok(())
            }
        }
    }

    /// Adds an operation with an unknown outcome, which may own any later revision.
    pub(super) fn add_unknown(&mut self, op: OpId, operation: Operation) {
        // The end of a lease needs no operation, so revocations are not looked for.
        if !may_write(&operation.request) || matches!(operation.request, Request::LeaseRevoke(_)) {
            return;
        }
        for write_key in write_keys(&operation.request) {
            self.free.insert((write_key, op));
        }
        self.unknown.insert(op, Unknown { operation, owns: None });
    }

    /// Settles the revisions that came before `open_since`, the position of the oldest open operation's invocation.
    pub(super) fn settle(
        &mut self,
        open_since: u64,
        store: &Store,
        steps: &mut u64,
        excuses: &mut Excuses,
    ) -> Result<(), Finding> {
        while self.unsettled.front().is_some_and(|front| front.seq < open_since) {
            let Some(front) = self.unsettled.pop_front() else { break };
            let revision = self.settled() + 1;
            self.settled = Some(revision);
            if front.owner.is_none() && !front.ends_lease {
                self.find_owner(revision, front.seq, store, steps, excuses)?;
            }
        }
        Ok(())
    }

    fn find_owner(
        &mut self,
        revision: Revision,
        seq: u64,
        store: &Store,
        steps: &mut u64,
        excuses: &mut Excuses,
    ) -> Result<(), Finding> {
        let write_keys = self.write_keys_of(revision, store);
        if let Some(op) = self.free_owner(&write_keys, revision, seq, store, steps) {
            let alternatives = write_keys
                .iter()
                .flat_map(|write_key| in_index(&self.free, write_key).chain(in_index(&self.taken, write_key)));
            if alternatives.take(2).all(|other| other == op) {
                self.forget(op, revision);
            } else {
                self.take(op, revision, seq);
            }
            return Ok(());
        }
        let mut tried = SortedSet::new();
        match self.exchange(revision, seq, store, &mut tried, steps) {
            Exchange::Found => Ok(()),
            Exchange::Forgotten => {
                excuses.count(Excuse::StateForgotten);
                Ok(())
            }
            Exchange::None => {
                let first = store.events(revision).first().and_then(|event| event.kv.as_ref());
                let shown = first.map_or(String::new(), show_kv);
                let taken = self.needed_elsewhere(revision, seq, &tried, store, steps);
                let blamed = self.blame(revision, seq, store).filter(|_| taken.is_empty());
                Err(blamed.unwrap_or_else(|| {
                    finding!("revision {revision} belongs to no operation: {shown}{taken}").about_revision(revision)
                }))
            }
        }
    }

    /// A free operation that would have made the revision.
    fn free_owner(
        &self,
        write_keys: &[WriteKey],
        revision: Revision,
        seq: u64,
        store: &Store,
        steps: &mut u64,
    ) -> Option<OpId> {
        let mut candidates = write_keys.iter().flat_map(|write_key| in_index(&self.free, write_key));
        candidates.find(|op| self.fits(*op, revision, seq, store, steps))
    }

    fn fits(&self, op: OpId, revision: Revision, seq: u64, store: &Store, steps: &mut u64) -> bool {
        *steps += 1;
        would_make(&self.unknown[&op].operation, revision, seq, store)
    }

    /// Assigns the revision to an operation that already has one, if that one can get another owner.
    fn exchange(
        &mut self,
        revision: Revision,
        seq: u64,
        store: &Store,
        tried: &mut SortedSet<OpId>,
        steps: &mut u64,
    ) -> Exchange {
        let write_keys = self.write_keys_of(revision, store);
        let candidates: Vec<OpId> = write_keys.iter().flat_map(|write_key| in_index(&self.taken, write_key)).collect();
        let mut result = Exchange::None;
        for op in candidates {
            // An operation that does not fit here stays untried, because it may fit an earlier revision of the path.
            if tried.contains(&op) || !self.fits(op, revision, seq, store, steps) {
                continue;
            }
            tried.insert(op);
            let Some((other, other_seq)) = self.unknown[&op].owns else { continue };
            if other <= store.floor() {
                result = Exchange::Forgotten;
                continue;
            }
            let write_keys = self.write_keys_of(other, store);
            let moved = match self.free_owner(&write_keys, other, other_seq, store, steps) {
                Some(successor) => {
                    self.take(successor, other, other_seq);
                    Exchange::Found
                }
                None => self.exchange(other, other_seq, store, tried, steps),
            };
            match moved {
                Exchange::Found => {
                    self.take(op, revision, seq);
                    return Exchange::Found;
                }
                Exchange::Forgotten => result = Exchange::Forgotten,
                Exchange::None => {}
            }
        }
        result
    }

    /// Names the operations that could have made `revision`, or a revision of one that could, and so on, all of which
    /// have revisions that nobody else could have made: one operation less than there are revisions.
    fn needed_elsewhere(
        &self,
        revision: Revision,
        seq: u64,
        tried: &SortedSet<OpId>,
        store: &Store,
        steps: &mut u64,
    ) -> String {
        let mut revisions = vec![(revision, seq)];
        let mut needed: Vec<(OpId, Revision)> = Vec::new();
        while let Some((revision, seq)) = revisions.pop() {
            for op in tried {
                let new = needed.iter().all(|(other, _)| other != op);
                if let Some(owned) = self.unknown[op].owns
                    && new
                    && self.fits(*op, revision, seq, store, steps)
                {
                    needed.push((*op, owned.0));
                    revisions.push(owned);
                }
            }
        }
        let shown: Vec<String> =
            needed.iter().map(|(op, owned)| format!("operation {} made revision {owned}", op.0)).collect();
        if shown.is_empty() { String::new() } else { format!("; {}", shown.join(", ")) }
    }

    fn take(&mut self, op: OpId, revision: Revision, seq: u64) {
        let Some(unknown) = self.unknown.get_mut(&op) else { return };
        unknown.owns = Some((revision, seq));
        for write_key in write_keys(&unknown.operation.request) {
            let entry = (write_key, op);
            self.free.remove(&entry);
            self.taken.insert(entry);
        }
    }

    fn forget(&mut self, op: OpId, revision: Revision) {
        if let Some(unknown) = self.unknown.remove(&op) {
            for write_key in write_keys(&unknown.operation.request) {
                self.free.remove(&(write_key, op));
            }
            self.add_finished(op, Box::new(unknown.operation), Ok(revision));
        }
    }

    /// Remembers a write that has made this revision, or has failed.
    pub(super) fn add_finished(&mut self, op: OpId, operation: Box<Operation>, result: Result<Revision, Status>) {
        if self.finished.len() == FINISHED_MAX {
            self.finished.pop_front();
        }
        self.finished.push_back((op, operation, result));
    }

    /// Explains a revision without an owner by the write that puts its value, if exactly one of the last
    /// [`FINISHED_MAX`] finished writes does. An older write of the same value may be the real cause.
    fn blame(&self, revision: Revision, seq: u64, store: &Store) -> Option<Finding> {
        let puts_it = |write: &WriteKey| {
            let (WriteKey::Put(key, value) | WriteKey::TxnPut(key, value)) = write else { return false };
            store.events(revision).iter().flat_map(|event| &event.kv).any(|kv| kv.key == key && kv.value == value)
        };
        let mut suspects = self.finished.iter().filter(|(_, operation, _)| {
            write_keys(&operation.request).iter().any(puts_it) && would_make(operation, revision, seq, store)
        });
        let (OpId(op), _, result) = suspects.next().filter(|_| suspects.next().is_none())?;
        let finding = match *result {
            Ok(own) => finding!(
                "operation {op} was applied twice, at revisions {} and {}",
                own.min(revision),
                own.max(revision)
            )
            .about_revision(own),
            Err(status) => finding!("operation {op} was applied at revision {revision}")
                .but(Source::History, format!("failed with \"{status}\"")),
        };
        Some(finding.about(OpId(*op)).about_revision(revision))
    }

    /// Returns the index keys of the possible owners of a revision, the most constrained operations first.
    fn write_keys_of(&self, revision: Revision, store: &Store) -> Vec<WriteKey> {
        let events = store.events(revision);
        let of = |event: &Event| -> Vec<WriteKey> {
            let Some(kv) = &event.kv else { return Vec::new() };
            match (event.r#type(), events.len()) {
                (EventType::Put, 1) => vec![
                    WriteKey::Put(kv.key.clone(), kv.value.clone()),
                    WriteKey::PutAgain(kv.key.clone()),
                    WriteKey::TxnPut(kv.key.clone(), kv.value.clone()),
                    WriteKey::TxnPutAgain(kv.key.clone()),
                ],
                (EventType::Put, _) => {
                    vec![WriteKey::TxnPut(kv.key.clone(), kv.value.clone()), WriteKey::TxnPutAgain(kv.key.clone())]
                }
                (EventType::Delete, 1) => {
                    vec![WriteKey::Delete(kv.key.clone()), WriteKey::TxnDelete(kv.key.clone()), WriteKey::DeleteRange]
                }
                (EventType::Delete, _) => vec![WriteKey::TxnDelete(kv.key.clone()), WriteKey::DeleteRange],
            }
        };
        // The owner made every event of the revision, so it suffices to search by the event with the fewest candidates.
        let candidates = |write_keys: &Vec<WriteKey>| {
            write_keys
                .iter()
                .flat_map(|write_key| in_index(&self.free, write_key).chain(in_index(&self.taken, write_key)))
                .take(8)
                .count()
        };
        events.iter().take(8).map(of).min_by_key(candidates).unwrap_or_default()
    }
}

fn would_make(operation: &Operation, revision: Revision, seq: u64, store: &Store) -> bool {
    operation.invoked < seq
        && operation.floor < revision
        && execute(store, revision - 1, NEVER_COMPACTED, &operation.request, None)
            .is_ok_and(|done| done.events == store.events(revision))
}

fn in_index<'a>(index: &'a SortedSet<(WriteKey, OpId)>, write_key: &WriteKey) -> impl Iterator<Item = OpId> + use<'a> {
    index.range((write_key.clone(), OpId(0))..=(write_key.clone(), OpId(u64::MAX))).map(|(_, op)| *op)
}

fn write_keys(request: &Request) -> Vec<WriteKey> {
    let mut found = Vec::new();
    match request {
        Request::Put(put) if put.ignore_value => found.push(WriteKey::PutAgain(put.key.clone())),
        Request::Put(put) => found.push(WriteKey::Put(put.key.clone(), put.value.clone())),
        Request::DeleteRange(delete) => found.push(match KeyRange::new(&delete.key, &delete.range_end).point() {
            Some(key) => WriteKey::Delete(key.clone()),
            None => WriteKey::DeleteRange,
        }),
        Request::Txn(txn) => txn_write_keys(txn, &mut found),
        _ => {}
    }
    found
}

fn txn_write_keys(txn: &pb::TxnRequest, found: &mut Vec<WriteKey>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Op::RequestPut(put)) if put.ignore_value => found.push(WriteKey::TxnPutAgain(put.key.clone())),
            Some(Op::RequestPut(put)) => found.push(WriteKey::TxnPut(put.key.clone(), put.value.clone())),
            Some(Op::RequestDeleteRange(delete)) => {
                found.push(match KeyRange::new(&delete.key, &delete.range_end).point() {
                    Some(key) => WriteKey::TxnDelete(key.clone()),
                    None => WriteKey::DeleteRange,
                });
            }
            Some(Op::RequestTxn(nested)) => txn_write_keys(nested, found),
            _ => {}
        }
    }
}
