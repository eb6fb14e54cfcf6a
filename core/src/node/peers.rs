//! Tracks the identity that each peer sends with its frames, and decides which peers are rejected.
//!
//! Member and cluster IDs are derived from flags, so every frame carries three more numbers:
//!
//! - *The cluster version.* When the leader has recently heard that all members support a newer version, it proposes
//!   it, unless a membership change is pending or a member holds the version (`upgrade`). A new cluster does not wait
//!   for an absent member. An upgrade does, but that member can be removed in any version. Once the version is applied,
//!   peers that support only older ones are rejected, and halt.
//! - *The cluster incarnation ID* is chosen when all members are first reachable at a version that has one, and again
//!   by `--force-new-cluster`. Members with different ones reject each other.
//! - *The directory ID* is published by each member, like its URLs. A member that shows up with another one is
//!   notified. If its log is empty, it halts; otherwise the histories have diverged. A vote request carries the
//!   recipient's directory ID if the candidate has applied it, so that a wiped added member halts instead of voting.
//!
//! # Wiped members
//!
//! An empty initial member that sees an unknown incarnation ID may have been wiped, so it does not vote until it has
//! caught up with a leader (`abstention`). A majority that knows the incarnation ID thus preserves acknowledged writes,
//! even if it never learned that member's directory ID. Three cases cannot be detected: a member that was wiped before
//! the cluster had an incarnation ID, one that only meets other wiped members, and one whose flags still describe a new
//! single-member cluster, which it then bootstraps again.
//!
//! An added member cannot abstain, because a cluster that grows from one voter to two may need its vote. Instead, a
//! candidate ignores the vote of one added member without data, unless quorums would intersect anyway. Until that
//! member has data, the cluster tolerates no more failures than before it was added. While the cluster has no
//! incarnation ID, an added member counts as empty until its name is published, so an election in that window needs a
//! quorum without it.
//!
//! An added member that is wiped before its directory ID is published joins again unnoticed. Its vote is not ignored if
//! it votes between a snapshot and the entries after it, or for a candidate that has not applied the latest membership
//! change. It serves no reads until it has published its directory ID, which commits after anything that it has served
//! before. If it had restarted before the wipe, the leader drops its proposals as duplicates, so it is not ready until
//! the next election.
//!
//! # Rolled-back disks
//!
//! A disk that reverts to an earlier state loses acknowledgements and votes, and nothing on it shows that. A leader
//! that knows that the member acknowledged more makes it halt. But together with others that lack the data, the member
//! can elect a leader that misses committed entries. Two checks detect this: a follower rejects a leader that lacks an
//! entry which it knows to be committed, and reports the split brain; and members compare state digests (`divergence`).
//!
//! `core/tests/it/old_disks.rs` loses writes in this way, and asserts that every loss is reported. The simulator does
//! not inject this fault, because its checkers assume that votes are durable.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::node_status::PeerRejection;
use crate::peer::Speaker;
use crate::state_machine::StoreView;
use crate::time::Instant;
use crate::types::NodeId;

/// A rejected peer is no longer reported after this many election timeouts of silence, since it may be gone.
const REPORTED_ELECTION_TIMEOUTS: u32 = 10;

/// The last known identity of each peer that has sent a frame.
#[derive(Default)]
pub(crate) struct Peers {
    known: BTreeMap<NodeId, PeerInfo>,
}

/// What is known from a peer's last frame.
struct PeerInfo {
    at: Instant,
    speaker: Speaker,
    /// Set if the peer's history is known to have diverged from this member's.
    proven: Option<PeerRejection>,
    /// Why the peer is rejected, if it is.
    rejection: Option<PeerRejection>,
}

impl Peers {
    /// Records the identity in a peer's frame, and checks it against the applied state.
    ///
    /// # Errors
    /// Returns the reason if the peer is rejected. The caller must then drop the frame.
    pub(crate) fn record_and_check(
        &mut self,
        now: Instant,
        view: &StoreView,
        speaker: &Speaker,
    ) -> Result<(), PeerRejection> {
        let before = self.known.get(&speaker.member);
        let same = before.filter(|info| info.speaker.directory == speaker.directory);
        let proven = same.and_then(|info| info.proven);
        let rejection = rejection_reason(view, speaker).or(proven);
        self.known.insert(speaker.member, PeerInfo { at: now, speaker: *speaker, proven, rejection });
        rejection.map_or(Ok(()), Err)
    }

    /// Rejects `member`, whose last frame showed a diverged history, for as long as it keeps its data directory.
    pub(crate) fn record_divergence(&mut self, member: NodeId, why: PeerRejection) {
        if let Some(info) = self.known.get_mut(&member) {
            (info.proven, info.rejection) = (Some(why), Some(why));
        }
    }

    /// Returns the newest cluster version that `member` supports, or `None` if it sent no frame within `lately`.
    pub(crate) fn version_of(&self, member: NodeId, now: Instant, lately: Duration) -> Option<u64> {
        let info = self.known.get(&member)?;
        (now - info.at <= lately).then_some(info.speaker.version)
    }

    /// Returns the identity in the last frame of `member`, however long ago that arrived.
    pub(crate) fn last_identity(&self, member: NodeId) -> Option<&Speaker> {
        self.known.get(&member).map(|info| &info.speaker)
    }

    /// Returns whether the last frame of `member` was rejected and arrived within `lately`. Sending to such a peer is
    /// pointless. One that has been silent for longer may have been fixed, and may be waiting to be contacted.
    pub(crate) fn is_rejected(&self, member: NodeId, now: Instant, lately: Duration) -> bool {
        self.known.get(&member).is_some_and(|info| info.rejection.is_some() && now - info.at <= lately)
    }

    /// Returns whether `member` sent a frame within `lately`, and was not rejected.
    pub(crate) fn is_active(&self, member: NodeId, now: Instant, lately: Duration) -> bool {
        self.known.get(&member).is_some_and(|info| info.rejection.is_none() && now - info.at <= lately)
    }

    /// Returns whether a candidate with the state `view` must ignore the vote of `voter`.
    ///
    /// An added member that has no data may be new, or may have been wiped after it acknowledged entries that the
    /// candidate lacks. Neither of the two can tell which. Its vote is safe if every quorum that committed such an
    /// entry shares another member with the electing quorum. That holds if the number of voters is even. Otherwise it
    /// holds if one voter without data stays out of the electing quorum: either that is the wiped one, or it has
    /// acknowledged nothing. A quorum of the others is no more than was needed before that member was added.
    pub(crate) fn must_ignore_vote(&self, view: &StoreView, voter: NodeId, now: Instant, lately: Duration) -> bool {
        let voters = || view.members().filter(|member| !member.is_learner);
        // An added member has no name until it has published one, and no incarnation ID until it has a snapshot.
        let is_empty = |id: &NodeId| self.is_active(*id, now, lately) && self.known[id].speaker.founding == 0;
        let empty = voters().filter(|member| member.name.is_empty()).map(|member| NodeId(member.id)).filter(is_empty);
        // While the cluster has no incarnation ID, a second voter that seems to have no data may have some.
        let mut empty = empty.filter(|id| view.founding() != 0 || *id == voter);
        voters().count() % 2 == 1 && empty.next() == Some(voter)
    }

    /// Returns a rejected peer that has sent a frame recently, with the reason, for the member's status.
    pub(crate) fn rejected_peer(&self, now: Instant, election_timeout: Duration) -> Option<(NodeId, PeerRejection)> {
        let lately = election_timeout * REPORTED_ELECTION_TIMEOUTS;
        let mut speaking = self.known.iter().filter(|(_, info)| now - info.at <= lately);
        speaking.find_map(|(member, info)| Some((*member, info.rejection?)))
    }
}

/// Returns the size of a majority of `voters`.
pub(crate) fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the reason to reject a peer with this identity, if there is one.
fn rejection_reason(view: &StoreView, speaker: &Speaker) -> Option<PeerRejection> {
    let Speaker { version, founding, directory, .. } = *speaker;
    let known_directory = view.directory_of(speaker.member);
    // A joining member has no incarnation ID, but is in the member list. An unlisted peer without one has data from
    // before the old cluster had an ID, and this member has since been forced into a new cluster.
    let is_of_none = || founding == 0 && !view.members().any(|member| member.id == speaker.member.0);
    if version < view.version() {
        Some(PeerRejection::OlderVersion)
    } else if view.founding() != 0 && founding != view.founding() && (founding != 0 || is_of_none()) {
        Some(PeerRejection::OtherFounding)
    } else if known_directory != 0 && directory != known_directory {
        Some(PeerRejection::OtherDirectory)
    } else {
        None
    }
}
