//! The `raft-messages` checker: each Raft message has the cause and the contents that Raft gives it.
//!
//! A broken rule is reported when the message is sent, long before it would cost a write or an election.
//! * A candidate asks for votes with the true end of its log. A vote or pre-vote is granted only to a request whose log
//!   is at least as up to date. It is refused only if it is not, or if the term is not new (Raft, section 5.4.1).
//! * A follower refuses a voter's pre-vote of an older term, and so tells it the newer one (etcd #8501).
//! * A member raises its term for a campaign only after a quorum has granted pre-votes, or when the leader has handed
//!   over to it (thesis, sections 9.6 and 3.10).
//! * An append continues the leader's log, and has at most `append_bytes_max` of data unless it has only one entry. It
//!   is rejected only by a member that lacks the entry before it (figure 2).
//! * A leader sends heartbeats in every interval. A follower answers at once, whatever its disk is doing.
//! * A leader that a quorum keeps answering stays in office, unless it loses its vote or disks are full.
//!
//! The checker does nothing without [`IoEvent`]s.

// `raft-messages` forbids: 7 Acknowledged writes are durable

use detcd_core::activity::Event;
use detcd_core::log::ConfState;
use detcd_core::types::{LogIndex, NodeId, Term};
use detcd_core::{Instant, Mark, NodeConfig, Note, Phase, Role};
use raft::eraftpb::MessageType;

use super::cluster_model::{ClusterModel, MemberModel};
use super::lineage::Position;
use super::reports::may_hide_campaign;
use super::{
    CheckConfig, Excuse, Excuses, Finding, FromConfig, Interest, ModelChecker, Source, Standalone, Topic, Violation,
};
use crate::machine::{MachineId, PerMachine};
use crate::observe::{IoEvent, Observation, Observed, PeerFrame, RaftHeader, StepEnd};
use crate::sorted::{SortedMap, SortedSet};

const NAME: &str = "raft-messages";

/// A response that needs a cause. It may wait for an fsync, so the cause is noted when the request arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Response {
    Grant { is_pre_vote: bool },
    Refusal { is_pre_vote: bool },
    Mismatch(LogIndex),
}

/// What a member has done since its role, its term, its leader or its configuration last changed.
#[derive(Debug, Default)]
struct Tenure {
    /// When it last sent a heartbeat, by its clock.
    heartbeat_at: Option<Instant>,
    /// When each peer last responded to it.
    responded_at: SortedMap<NodeId, Instant>,
    /// Whether it has answered a heartbeat, so that its term and vote are durable.
    has_answered: bool,
    /// Whether it has begun to abstain. A response that has waited for an earlier fsync then proves nothing.
    has_abstained: bool,
}

/// The frames of the current step.
#[derive(Debug, Default)]
struct Step {
    response_from: Option<NodeId>,
    is_handed_over: bool,
    has_heartbeat: bool,
    owes_heartbeat_response: bool,
    owes_refusal: bool,
    /// Whether that pre-vote is from before the first election.
    has_no_incarnation: bool,
    has_sent_heartbeat: bool,
}

/// A member in its current incarnation.
#[derive(Debug, Default)]
struct Member {
    /// The responses for which it has had a cause, by term and recipient, each with the number of requests.
    justified: SortedMap<(Term, NodeId, Response), u64>,
    /// The terms for which it has campaigned, each with the end of its log.
    campaigns: SortedSet<(Term, Position)>,
    /// The end of its log after the last step.
    log_end: Position,
    pre_votes: SortedSet<NodeId>,
    /// Whether it was offered a snapshot since it last began to install one. It drops all messages while it installs.
    may_install: bool,
    tenure: Tenure,
    step: Step,
}

/// Returns whether `model` and the peers for which `agrees` holds are a quorum of `conf`.
fn is_quorum(model: &MemberModel, conf: &ConfState, agrees: impl Fn(&NodeId) -> bool) -> bool {
    let count = conf.voters.iter().filter(|id| **id == model.id || agrees(id)).count();
    count > conf.voters.len() / 2
}

impl Member {
    fn received(&mut self, cluster: &ClusterModel, model: &MemberModel, from: NodeId, message: &RaftHeader<'_>) {
        let (own_term, term) = (model.status.term, message.term);
        let mut justify = |term, response| *self.justified.entry((term, from, response)).or_default() += 1;
        match message.kind {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                let is_pre_vote = message.kind == MessageType::MsgRequestPreVote;
                let is_up_to_date = (message.log_term, message.index) >= (model.log_end.1, model.log_end.0);
                // The refusal would wait for an fsync in progress.
                let is_idle = self.tenure.has_answered && model.status.durable == model.status.last;
                let is_voter = model.conf().voters.contains(&from) && model.counts(from, message.directory);
                let is_outdated = is_pre_vote && term < own_term;
                self.step.owes_refusal = is_outdated && is_idle && is_voter;
                self.step.has_no_incarnation = message.log_term <= Term(1);
                if is_up_to_date && term >= own_term {
                    justify(term, Response::Grant { is_pre_vote });
                }
                if !is_up_to_date || term <= own_term {
                    justify(if is_pre_vote { own_term } else { term }, Response::Refusal { is_pre_vote });
                }
            }
            MessageType::MsgAppend if !cluster.logs.has(model.log_end, (message.index, message.log_term)) => {
                justify(term, Response::Mismatch(message.index));
            }
            MessageType::MsgRequestPreVoteResponse if !message.reject && model.counts(from, message.directory) => {
                self.pre_votes.insert(from);
            }
            MessageType::MsgSnapshot => self.may_install = true,
            _ if term != own_term => {}
            MessageType::MsgTimeoutNow => self.step.is_handed_over = true,
            MessageType::MsgHeartbeat => {
                self.step.has_heartbeat = true;
                self.step.owes_heartbeat_response = self.tenure.has_answered;
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
                self.step.response_from = model.counts(from, message.directory).then_some(from);
            }
            _ => {}
        }
    }

    fn stepped(&mut self, model: &MemberModel, notes: &[Note]) -> Result<(), Finding> {
        let is_handed_over = std::mem::take(&mut self.step.is_handed_over);
        let log_before = std::mem::replace(&mut self.log_end, model.log_end);
        for note in notes {
            if may_hide_campaign(note) {
                self.campaigns.insert((model.status_before.term.next(), log_before));
            }
            let Note::Role { role, term, .. } = *note else { continue };
            let pre_votes = std::mem::take(&mut self.pre_votes);
            let has_won = |conf| is_quorum(model, conf, |id| pre_votes.contains(id));
            match role {
                Role::Candidate if !is_handed_over && !model.confs_of_step().iter().any(has_won) => {
                    return Err(finding!("campaigns in term {term} without a quorum of pre-votes").about(Topic::Votes));
                }
                Role::Candidate => _ = self.campaigns.insert((term, model.log_end)),
                Role::PreCandidate => _ = self.campaigns.insert((term.next(), model.log_end)),
                Role::Leader | Role::Follower => {}
            }
        }
        Ok(())
    }

    fn sent(
        &mut self,
        cluster: &ClusterModel,
        model: &MemberModel,
        to: NodeId,
        message: &RaftHeader<'_>,
    ) -> Result<(), Finding> {
        let (term, index) = (message.term, message.index);
        let response = match message.kind {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
                if !self.campaigns.contains(&(term, (index, message.log_term))) =>
            {
                let of_term = message.log_term;
                return Err(finding!("campaigns for term {term}")
                    .but(Source::Log, format!("its log does not end at {index} of term {of_term}")));
            }
            MessageType::MsgAppend => return check_append(cluster, model, message),
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                let is_pre_vote = message.kind == MessageType::MsgRequestPreVoteResponse;
                self.step.owes_refusal &= !is_pre_vote;
                if message.reject { Response::Refusal { is_pre_vote } } else { Response::Grant { is_pre_vote } }
            }
            MessageType::MsgAppendResponse if message.reject => Response::Mismatch(index),
            kind => {
                self.step.has_sent_heartbeat |= kind == MessageType::MsgHeartbeat;
                if kind == MessageType::MsgHeartbeatResponse && term == model.status.term {
                    self.step.owes_heartbeat_response = false;
                    self.tenure.has_answered |= self.step.has_heartbeat || !self.tenure.has_abstained;
                }
                return Ok(());
            }
        };
        match self.justified.remove(&(term, to, response)) {
            Some(1) => Ok(()),
            Some(count) => {
                self.justified.insert((term, to, response), count - 1);
                Ok(())
            }
            None => Err(match response {
                Response::Grant { .. } => {
                    finding!("votes for m{} in term {term}, whose log is behind its own", to.0).about(Topic::Votes)
                }
                Response::Refusal { .. } => {
                    finding!("refuses m{} its vote in term {term} without a cause", to.0).about(Topic::Votes)
                }
                Response::Mismatch(_) => finding!("rejects an append in term {term}")
                    .although(Source::Log, format!("it has entry {index}"))
                    .about(index),
            }),
        }
    }

    fn step_ended(
        &mut self,
        model: &MemberModel,
        config: &NodeConfig,
        end: &StepEnd<'_>,
        has_full_disks: bool,
        excuses: &mut Excuses,
    ) -> Result<(), Finding> {
        let (step, status, before) = (std::mem::take(&mut self.step), &model.status, &model.status_before);
        let may_install = self.may_install || model.is_installing;
        self.may_install &= !end.notes.iter().any(|note| matches!(note, Note::Installing { .. }));
        let tenure = &mut self.tenure;
        tenure.responded_at.extend(step.response_from.map(|peer| (peer, end.now)));
        // It drops the frames of a rejected peer, those for an earlier data directory, and all until its abstention is
        // durable.
        let abstains = end.events.iter().any(|event| matches!(event, Event::Abstaining));
        let may_drop = model.has_rejected_peer || model.is_damaged || abstains;
        if may_drop || status.phase != Phase::Serving || status.members != before.members {
            *tenure = Tenure { has_abstained: abstains, ..Tenure::default() };
        } else if (status.role, status.term, status.leader) != (before.role, before.term, before.leader) {
            let responded_at = std::mem::take(tenure).responded_at;
            // The quorum is checked after a whole number of heartbeat intervals.
            let window = config.election_timeout.saturating_sub(config.heartbeat_interval);
            let is_active = |id: &NodeId| responded_at.get(id).is_some_and(|at| end.now < *at + window);
            if (before.role, before.term) == (Role::Leader, status.term)
                && is_quorum(model, model.conf(), is_active)
                && !(has_full_disks && end.notes.contains(&Note::Mark(Mark::LeaderBlockedByFullDisks.text())))
            {
                return Err(
                    finding!("steps down in term {}", status.term).although(Source::Frames, "a quorum answers it")
                );
            }
        } else if step.has_sent_heartbeat && status.role == Role::Leader {
            // A member that has stepped down may still send the heartbeats of its last tick.
            tenure.heartbeat_at = Some(end.now);
        } else if tenure.heartbeat_at.is_some_and(|at| end.now >= at + config.heartbeat_interval) {
            return Err(finding!("leads term {}, and lets a heartbeat interval pass in silence", status.term)
                .about(Topic::Votes));
        } else if step.owes_heartbeat_response && !may_install {
            return Err(finding!("does not answer a heartbeat of term {} at once", status.term));
        } else if step.owes_refusal && !may_install {
            if !step.has_no_incarnation {
                return Err(finding!("ignores a pre-vote from before its term {}", status.term).about(Topic::Votes));
            }
            excuses.count(Excuse::PreVoteWithoutIncarnation);
        }
        Ok(())
    }
}

fn check_append(cluster: &ClusterModel, model: &MemberModel, message: &RaftHeader<'_>) -> Result<(), Finding> {
    let is_foreign = |(index, term): &Position| cluster.logs.leaders_term_at(message.term, *index) != Some(*term);
    if let Some((index, term)) =
        message.last_entry.into_iter().chain([(message.index, message.log_term)]).find(is_foreign)
    {
        return Err(finding!("sends an append with index {index} of term {term}, which is not in its log").about(index));
    }
    let limit = model.config.as_ref().map_or(u64::MAX, |config| config.append_bytes_max);
    if message.encoded.len() as u64 > limit && message.last_entry.is_some_and(|(last, _)| last > message.index.next()) {
        let bytes: u64 = message.entries().map(|entry| entry.data.len() as u64).sum();
        if bytes > limit {
            return Err(finding!("sends {bytes} bytes of entries in one append")
                .but(Source::Settings, format!("the limit is {limit}")));
        }
    }
    Ok(())
}

/// Checks the Raft messages that each member sends against those that it has received.
pub(super) type RaftMessages = Standalone<RaftMessagesCheck>;

#[derive(Debug)]
pub(super) struct RaftMessagesCheck {
    members: PerMachine<Member>,
    has_full_disks: bool,
    excuses: Excuses,
}

impl FromConfig for RaftMessagesCheck {
    fn new(config: &CheckConfig) -> RaftMessagesCheck {
        let members = PerMachine::new(config.members.count(), |_| Member::default());
        RaftMessagesCheck { members, has_full_disks: config.has_full_disks, excuses: Excuses::default() }
    }
}

impl RaftMessagesCheck {
    fn io(&mut self, cluster: &ClusterModel, machine: MachineId, event: IoEvent<'_>) -> Result<(), Finding> {
        let (member, model) = (&mut self.members[machine], &cluster[machine]);
        match event {
            IoEvent::Received { from, frame: PeerFrame::Raft(message) } => {
                member.received(cluster, model, from, message);
                Ok(())
            }
            IoEvent::Sent { to, frame: PeerFrame::Raft(message) } => member.sent(cluster, model, to, message),
            IoEvent::StepEnded(end) if let Some(config) = &model.config => {
                member.step_ended(model, config, end, self.has_full_disks, &mut self.excuses)
            }
            _ => Ok(()),
        }
    }
}

impl ModelChecker for RaftMessagesCheck {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::CHANGES.and(Interest::RAFT).and(Interest::STEP_ENDS)
    }

    fn excuses(&self) -> Option<&Excuses> {
        Some(&self.excuses)
    }

    fn check(&mut self, seen: &Observed<'_>, cluster: &ClusterModel) -> Result<(), Violation> {
        let (machine, checked) = match seen.what {
            Observation::Io { machine, event } => (machine, self.io(cluster, machine, event)),
            Observation::Stepped { machine, notes, .. } if cluster[machine].has_recovered => {
                (machine, self.members[machine].stepped(&cluster[machine], notes.with_rare()))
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
    use MessageType::{MsgAppend, MsgAppendResponse, MsgHeartbeat, MsgHeartbeatResponse, MsgTimeoutNow};
    use MessageType::{MsgRequestPreVote, MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse};
    use prost::Message as _;

    use super::*;
    use crate::check::observations::{Script, appended, judge, role};
    use crate::machine::{M1, M2};

    /// m1 is one of three voters, and has two entries of term 1.
    fn passes(rest: impl FnOnce(&mut Script) -> &mut Script) -> bool {
        let verdict = judge(RaftMessages::new(&CheckConfig::new(3)), |run| {
            rest(run.recover(M1, &[1, 2, 3]).notes(M1, &[appended(1, 1), appended(2, 1)]));
        });
        verdict.is_ok()
    }

    /// Returns a message that refers to the entry `index` of term 1.
    fn frame(kind: MessageType, term: u64, index: u64, reject: bool) -> PeerFrame<'static> {
        let (index, log_term) = (LogIndex(index), Term(1));
        PeerFrame::Raft(RaftHeader { index, log_term, reject, ..RaftHeader::new(kind, Term(term)) })
    }

    #[test]
    fn a_vote_goes_to_a_candidate_if_and_only_if_its_log_is_up_to_date() {
        for (last, reject) in [(1, false), (1, true), (2, false), (2, true)] {
            let (request, response) =
                (frame(MsgRequestVote, 2, last, false), frame(MsgRequestVoteResponse, 2, 0, reject));
            assert_eq!(passes(|run| run.deliver(M2, M1, request).send(M1, M2, response)), reject == (last < 2));
        }
    }

    #[test]
    fn a_campaign_needs_pre_votes_or_a_transfer_and_shows_the_true_log() {
        let (asks, campaigns) = ([role(Role::PreCandidate, 1, 0)], [role(Role::Candidate, 2, 0)]);
        let grant = frame(MsgRequestPreVoteResponse, 2, 0, false);
        assert!(!passes(|run| run.notes(M1, &asks).notes(M1, &campaigns)));
        assert!(passes(|run| run.notes(M1, &asks).deliver(M2, M1, grant).notes(M1, &campaigns)));
        assert!(passes(|run| run.deliver(M2, M1, frame(MsgTimeoutNow, 1, 0, false)).notes(M1, &campaigns)));
        assert!(passes(|run| run.notes(M1, &asks).send(M1, M2, frame(MsgRequestPreVote, 2, 2, false))));
        assert!(!passes(|run| run.notes(M1, &asks).send(M1, M2, frame(MsgRequestPreVote, 2, 3, false))));
    }

    #[test]
    fn an_append_is_rejected_only_for_a_missing_entry() {
        for index in [2, 3] {
            let (append, rejection) = (frame(MsgAppend, 1, index, false), frame(MsgAppendResponse, 1, index, true));
            assert_eq!(passes(|run| run.deliver(M2, M1, append).send(M1, M2, rejection)), index == 3);
        }
    }

    #[test]
    fn an_append_continues_the_leaders_log_and_keeps_to_its_limit() {
        let sends = |frame| passes(|run| run.lead(M1, 2).notes(M1, &[appended(3, 2)]).send(M1, M2, frame));
        assert!(sends(frame(MsgAppend, 2, 2, false)) && !sends(frame(MsgAppend, 2, 3, false)));
        let entry = raft::eraftpb::Entry { data: vec![0; 8 << 20], ..Default::default() };
        let encoded = raft::eraftpb::Message { entries: vec![entry], ..Default::default() }.encode_to_vec();
        let large = |last| {
            let PeerFrame::Raft(append) = frame(MsgAppend, 2, 2, false) else { unreachable!() };
            PeerFrame::Raft(RaftHeader { last_entry: Some((LogIndex(last), Term(2))), encoded: &encoded, ..append })
        };
        assert!(sends(large(3)) && !sends(large(4)));
    }

    #[test]
    fn heartbeats_are_sent_in_every_interval_and_answered_at_once() {
        let (heartbeat, response) = (frame(MsgHeartbeat, 1, 0, false), frame(MsgHeartbeatResponse, 1, 0, false));
        let waits = |ms| {
            passes(|run| run.lead(M1, 1).notes(M1, &[]).send(M1, M2, heartbeat).end_step(M1).at_ms(ms).end_step(M1))
        };
        assert!(waits(99) && !waits(100));
        assert!(passes(|run| run.send(M1, M2, heartbeat).end_step(M1).at_ms(100).end_step(M1)), "it has stepped down");
        assert!(passes(|run| run.deliver(M2, M1, heartbeat).end_step(M1)), "its term may not be durable");
        assert!(!passes(|run| run.send(M1, M2, response).deliver(M2, M1, heartbeat).end_step(M1)));
    }

    #[test]
    fn a_leader_steps_down_only_when_its_quorum_is_silent() {
        let steps_down = |ms| {
            passes(|run| {
                run.lead(M1, 2).notes(M1, &[]).deliver(M2, M1, frame(MsgHeartbeatResponse, 2, 0, false)).end_step(M1);
                run.at_ms(ms).notes(M1, &[role(Role::Follower, 2, 0)]).end_step(M1)
            })
        };
        assert!(!steps_down(800) && steps_down(1_000));
    }
}
