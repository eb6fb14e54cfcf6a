//! detcd's peer protocol. Each message is one frame, which names the cluster, the sender and the recipient.

use bytes::Bytes;
use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub struct Frame {
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    #[prost(uint64, tag = "2")]
    pub from: u64,
    #[prost(uint64, tag = "3")]
    pub to: u64,
    #[prost(oneof = "frame::Body", tags = "4, 5, 6, 7, 8, 9, 13, 14, 15, 19, 20")]
    pub body: Option<frame::Body>,
    /// The newest cluster version that the sender supports. Members that predate versioning send 0, which means 1.
    #[prost(uint64, tag = "10")]
    pub version: u64,
    /// The cluster incarnation ID of the sender's data, or 0 if it does not know one yet.
    #[prost(uint64, tag = "11")]
    pub founding: u64,
    /// The ID of the sender's data directory, or 0 if it has none.
    #[prost(uint64, tag = "12")]
    pub directory: u64,
    /// 1 if the sender holds the cluster version, and 2 if it asks to finalize it. Older versions ignore this.
    #[prost(uint64, tag = "16")]
    pub hold: u64,
    /// In a Raft message, the ID of the recipient's data directory, if it is known. Any other directory drops it.
    #[prost(uint64, tag = "17")]
    pub to_directory: u64,
    /// The sender's history, unless it has none yet. This is a hint, which 0.4.0 ignores.
    #[prost(message, optional, tag = "18")]
    pub history: Option<HistoryPoint>,
}

/// How far a member's committed history reaches, and what it has led to.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct HistoryPoint {
    #[prost(uint64, tag = "1")]
    pub commit: u64,
    /// The term of the entry at the commit index.
    #[prost(uint64, tag = "2")]
    pub commit_term: u64,
    #[prost(uint64, tag = "3")]
    pub applied: u64,
    /// The low half of the state digest at the applied index, without the member list.
    #[prost(fixed64, tag = "4")]
    pub digest: u64,
}

/// The recipient's history conflicts with the sender's.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Conflict {
    /// The point, from a frame of the recipient, that is not in the sender's history.
    #[prost(message, required, tag = "1")]
    pub point: HistoryPoint,
    /// The sender conflicts with so many voters that no quorum can have its history.
    #[prost(bool, tag = "3")]
    pub is_in_minority: bool,
    /// This is the reply to a conflict whose point the sender does not find in its history.
    #[prost(bool, tag = "4")]
    pub is_denied: bool,
    /// The members of the quorum that has confirmed the sender's history since, if one has.
    #[prost(fixed64, repeated, tag = "5")]
    pub confirmed_by: Vec<u64>,
}

pub mod frame {
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum Body {
        /// A raft message in raft-rs's encoding.
        #[prost(bytes, tag = "4")]
        Raft(super::Bytes),
        #[prost(message, tag = "5")]
        Forward(super::ForwardRequest),
        #[prost(message, tag = "6")]
        ForwardReply(super::ForwardReply),
        #[prost(message, tag = "7")]
        SnapshotFetch(super::SnapshotFetch),
        #[prost(message, tag = "8")]
        SnapshotChunk(super::SnapshotChunk),
        #[prost(message, tag = "9")]
        Unknown(super::UnknownDirectory),
        #[prost(message, tag = "13")]
        Hello(super::Hello),
        #[prost(message, tag = "14")]
        HashRequest(super::HashRequest),
        #[prost(message, tag = "15")]
        HashReply(super::HashReply),
        #[prost(message, tag = "19")]
        ValueFetch(super::ValueFetch),
        #[prost(message, tag = "20")]
        ValueReply(super::ValueReply),
    }
}

/// One version of a key, by the revision and the sub-revision that wrote it.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Version {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    #[prost(uint32, tag = "2")]
    pub sub: u32,
    /// In a reply, the value.
    #[prost(bytes = "bytes", tag = "3")]
    pub value: Bytes,
}

/// Asks for values that are damaged on the sender's disk. Since cluster version 7.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct ValueFetch {
    #[prost(message, repeated, tag = "1")]
    pub wanted: Vec<Version>,
}

/// Answers a part of a [`ValueFetch`]. A value that the sender does not have yet, or cannot read, gets no answer.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct ValueReply {
    #[prost(message, repeated, tag = "1")]
    pub found: Vec<Version>,
    /// The versions that the sender has compacted.
    #[prost(message, repeated, tag = "2")]
    pub compacted: Vec<Version>,
}

/// Announces the sender's identity, which is in the frame. Since cluster version 3, a leader also reports its state.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Hello {
    /// The sender's applied index, or 0 if it reports no state.
    #[prost(uint64, tag = "1")]
    pub applied: u64,
    /// The low half of the state digest at that index; `state_high` is the high half.
    #[prost(fixed64, tag = "2")]
    pub state_low: u64,
    #[prost(fixed64, tag = "3")]
    pub state_high: u64,
    /// The sender's state differs from the leader's at the same index, and it requests a comparison of all members.
    #[prost(bool, tag = "4")]
    pub differs: bool,
    /// Whether the sender's disk is full, if it reports that. This is a hint, which older versions ignore.
    #[prost(bool, optional, tag = "5")]
    pub is_disk_full: Option<bool>,
    /// The cluster version, if the recipient is rejected for not supporting it. Older versions ignore this.
    #[prost(uint64, tag = "6")]
    pub cluster_version: u64,
    /// The sender joins, and asks to replace the data directory that is bound to its member ID.
    #[prost(bool, tag = "7")]
    pub replaces_directory: bool,
    /// The sender has applied the recipient's removal.
    #[prost(bool, tag = "8")]
    pub is_removed: bool,
    /// Sent only to peers whose frames have a history.
    #[prost(message, optional, tag = "9")]
    pub conflict: Option<Conflict>,
    /// A hint, which older versions ignore.
    #[prost(message, optional, tag = "14")]
    pub diverged_peer: Option<DivergedPeer>,
    /// The sender is a learner that is short of memory, and could hold a snapshot of this stored size. This is a hint,
    /// which 0.5.0 ignores.
    #[prost(uint64, optional, tag = "15")]
    pub capacity_bytes: Option<u64>,
    /// A hint, which 0.5.0 ignores.
    #[prost(oneof = "hello::Signal", tags = "16, 17, 18, 19")]
    pub signal: Option<hello::Signal>,
}

pub mod hello {
    #[derive(Clone, Copy, PartialEq, Eq, Hash, prost::Oneof)]
    pub enum Signal {
        /// The sender has led this term, and has stepped down for lack of a quorum.
        #[prost(uint64, tag = "16")]
        Resigned(u64),
        /// Asks for a report. A member that does not serve stays silent.
        #[prost(message, tag = "17")]
        QuorumQuery(()),
        #[prost(message, tag = "18")]
        QuorumReport(super::QuorumReport),
        /// The sender is fit to lead, and has this priority.
        #[prost(uint64, tag = "19")]
        Priority(u64),
    }
}

/// The sender is in touch with a leader, or is one, and applies its entries.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct QuorumReport {
    /// The sender leads, and has had no frame of the recipient for an election timeout.
    #[prost(bool, tag = "1")]
    pub misses_replies: bool,
}

/// A quorum has contradicted the history of a member.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct DivergedPeer {
    #[prost(fixed64, tag = "1")]
    pub member: u64,
    /// An index at which its history was not the cluster's.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// This is the reply to such a report: the member has since been removed, or has the cluster's history.
    #[prost(bool, tag = "3")]
    pub is_over: bool,
}

/// Requests a member's `HashKV` hash up to a revision. Since cluster version 3.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct HashRequest {
    #[prost(int64, tag = "1")]
    pub revision: i64,
}

/// The `HashKV` hash up to a revision. Since cluster version 3.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct HashReply {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// The sender's compacted revision. If it is greater than `revision`, no hash is available.
    #[prost(int64, tag = "2")]
    pub compacted: i64,
    #[prost(uint32, tag = "3")]
    pub hash: u32,
}

/// The sender has the recipient bound to a different data directory.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct UnknownDirectory {
    /// The data directory ID that the recipient sent.
    #[prost(uint64, tag = "1")]
    pub directory: u64,
    /// The sender's applied index if its cluster can replace a directory, which is since version 6. Otherwise 0.
    #[prost(uint64, tag = "2")]
    pub applied: u64,
}

/// A client request that a follower forwards to the leader of a specific term. Field 4 once held a single proposal.
#[derive(Clone, PartialEq, Message)]
pub struct ForwardRequest {
    /// The term of the intended leader. No other leader may act on the request.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The sender's boot number. Together with `sequence` it identifies the request uniquely.
    #[prost(uint64, tag = "2")]
    pub boot: u64,
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
    /// The client's identity, if known. Proposals carry their own.
    #[prost(message, optional, tag = "9")]
    pub caller: Option<Caller>,
    #[prost(oneof = "forward_request::What", tags = "8, 5, 6, 7")]
    pub what: Option<forward_request::What>,
}

pub mod forward_request {
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum What {
        /// Proposals to append to the log. Each has its own sequence number, and the request has none.
        #[prost(message, tag = "8")]
        Propose(super::Proposals),
        /// Confirm leadership and return the read index.
        #[prost(message, tag = "5")]
        ReadIndex(super::ReadIndex),
        /// Renew this lease.
        #[prost(message, tag = "6")]
        LeaseKeepAlive(super::LeaseKeepAlive),
        /// Return the remaining TTL of this lease.
        #[prost(message, tag = "7")]
        LeaseTimeToLive(super::LeaseTimeToLive),
    }
}

/// A user name, and the auth revision at which the user was authenticated.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Caller {
    #[prost(string, tag = "1")]
    pub username: String,
    #[prost(uint64, tag = "2")]
    pub auth_revision: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Proposals {
    #[prost(message, repeated, tag = "1")]
    pub proposals: Vec<Proposal>,
}

/// A forwarded proposal. The leader replies only to reject it; the follower sees success when it applies the entry.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct Proposal {
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// An encoded InternalRaftRequest, or ConfChange.
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
    /// The data is a ConfChange.
    #[prost(bool, tag = "3")]
    pub changes_members: bool,
    /// The member that received the change has strict reconfiguration checks disabled.
    #[prost(bool, tag = "4")]
    pub is_lenient: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct ReadIndex {}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LeaseKeepAlive {
    #[prost(int64, tag = "1")]
    pub id: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct LeaseTimeToLive {
    #[prost(int64, tag = "1")]
    pub id: i64,
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct ForwardReply {
    #[prost(uint64, tag = "1")]
    pub boot: u64,
    #[prost(uint64, tag = "2")]
    pub sequence: u64,
    #[prost(oneof = "forward_reply::What", tags = "3, 4, 5")]
    pub what: Option<forward_reply::What>,
}

pub mod forward_reply {
    #[derive(Clone, PartialEq, Eq, Hash, prost::Oneof)]
    pub enum What {
        /// This member is not the leader of that term, or cannot take the request now. Nothing was done.
        #[prost(message, tag = "3")]
        Refused(super::Refused),
        /// Every write acknowledged before the request arrived is at or below this index.
        #[prost(uint64, tag = "4")]
        ReadIndex(u64),
        /// The lease's state, valid once this index is applied.
        #[prost(message, tag = "5")]
        Lease(super::LeaseState),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Refused {
    #[prost(enumeration = "refused::Reason", tag = "1")]
    pub reason: i32,
    /// The term that the request was for. The request will not be accepted later in that term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
}

pub mod refused {
    enumeration!(Reason {
        NotLeader = 0 "NOT_LEADER",
        Busy = 1 "BUSY",
        NoSpace = 2 "NO_SPACE",
        NotEnoughStarted = 3 "NOT_ENOUGH_STARTED",
        Unhealthy = 4 "UNHEALTHY",
        TooManyLearners = 5 "TOO_MANY_LEARNERS",
        LearnerNotReady = 6 "LEARNER_NOT_READY",
        NotCapable = 7 "NOT_CAPABLE",
    });
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct LeaseState {
    #[prost(uint64, tag = "1")]
    pub read_index: u64,
    #[prost(bool, tag = "2")]
    pub found: bool,
    #[prost(int64, tag = "3")]
    pub granted_ttl_s: i64,
    #[prost(int64, tag = "4")]
    pub remaining_ttl_s: i64,
    /// The error message, if the caller is not authorized to renew the lease.
    #[prost(string, tag = "5")]
    pub refusal: String,
}

/// A follower's request for the next few chunks of the snapshot that `MsgSnapshot` announced. The follower repeats it
/// until the snapshot is installed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct SnapshotFetch {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The first chunk that the follower does not have yet.
    #[prost(uint64, tag = "3")]
    pub chunk: u64,
    /// The number of chunks that it can accept from there on, including those in flight. Zero means that it is still
    /// processing what it has.
    #[prost(uint32, tag = "4")]
    pub room: u32,
    /// How much of the snapshot's file it has read back, to verify or load it. This is a hint, which 0.5.0 ignores.
    #[prost(uint64, tag = "5")]
    pub read_bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct SnapshotChunk {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub chunk: u64,
    #[prost(bool, tag = "4")]
    pub last: bool,
    #[prost(bytes = "bytes", tag = "5")]
    pub data: Bytes,
    /// The sender no longer holds that snapshot.
    #[prost(bool, tag = "6")]
    pub gone: bool,
    /// In the first chunk, about how much disk space the snapshot takes. Releases before 0.7.0 send 0.
    #[prost(uint64, tag = "7")]
    pub total_bytes: u64,
}
