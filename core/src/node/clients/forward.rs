//! Request forwarding: a follower sends its clients' proposals, reads and lease operations to the leader of a specific
//! term, and the leader replies.

use crate::consensus::SoftState;
use crate::contract::{Caller, Status};
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::clients::proposals::ProposalState;
use crate::node::clients::reads::{LeaseOp, Waiter};
use crate::node::context::{NodeContext, PeerCall};
use crate::node::log::Log;
use crate::node::peers::Peers;
use crate::node::store::Store;
use crate::peer::Speaker;
use crate::proto::detcdpeer as pb;
use crate::proto::detcdpeer::refused::Reason;
use crate::proto::etcdserverpb as etcd;
use crate::types::{LeaseId, LogIndex, Term};

impl Clients {
    /// Forwards the queued proposals, lease operations and reads to the leader, if another member is the leader.
    pub(crate) fn forward_waiting(
        &mut self,
        ctx: &NodeContext,
        log: &Log,
        store: &Store,
        peers: &Peers,
        out: &mut Outputs,
    ) {
        let SoftState { term, leader, .. } = log.consensus.soft_state();
        let retried = self.take_back_lease_ops(ctx, term);
        if !log.follows(ctx) {
            return;
        }
        self.forward_proposals(ctx, peers, (leader, term), out);
        self.forward_lease_ops(ctx, store, (leader, term), &retried, out);
        if self.reads.wants_round() {
            let sequence = self.proposals.next_sequence();
            self.reads.start_round(sequence, term, ctx.now + ctx.config.election_timeout);
            ctx.forward_request(leader, term, sequence, pb::forward_request::What::ReadIndex(pb::ReadIndex {}), out);
        }
    }

    /// Handles a request that `sender` forwarded to this member as the leader of the request's term.
    pub(crate) fn on_forward_request(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        store: &Store,
        peers: &Peers,
        (sender, request): (&Speaker, &pb::ForwardRequest),
        out: &mut Outputs,
    ) {
        use pb::forward_request::What;
        let (peer, boot, sequence) = (sender.member, request.boot, request.sequence);
        let lease = match &request.what {
            None => return,
            Some(What::Propose(_)) => {
                return self.on_forwarded_proposals(ctx, log, store, peers, (sender, request), out);
            }
            Some(What::ReadIndex(_)) => None,
            Some(What::LeaseKeepAlive(keep_alive)) => {
                Some(LeaseOp::KeepAlive { lease: LeaseId(keep_alive.id), revision: 0 })
            }
            Some(What::LeaseTimeToLive(ask)) => {
                Some(LeaseOp::TimeToLive(etcd::LeaseTimeToLiveRequest { id: ask.id, keys: false }))
            }
        };
        if !log.leads_in(ctx, Term(request.term)) {
            ctx.refuse_peer(peer, request, sequence, Reason::NotLeader, out);
        } else if self.reads.len() >= ctx.config.calls_waiting_max.saturating_mul(2) {
            // The limit is twice that of local calls, which leaves as many places for forwarded reads.
            ctx.refuse_peer(peer, request, sequence, Reason::Busy, out);
            out.mark(Mark::ForwardedReadRefused);
        } else {
            let caller = request.caller.as_ref();
            let caller = caller.map_or(Caller::Nobody, |caller| Caller::of(&caller.username, caller.auth_revision));
            let until = ctx.now + ctx.config.request_timeout();
            self.reads
                .enqueue(Waiter::Forwarded { requester: PeerCall { peer, boot, sequence, until, caller }, lease });
        }
    }

    /// Handles the leader's reply to a forwarded request. Ignores replies to an earlier incarnation.
    pub(crate) fn on_forward_reply(&mut self, ctx: &NodeContext, reply: pb::ForwardReply, out: &mut Outputs) {
        use pb::forward_reply::What;
        let Some(what) = reply.what else { return };
        if reply.boot != ctx.boot {
            return;
        }
        match what {
            What::Refused(refused) => {
                self.on_forward_refused(ctx, reply.sequence, Term(refused.term), refused.reason(), out);
            }
            What::ReadIndex(index) => self.on_read_index(reply.sequence, LogIndex(index), out),
            What::Lease(state) => self.on_lease_reply(reply.sequence, &state, out),
        }
    }

    /// Handles a rejection by the leader of `term`. It will never execute the request, so a retry is safe.
    fn on_forward_refused(&mut self, ctx: &NodeContext, sequence: u64, term: Term, reason: Reason, out: &mut Outputs) {
        self.reads.refused(sequence);
        if self.forwarded_lease_ops.retry_at(sequence, ctx.now + ctx.config.heartbeat_interval) {
            return;
        }
        let Some(proposal) = self.proposals.get(sequence) else { return };
        if !matches!(proposal.state, ProposalState::Forwarded { term: asked, .. } if asked == term) {
            return;
        }
        match reason {
            Reason::NotLeader => {
                // The same leader would drop a second copy as a duplicate in its term.
                self.proposals.set_state(sequence, ProposalState::Queued { after: term }, &mut self.calls);
                out.mark(Mark::ForwardedProposalRefused);
            }
            Reason::Busy => self.refuse_proposal(sequence, Status::TooManyRequests, out),
            Reason::NoSpace => self.refuse_proposal(sequence, Status::DiskFull, out),
            Reason::NotEnoughStarted => self.refuse_proposal(sequence, Status::NotEnoughStarted, out),
            Reason::Unhealthy => self.refuse_proposal(sequence, Status::Unhealthy, out),
            Reason::TooManyLearners => self.refuse_proposal(sequence, Status::TooManyLearners, out),
            Reason::LearnerNotReady => self.refuse_proposal(sequence, Status::LearnerNotReady, out),
            Reason::NotCapable => self.refuse_proposal(sequence, Status::NotCapable, out),
        }
    }
}
