//! The rules that drills judge: exact limits, an operator's calls, and files.

use detcd_core::activity::Event;
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::WatchResponse;
use detcd_core::{Effect, HaltReason, RecoveryOutcome};
use detcd_sim::check::drills::DrillObservation;

use super::claim::{Applied, Claim, Part, Table, edited, only, set};
use super::watches::edit_control;

pub const PARTS: &[Part] = &[limits, resources, maintenance, streams, files];

impl Claim<'_> {
    fn result(self, edit: impl Fn(&Request, &mut Result<Response, Status>) -> Applied + 'static) {
        self.drill(move |what| {
            let DrillObservation::Answer(request, result) = what else { return None };
            set(result, edited(result, |result| edit(request, result))?)
        });
    }

    /// Turns a success into `error`.
    fn refuse(self, error: Status, applies: fn(&Request) -> bool) {
        self.result(move |request, result| {
            only(result.is_ok() && applies(request))?;
            set(result, Err(error))
        });
    }

    /// Turns `error` into a success.
    fn accept(self, error: Status) {
        self.result(move |request, result| {
            only(*result == Err(error))?;
            set(result, Ok(Response::decode(request.name(), Default::default())?))
        });
    }

    fn watch_control(self, edit: fn(&mut WatchResponse) -> Applied) {
        self.drill(move |what| {
            variant!(DrillObservation::Step, what).effects.iter_mut().find_map(|effect| {
                let Effect::Push { batch, .. } = effect else { return None };
                edit_control(batch, edit)
            })
        });
    }
}

fn is_put(request: &Request) -> bool {
    matches!(request, Request::Put(_))
}

fn is_deletion(request: &Request) -> bool {
    matches!(request, Request::DeleteRange(_))
}

fn is_downgrade(request: &Request) -> bool {
    matches!(request, Request::Downgrade(_))
}

fn limits(table: &mut Table) {
    table.select_drill("validation");
    let rule = "1 Size of a write, encoded as a log entry";
    table.requires(rule, "A put of exactly the limit is refused.").refuse(Status::RequestTooLarge, is_put);
    table.forbids(rule, "A put of one byte above the limit succeeds.").accept(Status::RequestTooLarge);
    table
        .requires("1.1 Size", "A transaction with exactly the most operations is refused.")
        .refuse(Status::TooManyOps, |request| matches!(request, Request::Txn(_)));
    table.forbids("1.1 Size", "A transaction with one operation too many succeeds.").accept(Status::TooManyOps);
    table
        .requires("1.3 Grant", "The largest TTL is refused.")
        .refuse(Status::LeaseTtlTooLarge, |request| matches!(request, Request::LeaseGrant(_)));
    table.forbids("1.3 Grant", "A TTL of one second above the limit is granted.").accept(Status::LeaseTtlTooLarge);

    table.select_drill("scan limit");
    table
        .requires("1.1 Scans", "Compares that cover exactly the limit are refused.")
        .refuse(Status::TooManyOps, |request| matches!(request, Request::Txn(txn) if !txn.compare.is_empty()));
    table.forbids("1.1 Scans", "Compares that cover one key too many succeed.").accept(Status::TooManyOps);

    table.select_drill("slices");
    let rule = "1 Entries that are committed but not applied";
    table.requires(rule, "A put is refused at exactly the limit.").refuse(Status::TooManyRequests, is_put);
    table.forbids(rule, "A put succeeds one entry above the limit.").accept(Status::TooManyRequests);

    table.select_drill("old version");
    let rule = "1.6 Not capable before all members support users";
    table.requires(rule, "A role is refused at the first version with users.").refuse(Status::NotCapable, |_| true);
    table.forbids(rule, "A role is added at the last version without users.").accept(Status::NotCapable);
}

fn resources(table: &mut Table) {
    /// In the quota drill, only the writes that take all of the remaining quota cost more.
    const LARGE_BYTES: i64 = 1_000;
    table.select_drill("quota");
    let rule = "1.5 NOSPACE";
    table
        .requires(rule, "A write that stays one byte below the quota is refused.")
        .refuse(Status::NoSpace, |request| request.cost_bytes() > LARGE_BYTES);
    table.forbids(rule, "A write that exactly reaches the quota succeeds.").accept(Status::NoSpace);
    let rule = "4 --quota-backend-bytes";
    table.requires(rule, "A member with a negative quota refuses a put.").refuse(Status::NoSpace, |request| {
        matches!(request, Request::Put(put) if put.key == "k") && request.cost_bytes() <= LARGE_BYTES
    });

    table.select_drill("memory alarm");
    table.requires("1.5 NOMEMORY", "A deletion is refused under the alarm.").refuse(Status::NoMemory, is_deletion);
    table.forbids("1.5 NOMEMORY", "Another member accepts a put under the alarm.").accept(Status::NoMemory);

    // The drill repeats a refused deletion once, because the member may need time to use its reserve.
    table.select_drill("disk reserve");
    table
        .requires("7 Disk space is reserved", "A deletion on a full disk is refused, and so is its retry.")
        .repeated()
        .refuse(Status::DiskFull, is_deletion);
}

fn maintenance(table: &mut Table) {
    table.select_drill("maintenance");
    table.requires("1.4 MemberList", "A started member is listed without client URLs.").result(|_, result| {
        set(&mut variant!(Response::MemberList, result.as_mut().ok()?).members.last_mut()?.client_ur_ls, Vec::new())
    });
    table
        .requires("1.5 Downgrade; 2 Unimplemented", "The validation of a downgrade to 3.6 is refused like its start.")
        .refuse(Status::DowngradeNotPossible, is_downgrade);
    table.forbids("1.5 Downgrade", "A downgrade to 3.5 is valid.").accept(Status::InvalidDowngradeTarget);
    table.forbids("2 Unimplemented", "A downgrade is enabled.").accept(Status::DowngradeNotPossible);

    table.select_drill("leadership transfer");
    table
        .requires("1.5 MoveLeader", "A voter is refused as the target.")
        .refuse(Status::BadLeaderTransferee, |request| matches!(request, Request::MoveLeader(_)));
    table
        .forbids("1.5 MoveLeader; 2 FailedPrecondition", "A learner is accepted as the target.")
        .accept(Status::BadLeaderTransferee);

    table.select_drill("strict check");
    let rule = "1.4 --strict-reconfig-check";
    table.requires(rule, "A member without the flag applies the check.").refuse(
        Status::NotEnoughStarted,
        |request| matches!(request, Request::MemberAdd(add) if add.peer_ur_ls == ["http://added1"]),
    );
    table.forbids(rule, "A fourth voter is added while two have started.").accept(Status::NotEnoughStarted);

    table.select_drill("compaction");
    table.forbids("1.5 Hash, HashKV", "HashKV succeeds for the eleventh last compaction.").accept(Status::Compacted);
}

fn streams(table: &mut Table) {
    table.select_drill("range stream");
    table.requires("1.1 RangeStream", "The first chunk has the count, too.").drill(|what| {
        let [first, .., last] = &mut variant!(DrillObservation::Chunks, what)[..] else { return None };
        set(&mut first.count, last.count)
    });

    table.select_drill("watch creation");
    table.requires("1.2 Rejected create", "The ID of a rejected watcher counts as in use.").watch_control(|head| {
        only(head.watch_id == 7)?;
        head.canceled = true;
        head.cancel_reason = "mvcc: duplicate watch ID provided on the WatchStream".into();
        set(&mut head.watch_id, -1)
    });
    table.forbids("1.2 Rejected create", "A watcher with a duplicate ID is created.").watch_control(|head| {
        only(std::mem::take(&mut head.canceled))?;
        head.cancel_reason.clear();
        set(&mut head.watch_id, 1)
    });
}

fn files(table: &mut Table) {
    table.select_drill("WAL format");
    table.requires("7 The WAL has etcd's format", "The length of a record does not encode its padding.").drill(
        |what| {
            let mut files = variant!(DrillObservation::Files, what).iter_mut();
            let (_, segment) = files.find(|(file, bytes)| file.ends_with(".wal") && bytes[7] != 0)?;
            set(&mut segment[7], 0)
        },
    );

    table.select_drill("WAL ordering");
    table.requires("7 Ordering", "A leader does not replicate an entry during its own WAL write.").drill(|what| {
        let has_entry = |effect: &mut Effect| match effect {
            Effect::Send { kind: "append", frame, .. } => frame.windows(8).any(|bytes| bytes == b"parallel"),
            _ => false,
        };
        only(variant!(DrillObservation::Step, what).effects.extract_if(.., has_entry).count() > 0)
    });

    table.select_drill("live copy");
    let rule = "7 A sole member starts on a copy of its files";
    table.requires(rule, "A member refuses a copy as a disk that has lost writes.").drill(|what| {
        let out = variant!(DrillObservation::Step, what);
        only(out.activity.events.iter().any(|event| matches!(event, Event::LiveCopy)))?;
        let what = "the WAL ends before the watermark".into();
        set(&mut out.effects, vec![Effect::Halt(HaltReason::Damaged { file: "member/wal".into(), offset: 0, what })])
    });
    table
        .forbids(rule, "A member starts on a short WAL without the evidence of a copy.")
        .drill(|what| set(variant!(DrillObservation::Start, what), RecoveryOutcome::GoesOn));
}
