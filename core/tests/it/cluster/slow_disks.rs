//! Tests disks with two-second fsyncs: requests complete in time, and no leader loses its leadership.

use std::collections::BTreeMap;

use detcd_core::Role;
use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{CallId, Term};

use crate::cluster::{ask_leader, delete, fill_wal, get, put};
use detcd_core::testing::cluster::Cluster;

/// How long each sync takes.
const SYNC_MS: u64 = 2_000;

fn terms(cluster: &Cluster) -> Vec<Term> {
    (0..cluster.nodes.len()).map(|at| cluster.node(at).status().term).collect()
}

/// Sends calls to the members in turn, and waits for all responses. Returns the highest latency.
fn slowest_ms(cluster: &mut Cluster, calls: usize, pause_ms: u64, request: impl Fn(usize) -> Request) -> u64 {
    let mut begun: BTreeMap<CallId, u64> = BTreeMap::new();
    let (mut slowest_ms, mut made) = (0, 0);
    while made < calls || !begun.is_empty() {
        if made < calls && cluster.now_ms.is_multiple_of(pause_ms) {
            begun.insert(cluster.call(made % cluster.nodes.len(), request(made)), cluster.now_ms);
            made += 1;
        }
        cluster.run_ms(1);
        for (call, answer) in std::mem::take(&mut cluster.answers) {
            let begun_ms = begun.remove(&call).expect("it was called");
            assert!(answer.is_ok(), "{answer:?}");
            slowest_ms = slowest_ms.max(cluster.now_ms - begun_ms);
        }
    }
    slowest_ms
}

#[test]
fn a_write_waits_for_its_own_sync_and_for_the_one_before_it() {
    for size in [1, 3] {
        let mut cluster = Cluster::new(size, |_| {});
        cluster.leader();
        let before = terms(&cluster);
        cluster.sync_ms = SYNC_MS;
        let one_by_one_ms = slowest_ms(&mut cluster, 20, 3_100, |_| put("k", "v"));
        assert!(one_by_one_ms < SYNC_MS + 100, "{one_by_one_ms}");
        let together_ms = slowest_ms(&mut cluster, 500, 70, |n| put(&format!("k{n}"), "v"));
        assert!(together_ms < 2 * SYNC_MS + 100, "{together_ms}");
        assert_eq!(terms(&cluster), before, "nobody is deposed");
    }
}

#[test]
fn reads_and_renewals_do_not_wait_for_what_is_being_written() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.leader();
    assert!(cluster.ask(0, Request::LeaseGrant(pb::LeaseGrantRequest { id: 5, ttl: 5 })).is_ok());
    cluster.sync_ms = SYNC_MS;
    let slowest_ms = slowest_ms(&mut cluster, 300, 100, |n| match n % 3 {
        0 => get("k"),
        _ => Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: 5 }),
    });
    assert!(slowest_ms < 300, "{slowest_ms}");
    let alive = cluster.ask(1, Request::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id: 5, keys: false }));
    assert!(matches!(&alive, Ok(Response::LeaseTimeToLive(lease)) if lease.ttl > 0), "{alive:?}");
}

#[test]
fn reads_do_not_wait_while_a_new_sole_member_raises_its_cluster_version() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.run_ms(1);
    assert!(!cluster.node(0).view().binds());
    cluster.sync_ms = SYNC_MS;
    let slowest_ms = slowest_ms(&mut cluster, 80, 100, |_| get("k"));
    assert!(cluster.node(0).view().binds());
    assert!(slowest_ms < 10, "{slowest_ms}");
}

#[test]
fn members_that_begin_on_slow_disks_elect_a_leader_in_time() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(3, |config| config.seed = seed);
        (0..3).for_each(|at| cluster.kill(at));
        cluster.disks.iter_mut().for_each(BTreeMap::clear);
        cluster.sync_ms = SYNC_MS;
        (0..3).for_each(|at| cluster.open(at));
        let begun_ms = cluster.now_ms;
        while cluster.nodes.iter().flatten().all(|node| node.status().role != Role::Leader) {
            cluster.run_ms(100);
            assert!(cluster.now_ms - begun_ms < 25_000, "a log takes ten seconds to begin, and a campaign five");
        }
        // Like any change of the voters, the entry that binds the founders waits for an fsync of the commit index.
        while cluster.nodes.iter().flatten().any(|node| !node.view().binds()) {
            cluster.run_ms(100);
            assert!(cluster.now_ms - begun_ms < 25_000 + 6 * SYNC_MS, "it takes at most six fsyncs");
        }
        slowest_ms(&mut cluster, 10, 500, |_| put("k", "v"));
    }
}

/// Full followers accept a new leader's empty entry. Their slow fsync must not be taken for a rejection.
#[test]
fn members_on_slow_and_full_disks_keep_a_leader_and_accept_deletions() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    cluster.full.fill(true);
    fill_wal(&mut cluster, leader, 1_000);
    // Deletions use up the space that a follower may have left for small puts.
    for _ in 0..8 {
        assert!(ask_leader(&mut cluster, &delete(&"x".repeat(500))).is_ok());
    }
    (0..3).for_each(|at| cluster.kill(at));
    cluster.sync_ms = SYNC_MS;
    (0..3).for_each(|at| cluster.open(at));
    cluster.run_ms(60_000);
    assert!((0..3).all(|at| cluster.node(at).status().is_disk_full));
    assert_eq!(cluster.ask(0, delete("k0")).map(drop), Ok(()));
}

/// Raft's flow control does not stop the leader: each heartbeat response lets it send another append.
#[test]
fn a_follower_with_a_stalled_disk_queues_a_bounded_log_and_catches_up_later() {
    let mut cluster = Cluster::new(3, |config| {
        (config.log_bytes_max, config.uncommitted_bytes_max) = (16_000, 32_000);
        config.appends_in_flight_max = 8;
    });
    let leader = cluster.leader();
    cluster.run_ms(2_000);
    let stalled = (leader + 1) % 3;
    cluster.held[stalled] = true;
    for _ in 0..200 {
        assert_eq!(cluster.ask(leader, put("k", &"v".repeat(1_000))).map(drop), Ok(()));
    }
    let (_, log_bytes) = cluster.node(stalled).log_in_memory();
    assert!(log_bytes < 64_000, "{log_bytes} bytes of the log are in memory");
    cluster.held[stalled] = false;
    let withheld = cluster.withheld[stalled].len();
    cluster.release(stalled, withheld);
    cluster.run_ms(100);
    let Ok(Response::Range(range)) = cluster.ask(stalled, get("k")) else { panic!("it does not catch up") };
    assert_eq!(range.kvs[0].version, 200);
}
