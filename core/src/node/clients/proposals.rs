//! Tracks this member's proposals until they are applied, and ensures that each is applied at most once.
//!
//! A proposal is identified by (member, boot, sequence). That ID is part of the entry, so a member that applies an
//! entry can find its own pending call. A proposal is offered to the leader of *one* term at a time: this member
//! itself, or the leader that it is forwarded to, which accepts it only in that term and drops duplicates. Once it may
//! have been appended, it is not proposed again until its outcome is known: either it was applied, or an entry of a
//! later term was. Terms in a log never decrease, so in the second case the proposal is lost for certain.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use crate::in_order::InOrder;
use crate::node::clients::calls::{CallState, Calls};
use crate::node::log::admission::Delay;
use crate::proto::detcdpeer as pb;
use crate::time::Instant;
use crate::types::{CallId, NodeId, Term};

/// The state of an unapplied proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalState {
    /// Waiting for a leader: it was not sent yet, or the leader of the term `after` rejected or lost it.
    Queued {
        /// It may be forwarded only in a later term than this. This member may still append it if it becomes leader.
        after: Term,
    },
    /// Accepted by this member as leader: it is in the log or in the next batch.
    Appended {
        /// The term.
        term: Term,
    },
    /// Forwarded to the leader of `term`, and resent periodically while that term lasts.
    Forwarded {
        /// The term.
        term: Term,
        /// When to send again.
        again_at: Instant,
    },
}

impl ProposalState {
    fn is_forwarded(self) -> bool {
        matches!(self, ProposalState::Forwarded { .. })
    }
}

/// An unapplied proposal.
pub(crate) struct Proposal {
    /// The call that waits for it, or `None` for an internal proposal.
    pub(crate) call: Option<CallId>,
    /// The encoded `InternalRaftRequest`, or `ConfChange`.
    pub(crate) data: Bytes,
    /// Whether the data is a `ConfChange`.
    pub(crate) changes_members: bool,
    /// Its current state.
    pub(crate) state: ProposalState,
    /// Why this member, as the leader, last deferred its admission.
    pub(crate) delay: Option<Delay>,
}

/// This member's proposals that are not applied yet, by sequence.
#[derive(Default)]
pub(crate) struct Proposals {
    last_sequence: u64,
    open: InOrder<Proposal>,
    /// The proposals in [`ProposalState::Queued`], ordered by its `after` term.
    queued: InOrder<(), (Term, u64)>,
    /// The proposals in [`ProposalState::Forwarded`], ordered by resend time.
    again: InOrder<(), (Instant, u64)>,
    /// The term of the last applied entry.
    applied_term: Term,
    /// Proposals up to this sequence number may have been applied inside a snapshot, so they are never proposed again.
    snapshot_barrier: u64,
    /// Counts how often a proposal has left [`ProposalState::Forwarded`] or was resent.
    forwarded_changes: u64,
}

impl Proposals {
    /// Makes the sequence numbers begin after `sequence`. Must be called before the first is taken.
    pub(crate) fn begin_after(&mut self, sequence: u64) {
        self.last_sequence = sequence;
    }

    /// Returns a sequence number that is unique in this incarnation. ReadIndex rounds and forwarded requests use them,
    /// too.
    pub(crate) fn next_sequence(&mut self) -> u64 {
        self.last_sequence += 1;
        self.last_sequence
    }

    /// Adds a proposal in the queued state. It stays until it is applied or rejected.
    pub(crate) fn insert(&mut self, sequence: u64, call: Option<CallId>, data: Bytes) {
        self.insert_one(sequence, call, data, false);
    }

    /// Adds a membership change in the queued state. It stays until it is applied or rejected.
    pub(crate) fn insert_change(&mut self, sequence: u64, call: Option<CallId>, data: Bytes) {
        self.insert_one(sequence, call, data, true);
    }

    fn insert_one(&mut self, sequence: u64, call: Option<CallId>, data: Bytes, changes_members: bool) {
        let state = ProposalState::Queued { after: Term(0) };
        let before = self.open.insert(sequence, Proposal { call, data, changes_members, state, delay: None });
        assert!(before.is_none(), "sequence {sequence} is used twice");
        self.queued.insert((Term(0), sequence), ());
    }

    /// Returns the proposal with this sequence number, if it is still tracked.
    pub(crate) fn get(&self, sequence: u64) -> Option<&Proposal> {
        self.open.get(sequence)
    }

    /// Returns the data of each proposal that a call waits for.
    pub(crate) fn by_call(&self) -> impl Iterator<Item = (CallId, Bytes)> {
        self.open.iter().filter_map(|(_, proposal)| Some((proposal.call?, proposal.data.clone())))
    }

    /// Returns the sequence numbers of the internal proposals.
    #[cfg(test)]
    pub(crate) fn internal(&self) -> impl Iterator<Item = u64> {
        self.open.iter().filter(|(_, proposal)| proposal.call.is_none()).map(|(sequence, _)| sequence)
    }

    /// Changes the state of a proposal, and with it that of its call.
    pub(crate) fn set_state(&mut self, sequence: u64, state: ProposalState, calls: &mut Calls) {
        self.transition(sequence, state, calls);
    }

    /// Records why a queued proposal was not admitted.
    pub(crate) fn set_delay(&mut self, sequence: u64, delay: Option<Delay>) {
        self.open.get_mut(sequence).expect("only open proposals are deferred").delay = delay;
    }

    /// Records that a proposal is forwarded to the leader of `term` and is due to be resent at `again_at`. Returns the
    /// message to send.
    pub(crate) fn forward(&mut self, sequence: u64, term: Term, again_at: Instant, calls: &mut Calls) -> pb::Proposal {
        let proposal = self.transition(sequence, ProposalState::Forwarded { term, again_at }, calls);
        pb::Proposal {
            sequence,
            data: proposal.data.clone(),
            changes_members: proposal.changes_members,
            is_lenient: false,
        }
    }

    fn transition(&mut self, sequence: u64, state: ProposalState, calls: &mut Calls) -> &Proposal {
        let proposal = self.open.get_mut(sequence).expect("only open proposals are placed");
        self.forwarded_changes += u64::from(proposal.state.is_forwarded());
        unlist(&mut self.queued, &mut self.again, sequence, proposal.state);
        proposal.state = state;
        if let Some(call) = proposal.call {
            let is_queued = matches!(state, ProposalState::Queued { .. });
            calls.set_state(call, if is_queued { CallState::Queued(sequence) } else { CallState::Sent });
        }
        match state {
            ProposalState::Queued { after } => {
                self.queued.insert((after, sequence), ());
            }
            ProposalState::Forwarded { again_at, .. } => {
                self.again.insert((again_at, sequence), ());
            }
            ProposalState::Appended { .. } => {}
        }
        proposal
    }

    /// Called before an entry of `term` is applied. If the term is new, unapplied proposals of earlier terms are lost
    /// for certain, and return to the queued state.
    pub(crate) fn requeue_lost(&mut self, term: Term, calls: &mut Calls) {
        if term == self.applied_term {
            return;
        }
        self.applied_term = term;
        let lost = |(sequence, proposal): (u64, &Proposal)| match proposal.state {
            ProposalState::Appended { term: asked } | ProposalState::Forwarded { term: asked, .. } if asked < term => {
                (sequence > self.snapshot_barrier).then_some((sequence, asked))
            }
            _ => None,
        };
        let lost: Vec<(u64, Term)> = self.open.iter().filter_map(lost).collect();
        for (sequence, after) in lost {
            self.set_state(sequence, ProposalState::Queued { after }, calls);
        }
    }

    /// Called when a snapshot is installed. It may contain any of the existing proposals, so `requeue_lost` must not
    /// propose those again.
    pub(crate) fn set_snapshot_barrier(&mut self) {
        self.snapshot_barrier = self.last_sequence;
    }

    /// Called when that snapshot has replaced the state. Drops the internal proposals that it may contain, because this
    /// member would never see them applied. Their tasks propose again if the new state still needs it.
    pub(crate) fn drop_covered_by_snapshot(&mut self) {
        let barrier = self.snapshot_barrier;
        self.remove_if(|sequence, proposal| {
            sequence <= barrier && proposal.call.is_none() && !matches!(proposal.state, ProposalState::Queued { .. })
        });
    }

    /// Removes a proposal that was applied, rejected or abandoned.
    pub(crate) fn remove(&mut self, sequence: u64) -> Option<Proposal> {
        let proposal = self.open.remove(sequence)?;
        self.forwarded_changes += u64::from(proposal.state.is_forwarded());
        unlist(&mut self.queued, &mut self.again, sequence, proposal.state);
        Some(proposal)
    }

    /// Removes the proposals whose calls are no longer pending. One that may have been appended can still take effect.
    pub(crate) fn retain(&mut self, is_pending: impl Fn(CallId) -> bool) {
        self.remove_if(|_, proposal| proposal.call.is_some_and(|call| !is_pending(call)));
    }

    fn remove_if(&mut self, is_over: impl Fn(u64, &Proposal) -> bool) {
        let over = self.open.iter().filter(|(sequence, proposal)| is_over(*sequence, proposal));
        for sequence in Vec::from_iter(over.map(|(sequence, _)| sequence)) {
            self.remove(sequence);
        }
    }

    /// Returns the sequence numbers of the queued proposals that may be forwarded to the leader of `term`.
    pub(crate) fn queued(&self, term: Term) -> Vec<u64> {
        let numbers = self.queued.iter().map(|(number, ())| number);
        numbers.take_while(|(after, _)| *after < term).map(|(_, sequence)| sequence).collect()
    }

    /// Returns the sequence numbers of all queued proposals, for a leader to append.
    pub(crate) fn all_queued(&self) -> Vec<u64> {
        self.queued.iter().map(|((_, sequence), ())| sequence).collect()
    }

    /// Returns the sequence numbers of the forwarded proposals that are due to be resent by `now`, earliest first.
    pub(crate) fn due(&self, now: Instant) -> Vec<u64> {
        let numbers = self.again.iter().map(|(number, ())| number);
        numbers.take_while(|(again_at, _)| *again_at <= now).map(|(_, sequence)| sequence).collect()
    }

    /// Returns whether the proposal was forwarded and is neither applied nor rejected yet.
    pub(crate) fn is_forwarded(&self, sequence: u64) -> bool {
        self.get(sequence).is_some_and(|proposal| proposal.state.is_forwarded())
    }

    /// Returns a counter that increases whenever a forwarded proposal is rejected, applied, dropped or resent. While it
    /// is unchanged, [`Proposals::is_forwarded`] stays true for every proposal for which it was.
    pub(crate) fn forwarded_changes(&self) -> u64 {
        self.forwarded_changes
    }

    /// Returns when the next forwarded proposal is due to be resent.
    pub(crate) fn next_again(&self) -> Option<Instant> {
        self.again.first().map(|(again_at, _)| again_at)
    }

    /// Returns whether no proposal is waiting for a leader.
    pub(crate) fn none_queued(&self) -> bool {
        self.queued.is_empty()
    }
}

fn unlist(
    queued: &mut InOrder<(), (Term, u64)>,
    again: &mut InOrder<(), (Instant, u64)>,
    sequence: u64,
    state: ProposalState,
) {
    match state {
        ProposalState::Queued { after } => {
            queued.remove((after, sequence));
        }
        ProposalState::Forwarded { again_at, .. } => {
            again.remove((again_at, sequence));
        }
        ProposalState::Appended { .. } => {}
    }
}

/// The leader's deduplication table for the forwarded proposals of its term. It ensures that a resent proposal is
/// appended only once, and that a rejection is final, so that the follower can safely try another leader.
#[derive(Default)]
pub(crate) struct ForwardDedup {
    term: Term,
    /// By member and directory ID, and then by boot. The running incarnation need not have the highest boot number: a
    /// new directory counts from 1 again, and a disk may have been rolled back.
    by_member: BTreeMap<(NodeId, u64), BTreeMap<u64, SeenSequences>>,
}

/// The result of looking up a forwarded proposal in the deduplication table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DedupResult {
    /// The proposal is new: append or reject it.
    New,
    /// The proposal was handled before: drop it, since a second reply could contradict the first.
    Duplicate,
    /// This incarnation has no table for the proposal's term: drop it, since its outcome is unknown here.
    OtherTerm,
}

/// The sequence numbers seen from one incarnation of a follower.
#[derive(Default)]
struct SeenSequences {
    /// All of these count as seen.
    forgotten: Range<u64>,
    recent: InOrder<()>,
}

impl SeenSequences {
    /// Moves the oldest numbers into `forgotten`, until at most `count` are left.
    fn shrink_to(&mut self, count: usize) {
        while self.recent.len() > count {
            let oldest = self.recent.first().expect("not empty");
            self.recent.remove(oldest);
            let start = if self.forgotten.is_empty() { oldest } else { self.forgotten.start.min(oldest) };
            self.forgotten = start..self.forgotten.end.max(oldest.saturating_add(1));
        }
    }
}

/// The number of sequence numbers that are remembered for each follower. Older ones count as duplicates, which is safe:
/// the follower gets no reply, and reports an unknown outcome.
const WINDOW: usize = 1 << 16;

impl ForwardDedup {
    /// Clears the table when this member becomes the leader of `term`.
    pub(crate) fn begin(&mut self, term: Term) {
        *self = ForwardDedup { term, by_member: BTreeMap::new() };
    }

    /// Records a proposal that was forwarded to the leader of `term`, and returns whether it is new.
    pub(crate) fn record(&mut self, term: Term, from: (NodeId, u64), boot: u64, sequence: u64) -> DedupResult {
        if self.term != term || term == Term(0) {
            return DedupResult::OtherTerm;
        }
        let boots = self.by_member.entry(from).or_default();
        if !boots.contains_key(&boot) {
            for other in boots.values_mut() {
                other.shrink_to(0);
                other.recent = InOrder::default();
            }
        }
        let seen = boots.entry(boot).or_default();
        if seen.forgotten.contains(&sequence) || seen.recent.insert(sequence, ()).is_some() {
            return DedupResult::Duplicate;
        }
        seen.shrink_to(WINDOW);
        DedupResult::New
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::Caller;
    use crate::node::clients::calls::Kind;

    #[test]
    fn a_proposal_that_is_lost_with_its_term_is_requeued_unless_a_snapshot_may_contain_it() {
        let mut proposals = Proposals::default();
        let proposed = |proposals: &mut Proposals, state: ProposalState| {
            let sequence = proposals.next_sequence();
            proposals.insert(sequence, None, Bytes::new());
            proposals.set_state(sequence, state, &mut Calls::default());
            sequence
        };
        let forwarded = |term| ProposalState::Forwarded { term: Term(term), again_at: Instant::NEVER };
        let unseen = proposed(&mut proposals, forwarded(3));
        proposals.set_snapshot_barrier();
        let lost =
            [forwarded(3), ProposalState::Appended { term: Term(3) }].map(|state| proposed(&mut proposals, state));
        let asked = proposed(&mut proposals, forwarded(4));
        proposals.requeue_lost(Term(3), &mut Calls::default());
        assert!(proposals.none_queued());
        proposals.requeue_lost(Term(4), &mut Calls::default());
        assert_eq!(proposals.all_queued(), lost);
        assert!(proposals.queued(Term(3)).is_empty(), "its leader is not to be asked again");
        assert!(proposals.is_forwarded(unseen) && proposals.is_forwarded(asked));
    }

    #[test]
    fn a_call_is_sent_only_while_a_leader_may_have_its_proposal() {
        let state_after = |change: fn(&mut Proposals, &mut Calls)| {
            let (mut proposals, mut calls, call) = (Proposals::default(), Calls::default(), CallId(1));
            calls.begin(call, Caller::Nobody, Instant::default(), Kind::Write { begun: Instant::default() });
            calls.queue(call, 7);
            proposals.insert(7, Some(call), Bytes::new());
            proposals.forward(7, Term(3), Instant::NEVER, &mut calls);
            change(&mut proposals, &mut calls);
            calls.pop_overdue(Instant::default()).expect("the call is overdue").2
        };
        assert!(matches!(state_after(|proposals, calls| proposals.requeue_lost(Term(3), calls)), CallState::Sent));
        let lost = state_after(|proposals, calls| proposals.requeue_lost(Term(4), calls));
        assert!(matches!(lost, CallState::Queued(7)));
        let rejected =
            state_after(|proposals, calls| proposals.set_state(7, ProposalState::Queued { after: Term(3) }, calls));
        assert!(matches!(rejected, CallState::Queued(7)));
    }

    #[test]
    fn a_forwarded_proposal_is_new_once_a_term() {
        let mut dedup = ForwardDedup::default();
        assert_eq!(
            dedup.record(Term(3), (NodeId(2), 1), 1, 7),
            DedupResult::OtherTerm,
            "a term from before the restart"
        );
        dedup.begin(Term(3));
        assert_eq!(dedup.record(Term(3), (NodeId(2), 1), 1, 7), DedupResult::New);
        assert_eq!(dedup.record(Term(3), (NodeId(2), 1), 1, 7), DedupResult::Duplicate, "a duplicate");
        assert_eq!(dedup.record(Term(3), (NodeId(2), 1), 1, 5), DedupResult::New, "an older one that was overtaken");
        assert_eq!(dedup.record(Term(3), (NodeId(3), 1), 1, 7), DedupResult::New, "another member");
        assert_eq!(dedup.record(Term(3), (NodeId(3), 2), 1, 7), DedupResult::New, "another directory");
        assert_eq!(dedup.record(Term(3), (NodeId(2), 1), 2, 7), DedupResult::New, "another incarnation");
        assert_eq!(dedup.record(Term(3), (NodeId(2), 1), 1, 7), DedupResult::Duplicate, "from an earlier incarnation");
        assert_eq!(dedup.record(Term(3), (NodeId(2), 1), 1, 2), DedupResult::New, "a rolled-back one");
        assert_eq!(dedup.record(Term(3), (NodeId(2), 1), 1, 2), DedupResult::Duplicate);
        assert_eq!(dedup.record(Term(4), (NodeId(2), 1), 2, 9), DedupResult::OtherTerm);
    }

    #[test]
    fn a_sequence_number_below_the_window_counts_as_a_duplicate() {
        let mut dedup = ForwardDedup::default();
        dedup.begin(Term(1));
        for sequence in [2].into_iter().chain(10..10 + WINDOW as u64 + 1) {
            assert_eq!(dedup.record(Term(1), (NodeId(2), 1), 1, sequence), DedupResult::New);
        }
        for sequence in [2, 3, 10] {
            assert_eq!(dedup.record(Term(1), (NodeId(2), 1), 1, sequence), DedupResult::Duplicate);
        }
    }
}
