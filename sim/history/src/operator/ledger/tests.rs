use super::*;
use crate::operator::MEETING_TIME;

const M1: MachineId = MachineId::at(0);
const M2: MachineId = MachineId::at(1);

fn write(ledger: &mut Ledger, host: MachineId, keys: &[u64]) -> Option<&'static str> {
    write_at(ledger, host, 5, keys)
}

fn write_at(ledger: &mut Ledger, host: MachineId, at: Nanos, keys: &[u64]) -> Option<&'static str> {
    ledger.served(host, at, at - 1, keys.iter().copied().collect(), |_| false).err().map(|it| it.checker)
}

fn running() -> Ledger {
    let mut ledger = Ledger::new(3);
    MachineId::first(3).for_each(|host| ledger.started(host, 0, false));
    for host in MachineId::first(3) {
        assert_eq!(write(&mut ledger, host, &[1]), None);
        ledger.listed(host, 1, 5, MachineId::first(3).collect());
    }
    ledger
}

fn reinstall(ledger: &mut Ledger, host: MachineId) {
    ledger.stopping(host);
    ledger.replace_disk(host, Origin::Unknown);
    ledger.started(host, 6, false);
}

/// Returns a ledger in which m1 has founded a cluster alone, while its former cluster had no quorum.
fn with_second_founder() -> Ledger {
    let mut ledger = running();
    ledger.stopping(MachineId::at(2));
    ledger.configure(M1, &[Setting::List(Vec::new())]);
    reinstall(&mut ledger, M1);
    assert_eq!(write(&mut ledger, M1, &[2]), None);
    ledger.listed(M1, 2, 7, vec![M1]);
    ledger
}

#[test]
fn a_peer_that_may_have_lost_its_leader_guards_only_its_own_cluster_id() {
    let violation = Some("split-brain");
    for (stops_peer, cluster, expected) in [(true, 1, None), (true, 0, violation), (false, 1, violation)] {
        let mut ledger = running();
        ledger.configure(M1, &[Setting::List(Vec::new())]);
        reinstall(&mut ledger, M1);
        if stops_peer {
            ledger.stopping(M2);
        }
        ledger.named_cluster(M1, cluster);
        assert_eq!(write(&mut ledger, M1, &[2]), expected);
    }
}

#[test]
fn a_disk_keeps_its_keys_and_only_an_unguarded_founder_starts_empty() {
    assert_eq!(write(&mut running(), M1, &[2]), Some("promised-data"));
    for (has_quorum, expected) in [(true, Some("split-brain")), (false, None)] {
        let mut ledger = running();
        if !has_quorum {
            ledger.stopping(M2);
        }
        ledger.configure(M1, &[Setting::List(Vec::new())]);
        reinstall(&mut ledger, M1);
        assert_eq!(write(&mut ledger, M1, &[2]), expected);
    }
}

#[test]
fn a_killed_sole_founder_is_guarded_once_its_peers_dial_again() {
    for (start, expected) in [(REDIAL_WITHIN - 1, None), (REDIAL_WITHIN, Some("split-brain"))] {
        let mut ledger = running();
        ledger.configure(M1, &[Setting::List(Vec::new())]);
        ledger.stopping(M1);
        ledger.stopped(M1, 0, false);
        ledger.replace_disk(M1, Origin::Unknown);
        ledger.started(M1, start, false);
        assert_eq!(write(&mut ledger, M1, &[2]), expected);
    }
}

#[test]
fn a_founder_that_has_answered_no_write_is_not_empty_but_one_that_was_wiped_is() {
    for (is_wiped, must_serve) in [(false, false), (true, true)] {
        let mut ledger = Ledger::new(2);
        MachineId::first(2).for_each(|host| ledger.started(host, 0, false));
        assert_eq!(write(&mut ledger, M2, &[1]), None);
        ledger.listed(M2, 1, 5, vec![M1, M2]);
        if is_wiped {
            reinstall(&mut ledger, M1);
        }
        assert_eq!(write(&mut ledger, M2, &[1, 2]), None);
        reinstall(&mut ledger, M2);
        assert_eq!(ledger.why_somebody_must_serve().is_some(), must_serve);
    }
}

#[test]
fn a_late_founder_may_have_data_without_any_later_write() {
    let mut ledger = Ledger::new(2);
    ledger.started(M2, 0, false);
    assert_eq!(write(&mut ledger, M2, &[1]), None);
    ledger.listed(M2, 1, 5, vec![M1, M2]);
    ledger.started(M1, 6, false);
    reinstall(&mut ledger, M2);
    assert_eq!(ledger.why_somebody_must_serve(), None);
}

#[test]
fn a_sole_founder_must_serve_until_its_former_cluster_does() {
    let mut ledger = with_second_founder();
    assert!(ledger.why_somebody_must_serve().is_some());
    assert_eq!(write(&mut ledger, M2, &[1, 3]), None);
    assert_eq!(ledger.why_somebody_must_serve(), None);
}

#[test]
fn images_of_removed_members_must_serve_unless_a_later_member_runs() {
    let mut ledger = running();
    assert_eq!(write(&mut ledger, M1, &[1, 2]), None);
    for host in MachineId::first(3).skip(1) {
        ledger.removed(host);
        ledger.replace_disk(host, ledger.copy_of(host, 5));
        assert_eq!(write(&mut ledger, host, &[1, 3]), None);
        ledger.listed(host, 1, 5, MachineId::first(3).collect());
    }
    assert_eq!(ledger.why_somebody_must_serve(), None);
    ledger.stopping(M1);
    assert!(ledger.why_somebody_must_serve().is_some());
}

#[test]
fn somebody_must_serve_with_a_quorum_or_when_all_are_empty() {
    let mut ledger = running();
    let must_serve = MachineId::first(3).map(|host| {
        reinstall(&mut ledger, host);
        ledger.why_somebody_must_serve().is_some()
    });
    assert_eq!(Vec::from_iter(must_serve), [true, false, true]);
}

#[test]
fn a_sole_founder_must_stop_once_it_has_run_beside_its_former_cluster() {
    for (beside, expected) in [(MEETING_TIME, None), (MEETING_TIME + 1, Some("split-brain"))] {
        let mut ledger = with_second_founder();
        assert_eq!(write_at(&mut ledger, M2, 10, &[1, 3]), None);
        assert_eq!(write_at(&mut ledger, M2, 10 + beside, &[1, 3, 4]), None);
        assert_eq!(write_at(&mut ledger, M1, 10 + beside, &[2, 5]), expected);
    }
}

#[test]
fn each_history_is_represented_by_its_fullest_disk() {
    let mut ledger = running();
    assert_eq!(write(&mut ledger, M2, &[1, 2]), None);
    assert_eq!((ledger.histories(), ledger.promises.excuses.len()), (vec![M2], 0));
    assert_eq!(write(&mut ledger, M1, &[1, 3, 4]), None);
    assert_eq!((ledger.histories(), &ledger.promises.excuses[..]), (vec![M1, M2], &[ServerExcuse::OtherHistory][..]));
}

#[test]
fn a_wiped_member_of_a_former_cluster_may_join_a_restored_one() {
    let mut ledger = running();
    ledger.replace_disk(M1, ledger.copy_of(M1, 5));
    ledger.restored(M1);
    assert_eq!(write(&mut ledger, M1, &[1, 2]), None);
    ledger.listed(M1, 1, 5, MachineId::first(3).collect());
    [MachineId::at(2), M2, M1].into_iter().for_each(|host| reinstall(&mut ledger, host));
    assert_eq!(ledger.why_somebody_must_serve(), None);
}

#[test]
fn a_copy_of_a_former_disk_disputes_only_a_cluster_with_its_id() {
    for (new_id, expected) in [(7, None), (8, Some("a quorum has kept its disks"))] {
        let mut ledger = running();
        ledger.named_cluster(M2, 7);
        let image = ledger.copy_of(M2, 5);
        MachineId::first(3).for_each(|host| reinstall(&mut ledger, host));
        ledger.stopping(M2);
        ledger.replace_disk(M2, image);
        for host in [M1, MachineId::at(2)] {
            ledger.named_cluster(host, new_id);
            assert_eq!(write_at(&mut ledger, host, 7, &[2]), None);
            ledger.listed(host, 2, 7, MachineId::first(3).collect());
        }
        ledger.started(M2, 8, false);
        assert_eq!(ledger.why_somebody_must_serve(), expected);
    }
}
