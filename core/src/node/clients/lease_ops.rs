//! Lease keepalive and time-to-live requests. The leader serves them from its lease clock, and a follower forwards
//! them.

use std::collections::{BTreeMap, BTreeSet};

use crate::contract::{Caller, ReadRequest, Request, Status};
use crate::effect::{Note, Outputs};
use crate::lease_clock::{Remaining, Renewal};
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::clients::calls::Reason;
use crate::node::clients::reads::{LeaseOp, Waiter};
use crate::node::clients::respond::LeaseReply;
use crate::node::context::{NodeContext, PeerCall, request_id};
use crate::node::log::Log;
use crate::node::store::Store;
use crate::proto::detcdpeer as pb;
use crate::proto::etcdserverpb as etcd;
use crate::state_machine::StoreView;
use crate::time::Instant;
use crate::types::{CallId, LeaseId, LogIndex, NodeId, Term};

/// The lease operations that were forwarded to the leader and have no reply yet, by sequence number.
#[derive(Default)]
pub(crate) struct ForwardedLeaseOps {
    open: BTreeMap<u64, ForwardedLeaseOp>,
    /// The same by the term in which they were sent, and then by the time of their retry.
    due: BTreeSet<(Term, Instant, u64)>,
}

struct ForwardedLeaseOp {
    call: CallId,
    op: LeaseOp,
    term: Term,
    again_at: Instant,
}

impl ForwardedLeaseOps {
    /// Returns the earliest time at which an operation is due for a retry. After a step, all are of one term.
    pub(crate) fn next_again(&self) -> Option<Instant> {
        self.due.first().map(|(_, again_at, _)| *again_at)
    }

    /// Moves the retry of an operation. Returns false if there is none with this sequence number.
    pub(crate) fn retry_at(&mut self, sequence: u64, again_at: Instant) -> bool {
        let Some(forwarded) = self.remove(sequence) else { return false };
        self.insert(sequence, ForwardedLeaseOp { again_at, ..forwarded });
        true
    }

    fn insert(&mut self, sequence: u64, forwarded: ForwardedLeaseOp) {
        self.due.insert((forwarded.term, forwarded.again_at, sequence));
        self.open.insert(sequence, forwarded);
    }

    fn remove(&mut self, sequence: u64) -> Option<ForwardedLeaseOp> {
        self.open.remove(&sequence).inspect(|it| _ = self.due.remove(&(it.term, it.again_at, sequence)))
    }

    /// Removes an operation that has timed out or was sent in an earlier term, and returns it with its sequence number.
    fn pop_stale(&mut self, now: Instant, term: Term) -> Option<(u64, ForwardedLeaseOp)> {
        let &(_, _, sequence) =
            self.due.first().filter(|(sent_in, again_at, _)| *sent_in != term || *again_at <= now)?;
        Some((sequence, self.remove(sequence)?))
    }
}

impl Clients {
    /// Executes a local client's lease operation, after ReadIndex has confirmed this member's leadership.
    pub(crate) fn lease_op(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        store: &mut Store,
        call: CallId,
        op: LeaseOp,
        out: &mut Outputs,
    ) {
        if !self.calls.is_pending(call) {
            return;
        }
        store.adopt_lease(op.lease());
        match op {
            LeaseOp::KeepAlive { lease, revision } => {
                let caller = self.identify(store, call);
                if let Err(refusal) = store.state.as_view().permits_renewal(&caller, lease) {
                    return self.reply(call, Err(refusal), out);
                }
                match self.renew_lease(ctx, log, store, (lease, &caller), out) {
                    Renewal::Renewed { ttl_s } => self.lease_replies.push(LeaseReply { call, lease, revision, ttl_s }),
                    Renewal::Unknown => self.lease_replies.push(LeaseReply { call, lease, revision, ttl_s: 0 }),
                    Renewal::Checkpointed { .. } | Renewal::Expired => self.reads.park(Waiter::Lease { call, op }),
                    Renewal::NotLeading => self.reads.enqueue(Waiter::Lease { call, op }),
                }
            }
            LeaseOp::TimeToLive(request) => {
                let remaining_ttl_s = match store.leases.remaining(LeaseId(request.id), ctx.now) {
                    Remaining::Seconds(remaining_s) => Some(remaining_s),
                    Remaining::Unknown => None,
                    Remaining::NotLeading => {
                        let op = LeaseOp::TimeToLive(request);
                        return self.reads.enqueue(Waiter::Lease { call, op });
                    }
                };
                self.read_now(ctx, log, store, call, ReadRequest::LeaseTimeToLive { request, remaining_ttl_s }, out);
            }
        }
    }

    /// Executes a forwarded lease operation after ReadIndex has confirmed this member's leadership, and replies to the
    /// follower.
    pub(crate) fn forwarded_lease_op(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        store: &mut Store,
        requester: PeerCall,
        op: LeaseOp,
        out: &mut Outputs,
    ) {
        let id = op.lease();
        store.adopt_lease(id);
        let mut state = pb::LeaseState { read_index: store.applied().0, ..Default::default() };
        match op {
            LeaseOp::KeepAlive { .. }
                if let Err(refusal) = store.state.as_view().permits_renewal(&requester.caller, id) =>
            {
                state.refusal = refusal.message().to_string();
            }
            LeaseOp::KeepAlive { .. } => match self.renew_lease(ctx, log, store, (id, &requester.caller), out) {
                Renewal::Renewed { ttl_s } => (state.found, state.granted_ttl_s) = (true, ttl_s),
                Renewal::Unknown => {}
                Renewal::Checkpointed { .. } | Renewal::Expired => {
                    return self.reads.park(Waiter::Forwarded { requester, lease: Some(op) });
                }
                // The follower retries after its timeout.
                Renewal::NotLeading => return,
            },
            LeaseOp::TimeToLive(_) => match store.leases.remaining(id, ctx.now) {
                Remaining::Seconds(remaining_s) => (state.found, state.remaining_ttl_s) = (true, remaining_s),
                Remaining::Unknown => {}
                Remaining::NotLeading => return,
            },
        }
        ctx.reply_to_peer(&requester, pb::forward_reply::What::Lease(state), out);
    }

    /// Renews a lease on the leader's clock. If the lease has a checkpoint with less than its full TTL, proposes to
    /// clear it. The request must then wait: see [`Reads::park`](crate::node::clients::reads::Reads::park).
    fn renew_lease(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        store: &mut Store,
        (lease, caller): (LeaseId, &Caller),
        out: &mut Outputs,
    ) -> Renewal {
        let renewal = store.leases.renew(lease, ctx.now);
        out.activity.leases_renewed += u64::from(matches!(renewal, Renewal::Renewed { .. }));
        if matches!(renewal, Renewal::Renewed { .. } | Renewal::Checkpointed { .. }) {
            out.notes.push(Note::LeaseRenewed { lease });
        }
        if renewal == (Renewal::Checkpointed { clear: true }) {
            out.mark(Mark::LeaseCheckpointCleared);
            if !self.propose_lease_checkpoint(ctx, log, store, &[(lease, 0)], caller, out) {
                store.leases.not_cleared(lease);
            }
        }
        renewal
    }

    /// Proposes a checkpoint with the remaining seconds of some leases, and returns whether Raft accepted it. It is
    /// never forwarded, because only this leader knows those times. An accepted proposal is not lost while the
    /// leadership lasts.
    pub(crate) fn propose_lease_checkpoint(
        &mut self,
        ctx: &mut NodeContext,
        log: &mut Log,
        store: &Store,
        remaining: &[(LeaseId, i64)],
        caller: &Caller,
        out: &mut Outputs,
    ) -> bool {
        let checkpoint = |(LeaseId(id), remaining_ttl): &(LeaseId, i64)| etcd::LeaseCheckpoint {
            id: *id,
            remaining_ttl: *remaining_ttl,
        };
        let checkpoints = remaining.iter().map(checkpoint).collect();
        let id = request_id(ctx.boot, self.proposals.next_sequence());
        let data = ctx.encode_entry(etcd::InternalRaftRequest {
            header: Some(caller.header(id)),
            lease_checkpoint: Some(etcd::LeaseCheckpointRequest { checkpoints, seen_index: store.applied().0 }),
            ..Default::default()
        });
        if log.try_propose(ctx, store.state.as_view(), data).is_err() {
            out.notes.push(Note::LeaseProposalPostponed);
            return false;
        }
        for &(lease, remaining_s) in remaining {
            out.notes.push(Note::LeaseCheckpointProposed { lease, remaining_s });
        }
        true
    }

    /// Requeues the forwarded lease operations that have timed out or were sent in a term other than `term`. Returns
    /// the sequence numbers of those that were sent in `term`.
    pub(crate) fn take_back_lease_ops(&mut self, ctx: &NodeContext, term: Term) -> BTreeMap<CallId, u64> {
        let mut retried = BTreeMap::new();
        while let Some((sequence, forwarded)) = self.forwarded_lease_ops.pop_stale(ctx.now, term) {
            let ForwardedLeaseOp { call, op, term: sent_in, .. } = forwarded;
            if self.calls.is_pending(call) {
                self.reads.enqueue(Waiter::Lease { call, op });
                retried.extend((sent_in == term).then_some((call, sequence)));
            }
        }
        retried
    }

    /// Forwards the waiting lease operations of local clients to the leader.
    ///
    /// Those in `retried` keep their sequence numbers, so that the reply to any copy counts. The leader may wait for
    /// its apply for longer than an election timeout, and it executes every copy after the call has arrived.
    pub(crate) fn forward_lease_ops(
        &mut self,
        ctx: &NodeContext,
        store: &Store,
        (leader, term): (NodeId, Term),
        retried: &BTreeMap<CallId, u64>,
        out: &mut Outputs,
    ) {
        for (call, op) in self.reads.take_lease_ops() {
            if matches!(op, LeaseOp::KeepAlive { .. }) && self.has_unknown_token(store, call) {
                let request = Request::LeaseKeepAlive(etcd::LeaseKeepAliveRequest { id: op.lease().0 });
                self.wait(call, request, Reason::ReadIndex);
                continue;
            }
            let sequence = retried.get(&call).copied().unwrap_or_else(|| self.proposals.next_sequence());
            let (caller, id) = (self.identify(store, call), op.lease().0);
            let what = match op {
                LeaseOp::KeepAlive { .. } => pb::forward_request::What::LeaseKeepAlive(pb::LeaseKeepAlive { id }),
                LeaseOp::TimeToLive(_) => pb::forward_request::What::LeaseTimeToLive(pb::LeaseTimeToLive { id }),
            };
            let again_at = ctx.now + ctx.config.election_timeout;
            self.forwarded_lease_ops.insert(sequence, ForwardedLeaseOp { call, op, term, again_at });
            ctx.forward_request_for(&caller, leader, term, sequence, what, out);
        }
    }

    /// Handles the leader's reply to a forwarded lease operation.
    pub(crate) fn on_lease_reply(&mut self, sequence: u64, state: &pb::LeaseState, out: &mut Outputs) {
        let Some(forwarded) = self.forwarded_lease_ops.remove(sequence) else { return };
        let call = forwarded.call;
        match forwarded.op {
            _ if !state.refusal.is_empty() => {
                self.reply(call, Err(Status::of_message(&state.refusal).unwrap_or(Status::PermissionDenied)), out);
            }
            LeaseOp::KeepAlive { lease, revision } => {
                let ttl_s = if state.found { state.granted_ttl_s } else { 0 };
                self.lease_replies.push(LeaseReply { call, lease, revision, ttl_s });
            }
            LeaseOp::TimeToLive(request) => {
                let remaining_ttl_s = state.found.then_some(state.remaining_ttl_s);
                let request = ReadRequest::LeaseTimeToLive { request, remaining_ttl_s };
                let waiter = Waiter::Read { call, request, since: forwarded.term };
                self.reads.confirmed_elsewhere(LogIndex(state.read_index), waiter);
            }
        }
    }
}

/// Makes a time-to-live request report an unknown lease if its ID was granted again after `read_index`.
///
/// A follower reads the granted TTL and the keys from `view`, which may be newer than the leader's remaining TTL. The
/// ID had no lease between the revocation and the new grant, and the call was pending then.
pub(crate) fn forget_ttl_of_former_lease(read: &mut ReadRequest, view: &StoreView, read_index: LogIndex) {
    if let ReadRequest::LeaseTimeToLive { request, remaining_ttl_s } = read
        && view.lease(LeaseId(request.id)).is_some_and(|lease| lease.granted > read_index)
    {
        *remaining_ttl_s = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_machine::{Command, StateMachine};

    #[test]
    fn the_remaining_ttl_of_a_lease_is_not_reported_for_the_next_lease_with_its_id() {
        let mut state = StateMachine::default();
        let lease_grant = Some(etcd::LeaseGrantRequest { id: 7, ttl: 5 });
        let grant = etcd::InternalRaftRequest { lease_grant, ..Default::default() };
        state.apply(LogIndex(1), &Command::from(grant)).result.expect("granted");
        for (read_index, expected) in [(1, Some(60)), (0, None)] {
            let request = etcd::LeaseTimeToLiveRequest { id: 7, keys: false };
            let mut read = ReadRequest::LeaseTimeToLive { request, remaining_ttl_s: Some(60) };
            forget_ttl_of_former_lease(&mut read, &state.view(), LogIndex(read_index));
            let ReadRequest::LeaseTimeToLive { remaining_ttl_s, .. } = read else { panic!("{read:?}") };
            assert_eq!(remaining_ttl_s, expected);
        }
    }
}
