//! The `elections` checker: election safety and durable votes (ELEC).
//!
//! Rules and their sources:
//! * At most one leader is elected in a term (Raft, figure 3, "Election Safety"; thesis 3.4).
//! * A member votes for at most one candidate in a term, however often it crashes (thesis 3.4 and 3.8: term and vote
//!   are persistent).
//! * A member's term never decreases. After a crash it is at least the term that the member reported as durable, and a
//!   vote that it reported as durable is still its vote in that term (Raft, figure 2, "Persistent state").
//! * A leader has durable votes from a majority. A vote is sent only after it is durable (thesis 3.8), and a
//!   candidate's own vote is durable before it requests votes. Only a single-member cluster may lead earlier, and it
//!   sends nothing until then. A member whose durable term is already newer may have synced its vote together with that
//!   term, so it counts as a vote unless it is known to have voted for another candidate.
//! * In the simulator, the grants of that majority must also have been delivered to the leader, from the data
//!   directories to which it has the voters bound. Its own directory must be bound, too.
//! * A member whose disk was wiped does not know how it voted. Before cluster version 6, it must neither vote nor lead
//!   again. Its terms start over.
//! * The majority is taken in the configuration that the leader has applied by then (thesis 4.1, in the variant where a
//!   change takes effect when it is applied).
//! * A member starts no election while it knows of a committed membership change that it has not applied (etcd #7280).
//! * It is legal for a candidate to learn of its victory late, after a newer term has begun elsewhere.

// `elections` forbids: 1.4 One change at a time; 7 Ordering

use detcd_core::types::{NodeId, Term};
use detcd_core::{Note, Role};
use raft::eraftpb::MessageType;

use super::cluster_model::{ClusterModel, MemberModel};
use super::{
    CheckConfig, Detail, Excuse, Excuses, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Violation,
};
use crate::disk::WalRecord;
use crate::machine::{MachineId, PerMachine};
use crate::members::Members;
use crate::observe::{IoEvent, Observation, Observed, PeerFrame};
use crate::sorted::SortedMap;

/// The checker's name.
pub const NAME: &str = "elections";

#[derive(Clone, Copy, Debug, Default)]
struct Member {
    /// The newest term that it reported durable.
    durable: Term,
    /// The newest vote known to be durable.
    vote: Option<(Term, NodeId)>,
    /// And the one before it, for elections that are noticed late.
    vote_before: Option<(Term, NodeId)>,
    /// The newest vote in its fsynced WAL. A vote that only recovery has made durable is reported in no note.
    fsynced_vote: Option<(Term, NodeId)>,
    /// Its newest term in this incarnation, or `None` until it has recovered.
    term: Option<Term>,
    /// The newest vote of a directory that was wiped since. It may still have been in flight.
    lost_vote: Option<(Term, NodeId)>,
    /// Whether its disk was wiped, and the cluster cannot bind it again.
    is_emptied: bool,
}

impl Member {
    /// Returns whether it can have a durable vote for `candidate` in `term`.
    fn may_have_voted(&self, term: Term, candidate: NodeId) -> bool {
        let votes = [self.vote, self.vote_before, self.fsynced_vote];
        let known = votes.into_iter().flatten().find(|(voted, _)| *voted == term);
        match known {
            _ if self.lost_vote == Some((term, candidate)) => true,
            Some((_, other)) => other == candidate,
            None => self.durable > term,
        }
    }
}

/// Checks terms, votes and leaders.
pub type Elections = Standalone<ElectionsCheck>;

#[derive(Debug)]
pub struct ElectionsCheck {
    cluster: Members,
    members: PerMachine<Member>,
    /// The leader of each term that had one.
    leaders: SortedMap<Term, MachineId>,
    /// The votes that were delivered to each member in its incarnation, or `None` if its frames are not observed.
    grants: PerMachine<Option<Vec<(Term, NodeId)>>>,
    excuses: Excuses,
}

impl FromConfig for ElectionsCheck {
    fn new(config: &CheckConfig) -> ElectionsCheck {
        ElectionsCheck {
            cluster: config.members.clone(),
            members: PerMachine::new(config.members.count(), |_| Member::default()),
            leaders: SortedMap::new(),
            grants: PerMachine::new(config.members.count(), |_| None),
            excuses: Excuses::default(),
        }
    }
}

impl ElectionsCheck {
    fn note(&mut self, machine: MachineId, note: &Note, voters: &[NodeId]) -> Result<(), Finding> {
        match note {
            Note::Role { role: Role::Leader, .. } | Note::Voted { .. } if self.members[machine].is_emptied => {
                Err(finding!("{machine} has a say in an election, and does not know how it voted before"))
            }
            Note::Role { role, term, .. } => {
                self.term(machine, *term)?;
                if *role == Role::Leader { self.leads(machine, *term, voters) } else { Ok(()) }
            }
            Note::Voted { term, candidate } => self.voted(machine, *term, *candidate),
            Note::Durable { term, vote, .. } => {
                let member = &mut self.members[machine];
                if *term < member.durable {
                    return Err(finding!("{machine} has durable term {term} after {}", member.durable));
                }
                member.durable = *term;
                if *vote == NodeId(0) {
                    return match member.vote {
                        Some((voted, candidate)) if voted == *term => {
                            let candidate = self.cluster.name(candidate);
                            Err(finding!("{machine} forgot its vote for {candidate} in term {term}"))
                        }
                        _ => Ok(()),
                    };
                }
                self.voted(machine, *term, *vote)
            }
            _ => Ok(()),
        }
    }

    fn leads(&mut self, machine: MachineId, term: Term, voters: &[NodeId]) -> Result<(), Finding> {
        match self.leaders.insert(term, machine) {
            Some(other) if other != machine => {
                Err(finding!("term {term} has two leaders, {other} and {machine}").about(other))
            }
            Some(_) => Ok(()),
            None => self.elected(machine, term, voters).and_then(|()| self.check_grants(machine, term, voters)),
        }
    }

    fn elected(&self, machine: MachineId, term: Term, all: &[NodeId]) -> Result<(), Finding> {
        let candidate = self.cluster.on(machine);
        let may_have = |id: &&NodeId| {
            let voter = self.cluster.machine_of(**id).map(|machine| &self.members[machine]);
            voter.is_some_and(|voter| voter.may_have_voted(term, candidate))
        };
        let voters = all.iter().filter(may_have).count();
        if all.len() == 1 || voters > all.len() / 2 {
            return Ok(());
        }
        Err(finding!("{machine} leads term {term}")
            .but(Source::Disk, format!("only {voters} of {} members can have a durable vote for it", all.len())))
    }

    /// Checks that a new leader has received the votes of a majority, its own included.
    fn check_grants(&self, machine: MachineId, term: Term, voters: &[NodeId]) -> Result<(), Finding> {
        let Some(grants) = &self.grants[machine] else { return Ok(()) };
        let candidate = self.cluster.on(machine);
        let votes = voters.iter().filter(|id| **id == candidate || grants.contains(&(term, **id))).count();
        if votes > voters.len() / 2 {
            return Ok(());
        }
        Err(finding!("{machine} leads term {term}")
            .but(Source::Frames, format!("only {votes} of {} votes have reached it", voters.len())))
    }

    fn io(&mut self, machine: MachineId, member: &MemberModel, event: IoEvent<'_>) -> Result<(), Finding> {
        match (event, &mut self.grants[machine]) {
            (IoEvent::Recovered(_), grants) => *grants = Some(Vec::new()),
            (IoEvent::Fsynced(records), _) => {
                for record in records {
                    if let WalRecord::HardState(term, vote) = *record
                        && vote != NodeId(0)
                    {
                        self.members[machine].fsynced_vote = Some((term, vote));
                    }
                }
            }
            (IoEvent::Received { from, frame: PeerFrame::Raft(message) }, Some(grants))
                if message.kind == MessageType::MsgRequestVoteResponse
                    && !message.reject
                    && member.counts(from, message.directory) =>
            {
                grants.retain(|(term, _)| *term >= message.term);
                grants.push((message.term, from));
            }
            (IoEvent::Sent { frame: PeerFrame::Raft(message), .. }, _)
                if message.kind == MessageType::MsgRequestPreVote
                    && member.status.role == Role::PreCandidate
                    && !member.counts(member.id, message.directory) =>
            {
                return Err(finding!("{machine} campaigns").although(Source::State, "its data directory is not bound"));
            }
            _ => {}
        }
        Ok(())
    }

    fn voted(&mut self, machine: MachineId, term: Term, candidate: NodeId) -> Result<(), Finding> {
        let member = &mut self.members[machine];
        match member.vote {
            Some((voted, other)) if voted == term && other != candidate => {
                let (other, candidate) = (self.cluster.name(other), self.cluster.name(candidate));
                Err(finding!("{machine} voted for {other} and for {candidate} in term {term}"))
            }
            Some((voted, _)) if voted > term => {
                Err(finding!("{machine} voted in term {term} after it had voted in term {voted}"))
            }
            Some(vote) if vote == (term, candidate) => Ok(()),
            _ => {
                member.vote_before = member.vote.replace((term, candidate));
                Ok(())
            }
        }
    }

    fn term(&mut self, machine: MachineId, term: Term) -> Result<(), Finding> {
        let member = &mut self.members[machine];
        let voted = member.vote.map_or(Term(0), |(voted, _)| voted);
        let least = member.term.unwrap_or(Term(0)).max(member.durable).max(voted);
        if term < least {
            return Err(finding!("{machine} is in term {term} after term {least}"));
        }
        member.term = Some(term);
        Ok(())
    }

    fn stepped(&mut self, machine: MachineId, notes: &[Note], member: &MemberModel) -> Result<(), Finding> {
        for (note, conf) in member.confs_at(notes) {
            self.note(machine, note, &conf.voters)?;
        }
        let status = &member.status;
        // A member that is recovering does not know its term yet.
        if member.has_status {
            self.term(machine, status.term)?;
            if status.role == Role::Leader {
                self.leads(machine, status.term, &member.conf().voters)?;
            }
        }
        Ok(())
    }
}

/// Checks that a member that has just stopped following had applied the configuration at its commit index.
fn check_campaign(cluster: &ClusterModel, machine: MachineId, notes: &[Note]) -> Result<(), Finding> {
    let member = &cluster[machine];
    if !member.has_status || member.status.role == Role::Follower || member.status_before.role != Role::Follower {
        return Ok(());
    }
    let is_campaign = |note: &Note| matches!(note, Note::Role { role, .. } if *role != Role::Follower);
    let applied = member.confs_at(notes).find(|(note, _)| is_campaign(note));
    match applied.zip(cluster.configurations.at(member.status.commit)) {
        Some(((_, applied), committed)) if applied.voters != committed.voters => {
            Err(finding!("{machine} campaigns")
                .although(Source::Log, "it has not applied a committed membership change"))
        }
        _ => Ok(()),
    }
}

impl ModelChecker for ElectionsCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::CHANGES.and(Interest::WALS).with(&[Detail::Frame])
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        match seen.what {
            Observation::Stepped { machine, notes, .. } => {
                self.members[machine].is_emptied &= !cluster.binds;
                let checked = self.stepped(machine, notes.all(), &cluster[machine]);
                let checked = checked.and_then(|()| check_campaign(cluster, machine, notes.all()));
                checked.map_err(|finding| finding.safety(NAME, seen.at))
            }
            Observation::Crashed { machine } | Observation::Opened { machine } => {
                self.members[machine].term = None;
                Ok(())
            }
            Observation::Io { machine, event } => {
                self.io(machine, &cluster[machine], event).map_err(|finding| finding.safety(NAME, seen.at))
            }
            Observation::Damaged { machine, is_emptied: true, is_known } => {
                self.excuses.count_if(!is_known && !cluster.binds, Excuse::UndetectedWipe);
                // Unless its directory is known, nobody can tell it from a member that joins for the first time.
                let Member { vote, fsynced_vote, lost_vote, is_emptied, .. } = self.members[machine];
                let (lost_vote, is_emptied) = (vote.max(fsynced_vote).or(lost_vote), is_emptied || is_known);
                self.members[machine] = Member { lost_vote, is_emptied, ..Member::default() };
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::types::LogIndex;

    use super::*;
    use crate::check::observations::{self, Script};
    use crate::machine::{M1, M2, M3};

    fn judge(script: impl FnOnce(&mut Script)) -> Result<(), Violation> {
        observations::judge(Elections::new(&CheckConfig::new(3)), script)
    }

    #[test]
    fn a_member_whose_disk_came_back_empty_has_no_say() {
        let checked = |is_emptied: bool, after: Note| {
            judge(|run| {
                run.notes(M1, &[voted(5, 2)]).crash(M1);
                run.tell(Observation::Damaged { machine: M1, is_emptied, is_known: true }).open(M1);
                run.term(M1, 1).notes(M1, &[after]);
            })
        };
        let follows = || Note::Role { role: Role::Follower, term: Term(1), leader: NodeId(0) };
        assert_eq!(checked(true, follows()), Ok(()));
        assert!(checked(false, follows()).expect_err("it forgot its term").detail.contains("after term 5"));
        assert!(checked(true, voted(6, 3)).expect_err("it does not know").detail.contains("has a say"));
        assert!(checked(true, leader(6, 1)).is_err());
        let goes_back = judge(|run| {
            run.tell(Observation::Damaged { machine: M1, is_emptied: true, is_known: true }).open(M1);
            run.term(M1, 3).notes(M1, &[]).notes(M1, &[follows()]);
        });
        assert!(goes_back.expect_err("its new terms count").detail.contains("after term 3"));
    }

    fn leader(term: u64, leader: u64) -> Note {
        Note::Role { role: Role::Leader, term: Term(term), leader: NodeId(leader) }
    }

    fn voted(term: u64, candidate: u64) -> Note {
        Note::Voted { term: Term(term), candidate: NodeId(candidate) }
    }

    fn durable(term: u64, vote: u64) -> Note {
        Note::Durable { index: LogIndex(0), term: Term(term), vote: NodeId(vote) }
    }

    #[test]
    fn two_leaders_in_one_term_are_a_violation_and_in_two_terms_are_not() {
        let checked = |second: u64| {
            judge(|run| {
                run.notes(M2, &[voted(2, 1)]).notes(M1, &[voted(2, 1), leader(2, 1)]);
                run.notes(M2, &[leader(second, 2)]);
            })
        };
        assert!(checked(2).expect_err("one term").detail.contains("two leaders"));
        assert!(checked(4).expect_err("no votes").detail.contains("only 0 of 3"));
        let fine = judge(|run| {
            run.notes(M2, &[voted(2, 1)]).notes(M1, &[voted(2, 1), leader(2, 1)]);
            run.notes(M3, &[voted(3, 2)]).notes(M2, &[voted(3, 2), leader(3, 2)]);
        });
        assert_eq!(fine, Ok(()));
    }

    #[test]
    fn a_leader_without_a_majority_of_durable_votes_is_a_violation() {
        let checked = |vote: Option<Note>| {
            judge(|run| {
                run.notes(M2, vote.as_slice()).notes(M1, &[voted(2, 1), leader(2, 1)]);
            })
        };
        assert!(checked(None).expect_err("its own only").detail.contains("only 1 of 3"));
        assert!(checked(Some(voted(2, 3))).is_err());
        assert_eq!(checked(Some(voted(2, 1))), Ok(()));
        // The voter's next term became durable together with its vote.
        assert_eq!(checked(Some(durable(3, 0))), Ok(()));
    }

    #[test]
    fn a_vote_that_recovery_has_fsynced_counts() {
        let checked = |candidate: u64| {
            judge(|run| {
                run.crash(M2).open(M2).fsync(M2, &[WalRecord::HardState(Term(2), NodeId(candidate))]);
                run.notes(M1, &[voted(2, 1), leader(2, 1)]);
            })
        };
        assert_eq!(checked(1), Ok(()));
        assert!(checked(3).expect_err("another candidate").detail.contains("only 1 of 3"));
    }

    #[test]
    fn a_leader_that_is_noticed_after_a_newer_one_is_legal() {
        let checked = judge(|run| {
            run.notes(M2, &[voted(2, 2)]).notes(M3, &[voted(2, 2)]);
            run.notes(M3, &[voted(3, 1)]).notes(M1, &[voted(3, 1), leader(3, 1)]);
            run.notes(M2, &[leader(2, 2)]);
        });
        assert_eq!(checked, Ok(()));
    }

    #[test]
    fn a_second_vote_in_a_term_is_a_violation_even_after_a_crash() {
        let checked = |second: u64, term: u64| {
            judge(|run| {
                run.term(M3, 4).notes(M3, &[voted(4, 1)]);
                run.crash(M3).open(M3);
                run.term(M3, term).notes(M3, &[voted(term, second)]);
            })
        };
        assert!(checked(2, 4).expect_err("two candidates").detail.contains("voted for"));
        assert_eq!(checked(1, 4), Ok(()));
        assert_eq!(checked(2, 5), Ok(()));
    }

    #[test]
    fn a_term_below_the_durable_one_after_a_crash_is_a_violation() {
        let checked = |after: u64| {
            judge(|run| {
                run.term(M1, 7).notes(M1, &[durable(6, 0)]);
                run.crash(M1).open(M1);
                run.term(M1, after).notes(M1, &[]);
            })
        };
        assert!(checked(5).expect_err("went back").detail.contains("after term 6"));
        // Term 7 was never durable, so it may be forgotten.
        assert_eq!(checked(6), Ok(()));
    }

    #[test]
    fn a_durable_vote_that_vanishes_is_a_violation() {
        let checked = |vote: u64| {
            judge(|run| {
                run.term(M1, 6).notes(M1, &[durable(6, 2)]);
                run.crash(M1).open(M1);
                run.term(M1, 6).notes(M1, &[durable(6, vote)]);
            })
        };
        assert!(checked(0).expect_err("forgotten").detail.contains("forgot"));
        assert_eq!(checked(2), Ok(()));
    }
}
