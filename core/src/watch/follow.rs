//! Advances the hub's cursor to the store's revision, and finds the watchers of each event.

use std::collections::VecDeque;

use super::budget::Budget;
use super::{WatchHub, WatcherKey};
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::state_machine::{Position, StoreView};
use crate::types::Revision;

/// The `announced` queue keeps its allocation up to this capacity. A larger one is freed when it is empty.
const ANNOUNCED_KEPT: usize = 4096;

/// A watcher that matches an event at the cursor, and has yet to be marked as lagging.
#[derive(Clone, Copy, Debug)]
pub(super) struct Announced {
    revision: Revision,
    is_delete: bool,
    watcher: WatcherKey,
}

impl WatchHub {
    /// Advances the cursor towards the store's revision, and marks the watchers of the events that it passes as
    /// lagging.
    ///
    /// All watchers of an event are listed at once, and then marked in slices before the next event is looked up. Until
    /// the last one is marked, the cursor stays where it is and no progress notification is sent.
    pub(super) fn follow(&mut self, view: &StoreView, budget: &mut Budget, out: &mut Outputs) {
        loop {
            self.announce_some(budget);
            if budget.is_spent() || self.has_arrived() {
                break;
            }
            match self.unmatched.next() {
                Some(index) => {
                    self.find(index);
                    budget.spend_events(1);
                }
                None => self.move_on(view, out),
            }
        }
        if !self.announced.is_empty() {
            out.mark(Mark::WatchersInSlices);
        }
    }

    /// Moves the cursor to the next revision with events, or to the end of the window if it has none. If the window
    /// ended within the cursor's revision, continues with that one.
    fn move_on(&mut self, view: &StoreView, out: &mut Outputs) {
        assert!(self.announced.is_empty() && self.unmatched.is_empty(), "a revision's watchers are marked first");
        let first = self.continues_at.take().unwrap_or(Position::first_of(self.cursor + 1));
        let retained = self.retained.view_of(first.revision, view);
        let view = retained.as_ref().unwrap_or(view);
        if first.revision < view.compacted() {
            out.mark(Mark::WatchedStoreJumped);
            self.retained.release(out);
            return self.skip_compacted(first.revision, view.compacted());
        }
        if !self.live.covers(first) {
            self.live.load(view, first..Position::first_of(self.head + 1), view.records_from(first), self.slice_events);
        }
        let met = self.live.revision_from(first);
        self.cursor = self.live.events()[met.clone()].first().map_or(self.live.last(), |cached| cached.at.revision);
        self.continues_at = Some(self.live.end()).filter(|end| end.revision == self.cursor);
        self.unmatched = met;
        assert!((first.revision..=self.head).contains(&self.cursor), "the cursor advances, and not past the store");
    }

    /// Returns the first position whose event has not been looked up in the index.
    pub(super) fn first_unmatched(&self) -> Position {
        let in_window = self.unmatched.clone().next().map(|index| self.live.events()[index].at);
        in_window.or(self.continues_at).unwrap_or(Position::first_of(self.cursor + 1))
    }

    /// Lists the synced watchers that match the event at `index` of the live window.
    fn find(&mut self, index: usize) {
        let WatchHub { live, interests, announced, .. } = self;
        let event = &live.events()[index];
        let revision = event.at.revision;
        let is_delete = event.is_delete;
        interests.match_event(event.record.key(), event.at, is_delete, &mut |watcher| {
            announced.push_back(Announced { revision, is_delete, watcher });
        });
    }

    /// Marks listed watchers as lagging if they still exist, are synced and want the event, until the budget is spent.
    fn announce_some(&mut self, budget: &mut Budget) {
        while !budget.is_spent()
            && let Some(Announced { revision, is_delete, watcher: key }) = self.announced.pop_front()
        {
            budget.spend_events(1);
            if let Some(watcher) = self.watchers.get_mut(&key)
                && !watcher.lagging
                && revision >= watcher.next
                && !watcher.filters(is_delete)
            {
                watcher.next = revision;
                self.fall_behind(key);
            }
        }
        if self.announced.is_empty() && self.announced.capacity() > ANNOUNCED_KEPT {
            self.announced = VecDeque::new();
        }
    }

    /// Moves the cursor past compacted revisions. Watchers that needed one of them become lagging, and are canceled
    /// when they are served.
    fn skip_compacted(&mut self, first: Revision, compacted: Revision) {
        let lost: Vec<_> = self
            .watchers
            .iter_mut()
            .filter(|(_, watcher)| !watcher.lagging && watcher.next < compacted)
            .map(|(key, watcher)| {
                watcher.next = watcher.next.max(first);
                *key
            })
            .collect();
        for key in lost {
            self.fall_behind(key);
        }
        self.cursor = compacted - 1;
    }

    /// Marks a synced watcher as lagging at its `next` revision.
    fn fall_behind(&mut self, key: WatcherKey) {
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        watcher.lagging = true;
        assert!(watcher.next <= self.head, "a watcher lags only at a revision that exists");
        self.interests.lag(watcher, key);
        self.streams.get_mut(&key.stream).expect("a watcher's stream is open").lagging.insert(key.id);
        self.refresh(key.stream);
    }
}
