//! The externally visible status of a node: its phase, Raft role, log indexes and readiness.

use std::fmt;

use crate::digest::Digest;
use crate::encryption::EncryptionStatus;
use crate::time::Instant;
use crate::types::{LogIndex, NodeId, Revision, Term};

/// The lifecycle phase of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The node is reading its checkpoint and WAL, and does not respond to anything yet.
    Loading {
        /// Bytes read so far.
        read_bytes: u64,
        /// Total bytes to read.
        total_bytes: u64,
    },
    /// The node takes part in replication but does not vote. Its disk may have lost acknowledged entries, and the
    /// leader has to send them again.
    Repairing,
    /// The node is operating normally.
    Serving,
    /// The node is shutting down gracefully.
    Stopping,
    /// The node has stopped for good.
    Halted,
}

impl Phase {
    /// Returns whether the node participates in Raft replication in this phase.
    pub fn takes_part(self) -> bool {
        matches!(self, Phase::Repairing | Phase::Serving | Phase::Stopping)
    }
}

/// A member's Raft role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// A follower, whether or not it knows a leader.
    #[default]
    Follower,
    /// A member in the pre-vote phase of an election.
    PreCandidate,
    /// A member that is requesting votes.
    Candidate,
    /// The leader.
    Leader,
}

/// Which requests a member can serve after it starts. Requests that it cannot serve yet wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    /// The member may have served newer data before its restart than it has applied so far, so it serves no reads.
    #[default]
    CatchingUp,
    /// The member has caught up with everything that it served before, and serves all requests except member lists.
    CaughtUp,
    /// The member has also published its name and client URLs, and serves all requests.
    Ready,
}

/// Whether a member helps a quorum to accept writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Standing {
    /// It does, or would once it is promoted.
    #[default]
    Counts,
    /// The cluster has not bound it to its data directory ([`crate::voters`]).
    Unbound,
    /// Its disk is full, and a quorum of the others has space.
    DiskFull,
}

/// The reason why a member rejects a peer's messages. Also exported as [`crate::PeerRejection`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerRejection {
    /// The peer does not support the current cluster version.
    OlderVersion,
    /// The peer's data comes from another incarnation of a cluster with the same name and members (split brain).
    #[doc(alias = "OtherIncarnation")]
    OtherFounding,
    /// The peer's data directory is not the one that the cluster has on record for it.
    OtherDirectory,
    /// The peer has a different data directory on record for this member, although this member has data (split brain).
    OtherHistory,
    /// The peer's history lacks an entry which this member knows to be committed (split brain). A disk was rolled
    /// back, several disks were lost, or different backups were restored.
    #[doc(alias = "SplitBrain")]
    LostHistory,
}

impl fmt::Display for PeerRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PeerRejection::OlderVersion => "the peer does not support the cluster version",
            PeerRejection::OtherFounding => "the peer has data from another incarnation of this cluster",
            PeerRejection::OtherHistory => "the peer has a different data directory on record for this member",
            PeerRejection::LostHistory => {
                "the data differs: the peer lacks entries that this member knows to be committed"
            }
            PeerRejection::OtherDirectory => "the peer's data directory is not the one on record",
        })
    }
}

/// The time at which a node next needs [`crate::Input::Wakeup`], and the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wakeup {
    /// The wake-up time, or [`Instant::NEVER`] if none is needed.
    pub at: Instant,
    /// The reason, for traces.
    pub why: &'static str,
}

impl Wakeup {
    /// Returns the earlier of this wake-up and one at `at`.
    #[must_use]
    pub(crate) fn or(self, at: Instant, why: &'static str) -> Wakeup {
        if at < self.at { Wakeup { at, why } } else { self }
    }
}

/// A summary of a node's state for status requests, checkers and metrics. Cheap to obtain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// The lifecycle phase.
    pub phase: Phase,
    /// The member ID stored in the data directory, or 0 until it has been read.
    pub member: NodeId,
    /// The Raft role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The known leader, or 0 if there is none.
    pub leader: NodeId,
    /// The commit index.
    pub commit: LogIndex,
    /// The applied index.
    pub applied: LogIndex,
    /// The index of the last log entry.
    pub last: LogIndex,
    /// The index up to which the current log is durable.
    pub durable: LogIndex,
    /// The state digest at the applied index.
    pub state: Digest,
    /// A peer whose messages this member rejects, and the reason.
    #[doc(alias = "rejected_peer")]
    pub unheard: Option<(NodeId, PeerRejection)>,
    /// The cluster version, once this member has published the attributes that this version requires; 0 until it has
    /// been published for the first time.
    pub version: u64,
    /// Which requests the member can serve.
    pub readiness: Readiness,
    /// The digest of the member list, which changes whenever anything in the list does.
    pub members: Digest,
    /// Whether the disk is full, so that the member only accepts writes that free space.
    pub is_disk_full: bool,
    /// The status of encryption at rest.
    pub encryption: EncryptionStatus,
    /// Whether the member counts towards the quorum.
    pub standing: Standing,
    /// A member whose history a quorum has contradicted, and that has not been removed or replaced since. It may have
    /// the only copy of acknowledged writes.
    pub diverged_peer: Option<NodeId>,
    /// Whether the member cannot reach the leader or apply entries, although a quorum works. It then refuses
    /// linearizable reads and writes.
    pub is_stranded: bool,
    /// No file of the node has a value that was compacted at this revision. It is 0 after a start or a snapshot.
    pub erased: Revision,
}

impl NodeStatus {
    /// Returns a status in the given phase with all other fields zero.
    pub fn of_phase(phase: Phase) -> NodeStatus {
        NodeStatus {
            phase,
            member: NodeId(0),
            role: Role::Follower,
            term: Term(0),
            leader: NodeId(0),
            commit: LogIndex(0),
            applied: LogIndex(0),
            last: LogIndex(0),
            durable: LogIndex(0),
            state: Digest(0),
            unheard: None,
            version: 0,
            readiness: Readiness::CatchingUp,
            members: Digest(0),
            is_disk_full: false,
            encryption: EncryptionStatus::default(),
            standing: Standing::default(),
            diverged_peer: None,
            is_stranded: false,
            erased: 0,
        }
    }
}
