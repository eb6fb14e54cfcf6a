//! The leader's lease proposals: revocations of expired leases, and lease checkpoints, which record the remaining TTLs
//! for the next leader.

use crate::contract::Caller;
use crate::effect::{Note, Outputs};
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::context::{NodeContext, request_id};
use crate::node::log::Log;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;

/// On the leader, proposes the lease checkpoints that are due.
pub(crate) fn checkpoint_leases(
    ctx: &mut NodeContext,
    clients: &mut Clients,
    log: &mut Log,
    store: &mut Store,
    out: &mut Outputs,
) {
    if !log.consensus.leads_with_commit() {
        return;
    }
    let mut due = Vec::new();
    store.leases.poll_checkpoints(ctx.now, &mut due);
    if !due.is_empty() && !clients.propose_lease_checkpoint(ctx, log, store, &due, &Caller::Nobody, out) {
        for (lease, _) in due {
            store.leases.not_checkpointed(lease, ctx.now + ctx.config.heartbeat_interval);
        }
    }
}

/// On the leader, proposes to revoke the leases whose deadlines have passed. A stopping leader leaves that to its
/// successor, because it rejects keepalives.
pub(crate) fn expire_leases(
    ctx: &mut NodeContext,
    clients: &mut Clients,
    log: &mut Log,
    store: &mut Store,
    out: &mut Outputs,
) {
    if !log.is_active_leader(ctx) {
        return;
    }
    let mut expired = Vec::new();
    store.leases.poll_expired(ctx.now, &mut expired);
    if expired.is_empty() {
        return;
    }
    let term = log.consensus.soft_state().term;
    let in_flight = log.revocations_after(store.applied());
    for lease in expired {
        if in_flight.contains(&lease) {
            // A grant may follow that revocation in the log, and an expiry after both would end the new lease.
            out.mark(Mark::ExpiryDuringRevocation);
            out.notes.push(Note::LeaseProposalPostponed);
            store.leases.not_proposed(lease, ctx.now + ctx.config.heartbeat_interval);
            continue;
        }
        let is_resumed = store.leases.is_resumed(lease);
        let id = request_id(ctx.boot, clients.proposals.next_sequence());
        let data = ctx.encode_entry(etcd::InternalRaftRequest {
            header: Some(store.state.as_view().member_as_caller().header(id)),
            lease_revoke: Some(etcd::LeaseRevokeRequest { id: lease.0 }),
            ..Default::default()
        });
        // Never forwarded: only this leader's clock says that the lease has expired. A rejection is retried.
        match log.try_propose(ctx, store.state.as_view(), data) {
            Ok(()) => {
                out.notes.push(Note::LeaseExpired { lease, term });
                if is_resumed {
                    out.mark(Mark::LeaseResumed);
                }
            }
            Err(_) => {
                out.notes.push(Note::LeaseProposalPostponed);
                store.leases.not_proposed(lease, ctx.now + ctx.config.heartbeat_interval);
            }
        }
    }
}
