//! The quota and the scan limit refuse the smallest request that exceeds them, and accept the largest that does not
//! (contract, sections 1.1 Scans and 1.5 NOSPACE).

// `drills` requires: 1.1 Scans; 1.5 NOSPACE; 4 --quota-backend-bytes
// `drills` forbids: 1.1 Scans; 1.5 NOSPACE

use bytes::Bytes;
use detcd_core::api::{Request, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::testing::cluster::id;
use pb::request_op::Request as Op;

use super::checked_cluster::{CheckedCluster, between, put, txn};
use super::falsifier::Falsifier;
use crate::check::alarms::{LEASE_BYTES, PUT_BYTES};
use crate::check::contents::RECORD_BYTES;
use crate::prng::{below, nth, permille};

/// The node reads a transaction's ranges itself only if this many such transactions fit into the scan limit.
const SHORT_TXNS_PER_STEP: u64 = 1_000;

/// Returns a put whose key and value together have `bytes` bytes.
fn put_of_size(bytes: i64) -> pb::PutRequest {
    put("k", &"v".repeat(usize::try_from(bytes - 1).expect("the quota is not used up")))
}

/// Fills the quota of one member, while the other has none.
pub(super) fn quota(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let (limited, quota_bytes): (usize, i64) = (between(nth(draw, 0), 0, 1), between(nth(draw, 1), 3_000, 6_000));
    let mut cluster = CheckedCluster::start(falsifier, 2, nth(draw, 2), |config| {
        config.quota_bytes = if config.node_id == id(limited) { quota_bytes } else { -1 };
    })?;
    let (other, leases): (usize, i64) = (1 - limited, between(nth(draw, 3), 2, 5));
    for id in 1..=leases {
        cluster.succeed(limited, Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 600 }))?;
    }
    let kept_bytes: i64 = between(nth(draw, 4), 100, 500);
    cluster.succeed(limited, Request::Put(pb::PutRequest { key: "a".into(), ..put_of_size(1 + kept_bytes) }))?;
    let free_bytes =
        |cluster: &CheckedCluster| quota_bytes - leases * LEASE_BYTES - cluster.view(limited).logical_bytes().0;
    let costing = |bytes: i64| match below(nth(draw, 5), 3) {
        0 => Request::Put(put_of_size(bytes - PUT_BYTES)),
        1 => {
            let failure = txn([Op::RequestPut(put_of_size(bytes - PUT_BYTES))]).success;
            Request::Txn(pb::TxnRequest { failure, ..txn([Op::RequestPut(put("b", ""))]) })
        }
        _ => {
            let keep = pb::PutRequest { ignore_value: true, ..put("a", "") };
            Request::Txn(txn([keep, put_of_size(bytes - 2 * PUT_BYTES - 1 - kept_bytes)].map(Op::RequestPut)))
        }
    };
    let request = costing(free_bytes(&cluster));
    cluster.expect_quiet(1, |cluster| {
        cluster.call(limited, request.clone());
        cluster.fail(limited, request, Status::NoSpace)
    })?;
    expect_alarms(&mut cluster, &[id(limited).0])?;
    cluster.fail(other, Request::Put(put("b", "")), Status::NoSpace)?;
    let (action, alarm) = (pb::alarm_request::AlarmAction::Deactivate.into(), pb::AlarmType::Nospace.into());
    cluster.succeed(limited, Request::Alarm(pb::AlarmRequest { action, alarm, member_id: id(limited).0 }))?;
    cluster.succeed(limited, costing(free_bytes(&cluster) - 1))?;
    expect_alarms(&mut cluster, &[])?;
    // The other member's write fills the quota, or leaves one byte.
    let left_bytes: i64 = between(nth(draw, 6), 0, 1);
    cluster.succeed(other, Request::Put(put_of_size(free_bytes(&cluster) - RECORD_BYTES - left_bytes)))?;
    expect_alarms(&mut cluster, Vec::from_iter((left_bytes == 0).then_some(id(limited).0)).as_slice())
}

fn expect_alarms(cluster: &mut CheckedCluster, expected: &[u64]) -> Result<(), String> {
    cluster.wait(2)?;
    let alarms = cluster.alarms(cluster.leader, pb::AlarmType::Nospace);
    if alarms == expected {
        Ok(())
    } else {
        Err(format!("NOSPACE is active for {} instead of {}", super::alarmed(&alarms), super::alarmed(expected)))
    }
}

/// Sends transactions at the scan limit, and bounds the keys that one step scans.
pub(super) fn scans(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let (keys, compares): (u64, usize) = (between(nth(draw, 0), 60, 100), between(nth(draw, 1), 100, 120));
    // One key is so long that it counts as two.
    let keys_max = (keys + 1) * compares as u64;
    let mut cluster = CheckedCluster::start(falsifier, 2, nth(draw, 2), |config| {
        config.scan_keys_max = keys_max;
        // Smaller slices would end a step before it reaches the scan limit.
        config.apply_slice_keys = u64::MAX;
    })?;
    let place = between(nth(draw, 3), 0, 1);
    let names = (1..keys).map(|n| format!("k{n}")).chain(["k".repeat(1_500), "one".into()]);
    cluster.succeed(place, Request::Txn(txn(names.map(|name| Op::RequestPut(put(&name, ""))))))?;
    for round in 0..12 {
        cluster.succeed(place, Request::Txn(reading_txn(nth(draw, 10 + round), round)))?;
    }
    let scanned = cluster.scanned_keys_max;
    if scanned > keys_max / SHORT_TXNS_PER_STEP {
        return Err(format!(
            "a member reads {scanned} keys of a transaction's ranges itself, at a limit of {keys_max}"
        ));
    }
    let exists = |key: &'static str, end: &'static str| pb::Compare {
        result: pb::compare::CompareResult::Greater.into(),
        key: key.into(),
        range_end: end.into(),
        ..Default::default()
    };
    let mut request =
        pb::TxnRequest { compare: vec![exists("k", "l"); compares], ..txn([Op::RequestPut(put("a", ""))]) };
    for _ in 0..3 {
        cluster.succeed(place, Request::Txn(request.clone()))?;
    }
    request.compare.push(exists("o", "p"));
    cluster.fail(place, Request::Txn(request), Status::TooManyOps)?;
    // After a restart, all these entries are ready to be applied at once.
    let (follower, revision) = (1 - cluster.leader, cluster.view(place).revision());
    cluster.restart(follower)?;
    cluster.wait(3)?;
    let scanned = cluster.scanned_keys_max;
    if cluster.view(follower).revision() < revision {
        return Err("a restarted member does not catch up".into());
    } else if !(keys_max / 2..2 * keys_max).contains(&scanned) {
        return Err(format!("a member scans {scanned} keys in one step, at a limit of {keys_max}"));
    }
    Ok(())
}

/// Returns a transaction that puts some new keys, and then reads either these or the existing keys a few times.
fn reading_txn(draw: u64, round: u64) -> pb::TxnRequest {
    let own = format!("t{round:02}");
    let prefix = if permille(nth(draw, 0), 750) { own.as_str() } else { "k" };
    let (key, range_end) = (Bytes::from(prefix.to_string()), Bytes::from(format!("{prefix}~")));
    let range = Op::RequestRange(pb::RangeRequest { key, range_end, count_only: true, ..Default::default() });
    let puts = (0..between::<u64>(nth(draw, 1), 1, 5)).map(|n| Op::RequestPut(put(&format!("{own}/{n}"), "")));
    txn(puts.chain(std::iter::repeat_n(range, between(nth(draw, 2), 1, 5))))
}

/// Compares a large value as often as the scan limit allows, and once more. Then lets a write in flight take such a
/// transaction over the limit.
pub(super) fn compared_values(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    use pb::compare::CompareResult::{Equal, Greater, Less, NotEqual};
    let (value_kib, compares): (usize, usize) = (between(nth(draw, 0), 2, 6), between(nth(draw, 1), 3, 8));
    let keys_max = compares * (1 + value_kib);
    let mut cluster =
        CheckedCluster::start(falsifier, 2, nth(draw, 2), |config| config.scan_keys_max = keys_max as u64)?;
    let place = between(nth(draw, 3), 0, 1);
    let write = |kib: usize| Request::Put(put("k", &"v".repeat((kib << 10) + 500)));
    let comparing = |result: pb::compare::CompareResult, end: &'static str, operand_bytes, count| {
        let target_union = Some(pb::compare::TargetUnion::Value("a".repeat(operand_bytes).into()));
        let (result, target) = (result.into(), pb::compare::CompareTarget::Value.into());
        let compare = vec![pb::Compare { result, target, key: "k".into(), range_end: end.into(), target_union }; count];
        Request::Txn(pb::TxnRequest { compare, ..txn([Op::RequestPut(put("a", ""))]) })
    };
    cluster.succeed(place, write(value_kib))?;
    for (result, end, operand_bytes, count) in [
        (Greater, "", 1, compares),
        (Less, "l", 1, compares),
        (Equal, "l", 8 << 10, compares),
        (NotEqual, "l", 1 << 10, keys_max / 2),
        (Equal, "l", 1, keys_max),
    ] {
        cluster.succeed(place, comparing(result, end, operand_bytes, count))?;
        cluster.fail(place, comparing(result, end, operand_bytes, count + 1), Status::TooManyOps)?;
    }
    let leader = cluster.leader;
    cluster.lagging = Some(1 - leader);
    cluster.call(leader, write(keys_max));
    cluster.fail(leader, comparing(Greater, "", 1, 2), Status::TooManyRequests)?;
    cluster.lagging = None;
    cluster.wait(3)?;
    // The value alone now exceeds the limit.
    cluster.succeed(place, comparing(Greater, "", 1, 1))?;
    cluster.fail(place, comparing(Greater, "", 1, 2), Status::TooManyOps)
}
