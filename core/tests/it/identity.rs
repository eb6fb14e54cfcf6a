//! Tests how members verify their peers' identity: by supported version, cluster incarnation ID and data directory ID.

use detcd_core::api::{Request, Response};
use detcd_core::config::CLUSTER_VERSION;
use detcd_core::proto::etcdserverpb::{PutRequest, RangeRequest};
use detcd_core::testing::cluster::Cluster;
use detcd_core::{HaltReason, Mark, NodeConfig, PeerRejection, Phase};

/// The last cluster version in which a member can count without a bound directory.
const UNBOUND_VERSION: u64 = detcd_core::voters::BINDINGS_SINCE - 1;
const ABSTENTION_MARKER: &str = "member/wal/abstains";

fn put(value: &str) -> Request {
    Request::Put(PutRequest { key: "k".into(), value: value.to_owned().into(), ..PutRequest::default() })
}

/// What a member has, whatever the others have.
fn value(cluster: &mut Cluster, at: usize) -> Option<String> {
    let range = RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
    let Ok(Response::Range(range)) = cluster.ask(at, Request::Range(range)) else { panic!("it reads alone") };
    range.kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
}

fn versions(cluster: &Cluster) -> Vec<u64> {
    cluster.nodes.iter().flatten().map(|node| node.view().version()).collect()
}

/// Restarts a member on an empty disk, with a new seed.
fn wipe(cluster: &mut Cluster, at: usize) {
    cluster.kill(at);
    cluster.disks[at].clear();
    cluster.config_mut(at).seed += 1;
}

fn restart_as(cluster: &mut Cluster, at: usize, version: u64) {
    cluster.kill(at);
    cluster.config_mut(at).version = version;
    cluster.open(at);
}

#[test]
fn the_version_rises_when_all_members_know_it_and_an_older_binary_then_refuses_the_data() {
    let mut cluster = Cluster::new(3, |config: &mut NodeConfig| config.version = 1);
    cluster.leader();
    for at in 0..2 {
        restart_as(&mut cluster, at, CLUSTER_VERSION);
        cluster.leader();
        cluster.run_ms(10_000);
        assert_eq!(versions(&cluster), [1; 3]);
        assert!(cluster.nodes.iter().flatten().all(|node| node.view().founding() == 0));
    }
    restart_as(&mut cluster, 2, CLUSTER_VERSION);
    let leader = cluster.leader();
    cluster.run_ms(3_000);
    assert_eq!(versions(&cluster), [CLUSTER_VERSION; 3]);
    let founding = cluster.node(leader).view().founding();
    assert!(founding != 0 && cluster.nodes.iter().flatten().all(|node| node.view().founding() == founding));
    assert!((0..3).all(|at| cluster.marked(at, Mark::CheckpointDurable)), "a checkpoint that older ones refuse");

    let older = (leader + 1) % 3;
    restart_as(&mut cluster, older, 1);
    cluster.run_ms(5_000);
    cluster.ask(leader, put("without it")).unwrap();
    assert!(matches!(cluster.halted[older], Some(HaltReason::TooOld { .. })), "{:?}", cluster.halted[older]);
    restart_as(&mut cluster, older, CLUSTER_VERSION);
    cluster.run_ms(5_000);
    assert_eq!(value(&mut cluster, older), Some("without it".into()));
}

/// One member misses a value, and one of the two that have it is emptied: those two elect nobody, and the value is
/// there once the third is back.
fn expect_newer_to_stay(cluster: &mut Cluster) {
    cluster.kill(0);
    cluster.leader();
    cluster.ask(1, put("newer")).unwrap();
    cluster.run_ms(1_000);
    cluster.kill(1);
    wipe(cluster, 2);
    cluster.open(0);
    cluster.open(2);
    cluster.run_ms(20_000);
    assert_eq!(cluster.node(0).status().leader.0, 0, "the two of them lack the newer value");
    cluster.open(1);
    cluster.leader();
    cluster.run_ms(1_000);
    assert_eq!(value(cluster, 0), Some("newer".into()));
}

#[test]
fn a_member_that_was_emptied_does_not_vote_away_what_it_had_acknowledged() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.leader();
    cluster.run_ms(3_000);
    cluster.ask(0, put("older")).unwrap();
    expect_newer_to_stay(&mut cluster);
    assert!(matches!(cluster.halted[2], Some(HaltReason::Bootstrapped { .. })), "{:?}", cluster.halted[2]);
}

#[test]
fn two_histories_of_one_name_stay_apart_and_both_sides_say_so() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.leader();
    cluster.run_ms(3_000);
    cluster.ask(0, put("first history")).unwrap();
    cluster.run_ms(1_000);
    cluster.kill(0);
    wipe(&mut cluster, 1);
    wipe(&mut cluster, 2);
    cluster.open(1);
    cluster.open(2);
    cluster.leader();
    cluster.ask(1, put("second history")).unwrap();
    cluster.open(0);
    cluster.run_ms(10_000);
    assert_eq!(value(&mut cluster, 0), Some("first history".into()));
    assert_eq!(value(&mut cluster, 1), Some("second history".into()));
    let rejection = |at: usize| cluster.node(at).status().unheard.map(|(_, why)| why);
    assert!(
        matches!(rejection(0), Some(PeerRejection::OtherFounding | PeerRejection::OtherDirectory)),
        "{:?}",
        rejection(0)
    );
    assert!(
        matches!(rejection(1), Some(PeerRejection::OtherFounding | PeerRejection::OtherHistory)),
        "{:?}",
        rejection(1)
    );
}

#[test]
fn members_that_reject_each_others_directory_do_not_answer_the_rejections() {
    // The third member never starts, so neither history has an incarnation ID.
    let mut cluster = Cluster::new(3, |config| config.version = UNBOUND_VERSION);
    cluster.kill(2);
    cluster.run_ms(9_000);
    let first_history = cluster.disks[0].clone();
    (0..2).for_each(|at| wipe(&mut cluster, at));
    (0..2).for_each(|at| cluster.open(at));
    cluster.run_ms(9_000);
    cluster.kill(0);
    cluster.disks[0] = first_history;
    cluster.open(0);
    cluster.run_ms(10_000);
    for at in 0..2 {
        assert!(matches!(cluster.node(at).status().unheard, Some((_, PeerRejection::OtherDirectory))));
        assert!(cluster.marks(at, Mark::OtherDirectory) < 200);
    }
}

#[test]
fn the_number_of_a_directory_stays_although_its_file_is_lost() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.leader();
    cluster.run_ms(3_000);
    let number = |cluster: &Cluster| cluster.disks[0].keys().find(|file| file.ends_with(".directory")).cloned();
    let before = number(&cluster).expect("it has one");
    cluster.kill(0);
    cluster.disks[0].remove(&before);
    cluster.config_mut(0).seed += 1;
    cluster.open(0);
    cluster.leader();
    assert_eq!(number(&cluster), Some(before));
}

#[test]
fn a_member_that_was_emptied_has_no_vote_where_nobody_knows_its_directory() {
    let mut cluster = Cluster::new(3, |config| config.checkpoint_entries = 1_000_000);
    cluster.leader();
    // The others learn the version, and nothing after it.
    while versions(&cluster) != [CLUSTER_VERSION; 3] {
        cluster.run_ms(1);
    }
    expect_newer_to_stay(&mut cluster);
}

#[test]
fn a_member_that_was_emptied_has_no_vote_after_a_restart_with_a_part_of_the_log() {
    for restarts in [false, true] {
        let mut cluster = Cluster::new(3, |config| {
            (config.append_bytes_max, config.appends_in_flight_max, config.version) = (200, 1, UNBOUND_VERSION);
        });
        // The followers never publish their directory IDs.
        cluster.filter(|kind| usize::from(kind != "forward-propose"));
        let leader = cluster.leader();
        let [behind, wiped] = [1, 2].map(|next| (leader + next) % 3);
        cluster.run_ms(3_000);
        (0..30).for_each(|_| drop(cluster.ask(leader, put("older")).unwrap()));
        cluster.kill(behind);
        cluster.ask(leader, put("newer")).unwrap();
        // In a new term, the leader does not remember what the wiped member had acknowledged.
        cluster.kill(wiped);
        cluster.run_ms(3_000);
        cluster.filter(|kind| usize::from(kind != "forward-propose" && kind != "append"));
        cluster.config_mut(wiped).election_timeout *= 4;
        cluster.open(wiped);
        assert_eq!(cluster.leader(), leader);
        wipe(&mut cluster, wiped);
        let mut appends = 0;
        cluster.filter(move |kind| {
            appends += usize::from(kind == "append-reply");
            usize::from(kind != "forward-propose" && (kind != "append" || appends < 3))
        });
        cluster.open(wiped);
        cluster.run_ms(500);
        let status = cluster.node(wiped).status();
        assert!(status.commit.0 > 3 && status.last.0 < 30, "it has a part: {status:?}");
        cluster.kill(leader);
        if restarts {
            cluster.kill(wiped);
            cluster.open(wiped);
        }
        cluster.filter(|_| 1);
        cluster.open(behind);
        cluster.run_ms(20_000);
        cluster.open(leader);
        cluster.run_ms(10_000);
        assert_eq!(value(&mut cluster, behind), Some("newer".into()), "restarts: {restarts}");
        assert!(!cluster.disks[wiped].contains_key(ABSTENTION_MARKER), "it has caught up");
    }
}

#[test]
fn a_member_that_was_emptied_has_no_vote_after_a_restart_with_an_empty_log() {
    let mut cluster = Cluster::new(3, |config| config.version = UNBOUND_VERSION);
    // The followers never publish their directory IDs. At first, nothing commits.
    cluster.filter(|kind| usize::from(kind != "forward-propose" && kind != "append-reply"));
    while (0..3).any(|at| cluster.node(at).status().last.0 <= 3) {
        cluster.run_ms(1);
    }
    let leader = cluster.node(0).status().leader.0 as usize - 1;
    let [behind, wiped] = [1, 2].map(|next| (leader + next) % 3);
    cluster.filter(|kind| usize::from(kind != "forward-propose"));
    cluster.kill(behind);
    cluster.run_ms(3_000);
    cluster.ask(leader, put("newer")).unwrap();
    cluster.filter(|kind| usize::from(!["forward-propose", "append", "heartbeat"].contains(&kind)));
    wipe(&mut cluster, wiped);
    cluster.open(wiped);
    cluster.run_ms(5_000);
    [leader, wiped].into_iter().for_each(|at| cluster.kill(at));
    cluster.filter(|_| 1);
    [behind, wiped].into_iter().for_each(|at| cluster.open(at));
    cluster.run_ms(20_000);
    assert_eq!(cluster.node(behind).status().leader.0, 0, "the two of them lack the newer value");
    cluster.open(leader);
    cluster.run_ms(10_000);
    assert_eq!(value(&mut cluster, behind), Some("newer".into()));
}

#[test]
fn a_stale_abstention_marker_is_ignored_and_removed() {
    for size in 1..=3 {
        let mut cluster = Cluster::new(size, |_| {});
        cluster.leader();
        cluster.run_ms(3_000);
        for at in 0..size {
            cluster.kill(at);
            cluster.disks[at].insert(ABSTENTION_MARKER.into(), Vec::new());
        }
        (0..size).for_each(|at| cluster.open(at));
        let leader = cluster.leader();
        cluster.ask(leader, put("after the restart")).unwrap();
        cluster.run_ms(1_000);
        assert!(cluster.disks.iter().all(|disk| !disk.contains_key(ABSTENTION_MARKER)), "{size} members");
    }
}

#[test]
fn data_that_is_copied_back_over_an_empty_start_is_known_again() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.leader();
    cluster.run_ms(3_000);
    cluster.kill(2);
    // What the empty start left behind; it sorts first.
    cluster.disks[2].insert("member/wal/0000000000000001.directory".into(), Vec::new());
    cluster.open(2);
    cluster.run_ms(5_000);
    cluster.ask(0, put("v")).unwrap();
    cluster.run_ms(1_000);
    assert_eq!(value(&mut cluster, 2), Some("v".into()));
    let numbers = cluster.disks[2].keys().filter(|file| file.ends_with(".directory")).count();
    assert_eq!(numbers, 1);
}

#[test]
fn a_rotten_disk_that_comes_back_after_an_empty_one_is_repaired() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    cluster.run_ms(3_120);
    let at = (leader + 1) % 3;
    let call = cluster.call(leader, put("v"));
    while cluster.answers.remove(&call).is_none() {
        cluster.run_ms(1);
    }
    cluster.run_ms(3);
    cluster.kill(at);
    let mut own = cluster.disks[at].clone();
    wipe(&mut cluster, at);
    cluster.open(at);
    cluster.run_ms(500);
    assert!(cluster.halted[at].is_some());
    cluster.kill(at);
    let (_, log) = own.iter_mut().filter(|(name, _)| name.ends_with(".wal")).last().unwrap();
    let last = log.iter().rposition(|byte| *byte != 0).unwrap();
    log[last - 4] ^= 4;
    cluster.disks[at] = own;
    cluster.open(at);
    while matches!(cluster.node(at).status().phase, Phase::Loading { .. }) {
        cluster.run_ms(1);
    }
    assert_eq!(cluster.node(at).status().phase, Phase::Repairing);
    cluster.run_ms(20_000);
    assert_eq!(cluster.node(at).status().phase, Phase::Serving);
}

#[test]
fn a_copy_of_another_members_directory_is_refused() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.leader();
    cluster.run_ms(3_000);
    cluster.kill(2);
    cluster.disks[2] = cluster.disks[0].clone();
    cluster.open(2);
    cluster.run_ms(100);
    let Some(HaltReason::Foreign { what }) = &cluster.halted[2] else { panic!("{:?}", cluster.halted[2]) };
    assert_eq!(what, "it belongs to member \"m0\", and \"m2\" is another member");
}

#[test]
fn who_is_to_found_no_cluster_founds_none() {
    let cluster = Cluster::new(1, |config| config.may_found = false);
    assert!(matches!(cluster.halted[0], Some(HaltReason::Foreign { .. })), "{:?}", cluster.halted[0]);
}
