//! Tests that background work keeps up, and that nothing is held without limit (contract, section 1, "Overload").

use std::cell::Cell;
use std::rc::Rc;

use detcd_core::api::{Request, Status};
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op, watch_request::RequestUnion};
use detcd_core::testing::cluster::{Cluster, id};
use detcd_core::types::StreamId;
use detcd_core::{Input, Mark, MemoryUse, NodeConfig, StreamOp};

use crate::cluster::put;

fn sole_member(adjust: impl Fn(&mut NodeConfig)) -> Cluster {
    let mut cluster = Cluster::new(1, adjust);
    cluster.leader();
    cluster.run_ms(1_000);
    cluster
}

fn put_all(keys: impl Iterator<Item = String>) -> Request {
    let op = |key: String| Op::RequestPut(pb::PutRequest { key: key.into(), ..Default::default() });
    let success = keys.map(|key| pb::RequestOp { request: Some(op(key)) }).collect();
    Request::Txn(pb::TxnRequest { success, ..Default::default() })
}

fn delete_prefix() -> Request {
    Request::DeleteRange(pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false })
}

fn compact(revision: i64, physical: bool) -> Request {
    Request::Compact(pb::CompactionRequest { revision, physical })
}

fn revision(cluster: &Cluster) -> i64 {
    cluster.node(0).view().revision()
}

#[test]
fn transactions_sweep_more_than_they_write() {
    let mut cluster = sole_member(|config| config.sweep_interval = std::time::Duration::from_secs(3_600));
    let mut sizes = Vec::new();
    for _ in 0..4 {
        for _ in 0..20 {
            cluster.ask(0, put_all((0..100).map(|key| format!("k{key:02}")))).unwrap();
        }
        assert!(!cluster.node(0).view().is_sweeping());
        sizes.push(cluster.node(0).view().logical_bytes().0);
        cluster.ask(0, compact(revision(&cluster), false)).unwrap();
    }
    assert_eq!(sizes[2], sizes[3]);
}

#[test]
fn deleted_keys_without_values_free_the_quota_also_after_a_restart_and_the_next_compaction() {
    let mut cluster = sole_member(|config| (config.quota_bytes, config.checkpoint_entries) = (10_000, 10));
    let keys = (0..).take_while(|key| cluster.ask(0, put(&format!("k{key:03}"), "")).is_ok()).count();
    cluster.ask(0, delete_prefix()).unwrap();
    cluster.ask(0, compact(revision(&cluster), true)).unwrap();
    let pb::AlarmMember { member_id, alarm } = cluster.node(0).view().alarms()[0];
    let action = pb::alarm_request::AlarmAction::Deactivate.into();
    cluster.ask(0, Request::Alarm(pb::AlarmRequest { action, member_id, alarm })).unwrap();
    for key in 0..keys {
        if key == keys / 3 {
            cluster.kill(0);
            cluster.open(0);
            cluster.leader();
        } else if key == keys / 2 {
            cluster.ask(0, compact(revision(&cluster), false)).unwrap();
        }
        cluster.ask(0, put(&format!("k{key:03}"), "")).unwrap();
    }
    assert_eq!(cluster.ask(0, put("k999", "")), Err(Status::NoSpace));
}

#[test]
fn compactions_that_overtake_the_watch_hub_cancel_no_watcher() {
    let mut cluster = sole_member(|config| config.watch_slice_events = 10);
    (0..10).for_each(|batch| drop(cluster.ask(0, put_all((0..100).map(|key| format!("k{batch}{key:02}")))).unwrap()));
    let create = pb::WatchCreateRequest { key: "idle".into(), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    for op in [StreamOp::Open, StreamOp::Credit(1 << 30), StreamOp::Request(request)] {
        cluster.input(0, Input::Stream { stream: StreamId(1), op });
    }
    let deleted = revision(&cluster) + 1;
    let requests =
        [delete_prefix(), put("a", ""), compact(deleted + 1, false), put("a", ""), compact(deleted + 2, false)];
    let calls = requests.map(|request| cluster.call(0, request));
    cluster.run_ms(20);
    let is_answered = |cluster: &Cluster| calls.map(|call| cluster.answers.get(&call).is_some_and(Result::is_ok));
    assert_eq!(is_answered(&cluster), [true, true, true, true, false], "only a second compaction waits");
    cluster.run_ms(500);
    assert_eq!(is_answered(&cluster), [true; 5]);
    assert!(cluster.marked(0, Mark::WatchHistoryRetained) && !cluster.marked(0, Mark::WatchCompacted));
}

/// Restarts a follower that needs a snapshot, and hangs its disk before the first chunk arrives.
fn hang_during_snapshot(cluster: &mut Cluster, follower: usize) {
    cluster.filter(|kind| usize::from(kind != "snapshot-chunk"));
    cluster.open(follower);
    cluster.run_ms(500);
    cluster.held[follower] = true;
    cluster.filter(|_| 1);
}

#[test]
fn the_log_is_kept_for_a_follower_with_a_hung_disk_only_for_a_while_and_not_if_memory_is_scarce() {
    for (used_percent, kept_ms) in [(50, 58_000), (85, 1_000)] {
        let mut cluster = Cluster::new(3, |config| config.log_bytes_max = 1_000);
        cluster.run_ms(3_000);
        let (leader, value) = (cluster.leader(), "v".repeat(600));
        let hung = (leader + 1) % 3;
        cluster.kill(hung);
        (0..4).for_each(|_| drop(cluster.ask(leader, put("k", &value)).unwrap()));
        hang_during_snapshot(&mut cluster, hung);
        cluster.input(leader, Input::Memory(MemoryUse { used_bytes: used_percent << 30, limit_bytes: 100 << 30 }));
        (0..6).for_each(|_| drop(cluster.ask(leader, put("k", &value)).unwrap()));
        cluster.run_ms(kept_ms);
        assert!(cluster.node(leader).log_in_memory().1 > 3_000);
        cluster.run_ms(4_000);
        assert!(cluster.node(leader).log_in_memory().1 < 1_000);
    }
}

#[test]
fn a_stalled_snapshot_releases_its_view_under_the_memory_alarm_even_without_a_compaction() {
    for (used_percent, is_released) in [(85, false), (95, true)] {
        let mut cluster = Cluster::new(3, |config| {
            config.log_bytes_max = 1_000;
            config.checkpoint_chunk_bytes = 256;
        });
        cluster.run_ms(3_000);
        let leader = cluster.leader();
        let hung = (leader + 1) % 3;
        cluster.kill(hung);
        for key in 0..200 {
            cluster.ask(leader, put(&format!("k{key}"), &"v".repeat(600))).expect("a write");
        }
        hang_during_snapshot(&mut cluster, hung);
        cluster.input(leader, Input::Memory(MemoryUse { used_bytes: used_percent << 30, limit_bytes: 100 << 30 }));
        cluster.discarded[leader].clear();
        cluster.run_ms(15_000);
        assert_eq!(!cluster.discarded[leader].is_empty(), is_released, "at {used_percent} %");
    }
}

#[test]
fn a_burst_of_heartbeat_responses_repeats_no_large_probe() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    cluster.kill(follower);
    cluster.ask(leader, put("k", &"v".repeat(200_000))).unwrap();
    cluster.input(leader, Input::Link { peer: id(follower), up: false });
    cluster.run_ms(100);
    let appends = Rc::new(Cell::new(0));
    let counter = appends.clone();
    cluster.filter(move |kind| {
        counter.set(counter.get() + usize::from(kind == "append"));
        match kind {
            "append" => 0,
            "heartbeat-reply" => 20,
            _ => 1,
        }
    });
    cluster.open(follower);
    cluster.run_ms(1_000);
    assert!((1..=5).contains(&appends.get()), "{} probes", appends.get());
    cluster.filter(|_| 1);
    cluster.run_ms(4_000);
    assert_eq!(cluster.node(follower).view().revision(), cluster.node(leader).view().revision());
}
