//! Compactions after they are decided: the leader proposes to sweep what they made unreadable, a slice at a time, so
//! that it is gone soon on a cluster that nobody writes to, too.

use std::time::Duration;

use crate::effect::Outputs;
use crate::node::clients::Clients;
use crate::node::clients::propose::InternalProposal;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;
use crate::time::Instant;

/// Between two slices there is this much time at least.
const SLICE_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The sweep of a member.
#[derive(Default)]
pub(crate) struct Sweep {
    slice: InternalProposal,
    /// Not before that is another slice proposed.
    next_at: Instant,
}

impl Store {
    /// When the sweep wants to go on.
    pub(crate) fn next_sweep(&self, ctx: &NodeContext, clients: &Clients, log: &Log) -> Option<Instant> {
        (self.state.as_view().is_sweeping()
            && log.is_active_leader(ctx)
            && !clients.is_under_way(ctx, self.sweep.slice))
        .then_some(self.sweep.next_at)
    }

    /// Proposes the next slice of the sweep, if this member leads and the last one is over.
    pub(crate) fn advance_sweep(&mut self, ctx: &NodeContext, clients: &mut Clients, log: &Log, out: &mut Outputs) {
        if self.next_sweep(ctx, clients, log).is_some_and(|at| at <= ctx.now) {
            // A slice that is refused is tried again, but not at once.
            self.sweep.next_at = ctx.now + ctx.config.sweep_interval.max(SLICE_INTERVAL_MIN);
            let sweep = Some(etcd::SweepRequest { records: ctx.config.sweep_records });
            let entry = etcd::InternalRaftRequest { sweep, ..Default::default() };
            self.sweep.slice = clients.queue_internal(ctx, self.sweep.slice, entry, out);
        }
    }
}
