//! Forwards a follower's proposals to the leader, and accepts them there.
//!
//! An idle follower sends each proposal immediately. A busy one batches them: while the maximum number of messages is
//! in flight, new proposals accumulate. The leader replies only to reject a proposal; the follower learns of success by
//! applying the entry.

use std::time::Duration;

use crate::config::MEMBERS_CHANGE_SINCE;
use crate::contract::Status;
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::clients::proposals::{DedupResult, ProposalState, Proposals};
use crate::node::context::NodeContext;
use crate::node::log::admission::Delay;
use crate::node::log::{Log, ProposeError};
use crate::node::peers::Peers;
use crate::node::store::Store;
use crate::peer::Speaker;
use crate::proto::detcdpeer as pb;
use crate::proto::detcdpeer::forward_request::What;
use crate::proto::detcdpeer::refused::Reason;
use crate::time::Instant;
use crate::types::{NodeId, Term};

/// The maximum size of the proposals in one message, which bounds the leader's work in one step.
const BATCH_BYTES_MAX: u64 = 256 << 10;

/// The overhead that each proposal adds to that size.
const PROPOSAL_BYTES: u64 = 256;

/// A proposal that a follower forwarded to this member as the leader of a term.
pub(crate) struct Forwarded {
    peer: NodeId,
    /// The request that carried it, without the proposals.
    asked: pb::ForwardRequest,
    proposal: pb::Proposal,
    /// When its call has timed out on the follower, at the latest.
    until: Instant,
    /// Why its admission was last deferred.
    delay: Option<Delay>,
}

/// Flow control for forwarded proposals: the messages in flight to the leader of one term.
#[derive(Default)]
pub(crate) struct ForwardsInFlight {
    term: Term,
    /// The messages in the order in which they were sent.
    messages: Vec<Message>,
    /// The value of `Proposals::forwarded_changes` when `messages` was last pruned.
    seen_changes: u64,
}

/// A message with proposals.
struct Message {
    /// The last proposal in the message. The message counts as answered when that one is.
    last_sequence: u64,
    bytes: u64,
    /// When the message, or its reply, is presumed lost and stops counting against the limit.
    until: Instant,
    /// Whether it has a proposal that is sent for the first time. Only then does it count against the limit: one that
    /// was applied within a snapshot is resent until it times out, and must not block the others.
    is_new: bool,
}

impl ForwardsInFlight {
    /// Drops messages that are answered, expired or of another term, and returns whether `max` are still in flight.
    fn prune_and_check_full(&mut self, term: Term, now: Instant, max: usize, proposals: &Proposals) -> bool {
        if self.term != term {
            *self = ForwardsInFlight { term, ..ForwardsInFlight::default() };
        }
        let is_over = |message: &Message| now >= message.until;
        let is_changed = self.seen_changes != proposals.forwarded_changes() || self.messages.iter().any(is_over);
        if self.messages.len() >= max && is_changed {
            self.messages.retain(|message| !is_over(message) && proposals.is_forwarded(message.last_sequence));
            self.seen_changes = proposals.forwarded_changes();
        }
        self.messages.iter().filter(|message| message.is_new).count() >= max
    }

    /// Records a message that was sent in the term last passed to `prune_and_check_full`.
    fn begin(&mut self, message: Message) {
        self.messages.push(message);
    }

    /// Returns the total size of the proposals in flight.
    fn bytes(&self, now: Instant, proposals: &Proposals) -> u64 {
        let is_under_way = |message: &&Message| now < message.until && proposals.is_forwarded(message.last_sequence);
        self.messages.iter().filter(is_under_way).map(|message| message.bytes).sum()
    }
}

impl Clients {
    /// Sends the queued proposals to the leader of `term`, subject to flow control, and resends those that are
    /// overdue.
    pub(crate) fn forward_proposals(
        &mut self,
        ctx: &NodeContext,
        peers: &Peers,
        (leader, term): (NodeId, Term),
        out: &mut Outputs,
    ) {
        let mut sequences = self.proposals_to_repeat(ctx, term);
        if sequences.is_empty() && self.proposals.none_queued() {
            return;
        }
        let max = ctx.config.forwards_in_flight_max.max(1);
        if !self.forwards.prune_and_check_full(term, ctx.now, max, &self.proposals) {
            let mut queued = self.proposals.queued(term);
            if peers.version_of(leader, ctx.now, ctx.config.election_timeout) < Some(MEMBERS_CHANGE_SINCE) {
                // An older leader would misread a membership change as a normal entry.
                queued.retain(|sequence| !self.proposals.get(*sequence).expect("listed").changes_members);
            }
            sequences.append(&mut queued);
        }
        let mut rest = &sequences[..];
        while !rest.is_empty() {
            let (batch, behind) = rest.split_at(self.fits_one_forward(ctx, rest));
            self.forward_batch(ctx, leader, term, batch, out);
            rest = behind;
        }
    }

    /// Returns the forwarded proposals that are due to be resent. Stops resending those of an earlier term.
    fn proposals_to_repeat(&mut self, ctx: &NodeContext, term: Term) -> Vec<u64> {
        let mut due = self.proposals.due(ctx.now);
        due.retain(|sequence| {
            let state = self.proposals.get(*sequence).expect("listed").state;
            let ProposalState::Forwarded { term: asked, .. } = state else { unreachable!("listed as forwarded") };
            if asked != term {
                // That term has ended. The outcome is known once an entry of a later term is applied.
                self.proposals.set_state(
                    *sequence,
                    ProposalState::Forwarded { term: asked, again_at: Instant::NEVER },
                    &mut self.calls,
                );
            }
            asked == term
        });
        due
    }

    /// Returns how many of these proposals fit into one message: at least one, however large.
    fn fits_one_forward(&self, ctx: &NodeContext, sequences: &[u64]) -> usize {
        let mut bytes = 0;
        let fits = |sequence: &&u64| {
            bytes += self.proposals.get(**sequence).expect("listed").data.len() as u64 + PROPOSAL_BYTES;
            bytes <= ctx.config.append_bytes_max.min(BATCH_BYTES_MAX)
        };
        sequences.iter().take_while(fits).count().max(1)
    }

    fn forward_batch(&mut self, ctx: &NodeContext, leader: NodeId, term: Term, batch: &[u64], out: &mut Outputs) {
        let data = |sequence: &u64| &self.proposals.get(*sequence).expect("listed").data;
        let bytes = batch.iter().map(|sequence| data(sequence).len() as u64).sum();
        let again_at = ctx.now + answered_within(ctx, self.forwards.bytes(ctx.now, &self.proposals) + bytes);
        let last_sequence = *batch.last().expect("one is always taken");
        let is_new = !self.proposals.is_forwarded(last_sequence);
        let mut proposals = Vec::with_capacity(batch.len());
        for sequence in batch.iter().copied() {
            let proposal = self.proposals.forward(sequence, term, again_at, &mut self.calls);
            let is_lenient = proposal.changes_members && !ctx.config.strict_reconfiguration;
            proposals.push(pb::Proposal { is_lenient, ..proposal });
        }
        if batch.len() > 1 {
            out.mark(Mark::ForwardedTogether);
        }
        self.forwards.begin(Message { last_sequence, bytes, until: again_at, is_new });
        ctx.forward_request(leader, term, 0, What::Propose(pb::Proposals { proposals }), out);
    }

    /// Handles proposals that `sender` forwarded. Drops duplicates, holds the others during a leadership transfer, and
    /// otherwise proposes or rejects them.
    pub(crate) fn on_forwarded_proposals(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        store: &Store,
        peers: &Peers,
        (sender, asked): (&Speaker, &pb::ForwardRequest),
        out: &mut Outputs,
    ) {
        let Some(What::Propose(pb::Proposals { proposals })) = &asked.what else { return };
        let peer = sender.member;
        let leads = log.leads_in(ctx, Term(asked.term));
        for proposal in proposals {
            match self.dedup.record(Term(asked.term), (peer, sender.directory), asked.boot, proposal.sequence) {
                DedupResult::New => {
                    let asked = pb::ForwardRequest { boot: asked.boot, term: asked.term, ..Default::default() };
                    let until = ctx.now + ctx.config.request_timeout();
                    let proposal = Forwarded { peer, asked, proposal: proposal.clone(), until, delay: None };
                    if leads && log.consensus.is_transferring_leadership() {
                        out.mark(Mark::ForwardedDuringHandover);
                        self.held.push(proposal);
                    } else {
                        self.take_forwarded(ctx, log, store, peers, proposal, out);
                    }
                }
                DedupResult::Duplicate => out.mark(Mark::ForwardedTwice),
                DedupResult::OtherTerm => {}
            }
        }
    }

    /// Proposes a forwarded proposal, rejects it, or holds it if it has to wait.
    fn take_forwarded(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        store: &Store,
        peers: &Peers,
        forwarded: Forwarded,
        out: &mut Outputs,
    ) {
        let Forwarded { peer, asked, proposal, delay, .. } = &forwarded;
        let use_before = log.in_flight.use_of_limits(ctx);
        let taken = if !log.leads_in(ctx, Term(asked.term)) {
            Err(ProposeError::NotLeader)
        } else if log.consensus.is_transferring_leadership() {
            // A held removal of this member has just started the transfer, which may fail.
            return self.held.push(forwarded);
        } else if proposal.changes_members {
            self.try_change(ctx, log, store, peers, (&proposal.data, !proposal.is_lenient))
        } else if delay.is_some() && *delay == log.admission_delay(ctx, store.state.as_view()) {
            return self.held.push(forwarded);
        } else {
            log.try_propose(ctx, store.state.as_view(), proposal.data.clone())
        };
        self.has_own_turn |= log.in_flight.use_of_limits(ctx) > use_before;
        match taken {
            Ok(()) => {}
            Err(ProposeError::Later) => {
                let delay = log.admission_delay(ctx, store.state.as_view());
                self.held.push(Forwarded { delay, ..forwarded });
            }
            Err(error) => ctx.refuse_peer(*peer, asked, proposal.sequence, reason(error), out),
        }
    }

    /// Retries the held proposals unless a leadership transfer is in progress. If the transfer failed, they are
    /// proposed. If it succeeded, they are rejected, so that the follower can ask the new leader. They are held until
    /// then because a rejection is final. Membership changes are also held, until the previous change is applied.
    ///
    /// A proposal whose call has timed out is dropped, like a local one. Nothing else bounds their number.
    pub(super) fn propose_held(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        store: &Store,
        peers: &Peers,
        out: &mut Outputs,
    ) {
        if self.held.is_empty() || (log.consensus.is_leader() && log.consensus.is_transferring_leadership()) {
            return;
        }
        let now = ctx.now;
        for proposal in std::mem::take(&mut self.held).into_iter().filter(|held| now < held.until) {
            self.take_forwarded(ctx, log, store, peers, proposal, out);
        }
    }
}

/// Returns the resend timeout for a message, given the `bytes` in flight. A premature copy would only add to the delay.
fn answered_within(ctx: &NodeContext, bytes: u64) -> Duration {
    let batches = u32::try_from(bytes / BATCH_BYTES_MAX).unwrap_or(u32::MAX);
    // Leave time for a second attempt before the call times out.
    ctx.retry_interval().saturating_mul(batches.saturating_add(1)).min(ctx.config.request_timeout() / 2)
}

/// Converts an error into the rejection reason that is sent to the follower.
fn reason(error: ProposeError) -> Reason {
    match error {
        ProposeError::NoSpace => Reason::NoSpace,
        ProposeError::Busy => Reason::Busy,
        ProposeError::NotLeader | ProposeError::Later => Reason::NotLeader,
        ProposeError::Rejected(Status::NotEnoughStarted) => Reason::NotEnoughStarted,
        ProposeError::Rejected(Status::Unhealthy) => Reason::Unhealthy,
        ProposeError::Rejected(Status::TooManyLearners) => Reason::TooManyLearners,
        ProposeError::Rejected(Status::LearnerNotReady) => Reason::LearnerNotReady,
        ProposeError::Rejected(_) => Reason::NotCapable,
    }
}
