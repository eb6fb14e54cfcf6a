//! The `commit-rule` checker: a member advances its commit index only as Raft allows (COMMIT).
//!
//! Whenever a leader's commit index advances, in its status or in a frame, two rules are checked:
//! * The entry at the new commit index is of the leader's term (Raft, section 5.4.2 and figure 8).
//! * A majority of the voters have fsynced that entry (Raft thesis, section 3.8; contract, section 7). For the leader,
//!   its disk shows that. For a follower, its acknowledgement must have been delivered in this term, and
//!   [`super::acknowledgements`] has compared that with its disk. From cluster version 6 on, it must come from the data
//!   directory to which the leader has that voter bound.
//!
//! Any other member advances its commit index only as far as a leader has, also during recovery, and only over the
//! same entries. A heartbeat lets a follower commit only what it has acknowledged.
//!
//! The voters are those of a configuration that the leader had during the step. [`super::members`] checks that all
//! members agree on the configurations. The checker does nothing without [`IoEvent`]s.

// `commit-rule` forbids: 1.4 One change at a time; 7 Acknowledged writes are durable

use detcd_core::log::ConfState;
use detcd_core::types::{LogIndex, NodeId, Term};
use detcd_core::{Phase, Role};
use raft::eraftpb::MessageType;

use super::cluster_model::{ClusterModel, MemberModel};
use super::lineage::{BOOTSTRAP_TERM, Position};
use super::{CheckConfig, Detail, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Topic, Violation};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed, PeerFrame, RaftHeader};

/// The checker's name.
pub const NAME: &str = "commit-rule";

/// The newest acknowledgement that was delivered from one data directory of a peer.
#[derive(Debug)]
struct Acknowledged {
    from: NodeId,
    directory: u64,
    term: Term,
    index: LogIndex,
}

/// Checks each advance of a commit index against the disks and the acknowledgements.
pub type CommitRule = Standalone<CommitRuleCheck>;

#[derive(Debug)]
pub struct CommitRuleCheck {
    acknowledged: PerMachine<Vec<Acknowledged>>,
    /// The newest entry that a leader has committed.
    committed: Position,
}

impl FromConfig for CommitRuleCheck {
    fn new(config: &CheckConfig) -> CommitRuleCheck {
        CommitRuleCheck {
            acknowledged: PerMachine::new(config.members.count(), |_| Vec::new()),
            committed: Position::default(),
        }
    }
}

impl CommitRuleCheck {
    fn record_acknowledgement(&mut self, machine: MachineId, from: NodeId, message: &RaftHeader<'_>) {
        let (all, &RaftHeader { directory, term, index, .. }) = (&mut self.acknowledged[machine], message);
        match all.iter_mut().find(|it| (it.from, it.directory) == (from, directory)) {
            Some(known) => (known.term, known.index) = (known.term, known.index).max((term, index)),
            None => all.push(Acknowledged { from, directory, term, index }),
        }
    }

    /// Returns the directories from which `peer` has acknowledged `index` to the leader of `term` on `machine`.
    fn acknowledgers(&self, machine: MachineId, peer: NodeId, (index, term): Position) -> impl Iterator<Item = u64> {
        let all = self.acknowledged[machine].iter();
        all.filter(move |it| (it.from, it.term) == (peer, term) && it.index >= index).map(|it| it.directory)
    }

    /// Checks that the member on `machine` may take the entry at `index` as committed.
    fn check_commit(&mut self, cluster: &ClusterModel, machine: MachineId, index: LogIndex) -> Result<(), Finding> {
        let member @ MemberModel { status, status_before: before, .. } = &cluster[machine];
        let Some(term) = cluster.logs.term_at(member.log_end, index) else {
            return Err(finding!("commits index {index}")
                .but(Source::Log, format!("its log ends at {}", member.log_end.0))
                .about(index));
        };
        let (entry, known) = ((index, term), self.committed);
        self.committed = known.max(entry);
        if !cluster.logs.has(self.committed, known.min(entry)) {
            return Err(finding!("commits index {index} of term {term}")
                .but(Source::Log, format!("another log is committed up to {}", known.0))
                .about(index));
        }
        // A leader steps down in the step in which it commits its own removal.
        let has_led = (before.role, before.term) == (Role::Leader, status.term);
        if before.phase.takes_part() && (status.role == Role::Leader || has_led && index > known.0) {
            self.check_leader(cluster, machine, entry)
        } else if index > known.0 && term != BOOTSTRAP_TERM {
            Err(finding!("commits index {index} as a follower")
                .but(Source::Log, format!("no leader is beyond {}", known.0))
                .about(index))
        } else {
            Ok(())
        }
    }

    fn check_leader(&self, cluster: &ClusterModel, machine: MachineId, entry: Position) -> Result<(), Finding> {
        let (leader, (index, of_term)) = (&cluster[machine], entry);
        let term = leader.status.term;
        if of_term != term {
            return Err(finding!("commits index {index} in term {term}")
                .but(Source::Log, format!("that entry is of term {of_term}"))
                .about(index));
        }
        let holds = |voter: &&NodeId| {
            if **voter == leader.id {
                return cluster.logs.has(leader.disk_end, entry);
            }
            let counts = |directory| {
                leader.directories_of_step(**voter).is_none_or(|bound| directory != 0 && bound.contains(&directory))
            };
            self.acknowledgers(machine, **voter, entry).any(counts)
        };
        let count = |conf: &ConfState| (conf.voters.iter().filter(holds).count(), conf.voters.len());
        if leader.confs_of_step().iter().map(count).any(|(holders, voters)| holders > voters / 2) {
            return Ok(());
        }
        let (holders, voters) = leader.confs_of_step().first().map(count).unwrap_or_default();
        Err(finding!("commits index {index} in term {term}")
            .but(Source::Disk, format!("only {holders} of {voters} voters are known to have fsynced it"))
            .about(index)
            .about(Topic::Fsyncs))
    }

    fn io(&mut self, cluster: &ClusterModel, machine: MachineId, event: IoEvent<'_>) -> Result<(), Finding> {
        match event {
            IoEvent::Received { from, frame: PeerFrame::Raft(message) }
                if message.kind == MessageType::MsgAppendResponse && !message.reject && message.index > LogIndex(0) =>
            {
                self.record_acknowledgement(machine, from, message);
            }
            IoEvent::Sent { to, frame: PeerFrame::Raft(RaftHeader { kind, term, commit, .. }) } => {
                if *commit > self.committed.0 {
                    self.check_commit(cluster, machine, *commit)?;
                }
                if *kind == MessageType::MsgHeartbeat
                    && *commit > LogIndex(0)
                    && self.acknowledgers(machine, to, (*commit, *term)).next().is_none()
                {
                    return Err(finding!("tells m{} to commit index {commit}, which it has not acknowledged", to.0)
                        .about(commit));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Returns the commit index after a step. A member that halts shows only what it has applied. To apply that, a leader
/// must have committed the next entry of its own term.
fn implied_commit(cluster: &ClusterModel, machine: MachineId) -> LogIndex {
    let MemberModel { status, log_end, .. } = &cluster[machine];
    if status.phase != Phase::Halted || status.role != Role::Leader {
        return status.commit;
    }
    let is_own = |index: &LogIndex| cluster.logs.term_at(*log_end, *index) == Some(status.term);
    (status.commit.0..=status.last.0).map(LogIndex).find(is_own).unwrap_or(status.commit)
}

impl ModelChecker for CommitRuleCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        use Detail::{AppendReceived, HeartbeatReceived, HeartbeatResponseReceived};
        Interest::CHANGES.and(Interest::RAFT).without(&[AppendReceived, HeartbeatReceived, HeartbeatResponseReceived])
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        let (machine, checked) = match seen.what {
            Observation::Stepped { machine, .. }
                if let MemberModel { has_recovered: true, status, status_before, .. } = &cluster[machine]
                    && status.commit > status_before.commit =>
            {
                (machine, self.check_commit(cluster, machine, implied_commit(cluster, machine)))
            }
            Observation::Io { machine, event } => (machine, self.io(cluster, machine, event)),
            _ => return Ok(()),
        };
        checked.map_err(|what| what.by(machine).safety(NAME, seen.at))
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::state_machine::{Asker, Command, StateMachine};

    use super::*;
    use crate::check::observations::{Script, appended, entry_record, judge};
    use crate::machine::{M1, M2, M3};

    /// All have entry 1 of term 1, m1 leads term 2 with the entry 2, and `holders` have fsynced that.
    fn violation(holders: &[MachineId], rest: impl FnOnce(&mut Script) -> &mut Script) -> String {
        let verdict = judge(CommitRule::new(&CheckConfig::new(3)), |run| {
            for machine in [M1, M2, M3] {
                run.load(machine, &[entry_record(1, 1)]).recover(machine, &[1, 2, 3]);
            }
            run.lead(M1, 2).notes(M1, &[appended(2, 2)]);
            let response =
                RaftHeader { index: LogIndex(2), ..RaftHeader::new(MessageType::MsgAppendResponse, Term(2)) };
            for machine in holders {
                run.fsync(*machine, &[entry_record(2, 2)]).deliver(*machine, M1, PeerFrame::Raft(response));
            }
            rest(run);
        });
        verdict.err().map(|violation| violation.detail).unwrap_or_default()
    }

    fn commit(run: &mut Script, machine: MachineId, index: u64) -> &mut Script {
        run.status(machine).commit = LogIndex(index);
        run.notes(machine, &[])
    }

    #[test]
    fn a_commit_needs_the_fsync_of_a_majority_but_not_the_leaders() {
        assert_eq!(violation(&[M1, M3], |run| commit(run, M1, 2)), "");
        assert_eq!(violation(&[M2, M3], |run| commit(run, M1, 2)), "");
        assert!(violation(&[M2], |run| commit(run, M1, 2)).contains("only 1 of 3"));
        assert!(violation(&[M1], |run| commit(run.fsync(M2, &[entry_record(2, 2)]), M1, 2)).contains("only 1 of 3"));
    }

    #[test]
    fn a_follower_commits_only_what_a_leader_has_committed() {
        let follow = |is_committed: bool, term| {
            violation(&[M1, M3], |run| {
                commit(commit(run, M1, if is_committed { 2 } else { 0 }).notes(M2, &[appended(2, term)]), M2, 2)
            })
        };
        assert_eq!(follow(true, 2), "");
        assert!(follow(false, 2).contains("as a follower"));
        assert!(follow(true, 1).contains("another log is committed"));
    }

    #[test]
    fn an_entry_of_an_earlier_term_is_not_committed_by_counting_replicas() {
        assert!(violation(&[M1, M2], |run| commit(run, M1, 1)).contains("that entry is of term 1"));
    }

    #[test]
    fn a_leader_that_halts_after_an_entry_of_an_earlier_term_needs_a_majority_for_one_of_its_own() {
        let mut state = StateMachine::default();
        state.apply_for(LogIndex(1), &Command::Empty, Asker::IsElsewhere);
        let halt = |holders| {
            violation(holders, |run| {
                run.status(M1).phase = Phase::Halted;
                run.view(M1, state.view()).notes(M1, &[])
            })
        };
        assert_eq!(halt(&[M1, M2]), "");
        assert!(halt(&[M1]).contains("only 1 of 3"));
    }

    #[test]
    fn a_heartbeat_carries_only_what_is_committed_and_acknowledged() {
        let heartbeat = RaftHeader { commit: LogIndex(2), ..RaftHeader::new(MessageType::MsgHeartbeat, Term(2)) };
        let send = |holders, to| violation(holders, |run| run.send(M1, to, PeerFrame::Raft(heartbeat)));
        assert_eq!(send(&[M1, M2], M2), "");
        assert!(send(&[M1, M2], M3).contains("has not acknowledged"));
        assert!(send(&[M2], M2).contains("only 1 of 3"));
    }
}
