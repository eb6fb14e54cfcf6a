//! An initial member that starts after the others have agreed on a version that it lacks halts, and says why
//! (ARCHITECTURE.md, "Member identity").

use detcd_core::HaltReason;
use detcd_core::config::CLUSTER_VERSION;

use super::cluster::{Cluster, ELECTION_TICKS, between};
use crate::prng::nth;

/// Starts the last of three members late, with an older release.
pub(super) fn drill(draw: u64) -> Result<(), String> {
    let mut cluster = Cluster::start_some(2, 3, nth(draw, 0), |_| {})?;
    cluster.configs[2].version = between(nth(draw, 1), 2, CLUSTER_VERSION - 1);
    cluster.may_exit = Some(2);
    cluster.restart(2)?;
    cluster.wait(3 * ELECTION_TICKS)?;
    match cluster.exit {
        Some(HaltReason::TooOld { .. }) => Ok(()),
        Some(why) => Err(format!("a member that is too old halts for another reason: {why}")),
        None => Err("a member that is too old keeps running".into()),
    }
}
