//! Generates Lease requests.

use bytes::Bytes;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb as pb;

use super::{key, lease_of, value};
use crate::differential::prng::Prng;
use crate::differential::step::Step;
use crate::differential::world::World;

/// Long enough that no lease expires during a run, except those of [`expiry`].
const TTL_MIN_S: i64 = 20_000;

/// The greatest TTL (contract, section 1.3).
const TTL_MAX_S: i64 = 9_000_000_000;

/// The maximum number of leases that exist at once.
const LEASES_MAX: usize = 12;

/// Draws one or two lease requests.
pub(super) fn lease(prng: &mut Prng, world: &World) -> Vec<Step> {
    let id = lease_of(prng, world);
    let full = world.leases.len() >= LEASES_MAX;
    let request = match prng.below(100) {
        0..=29 if !full => return grant(prng, world),
        0..=39 if world.leases.len() > 4 => Request::LeaseRevoke(pb::LeaseRevokeRequest { id }),
        40..=44 => Request::LeaseRevoke(pb::LeaseRevokeRequest { id: 123_456 }),
        45..=64 => Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id }),
        65..=89 => Request::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id, keys: prng.chance(60) }),
        _ => Request::LeaseLeases(pb::LeaseLeasesRequest {}),
    };
    vec![Step::Call(request)]
}

/// Draws a grant. Its ID may be extreme, in use or unset, and its TTL may exceed the maximum.
fn grant(prng: &mut Prng, world: &World) -> Vec<Step> {
    let any = prng.between(1_000, 2_000);
    let id = prng.pick(&[1, -1, i64::MAX, i64::MIN, 0x7fff_ffff, 42, any]);
    let ttl = prng.pick(&[TTL_MIN_S, TTL_MIN_S + 3_600, TTL_MAX_S]);
    let call = |id, ttl| Step::Call(Request::LeaseGrant(pb::LeaseGrantRequest { ttl, id }));
    match prng.below(20) {
        0 => vec![call(id, TTL_MAX_S + 1)],
        1 => vec![call(0, ttl), Step::RevokeDrawn],
        2 => vec![call(lease_of(prng, world), ttl)],
        _ => vec![call(id, ttl)],
    }
}

/// Plans a lease that gets keys and then expires. Its TTL is below the minimum, so both servers raise it (contract,
/// section 1.3).
pub(super) fn expiry(prng: &mut Prng, world: &World) -> Vec<Step> {
    let id = world.head + 1_000_000;
    let ttl = prng.pick(&[1, 0, -5]);
    let mut steps = vec![Step::Call(Request::LeaseGrant(pb::LeaseGrantRequest { ttl, id }))];
    for _ in 0..prng.below(4) {
        let put = pb::PutRequest { key: key(prng), value: value(prng), lease: id, ..Default::default() };
        steps.push(Step::Call(Request::Put(put)));
    }
    let marker = Bytes::from_static(b"a/expires");
    let put = pb::PutRequest { key: marker, lease: id, ..Default::default() };
    steps.extend([Step::Call(Request::Put(put)), Step::AwaitExpiry { id }]);
    steps
}
