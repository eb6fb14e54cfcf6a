//! Proposed: what is wanted in the log gets a sequence, and stays with this member until it is applied or refused.
//!
//! What a member proposes for itself, not for a client, is one thing at a time, and again if it seems to be lost.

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

/// A proposal of the member's own that may be on its way.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct InternalProposal {
    /// Its sequence, and when to give it up.
    pending: Option<(u64, Instant)>,
}

impl InternalProposal {
    /// The sequence of what was proposed last.
    pub(crate) fn sequence(self) -> Option<u64> {
        self.pending.map(|(sequence, _)| sequence)
    }
}

impl Clients {
    /// Proposes a write. Everything that is not a function of the state is settled here and travels in the entry.
    pub(crate) fn queue_proposal(
        &mut self,
        ctx: &NodeContext,
        store: &mut Store,
        call: CallId,
        request: Request,
        out: &mut Outputs,
    ) {
        let cost_bytes = request.cost_bytes();
        if cost_bytes > 0 && store.reaches_quota(ctx, cost_bytes) {
            return store.refuse_for_quota(ctx, self, call, request, out);
        }
        let sequence = self.proposals.next_sequence();
        let proposal = validate::Proposal {
            id: request_id(ctx.boot, sequence),
            drawn_lease: store.draw_lease(ctx, sequence),
            lease_ttl_min_s: ctx.config.lease_ttl_min_s(),
        };
        let entry =
            validate::propose(request, &self.identify(store, call), proposal).expect("only writes are proposed");
        self.queue_entry(ctx, Some(call), sequence, entry, out);
    }

    /// Proposes an entry under a sequence that nothing else has.
    fn queue_entry(
        &mut self,
        ctx: &NodeContext,
        call: Option<CallId>,
        sequence: u64,
        entry: etcd::InternalRaftRequest,
        out: &mut Outputs,
    ) {
        let id = entry.header.as_ref().map_or(0, |header| header.id);
        let data = ctx.encode_entry(entry);
        let etcd_bytes = validate::etcd_bytes(data.len(), ctx.config.node_id, id);
        let size = validate::check_size(etcd_bytes, &validate::Limits::of(&ctx.config));
        if let (Err(status), Some(call)) = (size, call) {
            return self.reply(call, Err(status), out);
        }
        self.proposals.insert(sequence, call, data);
    }

    /// Proposes what waits, if this member leads.
    pub(crate) fn propose_waiting(
        &mut self,
        ctx: &NodeContext,
        log: &mut Log,
        store: &Store,
        peers: &Peers,
        out: &mut Outputs,
    ) {
        if self.proposals.none_waiting() || !log.consensus.is_leader() || log.consensus.is_transferring_leadership() {
            return;
        }
        let term = log.consensus.soft_state().term;
        for sequence in self.proposals.all_waiting() {
            let proposal = self.proposals.get(sequence).expect("listed");
            let data = proposal.data.clone();
            let taken = if proposal.changes_members {
                self.try_change(ctx, log, store, peers, (&data, ctx.config.strict_reconfiguration))
            } else {
                log.try_propose(ctx, store.applied(), data)
            };
            match taken {
                Ok(()) => self.proposals.set_state(sequence, ProposalState::Appended { term }),
                Err(ProposeError::Later) => {}
                Err(ProposeError::Rejected(status)) => self.refuse_proposal(sequence, status, out),
                Err(ProposeError::NotLeader) => break,
                Err(ProposeError::NoSpace) => self.refuse_proposal(sequence, Status::DiskFull, out),
                Err(ProposeError::Busy) => self.refuse_proposal(sequence, Status::TooManyRequests, out),
            }
        }
    }

    /// A proposal was refused for good; nothing was done.
    pub(crate) fn refuse_proposal(&mut self, sequence: u64, status: Status, out: &mut Outputs) {
        let Some(proposal) = self.proposals.remove(sequence) else { return };
        if let Some(call) = proposal.call {
            self.reply(call, Err(status), out);
        }
    }

    /// Whether it is on its way: neither applied nor refused, and not for so long that it may be lost.
    pub(crate) fn is_under_way(&self, ctx: &NodeContext, proposal: InternalProposal) -> bool {
        proposal.pending.is_some_and(|(sequence, until)| until > ctx.now && self.proposals.get(sequence).is_some())
    }

    /// Proposes a change of the members in the place of `before`, which is given up. `change` gets its id.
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

    /// Proposes `entry` in the place of `before`, which is given up.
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
