//! Tests a disk that was rolled back to an earlier state, for example by restoring a machine image. The member cannot
//! detect that it lost acknowledged entries, and may help elect a leader that also lacks them. The loss must then be
//! reported as soon as a member that has those entries returns.

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::{CompactionRequest, MoveLeaderRequest, PutRequest, RangeRequest};
use detcd_core::testing::cluster::{Cluster, id, snapshots_soon};
use detcd_core::{HaltReason, Mark, NodeConfig, PeerRejection, seed};

/// After this long, a member's commit index is durable and survives a restart.
const TICK_MS: u64 = 150;

pub(crate) fn put(key: &str) -> Request {
    Request::Put(PutRequest { key: key.to_owned().into(), ..PutRequest::default() })
}

pub(crate) fn has_diverged(cluster: &Cluster, at: usize) -> bool {
    matches!(cluster.halted[at], Some(HaltReason::Diverged { .. }))
}

pub(crate) fn has(cluster: &mut Cluster, at: usize, key: &str) -> bool {
    let range = RangeRequest { key: key.to_owned().into(), serializable: true, ..RangeRequest::default() };
    let Ok(Response::Range(found)) = cluster.ask(at, Request::Range(range)) else { panic!("it serves") };
    found.count == 1
}

#[test]
fn a_leader_notices_that_a_disk_is_old() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    let old = (leader + 1) % 3;
    let image = cluster.disks[old].clone();
    cluster.ask(leader, put("k")).expect("a write");
    cluster.run_ms(TICK_MS);
    cluster.kill(old);
    cluster.disks[old] = image;
    cluster.open(old);
    cluster.run_ms(3_000);
    assert!(matches!(cluster.halted[old], Some(HaltReason::LostAcknowledged { .. })), "{:?}", cluster.halted[old]);
    assert!(has(&mut cluster, leader, "k"));
}

#[test]
fn who_knows_what_was_lost_over_an_old_disk_keeps_it_and_says_so() {
    for snapshots in [false, true] {
        let adjust = if snapshots { snapshots_soon } else { |_: &mut _| {} };
        let mut cluster = Cluster::new(3, adjust);
        let knows = cluster.leader();
        let (old, behind) = ((knows + 1) % 3, (knows + 2) % 3);
        let image = cluster.disks[old].clone();
        cluster.kill(behind);
        cluster.ask(knows, put("k")).expect("a write");
        cluster.run_ms(TICK_MS);
        cluster.kill(old);
        cluster.kill(knows);
        cluster.disks[old] = image;
        cluster.open(old);
        cluster.open(behind);
        let leader = cluster.leader();
        for n in 0..50 {
            cluster.ask(leader, put(&format!("later {n}"))).expect("a write");
        }
        assert!(!has(&mut cluster, leader, "k"), "nobody there can know it");

        cluster.open(knows);
        cluster.run_ms(5_000);
        assert!(has_diverged(&cluster, knows), "{:?}", cluster.halted[knows]);
        (0..3).filter(|at| *at != knows).for_each(|at| cluster.ask(at, put("on")).map(drop).expect("a write"));
        (0..3).for_each(|at| cluster.kill(at));
        cluster.open(knows);
        cluster.run_ms(TICK_MS);
        assert!(has(&mut cluster, knows, "k") && !has(&mut cluster, knows, "later 1"));
    }
}

#[test]
fn an_old_disk_elects_nobody_while_the_holder_of_its_lost_write_runs() {
    let mut cluster = Cluster::new(3, |_| {});
    let holder = cluster.leader();
    let old = (holder + 1) % 3;
    let behind = (holder + 2) % 3;
    cluster.run_ms(3_000);
    let image = cluster.disks[old].clone();
    cluster.kill(behind);
    cluster.ask(holder, put("k")).expect("a write");
    cluster.run_ms(TICK_MS);
    cluster.kill(old);
    cluster.kill(holder);
    cluster.disks[old] = image;
    cluster.config_mut(holder).election_timeout *= 5;
    (0..3).for_each(|at| cluster.open(at));
    cluster.run_ms(12_000);
    assert_eq!(cluster.leader(), holder);
    assert!((0..3).all(|at| has(&mut cluster, at, "k")));
}

fn write(cluster: &mut Cluster, prefix: &str, count: usize) {
    let leader = cluster.leader();
    for n in 0..count {
        cluster.call(leader, put(&format!("{prefix} {n}")));
        cluster.run_ms(10);
    }
    cluster.run_ms(TICK_MS);
}

/// Rolls back all disks. That of member 2, which stays down, is newer by so many elections, 60 writes and a compaction.
fn with_a_newer_disk(adjust: fn(&mut NodeConfig), elections: usize) -> Cluster {
    let mut cluster = Cluster::new(3, adjust);
    write(&mut cluster, "common", 1);
    let images = cluster.disks.clone();
    for _ in 0..elections {
        (0..3).for_each(|at| cluster.kill(at));
        (0..3).for_each(|at| cluster.open(at));
        cluster.leader();
    }
    write(&mut cluster, "lost", 60);
    cluster.ask(2, Request::Compact(CompactionRequest { revision: 50, physical: true })).expect("compacted");
    cluster.run_ms(TICK_MS);
    (0..3).for_each(|at| cluster.kill(at));
    for (at, image) in images.into_iter().enumerate().take(2) {
        cluster.disks[at] = image;
        cluster.open(at);
    }
    cluster
}

/// Its term is lower than the quorum's, the same or higher. Its log is longer or shorter, and may be compacted.
#[test]
fn a_newer_disk_halts_without_disturbing_the_quorum() {
    for adjust in [snapshots_soon, |_: &mut _| {}] {
        for elections in 0..4 {
            for writes in [1, 150] {
                let mut cluster = with_a_newer_disk(adjust, elections);
                write(&mut cluster, "later", writes);
                let term = cluster.node(0).status().term;
                cluster.open(2);
                cluster.run_ms(10);
                let read = cluster.call(2, Request::Range(RangeRequest { key: "k".into(), ..Default::default() }));
                cluster.run_ms(3_000);
                let case = format!("{elections} elections, {writes} writes");
                assert!(has_diverged(&cluster, 2), "{case}: {:?}", cluster.halted[2]);
                assert!(!matches!(cluster.answers.get(&read), Some(Ok(_))), "{case}");
                assert_eq!(cluster.node(0).status().term, term, "{case}");
                cluster.ask(0, put("on")).expect(&case);
            }
        }
    }
}

#[test]
fn a_newer_disk_is_not_overwritten_by_a_quorum_that_has_compacted_its_log_and_its_keys() {
    let mut cluster = with_a_newer_disk(snapshots_soon, 0);
    // More entries than there are recent digests.
    for _ in 0..12 {
        let leader = cluster.leader();
        (0..400).for_each(|_| _ = cluster.call(leader, put("later")));
    }
    let revision = cluster.node(0).view().revision();
    cluster.ask(0, Request::Compact(CompactionRequest { revision, physical: true })).expect("compacted");
    cluster.open(2);
    cluster.run_ms(3_000);
    assert!(has_diverged(&cluster, 2), "{:?}", cluster.halted[2]);
}

#[test]
fn one_peers_conflict_stops_nobody_and_the_third_member_decides() {
    for adjust in [snapshots_soon, |_: &mut _| {}] {
        for elections in 0..4 {
            let mut cluster = with_a_newer_disk(adjust, elections);
            write(&mut cluster, "later", 3);
            cluster.kill(1);
            cluster.run_ms(3_000);
            cluster.open(2);
            cluster.run_ms(10_000);
            assert_eq!(cluster.halted, [None, None, None]);
            let rejection = cluster.node(2).status().unheard;
            assert!(matches!(rejection, Some((_, PeerRejection::LostHistory))), "{elections}: {rejection:?}");
            cluster.open(1);
            cluster.run_ms(10_000);
            assert!(has_diverged(&cluster, 2), "{elections}: {:?}", cluster.halted);
            cluster.ask(0, put("on")).expect("there is no alarm");
            assert!(has(&mut cluster, 0, "later 1") && has(&mut cluster, 1, "later 1"));
        }
    }
}

#[test]
fn a_conflict_ends_when_the_member_gets_a_disk_without_it() {
    let mut earlier = Cluster::new(3, |_| {});
    write(&mut earlier, "common", 1);
    let common = earlier.disks.remove(2);
    let mut cluster = with_a_newer_disk(|_| {}, 0);
    write(&mut cluster, "later", 1);
    cluster.open(2);
    cluster.run_ms(1_000);
    assert!(has_diverged(&cluster, 2));
    cluster.kill(2);
    cluster.disks[2] = common;
    cluster.open(2);
    cluster.run_ms(5_000);
    assert!(has(&mut cluster, 2, "later 0"));
    expect_no_report(&cluster, &[0, 1, 2]);
}

#[test]
fn a_member_halts_although_it_has_lost_the_point_for_which_it_was_challenged() {
    let mut earlier = Cluster::new(3, |_| {});
    write(&mut earlier, "common", 1);
    write(&mut earlier, "lost", 30);
    let mut cluster = with_a_newer_disk(|_| {}, 0);
    write(&mut cluster, "later", 150);
    // Without this follower, the leader's challenge stays open.
    let follower = 1 - cluster.leader();
    cluster.kill(follower);
    cluster.open(2);
    cluster.run_ms(2 * TICK_MS);
    cluster.kill(2);
    cluster.disks[2] = earlier.disks.remove(2);
    cluster.open(2);
    cluster.run_ms(TICK_MS);
    cluster.open(follower);
    cluster.run_ms(5_000);
    assert!(has_diverged(&cluster, 2), "{:?}", cluster.halted);
}

/// Returns a cluster whose member 2 has halted with another history.
fn with_a_diverged_member() -> Cluster {
    let mut cluster = with_a_newer_disk(|_| {}, 0);
    write(&mut cluster, "later", 1);
    expect_no_report(&cluster, &[0, 1]);
    cluster.track_durability();
    cluster.open(2);
    cluster.run_ms(1_000);
    assert!(has_diverged(&cluster, 2));
    cluster.kill(2);
    cluster
}

fn is_report(file: &str) -> bool {
    file.starts_with("member/wal/diverged-peer-")
}

fn expect_report(cluster: &Cluster, members: &[usize]) {
    for at in members {
        assert_eq!(cluster.node(*at).status().diverged_peer, Some(id(2)), "member {at}");
    }
}

fn expect_no_report(cluster: &Cluster, members: &[usize]) {
    for at in members {
        assert_eq!(cluster.node(*at).status().diverged_peer, None, "member {at}");
        assert!(!cluster.disks[*at].keys().any(|file| is_report(file)), "member {at}");
    }
}

/// docs/reference/recovery.md, "Members whose data differs".
#[test]
fn the_survivors_report_a_diverged_member_across_power_losses_until_it_is_removed() {
    let mut cluster = with_a_diverged_member();
    expect_report(&cluster, &[0, 1]);
    for at in [0, 1] {
        cluster.lose_power(at, |_| false);
    }
    for at in [0, 1] {
        cluster.open(at);
        cluster.run_ms(3_000);
        expect_report(&cluster, &[at]);
    }
    write(&mut cluster, "on", 3);
    cluster.run_ms(60_000);
    expect_report(&cluster, &[0, 1]);
    crate::membership::remove(&mut cluster, 0, 2).expect("two members remain");
    cluster.run_ms(2_000);
    expect_no_report(&cluster, &[0, 1]);
}

#[test]
fn a_report_on_one_disk_reaches_the_other_survivor_whichever_leads() {
    for forgetful in [0, 1] {
        let mut cluster = with_a_diverged_member();
        (0..2).for_each(|at| cluster.kill(at));
        cluster.disks[forgetful].retain(|file, _| !is_report(file));
        cluster.track_durability();
        (0..2).for_each(|at| cluster.open(at));
        cluster.leader();
        cluster.run_ms(2_000);
        expect_report(&cluster, &[0, 1]);
    }
}

#[test]
fn a_survivor_with_a_full_disk_reports_at_once_and_saves_that_later() {
    let mut cluster = with_a_newer_disk(|_| {}, 0);
    write(&mut cluster, "later", 1);
    let follower = 1 - cluster.leader();
    cluster.full[follower] = true;
    cluster.open(2);
    cluster.run_ms(3_000);
    expect_report(&cluster, &[0, 1]);
    cluster.full[follower] = false;
    cluster.run_ms(2_000);
    assert!(cluster.disks[follower].keys().any(|file| is_report(file)));
}

#[test]
fn a_founder_that_is_rolled_back_to_when_it_was_alone_stops_no_other_member() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.run_ms(3_000);
    let image = cluster.disks[0].clone();
    for _ in 0..2 {
        crate::membership::grow(&mut cluster, 0);
    }
    cluster.kill(0);
    cluster.disks[0] = image;
    cluster.open(0);
    cluster.run_ms(10_000);
    assert!(has_diverged(&cluster, 0), "{:?}", cluster.halted);
    cluster.ask(1, put("on")).expect("the other two are a quorum");
}

#[test]
fn a_quorum_that_includes_a_removed_member_halts_nobody() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    cluster.run_ms(6_000);
    let images = cluster.disks.clone();
    let removed = (leader + 1) % 3;
    let intact = [(leader + 2) % 3, crate::membership::grow(&mut cluster, leader)];
    cluster.run_ms(6_000);
    crate::membership::remove(&mut cluster, leader, removed).expect("three members remain");
    cluster.ask(leader, put("new")).expect("a write");
    cluster.run_ms(3_000);

    // The first two return from their images. Only one of them is still a member, and it leads.
    (0..4).for_each(|at| cluster.kill(at));
    for at in [leader, removed] {
        cluster.disks[at] = images[at].clone();
        cluster.open(at);
    }
    if cluster.leader() == removed {
        let transfer = MoveLeaderRequest { target_id: id(leader).0 };
        cluster.ask(removed, Request::MoveLeader(transfer)).expect("a transfer");
    }
    cluster.ask(leader, put("fork")).expect("a write");
    intact.into_iter().for_each(|at| cluster.open(at));
    cluster.run_ms(15_000);
    for at in intact {
        assert_eq!(cluster.halted[at], None);
        assert!(has(&mut cluster, at, "new") && !has(&mut cluster, at, "fork"));
        cluster.ask(at, put("on")).expect("they are a quorum");
    }
}

/// Returns whether any member has reported lost history.
fn is_reported(cluster: &Cluster) -> bool {
    let halted = cluster.halted.iter().any(|reason| matches!(reason, Some(HaltReason::LostAcknowledged { .. })));
    halted
        || (0..cluster.nodes.len())
            .any(|at| cluster.marked(at, Mark::LostHistory) || cluster.marked(at, Mark::HistoriesConflict))
}

/// Runs random writes and kills, and rolls one member's disk back. Returns whether an acknowledged write is missing
/// in the end, and whether any member reported lost history. After the rollback a term can be used twice, and then
/// only the contents of its entries distinguish the two leaders.
fn outcome(number: u64) -> (bool, bool) {
    let size = 3 + 2 * (number as usize % 2);
    let mut cluster = Cluster::new(size, |config| config.checkpoint_entries = 15);
    cluster.leader();
    let draw = |step: u64, what, bound: usize| seed::draw_below(number, &[step, what], bound as u64) as usize;
    let (old, mut image, mut acknowledged, mut was_reported) = (draw(0, 0, size), None, Vec::new(), false);
    let (taken, given) = (1 + draw(0, 1, 20) as u64, 21 + draw(0, 2, 20) as u64);
    for step in 1..60 {
        if step == taken {
            image = Some(cluster.disks[old].clone());
        } else if step == given {
            cluster.kill(old);
            cluster.disks[old] = image.take().expect("it was taken before");
            cluster.open(old);
        }
        let at = draw(step, 3, size);
        match (draw(step, 4, 4), cluster.nodes[at].is_some()) {
            (0, true) => cluster.kill(at),
            (0 | 1, false) => cluster.open(at),
            (_, true) if cluster.halted[at].is_none() => {
                let key = format!("k{step}");
                let call = cluster.call(at, put(&key));
                cluster.run_ms(1_000);
                if matches!(cluster.answers.remove(&call), Some(Ok(_))) {
                    acknowledged.push(key);
                }
            }
            _ => {}
        }
        cluster.run_ms([TICK_MS, 2_000][draw(step, 5, 2)]);
        was_reported |= is_reported(&cluster);
    }
    for at in 0..size {
        if cluster.nodes[at].is_none() {
            cluster.open(at);
        }
    }
    cluster.run_ms(10_000);
    let leader = cluster.leader();
    let is_lost = acknowledged.iter().any(|key| !has(&mut cluster, leader, key));
    (is_lost, was_reported || is_reported(&cluster))
}

#[test]
fn nothing_is_lost_over_an_old_disk_without_a_word() {
    let outcomes: Vec<(bool, bool)> = (0..crate::sized(60, 200)).map(outcome).collect();
    let silent = outcomes.iter().position(|(is_lost, is_reported)| *is_lost && !is_reported);
    assert_eq!(silent, None, "something is gone, and nobody says so");
    let lost = outcomes.iter().filter(|(is_lost, _)| *is_lost).count();
    assert!(lost as u64 > crate::sized(1, 3), "{lost} losses are too few to be sure");
}
