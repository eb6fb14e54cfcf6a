//! Tests members that were restored one by one, and not always from the same backup.

use detcd_core::Mark;
use detcd_core::api::{Request, Status};
use detcd_core::backup::{Revisions, restore_view, write_member_after};
use detcd_core::proto::etcdserverpb::{AlarmMember, AlarmType, RangeRequest};
use detcd_core::testing::cluster::Cluster;
use detcd_core::types::Term;

use crate::old_disks::{has, has_diverged, put};

/// Returns a stopped cluster in which each member has restored the backup with the given number of keys.
fn restored(keys: &[usize], source: Term) -> Cluster {
    let mut cluster = Cluster::unopened(keys.len(), |_| {});
    for (at, count) in keys.iter().enumerate() {
        let mut former = Cluster::new(1, |_| {});
        former.leader();
        (0..*count).for_each(|n| drop(former.ask(0, put(&format!("k{n}"))).expect("a write")));
        let config = cluster.config(at).clone();
        let revisions = Revisions { bump: 1_000, mark_compacted: true };
        let view = restore_view(&former.node(0).view(), &config, revisions).expect("a valid state").view();
        write_member_after(source, &config, None, &view, &mut |action| Ok(cluster.disk(at, action))).expect("written");
    }
    cluster
}

#[test]
fn a_member_with_another_backup_than_the_quorum_halts_whenever_it_starts() {
    for (keys, odd) in [([1, 2, 2], 0), ([2, 3, 2], 1), ([2, 2, 1], 2)] {
        for late in 0..3 {
            let mut cluster = restored(&keys, Term(2));
            (0..3).filter(|at| *at != late).for_each(|at| cluster.open(at));
            cluster.run_ms(5_000);
            assert_eq!(cluster.ask((late + 1) % 3, put("early")).is_ok(), late == odd, "{keys:?} without {late}");
            assert_eq!(cluster.halted, [None, None, None]);
            cluster.open(late);
            cluster.run_ms(8_000);
            assert!(has_diverged(&cluster, odd), "{keys:?} with {late} last: {:?}", cluster.halted);
            cluster.ask((odd + 1) % 3, put("on")).expect("there is no alarm");
            assert!(has(&mut cluster, (odd + 2) % 3, "k1"));
        }
    }
}

#[test]
fn without_an_agreeing_quorum_the_cluster_is_corrupt_and_serves_no_data() {
    for keys in [&[1, 2][..], &[1, 2, 3], &[1, 1, 2, 2, 3]] {
        let mut cluster = restored(keys, Term(2));
        (0..keys.len()).for_each(|at| cluster.open(at));
        cluster.run_ms(10);
        let early = cluster.call(0, put("early"));
        cluster.run_ms(10_000);
        assert!(matches!(cluster.answers.get(&early), Some(Err(_))), "{keys:?}");
        for at in 0..keys.len() {
            let corrupt = AlarmMember { member_id: 0, alarm: AlarmType::Corrupt.into() };
            assert_eq!(cluster.node(at).view().alarms(), [corrupt], "{keys:?}");
            let read = RangeRequest { key: "k0".into(), serializable: true, ..Default::default() };
            assert_eq!(cluster.ask(at, Request::Range(read)), Err(Status::Corrupt));
        }
    }
}

#[test]
fn members_that_differ_serve_no_data_after_a_restart_without_the_third() {
    let mut cluster = restored(&[1, 2, 3], Term(2));
    for running in [3, 2] {
        (0..3).for_each(|at| cluster.kill(at));
        (0..running).for_each(|at| cluster.open(at));
        cluster.run_ms(10_000);
    }
    let read = RangeRequest { key: "k0".into(), serializable: true, ..Default::default() };
    assert_eq!(cluster.ask(0, Request::Range(read)), Err(Status::Corrupt));
}

#[test]
fn a_newer_backup_is_not_overwritten_by_a_quorum_that_no_longer_has_its_first_digests() {
    let mut cluster = restored(&[1, 1, 5], Term(2));
    for _ in 0..2 {
        for at in 0..2 {
            cluster.kill(at);
            cluster.config_mut(at).checkpoint_entries = 1;
            cluster.config_mut(at).checkpoint_growth_percent = 0;
            cluster.open(at);
        }
        cluster.run_ms(6_000);
    }
    cluster.open(2);
    cluster.run_ms(5_000);
    assert!(has_diverged(&cluster, 2) && cluster.marked(2, Mark::LostHistory), "{:?}", cluster.halted);
}

#[test]
fn a_restored_cluster_starts_far_above_the_term_of_its_source() {
    let mut cluster = restored(&[1, 1, 1], Term(5_000_000));
    (0..3).for_each(|at| cluster.open(at));
    let leader = cluster.leader();
    assert!(cluster.node(leader).status().term > Term(6_000_000));
}

#[test]
fn founders_may_know_each_other_by_different_names() {
    let mut cluster = Cluster::unopened(3, |_| {});
    cluster.config_mut(0).members[2].name = "other".into();
    (0..2).for_each(|at| cluster.open(at));
    cluster.run_ms(5_000);
    cluster.ask(0, put("k")).expect("a write");
}

/// A JWT is valid unless its auth revision is below that of its user's password.
#[test]
fn no_token_of_the_former_cluster_is_valid_after_a_restore() {
    use detcd_core::proto::etcdserverpb as pb;

    let mut former = Cluster::new(1, |_| {});
    former.leader();
    former.run_ms(1_000);
    former.ask(0, Request::UserAdd(pb::AuthUserAddRequest { name: "app".into(), ..Default::default() })).unwrap();
    let backup = former.node(0).view();
    former.ask(0, Request::RoleAdd(pb::AuthRoleAddRequest { name: "later".into() })).unwrap();
    let revisions = Revisions { bump: 1_000, mark_compacted: true };
    let restored = restore_view(&backup, former.config(0), revisions).expect("a valid state").view();
    assert!(restored.auth().user("app").expect("it is restored").since > former.node(0).view().auth().revision());
}
