//! The applied entries that are not known to be archived.
//!
//! They are buffered in memory instead of delaying the deletion of WAL segments, so that an unreachable object store
//! can never fill the disk. The price is a gap in the archive after a long outage.

use std::collections::VecDeque;
use std::time::Duration;

use super::names::{Point, short};
use super::object::{self, Entries};
use crate::effect::{Note, Outputs};
use crate::log::Entry;
use crate::node_status::{NodeStatus, Readiness, Role};
use crate::state_machine::StoreView;
use crate::time::Instant;
use crate::types::{LogIndex, NodeId};

/// What an entry takes in memory beside its data.
const ENTRY_BYTES: u64 = 128;

/// Steps within this time share a stamp. It is the resolution of a restore to a time.
const STAMP_INTERVAL: Duration = Duration::from_millis(10);

/// While memory is scarce, the backlog has one of this many parts of its usual size. An outage of the store must not
/// raise the NOMEMORY alarm.
const SCARCE_PARTS: u64 = 16;

/// For this long after it has found a leader, or after a stall of that length, a follower may be applying what it has
/// missed.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);

/// What continuous backup needs to know of a member.
#[derive(Clone, Copy, Debug)]
pub struct MemberState<'a> {
    /// The monotonic clock.
    pub now: Instant,
    /// The wall clock, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// The store.
    pub view: &'a StoreView,
    /// The node's status.
    pub status: &'a NodeStatus,
    /// Whether its memory has reached the warning level.
    pub is_memory_scarce: bool,
}

impl MemberState<'_> {
    pub(super) fn point(&self) -> Point {
        Point { index: self.view.applied(), revision: self.view.revision(), unix_ms: self.unix_ms }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.status.role == Role::Leader
    }
}

/// Returns whether a member applies what its cluster commits.
pub(super) fn is_in_contact(status: &NodeStatus) -> bool {
    let NodeStatus { role, leader, readiness, is_disk_full, .. } = *status;
    role == Role::Leader || leader != NodeId(0) && readiness >= Readiness::CaughtUp && !is_disk_full
}

/// Where a segment ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cut {
    /// It ends at the first stamp after this size, or after the index from which the archive has the entries.
    pub about_bytes: u64,
    pub until: Option<LogIndex>,
    /// The time of its predecessor. It also ends before and after a stamp that falls, so that names show each fall.
    pub previous_ms: u64,
    /// Whether it ends before a delayed stamp, for which another member may have a better one.
    pub skips_delayed: bool,
}

/// The position after a step. Only there is the revision known, so only there can a segment end.
#[derive(Clone, Copy, Debug)]
struct Stamp {
    at: Point,
    /// When the first entry after the previous stamp was applied, by both clocks.
    begun: Instant,
    begun_ms: u64,
    is_delayed: bool,
}

/// A bounded queue of applied entries. If it is full, the oldest are dropped, so it never delays the node.
#[derive(Debug)]
pub struct Backlog {
    /// The index before the first entry, and the short state digest there. A digest of 0 is unknown.
    start: (LogIndex, u64),
    entries: VecDeque<(Entry, u64)>,
    stamps: VecDeque<Stamp>,
    bytes: u64,
    bytes_max: u64,
    /// The size of all entries that were ever added.
    total_bytes: u64,
    /// When the oldest entry that cannot be restored yet was applied, even if it was dropped.
    behind_since: Option<Instant>,
    /// The last step in which the member was not in contact with its cluster.
    cut_off_at: Option<Instant>,
    /// The last step, by both clocks. The monotonic one stands still while a machine is suspended.
    stepped_at: Option<(Instant, u64)>,
    /// The entry before the first, if it has a stamp.
    discarded: Option<(Entry, Stamp)>,
}

impl Backlog {
    /// Creates an empty backlog that holds at most `bytes_max`.
    pub fn new(bytes_max: u64) -> Backlog {
        Backlog {
            start: (LogIndex(0), 0),
            entries: VecDeque::new(),
            stamps: VecDeque::new(),
            bytes: 0,
            bytes_max,
            total_bytes: 0,
            behind_since: None,
            cut_off_at: None,
            stepped_at: None,
            discarded: None,
        }
    }

    /// Adds the entries that a step has applied. The node must have [`crate::NodeConfig::notes_entries`] set. Of the
    /// steps that apply nothing, it needs a few per second.
    pub fn record(&mut self, outputs: &Outputs, member: &MemberState<'_>) {
        let before = self.last();
        let view = member.view;
        let has_stalled = self.stepped_at.replace((member.now, member.unix_ms)).is_some_and(|(at, unix_ms)| {
            member.now.since(at).max(Duration::from_millis(member.unix_ms.saturating_sub(unix_ms))) > CATCH_UP_TIME
        });
        if has_stalled || !is_in_contact(member.status) {
            self.cut_off_at = Some(member.now);
        }
        let is_catching_up = self.cut_off_at.is_some_and(|at| member.now.since(at) < CATCH_UP_TIME);
        let mut is_delayed = is_catching_up && !member.is_leader() || !outputs.activity.checkpointed.is_empty();
        outputs.activity.checkpointed.iter().for_each(|entry| self.push(entry));
        for note in &outputs.notes {
            match note {
                Note::Applying(entry) => {
                    is_delayed |= entry.term < member.status.term;
                    self.push(entry);
                }
                Note::Applied { state, .. } => self.set_last_digest(short(*state)),
                _ => {}
            }
        }
        if self.last() != view.applied() {
            self.restart_after(view.applied());
        }
        if self.last() != before {
            if self.digest_at(self.last()).is_none() {
                self.set_last_digest(short(view.digest()));
            }
            self.stamp(member, is_delayed);
        }
        let bytes_max = if member.is_memory_scarce { self.bytes_max / SCARCE_PARTS } else { self.bytes_max };
        while self.bytes > bytes_max {
            self.discard_through(self.start.0.next());
        }
    }

    /// Returns for how long this member has not known all committed entries to be restorable.
    pub fn lag(&self, now: Instant) -> Duration {
        self.behind_since.map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Returns the memory that the entries take, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn push(&mut self, entry: &Entry) {
        if entry.index != self.last().next() {
            self.restart_after(LogIndex(entry.index.0 - 1));
        }
        self.bytes += size_of_entry(entry);
        self.total_bytes += size_of_entry(entry);
        self.entries.push_back((entry.clone(), 0));
    }

    /// Follows a checkpoint or a snapshot that has replaced the state.
    fn restart_after(&mut self, index: LogIndex) {
        self.discard_through(self.last());
        self.start = (index, 0);
        self.discarded = None;
    }

    fn set_last_digest(&mut self, digest: u64) {
        *self.entries.back_mut().map_or(&mut self.start.1, |(_, last)| last) = digest;
    }

    fn stamp(&mut self, member: &MemberState<'_>, is_delayed: bool) {
        self.doubt(member.now);
        let is_shared = |stamp: &Stamp| {
            member.unix_ms >= stamp.at.unix_ms
                && Duration::from_millis(member.unix_ms - stamp.begun_ms) < STAMP_INTERVAL
                && member.now.since(stamp.begun) < STAMP_INTERVAL
                && stamp.is_delayed == is_delayed
        };
        match self.stamps.back_mut() {
            Some(stamp) if is_shared(stamp) => stamp.at = member.point(),
            _ if self.entries.is_empty() => {}
            _ => self.stamps.push_back(Stamp {
                at: member.point(),
                begun: member.now,
                begun_ms: member.unix_ms,
                is_delayed,
            }),
        }
    }

    /// Returns the index before the first entry.
    pub(super) fn start(&self) -> LogIndex {
        self.start.0
    }

    pub(super) fn last(&self) -> LogIndex {
        LogIndex(self.start.0.0 + self.entries.len() as u64)
    }

    pub(super) fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns when the first entry was applied.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.stamps.front().map(|stamp| stamp.begun)
    }

    /// Returns the short state digest at `index`, if it is known.
    pub(super) fn digest_at(&self, index: LogIndex) -> Option<u64> {
        let digest = match index.0.checked_sub(self.start.0.0)? {
            0 => self.start.1,
            count => self.entries.get(usize::try_from(count - 1).ok()?)?.1,
        };
        (digest != 0).then_some(digest)
    }

    /// Returns whether it has another entry at that index.
    pub(super) fn contradicts(&self, entry: &Entry) -> bool {
        let found = self.entries.binary_search_by_key(&entry.index, |(own, _)| own.index);
        found.is_ok_and(|at| self.entries[at].0 != *entry)
    }

    pub(super) fn discard_through(&mut self, index: LogIndex) {
        while let Some((entry, digest)) = self.entries.pop_front_if(|(entry, _)| entry.index <= index) {
            self.bytes -= size_of_entry(&entry);
            self.start = (entry.index, digest);
            self.discarded = self.stamps.pop_front_if(|stamp| stamp.at.index <= entry.index).map(|it| (entry, it));
        }
    }

    /// Takes the last entry back if there is no other, so that an idle member can begin a run.
    pub(super) fn refill(&mut self) {
        if let Some((entry, stamp)) = self.discarded.take_if(|_| self.entries.is_empty()) {
            let (_, digest) = std::mem::replace(&mut self.start, (LogIndex(entry.index.0 - 1), 0));
            self.bytes += size_of_entry(&entry);
            self.entries.push_back((entry, digest));
            self.stamps.push_back(stamp);
        }
    }

    pub(super) fn begins_delayed(&self) -> bool {
        self.stamps.front().is_some_and(|stamp| stamp.is_delayed)
    }

    /// Notes that everything before the first entry can be restored.
    pub(super) fn confirm(&mut self) {
        self.behind_since = self.oldest();
    }

    /// Lets the lag grow from `now` on, if it is not growing yet.
    pub(super) fn doubt(&mut self, now: Instant) {
        self.behind_since.get_or_insert(now);
    }

    /// Returns the oldest entries, with their end and its digest.
    pub(super) fn oldest_entries(&self, cut: Cut) -> Option<(Entries, Point, u64)> {
        let mut taken = Entries::default();
        let mut bytes = 0;
        let mut end = None;
        let mut entries = self.entries.iter().peekable();
        for Stamp { at, is_delayed, .. } in self.stamps.iter().copied() {
            if taken
                .stamps
                .last()
                .is_some_and(|previous| at.unix_ms < previous.unix_ms || is_delayed && cut.skips_delayed)
            {
                break;
            }
            while let Some((entry, digest)) = entries.next_if(|(entry, _)| entry.index <= at.index) {
                bytes += size_of_entry(entry);
                taken.entries.push(entry.clone());
                end = Some((at, *digest));
            }
            taken.stamps.push(object::Stamp { index: at.index, unix_ms: at.unix_ms, is_delayed });
            if bytes >= cut.about_bytes || at.unix_ms < cut.previous_ms || cut.until.is_some_and(|it| at.index >= it) {
                break;
            }
        }
        end.map(|(at, digest)| (taken, at, digest))
    }
}

fn size_of_entry(entry: &Entry) -> u64 {
    entry.data.len() as u64 + ENTRY_BYTES
}
