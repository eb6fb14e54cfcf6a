//! Applies the rule of [`crate::voters`] to raft-rs, which knows only member IDs.
//!
//! raft-rs gets only the responses of the directory that its state about a member refers to. When that directory
//! changes, the member's progress is reset. Each message names the directory that it is for, because a heartbeat's
//! commit index and a granted vote are valid only for the directory whose request or acknowledgement caused them.

use std::collections::BTreeMap;

use raft::eraftpb::{self, MessageType};
use raft::{Progress, StateRole};

use super::Consensus;
use crate::types::NodeId;
use crate::voters::{Binding, quorum};

/// The applied bindings, and the directory from which each peer last spoke.
#[derive(Default)]
pub(super) struct Directories {
    version: u64,
    by_member: BTreeMap<NodeId, MemberDirectory>,
    /// Whether this member's own directory does not count.
    is_excluded: bool,
    /// The number of other voters for which no directory counts.
    vacant: usize,
}

#[derive(Clone, Copy, Default)]
struct MemberDirectory {
    binding: Binding,
    heard: u64,
}

impl MemberDirectory {
    /// Returns the directory whose acknowledgements raft-rs gets, if there is one.
    fn replica(self, version: u64) -> Option<u64> {
        match self.binding {
            Binding::Bound(directory) => Some(directory),
            Binding::Unbound => Some(self.heard),
            Binding::Open => self.binding.counts(self.heard, version).then_some(self.heard),
        }
    }
}

impl Directories {
    fn of(&self, member: NodeId) -> MemberDirectory {
        self.by_member.get(&member).copied().unwrap_or_default()
    }

    /// Returns the directory that an outgoing message is for, or 0 for any.
    pub(super) fn recipient(&self, message: &eraftpb::Message) -> u64 {
        let MemberDirectory { binding, heard } = self.of(NodeId(message.to));
        match binding {
            _ if is_response(message) => heard,
            Binding::Bound(directory) => directory,
            Binding::Unbound => heard,
            Binding::Open => 0,
        }
    }

    /// Returns whether raft-rs may see a message. An unbound member's heartbeat response confirms no read.
    pub(super) fn admit(&self, message: &mut eraftpb::Message) -> bool {
        let MemberDirectory { binding, heard } = self.of(NodeId(message.from));
        if !is_response(message) || binding.counts(heard, self.version) {
            return true;
        }
        message.context.clear();
        let replicates = [MessageType::MsgAppendResponse, MessageType::MsgHeartbeatResponse];
        binding == Binding::Unbound && replicates.iter().any(|kind| message.msg_type == *kind as i32)
    }
}

pub(super) fn is_response(message: &eraftpb::Message) -> bool {
    use MessageType::{MsgAppendResponse, MsgHeartbeatResponse, MsgRequestPreVoteResponse, MsgRequestVoteResponse};
    let kinds = [MsgAppendResponse, MsgHeartbeatResponse, MsgRequestVoteResponse, MsgRequestPreVoteResponse];
    kinds.iter().any(|kind| message.msg_type == *kind as i32)
}

impl Consensus {
    /// Returns whether the directory from which `member` last spoke counts for it. `member` may be this one.
    pub(crate) fn counts(&self, member: NodeId) -> bool {
        if member == self.node {
            return !self.directories.is_excluded;
        }
        let MemberDirectory { binding, heard } = self.directories.of(member);
        binding.counts(heard, self.directories.version)
    }

    /// Returns whether a leader can be elected while this member abstains.
    pub(crate) fn elects_without_self(&self) -> bool {
        let (conf, vacant) = (&self.applied().conf_state, self.directories.vacant);
        conf.elects_without(self.node) && (vacant == 0 || conf.voters.len() - vacant > quorum(conf.voters.len()))
    }

    /// Records the directory from which `peer` has sent a frame. Call this before [`Consensus::receive`].
    pub(crate) fn record_directory(&mut self, peer: NodeId, directory: u64) {
        let known = self.directories.by_member.entry(peer).or_default();
        if std::mem::replace(&mut known.heard, directory) != directory && known.binding == Binding::Unbound {
            self.reset_progress(peer);
        }
    }

    /// Adopts the cluster version and the bindings of the applied state. A leader or candidate whose own directory does
    /// not count becomes a follower.
    pub(crate) fn set_bindings(&mut self, version: u64, bindings: impl Iterator<Item = (NodeId, Binding)>) {
        let before = std::mem::replace(&mut self.directories.version, version);
        self.directories.vacant = 0;
        for (member, binding) in bindings {
            if member == self.node {
                self.directories.is_excluded = !binding.counts(self.speaker.directory, version);
                continue;
            }
            let is_voter = self.applied().conf_state.voters.contains(&member);
            let known = self.directories.by_member.entry(member).or_default();
            let former = known.replica(before);
            known.binding = binding;
            let replica = known.replica(version);
            self.directories.vacant += usize::from(is_voter && replica.is_none());
            if replica != former {
                self.reset_progress(member);
            }
        }
        if self.directories.is_excluded && self.raw.raft.state != StateRole::Follower {
            self.step_down();
        }
    }

    fn reset_progress(&mut self, peer: NodeId) {
        let (next, in_flight_max) = (self.raw.raft.raft_log.last_index() + 1, self.raw.raft.max_inflight);
        if self.is_leader()
            && peer != self.node
            && let Some(progress) = self.raw.raft.mut_prs().get_mut(peer.0)
        {
            *progress = Progress::new(next, in_flight_max);
        }
    }
}
