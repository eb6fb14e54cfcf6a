//! A costly entry is applied in slices. It delays no renewal that it cannot affect, and only a limited number of
//! entries may queue behind it (contract, sections 1 and 1.3 KeepAlive). A large response is left to the driver.

// `drills` requires: 1 Entries that are committed but not applied
// `drills` forbids: 1 Entries that are committed but not applied

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use pb::request_op::Request as Op;

use super::checked_cluster::{CheckedCluster, TICK, between, put, txn};
use super::falsifier::Falsifier;
use crate::prng::{below, nth, permille};

const LEASE: i64 = 7;
const TTL_S: i64 = 60;
const KEYS: u64 = 100;

/// Makes the leader delete many keys, revoke their lease or copy their values, and sends other requests meanwhile.
pub(super) fn drill(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let lag_max = between(nth(draw, 5), 2, 4);
    let mut cluster = CheckedCluster::start(falsifier, between(nth(draw, 0), 1, 3), nth(draw, 1), |config| {
        (config.apply_slice_keys, config.apply_lag_max) = (between(nth(draw, 2), 1, 2), lag_max);
    })?;
    let (leader, kind) = (cluster.leader, below(nth(draw, 3), 3));
    cluster.succeed(leader, Request::LeaseGrant(pb::LeaseGrantRequest { id: LEASE, ttl: TTL_S }))?;
    let puts = |value: &str, lease| {
        let put = |n| pb::PutRequest { lease, ignore_value: value.is_empty(), ..put(&format!("k{n}"), value) };
        Request::Txn(txn((0..KEYS).map(put).map(Op::RequestPut)))
    };
    // To copy a KiB costs as much as to delete a key.
    cluster.succeed(leader, puts(&"v".repeat(if kind == 2 { 1 << 10 } else { 1 }), LEASE))?;
    let revision = cluster.view(leader).revision();
    let is_applied = |cluster: &CheckedCluster| cluster.view(leader).revision() > revision;
    let costly = match kind {
        0 => Request::LeaseRevoke(pb::LeaseRevokeRequest { id: LEASE }),
        1 => Request::DeleteRange(pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false }),
        _ => puts("", 0),
    };
    commit(&mut cluster, costly)?;
    if is_applied(&cluster) {
        return Err("a costly entry is applied in one step".into());
    }
    if permille(nth(draw, 6), 300) {
        (1..lag_max).try_for_each(|_| commit(&mut cluster, Request::Put(put("a", ""))))?;
        return match permille(nth(draw, 7), 500) {
            true => cluster.succeed(leader, Request::Put(put("a", ""))).map(drop),
            false => commit(&mut cluster, Request::Put(put("a", "")))
                .and_then(|()| cluster.fail(leader, Request::Put(put("a", "")), Status::TooManyRequests)),
        };
    }
    let place = between(nth(draw, 4), 0, cluster.nodes.len() as u64 - 1);
    let renewal = cluster.succeed(place, Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: LEASE }))?;
    let expected_s = if kind == 0 { 0 } else { TTL_S };
    if !matches!(renewal, Response::LeaseKeepAlive(renewed) if renewed.ttl == expected_s) {
        return Err(format!("a keepalive behind a costly entry does not get a TTL of {expected_s} s"));
    }
    if kind != 0 && is_applied(&cluster) { Err("a keepalive waits for a costly entry".into()) } else { Ok(()) }
}

/// Sends a transaction that reads one key many times, which it may also put.
pub(super) fn response(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    // A thousandth of it is 10 keys, each of which may have up to 2 KiB.
    let mut cluster = CheckedCluster::start(falsifier, 1, nth(draw, 0), |config| config.scan_keys_max = 10_000)?;
    let value = |n| "v".repeat(1 << between::<u32>(nth(draw, n), 6, 14));
    cluster.succeed(0, Request::Put(put("k", &value(1))))?;
    let range_end = if permille(nth(draw, 2), 500) { "l" } else { "" };
    let get = Op::RequestRange(pb::RangeRequest { key: "k".into(), range_end: range_end.into(), ..Default::default() });
    let write = Op::RequestPut(put(if permille(nth(draw, 3), 700) { "k" } else { "other" }, &value(4)));
    let gets = std::iter::repeat_n(get, 1 << between::<u32>(nth(draw, 5), 1, 6));
    cluster.succeed(0, Request::Txn(txn(std::iter::once(write).chain(gets))))?;
    match cluster.reply_bytes_max {
        bytes if bytes > 24 << 10 => Err(format!("a node builds a response of {bytes} bytes in one step")),
        _ => Ok(()),
    }
}

/// Commits a write. Members are woken only when no input is pending, so this applies no further slice.
fn commit(cluster: &mut CheckedCluster, request: Request) -> Result<(), String> {
    cluster.call(cluster.leader, request);
    cluster.run_until(TICK, |_| true)
}
