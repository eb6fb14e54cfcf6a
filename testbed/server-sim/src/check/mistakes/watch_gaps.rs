//! Finds a watch that a fault broke and that was resumed after events which it had not received, or not at all.

use std::collections::BTreeMap;

use detcd_core::KeyRange;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::types::Revision;
use detcd_sim::history::{Nanos, WatcherId};

use super::Revisions;
use crate::host::world::SECOND;
use crate::operations::operations;

/// A client may watch first and read afterwards. It has this long for the read.
const READ_WITHIN: Nanos = SECOND;
/// For this long without a fault that hinders watches, a client may back off before it resumes one.
const RESUME_WITHIN: Nanos = 3 * SECOND;

struct Watcher {
    id: WatcherId,
    keys: KeyRange,
    /// The watcher's filters. Each has the same number as the event type that it excludes.
    filters: Vec<i32>,
    /// The first revision that the watcher has not received.
    next: Revision,
    is_created: bool,
    /// Whether a newer watcher has taken over since its last event. A stalled member sees a watch end only later.
    is_superseded: bool,
    /// The reading of [`WatchGaps::calm`] when it ended.
    ended_at: Nanos,
}

impl Watcher {
    /// Returns the first change before the revision `until` that the watcher wants and has not received.
    fn first_missed<'a>(&self, until: Revision, revisions: &'a Revisions) -> Option<&'a KeyValue> {
        let events = revisions.range(self.next..until.max(self.next)).flat_map(|(_, events)| events.iter());
        let wanted = events.filter(|event| !self.filters.contains(&event.r#type));
        wanted.flat_map(|event| &event.kv).find(|kv| self.keys.contains(&kv.key))
    }
}

struct Gap {
    keys: KeyRange,
    due: Nanos,
    text: String,
}

#[derive(Default)]
pub(super) struct WatchGaps {
    open: BTreeMap<WatcherId, Watcher>,
    /// The watchers that a fault or a compaction has ended, until they are resumed.
    broken: Vec<Watcher>,
    gaps: Vec<Gap>,
    /// The number of active faults that hinder watches, the time of its last change, and the calm time up to then.
    hindrances: (u32, Nanos, Nanos),
}

impl WatchGaps {
    /// Returns for how long, in total, no fault has hindered watches.
    fn calm(&self, now: Nanos) -> Nanos {
        let (active, since, before) = self.hindrances;
        before + if active == 0 { now - since } else { 0 }
    }

    pub fn hinder(&mut self, now: Nanos, is_active: bool) {
        let active = self.hindrances.0.saturating_add_signed(if is_active { 1 } else { -1 });
        self.hindrances = (active, now, self.calm(now));
    }

    /// Describes the watchers that are overdue to be resumed, and have missed an event.
    pub fn take_dead(&mut self, now: Nanos, revisions: &Revisions) -> Vec<String> {
        let calm = self.calm(now);
        let overdue = self.broken.drain(..).filter(|watcher| watcher.ended_at + RESUME_WITHIN <= calm);
        let describe = |old: Watcher| {
            let missed = old.first_missed(Revision::MAX, revisions)?;
            let (id, key, revision) = (old.id.0, missed.key.escape_ascii(), missed.mod_revision);
            Some(format!(
                "dead watch: watcher {id} ended and was never resumed; it misses the change of {key} at revision \
                 {revision}"
            ))
        };
        overdue.filter_map(describe).collect()
    }

    /// A client that reads the watched keys again does not depend on the missed events.
    pub fn invoke(&mut self, request: &Request) {
        for operation in operations(request) {
            let Op::RequestRange(range) = operation else { continue };
            let read = KeyRange::new(&range.key, &range.range_end);
            self.broken.retain(|watcher| !read.contains(watcher.keys.start()));
            self.gaps.retain(|gap| !read.contains(gap.keys.start()));
        }
    }

    pub fn open(&mut self, id: WatcherId, request: &WatchCreateRequest) {
        let keys = KeyRange::new(&request.key, &request.range_end);
        let (filters, next) = (request.filters.clone(), request.start_revision);
        let is_resumed = |old: &Watcher| next > 0 && (&old.keys, &old.filters, old.next) == (&keys, &filters, next);
        if !self.broken.iter().any(is_resumed) {
            self.open.values_mut().filter(|old| is_resumed(old)).for_each(|old| old.is_superseded = true);
        }
        self.open.insert(id, Watcher { id, keys, filters, next, is_created: false, is_superseded: false, ended_at: 0 });
    }

    pub fn receive(&mut self, now: Nanos, id: WatcherId, response: &WatchResponse, revisions: &Revisions) {
        let Some(watcher) = self.open.get_mut(&id).filter(|_| !response.canceled) else {
            return self.close(now, id, response.compact_revision > 0);
        };
        if let Some(last) = super::kvs(&response.events).last() {
            (watcher.next, watcher.is_superseded) = (last.mod_revision + 1, false);
        } else if response.created {
            watcher.is_created = true;
            if watcher.next == 0 {
                watcher.next = response.header.as_ref().map_or(0, |header| header.revision + 1);
            }
            let text = resume(&mut self.broken, watcher, revisions);
            self.gaps.extend(text.map(|text| Gap { keys: watcher.keys.clone(), due: now + READ_WITHIN, text }));
        }
    }

    pub fn close(&mut self, now: Nanos, id: WatcherId, is_broken: bool) {
        let watcher = self.open.remove(&id).filter(|it| is_broken && it.is_created && !it.is_superseded);
        let ended_at = self.calm(now);
        self.broken.extend(watcher.map(|watcher| Watcher { ended_at, ..watcher }));
    }

    pub fn take_due(&mut self, now: Nanos) -> impl Iterator<Item = String> {
        self.gaps.extract_if(.., move |gap| gap.due <= now).map(|gap| gap.text)
    }
}

/// Removes the watcher that `new` resumes from `broken`, and describes the events missed between the two, if any. A
/// member cannot know which of several watchers of the same keys is resumed. So this prefers one that leaves no gap,
/// and among those the one that is furthest behind.
fn resume(broken: &mut Vec<Watcher>, new: &Watcher, revisions: &Revisions) -> Option<String> {
    let first_missed = |old: &Watcher| old.first_missed(new.next, revisions);
    let alike = broken.iter().enumerate().filter(|(_, old)| old.keys == new.keys && old.filters == new.filters);
    let (index, _) = alike.min_by_key(|(_, old)| (first_missed(old).is_some(), old.next))?;
    let old = broken.remove(index);
    let (missed, old, start, new) = (first_missed(&old)?, old.id.0, new.next, new.id.0);
    let (key, revision) = (missed.key.escape_ascii(), missed.mod_revision);
    Some(format!(
        "watch gap: watcher {new} resumes watcher {old} at revision {start}, and misses the change of {key} at \
         revision {revision}"
    ))
}
