//! Alarms and full disks (contract, section 1.5).

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_core::proto::etcdserverpb::{AlarmMember, AlarmType};
use detcd_sim::history::{MS, Outcome};

use super::claim::{Part, Table, only, set};
use super::facts::{Facts, Operation};

pub const PARTS: &[Part] = &[alarms, full_disks];

const ALARMS: &str = "
nodes = 1
phases = { faults_ms = 8000 }
workload = { ops_per_second = 40, mix = { put = 3, get = 3, delete = 3, alarm = 1, others = 0 } }
";

const FULL_DISK: &str = r#"
nodes = 1
phases = { faults_ms = 8000 }
knobs = { wal_segment_bytes = 4096 }
workload = { ops_per_second = 30, value_bytes = 400, mix = { put = 1, others = 0 } }
faults = [{ kind = "no-space", at_ms = 500, duration_ms = 2500 }]
"#;

const FULL_FOLLOWER: &str = r#"
nodes = 3
phases = { faults_ms = 3000 }
knobs = { wal_segment_bytes = 4096 }
workload = { ops_per_second = 30, value_bytes = 400, mix = { put = 1, others = 0 } }
faults = [{ kind = "no-space", place = "follower", at_ms = 500, duration_ms = 2000 }]
"#;

/// Returns whether an alarm is active, if that was the same when the operation began.
fn is_active(facts: &Facts, op: &Operation, kind: AlarmType) -> Option<bool> {
    let alarms = facts.view.alarms();
    (alarms == op.view.alarms()).then(|| alarms.iter().any(|it| it.alarm() == kind))
}

fn alarms(table: &mut Table) {
    table.select("alarms", ALARMS);
    table.requires("1.5 Alarm", "The list lacks an active alarm.").response(|facts, op, response| {
        let request = variant!(Request::Alarm, &op.request);
        only(request.action() == AlarmAction::Get && is_active(facts, op, request.alarm())?)?;
        variant!(Response::Alarm, response).alarms.pop().map(drop)
    });
    table.forbids("1.5 Alarm", "The list has an alarm that is not active.").response(|facts, op, response| {
        let request = variant!(Request::Alarm, &op.request);
        only(request.action() == AlarmAction::Get && !is_active(facts, op, request.alarm())?)?;
        set(&mut variant!(Response::Alarm, response).alarms, vec![AlarmMember { member_id: 1, alarm: request.alarm }])
    });
    let rule = "2 ResourceExhausted";
    table.requires(rule, "A deletion fails while NOSPACE is active.").fail(Status::NoSpace, |facts, op| {
        only(matches!(op.request, Request::DeleteRange(_)) && is_active(facts, op, AlarmType::Nospace)?)
    });
    table.forbids(rule, "A put succeeds while NOSPACE is active.").succeed(Status::NoSpace, |facts, op| {
        is_active(facts, op, AlarmType::Nospace)?.then(|| Response::Put(Default::default()))
    });
    let rules = "1.5 CORRUPT; 2 DataLoss";
    table.requires(rules, "A deletion fails as corrupt under NOSPACE alone.").fail(Status::Corrupt, |facts, op| {
        only(matches!(op.request, Request::DeleteRange(_)) && is_active(facts, op, AlarmType::Nospace)?)
    });
    table.forbids(rules, "A deletion succeeds while CORRUPT is active.").succeed(Status::Corrupt, |facts, op| {
        only(matches!(op.request, Request::DeleteRange(_)) && is_active(facts, op, AlarmType::Corrupt)?)?;
        Some(Response::DeleteRange(Default::default()))
    });
    table.requires(rules, "A range fails while CORRUPT is active.").fail(Status::Corrupt, |facts, op| {
        only(matches!(op.request, Request::Range(_)) && is_active(facts, op, AlarmType::Corrupt)?)
    });
    table.requires("1.5 NOSPACE", "A range fails while NOSPACE is active.").fail(Status::NoSpace, |facts, op| {
        only(matches!(op.request, Request::Range(_)) && is_active(facts, op, AlarmType::Nospace)?)
    });
}

fn full_disks(table: &mut Table) {
    table.select("alarms", FULL_DISK);
    let rule = "1.5 Full disk";
    table.requires(rule, "A put is refused two seconds after the disk has space again.").answer(
        None,
        Some(Status::DiskFull),
        |facts, call| call.request.is_write() && facts.full_at.is_some_and(|at| facts.now > at + 2_000 * MS),
    );
    table.forbids(rule, "A put on a full disk fails with the error of the NOSPACE alarm.").outcome(|_, _, outcome| {
        only(*outcome == Outcome::Failed(Status::DiskFull))?;
        set(outcome, Outcome::Failed(Status::NoSpace))
    });

    table.select("alarms", FULL_FOLLOWER);
    table.requires(rule, "The only full follower of three members does not forward a put.").answer(
        None,
        Some(Status::DiskFull),
        |_, call| call.status.is_disk_full && call.status.leader != call.status.member,
    );
}
