//! An initial member that starts after the others have agreed on a version that it lacks halts, and says why
//! (ARCHITECTURE.md, "Member identity").

use detcd_core::HaltReason;
use detcd_core::config::CLUSTER_VERSION;

use super::checked_cluster::{CheckedCluster, ELECTION_TICKS, between};
use crate::prng::nth;

/// Starts the last of three members late, with an older release.
pub(super) fn drill(draw: u64) -> Result<(), String> {
    let mut cluster = CheckedCluster::start_some(2, 3, nth(draw, 0), |_| {})?;
    cluster.config_mut(2).version = between(nth(draw, 1), 2, CLUSTER_VERSION - 1);
    cluster.may_halt = Some((2, |why| matches!(why, HaltReason::TooOld { .. })));
    cluster.restart(2)?;
    cluster.wait(3 * ELECTION_TICKS)?;
    if cluster.halted[2].is_some() { Ok(()) } else { Err("a member that is too old keeps running".into()) }
}
