//! Tests when members do background work: the slices of a sweep, checkpoints, and jobs.

use detcd_core::types::CallId;
use detcd_core::{MemoryUse, NodeConfig};

use super::*;

/// Returns a cluster with `revisions` of a hundred records each, and one of its followers.
fn with_history(revisions: usize, adjust: impl Fn(&mut NodeConfig)) -> (Cluster, usize) {
    let mut cluster = Cluster::new(3, adjust);
    let follower = (cluster.leader() + 1) % 3;
    cluster.run_ms(1_000);
    let op = |key: usize| {
        let put = pb::PutRequest { key: key.to_string().into(), ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    for _ in 0..revisions {
        cluster
            .call(follower, Request::Txn(pb::TxnRequest { success: (0..100).map(op).collect(), ..Default::default() }));
        cluster.run_ms(10);
    }
    (cluster, follower)
}

fn compact(cluster: &mut Cluster, at: usize, physical: bool) -> CallId {
    let revision = cluster.node(at).view().revision();
    slices_beside(cluster, 50, 1);
    let call = cluster.call(at, Request::Compact(pb::CompactionRequest { revision, physical }));
    cluster.run_ms(1);
    call
}

/// Writes every `pause_ms`, and returns the number of the other entries, which are slices.
fn slices_beside(cluster: &mut Cluster, puts: u64, pause_ms: u64) -> u64 {
    let before = cluster.node(0).view().applied();
    for _ in 0..puts {
        cluster.call(0, put("k", ""));
        cluster.run_ms(pause_ms);
    }
    cluster.node(0).view().applied().0 - before.0 - puts
}

#[test]
fn a_busy_cluster_proposes_no_slice_until_its_sweep_is_overdue() {
    let (mut cluster, follower) = with_history(50, |_| {});
    compact(&mut cluster, follower, false);
    assert_eq!(slices_beside(&mut cluster, 300, 1), 0);
    cluster.now_ms += 120_000;
    assert!(slices_beside(&mut cluster, 300, 1) > 3);
}

#[test]
fn a_trickle_of_writes_does_not_hold_up_the_sweep() {
    let (mut cluster, follower) = with_history(50, |_| {});
    compact(&mut cluster, follower, false);
    slices_beside(&mut cluster, 100, 5);
    assert!(!cluster.node(follower).view().is_sweeping());
}

#[test]
fn slow_commits_hold_up_the_sweep_only_under_a_heavy_load() {
    for (puts, slices) in [(5, 1), (100, 0)] {
        let (mut cluster, follower) = with_history(50, |_| {});
        let leader = cluster.leader();
        compact(&mut cluster, follower, false);
        cluster.filter(|_| 0);
        let before = cluster.node(leader).status().last;
        for _ in 0..puts {
            cluster.call(leader, put("k", ""));
        }
        cluster.run_ms(150);
        assert_eq!(cluster.node(leader).status().last.0 - before.0, puts + slices);
    }
}

#[test]
fn a_follower_of_a_busy_cluster_gets_the_slices_that_it_needs() {
    for need in ["client", "defragmentation", "memory", "quota"] {
        let (mut cluster, follower) = with_history(50, |_| {});
        if need == "memory" {
            cluster.input(follower, Input::Memory(MemoryUse { used_bytes: 82 << 30, limit_bytes: 100 << 30 }));
        } else if need == "quota" {
            cluster.config_mut(follower).quota_bytes = cluster.node(follower).view().logical_bytes().0 + 10_000;
            cluster.kill(follower);
            cluster.open(follower);
            cluster.run_ms(1_000);
        }
        let call = compact(&mut cluster, follower, need == "client");
        if need == "defragmentation" {
            cluster.call(follower, Request::Defragment(Default::default()));
        }
        slices_beside(&mut cluster, 300, 1);
        assert!(matches!(cluster.answers.get(&call), Some(Ok(_))), "{need}");
        let view = cluster.node(follower).view();
        assert!(view.swept_records() > 1_500, "{need}: the puts alone sweep 900");
        assert_eq!(view.is_sweeping(), need == "quota", "one slice is enough for the quota");
    }
}

#[test]
fn members_do_not_checkpoint_at_the_same_entry() {
    let (mut cluster, follower) = with_history(20, |config| config.checkpoint_entries = 10);
    let begun = |cluster: &Cluster| (0..3).map(|at| cluster.marks(at, Mark::CheckpointBegun)).sum::<usize>();
    let first = begun(&cluster);
    while begun(&cluster) < first + 6 {
        let before = begun(&cluster);
        cluster.ask(follower, put("k", &"v".repeat(500))).unwrap();
        assert!(begun(&cluster) <= before + 1);
    }
}

#[test]
fn background_jobs_carry_a_store_through_compression_snapshots_and_restarts() {
    let (mut cluster, follower) = with_history(0, |config| {
        snapshots_soon(config);
        config.background_threads = 2;
        config.checkpoint_read_bytes = 1_000;
        config.compress_hot_bytes = 20_000;
        config.compress_step_bytes = 1;
    });
    let leader = cluster.leader();
    cluster.kill(follower);
    for number in 0..100 {
        cluster.ask(leader, put(&format!("k{}", number % 10), &format!("{number:4000}"))).unwrap();
    }
    let events = |cluster: &Cluster, at| cluster.node(at).view().events_since(0).collect::<Vec<_>>();
    for _ in 0..2 {
        cluster.open(follower);
        cluster.run_ms(10_000);
        assert_eq!(events(&cluster, follower), events(&cluster, leader));
        assert!(cluster.node(follower).view().stored_bytes() < 100_000);
        cluster.kill(follower);
    }
    assert!(cluster.marked(follower, Mark::SnapshotInstalled));
}
