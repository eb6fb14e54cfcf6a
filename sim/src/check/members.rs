//! The `members` checker: membership changes one member at a time, and all members agree on it (MEMB).
//!
//! Rules and their sources:
//! * The configuration is a function of the log (Raft thesis, section 4.1): all members have the same configuration
//!   after the same entry.
//! * It changes by one member at a time, so the quorums of consecutive configurations overlap (section 4.1; contract,
//!   section 1.4). It always has at least one voter.
//! * A removed member never returns (contract, section 1.4: IDs are not reused).
//! * The member list that clients see consists of exactly the voters and learners. An unbound member is a learner in
//!   Raft, but is listed as a voter.
//! * A directory that was once bound is unbound only if its disk was wiped: nothing displaces a running member.
//! * A removed member does not exit before one of the remaining voters has applied its removal. Until then, they may
//!   need its vote. It has also heard from a majority of the other voters since they applied it, or from one if it has
//!   waited (`docs/reference/differences.md`).
//!
//! [`super::reconfiguration`] reports a change that risks the quorum under this checker's name, too.

// `members` forbids: 1.4 IDs; 1.4 One change at a time; 1.4 Promote; 1.4 --strict-reconfig-check

use std::collections::{BTreeMap, BTreeSet};

use detcd_core::log::ConfState;
use detcd_core::time::nanos;
use detcd_core::types::{LogIndex, NodeId};
use detcd_core::{HaltReason, StoreView};

use super::cluster_model::ClusterModel;
use super::configurations::show;
use super::detail::Detail;
use super::{CheckConfig, Finding, FromConfig, Interest, ModelChecker, Standalone, Violation};
use crate::history::Nanos;
use crate::machine::MachineId;
use crate::observe::{HostState, IoEvent, KernelEvent, Observation, Observed};

/// The checker's name.
pub const NAME: &str = "members";

/// The number of machines that a checker without a [`CheckConfig`] can follow.
const DEFAULT_MACHINES: usize = 64;

/// Checks the sequence of cluster configurations.
pub type MembersAgree = Standalone<MembersAgreeCheck>;

#[derive(Debug)]
pub struct MembersAgreeCheck {
    /// The members whose removal a remaining voter has applied.
    released: BTreeSet<NodeId>,
    /// The members that any applied state has bound to a directory.
    bound: BTreeSet<NodeId>,
    removals: BTreeMap<NodeId, Removal>,
    has_clock_steps: bool,
}

#[derive(Debug, Default)]
struct Removal {
    first_applied_at: Nanos,
    applied_by: BTreeSet<NodeId>,
    /// The members from which the removed one has received a frame outside Raft after they applied it.
    confirmed_by: BTreeSet<NodeId>,
}

impl Default for MembersAgree {
    fn default() -> MembersAgree {
        MembersAgree::new(&CheckConfig::new(DEFAULT_MACHINES))
    }
}

impl FromConfig for MembersAgreeCheck {
    fn new(config: &CheckConfig) -> MembersAgreeCheck {
        MembersAgreeCheck {
            released: BTreeSet::new(),
            bound: BTreeSet::new(),
            removals: BTreeMap::new(),
            has_clock_steps: config.clock_steps > 0,
        }
    }
}

impl MembersAgreeCheck {
    fn stepped(
        &mut self,
        now: Nanos,
        cluster: &ClusterModel,
        machine: MachineId,
        view: &StoreView,
    ) -> Result<(), Finding> {
        check_changes(cluster)?;
        let (own, confs) = (cluster[machine].id, cluster[machine].applied_confs());
        if confs.iter().any(|conf| conf.voters.contains(&own)) {
            self.released.extend(cluster.ids.ids().filter(|other| *other != own && view.has_removed(*other)));
        }
        for removed in cluster.ids.ids().filter(|id| view.has_removed(*id)) {
            let first = || Removal { first_applied_at: now, ..Removal::default() };
            self.removals.entry(removed).or_insert_with(first).applied_by.extend((own != removed).then_some(own));
        }
        self.check_unbinding(cluster)?;
        let Some(conf) = cluster[machine].applied_lists().last().filter(|conf| !conf.voters.is_empty()) else {
            return Ok(());
        };
        let listed = |learn| view.members().filter(move |member| member.is_learner == learn).map(|m| NodeId(m.id));
        if listed(false).ne(conf.voters.iter().copied()) || listed(true).ne(conf.learners.iter().copied()) {
            return Err(finding!("{machine} tells clients of other members than {}", show(conf)));
        }
        Ok(())
    }

    fn check_unbinding(&self, cluster: &ClusterModel) -> Result<(), Finding> {
        for (index, before, after) in cluster.changes() {
            let demoted = before.voters.iter().filter(|id| after.learners.contains(id) && self.bound.contains(id));
            if let Some(intact) = demoted.filter_map(|id| cluster.member(*id)).find(|member| !member.is_damaged) {
                return Err(finding!("index {index} unbinds m{}, whose disk is intact", intact.id.0).about(index));
            }
        }
        Ok(())
    }

    /// Checks that a removed member, whose store is `view`, may exit.
    fn check_exit(
        &self,
        now: Nanos,
        cluster: &ClusterModel,
        host: &HostState<'_>,
        view: &StoreView,
    ) -> Result<(), Finding> {
        let machine = host.machine;
        let own = cluster[machine].id;
        let Some((_, newest)) = cluster.configurations.newest() else { return Ok(()) };
        // One that lags so far that it does not know all members is not needed for a quorum.
        let knows = |id: &NodeId| view.members().any(|member| member.id == id.0);
        let is_current = view.applied() > LogIndex(0) && newest.voters.iter().chain(&newest.learners).all(knows);
        if !is_current {
            return Ok(());
        }
        if !self.released.contains(&own) {
            return Err(finding!("{machine} exited before any voter had applied its removal"));
        }
        let removal = &self.removals[&own];
        let conf = view.conf_state();
        let others = conf.voters.iter().filter(|id| **id != own).count();
        let heard = removal.confirmed_by.iter().filter(|id| !conf.learners.contains(id)).count();
        let has_waited = self.has_clock_steps || now - removal.first_applied_at >= nanos(host.config.election_timeout);
        if heard > others / 2 || heard > 0 && has_waited {
            return Ok(());
        }
        Err(finding!("{machine} exited when it had heard from {heard} of {others} voters that had applied its removal"))
    }
}

/// Checks the configurations of the last step against those before them.
fn check_changes(cluster: &ClusterModel) -> Result<(), Finding> {
    cluster.conflict.clone().map_or(Ok(()), Err)?;
    let roles = |conf: &ConfState| -> BTreeSet<(NodeId, bool)> {
        let learners = conf.learners.iter().map(|id| (*id, true));
        conf.voters.iter().map(|id| (*id, false)).chain(learners).collect()
    };
    for (index, before, after) in cluster.changes() {
        let changed: BTreeSet<NodeId> = roles(before).symmetric_difference(&roles(after)).map(|(id, _)| *id).collect();
        if changed.len() > 1 {
            return Err(finding!("index {index} changes the members from {} to {} at once", show(before), show(after))
                .about(index));
        }
        if let Some(back) = changed.iter().find(|id| cluster.configurations.was_removed(**id, LogIndex(index.0 - 1))) {
            return Err(finding!("index {index} brings m{} back, which was removed", back.0).about(index));
        }
    }
    Ok(())
}

impl ModelChecker for MembersAgreeCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::STATES.and(Interest::KERNEL).with(&[Detail::Frame])
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        if let Observation::Stepped { machine, status, view, .. } = seen.what
            && status.members != cluster[machine].status_before.members
            && cluster.changes().next().is_none()
        {
            self.bound.extend(view.members().map(|it| NodeId(it.id)).filter(|id| view.directory_of(*id) != 0));
        }
        let checked = match seen.what {
            Observation::Stepped { machine, view, .. } if !cluster[machine].applied_confs().is_empty() => {
                self.stepped(seen.at, cluster, machine, view)
            }
            Observation::Kernel(KernelEvent::Exits { host, reason: Some(HaltReason::Removed) })
                if cluster[host.machine].is_removed =>
            {
                host.view.as_ref().map_or(Ok(()), |view| self.check_exit(seen.at, cluster, host, view))
            }
            Observation::Io { machine, event: IoEvent::ReceivedOther { from } }
            | Observation::Kernel(KernelEvent::Dismissed { machine, by: from }) => {
                if let Some(removal) = self.removals.get_mut(&cluster[machine].id)
                    && removal.applied_by.contains(&from)
                {
                    removal.confirmed_by.insert(from);
                }
                Ok(())
            }
            _ => Ok(()),
        };
        checked.map_err(|finding| finding.safety(NAME, seen.at))
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::{NodeStatus, Note, Phase};

    use super::*;
    use crate::check::observations::{configured, judge};
    use crate::machine::{M1, M2};
    use crate::members::Members;
    use crate::observe::Notes;

    /// Returns the first violation in this sequence of configurations, without regard to the member lists.
    fn violation(notes: &[(MachineId, Note)]) -> Option<String> {
        let mut cluster = ClusterModel::new(&Members::simulated(5));
        let (status, view) = (&NodeStatus::of_phase(Phase::Serving), &StoreView::default());
        notes.iter().find_map(|(machine, note)| {
            let notes = Notes::new(std::slice::from_ref(note));
            cluster.update(&Observation::Stepped { machine: *machine, notes, status, view });
            check_changes(&cluster).err().map(|finding| finding.to_string())
        })
    }

    #[test]
    fn members_change_one_at_a_time_and_are_the_same_everywhere() {
        let founders = (M1, configured(3, &[1, 2, 3], &[]));
        let next =
            |voters: &[u64], learners: &[u64]| violation(&[founders.clone(), (M1, configured(9, voters, learners))]);
        for (voters, learners) in [(&[1, 2, 3, 4][..], &[][..]), (&[1, 2, 3], &[4]), (&[1, 3], &[]), (&[1, 2, 3], &[])]
        {
            assert_eq!(next(voters, learners), None, "{voters:?} {learners:?}");
        }
        for (voters, learners) in [(&[1, 2][..], &[4][..]), (&[1, 2, 4], &[]), (&[1, 2, 3, 4, 5], &[])] {
            assert!(next(voters, learners).expect("two at once").contains("at once"));
        }
        let differ = [founders.clone(), (M1, configured(9, &[1, 2], &[])), (M2, configured(9, &[1, 3], &[]))];
        assert!(violation(&differ).expect("they differ").contains("and elsewhere"));
        let lags = [founders.clone(), (M1, configured(9, &[1, 2], &[])), (M2, configured(5, &[1, 2, 3], &[]))];
        assert_eq!(violation(&lags), None);
    }

    #[test]
    fn a_member_that_was_removed_stays_removed() {
        let notes = [(3, &[1, 2, 3][..]), (9, &[1, 2]), (12, &[1, 2, 3])].map(|(i, v)| (M1, configured(i, v, &[])));
        assert!(violation(&notes).expect("it is back").contains("brings m3 back"));
    }

    #[test]
    fn the_member_list_has_exactly_the_voters_and_learners() {
        let why = judge(MembersAgree::default(), |run| _ = run.notes(M1, &[configured(3, &[1, 2, 3, 4], &[])]));
        assert!(why.expect_err("the list has others").detail.contains("tells clients of other members"));
    }
}
