//! The `acknowledgements` checker: a member promises only what its disk has fsynced (FSYNC).
//!
//! Each rule is checked when the member makes the promise, against the WAL that a power loss would leave then. So no
//! crash is needed to reveal a violation. The rules are those of Raft's figure 2, "Persistent state", and of the
//! contract, section 7:
//! * An append response acknowledges only an entry that is in the durable log, with the term that the leader sent. A
//!   response that was held back until a later term needs only the fsync, because a later leader may overwrite the
//!   entry.
//! * A vote is granted or requested only after it is durable.
//! * A member takes part in an election only with all committed entries that it has ever fsynced, unless its disk was
//!   wiped. After corruption it must therefore stay in repair until it has them again.
//! * No Raft message is sent before its term is durable. Pre-votes are exempt, because they carry a future term.
//! * A member applies a change of its configuration only after it has fsynced a commit index that covers it. Otherwise
//!   it would count the former voters again after a crash.
//! * The index, term and vote that a member reports as durable are on its disk, and the entry at that index is the one
//!   in its current log. The index stays as it is while a snapshot replaces that log.
//!
//! [`super::storage`] checks that the checkpoint of a snapshot record is durable. The checker does nothing
//! without [`IoEvent`]s.

// `acknowledgements` requires: 7 The WAL has etcd's format
// `acknowledgements` forbids: 7 Ordering

use detcd_core::types::{LogIndex, NodeId, Term};
use detcd_core::{Note, Phase};
use raft::eraftpb::MessageType;

use super::cluster_model::{ClusterModel, MemberModel};
use super::fsynced_terms::FsyncedTerms;
use super::lineage::{Lineage, Position};
use super::{CheckConfig, Detail, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Topic, Violation};
use crate::disk::WalRecord;
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed, PeerFrame, RaftHeader};

/// The checker's name.
pub const NAME: &str = "acknowledgements";

/// A member in its current incarnation.
#[derive(Debug, Default)]
struct Member {
    /// The votes in its WAL, oldest first.
    votes: Vec<(Term, NodeId)>,
    fsynced: FsyncedTerms,
    /// The highest commit index or snapshot index in its WAL.
    commit: LogIndex,
    /// The end of the log that its durable index refers to. A snapshot replaces that once it is installed.
    log_end: Option<Position>,
    /// The durable index that it reported last.
    durable: LogIndex,
    /// The highest committed index that it has had on disk, also in earlier incarnations.
    kept: LogIndex,
}

fn describe_disk(logs: &Lineage, model: &MemberModel, index: LogIndex) -> String {
    match logs.term_at(model.disk_end, index) {
        Some(term) => format!("its disk has term {term} there"),
        None => format!("its disk has fsynced the log only up to {}", model.disk_end.0),
    }
}

impl Member {
    fn has_vote(&self, term: Term, vote: NodeId) -> bool {
        self.votes.iter().rev().any(|known| *known == (term, vote))
    }

    fn fsynced(&mut self, records: &[WalRecord]) {
        self.fsynced.add(records);
        for record in records {
            match *record {
                WalRecord::HardState(term, vote) if vote != NodeId(0) && self.votes.last() != Some(&(term, vote)) => {
                    self.votes.push((term, vote));
                }
                WalRecord::Commit(index) | WalRecord::Snapshot(index, _) => self.commit = self.commit.max(index),
                _ => {}
            }
        }
    }

    fn check_append_response(
        &self,
        logs: &Lineage,
        model: &MemberModel,
        message: &RaftHeader<'_>,
    ) -> Result<(), Finding> {
        let index = message.index;
        let was_fsynced = |term| {
            logs.has(model.disk_end, (index, term))
                || model.status.term > message.term && self.fsynced.reaches(logs, (index, term))
        };
        if logs.leaders_term_at(message.term, index).is_some_and(was_fsynced) {
            return Ok(());
        }
        Err(finding!("acknowledges index {index} in term {}", message.term)
            .but(Source::Disk, describe_disk(logs, model, index))
            .about(index))
    }

    fn check_durable_index(&mut self, logs: &Lineage, model: &MemberModel, index: LogIndex) -> Result<(), Finding> {
        let is_unchanged = std::mem::replace(&mut self.durable, index) == index;
        let term = self.log_end.and_then(|log| logs.term_at(log, index));
        if model.is_installing && is_unchanged || term.is_some_and(|term| logs.has(model.disk_end, (index, term))) {
            return Ok(());
        }
        Err(finding!("reports index {index} of its log as durable")
            .but(Source::Disk, describe_disk(logs, model, index))
            .about(index))
    }

    fn stepped(&mut self, logs: &Lineage, model: &MemberModel, notes: &[Note]) -> Result<(), Finding> {
        self.log_end.get_or_insert(model.disk_end);
        for note in notes {
            match *note {
                Note::Appended { index, term, .. } | Note::Installed { index, term, .. } => {
                    self.log_end = Some((index, term));
                }
                Note::Durable { index, term, vote } => {
                    if term > model.disk_term || vote != NodeId(0) && !self.has_vote(term, vote) {
                        return Err(finding!("reports term {term} and its vote as durable")
                            .but(Source::Disk, "its disk lacks them")
                            .about(Topic::Votes));
                    }
                    self.check_durable_index(logs, model, index)?;
                }
                Note::Configured { index, ref conf }
                    if index > self.commit && model.confs_of_step().first().is_some_and(|before| before != conf) =>
                {
                    let commit = self.commit;
                    return Err(finding!("applies membership change {index}")
                        .but(Source::Disk, format!("has fsynced commit index {commit}"))
                        .about(index)
                        .about(commit)
                        .about(Topic::Membership));
                }
                _ => {}
            }
        }
        let (status, on_disk) = (&model.status, model.disk_end.0);
        if status.phase == Phase::Serving && on_disk < self.kept {
            return Err(finding!("is not in repair")
                .but(Source::Disk, format!("has lost the committed entry {}", self.kept))
                .about(self.kept)
                .about(Topic::Recovery));
        }
        self.kept = self.kept.max(status.commit.min(status.durable).min(on_disk));
        if status.durable == self.durable { Ok(()) } else { self.check_durable_index(logs, model, status.durable) }
    }
}

/// Checks the promises of each member against its disk.
pub type Acknowledgements = Standalone<AcknowledgementsCheck>;

#[derive(Debug)]
pub struct AcknowledgementsCheck {
    members: PerMachine<Member>,
}

impl FromConfig for AcknowledgementsCheck {
    fn new(config: &CheckConfig) -> AcknowledgementsCheck {
        let members = PerMachine::new(config.members.count(), |_| Member::default());
        AcknowledgementsCheck { members }
    }
}

impl AcknowledgementsCheck {
    fn sent(
        &self,
        cluster: &ClusterModel,
        machine: MachineId,
        to: NodeId,
        message: &RaftHeader<'_>,
    ) -> Result<(), Finding> {
        let (member, model, term) = (&self.members[machine], &cluster[machine], message.term);
        let is_voting = match message.kind {
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote => true,
            MessageType::MsgRequestPreVoteResponse | MessageType::MsgRequestVoteResponse => !message.reject,
            _ => false,
        };
        if is_voting && model.disk_end.0 < member.kept {
            return Err(finding!("votes in term {term}")
                .but(Source::Disk, format!("has lost the committed entry {}", member.kept))
                .about(member.kept)
                .about(Topic::Votes));
        }
        let vote = match message.kind {
            MessageType::MsgRequestPreVote | MessageType::MsgRequestPreVoteResponse => return Ok(()),
            MessageType::MsgRequestVote => Some(model.id),
            MessageType::MsgRequestVoteResponse if !message.reject => Some(to),
            MessageType::MsgAppendResponse if !message.reject && message.index > LogIndex(0) => {
                member.check_append_response(&cluster.logs, model, message)?;
                None
            }
            _ => None,
        };
        if let Some(vote) = vote.filter(|vote| !member.has_vote(term, *vote)) {
            return Err(finding!("votes for {} in term {term}", cluster.ids.name(vote))
                .but(Source::Disk, "has not fsynced the vote")
                .about(Topic::Votes));
        }
        if term > model.disk_term {
            return Err(finding!("sends a message in term {term}")
                .but(Source::Disk, format!("has fsynced only term {}", model.disk_term)));
        }
        Ok(())
    }
}

impl ModelChecker for AcknowledgementsCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        use Detail::{AppendResponseSent, AppendSent, Frame, Fsynced, HeartbeatResponseSent, HeartbeatSent};
        Interest::CHANGES.with(&[Fsynced, Frame, AppendSent, AppendResponseSent, HeartbeatSent, HeartbeatResponseSent])
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        let violation = |machine| move |what: Finding| what.by(machine).safety(NAME, seen.at);
        match seen.what {
            Observation::Io { machine, event: IoEvent::Fsynced(records) } => self.members[machine].fsynced(records),
            Observation::Io { machine, event: IoEvent::Sent { to, frame: PeerFrame::Raft(message) } } => {
                return self.sent(cluster, machine, to, message).map_err(violation(machine));
            }
            Observation::Stepped { machine, notes, .. } if cluster[machine].has_recovered => {
                let checked = self.members[machine].stepped(&cluster.logs, &cluster[machine], notes.all());
                return checked.map_err(violation(machine));
            }
            Observation::Opened { machine } => {
                self.members[machine] = Member { kept: self.members[machine].kept, ..Member::default() };
            }
            Observation::Damaged { machine, is_emptied: true, .. } => self.members[machine].kept = LogIndex(0),
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::observations::{Script, appended, configured, entry_record, judge};
    use crate::machine::{M1, M2};

    /// m2 is in term 2, and has fsynced that term and the entries 1 and 2 of term 1.
    fn passes(rest: impl FnOnce(&mut Script) -> &mut Script) -> bool {
        let verdict = judge(Acknowledgements::new(&CheckConfig::new(3)), |run| {
            let wal = [entry_record(1, 1), entry_record(2, 1), WalRecord::HardState(Term(2), NodeId(0))];
            rest(run.term(M2, 2).load(M2, &wal).notes(M2, &[]));
        });
        verdict.is_ok()
    }

    /// m1 leads term 2, whose first entry has this index.
    fn begin_term(run: &mut Script, index: u64) -> &mut Script {
        let older = (1..index).map(|index| appended(index, 1));
        run.notes(M1, &Vec::from_iter(older.chain([appended(index, 2)])))
    }

    fn overwrite(run: &mut Script) -> &mut Script {
        begin_term(run, 2)
    }

    fn acknowledge(run: &mut Script, index: u64) -> &mut Script {
        let response = RaftHeader::new(MessageType::MsgAppendResponse, Term(2));
        run.send(M2, M1, PeerFrame::Raft(RaftHeader { index: LogIndex(index), ..response }))
    }

    #[test]
    fn an_entry_is_acknowledged_only_when_the_disk_has_the_leaders_version() {
        assert!(passes(|run| acknowledge(begin_term(run, 3), 2)));
        assert!(!passes(|run| acknowledge(begin_term(run, 3), 3)));
        assert!(!passes(|run| acknowledge(run, 2)), "the term has no leader");
        assert!(!passes(|run| acknowledge(overwrite(run), 2)));
        assert!(passes(|run| acknowledge(overwrite(run).fsync(M2, &[entry_record(2, 2)]), 2)));
    }

    #[test]
    fn a_response_from_an_earlier_term_may_refer_to_an_overwritten_entry() {
        let wal = [entry_record(2, 2), entry_record(2, 3)];
        assert!(!passes(|run| acknowledge(overwrite(run).fsync(M2, &wal), 2)));
        assert!(passes(|run| acknowledge(overwrite(run).fsync(M2, &wal).term(M2, 3).notes(M2, &[]), 2)));
    }

    #[test]
    fn a_vote_and_a_term_are_fsynced_before_a_peer_hears_of_them() {
        let message = |kind, term| PeerFrame::Raft(RaftHeader::new(kind, Term(term)));
        let grant = message(MessageType::MsgRequestVoteResponse, 2);
        assert!(!passes(|run| run.send(M2, M1, grant)));
        assert!(passes(|run| run.fsync(M2, &[WalRecord::HardState(Term(2), NodeId(1))]).send(M2, M1, grant)));
        assert!(!passes(|run| run.send(M2, M1, message(MessageType::MsgHeartbeatResponse, 3))));
        assert!(passes(|run| run.send(M2, M1, message(MessageType::MsgRequestPreVote, 3))));
    }

    #[test]
    fn a_member_that_has_lost_a_committed_entry_does_not_vote() {
        let grant = PeerFrame::Raft(RaftHeader::new(MessageType::MsgRequestPreVoteResponse, Term(3)));
        for (commit, phase, votes, is_allowed) in [
            (1, Phase::Serving, true, true),
            (2, Phase::Serving, false, false),
            (2, Phase::Repairing, false, true),
            (2, Phase::Repairing, true, false),
        ] {
            let verdict = passes(|run| {
                (run.status(M2).commit, run.status(M2).durable) = (LogIndex(commit), LogIndex(2));
                run.notes(M2, &[]).crash(M2).open(M2);
                (run.status(M2).commit, run.status(M2).durable) = (LogIndex(0), LogIndex(0));
                run.status(M2).phase = phase;
                run.load(M2, &[entry_record(1, 1)]).notes(M2, &[]);
                if votes { run.send(M2, M1, grant) } else { run }
            });
            assert_eq!(verdict, is_allowed);
        }
    }

    #[test]
    fn a_membership_change_is_applied_only_after_its_commit_index_is_fsynced() {
        for commit in [1, 2] {
            let verdict = passes(|run| {
                run.notes(M2, &[configured(0, &[1, 2, 3], &[])]).fsync(M2, &[WalRecord::Commit(LogIndex(commit))]);
                run.notes(M2, &[configured(2, &[1, 2], &[])])
            });
            assert_eq!(verdict, commit == 2);
        }
    }

    #[test]
    fn a_reported_durable_index_refers_to_the_current_log() {
        let durable = |index| Note::Durable { index: LogIndex(index), term: Term(2), vote: NodeId(0) };
        assert!(passes(|run| run.notes(M2, &[durable(2)])));
        assert!(!passes(|run| run.notes(M2, &[durable(3)])));
        assert!(!passes(|run| run.notes(M2, &[appended(2, 2), durable(2)])));
        let (installing, record) =
            (Note::Installing { index: LogIndex(9), term: Term(2) }, WalRecord::Snapshot(LogIndex(9), Term(2)));
        for index in [2, 9] {
            let notes = [durable(2), installing.clone()];
            assert_eq!(
                passes(|run| run.notes(M2, &notes).fsync(M2, &[record]).notes(M2, &[durable(index)])),
                index == 2
            );
        }
    }
}
