//! Tests members whose values are on disk (`docs/reference/value-files.md`). They have no driver that could read a
//! value for a response, so a response that needs one fails.

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::seed::draw_below;
use detcd_core::testing::cluster::Cluster;
use detcd_core::types::StreamId;
use detcd_core::{Effect, Input, Mark, MemoryUse, NodeConfig, Note, StreamOp};

use crate::cluster::put;

const KEYS: u64 = 200;
const LOG_BYTES_MAX: u64 = 8_000;

/// Returns a value of 1,200 bytes.
fn value(number: u64) -> String {
    (0..200).map(|at| format!("{:06x}", draw_below(number, &[at], 1 << 24))).collect()
}

fn on_disk(config: &mut NodeConfig) {
    config.value_budget_bytes = Some(0);
    config.value_file_bytes = 4_000;
    config.compresses_values = false;
    config.log_bytes_max = LOG_BYTES_MAX;
    config.append_bytes_max = 3_000;
}

/// Writes the keys with these numbers.
fn write(cluster: &mut Cluster, at: usize, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let call = cluster.call(at, put(&format!("k{number}"), &value(number)));
        cluster.run_ms(10);
        assert!(matches!(cluster.answers.remove(&call), Some(Ok(_))), "the put of key {number}");
    }
}

fn started(members: usize, adjust: impl Fn(&mut NodeConfig)) -> (Cluster, usize) {
    let mut cluster = Cluster::new(members, |config| {
        on_disk(config);
        adjust(config);
    });
    cluster.run_ms(3_000);
    let leader = cluster.leader();
    (cluster, leader)
}

fn files(cluster: &Cluster, at: usize) -> Vec<String> {
    cluster.disks[at].keys().filter(|name| name.ends_with(".val")).cloned().collect()
}

fn damage_files(cluster: &mut Cluster, at: usize, names: &[String]) {
    names.iter().for_each(|name| cluster.disks[at].get_mut(name).expect("it exists").fill(0));
}

/// Returns a transaction that puts another key if `compare` holds for `k0`, and otherwise reads `k0`.
fn update(target: CompareTarget, operand: TargetUnion) -> Request {
    let compare =
        pb::Compare { key: "k0".into(), target: target as i32, target_union: Some(operand), ..Default::default() };
    let only = |op| vec![pb::RequestOp { request: Some(op) }];
    Request::Txn(pb::TxnRequest {
        compare: vec![compare],
        success: only(Op::RequestPut(pb::PutRequest { key: "done".into(), ..Default::default() })),
        failure: only(Op::RequestRange(pb::RangeRequest { key: "k0".into(), ..Default::default() })),
    })
}

fn compare_value() -> Request {
    update(CompareTarget::Value, TargetUnion::Value(value(0).into()))
}

fn has_succeeded(answer: Option<Result<Response, Status>>) -> bool {
    matches!(answer, Some(Ok(Response::Txn(txn))) if txn.succeeded)
}

/// Returns a cluster whose follower waits for the chunks of a snapshot, while the leader has taken more writes than its
/// log may have in memory. Also returns the leader and that follower.
fn during_long_transfer() -> (Cluster, usize, usize) {
    let (mut cluster, leader) = started(3, |_| {});
    let follower = (leader + 1) % 3;
    cluster.kill(follower);
    write(&mut cluster, leader, 0..KEYS);
    cluster.filter(|kind| usize::from(kind != "snapshot-chunk"));
    cluster.open(follower);
    cluster.run_ms(500);
    write(&mut cluster, leader, 0..KEYS / 2);
    assert!(cluster.marked(leader, Mark::LogSpilled));
    assert!(cluster.node(leader).log_in_memory().1 < 2 * LOG_BYTES_MAX);
    (cluster, leader, follower)
}

/// Lets the follower catch up, and returns how many snapshots it has installed.
fn snapshots_to_catch_up(cluster: &mut Cluster, leader: usize, follower: usize) -> usize {
    cluster.run_ms(10_000);
    assert_eq!(cluster.node(follower).view().digest(), cluster.node(leader).view().digest());
    assert_eq!(files(cluster, leader).len() as u64, cluster.node(leader).view().values_on_disk().files);
    cluster.notes[follower].iter().filter(|note| matches!(note, Note::Installed { .. })).count()
}

#[test]
fn the_log_of_a_long_transfer_waits_on_disk_until_the_follower_has_it() {
    let (mut cluster, leader, follower) = during_long_transfer();
    cluster.filter(|_| 1);
    assert_eq!(snapshots_to_catch_up(&mut cluster, leader, follower), 1);
    assert!(cluster.marked(leader, Mark::SpilledLogRead));
}

#[test]
fn a_follower_catches_up_from_disk_although_a_whole_window_of_appends_is_lost() {
    let (mut cluster, leader, follower) = during_long_transfer();
    let mut appends = 0;
    cluster.filter(move |kind| {
        appends += usize::from(kind == "append");
        usize::from(kind != "append" || !(4..13).contains(&appends))
    });
    assert_eq!(snapshots_to_catch_up(&mut cluster, leader, follower), 1);
}

#[test]
fn a_damaged_log_on_disk_costs_another_snapshot() {
    let (mut cluster, leader, follower) = during_long_transfer();
    let view = cluster.node(leader).view();
    let of_store: Vec<_> = view.value_files().map(|(number, _)| format!("{number:016x}.val")).collect();
    let mut of_log = files(&cluster, leader);
    of_log.retain(|name| !of_store.iter().any(|own| name.ends_with(own)));
    damage_files(&mut cluster, leader, &of_log);
    cluster.filter(|_| 1);
    assert_eq!(snapshots_to_catch_up(&mut cluster, leader, follower), 2);
}

#[test]
fn a_member_whose_apply_waits_for_a_value_is_stranded() {
    let (mut cluster, leader) = started(3, |_| {});
    let follower = (leader + 1) % 3;
    write(&mut cluster, leader, 0..KEYS);
    let names = files(&cluster, follower);
    damage_files(&mut cluster, follower, &names);
    cluster.filter(|kind| usize::from(kind != "value-reply"));
    assert!(has_succeeded(Some(cluster.ask(leader, compare_value()))));
    cluster.run_ms(4_000);
    assert_eq!(cluster.ask(follower, put("k", "v")), Err(Status::NotForwarded));
}

/// Returns how many puts are applied during a slow checkpoint that begins with a whole budget of values in memory.
fn puts_during_checkpoint(used_percent: u64) -> u64 {
    let (mut cluster, _) = started(1, |config| {
        config.value_budget_bytes = Some(KEYS * 1_400);
        config.checkpoint_entries = KEYS;
        config.checkpoint_chunk_bytes = 100;
        config.log_bytes_max = u64::MAX / 8;
    });
    cluster.input(0, Input::Memory(MemoryUse { used_bytes: used_percent * 4_000, limit_bytes: 400_000 }));
    write(&mut cluster, 0, 0..KEYS - 10);
    let checkpoints = cluster.marks(0, Mark::CheckpointDurable);
    cluster.held[0] = true;
    let is_answered = |number: &u64| {
        let call = cluster.call(0, put(&format!("k{number}"), &value(*number)));
        while cluster.answers.remove(&call).is_none() {
            cluster.release(0, cluster.withheld[0].len().min(1));
            cluster.run_ms(1);
        }
        cluster.marks(0, Mark::CheckpointDurable) == checkpoints
    };
    (KEYS..3 * KEYS).take_while(is_answered).count() as u64
}

#[test]
fn writes_wait_for_a_checkpoint_that_keeps_moved_values_in_a_filling_memory() {
    let [unpaused, paused] = [60, 75].map(puts_during_checkpoint);
    assert!(paused < 50 && unpaused > 2 * paused, "{unpaused} and {paused} puts");
}

#[test]
fn a_compare_waits_for_the_bytes_of_a_damaged_value_although_its_digest_is_known() {
    let (mut cluster, leader) = started(3, |_| {});
    write(&mut cluster, leader, 0..10);
    let all = files(&cluster, leader);
    damage_files(&mut cluster, leader, &all);
    cluster.filter(|kind| usize::from(kind != "value-reply"));
    let call = cluster.call(leader, compare_value());
    cluster.run_ms(1_000);
    assert!(!cluster.answers.contains_key(&call));
    cluster.filter(|_| 1);
    cluster.run_ms(2_000);
    assert!(has_succeeded(cluster.answers.remove(&call)));
}

#[test]
fn an_update_of_kubernetes_that_succeeds_reads_no_value() {
    let (mut cluster, leader) = started(1, |_| {});
    write(&mut cluster, leader, 0..10);
    assert!(has_succeeded(Some(cluster.ask(leader, update(CompareTarget::Mod, TargetUnion::ModRevision(2))))));
    assert!(!files(&cluster, leader).is_empty() && !cluster.marked(leader, Mark::ValuesPrefetched));
}

#[test]
fn a_sole_voter_with_a_learner_refuses_a_compare_of_a_damaged_value() {
    let (mut cluster, leader) = started(1, |_| {});
    write(&mut cluster, leader, 0..10);
    let add =
        pb::MemberAddRequest { peer_ur_ls: vec!["http://learner:2380".into()], is_learner: true, ..Default::default() };
    cluster.ask(leader, Request::MemberAdd(add)).expect("it is added");
    let all = files(&cluster, leader);
    damage_files(&mut cluster, leader, &all);
    assert_eq!(cluster.ask(leader, compare_value()).err(), Some(Status::ValueUnreadable));
    write(&mut cluster, leader, 10..11);
}

#[test]
fn a_value_is_no_longer_damaged_once_it_can_be_read_again() {
    let (mut cluster, leader) = started(1, |config| config.value_scrub_bytes_per_s = 1);
    write(&mut cluster, leader, 0..10);
    let all = files(&cluster, leader);
    let intact = cluster.disks[leader].clone();
    damage_files(&mut cluster, leader, &all);
    assert_eq!(cluster.ask(leader, compare_value()).err(), Some(Status::ValueUnreadable));
    cluster.run_ms(1_000);
    assert!(cluster.node(leader).damaged_values() > 0);
    for name in all {
        cluster.disks[leader].entry(name.clone()).and_modify(|file| file.clone_from(&intact[&name]));
    }
    cluster.run_ms(6_000);
    assert_eq!(cluster.node(leader).damaged_values(), 0);
    assert!(has_succeeded(Some(cluster.ask(leader, compare_value()))));
}

#[test]
fn a_sole_member_reads_the_values_for_few_writes_at_once() {
    let (mut cluster, leader) = started(1, |_| {});
    write(&mut cluster, leader, 0..10);
    cluster.held[leader] = true;
    let calls: Vec<_> = (0..100).map(|_| cluster.call(leader, compare_value())).collect();
    cluster.run_ms(1);
    assert!((8..12).contains(&cluster.withheld[leader].len()), "{}", cluster.withheld[leader].len());
    cluster.held[leader] = false;
    cluster.release(leader, cluster.withheld[leader].len());
    cluster.run_ms(1_000);
    assert!(calls.iter().all(|call| has_succeeded(cluster.answers.remove(call))));
}

#[test]
fn a_replay_moves_values_to_disk_before_the_member_serves() {
    let (mut cluster, leader) = started(1, |config| config.value_budget_bytes = None);
    cluster.kill(leader);
    cluster.config_mut(leader).log_bytes_max = u64::MAX / 64;
    cluster.open(leader);
    cluster.leader();
    write(&mut cluster, leader, 0..KEYS);
    cluster.kill(leader);
    on_disk(cluster.config_mut(leader));
    cluster.open(leader);
    cluster.leader();
    assert!(cluster.marks(leader, Mark::ValueFileWrittenWhileLoading) > 0);
    assert!(cluster.node(leader).view().resident_bytes() < KEYS * 200);
}

#[test]
fn a_watcher_that_has_caught_up_keeps_no_record_on_disk_in_memory() {
    let (mut cluster, leader) = started(1, |_| {});
    write(&mut cluster, leader, 0..10);
    let first = cluster.node(leader).view().records_from(Default::default()).next().expect("k0").downgrade();
    cluster.run_ms(200);
    let holders = first.strong_count();
    let create = pb::WatchCreateRequest { key: "k0".into(), start_revision: 1, ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let stream = StreamId(1);
    let mut events = 0;
    for op in [StreamOp::Open, StreamOp::Credit(1 << 20), StreamOp::Request(request), StreamOp::Close] {
        let mut out = cluster.step(leader, cluster.now(), Input::Stream { stream, op }).expect("it runs");
        for effect in out.effects.extract_if(.., |effect| matches!(effect, Effect::Push { .. })) {
            let Effect::Push { batch, .. } = effect else { unreachable!() };
            events += batch.iter().map(|message| message.events().len()).sum::<usize>();
        }
        cluster.perform(leader, out);
    }
    cluster.run_ms(200);
    assert_eq!((events, first.strong_count()), (1, holders));
}

#[test]
fn a_member_that_holds_an_older_version_writes_no_value_file() {
    let (mut cluster, leader) = started(1, |config| config.version = 6);
    write(&mut cluster, leader, 0..20);
    assert_eq!(files(&cluster, leader), [""; 0]);
}

/// Returns a sole member that has compressed `versions` similar values of `bytes` for one key, all in memory.
fn with_versions(versions: u64, bytes: usize) -> (Cluster, usize) {
    let (mut cluster, leader) = started(1, |config| {
        config.value_budget_bytes = None;
        config.compresses_values = true;
        config.compress_hot_bytes = 0;
        config.compress_step_bytes = 1;
    });
    let common = value(0).repeat(bytes / value(0).len());
    for version in 0..versions {
        cluster.ask(leader, put("object", &format!("{version:04}{common}"))).expect("it writes");
    }
    cluster.run_ms(100);
    cluster.kill(leader);
    cluster.config_mut(leader).value_budget_bytes = Some(0);
    (cluster, leader)
}

#[test]
fn small_deltas_stay_in_memory_until_they_are_compacted_but_the_newest_version_moves() {
    let (mut cluster, leader) = with_versions(60, 12_000);
    cluster.config_mut(leader).value_budget_bytes = Some(100_000);
    cluster.open(leader);
    cluster.leader();
    write(&mut cluster, leader, 0..KEYS);
    let is_on_disk = |cluster: &Cluster| -> Vec<bool> {
        let view = cluster.node(leader).view();
        view.records_from(Default::default()).filter(|it| it.key() == b"object").map(|it| it.is_on_disk()).collect()
    };
    let before = is_on_disk(&cluster);
    assert!(before[59] && before.iter().filter(|it| **it).count() < 10, "{before:?}");
    let revision = cluster.node(leader).view().revision();
    cluster.ask(leader, Request::Compact(pb::CompactionRequest { revision, physical: true })).expect("it compacts");
    assert_eq!(is_on_disk(&cluster), [true]);
}

#[test]
fn a_member_without_threads_ends_a_file_after_a_few_megabytes_of_deltas() {
    let (mut cluster, leader) = with_versions(30, 240_000);
    cluster.config_mut(leader).value_file_bytes = 300_000;
    cluster.config_mut(leader).value_file_value_bytes_min = 1;
    cluster.open(leader);
    cluster.leader();
    write(&mut cluster, leader, 0..3 * KEYS);
    let (_, first_bytes) = cluster.node(leader).view().value_files().next().expect("a file");
    assert!(first_bytes < 30_000, "{first_bytes}");
}

#[test]
fn a_sole_member_keeps_unneeded_files_for_a_copy_until_its_grace_period_or_a_defragmentation_ends_it() {
    for defragments in [false, true] {
        let (mut cluster, sole) = started(1, |config| config.value_file_grace_ms = 30_000);
        write(&mut cluster, sole, 0..KEYS);
        let before = files(&cluster, sole);
        let all = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        cluster.ask(sole, Request::DeleteRange(all)).expect("it deletes");
        cluster.ask(sole, put("last", "")).expect("it writes");
        let revision = cluster.node(sole).view().revision();
        cluster.ask(sole, Request::Compact(pb::CompactionRequest { revision, physical: true })).expect("it compacts");
        cluster.run_ms(10_000);
        assert!(!cluster.node(sole).view().has_value_files());
        assert!(before.iter().all(|name| files(&cluster, sole).contains(name)));
        if defragments {
            cluster.ask(sole, Request::Defragment(pb::DefragmentRequest {})).expect("it answers");
        }
        cluster.run_ms(if defragments { 1_000 } else { 30_000 });
        assert_eq!(files(&cluster, sole), [""; 0]);
    }
}
