//! What members say to each other. One frame a message; the frame names the cluster and both ends.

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
    #[prost(oneof = "frame::Body", tags = "4, 5, 6, 7, 8, 9, 13, 14, 15")]
    pub body: Option<frame::Body>,
    /// The newest version that the sender can be part of; 0 from members that do not know of versions, which is 1.
    #[prost(uint64, tag = "10")]
    pub version: u64,
    /// The founding that the sender's data goes back to; 0 while it knows of none.
    #[prost(uint64, tag = "11")]
    pub founding: u64,
    /// The number of the sender's data directory; 0 if it has none.
    #[prost(uint64, tag = "12")]
    pub directory: u64,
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
    }
}

/// It says who speaks, which stands in the frame. A leader also says where its state stands, since version 3.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct Hello {
    /// The last entry that it has applied; 0 if it does not say.
    #[prost(uint64, tag = "1")]
    pub applied: u64,
    /// The digest of its state there, in two halves.
    #[prost(fixed64, tag = "2")]
    pub state_low: u64,
    #[prost(fixed64, tag = "3")]
    pub state_high: u64,
    /// It has another state than the leader had at the same place, and wants all members to be compared.
    #[prost(bool, tag = "4")]
    pub differs: bool,
}

/// The sender wants to know a member's hash of the history up to a revision. Since version 3.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct HashRequest {
    #[prost(int64, tag = "1")]
    pub revision: i64,
}

/// The hash of the history up to a revision, as `HashKV` has it. Since version 3.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct HashReply {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    /// At which revision that history was compacted. If it is the later one, there is no hash any more.
    #[prost(int64, tag = "2")]
    pub compacted: i64,
    #[prost(uint32, tag = "3")]
    pub hash: u32,
}

/// The sender knows the member with another data directory than this one, and does not listen to it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct UnknownDirectory {
    /// The number that the member gave.
    #[prost(uint64, tag = "1")]
    pub directory: u64,
}

/// A follower asks the leader of one term to do something for its client. Field 4 was a single proposal, once.
#[derive(Clone, PartialEq, Message)]
pub struct ForwardRequest {
    /// The term whose leader is meant; no other leader may act on it.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// Never used twice by the sender: (boot, counter).
    #[prost(uint64, tag = "2")]
    pub boot: u64,
    #[prost(uint64, tag = "3")]
    pub sequence: u64,
    /// Whose request it is, if that is known; of proposals, each says so itself.
    #[prost(message, optional, tag = "9")]
    pub caller: Option<Caller>,
    #[prost(oneof = "forward_request::What", tags = "8, 5, 6, 7")]
    pub what: Option<forward_request::What>,
}

pub mod forward_request {
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub enum What {
        /// What to append to the log. Each has a sequence of its own; the request has none.
        #[prost(message, tag = "8")]
        Propose(super::Proposals),
        /// Confirm leadership and give the read index.
        #[prost(message, tag = "5")]
        ReadIndex(super::ReadIndex),
        /// Renew this lease.
        #[prost(message, tag = "6")]
        LeaseKeepAlive(super::LeaseKeepAlive),
        /// How long has this lease to live?
        #[prost(message, tag = "7")]
        LeaseTimeToLive(super::LeaseTimeToLive),
    }
}

/// A user, and the revision of the users and roles at which that was established.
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

/// It is answered by being applied, or by being refused.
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
    /// The member that was asked for the change does without strict checks.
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
    /// The term that the request was for. The refusal is final for it.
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
    /// The text of the error, if the caller may not renew the lease.
    #[prost(string, tag = "5")]
    pub refusal: String,
}

/// A follower pulls the snapshot that MsgSnapshot announced, a few chunks at a time, and speaks again and again until
/// it is installed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Message)]
pub struct SnapshotFetch {
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// It has those before this one.
    #[prost(uint64, tag = "3")]
    pub chunk: u64,
    /// It takes so many from there on, those among them that are on their way. None: it is at work on what it has.
    #[prost(uint32, tag = "4")]
    pub room: u32,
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
}
