//! Raft configuration changes: single-member changes, one at a time, as in etcd.
//!
//! A change takes effect when it is applied, not when it is appended. Quorums of adjacent configurations always
//! overlap, so it suffices that no member decides anything in a configuration that is two changes old:
//!
//! - The leader proposes a change only after it has applied the previous one and committed an entry of its own term. So
//!   a member that has a change in its log knows that the previous change is committed.
//! - A member does not campaign while it has a committed change that it has not applied (raft-rs enforces this).

use bytes::Bytes;
use raft::eraftpb::{self, ConfChangeType, EntryType, MessageType};

use super::{Consensus, convert};
use crate::log::ConfState;
use crate::types::NodeId;

impl Consensus {
    /// Returns whether a conf change may be proposed now. raft-rs would replace a premature one with an empty entry.
    pub(crate) fn may_change(&self) -> bool {
        let is_free = self.installing.is_none() && !self.is_transferring_leadership();
        is_free && self.leads_with_commit() && !self.raw.raft.has_pending_conf()
    }

    /// Proposes a `ConfChange`, given in etcd's encoding.
    ///
    /// # Panics
    /// Panics unless [`Consensus::may_change`] is true.
    pub(crate) fn propose_change(&mut self, data: &Bytes) {
        assert!(self.may_change(), "one change at a time");
        self.append_proposed();
        let mut entry = eraftpb::Entry { data: convert::conf_change_from_etcd(data), ..Default::default() };
        entry.set_entry_type(EntryType::EntryConfChange);
        let mut proposal = eraftpb::Message { from: self.node.0, entries: vec![entry], ..Default::default() };
        proposal.set_msg_type(MessageType::MsgPropose);
        self.raw.raft.step(proposal).expect("a leader accepts every proposal unless it is transferring");
        assert!(self.raw.raft.has_pending_conf(), "raft-rs took the change");
        self.fix_election_timeout();
    }

    /// Adopts the configuration after a committed conf change, which concerns one member or leaves a joint
    /// configuration. A leader that is no longer a voter steps down.
    pub(crate) fn reconfigure(&mut self, conf: &ConfState) {
        let before = &self.applied().conf_state;
        assert!(!before.voters.is_empty(), "a member without voters applies no change");
        let role = |conf: &ConfState, id: &NodeId| match (conf.voters.contains(id), conf.learners.contains(id)) {
            (true, _) => ConfChangeType::AddNode,
            (false, true) => ConfChangeType::AddLearnerNode,
            (false, false) => ConfChangeType::RemoveNode,
        };
        let members = [before, conf].into_iter().flat_map(|conf| conf.voters.iter().chain(&conf.learners));
        let changed = members.copied().find(|id| role(before, id) != role(conf, id));
        let applied = match changed {
            Some(id) => {
                let change_type = role(conf, &id) as i32;
                self.raw.apply_conf_change(&eraftpb::ConfChange { change_type, node_id: id.0, ..Default::default() })
            }
            None if before.voters_outgoing.is_empty() => return,
            None => self.raw.apply_conf_change(&eraftpb::ConfChangeV2::default()),
        };
        let conf_state = applied.expect("the state machine keeps a voter");
        let conf_state = convert::conf_state_from_raft(&conf_state);
        assert_eq!(conf_state, *conf, "members change one at a time");
        let votes = conf_state.voters.contains(&self.node);
        self.raw.mut_store().reconfigured(conf_state);
        if self.is_leader() && !votes {
            // raft-rs would remain leader without a `Progress` of its own, and panic at its next write.
            self.step_down();
        }
        self.fix_election_timeout();
    }
}
