//! The calls, watches and leases of a user's program as the members served them, and the revisions. The warnings of
//! `mistakes` and the story of `encounters` both read this model.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::KeyRange;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::WatchResponse;
use detcd_core::proto::mvccpb::{Event, KeyValue};
use detcd_core::types::Revision;
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome, WatcherId};

use super::leases::{Expired, Leases, Place};
use crate::operations::{conditions, kvs, written_revision};

/// How many calls are kept. `serve` may run for days.
const CALLS_MAX: usize = 100_000;
/// How many calls or revisions before or after a call are searched for related ones.
pub(super) const NEIGHBOURS_MAX: usize = 1_000;

/// The time and the events of each revision.
pub(super) type Revisions = BTreeMap<Revision, (Nanos, Arc<[Event]>)>;

#[derive(Clone)]
pub(super) struct Call {
    pub op: OpId,
    pub at: Nanos,
    pub client: ClientId,
    pub request: Request,
    /// The newest revision when the request arrived.
    pub after: Revision,
    /// A read keeps only its header, because it may be large.
    pub end: Option<(Nanos, Outcome)>,
    /// The index of the fault that was aimed at it.
    pub struck_by: Option<usize>,
}

pub(super) struct Watch {
    pub at: Nanos,
    pub keys: KeyRange,
    /// Each has the same number as the event type that it excludes.
    pub filters: Vec<i32>,
    /// The revision that the client asked for, or 0.
    pub from: Revision,
    /// The first revision that it could have received.
    pub first: Revision,
    /// The first revision that it has not received.
    pub next: Revision,
    /// The revision up to which the program had read these keys before.
    known: Revision,
    pub is_created: bool,
    pub ended_at: Option<Nanos>,
    /// When a fault or a compaction ended it, and in the latter case the compacted revision.
    pub broken: Option<(Nanos, Option<Revision>)>,
}

#[derive(Default)]
pub(super) struct Served {
    pub calls: BTreeMap<OpId, Call>,
    pub watches: BTreeMap<WatcherId, Watch>,
    pub leases: Leases,
    pub revisions: Revisions,
    /// By the key and the range end of each read, the revision of the latest.
    read_at: BTreeMap<(Bytes, Bytes), Revision>,
}

impl Call {
    pub fn response(&self) -> Option<&Response> {
        if let Some((_, Outcome::Ok(response))) = &self.end { Some(response) } else { None }
    }

    /// Returns the revision that the call has created, if it was answered.
    pub fn written(&self) -> Option<Revision> {
        written_revision(self.response()?)
    }
}

impl Served {
    pub fn revision(&self) -> Revision {
        self.revisions.last_key_value().map_or(1, |(revision, _)| *revision)
    }

    pub fn observe(&mut self, now: Nanos, event: &HistoryEvent) {
        let after = self.revision();
        match event {
            HistoryEvent::Revision { revision, events } => {
                self.leases.apply(events);
                self.revisions.insert(*revision, (now, events.clone()));
            }
            &HistoryEvent::Invoke { op, client, ref request } => {
                if self.calls.len() == CALLS_MAX {
                    self.calls.pop_first();
                }
                self.leases.invoke(now, client, request);
                let request = request.clone();
                self.calls.insert(op, Call { op, at: now, client, request, after, end: None, struck_by: None });
            }
            HistoryEvent::Return { op, outcome } => {
                let mut outcome = outcome.clone();
                if let Outcome::Ok(Response::Range(range)) = &mut outcome {
                    range.kvs = Vec::new();
                }
                let Some(call) = self.calls.get_mut(op) else { return };
                if let Outcome::Ok(response) = &outcome {
                    self.leases.complete(call.at, call.client, response);
                }
                if let (Request::Range(range), Outcome::Ok(Response::Range(found))) = (&call.request, &outcome) {
                    let revision =
                        if range.revision > 0 { range.revision } else { found.header.map_or(0, |it| it.revision) };
                    self.read_at.insert((range.key.clone(), range.range_end.clone()), revision);
                }
                call.end = Some((now, outcome));
            }
            HistoryEvent::WatchOpen { watcher, request, .. } => {
                let keys = KeyRange::new(&request.key, &request.range_end);
                let filters = request.filters.clone();
                let from = request.start_revision;
                let first = if from > 0 { from } else { after + 1 };
                let read = self.read_at.get(&(request.key.clone(), request.range_end.clone())).copied();
                let known = read.unwrap_or(0);
                let watch = Watch {
                    at: now,
                    keys,
                    filters,
                    from,
                    first,
                    next: first,
                    known,
                    is_created: false,
                    ended_at: None,
                    broken: None,
                };
                self.watches.insert(*watcher, watch);
            }
            HistoryEvent::WatchReceive { watcher, response } => {
                self.watches.entry(*watcher).and_modify(|watch| watch.receive(now, response));
            }
            HistoryEvent::WatchEnd { watcher } => {
                self.watches.entry(*watcher).and_modify(|watch| watch.ended_at = Some(now));
            }
            HistoryEvent::Compaction { .. } => {}
        }
    }

    /// Returns the changes of a revision.
    pub fn changes(&self, revision: Revision) -> impl Iterator<Item = &KeyValue> {
        self.revisions.get(&revision).into_iter().flat_map(|(_, events)| kvs(events))
    }

    /// Returns the last change after the revision `first` that the revision `second` has undone. Without one, two equal
    /// writes at those revisions are idempotent.
    pub fn undone_between(&self, first: Revision, second: Revision) -> Option<&KeyValue> {
        let differs =
            |a: &KeyValue, b: &KeyValue| (&a.value, a.lease, a.version > 0) != (&b.value, b.lease, b.version > 0);
        let is_undone = |kv: &&KeyValue| self.changes(second).any(|it| it.key == kv.key && differs(it, kv));
        (first + 1..second).rev().find_map(|revision| self.changes(revision).find(is_undone))
    }

    /// Returns whether the same request had succeeded shortly before `call`. The next one then need not be a retry.
    pub fn is_routine(&self, call: &Call) -> bool {
        let mut earlier = self.calls.range(..call.op).rev().take(NEIGHBOURS_MAX);
        earlier.any(|(_, it)| it.request == call.request && it.response().is_some())
    }

    /// Returns the lock that an expired lease has lost to a rival before `revision`. A fixed key that nobody else wants
    /// may be a registration.
    pub fn lost_lock<'a>(&self, expired: &'a Expired, revision: Revision) -> Option<&'a Place> {
        let is_taken = |key| {
            (expired.after + 1..revision).flat_map(|it| self.changes(it)).any(|kv| kv.key == key && kv.version == 1)
        };
        expired
            .places
            .iter()
            .find(|place| expired.after < revision && (place.lock != place.key || is_taken(&place.key)))
    }

    /// Returns the revision of a write that depends on neither a condition nor a lease, and is not an unlock.
    pub fn unfenced_revision(&self, call: &Call) -> Option<Revision> {
        let revision = call.written().filter(|_| conditions(&call.request).is_empty())?;
        let is_plain = |kv: &KeyValue| kv.lease == 0 && !self.leases.lock_keys.contains_key(&kv.key);
        self.changes(revision).all(is_plain).then_some(revision)
    }

    /// Returns the changes before the revision `until` that a watch wants and has not received, with their times.
    pub fn missed<'a>(&'a self, watch: &'a Watch, until: Revision) -> impl Iterator<Item = (Nanos, &'a KeyValue)> {
        let from = watch.next.max(watch.known + 1);
        self.revisions.range(from..until.max(from)).flat_map(|(_, (at, events))| {
            let wanted = events.iter().filter(|event| !watch.filters.contains(&event.r#type));
            wanted.flat_map(|event| &event.kv).filter(|kv| watch.keys.contains(&kv.key)).map(|kv| (*at, kv))
        })
    }
}

impl Watch {
    /// Returns whether this stands for a stream of `Election.Observe`.
    pub fn is_observer(&self) -> bool {
        self.filters.len() == 2 && !self.is_created
    }

    /// Returns whether `other` asks for the same events.
    pub fn is_like(&self, other: &Watch) -> bool {
        self.keys == other.keys && self.filters == other.filters
    }

    fn receive(&mut self, now: Nanos, response: &WatchResponse) {
        if let Some(last) = kvs(&response.events).last() {
            self.next = last.mod_revision + 1;
        } else if response.created && !response.canceled {
            self.is_created = true;
            if let Some(header) = response.header.filter(|_| self.from == 0) {
                self.first = header.revision + 1;
                self.next = self.first;
            }
        }
        if response.compact_revision > 0 {
            self.broken = Some((now, Some(response.compact_revision)));
        }
    }
}
