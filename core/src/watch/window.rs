//! A cached range of the event history, read once and shared by all watchers that need it.

use std::cell::{Cell, OnceCell};
use std::ops::Range;

use crate::proto::mvccpb::event::EventType;
use crate::proto::mvccpb::{Event, KeyValue};
use crate::state_machine::StoreView;
use crate::types::Revision;
use crate::watch_message::SharedEvent;

/// A window has at most this many revisions, and so has a response: etcd's batch in a catch-up (contract, section 1.2).
const WINDOW_REVISIONS_MAX: usize = 1000;
/// A window ends with the revision that makes it this long, in bytes of events.
const WINDOW_BYTES: usize = 256 << 10;

/// Events with previous values are kept for all their watchers as long as they are not longer than this together.
const PREVIOUS_BYTES_MAX: usize = 2 * WINDOW_BYTES;

/// All events of the revisions `first..=last`. The cache never goes stale, because history is immutable and readers
/// check for compaction first.
#[derive(Debug, Default)]
pub(super) struct Window {
    first: Revision,
    last: Revision,
    events: Vec<WindowEvent>,
    /// How many bytes of events with previous values are kept.
    previous_bytes: Cell<usize>,
}

/// An event in a window, cached with and without its previous value.
#[derive(Debug)]
pub(super) struct WindowEvent {
    bare: SharedEvent,
    /// With the previous value; made when the first watcher wants it.
    with_previous: OnceCell<SharedEvent>,
}

impl WindowEvent {
    fn new(event: Event) -> WindowEvent {
        WindowEvent { bare: SharedEvent::new(bare(event)), with_previous: OnceCell::new() }
    }

    /// The event, without a previous value.
    pub fn event(&self) -> &Event {
        self.bare.event()
    }

    /// Returns the event for a watcher, with the previous value if `prev_kv` is set. That form is cached for other
    /// watchers while `kept_bytes` stays within its limit.
    fn shared(&self, prev_kv: bool, view: &StoreView, kept_bytes: &Cell<usize>) -> SharedEvent {
        // Who comes when the previous value is compacted away does not get it, whoever got it before.
        let was_compacted = revision_of(self.event()) <= view.compacted();
        if !prev_kv || is_create(self.event()) || was_compacted {
            return self.bare.clone();
        }
        if let Some(with_previous) = self.with_previous.get() {
            return with_previous.clone();
        }
        let mut event = self.event().clone();
        event.prev_kv = event.kv.as_ref().and_then(|kv| view.value_before(&kv.key, kv.mod_revision));
        let with_previous = SharedEvent::new(event);
        let bytes = kept_bytes.get() + with_previous.field_len();
        if bytes <= PREVIOUS_BYTES_MAX && self.with_previous.set(with_previous.clone()).is_ok() {
            kept_bytes.set(bytes);
        }
        with_previous
    }
}

impl Window {
    /// Returns whether the window contains `revision`.
    pub fn covers(&self, revision: Revision) -> bool {
        revision >= self.first && revision <= self.last
    }

    /// Returns the last revision in the window.
    pub fn last(&self) -> Revision {
        self.last
    }

    /// Returns the number of events in the window.
    pub fn len(&self) -> usize {
        self.events.len()
    }

    /// Returns all events in the window.
    pub fn events(&self) -> &[WindowEvent] {
        &self.events
    }

    /// Returns the indexes of the events of the first revision from `first` on that has any; empty if there is none.
    pub fn revision_from(&self, first: Revision) -> Range<usize> {
        let rest = self.since(first);
        let start = self.events.len() - rest.len();
        let of_first = rest.chunk_by(|a, b| revision_of(a.event()) == revision_of(b.event())).next();
        start..start + of_first.map_or(0, <[WindowEvent]>::len)
    }

    /// Returns an event of this window as it is sent to a watcher, with the previous value if `prev_kv` is set.
    pub fn shared(&self, cached: &WindowEvent, prev_kv: bool, view: &StoreView) -> SharedEvent {
        cached.shared(prev_kv, view, &self.previous_bytes)
    }

    /// Returns the window's events from revision `first` on.
    pub fn since(&self, first: Revision) -> &[WindowEvent] {
        let skip = self.events.partition_point(|cached| revision_of(cached.event()) < first);
        &self.events[skip..]
    }

    /// Reloads the window from revision `first`, which must be readable, up to its size limits or the store's revision.
    pub fn load(&mut self, view: &StoreView, first: Revision) {
        assert!(first >= view.compacted(), "compacted events are not read");
        assert!(first <= view.revision(), "the future is not read");
        self.events.clear();
        self.previous_bytes.set(0);
        self.first = first;
        self.last = view.revision();
        let (mut current, mut revisions, mut bytes) = (0, 0, 0);
        for event in view.events_since(first) {
            let revision = revision_of(&event);
            assert!(revision >= current.max(first), "events come in order");
            if revision != current {
                if revisions == WINDOW_REVISIONS_MAX || bytes >= WINDOW_BYTES {
                    self.last = revision - 1;
                    break;
                }
                current = revision;
                revisions += 1;
            }
            let cached = WindowEvent::new(event);
            bytes += cached.bare.field_len();
            self.events.push(cached);
        }
        assert!(self.covers(first) && current <= self.last, "a window holds whole revisions, and at least one");
        assert!(self.last == view.revision() || self.is_full(), "a window ends early only when it is full");
    }

    /// Returns whether the window has reached one of its size limits. Takes time linear in its events.
    fn is_full(&self) -> bool {
        let revisions = self.events.chunk_by(|a, b| revision_of(a.event()) == revision_of(b.event())).count();
        let bytes: usize = self.events.iter().map(|cached| cached.bare.field_len()).sum();
        revisions == WINDOW_REVISIONS_MAX || bytes >= WINDOW_BYTES
    }
}

/// The revision of an event.
pub(super) fn revision_of(event: &Event) -> Revision {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

/// The key of an event.
pub(super) fn key_of(event: &Event) -> &[u8] {
    event.kv.as_ref().map_or(&[], |kv| &kv.key)
}

/// Whether an event deletes its key.
pub(super) fn is_delete(event: &Event) -> bool {
    event.r#type == EventType::Delete as i32
}

/// Whether an event puts a key that was absent, so that there is no previous value.
pub(super) fn is_create(event: &Event) -> bool {
    !is_delete(event) && event.kv.as_ref().is_some_and(|kv| kv.create_revision == kv.mod_revision)
}

/// An event as a client gets it: a deletion has key and revision only, and nothing has a previous value unless the
/// watcher asked for it (contract, section 1.2).
fn bare(mut event: Event) -> Event {
    event.prev_kv = None;
    if is_delete(&event) {
        let revision = revision_of(&event);
        let key = event.kv.take().map(|kv| kv.key).unwrap_or_default();
        event.kv = Some(KeyValue { key, mod_revision: revision, ..KeyValue::default() });
    }
    event
}
