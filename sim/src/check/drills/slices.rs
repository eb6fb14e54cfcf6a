//! A deletion that is applied in slices delays no renewal that it cannot affect (contract, section 1.3 KeepAlive).

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use pb::request_op::Request as Op;

use super::cluster::{Cluster, TICK, between, put, txn};
use crate::weather::{nth, permille};

const LEASE: i64 = 7;
const TTL_S: i64 = 60;

/// Renews a lease while the leader deletes many keys, or revokes that very lease.
pub(super) fn drill(draw: u64) -> Result<(), String> {
    let mut cluster = Cluster::start(between(nth(draw, 0), 1, 3), nth(draw, 1), |config| {
        config.apply_slice_keys = between(nth(draw, 2), 1, 4);
    })?;
    let (leader, revokes) = (cluster.leader, permille(nth(draw, 3), 300));
    cluster.succeed(leader, Request::LeaseGrant(pb::LeaseGrantRequest { id: LEASE, ttl: TTL_S }))?;
    let lease = if revokes { LEASE } else { 0 };
    let puts = (0..100).map(|n| Op::RequestPut(pb::PutRequest { lease, ..put(&format!("k{n}"), "") }));
    cluster.succeed(leader, Request::Txn(txn(puts)))?;
    let revision = cluster.view(leader).revision();
    let deletion = match revokes {
        true => Request::LeaseRevoke(pb::LeaseRevokeRequest { id: LEASE }),
        false => {
            Request::DeleteRange(pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false })
        }
    };
    cluster.call(leader, deletion);
    // Members are woken only when no input is pending, so this stops before the second slice.
    cluster.run_until(TICK, |_| true)?;
    if cluster.view(leader).revision() > revision {
        return Err("a large deletion is applied in one step".into());
    }
    let place = between(nth(draw, 4), 0, cluster.nodes.len() as u64 - 1);
    let renewal = cluster.ask(place, Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: LEASE }))?;
    let Ok(Response::LeaseKeepAlive(pb::LeaseKeepAliveResponse { ttl, .. })) = renewal else {
        return Err("a keepalive fails during a large deletion".into());
    };
    match (revokes, cluster.view(leader).revision() > revision) {
        (true, _) if ttl != 0 => Err("a lease is renewed after its revocation was committed".into()),
        (false, _) if ttl != TTL_S => Err(format!("a keepalive gets a TTL of {ttl} s during a large deletion")),
        (false, true) => Err("a keepalive waits for a large deletion".into()),
        _ => Ok(()),
    }
}
