//! Tests a disk that was rolled back to an earlier state, for example by restoring a machine image. The member cannot
//! detect that it lost acknowledged entries, and may help elect a leader that also lacks them. The loss must then be
//! reported as soon as a member that has those entries returns.

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb::{PutRequest, RangeRequest};
use detcd_core::testing::cluster::{Cluster, snapshots_soon};
use detcd_core::{HaltReason, Mark, PeerRejection, seed};

/// After this long, a member's commit index is durable and survives a restart.
const TICK_MS: u64 = 150;

fn put(key: &str) -> Request {
    Request::Put(PutRequest { key: key.to_owned().into(), ..PutRequest::default() })
}

fn has(cluster: &mut Cluster, at: usize, key: &str) -> bool {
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
        let rejection = cluster.node(knows).status().unheard;
        assert!(matches!(rejection, Some((_, PeerRejection::LostHistory))), "{rejection:?}");
        assert!(has(&mut cluster, knows, "k") && !has(&mut cluster, knows, "later 1"));
        cluster.ask(leader, put("on")).expect("the others go on");
    }
}

/// Returns whether any member has reported lost history.
fn is_reported(cluster: &Cluster) -> bool {
    let halted = cluster.halted.iter().any(|reason| matches!(reason, Some(HaltReason::LostAcknowledged { .. })));
    halted
        || (0..cluster.nodes.len())
            .any(|at| cluster.marked(at, Mark::LostHistory) || cluster.marked(at, Mark::MembersDiffer))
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
