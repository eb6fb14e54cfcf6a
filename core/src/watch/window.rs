//! A cached range of the event history, read once and shared by all watchers that need it.

use std::cell::{Cell, OnceCell};
use std::ops::Range;

use crate::state_machine::{Position, Record, StoreView};
use crate::types::Revision;
use crate::watch_message::SharedEvent;

/// The maximum number of revisions in a window, and so in a response. It is etcd's catch-up batch (contract, section
/// 1.2).
const WINDOW_REVISIONS_MAX: usize = 1000;

/// The events at a range of positions, which may start and end within a large revision. The cache never goes stale,
/// because history is immutable and readers check for compaction first.
#[derive(Debug)]
pub(super) struct Window {
    /// The window ends with the revision at which its events reach this size.
    bytes_max: usize,
    positions: Range<Position>,
    events: Vec<WindowEvent>,
    /// The total size of the cached events with previous values.
    previous_bytes: Cell<usize>,
}

/// An event in a window, cached with and without its previous value.
#[derive(Debug)]
pub(super) struct WindowEvent {
    pub record: Record,
    pub at: Position,
    pub is_delete: bool,
    bare: SharedEvent,
    /// The event with its previous value, built when the first watcher needs it.
    with_previous: OnceCell<SharedEvent>,
}

impl Window {
    /// Creates an empty window that holds about `bytes_max` bytes of events, and at least one revision.
    pub fn new(bytes_max: usize) -> Window {
        let (positions, events, previous_bytes) = Default::default();
        Window { bytes_max: bytes_max.max(1), positions, events, previous_bytes }
    }

    /// Empties the window if it keeps a value file readable.
    pub fn release_value_files(&mut self) {
        let has_file = |cached: &WindowEvent| cached.with_previous.get().unwrap_or(&cached.bare).reads_disk();
        if self.events.iter().any(has_file) {
            *self = Window::new(self.bytes_max);
        }
    }

    /// Returns whether the window contains the position `at`.
    pub fn covers(&self, at: Position) -> bool {
        self.positions.contains(&at)
    }

    /// Returns the first position after the window.
    pub fn end(&self) -> Position {
        self.positions.end
    }

    /// Returns the last revision that has no events after the window.
    pub fn last(&self) -> Revision {
        self.end().revision - 1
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
    pub fn revision_from(&self, first: Position) -> Range<usize> {
        let rest = self.since(first);
        let start = self.events.len() - rest.len();
        let of_first = rest.chunk_by(|a, b| a.at.revision == b.at.revision).next();
        start..start + of_first.map_or(0, <[WindowEvent]>::len)
    }

    /// Returns an event of this window as it is sent to a watcher, with the previous value if `prev_kv` is set. That
    /// form is cached for other watchers, up to twice the window's size.
    pub fn shared(&self, cached: &WindowEvent, prev_kv: bool, view: &StoreView) -> SharedEvent {
        // A compacted previous value is not sent, even if it is cached.
        if !prev_kv || cached.at.revision <= view.compacted() {
            return cached.bare.clone();
        }
        if let Some(with_previous) = cached.with_previous.get() {
            return with_previous.clone();
        }
        if cached.record.create_revision() == cached.at.revision {
            return cached.bare.clone();
        }
        let with_previous = SharedEvent::of_record(&cached.record, view.record_before(&cached.record));
        let bytes = self.previous_bytes.get() + with_previous.field_len();
        if bytes <= 2 * self.bytes_max && cached.with_previous.set(with_previous.clone()).is_ok() {
            self.previous_bytes.set(bytes);
        }
        with_previous
    }

    /// Returns the window's events from position `first` on.
    pub fn since(&self, first: Position) -> &[WindowEvent] {
        &self.events[self.events.partition_point(|cached| cached.at < first)..]
    }

    /// Reloads the window with the `records` of `view` at the `wanted` positions, up to its size limits. Those end it
    /// within a revision only after `part_events` events of that revision.
    pub fn load<'a>(
        &mut self,
        view: &StoreView,
        wanted: Range<Position>,
        records: impl Iterator<Item = &'a Record>,
        part_events: usize,
    ) {
        let first = wanted.start;
        assert!(first.revision >= view.compacted(), "compacted events are not read");
        assert!(first.revision <= view.revision(), "the future is not read");
        self.events.clear();
        self.previous_bytes.set(0);
        self.positions = first..wanted.end.min(Position::first_of(view.revision() + 1));
        let mut current = 0;
        let mut current_start = 0;
        let mut revisions = 0;
        let mut bytes = 0;
        for record in records.take_while(|record| record.at() < wanted.end) {
            let at = record.at();
            assert!(at >= first && at.revision >= current, "events come in order");
            if at.revision != current {
                if revisions == WINDOW_REVISIONS_MAX || bytes >= self.bytes_max {
                    self.positions.end = Position::first_of(at.revision);
                    break;
                }
                current = at.revision;
                current_start = self.events.len();
                revisions += 1;
            } else if self.events.len() - current_start >= part_events {
                self.positions.end = at;
                break;
            }
            let bare = SharedEvent::of_record(record, None);
            let with_previous = OnceCell::new();
            bytes += bare.field_len();
            let is_delete = record.is_tombstone();
            self.events.push(WindowEvent { record: record.clone(), at, is_delete, bare, with_previous });
        }
        assert!(self.covers(first), "a window covers at least one position");
    }
}
