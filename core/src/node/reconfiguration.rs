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
use crate::node::context::{Own, request_id};
use crate::node::log::{Log, Unproposed};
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
pub(super) struct EarlyChange {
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
        let place = [self.own.config.node_id.0, self.own.boot, MEMBER, call.0];
        NodeId(seed::draw(self.own.config.seed, &place) | 1)
    }

    fn queue_member_change(&mut self, call: CallId, node_id: NodeId, action: MemberAction, out: &mut Outputs) {
        if node_id == NodeId(0) {
            return self.clients.reply(call, Err(Status::MemberNotFound), out);
        }
        let grows = matches!(action, MemberAction::AddVoter(_) | MemberAction::AddLearner(_));
        if grows && self.own.config.strict_reconfiguration && self.is_cut_off() {
            // Who leads would say so, and would be waited for in vain.
            return self.clients.reply(call, Err(Status::Unhealthy), out);
        }
        if self.store.state.as_view().version() < MEMBERS_CHANGE_SINCE {
            // A leader of an older version would take it for something else.
            let until = self.own.now + self.own.config.election_timeout * AGREED_WITHIN_ELECTION_TIMEOUTS;
            return self.early_changes.push(EarlyChange { call, node_id, action, until });
        }
        self.insert_change(call, node_id, action, out);
    }

    /// Whether nobody leads, and this member is not connected to enough others to change that.
    fn is_cut_off(&self) -> bool {
        let leader = self.log.consensus.soft_state().leader;
        let voters = &self.log.consensus.applied().conf_state.voters;
        let own = self.own.config.node_id;
        let is_reached = |id: &&NodeId| **id == own || self.clients.causes.is_connected(**id);
        leader == NodeId(0) && voters.iter().filter(is_reached).count() < quorum(voters.len())
    }

    fn insert_change(&mut self, call: CallId, node_id: NodeId, action: MemberAction, out: &mut Outputs) {
        let sequence = self.clients.proposals.next_sequence();
        let id = request_id(self.own.boot, sequence);
        let caller = self.clients.identify(&self.store, call);
        let data = MemberChange { proposer: self.own.config.node_id, id, node_id, action, caller }.encode();
        match validate::check_size(data.len(), &validate::Limits::of(&self.own.config)) {
            Ok(()) => self.clients.proposals.insert_change(sequence, Some(call), data),
            Err(status) => self.clients.reply(call, Err(status), out),
        }
    }

    /// Proposes the changes that came too early, or gives them up.
    pub(super) fn propose_early_changes(&mut self, out: &mut Outputs) {
        let can = self.store.state.as_view().version() >= MEMBERS_CHANGE_SINCE;
        for early in std::mem::take(&mut self.early_changes) {
            if can {
                self.queue_member_change(early.call, early.node_id, early.action, out);
            } else if early.until <= self.own.now && early.action == MemberAction::Remove {
                self.insert_change(early.call, early.node_id, early.action, out);
            } else if early.until <= self.own.now {
                self.clients.reply(early.call, Err(Status::NotCapable), out);
            } else {
                self.early_changes.push(early);
            }
        }
    }

    /// A learner that is to be promoted as soon as it may be asks for that itself, again and again.
    pub(super) fn seek_promotion(&mut self) {
        let Own { config, is_stopping, .. } = &self.own;
        let leader = self.log.consensus.soft_state().leader;
        let wants = config.seeks_promotion && !is_stopping && self.log.consensus.learns() && leader != NodeId(0);
        if !wants || self.clients.is_under_way(&self.own, self.promotion) {
            return;
        }
        let (proposer, action) = (config.node_id, MemberAction::Promote);
        let caller = self.store.state.as_view().member_as_caller();
        let change = MemberChange { proposer, id: 0, node_id: proposer, action, caller };
        self.promotion = self.clients.queue_internal_change(&self.own, self.promotion, change);
    }
}

impl Clients {
    /// Takes a change of the members for the log, if this member leads and finds it safe.
    pub(crate) fn try_change(
        &self,
        own: &Own,
        log: &mut Log,
        store: &Store,
        peers: &Peers,
        (data, is_strict): (&bytes::Bytes, bool),
    ) -> Result<(), Unproposed> {
        if !log.consensus.is_leader() || own.is_stopping {
            return Err(Unproposed::NotLeader);
        }
        let view = store.state.as_view();
        let change = MemberChange::decode(data).map_err(|_| Unproposed::Unfit(Status::NotCapable))?;
        if !log.consensus.may_change() {
            return Err(Unproposed::Later);
        }
        let judge = Judge { own, log, view, peers, clients: self, is_strict };
        if view.version() < MEMBERS_CHANGE_SINCE {
            judge.judge_early(&change)?;
        }
        judge.judge(&change)?;
        let is_alone = log.consensus.applied().conf_state.is_alone();
        if change.action == MemberAction::Remove && change.node_id == own.config.node_id && !is_alone {
            // The next leader removes this one: it can tell the others that it is done.
            if let Some(successor) = log.consensus.best_successor() {
                log.consensus.transfer(successor);
            }
            return Err(Unproposed::Later);
        }
        log.try_change(data)
    }
}

/// What a leader looks at.
struct Judge<'a> {
    own: &'a Own,
    log: &'a Log,
    view: &'a StoreView,
    peers: &'a Peers,
    clients: &'a Clients,
    /// Whether the member that was asked wants strict checks.
    is_strict: bool,
}

impl Judge<'_> {
    /// Before all members are known to know changes, only one that is silent may be removed.
    fn judge_early(&self, change: &MemberChange) -> Result<(), Unproposed> {
        if self.leads_anew() {
            return Err(Unproposed::Later);
        }
        let is_silent = change.node_id != self.own.config.node_id && !self.is_heard(change.node_id);
        let Own { config, now, .. } = self.own;
        let ids = self.view.members().map(|member| NodeId(member.id));
        let mut versions = ids.filter_map(|id| self.peers.version_of(id, *now, config.election_timeout));
        let is_sound = is_silent && versions.all(|version| version >= MEMBERS_CHANGE_SINCE);
        unfit_if(change.action != MemberAction::Remove || !is_sound, Status::NotCapable)
    }

    fn judge(&self, change: &MemberChange) -> Result<(), Unproposed> {
        let member = self.view.members().find(|member| member.id == change.node_id.0);
        match (&change.action, member) {
            (MemberAction::AddLearner(_), _) => {
                self.may_grow()?;
                let learners = self.view.members().filter(|member| member.is_learner).count();
                unfit_if(learners >= self.own.config.learners_max, Status::TooManyLearners)
            }
            (MemberAction::AddVoter(_), _) => {
                let (started, voters) = self.started(None);
                // One may become two: nobody could ever join otherwise.
                let is_second = voters == 1 && started == 1;
                let lacks_quorum = self.is_strict && !is_second && started < quorum(voters + 1);
                unfit_if(lacks_quorum, Status::NotEnoughStarted)?;
                self.may_grow()
            }
            (MemberAction::Promote, Some(learner)) if learner.is_learner => {
                let (matched, _) = self.log.consensus.matched(change.node_id).unwrap_or_default();
                let is_behind =
                    u128::from(matched.0) * 100 < u128::from(self.log.consensus.last().0) * LEARNER_READY_PERCENT;
                unfit_if(is_behind, Status::LearnerNotReady)?;
                let (started, voters) = self.started(None);
                unfit_if(self.is_strict && started + 1 < quorum(voters + 1), Status::NotEnoughStarted)
            }
            (MemberAction::Remove, Some(member)) if !member.is_learner && self.is_strict => {
                self.may_remove(change.node_id)
            }
            _ => Ok(()),
        }
    }

    /// Whether those that are connected are a quorum even if the new member never starts.
    fn may_grow(&self) -> Result<(), Unproposed> {
        let voters = self.voters().count();
        if !self.is_strict || voters == 1 {
            return Ok(());
        }
        self.unhealthy_if(self.connected(None) < quorum(voters + 1))
    }

    fn may_remove(&self, leaving: NodeId) -> Result<(), Unproposed> {
        let (started, voters) = self.started(Some(leaving));
        unfit_if(started < quorum(voters), Status::NotEnoughStarted)?;
        if leaving != self.own.config.node_id && !self.is_heard(leaving) {
            // Whoever is down is no loss.
            return Ok(());
        }
        self.unhealthy_if(self.connected(Some(leaving)) < quorum(voters))
    }

    /// Whether this member has to hear the others first.
    fn leads_anew(&self) -> bool {
        let began = self.clients.causes.elected_at();
        began.is_some_and(|began| self.own.now - began < self.own.config.election_timeout)
    }

    fn unhealthy_if(&self, is_unhealthy: bool) -> Result<(), Unproposed> {
        if is_unhealthy && self.leads_anew() {
            return Err(Unproposed::Later);
        }
        unfit_if(is_unhealthy, Status::Unhealthy)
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
        let Own { config, now, .. } = self.own;
        self.peers.version_of(member, *now, config.election_timeout).is_some()
    }

    fn is_connected(&self, member: NodeId) -> bool {
        let Own { config, now, .. } = self.own;
        let is_linked = self.clients.causes.is_connected_for(member, config.healthy_after, *now);
        member == config.node_id || self.is_heard(member) && is_linked
    }
}

fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

fn unfit_if(is_unfit: bool, status: Status) -> Result<(), Unproposed> {
    if is_unfit { Err(Unproposed::Unfit(status)) } else { Ok(()) }
}
