//! Membership changes (contract, section 1.4). A client may ask any member, which proposes the change. The leader
//! checks that it is safe, since only the leader knows which members are reachable and caught up, and appends one
//! change at a time.
//!
//! Checks that depend only on the member list, such as whether a member exists, are made when the change is applied,
//! and so have the same result on all members.
//!
//! # Before the members have agreed on a version
//!
//! Membership changes need a minimum cluster version, which is reached only after every member has reported that it
//! supports it. An initial member that never started, or died early, would block this forever. So one change is allowed
//! in any version: removing a member that the leader cannot reach, provided that all reachable members support
//! membership changes. This is safe whichever version the unreachable members run:
//!
//! - Every released version can decode this entry, and changes the member list and the voters in the same way. So no
//!   member receives an unknown entry, not even one that is unreachable now and remains a member.
//! - The version is raised after all remaining members have reported, so that entry follows the removal in the log. If
//!   the removed member still receives it, from a leader that has not applied the removal yet, it reads its own removal
//!   first.
//! - If the removed member returns later, with an older binary or with its old log, its peers reject it, because it is
//!   not a member or its version is too old. It has no majority without them.
//!
//! A leader that runs an older binary would misinterpret a change, so none is forwarded to it.

use crate::config::MEMBERS_CHANGE_SINCE;
use crate::contract::{Status, validate};
use crate::effect::Outputs;
use crate::node::clients::Clients;
use crate::node::context::{NodeContext, request_id};
use crate::node::log::{Log, ProposeError};
use crate::node::member::Member;
use crate::node::peers::Peers;
use crate::node::store::Store;
use crate::proto::etcdserverpb as pb;
use crate::seed;
use crate::state_machine::{MemberAction, MemberAttributes, MemberChange, StoreView};
use crate::time::Instant;
use crate::types::{CallId, NodeId};

/// The PRNG stream for member IDs.
const MEMBER: u64 = 0x3e;

/// The number of election timeouts within which a new or fully upgraded cluster agrees on its version.
pub(super) const AGREED_WITHIN_ELECTION_TIMEOUTS: u32 = 3;

/// A membership change that waits until the cluster version supports such changes.
pub(super) struct DeferredMemberChange {
    call: CallId,
    node_id: NodeId,
    action: MemberAction,
    until: Instant,
}

/// The percentage of the leader's log that a learner must have before it can be promoted.
const LEARNER_READY_PERCENT: u128 = 90;

impl Member {
    /// Serves MemberAdd: queues a proposal to add a voter or a learner.
    pub(super) fn add_member(&mut self, call: CallId, request: pb::MemberAddRequest, out: &mut Outputs) {
        let pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner, id } = request;
        let attributes = MemberAttributes { peer_urls, ..MemberAttributes::default() };
        let action = if is_learner { MemberAction::AddLearner } else { MemberAction::AddVoter };
        // Whoever serves clients has chosen an id.
        let id = if id == 0 { self.draw_member_id(call) } else { NodeId(id) };
        self.queue_member_change(call, id, action(attributes), out);
    }

    /// Serves MemberRemove: queues a proposal to remove a member.
    pub(super) fn remove_member(&mut self, call: CallId, request: pb::MemberRemoveRequest, out: &mut Outputs) {
        self.queue_member_change(call, NodeId(request.id), MemberAction::Remove, out);
    }

    /// Serves MemberPromote: queues a proposal to make a learner a voter.
    pub(super) fn promote_member(&mut self, call: CallId, request: pb::MemberPromoteRequest, out: &mut Outputs) {
        self.queue_member_change(call, NodeId(request.id), MemberAction::Promote, out);
    }

    fn draw_member_id(&self, call: CallId) -> NodeId {
        let key = [self.ctx.config.node_id.0, self.ctx.boot, MEMBER, call.0];
        NodeId(seed::draw(self.ctx.config.seed, &key) | 1)
    }

    fn queue_member_change(&mut self, call: CallId, node_id: NodeId, action: MemberAction, out: &mut Outputs) {
        if node_id == NodeId(0) {
            return self.clients.reply(call, Err(Status::MemberNotFound), out);
        }
        let grows = matches!(action, MemberAction::AddVoter(_) | MemberAction::AddLearner(_));
        if grows && self.is_too_isolated_to_add() {
            // Who leads would say so, and would be waited for in vain.
            return self.clients.reply(call, Err(Status::Unhealthy), out);
        }
        if self.store.state.as_view().version() < MEMBERS_CHANGE_SINCE {
            // A leader of an older version would take it for something else.
            let until = self.ctx.now + self.ctx.config.election_timeout * AGREED_WITHIN_ELECTION_TIMEOUTS;
            return self.deferred_member_changes.push(DeferredMemberChange { call, node_id, action, until });
        }
        self.insert_change(call, node_id, action, out);
    }

    /// Returns whether the strict check fails at once: there is no leader, and no connection to a quorum of voters.
    pub(super) fn is_too_isolated_to_add(&self) -> bool {
        let leader = self.log.consensus.soft_state().leader;
        let voters = &self.log.consensus.applied().conf_state.voters;
        let own_id = self.ctx.config.node_id;
        let is_reached = |id: &&NodeId| **id == own_id || self.clients.timeout_causes.is_connected(**id);
        self.ctx.config.strict_reconfiguration
            && leader == NodeId(0)
            && voters.iter().filter(is_reached).count() < quorum(voters.len())
    }

    fn insert_change(&mut self, call: CallId, node_id: NodeId, action: MemberAction, out: &mut Outputs) {
        let sequence = self.clients.proposals.next_sequence();
        let id = request_id(self.ctx.boot, sequence);
        let caller = self.clients.identify(&self.store, call);
        let data = MemberChange { proposer: self.ctx.config.node_id, id, node_id, action, caller }.encode();
        match validate::check_size(data.len(), &validate::Limits::of(&self.ctx.config)) {
            Ok(()) => self.clients.proposals.insert_change(sequence, Some(call), data),
            Err(status) => self.clients.reply(call, Err(status), out),
        }
    }

    /// Queues the deferred membership changes if the cluster version now supports them. A change that has timed out
    /// fails, except for a removal, which is proposed anyway.
    pub(super) fn retry_deferred_member_changes(&mut self, out: &mut Outputs) {
        let can = self.store.state.as_view().version() >= MEMBERS_CHANGE_SINCE;
        for deferred in std::mem::take(&mut self.deferred_member_changes) {
            if can {
                self.queue_member_change(deferred.call, deferred.node_id, deferred.action, out);
            } else if deferred.until <= self.ctx.now && deferred.action == MemberAction::Remove {
                self.insert_change(deferred.call, deferred.node_id, deferred.action, out);
            } else if deferred.until <= self.ctx.now {
                self.clients.reply(deferred.call, Err(Status::NotCapable), out);
            } else {
                self.deferred_member_changes.push(deferred);
            }
        }
    }

    /// On an auto-promoting learner, proposes its own promotion. It is repeated until the leader accepts it.
    pub(super) fn request_own_promotion(&mut self) {
        let NodeContext { config, is_stopping, .. } = &self.ctx;
        let leader = self.log.consensus.soft_state().leader;
        let wants_promotion =
            config.seeks_promotion && !is_stopping && self.log.consensus.is_learner() && leader != NodeId(0);
        if !wants_promotion || self.clients.is_under_way(&self.ctx, self.promotion) {
            return;
        }
        let (proposer, action) = (config.node_id, MemberAction::Promote);
        let caller = self.store.state.as_view().member_as_caller();
        let change = MemberChange { proposer, id: 0, node_id: proposer, action, caller };
        self.promotion = self.clients.queue_internal_change(&self.ctx, self.promotion, change);
    }
}

impl Clients {
    /// Appends a membership change to the log if this member is the leader and the change is safe. A leader that is
    /// asked to remove itself transfers leadership instead, and its successor makes the change.
    pub(crate) fn try_change(
        &self,
        ctx: &NodeContext,
        log: &mut Log,
        store: &Store,
        peers: &Peers,
        (data, is_strict): (&bytes::Bytes, bool),
    ) -> Result<(), ProposeError> {
        if !log.consensus.is_leader() || ctx.is_stopping {
            return Err(ProposeError::NotLeader);
        }
        let view = store.state.as_view();
        let change = MemberChange::decode(data).map_err(|_| ProposeError::Rejected(Status::NotCapable))?;
        if !log.consensus.may_change() {
            return Err(ProposeError::Later);
        }
        let check = ChangeCheck { ctx, log, view, peers, clients: self, is_strict };
        if view.version() < MEMBERS_CHANGE_SINCE {
            check.check_before_version_agreed(&change)?;
        }
        check.check_quorum_safety(&change)?;
        let is_alone = log.consensus.applied().conf_state.is_alone();
        if change.action == MemberAction::Remove && change.node_id == ctx.config.node_id && !is_alone {
            // The next leader removes this one: it can tell the others that it is done.
            if let Some(successor) = log.best_successor() {
                log.consensus.transfer_leadership(successor);
            }
            return Err(ProposeError::Later);
        }
        log.try_change(data)
    }
}

/// The state on which a leader checks whether a membership change is safe.
struct ChangeCheck<'a> {
    ctx: &'a NodeContext,
    log: &'a Log,
    view: &'a StoreView,
    peers: &'a Peers,
    clients: &'a Clients,
    /// Whether the member that received the request has strict reconfiguration checks enabled.
    is_strict: bool,
}

impl ChangeCheck<'_> {
    /// Checks a change before the cluster version supports changes. Only an unreachable member may be removed then.
    fn check_before_version_agreed(&self, change: &MemberChange) -> Result<(), ProposeError> {
        if self.is_new_leader() {
            return Err(ProposeError::Later);
        }
        let is_silent = change.node_id != self.ctx.config.node_id && !self.is_heard(change.node_id);
        let NodeContext { config, now, .. } = self.ctx;
        let ids = self.view.members().map(|member| NodeId(member.id));
        let mut versions = ids.filter_map(|id| self.peers.version_of(id, *now, config.election_timeout));
        let is_sound = is_silent && versions.all(|version| version >= MEMBERS_CHANGE_SINCE);
        reject_if(change.action != MemberAction::Remove || !is_sound, Status::NotCapable)
    }

    fn check_quorum_safety(&self, change: &MemberChange) -> Result<(), ProposeError> {
        let member = self.view.members().find(|member| member.id == change.node_id.0);
        match (&change.action, member) {
            (MemberAction::AddLearner(_), _) => {
                self.may_grow()?;
                let learners = self.view.members().filter(|member| member.is_learner).count();
                reject_if(learners >= self.ctx.config.learners_max, Status::TooManyLearners)
            }
            (MemberAction::AddVoter(_), _) => {
                let (started, voters) = self.started(None);
                // One may become two: nobody could ever join otherwise.
                let is_second = voters == 1 && started == 1;
                let lacks_quorum = self.is_strict && !is_second && started < quorum(voters + 1);
                reject_if(lacks_quorum, Status::NotEnoughStarted)?;
                self.may_grow()
            }
            (MemberAction::Promote, Some(learner)) if learner.is_learner => {
                let (matched, _) = self.log.consensus.matched(change.node_id).unwrap_or_default();
                let is_behind =
                    u128::from(matched.0) * 100 < u128::from(self.log.consensus.last().0) * LEARNER_READY_PERCENT;
                reject_if(is_behind, Status::LearnerNotReady)?;
                let (started, voters) = self.started(None);
                reject_if(self.is_strict && started + 1 < quorum(voters + 1), Status::NotEnoughStarted)?;
                self.may_promote(change.node_id)
            }
            (MemberAction::Remove, Some(member)) if !member.is_learner && self.is_strict => {
                self.may_remove(change.node_id)
            }
            _ => Ok(()),
        }
    }

    /// Checks that the connected voters remain a quorum even if the new member never starts.
    fn may_grow(&self) -> Result<(), ProposeError> {
        let voters = self.voters().count();
        if !self.is_strict || voters == 1 {
            return Ok(());
        }
        self.unhealthy_if(self.connected(None) < quorum(voters + 1))
    }

    /// Checks that the reachable voters are still a quorum once `learner` is one of the voters. A learner that has
    /// died keeps its match index, so being caught up does not show that it can vote.
    fn may_promote(&self, learner: NodeId) -> Result<(), ProposeError> {
        let voters = || self.voters().map(|member| NodeId(member.id)).chain([learner]);
        let lacks_quorum = self.is_strict && self.reachable(voters()) < quorum(voters().count());
        if lacks_quorum && self.is_new_leader() {
            return Err(ProposeError::Later);
        }
        reject_if(lacks_quorum, if self.is_active(learner) { Status::Unhealthy } else { Status::LearnerNotReady })
    }

    fn may_remove(&self, leaving: NodeId) -> Result<(), ProposeError> {
        let (started, voters) = self.started(Some(leaving));
        reject_if(started < quorum(voters), Status::NotEnoughStarted)?;
        if leaving != self.ctx.config.node_id && !self.is_active(leaving) {
            // It may only be partitioned, and return to commit its removal while another voter is down for good.
            let remaining = self.voters().map(|member| NodeId(member.id)).filter(|id| *id != leaving);
            return self.unhealthy_if(self.reachable(remaining) < quorum(voters));
        }
        self.unhealthy_if(self.connected(Some(leaving)) < quorum(voters))
    }

    /// Returns whether this leader was elected too recently to know which members are reachable.
    fn is_new_leader(&self) -> bool {
        let began = self.clients.timeout_causes.leads_since();
        began.is_some_and(|began| self.ctx.now - began < self.ctx.config.election_timeout)
    }

    fn unhealthy_if(&self, is_unhealthy: bool) -> Result<(), ProposeError> {
        if is_unhealthy && self.is_new_leader() {
            return Err(ProposeError::Later);
        }
        reject_if(is_unhealthy, Status::Unhealthy)
    }

    fn voters(&self) -> impl Iterator<Item = &pb::Member> {
        self.view.members().filter(|member| !member.is_learner)
    }

    /// Returns the number of voters that have ever started, and the number of all voters, excluding `without`.
    fn started(&self, without: Option<NodeId>) -> (usize, usize) {
        let others = || self.voters().filter(|member| without != Some(NodeId(member.id)));
        (others().filter(|member| !member.name.is_empty()).count(), others().count())
    }

    /// Returns the number of voters that have been connected for long enough, excluding `without`.
    fn connected(&self, without: Option<NodeId>) -> usize {
        let ids = self.voters().map(|member| NodeId(member.id)).filter(|id| without != Some(*id));
        ids.filter(|id| self.is_connected(*id)).count()
    }

    fn is_heard(&self, member: NodeId) -> bool {
        let NodeContext { config, now, .. } = self.ctx;
        self.peers.version_of(member, *now, config.election_timeout).is_some()
    }

    /// Returns whether `member` was heard recently and can take part: a rejected peer neither votes nor acknowledges.
    fn is_active(&self, member: NodeId) -> bool {
        self.peers.is_active(member, self.ctx.now, self.ctx.config.election_timeout) && self.has_caught_up(member)
    }

    /// Returns whether `member` has acknowledged an entry of this term that is still in the leader's log. Otherwise
    /// it may be repairing its log: it answers heartbeats, but would not vote.
    fn has_caught_up(&self, member: NodeId) -> bool {
        let consensus = &self.log.consensus;
        let (matched, _) = consensus.matched(member).unwrap_or_default();
        matched.0 > 0 && consensus.term_of(matched) == Some(consensus.soft_state().term)
    }

    /// Returns how many of `members` are this leader or an active peer.
    fn reachable(&self, members: impl Iterator<Item = NodeId>) -> usize {
        members.filter(|id| *id == self.ctx.config.node_id || self.is_active(*id)).count()
    }

    fn is_connected(&self, member: NodeId) -> bool {
        let NodeContext { config, now, .. } = self.ctx;
        let is_linked = self.clients.timeout_causes.is_connected_for(member, config.healthy_after, *now);
        member == config.node_id || self.is_active(member) && is_linked
    }
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

fn reject_if(is_rejected: bool, status: Status) -> Result<(), ProposeError> {
    if is_rejected { Err(ProposeError::Rejected(status)) } else { Ok(()) }
}
