//! Tests that a voter is a pair of member ID and directory ID (`core/src/voters.rs`).

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::testing::cluster::{Cluster, id};
use detcd_core::types::NodeId;
use detcd_core::voters::Binding;
use detcd_core::{HaltReason, Input, Mark, Phase, Readiness, Role, Standing};

fn put(key: &str) -> Request {
    Request::Put(pb::PutRequest { key: key.to_owned().into(), ..Default::default() })
}

fn has(cluster: &mut Cluster, at: usize, key: &str) -> Result<bool, Status> {
    let range = pb::RangeRequest { key: key.to_owned().into(), ..Default::default() };
    Ok(matches!(cluster.ask(at, Request::Range(range))?, Response::Range(range) if range.count == 1))
}

fn add(at: usize) -> Request {
    let peer_ur_ls = vec![format!("http://m{at}:2380")];
    Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls, is_learner: false, id: id(at).0 })
}

fn remove(at: usize) -> Request {
    Request::MemberRemove(pb::MemberRemoveRequest { id: id(at).0 })
}

fn voters(cluster: &Cluster, at: usize) -> usize {
    cluster.node(at).view().conf_state().voters.len()
}

fn leads(cluster: &Cluster, at: usize) -> bool {
    cluster.node(at).status().role == Role::Leader
}

/// Returns a cluster of three that has the key `old`, and its leader followed by the other two.
fn running() -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    cluster.run_ms(6_000);
    cluster.ask(leader, put("old")).unwrap();
    (cluster, [0, 1, 2].map(|next| (leader + next) % 3))
}

/// Restarts a member on an empty disk. A joiner replaces the directory that it had; an initial member does not.
pub(crate) fn restart_empty(cluster: &mut Cluster, at: usize, joins: bool) {
    cluster.kill(at);
    cluster.disks[at].clear();
    let config = cluster.config_mut(at);
    // The seed decides the ID of the new directory.
    config.seed += 1;
    config.joins = joins;
    config.may_found = !joins;
    cluster.open(at);
}

#[test]
fn each_member_replaces_its_directory_in_turn_and_no_write_is_lost() {
    let (mut cluster, _) = running();
    for at in 0..3 {
        let lost = cluster.node(at).view().binding_of(id(at));
        restart_empty(&mut cluster, at, true);
        cluster.run_ms(8_000);
        let (status, bound) = (cluster.node(at).status(), cluster.node(at).view().binding_of(id(at)));
        assert_eq!((status.readiness, status.standing), (Readiness::Ready, Standing::Counts));
        assert!(matches!(bound, Binding::Bound(_)) && bound != lost, "{bound:?}");
        cluster.ask(at, put(&format!("k{at}"))).unwrap();
    }
    for key in ["old", "k0", "k1", "k2"] {
        assert!((0..3).all(|at| has(&mut cluster, at, key) == Ok(true)), "{key}");
    }
}

#[test]
fn a_new_directory_does_not_displace_one_that_still_answers() {
    let (mut cluster, [leader, twice, _]) = running();
    let bound = cluster.node(leader).view().binding_of(id(twice));
    let mut directories = [(cluster.nodes[twice].take(), cluster.disks[twice].clone()), Default::default()];
    restart_empty(&mut cluster, twice, true);
    cluster.run_ms(1);
    directories[1] = (cluster.nodes[twice].take(), cluster.disks[twice].clone());
    for turn in 0..30 {
        (cluster.nodes[twice], cluster.disks[twice]) = std::mem::take(&mut directories[turn % 2]);
        cluster.run_ms(500);
        directories[turn % 2] = (cluster.nodes[twice].take(), cluster.disks[twice].clone());
    }
    assert!(cluster.marked(twice, Mark::MessageForOtherDirectory));
    assert_eq!(cluster.node(leader).view().binding_of(id(twice)), bound);
}

#[test]
fn a_replaced_directory_that_returns_halts_and_counts_for_nothing() {
    let (mut cluster, [leader, replaced, other]) = running();
    cluster.kill(replaced);
    let (old_disk, old_config) = (cluster.disks[replaced].clone(), cluster.config_mut(replaced).clone());
    restart_empty(&mut cluster, replaced, true);
    cluster.run_ms(8_000);
    cluster.kill(other);
    cluster.ask(leader, put("new")).unwrap();
    cluster.kill(replaced);
    (cluster.disks[replaced], *cluster.config_mut(replaced)) = (old_disk, old_config);
    cluster.open(replaced);
    assert!(cluster.ask(leader, put("never")).is_err());
    assert!(matches!(cluster.halted[replaced], Some(HaltReason::Bootstrapped { .. })), "{:?}", cluster.halted);
}

#[test]
fn a_wiped_member_confirms_no_read_of_a_deposed_leader() {
    for joins in [false, true] {
        let (mut cluster, [deposed, first, second]) = running();
        let paused = cluster.nodes[deposed].take();
        let leader = cluster.leader();
        cluster.ask(leader, put("new")).unwrap();
        cluster.kill(first);
        restart_empty(&mut cluster, second, joins);
        cluster.nodes[deposed] = paused;
        assert!(has(&mut cluster, deposed, "new").is_err(), "joins: {joins}");
    }
}

#[test]
fn a_member_that_replaces_its_directory_helps_no_wiped_founder_to_start_a_new_cluster() {
    let (mut cluster, [leader, founder, joiner]) = running();
    cluster.kill(leader);
    cluster.config_mut(joiner).replaces_directory = true;
    restart_empty(&mut cluster, joiner, true);
    restart_empty(&mut cluster, founder, false);
    cluster.run_ms(20_000);
    assert!(!leads(&cluster, founder));
}

#[test]
fn an_added_member_that_never_starts_does_not_cost_the_quorum() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.run_ms(2_000);
    let Ok(Response::MemberAdd(added)) = cluster.ask(0, add(1)) else { panic!("it is added") };
    assert!(added.members.iter().all(|member| !member.is_learner));
    cluster.kill(0);
    cluster.open(0);
    cluster.leader();
    cluster.ask(0, put("k")).unwrap();
    cluster.ask(0, remove(1)).unwrap();
}

#[test]
fn a_member_that_would_enlarge_the_quorum_is_bound_only_once_it_has_caught_up() {
    let (mut cluster, [leader, ..]) = running();
    cluster.ask(leader, add(3)).unwrap();
    let new = cluster.join(leader, |_| {});
    cluster.filter(|kind| usize::from(kind != "snapshot-chunk"));
    cluster.open(new);
    cluster.run_ms(3_000);
    assert_eq!((voters(&cluster, leader), cluster.node(new).status().readiness), (3, Readiness::CatchingUp));
    cluster.filter(|_| 1);
    cluster.run_ms(15_000);
    assert_eq!((voters(&cluster, leader), cluster.node(new).status().readiness), (4, Readiness::Ready));
}

#[test]
fn a_voter_is_repaired_with_the_vote_of_a_replacement_that_has_no_data_yet() {
    let (mut cluster, [leader, corrupt, gone]) = running();
    cluster.kill(gone);
    cluster.run_ms(2_000);
    cluster.ask(leader, remove(gone)).unwrap();
    cluster.ask(leader, add(3)).unwrap();
    let new = cluster.join(leader, |_| {});
    cluster.filter(|kind| usize::from(kind != "snapshot-chunk"));
    cluster.open(new);
    cluster.run_ms(2_000);
    cluster.kill(corrupt);
    let (_, wal) = cluster.disks[corrupt].iter_mut().rfind(|(name, _)| name.ends_with(".wal")).unwrap();
    let offset = wal.windows(3).rposition(|bytes| bytes == b"old").unwrap();
    wal[offset] ^= 1;
    cluster.open(corrupt);
    cluster.run_ms(8_000);
    assert!(leads(&cluster, leader) && cluster.node(corrupt).status().phase == Phase::Repairing);
    cluster.filter(|_| 1);
    cluster.run_ms(20_000);
    assert_eq!(has(&mut cluster, corrupt, "old"), Ok(true));
}

#[test]
fn two_of_three_founders_start_and_the_third_is_bound_when_it_comes() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.kill(2);
    let leader = cluster.leader();
    cluster.run_ms(3_000);
    cluster.ask(leader, put("k")).unwrap();
    assert_eq!(cluster.node(leader).view().binding_of(id(2)), Binding::Unbound);
    cluster.open(2);
    cluster.run_ms(2_000);
    cluster.kill(leader);
    cluster.leader();
    assert_eq!(has(&mut cluster, 2, "k"), Ok(true));
}

#[test]
fn founders_that_restart_before_they_are_bound_still_know_that_they_began_from_flags() {
    let mut cluster = Cluster::unopened(3, crate::upgrades::with_client_urls);
    (0..2).for_each(|at| cluster.open(at));
    let leader = cluster.leader();
    cluster.ask(leader, put("early")).unwrap();
    cluster.run_ms(200);
    assert!(!cluster.node(leader).view().binds());
    (0..2).for_each(|at| cluster.kill(at));
    (0..2).for_each(|at| cluster.open(at));
    cluster.run_ms(6_000);
    assert!(cluster.node(0).view().binds(), "{:?}", cluster.node(0).status());
    assert!(cluster.node(0).view().is_from_flags());
}

#[test]
fn empty_joiners_vote_but_found_no_cluster() {
    let mut cluster = Cluster::new(3, |config| (config.joins, config.may_found) = (config.node_id != id(0), true));
    cluster.kill(0);
    cluster.run_ms(20_000);
    assert!((1..3).all(|at| cluster.node(at).status().leader == NodeId(0)));
    cluster.open(0);
    assert_eq!(cluster.leader(), 0);
    cluster.run_ms(3_000);
    assert!((0..3).all(|at| cluster.node(at).status().readiness == Readiness::Ready));
}

#[test]
fn a_wiped_first_member_stops_serving_when_a_peer_shows_its_former_directory() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.run_ms(2_000);
    for at in 1..3 {
        cluster.ask(0, add(at)).unwrap();
        let new = cluster.join(0, |_| {});
        cluster.open(new);
        cluster.run_ms(6_000);
    }
    cluster.filter(|_| 0);
    restart_empty(&mut cluster, 0, false);
    cluster.run_ms(3_000);
    cluster.ask(0, put("alone")).unwrap();
    cluster.filter(|_| 1);
    cluster.run_ms(5_000);
    assert!(matches!(cluster.halted[0], Some(HaltReason::Displaced { .. })), "{:?}", cluster.halted);
    assert_eq!(has(&mut cluster, 1, "alone"), Ok(false));
}

#[test]
fn a_sole_member_believes_no_report_of_its_removal() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.run_ms(2_000);
    cluster.input(0, Input::Removed { by: id(1) });
    cluster.run_ms(10_000);
    cluster.ask(0, put("k")).unwrap();
}

#[test]
fn a_full_disk_counts_against_a_member_only_while_the_others_have_space() {
    let (mut cluster, [leader, first, second]) = running();
    let fill = |cluster: &mut Cluster, at: usize| {
        cluster.full[at] = true;
        for _ in 0..100 {
            let put = pb::PutRequest { key: "k".into(), value: vec![0; 20_000].into(), ..Default::default() };
            cluster.call(leader, Request::Put(put));
            cluster.run_ms(20);
        }
        assert!(cluster.node(at).status().is_disk_full);
    };
    fill(&mut cluster, first);
    assert_eq!(cluster.node(first).status().standing, Standing::DiskFull);
    fill(&mut cluster, second);
    assert!([first, second].iter().all(|at| cluster.node(*at).status().standing == Standing::Counts));
}
