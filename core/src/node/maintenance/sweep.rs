//! The sweep, which physically deletes compacted records. The leader proposes it in slices, so that it finishes
//! promptly even if the cluster has no writes.

use std::time::Duration;

use crate::effect::Outputs;
use crate::node::clients::Clients;
use crate::node::clients::propose::InternalProposal;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;
use crate::time::Instant;
use crate::types::LogIndex;

/// The minimum time between two slices.
const SLICE_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// Each entry since the previous slice delays the next one by a millisecond, up to this limit. Those entries sweep,
/// too, and slices at the full rate would take the CPU from their clients.
const BACKOFF_MS_MAX: u64 = 50;

/// A slice removes about this much at most, because each plain value is hashed to update the state digest.
const SLICE_BYTES_MAX: usize = 16 << 20;

/// The pacing of the sweep's proposals.
#[derive(Default)]
pub(crate) struct Sweep {
    slice: InternalProposal,
    /// The earliest time at which to propose the next slice.
    next_at: Instant,
    /// The applied index when this member last proposed a slice of the current sweep.
    proposed_at: Option<LogIndex>,
}

impl Sweep {
    /// Returns when the next slice is due. Returns `None` if there is nothing to sweep, a slice is in flight, or this
    /// member is not the leader.
    pub(crate) fn due_at(&self, ctx: &NodeContext, clients: &Clients, log: &Log, store: &Store) -> Option<Instant> {
        (store.state.as_view().is_sweeping() && log.is_active_leader(ctx) && !clients.is_under_way(ctx, self.slice))
            .then_some(self.next_at)
    }

    /// On the leader, proposes the next slice of the sweep if it is due. It does not back off if memory is scarce.
    pub(crate) fn advance(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        log: &Log,
        store: &Store,
        is_memory_scarce: bool,
        out: &mut Outputs,
    ) {
        if !store.state.as_view().is_sweeping() {
            self.proposed_at = None;
        } else if self.due_at(ctx, clients, log, store).is_some_and(|at| at <= ctx.now) {
            let applied = store.applied();
            let entries = self.proposed_at.replace(applied).map_or(0, |at| applied.0.saturating_sub(at.next().0));
            let backoff = Duration::from_millis(if is_memory_scarce { 0 } else { entries.min(BACKOFF_MS_MAX) });
            // This also paces the retry of a rejected slice.
            self.next_at = ctx.now + ctx.config.sweep_interval.max(SLICE_INTERVAL_MIN) + backoff;
            let records = store.state.as_view().store.mvcc.sweep_batch(ctx.config.sweep_records, SLICE_BYTES_MAX);
            let sweep = Some(etcd::SweepRequest { records });
            let entry = etcd::InternalRaftRequest { sweep, ..Default::default() };
            self.slice = clients.queue_internal(ctx, self.slice, entry, out);
        }
    }
}
