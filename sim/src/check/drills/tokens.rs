//! Simple tokens expire on time and cost few entries, and a lagging member does not act on one that has ended
//! (contract, section 1.6).

// `drills` requires: 1.6 Simple tokens
// `drills` forbids: 1.6 Simple tokens

use detcd_core::api::{Caller, Request, Status};
use detcd_core::proto::etcdserverpb as pb;

use super::checked_cluster::{CheckedCluster, TICK, between};
use super::falsifier::Falsifier;
use crate::prng::{nth, permille};

/// A member reports the used tokens this many times in a TTL.
const REPORTS_PER_TTL: u32 = 16;
const ROOT: &str = "root";

/// Uses a token for longer than its TTL, and then lets it expire.
pub(super) fn drill(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let ttl_ticks = REPORTS_PER_TTL * between::<u32>(nth(draw, 0), 2, 4);
    let mut cluster = CheckedCluster::start(falsifier, 3, nth(draw, 1), |config| config.token_ttl = TICK * ttl_ticks)?;
    let (leader, follower) = (cluster.leader, (cluster.leader + 1) % 3);
    cluster.succeed(leader, Request::UserAdd(pb::AuthUserAddRequest { name: ROOT.into(), ..Default::default() }))?;
    let grant = pb::AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
    cluster.succeed(leader, Request::UserGrantRole(grant))?;
    cluster.succeed(leader, Request::AuthEnable(Default::default()))?;
    cluster.call_as(Caller::User { name: ROOT.into(), auth_revision: cluster.view(leader).auth().revision() });
    cluster.succeed(leader, Request::Login(pb::LoginRequest { token_hash: "token".into() }))?;
    cluster.call_as(Caller::Token("token".into()));

    let get = || Request::Range(pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() });
    let place = if permille(nth(draw, 2), 500) { leader } else { follower };
    cluster.expect_quiet(u64::from(2 * REPORTS_PER_TTL + 1), |cluster| {
        (0..2 * ttl_ticks).try_for_each(|_| cluster.succeed(place, get()).and_then(|_| cluster.wait(1)))
    })?;
    cluster.wait(ttl_ticks - 2)?;
    if cluster.view(leader).permits(&cluster.caller, &get()).is_err() {
        return Err("a token expires within its TTL".into());
    }
    cluster.lagging = Some(follower);
    cluster.wait(ttl_ticks / 3 + 7)?;
    cluster.fail(leader, get(), Status::InvalidAuthToken)?;

    // The follower still knows the token, but has to confirm it.
    let peer_ur_ls = vec!["http://learner".into()];
    let request = match permille(nth(draw, 3), 500) {
        true => Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls, is_learner: true, id: 0 }),
        false => Request::RoleAdd(pb::AuthRoleAddRequest { name: "role".into() }),
    };
    cluster.call(follower, request);
    cluster.wait(1)?;
    cluster.lagging = None;
    match cluster.answer()? {
        Err(Status::InvalidAuthToken) => Ok(()),
        _ => Err("a lagging member accepts an administrative request with an expired token".into()),
    }
}
