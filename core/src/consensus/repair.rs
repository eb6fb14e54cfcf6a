//! Log repair: the rules for a member that may have lost entries which it had acknowledged, and why they are safe.
//!
//! # What was lost
//!
//! The WAL's tail had damage that no crash explains, so it was once intact, and it has been truncated (see
//! [`crate::wal`]). Its entries and hard states are lost. But the durability watermark bounds the terms: the member did
//! not vote, acknowledge or send any message in a term later than `L` ([`crate::wal::Recovered::lost_until`]). It
//! therefore restarts in a term after `L`, which is persisted before it starts serving. Any promise that it made in a
//! term up to `L` is then irrelevant, because it treats messages of those terms as stale.
//!
//! # What the member must not do
//!
//! Call an entry *at stake* if it was committed in a term up to `L` by a quorum that included this member's copy, which
//! may be lost. (This includes commits that a leader makes after the loss, based on an earlier acknowledgement.) The
//! election restriction (Raft thesis, section 3.6.1) relies on every voter in such a quorum to reject candidates that
//! lack the entry. This member cannot, since it no longer has the entry. So until it has the entry again, it grants no
//! vote or pre-vote, does not campaign, and does not accept a leadership transfer.
//!
//! Let `C` be a quorum that committed an entry at stake, and `Q` the quorum that elects a leader of a term after `L`
//! while this member abstains. `Q` and `C` share a member, which is not this one. That member had the entry before it
//! voted: had it voted first, it would have been in the later term and rejected the entry's leader. So the first leader
//! after `L` has every entry at stake, and by the usual induction so do all later leaders.
//!
//! # When repair ends
//!
//! Repair ends when an entry of a term after `L` is durable on this member. That term's leader appended it after all of
//! its other entries, and the two logs are identical up to it (log matching, section 3.5). So nothing is at stake any
//! more, and the member may vote again. No extra state is persisted for this: the watermark has `L`, the log has the
//! term of its last entry, and a restart compares them again.
//!
//! # What the member may do
//!
//! It acknowledges entries from leaders of terms after `L` as they become durable. Such a leader counts replicas only
//! for entries of its own term (section 3.6.2), and a member that has one of those has all earlier ones. It also
//! confirms that leader's ReadIndex rounds, since any successor needs a quorum without this member, or one of its later
//! votes. A leader of a term up to `L` gets neither: it learns of the later term and steps down (raft-rs responds in
//! this way when pre-vote or check-quorum is on). This one disruption is necessary, because that leader believes that
//! this member still has what it once acknowledged, and would never resend it.
//!
//! With one or two voters, no leader can be elected without this member, so it refuses to start rather than wait
//! forever. If so many voters lose their tails at once that the rest are not a quorum, there is no leader until an
//! operator intervenes, and the entries may really be lost. "Protocol-Aware Recovery for Consensus-Based Storage"
//! (Alagappan and others, FAST 2018) also waits in that case. It queries the peers about each lost entry, whereas detcd
//! fetches the whole tail from a leader.

use raft::eraftpb::MessageType;

use crate::log::ConfState;
use crate::types::{NodeId, Term};

/// Tracks whether a member is repairing its log, and therefore must not vote.
#[derive(Clone, Copy, Debug)]
pub(super) struct Repair {
    lost_until: Option<Term>,
}

impl Repair {
    /// The state of a member that may have lost entries of any term.
    pub(super) const ALL_AT_STAKE: Repair = Repair { lost_until: Some(Term(u64::MAX)) };

    /// Returns the state of a member that may have lost acknowledged entries of terms up to `lost_until`, or none if
    /// that is `None`.
    pub(super) fn of(lost_until: Option<Term>) -> Repair {
        Repair { lost_until }
    }

    /// Returns whether the member may still lack entries that it acknowledged.
    pub(super) fn is_needed(self) -> bool {
        self.lost_until.is_some()
    }

    /// Returns whether a Raft message of this type may be processed. Vote requests and `MsgTimeoutNow` may not during
    /// repair.
    pub(super) fn allows(self, kind: i32) -> bool {
        let asks_for_more = [MessageType::MsgRequestVote, MessageType::MsgRequestPreVote, MessageType::MsgTimeoutNow];
        !self.is_needed() || asks_for_more.iter().all(|asking| kind != *asking as i32)
    }

    /// Records the term of the last durable entry. Repair ends if it is later than the terms with possible losses.
    pub(super) fn on_durable(&mut self, last_term: Term) {
        if self.lost_until.is_some_and(|lost| last_term > lost) {
            self.lost_until = None;
        }
    }
}

impl ConfState {
    /// Returns whether a leader can be elected while `member` abstains.
    pub(crate) fn elects_without(&self, member: NodeId) -> bool {
        let elects = |voters: &[_]| voters.len() > 2 || !voters.contains(&member);
        !self.voters.is_empty() && elects(&self.voters) && elects(&self.voters_outgoing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_entry_of_a_later_term_ends_a_repair() {
        let mut repair = Repair::of(Some(Term(7)));
        for (last_term, is_needed) in [(1, true), (7, true), (8, false), (3, false)] {
            repair.on_durable(Term(last_term));
            assert_eq!(repair.is_needed(), is_needed, "after an entry of term {last_term}");
        }
        assert!(!Repair::of(None).is_needed());
    }

    #[test]
    fn a_repairing_member_ignores_elections_but_accepts_replication() {
        let asking = |kind: MessageType| kind as i32;
        let repair = Repair::of(Some(Term(7)));
        for kind in [MessageType::MsgRequestVote, MessageType::MsgRequestPreVote, MessageType::MsgTimeoutNow] {
            assert!(!repair.allows(asking(kind)) && Repair::of(None).allows(asking(kind)));
        }
        assert!(repair.allows(asking(MessageType::MsgAppend)) && repair.allows(asking(MessageType::MsgHeartbeat)));
    }

    #[test]
    fn a_leader_without_one_voter_needs_two_others() {
        let conf = |voters: u64, before: u64| {
            let ids = |count: u64| (1..=count).map(NodeId).collect();
            ConfState { voters: ids(voters), voters_outgoing: ids(before), ..ConfState::default() }
        };
        assert!(conf(3, 0).elects_without(NodeId(1)) && conf(5, 3).elects_without(NodeId(1)));
        assert!(conf(1, 0).elects_without(NodeId(2)), "a learner has no vote");
        for alone in [conf(0, 0), conf(1, 0), conf(2, 0), conf(3, 2)] {
            assert!(!alone.elects_without(NodeId(1)));
        }
    }
}
