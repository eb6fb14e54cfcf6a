//! The invariants between the watchers, their streams, the index of their ranges, and the store.

use super::stream::{Stream, WatchId};
use super::{WatchHub, WatcherKey};
use crate::state_machine::StoreView;
use crate::types::StreamId;

impl WatchHub {
    /// Asserts that each watcher is either synced or scheduled, so that none can miss an event or be forgotten.
    /// Returns the number of watchers and streams.
    pub(crate) fn verify(&self, view: &StoreView) -> usize {
        assert!(self.cursor <= self.head && self.head <= view.revision(), "the cursor follows the store");
        assert!(self.unmatched.is_empty() || self.unmatched.end <= self.live.len(), "unmatched events are cached");
        let mut synced = 0;
        for (key, watcher) in &self.watchers {
            let stream = self.streams.get(&key.stream).expect("a watcher's stream is open");
            assert_eq!(watcher.lagging, stream.lagging.contains(key.id), "exactly the lagging watchers get turns");
            assert_ne!(watcher.lagging, self.interests.is_waiting(watcher, *key), "a synced watcher is indexed");
            assert!(watcher.next >= watcher.start, "a watcher gets no event before its start");
            assert!(watcher.next <= watcher.start.max(self.head + 1), "a watcher is not ahead of the store");
            assert!(!stream.ended.contains(&key.id), "a watcher that the server has canceled is gone");
            synced += usize::from(!watcher.lagging);
        }
        assert_eq!(self.interests.verify(), (self.watchers.len(), synced), "the index has nothing but the watchers");
        self.streams.iter().for_each(|(id, stream)| self.verify_stream(*id, stream));
        let lagging: usize = self.streams.values().map(|stream| stream.lagging.len()).sum();
        assert_eq!(lagging + synced, self.watchers.len(), "only watchers get turns");
        let ticking = self.streams.values().filter(|stream| stream.tick.is_some()).count();
        assert_eq!(ticking, self.ticks.len(), "only streams have progress timers");
        self.watchers.len() + self.streams.len()
    }

    fn verify_stream(&self, stream: StreamId, state: &Stream) {
        let key = |id| WatcherKey { stream, id };
        let watchers = self.watchers.range(key(WatchId::MIN)..=key(WatchId::MAX)).count();
        assert_eq!(state.watchers, watchers as u64, "a stream counts its watchers");
        let can_send = state.credit > 0 && state.is_pending();
        assert!(!can_send || self.ready.contains(stream), "a stream with credit and work gets turns");
        let mut listed = state.notified.iter().chain(state.future.iter().map(|(_, id)| id));
        assert!(listed.all(|id| self.watchers.contains_key(&key(*id))), "a stream's sets hold only its watchers");
        assert!(state.progress_due.is_subset(&state.notified), "only a watcher that asked is owed a notification");
        assert_eq!(state.tick.is_some(), !state.notified.is_empty(), "a stream has a timer while it needs one");
        assert!(state.tick.is_none_or(|at| self.ticks.contains(&(at, stream))), "a stream's timer is scheduled");
        let is_served = state.unfinished.as_ref().is_none_or(|it| state.lagging.contains(it.id));
        assert!(is_served, "a response is collected only for a lagging watcher");
    }
}
