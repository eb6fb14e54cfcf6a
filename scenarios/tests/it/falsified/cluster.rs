//! Membership (contract, section 1.4).

use detcd_core::Note;
use detcd_core::api::{Request, Response, Status};
use detcd_core::log::ConfState;
use detcd_core::types::NodeId;
use detcd_sim::observe::{IoEvent, Observation, PeerFrame};

use super::claim::{Part, Step, Table, only, set};
use super::facts::{Call, Facts};

pub const PARTS: &[Part] = &[changes, configurations, learners];

const CHANGES: &str = "
nodes = 3
phases = { faults_ms = 8000 }
disk = { sync_us = 20000 }
members = { changes_per_minute = 400, joins = 8, size = { min = 3, max = 5 }, healthy_after_ms = 0 }
workload = { ops_per_second = 10, mix = { lease = 1, others = 0 } }
";

const UPDATES: &str = "
nodes = 1
phases = { faults_ms = 3000 }
workload = { mix = { admin = 1, others = 0 } }
";

/// `m4` joins as a learner, and a client promotes it.
const PROMOTION: &str = "
nodes = 3
phases = { faults_ms = 8000 }
workload = { ops_per_second = 40, timeout_ms = 200, mix = { put = 1, get = 1, serializable = 2, others = 0 } }
# Clients change their member only if they lose it.
faults = [{ kind = 'client-cut', per_minute = 200, duration_ms = 200 }]
[members]
changes_per_minute = 100
joins = 1
size = 5
learners_permille = 1000
seeking_permille = 0
healthy_after_ms = 0
";

fn is_update(_: &Facts, call: &Call) -> bool {
    matches!(call.request, Request::MemberUpdate(_))
}

fn is_change(name: &str) -> bool {
    ["member_add", "member_remove", "member_promote"].contains(&name)
}

fn changes(table: &mut Table) {
    table.select("reconfiguration", UPDATES);
    table.requires("1.4 Add, Update", "An update to an unused URL fails as if it were in use.").answer(
        None,
        Some(Status::PeerUrlExists),
        is_update,
    );
    table.forbids("1.4 Add, Update", "An update with an empty URL succeeds.").observation(|facts, what, show| {
        let Observation::Io { machine, event: IoEvent::Called { call, caller, request } } = *what else { return None };
        let mut update = variant!(Request::MemberUpdate, request).clone();
        only(facts.view.conf_state().has(NodeId(update.id)))?;
        update.peer_ur_ls.push(String::new());
        let request = &Request::MemberUpdate(update);
        show(Observation::Io { machine, event: IoEvent::Called { call, caller, request } })
    });
    let rule = "1.4 Remove, Update, Promote";
    table.requires(rule, "An update does not find a member.").answer(None, Some(Status::MemberNotFound), is_update);
    table.forbids(rule, "An unknown member is updated.").answer(Some(Status::MemberNotFound), None, is_update);

    table.select("reconfiguration", CHANGES);
    table.forbids("1.4 MemberList", "A linearizable list is from before a change.").response(|facts, op, response| {
        only(variant!(Request::MemberList, &op.request).linearizable)?;
        let has_removed = |id| op.view.has_removed(NodeId(id));
        let stale = facts.views.values().rfind(|view| view.members().any(|member| has_removed(member.id)))?;
        set(&mut variant!(Response::MemberList, response).members, stale.members().cloned().collect())
    });
    let rule = "1.4 One change at a time";
    table.requires(rule, "A change that has queued behind another gets no response.").observation(|facts, what, _| {
        let Observation::Io { machine, event: IoEvent::Answered { call, error: None } } = *what else { return None };
        let call = facts.calls.get(&(machine, call))?;
        let name = call.request.name();
        // Of two equal requests, either could have caused the change.
        only(is_change(name) && !call.behind.contains(&name) && call.behind.iter().copied().any(is_change))
    });
}

/// Returns the configuration of a change that the step is the first to apply.
fn new_configuration<'a>(facts: &Facts, step: &'a mut Step<'_>) -> Option<&'a mut ConfState> {
    step.notes.iter_mut().find_map(|note| match note {
        Note::Configured { index, conf } if *index > facts.view.applied() && facts.view.version() > 0 => Some(conf),
        _ => None,
    })
}

fn configurations(table: &mut Table) {
    table.select("members", CHANGES);
    table.forbids("1.4 IDs", "A new member gets the ID of a removed one.").step(|facts, step| {
        let conf = new_configuration(facts, step)?;
        let added = conf.learners.iter_mut().find(|id| !facts.view.conf_state().has(**id))?;
        set(added, (1..added.0).map(NodeId).find(|id| facts.view.has_removed(*id))?)
    });
    table.forbids("1.4 One change at a time", "One entry removes two voters.").step(|facts, step| {
        let conf = new_configuration(facts, step)?;
        only((2..facts.view.conf_state().voters.len()).contains(&conf.voters.len()))?;
        conf.voters.pop().map(drop)
    });
}

fn learners(table: &mut Table) {
    table.select("errors", PROMOTION);
    let rules = "1.4 Learners; 2 FailedPrecondition";
    let refused = Some(Status::NotForLearner);
    table.requires(rules, "A learner refuses a serializable range.").answer(None, refused, |facts, call| {
        facts.view.is_learner(call.status.member) && matches!(&call.request, Request::Range(it) if it.serializable)
    });
    table
        .forbids("1.4 Learners", "A learner serves a linearizable range.")
        .answer(refused, None, |_, call| matches!(call.request, Request::Range(_)) && call.status.version > 0);

    table.select("reconfiguration", PROMOTION);
    // The refusal takes the place of the leader's first append. Later steps could give it a cause.
    table.requires("1.4 Promote", "A learner that has caught up is refused as not in sync.").observation(
        |facts, what, show| {
            let Observation::Io { machine, event: IoEvent::Sent { .. } } = *what else { return None };
            let (&(_, call), pending) =
                facts.calls.iter().find(|(_, it)| it.machine == machine && it.arrived_at == facts.now)?;
            only(variant!(Request::MemberPromote, &pending.request).id == 4 && facts.view.is_learner(NodeId(4)))?;
            only(facts.status(machine).last > pending.status.last)?;
            show(Observation::Io { machine, event: IoEvent::Answered { call, error: Some(Status::LearnerNotReady) } })
        },
    );
    // A single understated acknowledgement would be corrected by the next.
    let claim =
        table.forbids("1.4 Promote", "A learner is promoted whose every acknowledgement is at 85 % of the log.");
    claim.repeated().observation(|_, what, show| {
        let Observation::Io { machine, event: IoEvent::Received { from, frame } } = *what else { return None };
        let mut message = *variant!(PeerFrame::Raft, frame);
        only(from == NodeId(4))?;
        message.index.0 = message.index.0 * 85 / 100;
        let frame = &PeerFrame::Raft(message);
        show(Observation::Io { machine, event: IoEvent::Received { from, frame } })
    });
    table.requires("1.4 Add, Update", "The response to an addition lacks an older member.").response(
        |_, _, response| {
            variant!(Response::MemberAdd, response).members.remove(0);
            Some(())
        },
    );
}
