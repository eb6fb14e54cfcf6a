//! Rebuilds the Raft log from WAL records, and checks that they are consistent.

use bytes::Bytes;

use crate::effect::{FileName, HaltReason};
use crate::log::{Entry, EntryKind, HardState, SnapshotMeta};
use crate::types::{ClusterId, LogIndex, NodeId, Term};

use super::super::payload::{decode_entry, decode_hard_state, decode_metadata, decode_snapshot};
use super::super::record::RecordKind;
use super::super::segment::SegmentName;
use super::{Decryption, Evicted, damaged};

/// The log as recovered so far.
#[derive(Debug)]
pub(super) struct LogBuilder {
    /// The member and cluster IDs, once a metadata record has been read.
    pub(super) owner: Option<(NodeId, ClusterId)>,
    /// The running checksum.
    pub(super) crc: u32,
    pub(super) decryption: Decryption,
    pub(super) hard_state: HardState,
    /// Where `entries` begins, even if it is empty.
    pub(super) first_index: LogIndex,
    pub(super) entries: Vec<Entry>,
    /// Whether only membership changes keep their data.
    pub(super) is_outline: bool,
    pub(super) evicted: Evicted,
    pub(super) snapshots: Vec<SnapshotMeta>,
    /// The last entry record, if there was one.
    pub(super) last_entry: Option<(LogIndex, Term)>,
    /// The index of the last snapshot record, if no entry record follows it.
    pub(super) trailing_snapshot: Option<LogIndex>,
}

impl Default for LogBuilder {
    fn default() -> LogBuilder {
        LogBuilder {
            owner: None,
            crc: 0,
            decryption: Decryption::default(),
            hard_state: HardState::default(),
            first_index: LogIndex(1),
            entries: Vec::new(),
            is_outline: false,
            evicted: Evicted::default(),
            snapshots: Vec::new(),
            last_entry: None,
            trailing_snapshot: None,
        }
    }
}

/// The file and offset of a record, for error messages.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordLocation<'a> {
    pub(super) file: &'a FileName,
    pub(super) offset: u64,
}

impl RecordLocation<'_> {
    pub(super) fn damaged(self, what: &str) -> HaltReason {
        damaged(self.file, self.offset, what)
    }
}

impl LogBuilder {
    /// Starts at the first live segment, which need not contain entries before the index in its name.
    pub(super) fn begin(&mut self, first: SegmentName) {
        self.first_index = first.index.max(LogIndex(1));
    }

    pub(super) fn last_index(&self) -> LogIndex {
        LogIndex(self.first_index.0 - 1 + self.entries.len() as u64)
    }

    /// Returns the term of the last entry, or of the last snapshot record if there are no entries; otherwise 0.
    pub(super) fn last_term(&self) -> Term {
        let snapshot = self.snapshots.last().map_or(Term(0), |snapshot| snapshot.term);
        self.entries.last().map_or(snapshot, |entry| entry.term)
    }

    /// Raises the hard state's term above `term`, so that the member never acts in that term or an earlier one again.
    pub(super) fn begin_term_after(&mut self, term: Term) {
        if self.hard_state.term <= term {
            self.hard_state = HardState { term: term.next(), vote: NodeId(0), ..self.hard_state };
        }
    }

    /// Returns whether nothing but the header of the first segment was found.
    pub(super) fn is_untouched(&self) -> bool {
        self.entries.is_empty()
            && self.hard_state == HardState::default()
            && self.snapshots.iter().all(|snapshot| *snapshot == SnapshotMeta::default())
    }

    /// Applies a record whose checksum and position in the segment have been verified.
    pub(super) fn take(
        &mut self,
        kind: RecordKind,
        data: Bytes,
        location: RecordLocation<'_>,
    ) -> Result<(), HaltReason> {
        let malformed = || location.damaged("record has a valid checksum but an invalid payload");
        match kind {
            RecordKind::Crc if data.is_empty() => Ok(()),
            RecordKind::Crc => Err(malformed()),
            RecordKind::Key => Ok(()),
            RecordKind::Metadata => self.take_owner(decode_metadata(data).ok_or_else(malformed)?, location),
            RecordKind::Entry => self.take_entry(decode_entry(data).ok_or_else(malformed)?, location),
            RecordKind::HardState => self.take_hard_state(decode_hard_state(data).ok_or_else(malformed)?, location),
            RecordKind::Snapshot => {
                self.take_snapshot(decode_snapshot(data).ok_or_else(malformed)?);
                Ok(())
            }
        }
    }

    pub(super) fn take_owner(
        &mut self,
        owner: (NodeId, ClusterId),
        location: RecordLocation<'_>,
    ) -> Result<(), HaltReason> {
        let (before, cluster_before) = *self.owner.get_or_insert(owner);
        if owner == (before, cluster_before) {
            return Ok(());
        }
        let (node, cluster) = owner;
        let what = format!(
            "{} belongs to member {node} of cluster {cluster}, but earlier segments belong to member {before} of \
             cluster {cluster_before}",
            location.file
        );
        Err(HaltReason::Foreign { what })
    }

    /// Adds an entry. One at an existing index overwrites that entry and all later ones.
    fn take_entry(&mut self, mut entry: Entry, location: RecordLocation<'_>) -> Result<(), HaltReason> {
        let next = self.last_index().next();
        if entry.index > next || entry.index == LogIndex(0) {
            let what = format!("found entry {}, expected entry {next}", entry.index);
            return Err(location.damaged(&what));
        }
        match entry.index.0.checked_sub(self.first_index.0) {
            Some(kept) => self.entries.truncate(kept as usize),
            None => {
                self.entries.clear();
                self.first_index = entry.index;
                self.evicted.truncate(entry.index);
            }
        }
        self.last_entry = Some((entry.index, entry.term));
        self.trailing_snapshot = None;
        if self.is_outline {
            // The data is a part of the whole read, which it would keep in memory.
            entry.data = if entry.kind == EntryKind::Normal { Bytes::new() } else { entry.data.to_vec().into() };
        }
        self.entries.push(entry);
        Ok(())
    }

    fn take_hard_state(&mut self, state: HardState, location: RecordLocation<'_>) -> Result<(), HaltReason> {
        if state.term < self.hard_state.term {
            let what = format!("hard state term {} follows higher term {}", state.term, self.hard_state.term);
            return Err(location.damaged(&what));
        }
        self.hard_state = state;
        self.evicted.committed(state.commit, self.last_index());
        Ok(())
    }

    /// Returns whether a snapshot record came from a leader and discards the log before it: it is beyond the end of the
    /// log, or has a different term than the entry at its index.
    pub(super) fn is_replaced_by(&self, snapshot: &SnapshotMeta) -> bool {
        let entry = snapshot.index.0.checked_sub(self.first_index.0).and_then(|at| self.entries.get(at as usize));
        snapshot.index > self.last_index() || entry.is_some_and(|entry| entry.term != snapshot.term)
    }

    fn take_snapshot(&mut self, snapshot: SnapshotMeta) {
        if self.is_replaced_by(&snapshot) {
            self.entries.clear();
            self.first_index = snapshot.index.next();
            self.evicted = Evicted::default();
        }
        self.trailing_snapshot = Some(snapshot.index);
        self.snapshots.push(snapshot);
    }

    /// Finishes the log, and raises the term and commit index to what the entries and snapshot records prove. This is
    /// needed because the hard state follows them in the same write, and a crash may have torn it off.
    pub(super) fn finish(mut self, file: Option<FileName>, offset: u64) -> Result<LogBuilder, HaltReason> {
        let last_term = self.entries.last().map_or(Term(0), |entry| entry.term);
        let snapshot_term = self.snapshots.iter().map(|snapshot| snapshot.term).max().unwrap_or_default();
        let snapshot_index = self.snapshots.iter().map(|snapshot| snapshot.index).max().unwrap_or_default();
        let state = &mut self.hard_state;
        let proven_term = last_term.max(snapshot_term);
        if proven_term > state.term {
            *state = HardState { term: proven_term, vote: NodeId(0), ..*state };
        }
        // A leader proposes a conf change only after the previous one is committed (the bootstrap entries of term 1
        // excepted). So the second to last one is committed. Without this, a restarted member could campaign in a
        // configuration that is two changes old.
        let is_change = |entry: &&Entry| entry.kind != EntryKind::Normal && entry.term > Term(1);
        let change_before_last = self.entries.iter().rev().filter(is_change).nth(1).map(|entry| entry.index);
        state.commit = state.commit.max(snapshot_index).max(change_before_last.unwrap_or_default());
        let (commit, last) = (state.commit, self.last_index());
        match file {
            Some(file) if commit > last => {
                let what = format!("entry {commit} is committed, but the WAL ends at entry {last}");
                Err(damaged(&file, offset, &what))
            }
            _ => Ok(self),
        }
    }
}
