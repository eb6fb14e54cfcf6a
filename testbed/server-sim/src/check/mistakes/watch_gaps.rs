//! Finds a watch that a fault broke and that was resumed after events which it had not received.

use std::collections::BTreeMap;

use detcd_core::KeyRange;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_core::types::Revision;
use detcd_sim::history::{Nanos, WatcherId};

use super::Revisions;
use crate::program::operations::operations;
use crate::world::SECOND;

/// A client may watch first and read afterwards. It has this long for the read.
const READ_WITHIN: Nanos = SECOND;

struct Watcher {
    id: WatcherId,
    keys: KeyRange,
    /// The watcher's filters. Each has the same number as the event type that it excludes.
    filters: Vec<i32>,
    /// The first revision that the watcher has not received.
    next: Revision,
    is_created: bool,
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
}

impl WatchGaps {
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
        self.open.insert(
            id,
            Watcher { id, keys, filters: request.filters.clone(), next: request.start_revision, is_created: false },
        );
    }

    pub fn receive(&mut self, now: Nanos, id: WatcherId, response: &WatchResponse, revisions: &Revisions) {
        let Some(watcher) = self.open.get_mut(&id).filter(|_| !response.canceled) else {
            return self.close(id, response.compact_revision > 0);
        };
        if let Some(last) = super::kvs(&response.events).last() {
            watcher.next = last.mod_revision + 1;
        } else if response.created {
            watcher.is_created = true;
            if watcher.next == 0 {
                watcher.next = response.header.as_ref().map_or(0, |header| header.revision + 1);
            }
            let text = resume(&mut self.broken, watcher, revisions);
            self.gaps.extend(text.map(|text| Gap { keys: watcher.keys.clone(), due: now + READ_WITHIN, text }));
        }
    }

    pub fn close(&mut self, id: WatcherId, is_broken: bool) {
        self.broken.extend(self.open.remove(&id).filter(|watcher| is_broken && watcher.is_created));
    }

    pub fn take_due(&mut self, now: Nanos) -> impl Iterator<Item = String> {
        self.gaps.extract_if(.., move |gap| gap.due <= now).map(|gap| gap.text)
    }
}

/// Removes the watcher that `new` resumes from `broken`, and describes the events missed between the two, if any. A
/// member cannot know which of several watchers of the same keys is resumed. So this prefers one that leaves no gap,
/// and among those the one that is furthest behind.
fn resume(broken: &mut Vec<Watcher>, new: &Watcher, revisions: &Revisions) -> Option<String> {
    let first_missed = |old: &Watcher| {
        let events = revisions.range(old.next..new.next.max(old.next)).flat_map(|(_, events)| events.iter());
        let wanted = events.filter(|event| !new.filters.contains(&event.r#type));
        wanted.flat_map(|event| &event.kv).find(|kv| new.keys.contains(&kv.key))
    };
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
