//! What becomes of a data directory with which its member cannot go on.
//!
//! The member leaves a marker and exits, and the next start acts on it. With `--auto-replace`, that start moves the
//! data aside and joins under the same member ID. The leader then binds the new directory ([`detcd_core::voters`]).

use std::path::Path;

use detcd_core::wal::{MARKS_FILE, recorded_incarnation_id};
use detcd_core::{HaltReason, StoreView};

use super::join::{JoinError, Joining, peer_statuses};
use crate::config::Config;
use crate::disk::fs::fs;
use crate::disk::{DataDir, DataDirError, Marker};
use crate::observe::member_status::MemberStatus;
use crate::peers::Dialer;
use crate::runtime::host::Host;

/// Leaves the marker that a halt for `reason` calls for. `view` is the member's last state.
pub(crate) fn record_halt(config: &Config, reason: &HaltReason, view: &StoreView) {
    let marker = match reason {
        HaltReason::Displaced { .. } => Marker::Displaced,
        // It started empty while it was not a member. Its old ID must not keep it from joining once it is added.
        HaltReason::Removed if view.founding() == 0 && view.revision() <= 1 => Marker::Replacing,
        HaltReason::Removed if config.adds_itself => Marker::Replacing,
        HaltReason::Damaged { .. } | HaltReason::Bootstrapped { .. } | HaltReason::LostAcknowledged { .. }
            if config.replaces_itself =>
        {
            tracing::warn!("this member's data cannot be used; --auto-replace will replace it at the next start");
            Marker::Unusable
        }
        _ => return,
    };
    if let Err(error) = marker.set(&config.data_dir, true) {
        tracing::warn!(%error, "failed to record why the member stopped");
    }
}

/// Returns how the member joins its cluster in place of its data, or `None` if the data stays in use.
///
/// # Errors
/// Fails if the member must not start, or cannot join. The data is then unchanged.
pub(crate) async fn begin(config: &Config, dialer: &Dialer) -> Result<Option<Joining>, JoinError> {
    let dir = &config.data_dir;
    if config.replaces_itself && config.other_peer_urls().is_empty() {
        tracing::warn!("--auto-replace has no effect, because --initial-cluster names no other member");
    }
    if Marker::Displaced.is_set(dir) && !config.forces_new_cluster {
        return Err(JoinError::Displaced(Marker::Displaced.path(dir)));
    }
    if Marker::Replacing.is_set(dir) {
        return Joining::fetch(config, dialer).await.map(Some);
    }
    if !Marker::Unusable.is_set(dir) || !config.replaces_itself || config.forces_new_cluster {
        return Ok(None);
    }
    // The data may have been restored since, and may be the best that is left.
    let warn = |error: &JoinError| tracing::warn!(%error, "cannot replace this member's data; trying it again");
    Ok(join_in_place_of_data(config, dialer).await.inspect_err(warn).ok())
}

/// Fetches the membership, and checks that the cluster of the member's data has a leader that can replace it.
async fn join_in_place_of_data(config: &Config, dialer: &Dialer) -> Result<Joining, JoinError> {
    let joining = Joining::fetch(config, dialer).await?;
    // The former members of a forced or restored cluster have its cluster ID, too.
    let own = fs().read(&config.data_dir.join(MARKS_FILE)).ok().and_then(|bytes| recorded_incarnation_id(&bytes));
    let can_replace = |peer: &MemberStatus| {
        own.is_none_or(|own| own == peer.incarnation) && ![0, joining.member_id().0].contains(&peer.leader)
    };
    if peer_statuses(config, dialer).await.iter().any(can_replace) {
        Ok(joining)
    } else {
        Err(JoinError::CannotReplace("belongs to the same cluster and has a leader"))
    }
}

/// Moves the member's data aside.
pub(crate) fn discard_data(config: &Config, dir: &DataDir, host: &Host) -> Result<(), DataDirError> {
    Marker::Replacing.set(&config.data_dir, true)?;
    let name = format!("lost-{}", host.calendar_nanos() / 1_000_000_000);
    dir.move_aside(&name)?;
    tracing::warn!(
        "moved-to" = format!("member/wal/{name},member/snap/{name}"),
        "next-step" = "delete these directories once the member is ready",
        "moved this member's data aside to rejoin the cluster"
    );
    Ok(())
}

/// Returns whether the next start may join the cluster in place of the data, and so needs to find its peers.
pub(crate) fn is_pending(data_dir: &Path) -> bool {
    Marker::Unusable.is_set(data_dir) || Marker::Replacing.is_set(data_dir)
}

/// Removes the markers, once the member has joined, has been forced, or continues with its data.
pub(crate) fn clear_markers(data_dir: &Path) -> Result<(), DataDirError> {
    [Marker::Displaced, Marker::Unusable, Marker::Replacing].into_iter().try_for_each(|it| it.set(data_dir, false))
}
