//! The `responses` checker: each field of a response fits the state of the member that sends it.
//!
//! [`super::serializability`] judges what a response says about the keys, from the clients' side. There a stale read
//! may come from any revision. This checker knows the member and its state, and judges the rest:
//! * A header has the cluster's ID, and the member's ID and term (contract, section 1, "Response headers").
//! * A grant has the requested ID or a positive one, and the requested TTL or the minimum. A keepalive has a revision
//!   from between its arrival and its response (section 1.3).
//! * A watch stream ends only for a cause.
//!
//! `reads` and `maintenance` have the rules for those calls. The checker does nothing outside the core level.

mod maintenance;
mod reads;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{CallId, NodeId, Revision, Term};
use detcd_core::{Effect, Input, NodeConfig, Note, Phase, Readiness};

use self::maintenance::Transfer;
use super::cluster_model::{ClusterModel, MemberModel, OwnModel};
use super::{CheckConfig, Checker, Excuse, Excuses, Interest, Violation};
use crate::machine::PerMachine;
use crate::observe::{KernelEvent, Observation, Observed, StepInput, StepOutput};

const NAME: &str = "responses";

/// What the rules need to know about a pending call. Other calls need nothing.
#[derive(Debug)]
enum Call {
    Grant(pb::LeaseGrantRequest),
    /// The member's revision when it arrived.
    KeepAlive(Revision),
    MoveLeader(Transfer),
    /// The member's term when it arrived. A physical compaction keeps the header with which it was applied.
    Compact(Term),
}

/// Checks responses against the state of their members.
#[derive(Debug)]
pub(super) struct Responses {
    own_model: OwnModel,
    calls: PerMachine<BTreeMap<CallId, Call>>,
    excuses: Excuses,
}

impl Responses {
    pub fn new(config: &CheckConfig) -> Responses {
        let calls = PerMachine::new(config.members.count(), |_| BTreeMap::new());
        Responses { own_model: OwnModel::new(&config.members), calls, excuses: Excuses::default() }
    }

    fn record_input(&mut self, term: Term, &StepInput { machine, input, view, .. }: &StepInput<'_>) {
        let (call, pending) = match input {
            Input::CallBy { call, request: Request::LeaseGrant(grant), .. } => (call, Call::Grant(*grant)),
            Input::CallBy { call, request: Request::LeaseKeepAlive(_), .. } => (call, Call::KeepAlive(view.revision())),
            Input::CallBy { call, request: Request::MoveLeader(request), .. } => {
                (call, Call::MoveLeader(Transfer::to(NodeId(request.target_id))))
            }
            Input::CallBy { call, request: Request::Compact(_), .. } => (call, Call::Compact(term)),
            Input::Cancel { call } => {
                self.calls[machine].remove(call);
                return;
            }
            _ => return,
        };
        self.calls[machine].insert(*call, pending);
    }

    fn check_output(&mut self, member: &MemberModel, output: &StepOutput<'_>) -> Result<(), String> {
        let calls = &mut self.calls[output.machine];
        for call in calls.values_mut() {
            if let Call::MoveLeader(transfer) = call {
                transfer.record_step(member);
            }
        }
        let Some(config) = &member.config else { return Ok(()) };
        if !member.status.phase.takes_part() {
            self.excuses.count_if(member.status_before.phase.takes_part(), Excuse::LastStep);
            return Ok(());
        }
        output.out.effects.iter().try_for_each(|effect| match effect {
            Effect::Reply { call, result } => {
                let call = calls.remove(call);
                let since = if let Some(Call::Compact(term)) = call { term } else { member.status_before.term };
                call.map_or(Ok(()), |call| call.check(member, config, output, result))?;
                let Ok(response) = result else { return Ok(()) };
                check_header(member, config, since, response)?;
                match response {
                    Response::Status(status) => maintenance::check_status(member, config, output.view, status),
                    _ => Ok(()),
                }
            }
            Effect::Read { header, .. } => check_origin(member, config, member.status_before.term, header),
            Effect::EndStream { status, .. } => check_stream_end(member, output, *status, &mut self.excuses),
            _ => Ok(()),
        })
    }
}

impl Call {
    fn check(
        self,
        member: &MemberModel,
        config: &NodeConfig,
        output: &StepOutput<'_>,
        result: &Result<Response, Status>,
    ) -> Result<(), String> {
        match (self, result) {
            (Call::MoveLeader(transfer), _) => transfer.check(member, result.as_ref().err().copied()),
            (Call::Grant(request), Ok(Response::LeaseGrant(pb::LeaseGrantResponse { id, ttl, .. }))) => {
                let ttl_min_s = (config.election_timeout.as_millis() * 3).div_ceil(2_000) as i64;
                let expected = request.ttl.max(ttl_min_s);
                if *ttl != expected {
                    return Err(format!("grants lease {id:x} a TTL of {ttl} s instead of {expected} s"));
                }
                let is_right = if request.id == 0 { *id > 0 } else { *id == request.id };
                if is_right { Ok(()) } else { Err(format!("grants lease {id:x} for the ID {:x}", request.id)) }
            }
            (Call::KeepAlive(before), Ok(response)) => {
                let (revision, now) = (response.header().map_or(0, |it| it.revision), output.view.revision());
                if (before..=now).contains(&revision) {
                    return Ok(());
                }
                Err(format!("answers a keepalive with revision {revision}, but went from {before} to {now} meanwhile"))
            }
            _ => Ok(()),
        }
    }
}

fn check_header(member: &MemberModel, config: &NodeConfig, since: Term, response: &Response) -> Result<(), String> {
    use Response::{Defragment, MemberAdd, MemberPromote, MemberRemove, MemberUpdate, MoveLeader};
    match (response, response.header()) {
        (Defragment(_) | MoveLeader(_), None) => Ok(()),
        (Defragment(_) | MoveLeader(_), Some(_)) => Err("sends a header with a response that has none".into()),
        (_, None) => Err("sends a response without a header".into()),
        (MemberAdd(_) | MemberRemove(_) | MemberUpdate(_) | MemberPromote(_), Some(header)) if header.revision != 0 => {
            Err(format!("answers a membership change with revision {} instead of 0", header.revision))
        }
        (_, Some(header)) => check_origin(member, config, since, header),
    }
}

/// Checks the IDs in a header, and that the member has had its term `since`.
fn check_origin(
    member: &MemberModel,
    config: &NodeConfig,
    since: Term,
    header: &pb::ResponseHeader,
) -> Result<(), String> {
    let (ids, own) = ((header.cluster_id, header.member_id), (config.cluster_id.0, member.id.0));
    if ids != own {
        return Err(format!("sends a header with the cluster and member IDs {ids:x?} instead of {own:x?}"));
    }
    let term = member.status.term.0;
    if !(since.0..=term).contains(&header.raft_term) {
        return Err(format!("sends a header with term {} in term {term}", header.raft_term));
    }
    Ok(())
}

fn check_stream_end(
    member: &MemberModel,
    output: &StepOutput<'_>,
    status: Status,
    excuses: &mut Excuses,
) -> Result<(), String> {
    let may_revoke = |note: &Note| matches!(note, Note::Judged { .. } | Note::Installed { .. });
    let has_cause = match status {
        Status::Stopped => !matches!(member.status.phase, Phase::Serving | Phase::Repairing) || member.is_removed,
        Status::NotForLearner => {
            member.is_learner().is_none() || member.lists_of_step().iter().any(|it| it.learners.contains(&member.id))
        }
        // Requests wait until the member has caught up, and only so many may.
        Status::TooManyRequests => member.status_before.readiness == Readiness::CatchingUp,
        Status::Timeout => output.out.notes.iter().any(may_revoke),
        _ => false,
    };
    excuses.count_if(status == Status::Timeout, Excuse::StreamEnds);
    if has_cause { Ok(()) } else { Err(format!("ends a watch stream with \"{status}\", which nothing explains")) }
}

impl Checker for Responses {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::KERNEL_STEPS.and(Interest::MEMBERS).and(Interest::WALS)
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let cluster = self.own_model.update(seen);
        self.check(seen, &cluster)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        let (machine, checked) = match seen.what {
            Observation::Kernel(KernelEvent::Output(output)) => {
                (output.machine, self.check_output(&cluster[output.machine], output))
            }
            Observation::Kernel(KernelEvent::Read(read)) => (read.machine, reads::check(cluster, read)),
            Observation::Kernel(KernelEvent::Input(input)) => {
                self.record_input(cluster[input.machine].status.term, input);
                return Ok(());
            }
            Observation::Crashed { machine } => {
                self.calls[machine].clear();
                return Ok(());
            }
            _ => return Ok(()),
        };
        checked.map_err(|what| Violation::safety(NAME, seen.at, format!("{machine} {what}")))
    }
}
