//! Tests entries that are applied in slices (ARCHITECTURE.md, "A step does bounded work"). A member of the test
//! cluster gets one wakeup in each millisecond, so with slices of one key a deletion takes a millisecond for each.

use detcd_core::api::Caller;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::response_op::Response as OpResponse;

use super::costs::txn;
use super::users::switch_on;
use super::*;

const KEYS: u64 = 3_000;
/// The lease of all keys.
const LARGE: i64 = 1;
const OTHER: i64 = 2;

fn loaded(adjust: impl Fn(&mut detcd_core::NodeConfig)) -> (Cluster, usize) {
    let mut cluster = Cluster::new(3, |config| {
        config.apply_slice_keys = 1;
        adjust(config);
    });
    let leader = cluster.leader();
    cluster.ask(leader, grant(LARGE, 600)).unwrap();
    for first in (0..KEYS).step_by(100) {
        let put = |n| pb::PutRequest { key: format!("k{n:04}").into(), lease: LARGE, ..Default::default() };
        cluster.ask(leader, txn(Vec::new(), (first..first + 100).map(put).map(Op::RequestPut))).unwrap();
    }
    cluster.run_ms(200);
    (cluster, leader)
}

fn grant(id: i64, ttl: i64) -> Request {
    Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl })
}

fn revoke(id: i64) -> Request {
    Request::LeaseRevoke(pb::LeaseRevokeRequest { id })
}

fn delete_all(prev_kv: bool) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv }
}

fn renew(cluster: &mut Cluster, at: usize, id: i64) -> Result<i64, Status> {
    cluster.ask(at, Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id })).map(|response| match response {
        Response::LeaseKeepAlive(renewed) => renewed.ttl,
        other => panic!("{other:?}"),
    })
}

fn deleted_keys(cluster: &Cluster, at: usize) -> u64 {
    cluster.notes[at].iter().map(|note| if let Note::Deleted { keys } = note { *keys } else { 0 }).sum()
}

#[test]
fn heartbeats_and_renewals_go_on_during_a_large_deletion_and_no_reader_sees_part_of_it() {
    let in_txn = txn(Vec::new(), [Op::RequestDeleteRange(delete_all(false))]);
    for request in [Request::DeleteRange(delete_all(false)), in_txn, revoke(LARGE)] {
        let (mut cluster, leader) = loaded(|_| {});
        cluster.ask(leader, grant(OTHER, 2)).unwrap();
        let (term, before) = (cluster.node(leader).status().term, cluster.node(leader).view());
        let call = cluster.call(leader, request);
        for round in 0..5 {
            cluster.run_ms(400);
            assert_eq!(renew(&mut cluster, round % 3, OTHER), Ok(2));
            assert!((0..3).all(|at| cluster.node(at).view().digest() == before.digest()));
        }
        assert!(!cluster.answers.contains_key(&call));
        assert_eq!(value_of(cluster.ask(leader, get("k2999"))), None, "a linearizable read waits for the deletion");
        assert!(cluster.answers[&call].is_ok());
        assert_eq!(renew(&mut cluster, leader, OTHER), Ok(2));
        let after = cluster.node(leader).view();
        assert_eq!((after.key_count(), after.revision()), (0, before.revision() + 1));
        assert_eq!(cluster.node(leader).status().term, term);
        assert!(cluster.discarded[leader].iter().any(|view| view.is_same(&before)), "the driver frees the old store");
    }
}

#[test]
fn requests_do_not_each_wait_for_a_slice() {
    let (mut cluster, leader) = loaded(|_| {});
    cluster.call(leader, revoke(LARGE));
    cluster.run_ms(100);
    let before = deleted_keys(&cluster, leader);
    for _ in 0..50 {
        cluster.call(leader, get("k"));
    }
    cluster.run_ms(1);
    assert_eq!(deleted_keys(&cluster, leader), before + 1);
}

#[test]
fn a_renewal_waits_for_an_unapplied_grant_or_revocation_of_its_lease() {
    for (request, id, ttl) in [(revoke(LARGE), LARGE, 0), (grant(OTHER, 9), OTHER, 9)] {
        let (mut cluster, leader) = loaded(|config| config.apply_slice_keys = 10);
        cluster.call(leader, Request::DeleteRange(delete_all(false)));
        cluster.call(leader, request);
        cluster.run_ms(50);
        assert_eq!(renew(&mut cluster, leader, id), Ok(ttl));
    }
}

/// A follower repeats a lease operation after an election timeout, so the reply to the first copy must still count.
#[test]
fn a_follower_serves_lease_operations_while_apply_stays_more_than_an_election_timeout_behind() {
    let (mut cluster, leader) = loaded(|config| config.apply_slice_keys = 4);
    switch_on(&mut cluster, leader);
    let result = pb::compare::CompareResult::Greater.into();
    let all = pb::Compare { key: "k".into(), range_end: "l".into(), result, ..Default::default() };
    // Attaching a key may change who can renew the lease, so the renewal waits for apply.
    let attach = Op::RequestPut(pb::PutRequest { key: "other".into(), lease: LARGE, ..Default::default() });
    let scan = txn(vec![all], [attach]);
    // Three clients repeat a transaction that takes 750 ms to apply.
    let mut scans = [(); 3].map(|()| cluster.call(leader, scan.clone()));
    cluster.run_ms(10);
    let calls = [
        Request::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id: LARGE, keys: false }),
        Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: LARGE }),
    ]
    .map(|request| cluster.call((leader + 1) % 3, request));
    while !calls.iter().all(|call| cluster.answers.contains_key(call)) {
        cluster.run_ms(10);
        for call in &mut scans {
            if let Some(answer) = cluster.answers.remove(call) {
                answer.expect("the transaction commits");
                *call = cluster.call(leader, scan.clone());
            }
        }
    }
    assert_eq!(calls.map(|call| cluster.answers[&call].as_ref().err()), [None, None]);
}

#[test]
fn a_renewal_waits_for_an_unapplied_entry_that_takes_its_permission_away() {
    let attach = Request::Put(pb::PutRequest { key: "secret".into(), lease: OTHER, ..Default::default() });
    for (request, is_allowed) in [(put("secret", ""), true), (attach, false)] {
        let (mut cluster, leader) = loaded(|config| config.apply_slice_keys = 10);
        cluster.ask(leader, grant(OTHER, 9)).unwrap();
        switch_on(&mut cluster, leader);
        cluster.call(leader, revoke(LARGE));
        cluster.call(leader, request);
        cluster.run_ms(50);
        cluster.caller = Caller::certified("other");
        assert_eq!(renew(&mut cluster, leader, OTHER).err(), (!is_allowed).then_some(Status::PermissionDenied));
        assert_eq!(cluster.marked(leader, Mark::RenewalBeforeApply), is_allowed);
    }
}

#[test]
fn a_renewal_waits_for_the_expiry_of_its_own_token_but_not_for_logins_or_other_tokens() {
    let login = |hash: &'static str| Request::Login(pb::LoginRequest { token_hash: hash.into() });
    let (mut cluster, leader) = loaded(|config| config.token_ttl = Duration::from_secs(10));
    cluster.ask(leader, grant(OTHER, 60)).unwrap();
    switch_on(&mut cluster, leader);
    cluster.ask(leader, login("idle")).unwrap();
    cluster.run_ms(9_900);
    cluster.ask(leader, login("fresh")).unwrap();
    let revocation = cluster.call(leader, revoke(LARGE));
    cluster.call(leader, login("late"));
    cluster.run_ms(2_800);
    cluster.caller = Caller::Token("fresh".into());
    assert_eq!(renew(&mut cluster, leader, OTHER), Ok(60));
    assert!(!cluster.answers.contains_key(&revocation));
    cluster.caller = Caller::Token("idle".into());
    assert_eq!(renew(&mut cluster, leader, OTHER), Err(Status::InvalidAuthToken));
}

#[test]
fn a_sliced_deletion_returns_all_previous_values() {
    let in_txn = txn(Vec::new(), [Op::RequestDeleteRange(delete_all(true))]);
    for request in [Request::DeleteRange(delete_all(true)), in_txn] {
        let (mut cluster, leader) = loaded(|config| config.apply_slice_keys = 100);
        let response = match cluster.ask(leader, request).unwrap() {
            Response::DeleteRange(response) => Some(OpResponse::ResponseDeleteRange(response)),
            Response::Txn(mut response) => response.responses.remove(0).response,
            _ => None,
        };
        let Some(OpResponse::ResponseDeleteRange(response)) = response else { panic!("{response:?}") };
        assert_eq!((response.deleted.unsigned_abs(), response.prev_kvs.len() as u64), (KEYS, KEYS));
        assert_eq!(response.header.unwrap().revision, cluster.node(leader).view().revision());
    }
}

#[test]
fn a_member_that_stops_during_a_deletion_completes_it_after_its_restart() {
    let (mut cluster, leader) = loaded(|_| {});
    let follower = (leader + 1) % 3;
    cluster.call(leader, revoke(LARGE));
    cluster.run_ms(300);
    cluster.input(follower, Input::Stop);
    cluster.run_ms(1_500);
    assert!(cluster.stopped[follower] && (1..KEYS).contains(&deleted_keys(&cluster, follower)));
    cluster.open(follower);
    cluster.run_ms(4_000);
    assert_eq!(cluster.node(follower).view().key_count(), 0);
    assert_eq!(cluster.node(follower).status().state, cluster.node(leader).status().state);
}

#[test]
fn a_snapshot_replaces_a_partly_applied_entry() {
    let slow = 2;
    let (mut cluster, leader) = loaded(|config| {
        snapshots_soon(config);
        config.checkpoint_chunk_bytes = 64 << 10;
        if config.node_id.0 == 3 {
            (config.election_timeout, config.checkpoint_entries) = (Duration::from_secs(5), 1_000);
        } else {
            config.apply_slice_keys = KEYS;
        }
    });
    cluster.ask(leader, revoke(LARGE)).unwrap();
    cluster.run_ms(200);
    let paused = cluster.nodes[slow].take();
    for n in 0..100 {
        cluster.ask(leader, put("other", &n.to_string())).unwrap();
    }
    cluster.nodes[slow] = paused;
    cluster.run_ms(2_000);
    assert!(cluster.marked(slow, Mark::SlicedEntryAbandoned));
    cluster.ask(slow, put("last", "")).unwrap();
    assert_eq!(cluster.node(slow).status().state, cluster.node(leader).status().state);
}

#[test]
fn a_compaction_waits_until_watchers_have_passed_a_large_revision() {
    use detcd_core::StreamOp;

    let (mut cluster, leader) = loaded(|config| (config.apply_slice_keys, config.watch_slice_events) = (KEYS, 4));
    let create = pb::WatchCreateRequest { key: "unrelated".into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    for op in [StreamOp::Open, StreamOp::Credit(1 << 20), StreamOp::Request(pb::WatchRequest { request_union })] {
        cluster.input(leader, Input::Stream { stream: detcd_core::types::StreamId(1), op });
    }
    cluster.ask(leader, Request::DeleteRange(delete_all(false))).unwrap();
    cluster.ask(leader, put("a", "")).unwrap();
    let revision = cluster.node(leader).view().revision();
    cluster.ask(leader, Request::Compact(pb::CompactionRequest { revision, physical: false })).unwrap();
    cluster.run_ms(1_000);
    assert_eq!(cluster.node(leader).watcher_count(), 1);
}

#[test]
fn renewals_and_a_compaction_do_not_wait_for_the_watchers_of_a_large_deletion() {
    use detcd_core::StreamOp;

    let (mut cluster, leader) = loaded(|config| (config.apply_slice_keys, config.watch_slice_events) = (KEYS, 1));
    for stream in (1..=4).map(detcd_core::types::StreamId) {
        let create = pb::WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        for op in [StreamOp::Open, StreamOp::Credit(1 << 20), StreamOp::Request(pb::WatchRequest { request_union })] {
            cluster.input(leader, Input::Stream { stream, op });
        }
    }
    cluster.ask(leader, grant(OTHER, 2)).unwrap();
    cluster.ask(leader, Request::DeleteRange(delete_all(false))).unwrap();
    let revision = cluster.node(leader).view().revision();
    let compaction = cluster.call(leader, Request::Compact(pb::CompactionRequest { revision, physical: false }));
    for round in 0..5 {
        cluster.run_ms(400);
        assert_eq!(renew(&mut cluster, round % 3, OTHER), Ok(2));
    }
    assert!(cluster.answers[&compaction].is_ok() && cluster.marked(leader, detcd_core::Mark::WatchHistoryRetained));
}

#[test]
fn watchers_that_keep_replaying_a_large_revision_do_not_hold_up_a_compaction() {
    use detcd_core::StreamOp;

    let (mut cluster, leader) = loaded(|config| (config.apply_slice_keys, config.watch_slice_events) = (KEYS, 1));
    cluster.ask(leader, Request::DeleteRange(delete_all(false))).unwrap();
    let revision = cluster.node(leader).view().revision();
    let replay = |cluster: &mut Cluster, id: u64| {
        let keys = pb::WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let create = pb::WatchCreateRequest { start_revision: revision, ..keys };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        for op in [StreamOp::Open, StreamOp::Credit(1 << 20), StreamOp::Request(pb::WatchRequest { request_union })] {
            cluster.input(leader, Input::Stream { stream: detcd_core::types::StreamId(id), op });
        }
        cluster.run_ms(100);
    };
    replay(&mut cluster, 1);
    cluster.call(leader, Request::Compact(pb::CompactionRequest { revision, physical: false }));
    let write = cluster.call(leader, put("a", ""));
    (2..100).for_each(|id| replay(&mut cluster, id));
    assert_eq!(cluster.answers.remove(&write).map(|answer| answer.map(drop)), Some(Ok(())));
}

/// Every entry sweeps 16 compacted records, and hashes their values to update the digest.
#[test]
fn a_backlog_of_small_entries_does_not_sweep_many_large_values_in_one_step() {
    let mut cluster = Cluster::new(1, |config| config.apply_slice_keys = 1);
    cluster.leader();
    for _ in 0..100 {
        cluster.ask(0, put("large", &"v".repeat(10_000))).unwrap();
    }
    let revision = cluster.node(0).view().revision();
    for n in 0..100 {
        cluster.ask(0, put(&format!("k{n}"), "")).unwrap();
    }
    // The other entries are committed while this one is applied.
    cluster.call(0, Request::DeleteRange(delete_all(false)));
    cluster.call(0, Request::Compact(pb::CompactionRequest { revision, physical: false }));
    for _ in 0..40 {
        cluster.call(0, put("small", ""));
    }
    cluster.run_ms(20);
    let (mut node, now) = (cluster.nodes[0].take().unwrap(), Instant::from_millis(cluster.now_ms));
    assert!(node.view().stored_bytes() > 1_000_000, "the sweep has not begun");
    for _ in 0..200 {
        let before = node.view().stored_bytes();
        node.step(now, Input::Wakeup, &mut detcd_core::Outputs::default());
        let swept_bytes = before.saturating_sub(node.view().stored_bytes());
        assert!(swept_bytes < 200_000, "one step swept {swept_bytes} bytes");
    }
    assert!(node.view().stored_bytes() < 100_000, "the sweep has finished");
}

#[test]
fn the_sweep_has_no_slices_while_clients_write() {
    let slices_in_60_ms = |puts_per_ms: u64, used_percent: u64| {
        let (mut cluster, leader) = loaded(|config| {
            (config.apply_slice_keys, config.sweep_records) = (KEYS, 1);
            config.sweep_interval = Duration::from_millis(2);
        });
        let revision = cluster.node(leader).view().revision();
        cluster.ask(leader, Request::Compact(pb::CompactionRequest { revision, physical: false })).unwrap();
        let memory = detcd_core::MemoryUse { used_bytes: used_percent << 30, limit_bytes: 100 << 30 };
        cluster.input(leader, Input::Memory(memory));
        let before = cluster.node(leader).status().last;
        for _ in 0..60 {
            for _ in 0..puts_per_ms {
                cluster.call(leader, put("a", ""));
            }
            cluster.run_ms(1);
        }
        assert!(cluster.node(leader).view().is_sweeping());
        cluster.node(leader).status().last.0 - before.0 - 60 * puts_per_ms
    };
    let (idle, busy) = (slices_in_60_ms(0, 79), slices_in_60_ms(1, 79));
    assert!(idle >= 27 && busy == 0, "{idle} slices when idle, {busy} when busy");
    assert!(slices_in_60_ms(1, 81) >= 27, "but not when memory is scarce");
}

/// A follower repeats a ReadIndex round after an election timeout, so the leader must not wait for its own apply.
#[test]
fn a_follower_serves_linearizable_reads_while_apply_stays_more_than_an_election_timeout_behind() {
    let (mut cluster, leader) = loaded(|config| config.apply_slice_keys = 4);
    let result = pb::compare::CompareResult::Greater.into();
    let all = pb::Compare { key: "k".into(), range_end: "l".into(), result, ..Default::default() };
    let write = Op::RequestPut(pb::PutRequest { key: "other".into(), ..Default::default() });
    let scan = txn(vec![all], [write]);
    // Three clients repeat a transaction that takes 750 ms to apply.
    let mut scans = [(); 3].map(|()| cluster.call(leader, scan.clone()));
    cluster.run_ms(10);
    let reads = [leader, (leader + 1) % 3].map(|at| cluster.call(at, get("k0000")));
    while !reads.iter().all(|read| cluster.answers.contains_key(read)) {
        cluster.run_ms(10);
        for call in &mut scans {
            if let Some(answer) = cluster.answers.remove(call) {
                answer.expect("the transaction commits");
                *call = cluster.call(leader, scan.clone());
            }
        }
    }
    assert_eq!(reads.map(|read| cluster.answers[&read].as_ref().err()), [None, None]);
}
