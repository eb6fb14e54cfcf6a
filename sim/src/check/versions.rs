//! The `versions` checker: the cluster version rises only when all members allow it (VER; ARCHITECTURE.md, "Member
//! identity"; contract, section 1.5 Downgrade).
//!
//! * The cluster version never decreases, and the incarnation ID never changes once it is chosen.
//! * The cluster raises its version only if all members that have served support the new one.
//! * If one of them holds the version, it is raised only after a request to finalize the upgrade.
//! * No member is added before cluster version 3, because older releases would misread the entry.
//! * At a member that holds the version, that request succeeds only once the version is raised. It fails with "upgrade
//!   is not finalized yet" only after three election timeouts.
//!
//! The checker does nothing without [`IoEvent`]s. The `convergence` checker requires that the version is raised in
//! the end.

// `versions` requires: 1.5 Downgrade; 2 FailedPrecondition
// `versions` forbids: 1.5 Downgrade

use detcd_core::api::{Request, Status};
use detcd_core::config::CLUSTER_VERSION;
use detcd_core::proto::etcdserverpb::downgrade_request::DowngradeAction;
use detcd_core::time::nanos;
use detcd_core::types::{CallId, LogIndex, NodeId};
use detcd_core::{Readiness, StoreView};

use super::elapsed::Clocks;
use super::reconfiguration::CHANGES_SINCE;
use super::{CheckConfig, Checker, Detail, Finding, Interest, Source, Violation};
use crate::history::Nanos;
use crate::machine::{MachineId, PerMachine};
use crate::members::Members;
use crate::observe::{IoEvent, Observation, Observed};
use crate::sorted::SortedMap;

/// The checker's name.
pub const NAME: &str = "versions";

#[derive(Debug, Default)]
struct Member {
    /// The newest version that its binary supports, or 0 until it has started.
    supported: u64,
    /// The highest such version of any of its binaries. A proposal to raise the version can outlive a rollback.
    ever_supported: u64,
    /// The cluster version in its applied state.
    applied: u64,
    /// The same before its last change. A step runs its timers before it applies entries.
    applied_before: u64,
    /// Whether its disk shows that it has served. A hold has no effect on an initial member that never has.
    has_served: bool,
    /// Whether it has held the version in every incarnation of its current binary.
    holds: bool,
    election_timeout: Nanos,
    /// The pending requests to finalize, with their times of arrival.
    finalizing: SortedMap<CallId, Nanos>,
}

/// Checks the changes of the cluster version.
#[derive(Debug)]
pub struct Versions {
    ids: Members,
    clocks: Clocks,
    members: PerMachine<Member>,
    /// The highest applied index, and the cluster version and incarnation ID there.
    newest: (LogIndex, u64, u64),
    /// The number of members at that index.
    member_count: Option<usize>,
    /// The members that had published their attributes at that index, while the version was 1.
    published: Vec<u64>,
    is_finalizing: bool,
}

impl Versions {
    /// Creates the checker.
    pub fn new(config: &CheckConfig) -> Versions {
        Versions {
            ids: config.members.clone(),
            clocks: Clocks::of(config),
            members: PerMachine::new(config.members.count(), |_| Member::default()),
            newest: (LogIndex(0), 1, 0),
            member_count: None,
            published: Vec::new(),
            is_finalizing: false,
        }
    }

    /// Checks the state of the first member that has applied this far.
    fn advanced(&mut self, view: &StoreView) -> Result<(), Finding> {
        let (index, version) = (view.applied(), view.version());
        let (_, before, incarnation) = std::mem::replace(&mut self.newest, (index, version, view.founding()));
        if version < before || incarnation != 0 && incarnation != view.founding() {
            return Err(finding!("index {index} lowers the cluster version or changes the incarnation ID").about(index));
        }
        let count = view.members().count();
        if self.member_count.replace(count).is_some_and(|before| count > before) && version < CHANGES_SINCE {
            return Err(finding!("index {index} adds a member at cluster version {version}").about(index));
        }
        let served = view.members().filter(|member| !member.client_ur_ls.is_empty()).map(|member| member.id);
        if version == 1 {
            self.published = served.collect();
            return Ok(());
        } else if version == before {
            return Ok(());
        }
        // A quorum agrees on the first version without a late member, which may publish itself in the same step.
        let served = served.filter(|id| before > 1 || self.published.contains(id));
        for machine in served.filter_map(|id| self.ids.machine_of(NodeId(id))) {
            let Member { ever_supported: supported, holds, .. } = self.members[machine];
            if supported < version {
                return Err(finding!("the cluster version rises to {version}")
                    .but(Source::Settings, format!("{machine} supports only {supported}"))
                    .about(machine));
            } else if holds && !self.is_finalizing {
                return Err(finding!("the cluster version rises to {version}")
                    .although(Source::Settings, format!("{machine} holds it"))
                    .about(machine));
            }
        }
        Ok(())
    }

    fn io(&mut self, at: Nanos, machine: MachineId, event: IoEvent<'_>) -> Result<(), Finding> {
        let member = &mut self.members[machine];
        match event {
            IoEvent::Recovered(config) => {
                if config.version >= member.ever_supported {
                    let is_new_binary = std::mem::replace(&mut member.ever_supported, config.version) < config.version;
                    member.holds = config.holds_version && member.has_served && (is_new_binary || member.holds);
                }
                (member.supported, member.election_timeout) = (config.version, nanos(config.election_timeout));
            }
            IoEvent::Called { call, request: Request::Downgrade(request), .. }
                if request.action() == DowngradeAction::Cancel =>
            {
                self.is_finalizing |= member.supported == CLUSTER_VERSION;
                member.finalizing.insert(call, at);
            }
            IoEvent::Answered { call, error } => {
                let elapsed = member.finalizing.remove(&call).map(|arrived_at| self.clocks.at_most(at - arrived_at));
                let holds = member.holds && member.supported == member.ever_supported;
                if error.is_none() && elapsed.is_some() && holds && member.applied < member.supported {
                    return Err(finding!("{machine} acknowledges a finalization")
                        .but(Source::State, "still holds the cluster version")
                        .about(machine));
                }
                let may_time_out =
                    member.applied_before < member.supported && elapsed >= Some(3 * member.election_timeout);
                if error == Some(Status::NotFinalized) && !may_time_out {
                    return Err(finding!("{machine} fails a finalization that has succeeded or has not timed out")
                        .about(machine));
                }
            }
            IoEvent::Canceled(call) => drop(member.finalizing.remove(&call)),
            IoEvent::Down { .. } => member.finalizing.clear(),
            _ => {}
        }
        Ok(())
    }
}

impl Checker for Versions {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::CHANGES.with(&[Detail::Wal, Detail::Call, Detail::CallEnd])
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let judged = match seen.what {
            Observation::Io { machine, event } => self.io(seen.at, machine, event),
            Observation::Stepped { machine, status, view, .. } if self.members[machine].supported > 0 => {
                let member = &mut self.members[machine];
                member.applied_before = std::mem::replace(&mut member.applied, view.version());
                member.has_served |= status.readiness == Readiness::Ready && status.durable >= status.applied;
                if view.applied() > self.newest.0 { self.advanced(view) } else { Ok(()) }
            }
            Observation::Damaged { machine, .. } => {
                self.members[machine].has_served = false;
                Ok(())
            }
            _ => Ok(()),
        };
        judged.map_err(|finding| finding.safety(NAME, seen.at))
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::NodeConfig;
    use detcd_core::api::Caller;
    use detcd_core::proto::etcdserverpb as pb;
    use detcd_core::state_machine::{Command, MemberAction, MemberChange, StateMachine};
    use detcd_core::types::ClusterId;

    use super::*;
    use crate::check::observations::judge;
    use crate::machine::M1;

    #[test]
    fn no_member_is_added_at_the_first_cluster_version() {
        for (action, is_allowed) in
            [(MemberAction::Remove, true), (MemberAction::AddLearner(Default::default()), false)]
        {
            let member = |id| detcd_core::Member { id: NodeId(id), name: format!("m{id}"), peer_urls: Vec::new() };
            let mut state = StateMachine::genesis(ClusterId(1), &[member(1), member(2)]);
            let node_id = NodeId(if is_allowed { 2 } else { 3 });
            let change = MemberChange { proposer: NodeId(1), id: 1, node_id, action, caller: Caller::Nobody };
            let mut checker = Versions::new(&CheckConfig::new(3));
            assert_eq!(checker.advanced(&state.view()), Ok(()));
            state.apply(state.applied().next(), &Command::ConfChange(change));
            assert_eq!(checker.advanced(&state.view()).is_ok(), is_allowed);
        }
    }

    #[test]
    fn a_finalization_fails_only_after_three_election_timeouts() {
        let config = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
        let cancel = pb::DowngradeRequest { action: DowngradeAction::Cancel as i32, ..Default::default() };
        for (ms, is_allowed) in [(2_900, false), (3_000, true)] {
            let verdict = judge(Versions::new(&CheckConfig::new(1)), |run| {
                run.io(M1, IoEvent::Recovered(&config)).call(M1, &Request::Downgrade(cancel.clone()));
                run.at_ms(ms).answer(M1, Some(Status::NotFinalized));
            });
            assert_eq!(verdict.is_ok(), is_allowed, "{ms} ms");
        }
    }
}
