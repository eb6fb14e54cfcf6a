//! The corruption check: compares the members' MVCC hashes at one revision (contract, section 1.5 CORRUPT).
//!
//! The leader runs it when a member reports a different state digest (`store/divergence.rs`). It also runs it at the
//! configured intervals, for the current revision and for the last compaction. A member whose hash differs from a
//! quorum's gets a CORRUPT alarm. If no quorum agrees on a hash, the alarm is raised for member 0, as in etcd. A member
//! can also check itself against its peers at startup, before it serves clients, and always does so when an alarm
//! names it. Members that do not reply, or have compacted in the meantime, make a check incomplete.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::activity::Event;
use crate::config::{HASH_EXCHANGE_SINCE, NodeConfig};
use crate::effect::{HaltReason, Note, Outputs};
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::clients::propose::InternalProposal;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::peers::Peers;
use crate::node::store::Store;
use crate::node::store::hashes::HashRequester;
use crate::peer::Body;
use crate::proto::detcdpeer::{HashReply, HashRequest};
use crate::proto::etcdserverpb as etcd;
use crate::state_machine::StoreView;
use crate::time::Instant;
use crate::types::{NodeId, Revision};

/// How long the leader waits for the hashes of reachable members.
const HASH_REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// An optional periodic timer.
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

/// The schedule and progress of corruption checks.
pub(crate) struct Comparison {
    history: Timer,
    compaction: Timer,
    round: Option<HashRound>,
    /// The last compaction revision at which all members had the same hash.
    agreed: Revision,
    /// A member that has reported a state digest different from this leader's, which triggers a check.
    pub(crate) wanted_by: Option<NodeId>,
    /// The earliest time at which such a report triggers another check.
    wanted_from: Instant,
    own_alarm: Option<OwnAlarm>,
    /// The proposal of the alarm for histories on which no quorum agrees.
    cluster_alarm: InternalProposal,
}

/// What this member knows of a CORRUPT alarm for itself or the whole cluster. Any client can raise one, so it is no
/// proof by itself.
#[derive(Clone, Copy)]
struct OwnAlarm {
    /// From when on the member compares itself with its peers. That is repeated until all have replied.
    check_at: Instant,
    /// Whether the hashes differ, and no quorum agrees.
    is_confirmed: bool,
}

/// A corruption check in progress.
struct HashRound {
    revision: Revision,
    /// The member whose different state digest triggered the check, if any.
    wanted_by: Option<NodeId>,
    replies: BTreeMap<NodeId, HashReply>,
    until: Instant,
    /// When to resend the request to members that have not replied.
    ask_at: Instant,
}

/// The result of a corruption check.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CheckResult {
    /// All members have the same hash.
    Agree,
    /// These members differ from a quorum. Contains only member 0 if no quorum agrees.
    Corrupt(Vec<NodeId>),
    /// Inconclusive: no difference was found, but not all members could be compared.
    Open,
}

impl Comparison {
    pub(crate) fn new(config: &NodeConfig, now: Instant) -> Comparison {
        let history = Timer::new(config.history_check_interval, now);
        let compaction = Timer::new(config.compaction_check_interval, now);
        Comparison {
            history,
            compaction,
            round: None,
            agreed: 0,
            wanted_by: None,
            wanted_from: now,
            own_alarm: None,
            cluster_alarm: InternalProposal::default(),
        }
    }

    /// Records a member's hash, if it is for the revision of the current check.
    pub(crate) fn on_reply(&mut self, member: NodeId, reply: HashReply) {
        if let Some(round) = self.round.as_mut().filter(|round| round.revision == reply.revision) {
            round.replies.insert(member, reply);
        }
    }

    /// Returns a new check if one is due, and advances the timers.
    fn poll_round(&mut self, now: Instant, view: &StoreView, compaction: Option<Revision>) -> Option<HashRound> {
        let wanted_by = self.wanted_by.take().filter(|_| now >= self.wanted_from);
        if wanted_by.is_some() {
            self.wanted_from = now + HASH_REPLY_TIMEOUT;
        }
        let history = (self.history.poll(now) || wanted_by.is_some()).then(|| view.revision());
        let revision =
            history.or_else(|| compaction.filter(|revision| *revision > self.agreed && self.compaction.poll(now)))?;
        Some(HashRound { wanted_by, ..HashRound::new(revision, now, HASH_REPLY_TIMEOUT) })
    }

    /// On the leader, starts a corruption check if one is due, and advances the current one.
    pub(crate) fn compare_members(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        log: &Log,
        store: &mut Store,
        peers: &Peers,
        out: &mut Outputs,
    ) {
        let view = store.state.as_view();
        if !log.is_active_leader(ctx) || !can_compare(view) {
            self.round = None;
            return;
        }
        let compaction = store.hashes.last_compaction();
        if self.round.is_none()
            && let Some(round) = self.poll_round(ctx.now, view, compaction)
        {
            store.hashes.request(HashRequester::Member(ctx.config.node_id), round.revision);
            self.round = Some(round);
        }
        let lately = ctx.config.election_timeout;
        let is_there = |member: &NodeId| *member == ctx.config.node_id || peers.is_active(*member, ctx.now, lately);
        let retry = ctx.config.request_timeout();
        let mut waits = |round: &mut HashRound| round.poll_members(ctx, members(view).filter(is_there), retry, out);
        if let Some(round) = self.round.take_if(|round| !waits(round)) {
            self.conclude(ctx, clients, store, round, out);
        }
    }

    /// Evaluates a finished check, and proposes a CORRUPT alarm for each member that differs.
    fn conclude(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        store: &Store,
        mut round: HashRound,
        out: &mut Outputs,
    ) {
        let verdict = round.finish(ctx.config.node_id, store.state.as_view(), out);
        if let Some(member) = round.wanted_by.filter(|_| !matches!(verdict, CheckResult::Corrupt(_))) {
            // The hashes do not explain the report: the member may differ in its revision or its leases.
            out.notes.push(Note::StateDiffers { member });
        }
        match verdict {
            CheckResult::Agree => {
                out.mark(Mark::MembersAgree);
                if store.hashes.has_compaction(round.revision) {
                    self.agreed = round.revision;
                }
            }
            CheckResult::Corrupt(corrupt) => {
                out.mark(Mark::MembersDiffer);
                for member in &corrupt {
                    // If the alarm is lost, the next check proposes it again.
                    propose_alarm(ctx, clients, store, *member, InternalProposal::default(), out);
                }
                out.notes.push(Note::MembersDiffer { revision: round.revision, corrupt });
            }
            CheckResult::Open => {}
        }
    }

    /// Raises the alarm for member 0, because the members' frames show that no quorum has the same history.
    pub(crate) fn raise_for_cluster(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        store: &Store,
        out: &mut Outputs,
    ) {
        let view = store.state.as_view();
        if !view.has_alarm(etcd::AlarmType::Corrupt, NodeId(0)) && !clients.is_under_way(ctx, self.cluster_alarm) {
            out.notes.push(Note::MembersDiffer { revision: view.revision(), corrupt: vec![NodeId(0)] });
            self.cluster_alarm = propose_alarm(ctx, clients, store, NodeId(0), self.cluster_alarm, out);
        }
    }

    /// Returns whether this member has confirmed an active alarm, and found that no quorum agrees.
    pub(crate) fn own_hash_differs(&self) -> bool {
        self.own_alarm.is_some_and(|alarm| alarm.is_confirmed)
    }

    /// Compares this member with its peers if an alarm concerns it. Returns `None` until all have been compared,
    /// and the reason to halt if it differs from a quorum.
    pub(crate) fn verify_alarm(
        &mut self,
        ctx: &NodeContext,
        store: &mut Store,
        out: &mut Outputs,
    ) -> Option<Result<(), HaltReason>> {
        let names = |member| store.state.as_view().has_alarm(etcd::AlarmType::Corrupt, member);
        let is_active = names(ctx.config.node_id) || names(NodeId(0));
        if is_active != self.own_alarm.is_some() {
            self.own_alarm = is_active.then_some(OwnAlarm { check_at: ctx.now, is_confirmed: false });
            self.round = None;
        }
        let Some(alarm) = self.own_alarm else { return Some(Ok(())) };
        if alarm.check_at == Instant::NEVER {
            return Some(Ok(()));
        } else if ctx.now < alarm.check_at {
            return None;
        }
        let SelfComparison { verdict, is_complete, has_quorum } = self.compare_itself(ctx, store, out)?;
        let is_confirmed = match verdict {
            Ok(()) => alarm.is_confirmed && !has_quorum,
            Err(HaltReason::Inconsistent { is_outvoted: false, .. }) => true,
            outvoted => return Some(outvoted),
        };
        let check_at = if is_complete { Instant::NEVER } else { ctx.now + HASH_REPLY_TIMEOUT };
        self.own_alarm = Some(OwnAlarm { check_at, is_confirmed });
        None
    }

    /// Advances the initial corruption check, which compares this member with all peers that reply in time. Returns
    /// `None` while it is running.
    pub(crate) fn compare_itself(
        &mut self,
        ctx: &NodeContext,
        store: &mut Store,
        out: &mut Outputs,
    ) -> Option<SelfComparison> {
        let view = store.state.as_view();
        if !can_compare(view) {
            return Some(SelfComparison { verdict: Ok(()), is_complete: true, has_quorum: true });
        }
        let round = self.round.get_or_insert_with(|| {
            store.hashes.request(HashRequester::Member(ctx.config.node_id), view.revision());
            HashRound::new(view.revision(), ctx.now, ctx.config.request_timeout())
        });
        // The first request or its reply is often lost, because the connections are not up yet.
        if round.poll_members(ctx, members(view), ctx.config.election_timeout, out) {
            return None;
        }
        let revision = round.revision;
        let replies = round.replies.len();
        let verdict = match round.finish(ctx.config.node_id, view, out) {
            CheckResult::Corrupt(corrupt) if corrupt.contains(&ctx.config.node_id) => {
                Err(HaltReason::Inconsistent { revision, is_outvoted: true })
            }
            CheckResult::Corrupt(corrupt) if corrupt == [NodeId(0)] => {
                Err(HaltReason::Inconsistent { revision, is_outvoted: false })
            }
            _ => Ok(()),
        };
        self.round = None;
        let count = members(view).count();
        Some(SelfComparison { verdict, is_complete: replies >= count, has_quorum: replies > count / 2 })
    }
}

/// The result of comparing this member with its peers.
pub(crate) struct SelfComparison {
    /// The reason to halt, if this member differs from a quorum or no quorum agrees.
    pub(crate) verdict: Result<(), HaltReason>,
    /// Whether all members have replied.
    is_complete: bool,
    /// Whether a quorum has replied.
    has_quorum: bool,
}

impl HashRound {
    fn new(revision: Revision, now: Instant, timeout: Duration) -> HashRound {
        HashRound { revision, wanted_by: None, replies: BTreeMap::new(), until: now + timeout, ask_at: now }
    }

    /// Requests the hashes of the `members` that have not replied, again after each `retry`. Returns whether to keep
    /// waiting for them. This member's own hash has no timeout, because nothing can be compared without it.
    fn poll_members(
        &mut self,
        ctx: &NodeContext,
        members: impl Iterator<Item = NodeId>,
        retry: Duration,
        out: &mut Outputs,
    ) -> bool {
        let silent: Vec<NodeId> = members.filter(|member| !self.replies.contains_key(member)).collect();
        if silent.is_empty() || ctx.now >= self.until && !silent.contains(&ctx.config.node_id) {
            return false;
        }
        if ctx.now >= self.ask_at {
            self.ask_at = ctx.now + retry;
            let request = HashRequest { revision: self.revision };
            let others = silent.into_iter().filter(|member| *member != ctx.config.node_id);
            others.for_each(|member| ctx.send_peer(member, Body::HashRequest(request), out));
        }
        true
    }

    /// Drops the replies of members that were removed during the check, and compares the others.
    fn finish(&mut self, own_id: NodeId, view: &StoreView, out: &mut Outputs) -> CheckResult {
        self.replies.retain(|replied, _| members(view).any(|member| member == *replied));
        let result = self.evaluate(own_id, members(view).count());
        out.activity.events.push(Event::Compared { check: "hash", is_complete: result != CheckResult::Open });
        result
    }

    /// Compares the hashes received so far, in a cluster of `members` members.
    fn evaluate(&self, own_id: NodeId, members: usize) -> CheckResult {
        let reference = self.replies.get(&own_id).filter(|reference| reference.compacted <= self.revision);
        let Some(reference) = reference else { return CheckResult::Open };
        let mut by_hash: BTreeMap<u32, Vec<NodeId>> = BTreeMap::new();
        for (member, reply) in self.replies.iter().filter(|(_, reply)| reply.compacted == reference.compacted) {
            by_hash.entry(reply.hash).or_default().push(*member);
        }
        if by_hash.len() == 1 {
            let is_all = by_hash.values().all(|alike| alike.len() == members);
            return if is_all { CheckResult::Agree } else { CheckResult::Open };
        }
        let quorum = by_hash.iter().find(|(_, alike)| alike.len() > members / 2).map(|(hash, _)| *hash);
        let Some(right) = quorum else { return CheckResult::Corrupt(vec![NodeId(0)]) };
        by_hash.remove(&right);
        CheckResult::Corrupt(by_hash.into_values().flatten().collect())
    }
}

/// Proposes a CORRUPT alarm for `member` in place of the attempt `before`, unless it is active.
fn propose_alarm(
    ctx: &NodeContext,
    clients: &mut Clients,
    store: &Store,
    member: NodeId,
    before: InternalProposal,
    out: &mut Outputs,
) -> InternalProposal {
    let alarm = etcd::AlarmType::Corrupt;
    if store.state.as_view().has_alarm(alarm, member) {
        return before;
    }
    let action = etcd::alarm_request::AlarmAction::Activate;
    let request = etcd::AlarmRequest { action: action.into(), member_id: member.0, alarm: alarm.into() };
    let header = Some(store.state.as_view().member_as_caller().header(0));
    let entry = etcd::InternalRaftRequest { header, alarm: Some(request), ..Default::default() };
    clients.queue_internal(ctx, before, entry, out)
}

fn members(view: &StoreView) -> impl Iterator<Item = NodeId> + '_ {
    view.members().map(|member| NodeId(member.id))
}

/// Returns whether there are other members, and the cluster version supports hash requests.
fn can_compare(view: &StoreView) -> bool {
    members(view).nth(1).is_some() && view.version() >= HASH_EXCHANGE_SINCE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_differs_from_a_quorum_is_corrupt_and_one_that_has_compacted_is_skipped() {
        let reply = |(compacted, hash)| HashReply { revision: 9, compacted, hash };
        let evaluate = |replies: &[(i64, u32)], members| {
            let replies = replies.iter().enumerate().map(|(at, replies)| (NodeId(at as u64 + 1), reply(*replies)));
            let round =
                HashRound { replies: replies.collect(), ..HashRound::new(9, Instant::default(), HASH_REPLY_TIMEOUT) };
            round.evaluate(NodeId(1), members)
        };
        let corrupt = |members: &[u64]| CheckResult::Corrupt(members.iter().copied().map(NodeId).collect());
        assert_eq!(evaluate(&[(3, 7), (3, 7), (3, 7)], 3), CheckResult::Agree);
        assert_eq!(evaluate(&[(3, 7), (3, 7)], 3), CheckResult::Open, "one was silent");
        assert_eq!(evaluate(&[(3, 7), (3, 7), (5, 1)], 3), CheckResult::Open, "one has another history");
        assert_eq!(evaluate(&[(3, 7), (3, 7), (3, 1)], 3), corrupt(&[3]));
        assert_eq!(evaluate(&[(3, 7), (3, 1), (3, 1)], 3), corrupt(&[1]), "also if it leads");
        assert_eq!(evaluate(&[(3, 7), (3, 1), (3, 2), (3, 7), (3, 7)], 5), corrupt(&[2, 3]));
        assert_eq!(evaluate(&[(3, 7), (3, 1)], 3), corrupt(&[0]), "two of three are a quorum only if they agree");
        assert_eq!(evaluate(&[(3, 7), (3, 7), (3, 1), (3, 1)], 4), corrupt(&[0]));
        assert_eq!(evaluate(&[(10, 0), (10, 0), (10, 0)], 3), CheckResult::Open, "it is gone everywhere");
    }
}
