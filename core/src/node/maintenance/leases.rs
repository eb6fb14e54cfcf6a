//! The leader's lease proposals: revocations of expired leases, and lease checkpoints, which record the remaining TTLs
//! for the next leader.

use crate::contract::Caller;
use crate::effect::{Note, Outputs};
use crate::lease_clock::Renewal;
use crate::log::Entry;
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::context::{NodeContext, request_id};
use crate::node::log::Log;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;
use crate::types::LeaseId;

impl Store {
    /// Starts the lease clock if `entry`, which is about to be applied, is the first of this leader's term. At that
    /// point the state contains everything from earlier leaders, and no lease request has been answered in this term. A
    /// lease that was granted in an earlier term, even if its response is sent only now, counts from now like all
    /// others.
    pub(crate) fn begin_lease_clock(&mut self, ctx: &NodeContext, entry: &Entry) {
        if self.leads_in == Some(entry.term) {
            self.leases.lead(ctx.now);
            self.leads_in = None;
        }
    }

    /// On the leader, proposes the lease checkpoints that are due.
    pub(crate) fn checkpoint_leases(
        &mut self,
        ctx: &mut NodeContext,
        clients: &mut Clients,
        log: &mut Log,
        out: &mut Outputs,
    ) {
        if !log.consensus.leads_with_commit() {
            return;
        }
        let mut due = Vec::new();
        self.leases.poll_checkpoints(ctx.now, &mut due);
        if !due.is_empty() && !self.propose_lease_checkpoint(ctx, clients, log, &due, &Caller::Nobody, out) {
            for (lease, _) in due {
                self.leases.not_checkpointed(lease, ctx.now + ctx.config.heartbeat_interval);
            }
        }
    }

    /// Renews a lease on the leader's clock. If the lease has a checkpoint with less than its full TTL, proposes to
    /// clear it. The request must then wait: see [`Reads::park`](crate::node::clients::reads::Reads::park).
    pub(crate) fn renew_lease(
        &mut self,
        ctx: &mut NodeContext,
        clients: &mut Clients,
        log: &mut Log,
        (lease, caller): (LeaseId, &Caller),
        out: &mut Outputs,
    ) -> Renewal {
        let renewal = self.leases.renew(lease, ctx.now);
        out.activity.leases_renewed += u64::from(matches!(renewal, Renewal::Renewed { .. }));
        if matches!(renewal, Renewal::Renewed { .. } | Renewal::Checkpointed { .. }) {
            out.notes.push(Note::LeaseRenewed { lease });
        }
        if renewal == (Renewal::Checkpointed { clear: true }) {
            out.mark(Mark::LeaseCheckpointCleared);
            if !self.propose_lease_checkpoint(ctx, clients, log, &[(lease, 0)], caller, out) {
                self.leases.not_cleared(lease);
            }
        }
        renewal
    }

    /// Handles an applied lease checkpoint. If it clears an earlier one, parked keepalives are retried before the next
    /// tick.
    pub(crate) fn lease_checkpointed(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        log: &Log,
        lease: LeaseId,
        remaining_s: i64,
    ) {
        self.leases.checkpointed(lease, remaining_s, ctx.now);
        if remaining_s == 0 && log.consensus.is_leader() {
            clients.reads.unpark_soon();
        }
    }

    /// Proposes a checkpoint with the remaining seconds of some leases, and returns whether Raft accepted it. It is
    /// never forwarded, because only this leader knows those times. An accepted proposal is not lost while the
    /// leadership lasts.
    fn propose_lease_checkpoint(
        &self,
        ctx: &mut NodeContext,
        clients: &mut Clients,
        log: &mut Log,
        remaining: &[(LeaseId, i64)],
        caller: &Caller,
        out: &mut Outputs,
    ) -> bool {
        let checkpoint = |(LeaseId(id), remaining_ttl): &(LeaseId, i64)| etcd::LeaseCheckpoint {
            id: *id,
            remaining_ttl: *remaining_ttl,
        };
        let checkpoints = remaining.iter().map(checkpoint).collect();
        let id = request_id(ctx.boot, clients.proposals.next_sequence());
        let data = ctx.encode_entry(etcd::InternalRaftRequest {
            header: Some(caller.header(id)),
            lease_checkpoint: Some(etcd::LeaseCheckpointRequest { checkpoints, seen_index: self.applied().0 }),
            ..Default::default()
        });
        if log.try_propose(ctx, self.state.as_view(), data).is_err() {
            out.notes.push(Note::LeaseProposalPostponed);
            return false;
        }
        for &(lease, remaining_s) in remaining {
            out.notes.push(Note::LeaseCheckpointProposed { lease, remaining_s });
        }
        true
    }

    /// Ensures that the lease clock tracks the lease `id`, if it exists, even while a new leader is still loading
    /// leases.
    pub(crate) fn adopt_lease(&mut self, ctx: &NodeContext, id: LeaseId) {
        if let Some(time) = self.state.as_view().lease_time(id) {
            self.leases.adopt(id, time, ctx.now);
        }
    }

    /// On the leader, proposes to revoke the leases whose deadlines have passed. A stopping leader leaves that to its
    /// successor, because it rejects keepalives.
    pub(crate) fn expire_leases(
        &mut self,
        ctx: &mut NodeContext,
        clients: &mut Clients,
        log: &mut Log,
        out: &mut Outputs,
    ) {
        if !log.is_active_leader(ctx) {
            return;
        }
        let mut expired = Vec::new();
        self.leases.poll_expired(ctx.now, &mut expired);
        if expired.is_empty() {
            return;
        }
        let term = log.consensus.soft_state().term;
        let in_flight = log.revocations_after(self.applied());
        for lease in expired {
            if in_flight.contains(&lease) {
                // A grant may follow that revocation in the log, and an expiry after both would end the new lease.
                out.mark(Mark::ExpiryDuringRevocation);
                out.notes.push(Note::LeaseProposalPostponed);
                self.leases.not_proposed(lease, ctx.now + ctx.config.heartbeat_interval);
                continue;
            }
            let is_resumed = self.leases.is_resumed(lease);
            let id = request_id(ctx.boot, clients.proposals.next_sequence());
            let data = ctx.encode_entry(etcd::InternalRaftRequest {
                header: Some(self.state.as_view().member_as_caller().header(id)),
                lease_revoke: Some(etcd::LeaseRevokeRequest { id: lease.0 }),
                ..Default::default()
            });
            // Only this leader may say so: nothing is forwarded. What is refused is tried again a little later.
            match log.try_propose(ctx, self.state.as_view(), data) {
                Ok(()) => {
                    out.notes.push(Note::LeaseExpired { lease, term });
                    if is_resumed {
                        out.mark(Mark::LeaseResumed);
                    }
                }
                Err(_) => {
                    out.notes.push(Note::LeaseProposalPostponed);
                    self.leases.not_proposed(lease, ctx.now + ctx.config.heartbeat_interval);
                }
            }
        }
    }
}
