//! Changes of who votes: simple ones, one at a time, as etcd makes them.
//!
//! A change counts from the moment at which it is applied, not from that at which it stands in the log. Two quorums of
//! neighbouring configurations have a member in common, so it has to be seen to that nobody decides anything in a
//! configuration that is two changes old:
//!
//! - the leader proposes none before the one before it is applied, and none before something of its own term is
//!   committed. So whoever has a change in its log has heard that the one before it is committed;
//! - a member that has not applied a change of which it knows that it is committed does not campaign (raft-rs sees to
//!   that).

use bytes::Bytes;
use raft::eraftpb::{self, EntryType, MessageType};

use super::{Consensus, convert};
use crate::log::{Entry, EntryKind};

impl Consensus {
    /// Whether a change may be proposed now. raft-rs would put an empty entry in the place of one that comes too early.
    pub(crate) fn may_change(&self) -> bool {
        let is_free = self.installing.is_none() && !self.is_transferring_leadership();
        is_free && self.leads_with_commit() && !self.raw.raft.has_pending_conf()
    }

    /// Proposes a change, a `ConfChange` in etcd's encoding.
    ///
    /// # Panics
    /// It may not be proposed now.
    pub(crate) fn propose_change(&mut self, data: &Bytes) {
        assert!(self.may_change(), "one change at a time");
        self.append_proposed();
        let mut entry = eraftpb::Entry { data: convert::conf_change_from_etcd(data), ..Default::default() };
        entry.set_entry_type(EntryType::EntryConfChange);
        let mut proposal = eraftpb::Message { from: self.node.0, entries: vec![entry], ..Default::default() };
        proposal.set_msg_type(MessageType::MsgPropose);
        self.raw.raft.step(proposal).expect("a leader that hands nothing on takes every proposal");
        assert!(self.raw.raft.has_pending_conf(), "raft-rs took the change");
        self.fix_election_timeout();
    }

    /// Applies a committed change that the state machine has accepted.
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
            // raft-rs would go on leading without a place in its own tables, and panic at its next write.
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, 0);
        }
        self.fix_election_timeout();
    }
}
