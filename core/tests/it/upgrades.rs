//! Tests how members agree on the cluster version: at bootstrap, in a held upgrade, and with a binary that is too old.

use detcd_core::api::{Caller, Request, Response, Status};
use detcd_core::config::CLUSTER_VERSION;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::testing::cluster::Cluster;
use detcd_core::{HaltReason, Mark, NodeConfig, Readiness};

use crate::voters::restart_empty;

fn versions(cluster: &Cluster) -> Vec<u64> {
    cluster.nodes.iter().flatten().map(|node| node.view().version()).collect()
}

fn restart(cluster: &mut Cluster, at: usize, version: u64, holds: bool) {
    cluster.kill(at);
    let config = cluster.config_mut(at);
    (config.version, config.holds_version) = (version, holds);
    cluster.open(at);
    cluster.run_ms(5_000);
}

fn finalize(cluster: &mut Cluster, at: usize) -> Result<(), Status> {
    let action = pb::downgrade_request::DowngradeAction::Cancel.into();
    cluster.ask(at, Request::Downgrade(pb::DowngradeRequest { action, version: String::new() })).map(drop)
}

fn status(cluster: &mut Cluster, at: usize) -> pb::StatusResponse {
    let Ok(Response::Status(status)) = cluster.ask(at, Request::Status(pb::StatusRequest {})) else { panic!() };
    status
}

pub(crate) fn with_client_urls(config: &mut NodeConfig) {
    config.client_urls = vec![format!("http://m{}:2379", config.node_id)];
}

/// Starts three members of `version`, of which the last one never runs if `absent` is set.
fn started(version: u64, absent: bool) -> Cluster {
    let mut cluster = Cluster::new(3, |config| {
        with_client_urls(config);
        config.version = version;
    });
    if absent {
        cluster.kill(2);
        cluster.disks[2].clear();
    }
    cluster.leader();
    cluster.run_ms(3_000);
    cluster
}

#[test]
fn a_held_upgrade_is_rolled_back_repeated_and_finalized_at_any_member() {
    for (old, asked) in [(1, 0), (2, 1), (3, 2), (4, 0)] {
        let mut cluster = started(old, false);
        for (version, holds) in [(CLUSTER_VERSION, true), (old, false), (CLUSTER_VERSION, true)] {
            (0..3).for_each(|at| restart(&mut cluster, at, version, holds));
            assert_eq!(versions(&cluster), [old; 3]);
        }
        let held = status(&mut cluster, asked);
        let version = env!("CARGO_PKG_VERSION").into();
        let expected =
            pb::DetcdStatus { version, cluster_version: old, supported_version: CLUSTER_VERSION, ..Default::default() };
        assert_eq!(held.detcd, Some(Box::new(expected)));
        assert!(held.downgrade_info.unwrap().enabled);
        finalize(&mut cluster, asked).unwrap();
        assert_eq!(cluster.node(asked).view().version(), CLUSTER_VERSION);
        (0..3).for_each(|at| restart(&mut cluster, at, CLUSTER_VERSION, true));
        assert_eq!(versions(&cluster), [CLUSTER_VERSION; 3]);
        assert_eq!(status(&mut cluster, asked).downgrade_info, Some(Box::default()));
    }
}

#[test]
fn one_member_holds_the_version_whichever_member_leads() {
    for holder in 0..3 {
        let mut cluster = started(3, false);
        (0..3).for_each(|at| restart(&mut cluster, at, CLUSTER_VERSION, at == holder));
        assert_eq!(versions(&cluster), [3; 3]);
        assert!((0..3).all(|at| status(&mut cluster, at).downgrade_info.unwrap().enabled));
        restart(&mut cluster, holder, CLUSTER_VERSION, false);
        assert_eq!(versions(&cluster), [CLUSTER_VERSION; 3]);
    }
}

#[test]
fn finalizing_fails_while_a_member_is_older_or_down_and_the_hold_remains() {
    let mut cluster = started(1, false);
    (0..2).for_each(|at| restart(&mut cluster, at, CLUSTER_VERSION, true));
    restart(&mut cluster, 2, 3, false);
    assert_eq!(finalize(&mut cluster, 0), Err(Status::NotFinalized));
    restart(&mut cluster, 2, CLUSTER_VERSION, true);
    cluster.kill(2);
    cluster.run_ms(5_000);
    assert_eq!(finalize(&mut cluster, 0), Err(Status::NotFinalized));
    restart(&mut cluster, 2, CLUSTER_VERSION, true);
    assert_eq!(versions(&cluster), [1; 3]);
}

#[test]
fn a_new_cluster_has_no_version_to_hold() {
    let mut cluster = Cluster::new(3, |config| config.holds_version = true);
    cluster.leader();
    cluster.run_ms(1_000);
    assert_eq!(versions(&cluster), [CLUSTER_VERSION; 3]);
}

#[test]
fn a_founding_quorum_agrees_on_a_version_and_before_version_6_the_late_member_still_votes() {
    let mut cluster = started(5, true);
    assert_eq!(versions(&cluster), [5; 2]);
    cluster.ask(0, Request::RoleAdd(pb::AuthRoleAddRequest { name: "root".into() })).unwrap();
    cluster.kill(0);
    cluster.open(2);
    cluster.leader();
    assert_eq!(cluster.node(1).view().founding(), 0);
    cluster.open(0);
    cluster.run_ms(10_000);
    assert!((0..3).all(|at| cluster.node(at).view().founding() != 0));
}

#[test]
fn a_founding_quorum_agrees_on_the_lowest_version_that_it_hears() {
    let mut cluster = Cluster::new(3, |config| config.version = config.node_id.0 + 2);
    cluster.kill(2);
    cluster.leader();
    cluster.run_ms(3_000);
    assert_eq!(versions(&cluster), [3; 2]);
}

#[test]
fn an_upgrade_waits_for_a_member_that_is_down_unless_it_has_never_served() {
    for (never_came, expected) in [(false, 1), (true, CLUSTER_VERSION)] {
        let mut cluster = started(1, never_came);
        (0..3).for_each(|at| cluster.kill(at));
        (0..2).for_each(|at| restart(&mut cluster, at, CLUSTER_VERSION, false));
        assert_eq!(versions(&cluster), [expected; 2]);
    }
}

#[test]
fn a_late_member_that_leads_does_not_lock_out_an_older_one_that_is_down() {
    let mut cluster = started(1, true);
    cluster.kill(1);
    [0, 2].into_iter().for_each(|at| restart(&mut cluster, at, CLUSTER_VERSION, false));
    let leader = cluster.leader();
    cluster.ask(leader, Request::MoveLeader(pb::MoveLeaderRequest { target_id: 3 })).unwrap();
    cluster.run_ms(5_000);
    assert_eq!((cluster.leader(), versions(&cluster)), (2, vec![1; 2]));
}

#[test]
fn a_new_cluster_agrees_without_a_member_that_died_right_after_its_start() {
    let mut cluster = Cluster::new(3, with_client_urls);
    let leader = cluster.leader();
    cluster.run_ms(20);
    cluster.kill(leader);
    cluster.run_ms(8_000);
    assert_eq!(versions(&cluster), [CLUSTER_VERSION; 2]);
}

#[test]
fn a_member_that_replaces_its_directory_learns_that_it_is_too_old() {
    let mut cluster = started(CLUSTER_VERSION, false);
    cluster.config_mut(2).version = 4;
    restart_empty(&mut cluster, 2, true);
    cluster.run_ms(5_000);
    assert!(matches!(cluster.halted[2], Some(HaltReason::TooOld { .. })), "{:?}", cluster.halted[2]);
}

#[test]
fn a_late_founder_waits_for_its_binding_if_the_version_rises_during_its_corruption_check() {
    let mut cluster = Cluster::unopened(3, with_client_urls);
    cluster.open(0);
    cluster.open(1);
    let follower = 1 - cluster.leader();
    cluster.run_ms(50);
    // The entry that raises the version can only commit with the late founder.
    cluster.held[follower] = true;
    cluster.run_ms(3_000);
    assert!(!versions(&cluster).contains(&CLUSTER_VERSION));
    cluster.holds_hashes = true;
    cluster.config_mut(2).compares_itself = true;
    cluster.open(2);
    cluster.run_ms(500);
    assert_eq!(cluster.node(2).view().version(), CLUSTER_VERSION);
    assert!(!cluster.hashing.is_empty(), "the check began below that version");

    cluster.holds_hashes = false;
    cluster.release_hashes();
    cluster.run_ms(500);
    assert_eq!(cluster.node(2).status().readiness, Readiness::CatchingUp);

    cluster.held[follower] = false;
    cluster.release(follower, cluster.withheld[follower].len());
    cluster.run_ms(5_000);
    assert_eq!(cluster.node(2).status().readiness, Readiness::Ready);
}

#[test]
fn a_late_member_that_is_too_old_learns_it_from_its_peers_and_halts() {
    let mut cluster = started(CLUSTER_VERSION, true);
    restart(&mut cluster, 2, 4, false);
    let reason = cluster.halted[2].as_ref().map(HaltReason::to_string).unwrap_or_default();
    let expected = format!("the cluster version is {CLUSTER_VERSION}, and this binary supports up to 4");
    assert!(reason.contains(&expected), "{reason}");
    assert!((0..2).any(|at| cluster.marked(at, Mark::OlderMember)));
    restart(&mut cluster, 2, CLUSTER_VERSION, false);
    assert_eq!(versions(&cluster), [CLUSTER_VERSION; 3]);
}

#[test]
fn a_member_that_is_too_old_applies_nothing_of_the_newer_version() {
    let mut cluster = started(CLUSTER_VERSION, false);
    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    let Ok(Response::Put(put)) = cluster.ask(0, Request::Put(put)) else { panic!("no write") };
    cluster.run_ms(1_000);
    (0..3).for_each(|at| cluster.kill(at));
    cluster.config_mut(0).version = CLUSTER_VERSION - 1;
    cluster.open(0);
    cluster.run_ms(1_000);
    assert!(matches!(cluster.halted[0], Some(HaltReason::TooOld { .. })), "{:?}", cluster.halted[0]);
    assert!(cluster.node(0).view().revision() < put.header.unwrap().revision);
}

#[test]
fn a_checkpoint_of_a_newer_format_starts_no_repair() {
    let mut cluster = started(CLUSTER_VERSION, false);
    cluster.kill(0);
    let (_, file) = cluster.disks[0].iter_mut().find(|(name, _)| name.ends_with(".ckpt")).unwrap();
    let is_checksum = |end: &usize| file[*end..][..4] == crc32c::crc32c(&file[..*end]).to_le_bytes();
    let magic = file.windows(7).position(|bytes| bytes == b"detcdck").unwrap();
    let end = (magic..).find(is_checksum).unwrap();
    file[magic + 7] = b'z';
    let checksum = crc32c::crc32c(&file[..end]);
    file[end..][..4].copy_from_slice(&checksum.to_le_bytes());
    let before = cluster.disks[0].clone();
    cluster.open(0);
    cluster.run_ms(1_000);
    assert!(matches!(cluster.halted[0], Some(HaltReason::TooOld { .. })), "{:?}", cluster.halted[0]);
    assert!(cluster.disks[0] == before);
}

#[test]
fn a_learner_makes_its_own_round_trip_through_the_leader_but_none_for_clients() {
    let mut cluster = started(CLUSTER_VERSION, false);
    cluster.run_ms(5_000);
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://m4:2380".into()], is_learner: true, id: 4 };
    cluster.ask(0, Request::MemberAdd(add)).unwrap();
    let learner = cluster.join(0, |_| {});
    cluster.open(learner);
    cluster.run_ms(3_000);
    let read = || Request::AuthStatus(pb::AuthStatusRequest {});
    assert_eq!(cluster.ask(learner, read()), Err(Status::NotForLearner));
    cluster.caller = Caller::Member;
    cluster.ask(learner, read()).unwrap();
    cluster.filter(|kind| usize::from(kind != "forward-read-index"));
    assert_eq!(cluster.ask(learner, read()), Err(Status::Timeout));
}

#[test]
fn the_version_does_not_rise_behind_the_addition_of_a_member_that_was_not_asked() {
    let mut cluster = Cluster::new(1, |config| {
        with_client_urls(config);
        config.version = CLUSTER_VERSION - 1;
    });
    cluster.run_ms(3_000);
    restart(&mut cluster, 0, CLUSTER_VERSION, true);
    cluster.held[0] = true;
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://m2:2380".into()], is_learner: true, id: 2 };
    cluster.call(0, Request::MemberAdd(add));
    assert!(finalize(&mut cluster, 0).is_err());
    cluster.held[0] = false;
    cluster.release(0, cluster.withheld[0].len());
    cluster.run_ms(1_000);
    assert_eq!(cluster.node(0).view().members().count(), 2);
    assert_eq!(versions(&cluster), [CLUSTER_VERSION - 1]);
}

#[test]
fn a_member_that_has_not_applied_auth_enable_lets_no_anonymous_client_finalize() {
    let mut cluster = started(4, false);
    (0..3).for_each(|at| restart(&mut cluster, at, CLUSTER_VERSION, true));
    let leader = cluster.leader();
    let lags = (leader + 1) % 3;
    let paused = cluster.nodes[lags].take();
    let add = Request::UserAdd(pb::AuthUserAddRequest { name: "root".into(), ..Default::default() });
    let grant = Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() });
    for request in [add, grant, Request::AuthEnable(pb::AuthEnableRequest {})] {
        cluster.ask(leader, request).unwrap();
    }
    cluster.filter(|kind| usize::from(kind != "append"));
    cluster.nodes[lags] = paused;
    let action = pb::downgrade_request::DowngradeAction::Cancel.into();
    let call = cluster.call(lags, Request::Downgrade(pb::DowngradeRequest { action, version: String::new() }));
    cluster.run_ms(500);
    cluster.filter(|_| 1);
    cluster.run_ms(5_000);
    assert!(cluster.answers[&call].is_err());
    assert_eq!(versions(&cluster), [4; 3]);
}

#[test]
fn a_restarted_member_that_has_not_heard_of_the_hold_still_finalizes() {
    let mut cluster = started(4, false);
    (0..3).for_each(|at| restart(&mut cluster, at, CLUSTER_VERSION, true));
    let asked = (cluster.leader() + 1) % 3;
    cluster.kill(asked);
    cluster.config_mut(asked).holds_version = false;
    cluster.filter(|_| 0);
    cluster.open(asked);
    cluster.run_ms(200);
    let action = pb::downgrade_request::DowngradeAction::Cancel.into();
    let call = cluster.call(asked, Request::Downgrade(pb::DowngradeRequest { action, version: String::new() }));
    cluster.run_ms(10);
    cluster.filter(|_| 1);
    cluster.run_ms(7_000);
    assert!(cluster.answers[&call].is_ok(), "{:?}", cluster.answers[&call]);
    assert_eq!(versions(&cluster), [CLUSTER_VERSION; 3]);
}
