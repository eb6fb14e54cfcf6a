//! Replays from a checkpoint, without Raft: applies the recorded entries to the store, and recomputes reads and watch
//! events from it.

use std::collections::BTreeMap;

use bytes::Bytes;
use detcd_core::api::{Caller, ReadRequest, Request};
use detcd_core::log::Entry;
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_core::proto::mvccpb::Event;
use detcd_core::state_machine::{Command, LeaseChange, StateMachine};
use detcd_core::types::{CallId, Revision};
use detcd_core::{Effect, Input, KeyRange, Note, Outputs, StoreView};

use crate::outcome::{Done, Outcome};
use crate::watchers::Watchers;

/// A member's state machine and pending reads, without its Raft state.
pub(crate) struct Store {
    pub state: StateMachine,
    reads: BTreeMap<CallId, ReadRequest>,
}

impl Store {
    pub fn new(state: StateMachine) -> Store {
        Store { state, reads: BTreeMap::new() }
    }

    /// Repeats the parts of a recorded step that need only the store. The error describes how the replay diverged.
    pub fn step(&mut self, input: &Input, was: &Outcome, watchers: &mut Watchers) -> Result<Outputs, String> {
        match input {
            Input::CallBy { call, caller, request, .. } => {
                self.reads.extend(read_of(caller, request).map(|read| (*call, read)));
            }
            Input::Cancel { call } => drop(self.reads.remove(call)),
            _ => {}
        }
        // An installed snapshot is recorded as the checkpoint of the next segment.
        let is_replaced = was.done.contains(&Done::Installed);
        let (mut out, mut views) = (Outputs::default(), vec![self.state.view()]);
        // The revisions of the events in the fragments so far. The fragments of a response are consecutive.
        let mut sent: Vec<Revision> = Vec::new();
        for done in &was.done {
            match done {
                Done::Applied(_) | Done::Pushed(_, _, 1.., _) if is_replaced => {}
                Done::Applied(entry) => {
                    self.apply(entry, &mut out)?;
                    views.push(self.state.view());
                }
                Done::Replied(call, result) => {
                    self.reads.remove(call);
                    out.effects.push(Effect::Reply { call: *call, result: (**result).clone() });
                }
                Done::Read(call, index) => {
                    let view = views.iter().find(|view| view.applied() == *index).cloned();
                    let read =
                        |(request, view)| Effect::Read { call: *call, request, view, header: Default::default() };
                    out.effects.extend(self.reads.remove(call).zip(view).map(read));
                }
                Done::Pushed(stream, head, count, revisions) => {
                    let request = watchers.request(*stream, head.watch_id).filter(|_| *count > 0);
                    let mut events = request.map(|request| events(request, *revisions, &views)).unwrap_or_default();
                    sent.retain(|revision| *revision == revisions[0]);
                    events.drain(..sent.len().min(events.len()));
                    if head.fragment {
                        events.truncate(usize::try_from(*count).unwrap_or(usize::MAX));
                        sent.extend(events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision));
                    } else {
                        sent.clear();
                    }
                    if events.len() as u64 != *count {
                        return Err(format!("stream {stream} got {count} events, but {} in the replay", events.len()));
                    }
                    watchers.observe_response(*stream, head);
                    let batch = vec![WatchResponse { events, ..head.clone() }.into()];
                    out.effects.push(Effect::Push { stream: *stream, batch });
                }
                Done::Ended(stream) => watchers.ends(*stream),
                Done::Installed | Done::Sent(..) | Done::Disk(..) | Done::Over(_) => {}
            }
        }
        match was.status.filter(|status| status.phase.takes_part() && !is_replaced) {
            Some(was) if was.state != self.state.digest() => Err(format!(
                "after entry {} the recorded state digest is {}, but the replay has {}",
                was.applied,
                was.state,
                self.state.digest()
            )),
            _ => Ok(out),
        }
    }

    fn apply(&mut self, &Entry { term, index, kind, ref data }: &Entry, out: &mut Outputs) -> Result<(), String> {
        let command = Command::decode(kind, data).ok().filter(Command::is_known);
        let applied = self.state.apply(index, &command.ok_or(format!("this build cannot decode entry {index}"))?);
        out.notes.push(Note::Applied { index, term, state: self.state.digest() });
        out.notes.extend(applied.leases.into_iter().filter_map(|change| match change {
            LeaseChange::Granted { id, .. } => Some(Note::LeaseGranted { lease: id, index }),
            LeaseChange::Gone { id } => Some(Note::LeaseGone { lease: id, index }),
            LeaseChange::Checkpointed { .. } => None,
        }));
        Ok(())
    }
}

/// Returns the read for a request that depends only on the store. Without the leader's clock, leases are listed by ID.
fn read_of(caller: &Caller, request: &Request) -> Option<ReadRequest> {
    Some(match request.clone() {
        Request::Range(it) => ReadRequest::Range(it),
        Request::Txn(it) => ReadRequest::Txn(it),
        Request::DeleteRange(it) => ReadRequest::DeleteRange(it),
        Request::LeaseLeases(_) => ReadRequest::LeaseLeases { by_deadline: Default::default(), caller: caller.clone() },
        Request::MemberList(_) => ReadRequest::MemberList,
        Request::Alarm(it) => ReadRequest::Alarm(it),
        Request::Hash(_) => ReadRequest::Hash,
        Request::HashKv(it) => ReadRequest::HashKv(it),
        Request::Downgrade(_) => ReadRequest::Downgrade,
        Request::AuthStatus(_) => ReadRequest::AuthStatus,
        Request::UserGet(it) => ReadRequest::UserGet(it),
        Request::UserList(_) => ReadRequest::UserList,
        Request::RoleGet(it) => ReadRequest::RoleGet(it),
        Request::RoleList(_) => ReadRequest::RoleList,
        _ => return None,
    })
}

/// Returns a watcher's events in the revisions `first..=last`. They are read from the earliest view that has them,
/// because a later one of the same step may have compacted them.
fn events(request: &WatchCreateRequest, [first, last]: [Revision; 2], views: &[StoreView]) -> Vec<Event> {
    let Some(view) = views.iter().find(|view| view.revision() >= last) else { return Vec::new() };
    let start = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key.clone() };
    let range = KeyRange::new(&start, &request.range_end);
    // A filter has the same number as the event type that it excludes.
    let wanted =
        |event: &Event| !request.filters.contains(&event.r#type) && event.kv.iter().any(|kv| range.contains(&kv.key));
    let with_prev_kv = |event: Event| {
        let kv = event.kv.as_ref().filter(|_| request.prev_kv);
        Event { prev_kv: kv.and_then(|kv| view.value_before(&kv.key, kv.mod_revision)), ..event }
    };
    view.events_between(first, last).filter(wanted).map(with_prev_kv).collect()
}
