//! Two clusters with one identity never pass for one.

use std::cell::Cell;

use super::*;

/// Returns a member that shares 250 writes with [`archived`], and then has `own` others.
fn forked(own: u64) -> Member {
    let mut copy = Member::new(true);
    (0..250 + own).for_each(|number| copy.put(if number < 250 { "value" } else { "another history" }));
    copy
}

#[test]
fn a_rolled_back_cluster_adds_nothing_until_the_marker_is_deleted_and_then_has_a_branch() {
    // Without writes of its own, it has no digest that differs.
    for own in [0, 100] {
        let (mut store, _) = archived(30);
        let before = store.clone();
        let mut copy = forked(own);
        copy.idle_for(40, &mut store);
        assert_eq!(copy.archiver.health(), Health::Diverged);
        assert!(copy.lag().as_secs() >= 35);
        copy.restart(true);
        copy.write_for(30, &mut store, true);
        assert!(open(&store).problems()[0].what.starts_with("two clusters"));
        store.remove(&format!("{HISTORY}/log/diverged"));
        assert!(store.iter().filter(|(name, _)| !name.ends_with("/log/closed")).eq(&before));
        for target in [Target::Newest, Target::Time(29_000)] {
            assert!(open(&store).restore(target).unwrap_err().to_string().starts_with("two clusters"));
        }
        assert_restores(&mut open(&store), 200);

        copy.idle_for(11, &mut store);
        copy.assert_archived(&store, &Keyring::default());
        store.retain(|name, _| !name.starts_with(&format!("{HISTORY}/")));
        copy.restart(false);
        copy.idle_for(1, &mut store);
        assert_eq!(store.histories(), [History { branch: 1, ..HISTORY }]);
        copy.assert_archived(&store, &Keyring::default());
    }
}

#[test]
fn a_log_without_digests_is_compared_by_its_entries_or_else_gets_a_new_base() {
    for (failures, health) in [(0, Health::Diverged), (2, Health::Diverged), (u32::MAX, Health::Ok)] {
        let (mut store, _) = archived(30);
        let mut copy = forked(100);
        copy.restart(true);
        let gets = Cell::new(0);
        copy.tick_if(&mut store, |it| !matches!(it, Request::Get { .. }) || gets.replace(gets.get() + 1) >= failures);
        copy.idle_for(2, &mut store);
        assert_eq!(copy.archiver.health(), health);
        if health == Health::Ok {
            copy.assert_archived(&store, &Keyring::default());
        }
    }
}

#[test]
fn an_idle_cluster_with_an_empty_backlog_begins_its_branch() {
    let (mut store, mut original) = running(25);
    original.idle_for(10, &mut store);
    forked(10).flush(&mut store);
    original.idle_for(900, &mut store);
    store.remove(&format!("{HISTORY}/log/diverged")).unwrap();
    original.idle_for(300, &mut store);
    original.assert_archived(&store, &Keyring::default());
}

#[test]
fn a_follower_that_has_passed_the_end_of_a_foreign_log_does_not_vouch_for_it() {
    let (mut store, _) = archived(30);
    let mut copy = forked(0);
    copy.status.role = Role::Follower;
    copy.tick_if(&mut store, |_| true);
    (0..100).for_each(|_| copy.put("another history"));
    copy.tick_if(&mut store, |_| true);
    assert_eq!(copy.archiver.restorable(), None);
}

#[test]
fn the_base_of_another_run_does_not_count_for_one_that_fills_in_its_lost_segments() {
    let (mut store, _) = archived(110);
    names(&store, "log").iter().skip(3).for_each(|name| drop(store.remove(name)));
    let mut copy = forked(1_000);
    copy.now_ms = 50_000;
    copy.restart(true);
    copy.tick_if(&mut store, |_| true);
    copy.assert_archived(&store, &Keyring::default());
}

#[test]
fn a_member_finds_the_new_branch_although_the_old_one_was_deleted_before_it_looked() {
    let (mut store, _) = archived(30);
    let mut members = [forked(100), forked(100)];
    members.iter_mut().for_each(|member| member.idle_for(40, &mut store));
    store.remove(&format!("{HISTORY}/log/diverged"));
    members[0].idle_for(11, &mut store);
    store.retain(|name, _| !name.starts_with(&format!("{HISTORY}/")));
    members[1].idle_for(11, &mut store);
    members[1].assert_archived(&store, &Keyring::default());
    assert_eq!(store.histories(), [History { branch: 1, ..HISTORY }]);
}
