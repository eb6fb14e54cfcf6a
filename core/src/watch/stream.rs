//! The hub's state for one watch stream and one watcher. It holds no events, except for the one response
//! that a stream is collecting.

use std::collections::{BTreeSet, VecDeque};

use super::deliver::Unfinished;
use super::round_robin::RoundRobin;
use super::window::WindowEvent;
use crate::key_range::KeyRange;
use crate::proto::etcdserverpb::WatchResponse;
use crate::time::Instant;
use crate::types::Revision;

/// The number of a watcher within its stream.
pub(super) type WatchId = i64;

/// How many watchers of a stream are remembered that a compaction has ended.
const COMPACTED_MAX: usize = 1_024;

/// A client's watch stream.
#[derive(Debug, Default)]
pub(super) struct Stream {
    /// Bytes of responses that the driver can take. Negative after the batch that overdrew it.
    pub credit: i64,
    /// Created and canceled replies, which go before all events that are still to come.
    pub control: VecDeque<WatchResponse>,
    /// The first id that the next watcher without an id of its own may get.
    pub next_id: WatchId,
    /// How many watchers it has.
    pub watchers: u64,
    /// Watchers whose next event exists already.
    pub lagging: RoundRobin<WatchId>,
    /// The response for a large revision that is partly collected. The other watchers wait for it.
    pub unfinished: Option<Unfinished>,
    /// Watchers that start at a revision that was in the future when they were created; pruned when looked at.
    pub future: BTreeSet<(Revision, WatchId)>,
    /// The client asked for the progress of the whole stream.
    pub progress_asked: bool,
    /// Watchers that asked for progress notifications.
    pub notified: BTreeSet<WatchId>,
    /// Those of them that are owed one.
    pub progress_due: BTreeSet<WatchId>,
    /// Watchers that a compaction has ended, and that the client has not canceled: the last of them.
    pub compacted: BTreeSet<WatchId>,
    /// When progress notifications are due next; nothing without `notified`.
    pub tick: Option<Instant>,
}

impl Stream {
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

    /// Remembers that a compaction canceled the watcher `id`, so that a later cancel request still gets a response.
    pub fn remember_compacted(&mut self, id: WatchId) {
        self.compacted.insert(id);
        if self.compacted.len() > COMPACTED_MAX {
            self.compacted.pop_first();
        }
    }

    /// Removes a watcher from all of the stream's sets.
    pub fn forget(&mut self, id: WatchId, start: Revision) {
        self.watchers -= 1;
        self.lagging.remove(id);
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
    /// What it watches.
    pub range: KeyRange,
    /// The `start_revision` of its creation; 0 for "from now on".
    pub start: Revision,
    /// The store's revision when the watcher was created.
    pub created_at: Revision,
    /// If it lags: everything of its range before this revision was sent, from its start on, and nothing else. If it is
    /// synced: the same holds for the hub's cursor, and nothing before `next` is its business.
    pub next: Revision,
    /// Whether an event that it has to get may be behind the cursor already.
    pub lagging: bool,
    /// No puts.
    pub no_put: bool,
    /// No deletions.
    pub no_delete: bool,
    /// With previous values.
    pub prev_kv: bool,
    /// Long responses may be cut in pieces.
    pub fragment: bool,
    /// Whether it got no events since the last progress tick.
    pub quiet: bool,
    /// Whether it wanted only a small part of the history that it passed in its last turn.
    pub is_sparse: bool,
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
