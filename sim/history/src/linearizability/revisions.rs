//! Checks the revision numbers in a history that has no reference watcher (contract, sections 1.1 and 1.2):
//!
//! * A linearizable response has no lower revision than any seen before its request, and each write has its own.
//! * Every value that a client sees was written by some client, and a key has only one value at each revision.
//! * A watcher receives only matching events, in order and once, and skips no event that another client has seen.

use bytes::Bytes;
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_core::proto::mvccpb::{Event, KeyValue, event::EventType};
use detcd_core::types::Revision;
use detcd_sim::check::{Finding, KeyRange, Source, has_effect, is_linearizable, revisions, serializability, watches};
use detcd_sim::finding;
use detcd_sim::history::{HistoryEvent, OpId};
use detcd_sim::sorted::{SortedMap, SortedSet};

use super::Counterexample;
use super::operations::{Invocation, events, invocations};
use super::register::shown;
use crate::format::{Line, Part};

/// A revision, the type of an event, and its key.
type Change = (Revision, i32, Bytes);

#[derive(Default)]
struct Claims {
    newest: Revision,
    /// The value of `newest` when each open operation was invoked.
    floors: SortedMap<u64, Revision>,
    owners: SortedMap<Revision, u64>,
    written: SortedSet<(Bytes, Bytes)>,
    /// The key changes that clients have seen, each with its value if that is known.
    changes: SortedMap<Change, Bytes>,
}

/// Checks the rules above. The error identifies the first line that contradicts other lines.
pub(crate) fn check_revisions(lines: &[Line]) -> Result<(), Counterexample> {
    let (invocations, mut claims) = (invocations(lines), Claims::default());
    let proof = |index, checker, who: Finding| {
        move |what: Finding| Counterexample { index, checker, finding: who.then(": ").then(what) }
    };
    for (index, event) in events(lines) {
        match event {
            HistoryEvent::Invoke { op, .. } if let Some(call) = invocations.get(&op.0) => claims.invoked(call),
            HistoryEvent::Return { op, .. } if let Some(call) = invocations.get(&op.0) => {
                claims.returned(call).map_err(proof(
                    index,
                    serializability::NAME,
                    finding!("operation {}", op.0).about(op),
                ))?;
            }
            HistoryEvent::WatchReceive { watcher, response } => {
                claims.events(&response.events, 0).map_err(proof(
                    index,
                    watches::NAME,
                    finding!("watcher {}", watcher.0).about(watcher),
                ))?;
            }
            HistoryEvent::Revision { revision, events } => {
                claims.events(events, *revision).map_err(proof(
                    index,
                    revisions::NAME,
                    "the reference watcher".into(),
                ))?;
            }
            _ => {}
        }
    }
    let mut watchers = SortedMap::new();
    for (index, event) in events(lines) {
        if let HistoryEvent::WatchOpen { watcher, request, .. } = event {
            watchers.insert(watcher, Watcher { request, next: request.start_revision, got: Vec::new() });
        }
        if let HistoryEvent::WatchReceive { watcher, response } = event
            && let Some(one) = watchers.get_mut(watcher)
        {
            one.receive(response, &claims).map_err(proof(
                index,
                watches::NAME,
                finding!("watcher {}", watcher.0).about(watcher),
            ))?;
        }
    }
    Ok(())
}

impl Claims {
    fn invoked(&mut self, call: &Invocation<'_>) {
        self.floors.insert(call.number, self.newest);
        for (part, _) in call.parts() {
            if let Part::Put(put, _) = part {
                self.written.insert((put.key.clone(), put.value.clone()));
            }
        }
    }

    fn returned(&mut self, call: &Invocation<'_>) -> Result<(), Finding> {
        let (Some(floor), Some((_, response))) = (self.floors.remove(&call.number), call.answer) else { return Ok(()) };
        let (revision, wrote) = (call.revision(), has_effect(response));
        if revision > 0 && is_linearizable(call.request) && revision - Revision::from(wrote) < floor {
            return Err(finding!("its response has revision {revision}")
                .but(Source::History, format!("{floor} was seen before it began")));
        }
        if let Some(other) = (wrote && revision > 0).then(|| self.owners.insert(revision, call.number)).flatten() {
            return Err(finding!("it wrote revision {revision}, and so did operation {other}").about(OpId(other)));
        }
        self.newest = self.newest.max(revision);
        for (part, _) in call.parts().into_iter().filter(|(_, is_certain)| *is_certain) {
            is_possible(part, revision)?;
            part.shown().iter().try_for_each(|kv| self.observe(kv.mod_revision, EventType::Put, &kv.key, &kv.value))?;
            match part {
                Part::Put(put, _) => self.observe(revision, EventType::Put, &put.key, &put.value)?,
                Part::Delete(it, Some(resp)) if it.range_end.is_empty() && resp.deleted > 0 => {
                    self.observe(revision, EventType::Delete, &it.key, &Bytes::new())?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn events(&mut self, events: &[Event], revision: Revision) -> Result<(), Finding> {
        for event in events {
            let KeyValue { key, value, mod_revision, .. } = event.kv.clone().unwrap_or_default();
            self.newest = self.newest.max(mod_revision);
            self.observe(revision.max(mod_revision), event.r#type(), &key, &value)?;
            event
                .prev_kv
                .iter()
                .try_for_each(|kv| self.observe(kv.mod_revision, EventType::Put, &kv.key, &kv.value))?;
        }
        Ok(())
    }

    fn observe(&mut self, revision: Revision, kind: EventType, key: &Bytes, value: &Bytes) -> Result<(), Finding> {
        let has = || format!("it saw the value {} for {}", shown(value), shown(key));
        if !key.is_empty() && !value.is_empty() && !self.written.contains(&(key.clone(), value.clone())) {
            return Err(finding!("{}, which no client had written", has()));
        }
        if revision > 0 && !key.is_empty() {
            match self.changes.entry((revision, kind.into(), key.clone())).or_default() {
                known if known.is_empty() => known.clone_from(value),
                known if value.is_empty() || known == value => {}
                known => {
                    return Err(finding!(
                        "{} in revision {revision}, where another client saw {}",
                        has(),
                        shown(known)
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Checks that some store could have returned this response at `revision`.
fn is_possible(part: Part<'_>, revision: Revision) -> Result<(), Finding> {
    let (range, most) = match part {
        Part::Range(it, _) => (KeyRange::new(&it.key, &it.range_end), it.limit),
        Part::Delete(it, _) => (KeyRange::new(&it.key, &it.range_end), 0),
        Part::Put(it, _) => (KeyRange::new(&it.key, &Bytes::new()), 0),
    };
    let mut seen = SortedSet::new();
    for kv in part.shown().iter().filter(|kv| !kv.key.is_empty()) {
        if !range.contains(&kv.key) || !seen.insert(&kv.key) || (1..seen.len() as i64).contains(&most) {
            return Err(finding!("its response has {} twice, or outside the requested range or limit", shown(&kv.key)));
        }
        if ![kv.create_revision, kv.mod_revision, revision].into_iter().filter(|it| *it != 0).is_sorted() {
            return Err(finding!("{} has a mod revision before its creation or after the response", shown(&kv.key)));
        }
    }
    Ok(())
}

struct Watcher<'a> {
    request: &'a WatchCreateRequest,
    /// The first revision that the watcher has yet to receive, or 0 if that is unknown.
    next: Revision,
    /// The events that it has received in the fragments of an incomplete response.
    got: Vec<Change>,
}

impl Watcher<'_> {
    fn receive(&mut self, response: &WatchResponse, claims: &Claims) -> Result<(), Finding> {
        let header = response.header.map_or(0, |header| header.revision);
        if response.created && self.next == 0 && header > 0 {
            self.next = header.saturating_add(1);
        }
        let change = |event: &Event| event.kv.as_ref().map(|kv| (kv.mod_revision, event.r#type, kv.key.clone()));
        self.got.extend(response.events.iter().map(|event| change(event).unwrap_or_default()));
        if response.created || response.canceled || response.fragment {
            return Ok(());
        }
        let (got, WatchCreateRequest { key, range_end, filters, .. }) = (std::mem::take(&mut self.got), self.request);
        if got.iter().any(|(revision, _, key)| *revision <= 0 || key.is_empty()) {
            self.next = 0;
            return Ok(());
        }
        // A filter has the same number as the event type that it excludes.
        let wants = |(_, kind, of): &Change| !filters.contains(kind) && KeyRange::new(key, range_end).contains(of);
        let said = |(revision, _, key): &Change| format!("the event of {} in revision {revision}", shown(key));
        let is_late =
            |at: usize| got[at].0 < self.next || (at > 0 && (got[at].0 < got[at - 1].0 || got[at] == got[at - 1]));
        if let Some(at) = (0..got.len()).find(|at| !wants(&got[*at]) || is_late(*at)) {
            return Err(finding!("it received {}, which is unrequested, repeated or out of order", said(&got[at])));
        }
        let last = got.last().map_or(header, |(revision, ..)| *revision);
        let first = if self.next > 0 { self.next } else { got.first().map_or(Revision::MAX, |change| change.0) };
        self.next = self.next.max(if last > 0 { last.saturating_add(1) } else { 0 });
        let known = claims.changes.range((first, 0, Bytes::new())..);
        let got = SortedSet::from_iter(&got);
        let missed = known.map(|(it, _)| it).take_while(|it| it.0 <= last).find(|it| wants(it) && !got.contains(it));
        missed.map_or(Ok(()), |missed| Err(finding!("it reached revision {last} but missed {}", said(missed))))
    }
}
