//! Raft log types for the rest of the core. Only the `consensus` module uses raft-rs's own types.

use bytes::Bytes;

use crate::types::{LogIndex, NodeId, Term};

/// The type of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// An encoded `InternalRaftRequest`, or the empty entry that a new leader appends.
    Normal,
    /// An encoded `raftpb.ConfChange`, with etcd's field and type numbers.
    ConfChange,
    /// An encoded `raftpb.ConfChangeV2`; empty means "leave the joint configuration".
    ConfChangeV2,
}

/// One entry of the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The term of the leader that appended it.
    pub term: Term,
    /// The index of the entry.
    pub index: LogIndex,
    /// How to interpret `data`.
    pub kind: EntryKind,
    /// The payload.
    pub data: Bytes,
}

/// The Raft hard state: the term and vote that must survive a restart (Raft, figure 2), and the commit index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The newest term the member has seen.
    pub term: Term,
    /// The candidate that the member voted for in that term, or 0.
    pub vote: NodeId,
    /// The highest index known to be committed.
    pub commit: LogIndex,
}

/// A Raft configuration. Each list is sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfState {
    /// The voting members.
    pub voters: Vec<NodeId>,
    /// The non-voting members.
    pub learners: Vec<NodeId>,
    /// In a joint configuration, the voters of the old configuration.
    pub voters_outgoing: Vec<NodeId>,
    /// In a joint configuration, the voters that become learners when it ends.
    pub learners_next: Vec<NodeId>,
    /// In a joint configuration, whether the leader leaves it automatically.
    pub auto_leave: bool,
}

impl ConfState {
    /// Returns whether `member` is a voter or a learner in this configuration.
    pub fn has(&self, member: NodeId) -> bool {
        let ConfState { voters, learners, voters_outgoing, learners_next, auto_leave: _ } = self;
        [voters, learners, voters_outgoing, learners_next].iter().any(|ids| ids.contains(&member))
    }

    /// Returns whether the configuration has a single voter and is not joint.
    pub fn is_alone(&self) -> bool {
        self.voters.len() == 1 && self.voters_outgoing.is_empty()
    }
}

/// The log position and Raft configuration of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The index of the last entry in the snapshot.
    pub index: LogIndex,
    /// That entry's term.
    pub term: Term,
    /// The configuration exactly at `index`.
    pub conf_state: ConfState,
}
