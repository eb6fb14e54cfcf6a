//! The invariants between raft-rs, the log in memory, and what is durable.

use super::Consensus;
use crate::log::{Entry, HardState};
use crate::types::{LogIndex, NodeId, Term, WriteId};

impl Consensus {
    /// Returns whether raft-rs knows of all durable entries.
    pub(crate) fn knows_durable(&self) -> bool {
        !self.outbox.has_unreported()
    }

    /// Asserts the invariants at the end of a step, when every `Ready` has been taken. `writes` are the WAL writes that
    /// are not durable.
    pub(crate) fn verify(&self, writes: std::ops::RangeInclusive<WriteId>) {
        let raft = &self.raw.raft;
        let applied = self.applied();
        let last = self.last();
        let (durable, durable_term, durable_vote) = self.durable();
        self.outbox.verify(writes);
        assert!([self.log_base(), applied.index, self.commit(), last].is_sorted(), "applied entries are committed");
        assert_eq!(raft.raft_log.last_index(), last.0, "raft-rs has the same log");
        assert_eq!(self.term_of(applied.index), Some(applied.term), "the applied entry is the one in the log");
        assert!(self.term_of(last) <= Some(Term(raft.term)), "no entry is of a later term");
        assert!(applied.index <= durable && durable <= last, "an entry is durable here before it is applied");
        assert!(raft.raft_log.persisted <= durable.0, "raft-rs takes only durable entries for persisted");
        assert!(durable_term.0 <= raft.term, "the term does not go back");
        if self.outbox.is_empty() {
            let current = (last, Term(raft.term), NodeId(raft.vote));
            assert_eq!((durable, durable_term, durable_vote), current, "all is durable once no write is outstanding");
            assert_eq!(raft.raft_log.persisted, last.0, "raft-rs learns of each fsync");
        }
        let conf = &applied.conf_state;
        let is_known = conf.voters.iter().all(|id| raft.prs().conf().voters().contains(id.0))
            && conf.learners.iter().all(|id| raft.prs().conf().learners().contains(&id.0));
        let is_complete = raft.prs().iter().len() == conf.voters.len() + conf.learners.len();
        assert!(is_known && is_complete, "raft-rs has the applied configuration");
        let proposed_bytes: usize = self.proposed.iter().map(|data| data.len()).sum();
        assert_eq!(self.proposed_bytes, proposed_bytes as u64, "the batch of proposals is counted");
        if self.is_leader() {
            assert_eq!(self.term_of(last), Some(Term(raft.term)), "a leader's log ends in its term");
            assert!(!self.is_repairing() && !self.is_newcomer(), "a leader has all that it has acknowledged");
            assert!(raft.prs().iter().all(|(_, it)| it.matched <= last.0), "a follower matches only what exists");
            assert!(self.matched(self.node).is_none_or(|(own, _)| own <= durable), "a leader counts its fsyncs");
        }
    }

    /// Asserts that the entries in memory are in order and counted. Returns their number.
    pub(crate) fn verify_entries(&self) -> usize {
        self.raw.store().verify()
    }

    /// Returns the current term, vote and commit index.
    pub(crate) fn hard_state(&self) -> HardState {
        HardState { term: Term(self.raw.raft.term), vote: NodeId(self.raw.raft.vote), commit: self.commit() }
    }

    /// Returns the entry with this index and term, if it is in memory.
    pub(crate) fn entry(&self, index: LogIndex, term: Term) -> Option<&Entry> {
        self.raw.store().entry(index, term)
    }
}
