//! The calls, watches and leases of a user's program as the members served them, and the revisions. The warnings of
//! `mistakes` and the story of `encounters` both read this model.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::KeyRange;
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::WatchResponse;
use detcd_core::proto::mvccpb::{Event, KeyValue};
use detcd_core::types::Revision;
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome, WatcherId};
use detcd_sim::zero::Zero;

use super::leases::{Expired, Leases, Place};
use crate::event::Route;
use crate::operations::{ReadLog, conditions, key_ranges, kvs, written_revision};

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
    pub route: Route,
    pub request: Request,
    /// The newest revision when the request arrived.
    pub after: Revision,
    /// A read keeps none of its keys, because they may be many, except for the last if it has a limit.
    pub end: Option<(Nanos, Outcome)>,
    /// The error with which its member has answered.
    pub status: Option<Status>,
    /// Whether its member has died before it answered.
    pub has_lost_member: bool,
    /// The index of the fault that was aimed at it.
    pub struck_by: Option<usize>,
}

/// A successful read of the keys as of a revision, also by a comparison.
pub(super) struct Read {
    pub at: Nanos,
    pub keys: KeyRange,
    pub revision: Revision,
}

pub(super) struct Watch {
    pub at: Nanos,
    pub client: ClientId,
    pub route: Route,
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
    /// The reads of any of its keys since the last watch of the same keys, each with its revision.
    listed: Vec<(KeyRange, Revision)>,
    pub is_created: bool,
    /// Whether the program has closed its connection.
    pub is_closed: bool,
    /// When it ended, and the newest revision then.
    pub ended: Option<(Nanos, Revision)>,
    /// When a fault or a compaction ended it, and in the latter case the compacted revision.
    pub broken: Option<(Nanos, Option<Revision>)>,
    /// The index of the fault that was aimed at it.
    pub cut_by: Option<usize>,
    /// Whether its member has ended it with an error.
    pub is_refused: bool,
    /// Whether its member has died.
    pub has_lost_member: bool,
    /// For each response that may have been late, when it was due and when it was sent.
    pub lags: Vec<(Nanos, Nanos)>,
}

#[derive(Default)]
pub(super) struct Served {
    /// The end of the warm-up, at which the program starts.
    pub zero: Zero,
    pub calls: BTreeMap<OpId, Call>,
    pub watches: BTreeMap<WatcherId, Watch>,
    pub leases: Leases,
    pub revisions: Revisions,
    /// Where the next event of a call or a watch takes place, and the status if it is an error.
    pub source: Option<(Route, Option<Status>)>,
    /// The revision of each read, and its number.
    read_log: ReadLog<(Revision, u64)>,
    reads_so_far: u64,
    /// By the key and the range end of each watch, the number of the last read before the latest.
    watched_after: BTreeMap<(Bytes, Bytes), u64>,
}

impl Call {
    pub fn response(&self) -> Option<&Response> {
        if let Some((_, Outcome::Ok(response))) = &self.end { Some(response) } else { None }
    }

    /// Returns the revision that the call has created, if it was answered.
    pub fn written(&self) -> Option<Revision> {
        written_revision(self.response()?)
    }

    pub fn reads(&self) -> impl Iterator<Item = Read> {
        let revision = match &self.request {
            Request::Range(range) if range.revision > 0 => self.response().and(Some(range.revision)),
            _ => self.response().and_then(|response| response.header()).map(|header| header.revision),
        };
        let ranges = key_ranges(&self.request).into_iter().filter(|(_, is_write)| !is_write).map(|(keys, _)| keys);
        let compared = conditions(&self.request).iter().map(|it| KeyRange::new(&it.key, &it.range_end));
        ranges.chain(compared).filter_map(move |keys| Some(Read { at: self.at, keys, revision: revision? }))
    }
}

impl Served {
    pub fn revision(&self) -> Revision {
        self.revisions.last_key_value().map_or(1, |(revision, _)| *revision)
    }

    pub fn observe(&mut self, now: Nanos, event: &HistoryEvent) {
        let after = self.revision();
        let source = || self.source.expect("a member has reported the event");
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
                let call = Call {
                    op,
                    at: now,
                    client,
                    route: source().0,
                    request: request.clone(),
                    after,
                    end: None,
                    status: None,
                    has_lost_member: false,
                    struck_by: None,
                };
                self.calls.insert(op, call);
            }
            HistoryEvent::Return { op, outcome } => {
                let mut outcome = outcome.clone();
                let Some(call) = self.calls.get_mut(op) else { return };
                if let (Request::Range(range), Outcome::Ok(Response::Range(found))) = (&call.request, &mut outcome) {
                    found.kvs = if range.limit > 0 { Vec::from_iter(found.kvs.pop()) } else { Vec::new() };
                }
                if let Outcome::Ok(response) = &outcome {
                    self.leases.complete(call.at, call.client, response);
                }
                call.end = Some((now, outcome));
                call.status = source().1;
                if let Some(read) = call.reads().next() {
                    self.reads_so_far += 1;
                    self.read_log.record(&call.request, (read.revision, self.reads_so_far));
                }
            }
            HistoryEvent::WatchOpen { watcher, client, request } => {
                let keys = KeyRange::new(&request.key, &request.range_end);
                let filters = request.filters.clone();
                let from = request.start_revision;
                let first = if from > 0 { from } else { after + 1 };
                let range = (request.key.clone(), request.range_end.clone());
                let previous = self.watched_after.insert(range, self.reads_so_far).unwrap_or(0);
                let reads = || self.read_log.overlapping(&keys);
                let known = reads().find(|(read, _)| *read == keys).map_or(0, |(_, (revision, _))| revision);
                let recent = reads().filter(|(_, (_, number))| *number > previous).take(NEIGHBOURS_MAX);
                let listed = recent.map(|(read, (revision, _))| (read, revision)).collect();
                let watch = Watch {
                    at: now,
                    client: *client,
                    route: source().0,
                    keys,
                    filters,
                    from,
                    first,
                    next: first,
                    known,
                    listed,
                    is_created: false,
                    is_closed: false,
                    ended: None,
                    broken: None,
                    cut_by: None,
                    is_refused: false,
                    has_lost_member: false,
                    lags: Vec::new(),
                };
                self.watches.insert(*watcher, watch);
            }
            HistoryEvent::WatchReceive { watcher, response } => {
                self.watches.entry(*watcher).and_modify(|watch| watch.receive(now, response));
            }
            HistoryEvent::WatchEnd { watcher } => {
                self.watches.entry(*watcher).and_modify(|watch| watch.ended = Some((now, after)));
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
        self.wanted(watch, watch.next.max(watch.known + 1), until)
    }

    pub fn has_changed_since_end(&self, watch: &Watch) -> bool {
        watch.ended.is_some_and(|(_, last)| self.wanted(watch, last + 1, Revision::MAX).next().is_some())
    }

    /// Returns the changes that fell between a read of a watch's keys and that watch, which had no start revision.
    pub fn skipped_since_list<'a>(&'a self, watch: &'a Watch) -> impl Iterator<Item = (Nanos, &'a KeyValue)> {
        let oldest = watch.listed.iter().map(|(_, revision)| *revision).min().unwrap_or(0);
        let changes = self.wanted(watch, oldest + 1, if watch.follows_list() { watch.first } else { 0 });
        changes.filter(|(_, kv)| {
            let reads = watch.listed.iter().filter(|(keys, _)| keys.contains(&kv.key));
            reads.map(|(_, revision)| *revision).max().is_some_and(|revision| revision < kv.mod_revision)
        })
    }

    /// Returns whether a watch has received a change of `key` at `revision` or later.
    pub fn has_delivered(&self, watch: &Watch, key: &Bytes, revision: Revision) -> bool {
        watch.keys.contains(key)
            && self.wanted(watch, watch.first.max(revision), watch.next).any(|(_, kv)| kv.key == key)
    }

    /// Returns the later watches that ask for the same events as this one.
    pub fn successors(&self, id: WatcherId) -> impl Iterator<Item = &Watch> {
        let watch = &self.watches[&id];
        self.watches.range(id..).skip(1).map(|(_, it)| it).filter(|it| it.is_like(watch))
    }

    /// Returns all successful reads, in the order of their arrival.
    pub fn reads(&self) -> Vec<Read> {
        self.calls.values().flat_map(Call::reads).collect()
    }

    fn wanted<'a>(
        &'a self,
        watch: &'a Watch,
        from: Revision,
        until: Revision,
    ) -> impl Iterator<Item = (Nanos, &'a KeyValue)> {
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

    /// Returns whether it began at the newest revision, after the program had read any of its keys.
    pub fn follows_list(&self) -> bool {
        self.from == 0 && !self.listed.is_empty() && self.is_created
    }

    /// Returns the compacted revision, if that has cancelled it.
    pub fn compacted(&self) -> Option<Revision> {
        self.broken?.1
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
