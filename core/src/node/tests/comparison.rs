//! Tests of the corruption check. They change a member's data directly, which the `step` API does not allow.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::{member, put};
use crate::config::NodeConfig;
use crate::contract::{Request, Status};
use crate::effect::{HaltReason, Note};
use crate::mark::Mark;
use crate::proto::etcdserverpb as pb;
use crate::state_machine::mvcc::Mvcc;
use crate::state_machine::store::Store;
use crate::state_machine::{Contents, StateMachine};
use crate::testing::cluster::{Cluster, snapshots_soon};
use crate::types::NodeId;

const NOBODY: [u64; 0] = [];

fn compares_history(config: &mut NodeConfig) {
    config.history_check_interval = Some(Duration::from_secs(1));
}

fn compares_compactions(config: &mut NodeConfig) {
    config.compaction_check_interval = Some(Duration::from_secs(1));
}

fn read(key: &str) -> Request {
    Request::Range(pb::RangeRequest { key: key.to_string().into(), serializable: true, ..Default::default() })
}

/// Changes what one member alone has.
fn alter(cluster: &mut Cluster, at: usize, change: impl FnOnce(&mut Store)) {
    let state = &mut member(cluster, at).store.state;
    let mut store: Store = (*state.view().store).clone();
    change(&mut store);
    *state = StateMachine::from_store(store);
}

/// Gives a key another value on one member alone.
fn spoil(cluster: &mut Cluster, at: usize, key: &str) {
    alter(cluster, at, |store| {
        let mut mvcc = Mvcc::with_scalars(store.mvcc.revision(), store.mvcc.compacted(), store.mvcc.sweep_next());
        for record in store.mvcc.records_after(None) {
            let contents = record.stored_contents();
            let is_it = contents.key == key.as_bytes();
            mvcc.append(&Contents { value: if is_it { b"spoiled" } else { contents.value }, ..contents }, None);
        }
        store.mvcc = mvcc;
    });
}

/// Returns the members that have a CORRUPT alarm, on which all members must agree.
fn corrupt(cluster: &Cluster) -> Vec<u64> {
    let alarms = |at: usize| cluster.node(at).view().alarms();
    assert!((0..cluster.nodes.len()).all(|at| alarms(at) == alarms(0)), "an alarm is everybody's");
    let is_corrupt = |alarm: &pb::AlarmMember| alarm.alarm == i32::from(pb::AlarmType::Corrupt);
    alarms(0).into_iter().filter(is_corrupt).map(|alarm| alarm.member_id).collect()
}

#[test]
fn the_member_that_differs_from_a_quorum_gets_the_alarm_whoever_leads() {
    for from_leader in 0..3 {
        let mut cluster = Cluster::new(3, compares_history);
        let leader = cluster.leader();
        cluster.ask(0, put("k")).expect("put");
        cluster.run_ms(3_000);
        assert!(cluster.marked(leader, Mark::MembersAgree));
        assert_eq!(corrupt(&cluster), NOBODY);
        let damaged_files = (leader + from_leader) % 3;
        spoil(&mut cluster, damaged_files, "k");
        cluster.run_ms(3_000);
        assert_eq!(corrupt(&cluster), [damaged_files as u64 + 1]);
        assert!(cluster.marked(leader, Mark::MembersDiffer));
        let halt = &cluster.halted[damaged_files];
        assert!(matches!(halt, Some(HaltReason::Inconsistent { .. } | HaltReason::Diverged { .. })));
        assert_eq!(cluster.ask((damaged_files + 1) % 3, put("l")), Err(Status::Corrupt));
    }
}

#[test]
fn where_no_quorum_has_the_same_the_whole_cluster_is_corrupt() {
    let mut cluster = Cluster::new(2, compares_history);
    cluster.leader();
    cluster.ask(0, put("k")).expect("put");
    spoil(&mut cluster, 1, "k");
    cluster.run_ms(3_000);
    assert_eq!(corrupt(&cluster), [0]);
}

#[test]
fn a_member_serves_again_once_an_absent_peer_has_confirmed_its_hash() {
    let mut cluster = Cluster::new(3, |config| {
        compares_history(config);
        // Frames then have no digests, which would end the replication to the damaged member.
        config.version = 5;
    });
    let leader = cluster.leader();
    let [damaged, absent] = [1, 2].map(|next| (leader + next) % 3);
    cluster.ask(leader, put("k")).expect("put");
    cluster.kill(absent);
    spoil(&mut cluster, damaged, "k");
    cluster.run_ms(15_000);
    assert_eq!(cluster.ask(leader, read("k")), Err(Status::Corrupt));
    cluster.open(absent);
    cluster.run_ms(75_000);
    assert!(cluster.halted[damaged].is_some());
    assert!(cluster.ask(leader, read("k")).is_ok());
}

#[test]
fn a_member_that_is_removed_during_a_check_is_not_compared() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.run_ms(9_000);
    let leader = cluster.leader();
    let gone = (leader + 1) % 3;
    cluster.ask(leader, put("k")).expect("put");
    cluster.holds_hashes = true;
    spoil(&mut cluster, gone, "k");
    cluster.run_ms(3_000);
    let of_peers: Vec<_> = cluster.hashing.extract_if(.., |(at, _)| *at != leader).collect();
    assert_eq!(of_peers.len(), 2, "a check is running");
    of_peers.into_iter().for_each(|(at, work)| cluster.input(at, work.execute()));
    cluster.run_ms(100);
    cluster.ask(leader, Request::MemberRemove(pb::MemberRemoveRequest { id: gone as u64 + 1 })).expect("removed");
    cluster.release_hashes();
    cluster.run_ms(1_000);
    assert_eq!(cluster.ask(leader, put("l")).err(), None);
    assert!(cluster.marked(leader, Mark::MembersAgree));
}

#[test]
fn a_compaction_is_compared_once_it_is_there_and_until_all_had_the_same() {
    let mut cluster = Cluster::new(3, compares_compactions);
    let leader = cluster.leader();
    let compact = |cluster: &mut Cluster, key: &str| {
        cluster.ask(0, put(key)).expect("put");
        let revision = cluster.node(0).view().revision();
        cluster.ask(0, Request::Compact(pb::CompactionRequest { revision, physical: false })).expect("compacted");
        cluster.run_ms(3_000);
    };
    cluster.run_ms(3_000);
    assert_eq!(cluster.marks(leader, Mark::MembersAgree), 0, "there was no compaction");
    compact(&mut cluster, "k");
    assert_eq!(cluster.marks(leader, Mark::MembersAgree), 1);
    cluster.run_ms(3_000);
    assert_eq!(cluster.marks(leader, Mark::MembersAgree), 1, "it is not looked at again");
    compact(&mut cluster, "l");
    assert_eq!(cluster.marks(leader, Mark::MembersAgree), 2);
}

#[test]
fn a_member_that_finds_its_state_to_be_another_one_has_all_compared() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    cluster.ask(leader, put("k")).expect("put");
    cluster.run_ms(3_000);
    assert_eq!(cluster.marks(leader, Mark::MembersAgree), 0, "nobody asks for it");
    let damaged_files = (leader + 1) % 3;
    spoil(&mut cluster, damaged_files, "k");
    cluster.run_ms(3_000);
    assert!(cluster.marked(damaged_files, Mark::OtherState));
    assert_eq!(corrupt(&cluster), [damaged_files as u64 + 1]);
}

#[test]
fn a_member_that_is_away_holds_nobody_up_and_one_that_comes_back_is_compared() {
    let mut cluster = Cluster::new(3, |config| {
        snapshots_soon(config);
        compares_history(config);
    });
    let leader = cluster.leader();
    let away = (leader + 1) % 3;
    cluster.ask(leader, put("k")).expect("put");
    cluster.run_ms(3_000);
    cluster.kill(away);
    cluster.run_ms(1_500);
    let before = cluster.marks(leader, Mark::MembersAgree);
    for _ in 0..50 {
        cluster.ask(leader, put("k")).expect("put");
    }
    assert_eq!(cluster.marks(leader, Mark::MembersAgree), before, "not all were compared");
    // It gets a snapshot.
    cluster.open(away);
    cluster.run_ms(5_000);
    assert!(cluster.marks(leader, Mark::MembersAgree) > before);
    assert_eq!(corrupt(&cluster), NOBODY);
}

#[test]
fn members_that_may_not_know_the_question_are_not_asked() {
    let mut cluster = Cluster::new(3, |config| {
        compares_history(config);
        config.version = 2;
    });
    let asked = Rc::new(Cell::new(0));
    let counted = Rc::clone(&asked);
    cluster.filter(move |kind| {
        counted.set(counted.get() + usize::from(kind == "hash-request"));
        1
    });
    cluster.leader();
    cluster.run_ms(5_000);
    assert_eq!(asked.get(), 0);
}

#[test]
fn a_member_that_starts_with_other_data_halts_before_it_serves_anybody() {
    let mut cluster = Cluster::new(3, |config| config.compares_itself = true);
    let leader = cluster.leader();
    let [right, wrong] = [1, 2].map(|next| (leader + next) % 3);
    cluster.ask(leader, put("k")).expect("put");
    // The leader's digests would find the difference first.
    cluster.filter(|kind| usize::from(kind != "hello"));
    // One peer differs, but the starting member and the leader agree, and they are a quorum.
    spoil(&mut cluster, wrong, "k");
    cluster.kill(right);
    cluster.run_ms(2_000);
    cluster.open(right);
    cluster.run_ms(1_000);
    assert!(cluster.ask(right, read("k")).is_ok());
    // Now the two running members agree on different data, and the third starts.
    spoil(&mut cluster, leader, "k");
    cluster.kill(right);
    cluster.run_ms(2_000);
    cluster.open(right);
    let call = cluster.call(right, read("k"));
    cluster.run_ms(1_000);
    assert!(matches!(cluster.halted[right], Some(HaltReason::Inconsistent { .. })), "{:?}", cluster.halted[right]);
    assert!(!matches!(cluster.answers.get(&call), Some(Ok(_))));
}

#[test]
fn the_initial_check_repeats_a_request_that_was_lost() {
    let mut cluster = Cluster::new(3, |config| config.compares_itself = true);
    let leader = cluster.leader();
    let [starts, other] = [1, 2].map(|next| (leader + next) % 3);
    cluster.ask(leader, put("k")).expect("put");
    [other, leader].into_iter().for_each(|at| spoil(&mut cluster, at, "k"));
    cluster.kill(starts);
    cluster.filter(|kind| usize::from(kind != "hash-request"));
    cluster.open(starts);
    cluster.run_ms(1_500);
    assert_eq!(cluster.halted[starts], None);
    cluster.filter(|_| 1);
    cluster.run_ms(10_000);
    assert!(matches!(cluster.halted[starts], Some(HaltReason::Inconsistent { .. })), "{:?}", cluster.halted[starts]);
}

/// Contract, section 1.5 CORRUPT: the timeout is for unresponsive peers.
#[test]
fn the_initial_check_waits_for_the_members_own_hash() {
    for differs in [false, true] {
        let mut cluster = Cluster::new(3, |config| config.compares_itself = true);
        let leader = cluster.leader();
        let [starts, other] = [1, 2].map(|next| (leader + next) % 3);
        cluster.ask(leader, put("k")).expect("put");
        cluster.kill(starts);
        if differs {
            [other, leader].into_iter().for_each(|at| spoil(&mut cluster, at, "k"));
        }
        cluster.holds_hashes = true;
        cluster.open(starts);
        for _ in 0..100 {
            cluster.run_ms(100);
            let of_peers: Vec<_> = cluster.hashing.extract_if(.., |(at, _)| *at != starts).collect();
            of_peers.into_iter().for_each(|(at, work)| cluster.input(at, work.execute()));
        }
        let call = cluster.call(starts, read("k"));
        cluster.release_hashes();
        cluster.run_ms(1_000);
        assert_eq!(matches!(cluster.halted[starts], Some(HaltReason::Inconsistent { .. })), differs);
        assert_eq!(matches!(cluster.answers.get(&call), Some(Ok(_))), !differs);
    }
}

/// Contract, section 1.5 CORRUPT. The response to a write comes from the member's own data, too.
#[test]
fn a_write_waits_for_the_initial_check() {
    for differs in [false, true] {
        let mut cluster = Cluster::new(3, |config| config.compares_itself = true);
        let leader = cluster.leader();
        let [starts, other] = [1, 2].map(|next| (leader + next) % 3);
        cluster.ask(leader, put("k")).expect("put");
        if differs {
            [other, leader].into_iter().for_each(|at| spoil(&mut cluster, at, "k"));
        }
        cluster.kill(starts);
        cluster.filter(|kind| usize::from(kind != "hash-request"));
        cluster.open(starts);
        cluster.run_ms(1_000);
        let call = cluster.call(starts, put("l"));
        cluster.run_ms(500);
        assert_eq!(cluster.answers.get(&call), None);
        cluster.filter(|_| 1);
        cluster.run_ms(3_000);
        assert_eq!(cluster.halted[starts].is_some(), differs);
        assert_eq!(matches!(cluster.answers.get(&call), Some(Ok(_))), !differs);
    }
}

#[test]
fn a_write_that_finds_no_leader_before_the_initial_check_may_be_retried() {
    let mut cluster = Cluster::new(3, |config| config.compares_itself = true);
    cluster.leader();
    (0..3).for_each(|at| cluster.kill(at));
    cluster.open(0);
    cluster.run_ms(10);
    assert_eq!(cluster.ask(0, put("k")), Err(Status::DeadlineExceeded));
}

#[test]
fn a_member_that_starts_while_another_one_is_silent_waits_for_it_only_so_long() {
    let mut cluster = Cluster::new(3, |config| config.compares_itself = true);
    let leader = cluster.leader();
    let [starts, silent] = [1, 2].map(|next| (leader + next) % 3);
    cluster.ask(leader, put("k")).expect("put");
    cluster.kill(silent);
    cluster.kill(starts);
    cluster.open(starts);
    cluster.run_ms(100);
    let call = cluster.call(starts, read("k"));
    cluster.run_ms(5_000);
    assert!(!cluster.answers.contains_key(&call), "{:?}", cluster.answers[&call]);
    cluster.run_ms(3_000);
    assert!(cluster.ask(starts, read("k")).is_ok());
}

/// Contract, section 1.5 CORRUPT. The leader's lease clock runs during the check, which an absent member prolongs.
#[test]
fn a_lease_does_not_expire_while_its_keepalive_waits_for_the_initial_check() {
    for at in [0, 1] {
        let mut cluster = Cluster::new(3, |config| config.compares_itself = true);
        let leader = cluster.leader();
        cluster.ask(leader, Request::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 4 })).expect("granted");
        (0..3).for_each(|at| cluster.kill(at));
        (0..2).for_each(|at| cluster.open(at));
        cluster.run_ms(10);
        // The first one arrives before the member has caught up.
        for round in 0..10 {
            let answer = cluster.ask(at, Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: 1 }));
            let is_renewed = matches!(&answer, Ok(crate::contract::Response::LeaseKeepAlive(kept)) if kept.ttl == 4);
            let leases = cluster.node(at).view().leases().count();
            assert!(is_renewed, "keepalive {round} at member {at}: {answer:?}, with {leases} leases left");
            cluster.run_ms(1_000);
        }
    }
}

/// Contract, section 1.5 CORRUPT. etcd's Go client logs in whenever it opens a keepalive stream.
#[test]
fn a_lease_does_not_expire_while_a_login_waits_for_the_initial_check() {
    use crate::contract::{Caller, Response};

    for at in [0, 1] {
        let mut cluster = Cluster::new(3, |config| config.compares_itself = true);
        let leader = cluster.leader();
        for request in [
            Request::UserAdd(pb::AuthUserAddRequest { name: "root".into(), ..Default::default() }),
            Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }),
            Request::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 4 }),
            Request::AuthEnable(pb::AuthEnableRequest {}),
        ] {
            cluster.ask(leader, request).expect("applied");
        }
        (0..3).for_each(|at| cluster.kill(at));
        (0..2).for_each(|at| cluster.open(at));
        cluster.run_ms(10);
        // The server makes these two requests for `Authenticate`. A client retries after a timeout.
        cluster.caller = Caller::certified("root");
        let login = Request::Login(pb::LoginRequest { token_hash: "hash".into() });
        for request in [Request::AuthStatus(pb::AuthStatusRequest {}), login] {
            assert!((0..3).any(|_| cluster.ask(at, request.clone()).is_ok()), "{request:?}");
        }
        cluster.caller = Caller::Token("hash".into());
        let answer = cluster.ask(at, Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: 1 }));
        assert!(matches!(&answer, Ok(Response::LeaseKeepAlive(kept)) if kept.ttl == 4), "member {at}: {answer:?}");
        assert_eq!(cluster.node(at).status().readiness, crate::Readiness::CatchingUp, "other requests still wait");
    }
}

/// Contract, section 1.5 CORRUPT: the initial check waits 5 s plus two election timeouts for unresponsive peers.
#[test]
fn a_periodic_check_does_not_prolong_the_initial_check_of_a_leader() {
    let mut cluster = Cluster::new(3, |config| {
        compares_history(config);
        (config.compares_itself, config.apply_slice_keys) = (true, 1);
    });
    let leader = cluster.leader();
    for n in 0..600 {
        cluster.call(leader, put(&format!("k{n}")));
    }
    cluster.run_ms(2_000);
    // Only the leader has this deletion, so it is elected again, and then takes 600 ms to apply it.
    (0..3).filter(|at| *at != leader).for_each(|at| cluster.kill(at));
    let all = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    cluster.call(leader, Request::DeleteRange(all));
    cluster.run_ms(50);
    cluster.kill(leader);
    cluster.holds_hashes = true;
    [leader, (leader + 1) % 3].into_iter().for_each(|at| cluster.open(at));
    assert_eq!(cluster.leader(), leader);
    cluster.run_ms(1_000);
    cluster.release_hashes();
    cluster.run_ms(7_000);
    assert_eq!(cluster.ask(leader, read("k")).err(), None);
}

#[test]
fn a_member_with_the_same_keys_and_a_different_state_is_reported() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    cluster.ask(leader, put("k")).expect("put");
    cluster.run_ms(3_000);
    let other = (leader + 1) % 3;
    let is_reported = |cluster: &Cluster| {
        let id = NodeId(other as u64 + 1);
        cluster.notes[leader].iter().any(|note| matches!(note, Note::StateDiffers { member } if *member == id))
    };
    assert!(!is_reported(&cluster));
    alter(&mut cluster, other, |store| store.members.set_removed(NodeId(77)));
    cluster.run_ms(5_000);
    assert!(is_reported(&cluster));
    assert_eq!(corrupt(&cluster), NOBODY);
}
