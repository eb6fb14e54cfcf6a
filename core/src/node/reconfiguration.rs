//! Changes of the members (contract, section 1.4). A client asks any member, which proposes the change; the leader
//! judges it, since it knows whom it hears and how far they are, and takes one at a time.
//!
//! What depends on the list of members alone, such as whether somebody belongs to it, is judged where the change is
//! applied: on all members alike.
//!
//! # Before the members have agreed on a version
//!
//! Changes take a version of the cluster that it has when all its members have been heard to know it. A founder that
//! never came, or died before, would hold it up for ever. So one change is possible in any version: to remove a member
//! that the leader does not hear, if all that it does hear know changes. That is sound whatever program the silent ones
//! have:
//!
//! - every released version reads this entry, and changes list and votes by it alike. So nobody gets an entry that it
//!   does not know, also not one that is silent now and stays a member;
//! - the version rises when all that are left have been heard, and stands behind the removal in the log. If the removed
//!   member gets it all the same, from a leader that has not applied the removal yet, it has read before that it is a
//!   member no more;
//! - if it comes back later, with an older program or with the log that it had, nobody listens to it: it is no member,
//!   or its version is too old. And without the others it has no majority.
//!
//! A leader of an older program would take a change for something else, so it is asked for none.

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

/// What the draw of a member's id is for.
const MEMBER: u64 = 0x3e;

/// The members of a new cluster, or one of which all have been upgraded, agree on its version within so many election
/// timeouts.
pub(super) const AGREED_WITHIN_ELECTION_TIMEOUTS: u32 = 3;

/// A change that waits for the cluster to have a version in which its members can change.
pub(super) struct DeferredMemberChange {
    call: CallId,
    node_id: NodeId,
    action: MemberAction,
    until: Instant,
}

/// A learner may be promoted when it has this much of the leader's log, in percent.
const LEARNER_READY_PERCENT: u128 = 90;

impl Member {
    /// Somebody is to join.
    pub(super) fn add_member(&mut self, call: CallId, request: pb::MemberAddRequest, out: &mut Outputs) {
        let pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner, id } = request;
        let attributes = MemberAttributes { peer_urls, ..MemberAttributes::default() };
        let action = if is_learner { MemberAction::AddLearner } else { MemberAction::AddVoter };
        // Whoever serves clients has chosen an id.
        let id = if id == 0 { self.draw_member_id(call) } else { NodeId(id) };
        self.queue_member_change(call, id, action(attributes), out);
    }

    /// Somebody is to leave.
    pub(super) fn remove_member(&mut self, call: CallId, request: pb::MemberRemoveRequest, out: &mut Outputs) {
        self.queue_member_change(call, NodeId(request.id), MemberAction::Remove, out);
    }

    /// A learner is to vote.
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
        if grows && self.ctx.config.strict_reconfiguration && self.is_cut_off() {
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

    /// Whether nobody leads, and this member is not connected to enough others to change that.
    fn is_cut_off(&self) -> bool {
        let leader = self.log.consensus.soft_state().leader;
        let voters = &self.log.consensus.applied().conf_state.voters;
        let own_id = self.ctx.config.node_id;
        let is_reached = |id: &&NodeId| **id == own_id || self.clients.timeout_causes.is_connected(**id);
        leader == NodeId(0) && voters.iter().filter(is_reached).count() < quorum(voters.len())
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

    /// Proposes the changes that came too early, or gives them up.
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

    /// A learner that is to be promoted as soon as it may be asks for that itself, again and again.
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
    /// Takes a change of the members for the log, if this member leads and finds it safe.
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
            if let Some(successor) = log.consensus.best_successor() {
                log.consensus.transfer_leadership(successor);
            }
            return Err(ProposeError::Later);
        }
        log.try_change(data)
    }
}

/// What a leader looks at.
struct ChangeCheck<'a> {
    ctx: &'a NodeContext,
    log: &'a Log,
    view: &'a StoreView,
    peers: &'a Peers,
    clients: &'a Clients,
    /// Whether the member that was asked wants strict checks.
    is_strict: bool,
}

impl ChangeCheck<'_> {
    /// Before all members are known to know changes, only one that is silent may be removed.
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
                reject_if(self.is_strict && started + 1 < quorum(voters + 1), Status::NotEnoughStarted)
            }
            (MemberAction::Remove, Some(member)) if !member.is_learner && self.is_strict => {
                self.may_remove(change.node_id)
            }
            _ => Ok(()),
        }
    }

    /// Whether those that are connected are a quorum even if the new member never starts.
    fn may_grow(&self) -> Result<(), ProposeError> {
        let voters = self.voters().count();
        if !self.is_strict || voters == 1 {
            return Ok(());
        }
        self.unhealthy_if(self.connected(None) < quorum(voters + 1))
    }

    fn may_remove(&self, leaving: NodeId) -> Result<(), ProposeError> {
        let (started, voters) = self.started(Some(leaving));
        reject_if(started < quorum(voters), Status::NotEnoughStarted)?;
        if leaving != self.ctx.config.node_id && !self.is_heard(leaving) {
            // Whoever is down is no loss.
            return Ok(());
        }
        self.unhealthy_if(self.connected(Some(leaving)) < quorum(voters))
    }

    /// Whether this member has to hear the others first.
    fn is_new_leader(&self) -> bool {
        let began = self.clients.timeout_causes.elected_at();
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

    /// How many voters have ever started, and how many there are, but for one.
    fn started(&self, without: Option<NodeId>) -> (usize, usize) {
        let others = || self.voters().filter(|member| without != Some(NodeId(member.id)));
        (others().filter(|member| !member.name.is_empty()).count(), others().count())
    }

    /// How many voters have been connected for a while, but for one.
    fn connected(&self, without: Option<NodeId>) -> usize {
        let ids = self.voters().map(|member| NodeId(member.id)).filter(|id| without != Some(*id));
        ids.filter(|id| self.is_connected(*id)).count()
    }

    fn is_heard(&self, member: NodeId) -> bool {
        let NodeContext { config, now, .. } = self.ctx;
        self.peers.version_of(member, *now, config.election_timeout).is_some()
    }

    fn is_connected(&self, member: NodeId) -> bool {
        let NodeContext { config, now, .. } = self.ctx;
        let is_linked = self.clients.timeout_causes.is_connected_for(member, config.healthy_after, *now);
        member == config.node_id || self.is_heard(member) && is_linked
    }
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

fn reject_if(is_rejected: bool, status: Status) -> Result<(), ProposeError> {
    if is_rejected { Err(ProposeError::Rejected(status)) } else { Ok(()) }
}
