//! Compares positions in a peer's log with this member's committed entries. Raft rules out a conflict, but only while
//! disks keep what they have fsynced. Terms never decrease along a log, so even a compacted entry can be compared.

use raft::eraftpb::{self, MessageType};

use super::Consensus;
use crate::term_starts::TermStarts;
use crate::types::{LogIndex, Term};

/// The number of positions that are kept from compacted parts of the log, two for each change of term.
const TERM_BOUNDS_MAX: usize = 256;

impl Consensus {
    /// Remembers where the term changes in newly committed entries, for peers that return after those are compacted.
    pub(super) fn record_term_bounds(&mut self, committed: &[eraftpb::Entry]) {
        for entry in committed {
            if self.term_bounds.last().is_none_or(|(_, term)| term.0 != entry.term) {
                let before = LogIndex(entry.index - 1);
                self.term_bounds.extend(self.term_of(before).map(|term| (before, term)));
                self.term_bounds.push((LogIndex(entry.index), Term(entry.term)));
                self.term_bounds.drain(..self.term_bounds.len().saturating_sub(TERM_BOUNDS_MAX));
            }
        }
    }

    /// Takes the positions that a recovered state has kept of the log before it.
    pub(crate) fn restore_term_bounds(&mut self, starts: &TermStarts) {
        let newest = starts.as_slice().iter().rev().take(TERM_BOUNDS_MAX);
        self.term_bounds = newest.rev().map(|start| (start.index, start.term)).collect();
    }

    /// Returns the term of the entry at the commit index.
    pub(crate) fn commit_term(&self) -> Term {
        self.term_at(self.commit())
    }

    /// Returns whether this log is known not to have an entry of `term` at `index`.
    pub(crate) fn lacks_entry(&self, index: LogIndex, term: Term) -> bool {
        let base = LogIndex(self.raw.raft.raft_log.first_index() - 1);
        if index >= base {
            return term != self.term_at(index);
        }
        let is_out_of_order = |(at, own): (LogIndex, Term)| at <= index && own > term || at >= index && own < term;
        self.term_bounds.iter().copied().chain([(base, self.term_at(base))]).any(is_out_of_order)
    }

    /// Returns whether no log can have both this member's committed entries and an entry of `term` at `index`.
    pub(crate) fn rules_out_entry(&self, index: LogIndex, term: Term) -> bool {
        if index <= self.commit() { self.lacks_entry(index, term) } else { term < self.commit_term() }
    }

    /// Returns whether a leader's message conflicts with an entry that this member knows to be committed.
    pub(super) fn contradicts_committed(&self, message: &eraftpb::Message) -> bool {
        if message.term < self.raw.raft.term {
            return false;
        }
        let is_append = message.msg_type == MessageType::MsgAppend as i32;
        let previous = is_append.then_some((message.index, message.log_term));
        let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
        let snapshot = message.snapshot.iter().filter_map(|snapshot| snapshot.metadata.as_ref());
        let positions = previous.into_iter().chain(entries).chain(snapshot.map(|meta| (meta.index, meta.term)));
        positions
            .take_while(|(index, _)| *index <= self.commit().0)
            .any(|(index, term)| self.lacks_entry(LogIndex(index), Term(term)))
    }

    /// Returns term 0 outside the log. Unlike [`Consensus::term_of`], it sees entries that no `Ready` has had yet.
    fn term_at(&self, index: LogIndex) -> Term {
        Term(self.raw.raft.raft_log.term(index.0).unwrap_or(0))
    }
}
