//! Tests compression in running members (docs/server/operating.md, "Compression").

use detcd_core::wal::MARKS_FILE;

use super::*;

fn fill(cluster: &mut Cluster, at: usize) {
    for number in 0..100 {
        cluster.ask(at, put(&format!("k{}", number % 10), &format!("{number:2000}"))).unwrap();
    }
}

fn is_compressed(cluster: &Cluster, at: usize) -> bool {
    let view = cluster.node(at).view();
    view.stored_bytes() < view.logical_bytes().0.unsigned_abs() / 4
}

fn fenced_slots(cluster: &Cluster, at: usize) -> usize {
    cluster.disks[at][MARKS_FILE].windows(8).filter(|bytes| bytes == b"detcdwl2").count()
}

#[test]
fn compressed_files_need_version_5_and_are_fenced_against_older_releases() {
    for (version, slots) in [(4, 0), (5, 2)] {
        let mut cluster = Cluster::new(3, |config| {
            snapshots_soon(config);
            (config.version, config.compress_hot_bytes, config.compress_step_bytes) = (version, 0, 1);
        });
        let leader = cluster.leader();
        cluster.run_ms(1_000);
        let plain = (leader + 1) % 3;
        cluster.kill(plain);
        fill(&mut cluster, leader);
        cluster.config_mut(plain).compresses_values = false;
        cluster.open(plain);
        cluster.run_ms(10_000);
        assert!(cluster.marked(plain, Mark::SnapshotInstalled));
        assert_eq!((is_compressed(&cluster, leader), is_compressed(&cluster, plain)), (version == 5, false));
        for at in 0..3 {
            assert_eq!(fenced_slots(&cluster, at), slots);
            cluster.kill(at);
            cluster.open(at);
            cluster.run_ms(5_000);
            assert_eq!(value_of(cluster.ask(at, get("k3"))), Some(format!("{:2000}", 93)));
        }
    }
}

#[test]
fn a_follower_that_compresses_slowly_limits_its_backlog_and_catches_up() {
    let mut cluster = Cluster::new(3, |config| (config.append_bytes_max, config.appends_in_flight_max) = (40_000, 1));
    let leader = cluster.leader();
    let slow = (leader + 1) % 3;
    cluster.run_ms(1_000);
    cluster.kill(slow);
    fill(&mut cluster, leader);
    let config = cluster.config_mut(slow);
    (config.compress_hot_bytes, config.compress_step_bytes, config.log_bytes_max) = (0, 1, 4_000);
    cluster.open(slow);
    cluster.run_ms(5_000);
    assert!(cluster.marked(slow, Mark::ApplyWaitsForCompression) && cluster.marked(slow, Mark::AppendBehindApply));
    assert_eq!(cluster.node(slow).view().digest(), cluster.node(leader).view().digest());
    assert!(is_compressed(&cluster, slow));
}

/// Release 0.1.0 ignores NOMEMORY, and would apply the writes that it rejects.
#[test]
fn a_memory_alarm_reaches_the_wal_only_after_the_fence() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    cluster.run_ms(2_000);
    let follower = (leader + 1) % 3;
    let wal = |cluster: &Cluster| {
        let segments = cluster.disks[follower].iter().filter(|(name, _)| name.ends_with(".wal"));
        segments.map(|(_, bytes)| bytes.clone()).collect::<Vec<_>>()
    };
    let before = wal(&cluster);
    assert_eq!(fenced_slots(&cluster, follower), 0);
    cluster.held[follower] = true;
    cluster.input(leader, Input::Memory(detcd_core::MemoryUse { used_bytes: 99 << 30, limit_bytes: 100 << 30 }));
    cluster.run_ms(500);
    assert_eq!(cluster.node(leader).view().alarms().len(), 1);
    assert!(wal(&cluster) == before);
    cluster.held[follower] = false;
    cluster.release(follower, cluster.withheld[follower].len());
    cluster.run_ms(500);
    assert_eq!(cluster.node(follower).view().alarms().len(), 1);
    assert!((0..3).all(|at| fenced_slots(&cluster, at) == 2));
}

#[test]
fn no_client_fences_the_wal_before_version_5() {
    let mut cluster = Cluster::new(3, |config| config.version = 4);
    let leader = cluster.leader();
    cluster.run_ms(2_000);
    let alarm = |action: pb::alarm_request::AlarmAction| {
        Request::Alarm(pb::AlarmRequest { action: action.into(), member_id: 1, alarm: pb::AlarmType::Nomemory.into() })
    };
    assert_eq!(cluster.ask(leader, alarm(pb::alarm_request::AlarmAction::Activate)), Err(Status::NotCapable));
    cluster.ask(leader, alarm(pb::alarm_request::AlarmAction::Deactivate)).unwrap();
    cluster.run_ms(500);
    assert!((0..3).all(|at| fenced_slots(&cluster, at) == 0));
}

/// Sizes are public, and must not tell whether a guess resembles a value that its writer may not read.
#[test]
fn with_authentication_a_value_is_compressed_only_against_those_that_its_writers_may_read() {
    use detcd_core::proto::authpb::permission::Type::{Readwrite, Write};

    let value: String = (0..2_000).map(|at| format!("{:x}", detcd_core::seed::draw_below(1, &[at], 16))).collect();
    for (access, keys, shares) in
        [(None, 40, true), (Some(Readwrite), 40, false), (Some(Readwrite), 1, true), (Some(Write), 1, false)]
    {
        let mut cluster = Cluster::new(1, |config| (config.compress_hot_bytes, config.compress_step_bytes) = (0, 1));
        cluster.leader();
        cluster.run_ms(1_000);
        if let Some(access) = access {
            users::switch_on(&mut cluster, 0);
            users::add_app(&mut cluster, 0, access, &["k0"]);
        }
        (0..40).for_each(|number| drop(cluster.ask(0, put(&format!("k{}", number % keys), &value)).unwrap()));
        assert_eq!(is_compressed(&cluster, 0), shares, "{access:?} {keys}");
    }
}
