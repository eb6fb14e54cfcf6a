//! Tests disks filled by other programs: a member keeps running, and can always recover space through deletes.

use detcd_core::Mark;
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;

use crate::cluster::{delete, fill_wal, put};
use detcd_core::testing::cluster::{Cluster, snapshots_soon};

/// A single member that has written for a while, in segments of 64 KiB, when others take the rest of its disk.
fn on_a_full_disk(keys: usize) -> Cluster {
    let mut cluster = Cluster::new(1, |config| config.checkpoint_entries = 100);
    cluster.leader();
    for n in 0..300 {
        assert!(cluster.ask(0, put(&format!("k{}", n % keys), &"v".repeat(1_000))).is_ok());
    }
    compact(&mut cluster);
    cluster.run_ms(2_000);
    cluster.room_bytes = cluster.used_bytes(0);
    cluster
}

/// Puts so many keys; how many were refused because the disk is full.
fn refused(cluster: &mut Cluster, puts: usize) -> usize {
    refused_at(cluster, 0, puts)
}

fn refused_at(cluster: &mut Cluster, member: usize, puts: usize) -> usize {
    let is_refused = |cluster: &mut Cluster, n| match cluster.ask(member, put(&format!("k{n}"), &"w".repeat(1_000))) {
        Ok(_) => false,
        Err(Status::DiskFull) => true,
        Err(status) => panic!("{status:?}"),
    };
    (0..puts).filter(|n| is_refused(cluster, *n)).count()
}

fn compact(cluster: &mut Cluster) {
    let revision = cluster.node(0).view().revision();
    let compact = Request::Compact(pb::CompactionRequest { revision, physical: true });
    assert!(matches!(cluster.ask(0, compact), Ok(Response::Compact(_))));
}

#[test]
fn a_full_disk_does_not_keep_a_state_from_being_written_down() {
    let mut cluster = on_a_full_disk(300);
    let before = cluster.marks(0, Mark::CheckpointDurable);
    let count = refused(&mut cluster, 400);
    assert!(count > 100, "{count}");
    assert!(cluster.marks(0, Mark::CheckpointDurable) > before);
    assert!(cluster.marked(0, Mark::ReserveSpent));
    assert!(cluster.node(0).status().is_disk_full);
    let Ok(Response::Status(status)) = cluster.ask(0, Request::Status(pb::StatusRequest {})) else { panic!() };
    assert_eq!(status.errors, [Status::DiskFull.message()]);
    for n in 0..300 {
        assert!(cluster.ask(0, delete(&format!("k{n}"))).is_ok());
    }
    compact(&mut cluster);
    cluster.run_ms(5_000);
    assert!(!cluster.node(0).status().is_disk_full);
    assert_eq!(refused(&mut cluster, 50), 0);
}

#[test]
fn on_a_small_disk_deleting_keys_frees_space_for_as_many() {
    for room_bytes in (500_000..1_000_000).step_by(50_000) {
        let mut cluster = Cluster::new(1, |_| {});
        cluster.leader();
        cluster.room_bytes = room_bytes;
        let taken = 2_000 - refused(&mut cluster, 2_000);
        // Two segments, and the state twice.
        assert!(taken * 2 * 1_100 > (room_bytes - 128_000) / 3 * 2, "{taken} of {room_bytes}");
        for n in 0..taken / 3 {
            assert!(cluster.ask(0, delete(&format!("k{n}"))).is_ok());
        }
        compact(&mut cluster);
        cluster.run_ms(5_000);
        assert_eq!(refused(&mut cluster, taken / 6), 0, "with {room_bytes}");
    }
}

#[test]
fn whoever_compacts_writes_on_for_ever_on_a_disk_that_others_have_filled() {
    let mut cluster = on_a_full_disk(20);
    for round in 0..100 {
        assert_eq!(refused(&mut cluster, 20), 0, "in round {round}");
        compact(&mut cluster);
    }
    cluster.kill(0);
    cluster.open(0);
    cluster.leader();
    assert_eq!(refused(&mut cluster, 20), 0);
}

#[test]
fn deletions_and_elections_succeed_however_long_a_disk_is_full() {
    let mut cluster = on_a_full_disk(300);
    refused(&mut cluster, 400);
    for n in 0..5_000 {
        assert!(cluster.ask(0, delete(&format!("k{}", 200 + n % 100))).is_ok(), "deletion {n}");
        if n == 100 {
            compact(&mut cluster);
        }
        if n % 500 == 0 {
            cluster.kill(0);
            cluster.open(0);
            cluster.leader();
        }
    }
}

#[test]
fn a_disk_with_free_space_is_not_called_full_while_the_first_checkpoint_after_a_start_is_written() {
    let mut cluster = Cluster::new(1, |config| config.checkpoint_entries = 10_000);
    cluster.leader();
    assert_eq!(refused(&mut cluster, 500), 0);
    cluster.kill(0);
    let config = cluster.config_mut(0);
    (config.checkpoint_entries, config.checkpoint_chunk_bytes) = (100, 4 << 10);
    let before = cluster.marks(0, Mark::CheckpointBegun);
    cluster.open(0);
    cluster.leader();
    assert_eq!(refused(&mut cluster, 200), 0);
    assert!(cluster.marks(0, Mark::CheckpointBegun) > before, "there was one meanwhile");
}

#[test]
fn deletions_commit_when_a_quorum_of_disks_is_full() {
    // The large values do not fit into what is left of a full member's WAL, so one of them gets stuck in the log.
    for (full, value_bytes) in [([1, 2], 1_000), ([0, 1], 1_000), ([1, 2], 30_000)] {
        let mut cluster = Cluster::new(3, |_| {});
        let first = cluster.leader();
        cluster.run_ms(2_000);
        full.iter().for_each(|further| cluster.full[(first + further) % 3] = true);
        let value = "v".repeat(value_bytes);
        fill_wal(&mut cluster, first, value_bytes);
        assert_eq!(cluster.marked(first, Mark::LeaderBlockedByFullDisks), value_bytes > 1_000);
        for n in 0..3 {
            cluster.run_ms(3_000);
            assert_eq!(cluster.ask(n, delete(&format!("k{n}"))).map(drop), Ok(()), "values of {value_bytes} bytes");
        }
        cluster.full.fill(false);
        cluster.run_ms(3_000);
        assert_eq!(cluster.ask(first, put("k", &value)).map(drop), Ok(()));
    }
}

#[test]
fn the_successor_of_a_leader_with_a_full_disk_accepts_writes_at_once() {
    let mut cluster = Cluster::new(3, |_| {});
    let first = cluster.leader();
    cluster.full[first] = true;
    let value = "v".repeat(1_000);
    assert!((0..1_000).any(|n| cluster.ask(first, put(&format!("k{n}"), &value)).is_err()));
    let leads = |cluster: &Cluster, at: usize| cluster.node(at).status().role == detcd_core::Role::Leader;
    let successor = (0..1_000).find_map(|_| {
        let successor = (0..3).find(|at| *at != first && leads(&cluster, *at));
        cluster.run_ms(1);
        successor
    });
    assert_eq!(cluster.ask(successor.expect("leadership is transferred"), put("k", &value)).map(drop), Ok(()));
}

/// Otherwise the leader counts on it, and accepts puts that block all later deletions.
#[test]
fn a_member_that_cannot_store_a_snapshot_reports_a_full_disk() {
    let mut cluster = Cluster::new(3, snapshots_soon);
    let leader = cluster.leader();
    let behind = (leader + 1) % 3;
    cluster.kill(behind);
    (0..60).for_each(|n| assert!(cluster.ask(leader, put(&format!("k{n}"), "v")).is_ok()));
    cluster.filter(|kind| usize::from(kind != "snapshot-chunk"));
    cluster.open(behind);
    cluster.run_ms(500);
    cluster.filter(|_| 1);
    for is_full in [true, false] {
        cluster.full[behind] = is_full;
        cluster.run_ms(20_000);
        assert_eq!(cluster.node(behind).status().is_disk_full, is_full);
    }
}

/// Among equally long logs, a leader prefers the lowest ID, so the first two members would choose each other.
#[test]
fn leadership_leaves_a_minority_of_full_disks() {
    let mut cluster = Cluster::new(5, |_| {});
    let first = cluster.leader();
    assert!(cluster.ask(first, Request::MoveLeader(pb::MoveLeaderRequest { target_id: 1 })).is_ok());
    cluster.run_ms(2_000);
    cluster.full[..2].fill(true);
    assert!(refused_at(&mut cluster, 4, 200) > 0, "the leader's disk fills");
    assert_eq!(refused_at(&mut cluster, 4, 20), 0, "three of five members have space");
}

#[test]
fn a_stopping_leader_prefers_a_successor_with_disk_space() {
    let mut cluster = Cluster::new(3, |_| {});
    let first = cluster.leader();
    assert!(cluster.ask(first, Request::MoveLeader(pb::MoveLeaderRequest { target_id: 1 })).is_ok());
    cluster.full[1] = true;
    while !cluster.node(1).status().is_disk_full {
        assert_eq!(refused(&mut cluster, 1), 0);
    }
    cluster.run_ms(500);
    let before = cluster.node(0).status();
    assert_eq!(cluster.node(1).status().last, before.last, "the full member's log is as long as any");
    cluster.input(0, detcd_core::Input::Stop);
    cluster.run_ms(500);
    let after = cluster.node(2).status();
    assert_eq!((after.leader, after.term.0), (after.member, before.term.0 + 1));
}
