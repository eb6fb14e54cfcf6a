//! Tests repairs, restarts, wipes and removals in clusters whose membership has changed since they were created.

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::state_machine::Command;
use detcd_core::testing::cluster::Cluster;
use detcd_core::types::NodeId;
use detcd_core::{HaltReason, Input, Mark, NodeConfig, Note, Phase, Role};

use crate::force_new_cluster::force;

fn id(at: usize) -> u64 {
    at as u64 + 1
}

/// Returns a cluster whose members have been connected for long enough to pass the strict checks, and its leader.
fn healthy(size: usize) -> (Cluster, usize) {
    healthy_at(detcd_core::config::CLUSTER_VERSION, size)
}

/// Like [`healthy`], at the last cluster version in which a member publishes its directory ID itself.
fn healthy_before_bindings(size: usize) -> (Cluster, usize) {
    healthy_at(detcd_core::voters::BINDINGS_SINCE - 1, size)
}

fn healthy_at(version: u64, size: usize) -> (Cluster, usize) {
    let mut cluster = Cluster::new(size, |config| config.version = version);
    cluster.run_ms(9_000);
    let leader = cluster.leader();
    (cluster, leader)
}

fn announce(cluster: &mut Cluster, leader: usize, is_learner: bool) {
    let id = id(cluster.nodes.len());
    let request = pb::MemberAddRequest { peer_ur_ls: vec![format!("http://new{id}:2380")], is_learner, id };
    cluster.ask(leader, Request::MemberAdd(request)).expect("the member is added");
}

fn start(cluster: &mut Cluster, leader: usize, adjust: impl Fn(&mut NodeConfig)) -> usize {
    let new = cluster.join(leader, adjust);
    cluster.open(new);
    cluster.run_ms(7_000);
    new
}

fn grow(cluster: &mut Cluster, leader: usize, is_learner: bool) -> usize {
    announce(cluster, leader, is_learner);
    start(cluster, leader, |_| {})
}

fn removal(gone: usize) -> Request {
    Request::MemberRemove(pb::MemberRemoveRequest { id: id(gone) })
}

fn put(cluster: &mut Cluster, at: usize, key: &'static str) {
    cluster.ask(at, Request::Put(pb::PutRequest { key: key.into(), ..Default::default() })).expect("the put commits");
}

fn has(cluster: &mut Cluster, at: usize, key: &'static str) -> Result<bool, Status> {
    let found = cluster.ask(at, Request::Range(pb::RangeRequest { key: key.into(), ..Default::default() }))?;
    Ok(matches!(found, Response::Range(range) if range.count == 1))
}

/// Restarts a member after corrupting the WAL record that contains `key`. Returns the disk that it started on.
fn restart_corrupted(cluster: &mut Cluster, at: usize, key: &str) -> Vec<Vec<u8>> {
    cluster.run_ms(2_000);
    cluster.kill(at);
    let mut segments = cluster.disks[at].iter_mut().filter(|(name, _)| name.ends_with(".wal"));
    let byte = segments.find_map(|(_, bytes)| {
        let offset = bytes.windows(key.len()).position(|window| window == key.as_bytes())?;
        Some(&mut bytes[offset])
    });
    *byte.expect("the key is in the WAL") ^= 1;
    let files = cluster.disks[at].values().cloned().collect();
    cluster.open(at);
    cluster.run_ms(15_000);
    files
}

fn assert_refuses_without_writing(cluster: &mut Cluster, at: usize, key: &str) {
    let files = restart_corrupted(cluster, at, key);
    assert!(matches!(cluster.halted[at], Some(HaltReason::Damaged { .. })), "{:?}", cluster.halted[at]);
    assert!(cluster.disks[at].values().eq(&files), "the only copy stays as it is");
}

#[test]
fn a_corrupt_member_of_a_shrunk_cluster_refuses_to_start() {
    for removals in 1..=2 {
        let (mut cluster, leader) = healthy(3);
        put(&mut cluster, leader, "before the removals");
        for gone in (1..=removals).map(|further| (leader + further) % 3) {
            cluster.ask(leader, removal(gone)).expect("the member is removed");
        }
        assert_refuses_without_writing(&mut cluster, leader, "before the removals");
    }
}

#[test]
fn corrupt_voters_and_learners_of_a_grown_cluster_are_repaired() {
    let (mut cluster, first) = healthy(1);
    put(&mut cluster, first, "while alone");
    let learner = grow(&mut cluster, first, true);
    put(&mut cluster, first, "with a learner");
    restart_corrupted(&mut cluster, learner, "with a learner");
    assert_eq!((&cluster.halted[learner], cluster.node(learner).status().phase), (&None, Phase::Serving));

    (0..2).for_each(|_| _ = grow(&mut cluster, first, false));
    restart_corrupted(&mut cluster, first, "while alone");
    assert_eq!(has(&mut cluster, first, "while alone"), Ok(true));
}

/// Returns a cluster whose first member was forced into a new cluster. The two others are down.
fn forced() -> Cluster {
    let (mut cluster, leader) = healthy(3);
    put(&mut cluster, leader, "old cluster");
    cluster.run_ms(1_000);
    (0..3).for_each(|at| cluster.kill(at));
    force(&mut cluster, 0, usize::MAX).expect("the new cluster is written");
    cluster.open(0);
    cluster.run_ms(2_000);
    put(&mut cluster, 0, "new cluster");
    cluster
}

#[test]
fn a_corrupt_forced_member_keeps_the_only_copy_of_its_cluster() {
    let mut cluster = forced();
    (1..3).for_each(|at| cluster.open(at));
    assert_refuses_without_writing(&mut cluster, 0, "old cluster");
}

#[test]
fn a_corrupt_forced_member_is_never_rebuilt_by_its_former_cluster() {
    let mut cluster = forced();
    let added = [(); 2].map(|()| grow(&mut cluster, 0, false));
    added.iter().for_each(|at| cluster.kill(*at));
    (1..3).for_each(|at| cluster.open(at));
    restart_corrupted(&mut cluster, 0, "new cluster");
    assert_eq!(cluster.node(0).status().phase, Phase::Repairing);
    added.iter().for_each(|at| cluster.open(*at));
    cluster.run_ms(15_000);
    assert_eq!(has(&mut cluster, 0, "new cluster"), Ok(true));
}

fn rename(config: &mut NodeConfig, name: &str) {
    let own = config.members.iter_mut().find(|member| member.id == config.node_id);
    own.expect("a member is configured with itself").name = name.into();
}

#[test]
fn a_member_restarts_under_a_reused_name_but_not_under_that_of_a_current_member() {
    let (mut cluster, leader) = healthy(3);
    let [old, other] = [1, 2].map(|further| (leader + further) % 3);
    let restart_as = |cluster: &mut Cluster, at, name: &str| {
        cluster.kill(at);
        rename(cluster.config_mut(at), name);
        cluster.open(at);
        cluster.run_ms(7_000);
        cluster.halted[at].clone()
    };
    announce(&mut cluster, leader, true);
    let name = format!("m{old}");
    let new = start(&mut cluster, leader, |config| rename(config, &name));
    assert_eq!(restart_as(&mut cluster, new, &name), None, "while its predecessor is still a member");
    for gone in [old, new] {
        cluster.ask(leader, removal(gone)).expect("the member is removed");
    }
    cluster.run_ms(1_000);
    assert_eq!(restart_as(&mut cluster, other, &name), None, "the name is free again");
    let refusal = restart_as(&mut cluster, other, &format!("m{leader}"));
    assert!(matches!(refusal, Some(HaltReason::Foreign { .. })), "{refusal:?}");
}

#[test]
fn a_member_under_a_reused_name_is_rebuilt() {
    for extension in [".wal", ".ckpt"] {
        let (mut cluster, leader) = healthy(4);
        let [old, other] = [1, 2].map(|further| (leader + further) % 4);
        put(&mut cluster, leader, "k");
        cluster.ask(leader, removal(old)).expect("the member is removed");
        cluster.run_ms(1_000);
        cluster.kill(other);
        rename(cluster.config_mut(other), &format!("m{old}"));
        cluster.open(other);
        cluster.run_ms(7_000);
        cluster.kill(other);
        let file = cluster.disks[other].iter_mut().find(|(file, _)| file.ends_with(extension));
        file.expect("the member has such a file").1[100] ^= 1;
        cluster.open(other);
        cluster.run_ms(20_000);
        assert_eq!(cluster.halted[other], None, "{extension}");
        assert!(cluster.marked(other, Mark::BegunAnew));
        assert_eq!(has(&mut cluster, other, "k"), Ok(true));
    }
}

#[test]
fn a_wiped_member_that_had_joined_does_not_elect_a_leader_that_lacks_a_write() {
    let (mut cluster, leader) = healthy_before_bindings(2);
    let behind = 1 - leader;
    announce(&mut cluster, leader, false);
    cluster.run_ms(200);
    cluster.kill(behind);
    let new = start(&mut cluster, leader, |_| {});
    put(&mut cluster, leader, "acknowledged");
    [leader, new].into_iter().for_each(|at| cluster.kill(at));
    cluster.disks[new].clear();
    cluster.config_mut(new).seed ^= 1;
    [behind, new].into_iter().for_each(|at| cluster.open(at));
    cluster.run_ms(10_000);
    assert!(cluster.marked(behind, Mark::EmptyVoteIgnored));
    assert_ne!(cluster.node(behind).status().role, Role::Leader);
    cluster.open(leader);
    cluster.run_ms(10_000);
    assert_eq!(has(&mut cluster, behind, "acknowledged"), Ok(true));
}

#[test]
fn a_wiped_member_that_had_joined_does_not_vote_while_its_rejection_is_delayed() {
    let (mut cluster, leader) = healthy_before_bindings(4);
    announce(&mut cluster, leader, false);
    let new = start(&mut cluster, leader, |_| {});
    put(&mut cluster, new, "k");
    cluster.run_ms(500);
    [leader, new].into_iter().for_each(|at| cluster.kill(at));
    cluster.disks[new].clear();
    cluster.notes[new].clear();
    cluster.config_mut(new).seed ^= 1;
    cluster.filter(|kind| usize::from(kind != "unknown-directory"));
    cluster.open(new);
    cluster.run_ms(5_000);
    assert!(!cluster.notes[new].iter().any(|note| matches!(note, Note::Voted { .. })));
    cluster.filter(|_| 1);
    cluster.run_ms(5_000);
    assert!(matches!(cluster.halted[new], Some(HaltReason::Bootstrapped { .. })), "{:?}", cluster.halted[new]);
}

#[test]
fn a_wiped_member_does_not_adopt_the_directory_id_that_it_receives_in_the_log() {
    let (mut cluster, leader) = healthy_before_bindings(3);
    announce(&mut cluster, leader, false);
    cluster.filter(|kind| usize::from(kind != "forward-propose"));
    let new = start(&mut cluster, leader, |_| {});
    // Only the leader gets the publication, and commits it after the wipe.
    cluster.filter(|kind| usize::from(kind != "append"));
    cluster.run_ms(1_000);
    (0..4).for_each(|at| cluster.kill(at));
    cluster.disks[new].clear();
    cluster.config_mut(new).seed ^= 1;
    cluster.filter(|kind| usize::from(kind != "forward-propose"));
    [leader, (leader + 1) % 3].into_iter().for_each(|at| cluster.open(at));
    for start in 0..2 {
        cluster.open(new);
        cluster.run_ms(10_000);
        assert!(cluster.marks(new, Mark::SnapshotInstalled) >= 2, "both directories have received data");
        let halted = &cluster.halted[new];
        assert!(matches!(halted, Some(HaltReason::Bootstrapped { .. })), "start {start}: {halted:?}");
        cluster.kill(new);
    }
}

#[test]
fn an_added_member_serves_no_read_before_it_has_published_its_directory() {
    let (mut cluster, leader) = healthy_before_bindings(3);
    announce(&mut cluster, leader, false);
    put(&mut cluster, leader, "k");
    cluster.filter(|kind| usize::from(kind != "forward-propose"));
    let new = cluster.join(leader, |_| {});
    cluster.open(new);
    cluster.run_ms(3_000);
    assert_eq!(cluster.node(new).view().revision(), 2);
    assert_eq!(cluster.node(new).status().readiness, detcd_core::Readiness::CatchingUp);
    cluster.filter(|_| 1);
    cluster.run_ms(10_000);
    assert_eq!(has(&mut cluster, new, "k"), Ok(true));
}

/// A member that is wiped before its directory ID is published joins again, and then applies its predecessor's entries.
#[test]
fn two_joins_of_one_member_use_different_request_ids() {
    let request_ids = |seed| -> Vec<u64> {
        let (mut cluster, leader) = healthy(1);
        announce(&mut cluster, leader, false);
        let new = start(&mut cluster, leader, |config| (config.seed, config.notes_entries) = (seed, true));
        put(&mut cluster, new, "k");
        let origin = |note: &Note| match note {
            Note::Applying(entry) => Some(Command::decode(entry.kind, &entry.data).ok()?.origin()),
            _ => None,
        };
        let origins = cluster.notes[new].iter().filter_map(origin);
        origins.filter(|(proposer, _)| proposer.0 == id(new)).map(|(_, request)| request).collect()
    };
    let (first, second) = (request_ids(1), request_ids(2));
    assert!(!first.is_empty() && first.iter().all(|request| !second.contains(request)), "{first:?} {second:?}");
}

#[test]
fn the_vote_of_an_empty_member_counts_among_an_even_number_of_voters() {
    for size in [1, 3] {
        let (mut cluster, leader) = healthy(size);
        announce(&mut cluster, leader, false);
        cluster.run_ms(200);
        let new = cluster.join(leader, |_| {});
        cluster.kill(leader);
        if size == 1 {
            cluster.open(leader);
        }
        cluster.open(new);
        cluster.run_ms(10_000);
        put(&mut cluster, new, "after the election");
    }
}

#[test]
fn a_removed_member_stays_until_a_voter_knows_of_its_removal() {
    let (mut cluster, leader) = healthy(2);
    let gone = 1 - leader;
    let learner = grow(&mut cluster, leader, true);
    // The leader loses power when the entry is durable, but its commit index is not.
    cluster.held[leader] = true;
    cluster.call(leader, removal(gone));
    cluster.run_ms(2);
    let with_entry = cluster.disks[leader].clone();
    cluster.release(leader, cluster.withheld[leader].len());
    cluster.run_ms(5);
    cluster.kill(leader);
    (cluster.disks[leader], cluster.held[leader]) = (with_entry, false);
    cluster.input(gone, Input::Removed { by: NodeId(id(learner)) });
    cluster.run_ms(60_000);
    assert_eq!(cluster.halted[gone], None, "neither a learner's confirmation nor a timeout is enough");
    cluster.open(leader);
    cluster.run_ms(15_000);
    put(&mut cluster, leader, "alone");
    assert_eq!(cluster.halted[gone], Some(HaltReason::Removed));
}

#[test]
fn a_dead_learner_is_promoted_only_if_the_others_remain_a_quorum() {
    for (size, expected) in [(1, Err(Status::LearnerNotReady)), (3, Ok(()))] {
        let (mut cluster, leader) = healthy(size);
        let learner = grow(&mut cluster, leader, true);
        cluster.kill(learner);
        cluster.run_ms(2_000);
        let promotion = Request::MemberPromote(pb::MemberPromoteRequest { id: id(learner) });
        assert_eq!(cluster.ask(leader, promotion).map(drop), expected);
        put(&mut cluster, leader, "after the promotion");
    }
}

/// Contract, section 1.4: the strict check counts a voter once it has acknowledged an entry of the leader's term.
#[test]
fn a_reelected_leader_waits_for_its_followers_before_it_rejects_a_change() {
    let (mut cluster, leader) = healthy(3);
    let followers = [1, 2].map(|further| (leader + further) % 3);
    followers.iter().for_each(|at| cluster.kill(*at));
    cluster.run_ms(3_000);
    assert_ne!(cluster.node(leader).status().role, Role::Leader);
    let [first, late] = followers;
    cluster.config_mut(first).election_timeout *= 3;
    cluster.open(first);
    let call = cluster.call(leader, removal(first));
    assert_eq!(cluster.leader(), leader);
    cluster.open(late);
    cluster.run_ms(1_000);
    assert_eq!(cluster.answers.remove(&call).map(|answer| answer.map(drop)), Some(Ok(())));
}

#[test]
fn a_leadership_transfer_to_a_dead_member_blocks_writes_for_one_election_timeout() {
    let (mut cluster, leader) = healthy(3);
    let dead = (leader + 1) % 3;
    cluster.kill(dead);
    cluster.call(leader, Request::MoveLeader(pb::MoveLeaderRequest { target_id: id(dead) }));
    let began_ms = cluster.now_ms;
    for _ in 0..20 {
        put(&mut cluster, leader, "during the transfer");
    }
    // Each put takes one round of 100 ms.
    assert!(cluster.now_ms - began_ms <= 2_000 + 1_100, "{} ms", cluster.now_ms - began_ms);
}

#[test]
fn a_leader_whose_transfers_fail_takes_writes_while_its_removal_is_pending() {
    let (mut cluster, leader) = healthy(3);
    cluster.filter(|kind| usize::from(kind != "timeout-now"));
    let removing = cluster.call(leader, removal(leader));
    cluster.run_ms(100);
    put(&mut cluster, leader, "between two transfers");
    assert!(!cluster.answers.contains_key(&removing));
}

#[test]
fn a_forwarded_removal_of_the_leader_stops_blocking_writes_once_it_has_timed_out() {
    let (mut cluster, leader) = healthy(3);
    cluster.filter(|kind| usize::from(kind != "timeout-now"));
    assert_eq!(cluster.ask((leader + 1) % 3, removal(leader)), Err(Status::Timeout));
    cluster.run_ms(2_000);
    let began_ms = cluster.now_ms;
    for _ in 0..10 {
        put(&mut cluster, leader, "after the timeout");
    }
    assert_eq!(cluster.now_ms - began_ms, 1_000, "each put takes one round of 100 ms");
}

#[test]
fn a_second_empty_member_does_not_make_the_vote_of_a_wiped_one_count() {
    let (mut cluster, leader) = healthy(3);
    let [behind, other] = [1, 2].map(|further| (leader + further) % 3);
    let [wiped, late] = [(); 2].map(|()| {
        announce(&mut cluster, leader, false);
        cluster.join(leader, |_| {})
    });
    cluster.run_ms(500);
    cluster.kill(behind);
    cluster.open(wiped);
    cluster.run_ms(7_000);
    put(&mut cluster, leader, "acknowledged");
    [leader, other, wiped].into_iter().for_each(|at| cluster.kill(at));
    cluster.disks[wiped].clear();
    cluster.config_mut(wiped).seed ^= 1;
    [behind, wiped, late].into_iter().for_each(|at| cluster.open(at));
    // Long enough for two campaigns that are only one election timeout apart.
    cluster.run_ms(200_000);
    [leader, other].into_iter().for_each(|at| cluster.open(at));
    cluster.run_ms(10_000);
    assert_eq!(has(&mut cluster, behind, "acknowledged"), Ok(true));
}

#[test]
fn a_removal_does_not_count_on_the_vote_of_a_repairing_member() {
    let (mut cluster, first) = healthy(3);
    let rotten = (first + 1) % 3;
    put(&mut cluster, first, "before the repair");
    // The snapshot takes long, as that of a large store does.
    cluster.filter(|kind| usize::from(kind != "snapshot-chunk"));
    restart_corrupted(&mut cluster, rotten, "before the repair");
    assert_eq!(cluster.node(rotten).status().phase, Phase::Repairing);
    let leader = cluster.leader();
    let other = 3 - leader - rotten;
    let removed = cluster.ask(leader, removal(other)).map(drop);
    cluster.run_ms(500);
    cluster.kill(leader);
    cluster.filter(|_| 1);
    cluster.open(leader);
    cluster.run_ms(60_000);
    assert_eq!(has(&mut cluster, leader, "before the repair"), Ok(true), "after the removal gave {removed:?}");
    assert_eq!(removed, Err(Status::Unhealthy));
}

#[test]
fn a_member_whose_checkpoint_was_corrupt_keeps_its_name() {
    let (mut cluster, leader) = healthy(2);
    let new = grow(&mut cluster, leader, false);
    let name = |cluster: &Cluster| {
        let view = cluster.node(leader).view();
        view.members().find(|member| member.id == id(new)).map(|member| member.name.clone())
    };
    assert_eq!(name(&cluster).as_deref(), Some("m2"));
    cluster.kill(new);
    for (_, bytes) in cluster.disks[new].iter_mut().filter(|(file, _)| file.ends_with(".ckpt")) {
        let end = bytes.iter().rposition(|byte| *byte != 0).expect("a checkpoint has data");
        bytes[end / 2] ^= 0x10;
    }
    cluster.open(new);
    cluster.run_ms(20_000);
    assert!(cluster.marked(new, Mark::BegunAnew) && cluster.marked(new, Mark::RepairOver));
    assert_eq!(name(&cluster).as_deref(), Some("m2"));
}

/// Without an incarnation ID, an added member looks empty to every peer that has not applied its name.
#[test]
fn a_candidate_votes_for_an_added_member_whose_name_it_has_missed() {
    let mut cluster = Cluster::new(4, |config| config.version = detcd_core::voters::BINDINGS_SINCE - 1);
    cluster.kill(3);
    cluster.run_ms(9_000);
    let leader = cluster.leader();
    let [behind, other] = [1, 2].map(|further| (leader + further) % 3);
    announce(&mut cluster, leader, false);
    cluster.run_ms(200);
    cluster.kill(behind);
    let new = start(&mut cluster, leader, |_| {});
    put(&mut cluster, leader, "acknowledged");
    assert_eq!(cluster.node(new).view().founding(), 0, "an initial member has never started");
    // The added member gets the longest log, so no other survivor can win an election.
    cluster.kill(other);
    cluster.call(leader, Request::Put(pb::PutRequest { key: "uncommitted".into(), ..Default::default() }));
    cluster.run_ms(10);
    cluster.kill(leader);
    cluster.open(behind);
    cluster.run_ms(5_000);
    assert_eq!(cluster.node(behind).status().role, Role::PreCandidate);
    cluster.open(other);
    cluster.run_ms(20_000);
    assert_eq!(has(&mut cluster, behind, "acknowledged"), Ok(true));
}
