//! When a member answers, and what it says about itself (contract, sections 0, 1, 2, 4 and 8).

use detcd_core::api::{Request, Response, Status};
use detcd_core::types::NodeId;
use detcd_core::{Effect, Phase, Readiness, Role};
use detcd_sim::check::{is_linearizable, monotonic_reads};
use detcd_sim::disk::Disk;
use detcd_sim::observe::{IoEvent, Observation, StepEnd};

use super::claim::{Applied, Part, Table, only, set};
use super::facts::{Call, Facts};

pub const PARTS: &[Part] = &[fields, local_requests, deadlines, restarts, missing_answers, bindings, stranding];

const CALM: &str = "
nodes = 1
phases = { faults_ms = 3000 }
workload = { mix = { admin = 40, serializable = 20, read_txn = 20 } }
";

const BURSTS: &str = "
nodes = 3
phases = { faults_ms = 1000 }
knobs = { calls_waiting_max = 2 }
workload = { burst = 10, mix = { put = 1, get = 1, others = 0 } }
";

const PARTITION: &str = r#"
nodes = 3
phases = { faults_ms = 5000 }
workload = { clients = 30, timeout_ms = 500, short_deadlines_permille = 500, mix = { put = 1, get = 1, others = 0 } }
faults = [{ kind = "isolate", place = "leader", at_ms = 500, duration_ms = 4000 }]
"#;

const RESTARTS: &str = r#"
nodes = 3
phases = { faults_ms = 4000 }
disk = { sync_us = 30000 }
knobs = { apply_step_bytes = 1000 }
workload = { ops_per_second = 100, mix = { put = 1, others = 0 } }
faults = [{ kind = "restart", per_minute = 100, duration_ms = 200 }]
"#;

fn is_range(_: &Facts, call: &Call) -> bool {
    matches!(call.request, Request::Range(_))
}

fn fail_put(result: &mut Result<Response, Status>, error: Status) -> Applied {
    only(matches!(result, Ok(Response::Put(_))))?;
    set(result, Err(error))
}

fn fields(table: &mut Table) {
    table.select("responses", CALM);
    table.requires("0 Reported versions", "The version in Status has a suffix.").reply(|_, _, result| {
        variant!(Response::Status, result.as_mut().ok()?).version.push_str("-detcd");
        Some(())
    });
    table.requires("1.5 Status", "The applied index in Status is one behind.").reply(|_, _, result| {
        let index = &mut variant!(Response::Status, result.as_mut().ok()?).raft_applied_index;
        set(index, index.checked_sub(1)?)
    });
    table.requires("1 Response headers", "The header of a put has the previous term.").reply(|_, _, result| {
        variant!(Response::Put, result.as_mut().ok()?).header.as_mut()?.raft_term -= 1;
        Some(())
    });
    table.forbids("1 End of a stream", "A running member ends a watch with \"server stopped\".").output(|_, step| {
        step.out.effects.iter_mut().find_map(|effect| {
            let Effect::Push { stream, .. } = *effect else { return None };
            set(effect, Effect::EndStream { stream, status: Status::Stopped })
        })
    });
}

fn local_requests(table: &mut Table) {
    table.select("requests", CALM);
    table
        .requires("1.1 serializable, and linearizable by default", "A serializable range has to wait.")
        .withhold(None, |call| matches!(&call.request, Request::Range(range) if range.serializable));
    table
        .requires("1.1 Read-only transactions", "A serializable transaction has to wait.")
        .withhold(None, |call| matches!(call.request, Request::Txn(_)) && !is_linearizable(&call.request));
    table
        .requires("1.5 Defragment", "Defragment does not return, although nothing is compacted.")
        .withhold(None, |call| matches!(call.request, Request::Defragment(_)));

    table.select("errors", BURSTS);
    let rules = "1 Pending requests; 2 Unknown";
    let refused = Some(Status::TooManyRequests);
    table.requires(rules, "A range below the limit fails with \"too many requests\".").answer(None, refused, is_range);
    table.forbids(rules, "A range at the limit of pending requests is served.").answer(refused, None, is_range);
}

fn deadlines(table: &mut Table) {
    table.select("requests", PARTITION);
    let rules = "1 Duration of a write or a linearizable read; 2 Unavailable";
    table
        .requires(rules, "A put times out before its deadline.")
        .reply(|_, _, result| fail_put(result, Status::Timeout));
    table.forbids(rules, "A request does not time out at its deadline.").withhold(Some(Status::Timeout), |_| true);
    let rule = "2 DeadlineExceeded";
    table
        .requires(rule, "A put exceeds a deadline that has not passed.")
        .reply(|_, _, result| fail_put(result, Status::DeadlineExceeded));
    table.forbids(rule, "A put that never found a leader fails with a plain timeout.").reply(|facts, call, result| {
        only(*result == Err(Status::DeadlineExceeded))?;
        only([call.status.leader, facts.status(call.machine).leader] == [NodeId(0); 2])?;
        set(result, Err(Status::Timeout))
    });

    table.select("errors", PARTITION);
    table
        .forbids("8 Errors that are never returned", "A range fails with \"leader changed\" during a partition.")
        .answer(Some(Status::Timeout), Some(Status::LeaderChanged), is_range);
}

fn restarts(table: &mut Table) {
    table.select("requests", RESTARTS);
    table.requires("4 Signals", "A stopping member fails an open call.").reply(|facts, call, result| {
        only(facts.status(call.machine).phase == Phase::Stopping)?;
        fail_put(result, Status::Stopped)
    });
    table
        .forbids("4 Signals", "A stopping member accepts a new call.")
        .withhold(Some(Status::Stopped), |call| call.status.phase == Phase::Stopping);
    table.requires("1 Readiness", "A restarted member that has caught up is not ready.").step(|facts, step| {
        only(facts.last_down.contains_key(&step.machine) && step.before.phase == Phase::Serving)?;
        // It acknowledges entries in this step, which shows that its directory is bound.
        only(step.status.durable > step.before.durable && step.status.leader != step.status.member)?;
        set(&mut step.status.readiness, Readiness::CatchingUp)
    });

    table.select(monotonic_reads::NAME, RESTARTS);
    table.forbids("1 Readiness", "A restarted member is ready before it has reapplied its log.").step(|facts, step| {
        only(step.status.phase == Phase::Serving && step.view.revision() < facts.last_down.get(&step.machine)?.1)?;
        set(&mut step.status.readiness, Readiness::Ready)
    });
}

fn missing_answers(table: &mut Table) {
    table.select("answers", "nodes = 3\nphases = { faults_ms = 3000 }");
    let claim = table.requires("1 Duration of a write or a linearizable read", "A put is never answered.");
    claim.observation(|facts, what, _| {
        let Observation::Io { machine, event: IoEvent::Answered { call, .. } } = *what else { return None };
        only(matches!(facts.calls.get(&(machine, call))?.request, Request::Put(_)))
    });
}

fn bindings(table: &mut Table) {
    table.select("requests", RESTARTS);
    let claim = table.forbids("1 Readiness", "A member becomes ready on a data directory that is not bound.");
    claim.repeated().observation(|_, what, show| {
        let Observation::Io { machine, event: IoEvent::StepEnded(end) } = *what else { return None };
        show(Observation::Io { machine, event: IoEvent::StepEnded(&StepEnd { disk: &Disk::default(), ..*end }) })
    });
}

fn stranding(table: &mut Table) {
    table.select("failover", PARTITION);
    table.forbids("1 Stranded members", "A member that no peer can reach is stranded.").step(|_, step| {
        only(step.status.role == Role::PreCandidate).and_then(|()| set(&mut step.status.is_stranded, true))
    });
}
