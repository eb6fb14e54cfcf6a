//! Tests membership changes.

use std::time::Duration;

use detcd_core::api::{Request, Response, Status};
use detcd_core::config::CLUSTER_VERSION;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::testing::cluster::{Cluster, id, snapshots_soon};
use detcd_core::{HaltReason, Input, NodeConfig, Readiness, Role};

fn put(cluster: &mut Cluster, at: usize, value: &str) {
    let put = pb::PutRequest { key: "k".into(), value: value.to_owned().into(), ..Default::default() };
    cluster.ask(at, Request::Put(put)).expect("a write");
}

fn value(cluster: &mut Cluster, at: usize) -> String {
    let range = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    let Ok(Response::Range(range)) = cluster.ask(at, Request::Range(range)) else { panic!("it reads alone") };
    range.kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap()).unwrap_or_default()
}

fn add(cluster: &mut Cluster, at: usize, is_learner: bool) -> Result<pb::MemberAddResponse, Status> {
    let new = cluster.nodes.len();
    let request =
        pb::MemberAddRequest { peer_ur_ls: vec![format!("http://m{new}:2380")], is_learner, id: new as u64 + 1 };
    match cluster.ask(at, Request::MemberAdd(request))? {
        Response::MemberAdd(added) => Ok(added),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn remove(cluster: &mut Cluster, at: usize, gone: usize) -> Result<(), Status> {
    cluster.ask(at, Request::MemberRemove(pb::MemberRemoveRequest { id: gone as u64 + 1 })).map(|_| ())
}

fn promote(cluster: &mut Cluster, at: usize, learner: usize) -> Result<(), Status> {
    cluster.ask(at, Request::MemberPromote(pb::MemberPromoteRequest { id: learner as u64 + 1 })).map(|_| ())
}

/// A member joins and is up to date.
pub(crate) fn grow(cluster: &mut Cluster, at: usize) -> usize {
    add(cluster, at, false).expect("it may grow");
    let new = cluster.join(at, |_| {});
    cluster.open(new);
    cluster.run_ms(3_000);
    assert_eq!(cluster.node(new).status().readiness, Readiness::Ready, "{:?}", cluster.node(new).status());
    new
}

fn settled(size: usize, adjust: impl Fn(&mut NodeConfig)) -> (Cluster, usize) {
    let mut cluster = Cluster::new(size, adjust);
    cluster.leader();
    cluster.run_ms(3_000);
    let leader = cluster.leader();
    (cluster, leader)
}

#[test]
fn a_cluster_grows_from_one_to_five_replaces_every_member_and_shrinks_to_one() {
    let (mut cluster, _) = settled(1, snapshots_soon);
    let mut members = vec![0];
    for size in 2..=5 {
        members.push(grow(&mut cluster, members[0]));
        let newest = *members.last().unwrap();
        put(&mut cluster, newest, &format!("{size} members"));
        cluster.run_ms(500);
        for at in &members {
            assert_eq!(value(&mut cluster, *at), format!("{size} members"));
        }
    }
    for old in 0..5 {
        members.push(grow(&mut cluster, *members.last().unwrap()));
        remove(&mut cluster, members[1], old).unwrap();
        assert_eq!(members.remove(0), old);
        cluster.run_ms(3_000);
        assert_eq!(cluster.halted[old], Some(HaltReason::Removed));
        put(&mut cluster, members[0], &format!("without {old}"));
    }
    while members.len() > 1 {
        let gone = members.remove(0);
        remove(&mut cluster, members[0], gone).unwrap();
        cluster.run_ms(3_000);
        put(&mut cluster, members[0], &format!("{} left", members.len()));
    }
    assert_eq!(value(&mut cluster, members[0]), "1 left");
    assert_eq!(remove(&mut cluster, members[0], members[0]), Err(Status::NotEnoughStarted));
}

#[test]
fn a_leader_that_is_removed_transfers_leadership_first_and_nobody_waits_for_an_election() {
    let (mut cluster, leader) = settled(3, |_| {});
    cluster.run_ms(5_000);
    let begun = cluster.now_ms;
    remove(&mut cluster, leader, leader).unwrap();
    cluster.run_ms(200);
    let led =
        |cluster: &Cluster| cluster.nodes.iter().flatten().filter(|node| node.status().role == Role::Leader).count();
    assert!(led(&cluster) == 1 && cluster.now_ms - begun < 900, "it took {} ms", cluster.now_ms - begun);
    assert_eq!(cluster.halted[leader], Some(HaltReason::Removed));
}

#[test]
fn a_leader_whose_removal_only_one_peer_reports_lets_another_member_lead() {
    let (mut cluster, leader) = settled(3, |_| {});
    let reporter = (leader + 1) % 3;
    let follower = (leader + 2) % 3;
    cluster.kill(reporter);
    cluster.input(leader, Input::Removed { by: id(reporter) });
    cluster.run_ms(3_000);
    assert_eq!(cluster.node(follower).status().role, Role::Leader);
    put(&mut cluster, follower, "after the report");
}

#[test]
fn members_that_have_heard_of_their_removal_pass_the_leadership_to_one_that_stays() {
    let (mut cluster, leader) = settled(5, |_| {});
    cluster.sync_ms = 1;
    // Among equals, the lowest ID is the best successor.
    let others: Vec<usize> = (0..5).filter(|at| *at != leader).collect();
    let (leaving, staying) = others.split_at(2);
    let before = cluster.node(leader).status().term.0;
    for at in [leader, leaving[0], leaving[1]] {
        cluster.input(at, Input::Removed { by: id(staying[1]) });
    }
    cluster.run_ms(900);
    assert!(staying.iter().any(|at| cluster.node(*at).status().role == Role::Leader));
    let terms = cluster.node(staying[0]).status().term.0 - before;
    assert!(terms <= 7, "{terms} terms");
}

#[test]
fn two_members_that_have_heard_of_their_removal_pause_between_leadership_transfers() {
    let (mut cluster, leader) = settled(3, |_| {});
    cluster.sync_ms = 1;
    let follower = (leader + 1) % 3;
    let reporter = (leader + 2) % 3;
    cluster.kill(reporter);
    let before = cluster.node(leader).status().term.0;
    for at in [leader, follower] {
        cluster.input(at, Input::Removed { by: id(reporter) });
    }
    cluster.run_ms(4_500);
    let terms = cluster.node(leader).status().term.0 - before;
    assert!((1..=8).contains(&terms), "{terms} terms");
}

#[test]
fn a_member_that_was_removed_while_it_was_down_learns_of_it_and_stays_removed() {
    let (mut cluster, leader) = settled(3, |_| {});
    let gone = (leader + 1) % 3;
    cluster.kill(gone);
    cluster.run_ms(2_000);
    remove(&mut cluster, leader, gone).unwrap();
    for _ in 0..2 {
        cluster.open(gone);
        cluster.run_ms(3_000);
        assert_eq!(cluster.halted[gone], Some(HaltReason::Removed));
    }
    assert_eq!(cluster.node(leader).status().role, Role::Leader, "it disturbed nobody");
}

/// docs/reference/differences.md, "Removed members". Too few of the voters that they know are left to confirm by a
/// majority.
#[test]
fn two_removed_members_do_not_keep_each_other_running() {
    let (mut cluster, leader) = settled(5, |_| {});
    let gone = [1, 2, 3].map(|next| (leader + next) % 5);
    gone[..2].iter().for_each(|at| cluster.kill(*at));
    cluster.run_ms(5_000);
    gone.iter().for_each(|at| remove(&mut cluster, leader, *at).unwrap());
    cluster.run_ms(3_000);
    cluster.kill(gone[2]);
    gone[..2].iter().for_each(|at| cluster.open(*at));
    cluster.run_ms(30_000);
    assert_eq!(gone.map(|at| cluster.halted[at].clone()), [const { Some(HaltReason::Removed) }; 3]);
}

#[test]
fn a_learner_serves_what_it_has_and_is_promoted_when_it_has_caught_up() {
    let (mut cluster, leader) = settled(3, |_| {});
    put(&mut cluster, leader, "v");
    cluster.run_ms(5_000);
    let follower = (leader + 1) % 3;
    let added = add(&mut cluster, follower, true).unwrap();
    assert!(added.member.unwrap().is_learner && added.members.len() == 4);
    assert_eq!(promote(&mut cluster, follower, 3), Err(Status::LearnerNotReady));
    let learner = cluster.join(leader, |_| {});
    assert_eq!(add(&mut cluster, follower, true), Err(Status::TooManyLearners));
    cluster.open(learner);
    cluster.run_ms(3_000);
    assert_eq!(value(&mut cluster, learner), "v");
    let linearizable = pb::RangeRequest { key: "k".into(), ..Default::default() };
    assert_eq!(cluster.ask(learner, Request::Range(linearizable)), Err(Status::NotForLearner));
    promote(&mut cluster, follower, learner).unwrap();
    put(&mut cluster, learner, "promoted");
    assert_eq!(promote(&mut cluster, follower, learner), Err(Status::MemberNotLearner));
    assert_eq!(promote(&mut cluster, follower, 77), Err(Status::MemberNotFound));
}

/// Contract, section 1.4: a learner rejects writes. A joining member learns its role from its first snapshot.
#[test]
fn a_write_at_a_joining_member_waits_until_that_knows_whether_it_is_a_learner() {
    for (is_learner, expected, stored) in [(true, Err(Status::NotForLearner), ""), (false, Ok(()), "v")] {
        let (mut cluster, leader) = settled(3, |_| {});
        add(&mut cluster, leader, is_learner).unwrap();
        let new = cluster.join(leader, |_| {});
        cluster.filter(|kind| usize::from(kind != "snapshot-chunk"));
        cluster.open(new);
        cluster.run_ms(500);
        let put = pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
        let call = cluster.call(new, Request::Put(put));
        cluster.run_ms(500);
        cluster.filter(|_| 1);
        cluster.run_ms(7_000);
        assert_eq!(cluster.answers.remove(&call).map(|answer| answer.map(drop)), Some(expected));
        assert_eq!(value(&mut cluster, leader), stored);
    }
}

/// Contract, section 1.4: a learner serves no watches.
#[test]
fn a_watch_stream_that_was_opened_before_the_first_snapshot_fails_on_a_learner() {
    use detcd_core::{Effect, Input, Instant, Outputs, StreamOp, types::StreamId};

    for is_learner in [true, false] {
        let (mut cluster, leader) = settled(3, |_| {});
        add(&mut cluster, leader, is_learner).unwrap();
        let (new, stream) = (cluster.join(leader, |_| {}), StreamId(1));
        cluster.filter(|kind| usize::from(kind != "snapshot-chunk"));
        cluster.open(new);
        cluster.run_ms(500);
        cluster.input(new, Input::Stream { stream, op: StreamOp::Open });
        cluster.input(new, Input::Stream { stream, op: StreamOp::Credit(1 << 20) });
        cluster.run_ms(500);
        cluster.filter(|_| 1);
        cluster.run_ms(7_000);
        let create = pb::watch_request::RequestUnion::CreateRequest(Default::default());
        let op = StreamOp::Request(pb::WatchRequest { request_union: Some(create) });
        let (now, mut out) = (Instant::from_millis(cluster.now_ms), Outputs::default());
        cluster.nodes[new].as_mut().unwrap().step(now, Input::Stream { stream, op }, &mut out);
        let is_served = out.effects.iter().any(|it| matches!(it, Effect::Push { .. }));
        let fails = out.effects.iter().any(|it| matches!(it, Effect::EndStream { status: Status::NotForLearner, .. }));
        assert_eq!((is_served, fails), (!is_learner, is_learner));
    }
}

#[test]
fn a_learner_with_auto_promotion_requests_its_own_promotion() {
    let (mut cluster, leader) = settled(1, |_| {});
    add(&mut cluster, leader, true).unwrap();
    let learner = cluster.join(leader, |config| config.seeks_promotion = true);
    cluster.open(learner);
    cluster.run_ms(3_000);
    assert!(cluster.node(leader).view().members().all(|member| !member.is_learner));
    put(&mut cluster, learner, "v");
}

#[test]
fn a_change_that_might_cost_the_quorum_is_refused_and_without_the_check_it_is_not() {
    let (mut cluster, leader) = settled(3, |_| {});
    let (follower, down) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(down);
    cluster.run_ms(2_000);
    assert_eq!(remove(&mut cluster, leader, follower), Err(Status::Unhealthy));
    assert_eq!(add(&mut cluster, follower, false).map(|_| ()), Err(Status::Unhealthy));
    cluster.open(down);
    cluster.run_ms(2_000);
    // It never starts.
    add(&mut cluster, follower, false).unwrap();
    assert_eq!(add(&mut cluster, follower, false).map(|_| ()), Err(Status::MemberExists));
    remove(&mut cluster, follower, 3).unwrap();

    let (mut lax, leader) = settled(3, |config| config.strict_reconfiguration = false);
    lax.kill((leader + 2) % 3);
    lax.run_ms(2_000);
    remove(&mut lax, leader, (leader + 1) % 3).unwrap();

    // The check is that of the member that is asked.
    let (mut mixed, leader) = settled(3, |_| {});
    let (lenient, down) = ((leader + 1) % 3, (leader + 2) % 3);
    mixed.kill(lenient);
    mixed.config_mut(lenient).strict_reconfiguration = false;
    mixed.open(lenient);
    mixed.run_ms(2_000);
    mixed.kill(down);
    mixed.run_ms(2_000);
    assert_eq!(add(&mut mixed, leader, false).map(|_| ()), Err(Status::Unhealthy));
    add(&mut mixed, lenient, false).unwrap();
}

/// The shim reports a link again when its own connection replaces the one that the peer has opened.
#[test]
fn a_second_connection_does_not_delay_a_change_but_an_interruption_does() {
    for (reports, expected) in [([true, true], Ok(())), ([false, true], Err(Status::Unhealthy))] {
        let (mut cluster, leader) = settled(3, |config| config.healthy_after = Duration::from_secs(5));
        let peer = id((leader + 1) % 3);
        cluster.input(leader, Input::Link { peer, up: true });
        cluster.run_ms(5_100);
        for up in reports {
            cluster.input(leader, Input::Link { peer, up });
        }
        assert_eq!(add(&mut cluster, leader, false).map(|_| ()), expected, "after {reports:?}");
    }
}

#[test]
fn a_member_that_missed_all_changes_follows_those_that_it_does_not_know() {
    let (mut cluster, leader) = settled(5, snapshots_soon);
    let lags = (leader + 1) % 5;
    cluster.kill(lags);
    cluster.run_ms(1_000);
    let others: Vec<usize> = (0..5).filter(|at| *at != lags).collect();
    let mut at = leader;
    for old in others {
        let new = grow(&mut cluster, at);
        at = new;
        remove(&mut cluster, at, old).unwrap();
        cluster.run_ms(3_000);
    }
    put(&mut cluster, at, "new");
    cluster.open(lags);
    cluster.run_ms(5_000);
    assert_eq!(value(&mut cluster, lags), "new");
}

#[test]
fn one_that_joins_may_die_at_any_moment() {
    for dies_after_ms in 0..60 {
        let (mut cluster, leader) = settled(1, snapshots_soon);
        put(&mut cluster, leader, "v");
        add(&mut cluster, leader, false).unwrap();
        let new = cluster.join(leader, |_| {});
        cluster.open(new);
        cluster.run_ms(dies_after_ms);
        cluster.kill(new);
        cluster.run_ms(100);
        cluster.open(new);
        cluster.run_ms(5_000);
        assert_eq!(value(&mut cluster, new), "v", "after {dies_after_ms} ms");
        put(&mut cluster, new, "w");
    }
}

#[test]
fn a_sole_member_that_restarts_has_the_vote_of_one_that_never_got_anything() {
    let (mut cluster, leader) = settled(1, |_| {});
    add(&mut cluster, leader, false).unwrap();
    cluster.kill(leader);
    cluster.open(leader);
    cluster.run_ms(1_000);
    let new = cluster.join(leader, |_| {});
    cluster.open(new);
    cluster.leader();
    cluster.run_ms(3_000);
    put(&mut cluster, new, "v");
}

#[test]
fn addresses_change_and_two_members_never_share_one() {
    let (mut cluster, leader) = settled(3, |_| {});
    let update =
        |id: u64, url: &str| Request::MemberUpdate(pb::MemberUpdateRequest { id, peer_ur_ls: vec![url.to_string()] });
    assert_eq!(cluster.ask(leader, update(1, "http://m1:2380")), Err(Status::PeerUrlExists));
    assert_eq!(cluster.ask(leader, update(9, "http://new:2380")), Err(Status::MemberNotFound));
    let Ok(Response::MemberUpdate(updated)) = cluster.ask(leader, update(1, "http://new:2380")) else { panic!() };
    assert_eq!(updated.members[0].peer_ur_ls, ["http://new:2380"]);
}

#[test]
fn two_changes_at_once_are_made_one_after_the_other() {
    let (mut cluster, leader) = settled(3, |_| {});
    let adding = |id: u64| {
        let peer_ur_ls = vec![format!("http://n{id}:2380")];
        Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls, is_learner: id == 5, id })
    };
    let calls = [(leader, 4), ((leader + 1) % 3, 5)].map(|(at, id)| cluster.call(at, adding(id)));
    cluster.run_ms(1_000);
    for call in calls {
        assert!(cluster.answers[&call].is_ok(), "{:?}", cluster.answers[&call]);
    }
}

#[test]
fn members_of_an_older_version_are_not_asked_for_what_they_do_not_know() {
    let (mut cluster, leader) = settled(3, |config| config.version = 2);
    assert_eq!(add(&mut cluster, leader, false).map(|_| ()), Err(Status::NotCapable));
}

#[test]
fn a_leader_that_has_yet_to_apply_the_cluster_version_does_not_refuse_a_change() {
    let (mut cluster, _) = settled(3, |config| config.version = 2);
    for at in 0..3 {
        cluster.kill(at);
        cluster.config_mut(at).version = CLUSTER_VERSION;
    }
    (0..2).for_each(|at| cluster.open(at));
    let leader = cluster.leader();
    cluster.run_ms(3_000);
    cluster.held[leader] = true;
    cluster.open(2);
    cluster.run_ms(500);
    let follower = 1 - leader;
    assert_eq!([leader, follower].map(|at| cluster.node(at).view().version()), [2, CLUSTER_VERSION]);

    let request = pb::MemberAddRequest { peer_ur_ls: vec!["http://m3:2380".into()], is_learner: true, id: 4 };
    let call = cluster.call(follower, Request::MemberAdd(request));
    cluster.run_ms(100);
    assert_eq!(cluster.answers.get(&call), None);
    cluster.held[leader] = false;
    cluster.release(leader, cluster.withheld[leader].len());
    cluster.run_ms(1_000);
    assert!(cluster.answers[&call].is_ok(), "{:?}", cluster.answers[&call]);
}

#[test]
fn a_founder_that_never_came_can_be_removed_whatever_it_would_know() {
    for (asked, never_came, version) in [(0, 2, 1), (1, 0, 3)] {
        let mut cluster = Cluster::new(3, snapshots_soon);
        cluster.kill(never_came);
        cluster.disks[never_came].clear();
        cluster.leader();
        cluster.run_ms(3_000);
        remove(&mut cluster, asked, never_came).unwrap();
        cluster.run_ms(1_000);
        grow(&mut cluster, asked);
        put(&mut cluster, asked, "v");

        // It comes after all.
        cluster.config_mut(never_came).version = version;
        cluster.open(never_came);
        cluster.run_ms(10_000);
        assert_eq!(cluster.halted[never_came], Some(HaltReason::Removed));
        put(&mut cluster, asked, "w");
    }
}

#[test]
fn a_member_that_died_before_all_had_met_comes_back_with_an_older_program_and_changes_nothing() {
    let mut cluster = Cluster::new(3, |config| config.version = 1);
    let leader = cluster.leader();
    put(&mut cluster, leader, "of three");
    cluster.run_ms(1_000);
    let gone = (leader + 1) % 3;
    let left: Vec<usize> = (0..3).filter(|at| *at != gone).collect();
    (0..3).for_each(|at| cluster.kill(at));
    for at in &left {
        cluster.config_mut(*at).version = CLUSTER_VERSION;
        cluster.open(*at);
    }
    cluster.leader();
    cluster.run_ms(3_000);
    remove(&mut cluster, left[0], gone).unwrap();
    cluster.run_ms(3_000);
    assert!(left.iter().all(|at| cluster.node(*at).view().version() == CLUSTER_VERSION));
    put(&mut cluster, left[1], "of two");

    // No peer notifies it of its removal, and it cannot detect that by itself.
    cluster.tells_removed = false;
    cluster.kill(left[0]);
    cluster.open(gone);
    cluster.run_ms(20_000);
    assert_eq!(value(&mut cluster, gone), "of three");
    let status = cluster.node(left[1]).status();
    assert_eq!((status.leader.0, cluster.node(gone).status().leader.0), (0, 0), "the two of them elect nobody");
    cluster.open(left[0]);
    cluster.leader();
    put(&mut cluster, left[0], "of two again");
    assert_eq!(value(&mut cluster, gone), "of three");
}

#[test]
fn a_silent_member_is_not_removed_while_another_one_knows_no_changes() {
    let mut cluster = Cluster::new(3, |config| config.version = 1);
    let leader = cluster.leader();
    cluster.kill(leader);
    cluster.config_mut(leader).version = CLUSTER_VERSION;
    cluster.open(leader);
    cluster.leader();
    cluster.kill((leader + 1) % 3);
    cluster.run_ms(5_000);
    assert_eq!(remove(&mut cluster, leader, (leader + 1) % 3), Err(Status::NotCapable));
}

#[test]
fn two_of_five_members_that_are_lost_during_an_upgrade_are_removed_one_after_the_other() {
    let (mut cluster, _) = settled(5, |config| config.version = 2);
    for at in 0..5 {
        cluster.kill(at);
        cluster.config_mut(at).version = CLUSTER_VERSION;
    }
    (0..3).for_each(|at| cluster.open(at));
    cluster.leader();
    for gone in [4, 3] {
        remove(&mut cluster, 0, gone).unwrap();
    }
    cluster.run_ms(3_000);
    assert_eq!(cluster.node(0).view().version(), CLUSTER_VERSION);
}
