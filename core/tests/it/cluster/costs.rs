//! Tests small requests that have a large effect or take long (contract, sections 1.1 and 1.5 NOSPACE).

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::response_op::Response as OpResponse;
use detcd_core::testing::cluster::Cluster;
use detcd_core::{NodeConfig, Note};

use crate::cluster::put;

fn with_keys(keys: usize, value_bytes: usize, adjust: impl Fn(&mut NodeConfig)) -> (Cluster, usize) {
    let mut cluster = Cluster::new(3, adjust);
    let leader = cluster.leader();
    for n in 0..keys {
        cluster.ask(leader, put(&format!("k{n}"), &"v".repeat(value_bytes))).expect("the put commits");
    }
    cluster.run_ms(200);
    (cluster, leader)
}

pub(super) fn txn(compare: Vec<pb::Compare>, operations: impl IntoIterator<Item = Op>) -> Request {
    let success = operations.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    Request::Txn(pb::TxnRequest { compare, success, failure: Vec::new() })
}

fn put_op(key: &str, ignore_value: bool) -> Op {
    Op::RequestPut(pb::PutRequest { key: key.to_string().into(), ignore_value, ..Default::default() })
}

#[test]
fn concurrent_puts_that_keep_their_values_do_not_outgrow_the_quota() {
    const QUOTA_BYTES: i64 = 400_000;
    let (mut cluster, leader) = with_keys(10, 10_000, |config| config.quota_bytes = QUOTA_BYTES);
    let rewrite = || txn(Vec::new(), (0..10).map(|n| put_op(&format!("k{n}"), true)));
    cluster.sync_ms = 10;
    let calls: Vec<_> = (0..90).map(|n| cluster.call(n % 3, rewrite())).collect();
    cluster.run_ms(3_000);
    let results = || calls.iter().map(|call| &cluster.answers[call]);
    assert!(results().any(Result::is_ok));
    assert!(results().all(|result| matches!(result, Ok(_) | Err(Status::TooManyRequests | Status::NoSpace))));
    let (size_bytes, _) = cluster.node(leader).view().logical_bytes();
    assert!(size_bytes < QUOTA_BYTES + 110_000, "the store has {size_bytes} bytes");
    assert_eq!(cluster.ask(leader, rewrite()), Err(Status::NoSpace));
}

#[test]
fn puts_that_keep_small_values_wait_for_a_large_one_instead_of_failing() {
    let (mut cluster, leader) = with_keys(10, 1, |config| config.quota_bytes = 400_000);
    cluster.sync_ms = 10;
    cluster.call(leader, put("large", &"v".repeat(30_000)));
    let rewrite = || txn(Vec::new(), (0..10).map(|n| put_op(&format!("k{n}"), true)));
    let calls: Vec<_> = (0..30).map(|n| cluster.call(n % 3, rewrite())).collect();
    cluster.run_ms(500);
    assert!(calls.iter().all(|call| cluster.answers[call].is_ok()));
}

#[test]
fn a_write_waits_for_the_sweep_instead_of_raising_nospace() {
    let (mut cluster, leader) = with_keys(300, 100, |config| {
        config.quota_bytes = 60_000;
        config.sweep_records = 10;
    });
    let deletion = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    cluster.ask(leader, Request::DeleteRange(deletion)).expect("its tombstones exceed the quota");
    let revision = cluster.node(leader).view().revision();
    cluster.ask(leader, Request::Compact(pb::CompactionRequest { revision, physical: false })).expect("compacted");
    let call = cluster.call(leader, put("k", &"v".repeat(50_000)));
    cluster.run_ms(1);
    assert!(cluster.node(leader).has_writes_at_quota());
    cluster.run_ms(2_000);
    assert!(cluster.answers[&call].is_ok(), "it fits after a part of the sweep");
    assert!(!cluster.node(leader).has_writes_at_quota());
    assert_eq!(cluster.node(leader).view().alarms(), []);
}

#[test]
fn the_long_ranges_of_a_writing_transaction_are_not_read_in_the_step_that_applies_it() {
    let (mut cluster, leader) = with_keys(5, 1, |config| config.scan_keys_max = 10_000);
    let all = || Op::RequestRange(pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() });
    let Ok(Response::Txn(done)) = cluster.ask(leader, txn(Vec::new(), [all(), put_op("k5", false), all()])) else {
        panic!("the transaction commits");
    };
    let counts = done.responses.iter().filter_map(|response| match &response.response {
        Some(OpResponse::ResponseRange(range)) => Some(range.count),
        _ => None,
    });
    assert_eq!(counts.collect::<Vec<_>>(), [5, 6], "a range sees the earlier writes of its transaction");
    let header = done.header.expect("a response has a header");
    assert_eq!((header.revision, header.member_id), (7, leader as u64 + 1));
    assert!(!cluster.notes[leader].iter().any(|note| matches!(note, Note::Scanned { .. })));
}

#[test]
fn compares_may_scan_up_to_the_limit_or_the_whole_store_once() {
    for (limit, compares, expected) in [(100, 5, Ok(())), (100, 6, Err(Status::TooManyOps)), (10, 1, Ok(()))] {
        let (mut cluster, leader) = with_keys(20, 1, |config| config.scan_keys_max = limit);
        let result = pb::compare::CompareResult::Greater.into();
        let all = pb::Compare { key: "k".into(), range_end: "l".into(), result, ..Default::default() };
        let request = txn(vec![all; compares], [put_op("k0", false)]);
        assert_eq!(cluster.ask((leader + 1) % 3, request).map(drop), expected, "{compares} compares, limit {limit}");
    }
}

/// Contract, section 1.1 Scans.
#[test]
fn values_in_flight_count_against_the_scan_limit() {
    use pb::compare::{CompareResult, CompareTarget, TargetUnion};

    let rejected = Err(Status::TooManyRequests);
    for (result, range_end, operand_bytes, compares, expected) in [
        (CompareResult::Greater, "", 1, 20, rejected),
        (CompareResult::Less, "l", 1, 20, rejected),
        (CompareResult::Equal, "l", 60_000, 20, rejected),
        (CompareResult::Greater, "", 1, 5, Ok(())),
        (CompareResult::NotEqual, "l", 1, 20, Ok(())),
    ] {
        let (mut cluster, leader) = with_keys(1, 1, |config| config.scan_keys_max = 1_000);
        cluster.sync_ms = 10;
        let compare = pb::Compare {
            result: result.into(),
            target: CompareTarget::Value.into(),
            key: "k0".into(),
            range_end: range_end.into(),
            target_union: Some(TargetUnion::Value("a".repeat(operand_bytes).into())),
        };
        cluster.call(leader, put("k0", &"v".repeat(100_000)));
        let answer = cluster.ask(leader, txn(vec![compare; compares], [put_op("other", false)]));
        assert_eq!(answer.map(drop), expected, "{compares} times {result:?} up to {range_end:?}");
    }
}

#[test]
fn a_value_that_several_branches_keep_counts_once() {
    let (mut cluster, leader) = with_keys(1, 10_000, |config| config.quota_bytes = 25_000);
    let keep = vec![pb::RequestOp { request: Some(put_op("k0", true)) }];
    let either = pb::TxnRequest { compare: Vec::new(), success: keep.clone(), failure: keep };
    assert_eq!(cluster.ask(leader, Request::Txn(either)).map(drop), Ok(()));
}

#[test]
fn long_keys_count_against_the_scan_limit_by_their_length() {
    let (mut cluster, leader) = with_keys(0, 0, |config| config.scan_keys_max = 1_000);
    for n in 0..2 {
        cluster.ask(leader, put(&format!("{}{n}", "k".repeat(100_000)), "v")).expect("the put commits");
    }
    let result = pb::compare::CompareResult::Greater.into();
    let all = pb::Compare { key: "k".into(), range_end: "l".into(), result, ..Default::default() };
    for (compares, expected) in [(2, Ok(())), (100, Err(Status::TooManyOps))] {
        let request = txn(vec![all.clone(); compares], [put_op("other", false)]);
        assert_eq!(cluster.ask(leader, request).map(drop), expected, "{compares} compares");
    }
}

/// ARCHITECTURE.md, "A step does bounded work": a scan compares whole keys, and a sort by value whole values.
#[test]
fn ranges_over_a_few_long_records_are_not_read_in_the_step_that_applies_their_transaction() {
    use pb::range_request::SortTarget;

    for (key_bytes, value_bytes, target) in [(100_000, 1, SortTarget::Key), (1, 100_000, SortTarget::Value)] {
        let (mut cluster, leader) = with_keys(0, 0, |config| config.scan_keys_max = 10_000);
        for n in 0..2 {
            let key = format!("{}{n}", "k".repeat(key_bytes));
            cluster.ask(leader, put(&key, &"v".repeat(value_bytes))).expect("the put commits");
        }
        let sort_target = target.into();
        let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), sort_target, ..Default::default() };
        let request = txn(Vec::new(), [Op::RequestRange(all), put_op("other", false)]);
        let Ok(Response::Txn(done)) = cluster.ask(leader, request) else { panic!("the transaction commits") };
        assert!(matches!(&done.responses[0].response, Some(OpResponse::ResponseRange(range)) if range.count == 2));
        let is_scanned = cluster.notes[leader].iter().any(|note| matches!(note, Note::Scanned { .. }));
        assert!(!is_scanned, "sorted by {target:?}");
    }
}

/// ARCHITECTURE.md, "A step does bounded work": the leader counts the keys of a transaction that it rejects, too.
#[test]
fn a_backlog_of_transactions_over_the_scan_limit_is_not_counted_in_one_step() {
    let (mut cluster, leader) = with_keys(50, 1, |config| config.scan_keys_max = 100);
    cluster.ask(leader, put("other", "v")).expect("the put commits");
    cluster.sync_ms = 10;
    let result = pb::compare::CompareResult::Greater.into();
    let all = pb::Compare { key: "k".into(), range_end: "l".into(), result, ..Default::default() };
    // The first one is just within the limit. The others wait for it, and its key takes them over the limit.
    for _ in 0..200 {
        cluster.call(leader, txn(vec![all.clone(); 2], [put_op("k-new", false)]));
    }
    for _ in 0..1_000 {
        let before = cluster.answers.len();
        cluster.run_ms(1);
        let answered = cluster.answers.len() - before;
        assert!(answered <= 20, "the few steps of one millisecond scanned up to the limit {answered} times");
    }
    let rejected = cluster.answers.values().filter(|answer| matches!(answer, Err(Status::TooManyRequests))).count();
    assert_eq!((cluster.answers.len(), rejected), (200, 199));
}

/// ARCHITECTURE.md, "A step does bounded work": the member that receives a transaction counts its keys, too.
#[test]
fn the_transactions_that_waited_for_an_alarm_are_not_counted_in_one_step() {
    let mut cluster = Cluster::new(1, |config| (config.scan_keys_max, config.quota_bytes) = (100, 10_000));
    cluster.leader();
    for n in 0..50 {
        cluster.ask(0, put(&format!("k{n}"), "v")).expect("the put commits");
    }
    cluster.sync_ms = 10;
    let all = pb::Compare { key: "k".into(), range_end: "l".into(), ..Default::default() };
    for _ in 0..200 {
        cluster.call(0, txn(vec![all.clone(); 2], [put_op(&"x".repeat(10_000), false)]));
    }
    for _ in 0..1_000 {
        let before = cluster.answers.len();
        cluster.run_ms(1);
        let answered = cluster.answers.len() - before;
        assert!(answered <= 20, "the few steps of one millisecond scanned up to the limit {answered} times");
    }
    assert_eq!(cluster.answers.values().filter(|answer| **answer == Err(Status::NoSpace)).count(), 200);
}

#[test]
fn the_transactions_of_the_leader_and_of_a_follower_take_turns_at_the_scan_limit() {
    for (busy, other) in [(0, 1), (1, 0)] {
        let (mut cluster, leader) = with_keys(50, 1, |config| config.scan_keys_max = 100);
        cluster.ask(leader, put("other", "v")).expect("the put commits");
        cluster.sync_ms = 10;
        let result = pb::compare::CompareResult::Greater.into();
        let all = pb::Compare { key: "k".into(), range_end: "l".into(), result, ..Default::default() };
        // Each one reaches the scan limit, so the leader admits one per fsync.
        let request = txn(vec![all; 2], [put_op("other", false)]);
        assert_served_beside_four_clients(&mut cluster, (leader + busy) % 3, (leader + other) % 3, &request);
    }
}

#[test]
fn the_leader_and_a_follower_take_turns_to_keep_values_near_the_quota() {
    for (busy, other) in [(0, 1), (1, 0)] {
        let (mut cluster, leader) = with_keys(1, 10_000, |config| config.quota_bytes = 25_000);
        cluster.ask(leader, put("other", "v")).expect("the put commits");
        cluster.sync_ms = 10;
        // Only one estimate fits into the quota. The store does not grow, because the comparison fails.
        let is_absent = pb::Compare { key: "other".into(), ..Default::default() };
        let request = txn(vec![is_absent], [put_op("k0", true)]);
        assert_served_beside_four_clients(&mut cluster, (leader + busy) % 3, (leader + other) % 3, &request);
    }
}

/// Sends `request` once to `other`, while four clients keep sending it to `busy`.
fn assert_served_beside_four_clients(cluster: &mut Cluster, busy: usize, other: usize, request: &Request) {
    let mut pending = Vec::new();
    let mut call = None;
    for ms in 0..1_000 {
        pending.retain(|call| !cluster.answers.contains_key(call));
        pending.resize_with(4, || cluster.call(busy, request.clone()));
        if ms == 100 {
            call = Some(cluster.call(other, request.clone()));
        }
        cluster.run_ms(1);
    }
    let answer = call.and_then(|call| cluster.answers.remove(&call));
    assert_eq!(answer.map(|answer| answer.map(drop)), Some(Ok(())), "the clients of member {busy} starve it");
}

#[test]
fn a_held_transaction_outlasts_a_failed_transfer_that_a_held_removal_starts() {
    let (mut cluster, leader) = with_keys(50, 1, |config| config.scan_keys_max = 100);
    cluster.ask(leader, put("other", "v")).expect("the put commits");
    let result = pb::compare::CompareResult::Greater.into();
    let all = pb::Compare { key: "k".into(), range_end: "l".into(), result, ..Default::default() };
    let request = txn(vec![all; 2], [put_op("other", false)]);
    // The leader holds the follower's two requests behind its own two, which it then applies in one step.
    cluster.filter(|kind| usize::from(kind != "append"));
    let learner = pb::MemberAddRequest { peer_ur_ls: vec!["http://new:2380".into()], is_learner: true, id: 4 };
    cluster.call(leader, Request::MemberAdd(learner));
    cluster.call(leader, request.clone());
    let follower = (leader + 1) % 3;
    cluster.call(follower, Request::MemberRemove(pb::MemberRemoveRequest { id: leader as u64 + 1 }));
    let call = cluster.call(follower, request);
    cluster.run_ms(50);
    cluster.filter(|kind| usize::from(kind != "timeout-now"));
    cluster.run_ms(8_000);
    assert_eq!(cluster.answers.remove(&call).map(|answer| answer.map(drop)), Some(Ok(())));
}

/// Contract, section 1: the limit on pending requests bounds the leader's backlog only if timed-out ones leave it.
#[test]
fn the_leader_drops_forwarded_transactions_that_timed_out_before_it_admitted_them() {
    let (mut cluster, leader) = with_keys(50, 1, |config| config.scan_keys_max = 100);
    cluster.ask(leader, put("other", "v")).expect("the put commits");
    cluster.sync_ms = 100;
    let result = pb::compare::CompareResult::Greater.into();
    let all = pb::Compare { key: "k".into(), range_end: "l".into(), result, ..Default::default() };
    // Each one reaches the scan limit, so the leader admits one per fsync.
    let request = txn(vec![all; 2], [put_op("other", false)]);
    let calls: Vec<_> = (0..300).map(|_| cluster.call((leader + 1) % 3, request.clone())).collect();
    cluster.run_ms(9_000);
    assert!(calls.iter().any(|call| cluster.answers[call] == Err(Status::Timeout)));
    assert_eq!(cluster.ask(leader, request).map(drop), Ok(()), "no backlog is ahead of it");
}
