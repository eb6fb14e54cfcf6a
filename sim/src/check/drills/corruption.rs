//! The corruption checks run when they are due and not more often, and name exactly the members whose data differs
//! from a quorum's. Those stop serving (contract, section 1.5 CORRUPT).

// `drills` requires: 1.5 CORRUPT
// `drills` forbids: 1.5 CORRUPT

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::testing::cluster::id;
use detcd_core::{HaltReason, Readiness};

use super::checked_cluster::{CheckedCluster, ELECTION_TICKS, FRAGILE, TICK, between, put};
use super::falsifier::Falsifier;
use crate::prng::{nth, permille};

/// The interval at which a leader sends its state digest.
const DIGEST_TICKS: u32 = 10;

/// The only means by which a drill's cluster can find the difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    StateDigest,
    Periodic,
    CompactHash,
    Initial,
}

impl std::fmt::Display for Check {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Check::StateDigest => "state digest",
            Check::Periodic => "periodic",
            Check::CompactHash => "compact hash",
            Check::Initial => "initial",
        })
    }
}

/// Counts the checks of a healthy cluster, and then lets some followers apply a different value.
pub(super) fn drill(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let checks = [Check::StateDigest, Check::Periodic, Check::CompactHash, Check::Initial];
    let check = checks[between::<usize>(nth(draw, 0), 0, 3)];
    let (size, interval_ticks): (usize, u32) = (between(nth(draw, 1), 2, 5), between(nth(draw, 2), 3, 4));
    let mut cluster = CheckedCluster::start(falsifier, size, nth(draw, 3), |config| {
        config.history_check_interval = (check == Check::Periodic).then_some(TICK * interval_ticks);
        config.compaction_check_interval = (check == Check::CompactHash).then_some(TICK * interval_ticks);
        config.compares_itself = check == Check::Initial;
    })?;
    cluster.strips_histories = true;
    cluster.loses_digests = check != Check::StateDigest;
    count_checks(&mut cluster, check, interval_ticks)?;
    draw_damage(&mut cluster, draw);
    write(&mut cluster, FRAGILE, check)?;
    let expected = corrupt_members(&cluster);
    if check == Check::Initial {
        return restart(&mut cluster, &expected, nth(draw, 5));
    }
    // The leader waits for a member's hash until it has not heard from that member for an election timeout.
    let due_ticks = if check == Check::StateDigest { DIGEST_TICKS } else { interval_ticks };
    allow_halts(&mut cluster, &expected, |why| matches!(why, HaltReason::Inconsistent { is_outvoted: true, .. }));
    cluster.wait(due_ticks + ELECTION_TICKS + 4)?;
    let intact = running(&cluster).find(|place| !expected.contains(&id(*place).0)).expect("not all are outvoted");
    let alarms = cluster.alarms(intact, pb::AlarmType::Corrupt);
    if alarms != expected {
        let (alarms, expected) = (super::alarmed(&alarms), super::alarmed(&expected));
        return Err(format!("the {check} check raises CORRUPT for {alarms} instead of {expected}"));
    }
    if alarms.is_empty() {
        return Ok(());
    }
    // A member's own check waits for absent peers.
    if running(&cluster).count() < size {
        cluster.run_until(cluster.config(intact).request_timeout(), |_| false)?;
    }
    cluster.wait(4)?;
    check_who_serves(&mut cluster, &expected)?;
    cluster.fail(intact, Request::Put(put("k", "")), Status::Corrupt)
}

/// Lets some followers apply a different value, with no check configured. A quorum that agrees keeps taking writes.
pub(super) fn histories(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let size: usize = between(nth(draw, 1), 2, 5);
    let mut cluster = CheckedCluster::start(falsifier, size, nth(draw, 3), |_| {})?;
    draw_damage(&mut cluster, draw);
    let expected = corrupt_members(&cluster);
    let absent = size - running(&cluster).count();
    let may_agree = running(&cluster).any(|place| 2 * (sharing(&cluster, place) + absent) > size);
    allow_halts(&mut cluster, &expected, |why| matches!(why, HaltReason::Diverged { .. }));
    cluster.succeed(cluster.leader, Request::Put(put("k", FRAGILE)))?;
    cluster.wait(20 * ELECTION_TICKS)?;
    let place = running(&cluster).next().expect("not all are outvoted");
    let alarms = cluster.alarms(place, pb::AlarmType::Corrupt);
    let due = if may_agree { Vec::new() } else { vec![0] };
    if alarms != due {
        return Err(format!("CORRUPT is raised for {} instead of {}", super::alarmed(&alarms), super::alarmed(&due)));
    }
    // The absent member decides.
    if may_agree && expected == [0] {
        return Ok(());
    }
    check_who_serves(&mut cluster, &expected)?;
    if may_agree { cluster.succeed(place, Request::Put(put("k", ""))).map(drop) } else { Ok(()) }
}

/// Draws which value each follower applies in place of [`FRAGILE`], and whether one of them is absent.
fn draw_damage(cluster: &mut CheckedCluster, draw: u64) {
    let size = cluster.nodes.len();
    let leader = cluster.leader;
    for place in (0..size).filter(|place| *place != leader) {
        cluster.damage[place] = between(nth(draw, 10 + place as u64), 0, 2);
    }
    if size > 2 && permille(nth(draw, 4), 300) {
        cluster.kill((leader + 1) % size);
    }
}

fn allow_halts(cluster: &mut CheckedCluster, members: &[u64], is_expected: fn(&HaltReason) -> bool) {
    let places = running(cluster).filter(|place| members.contains(&id(*place).0));
    cluster.may_halt = places.map(|place| (place, is_expected)).collect();
}

/// The `corrupt` members must have halted. If no quorum agrees, none may serve a read.
fn check_who_serves(cluster: &mut CheckedCluster, corrupt: &[u64]) -> Result<(), String> {
    for place in Vec::from_iter(running(cluster)) {
        let read = Request::Range(pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() });
        if corrupt.contains(&id(place).0) {
            return Err("a member keeps running although it differs from a quorum".into());
        } else if corrupt == [0] {
            cluster.fail(place, read, Status::Corrupt)?;
        } else {
            cluster.succeed(place, read)?;
        }
    }
    Ok(())
}

fn running(cluster: &CheckedCluster) -> impl Iterator<Item = usize> {
    (0..cluster.nodes.len()).filter(|place| cluster.nodes[*place].is_some())
}

/// Returns how many running members have the data of the one at `place`.
fn sharing(cluster: &CheckedCluster, place: usize) -> usize {
    running(cluster).filter(|other| cluster.damage[*other] == cluster.damage[place]).count()
}

/// Renews a short lease at a member whose initial check waits for an absent peer.
pub(super) fn renewal(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    const TTL_S: i64 = 3;
    let mut cluster = CheckedCluster::start(falsifier, 3, nth(draw, 0), |config| config.compares_itself = true)?;
    cluster.succeed(cluster.leader, Request::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: TTL_S }))?;
    let (absent, place) = ((cluster.leader + 1) % 3, (cluster.leader + 2) % 3);
    cluster.kill(absent);
    cluster.restart(place)?;
    cluster.wait(between(nth(draw, 1), 1, 10))?;
    match cluster.succeed(place, Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: 1 }))? {
        Response::LeaseKeepAlive(renewed) if renewed.ttl == TTL_S => Ok(()),
        _ => Err("a lease expires while its keepalive waits for the initial check".into()),
    }
}

fn write(cluster: &mut CheckedCluster, value: &str, check: Check) -> Result<(), String> {
    cluster.succeed(cluster.leader, Request::Put(put("k", value)))?;
    if check == Check::CompactHash {
        let revision = cluster.view(cluster.leader).revision();
        cluster.succeed(cluster.leader, Request::Compact(pb::CompactionRequest { revision, physical: false }))?;
    }
    Ok(())
}

/// Counts the checks in three intervals with writes, and in three without. A compaction on which all members have
/// agreed is not checked again.
fn count_checks(cluster: &mut CheckedCluster, check: Check, interval_ticks: u32) -> Result<(), String> {
    for has_writes in [true, false] {
        cluster.wait(interval_ticks + 2)?;
        cluster.hash_requests = 0;
        for _ in 0..3 * interval_ticks {
            if has_writes {
                write(cluster, "intact", check)?;
            }
            cluster.wait(1)?;
        }
        let is_due = check == Check::Periodic || check == Check::CompactHash && has_writes;
        let (sent, expected) = (cluster.hash_requests, if is_due { 3 * (cluster.nodes.len() - 1) } else { 0 });
        if sent != expected {
            return Err(format!("the {check} check asks for {sent} hashes in three intervals instead of {expected}"));
        }
    }
    Ok(())
}

/// Returns the running members that differ from a quorum, or member 0 if they differ and no quorum agrees.
fn corrupt_members(cluster: &CheckedCluster) -> Vec<u64> {
    let is_in_minority = |place: usize| 2 * sharing(cluster, place) <= cluster.nodes.len();
    if running(cluster).all(is_in_minority) {
        return vec![0];
    }
    running(cluster).filter(|place| is_in_minority(*place)).map(|place| id(place).0).collect()
}

/// Restarts a member, which must exit if it is corrupt or no quorum agrees, and must serve otherwise.
fn restart(cluster: &mut CheckedCluster, corrupt: &[u64], draw: u64) -> Result<(), String> {
    let drawn: usize = between(draw, 0, cluster.nodes.len() as u64 - 1);
    let place = if cluster.nodes[drawn].is_some() { drawn } else { cluster.leader };
    let must_exit = corrupt == [0] || corrupt.contains(&id(place).0);
    if must_exit {
        cluster.may_halt.push((place, |why| matches!(why, HaltReason::Inconsistent { .. })));
    }
    cluster.wait(2)?;
    cluster.restart(place)?;
    let serves = |cluster: &CheckedCluster| {
        cluster.nodes[place].as_ref().map(|node| node.status().readiness != Readiness::CatchingUp)
    };
    cluster.run_until(TICK * 600, |cluster| serves(cluster) != Some(false))?;
    match serves(cluster) {
        Some(false) => Err("the initial check never ends".into()),
        Some(true) if must_exit => Err("a member passes the initial check although no quorum has its data".into()),
        _ => Ok(()),
    }
}
