//! What the members have is compared: the hashes of their histories up to one revision (contract, section 1.5 CORRUPT).
//!
//! The leader does so when a member has found out that its state is another one ([`super::divergence`]); and again and
//! again, with the present history and with what the last compaction left behind, each as often as is configured. Who
//! differs from a quorum gets the alarm. If no quorum has one hash, nobody can tell who is right, and the alarm is of
//! member 0, as in etcd. A member that has just started may compare itself with the others, before it serves clients.
//! Who is silent, or has compacted meanwhile, is passed over.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::config::{HASHES_ARE_TOLD_SINCE, NodeConfig};
use crate::effect::{HaltReason, Note, Outputs};
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::clients::propose::OwnProposal;
use crate::node::context::Own;
use crate::node::log::Log;
use crate::node::peers::Peers;
use crate::node::store::Store;
use crate::node::store::hashes::Asker;
use crate::peer::Body;
use crate::proto::detcdpeer::{HashReply, HashRequest};
use crate::proto::etcdserverpb as etcd;
use crate::state_machine::StoreView;
use crate::time::Instant;
use crate::types::{NodeId, Revision};

/// How long a leader waits for members that are there and have not told their hash.
const PATIENCE: Duration = Duration::from_secs(60);

/// When something is to be done again and again.
struct Timer {
    every: Option<Duration>,
    next_at: Instant,
}

impl Timer {
    fn new(every: Option<Duration>, now: Instant) -> Timer {
        Timer { every, next_at: now + every.unwrap_or_default() }
    }

    fn poll(&mut self, now: Instant) -> bool {
        let Some(every) = self.every.filter(|_| now >= self.next_at) else { return false };
        self.next_at = now + every;
        true
    }
}

/// What a member does to compare what it has with the others.
pub(crate) struct Comparison {
    history: Timer,
    compaction: Timer,
    round: Option<Round>,
    /// The last compaction after which all members had the same.
    agreed: Revision,
    /// Who has another state than this member had, which leads.
    pub(crate) wanted_by: Option<NodeId>,
    /// Not before that is it wanted again.
    wanted_from: Instant,
}

/// One comparison that is under way.
struct Round {
    revision: Revision,
    /// Who is known to have another state.
    wanted_by: Option<NodeId>,
    told: BTreeMap<NodeId, HashReply>,
    until: Instant,
    /// When to ask those again who are silent.
    ask_at: Instant,
}

/// What came of a comparison.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// All members have the same.
    Agree,
    /// These have something else than a quorum; member 0 if there is none.
    Corrupt(Vec<NodeId>),
    /// Those who could be compared have the same.
    Open,
}

impl Comparison {
    pub(crate) fn new(config: &NodeConfig, now: Instant) -> Comparison {
        let history = Timer::new(config.history_check_interval, now);
        let compaction = Timer::new(config.compaction_check_interval, now);
        Comparison { history, compaction, round: None, agreed: 0, wanted_by: None, wanted_from: now }
    }

    /// A member tells its hash.
    pub(crate) fn told(&mut self, member: NodeId, reply: HashReply) {
        if let Some(round) = self.round.as_mut().filter(|round| round.revision == reply.revision) {
            round.told.insert(member, reply);
        }
    }

    /// What to compare now, if it is time to.
    fn poll_round(&mut self, now: Instant, view: &StoreView, compaction: Option<Revision>) -> Option<Round> {
        let wanted_by = self.wanted_by.take().filter(|_| now >= self.wanted_from);
        if wanted_by.is_some() {
            self.wanted_from = now + PATIENCE;
        }
        let history = (self.history.poll(now) || wanted_by.is_some()).then(|| view.revision());
        let revision =
            history.or_else(|| compaction.filter(|revision| *revision > self.agreed && self.compaction.poll(now)))?;
        Some(Round { wanted_by, ..Round::new(revision, now, PATIENCE) })
    }
}

impl Round {
    fn new(revision: Revision, now: Instant, patience: Duration) -> Round {
        Round { revision, wanted_by: None, told: BTreeMap::new(), until: now + patience, ask_at: now }
    }

    /// Whether one of `members` has to be waited for. They are asked, and after a while once more.
    fn poll_members(&mut self, own: &Own, members: impl Iterator<Item = NodeId>, out: &mut Outputs) -> bool {
        let silent: Vec<NodeId> = members.filter(|member| !self.told.contains_key(member)).collect();
        if silent.is_empty() || own.now >= self.until {
            return false;
        }
        if own.now >= self.ask_at {
            self.ask_at = own.now + own.config.request_timeout();
            let request = HashRequest { revision: self.revision };
            let others = silent.into_iter().filter(|member| *member != own.config.node_id);
            others.for_each(|member| own.send_peer(member, Body::HashRequest(request), out));
        }
        true
    }

    /// Judges what so many members told, or did not.
    fn judge(&self, own: NodeId, members: usize) -> Verdict {
        let reference = self.told.get(&own).filter(|reference| reference.compacted <= self.revision);
        let Some(reference) = reference else { return Verdict::Open };
        let mut by_hash: BTreeMap<u32, Vec<NodeId>> = BTreeMap::new();
        for (member, reply) in self.told.iter().filter(|(_, reply)| reply.compacted == reference.compacted) {
            by_hash.entry(reply.hash).or_default().push(*member);
        }
        if by_hash.len() == 1 {
            let is_all = by_hash.values().all(|alike| alike.len() == members);
            return if is_all { Verdict::Agree } else { Verdict::Open };
        }
        let quorum = by_hash.iter().find(|(_, alike)| alike.len() > members / 2).map(|(hash, _)| *hash);
        let Some(right) = quorum else { return Verdict::Corrupt(vec![NodeId(0)]) };
        by_hash.remove(&right);
        Verdict::Corrupt(by_hash.into_values().flatten().collect())
    }
}

fn members(view: &StoreView) -> impl Iterator<Item = NodeId> + '_ {
    view.members().map(|member| NodeId(member.id))
}

/// Whether there are others, who know the question.
fn can_compare(view: &StoreView) -> bool {
    members(view).nth(1).is_some() && view.version() >= HASHES_ARE_TOLD_SINCE
}

impl Store {
    /// Goes on with a comparison, or begins one, if it is time to and this member leads.
    pub(crate) fn compare_members(
        &mut self,
        own: &Own,
        clients: &mut Clients,
        log: &Log,
        peers: &Peers,
        out: &mut Outputs,
    ) {
        let view = self.state.as_view();
        if !log.tends_store(own) || !can_compare(view) {
            self.comparison.round = None;
            return;
        }
        let compaction = self.hashes.last_compaction();
        if self.comparison.round.is_none()
            && let Some(round) = self.comparison.poll_round(own.now, view, compaction)
        {
            self.hashes.ask(Asker::Member(own.config.node_id), round.revision);
            self.comparison.round = Some(round);
        }
        let lately = own.config.election_timeout;
        let is_there =
            |member: &NodeId| *member == own.config.node_id || peers.version_of(*member, own.now, lately).is_some();
        let mut waits = |round: &mut Round| round.poll_members(own, members(view).filter(is_there), out);
        if let Some(round) = self.comparison.round.take_if(|round| !waits(round)) {
            self.conclude(own, clients, &round, out);
        }
    }

    /// All have told their hashes who will.
    fn conclude(&mut self, own: &Own, clients: &mut Clients, round: &Round, out: &mut Outputs) {
        let verdict = round.judge(own.config.node_id, members(self.state.as_view()).count());
        if let Some(member) = round.wanted_by.filter(|_| !matches!(verdict, Verdict::Corrupt(_))) {
            // It may have a revision less or more, or other leases.
            out.notes.push(Note::StateDiffers { member });
        }
        match verdict {
            Verdict::Agree => {
                out.mark(Mark::MembersAgree);
                if self.hashes.has_compaction(round.revision) {
                    self.comparison.agreed = round.revision;
                }
            }
            Verdict::Corrupt(corrupt) => {
                out.mark(Mark::MembersDiffer);
                for member in &corrupt {
                    self.propose_corrupt_alarm(own, clients, *member, out);
                }
                out.notes.push(Note::MembersDiffer { revision: round.revision, corrupt });
            }
            Verdict::Open => {}
        }
    }

    fn propose_corrupt_alarm(&self, own: &Own, clients: &mut Clients, member: NodeId, out: &mut Outputs) {
        let (action, alarm) = (etcd::alarm_request::AlarmAction::Activate, etcd::AlarmType::Corrupt);
        if !self.state.as_view().has_alarm(alarm, member) {
            let request = etcd::AlarmRequest { action: action.into(), member_id: member.0, alarm: alarm.into() };
            let header = Some(self.state.as_view().member_as_caller().header(0));
            let entry = etcd::InternalRaftRequest { header, alarm: Some(request), ..Default::default() };
            // Each is a proposal of its own; if one is lost, the next comparison has the same result.
            clients.queue_internal(own, OwnProposal::default(), entry, out);
        }
    }

    /// Compares this member, which has just started, with all that answer in time; `None` until that is over. It must
    /// not go on if it has something else than they.
    pub(crate) fn compare_itself(&mut self, own: &Own, out: &mut Outputs) -> Option<Result<(), HaltReason>> {
        let view = self.state.as_view();
        if !can_compare(view) {
            return Some(Ok(()));
        }
        let round = self.comparison.round.get_or_insert_with(|| {
            self.hashes.ask(Asker::Member(own.config.node_id), view.revision());
            Round::new(view.revision(), own.now, own.config.request_timeout())
        });
        if round.poll_members(own, members(view), out) {
            return None;
        }
        let revision = round.revision;
        let verdict = round.judge(own.config.node_id, members(view).count());
        self.comparison.round = None;
        let Verdict::Corrupt(corrupt) = verdict else { return Some(Ok(())) };
        let is_outvoted = corrupt.contains(&own.config.node_id);
        let is_wrong = is_outvoted || corrupt == [NodeId(0)];
        Some(if is_wrong { Err(HaltReason::Inconsistent { revision, is_outvoted }) } else { Ok(()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_differs_from_a_quorum_is_corrupt_and_who_has_compacted_meanwhile_is_passed_over() {
        let reply = |(compacted, hash)| HashReply { revision: 9, compacted, hash };
        let judged = |told: &[(i64, u32)], members| {
            let told = told.iter().enumerate().map(|(at, told)| (NodeId(at as u64 + 1), reply(*told)));
            let round = Round { told: told.collect(), ..Round::new(9, Instant::default(), PATIENCE) };
            round.judge(NodeId(1), members)
        };
        let corrupt = |members: &[u64]| Verdict::Corrupt(members.iter().copied().map(NodeId).collect());
        assert_eq!(judged(&[(3, 7), (3, 7), (3, 7)], 3), Verdict::Agree);
        assert_eq!(judged(&[(3, 7), (3, 7)], 3), Verdict::Open, "one was silent");
        assert_eq!(judged(&[(3, 7), (3, 7), (5, 1)], 3), Verdict::Open, "one has another history");
        assert_eq!(judged(&[(3, 7), (3, 7), (3, 1)], 3), corrupt(&[3]));
        assert_eq!(judged(&[(3, 7), (3, 1), (3, 1)], 3), corrupt(&[1]), "also if it leads");
        assert_eq!(judged(&[(3, 7), (3, 1), (3, 2), (3, 7), (3, 7)], 5), corrupt(&[2, 3]));
        assert_eq!(judged(&[(3, 7), (3, 1)], 3), corrupt(&[0]), "two of three are a quorum only if they agree");
        assert_eq!(judged(&[(3, 7), (3, 7), (3, 1), (3, 1)], 4), corrupt(&[0]));
        assert_eq!(judged(&[(10, 0), (10, 0), (10, 0)], 3), Verdict::Open, "it is gone everywhere");
    }
}
