//! The `acknowledgements` checker: a member promises only what its disk has fsynced (FSYNC).
//!
//! Each rule is checked when the member makes the promise, against the WAL that a power loss would leave then. So no
//! crash is needed to reveal a violation. The rules are those of Raft's figure 2, "Persistent state", and of the
//! contract, section 7:
//! * An append response acknowledges only an entry that is in the durable log, with the term that the leader sent. A
//!   response that was held back until a later term may refer to an entry that has been overwritten since its fsync.
//! * A vote is granted or requested only after it is durable.
//! * A member takes part in an election only with all committed entries that it has ever fsynced, unless its disk was
//!   wiped. After corruption it must therefore stay in repair until it has them again.
//! * No Raft message is sent before its term is durable. Pre-votes are exempt, because they carry a future term.
//! * The index, term and vote that a member reports as durable are on its disk, and the entry at that index is the one
//!   in its current log.
//!
//! The checker does nothing without [`IoEvent`]s.

use std::collections::VecDeque;

use detcd_core::types::{LogIndex, NodeId, Term};
use detcd_core::{NodeStatus, Note, Phase};
use raft::eraftpb::MessageType;

use super::fsynced_terms::FsyncedTerms;
use super::log_terms::LogTerms;
use super::{CheckConfig, Checker, Excuse, Excuses, Interest, Violation};
use crate::disk::WalRecord;
use crate::machine::{MachineId, PerMachine};
use crate::members::Members;
use crate::observe::{IoEvent, Observation, Observed, PeerFrame, RaftHeader};

/// The checker's name.
pub const NAME: &str = "acknowledgements";

/// The number of entries at the end of a log whose terms are kept.
const WINDOW_ENTRIES: u64 = 50_000;

/// The number of [`Offer`]s that are kept for each member.
const OFFERS_MAX: usize = 16;

/// The Raft state that a power loss would leave.
#[derive(Debug, Default)]
struct DurableState {
    log: LogTerms,
    term: Term,
    /// The votes in the WAL, oldest first.
    votes: Vec<(Term, NodeId)>,
}

impl DurableState {
    fn add(&mut self, record: WalRecord) {
        match record {
            WalRecord::Entry(index, term) => append(&mut self.log, index, term),
            WalRecord::Snapshot(index, term) if !self.holds(index, Some(term)) => {
                self.log = LogTerms::beginning_with(index.0, term);
            }
            WalRecord::Snapshot(..) => {}
            WalRecord::HardState(term, vote) => {
                self.term = term;
                if vote != NodeId(0) && self.votes.last() != Some(&(term, vote)) {
                    self.votes.push((term, vote));
                }
            }
        }
    }

    /// Returns whether the log reaches `index`, and has no other term there. A checkpoint covers unknown entries.
    fn holds(&self, index: LogIndex, term: Option<Term>) -> bool {
        index.0 <= self.log.last() && term.zip(self.log.get(index.0)).is_none_or(|(wanted, found)| wanted == found)
    }

    fn has_vote(&self, term: Term, vote: NodeId) -> bool {
        self.votes.iter().rev().any(|known| *known == (term, vote))
    }

    fn describe(&self, index: LogIndex) -> String {
        match self.log.get(index.0) {
            Some(term) => format!("its disk has term {term} there"),
            None => format!("its disk has fsynced the log only up to {}", self.log.last()),
        }
    }
}

fn append(log: &mut LogTerms, index: LogIndex, term: Term) {
    let previous = index.0.saturating_sub(1);
    if log.last() != previous {
        log.end_at(previous, WINDOW_ENTRIES);
    }
    log.push(term, WINDOW_ENTRIES);
}

/// A run of entries with one term in a leader's log, as the appends that were delivered to a member show it.
#[derive(Debug)]
struct Offer {
    leader: (NodeId, Term),
    term: Term,
    first: LogIndex,
    last: LogIndex,
}

/// A member in its current incarnation.
#[derive(Debug, Default)]
struct Member {
    has_recovered: bool,
    disk: DurableState,
    fsynced: FsyncedTerms,
    /// The entries that it has appended in memory.
    log: LogTerms,
    offers: VecDeque<Offer>,
    term: Term,
    /// The durable index that it reported last.
    durable: LogIndex,
    is_installing: bool,
    /// The highest committed index that it has had on disk, also in earlier incarnations.
    kept: LogIndex,
}

impl Member {
    fn record_offer(&mut self, leader: (NodeId, Term), (index, term): (LogIndex, Term)) {
        match self.offers.iter_mut().rev().find(|offer| (offer.leader, offer.term) == (leader, term)) {
            Some(offer) => (offer.first, offer.last) = (offer.first.min(index), offer.last.max(index)),
            None => self.offers.push_back(Offer { leader, term, first: index, last: index }),
        }
        if self.offers.len() > OFFERS_MAX {
            self.offers.pop_front();
        }
    }

    fn check_append_response(&self, to: NodeId, message: &RaftHeader<'_>, excuses: &mut Excuses) -> Result<(), String> {
        let index = message.index;
        let covers = |offer: &&Offer| offer.leader == (to, message.term) && (offer.first..=offer.last).contains(&index);
        let term = self.offers.iter().rev().find(covers).map(|offer| offer.term);
        if term.is_none() {
            excuses.count(Excuse::AcknowledgedTermUnknown);
        }
        if self.disk.holds(index, term) {
            return Ok(());
        }
        if self.term > message.term && self.fsynced.reaches(index, term) {
            excuses.count(Excuse::AcknowledgedThenOverwritten);
            return Ok(());
        }
        Err(format!("acknowledges index {index} in term {}, but {}", message.term, self.disk.describe(index)))
    }

    fn check_durable_index(&mut self, index: LogIndex, excuses: &mut Excuses) -> Result<(), String> {
        self.durable = index;
        if self.disk.holds(index, self.log.get(index.0)) {
            return Ok(());
        }
        if self.is_installing {
            excuses.count(Excuse::DurableWhileInstalling);
            return Ok(());
        }
        Err(format!("reports index {index} of its log as durable, but {}", self.disk.describe(index)))
    }

    fn stepped(&mut self, notes: &[Note], status: &NodeStatus, excuses: &mut Excuses) -> Result<(), String> {
        for note in notes {
            match *note {
                Note::Appended { index, term, .. } => append(&mut self.log, index, term),
                Note::Installing { .. } => self.is_installing = true,
                Note::Installed { index, term, .. } => {
                    (self.log, self.is_installing) = (LogTerms::beginning_with(index.0, term), false);
                }
                Note::Durable { index, term, vote } => {
                    if term > self.disk.term || vote != NodeId(0) && !self.disk.has_vote(term, vote) {
                        return Err(format!("reports term {term} and its vote as durable, but its disk lacks them"));
                    }
                    self.check_durable_index(index, excuses)?;
                }
                _ => {}
            }
        }
        self.term = self.term.max(status.term);
        if status.phase == Phase::Serving && !self.disk.holds(self.kept, None) {
            return Err(format!("is not in repair, but has lost the committed entry {}", self.kept));
        }
        self.kept = self.kept.max(status.commit.min(status.durable).min(LogIndex(self.disk.log.last())));
        if status.durable == self.durable { Ok(()) } else { self.check_durable_index(status.durable, excuses) }
    }
}

/// Checks the promises of each member against its disk.
#[derive(Debug)]
pub struct Acknowledgements {
    cluster: Members,
    members: PerMachine<Member>,
    excuses: Excuses,
}

impl Acknowledgements {
    /// Creates the checker for a cluster that starts empty.
    pub fn new(config: &CheckConfig) -> Acknowledgements {
        Acknowledgements {
            cluster: config.members.clone(),
            members: PerMachine::new(config.members.count(), |_| Member::default()),
            excuses: Excuses::default(),
        }
    }

    fn sent(&mut self, machine: MachineId, to: NodeId, message: &RaftHeader<'_>) -> Result<(), String> {
        let (member, term) = (&self.members[machine], message.term);
        let is_voting = match message.kind {
            MessageType::MsgRequestPreVote | MessageType::MsgRequestVote => true,
            MessageType::MsgRequestPreVoteResponse | MessageType::MsgRequestVoteResponse => !message.reject,
            _ => false,
        };
        if is_voting && !member.disk.holds(member.kept, None) {
            return Err(format!("votes in term {term}, but has lost the committed entry {}", member.kept));
        }
        let vote = match message.kind {
            MessageType::MsgRequestPreVote | MessageType::MsgRequestPreVoteResponse => return Ok(()),
            MessageType::MsgRequestVote => Some(self.cluster.on(machine)),
            MessageType::MsgRequestVoteResponse if !message.reject => Some(to),
            MessageType::MsgAppendResponse if !message.reject && message.index > LogIndex(0) => {
                member.check_append_response(to, message, &mut self.excuses)?;
                None
            }
            _ => None,
        };
        if let Some(vote) = vote.filter(|vote| !member.disk.has_vote(term, *vote)) {
            return Err(format!("votes for {} in term {term}, but has not fsynced the vote", self.cluster.name(vote)));
        }
        if term > member.disk.term {
            return Err(format!("sends a message in term {term}, but has fsynced only term {}", member.disk.term));
        }
        Ok(())
    }

    fn io(&mut self, machine: MachineId, event: IoEvent<'_>) -> Result<(), String> {
        let member = &mut self.members[machine];
        match event {
            IoEvent::Recovered(_) => member.has_recovered = true,
            IoEvent::Fsynced(records) => {
                member.fsynced.add(records);
                records.iter().for_each(|record| member.disk.add(*record));
            }
            IoEvent::Received { from, frame: PeerFrame::Raft(message) } if message.kind == MessageType::MsgAppend => {
                let end = message.last_entry.unwrap_or((message.index, message.log_term));
                member.record_offer((from, message.term), end);
            }
            IoEvent::Sent { to, frame: PeerFrame::Raft(message) } => return self.sent(machine, to, message),
            _ => {}
        }
        Ok(())
    }
}

impl Checker for Acknowledgements {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::CHANGES.and(Interest::WALS).and(Interest::FRAMES)
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        let (machine, checked) = match seen.what {
            Observation::Io { machine, event } => (machine, self.io(machine, event)),
            Observation::Stepped { machine, notes, status, .. } if self.members[machine].has_recovered => {
                (machine, self.members[machine].stepped(notes.all(), status, &mut self.excuses))
            }
            Observation::Opened { machine } => {
                self.members[machine] = Member { kept: self.members[machine].kept, ..Member::default() };
                return Ok(());
            }
            Observation::Damaged { machine, is_emptied: true, .. } => {
                self.members[machine].kept = LogIndex(0);
                return Ok(());
            }
            _ => return Ok(()),
        };
        checked.map_err(|what| Violation::safety(NAME, seen.at, format!("{machine} {what}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::observations::{Script, entry_record, judge};
    use crate::machine::{M1, M2};

    /// m2 is in term 2, and has fsynced that term and the entries 1 and 2 of term 1.
    fn passes(rest: impl FnOnce(&mut Script) -> &mut Script) -> bool {
        let verdict = judge(Acknowledgements::new(&CheckConfig::new(3)), |run| {
            let wal = [entry_record(1, 1), entry_record(2, 1), WalRecord::HardState(Term(2), NodeId(0))];
            rest(run.term(M2, 2).recover(M2, &[1, 2, 3]).fsync(M2, &wal));
        });
        verdict.is_ok()
    }

    /// m1 sends the entry 2 of term 2.
    fn overwrite(run: &mut Script) -> &mut Script {
        let last_entry = Some((LogIndex(2), Term(2)));
        run.deliver(
            M1,
            M2,
            PeerFrame::Raft(RaftHeader { last_entry, ..RaftHeader::new(MessageType::MsgAppend, Term(2)) }),
        )
    }

    fn acknowledge(run: &mut Script, index: u64) -> &mut Script {
        let response = RaftHeader::new(MessageType::MsgAppendResponse, Term(2));
        run.send(M2, M1, PeerFrame::Raft(RaftHeader { index: LogIndex(index), ..response }))
    }

    #[test]
    fn an_entry_is_acknowledged_only_when_the_disk_has_the_leaders_version() {
        assert!(passes(|run| acknowledge(run, 2)));
        assert!(!passes(|run| acknowledge(run, 3)));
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
                run.fsync(M2, &[entry_record(1, 1)]).recover(M2, &[1, 2, 3]);
                if votes { run.send(M2, M1, grant) } else { run }
            });
            assert_eq!(verdict, is_allowed);
        }
    }

    #[test]
    fn a_reported_durable_index_refers_to_the_current_log() {
        let durable = |index| Note::Durable { index: LogIndex(index), term: Term(2), vote: NodeId(0) };
        let appended = Note::Appended { index: LogIndex(2), term: Term(2), entry: detcd_core::digest::Digest(0) };
        assert!(passes(|run| run.notes(M2, &[durable(2)])));
        assert!(!passes(|run| run.notes(M2, &[durable(3)])));
        assert!(!passes(|run| run.notes(M2, &[appended, durable(2)])));
    }
}
