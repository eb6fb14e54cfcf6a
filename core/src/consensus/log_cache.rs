//! The in-memory suffix of the Raft log, which implements raft-rs's `Storage`. A follower that needs older entries gets
//! a snapshot, unless they are [on disk](super::spilled). raft-rs sees normal entries only as stubs without their
//! data (see [`wire`]).

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use raft::eraftpb::{self, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::spilled::Spilled;
use super::wire::Payload;
use super::{convert, wire};
use crate::log::{ConfState, Entry, EntryKind, HardState, SnapshotMeta};
use crate::types::{LogIndex, NodeId, Term};

/// The log that raft-rs reads. Entries are added when they are submitted to the WAL, before they are durable.
pub(super) struct LogCache {
    /// The index and term of the entry before the first of `entries`.
    base: (LogIndex, Term),
    entries: VecDeque<Entry>,
    pub(super) spilled: Spilled,
    /// The data of entries in raft-rs's unstable log, in index order.
    fresh: VecDeque<Entry>,
    /// The unused rest of the memory block into which entry data is copied.
    block: BytesMut,
    bytes: u64,
    /// The maximum number of bytes that a size-limited read returns.
    read_bytes_max: u64,
    /// The recovered hard state, which raft-rs reads once.
    hard_state: HardState,
    /// The metadata of the applied state, which is always what a lagging follower gets as its snapshot.
    snapshot: SnapshotMeta,
}

impl LogCache {
    /// Creates an empty log that starts after `base`, with the state machine at `applied`.
    pub(super) fn new(
        base: (LogIndex, Term),
        applied: SnapshotMeta,
        hard_state: HardState,
        read_bytes_max: u64,
    ) -> LogCache {
        assert!(base.0 <= applied.index, "the state stands before the log begins");
        let (entries, fresh) = (VecDeque::new(), VecDeque::new());
        let block = BytesMut::new();
        let spilled = Spilled::default();
        LogCache { base, entries, spilled, fresh, block, bytes: 0, read_bytes_max, hard_state, snapshot: applied }
    }

    /// Stores the data of stubs that raft-rs has just appended, until [`LogCache::complete`] needs it. The payloads
    /// must be in index order.
    pub(super) fn keep(&mut self, payloads: &[Payload<'_>]) {
        if payloads.is_empty() {
            return;
        }
        let mut owned = self.copy_to_block(payloads);
        for payload in payloads {
            let data = owned.split_to(payload.data.len());
            self.keep_one(payload.term, payload.index, data);
        }
        assert!(owned.is_empty(), "every copied byte belongs to a payload");
    }

    fn keep_one(&mut self, term: Term, index: LogIndex, data: Bytes) {
        if self.fresh.back().is_some_and(|last| last.index >= index) {
            let offset = self.fresh.partition_point(|kept| kept.index < index);
            if (self.fresh[offset].index, self.fresh[offset].term) == (index, term) {
                return;
            }
            self.fresh.truncate(offset);
        }
        self.fresh.push_back(Entry { term, index, kind: EntryKind::Normal, data });
    }

    /// Copies the payloads into contiguous memory that the log owns. Their source buffer may be much larger, and
    /// entries that arrive together are also freed together.
    fn copy_to_block(&mut self, payloads: &[Payload<'_>]) -> Bytes {
        let len = payloads.iter().map(|payload| payload.data.len()).sum();
        let is_long = len > BLOCK_BYTES / 4;
        if !is_long && self.block.capacity() < len {
            self.block = BytesMut::with_capacity(BLOCK_BYTES);
        }
        let mut apart = BytesMut::new();
        let block = if is_long { &mut apart } else { &mut self.block };
        block.reserve(len);
        payloads.iter().for_each(|payload| block.extend_from_slice(payload.data));
        block.split().freeze()
    }

    /// Converts the entries of a `Ready` to the core's type, and restores the data of the stubs.
    ///
    /// # Panics
    /// Panics if a stub's data was not passed to [`LogCache::keep`].
    pub(super) fn complete(&mut self, entries: Vec<eraftpb::Entry>) -> Vec<Entry> {
        let complete = |entry: eraftpb::Entry| {
            if !wire::is_stub(&entry) {
                return convert::entry_from_raft(entry);
            }
            let (index, term) = (LogIndex(entry.index), Term(entry.term));
            while self.fresh.front().is_some_and(|kept| kept.index < index) {
                self.fresh.pop_front();
            }
            let kept = self.fresh.pop_front().filter(|kept| kept.index == index && kept.term == term);
            kept.expect("the data of every entry is kept until raft-rs hands the entry on")
        };
        let entries = entries.into_iter().map(complete).collect();
        self.fresh.clear();
        entries
    }

    /// Appends entries, after truncating the log at the first one's index.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.base.0, "an entry from before the log's beginning");
        let keep = first.index.0 - self.base.0.0 - 1;
        assert!(keep <= self.entries.len() as u64, "a gap in the log");
        while self.entries.len() as u64 > keep {
            let cut = self.entries.pop_back().expect("counted");
            self.bytes -= cut.data.len() as u64;
        }
        self.bytes += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        self.entries.extend(entries.iter().cloned());
    }

    /// Drops the entries up to and including `index`, which must be applied.
    pub(super) fn compact(&mut self, index: LogIndex) {
        assert!(index <= self.snapshot.index, "entries that are not applied cannot be forgotten");
        while self.base.0 < index {
            self.forget_oldest();
        }
    }

    /// Drops the oldest entries until at most `bytes` of data remain, but none after `at_most`, which must be applied.
    pub(super) fn compact_to_bytes(&mut self, bytes: u64, at_most: LogIndex) {
        assert!(at_most <= self.snapshot.index, "entries that are not applied cannot be forgotten");
        while self.bytes > bytes && self.base.0 < at_most {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        let entry = self.entries.pop_front().expect("applied entries are in the log");
        self.bytes -= entry.data.len() as u64;
        self.base = (entry.index, entry.term);
        self.spilled.follow_log(entry.index);
        assert!(!self.entries.is_empty() || self.bytes == 0, "an empty log holds no data");
    }

    /// Discards all entries, and restarts the log after the snapshot `meta`.
    pub(super) fn install(&mut self, meta: SnapshotMeta) {
        self.entries.clear();
        self.spilled = Spilled::default();
        self.fresh.clear();
        self.bytes = 0;
        self.base = (meta.index, meta.term);
        self.snapshot = meta;
    }

    /// Records the applied index and its term, which later snapshots will have.
    pub(super) fn applied_to(&mut self, index: LogIndex, term: Term) {
        assert!(index >= self.snapshot.index, "the state does not go back");
        assert_eq!(self.term_of(index), Some(term), "the applied entry is the one in the log");
        (self.snapshot.index, self.snapshot.term) = (index, term);
    }

    /// Records the applied configuration, which later snapshots will have.
    pub(super) fn reconfigured(&mut self, conf_state: ConfState) {
        self.snapshot.conf_state = conf_state;
    }

    /// Returns the index, term and configuration of the applied state.
    pub(super) fn snapshot_meta(&self) -> &SnapshotMeta {
        &self.snapshot
    }

    /// Returns the index just before the first entry in memory.
    pub(super) fn base(&self) -> LogIndex {
        self.base.0
    }

    /// Returns the index just before the first entry in memory or on disk.
    pub(super) fn kept_after(&self) -> LogIndex {
        self.spilled.span().map_or(self.base.0, |(base, _)| base.min(self.base.0))
    }

    /// Returns the applied entries after `index`, which must not be before the base.
    pub(super) fn applied_after(&self, index: LogIndex) -> impl Iterator<Item = &Entry> {
        let count = |until: LogIndex| usize::try_from(until.0 - self.base.0.0).expect("the log fits in memory");
        self.entries.range(count(index.min(self.snapshot.index))..count(self.snapshot.index))
    }

    /// Returns the index of the last entry.
    pub(super) fn last(&self) -> LogIndex {
        LogIndex(self.base.0.0 + self.entries.len() as u64)
    }

    /// Returns the total size of the entry data in memory.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the term of the entry at `index`, if that is in memory or is the base.
    pub(super) fn term_of(&self, index: LogIndex) -> Option<Term> {
        if index == self.base.0 {
            return Some(self.base.1);
        }
        self.at(index).map(|entry| entry.term)
    }

    /// Returns the entry with this index and term, if it is in memory. Index and term identify an entry (Raft, section
    /// 5.3).
    pub(super) fn entry(&self, index: LogIndex, term: Term) -> Option<&Entry> {
        let entry = self.at(index).or_else(|| self.spilled.entries_from(index)?.first());
        entry.filter(|entry| entry.term == term)
    }

    /// Asserts that the entries are consecutive and counted, and that their terms never fall. Returns their number.
    pub(super) fn verify(&self) -> usize {
        let mut before = self.base;
        let mut bytes = 0;
        for entry in &self.entries {
            assert!(entry.index == before.0.next() && entry.term >= before.1, "the log is in order");
            before = (entry.index, entry.term);
            bytes += entry.data.len() as u64;
        }
        assert_eq!(self.bytes, bytes, "the log's size is that of its entries");
        self.entries.len()
    }

    fn at(&self, index: LogIndex) -> Option<&Entry> {
        let position = index.0.checked_sub(self.base.0.0 + 1)?;
        self.entries.get(usize::try_from(position).ok()?)
    }
}

impl Storage for LogCache {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState {
            hard_state: convert::hard_state_to_raft(self.hard_state),
            conf_state: convert::conf_state_to_raft(&self.snapshot.conf_state),
        })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        assert!(high <= self.last().0 + 1, "raft-rs asked for entries {low}..{high} of a log that ends before");
        let max_size = max_size.into().map_or(u64::MAX, |max| max.min(self.read_bytes_max));
        let count = usize::try_from(high.saturating_sub(low)).unwrap_or(usize::MAX);
        if let Some(offset) = low.checked_sub(self.base.0.0 + 1) {
            let offset = usize::try_from(offset).expect("the log fits in memory");
            return Ok(stubs(self.entries.range(offset..offset + count), max_size));
        }
        match self.spilled.entries_from(LogIndex(low)) {
            Some(entries) => Ok(stubs(entries.iter().take(count), max_size)),
            None if low > self.kept_after().0 && context.can_async() => {
                Err(raft::Error::Store(StorageError::LogTemporarilyUnavailable))
            }
            None => Err(raft::Error::Store(StorageError::Compacted)),
        }
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index < self.base.0.0 {
            let term = self.spilled.term_of(LogIndex(index));
            return term.map(|term| term.0).ok_or(raft::Error::Store(StorageError::Compacted));
        }
        self.term_of(LogIndex(index)).map(|term| term.0).ok_or(raft::Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.kept_after().0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last().0)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<Snapshot> {
        // A newly added member would reject a snapshot whose configuration does not include it.
        let knows = self.snapshot.conf_state.has(NodeId(to));
        if self.snapshot.index.0 < request_index || !knows {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        Ok(Snapshot { data: Vec::new(), metadata: Some(convert::meta_to_raft(&self.snapshot)) })
    }
}

/// Converts the first of `wanted`, and those after it that fit into `bytes_max`.
fn stubs<'a>(wanted: impl ExactSizeIterator<Item = &'a Entry>, bytes_max: u64) -> Vec<eraftpb::Entry> {
    let mut bytes = 0;
    let mut entries = Vec::with_capacity(wanted.len().min(wire::ENTRIES_AT_ONCE));
    for entry in wanted {
        bytes += entry.data.len() as u64 + ENTRY_OVERHEAD_BYTES;
        if bytes > bytes_max && !entries.is_empty() {
            break;
        }
        entries.push(convert::entry_to_raft(entry));
    }
    entries
}

/// The size of the memory blocks that hold entry data.
const BLOCK_BYTES: usize = 64 << 10;

/// The approximate size of an entry in a message, excluding its data.
const ENTRY_OVERHEAD_BYTES: u64 = 24;
