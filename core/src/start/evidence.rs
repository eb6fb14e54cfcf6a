//! What a starting member knows: its flags, its directories, and the answers of its peers.

use crate::incarnation;
use crate::types::{ClusterId, NodeId};
use crate::voters::quorum;

/// The flags that bear on the start.
#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// `--name`.
    pub name: String,
    /// The member's peer URLs, in the form of [`Listed::peer_urls`].
    pub peer_urls: Vec<String>,
    /// The ID of the cluster that these flags would found.
    pub cluster: ClusterId,
    /// The member's ID in that cluster.
    pub member: NodeId,
    /// The number of initial members.
    pub founders: usize,
    /// The URLs that the member asks, and without `--statefulset` the names of the other initial members.
    pub known_peers: Vec<String>,
    /// Whether the flags rule out founding, as `--initial-cluster-state existing` does.
    pub joins: bool,
    /// `--initial-cluster-require-all`.
    pub requires_all: bool,
    /// `--auto-replace`.
    pub replaces_itself: bool,
    /// `--auto-join`.
    pub adds_itself: bool,
    /// `--force-new-cluster`.
    pub forces: bool,
    /// With `--statefulset`, the IDs that the flags give the pods which it wants now: none if it cannot be read. All of
    /// them must agree to found a cluster, also those that are no initial members.
    pub pods: Option<Vec<NodeId>>,
    /// What the archive and the StatefulSet's record say of the cluster that these flags would found.
    pub record: Record,
}

/// What a cluster leaves outside its members' disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Record {
    /// Nothing, or the flags name no such place.
    #[default]
    Blank,
    /// It has not been read yet, or cannot be.
    Unread,
    /// The cluster has been founded before.
    Exists,
}

/// What the member's directories hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Directory {
    /// Nothing.
    Empty,
    /// No data, but a sign that the member has belonged to a cluster.
    Lost,
    /// A checkpoint without a WAL.
    WithoutWal,
    /// The member list with which the member began to join, and no snapshot yet. [`Report::from`] is its own ID.
    Joining(Report),
    /// A member's data.
    Data,
    /// The same, of a cluster that the member has founded alone and that never had a peer, a key, a user or a lease.
    Unused,
    /// Data with which the member has halted.
    Unusable(Remains),
    /// The same, because a peer has shown that it lacks what it had acknowledged. Recovery cannot see that.
    RolledBack(Remains),
    /// A data directory and a `--wal-dir` that do not belong together. One may be empty.
    Unpaired(Remains),
    /// The data of a cluster that was founded beside the member's real one.
    Displaced,
    /// Data whose history conflicts with that of a quorum. It may have writes that the cluster lacks.
    Diverged,
    /// Data whose process has exited for another one with the same IDs ([`crate::clones`]).
    Cloned,
}

/// The IDs that can be read from data that may have to be moved aside.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Remains {
    /// The cluster incarnation ID.
    pub incarnation: Option<u64>,
    /// The directory ID.
    pub directory: Option<u64>,
}

/// The latest answer from a peer URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The first request is still open.
    Pending,
    /// The request failed.
    Silent,
    /// The request failed, but an earlier answer showed that a cluster exists.
    Gone,
    /// The peer has no data, and knows of none.
    Empty {
        /// The ID that its flags give it.
        member: NodeId,
        /// The cluster that it would found, or `None` if it only joins.
        founds: Option<ClusterId>,
    },
    /// The peer has belonged to a cluster, and has none of its data.
    Lost,
    /// The same, and it has no files at all but the marker of its loss.
    Emptied,
    /// The peer has data, but no member list yet.
    Unready,
    /// The peer's member list.
    Report(Report),
}

impl Answer {
    /// Returns what replaces this answer when a request fails. Silence withdraws an agreement, but not an objection.
    #[must_use]
    pub fn after_silence(&self) -> Answer {
        match self {
            Answer::Gone | Answer::Lost | Answer::Emptied | Answer::Unready => Answer::Gone,
            Answer::Report(report) if report.has_history() => Answer::Gone,
            _ => Answer::Silent,
        }
    }

    /// Returns the member list, if this answer has one.
    pub fn report(&self) -> Option<&Report> {
        if let Answer::Report(report) = self { Some(report) } else { None }
    }
}

/// One member's view of its cluster. A number is 0 if the member does not know it, or is too old to send it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The ID of the cluster that the member's flags would found, or 0.
    pub flags_cluster: ClusterId,
    /// The cluster incarnation ID.
    pub incarnation: u64,
    /// The cluster version.
    pub version: u64,
    /// The reporting member.
    pub from: NodeId,
    /// Its leader.
    pub leader: NodeId,
    /// Its applied index.
    pub applied: u64,
    /// Whether a key was ever written, or it has users or leases.
    pub has_writes: bool,
    /// Whether its cluster has a [dispute](crate::dispute), and so takes no writes.
    pub is_disputed: bool,
    /// The member list.
    pub members: Vec<Listed>,
}

/// An entry of a member list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listed {
    /// The member ID.
    pub id: NodeId,
    /// Empty for an added member that has not started.
    pub name: String,
    /// Normalized and sorted.
    pub peer_urls: Vec<String>,
    /// Whether these URLs resolve to the addresses of the member that asked.
    pub resolves_to_own: bool,
    /// Whether it has published its client URLs.
    pub has_started: bool,
    /// Whether clients see it as a learner.
    pub is_learner: bool,
    /// The ID of its bound directory, or 0.
    pub directory: u64,
}

impl Report {
    /// Returns whether the cluster has more than its bootstrap entries.
    pub fn has_history(&self) -> bool {
        self.incarnation != 0 || self.has_writes || self.has_served()
    }

    /// Returns whether `other` is known to come from another cluster, or another incarnation.
    pub fn is_apart_from(&self, other: &Report) -> bool {
        let are_known = self.incarnation != 0 && other.incarnation != 0;
        self.cluster != other.cluster || are_known && self.incarnation != other.incarnation
    }

    /// Returns whether a quorum of this cluster's voters is not listed by `other`. It is then no accident of members
    /// that have lost their data, but a cluster of its own, which has reused an address. Names prove nothing.
    pub fn has_quorum_beyond(&self, other: &Report) -> bool {
        let voters = || self.members.iter().filter(|member| !member.is_learner);
        let is_listed =
            |voter: &Listed| other.members.iter().any(|it| it.id == voter.id || it.peer_urls == voter.peer_urls);
        voters().filter(|voter| !is_listed(voter)).count() >= quorum(voters().count())
    }

    /// Returns whether this is the answer of `member`, in that incarnation of the cluster.
    pub fn is_from(&self, member: NodeId, cluster: ClusterId, incarnation: u64) -> bool {
        self.from == member && self.cluster == cluster && self.incarnation == incarnation
    }

    /// Returns the entry of a member.
    pub fn member(&self, id: NodeId) -> Option<&Listed> {
        self.members.iter().find(|member| member.id == id)
    }

    fn has_served(&self) -> bool {
        self.members.iter().any(|member| member.has_started)
    }

    /// Returns whether the member was restored, and still waits for its first quorum.
    pub(super) fn is_freshly_restored(&self) -> bool {
        self.incarnation == 0 && self.has_writes && !self.has_served()
    }

    /// Returns whether the cluster is known to have been founded from flags.
    pub(super) fn is_from_flags(&self) -> bool {
        incarnation::is_from_flags(self.incarnation) || !self.has_history()
    }

    /// Returns whether this is a later state of the history of `other`.
    pub(super) fn supersedes(&self, other: &Report) -> bool {
        let progress = |it: &Report| (it.incarnation != 0, it.has_history(), it.applied);
        let is_restored_since = other.is_freshly_restored() && self.is_from_flags();
        !self.is_apart_from(other) && !is_restored_since && progress(self) > progress(other)
    }

    /// Returns whether this is the cluster of the flags, or has one of their peers. An address may lead to any other.
    pub(super) fn is_meant_by(&self, flags: &Flags) -> bool {
        let mut labels = self.members.iter().flat_map(|member| member.peer_urls.iter().chain([&member.name]));
        self.cluster == flags.cluster || labels.any(|label| flags.known_peers.contains(label))
    }

    /// Finds the starting member by its URLs, its initial ID or its addresses. Of several at one address, it is one
    /// that has not started, because a new member may have got the address of one that is gone.
    pub(super) fn find(&self, flags: &Flags) -> Option<&Listed> {
        let by_urls = self.members.iter().find(|member| member.peer_urls == flags.peer_urls);
        let by_id = self.member(flags.member).filter(|_| self.cluster == flags.cluster);
        let by_address = self.members.iter().filter(|member| member.resolves_to_own);
        by_urls.or(by_id).or(by_address.min_by_key(|it| (!it.name.is_empty(), it.name != flags.name)))
    }
}
