//! Tracks the identity that each peer sends with its frames, and decides which peers are rejected.
//!
//! Member and cluster IDs are derived from flags, so every frame carries three more numbers:
//!
//! - *The cluster version.* When the leader has recently heard that all members support a newer version, it proposes
//!   it, unless a membership change is pending or a member holds the version (`upgrade`). A new cluster does not wait
//!   for an absent member. An upgrade does, but that member can be removed in any version. Once the version is applied,
//!   peers that support only older ones are rejected, and halt.
//! - *The cluster incarnation ID* is chosen with the first version, and again by `--force-new-cluster`. Members with
//!   different ones reject each other.
//! - *The directory ID* decides whether the peer counts ([`crate::voters`]).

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
#[derive(Default)]
struct PeerInfo {
    at: Instant,
    speaker: Speaker,
    /// Set if the peer's history is known to have diverged from this member's.
    proven: Option<PeerRejection>,
    /// Why the peer is rejected, if it is.
    rejection: Option<PeerRejection>,
    /// Whether its directory has asked to replace the bound one.
    replaces: bool,
    /// When a directory last spoke for it that no other one was bound in place of.
    undisputed_at: Instant,
}

impl Peers {
    /// Records the identity in a peer's frame, and checks it against the applied state. `replaces` says whether the
    /// frame asks to replace the peer's bound directory.
    ///
    /// # Errors
    /// Returns the reason if the peer is rejected. The caller must then drop the frame.
    pub(crate) fn record_and_check(
        &mut self,
        now: Instant,
        view: &StoreView,
        speaker: &Speaker,
        replaces: bool,
    ) -> Result<(), PeerRejection> {
        let info = self.known.entry(speaker.member).or_default();
        if info.speaker.directory != speaker.directory {
            (info.proven, info.replaces) = (None, false);
        }
        let is_excluded = view.binding_of(speaker.member).excludes(speaker.directory);
        if !is_excluded {
            info.undisputed_at = now;
        }
        info.replaces = (info.replaces || replaces) && is_excluded && view.binds();
        info.rejection = rejection_reason(view, speaker, is_excluded).or(info.proven);
        (info.at, info.speaker) = (now, *speaker);
        info.rejection.map_or(Ok(()), Err)
    }

    /// Rejects `member`, whose last frame showed a diverged history, for as long as it keeps its data directory.
    pub(crate) fn record_divergence(&mut self, member: NodeId, why: PeerRejection) {
        if let Some(info) = self.known.get_mut(&member) {
            (info.proven, info.rejection) = (Some(why), Some(why));
        }
    }

    /// Records that the last frame of `member` was rejected after all.
    pub(crate) fn reject_last_frame(&mut self, member: NodeId, why: PeerRejection) {
        if let Some(info) = self.known.get_mut(&member) {
            info.rejection = Some(why);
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

    /// Returns why the last frame of `member` was rejected, if it was.
    pub(crate) fn rejection_of(&self, member: NodeId) -> Option<PeerRejection> {
        self.known.get(&member)?.rejection
    }

    /// Returns whether the last frame of `member` was rejected and arrived within `lately`. Sending to such a peer is
    /// pointless. One that has been silent for longer may have been fixed, and may be waiting to be contacted.
    pub(crate) fn is_rejected(&self, member: NodeId, now: Instant, lately: Duration) -> bool {
        self.known
            .get(&member)
            .is_some_and(|info| info.rejection.is_some() && !info.replaces && now - info.at <= lately)
    }

    /// Returns whether `member` sent a frame within `lately`, and was not rejected.
    pub(crate) fn is_active(&self, member: NodeId, now: Instant, lately: Duration) -> bool {
        self.known.get(&member).is_some_and(|info| info.rejection.is_none() && now - info.at <= lately)
    }

    /// If a directory that spoke within `lately` asks to replace the one bound to `member`, returns when the bound one
    /// last spoke.
    pub(crate) fn disputed_since(&self, member: NodeId, now: Instant, lately: Duration) -> Option<Instant> {
        let info = self.known.get(&member)?;
        let is_asked = info.replaces && info.rejection.is_none_or(|why| why == PeerRejection::OtherDirectory);
        (is_asked && now - info.at <= lately).then_some(info.undisputed_at)
    }

    /// Returns the cluster incarnation IDs that peers which are not rejected have shown.
    pub(crate) fn incarnations(&self) -> impl Iterator<Item = u64> {
        let accepted = self.known.values().filter(|info| info.rejection.is_none());
        accepted.map(|info| info.speaker.founding).filter(|id| *id != 0)
    }

    /// Returns a rejected peer that has sent a frame recently, with the reason, for the member's status. A former
    /// member of a forced cluster is not reported, nor is one that is replacing its directory.
    pub(crate) fn rejected_peer(
        &self,
        view: &StoreView,
        now: Instant,
        election_timeout: Duration,
    ) -> Option<(NodeId, PeerRejection)> {
        let is_recent = |at: Instant| now - at <= election_timeout * REPORTED_ELECTION_TIMEOUTS;
        let speaking = self.known.iter().filter(|(_, it)| it.rejection.is_some() && is_recent(it.at) && !it.replaces);
        let mut rejected = speaking.filter_map(|(member, info)| Some((*member, info.rejection?)));
        rejected.find(|(peer, why)| *why != PeerRejection::OtherFounding || view.members().any(|it| it.id == peer.0))
    }
}

/// Returns the reason to reject a peer with this identity, if there is one. `is_excluded` says whether another
/// directory is bound to it.
fn rejection_reason(view: &StoreView, speaker: &Speaker, is_excluded: bool) -> Option<PeerRejection> {
    let Speaker { version, founding, .. } = *speaker;
    // A joining member has no incarnation ID, but is in the member list. An unlisted peer without one has data from
    // before the old cluster had an ID, and this member has since been forced into a new cluster.
    let is_of_none = || founding == 0 && !view.members().any(|member| member.id == speaker.member.0);
    if view.founding() != 0 && founding != view.founding() && (founding != 0 || is_of_none()) {
        Some(PeerRejection::OtherFounding)
    } else if version < view.version() {
        Some(PeerRejection::OlderVersion)
    } else if is_excluded && founding == 0 {
        // With an incarnation ID it may have been bound since, and may even be the leader.
        Some(PeerRejection::OtherDirectory)
    } else {
        None
    }
}
