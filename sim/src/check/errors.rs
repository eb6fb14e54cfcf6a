//! The `errors` checker: an error fits the request and the member that returns it (ERR).
//!
//! [`super::serializability`] accepts every error that does not depend on the store. This checker narrows that:
//! * A learner serves only `Status` and serializable ranges, and no other member fails with "rpc not supported for
//!   learner" (contract, section 1.4).
//! * The errors of membership changes and of `MoveLeader` are returned only for those calls (sections 1.4 and 1.5).
//! * "server stopped" is returned only by a member that is starting, shutting down or removed (section 4).
//! * A call that arrives at the limit of pending requests fails with "too many requests". Below that limit, only a
//!   write may (section 1).
//! * No caller is refused in a run without users (section 1.6).
//! * "leader changed" is never returned (section 8).
//!
//! The checker does nothing without [`IoEvent`]s.

use std::collections::BTreeMap;

use detcd_core::api::{Request, Status};
use detcd_core::types::{CallId, NodeId};
use detcd_core::{NodeStatus, Note, Phase};

use super::{CheckConfig, Checker, Excuse, Excuses, Interest, Violation};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed};

/// The checker's name.
pub const NAME: &str = "errors";

#[derive(Debug)]
struct Call {
    /// The name of the request.
    name: &'static str,
    is_for_learners: bool,
    is_write: bool,
    /// Whether the member already had as many pending calls as it allows.
    is_over_limit: bool,
    /// Whether the member has been a learner since the call arrived, or `None` if that has changed or is unknown.
    at_learner: Option<bool>,
}

/// A member in its current incarnation.
#[derive(Debug, Default)]
struct Member {
    id: NodeId,
    /// Whether it is a learner. Unknown during recovery, and while a snapshot replaces its configuration.
    is_learner: Option<bool>,
    is_running: bool,
    /// Whether any member has applied its removal. It stays set across restarts.
    is_removed: bool,
    calls: BTreeMap<CallId, Call>,
    /// The limit of pending calls, once it has recovered.
    calls_max: Option<usize>,
}

impl Member {
    fn stepped(&mut self, notes: &[Note], status: &NodeStatus) {
        self.is_running = matches!(status.phase, Phase::Serving | Phase::Repairing);
        for note in notes {
            let is_learner = match note {
                Note::Configured { conf, .. } => Some(conf.learners.contains(&self.id)),
                Note::Installing { .. } => None,
                _ => continue,
            };
            if std::mem::replace(&mut self.is_learner, is_learner) != is_learner {
                self.calls.values_mut().for_each(|call| call.at_learner = None);
            }
        }
    }
}

/// Checks that the errors that members return have a cause.
#[derive(Debug)]
pub struct Errors {
    has_users: bool,
    members: PerMachine<Member>,
    excuses: Excuses,
}

impl Errors {
    /// Creates the checker.
    pub fn new(config: &CheckConfig) -> Errors {
        let member = |machine| Member { id: config.members.on(machine), ..Member::default() };
        let members = PerMachine::new(config.members.count(), member);
        Errors { has_users: config.token_ttl.is_some(), members, excuses: Excuses::default() }
    }

    fn answered(&mut self, machine: MachineId, call: &Call, error: Option<Status>) -> Result<(), String> {
        let name = || call.name.replace('_', " ");
        if call.is_over_limit && !matches!(error, Some(Status::TooManyRequests | Status::Stopped)) {
            return Err(format!("{machine} accepts a {} request beyond its limit of pending requests", name()));
        }
        let Some(error) = error else {
            if call.at_learner == Some(true) && !call.is_for_learners {
                return Err(format!("{machine} is a learner, but serves a {} request", name()));
            }
            return Ok(());
        };
        let has_cause = match error {
            Status::NotForLearner if call.at_learner.is_none() && !call.is_for_learners => {
                self.excuses.count(Excuse::LearnerChanged);
                true
            }
            Status::NotForLearner => call.at_learner == Some(true) && !call.is_for_learners,
            Status::MemberNotFound
            | Status::MemberExists
            | Status::PeerUrlExists
            | Status::MemberNotLearner
            | Status::LearnerNotReady
            | Status::TooManyLearners
            | Status::MemberBadUrls
            | Status::NotEnoughStarted
            | Status::Unhealthy => call.name.starts_with("member_") && call.name != "member_list",
            Status::NotLeader | Status::BadLeaderTransferee => call.name == "move_leader",
            Status::Stopped => !self.members[machine].is_running || self.members[machine].is_removed,
            Status::TooManyRequests if call.is_write && !call.is_over_limit => {
                self.excuses.count(Excuse::LeaderBusy);
                true
            }
            Status::TooManyRequests => call.is_over_limit,
            Status::LeaderChanged => false,
            _ => self.has_users || !error.refuses_caller(),
        };
        if has_cause {
            return Ok(());
        }
        Err(format!("{machine} fails a {} request with \"{error}\", which nothing explains", name()))
    }

    fn io(&mut self, machine: MachineId, event: IoEvent<'_>) -> Result<(), String> {
        let member = &mut self.members[machine];
        match event {
            IoEvent::Recovered(config) => member.calls_max = Some(config.calls_waiting_max),
            IoEvent::Called { call, request, .. } => {
                let is_for_learners = match request {
                    Request::Range(range) => range.serializable,
                    other => matches!(other, Request::Status(_)),
                };
                let is_over_limit = member.calls_max.is_some_and(|max| member.calls.len() >= max);
                let (name, is_write, at_learner) = (request.name(), request.is_write(), member.is_learner);
                member.calls.insert(call, Call { name, is_for_learners, is_write, is_over_limit, at_learner });
            }
            IoEvent::Answered { call, error } => {
                return member.calls.remove(&call).map_or(Ok(()), |call| self.answered(machine, &call, error));
            }
            IoEvent::Canceled(call) => drop(member.calls.remove(&call)),
            _ => {}
        }
        Ok(())
    }
}

impl Checker for Errors {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::CHANGES.and(Interest::WALS).and(Interest::CALLS)
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        match seen.what {
            Observation::Io { machine, event } => {
                return self.io(machine, event).map_err(|detail| Violation::safety(NAME, seen.at, detail));
            }
            Observation::Stepped { machine, notes, status, view } => {
                if notes.with_rare().iter().any(|note| matches!(note, Note::Configured { .. })) {
                    self.members.iter_mut().for_each(|member| member.is_removed |= view.has_removed(member.id));
                }
                self.members[machine].stepped(notes.with_rare(), status);
            }
            Observation::Opened { machine } => {
                let Member { id, is_removed, .. } = self.members[machine];
                self.members[machine] = Member { id, is_removed, ..Member::default() };
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::NodeConfig;
    use detcd_core::log::ConfState;
    use detcd_core::types::{ClusterId, LogIndex};

    use super::*;
    use crate::check::observations::judge;
    use crate::machine::{M1, M2};

    /// m1 is a voter and m2 a learner.
    fn passes(machine: MachineId, request: &Request, error: Option<Status>) -> bool {
        let conf = ConfState { voters: vec![NodeId(1)], learners: vec![NodeId(2)], ..ConfState::default() };
        let verdict = judge(Errors::new(&CheckConfig::new(2)), |run| {
            run.notes(machine, &[Note::Configured { index: LogIndex(1), conf }]);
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
    fn an_error_needs_a_request_and_a_state_that_explain_it() {
        let (put, remove) = (Request::Put(Default::default()), Request::MemberRemove(Default::default()));
        for error in [Status::Unhealthy, Status::NotLeader, Status::Stopped, Status::PermissionDenied] {
            assert!(!passes(M1, &put, Some(error)), "{error}");
        }
        assert!(passes(M1, &remove, Some(Status::Unhealthy)) && passes(M1, &put, Some(Status::Timeout)));
    }
}
