//! The `responses` checker: each field of a response fits the state of the member that sends it.
//!
//! [`super::serializability`] judges what a response says about the keys, from the clients' side. There a stale read
//! may come from any revision. This checker knows the member and its state, and judges the rest:
//! * A header has the cluster's ID, and the member's ID and term (contract, section 1, "Response headers").
//! * A grant has the requested ID or a positive one, and the requested TTL or the minimum. A keepalive has a revision
//!   from between its arrival and its response (section 1.3).
//! * A watch stream ends only for a cause, and a member says that it has stopped only once it was asked to, was
//!   removed, or halts, and before it has recovered.
//!
//! `reads`, `limits` and `maintenance` have further rules. The checker does nothing outside the core level.

// `responses` requires: 0 Reported versions; 1 Response headers; 1 Size of a write, encoded as a log entry
// `responses` requires: 1.1 Revision; 1.3 Grant; 1.3 KeepAlive; 1.3 TimeToLive; 1.3 Leases; 1.4 MemberList; 1.5 Status
// `responses` requires: 1.5 Defragment; 1.5 MoveLeader; 2 FailedPrecondition; 6 Leases and compactions
// `responses` forbids: 1 End of a stream; 1 Size of a write, encoded as a log entry; 1.1 Revision; 1.3 Leases
// `responses` forbids: 1.5 NOSPACE; 1.5 Hash, HashKV; 1.5 MoveLeader; 2 FailedPrecondition

mod limits;
mod maintenance;
mod reads;
#[cfg(test)]
mod tests;

use detcd_core::api::{Caller, Request, Response, Status};
use detcd_core::proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use detcd_core::types::{CallId, LeaseId, NodeId, Revision, StreamId, Term};
use detcd_core::{Effect, Input, NodeConfig, Note, Readiness, StreamOp};

use self::limits::Limited;
pub(super) use self::limits::entry_of;
use self::maintenance::Transfer;
use super::cluster_model::{ClusterModel, MemberModel};
use super::{
    CheckConfig, Detail, Excuse, Excuses, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Subject,
    Topic, Violation,
};
use crate::machine::PerMachine;
use crate::observe::{KernelEvent, Observation, Observed, StepInput, StepOutput};
use crate::sorted::{SortedMap, SortedSet};

const NAME: &str = "responses";

/// A member verifies the permissions of a stream with this many new watchers as if it watched all keys.
const MANY_WATCHERS: usize = 64;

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

/// A member in its current incarnation.
#[derive(Debug, Default)]
struct Member {
    calls: SortedMap<CallId, Call>,
    limited: SortedMap<CallId, Limited>,
    /// The first watchers of each stream, as ranges with their callers.
    watchers: SortedMap<StreamId, Vec<(Caller, pb::RangeRequest)>>,
    /// The streams of which a change of users or tokens has denied a watcher. The member may end them in a later step.
    revoked: SortedSet<StreamId>,
    is_asked_to_stop: bool,
    /// An upper bound on the requests behind which a watch request would wait: those that arrived while the member
    /// was catching up or releasing them, less the slice that each later step releases.
    deferred_max: usize,
}

/// Checks responses against the state of their members.
pub(super) type Responses = Standalone<ResponsesCheck>;

#[derive(Debug)]
pub(super) struct ResponsesCheck {
    members: PerMachine<Member>,
    excuses: Excuses,
}

impl FromConfig for ResponsesCheck {
    fn new(config: &CheckConfig) -> ResponsesCheck {
        let members = PerMachine::new(config.members.count(), |_| Member::default());
        ResponsesCheck { members, excuses: Excuses::default() }
    }
}

impl Member {
    fn record_input(
        &mut self,
        model: &MemberModel,
        &StepInput { input, view, .. }: &StepInput<'_>,
        excuses: &mut Excuses,
    ) {
        if self.deferred_max > 0 || model.status.readiness == Readiness::CatchingUp {
            let is_watch = matches!(input, Input::Stream { op: StreamOp::Request(_) | StreamOp::RequestBy(..), .. });
            self.deferred_max += usize::from(is_watch || matches!(input, Input::Call { .. } | Input::CallBy { .. }));
        }
        match input {
            Input::CallBy { call, caller, request, .. } => {
                let pending = match request {
                    Request::LeaseGrant(grant) => Some(Call::Grant(*grant)),
                    Request::LeaseKeepAlive(_) => Some(Call::KeepAlive(view.revision())),
                    Request::MoveLeader(request) => Some(Call::MoveLeader(Transfer::to(NodeId(request.target_id)))),
                    Request::Compact(_) => Some(Call::Compact(model.status.term)),
                    _ => None,
                };
                self.calls.extend(pending.map(|it| (*call, it)));
                let limited = model.config.as_ref().and_then(|config| Limited::of(config, view, caller, request));
                if let Some(mut limited) = limited {
                    excuses.count_if(
                        view.is_sweeping() && std::mem::take(&mut limited.reaches_quota),
                        Excuse::QuotaWhileShrinking,
                    );
                    self.limited.insert(*call, limited);
                }
            }
            Input::Cancel { call } => _ = (self.calls.remove(call), self.limited.remove(call)),
            Input::Stop => self.is_asked_to_stop = true,
            Input::Stream { stream, op: StreamOp::Close } => {
                _ = (self.watchers.remove(stream), self.revoked.remove(stream))
            }
            Input::Stream { stream, op: StreamOp::Request(it) } => self.record_watcher(*stream, &Caller::Nobody, it),
            Input::Stream { stream, op: StreamOp::RequestBy(caller, it) } => self.record_watcher(*stream, caller, it),
            _ => {}
        }
    }

    fn record_watcher(&mut self, stream: StreamId, caller: &Caller, request: &pb::WatchRequest) {
        let Some(RequestUnion::CreateRequest(create)) = &request.request_union else { return };
        let key = if create.key.is_empty() { "\0".into() } else { create.key.clone() };
        let watchers = self.watchers.entry(stream).or_default();
        if watchers.len() < MANY_WATCHERS {
            let range = pb::RangeRequest { key, range_end: create.range_end.clone(), ..Default::default() };
            watchers.push((caller.clone(), range));
        }
    }

    fn record_revocations(&mut self, output: &StepOutput<'_>) {
        let may_revoke = |note: &&Note| matches!(note, Note::Judged { refusal: None, .. } | Note::Installed { .. });
        let changes = output.out.notes.iter().filter(may_revoke).count();
        let is_denied = |(caller, range): &(Caller, pb::RangeRequest)| {
            output.view.permits(caller, &Request::Range(range.clone())).is_err()
        };
        for (stream, watchers) in self.watchers.iter().filter(|_| changes > 0) {
            // A later change may have restored the permission.
            if changes > 1 || watchers.len() == MANY_WATCHERS || watchers.iter().any(is_denied) {
                self.revoked.insert(*stream);
            }
        }
    }

    fn check_output(
        &mut self,
        model: &MemberModel,
        output: &StepOutput<'_>,
        excuses: &mut Excuses,
    ) -> Result<(), Finding> {
        let Some(config) = model.config.as_ref().filter(|_| model.has_recovered) else { return Ok(()) };
        let (member, StepOutput { out, view, .. }) = (model, output);
        for call in self.calls.values_mut() {
            if let Call::MoveLeader(transfer) = call {
                transfer.record_step(member);
            }
        }
        let shrinks =
            |note: &Note| matches!(note, Note::Compacted { .. } | Note::LeaseGone { .. } | Note::Installed { .. });
        if !self.limited.is_empty() && out.notes.iter().any(shrinks) {
            for call in self.limited.values_mut() {
                excuses.count_if(std::mem::take(&mut call.reaches_quota), Excuse::QuotaWhileShrinking);
            }
        }
        self.record_revocations(output);
        let may_overflow = self.deferred_max > config.calls_waiting_max;
        if member.status_before.readiness != Readiness::CatchingUp {
            let released = if output.wakeup > output.now { usize::MAX } else { config.released_per_step.max(1) };
            self.deferred_max = self.deferred_max.saturating_sub(released);
        }
        let may_stop = self.is_asked_to_stop || member.is_removed || is_last(output);
        out.effects.iter().try_for_each(|effect| match effect {
            Effect::Reply { result: Err(Status::Stopped), .. } | Effect::EndStream { status: Status::Stopped, .. }
                if !may_stop =>
            {
                Err("says that it has stopped, which nothing explains".into())
            }
            Effect::Reply { call, result } => {
                self.limited.remove(call).unwrap_or_default().check(config, view, result.as_ref().err().copied())?;
                let call = self.calls.remove(call);
                let since = if let Some(Call::Compact(term)) = call { term } else { member.status_before.term };
                call.map_or(Ok(()), |call| call.check(member, config, output, result))?;
                let Ok(response) = result else { return Ok(()) };
                check_header(member, config, since, response)?;
                match response {
                    Response::Status(status) => maintenance::check_status(member, config, view, status),
                    _ => Ok(()),
                }
            }
            Effect::Read { call, header, .. } => {
                self.limited.remove(call).map_or(Ok(()), |call| call.check(config, view, None))?;
                check_origin(member, config, member.status_before.term, header)
            }
            Effect::EndStream { stream, status } => {
                excuses.count_if(*status == Status::Timeout, Excuse::StreamEnds);
                self.watchers.remove(stream);
                check_stream_end(member, *status, self.revoked.remove(stream), may_overflow)
            }
            _ => Ok(()),
        })
    }
}

/// Returns whether the member stops or halts in this step.
fn is_last(output: &StepOutput<'_>) -> bool {
    matches!(output.out.effects.last(), Some(Effect::Stopped | Effect::Halt(_)))
}

impl Call {
    fn check(
        self,
        member: &MemberModel,
        config: &NodeConfig,
        output: &StepOutput<'_>,
        result: &Result<Response, Status>,
    ) -> Result<(), Finding> {
        match (self, result) {
            (Call::MoveLeader(transfer), _) => transfer.check(member, result.as_ref().err().copied()),
            (Call::Grant(request), Ok(Response::LeaseGrant(pb::LeaseGrantResponse { id, ttl, .. }))) => {
                let ttl_min_s = (config.election_timeout.as_millis() * 3).div_ceil(2_000) as i64;
                let expected = request.ttl.max(ttl_min_s);
                if *ttl != expected {
                    return Err(finding!("grants lease {id:x} a TTL of {ttl} s")
                        .instead_of(Source::State, format!("{expected} s"))
                        .about(LeaseId(*id)));
                }
                let is_right = if request.id == 0 { *id > 0 } else { *id == request.id };
                if is_right {
                    Ok(())
                } else {
                    Err(finding!("grants lease {id:x} for the ID {:x}", request.id).about(LeaseId(*id)))
                }
            }
            (Call::KeepAlive(before), Ok(response)) => {
                let (revision, now) = (response.header().map_or(0, |it| it.revision), output.view.revision());
                if (before..=now).contains(&revision) {
                    return Ok(());
                }
                Err(finding!("answers a keepalive with revision {revision}")
                    .but(Source::State, format!("went from {before} to {now} meanwhile"))
                    .about_revision(revision))
            }
            _ => Ok(()),
        }
    }
}

fn check_header(member: &MemberModel, config: &NodeConfig, since: Term, response: &Response) -> Result<(), Finding> {
    use Response::{Defragment, MemberAdd, MemberPromote, MemberRemove, MemberUpdate, MoveLeader};
    match (response, response.header()) {
        (Defragment(_) | MoveLeader(_), None) => Ok(()),
        (Defragment(_) | MoveLeader(_), Some(_)) => Err("sends a header with a response that has none".into()),
        (_, None) => Err("sends a response without a header".into()),
        (MemberAdd(_) | MemberRemove(_) | MemberUpdate(_) | MemberPromote(_), Some(header)) if header.revision != 0 => {
            Err(finding!("answers a membership change with revision {}", header.revision)
                .instead_of(Source::State, "0")
                .about_revision(header.revision)
                .about(Topic::Membership))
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
) -> Result<(), Finding> {
    let (ids, own) = ((header.cluster_id, header.member_id), (config.cluster_id.0, member.id.0));
    if ids != own {
        return Err(finding!("sends a header with the cluster and member IDs {ids:x?}")
            .instead_of(Source::State, format!("{own:x?}")));
    }
    let term = member.status.term.0;
    if !(since.0..=term).contains(&header.raft_term) {
        return Err(finding!("sends a header with term {} in term {term}", header.raft_term));
    }
    Ok(())
}

fn check_stream_end(member: &MemberModel, status: Status, is_revoked: bool, may_overflow: bool) -> Result<(), Finding> {
    let has_cause = match status {
        Status::Stopped => true,
        Status::NotForLearner => {
            member.is_learner().is_none() || member.lists_of_step().iter().any(|it| it.learners.contains(&member.id))
        }
        // Requests wait until the member has caught up, and only so many may.
        Status::TooManyRequests => may_overflow,
        Status::Timeout => is_revoked,
        _ => false,
    };
    if has_cause { Ok(()) } else { Err(finding!("ends a watch stream with \"{status}\", which nothing explains")) }
}

impl ModelChecker for ResponsesCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::FATES.with(&[Detail::Input, Detail::Output, Detail::Read])
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        let (machine, checked) = match seen.what {
            Observation::Kernel(KernelEvent::Output(output)) => (
                output.machine,
                self.members[output.machine].check_output(&cluster[output.machine], output, &mut self.excuses),
            ),
            Observation::Kernel(KernelEvent::Read(read)) => (read.machine, reads::check(cluster, read)),
            Observation::Kernel(KernelEvent::Input(input)) => {
                self.members[input.machine].record_input(&cluster[input.machine], input, &mut self.excuses);
                return Ok(());
            }
            Observation::Crashed { machine } => {
                self.members[machine] = Member::default();
                return Ok(());
            }
            _ => return Ok(()),
        };
        checked.map_err(|what| what.by(machine).about(Subject::CallsOfStep).safety(NAME, seen.at))
    }
}
