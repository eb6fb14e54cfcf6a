//! The leader's checks that a membership change cannot cost the cluster its quorum (contract, section 1.4).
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
use crate::contract::Status;
use crate::node::clients::Clients;
use crate::node::context::NodeContext;
use crate::node::log::{Log, ProposeError};
use crate::node::peers::Peers;
use crate::node::store::Store;
use crate::proto::etcdserverpb as pb;
use crate::state_machine::{MemberAction, MemberChange, StoreView};
use crate::types::NodeId;
use crate::voters::quorum;

/// The percentage of the leader's log that a learner must have before it can enlarge the quorum.
const LEARNER_READY_PERCENT: u128 = 90;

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
            // The successor removes this member, because it can still tell the others that the removal is committed.
            log.transfer_to_next_successor(ctx);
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
        if change.action == MemberAction::Remove && is_sound {
            return Ok(());
        }
        // A follower with a faster disk may already have applied the entry that raises the version.
        let is_current = self.view.applied() >= self.log.consensus.commit();
        Err(if is_current { ProposeError::Rejected(Status::NotCapable) } else { ProposeError::Later })
    }

    fn check_quorum_safety(&self, change: &MemberChange) -> Result<(), ProposeError> {
        let member = self.view.members().find(|member| member.id == change.node_id.0);
        let raft_voters = &self.log.consensus.applied().conf_state.voters;
        match (&change.action, member) {
            (MemberAction::AddLearner(_), _) => {
                self.may_grow()?;
                let learners = self.view.members().filter(|member| member.is_learner).count();
                reject_if(learners >= self.ctx.config.learners_max, Status::TooManyLearners)
            }
            (MemberAction::AddVoter(_), _) => {
                let (started, voters) = self.started(None);
                // A single member may add a second voter, or its cluster could never grow.
                let is_second = voters == 1 && started == 1;
                let lacks_quorum = self.is_strict && !is_second && started < quorum(voters + 1);
                reject_if(lacks_quorum, Status::NotEnoughStarted)?;
                self.may_grow()
            }
            (MemberAction::Promote, Some(learner)) if learner.is_learner => {
                reject_if(self.is_behind(change.node_id), Status::LearnerNotReady)?;
                let (started, voters) = self.started(None);
                reject_if(self.is_strict && started + 1 < quorum(voters + 1), Status::NotEnoughStarted)?;
                self.may_promote(change.node_id)
            }
            (MemberAction::Remove, _) if self.is_strict && raft_voters.contains(&change.node_id) => {
                self.may_remove(change.node_id)
            }
            (MemberAction::Bind { .. }, Some(member)) if !member.is_learner => self.may_bind(change.node_id),
            (MemberAction::Unbind, _) if raft_voters.contains(&change.node_id) => {
                let remaining = raft_voters.iter().copied().filter(|id| *id != change.node_id);
                reject_if(self.reachable(remaining) < quorum(raft_voters.len() - 1), Status::Unhealthy)
            }
            _ => Ok(()),
        }
    }

    /// Checks that the reachable voters are still a quorum once `member` is one of them. If that does not enlarge the
    /// quorum, it need not have caught up: its vote can only help, and a repair of another voter may depend on it.
    fn may_bind(&self, member: NodeId) -> Result<(), ProposeError> {
        let voters = &self.log.consensus.applied().conf_state.voters;
        let has_caught_up = self.has_caught_up(member) && !self.is_behind(member);
        reject_if(!has_caught_up && quorum(voters.len() + 1) > quorum(voters.len()), Status::LearnerNotReady)?;
        let reachable = self.reachable(voters.iter().copied()) + usize::from(has_caught_up);
        reject_if(reachable < quorum(voters.len() + 1), Status::Unhealthy)
    }

    /// Returns whether `member` lacks too much of the log, or has stopped replicating for lack of memory.
    fn is_behind(&self, member: NodeId) -> bool {
        if self.log.may_be_short(self.ctx, member) {
            return true;
        }
        let (matched, _) = self.log.consensus.matched(member).unwrap_or_default();
        u128::from(matched.0) * 100 < u128::from(self.log.consensus.last().0) * LEARNER_READY_PERCENT
    }

    /// Checks that the connected voters remain a quorum even if the new member never starts.
    fn may_grow(&self) -> Result<(), ProposeError> {
        let voters = self.voters().count();
        if !self.is_strict || voters == 1 {
            return Ok(());
        }
        self.reject_if_unreachable(self.connected(None) < quorum(voters + 1), Status::Unhealthy)
    }

    /// Checks that the reachable voters are still a quorum once `learner` is one of the voters. A learner that has
    /// died keeps its match index, so being caught up does not show that it can vote.
    fn may_promote(&self, learner: NodeId) -> Result<(), ProposeError> {
        let voters = || self.voters().map(|member| NodeId(member.id)).chain([learner]);
        let lacks_quorum = self.is_strict && self.reachable(voters()) < quorum(voters().count());
        let status = if self.is_active(learner) { Status::Unhealthy } else { Status::LearnerNotReady };
        self.reject_if_unreachable(lacks_quorum, status)
    }

    fn may_remove(&self, leaving: NodeId) -> Result<(), ProposeError> {
        let (started, voters) = self.started(Some(leaving));
        reject_if(started < quorum(voters), Status::NotEnoughStarted)?;
        if leaving != self.ctx.config.node_id && !self.is_active(leaving) {
            // It may only be partitioned, and return to commit its removal while another voter is down for good.
            let remaining = self.voters().map(|member| NodeId(member.id)).filter(|id| *id != leaving);
            return self.reject_if_unreachable(self.reachable(remaining) < quorum(voters), Status::Unhealthy);
        }
        self.reject_if_unreachable(self.connected(Some(leaving)) < quorum(voters), Status::Unhealthy)
    }

    /// Returns whether this leader was elected too recently to know which members are reachable.
    fn is_new_leader(&self) -> bool {
        let began = self.clients.timeout_causes.leads_since();
        began.is_some_and(|began| self.ctx.now - began < self.ctx.config.election_timeout)
    }

    /// Rejects a change that `lacks_quorum` of reachable voters. A new leader cannot tell yet, and lets it wait.
    fn reject_if_unreachable(&self, lacks_quorum: bool, status: Status) -> Result<(), ProposeError> {
        if lacks_quorum && self.is_new_leader() {
            return Err(ProposeError::Later);
        }
        reject_if(lacks_quorum, status)
    }

    /// Returns the members that clients see as voters. etcd's errors depend on these, whether they are bound or not.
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

    /// Returns whether `member` was heard recently from a directory that counts, and has caught up.
    fn is_active(&self, member: NodeId) -> bool {
        let is_heard = self.peers.is_active(member, self.ctx.now, self.ctx.config.election_timeout);
        is_heard && self.log.consensus.counts(member) && self.has_caught_up(member)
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

fn reject_if(is_rejected: bool, status: Status) -> Result<(), ProposeError> {
    if is_rejected { Err(ProposeError::Rejected(status)) } else { Ok(()) }
}
