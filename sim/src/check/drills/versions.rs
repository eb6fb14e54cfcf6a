//! An initial member that starts after the others have agreed on a version that it lacks halts, and says why
//! (ARCHITECTURE.md, "Member identity"). Users need cluster version 4 (contract, section 1.6).

// `drills` requires: 1.6 Not capable before all members support users
// `drills` forbids: 1.6 Not capable before all members support users

use detcd_core::HaltReason;
use detcd_core::api::{Request, Status};
use detcd_core::config::CLUSTER_VERSION;
use detcd_core::proto::etcdserverpb as pb;

use super::checked_cluster::{CheckedCluster, ELECTION_TICKS, between};
use super::falsifier::Falsifier;
use crate::prng::nth;

/// Starts the last of three members late, with an older release.
pub(super) fn drill(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let mut cluster = CheckedCluster::start_some(falsifier, 2, 3, nth(draw, 0), |_| {})?;
    cluster.config_mut(2).version = between(nth(draw, 1), 2, CLUSTER_VERSION - 1);
    cluster.may_halt.push((2, |why| matches!(why, HaltReason::TooOld { .. })));
    cluster.restart(2)?;
    cluster.wait(3 * ELECTION_TICKS)?;
    if cluster.halted[2].is_some() { Ok(()) } else { Err("a member that is too old keeps running".into()) }
}

/// Adds a role at the last version without users, and at the first with them.
pub(super) fn users(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let request = || Request::RoleAdd(pb::AuthRoleAddRequest { name: "role".into() });
    let start = |version| CheckedCluster::start(falsifier, 1, draw, |config| config.version = version);
    start(3)?.fail(0, request(), Status::NotCapable)?;
    start(4)?.succeed(0, request()).map(drop)
}
