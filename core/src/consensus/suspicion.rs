//! An early election, for a follower that has evidence that its leader is gone.
//!
//! The follower forgets the leader, so that it grants pre-votes, and requests them on every tick. Members that still
//! hear the leader ignore those requests, so a minority never changes the term, and safety depends on no timing.
//!
//! All followers get the evidence together. They would grant each other's pre-votes, and then split the vote. So they
//! rank each other: a member drops the request of a worse one, and gives up its own campaign for a better one. There is
//! one early election for each term. Raft's election timer keeps running, and covers every case in which that fails.

use std::cmp::Reverse;

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Consensus;
use crate::types::NodeId;

/// A member's part in an early election.
pub(super) struct Suspicion {
    /// The term of the suspected leader.
    term: u64,
    ticks_left: usize,
    /// Whether a better member has asked for its pre-vote.
    has_yielded: bool,
}

/// Orders pre-candidates. Raft's rule for votes comes first, so the best one can win.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    last_term: u64,
    last_index: u64,
    priority: u64,
    id: Reverse<u64>,
}

impl Rank {
    /// The priority travels in the request, so that both sides compare the same ranks.
    fn of(request: &Message) -> Rank {
        let priority = request.context.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        Rank { last_term: request.log_term, last_index: request.index, priority, id: Reverse(request.from) }
    }
}

impl Consensus {
    /// Makes a voter forget its leader. If it `is_willing` and able to lead, it also starts an early election.
    pub(crate) fn suspect_leader(&mut self, is_willing: bool) {
        if self.installing.is_some() || self.is_leader() || !self.raw.raft.promotable() {
            return;
        }
        self.raw.raft.leader_id = raft::INVALID_ID;
        if is_willing {
            let ticks_left = self.raw.raft.election_timeout();
            self.suspicion = Some(Suspicion { term: self.raw.raft.term, ticks_left, has_yielded: false });
            self.campaign_early();
        }
    }

    /// Returns whether this member could lead: raft-rs's `campaign` checks none of this.
    pub(crate) fn may_campaign(&self) -> bool {
        !self.is_clock_stopped() && self.counts(self.node) && self.raw.raft.promotable() && self.is_vote_durable()
    }

    /// Repeats the requests of an early election, or ends it after an election timeout.
    pub(super) fn tick_suspicion(&mut self) {
        let Some(suspicion) = self.suspicion() else { return };
        suspicion.ticks_left -= 1;
        if suspicion.ticks_left == 0 {
            self.suspicion = None;
        } else if !suspicion.has_yielded {
            self.campaign_early();
        }
    }

    /// Applies the ranking to a message, and returns whether raft-rs may see it.
    pub(super) fn passes_ranking(&mut self, message: &Message) -> bool {
        let Some(&mut Suspicion { term, has_yielded, .. }) = self.suspicion() else { return true };
        if self.raw.raft.state != StateRole::PreCandidate || message.term != term + 1 {
            return true;
        }
        match message.get_msg_type() {
            MessageType::MsgRequestPreVoteResponse => message.reject || !has_yielded,
            MessageType::MsgRequestPreVote if self.applied().conf_state.voters.contains(&NodeId(message.from)) => {
                let own = self.pre_vote_request(message.from);
                if Rank::of(message) > Rank::of(&own) {
                    self.suspicion.as_mut().expect("it is in force").has_yielded = true;
                    return true;
                }
                if !has_yielded {
                    // That peer ignored the earlier request if it still trusted the leader then.
                    self.raw.raft.msgs.push(own);
                }
                false
            }
            _ => true,
        }
    }

    /// Adds this member's priority to a pre-vote request. Releases that do not rank ignore it.
    pub(super) fn add_priority(&self, message: &mut Message) {
        if self.priority > 0 && message.msg_type == MessageType::MsgRequestPreVote as i32 {
            message.context = self.priority.to_le_bytes().into();
        }
    }

    /// Returns the suspicion, unless a leader or a new term has ended it.
    fn suspicion(&mut self) -> Option<&mut Suspicion> {
        let raft = &self.raw.raft;
        self.suspicion.take_if(|suspicion| suspicion.term != raft.term || raft.leader_id != raft::INVALID_ID);
        self.suspicion.as_mut()
    }

    fn campaign_early(&mut self) {
        // This starts a pre-vote. A transfer's `MsgTimeoutNow` would skip it, and let one bad link depose the leader.
        if self.may_campaign() && self.raw.campaign().is_ok() {
            self.fix_election_timeout();
        }
    }

    fn pre_vote_request(&self, to: u64) -> Message {
        let raft = &self.raw.raft;
        let (commit, commit_term) = raft.raft_log.commit_info();
        let mut request = Message {
            msg_type: MessageType::MsgRequestPreVote as i32,
            from: self.node.0,
            to,
            term: raft.term + 1,
            index: raft.raft_log.last_index(),
            log_term: raft.raft_log.last_term(),
            commit,
            commit_term,
            ..Message::default()
        };
        self.add_priority(&mut request);
        request
    }
}
