//! Tests that a member which is low on memory copies the survivors of a compaction, and that long operations
//! keep little of what a compaction removes (contract, section 1.5 NOMEMORY).

use detcd_core::api::Request;
use detcd_core::backup::BackupWriter;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::seed::draw_below;
use detcd_core::state_machine::Position;
use detcd_core::testing::cluster::Cluster;
use detcd_core::types::Term;
use detcd_core::{Input, Mark, MemoryUse, Note};

use crate::cluster::{get, put, value_of};

/// Passes a measurement to the member, and returns how many of its records then keep their memory.
fn records_in_place(cluster: &mut Cluster, percent: u64) -> usize {
    let before: Vec<_> = cluster.node(0).view().records_from(Position::default()).map(|it| it.downgrade()).collect();
    let digest = cluster.node(0).view().digest();
    cluster.input(0, Input::Memory(MemoryUse { used_bytes: percent << 20, limit_bytes: 100 << 20 }));
    cluster.run_ms(500);
    cluster.discarded[0].clear();
    assert_eq!(cluster.node(0).view().recompute_digest(), digest);
    before.iter().filter(|record| record.strong_count() > 0).count()
}

#[test]
fn survivors_are_copied_once_and_only_while_memory_is_scarce() {
    let mut cluster = Cluster::new(1, |config| config.apply_slice_keys = 7);
    cluster.leader();
    for number in 0..100 {
        cluster.ask(0, put(&format!("k{}", number % 50), "v")).unwrap();
    }
    cluster.run_ms(2_000);
    assert_eq!(records_in_place(&mut cluster, 80), 100);
    let revision = cluster.node(0).view().revision();
    cluster.ask(0, Request::Compact(pb::CompactionRequest { revision, physical: true })).unwrap();
    assert_eq!([79, 80, 80].map(|percent| records_in_place(&mut cluster, percent)), [50, 0, 50]);
}

#[test]
fn a_compacted_version_is_copied_with_the_survivor_that_was_compressed_against_it() {
    let mut cluster = Cluster::new(1, |config| {
        config.compress_hot_bytes = 0;
        config.compress_step_bytes = 1;
    });
    cluster.leader();
    cluster.run_ms(2_000);
    let text: String = (0..2_000).map(|number| draw_below(1, &[number], 100).to_string()).collect();
    for version in 0..2 {
        cluster.ask(0, put("k", &format!("{text}{version}"))).unwrap();
    }
    cluster.run_ms(2_000);
    let base = cluster.node(0).view().records_from(Position::default()).next().unwrap().downgrade();
    for _ in 0..50 {
        cluster.ask(0, put("other", "v")).unwrap();
    }
    let revision = cluster.node(0).view().revision();
    cluster.ask(0, Request::Compact(pb::CompactionRequest { revision, physical: true })).unwrap();
    assert!(records_in_place(&mut cluster, 79) == 2 && base.strong_count() > 0);
    assert!(records_in_place(&mut cluster, 80) == 0 && base.strong_count() == 0);
    assert_eq!(value_of(cluster.ask(0, get("k"))), Some(format!("{text}1")));
}

#[test]
fn survivors_are_not_copied_just_below_the_alarm() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.leader();
    cluster.run_ms(2_000);
    overwrite_and_compact(&mut cluster, 0, 2);
    assert_eq!([89, 88].map(|percent| records_in_place(&mut cluster, percent)), [KEYS, 0]);
}

#[test]
fn survivors_are_not_copied_while_a_hash_keeps_the_originals() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.leader();
    cluster.run_ms(2_000);
    cluster.holds_hashes = true;
    overwrite_and_compact(&mut cluster, 0, 2);
    let first =
        |cluster: &Cluster| cluster.node(0).view().records_from(Position::default()).next().unwrap().downgrade();
    let original = first(&cluster);
    records_in_place(&mut cluster, 80);
    assert!(first(&cluster).ptr_eq(&original));
    cluster.release_hashes();
    assert_eq!(records_in_place(&mut cluster, 80), 0);
}

const KEYS: usize = 320;

/// Writes all keys `times` times, and compacts their history.
fn overwrite_and_compact(cluster: &mut Cluster, at: usize, times: usize) {
    for number in 0..times * KEYS {
        cluster.call(at, put(&format!("k{}", number % KEYS), &"v".repeat(100)));
        cluster.run_ms(1);
    }
    cluster.run_ms(100);
    assert!(std::mem::take(&mut cluster.answers).values().all(Result::is_ok));
    let revision = cluster.node(at).view().revision();
    cluster.ask(at, Request::Compact(pb::CompactionRequest { revision, physical: true })).unwrap();
    cluster.run_ms(100);
    cluster.discarded[at].clear();
}

/// Returns a function that counts how many of the member's current records are still in memory.
fn track_records(cluster: &Cluster, at: usize) -> impl Fn() -> usize + use<> {
    let view = cluster.node(at).view();
    let records: Vec<_> = view.records_from(Position::default()).map(|it| it.downgrade()).collect();
    move || records.iter().filter(|record| record.strong_count() > 0).count()
}

#[test]
fn a_backup_keeps_only_the_compacted_records_that_it_has_not_written() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.leader();
    overwrite_and_compact(&mut cluster, 0, 1);
    let kept = track_records(&cluster, 0);
    let mut backup = BackupWriter::new(cluster.node(0).view(), Term(1));
    overwrite_and_compact(&mut cluster, 0, 1);
    let counts: Vec<usize> = std::iter::from_fn(|| backup.next_piece(1).map(|_| kept())).collect();
    assert_eq!(counts[0], KEYS);
    assert!(counts[counts.len() / 2] < KEYS * 2 / 3 && counts[counts.len() - 1] <= 32, "{counts:?}");
}

#[test]
fn a_checkpoint_keeps_only_the_records_that_it_has_not_written() {
    let mut cluster = Cluster::new(1, |config| {
        config.checkpoint_entries = 2 * KEYS as u64 + 50;
        config.checkpoint_chunk_bytes = 64;
        config.apply_slice_keys = 10_000;
    });
    cluster.leader();
    overwrite_and_compact(&mut cluster, 0, 2);
    let begun = cluster.marks(0, Mark::CheckpointBegun);
    let durable = cluster.marks(0, Mark::CheckpointDurable);
    let complete_disk_operations = |cluster: &mut Cluster| {
        cluster.release(0, cluster.withheld[0].len());
        cluster.run_ms(1);
    };
    cluster.held[0] = true;
    while cluster.marks(0, Mark::CheckpointBegun) == begun {
        cluster.call(0, put("other", ""));
        complete_disk_operations(&mut cluster);
    }
    // Under the alarm, repacking replaces every record, and needs no disk.
    let kept = track_records(&cluster, 0);
    cluster.input(0, Input::Memory(MemoryUse { used_bytes: 90 << 20, limit_bytes: 100 << 20 }));
    cluster.run_ms(10);
    let mut counts = vec![kept()];
    while cluster.marks(0, Mark::CheckpointDurable) == durable {
        complete_disk_operations(&mut cluster);
        counts.push(kept());
    }
    assert!(counts[0] >= KEYS && counts[counts.len() * 2 / 3] < KEYS * 2 / 3, "{counts:?}");
}

/// Contract, section 1, "Slow readers": a follower that makes progress loses its snapshot only just below the alarm.
#[test]
fn a_leader_gives_up_the_view_and_the_log_for_a_snapshot_before_they_raise_the_alarm() {
    for (used_percent, is_kept) in [(86, true), (87, false)] {
        let mut cluster = Cluster::new(3, |config| {
            config.log_bytes_max = 20_000;
            config.checkpoint_chunk_bytes = 256;
        });
        cluster.run_ms(3_000);
        let leader = cluster.leader();
        let follower = (leader + 1) % 3;
        cluster.kill(follower);
        overwrite_and_compact(&mut cluster, leader, 1);
        let kept = track_records(&cluster, leader);
        cluster.filter(|kind| usize::from(kind != "snapshot-chunk"));
        cluster.open(follower);
        cluster.run_ms(500);
        overwrite_and_compact(&mut cluster, leader, 1);
        cluster.input(leader, Input::Memory(MemoryUse { used_bytes: used_percent * 10_000, limit_bytes: 1_000_000 }));
        cluster.run_ms(200);
        let has_view = cluster.discarded[leader].is_empty() && kept() > KEYS / 2;
        let has_log = cluster.node(leader).log_in_memory().1 > 20_000;
        assert_eq!((has_view, has_log), (is_kept, is_kept), "at {used_percent} %");
        cluster.filter(|_| 1);
        cluster.run_ms(10_000);
        assert_eq!(cluster.node(follower).view().revision(), cluster.node(leader).view().revision());
    }
}

#[test]
fn the_tombstones_of_a_deletion_in_progress_do_not_count_twice() {
    let mut cluster = Cluster::new(1, |config| config.apply_slice_keys = 10);
    cluster.leader();
    cluster.run_ms(2_000);
    overwrite_and_compact(&mut cluster, 0, 1);
    let reserve_bytes = cluster.node(0).view().deletion_bytes();
    let everything = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let call = cluster.call(0, Request::DeleteRange(everything));
    let mut deleted_keys = 0;
    while deleted_keys < KEYS as u64 * 3 / 4 {
        let seen = cluster.notes[0].len();
        cluster.now_ms += 1;
        let (at, out) =
            cluster.step_next().unwrap_or_else(|| (0, cluster.step(0, cluster.now(), Input::Wakeup).unwrap()));
        cluster.perform(at, out);
        for note in &cluster.notes[0][seen..] {
            deleted_keys += if let Note::Deleted { keys } = note { *keys } else { 0 };
        }
    }
    assert!(!cluster.answers.contains_key(&call));
    // Half of the limit was in use, and the reserve is a third of it. Three quarters of that are now in use, too.
    let limit_bytes = 3 * reserve_bytes;
    cluster.input(0, Input::Memory(MemoryUse { used_bytes: limit_bytes * 3 / 4, limit_bytes }));
    cluster.run_ms(500);
    assert!(cluster.answers[&call].is_ok() && !cluster.marked(0, Mark::MemoryAlarmProposed));
}
