//! Logs the changes of the node's status.

use std::sync::Arc;

use detcd_core::config::CLUSTER_VERSION;
use detcd_core::encryption::EncryptionStatus;
use detcd_core::types::NodeId;
use detcd_core::{NodeStatus, PeerRejection, Phase};

use crate::driver::Published;
use crate::driver::calls::Calls;
use crate::encryption;
use crate::logging::advice::Impasse;
use crate::logging::{limited, name_of};
use crate::metrics::Metrics;

/// Counts leader changes, and logs the cluster version, the encryption status, rejected peers and being stranded.
pub async fn log_changes(calls: Arc<Calls>, metrics: Metrics, holds_version: bool) {
    let published = calls.published();
    let mut status = published.status();
    let mut led_by = NodeId(0);
    let mut logged_version = 0;
    let mut logged_rejection = None;
    let mut logged_encryption = EncryptionStatus::default();
    let mut was_stranded = false;
    loop {
        let current = *status.borrow_and_update();
        let NodeStatus { phase, leader, unheard: rejection, version, encryption, .. } = current;
        if std::mem::replace(&mut was_stranded, current.is_stranded) != current.is_stranded {
            log_stranding(&current);
        }
        if std::mem::replace(&mut logged_encryption, encryption) != encryption {
            encryption::log_status(encryption);
        }
        if let Some((peer, why)) = rejection.filter(|_| logged_rejection != rejection) {
            log_rejection(published, peer, why);
        }
        if version > logged_version {
            tracing::info!(version, "updated cluster version");
            if holds_version && version < CLUSTER_VERSION {
                tracing::warn!(
                    version,
                    supported = CLUSTER_VERSION,
                    "next-step" = "run `etcdctl downgrade cancel` to finalize the upgrade",
                    "cluster version is below the supported one; --hold-cluster-version keeps it after an upgrade"
                );
            }
        }
        logged_version = version;
        logged_rejection = rejection;
        if phase == Phase::Halted {
            return;
        }
        if leader != NodeId(0) && leader != std::mem::replace(&mut led_by, leader) {
            metrics.leader_changed();
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}

/// Warns if a member whose flags list others starts as a cluster of one. It serves, because a forced survivor must.
pub(crate) async fn warn_if_alone(calls: Arc<Calls>) {
    let is_ready = |status: &NodeStatus| status.readiness == detcd_core::Readiness::Ready;
    let has_started = calls.published().status().wait_for(is_ready).await.is_ok();
    let view = calls.view();
    if has_started && view.members().count() == 1 {
        // Any other sole member has all that is left of a cluster.
        let may_be_unwanted = view.is_from_flags() && view.has_never_had_peers();
        let impasse = if may_be_unwanted { Impasse::FoundedAlone } else { Impasse::LeftAlone };
        tracing::warn!(
            "next-step" = impasse.advice(),
            "this member is a cluster of its own, although --initial-cluster lists others"
        );
    }
}

fn log_stranding(status: &NodeStatus) {
    if status.is_stranded {
        let next_step = match status {
            NodeStatus { is_disk_full: true, .. } => "free space on this member's disk",
            NodeStatus { durable, last, .. } if durable < last => "check this member's disk",
            _ => "check both directions of the link to the leader, unless this member is receiving a snapshot",
        };
        tracing::warn!("next-step" = next_step, "member is stranded; refusing linearizable reads and writes");
    } else if status.phase.takes_part() {
        tracing::info!("member is no longer stranded");
    }
}

fn log_rejection(published: &Published, peer: NodeId, why: PeerRejection) {
    let next_step = match why {
        PeerRejection::OlderVersion => "upgrade the peer",
        PeerRejection::OtherDirectory => {
            "mount the peer's own data directory; or empty it, and start it with --auto-replace or remove and add it"
        }
        PeerRejection::LostHistory => "start all members; one that differs from a quorum exits, and keeps its data",
        _ => "this is a split brain; stop the members on the wrong side, and keep their data directories",
    };
    let view = published.view();
    limited!(
        5,
        error,
        "remote-peer-id" = %peer,
        "remote-peer-name" = name_of(&view, peer),
        error = %why,
        "next-step" = next_step,
        "rejecting Raft messages from remote peer"
    );
}
