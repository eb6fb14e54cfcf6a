//! Holds outgoing Raft messages back until the WAL writes that they depend on are durable.
//!
//! There are two rules. A message that reports this member's state, such as a vote or an append response, is sent when
//! all earlier writes are durable. And no message at all is sent until the term and vote under which it was created are
//! durable: a sole voter could otherwise lead a term that it forgets in a crash. A heartbeat response says nothing
//! about the log, so only the second rule applies to it.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use super::Outgoing;
use crate::log::HardState;
use crate::types::WriteId;
use crate::types::{LogIndex, NodeId, Term};

/// A raft-rs `Ready` whose WAL write is not durable yet.
pub(super) struct InFlight {
    /// The WAL write that contains it.
    pub(super) write: WriteId,
    /// raft-rs's number of the `Ready`.
    pub(super) ready: u64,
    /// The indexes of its first and last entry.
    pub(super) entries: Option<(LogIndex, LogIndex)>,
    /// The last entry's term.
    pub(super) last_term: Option<Term>,
    /// Its hard state, if it has to be durable.
    pub(super) hard_state: Option<HardState>,
    /// The messages to send when it is durable.
    pub(super) messages: Vec<Outgoing>,
}

/// The result of completing one or more writes.
pub(super) struct Completed {
    /// Messages that are now safe to send.
    pub(super) messages: Vec<Outgoing>,
    /// The number of the latest `Ready` that may be reported to raft-rs as persisted.
    pub(super) persisted: Option<u64>,
    /// The term of the last newly durable entry, if there is one.
    pub(super) last_term: Option<Term>,
}

/// The outstanding WAL writes with their held messages, oldest first, and the Raft state that is already durable.
pub(super) struct Outbox {
    in_flight: VecDeque<InFlight>,
    /// The latest durable `Ready` that is not reported to raft-rs yet, because a later outstanding write overwrites its
    /// entries.
    unreported: Option<u64>,
    durable_term: Term,
    durable_vote: NodeId,
    durable_last: LogIndex,
}

impl Outbox {
    /// Creates an empty outbox for a WAL that durably holds `hard_state` and the entries up to `last`.
    pub(super) fn new(hard_state: HardState, last: LogIndex) -> Outbox {
        Outbox {
            in_flight: VecDeque::new(),
            unreported: None,
            durable_term: hard_state.term,
            durable_vote: hard_state.vote,
            durable_last: last,
        }
    }

    /// Returns whether no write is outstanding.
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns the index up to which the current log is durable, and the durable term and vote. Entries on disk that an
    /// outstanding write will overwrite do not count.
    pub(super) fn durable(&self) -> (LogIndex, Term, NodeId) {
        let kept = self.first_in_flight().map_or(self.durable_last, |first| LogIndex(first.0 - 1));
        (self.durable_last.min(kept), self.durable_term, self.durable_vote)
    }

    /// Returns whether raft-rs has yet to learn of durable entries, because a later write overwrites some of them.
    pub(super) fn has_unreported(&self) -> bool {
        self.unreported.is_some()
    }

    /// Returns the lowest index that an outstanding write contains.
    fn first_in_flight(&self) -> Option<LogIndex> {
        self.in_flight.iter().filter_map(|write| write.entries).map(|(first, _)| first).min()
    }

    /// Returns whether this term and vote are durable, so that a message created under them may be sent.
    pub(super) fn is_vote_durable(&self, term: Term, vote: NodeId) -> bool {
        self.durable_term == term && self.durable_vote == vote
    }

    /// Adds a `Ready` that was submitted to the WAL.
    pub(super) fn push(&mut self, write: InFlight) {
        if let Some(newest) = self.in_flight.back() {
            assert!(newest.write <= write.write && newest.ready < write.ready, "writes are submitted in order");
        }
        assert!(write.entries.is_none_or(|(first, last)| first <= last), "a write's entries are in order");
        assert_eq!(write.entries.is_some(), write.last_term.is_some(), "the last entry has a term");
        self.in_flight.push_back(write);
    }

    /// Attaches the messages of a `Ready` that needs no fsync to the latest outstanding write. If there is none,
    /// returns them as the error, and they may be sent immediately.
    pub(super) fn attach(&mut self, messages: Vec<Outgoing>, ready: u64) -> Result<(), Vec<Outgoing>> {
        match self.in_flight.back_mut() {
            Some(newest) => {
                assert!(newest.ready < ready, "Readies are submitted in order");
                newest.messages.extend(messages);
                newest.ready = ready;
                Ok(())
            }
            None => Err(messages),
        }
    }

    /// Completes all writes up to and including `write`, and returns their held messages.
    pub(super) fn complete(&mut self, write: WriteId) -> Completed {
        let mut messages = Vec::new();
        let mut done_last = None;
        let mut last_term = None;
        while self.in_flight.front().is_some_and(|oldest| oldest.write <= write) {
            let done = self.in_flight.pop_front().expect("looked at");
            messages.extend(done.messages);
            if let Some(state) = done.hard_state {
                self.record_hard_state(state);
            }
            if let Some((first, last)) = done.entries {
                assert!(first <= self.durable_last.next(), "the durable log has no gap");
                self.durable_last = last;
                done_last = Some(last);
                last_term = done.last_term;
            }
            self.unreported = Some(done.ready);
        }
        Completed { messages, persisted: self.take_reportable(done_last), last_term }
    }

    /// Records that a snapshot at index `last` has durably replaced the log, together with its `Ready`'s hard state.
    pub(super) fn installed(&mut self, last: LogIndex, hard_state: Option<HardState>) {
        assert!(self.in_flight.is_empty(), "a snapshot is installed when the disk is quiet");
        self.unreported = None;
        self.durable_last = last;
        if let Some(state) = hard_state {
            self.record_hard_state(state);
        }
    }

    /// Asserts that each held message waits for one of `writes`, which the WAL will report as durable.
    pub(super) fn verify(&self, writes: RangeInclusive<WriteId>) {
        assert!(self.in_flight.iter().all(|it| writes.contains(&it.write)), "a message waits for an open write");
        assert!(self.in_flight.iter().is_sorted_by_key(|it| (it.write, it.ready)), "Readies are written in order");
    }

    /// Records that the term and vote of `state` are durable.
    fn record_hard_state(&mut self, state: HardState) {
        assert!(state.term >= self.durable_term, "the durable term does not go back");
        let has_voted = state.term == self.durable_term && self.durable_vote != NodeId(0);
        assert!(!has_voted || state.vote == self.durable_vote, "a durable vote does not change within its term");
        self.durable_term = state.term;
        self.durable_vote = state.vote;
    }

    /// Returns the `Ready` that may be reported as persisted, unless an outstanding write overlaps its entries.
    ///
    /// raft-rs checks a completion only by index and term. If a later write overwrites the entries and a still later
    /// one restores them, that check passes although the disk may yet hold the version in between.
    fn take_reportable(&mut self, done_last: Option<LogIndex>) -> Option<u64> {
        let last = done_last.or(self.unreported.map(|_| self.durable_last))?;
        let is_overlapped = self.first_in_flight().is_some_and(|first| first <= last);
        if is_overlapped { None } else { self.unreported.take() }
    }
}
