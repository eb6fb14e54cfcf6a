//! Raft configuration changes: single-member changes, one at a time, as in etcd.
//!
//! A change takes effect when it is applied, not when it is appended. Quorums of adjacent configurations always
//! overlap, so it suffices that no member decides anything in a configuration that is two changes old:
//!
//! - The leader proposes a change only after it has applied the previous one and committed an entry of its own term. So
//!   a member that has a change in its log knows that the previous change is committed.
//! - A member does not campaign while it has a committed change that it has not applied (raft-rs enforces this).

use bytes::Bytes;
use raft::eraftpb::{self, EntryType, MessageType};

use super::{Consensus, convert};
use crate::log::{Entry, EntryKind};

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

    /// Applies a committed conf change that the state machine has accepted. A leader that is no longer a voter steps
    /// down.
    pub(crate) fn apply_conf_change(&mut self, entry: &Entry) {
        let applied = match entry.kind {
            EntryKind::Normal => return,
            EntryKind::ConfChange => match convert::to_raft_conf_change(&entry.data) {
                Some(change) => self.raw.apply_conf_change(&change),
                None => return,
            },
            EntryKind::ConfChangeV2 => match convert::read::<eraftpb::ConfChangeV2>(&entry.data) {
                Ok(change) => self.raw.apply_conf_change(&change),
                Err(_) => return,
            },
        };
        assert!(!self.applied().conf_state.voters.is_empty(), "a member without voters applies no change");
        let Ok(conf_state) = applied else { return };
        let conf_state = convert::conf_state_from_raft(&conf_state);
        let votes = conf_state.voters.contains(&self.node);
        self.raw.mut_store().reconfigured(conf_state);
        if self.is_leader() && !votes {
            // raft-rs would remain leader without a `Progress` of its own, and panic at its next write.
            self.step_down();
        }
        self.fix_election_timeout();
    }
}
