//! The `commit-rule` checker: a member advances its commit index only as Raft allows (COMMIT).
//!
//! Whenever a leader's commit index advances, two rules are checked against the simulated disks:
//! * The entry at the new commit index is of the leader's term (Raft, section 5.4.2 and figure 8).
//! * A majority of the voters have fsynced that entry (Raft thesis, section 3.8; contract, section 7). A copy that was
//!   corrupted or wiped after its fsync still counts, because the leader cannot know of the loss. From cluster version
//!   6 on, the copy must be in the data directory to which the leader has that voter bound.
//!
//! Any other member advances its commit index only as far as a leader has.
//!
//! The voters are those of a configuration that the leader had during the step. [`super::members`] checks that all
//! members agree on the configurations. The checker does nothing without [`IoEvent`]s.

use detcd_core::Role;
use detcd_core::log::ConfState;
use detcd_core::types::{LogIndex, Term};

use super::cluster_model::{ClusterModel, MemberModel, OwnModel};
use super::fsynced_terms::FsyncedTerms;
use super::{CheckConfig, Checker, Excuse, Excuses, Interest, Violation};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed};

/// The checker's name.
pub const NAME: &str = "commit-rule";

/// Checks each advance of a leader's commit index against the disks.
#[derive(Debug)]
pub struct CommitRule {
    own_model: OwnModel,
    fsynced: PerMachine<FsyncedTerms>,
    /// The ID of each machine's directory when it last went down.
    directories: PerMachine<u64>,
    /// The directories of each machine that were wiped, with what they had fsynced.
    wiped: PerMachine<Vec<(u64, FsyncedTerms)>>,
    /// The highest commit index of a leader, or of a member that has just recovered it from its disk.
    committed: LogIndex,
    excuses: Excuses,
}

impl CommitRule {
    /// Creates the checker for a cluster that starts empty.
    pub fn new(config: &CheckConfig) -> CommitRule {
        let fsynced = PerMachine::new(config.members.count(), |_| FsyncedTerms::default());
        let count = config.members.count();
        let (directories, wiped) = (PerMachine::new(count, |_| 0), PerMachine::new(count, |_| Vec::new()));
        CommitRule {
            own_model: OwnModel::new(&config.members),
            fsynced,
            directories,
            wiped,
            committed: LogIndex(0),
            excuses: Excuses::default(),
        }
    }

    fn stepped(&mut self, cluster: &ClusterModel, machine: MachineId) -> Result<(), String> {
        let member @ MemberModel { status, status_before: before, .. } = &cluster[machine];
        if !member.has_recovered || !before.phase.takes_part() {
            self.committed = self.committed.max(status.commit);
            return Ok(());
        }
        if !status.phase.takes_part() && before.role == Role::Leader {
            // It has halted, and no longer reports what its last step has committed.
            self.committed = self.committed.max(before.last);
        }
        if status.commit <= before.commit || status.role != Role::Leader && status.commit <= self.committed {
            return Ok(());
        }
        // A leader steps down in the step in which it commits its own removal.
        if status.role != Role::Leader && (before.role, before.term) != (Role::Leader, status.term) {
            let (index, committed) = (status.commit, self.committed);
            return Err(format!("{machine} commits index {index} as a follower, but no leader is beyond {committed}"));
        }
        self.committed = self.committed.max(status.commit);
        self.check_term(machine, status.commit, status.term)?;
        let confs = member.confs_of_step();
        let has_quorum = |counts_damaged| {
            confs.iter().any(|conf| self.holders(cluster, conf, member, counts_damaged) > conf.voters.len() / 2)
        };
        if has_quorum(false) {
            return Ok(());
        } else if has_quorum(true) {
            self.excuses.count(Excuse::LostCopyCommits);
            return Ok(());
        }
        let count = |conf: &ConfState| (self.holders(cluster, conf, member, true), conf.voters.len());
        let (holders, voters) = confs.first().map(count).unwrap_or_default();
        Err(format!(
            "{machine} commits index {} in term {}, but only {holders} of {voters} voters have fsynced it",
            status.commit, status.term
        ))
    }

    fn check_term(&self, leader: MachineId, index: LogIndex, term: Term) -> Result<(), String> {
        let wiped = self.wiped.iter().flatten().map(|(_, disk)| disk);
        let starts = self.fsynced.iter().chain(wiped).filter_map(|disk| disk.span(term)).map(|span| *span.start());
        if starts.min().is_some_and(|first| first <= index) {
            return Ok(());
        }
        Err(format!("{leader} commits index {index} in term {term}, but no disk has an entry of that term up to there"))
    }

    /// Returns how many voters of `conf` have fsynced the entry at the commit index of `leader`.
    fn holders(&self, cluster: &ClusterModel, conf: &ConfState, leader: &MemberModel, counts_damaged: bool) -> usize {
        let has_entry = |disk: &FsyncedTerms| disk.reaches(leader.status.commit, Some(leader.status.term));
        let holds = |machine: &MachineId| {
            let (current, wiped) = (&self.fsynced[*machine], &self.wiped[*machine]);
            let of = |bound: u64| wiped.iter().find(|(id, _)| *id == bound).map_or(current, |(_, disk)| disk);
            match leader.directories_of_step(cluster[*machine].id) {
                Some(bound) => bound.into_iter().any(|bound| bound != 0 && has_entry(of(bound))),
                None => has_entry(current) || wiped.iter().any(|(_, disk)| has_entry(disk)),
            }
        };
        let machines = conf.voters.iter().filter_map(|voter| cluster.ids.machine_of(*voter));
        machines.filter(|machine| counts_damaged || !cluster[*machine].is_damaged).filter(holds).count()
    }
}

impl Checker for CommitRule {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::CHANGES.and(Interest::WALS)
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let cluster = self.own_model.update(seen);
        self.check(seen, &cluster)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        match seen.what {
            Observation::Io { machine, event: IoEvent::Down { disk, .. } } => {
                self.directories[machine] = disk.directory_id();
            }
            Observation::Damaged { machine, is_emptied: true, .. } => {
                let directory = std::mem::take(&mut self.directories[machine]);
                self.wiped[machine].push((directory, std::mem::take(&mut self.fsynced[machine])));
            }
            Observation::Stepped { machine, .. } => {
                return self.stepped(cluster, machine).map_err(|detail| Violation::safety(NAME, seen.at, detail));
            }
            Observation::Io { machine, event: IoEvent::Fsynced(records) } => self.fsynced[machine].add(records),
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::observations::{entry_record, judge};
    use crate::machine::{M1, M2, M3};

    /// All have entry 1 of term 1, and `holders` also have entry 2 of term 2. Then m1 leads term 2 and commits.
    fn commit(index: u64, holders: &[MachineId]) -> Result<(), String> {
        let verdict = judge(CommitRule::new(&CheckConfig::new(3)), |run| {
            for machine in [M1, M2, M3] {
                run.recover(machine, &[1, 2, 3]).fsync(machine, &[entry_record(1, 1)]);
            }
            for machine in holders {
                run.fsync(*machine, &[entry_record(2, 2)]);
            }
            run.lead(M1, 2).status(M1).commit = LogIndex(index);
            run.notes(M1, &[]);
        });
        verdict.map_err(|violation| violation.detail)
    }

    #[test]
    fn a_commit_needs_the_fsync_of_a_majority_but_not_the_leaders() {
        assert_eq!(commit(2, &[M1, M3]), Ok(()));
        assert_eq!(commit(2, &[M2, M3]), Ok(()));
        assert!(commit(2, &[M1]).expect_err("one copy").contains("only 1 of 3"));
    }

    #[test]
    fn a_follower_commits_only_what_a_leader_has_committed() {
        for index in [1, 2] {
            let verdict = judge(CommitRule::new(&CheckConfig::new(2)), |run| {
                run.recover(M1, &[1]).recover(M2, &[1]).fsync(M1, &[entry_record(1, 2), entry_record(2, 2)]);
                run.lead(M1, 2).status(M1).commit = LogIndex(1);
                run.notes(M1, &[]).status(M2).commit = LogIndex(index);
                run.notes(M2, &[]);
            });
            assert_eq!(verdict.is_ok(), index == 1);
        }
    }

    #[test]
    fn an_entry_of_an_earlier_term_is_not_committed_by_counting_replicas() {
        assert!(commit(1, &[M1, M2]).expect_err("figure 8").contains("no disk has an entry of that term"));
    }
}
