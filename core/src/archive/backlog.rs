//! The applied entries that are not known to be archived.

use std::collections::VecDeque;
use std::time::Duration;

use super::archiver::MemberState;
use super::names::{Point, short};
use super::object::Entries;
use crate::effect::{Note, Outputs};
use crate::log::Entry;
use crate::time::Instant;
use crate::types::LogIndex;

/// What an entry takes in memory beside its data.
const ENTRY_BYTES: u64 = 128;

/// Steps within this time share a stamp. It is the resolution of a restore to a time.
const STAMP_INTERVAL: Duration = Duration::from_millis(10);

/// While memory is scarce, the backlog has one of this many parts of its usual size. An outage of the store must not
/// raise the NOMEMORY alarm.
const SCARCE_PARTS: u64 = 16;

/// The position after a step. Only there is the revision known, so only there can a segment end.
#[derive(Clone, Copy, Debug)]
struct Stamp {
    at: Point,
    /// When the first entry after the previous stamp was applied.
    begun: Instant,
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
}

impl Backlog {
    /// Creates an empty backlog that holds at most `bytes_max`.
    pub fn new(bytes_max: u64) -> Backlog {
        let (entries, stamps) = (VecDeque::new(), VecDeque::new());
        Backlog { start: (LogIndex(0), 0), entries, stamps, bytes: 0, bytes_max, total_bytes: 0, behind_since: None }
    }

    /// Adds the entries that a step has applied. The node must have [`crate::NodeConfig::notes_entries`] set.
    pub fn record(&mut self, outputs: &Outputs, member: &MemberState<'_>) {
        let (before, view) = (self.last(), member.view);
        outputs.activity.checkpointed.iter().for_each(|entry| self.push(entry));
        for note in &outputs.notes {
            match note {
                Note::Applying(entry) => self.push(entry),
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
            self.stamp(member);
        }
        let bytes_max = if member.is_memory_scarce { self.bytes_max / SCARCE_PARTS } else { self.bytes_max };
        while self.bytes > bytes_max {
            self.discard_through(self.start.0.next());
        }
    }

    /// Returns how long ago this member applied the oldest entry that it does not know to be restorable.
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
    }

    fn set_last_digest(&mut self, digest: u64) {
        *self.entries.back_mut().map_or(&mut self.start.1, |(_, last)| last) = digest;
    }

    fn stamp(&mut self, member: &MemberState<'_>) {
        self.behind_since.get_or_insert(member.now);
        match self.stamps.back_mut() {
            Some(stamp) if member.now.since(stamp.begun) < STAMP_INTERVAL => stamp.at = member.point(),
            _ if self.entries.is_empty() => {}
            _ => self.stamps.push_back(Stamp { at: member.point(), begun: member.now }),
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

    pub(super) fn discard_through(&mut self, index: LogIndex) {
        while let Some((entry, digest)) = self.entries.pop_front_if(|(entry, _)| entry.index <= index) {
            self.bytes -= size_of_entry(&entry);
            self.start = (entry.index, digest);
        }
        while self.stamps.pop_front_if(|stamp| stamp.at.index <= index).is_some() {}
    }

    /// Notes that everything before the first entry can be restored.
    pub(super) fn confirm(&mut self) {
        self.behind_since = self.oldest();
    }

    /// Returns the oldest entries, up to the first stamp after `about_bytes`, with their end and its digest.
    pub(super) fn oldest_entries(&self, about_bytes: u64) -> Option<(Entries, Point, u64)> {
        let (mut taken, mut bytes, mut end) = (Entries::default(), 0, None);
        let mut entries = self.entries.iter().peekable();
        for stamp in &self.stamps {
            while let Some((entry, digest)) = entries.next_if(|(entry, _)| entry.index <= stamp.at.index) {
                bytes += size_of_entry(entry);
                taken.entries.push(entry.clone());
                end = Some((stamp.at, *digest));
            }
            taken.times.push((stamp.at.index, stamp.at.unix_ms));
            if bytes >= about_bytes {
                break;
            }
        }
        end.map(|(at, digest)| (taken, at, digest))
    }
}

fn size_of_entry(entry: &Entry) -> u64 {
    entry.data.len() as u64 + ENTRY_BYTES
}
