//! What a member tells the consoles of its peers about itself. It names no key and no client.

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use detcd_core::clones::Presence;
use detcd_core::config::RELEASE;
use detcd_core::types::NodeId;
use detcd_core::{MemoryUse, PeerRejection, Role, StoreView};
use serde::{Deserialize, Serialize};

use super::Published;

/// The last frame of the response to a probe, as JSON. Fields may be added. Their defaults must report no problem,
/// because older members do not send them.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct MemberStatus {
    pub id: u64,
    pub version: String,
    pub is_leader: bool,
    pub term: u64,
    pub commit: u64,
    pub applied: u64,
    pub is_disk_full: bool,
    /// The number of damaged values that await repair.
    pub damaged_values: u64,
    /// `None` until the member keeps statistics.
    pub usage: Option<Usage>,
    /// `None` before the first measurement.
    pub memory: Option<MemoryStatus>,
    /// Whether the member knows of no leader.
    pub is_leaderless: bool,
    pub rejected_peer: Option<RejectedPeer>,
    /// The leader's ID, the cluster version and the cluster incarnation ID; 0 if unknown.
    pub leader: u64,
    pub cluster_version: u64,
    pub incarnation: u64,
    /// A backup may have these without any key.
    pub has_users_or_leases: bool,
    /// Whether its cluster has a [dispute](detcd_core::dispute).
    pub is_disputed: bool,
    /// The ID of the cluster that its flags would found.
    pub flags_cluster: u64,
    /// The ID of each member's bound directory, or 0.
    pub directories: BTreeMap<u64, u64>,
    /// Which process answers for the member.
    pub presence: Option<Presence>,
    /// Set on the leader of a standby.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub following: Option<Following>,
}

/// How a standby keeps up with its source.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Following {
    /// How long it takes to get a revision of the source, or how long the standby has been trying to.
    pub lag_s: f64,
    /// Why it does not follow the keys, leases, users or compactions now, or cannot compare the hashes.
    pub error: Option<String>,
}

/// A member's memory. The NOMEMORY alarm compares the sum of the used and the reserved bytes with the limit.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct MemoryStatus {
    pub used_bytes: u64,
    /// The reserve for deleting all keys.
    pub reserved_bytes: u64,
    /// 0 if there is no limit.
    pub limit_bytes: u64,
}

impl MemoryStatus {
    /// Publishes a measurement. `with_reserve` is the same one after [`MemoryUse::with_reserve`].
    pub fn publish(published: &Published, memory: MemoryUse, with_reserve: MemoryUse) {
        let MemoryUse { used_bytes, limit_bytes } = memory;
        let status = MemoryStatus { used_bytes, reserved_bytes: with_reserve.used_bytes - used_bytes, limit_bytes };
        *published.memory.lock().unwrap_or_else(PoisonError::into_inner) = Some(status);
    }
}

/// A peer whose Raft messages a member rejects.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct RejectedPeer {
    pub id: u64,
    pub reason: String,
    /// Whether the two have different histories, which `/health` reports as `TWO HISTORIES`.
    pub is_split_brain: bool,
}

/// The totals of a member's statistics.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Usage {
    /// The size of the WAL and the checkpoints.
    pub disk_bytes: u64,
    /// The mean latency of recent WAL fsyncs.
    pub fsync_s: Option<f32>,
    pub requests_per_s: f64,
    pub sent_bytes_per_s: f64,
    pub lagging_watchers: usize,
}

impl MemberStatus {
    /// Returns the status of this member.
    pub fn of(published: &Published) -> MemberStatus {
        MemberStatus::with_view(published, &published.view())
    }

    /// Returns the status that goes with `view`.
    pub fn with_view(published: &Published, view: &StoreView) -> MemberStatus {
        let status = *published.status().borrow();
        MemberStatus {
            id: status.member.0,
            version: RELEASE.into(),
            is_leader: status.role == Role::Leader,
            term: status.term.0,
            commit: status.commit.max(view.applied()).0,
            applied: view.applied().0,
            is_disk_full: status.is_disk_full,
            damaged_values: published.damaged_values.load(Ordering::Relaxed),
            usage: *published.usage.lock().unwrap_or_else(PoisonError::into_inner),
            memory: *published.memory.lock().unwrap_or_else(PoisonError::into_inner),
            is_leaderless: status.leader == NodeId(0),
            leader: status.leader.0,
            cluster_version: view.version(),
            incarnation: view.founding(),
            has_users_or_leases: view.auth().revision() > 1 || view.leases().next().is_some(),
            is_disputed: detcd_core::dispute::is_disputed(view),
            flags_cluster: published.flags_cluster.get().map_or(0, |cluster| cluster.0),
            directories: view.members().map(|it| (it.id, view.directory_of(NodeId(it.id)))).collect(),
            presence: published.presence(),
            following: published.following(),
            rejected_peer: status.unheard.map(|(peer, why)| RejectedPeer {
                id: peer.0,
                reason: why.to_string(),
                is_split_brain: matches!(
                    why,
                    PeerRejection::OtherFounding | PeerRejection::OtherHistory | PeerRejection::LostHistory
                ),
            }),
        }
    }
}

/// Returns a peer that has a different history, with the evidence.
pub(crate) fn split_brain(
    status: &detcd_core::NodeStatus,
    view: &detcd_core::StoreView,
) -> Option<(detcd_core::types::NodeId, PeerRejection)> {
    status.unheard.filter(|(peer, why)| match why {
        // A cluster that was restored or forced is meant to differ from its former members.
        PeerRejection::OtherFounding | PeerRejection::OtherHistory => view.is_from_flags(),
        // With another leader, this member is on the quorum's side, and the peer is about to halt.
        PeerRejection::LostHistory => status.leader == NodeId(0) || status.leader == *peer,
        PeerRejection::OlderVersion | PeerRejection::OtherDirectory => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_of_an_older_member_reports_no_problem() {
        let json = r#"{"id":7,"version":"0.1.0","is_leader":false,"term":2,"commit":9,"applied":9,
            "is_disk_full":false,"usage":null}"#;
        let status: MemberStatus = serde_json::from_str(json).expect("a status");
        assert_eq!((status.id, status.applied), (7, 9));
        assert!(status.memory.is_none() && status.rejected_peer.is_none() && !status.is_leaderless);
    }
}
