//! Leases report their time exactly, and expire at a limited rate (contract, section 1.3).

// `drills` requires: 1.3 Grant; 1.3 KeepAlive; 1.3 TimeToLive; 1.3 Leases; 1.3 Expiry
// `drills` forbids: 1.3 KeepAlive; 1.3 Expiry

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;

use super::checked_cluster::{CheckedCluster, between};
use super::falsifier::Falsifier;
use crate::prng::nth;

const TICKS_PER_S: u32 = 10;
const EXPIRIES_PER_S_MAX: usize = 1_000;

/// Grants leases whose IDs the member chooses, and asks for them half a second before their seconds change.
pub(super) fn time(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let mut cluster = CheckedCluster::start(falsifier, 2, nth(draw, 0), |_| {})?;
    let (place, waited_s): (usize, u32) = (between(nth(draw, 1), 0, 1), between(nth(draw, 2), 0, 3));
    let shortest = call!(cluster, place, LeaseGrant(pb::LeaseGrantRequest { id: 0, ttl: between(nth(draw, 3), 0, 1) }));
    ensure!(shortest.ttl == 1, "1.5 election timeouts of 500 ms give a TTL of {} s", shortest.ttl);
    call!(cluster, place, LeaseRevoke(pb::LeaseRevokeRequest { id: shortest.id }));
    let mut leases = Vec::new();
    for n in 0..6 {
        let ttl = 10 * between::<i64>(nth(draw, 10 + n), 1, 50) + n.cast_signed();
        let id = call!(cluster, place, LeaseGrant(pb::LeaseGrantRequest { id: 0, ttl })).id;
        ensure!(id > 0 && leases.iter().all(|(_, other)| *other != id), "a member chooses the lease ID {id}");
        leases.push((ttl, id));
    }
    leases.sort_unstable();
    cluster.wait(waited_s * TICKS_PER_S + TICKS_PER_S / 2)?;
    for &(granted, id) in &leases {
        let reported = call!(cluster, place, LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id, keys: false }));
        let expected = (granted - i64::from(waited_s) - 1, granted);
        ensure!(
            (reported.ttl, reported.granted_ttl) == expected,
            "{waited_s}.5 s after its grant, a lease has {reported:?}"
        );
    }
    let unknown = call!(cluster, place, LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id: shortest.id, keys: true }));
    ensure!(unknown.ttl == -1, "a revoked lease has the TTL {}", unknown.ttl);
    let listed = call!(cluster, cluster.leader, LeaseLeases(pb::LeaseLeasesRequest {})).leases;
    ensure!(listed.iter().map(|it| it.id).eq(leases.iter().map(|it| it.1)), "the leader lists leases out of order");
    Ok(())
}

/// Lets more leases expire at once than may be revoked in a second.
pub(super) fn expiry_rate(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let mut cluster = CheckedCluster::start(falsifier, 1, nth(draw, 0), |config| config.wal_segment_bytes = 1 << 20)?;
    let surplus: usize = between(nth(draw, 1), 1, 20);
    for id in 1..=(EXPIRIES_PER_S_MAX + surplus) as i64 {
        cluster.call(0, Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 1 }));
    }
    for (ticks, expected) in [(2 * TICKS_PER_S - 1, surplus), (2, 0)] {
        cluster.wait(ticks)?;
        let left = cluster.view(0).leases().count();
        ensure!(left == expected, "{left} of {EXPIRIES_PER_S_MAX} + {surplus} expired leases are left, not {expected}");
    }
    Ok(())
}
