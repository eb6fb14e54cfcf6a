//! The hub's state for one watch stream and one watcher. It holds no events, except for the one response
//! that a stream is collecting.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::deliver::Unfinished;
use super::round_robin::RoundRobin;
use super::window::WindowEvent;
use crate::contract::Caller;
use crate::key_range::KeyRange;
use crate::proto::etcdserverpb::WatchResponse;
use crate::time::Instant;
use crate::types::Revision;

/// The ID of a watcher within its stream.
pub(super) type WatchId = i64;

/// A watcher may be created, canceled and created again before its client reads the first reply.
const REPLIES_PER_WATCHER: u64 = 3;

/// How many watchers that the server canceled are remembered per stream.
const ENDED_MAX: usize = 1_024;

/// A client has a backlog once it has been behind for this long. A burst can use up the credit of a fast client, too.
const BACKLOG_DELAY: Duration = Duration::from_secs(1);
/// This many of the newest revisions are never part of that backlog. etcd buffers as many responses for a stream.
const WAITING_REVISIONS_MAX: Revision = 128;

/// A client's watch stream.
#[derive(Debug, Default)]
pub(super) struct Stream {
    /// How many more bytes of responses the driver accepts. It is negative after a batch that exceeded it.
    pub credit: i64,
    /// When events first waited for credit, since no watcher lagged.
    behind_since: Option<Instant>,
    /// The revisions up to this one have waited so long for the client that they may share responses.
    pub backlog_end: Revision,
    /// The queued `created` and `canceled` responses. They are sent before any further events.
    pub control: VecDeque<WatchResponse>,
    /// The lowest ID to try for the next watcher whose client chooses none.
    pub next_id: WatchId,
    /// How many watchers it has.
    pub watchers: u64,
    /// The most that it has had at once.
    pub watchers_peak: u64,
    /// The watchers that have unsent events in the store.
    pub lagging: RoundRobin<WatchId>,
    /// The response for a large revision that is partly collected. The other watchers wait for it.
    pub unfinished: Option<Unfinished>,
    /// The watchers whose start revision was in the future when they were created. Pruned lazily.
    pub future: BTreeSet<(Revision, WatchId)>,
    /// The client asked for the progress of the whole stream.
    pub progress_asked: bool,
    /// Watchers that asked for progress notifications.
    pub notified: BTreeSet<WatchId>,
    /// Those of them for which a notification is due.
    pub progress_due: BTreeSet<WatchId>,
    /// The most recent watchers that the server canceled, and that the client has not canceled yet.
    pub ended: BTreeSet<WatchId>,
    /// When progress notifications are due next; `None` if `notified` is empty.
    pub tick: Option<Instant>,
}

impl Stream {
    /// Adds credit, while the store is at `revision`.
    pub fn add_credit(&mut self, bytes: u64, revision: Revision, now: Instant) {
        let has_waited = self.credit <= 0 && !self.lagging.is_empty();
        if has_waited && now.since(*self.behind_since.get_or_insert(now)) >= BACKLOG_DELAY {
            self.backlog_end = revision - WAITING_REVISIONS_MAX;
        }
        self.credit = self.credit.saturating_add_unsigned(bytes);
    }

    /// Records that a watcher does not lag.
    pub fn remove_lagging(&mut self, id: WatchId) {
        self.lagging.remove(id);
        if self.lagging.is_empty() {
            self.behind_since = None;
        }
    }

    /// Returns whether more replies wait than creating and canceling all its watchers at once can explain.
    pub fn has_excess_replies(&self) -> bool {
        self.control.len() as u64 > super::CONTROL_REPLIES_MAX as u64 + REPLIES_PER_WATCHER * self.watchers_peak
    }

    /// Returns whether the stream has work to do once it has credit.
    pub fn is_pending(&self) -> bool {
        !self.control.is_empty() || !self.lagging.is_empty() || self.progress_asked || !self.progress_due.is_empty()
    }

    /// Returns the lagging watcher to serve next.
    pub fn turn(&mut self) -> Option<WatchId> {
        self.unfinished.as_ref().map(|unfinished| unfinished.id).or_else(|| self.lagging.turn())
    }

    /// Returns whether a watcher starts after `revision`. As in etcd 3.7, the stream then gets no progress response.
    pub fn waits_for_the_future(&mut self, revision: Revision) -> bool {
        while let Some(&(start, _)) = self.future.first()
            && start <= revision
        {
            self.future.pop_first();
        }
        !self.future.is_empty()
    }

    /// Remembers that the server canceled the watcher `id`, so that a later cancel request still gets a response.
    pub fn remember_ended(&mut self, id: WatchId) {
        self.ended.insert(id);
        if self.ended.len() > ENDED_MAX {
            self.ended.pop_first();
        }
    }

    /// Removes a watcher from all of the stream's sets.
    pub fn forget(&mut self, id: WatchId, start: Revision) {
        self.watchers -= 1;
        self.remove_lagging(id);
        self.future.remove(&(start, id));
        self.notified.remove(&id);
        self.progress_due.remove(&id);
        let listed = self.lagging.len().max(self.future.len()).max(self.notified.len());
        assert!(listed as u64 <= self.watchers, "a stream's sets hold only its watchers");
        assert!(self.progress_due.len() <= self.notified.len(), "only a watcher that asked is owed a notification");
    }
}

/// A watcher's range, options and position. It never buffers events.
#[derive(Debug)]
pub(super) struct Watcher {
    /// Who has created it.
    pub owner: Caller,
    /// The watched keys.
    pub range: KeyRange,
    /// The `start_revision` of its creation; 0 for "from now on".
    pub start: Revision,
    /// The store's revision when the watcher was created. The history up to it is replayed in batches.
    pub created_at: Revision,
    /// The store's compacted revision when the watcher was created. It has no claim to the history before that.
    pub compacted: Revision,
    /// For a lagging watcher, the first revision that is not sent yet. A synced watcher has everything up to the hub's
    /// cursor, and ignores events before `next`.
    pub next: Revision,
    /// Whether it may have unsent events at or before the cursor. Otherwise it is synced.
    pub lagging: bool,
    /// Whether puts are filtered out.
    pub no_put: bool,
    /// Whether deletions are filtered out.
    pub no_delete: bool,
    /// Whether events include the previous value.
    pub prev_kv: bool,
    /// Whether long responses may be fragmented.
    pub fragment: bool,
    /// Whether it got no events since the last progress tick.
    pub quiet: bool,
    /// How many events it has passed in its last turns, if it wanted only a small part of them. Otherwise 0.
    pub skipped_events: usize,
}

impl Watcher {
    /// Returns whether the event matches the watcher's range and filters. The revision is not checked.
    pub fn wants(&self, event: &WindowEvent) -> bool {
        !self.filters(event.is_delete) && self.range.contains(event.record.key())
    }

    /// Returns whether the watcher filters out deletions (if `is_delete`) or puts (otherwise).
    pub fn filters(&self, is_delete: bool) -> bool {
        if is_delete { self.no_delete } else { self.no_put }
    }
}
