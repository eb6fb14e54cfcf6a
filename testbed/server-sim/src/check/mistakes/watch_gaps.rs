//! Finds a watch that a fault broke and that was resumed after events which it had not received, or not at all.

use detcd_core::KeyRange;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb::WatchResponse;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::types::Revision;
use detcd_sim::history::{Nanos, WatcherId};
use detcd_sim::sorted::SortedMap;

use super::{Served, names};
use crate::host::world::SECOND;
use crate::operations::operations;

/// A client may watch first and read afterwards. It has this long for the read.
pub(crate) const READ_WITHIN: Nanos = SECOND;
/// For this long without a fault that hinders watches, a client may back off before it resumes one.
pub(crate) const RESUME_WITHIN: Nanos = 3 * SECOND;

struct Gap {
    keys: KeyRange,
    due: Nanos,
    text: String,
}

#[derive(Default)]
pub(super) struct WatchGaps {
    /// For each open watcher, whether a newer one has taken over since its last event. A stalled member sees a watch
    /// end only later.
    open: SortedMap<WatcherId, bool>,
    /// The watchers that a fault or a compaction has ended, with [`WatchGaps::calm`] then, until they are resumed.
    broken: Vec<(WatcherId, Nanos)>,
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
    pub fn take_dead(&mut self, now: Nanos, served: &Served) -> Vec<String> {
        let calm = self.calm(now);
        let overdue = self.broken.drain(..).filter(|(_, ended_at)| ended_at + RESUME_WITHIN <= calm);
        let describe = |(id, _): (WatcherId, Nanos)| {
            let missed = first_missed(served, id, Revision::MAX)?;
            let watch = names::watch(&served.watches[&id]);
            Some(format!("dead watch: {watch} ended and was never resumed; it misses {missed}"))
        };
        overdue.filter_map(describe).collect()
    }

    /// A client that reads the watched keys again does not depend on the missed events.
    pub fn invoke(&mut self, request: &Request, served: &Served) {
        for operation in operations(request) {
            let Op::RequestRange(range) = operation else { continue };
            let read = KeyRange::new(&range.key, &range.range_end);
            self.broken.retain(|(id, _)| !read.contains(served.watches[id].keys.start()));
            self.gaps.retain(|gap| !read.contains(gap.keys.start()));
        }
    }

    pub fn open(&mut self, id: WatcherId, served: &Served) {
        let new = &served.watches[&id];
        let is_resumed = |id: &WatcherId| {
            let old = &served.watches[id];
            old.is_like(new) && old.next == new.from && (old.is_created || old.from > 0)
        };
        if !self.broken.iter().any(|(id, _)| is_resumed(id)) {
            self.open.iter_mut().for_each(|(id, is_superseded)| *is_superseded |= is_resumed(id));
        }
        self.open.insert(id, false);
    }

    pub fn receive(&mut self, now: Nanos, id: WatcherId, response: &WatchResponse, served: &Served) {
        let Some(is_superseded) = self.open.get_mut(&id).filter(|_| !response.canceled) else {
            return self.close(now, id, served);
        };
        if !response.events.is_empty() {
            *is_superseded = false;
        } else if response.created
            && let Some(text) = self.resume(id, served)
        {
            self.gaps.push(Gap { keys: served.watches[&id].keys.clone(), due: now + READ_WITHIN, text });
        }
    }

    pub fn close(&mut self, now: Nanos, id: WatcherId, served: &Served) {
        let is_broken = served.watches.get(&id).is_some_and(|watch| watch.is_created && watch.broken.is_some());
        if self.open.remove(&id) == Some(false) && is_broken {
            self.broken.push((id, self.calm(now)));
        }
    }

    pub fn take_due(&mut self, now: Nanos) -> impl Iterator<Item = String> {
        self.gaps.extract_if(.., move |gap| gap.due <= now).map(|gap| gap.text)
    }

    /// Removes the broken watcher that `id` resumes, and describes the events missed between the two, if any. A member
    /// cannot know which of several watchers of the same keys is resumed. So this prefers one that leaves no gap, and
    /// among those the one that is furthest behind.
    fn resume(&mut self, id: WatcherId, served: &Served) -> Option<String> {
        let new = &served.watches[&id];
        let broken = self.broken.iter().map(|(id, _)| &served.watches[id]).enumerate();
        let alike = broken.filter(|(_, old)| old.is_like(new));
        let (index, _) = alike.min_by_key(|(_, old)| (served.missed(old, new.next).next().is_some(), old.next))?;
        let (old, _) = self.broken.remove(index);
        let missed = first_missed(served, old, new.next)?;
        Some(format!("watch gap: {} was resumed at revision {}, and misses {missed}", names::watch(new), new.next))
    }
}

/// Describes the first change before the revision `until` that a watcher has missed.
fn first_missed(served: &Served, id: WatcherId, until: Revision) -> Option<String> {
    let (_, kv) = served.missed(&served.watches[&id], until).next()?;
    Some(format!("the change of {} at revision {}", names::quoted(&kv.key), kv.mod_revision))
}
