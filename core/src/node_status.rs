//! What a node shows of itself.

use std::fmt;

use crate::digest::Digest;
use crate::time::Instant;
use crate::types::{LogIndex, NodeId, Term};

/// What a node is doing with its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Reading checkpoint and log; answers nobody yet.
    Loading {
        /// Bytes read so far.
        read_bytes: u64,
        /// Bytes to read.
        total_bytes: u64,
    },
    /// Taking part, but without a vote: its disk may have lost what it had acknowledged, and the others have to send it
    /// again.
    Repairing,
    /// Taking part.
    Serving,
    /// Stopping cleanly.
    Stopping,
    /// Will do nothing more.
    Halted,
}

impl Phase {
    /// Whether the node is a member among the others, with a log that grows.
    pub fn takes_part(self) -> bool {
        matches!(self, Phase::Repairing | Phase::Serving | Phase::Stopping)
    }
}

/// What a member is to its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Follows, or does not know whom to follow.
    #[default]
    Follower,
    /// Asks whether it could win.
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Leads.
    Leader,
}

/// How far a member is that was started: whom it serves already. Others wait.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    /// It may have shown more before it was started than it has applied yet, and answers nobody who reads.
    #[default]
    CatchingUp,
    /// It has all that it had shown, and serves everybody but those who ask for the members.
    CaughtUp,
    /// It is also listed among them, with its name and URLs for clients.
    Ready,
}

/// Why a member does not listen to another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unheard {
    /// It does not know the version that the cluster has.
    OlderVersion,
    /// Its data goes back to another founding of a cluster with the same name and members: there are two histories.
    OtherFounding,
    /// It has another data directory than the one that the cluster knows.
    OtherDirectory,
    /// It knows this member with another data directory, although this one has data: there are two histories.
    OtherHistory,
    /// It leads without something that this member knows to be committed: there are two histories. A disk came back as
    /// it was a while ago, or several were lost.
    LostHistory,
}

impl fmt::Display for Unheard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Unheard::OlderVersion => "the peer does not support the cluster version",
            Unheard::OtherFounding => "the peer has data from another incarnation of this cluster",
            Unheard::OtherHistory => "the peer has a different data directory on record for this member",
            Unheard::LostHistory => "the peer lacks entries that this member knows to be committed",
            Unheard::OtherDirectory => "the peer's data directory is not the one on record",
        })
    }
}

/// When a node wants to be woken, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wakeup {
    /// When; [`Instant::NEVER`] for not at all.
    pub at: Instant,
    /// Why, for traces.
    pub why: &'static str,
}

impl Wakeup {
    /// The earlier of the two.
    #[must_use]
    pub(crate) fn or(self, at: Instant, why: &'static str) -> Wakeup {
        if at < self.at { Wakeup { at, why } } else { self }
    }
}

/// A look at a node from outside, for status calls, checkers and metrics. Cheap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// What the node is doing with its life.
    pub phase: Phase,
    /// Its id, as its data has it; 0 before that is read.
    pub member: NodeId,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// Who leads, as far as it knows; 0 for nobody.
    pub leader: NodeId,
    /// The commit index it knows.
    pub commit: LogIndex,
    /// The last entry it applied.
    pub applied: LogIndex,
    /// The last entry in its log.
    pub last: LogIndex,
    /// The last entry up to which its log, as it stands, is durable.
    pub durable: LogIndex,
    /// The digest of its state.
    pub state: Digest,
    /// A member that it does not listen to, and why.
    pub unheard: Option<(NodeId, Unheard)>,
    /// The version of the cluster, when this member has told the others what they have to know of it in that version;
    /// 0 before it was ever listed.
    pub version: u64,
    /// Whom it serves.
    pub readiness: Readiness,
    /// The digest of the list of members: another one if anything in it has changed.
    pub members: Digest,
    /// Its disk has no room, so that it refuses to write more than what frees some.
    pub is_disk_full: bool,
}

impl NodeStatus {
    /// A node that does nothing else; all numbers are 0.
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
        }
    }
}
