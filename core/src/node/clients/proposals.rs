//! Proposals of this member's clients, from the call to the applied entry.
//!
//! A proposal is named by (member, boot, sequence), which travels in the entry; whoever applies the entry finds out
//! whether one of its own calls waits for it. It is appended by the leader of *one* term, at most once: here if this
//! member leads, else by the leader it is forwarded to, which accepts it for its own term only and remembers what it
//! has accepted. Once it may have been appended it is not proposed again before its outcome is known: it was applied,
//! or an entry of a later term was. Terms in a log never go back, so no entry of the earlier one can follow that.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::in_order::InOrder;
use crate::proto::detcdpeer as pb;
use crate::time::Instant;
use crate::types::{CallId, NodeId, Term};

/// Where a proposal is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalState {
    /// Nowhere: no leader could be asked yet, or the one of term `after` refused it and does not judge it again.
    Waiting {
        /// Only the leader of a later term may be asked, or this member itself if it leads.
        after: Term,
    },
    /// In this member's hands as leader of that term: in its log, or gathered for the next batch.
    Appended {
        /// The term.
        term: Term,
    },
    /// Sent to the leader of that term, and to be sent again at that time while the term lasts.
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

/// One proposal.
pub(crate) struct Proposal {
    /// Who waits; `None` if the member itself proposed it.
    pub(crate) call: Option<CallId>,
    /// The encoded `InternalRaftRequest`, or `ConfChange`.
    pub(crate) data: Bytes,
    /// The data is a `ConfChange`.
    pub(crate) changes_members: bool,
    /// Where it is.
    pub(crate) state: ProposalState,
}

/// This member's proposals that are not applied yet, by sequence.
#[derive(Default)]
pub(crate) struct Proposals {
    last_sequence: u64,
    open: InOrder<Proposal>,
    /// Those at [`ProposalState::Waiting`], with the term whose leader is not to be asked any more.
    waiting: InOrder<(), (Term, u64)>,
    /// Those at [`ProposalState::Forwarded`], by the time to send them again.
    again: InOrder<(), (Instant, u64)>,
    /// The newest term of which an entry was applied.
    applied_term: Term,
    /// What became of those up to this sequence may stand in a snapshot, where nobody sees it.
    snapshot_barrier: u64,
    /// How often one was at [`ProposalState::Forwarded`] and is not there any more, or is anew.
    forwarded_changes: u64,
}

impl Proposals {
    /// A sequence never used in this life; read rounds and forwarded requests count with them.
    pub(crate) fn next_sequence(&mut self) -> u64 {
        self.last_sequence += 1;
        self.last_sequence
    }

    /// Keeps a proposal until it is applied or refused.
    pub(crate) fn insert(&mut self, sequence: u64, call: Option<CallId>, data: Bytes) {
        self.insert_one(sequence, call, data, false);
    }

    /// The same for a change of the members.
    pub(crate) fn insert_change(&mut self, sequence: u64, call: Option<CallId>, data: Bytes) {
        self.insert_one(sequence, call, data, true);
    }

    fn insert_one(&mut self, sequence: u64, call: Option<CallId>, data: Bytes, changes_members: bool) {
        let state = ProposalState::Waiting { after: Term(0) };
        let before = self.open.insert(sequence, Proposal { call, data, changes_members, state });
        assert!(before.is_none(), "sequence {sequence} is used twice");
        self.waiting.insert((Term(0), sequence), ());
    }

    /// The proposal of that sequence.
    pub(crate) fn get(&self, sequence: u64) -> Option<&Proposal> {
        self.open.get(sequence)
    }

    /// The proposal is somewhere else now.
    pub(crate) fn set_state(&mut self, sequence: u64, state: ProposalState) {
        self.transition(sequence, state);
    }

    /// The proposal goes to the leader of `term`, as this message.
    pub(crate) fn forward(&mut self, sequence: u64, term: Term, again_at: Instant) -> pb::Proposal {
        let proposal = self.transition(sequence, ProposalState::Forwarded { term, again_at });
        pb::Proposal {
            sequence,
            data: proposal.data.clone(),
            changes_members: proposal.changes_members,
            is_lenient: false,
        }
    }

    fn transition(&mut self, sequence: u64, state: ProposalState) -> &Proposal {
        let proposal = self.open.get_mut(sequence).expect("only open proposals are placed");
        self.forwarded_changes += u64::from(proposal.state.is_forwarded());
        unlist(&mut self.waiting, &mut self.again, sequence, proposal.state);
        proposal.state = state;
        match state {
            ProposalState::Waiting { after } => {
                self.waiting.insert((after, sequence), ());
            }
            ProposalState::Forwarded { again_at, .. } => {
                self.again.insert((again_at, sequence), ());
            }
            ProposalState::Appended { .. } => {}
        }
        proposal
    }

    /// An entry of this term is about to be applied. What was proposed in an earlier one, and was not applied, never
    /// will be: it waits for a leader again.
    pub(crate) fn requeue_lost(&mut self, term: Term) {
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
            self.set_state(sequence, ProposalState::Waiting { after });
        }
    }

    /// A snapshot takes the place of entries that this member does not see.
    pub(crate) fn set_snapshot_barrier(&mut self) {
        self.snapshot_barrier = self.last_sequence;
    }

    /// The proposal is over: applied, or refused, or nobody waits for it.
    pub(crate) fn remove(&mut self, sequence: u64) -> Option<Proposal> {
        let proposal = self.open.remove(sequence)?;
        self.forwarded_changes += u64::from(proposal.state.is_forwarded());
        unlist(&mut self.waiting, &mut self.again, sequence, proposal.state);
        Some(proposal)
    }

    /// Takes out what waits for a leader, and whose call is not wanted any more: it is never done. Gives the calls.
    pub(crate) fn remove_unsent(&mut self, is_pending: impl Fn(CallId) -> bool) -> BTreeSet<CallId> {
        let call = |sequence: &u64| self.open.get(*sequence).and_then(|proposal| proposal.call);
        let unwanted = |sequence: u64| call(&sequence).filter(|call| !is_pending(*call)).map(|call| (sequence, call));
        let over: Vec<(u64, CallId)> = self.all_waiting().into_iter().filter_map(unwanted).collect();
        over.into_iter()
            .map(|(sequence, call)| {
                self.remove(sequence);
                call
            })
            .collect()
    }

    /// Forgets the calls for which `is_pending` does not hold. One that may have been appended can still take effect.
    pub(crate) fn retain(&mut self, is_pending: impl Fn(CallId) -> bool) {
        let unwanted = |proposal: &Proposal| proposal.call.is_some_and(|call| !is_pending(call));
        let over: Vec<u64> = self.open.iter().filter(|(_, p)| unwanted(p)).map(|(sequence, _)| sequence).collect();
        for sequence in over {
            self.remove(sequence);
        }
    }

    /// The sequences that the leader of `term` may be asked to propose.
    pub(crate) fn waiting(&self, term: Term) -> Vec<u64> {
        let numbers = self.waiting.iter().map(|(number, ())| number);
        numbers.take_while(|(after, _)| *after < term).map(|(_, sequence)| sequence).collect()
    }

    /// All sequences that wait for a leader: for a member that leads.
    pub(crate) fn all_waiting(&self) -> Vec<u64> {
        self.waiting.iter().map(|((_, sequence), ())| sequence).collect()
    }

    /// The sequences that are to be sent again by `now`, in order of their times.
    pub(crate) fn due(&self, now: Instant) -> Vec<u64> {
        let numbers = self.again.iter().map(|(number, ())| number);
        numbers.take_while(|(again_at, _)| *again_at <= now).map(|(_, sequence)| sequence).collect()
    }

    /// Whether a leader was asked for that proposal, and has neither refused it nor is it applied.
    pub(crate) fn is_forwarded(&self, sequence: u64) -> bool {
        self.get(sequence).is_some_and(|proposal| proposal.state.is_forwarded())
    }

    /// How often a proposal that a leader was asked for was refused, applied, forgotten or sent again: what
    /// [`Proposals::is_forwarded`] says is the same as long as this is.
    pub(crate) fn forwarded_changes(&self) -> u64 {
        self.forwarded_changes
    }

    /// When the next forwarded proposal is to be sent again.
    pub(crate) fn next_again(&self) -> Option<Instant> {
        self.again.first().map(|(again_at, _)| again_at)
    }

    /// Whether none waits for a leader.
    pub(crate) fn none_waiting(&self) -> bool {
        self.waiting.is_empty()
    }
}

fn unlist(
    waiting: &mut InOrder<(), (Term, u64)>,
    again: &mut InOrder<(), (Instant, u64)>,
    sequence: u64,
    state: ProposalState,
) {
    match state {
        ProposalState::Waiting { after } => {
            waiting.remove((after, sequence));
        }
        ProposalState::Forwarded { again_at, .. } => {
            again.remove((again_at, sequence));
        }
        ProposalState::Appended { .. } => {}
    }
}

/// Which proposals a leader has judged in its term, so that a message that comes twice is appended once, and a refusal
/// is final: whoever gets one may propose elsewhere.
#[derive(Default)]
pub(crate) struct ForwardDedup {
    term: Term,
    by_member: BTreeMap<NodeId, SeenSequences>,
}

/// What a leader has to do with a forwarded proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DedupResult {
    /// It is new: append it or refuse it.
    New,
    /// It was judged before; a second answer could contradict the first.
    Duplicate,
    /// It is for a term that this member did not lead in this life: it cannot know what became of it.
    OtherTerm,
}

/// The sequences judged from one life of a member: everything below `floor`, and those in `above`.
#[derive(Default)]
struct SeenSequences {
    boot: u64,
    floor: u64,
    above: InOrder<()>,
}

/// How many sequences of one member are told apart; older ones count as judged, which is safe: their sender gets no
/// answer and reports an unknown outcome.
const WINDOW: usize = 1 << 16;

impl ForwardDedup {
    /// This member begins to lead.
    pub(crate) fn begin(&mut self, term: Term) {
        *self = ForwardDedup { term, by_member: BTreeMap::new() };
    }

    /// Takes note of a forwarded proposal for the leader of `term`.
    pub(crate) fn record(&mut self, term: Term, from: NodeId, boot: u64, sequence: u64) -> DedupResult {
        if self.term != term || term == Term(0) {
            return DedupResult::OtherTerm;
        }
        let window = self.by_member.entry(from).or_default();
        if boot < window.boot {
            return DedupResult::Duplicate;
        }
        if boot > window.boot {
            *window = SeenSequences { boot, ..SeenSequences::default() };
        }
        if sequence < window.floor || window.above.insert(sequence, ()).is_some() {
            return DedupResult::Duplicate;
        }
        if window.above.len() > WINDOW {
            let oldest = window.above.first().expect("not empty");
            window.above.remove(oldest);
            window.floor = oldest + 1;
        }
        DedupResult::New
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_an_entry_of_a_later_term_overtakes_is_proposed_again_unless_a_snapshot_may_have_it() {
        let mut proposals = Proposals::default();
        let proposed = |proposals: &mut Proposals, state: ProposalState| {
            let sequence = proposals.next_sequence();
            proposals.insert(sequence, None, Bytes::new());
            proposals.set_state(sequence, state);
            sequence
        };
        let forwarded = |term| ProposalState::Forwarded { term: Term(term), again_at: Instant::NEVER };
        let unseen = proposed(&mut proposals, forwarded(3));
        proposals.set_snapshot_barrier();
        let lost =
            [forwarded(3), ProposalState::Appended { term: Term(3) }].map(|state| proposed(&mut proposals, state));
        let asked = proposed(&mut proposals, forwarded(4));
        proposals.requeue_lost(Term(3));
        assert!(proposals.none_waiting());
        proposals.requeue_lost(Term(4));
        assert_eq!(proposals.all_waiting(), lost);
        assert!(proposals.waiting(Term(3)).is_empty(), "its leader is not to be asked again");
        assert!(proposals.is_forwarded(unseen) && proposals.is_forwarded(asked));
    }

    #[test]
    fn a_forwarded_proposal_is_new_once_a_term() {
        let mut dedup = ForwardDedup::default();
        assert_eq!(dedup.record(Term(3), NodeId(2), 1, 7), DedupResult::OtherTerm, "a term of a former life");
        dedup.begin(Term(3));
        assert_eq!(dedup.record(Term(3), NodeId(2), 1, 7), DedupResult::New);
        assert_eq!(dedup.record(Term(3), NodeId(2), 1, 7), DedupResult::Duplicate, "a duplicate");
        assert_eq!(dedup.record(Term(3), NodeId(2), 1, 5), DedupResult::New, "an older one that was overtaken");
        assert_eq!(dedup.record(Term(3), NodeId(3), 1, 7), DedupResult::New, "another member");
        assert_eq!(dedup.record(Term(3), NodeId(2), 2, 7), DedupResult::New, "another life");
        assert_eq!(dedup.record(Term(3), NodeId(2), 1, 8), DedupResult::Duplicate, "from a life that is over");
        assert_eq!(dedup.record(Term(4), NodeId(2), 2, 9), DedupResult::OtherTerm);
    }

    #[test]
    fn what_fell_out_of_the_window_counts_as_judged() {
        let mut dedup = ForwardDedup::default();
        dedup.begin(Term(1));
        for sequence in 10..10 + WINDOW as u64 + 1 {
            assert_eq!(dedup.record(Term(1), NodeId(2), 1, sequence), DedupResult::New);
        }
        assert_eq!(dedup.record(Term(1), NodeId(2), 1, 10), DedupResult::Duplicate);
        assert_eq!(dedup.record(Term(1), NodeId(2), 1, 3), DedupResult::Duplicate);
    }
}
