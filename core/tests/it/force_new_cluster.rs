//! Tests forcing a new cluster: after a permanent loss of quorum, the surviving member continues alone with all its
//! data.

use detcd_core::api::{Request, Response};
use detcd_core::backup::{FORCE_BUMP, Survivor};
use detcd_core::encryption::{Encryption, Entropy, Keyring, MasterKey};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::mvccpb::KeyValue;
use detcd_core::testing::cluster::{Cluster, snapshots_soon};
use detcd_core::testing::disk::{listing, reader};
use detcd_core::types::NodeId;
use detcd_core::wal::{Recovery, WalConfig};
use detcd_core::{DiskAction, DiskError, HaltReason, NodeConfig, PeerRejection, Readiness, Role, StoreView};

fn put(cluster: &mut Cluster, at: usize, value: &str) {
    let put = pb::PutRequest { key: "k".into(), value: value.to_owned().into(), ..Default::default() };
    cluster.ask(at, Request::Put(put)).expect("a write");
}

fn value(cluster: &mut Cluster, at: usize) -> String {
    let range = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
    let Ok(Response::Range(range)) = cluster.ask(at, Request::Range(range)) else { panic!("it reads alone") };
    range.kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap()).unwrap_or_default()
}

/// Returns all keys, with their values, revisions and leases.
fn keys(cluster: &mut Cluster, at: usize) -> Vec<KeyValue> {
    let range = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    match cluster.ask(at, Request::Range(range)) {
        Ok(Response::Range(response)) => response.kvs,
        other => panic!("{other:?}"),
    }
}

/// Returns the state of a member that is down, and the members that forcing it would remove.
fn survivor(cluster: &mut Cluster, at: usize) -> Result<(Survivor, Vec<u64>), HaltReason> {
    let files = &cluster.disks[at];
    let survivor = Survivor::find(cluster.config(at), &Default::default(), &listing(files), &reader(files))?;
    let others = survivor.others().map(|member| member.id).collect();
    Ok((survivor, others))
}

/// Forces a new cluster on a member that is down. Its disk fails after the given number of actions.
pub fn force(cluster: &mut Cluster, at: usize, actions: usize) -> Result<StoreView, HaltReason> {
    let (survivor, _) = survivor(cluster, at)?;
    let (config, mut left) = (cluster.config_mut(at).clone(), actions);
    survivor.go_on_alone(&config, None, &mut |action| {
        left = left.checked_sub(1).ok_or(DiskError::Io("it was killed".to_string()))?;
        Ok(cluster.disk(at, action))
    })
}

/// Returns a cluster of three members with leases, an alarm and a history.
fn used(adjust: impl Fn(&mut NodeConfig)) -> Cluster {
    let mut cluster = Cluster::new(3, adjust);
    cluster.leader();
    cluster.run_ms(3_000);
    let leader = cluster.leader();
    cluster.ask(leader, Request::LeaseGrant(pb::LeaseGrantRequest { id: 5, ttl: 9_000 })).expect("a lease");
    for number in 0..40 {
        let (key, lease) = (format!("key {}", number % 9).into(), if number % 4 == 0 { 5 } else { 0 });
        let put = pb::PutRequest { key, value: vec![b'v'; number].into(), lease, ..Default::default() };
        cluster.ask(leader, Request::Put(put)).expect("it writes");
    }
    let alarm = pb::AlarmRequest { action: 1, member_id: 2, alarm: pb::AlarmType::Nospace.into() };
    cluster.ask(leader, Request::Alarm(alarm)).expect("an alarm");
    cluster.run_ms(1_000);
    cluster
}

fn lose_all(cluster: &mut Cluster) {
    (0..3).for_each(|at| cluster.kill(at));
}

fn join(cluster: &mut Cluster, at: usize) -> usize {
    let new = cluster.nodes.len();
    let peer_ur_ls = vec![format!("http://m{new}:2380")];
    let request = pb::MemberAddRequest { peer_ur_ls, is_learner: false, id: new as u64 + 1 };
    cluster.ask(at, Request::MemberAdd(request)).expect("it may grow");
    cluster.join(at, |_| {});
    cluster.open(new);
    cluster.run_ms(5_000);
    assert_eq!(cluster.node(new).status().readiness, Readiness::Ready);
    new
}

#[test]
fn the_last_member_goes_on_with_everything_and_the_cluster_grows_again() {
    let mut cluster = used(snapshots_soon);
    let before = cluster.node(1).view();
    let keys = keys(&mut cluster, 1);
    lose_all(&mut cluster);
    assert_eq!(survivor(&mut cluster, 1).expect("it is whole").1, [1, 3]);
    let after = force(&mut cluster, 1, usize::MAX).expect("forcing succeeds");
    assert_eq!([after.revision(), after.compacted()], [before.revision() + FORCE_BUMP; 2]);
    assert_eq!(after.alarms(), before.alarms());
    assert!(survivor(&mut cluster, 1).expect("it is whole").1.is_empty(), "there is nobody left to go on without");
    cluster.open(1);
    assert_eq!(cluster.leader(), 1);
    assert_eq!(self::keys(&mut cluster, 1), keys, "the same keys at the same revisions");
    let disarm = pb::AlarmRequest { action: 2, member_id: 2, alarm: pb::AlarmType::Nospace.into() };
    cluster.ask(1, Request::Alarm(disarm)).expect("it is put off");
    let lease = pb::LeaseTimeToLiveRequest { id: 5, keys: true };
    let Ok(Response::LeaseTimeToLive(lease)) = cluster.ask(1, Request::LeaseTimeToLive(lease)) else { panic!() };
    assert!(lease.granted_ttl == 9_000 && !lease.keys.is_empty(), "{lease:?}");
    let newest = [join(&mut cluster, 1), join(&mut cluster, 1)];
    put(&mut cluster, newest[0], "three again");
    cluster.run_ms(500);
    assert_eq!(value(&mut cluster, newest[1]), "three again");
}

/// The two removed members restart. Together they are a quorum of the former cluster.
fn expect_two_histories(mut cluster: Cluster) {
    lose_all(&mut cluster);
    force(&mut cluster, 0, usize::MAX).expect("forcing succeeds");
    (0..3).for_each(|at| cluster.open(at));
    cluster.run_ms(5_000);
    put(&mut cluster, 0, "new");
    put(&mut cluster, 1, "former");
    cluster.run_ms(20_000);
    assert_eq!([0, 1, 2].map(|at| value(&mut cluster, at)), ["new", "former", "former"]);
    assert_eq!(cluster.node(0).status().role, Role::Leader);
    assert!(cluster.halted.iter().all(Option::is_none));
    assert!(cluster.marked(0, detcd_core::Mark::OtherFounding));
    assert_eq!(cluster.node(0).status().unheard, None, "former members are of no concern to it");
}

#[test]
fn former_members_that_come_back_keep_their_history_and_say_so() {
    let mut cluster = used(|_| {});
    put_off_alarm(&mut cluster);
    expect_two_histories(cluster);

    let mut cluster = used(|_| {});
    lose_all(&mut cluster);
    force(&mut cluster, 0, usize::MAX).expect("forcing succeeds");
    (0..2).for_each(|at| cluster.open(at));
    cluster.run_ms(5_000);
    assert_eq!(cluster.node(1).status().unheard, Some((NodeId(1), PeerRejection::OtherFounding)));
    cluster.kill(0);
    cluster.run_ms(11_000);
    assert_eq!(cluster.node(1).status().unheard, None, "the rejection of a stopped peer expires");
}

#[test]
fn former_members_of_a_cluster_that_had_no_founding_yet_are_not_listened_to_either() {
    let mut cluster = used(|config| config.version = 1);
    put_off_alarm(&mut cluster);
    (0..3).for_each(|at| cluster.config_mut(at).version = detcd_core::config::CLUSTER_VERSION);
    expect_two_histories(cluster);
}

fn put_off_alarm(cluster: &mut Cluster) {
    let disarm = pb::AlarmRequest { action: 2, member_id: 2, alarm: pb::AlarmType::Nospace.into() };
    cluster.ask(0, Request::Alarm(disarm)).expect("it is put off");
}

#[test]
fn a_write_is_kept_that_only_the_lost_leader_knew_to_be_acknowledged() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.leader();
    cluster.run_ms(3_000);
    let leader = cluster.leader();
    let survivor = (leader + 1) % 3;
    cluster.kill((leader + 2) % 3);
    let request = pb::PutRequest { key: "k".into(), value: "acknowledged".into(), ..Default::default() };
    // Deliver one append to each follower, but no message with the new commit index.
    cluster.filter({
        let mut appends = 0;
        move |kind| {
            appends += usize::from(kind == "append");
            usize::from(appends <= 2 && kind != "heartbeat")
        }
    });
    let call = cluster.call(leader, Request::Put(request));
    while cluster.answers.remove(&call).is_none() {
        cluster.run_ms(1);
    }
    lose_all(&mut cluster);
    let (config, files) = (cluster.config(survivor), &cluster.disks[survivor]);
    let log = Recovery::read(WalConfig::of(config), &listing(files), &reader(files)).expect("it is whole");
    assert!(log.hard_state.commit < log.last_index(), "the survivor does not know that it was committed");
    force(&mut cluster, survivor, usize::MAX).expect("forcing succeeds");
    cluster.filter(|_| 1);
    cluster.open(survivor);
    cluster.leader();
    assert_eq!(value(&mut cluster, survivor), "acknowledged");
}

#[test]
fn a_change_of_members_that_was_not_decided_counts_for_nothing() {
    let mut cluster = Cluster::new(3, |config| config.strict_reconfiguration = false);
    cluster.leader();
    cluster.run_ms(3_000);
    let leader = cluster.leader();
    let other = (leader + 1) % 3;
    (0..3).filter(|at| *at != leader).for_each(|at| cluster.kill(at));
    cluster.call(leader, Request::MemberRemove(pb::MemberRemoveRequest { id: other as u64 + 1 }));
    cluster.run_ms(100);
    assert!(cluster.node(leader).status().last > cluster.node(leader).status().commit);
    cluster.kill(leader);
    let after = force(&mut cluster, leader, usize::MAX).expect("forcing succeeds");
    assert!(!after.has_removed(NodeId(other as u64 + 1)) && after.members().count() == 1);
}

/// The server forces a new cluster only if there are others, so a pending addition must be listed among them.
#[test]
fn a_member_whose_addition_is_not_committed_counts_among_the_others() {
    let mut cluster = Cluster::new(2, |config| config.strict_reconfiguration = false);
    cluster.leader();
    cluster.run_ms(3_000);
    let leader = cluster.leader();
    cluster.kill(1 - leader);
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://new:2380".into()], is_learner: false, id: 9 };
    cluster.call(leader, Request::MemberAdd(add));
    cluster.run_ms(100);
    cluster.kill(leader);
    assert_eq!(survivor(&mut cluster, leader).expect("it has data").1, [2 - leader as u64, 9]);
    assert_eq!(force(&mut cluster, leader, usize::MAX).expect("forcing succeeds").members().count(), 1);
}

#[test]
fn whenever_it_is_interrupted_the_member_has_all_it_had_in_the_former_cluster_or_in_the_new_one() {
    let mut cluster = used(snapshots_soon);
    let revision = cluster.node(0).view().revision();
    lose_all(&mut cluster);
    let disk = cluster.disks[0].clone();
    let mut sizes = Vec::new();
    for actions in 0.. {
        cluster.disks[0] = disk.clone();
        let is_done = force(&mut cluster, 0, actions).is_ok();
        let interrupted = cluster.disks[0].clone();
        cluster.open(0);
        cluster.run_ms(3_000);
        sizes.push(cluster.node(0).view().members().count());
        let bump = if sizes.last() == Some(&1) { FORCE_BUMP } else { 0 };
        assert_eq!((&cluster.halted[0], cluster.node(0).view().revision()), (&None, revision + bump));
        cluster.kill(0);
        cluster.disks[0] = interrupted;
        if survivor(&mut cluster, 0).expect("it is whole").1.is_empty() {
            assert_eq!(sizes.last(), Some(&1), "who finds nothing to do has been there");
        } else {
            force(&mut cluster, 0, usize::MAX).expect("forcing succeeds");
        }
        cluster.open(0);
        assert_eq!(cluster.leader(), 0);
        let view = cluster.node(0).view();
        assert_eq!((view.members().count(), view.revision()), (1, revision + FORCE_BUMP));
        cluster.kill(0);
        if is_done {
            break;
        }
    }
    assert!(sizes.is_sorted_by(|a, b| a >= b) && sizes.first() == Some(&3) && sizes.last() == Some(&1), "{sizes:?}");
}

#[test]
fn on_a_full_disk_forcing_uses_the_space_reserved_for_the_next_checkpoint() {
    const RESERVE: &str = "member/snap/reserve.tmp";
    let mut cluster = used(snapshots_soon);
    lose_all(&mut cluster);
    assert!(cluster.disks[1].contains_key(RESERVE));
    let (survivor, _) = survivor(&mut cluster, 1).expect("it is whole");
    let config = cluster.config_mut(1).clone();
    let went_on = survivor.go_on_alone(&config, None, &mut |action| {
        let is_full = cluster.disks[1].contains_key(RESERVE);
        if is_full && matches!(action, DiskAction::Allocate { .. }) {
            return Err(DiskError::NoSpace);
        }
        Ok(cluster.disk(1, action))
    });
    went_on.expect("there is room after all");
    cluster.open(1);
    assert_eq!(cluster.leader(), 1);
}

#[test]
fn who_has_no_data_or_lacks_some_or_was_removed_does_not_go_on_alone() {
    let mut cluster = Cluster::new(3, |_| {});
    cluster.leader();
    cluster.run_ms(3_000);
    let leader = cluster.leader();
    let gone = (leader + 1) % 3;
    cluster.run_ms(5_000);
    cluster.ask(leader, Request::MemberRemove(pb::MemberRemoveRequest { id: gone as u64 + 1 })).expect("it leaves");
    cluster.run_ms(3_000);
    lose_all(&mut cluster);
    assert_eq!(survivor(&mut cluster, gone).unwrap_err(), HaltReason::Removed);

    let (_, log) = cluster.disks[leader].iter_mut().find(|(name, _)| name.ends_with(".wal")).expect("a log");
    log[100] ^= 1;
    assert!(matches!(survivor(&mut cluster, leader), Err(HaltReason::Damaged { .. })));

    cluster.disks[leader].clear();
    assert!(matches!(survivor(&mut cluster, leader), Err(HaltReason::Foreign { .. })));
}

#[test]
fn a_checkpoint_that_a_restart_would_reject_does_not_start_a_new_cluster() {
    let checkpoint = |cluster: &Cluster| {
        let (file, bytes) = cluster.disks[0].iter().find(|(file, _)| file.ends_with(".ckpt")).expect("a checkpoint");
        (file.clone(), bytes.clone())
    };
    let mut cluster = used(|_| {});
    lose_all(&mut cluster);
    let (file, _) = checkpoint(&cluster);
    let foreign = checkpoint(&used(|config| config.cluster_id.0 = 8));
    assert_eq!(foreign.0, file);
    cluster.disks[0].insert(file.clone(), foreign.1);
    let of_another_cluster = survivor(&mut cluster, 0).err();
    cluster.disks[0].insert(file, checkpoint(&used(snapshots_soon)).1);
    let errors = (of_another_cluster, survivor(&mut cluster, 0).err());
    assert!(matches!(errors, (Some(HaltReason::Foreign { .. }), Some(HaltReason::Damaged { .. }))), "{errors:?}");
}

#[test]
fn forcing_cannot_keep_a_hold_of_version_1() {
    let mut cluster = Cluster::new(3, |config| config.version = 1);
    let leader = cluster.leader();
    put(&mut cluster, leader, "a");
    cluster.run_ms(3_000);
    cluster.kill(0);
    let (found, _) = survivor(&mut cluster, 0).expect("it has data");
    let config = cluster.config_mut(0).clone();
    assert!(!found.breaks_hold(&config));
    assert!(found.breaks_hold(&NodeConfig { version: 4, holds_version: true, ..config }));
}

#[test]
fn a_longer_temporary_checkpoint_of_an_interrupted_attempt_does_not_corrupt_the_next_one() {
    let mut cluster = used(snapshots_soon);
    let revision = cluster.node(0).view().revision();
    lose_all(&mut cluster);
    let (found, _) = survivor(&mut cluster, 0).expect("it is whole");
    let config = cluster.config_mut(0).clone();
    let keyring = Keyring { active: Some(MasterKey::new(&[1; 32])), ..Keyring::default() };
    let encryption = Some(Encryption { keyring, entropy: Entropy::new([0; 32]) });
    let interrupted = found.go_on_alone(&config, encryption, &mut |action| match action {
        DiskAction::Rename { .. } => Err(DiskError::Io("it was killed".to_string())),
        action => Ok(cluster.disk(0, action)),
    });
    assert!(interrupted.is_err());
    force(&mut cluster, 0, usize::MAX).expect("the second attempt needs no key");
    cluster.open(0);
    cluster.run_ms(3_000);
    assert_eq!(cluster.halted[0], None);
    assert_eq!(cluster.node(0).view().revision(), revision + FORCE_BUMP);
}

#[test]
fn a_binary_that_is_too_old_for_the_cluster_version_does_not_force_a_new_cluster() {
    let mut cluster = used(|_| {});
    lose_all(&mut cluster);
    let disk = cluster.disks[0].clone();
    cluster.config_mut(0).version = detcd_core::config::CLUSTER_VERSION - 1;
    assert!(matches!(force(&mut cluster, 0, usize::MAX), Err(HaltReason::TooOld { .. })));
    assert!(cluster.disks[0] == disk, "nothing is written");
}

#[test]
fn the_revision_is_bumped_unless_every_quorum_had_the_survivor() {
    for (size, is_distrusted, is_bumped) in [(2, false, false), (2, true, true), (3, false, true)] {
        let mut cluster = Cluster::new(size, |_| {});
        cluster.leader();
        cluster.run_ms(3_000);
        put(&mut cluster, 0, "kept");
        cluster.run_ms(1_000);
        (0..size).for_each(|at| cluster.kill(at));
        let (mut found, _) = survivor(&mut cluster, 0).expect("it has data");
        if is_distrusted {
            found.distrust();
        }
        let config = cluster.config(0).clone();
        let view = found.go_on_alone(&config, None, &mut |action| Ok(cluster.disk(0, action))).expect("it is forced");
        let expected = if is_bumped { (400_000_002, 400_000_002) } else { (2, 0) };
        assert_eq!((view.revision(), view.compacted()), expected, "{size} members");
    }
}
