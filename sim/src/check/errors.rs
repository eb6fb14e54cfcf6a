//! The `errors` checker: an error fits the request and the member that returns it (ERR).
//!
//! [`super::serializability`] accepts every error that does not depend on the store. This checker narrows that:
//! * A learner serves only `Status` and serializable ranges, and no other member fails with "rpc not supported for
//!   learner" (contract, section 1.4).
//! * The errors of membership changes and of `MoveLeader` are returned only for those calls (sections 1.4 and 1.5).
//! * "server stopped" is returned only by a member that is starting, shutting down or removed (section 4).
//! * A call that arrives at the limit of pending requests fails with "too many requests". Below that limit, only a
//!   write may, and only if a leader had too much in flight while it was pending (section 1).
//! * Only the execution of a read finds its revision compacted or in the future, and `responses` judges that.
//! * No caller is refused in a run without users (section 1.6).
//! * "leader changed" is never returned (section 8).
//!
//! The checker does nothing without [`IoEvent`]s.

// `errors` requires: 1 Entries that are committed but not applied; 1 Pending requests; 1.4 Learners
// `errors` requires: 2 FailedPrecondition; 2 Unknown; 2 Unavailable
// `errors` forbids: 1 Pending requests; 1.4 Learners; 2 Unknown; 4 Signals; 8 Errors that are never returned

use detcd_core::api::{Request, Status, validate};
use detcd_core::proto::etcdserverpb::{self as pb, compare::CompareTarget, request_op::Request as Op};
use detcd_core::types::CallId;
use detcd_core::{NodeStatus, Note, Phase, Role, StoreView};

use super::cluster_model::{ClusterModel, MemberModel};
use super::{
    CheckConfig, Detail, Excuse, Excuses, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Violation,
};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed};
use crate::sorted::SortedMap;

/// The checker's name.
pub const NAME: &str = "errors";

/// The classes of requests that have errors of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallKind {
    /// A request that a learner serves.
    ForLearners,
    MembershipChange,
    MoveLeader,
    HashKv,
    Other,
}

impl CallKind {
    fn of(request: &Request) -> CallKind {
        match request {
            Request::Range(range) if range.serializable => CallKind::ForLearners,
            Request::Status(_) => CallKind::ForLearners,
            Request::MemberAdd(_) | Request::MemberRemove(_) | Request::MemberUpdate(_) | Request::MemberPromote(_) => {
                CallKind::MembershipChange
            }
            Request::MoveLeader(_) => CallKind::MoveLeader,
            Request::HashKv(_) => CallKind::HashKv,
            _ => CallKind::Other,
        }
    }
}

#[derive(Debug)]
struct Call {
    /// The name of the request, for messages.
    name: &'static str,
    kind: CallKind,
    is_write: bool,
    /// Whether a leader may refuse it for the keys that it scans or the values that it keeps.
    has_footprint: bool,
    /// The value of [`Errors::busy_steps`] at its arrival, or `None` if a leader was busy then.
    busy_steps: Option<u64>,
    /// Whether the member already had as many pending calls as it allows.
    is_over_limit: bool,
    /// Whether the member has been a learner since the call arrived, or `None` if that has changed or is unknown.
    at_learner: Option<bool>,
}

/// Checks that the errors that members return have a cause.
pub type Errors = Standalone<ErrorsCheck>;

#[derive(Debug)]
pub struct ErrorsCheck {
    has_users: bool,
    has_previous_release: bool,
    /// The pending calls of each member.
    calls: PerMachine<SortedMap<CallId, Call>>,
    has_quota: bool,
    /// Whether the store of each member listed it as a learner, before and after the last change of its member list.
    is_listed_learner: PerMachine<[bool; 2]>,
    /// The number of steps in which a leader may have had too much in flight.
    busy_steps: u64,
    excuses: Excuses,
}

impl FromConfig for ErrorsCheck {
    fn new(config: &CheckConfig) -> ErrorsCheck {
        ErrorsCheck {
            has_users: config.token_ttl.is_some(),
            has_previous_release: config.simulation.has_previous_release,
            calls: PerMachine::new(config.members.count(), |_| SortedMap::new()),
            has_quota: config.has_quota,
            is_listed_learner: PerMachine::new(config.members.count(), |_| [false; 2]),
            busy_steps: 0,
            excuses: Excuses::default(),
        }
    }
}

impl ErrorsCheck {
    /// Forgets the role of a member for the calls during which it has changed, or has become unknown.
    fn stepped(&mut self, machine: MachineId, member: &MemberModel, notes: &[Note], view: &StoreView) {
        if member.status.members != member.status_before.members {
            self.is_listed_learner[machine] = [self.is_listed_learner[machine][1], view.is_learner(member.id)];
        }
        self.busy_steps += u64::from(is_busy(member, &member.status_before));
        let installs = notes.iter().any(|note| matches!(note, Note::Installing { .. }));
        if installs || !member.applied_confs().is_empty() {
            let mut roles = member.applied_lists().iter().map(|conf| conf.learners.contains(&member.id));
            let role = roles.next().filter(|first| !installs && roles.all(|role| role == *first));
            self.calls[machine]
                .values_mut()
                .for_each(|call| call.at_learner = call.at_learner.filter(|it| Some(*it) == role));
        }
    }

    /// Returns whether a member was a learner at any point of its last step.
    fn was_learner(&self, machine: MachineId, member: &MemberModel) -> bool {
        let [before, after] = self.is_listed_learner[machine];
        after
            || before && member.status.members != member.status_before.members
            || member.lists_of_step().iter().any(|conf| conf.learners.contains(&member.id))
    }

    fn answered(
        &mut self,
        machine: MachineId,
        member: &MemberModel,
        call: &Call,
        error: Option<Status>,
    ) -> Result<(), Finding> {
        let name = || call.name.replace('_', " ");
        if call.is_over_limit && !matches!(error, Some(Status::TooManyRequests | Status::Stopped)) {
            return Err(finding!("{machine} accepts a {} request beyond its limit of pending requests", name()));
        }
        let Some(error) = error else {
            if call.at_learner == Some(true) && call.kind != CallKind::ForLearners {
                return Err(
                    finding!("{machine} is a learner").but(Source::State, format!("serves a {} request", name()))
                );
            }
            return Ok(());
        };
        let has_cause = match error {
            Status::NotForLearner => call.kind != CallKind::ForLearners && self.was_learner(machine, member),
            Status::FutureRevision | Status::Compacted if call.is_write => true,
            Status::Compacted if call.kind == CallKind::HashKv => true,
            Status::FutureRevision | Status::Compacted => {
                self.excuses.count(Excuse::ReadOfPreviousRelease);
                self.has_previous_release && !member.is_of_this_release
            }
            Status::MemberNotFound
            | Status::MemberExists
            | Status::PeerUrlExists
            | Status::MemberNotLearner
            | Status::LearnerNotReady
            | Status::TooManyLearners
            | Status::MemberBadUrls
            | Status::NotEnoughStarted
            | Status::Unhealthy => call.kind == CallKind::MembershipChange,
            Status::NotLeader | Status::BadLeaderTransferee => call.kind == CallKind::MoveLeader,
            Status::Stopped => !matches!(member.status.phase, Phase::Serving | Phase::Repairing) || member.is_removed,
            Status::TooManyRequests if call.is_write && !call.is_over_limit => {
                let was_busy = call.busy_steps != Some(self.busy_steps);
                self.excuses.count(Excuse::LeaderBusy);
                was_busy || call.has_footprint
            }
            Status::TooManyRequests => call.is_over_limit,
            Status::LeaderChanged => false,
            _ => self.has_users || !error.refuses_caller(),
        };
        if has_cause {
            return Ok(());
        }
        Err(finding!("{machine} fails a {} request with \"{error}\", which nothing explains", name()))
    }

    fn io(&mut self, machine: MachineId, cluster: &ClusterModel, event: IoEvent<'_>) -> Result<(), Finding> {
        let (calls, member) = (&mut self.calls[machine], &cluster[machine]);
        match event {
            IoEvent::Called { call, request, .. } => {
                let config = member.config.as_ref().filter(|_| member.has_recovered);
                let pending = Call {
                    name: request.name(),
                    kind: CallKind::of(request),
                    is_write: request.is_write()
                        && !matches!(request, Request::Txn(txn) if validate::is_read_only(txn)),
                    has_footprint: match request {
                        Request::Put(put) => put.ignore_value && self.has_quota,
                        Request::Txn(txn) => {
                            matches!(footprint(txn), (scans, keeps) if scans > 1 || keeps && self.has_quota)
                        }
                        _ => false,
                    },
                    busy_steps: (!cluster.members().any(|it| is_busy(it, &it.status))).then_some(self.busy_steps),
                    is_over_limit: config.is_some_and(|config| calls.len() >= config.calls_waiting_max),
                    at_learner: member.is_learner(),
                };
                calls.insert(call, pending);
            }
            IoEvent::Answered { call, error } => {
                return calls.remove(&call).map_or(Ok(()), |call| self.answered(machine, member, &call, error));
            }
            IoEvent::Canceled(call) => drop(calls.remove(&call)),
            _ => {}
        }
        Ok(())
    }
}

/// Returns whether `member` is a leader that may have reached a limit on entries in flight, since it had `before`.
fn is_busy(member: &MemberModel, before: &NodeStatus) -> bool {
    let Some(config) = member.config.as_ref().filter(|_| [before.role, member.status.role].contains(&Role::Leader))
    else {
        return false;
    };
    let entries = member.status.last.max(before.last).0.saturating_sub(before.applied.0);
    let bytes_max = (entries + 1).saturating_mul(config.request_bytes_max as u64);
    entries > config.apply_lag_max || entries > 0 && bytes_max > config.uncommitted_bytes_max
}

/// Returns how many ranges and values a transaction compares, and whether it keeps a value (contract, sections 1.1 and
/// 1.5).
fn footprint(txn: &pb::TxnRequest) -> (usize, bool) {
    let scans = txn.compare.iter().filter(|it| !it.range_end.is_empty() || it.target() == CompareTarget::Value).count();
    let parts = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
        Some(Op::RequestPut(put)) => (0, put.ignore_value),
        Some(Op::RequestTxn(nested)) => footprint(nested),
        _ => (0, false),
    });
    parts.fold((scans, false), |sum, part| (sum.0 + part.0, sum.1 || part.1))
}

impl ModelChecker for ErrorsCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        let interest = Interest::CHANGES.and(Interest::CALLS);
        if self.has_previous_release { interest.with(&[Detail::Output]) } else { interest }
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        match seen.what {
            Observation::Io { machine, event } => {
                let checked = self.io(machine, cluster, event);
                return checked.map_err(|finding| finding.safety(NAME, seen.at));
            }
            Observation::Stepped { machine, notes, view, .. } => {
                self.stepped(machine, &cluster[machine], notes.with_rare(), view)
            }
            Observation::Opened { machine } => self.calls[machine].clear(),
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::NodeConfig;
    use detcd_core::types::{ClusterId, NodeId};

    use super::*;
    use crate::check::observations::{configured, judge};
    use crate::machine::{M1, M2};

    /// m1 is a voter and m2 a learner.
    fn passes(machine: MachineId, request: &Request, error: Option<Status>) -> bool {
        let verdict = judge(Errors::new(&CheckConfig::new(2)), |run| {
            run.notes(machine, &[configured(1, &[1], &[2])]);
            run.call(machine, request).answer(machine, error);
        });
        verdict.is_ok()
    }

    #[test]
    fn a_learner_and_only_a_learner_refuses_a_put() {
        let (put, status) = (Request::Put(Default::default()), Request::Status(Default::default()));
        assert!(passes(M1, &put, None) && !passes(M1, &put, Some(Status::NotForLearner)));
        assert!(!passes(M2, &put, None) && passes(M2, &put, Some(Status::NotForLearner)));
        assert!(passes(M2, &status, None) && !passes(M2, &status, Some(Status::NotForLearner)));
    }

    #[test]
    fn a_promoted_member_refuses_no_call_that_has_waited_for_that() {
        let verdict = judge(Errors::new(&CheckConfig::new(2)), |run| {
            run.notes(M2, &[configured(1, &[1], &[2])]).call(M2, &Request::Put(Default::default()));
            run.notes(M2, &[configured(2, &[1, 2], &[])]).notes(M2, &[]).answer(M2, Some(Status::NotForLearner));
        });
        assert!(verdict.is_err());
    }

    #[test]
    fn a_read_is_one_too_many_exactly_at_the_limit_of_pending_requests() {
        for (calls_waiting_max, is_refused) in [(0, true), (0, false), (1, true), (1, false)] {
            let defaults = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
            let verdict = judge(Errors::new(&CheckConfig::new(1)), |run| {
                run.io(M1, IoEvent::Recovered(&NodeConfig { calls_waiting_max, ..defaults }));
                run.call(M1, &Request::Range(Default::default()));
                run.answer(M1, is_refused.then_some(Status::TooManyRequests));
            });
            assert_eq!(verdict.is_ok(), is_refused == (calls_waiting_max == 0));
        }
    }

    #[test]
    fn a_write_is_one_too_many_only_while_a_leader_has_too_much_in_flight() {
        for entries in [0, 5_001] {
            let verdict = judge(Errors::new(&CheckConfig::new(2)), |run| {
                run.recover(M1, &[1, 2]).lead(M1, 1).call(M2, &Request::Put(Default::default()));
                run.status(M1).last.0 = entries;
                run.notes(M1, &[]).answer(M2, Some(Status::TooManyRequests));
            });
            assert_eq!(verdict.is_ok(), entries > 0);
        }
    }

    #[test]
    fn an_error_needs_a_request_and_a_state_that_explain_it() {
        let (put, remove) = (Request::Put(Default::default()), Request::MemberRemove(Default::default()));
        for error in [Status::Unhealthy, Status::NotLeader, Status::Stopped, Status::PermissionDenied] {
            assert!(!passes(M1, &put, Some(error)), "{error}");
        }
        assert!(passes(M1, &remove, Some(Status::Unhealthy)) && passes(M1, &put, Some(Status::Timeout)));
    }
}
