//! The applied entries that a leader keeps on disk, for a follower that catches up after a long snapshot transfer.
//!
//! They are stored in *pieces* of about one message, each within one term. raft-rs sees them as the start of the log,
//! and waits for a piece until the node has read it.

use std::collections::BTreeMap;

use raft::ProgressState;

use super::Consensus;
use crate::log::Entry;
use crate::types::{LogIndex, Term};

/// The next piece is read for a follower while it has fewer unacknowledged messages than this.
const MESSAGES_IN_FLIGHT_MAX: usize = 8;

/// The pieces on disk. They are consecutive, and reach at least to the start of the log in memory.
#[derive(Default)]
pub(super) struct Spilled {
    /// The index and term of the entry before the first piece.
    base: (LogIndex, Term),
    /// The term of each piece, by its last index.
    terms: BTreeMap<LogIndex, Term>,
    /// The entries of the pieces that have been read, by their last index.
    loaded: BTreeMap<LogIndex, Vec<Entry>>,
}

impl Spilled {
    /// Returns the index before the first piece, and the last index of the last.
    pub(super) fn span(&self) -> Option<(LogIndex, LogIndex)> {
        self.terms.last_key_value().map(|(last, _)| (self.base.0, *last))
    }

    /// Returns the last index of the piece that has the entry at `index`.
    fn piece_of(&self, index: LogIndex) -> Option<LogIndex> {
        if index <= self.base.0 { None } else { self.terms.range(index..).next().map(|(last, _)| *last) }
    }

    pub(super) fn term_of(&self, index: LogIndex) -> Option<Term> {
        if index == self.span()?.0 { Some(self.base.1) } else { Some(self.terms[&self.piece_of(index)?]) }
    }

    /// Returns the entries from `index` to the end of their piece, if that has been read.
    pub(super) fn entries_from(&self, index: LogIndex) -> Option<&[Entry]> {
        let entries = self.loaded.get(&self.piece_of(index)?)?;
        Some(&entries[entries.partition_point(|entry| entry.index < index)..])
    }

    /// Forgets all pieces if entries between them and the log after `base` are missing.
    pub(super) fn follow_log(&mut self, base: LogIndex) {
        if self.span().is_some_and(|(_, last)| last < base) {
            *self = Spilled::default();
        }
    }
}

impl Consensus {
    /// Returns the index before the entries on disk, and the last of them.
    pub(crate) fn spilled(&self) -> Option<(LogIndex, LogIndex)> {
        self.raw.store().spilled.span()
    }

    /// Returns the lowest index after which this member can send all entries.
    pub(crate) fn kept_after(&self) -> LogIndex {
        self.raw.store().kept_after()
    }

    /// Returns the applied entries after `index`, which must not be before the log in memory.
    pub(crate) fn applied_after(&self, index: LogIndex) -> impl Iterator<Item = &Entry> {
        self.raw.store().applied_after(index)
    }

    /// Adds the pieces after `base` that have become durable, given the last index and the term of each.
    pub(crate) fn add_spilled(&mut self, base: (LogIndex, Term), pieces: Vec<(LogIndex, Term)>) {
        let log_base = self.log_base();
        let spilled = &mut self.raw.mut_store().spilled;
        if spilled.span().is_none_or(|(_, last)| last != base.0) {
            *spilled = Spilled { base, ..Spilled::default() };
        }
        spilled.terms.extend(pieces);
        spilled.follow_log(log_base);
    }

    /// Forgets the pieces that end at or before `index`.
    pub(crate) fn release_spilled(&mut self, index: LogIndex) {
        let spilled = &mut self.raw.mut_store().spilled;
        while let Some(first) = spilled.terms.first_entry().filter(|first| *first.key() <= index) {
            spilled.base = first.remove_entry();
            spilled.loaded.remove(&spilled.base.0);
        }
    }

    /// Returns the followers whose next entry is only on disk, with its piece and their messages in flight.
    fn readers_of_spilled(&self) -> BTreeMap<u64, (LogIndex, usize)> {
        let log = self.raw.store();
        let followers = self.raw.raft.prs().iter().filter(|(_, progress)| progress.state != ProgressState::Snapshot);
        let behind = followers.filter(|(_, progress)| LogIndex(progress.next_idx) <= log.base());
        let place = |(id, progress): (&u64, &raft::Progress)| {
            Some((*id, (log.spilled.piece_of(LogIndex(progress.next_idx))?, progress.ins.count())))
        };
        behind.filter_map(place).collect()
    }

    /// Frees the pieces that have been sent, and returns the last indexes of those to read. A follower with many
    /// messages in flight gets another only if it `is_stalled`, because those may all be lost.
    pub(crate) fn pieces_to_read(&mut self, is_stalled: bool) -> Vec<LogIndex> {
        // A message that is not encoded yet may need a piece.
        if !self.is_leader() || self.has_work() {
            return Vec::new();
        }
        let readers = self.readers_of_spilled();
        let loaded = &mut self.raw.mut_store().spilled.loaded;
        loaded.retain(|last, _| readers.values().any(|(piece, _)| piece == last));
        let is_due = |(piece, in_flight): &(LogIndex, usize)| {
            !loaded.contains_key(piece) && (is_stalled || *in_flight < MESSAGES_IN_FLIGHT_MAX)
        };
        readers.into_values().filter(is_due).map(|(piece, _)| piece).collect()
    }

    /// Takes the entries of a piece, and sends them to the followers that wait for them.
    pub(crate) fn on_piece_read(&mut self, entries: Vec<Entry>) {
        let Entry { index: last, term, .. } = *entries.last().expect("a piece has entries");
        if self.is_leader() && self.raw.store().spilled.terms.get(&last) == Some(&term) {
            self.raw.mut_store().spilled.loaded.insert(last, entries);
            let waiting = self.readers_of_spilled().into_iter().filter(|(_, (piece, _))| *piece == last);
            waiting.for_each(|(id, _)| self.raw.raft.send_append(id));
        }
    }
}
