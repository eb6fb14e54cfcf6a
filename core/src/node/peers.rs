//! Tracks the identity that each peer sends with its frames, and decides which peers are rejected.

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
