//! The protobuf types of raft-rs: messages between members, log entries, snapshots, hard state and membership changes.

use prost::{Enumeration, Message as Encoded};

/// The type of an entry's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum EntryType {
    /// A command for the state machine.
    EntryNormal = 0,
    /// A [`ConfChange`].
    EntryConfChange = 1,
    /// A [`ConfChangeV2`].
    EntryConfChangeV2 = 2,
}

/// A Raft log entry.
#[derive(Clone, PartialEq, Encoded)]
pub struct Entry {
    /// An [`EntryType`].
    #[prost(enumeration = "EntryType", tag = "1")]
    pub entry_type: i32,
    /// The term in which a leader appended it.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The entry's index in the log.
    #[prost(uint64, tag = "3")]
    pub index: u64,
    /// The payload.
    #[prost(bytes = "vec", tag = "4")]
    pub data: Vec<u8>,
    /// Opaque context from the proposer.
    #[prost(bytes = "vec", tag = "6")]
    pub context: Vec<u8>,
    /// Deprecated; raft-rs no longer uses it.
    #[prost(bool, tag = "5")]
    pub sync_log: bool,
}

/// A cluster configuration: the IDs of the voters and learners.
#[derive(Clone, PartialEq, Encoded)]
pub struct ConfState {
    /// The voting members.
    #[prost(uint64, repeated, tag = "1")]
    pub voters: Vec<u64>,
    /// The learners, which replicate the log but do not vote.
    #[prost(uint64, repeated, tag = "2")]
    pub learners: Vec<u64>,
    /// During joint consensus, the voters of the old configuration.
    #[prost(uint64, repeated, tag = "3")]
    pub voters_outgoing: Vec<u64>,
    /// Voters of the old configuration that become learners when joint consensus ends.
    #[prost(uint64, repeated, tag = "4")]
    pub learners_next: Vec<u64>,
    /// Whether raft-rs leaves joint consensus automatically.
    #[prost(bool, tag = "5")]
    pub auto_leave: bool,
}

/// The log position and the membership of a snapshot.
#[derive(Clone, PartialEq, Encoded)]
pub struct SnapshotMetadata {
    /// The membership as of `index`.
    #[prost(message, optional, tag = "1")]
    pub conf_state: Option<ConfState>,
    /// The index of the last entry that the snapshot covers.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The term of that entry.
    #[prost(uint64, tag = "3")]
    pub term: u64,
}

/// A snapshot of the state machine, which replaces the log up to its index.
#[derive(Clone, PartialEq, Encoded)]
pub struct Snapshot {
    /// The serialized state.
    #[prost(bytes = "vec", tag = "1")]
    pub data: Vec<u8>,
    /// The snapshot's log position and membership.
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SnapshotMetadata>,
}

/// The type of a [`Message`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
#[expect(missing_docs, reason = "raft-rs explains its messages")]
pub enum MessageType {
    MsgHup = 0,
    MsgBeat = 1,
    MsgPropose = 2,
    MsgAppend = 3,
    MsgAppendResponse = 4,
    MsgRequestVote = 5,
    MsgRequestVoteResponse = 6,
    MsgSnapshot = 7,
    MsgHeartbeat = 8,
    MsgHeartbeatResponse = 9,
    MsgUnreachable = 10,
    MsgSnapStatus = 11,
    MsgCheckQuorum = 12,
    MsgTransferLeader = 13,
    MsgTimeoutNow = 14,
    MsgReadIndex = 15,
    MsgReadIndexResp = 16,
    MsgRequestPreVote = 17,
    MsgRequestPreVoteResponse = 18,
}

/// A Raft message from one member to another.
#[derive(Clone, PartialEq, Encoded)]
pub struct Message {
    /// A [`MessageType`].
    #[prost(enumeration = "MessageType", tag = "1")]
    pub msg_type: i32,
    /// The receiver.
    #[prost(uint64, tag = "2")]
    pub to: u64,
    /// The sender.
    #[prost(uint64, tag = "3")]
    pub from: u64,
    /// The sender's term; in a vote request, the term that it campaigns for.
    #[prost(uint64, tag = "4")]
    pub term: u64,
    /// The term of the entry at `index`.
    #[prost(uint64, tag = "5")]
    pub log_term: u64,
    /// The index of the entry before `entries`. In a response, the follower's last matching index, or the rejected
    /// index.
    #[prost(uint64, tag = "6")]
    pub index: u64,
    /// Entries to append, or to propose.
    #[prost(message, repeated, tag = "7")]
    pub entries: Vec<Entry>,
    /// The sender's commit index.
    #[prost(uint64, tag = "8")]
    pub commit: u64,
    /// The term of the entry at `commit`.
    #[prost(uint64, tag = "15")]
    pub commit_term: u64,
    /// A snapshot, for a follower that lacks entries which the leader no longer has.
    #[prost(message, optional, tag = "9")]
    pub snapshot: Option<Snapshot>,
    /// The index from which a follower requests a snapshot; 0 if it requests none.
    #[prost(uint64, tag = "13")]
    pub request_snapshot: u64,
    /// Whether this response rejects the request.
    #[prost(bool, tag = "10")]
    pub reject: bool,
    /// In a rejection, the highest index at which the follower's log may match the leader's.
    #[prost(uint64, tag = "11")]
    pub reject_hint: u64,
    /// Opaque context that identifies a ReadIndex request, a heartbeat or a campaign.
    #[prost(bytes = "vec", tag = "12")]
    pub context: Vec<u8>,
    /// A copy of `priority` in the field that older versions read.
    #[prost(uint64, tag = "14")]
    pub deprecated_priority: u64,
    /// The sender's election priority.
    #[prost(int64, tag = "16")]
    pub priority: i64,
}

/// The Raft state that a member must persist in addition to its log.
#[derive(Clone, PartialEq, Encoded)]
pub struct HardState {
    /// The current term.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The member that it voted for in the current term; 0 for none.
    #[prost(uint64, tag = "2")]
    pub vote: u64,
    /// The commit index.
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}

/// The type of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum ConfChangeType {
    /// Adds a voter, or promotes a learner.
    AddNode = 0,
    /// Removes a member.
    RemoveNode = 1,
    /// Adds a learner, or demotes a voter.
    AddLearnerNode = 2,
}

/// A membership change of a single member (the V1 format).
#[derive(Clone, PartialEq, Encoded)]
pub struct ConfChange {
    /// A [`ConfChangeType`].
    #[prost(enumeration = "ConfChangeType", tag = "2")]
    pub change_type: i32,
    /// The ID of the affected member.
    #[prost(uint64, tag = "3")]
    pub node_id: u64,
    /// Opaque context from the proposer.
    #[prost(bytes = "vec", tag = "4")]
    pub context: Vec<u8>,
    /// An ID that the proposer chose for the change.
    #[prost(uint64, tag = "1")]
    pub id: u64,
}

/// One of the changes of a [`ConfChangeV2`].
#[derive(Clone, PartialEq, Encoded)]
pub struct ConfChangeSingle {
    /// A [`ConfChangeType`].
    #[prost(enumeration = "ConfChangeType", tag = "1")]
    pub change_type: i32,
    /// The ID of the affected member.
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
}

/// Whether a change uses joint consensus, which needs a majority of both the old and the new voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum ConfChangeTransition {
    /// Uses joint consensus only if several members change.
    Auto = 0,
    /// Always uses joint consensus, and raft-rs leaves it automatically.
    Implicit = 1,
    /// Always uses joint consensus, and the application leaves it by proposing an empty change.
    Explicit = 2,
}

/// A membership change of any number of members (the V2 format).
#[derive(Clone, PartialEq, Encoded)]
pub struct ConfChangeV2 {
    /// A [`ConfChangeTransition`].
    #[prost(enumeration = "ConfChangeTransition", tag = "1")]
    pub transition: i32,
    /// The individual changes; empty in the change that leaves joint consensus.
    #[prost(message, repeated, tag = "2")]
    pub changes: Vec<ConfChangeSingle>,
    /// Opaque context from the proposer.
    #[prost(bytes = "vec", tag = "3")]
    pub context: Vec<u8>,
}
