//! Sends events to lagging watchers, round-robin.

use std::ops::Range;

use prost::Message;

use super::budget::Budget;
use super::interests::Latest;
use super::stream::{WatchId, Watcher};
use super::window::Window;
use super::{NO_WATCHER, SharedEvent, WatchHub, WatchMessage, WatcherKey, response};
use crate::contract::Status;
use crate::effect::{Effect, Outputs};
use crate::key_range::KeyRange;
use crate::mark::Mark;
use crate::proto::etcdserverpb::{ResponseHeader, WatchResponse};
use crate::state_machine::{Position, StoreView};
use crate::types::{Revision, StreamId};

/// A watcher may always follow the versions of this many keys. It may follow more, up to a slice of work, if that costs
/// no more than the events that it has skipped.
const NARROW_KEYS: usize = 64;
/// The cost, in events, of finding the first version of a key to send.
const SEEK_EVENTS: usize = 4;
/// A watcher of a range scans the shared history as long as it wants at least one in this many events.
const SPARSE_RATIO: usize = 8;

/// The events of one turn of a watcher.
#[derive(Debug, Default)]
pub(super) struct Gathered {
    pub events: Vec<SharedEvent>,
    /// Their encoded size.
    bytes: usize,
    /// With these events, the watcher has everything up to this revision.
    through: Revision,
}

/// A response that has only the first events of its revision so far.
#[derive(Debug)]
pub(super) struct Unfinished {
    pub id: WatchId,
    pub gathered: Gathered,
    /// The position at which to continue.
    rest: Position,
    /// Whether the events have previous values. If a compaction removes those, the response is started again.
    has_previous: bool,
}

/// The responses of one turn of a stream.
struct Batch {
    messages: Vec<WatchMessage>,
    bytes: usize,
    /// No response is started from this size on.
    bytes_max: usize,
    /// The watcher that has ended the turn, because it may not read its events.
    denied: Option<(WatcherKey, Status)>,
}

impl Batch {
    fn push(&mut self, message: WatchMessage) {
        self.bytes += message.encoded_len();
        self.messages.push(message);
    }

    fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }
}

impl WatchHub {
    /// Marks a lagging watcher as synced, once its `next` revision has passed the cursor.
    fn catch_up(&mut self, key: WatcherKey) {
        let watcher = self.watchers.get_mut(&key).expect("the watcher exists");
        assert!(watcher.lagging, "only a lagging watcher catches up");
        watcher.lagging = false;
        self.interests.wait(watcher, key);
        self.streams.get_mut(&key.stream).expect("a watcher's stream is open").remove_lagging(key.id);
    }

    /// Serves the streams that have credit and pending work, round-robin, until the budget is spent.
    pub(super) fn deliver(
        &mut self,
        view: &StoreView,
        header: &ResponseHeader,
        budget: &mut Budget,
        out: &mut Outputs,
    ) {
        let mut idle = 0;
        while !budget.is_spent() && idle < self.ready.len() {
            let stream = self.ready.turn().expect("somebody is ready");
            let credit = usize::try_from(self.streams[&stream].credit).unwrap_or(0);
            let mut batch =
                Batch { messages: Vec::new(), bytes: 0, bytes_max: self.batch_bytes.min(credit), denied: None };
            let moved = self.serve(stream, view, header, budget, out, &mut batch);
            idle = if moved { 0 } else { idle + 1 };
            if !batch.messages.is_empty() {
                out.effects.push(Effect::Push { stream, batch: batch.messages });
            }
            if let Some((key, why)) = batch.denied {
                self.revoke(key, why, header, out);
            }
            self.refresh(stream);
        }
    }

    /// Sends about one batch of responses on a stream, as far as its credit allows. Returns whether it made progress.
    fn serve(
        &mut self,
        stream: StreamId,
        view: &StoreView,
        header: &ResponseHeader,
        budget: &mut Budget,
        out: &mut Outputs,
        batch: &mut Batch,
    ) -> bool {
        let has_arrived = self.has_arrived();
        let unmatched = self.first_unmatched();
        let mut moved = false;
        while !batch.is_full() && !budget.is_spent() {
            let old_bytes = batch.bytes;
            let state = self.streams.get_mut(&stream).expect("a stream with a turn is open");
            if let Some(reply) = state.control.pop_front() {
                batch.push(reply.into());
            } else if let Some(id) = state.turn() {
                if self.watchers[&WatcherKey { stream, id }].next >= unmatched.revision {
                    // The index does not know yet where the watcher's events in this revision end.
                    budget.spend_events(1);
                    break;
                }
                let key = WatcherKey { stream, id };
                if let Err(why) = self.check_access(key, view) {
                    budget.spend_events(1);
                    batch.denied = Some((key, why));
                    return true;
                }
                self.advance(key, view, header, budget, out, batch);
            } else if has_arrived && state.is_pending() {
                self.send_progress(stream, header, batch);
            } else {
                break;
            }
            moved = true;
            let bytes = batch.bytes - old_bytes;
            budget.spend_bytes(bytes);
            let state = self.streams.get_mut(&stream).expect("a stream with a turn is open");
            state.credit = state.credit.saturating_sub(i64::try_from(bytes).unwrap_or(i64::MAX));
            if state.credit <= 0 && state.is_pending() {
                out.mark(Mark::WatchWaitsForCredit);
            }
            budget.has_used_up_credit |= state.credit <= 0;
            if state.unfinished.is_some() {
                // Other streams get their turn while this part of the revision is cached, and so share its events.
                break;
            }
        }
        moved
    }

    /// Advances a lagging watcher: sends its next events if there are any, or cancels it if they are compacted.
    fn advance(
        &mut self,
        key: WatcherKey,
        view: &StoreView,
        header: &ResponseHeader,
        budget: &mut Budget,
        out: &mut Outputs,
        batch: &mut Batch,
    ) {
        let watcher = self.watchers.get_mut(&key).expect("a laggard exists");
        assert!(watcher.lagging && watcher.next <= self.cursor, "a laggard is behind the cursor");
        let retained = self.retained.view_of(watcher.next, view).filter(|_| watcher.next > watcher.compacted);
        let view = retained.as_ref().unwrap_or(view);
        if watcher.next < view.compacted() {
            self.forget(key);
            self.streams.get_mut(&key.stream).expect("the stream is open").remember_ended(key.id);
            out.mark(Mark::WatchCompacted);
            let compact_revision = view.compacted();
            let canceled = WatchResponse { canceled: true, compact_revision, ..response(header, 0, key.id) };
            batch.push(canceled.into());
            return;
        }
        let responses_max = budget.responses_left();
        let Some(gathered) = self.collect(key, view, budget, out) else { return };
        let watcher = self.watchers.get_mut(&key).expect("a laggard exists");
        assert!(gathered.through >= watcher.next, "a turn moves a laggard");
        assert!(gathered.through <= self.cursor, "nobody overtakes the cursor");
        watcher.next = gathered.through + 1;
        if !gathered.events.is_empty() {
            watcher.quiet = false;
            let stream = self.streams.get_mut(&key.stream).expect("the stream is open");
            stream.progress_due.remove(&key.id);
            let backlog_end = watcher.created_at.max(stream.backlog_end).min(gathered.through);
            let limit = if watcher.fragment { self.fragment_bytes } else { usize::MAX };
            for (number, (revision, events)) in split_responses(gathered.events, backlog_end).enumerate() {
                if number == responses_max || batch.is_full() {
                    watcher.next = revision;
                    break;
                }
                // `collect` has charged for the first.
                budget.spend_events(number.min(1));
                let whole = WatchMessage::new(response(header, revision, key.id), events);
                whole.cut(limit, |fragment| batch.push(fragment));
            }
        }
        if watcher.next > self.cursor {
            self.catch_up(key);
        }
    }

    /// Collects a lagging watcher's next events. Returns `None` if its revision needs further turns.
    fn collect(
        &mut self,
        key: WatcherKey,
        view: &StoreView,
        budget: &mut Budget,
        out: &mut Outputs,
    ) -> Option<Gathered> {
        let matched = self.first_unmatched().revision - 1;
        let watcher = self.watchers.get_mut(&key).expect("a laggard exists");
        let stream = self.streams.get_mut(&key.stream).expect("the stream is open");
        let has_previous = watcher.prev_kv && watcher.next > view.compacted();
        let stale = stream.unfinished.take_if(|unfinished| unfinished.has_previous != has_previous);
        self.abandoned.extend(stale.map(|stale| stale.gathered.events));
        let (from, mut gathered) = match stream.unfinished.take() {
            Some(unfinished) => (unfinished.rest, unfinished.gathered),
            None => (Position::first_of(watcher.next), Gathered::default()),
        };
        let Latest { start, end } = self.interests.latest(&watcher.range);
        let from = if from.revision == start.revision { from.max(start) } else { from };
        if from >= end {
            budget.spend_events(1);
            return Some(Gathered { through: matched, ..gathered });
        }
        let keys_max = keys_to_follow_max(watcher, self.slice_events);
        // Returns the last revision of which a window has all the watcher's events.
        let last_of = |window: &Window| {
            let has_all = end <= window.end() && end.revision <= view.revision();
            if has_all { matched } else { window.last().min(view.revision()) }
        };
        let window = if self.live.covers(from) && (last_of(&self.live) >= from.revision || keys_max == 0) {
            &self.live
        } else if self.narrow.covers(from) && self.narrow_range.as_ref() == Some(&watcher.range) {
            &self.narrow
        } else if keys_max > 0
            && let Some((keys, records)) = view.records_in(&watcher.range, from, keys_max)
        {
            out.mark(Mark::WatchCaughtUp);
            out.mark(Mark::WatchCaughtUpByKey);
            self.narrow.load(view, from..Position::first_of(self.head + 1), records, self.slice_events);
            self.narrow_range = Some(watcher.range.clone());
            budget.spend_events(keys.max(1) * SEEK_EVENTS + self.narrow.len());
            &self.narrow
        } else {
            if !self.history.covers(from) {
                out.mark(Mark::WatchCaughtUp);
                self.history.load(view, from..end, view.records_from(from), self.slice_events);
                budget.spend_events(self.history.len());
            }
            budget.spend_events(keys_max);
            &self.history
        };
        // A stream may exceed its credit only to finish the current revision.
        let bytes_max = self.batch_bytes.min(usize::try_from(stream.credit).unwrap_or(0));
        let before = gathered.events.len();
        let last = last_of(window);
        // A revision that has taken several turns is sent alone, because splitting it off would copy it.
        gathered.through = if before > 0 { from.revision } else { last.clamp(from.revision, matched) };
        let examined = gather(watcher, window, from..end, bytes_max, view, &mut gathered);
        budget.spend_events(1 + examined.max(before.min(1)));
        let passed = examined.max(usize::try_from(gathered.through.min(end.revision) - from.revision).unwrap_or(0));
        let is_sparse = passed > SPARSE_RATIO * (gathered.events.len() - before);
        watcher.skipped_events = if is_sparse { watcher.skipped_events.saturating_add(passed) } else { 0 };
        if last < from.revision {
            out.mark(Mark::RevisionInSlices);
            stream.unfinished = Some(Unfinished { id: key.id, gathered, rest: window.end(), has_previous });
            return None;
        }
        Some(gathered)
    }

    /// Sends one progress notification, for a watcher or for the whole stream. No watcher of the stream may be lagging.
    fn send_progress(&mut self, stream: StreamId, header: &ResponseHeader, batch: &mut Batch) {
        assert!(self.has_arrived(), "progress is sent only when the cursor has reached the store");
        let state = self.streams.get_mut(&stream).expect("a stream with a turn is open");
        assert!(state.control.is_empty() && state.lagging.is_empty(), "progress is sent after all other responses");
        if let Some(id) = state.progress_due.pop_first() {
            let watcher = &self.watchers[&WatcherKey { stream, id }];
            assert!(!watcher.lagging, "only a synced watcher has made progress");
            if watcher.start <= self.head {
                batch.push(response(header, self.head, id).into());
            }
        } else {
            state.progress_asked = false;
            if state.watchers > 0 && !state.waits_for_the_future(self.head) {
                batch.push(response(header, self.head, NO_WATCHER).into());
            }
        }
    }
}

/// Splits events into one response for those up to `backlog_end`, and one for each later revision. Yields each with the
/// revision for its header.
fn split_responses(
    events: Vec<SharedEvent>,
    backlog_end: Revision,
) -> impl Iterator<Item = (Revision, Vec<SharedEvent>)> {
    let mut events = events.into_iter();
    std::iter::from_fn(move || {
        let rest = events.as_slice();
        let revision = rest.first()?.revision().max(backlog_end);
        // This takes O(1) for a revision that was collected over many slices, because it keeps its allocation.
        if rest.last()?.revision() <= revision {
            return Some((revision, std::mem::take(&mut events).collect()));
        }
        let count = rest.iter().take_while(|event| event.revision() <= revision).count();
        Some((revision, events.by_ref().take(count).collect()))
    })
}

/// Returns the most keys whose versions a watcher may follow, instead of scanning the shared history.
fn keys_to_follow_max(watcher: &Watcher, slice_events: usize) -> usize {
    match watcher.range {
        KeyRange::One(_) => 1,
        _ if watcher.skipped_events == 0 => 0,
        _ => (watcher.skipped_events / SEEK_EVENTS).min(slice_events).max(NARROW_KEYS),
    }
}

/// Adds a watcher's events at `positions` of a window, up to the revision `gathered.through`. Lowers that if the
/// response reaches `bytes_max` earlier. Returns the number of events examined.
fn gather(
    watcher: &Watcher,
    window: &Window,
    positions: Range<Position>,
    bytes_max: usize,
    view: &StoreView,
    gathered: &mut Gathered,
) -> usize {
    let from = positions.start;
    assert!(window.covers(from), "the window has the watcher's next position");
    let mut examined = 0;
    let mut current = from.revision;
    for cached in window.since(from) {
        let revision = cached.at.revision;
        if revision > gathered.through || cached.at >= positions.end {
            break;
        }
        examined += 1;
        if !watcher.wants(cached) {
            continue;
        }
        if revision != current && gathered.bytes >= bytes_max {
            gathered.through = revision - 1;
            break;
        }
        current = revision;
        let event = window.shared(cached, watcher.prev_kv, view);
        gathered.bytes += event.field_len();
        gathered.events.push(event);
    }
    examined
}
