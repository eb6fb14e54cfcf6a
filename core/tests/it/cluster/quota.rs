//! Tests members with different quotas: when one is exceeded, all reject writes until an operator intervenes.

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::{Input, MemoryUse, Note};
use pb::alarm_request::AlarmAction;

use detcd_core::testing::cluster::{Cluster, snapshots_soon};

fn put(key: &str, value_bytes: usize) -> Request {
    let value = vec![b'x'; value_bytes].into();
    Request::Put(pb::PutRequest { key: key.to_string().into(), value, ..Default::default() })
}

fn delete_all() -> Request {
    let everything = bytes::Bytes::from_static(&[0]);
    let range_end = everything.clone();
    Request::DeleteRange(pb::DeleteRangeRequest { key: everything, range_end, ..Default::default() })
}

fn alarm(action: AlarmAction, member_id: u64) -> Request {
    let kind = pb::AlarmType::Nospace;
    Request::Alarm(pb::AlarmRequest { action: action.into(), member_id, alarm: kind.into() })
}

fn alarms(cluster: &mut Cluster, at: usize) -> Vec<u64> {
    match cluster.ask(at, alarm(AlarmAction::Get, 0)) {
        Ok(Response::Alarm(response)) => response.alarms.iter().map(|alarm| alarm.member_id).collect(),
        other => panic!("{other:?}"),
    }
}

/// Reports `memory` to the first member, and then puts a small value there.
fn put_after_measuring(cluster: &mut Cluster, memory: MemoryUse, key: &str) -> Result<(), Status> {
    cluster.input(0, Input::Memory(memory));
    cluster.run_ms(200);
    cluster.ask(0, put(key, 1)).map(drop)
}

/// Deletes everything and compacts, so that the store holds nothing but what a few entries more sweep away.
fn empty(cluster: &mut Cluster, at: usize) {
    let Ok(Response::DeleteRange(deleted)) = cluster.ask(at, delete_all()) else { panic!("deletions always pass") };
    let revision = deleted.header.expect("a header").revision;
    let compact = Request::Compact(pb::CompactionRequest { revision, physical: false });
    assert!(matches!(cluster.ask(at, compact), Ok(Response::Compact(_))));
}

#[test]
fn a_quota_that_one_member_reaches_stops_all_until_the_alarm_is_put_off() {
    let mut cluster = Cluster::new(3, |config| {
        config.quota_bytes = match config.node_id.0 {
            1 => 100_000,
            2 => 50_000,
            _ => -1,
        };
    });
    cluster.leader();
    for n in 0..4 {
        assert!(cluster.ask(1, put(&format!("k{n}"), 10_000)).is_ok());
    }
    for at in 0..3 {
        assert_eq!(cluster.ask(1, put("k", 10_000)), Err(Status::NoSpace), "the second member's quota is reached");
        assert_eq!(alarms(&mut cluster, at), [2], "whoever is refused finds the alarm");
        assert_eq!(cluster.ask(at, put("small", 1)), Err(Status::NoSpace), "whatever their own quotas");
        let Ok(Response::Status(status)) = cluster.ask(at, Request::Status(pb::StatusRequest {})) else { panic!() };
        assert_eq!(status.errors, ["memberID:2 alarm:NOSPACE"]);
        assert_eq!(status.db_size_quota, [100_000, 50_000, -1][at]);
    }
    empty(&mut cluster, 0);
    assert_eq!(cluster.ask(0, put("small", 1)), Err(Status::NoSpace), "room alone does not end an alarm");
    assert!(cluster.ask(2, alarm(AlarmAction::Deactivate, 2)).is_ok());
    for at in 0..3 {
        assert_eq!(alarms(&mut cluster, at), [0; 0]);
    }
    while cluster.node(1).view().is_sweeping() {
        assert!(cluster.ask(2, delete_all()).is_ok());
    }
    assert!(cluster.ask(1, put("small", 1)).is_ok());
}

#[test]
fn a_member_asks_for_its_alarm_once_and_again_if_it_was_put_off_too_early() {
    let mut cluster = Cluster::new(1, |config| config.quota_bytes = 1_000);
    cluster.leader();
    let before = cluster.node(0).status().last;
    for _ in 0..5 {
        assert_eq!(cluster.ask(0, put("k", 1_000)), Err(Status::NoSpace));
    }
    assert_eq!(cluster.node(0).status().last.0, before.0 + 1, "refused writes are not in the log, one alarm is");
    assert!(cluster.ask(0, alarm(AlarmAction::Deactivate, 1)).is_ok());
    assert!(cluster.ask(0, put("k", 100)).is_ok(), "a smaller one has room");
    assert_eq!(cluster.ask(0, put("k", 1_000)), Err(Status::NoSpace));
    assert_eq!(alarms(&mut cluster, 0), [1]);
}

#[test]
fn a_member_raises_its_alarm_when_writes_that_others_took_reach_its_quota() {
    let mut cluster = Cluster::new(3, |config| config.quota_bytes = if config.node_id.0 == 3 { 50_000 } else { -1 });
    cluster.leader();
    let taken = (0..100).take_while(|n| cluster.ask(n % 2, put("k", 1_000)).is_ok()).count();
    assert!((45..50).contains(&taken), "{taken}");
    assert_eq!(alarms(&mut cluster, 0), [3]);
    assert!(cluster.ask(0, alarm(AlarmAction::Deactivate, 3)).is_ok());
    cluster.run_ms(1_000);
    assert_eq!(alarms(&mut cluster, 0), [0; 0], "it is put off until more is added");
    assert!(cluster.ask(0, put("k", 1)).is_ok());
    cluster.run_ms(100);
    assert_eq!(alarms(&mut cluster, 0), [3]);
}

#[test]
fn nobody_is_refused_for_an_alarm_that_does_not_come() {
    let mut cluster = Cluster::new(3, |config| config.quota_bytes = 1_000);
    cluster.leader();
    (1..3).for_each(|at| cluster.kill(at));
    assert_eq!(cluster.ask(0, put("k", 1_000)), Err(Status::DeadlineExceeded), "there is no quorum for it");
    let mut cluster = Cluster::new(3, |config| config.quota_bytes = 1_000);
    let leader = cluster.leader();
    cluster.filter(|kind| usize::from(!kind.starts_with("forward-")));
    let follower = (leader + 1) % 3;
    let call = cluster.call(follower, put("k", 1_000));
    cluster.run_ms(500);
    assert_eq!(cluster.answers.get(&call), None);
    cluster.filter(|_| 1);
    cluster.run_ms(500);
    assert_eq!(cluster.answers.remove(&call), Some(Err(Status::NoSpace)));
    assert_eq!(alarms(&mut cluster, leader), [follower as u64 + 1]);
}

/// Contract, section 1: etcd's Go client retries a write only after this error.
#[test]
fn a_write_that_waits_for_its_alarm_fails_as_one_that_found_no_leader() {
    let mut cluster = Cluster::new(3, |config| config.quota_bytes = 1_000);
    let alone = (cluster.leader() + 1) % 3;
    (0..3).filter(|at| *at != alone).for_each(|at| cluster.kill(at));
    cluster.run_ms(3_000);
    for value_bytes in [1, 1_000] {
        assert_eq!(cluster.ask(alone, put("k", value_bytes)), Err(Status::DeadlineExceeded), "{value_bytes} bytes");
    }
}

#[test]
fn a_lagging_member_rejects_no_write_for_an_alarm_that_was_disarmed() {
    let mut cluster = Cluster::new(3, |config| config.quota_bytes = 1_000);
    let leader = cluster.leader();
    let lagging = (leader + 1) % 3;
    assert_eq!(cluster.ask(lagging, put("k", 1_000)), Err(Status::NoSpace));
    cluster.held[lagging] = true;
    // Without reports of a quorum, it is not stranded.
    cluster.filter(|kind| usize::from(kind != "hello"));
    assert!(cluster.ask(leader, alarm(AlarmAction::Deactivate, lagging as u64 + 1)).is_ok());
    assert_eq!(cluster.ask(lagging, put("k", 1_000)), Err(Status::DeadlineExceeded));
    assert_eq!(alarms(&mut cluster, leader), [0; 0]);
}

#[test]
fn a_member_with_a_full_disk_rejects_a_write_without_confirming_its_alarm() {
    let mut cluster = Cluster::new(3, |config| config.quota_bytes = 1_000);
    cluster.leader();
    assert_eq!(cluster.ask(0, put("k", 1_000)), Err(Status::NoSpace));
    cluster.full[0] = true;
    let long_deletion = pb::DeleteRangeRequest { key: vec![b'k'; 1_000].into(), ..Default::default() };
    let is_full = (0..1_000).any(|_| {
        let _ = cluster.ask(1, Request::DeleteRange(long_deletion.clone()));
        cluster.node(0).status().is_disk_full
    });
    assert!(is_full);
    (1..3).for_each(|at| cluster.kill(at));
    assert_eq!(cluster.ask(0, put("k", 1_000)), Err(Status::DiskFull));
}

/// Contract, section 1.5 NOMEMORY: a member clears the alarm when enough memory is free again.
#[test]
fn deleting_a_small_store_ends_the_alarm_that_its_reserve_raised() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.leader();
    cluster.run_ms(2_000);
    let memory = MemoryUse { used_bytes: 16_800, limit_bytes: 20_000 };
    assert!(
        (0..100).any(|n| put_after_measuring(&mut cluster, memory, &format!("key-{n:04}")) == Err(Status::NoMemory))
    );
    empty(&mut cluster, 0);
    assert_eq!(put_after_measuring(&mut cluster, memory, "k"), Ok(()));
}

#[test]
fn leases_add_up_against_the_quota() {
    let mut cluster = Cluster::new(1, |config| config.quota_bytes = 1_000);
    cluster.leader();
    let grant = |id| Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 3_600 });
    let granted = (1..=100).take_while(|id| cluster.ask(0, grant(*id)).is_ok()).count();
    assert_eq!(granted, 15, "each counts as 64 bytes");
    assert_eq!(cluster.ask(0, grant(101)), Err(Status::NoSpace));
    assert_eq!(alarms(&mut cluster, 0), [1]);
}

#[test]
fn a_lagging_member_raises_no_alarm_for_leases_that_were_revoked() {
    let mut cluster = Cluster::new(3, |config| config.quota_bytes = 1_000);
    let leader = cluster.leader();
    let lagging = (leader + 1) % 3;
    for id in 1..=12 {
        assert!(cluster.ask(lagging, Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 3_600 })).is_ok());
    }
    cluster.held[lagging] = true;
    for id in 1..=12 {
        assert!(cluster.ask(leader, Request::LeaseRevoke(pb::LeaseRevokeRequest { id })).is_ok());
    }
    let call = cluster.call(lagging, put("k", 100));
    cluster.run_ms(500);
    cluster.held[lagging] = false;
    let withheld = cluster.withheld[lagging].len();
    cluster.release(lagging, withheld);
    cluster.run_ms(2_000);
    assert_eq!(alarms(&mut cluster, leader), [0; 0], "the store was empty when the put was sent");
    assert!(matches!(cluster.answers.remove(&call), Some(Ok(_))));
}

/// Contract, section 1.5 NOSPACE: with `ignore_value`, the current value counts.
#[test]
fn a_lagging_member_raises_no_alarm_for_a_kept_value_that_was_replaced() {
    let mut cluster = Cluster::new(3, |config| config.quota_bytes = 25_000);
    let leader = cluster.leader();
    let lagging = (leader + 1) % 3;
    for _ in 0..2 {
        assert!(cluster.ask(lagging, put("k", 10_000)).is_ok());
    }
    cluster.held[lagging] = true;
    assert!(cluster.ask(leader, put("k", 1)).is_ok());
    let keep = pb::PutRequest { key: "k".into(), ignore_value: true, ..Default::default() };
    let call = cluster.call(lagging, Request::Put(keep));
    cluster.run_ms(500);
    cluster.held[lagging] = false;
    let withheld = cluster.withheld[lagging].len();
    cluster.release(lagging, withheld);
    cluster.run_ms(2_000);
    assert_eq!(alarms(&mut cluster, leader), [0; 0], "the value had one byte when the put was sent");
    assert!(matches!(cluster.answers.remove(&call), Some(Ok(_))));
}

/// Contract, section 1.5 NOSPACE: writes that other members accepted count, too.
#[test]
fn a_member_raises_its_alarm_when_a_snapshot_fills_its_quota() {
    let mut cluster = Cluster::new(3, snapshots_soon);
    let leader = cluster.leader();
    let small = (leader + 1) % 3;
    cluster.run_ms(1_000);
    cluster.kill(small);
    assert!(cluster.ask(leader, put("k", 2_000)).is_ok());
    // These add no data, and push the put out of the leader's log.
    let deletion = pb::DeleteRangeRequest { key: "missing".into(), ..Default::default() };
    for _ in 0..100 {
        assert!(cluster.ask(leader, Request::DeleteRange(deletion.clone())).is_ok());
    }
    cluster.config_mut(small).quota_bytes = 1_000;
    cluster.open(small);
    cluster.run_ms(5_000);
    assert!(cluster.notes[small].iter().any(|note| matches!(note, Note::Installed { .. })), "it needed a snapshot");
    assert_eq!(alarms(&mut cluster, leader), [small as u64 + 1]);
}

/// Contract, section 1.5 NOSPACE: writes that other members accepted count, too.
#[test]
fn a_member_raises_its_alarm_again_for_a_write_just_after_it_was_disarmed() {
    let mut cluster = Cluster::new(3, |config| config.quota_bytes = if config.node_id.0 == 3 { 1_000 } else { -1 });
    cluster.leader();
    cluster.run_ms(1_000);
    // All three fit into one heartbeat interval, during which a member proposes at most one alarm.
    for request in [put("k", 2_000), alarm(AlarmAction::Deactivate, 3), put("k", 2_000)] {
        let call = cluster.call(0, request);
        cluster.run_ms(20);
        assert!(matches!(cluster.answers.remove(&call), Some(Ok(_))));
    }
    cluster.run_ms(1_000);
    assert_eq!(alarms(&mut cluster, 0), [3]);
}

#[test]
fn a_member_without_a_quorum_frees_the_writes_that_timed_out_while_they_waited_for_its_alarm() {
    let mut cluster = Cluster::new(3, |config| config.quota_bytes = 1_000);
    let alone = cluster.leader();
    // The leases take the put over the quota, so the alarm needs a ReadIndex round.
    for id in 1..=12 {
        assert!(cluster.ask(alone, Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 3_600 })).is_ok());
    }
    (0..3).filter(|at| *at != alone).for_each(|at| cluster.kill(at));
    let value = bytes::Bytes::from(vec![b'x'; 100]);
    let put = pb::PutRequest { key: "k".into(), value: value.clone(), ..Default::default() };
    assert_eq!(cluster.ask(alone, Request::Put(put)), Err(Status::DeadlineExceeded));
    cluster.run_ms(20_000);
    assert!(value.is_unique(), "the member still holds the request");
}
