//! The `reports` checker: what a member says about itself agrees with its WAL, its frames and its store.
//!
//! Other checkers take roles, terms, logs, configurations and digests from statuses and notes. These rules keep a wrong
//! report from switching one of theirs off:
//! * **Role.** A member sends appends, heartbeats and snapshots only in a term that it has reported to lead, and asks
//!   for votes only in one in which it has reported to campaign. The leader that it names has led that term.
//! * **Term.** It is at least that of its WAL and of the frames that it sends. It is at most that of the WAL at its
//!   start, of a frame that it has received, or of its own campaign.
//! * **Log.** The WAL gets exactly the entries that the member reports, in order, and a leader sends them with the data
//!   that it has reported. The last index is that of these entries, or of the WAL after a restart.
//! * **Commit index.** It covers what the member has applied, and what it tells its peers.
//! * **Store.** The applied index, the digests and the configuration are those of the store that clients read.
//! * **Phase.** A member sends no Raft message during recovery. Its repair ends with the first durable entry of a term
//!   after the loss (`core/src/consensus/repair.rs`).
//!
//! [`super::elections`], [`super::commit_rule`] and [`super::acknowledgements`] check that a member claims no more than
//! votes, acknowledgements and its disk allow. The checker does nothing without [`IoEvent`]s.

// `reports` forbids: 7 Corruption is never ignored

use std::collections::VecDeque;

use detcd_core::digest::Digest;
use detcd_core::types::{LogIndex, NodeId, Term};
use detcd_core::{Mark, Note, Phase, Role, StoreView};
use raft::eraftpb::MessageType;

use super::cluster_model::{ClusterModel, MemberModel, members_digest};
use super::configurations::show;
use super::{CheckConfig, Detail, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Topic, Violation};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed, PeerFrame, RaftHeader};
use crate::sorted::{SortedMap, SortedSet};

const NAME: &str = "reports";

/// A member in its current incarnation.
#[derive(Debug, Default)]
struct Member {
    /// The role, term and leader of its last note.
    noted: (Role, Term, NodeId),
    /// The roles that it has reported, each with its term.
    roles: SortedSet<(Term, Role)>,
    /// The term in its WAL when it finished recovery.
    recovered_term: Term,
    /// The highest term that it has received, or in which it has campaigned.
    known_term: Term,
    /// The entries that it has created as the leader, and has not sent yet.
    unsent: VecDeque<(LogIndex, Digest)>,
}

impl Member {
    fn take_notes(&mut self, notes: &[Note], model: &MemberModel) {
        for note in notes {
            match *note {
                Note::Role { role, term, leader } => {
                    if matches!(role, Role::Candidate | Role::Leader) {
                        let before = self.noted.1.max(self.recovered_term);
                        self.known_term = self.known_term.max(term.min(before.next()));
                    }
                    self.noted = (role, term, leader);
                    self.roles.insert((term, role));
                    self.unsent.clear();
                }
                Note::Appended { index, entry, .. } if self.noted.0 == Role::Leader => {
                    let conf = model.conf();
                    if conf.voters.len() + conf.learners.len() > 1 {
                        self.unsent.push_back((index, entry));
                    }
                }
                _ if may_hide_campaign(note) => _ = self.roles.insert((model.status_before.term, Role::PreCandidate)),
                _ => {}
            }
        }
    }

    fn check_role(&self, model: &MemberModel, leaders: &SortedMap<Term, NodeId>) -> Result<(), Finding> {
        let (role, term, leader) = self.noted;
        let status = &model.status;
        if (status.role, status.term, status.leader) != self.noted {
            return Err(finding!("has changed its role, term or leader in term {} without a note", status.term));
        } else if term < model.disk_term {
            return Err(
                finding!("reports term {term}").but(Source::Disk, format!("its WAL has term {}", model.disk_term))
            );
        } else if term > self.known_term.max(self.recovered_term) {
            return Err(finding!("reports term {term}, which it has neither recovered, received nor campaigned for"));
        }
        let is_known = leader == NodeId(0) || leaders.get(&term) == Some(&leader);
        if !is_known || (role == Role::Leader) != (leader == model.id) {
            return Err(finding!("reports m{} as the leader of term {term}, which it is not", leader.0));
        }
        Ok(())
    }

    fn check_log(&self, cluster: &ClusterModel, model: &MemberModel) -> Result<(), Finding> {
        let (status, last) = (&model.status, model.log_end.0);
        if status.last != last {
            return Err(finding!("reports a log up to {}", status.last)
                .but(Source::State, format!("has recovered and written one up to {last}")));
        } else if status.commit < status.applied {
            return Err(finding!("reports commit index {}", status.commit)
                .but(Source::State, format!("has applied {}", status.applied))
                .about(status.commit));
        }
        let is_repaired = |term| term >= self.recovered_term;
        if status.phase == Phase::Repairing
            && !model.is_installing
            && cluster.logs.term_at(model.log_end, status.durable).is_some_and(is_repaired)
        {
            return Err(finding!("stays in repair")
                .although(Source::State, format!("entry {} is of a term after its loss", status.durable))
                .about(status.durable)
                .about(Topic::Recovery));
        }
        Ok(())
    }

    fn check_sent(&mut self, model: &MemberModel, message: &RaftHeader<'_>) -> Result<(), Finding> {
        let (status, kind) = (&model.status, message.kind);
        let (term, role) = match kind {
            MessageType::MsgAppend | MessageType::MsgHeartbeat => (message.term, Some(Role::Leader)),
            MessageType::MsgSnapshot | MessageType::MsgTimeoutNow => (message.term, Some(Role::Leader)),
            MessageType::MsgRequestVote => (message.term, Some(Role::Candidate)),
            MessageType::MsgRequestPreVote => (senders_term(message), Some(Role::PreCandidate)),
            _ => (senders_term(message), None),
        };
        if !model.has_status {
            return Err(finding!("sends {kind:?}").but(Source::State, "reports that it has not recovered"));
        } else if term > status.term {
            return Err(
                finding!("sends {kind:?} in term {term}").but(Source::State, format!("reports term {}", status.term))
            );
        } else if let Some(role) = role.filter(|it| (*it, term) != (self.noted.0, self.noted.1))
            && !self.roles.contains(&(term, role))
        {
            return Err(finding!("sends {kind:?} in term {term}")
                .but(Source::State, format!("has not reported the role {role:?} there")));
        } else if message.commit > status.commit && status.phase != Phase::Halted {
            return Err(finding!("sends commit index {}", message.commit)
                .but(Source::State, format!("reports {}", status.commit))
                .about(message.commit));
        }
        let is_new = |(first, _): &(LogIndex, Digest)| message.last_entry.is_some_and(|(last, _)| *first <= last);
        if term != status.term || !self.unsent.front().is_some_and(is_new) {
            return Ok(());
        }
        for entry in message.entries() {
            while let Some((index, digest)) = self.unsent.pop_front_if(|(index, _)| *index <= entry.index) {
                // A membership change has another encoding in frames. `members` checks its effect.
                if index == entry.index && !entry.is_change && Digest::of(entry.data).then(Digest(0)) != digest {
                    return Err(finding!("sends entry {index} with other data than it has reported").about(index));
                }
            }
        }
        Ok(())
    }
}

/// Returns whether a step with this note may ask for pre-votes, and end that campaign before the role is reported. That
/// happens if the election timeout passes in the step in which Raft gets a fetched snapshot.
pub(super) fn may_hide_campaign(note: &Note) -> bool {
    matches!(note, Note::Installing { .. }) || *note == Note::Mark(Mark::SnapshotNotNeeded.text())
}

/// Returns the term that the sender of `message` must have reached. Pre-votes carry a future one.
fn senders_term(message: &RaftHeader<'_>) -> Term {
    match message.kind {
        MessageType::MsgRequestPreVote => Term(message.term.0.saturating_sub(1)),
        MessageType::MsgRequestPreVoteResponse if !message.reject => Term(0),
        _ => message.term,
    }
}

fn check_store(model: &MemberModel, notes: &[Note], view: &StoreView) -> Result<(), Finding> {
    let (status, before, applied) = (&model.status, &model.status_before, view.applied());
    let noted = notes.iter().rev().find_map(|note| match *note {
        Note::Applied { index, state, .. } | Note::Installed { index, state, .. } => Some((index, state)),
        _ => None,
    });
    let expected = noted.or(before.phase.takes_part().then_some((before.applied, before.state)));
    if status.applied != applied || expected.is_some_and(|it| it != (applied, status.state)) {
        return Err(finding!("has a store at index {applied}")
            .but(Source::State, "its status or its notes show another state")
            .about(applied));
    } else if noted.is_none() && expected.is_some() && status.members == before.members {
        return Ok(());
    } else if (status.state, status.members) != (view.digest(), members_digest(view)) {
        return Err(finding!("reports a digest at index {applied} that is not that of its store").about(applied));
    }
    // A member without data knows the others only from its flags.
    let may_differ = status.members != before.members || !model.applied_confs().is_empty();
    if may_differ && applied > LogIndex(0) && *model.conf() != view.conf_state() {
        let (reported, stored) = (show(model.conf()), show(&view.conf_state()));
        return Err(finding!("reports the members {reported}")
            .but(Source::State, format!("its store has {stored}"))
            .about(Topic::Membership));
    }
    Ok(())
}

/// Compares the statuses and notes of members with what their disks, links and clients see.
pub(super) type Reports = Standalone<ReportsCheck>;

#[derive(Debug)]
pub(super) struct ReportsCheck {
    members: PerMachine<Member>,
    leaders: SortedMap<Term, NodeId>,
}

impl FromConfig for ReportsCheck {
    fn new(config: &CheckConfig) -> ReportsCheck {
        let members = PerMachine::new(config.members.count(), |_| Member::default());
        ReportsCheck { members, leaders: SortedMap::new() }
    }
}

impl ReportsCheck {
    fn stepped(
        &mut self,
        cluster: &ClusterModel,
        machine: MachineId,
        notes: &[Note],
        view: &StoreView,
    ) -> Result<(), Finding> {
        let (member, model) = (&mut self.members[machine], &cluster[machine]);
        if !model.status_before.phase.takes_part() {
            member.recovered_term = model.disk_term.max(model.disk_end.1);
        }
        member.take_notes(notes, model);
        for note in notes {
            if let Note::Role { role: Role::Leader, term, .. } = *note {
                self.leaders.insert(term, model.id);
            }
        }
        member.check_role(model, &self.leaders)?;
        member.check_log(cluster, model)?;
        check_store(model, notes, view)
    }

    fn io(&mut self, model: &MemberModel, machine: MachineId, event: IoEvent<'_>) -> Result<(), Finding> {
        let member = &mut self.members[machine];
        match event {
            IoEvent::Fsynced(_) if let Some((index, term)) = model.unreported => {
                return Err(finding!(
                    "has written entry {index} of term {term}, which is not the next that it reported"
                )
                .about(index));
            }
            IoEvent::Received { frame: PeerFrame::Raft(message), .. } => {
                member.known_term = member.known_term.max(senders_term(message));
            }
            IoEvent::Sent { frame: PeerFrame::Raft(message), .. } => return member.check_sent(model, message),
            _ => {}
        }
        Ok(())
    }
}

impl ModelChecker for ReportsCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::CHANGES.and(Interest::RAFT).with(&[Detail::Fsynced])
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        let (machine, checked) = match seen.what {
            Observation::Io { machine, event } => (machine, self.io(&cluster[machine], machine, event)),
            Observation::Stepped { machine, notes, view, .. } if cluster[machine].has_recovered => {
                (machine, self.stepped(cluster, machine, notes.all(), view))
            }
            Observation::Opened { machine } => {
                self.members[machine] = Member::default();
                return Ok(());
            }
            _ => return Ok(()),
        };
        checked.map_err(|what| what.by(machine).safety(NAME, seen.at))
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::check::observations::{Replica, Script, appended, entry_record, judge, role};
    use crate::disk::WalRecord;
    use crate::machine::{M1, M2};

    /// m1 has recovered an empty log in term 1.
    fn violation(rest: impl FnOnce(&mut Script) -> &mut Script) -> String {
        let verdict = judge(Reports::new(&CheckConfig::new(2)), |run| {
            run.status(M1).state = StoreView::default().digest();
            run.load(M1, &[WalRecord::HardState(Term(1), NodeId(0))]);
            rest(run.notes(M1, &[role(Role::Follower, 1, 0)]));
        });
        verdict.err().map(|violation| violation.detail).unwrap_or_default()
    }

    fn heartbeat(term: u64, commit: u64) -> PeerFrame<'static> {
        let heartbeat = RaftHeader::new(MessageType::MsgHeartbeat, Term(term));
        PeerFrame::Raft(RaftHeader { commit: LogIndex(commit), ..heartbeat })
    }

    #[test]
    fn frames_fit_the_reported_role_term_and_commit_index() {
        assert_eq!(violation(|run| run.lead(M1, 2).send(M1, M2, heartbeat(2, 0))), "");
        assert!(violation(|run| run.send(M1, M2, heartbeat(1, 0))).contains("has not reported the role Leader"));
        assert!(violation(|run| run.lead(M1, 2).send(M1, M2, heartbeat(3, 0))).contains("but reports term 2"));
        assert!(violation(|run| run.lead(M1, 2).send(M1, M2, heartbeat(2, 1))).contains("sends commit index 1"));
    }

    #[test]
    fn a_term_and_a_leader_need_a_source() {
        let follows = |leader| [role(Role::Follower, 5, leader)];
        assert_eq!(violation(|run| run.deliver(M2, M1, heartbeat(5, 0)).notes(M1, &follows(0))), "");
        assert!(violation(|run| run.notes(M1, &follows(0))).contains("neither recovered"));
        assert!(violation(|run| run.deliver(M2, M1, heartbeat(5, 0)).notes(M1, &follows(2))).contains("it is not"));
        assert!(violation(|run| run.term(M1, 2).notes(M1, &[])).contains("without a note"));
        let newer = [WalRecord::HardState(Term(2), NodeId(0))];
        assert!(violation(|run| run.fsync(M1, &newer).notes(M1, &[])).contains("its WAL has term 2"));
    }

    #[test]
    fn the_wal_gets_the_reported_entries() {
        let write = |term| violation(|run| run.notes(M1, &[appended(1, 1)]).fsync(M1, &[entry_record(1, term)]));
        assert_eq!(write(1), "");
        assert!(write(2).contains("not the next"));
        let longer = violation(|run| {
            run.status(M1).last = LogIndex(1);
            run.notes(M1, &[])
        });
        assert!(longer.contains("reports a log up to 1"));
    }

    #[test]
    fn a_leader_sends_the_data_that_it_has_reported() {
        let send = |data: &[u8]| {
            let entry = raft::eraftpb::Entry { index: 1, term: 2, data: data.to_vec(), ..Default::default() };
            let message = raft::eraftpb::Message { entries: vec![entry], ..Default::default() }.encode_to_vec();
            let (index, term) = (LogIndex(1), Term(2));
            let append = RaftHeader::new(MessageType::MsgAppend, term);
            let append = RaftHeader { last_entry: Some((index, term)), encoded: &message, ..append };
            let note = Note::Appended { index, term, entry: Digest::of(b"put").then(Digest(0)) };
            violation(|run| run.lead(M1, 2).notes(M1, &[note]).send(M1, M2, PeerFrame::Raft(append)))
        };
        assert_eq!(send(b"put"), "");
        assert!(send(b"get").contains("other data"));
    }

    #[test]
    fn a_repair_ends_with_a_durable_entry_of_a_later_term() {
        let repair = |durable| {
            violation(|run| {
                (run.status(M1).phase, run.status(M1).durable) = (Phase::Repairing, LogIndex(durable));
                run.notes(M1, &[appended(1, 1)])
            })
        };
        assert_eq!(repair(0), "");
        assert!(repair(1).contains("stays in repair"));
    }

    #[test]
    fn the_applied_index_and_the_digest_are_those_of_the_store() {
        let mut replica = Replica::new();
        replica.put("k", "v");
        assert!(violation(|run| run.view(M1, replica.view()).notes(M1, &[])).contains("show another state"));
        let apply = |state| {
            violation(|run| {
                run.status(M1).commit = LogIndex(1);
                let applied = Note::Applied { index: LogIndex(1), term: Term(1), state };
                run.view(M1, replica.view()).notes(M1, &[appended(1, 1), applied])
            })
        };
        assert_eq!(apply(replica.view().digest()), "");
        assert!(apply(Digest(7)).contains("not that of its store"));
    }
}
