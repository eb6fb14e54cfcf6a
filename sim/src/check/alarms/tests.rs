//! Tests of what the `alarms` checker accepts and rejects.

use detcd_core::types::DiskOp;
use detcd_core::{DiskAction, MemoryUse};

use super::*;
use crate::check::observations::{self, answered, bytes, failed, invoke, put_answered, unknown};
use crate::machine::{M1, M2};
use crate::observe::IoEvent;

fn judge(has_quota: bool, events: &[HistoryEvent]) -> Result<(), String> {
    let mut alarms = Alarms::new(&CheckConfig { has_quota, ..CheckConfig::new(3) });
    // Time goes on with every event.
    (1..).zip(events).try_for_each(|(at, event)| alarms.checker.take(at, event)).map_err(|finding| finding.to_string())
}

fn ask(op: u64, action: AlarmAction, kind: pb::AlarmType) -> HistoryEvent {
    let action = action.into();
    invoke(op, 1, Request::Alarm(pb::AlarmRequest { action, member_id: 7, alarm: kind.into() }))
}

fn on(op: u64) -> HistoryEvent {
    ask(op, AlarmAction::Activate, pb::AlarmType::Nospace)
}

fn off(op: u64) -> HistoryEvent {
    ask(op, AlarmAction::Deactivate, pb::AlarmType::Nospace)
}

fn list(op: u64) -> HistoryEvent {
    ask(op, AlarmAction::Get, pb::AlarmType::None)
}

fn done(op: u64, kinds: &[pb::AlarmType]) -> HistoryEvent {
    let alarms = kinds.iter().map(|kind| pb::AlarmMember { member_id: 7, alarm: (*kind).into() }).collect();
    answered(op, Response::Alarm(pb::AlarmResponse { header: None, alarms }))
}

fn put(op: u64) -> HistoryEvent {
    invoke(op, 2, Request::Put(pb::PutRequest { key: bytes("k"), ..Default::default() }))
}

fn delete(op: u64) -> HistoryEvent {
    invoke(op, 2, Request::DeleteRange(pb::DeleteRangeRequest { key: bytes("k"), ..Default::default() }))
}

fn deleted(op: u64) -> HistoryEvent {
    answered(op, Response::DeleteRange(Default::default()))
}

const SPACE: &[pb::AlarmType] = &[pb::AlarmType::Nospace];
const NO_SPACE: Status = Status::NoSpace;

#[test]
fn a_put_does_not_succeed_while_an_alarm_is_certainly_on() {
    let begun = [on(1), done(1, SPACE)];
    let wrong = "operation 2 succeeded, although the alarm NOSPACE of member 7 was active throughout";
    for (more, verdict) in [
        (vec![put(2), put_answered(2, 5)], Err(wrong.to_string())),
        (vec![put(2), failed(2, NO_SPACE)], Ok(())),
        (vec![delete(2), deleted(2)], Ok(())),
        (vec![off(3), put(2), put_answered(2, 5)], Ok(())),
        (vec![put(2), off(3), put_answered(2, 5)], Ok(())),
        (vec![off(3), unknown(3), put(2), put_answered(2, 5)], Ok(())),
        (vec![off(3), done(3, SPACE), on(4), put(2), put_answered(2, 5)], Ok(())),
        (vec![off(3), done(3, SPACE), on(4), done(4, SPACE), put(2), put_answered(2, 5)], Err(wrong.to_string())),
        // Nobody knows which of the two came first.
        (vec![off(3), on(4), done(3, SPACE), done(4, SPACE), put(2), put_answered(2, 5)], Ok(())),
        (vec![off(3), on(4), done(3, SPACE), done(4, SPACE), list(5), done(5, SPACE), put(2), put_answered(2, 5)], {
            Err(wrong.to_string())
        }),
    ] {
        let events: Vec<_> = begun.iter().chain(&more).cloned().collect();
        assert_eq!(judge(false, &events), verdict, "{more:?}");
    }
    let overlaps = [on(1), put(2), done(1, SPACE), put_answered(2, 5)];
    assert_eq!(judge(false, &overlaps), Ok(()), "it may have been first");
}

#[test]
fn nothing_is_refused_without_a_reason() {
    let wrong = Err(format!("a request fails with \"{}\", but no alarm forbade the operation", Status::NoSpace));
    assert_eq!(judge(false, &[put(2), failed(2, NO_SPACE)]), wrong);
    assert_eq!(judge(true, &[put(2), failed(2, NO_SPACE)]), Ok(()), "a quota may be reached");
    assert_eq!(judge(false, &[on(1), put(2), failed(2, NO_SPACE)]), Ok(()));
    assert_eq!(judge(false, &[on(1), unknown(1), put(2), failed(2, NO_SPACE)]), Ok(()));
    for has_quota in [false, true] {
        let refused = judge(has_quota, &[on(1), done(1, SPACE), delete(2), failed(2, NO_SPACE)]);
        assert!(refused.expect_err("a deletion frees space").contains("the request adds no data"));
    }
    let over = [on(1), done(1, SPACE), off(3), done(3, SPACE), put(2), failed(2, NO_SPACE)];
    assert_eq!(judge(false, &over), wrong);
    assert!(judge(false, &[on(1), done(1, SPACE), put(2), failed(2, Status::Corrupt)]).is_err(), "another kind");
}

#[test]
fn who_is_refused_finds_an_alarm_until_somebody_may_have_put_it_off() {
    let refused = [put(1), failed(1, NO_SPACE)];
    let lacks = Err("an alarm list has no NOSPACE, although a write was already refused because of it".to_string());
    for (more, verdict) in [
        (vec![list(2), done(2, &[])], lacks.clone()),
        (vec![list(2), done(2, SPACE)], Ok(())),
        (vec![off(3), list(2), done(2, &[])], Ok(())),
        (vec![off(3), done(3, SPACE), list(2), done(2, &[])], Ok(())),
        (vec![off(3), done(3, SPACE), put(4), failed(4, NO_SPACE), list(2), done(2, &[])], lacks.clone()),
        (vec![off(3), unknown(3), put(4), failed(4, NO_SPACE), list(2), done(2, &[])], Ok(())),
    ] {
        assert_eq!(judge(true, &[&refused[..], &more].concat()), verdict, "{more:?}");
    }
    assert_eq!(judge(true, &[list(2), put(1), failed(1, NO_SPACE), done(2, &[])]), Ok(()), "it was asked for before");
    let corrupt = [ask(1, AlarmAction::Activate, pb::AlarmType::Corrupt), unknown(1), put(2)];
    let then_listed = [failed(2, Status::Corrupt), list(3), done(3, &[])];
    assert!(judge(false, &[&corrupt[..], &then_listed].concat()).is_err());
}

#[test]
fn a_disk_is_full_only_where_one_may_be() {
    let refused = [put(1), failed(1, Status::DiskFull)];
    assert_eq!(
        judge(true, &refused),
        Err("a request fails with \"etcdserver: no space left on device\", but no disk was full".into())
    );
    let mut alarms = Alarms::new(&CheckConfig { has_full_disks: true, ..CheckConfig::new(3) });
    assert_eq!(refused.iter().try_for_each(|event| alarms.checker.take(1, event)), Ok(()));
}

#[test]
fn a_corrupt_cluster_takes_no_deletion_either() {
    let corrupt = &[pb::AlarmType::Corrupt];
    let begun = [ask(1, AlarmAction::Activate, pb::AlarmType::Corrupt), done(1, corrupt), delete(2)];
    let with = |event| [&begun[..], &[event]].concat();
    assert!(judge(false, &with(deleted(2))).is_err());
    assert_eq!(judge(false, &with(failed(2, Status::Corrupt))), Ok(()));
}

#[test]
fn lists_have_what_is_on_and_nothing_else() {
    let begun = [on(1), done(1, SPACE), list(2)];
    let with = |event| [&begun[..], &[event]].concat();
    assert_eq!(judge(false, &with(done(2, SPACE))), Ok(()));
    let lacks = "an alarm list lacks NOSPACE of member 7, which was active throughout";
    assert_eq!(judge(false, &with(done(2, &[]))), Err(lacks.into()));
    let has = "an alarm list has NOSPACE of member 7, which was inactive throughout";
    assert_eq!(judge(false, &[list(1), done(1, SPACE)]), Err(has.into()));
    assert_eq!(judge(true, &[list(1), done(1, SPACE)]), Ok(()), "members whose quota is reached raise it themselves");
    let again = [list(1), done(1, SPACE), list(2), done(2, &[])];
    assert!(judge(true, &again).is_err(), "and nobody put it off");
    let other = [ask(1, AlarmAction::Get, pb::AlarmType::Corrupt), done(1, SPACE)];
    assert!(judge(true, &other).is_err());
}

#[test]
fn in_a_simulation_nospace_needs_a_store_near_its_quota() {
    use crate::check::observations::{self, Replica, failed, invoke};
    let passes = |stored_bytes: usize, put_bytes: usize| {
        let mut config = CheckConfig { has_quota: true, ..CheckConfig::new(1) };
        config.simulation.quota_bytes_min = Some(10_000);
        let verdict = observations::judge(Alarms::new(&config), |run| {
            let mut replica = Replica::new();
            replica.put("k", &"v".repeat(stored_bytes));
            run.view(crate::machine::M1, replica.view()).notes(crate::machine::M1, &[]);
            let put = pb::PutRequest { key: "k".into(), value: vec![0; put_bytes].into(), ..Default::default() };
            run.history(&invoke(1, 1, Request::Put(put))).history(&failed(1, Status::NoSpace));
        });
        verdict.is_ok()
    };
    assert!(passes(9_900, 1) && passes(1, 9_900) && passes(5_000, 5_000));
    assert!(!passes(4_000, 4_000));
}

/// m1 leads, has a full disk if `is_full`, and then gets `request`, which it refuses for that.
fn may_refuse_for_space(request: &Request, is_full: bool, unwritten_entries: u64) -> bool {
    let verdict =
        observations::judge(Alarms::new(&CheckConfig { has_full_disks: true, ..CheckConfig::new(1) }), |run| {
            let (file, mut disk) =
                (detcd_core::effect::FileName::from("member/wal/0.wal"), crate::disk::Disk::default());
            disk.perform(DiskAction::Allocate { file: file.clone(), size_bytes: 5 << 20 }).unwrap();
            let action = DiskAction::Append { file, offset: 0, bytes: "entry".into() };
            run.recover(M1, &[1]).io(M1, IoEvent::DiskIssued { op: DiskOp(1), action: &action, disk: &disk });
            run.io(M1, IoEvent::DiskDone { op: DiskOp(2), is_refused: is_full });
            (run.status(M1).is_disk_full, run.status(M1).last.0) = (is_full, unwritten_entries);
            run.lead(M1, 1).at_ms(1).call(M1, request).answer(M1, Some(Status::DiskFull));
        });
    verdict.is_ok()
}

#[test]
fn a_full_disk_explains_only_the_writes_that_need_its_space() {
    let (put, compaction) = (Request::Put(Default::default()), Request::Compact(Default::default()));
    assert!(may_refuse_for_space(&put, true, 0) && !may_refuse_for_space(&put, false, 0));
    assert!(may_refuse_for_space(&compaction, true, 1) && !may_refuse_for_space(&compaction, true, 0));
    assert!(!may_refuse_for_space(&Request::Range(Default::default()), true, 1));
}

#[test]
fn a_member_refuses_puts_exactly_while_it_may_be_low_on_memory() {
    for (percents, may_accept, may_refuse) in
        [(&[89][..], true, false), (&[90], false, true), (&[90, 85], true, true), (&[90, 84], true, false)]
    {
        for (error, is_allowed) in [(None, may_accept), (Some(Status::NoMemory), may_refuse)] {
            let verdict =
                observations::judge(Alarms::new(&CheckConfig { has_low_memory: true, ..CheckConfig::new(1) }), |run| {
                    run.recover(M1, &[1]);
                    for used_bytes in percents.iter().copied() {
                        run.io(M1, IoEvent::MemoryMeasured(MemoryUse { used_bytes, limit_bytes: 100 }));
                    }
                    run.call(M1, &Request::Put(Default::default())).answer(M1, error);
                });
            assert_eq!(verdict.is_ok(), is_allowed, "{percents:?}, {error:?}");
        }
    }
}

#[test]
fn a_member_that_stays_down_believes_no_report_of_a_full_disk() {
    let verdict =
        observations::judge(Alarms::new(&CheckConfig { has_full_disks: true, ..CheckConfig::new(2) }), |run| {
            run.open(M1).io(M1, IoEvent::DiskDone { op: DiskOp(1), is_refused: true }).status(M1).is_disk_full = true;
            run.lead(M1, 1).crash(M1).at_ms(1).open(M2).lead(M2, 2);
            run.call(M2, &Request::Put(Default::default())).answer(M2, Some(Status::DiskFull));
        });
    assert!(verdict.expect_err("m2 has started later").detail.contains("no disk was full"));
}

#[test]
fn in_a_simulation_the_store_settles_an_unknown_change() {
    for (is_applied, outcome, is_right) in [
        (true, failed(2, NO_SPACE), true),
        (true, put_answered(2, 5), false),
        (false, failed(2, NO_SPACE), false),
        (false, put_answered(2, 5), true),
    ] {
        let mut config = CheckConfig::new(1);
        config.simulation.is_core_level = true;
        let verdict = observations::judge(Alarms::new(&config), |run| {
            let mut replica = observations::Replica::new();
            let alarm = pb::AlarmRequest { action: AlarmAction::Activate.into(), member_id: 7, alarm: NOSPACE };
            let entry = pb::InternalRaftRequest { alarm: is_applied.then_some(alarm), ..Default::default() };
            _ = replica.apply(entry);
            run.history(&on(1)).history(&unknown(1)).view(M1, replica.view()).notes(M1, &[]);
            run.at_ms(1).history(&put(2)).history(&outcome);
        });
        assert_eq!(verdict.is_ok(), is_right, "{is_applied} {outcome:?}");
    }
}
