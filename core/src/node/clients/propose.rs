//! Queues writes as proposals, and proposes them to Raft on the leader. A proposal gets a sequence number, and is
//! tracked until it is applied or rejected.
//!
//! Internal proposals, which a member makes without a client, are in flight one at a time for each purpose, and are
//! repeated if they appear to be lost.

use crate::contract::{Request, Status, validate};
use crate::effect::Outputs;
use crate::node::clients::Clients;
use crate::node::clients::proposals::ProposalState;
use crate::node::context::{NodeContext, request_id};
use crate::node::log::{Log, ProposeError};
use crate::node::peers::Peers;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;
use crate::state_machine::MemberChange;
use crate::time::Instant;
use crate::types::CallId;

/// A handle on an internal proposal (one without a client) that may be in flight.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InternalProposal {
    /// Its sequence number, and the time at which it is presumed lost.
    pending: Option<(u64, Instant)>,
}

impl InternalProposal {
    /// Returns the sequence number of the proposal, if one was made.
    pub(crate) fn sequence(self) -> Option<u64> {
        self.pending.map(|(sequence, _)| sequence)
    }
}

impl Clients {
    /// Encodes an admitted write as an entry, and queues it. Later in the step, `Member::settle_round` passes it to
    /// `propose_all` on a leader or `forward_waiting` on a follower.
    ///
    /// Values that do not follow from the replicated state, such as a new lease's ID, are chosen here and stored in the
    /// entry.
    pub(crate) fn queue_proposal(
        &mut self,
        ctx: &NodeContext,
        store: &Store,
        call: CallId,
        request: Request,
        out: &mut Outputs,
    ) {
        let sequence = self.proposals.next_sequence();
        let caller = store.state.as_view().auth().identify(&self.calls.queue(call, sequence));
        let proposal = validate::Proposal {
            id: request_id(ctx.boot, sequence),
            drawn_lease: store.draw_lease(ctx, sequence),
            lease_ttl_min_s: ctx.config.lease_ttl_min_s(),
        };
        let entry = validate::propose(request, &caller, proposal).expect("only writes are proposed");
        self.queue_entry(ctx, Some(call), sequence, entry, out);
    }

    /// Encodes an entry and queues it under an unused sequence number. Fails the call if the entry is too large.
    fn queue_entry(
        &mut self,
        ctx: &NodeContext,
        call: Option<CallId>,
        sequence: u64,
        entry: etcd::InternalRaftRequest,
        out: &mut Outputs,
    ) {
        let id = entry.header.as_ref().map_or(0, |header| header.id);
        // A standby must take whatever its source has accepted, and splits no revision.
        let is_limited = entry.standby.is_none();
        let data = ctx.encode_entry(entry);
        let etcd_bytes = validate::etcd_bytes(data.len(), ctx.config.node_id, id);
        let size = validate::check_size(etcd_bytes, &validate::Limits::of(&ctx.config));
        if let (true, Err(status), Some(call)) = (is_limited, size, call) {
            return self.reply(call, Err(status), out);
        }
        self.proposals.insert(sequence, call, data);
    }

    /// Proposes the held proposals and then this member's own, which are usually newer. At the limit of scans or of
    /// kept values the two take turns, because whichever goes first may use up the limit every time.
    pub(crate) fn propose_all(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        store: &Store,
        peers: &Peers,
        out: &mut Outputs,
    ) {
        if self.has_own_turn {
            self.propose_queued(ctx, log, store, peers, out);
            self.propose_held(ctx, log, store, peers, out);
        } else {
            self.propose_held(ctx, log, store, peers, out);
            self.propose_queued(ctx, log, store, peers, out);
        }
    }

    /// Proposes all queued proposals to Raft, if this member is the leader and is not transferring leadership.
    fn propose_queued(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        store: &Store,
        peers: &Peers,
        out: &mut Outputs,
    ) {
        if self.proposals.none_queued() || !log.consensus.is_leader() || log.consensus.is_transferring_leadership() {
            return;
        }
        let term = log.consensus.soft_state().term;
        let use_before = log.in_flight.use_of_limits(ctx);
        for sequence in self.proposals.all_queued() {
            let proposal = self.proposals.get(sequence).expect("listed");
            if proposal.delay.is_some() && proposal.delay == log.admission_delay(ctx, store.state.as_view()) {
                continue;
            }
            let data = proposal.data.clone();
            let changes_members = proposal.changes_members;
            let taken = if changes_members {
                self.try_change(ctx, log, store, peers, (&data, ctx.config.strict_reconfiguration))
            } else {
                log.try_propose(ctx, store.state.as_view(), data)
            };
            match taken {
                Ok(()) => self.proposals.set_state(sequence, ProposalState::Appended { term }, &mut self.calls),
                // A stopping leader leaves membership changes to its successor, but still proposes its other writes.
                Err(ProposeError::Later | ProposeError::NotLeader) if changes_members => {}
                Err(ProposeError::Later) => {
                    self.proposals.set_delay(sequence, log.admission_delay(ctx, store.state.as_view()));
                }
                Err(ProposeError::Rejected(status)) => self.refuse_proposal(sequence, status, out),
                Err(ProposeError::NotLeader) => break,
                Err(ProposeError::NoSpace) => self.refuse_proposal(sequence, Status::DiskFull, out),
                Err(ProposeError::Busy) => self.refuse_proposal(sequence, Status::TooManyRequests, out),
            }
        }
        self.has_own_turn &= log.in_flight.use_of_limits(ctx) == use_before;
    }

    /// Drops a proposal that was definitely not appended, and fails its call with `status`.
    pub(crate) fn refuse_proposal(&mut self, sequence: u64, status: Status, out: &mut Outputs) {
        let Some(proposal) = self.proposals.remove(sequence) else { return };
        if let Some(call) = proposal.call {
            self.reply(call, Err(status), out);
        }
    }

    /// Returns whether an internal proposal is in flight: it is not applied or rejected, and has not timed out.
    pub(crate) fn is_under_way(&self, ctx: &NodeContext, proposal: InternalProposal) -> bool {
        proposal.pending.is_some_and(|(sequence, until)| until > ctx.now && self.proposals.get(sequence).is_some())
    }

    /// Queues an internal membership change under a new request ID, and abandons the earlier attempt `before`.
    pub(crate) fn queue_internal_change(
        &mut self,
        ctx: &NodeContext,
        before: InternalProposal,
        change: MemberChange,
    ) -> InternalProposal {
        if let Some((sequence, _)) = before.pending {
            self.proposals.remove(sequence);
        }
        let sequence = self.proposals.next_sequence();
        let change = MemberChange { id: request_id(ctx.boot, sequence), ..change };
        self.proposals.insert_change(sequence, None, change.encode());
        InternalProposal { pending: Some((sequence, ctx.now + ctx.config.request_timeout())) }
    }

    /// Queues `entry` as an internal proposal, and abandons the earlier attempt `before`.
    pub(crate) fn queue_internal(
        &mut self,
        ctx: &NodeContext,
        before: InternalProposal,
        entry: etcd::InternalRaftRequest,
        out: &mut Outputs,
    ) -> InternalProposal {
        if let Some((sequence, _)) = before.pending {
            self.proposals.remove(sequence);
        }
        let sequence = self.proposals.next_sequence();
        let header = etcd::RequestHeader { id: request_id(ctx.boot, sequence), ..entry.header.unwrap_or_default() };
        self.queue_entry(ctx, None, sequence, etcd::InternalRaftRequest { header: Some(header), ..entry }, out);
        InternalProposal { pending: Some((sequence, ctx.now + ctx.config.request_timeout())) }
    }
}
