//! An index from keys to watchers, which finds the synced watchers of an event without scanning the others.
//! It also records where the latest events of each range are, so that a watcher reads no more than those.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::WatcherKey;
use super::span::Span;
use super::span_map::SpanMap;
use super::stream::{WatchId, Watcher};
use crate::key_range::KeyRange;
use crate::state_machine::Position;
use crate::types::{Revision, StreamId};

/// The key ranges of all watchers, each with the set of its synced watchers.
#[derive(Debug, Default)]
pub(super) struct Interests {
    keys: BTreeMap<Bytes, Interest>,
    spans: SpanMap<Interest>,
}

/// The watchers of one range.
#[derive(Debug, Default)]
struct Interest {
    /// How many there are, synced or not; the range stays as long as it has one.
    watchers: u64,
    /// Those that wait for the next event, so sorted that an event visits only those that want it.
    synced: BTreeSet<(Wanted, Revision, WatcherKey)>,
    latest: Cell<Latest>,
}

/// The events that pass a watcher's filters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Wanted {
    All,
    Puts,
    Deletions,
    None,
}

fn entry(watcher: &Watcher, key: WatcherKey) -> (Wanted, Revision, WatcherKey) {
    let wanted = match (watcher.no_put, watcher.no_delete) {
        (false, false) => Wanted::All,
        (false, true) => Wanted::Puts,
        (true, false) => Wanted::Deletions,
        (true, true) => Wanted::None,
    };
    (wanted, watcher.start, key)
}

/// Bounds on the latest events of a range, among those that the hub's cursor has passed. The range has none from `end`
/// on, and none before `start` in the revision of `start`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Latest {
    pub start: Position,
    pub end: Position,
}

impl Interest {
    fn record(&self, at: Position) {
        let Latest { start, end } = self.latest.get();
        let continues = start < end && start.revision == at.revision;
        self.latest.set(Latest { start: if continues { start } else { at }, end: at.next() });
    }
}

impl Interests {
    /// Adds a watcher of `range`, not synced yet. `unmatched` is the first position that the cursor has not passed.
    pub fn add(&mut self, range: &KeyRange, unmatched: Position) {
        let interest = match Span::of(range) {
            None => self.keys.entry(range.start().clone()).or_default(),
            Some(span) => self.spans.get_or_insert(span),
        };
        if interest.watchers == 0 {
            interest.latest.set(Latest { start: Position::first_of(unmatched.revision), end: unmatched });
        }
        interest.watchers += 1;
    }

    /// Takes out a watcher, synced or not.
    pub fn remove(&mut self, watcher: &Watcher, key: WatcherKey) {
        let range = &watcher.range;
        let interest = self.interest(range);
        interest.synced.remove(&entry(watcher, key));
        interest.watchers -= 1;
        if interest.watchers == 0 {
            assert!(interest.synced.is_empty(), "only watchers of a range are synced in it");
            match Span::of(range) {
                None => drop(self.keys.remove(range.start())),
                Some(span) => self.spans.remove(&span),
            }
        }
    }

    /// Marks a watcher as synced, so that the next event in the range finds it.
    pub fn wait(&mut self, watcher: &Watcher, key: WatcherKey) {
        let fresh = self.interest(&watcher.range).synced.insert(entry(watcher, key));
        assert!(fresh, "a watcher that waits does not begin to wait");
    }

    /// Marks a watcher as lagging, so that further events skip it.
    pub fn lag(&mut self, watcher: &Watcher, key: WatcherKey) {
        let waited = self.interest(&watcher.range).synced.remove(&entry(watcher, key));
        assert!(waited, "only a watcher that waits can fall behind");
    }

    /// Records the event of `key` at position `at`, and calls `found` for each synced watcher that wants it.
    pub fn match_event(&self, key: &[u8], at: Position, is_delete: bool, found: &mut impl FnMut(WatcherKey)) {
        const FIRST: WatcherKey = WatcherKey { stream: StreamId(0), id: WatchId::MIN };
        let mut visit = |interest: &Interest| {
            interest.record(at);
            for wanted in [Wanted::All, if is_delete { Wanted::Deletions } else { Wanted::Puts }] {
                let started = interest.synced.range((wanted, 0, FIRST)..(wanted, at.revision + 1, FIRST));
                started.for_each(|(_, _, watcher)| found(*watcher));
            }
        };
        self.keys.get(key).into_iter().for_each(&mut visit);
        self.spans.containing(key, &mut visit);
    }

    /// Returns where the latest events of a watched range are.
    pub fn latest(&mut self, range: &KeyRange) -> Latest {
        self.interest(range).latest.get()
    }

    /// Returns whether a watcher is listed as synced.
    pub fn is_waiting(&self, watcher: &Watcher, key: WatcherKey) -> bool {
        let own = entry(watcher, key);
        let mut is_found = self.keys.get(watcher.range.start()).is_some_and(|it| it.synced.contains(&own));
        self.spans.containing(watcher.range.start(), &mut |it| is_found |= it.synced.contains(&own));
        is_found
    }

    /// Asserts that each range has a watcher. Returns the number of all watchers, and of the synced ones.
    pub fn verify(&self) -> (usize, usize) {
        let mut watchers = 0;
        let mut synced = 0;
        let mut count = |interest: &Interest| {
            assert!(interest.watchers > 0, "a range without watchers is removed");
            watchers += interest.watchers as usize;
            synced += interest.synced.len();
        };
        self.keys.values().for_each(&mut count);
        self.spans.verify(&mut count);
        (watchers, synced)
    }

    fn interest(&mut self, range: &KeyRange) -> &mut Interest {
        match Span::of(range) {
            None => self.keys.get_mut(range.start()),
            Some(span) => self.spans.get_mut(&span),
        }
        .expect("a watcher's range is known")
    }
}
