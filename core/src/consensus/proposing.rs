//! Batches the leader's proposals before they are appended to the Raft log.
//!
//! A batch costs one message to each follower, one write on each disk and one response from each follower, however many
//! entries it has. So a busy leader accumulates proposals, as etcd does while it waits for its own write. The node
//! decides when to call [`Consensus::append_proposed`].

use bytes::Bytes;
use raft::eraftpb::{self, MessageType};

use super::{Consensus, Refusal, wire};
use crate::types::{LogIndex, NodeId, Term};

impl Consensus {
    /// Adds a proposal to the next batch. Fails if this member is not the leader, is transferring leadership, or has
    /// too much uncommitted data. If leadership is lost before the batch is appended, the proposal is lost like an
    /// unreplicated entry.
    pub(crate) fn propose(&mut self, data: Bytes) -> Result<(), Refusal> {
        if self.installing.is_some() || !self.is_leader() || self.is_transferring_leadership() {
            return Err(Refusal::NotLeader);
        }
        let term = Term(self.raw.raft.term);
        let bytes = data.len() as u64;
        if self.uncommitted.0 != term {
            self.uncommitted = (term, 0);
            self.take_proposed();
        }
        // With nothing uncommitted, a proposal of any size is accepted. The request size limit bounds it.
        if self.uncommitted.1 > 0 && self.uncommitted.1 + bytes > self.uncommitted_bytes_max {
            return Err(Refusal::Busy);
        }
        self.uncommitted.1 += bytes;
        self.proposed.push(data);
        self.proposed_bytes += bytes;
        Ok(())
    }

    /// Returns whether a leadership transfer is in progress. No proposal is accepted until it succeeds or fails.
    pub(crate) fn is_transferring_leadership(&self) -> bool {
        self.transferee().is_some()
    }

    /// Returns the target of the leadership transfer that is in progress.
    pub(crate) fn transferee(&self) -> Option<NodeId> {
        self.raw.raft.lead_transferee.map(NodeId)
    }

    /// Returns the number and the total size of the proposals in the next batch.
    pub(crate) fn proposed(&self) -> (usize, u64) {
        (self.proposed.len(), self.proposed_bytes)
    }

    /// Returns the index that the last accepted proposal has, or will have when its batch is appended.
    pub(crate) fn last_proposed(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.last_index() + self.proposed.len() as u64)
    }

    /// Ends this member's leadership or campaign without naming a successor. The next batch is dropped.
    pub(crate) fn step_down(&mut self) {
        self.take_proposed();
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, 0);
        self.fix_election_timeout();
    }

    fn take_proposed(&mut self) -> Vec<Bytes> {
        self.proposed_bytes = 0;
        std::mem::take(&mut self.proposed)
    }

    /// Returns whether the whole log is committed, so that a new batch would not wait behind another.
    pub(crate) fn is_committed(&self) -> bool {
        self.raw.raft.raft_log.committed == self.raw.raft.raft_log.last_index()
    }

    /// Appends the batched proposals to the Raft log, split into parts that each fit into a message. Keeps them during
    /// a leadership transfer or snapshot installation, and drops them if their term's leadership has ended.
    pub(crate) fn append_proposed(&mut self) {
        let term = Term(self.raw.raft.term);
        if !self.is_leader() || self.uncommitted.0 != term {
            self.take_proposed();
        }
        if self.installing.is_some() || self.is_transferring_leadership() {
            return;
        }
        let proposed = self.take_proposed();
        let mut rest = &proposed[..];
        while !rest.is_empty() {
            let (batch, behind) = rest.split_at(self.fits_one_message(rest));
            self.append_batch(term, batch);
            rest = behind;
        }
        self.fix_election_timeout();
    }

    /// Returns how many of `proposed` fit into one message: at least one, however large.
    fn fits_one_message(&self, proposed: &[Bytes]) -> usize {
        let mut bytes = 0;
        let fits = |data: &&Bytes| {
            bytes += data.len() as u64;
            bytes <= self.message_bytes_max
        };
        proposed.iter().take_while(fits).count().max(1)
    }

    fn append_batch(&mut self, term: Term, batch: &[Bytes]) {
        // raft-rs fills in term and index.
        let entry = |data: &Bytes| match data.len() {
            0 => eraftpb::Entry::default(),
            _ => wire::stub(Term(0), LogIndex(0)),
        };
        let entries = batch.iter().map(entry).collect();
        let mut proposal = eraftpb::Message { from: self.node.0, entries, ..Default::default() };
        proposal.set_msg_type(MessageType::MsgPropose);
        self.raw.raft.step(proposal).expect("a leader that hands nothing on takes every proposal");
        let first = self.raw.raft.raft_log.last_index() + 1 - batch.len() as u64;
        let entries = (first..).zip(batch).filter(|(_, data)| !data.is_empty());
        let payloads: Vec<_> =
            entries.map(|(index, data)| wire::Payload { term, index: LogIndex(index), data }).collect();
        self.raw.mut_store().keep(&payloads);
    }
}
