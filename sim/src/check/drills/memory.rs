//! The NOMEMORY alarm comes and goes at its thresholds (contract, section 1.5 NOMEMORY), and a restart keeps only the
//! end of a long WAL in memory.

// `drills` requires: 1.5 NOMEMORY
// `drills` forbids: 1.5 NOMEMORY

use detcd_core::api::{Request, Status};
use detcd_core::proto::etcdserverpb::{self as pb, AlarmType};
use detcd_core::testing::cluster::id;
use detcd_core::{Input, MemoryUse};

use super::checked_cluster::{CheckedCluster, ELECTION_TICKS, between, put};
use super::falsifier::Falsifier;
use crate::prng::{below, nth, permille};

const PERCENT_BYTES: u64 = 200;

/// Returns a put of about `bytes` bytes that compress to no less than half.
fn random_put(draw: u64, bytes: u64) -> Request {
    let words: Vec<String> = (0..bytes / 16).map(|n| format!("{:016x}", nth(draw, n))).collect();
    Request::Put(put("large", &words.concat()))
}

fn measure(cluster: &mut CheckedCluster, place: usize, percent: u64) -> Result<(), String> {
    let memory = MemoryUse { used_bytes: percent * PERCENT_BYTES, limit_bytes: 100 * PERCENT_BYTES };
    cluster.input(place, Input::Memory(memory))
}

/// Passes each percentage to a member, and checks whether its alarm is active and another member rejects a put.
fn expect(cluster: &mut CheckedCluster, place: usize, steps: &[(u64, bool)]) -> Result<(), String> {
    for &(percent, is_active) in steps {
        measure(cluster, place, percent)?;
        let alarms = cluster.alarms(cluster.leader, AlarmType::Nomemory);
        if alarms != Vec::from_iter(is_active.then_some(id(place).0)) {
            return Err(format!("NOMEMORY is active for {} at {percent} % of the limit", super::alarmed(&alarms)));
        }
        let error = cluster.ask((place + 1) % 3, Request::Put(put("k", "")))?.err();
        if error != is_active.then_some(Status::NoMemory) {
            let end = error.map_or("succeeds".into(), |error| format!("fails with \"{error}\""));
            return Err(format!("a put {end} at {percent} % of the limit"));
        }
    }
    Ok(())
}

/// Checks that the alarm reserves memory for a tombstone, until the key is deleted.
fn deletion_fits(cluster: &mut CheckedCluster, place: usize) -> Result<(), String> {
    // A fifth of the limit.
    let key = "t".repeat(4_000);
    cluster.succeed(place, Request::Put(put(&key, "")))?;
    expect(cluster, place, &[(65, false), (75, true), (70, true)])?;
    cluster.succeed(place, Request::DeleteRange(pb::DeleteRangeRequest { key: key.into(), ..Default::default() }))?;
    expect(cluster, place, &[(95, true)])?;
    compact(cluster, place)?;
    expect(cluster, place, &[(95, true), (84, false)])?;
    compact(cluster, place)
}

fn compact(cluster: &mut CheckedCluster, place: usize) -> Result<(), String> {
    let revision = cluster.view(place).revision();
    cluster.succeed(place, Request::Compact(pb::CompactionRequest { revision, physical: true })).map(drop)
}

/// Takes one member through each way into and out of the alarm.
pub(super) fn alarm(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    if permille(nth(draw, 0), 200) {
        let mut cluster = CheckedCluster::start(falsifier, 2, draw, |config| config.version = 4)?;
        measure(&mut cluster, 0, 90)?;
        return cluster.fail(1, Request::Put(put("k", "")), Status::NoSpace);
    }
    let cluster = &mut CheckedCluster::start(falsifier, 3, draw, |config| config.strict_reconfiguration = false)?;
    let (low, leader) = (between(nth(draw, 1), 0, 2), cluster.leader);
    deletion_fits(cluster, low)?;
    cluster.succeed(low, random_put(draw, 40 * PERCENT_BYTES))?;
    expect(cluster, low, &[(89, false), (90, true), (85, true), (84, false), (89, false), (92, true)])?;
    let (action, alarm) = (pb::alarm_request::AlarmAction::Deactivate.into(), AlarmType::Nomemory.into());
    cluster.succeed(low, Request::Alarm(pb::AlarmRequest { action, alarm, member_id: id(low).0 }))?;
    expect(cluster, low, &[(92, true)])?;
    cluster.expect_quiet(0, |cluster| measure(cluster, low, 92))?;
    // The store shrinks. Only the measurement counts.
    for key in ["large", "k"] {
        cluster.succeed(low, Request::DeleteRange(pb::DeleteRangeRequest { key: key.into(), ..Default::default() }))?;
    }
    compact(cluster, low)?;
    expect(cluster, low, &[(97, true), (85, true), (84, false), (89, false)])?;
    cluster.succeed(low, random_put(nth(draw, 3), 100 * PERCENT_BYTES))?;
    expect(cluster, low, &[(92, true), (50, false)])?;
    let follower = (leader + 1) % 3;
    expect(cluster, follower, &[(95, true)])?;
    match below(nth(draw, 2), 3) {
        0 => {
            cluster.restart(follower)?;
            cluster.wait(6 * ELECTION_TICKS)?;
            cluster.fail(leader, Request::Put(put("k", "")), Status::NoMemory)?;
            measure(cluster, follower, 50)?;
        }
        1 => {
            cluster.kill(follower);
            cluster.succeed(leader, Request::MemberRemove(pb::MemberRemoveRequest { id: id(follower).0 }))?;
            cluster.wait(2)?;
        }
        _ => {
            cluster.kill(follower);
            cluster.wait(6 * ELECTION_TICKS)?;
        }
    }
    cluster.succeed(leader, Request::Put(put("k", ""))).map(drop)
}

/// Restarts a follower whose WAL is several times as long as its in-memory log may be.
pub(super) fn restart(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    const LOG_BYTES_MAX: u64 = 32 << 10;
    let mut cluster = CheckedCluster::start(falsifier, 2, draw, |config| {
        (config.log_bytes_max, config.checkpoint_growth_percent) = (LOG_BYTES_MAX, 10_000);
    })?;
    let (leader, follower) = (cluster.leader, 1 - cluster.leader);
    for _ in 0..between::<u64>(nth(draw, 0), 150, 170) {
        cluster.succeed(leader, Request::Put(put("k", &"v".repeat(4_000))))?;
    }
    cluster.log_bytes_max = 0;
    cluster.restart(follower)?;
    cluster.wait(3)?;
    if cluster.log_bytes_max > LOG_BYTES_MAX {
        return Err(format!("a restarted member holds {} bytes of its log in memory", cluster.log_bytes_max));
    }
    let is_same = cluster.view(follower).digest() == cluster.view(leader).digest();
    if is_same { Ok(()) } else { Err("a restarted member does not reach the leader's state".into()) }
}
