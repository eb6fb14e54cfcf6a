//! Compactions after they are decided: the leader proposes to sweep what they made unreadable, a slice at a time, so
//! that it is gone soon on a cluster that nobody writes to, too.

use std::time::Duration;

use crate::effect::Outputs;
use crate::node::clients::Clients;
use crate::node::clients::propose::OwnProposal;
use crate::node::context::Own;
use crate::node::log::Log;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;
use crate::time::Instant;

/// Between two slices there is this much time at least.
const SLICE_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The sweep of a member.
#[derive(Default)]
pub(crate) struct Sweep {
    slice: OwnProposal,
    /// Not before that is another slice proposed.
    next_at: Instant,
}

impl Store {
    /// When the sweep wants to go on.
    pub(crate) fn next_sweep(&self, own: &Own, clients: &Clients, log: &Log) -> Option<Instant> {
        (self.state.as_view().is_sweeping() && log.tends_store(own) && !clients.is_under_way(own, self.sweep.slice))
            .then_some(self.sweep.next_at)
    }

    /// Proposes the next slice of the sweep, if this member leads and the last one is over.
    pub(crate) fn advance_sweep(&mut self, own: &Own, clients: &mut Clients, log: &Log, out: &mut Outputs) {
        if self.next_sweep(own, clients, log).is_some_and(|at| at <= own.now) {
            // A slice that is refused is tried again, but not at once.
            self.sweep.next_at = own.now + own.config.sweep_interval.max(SLICE_INTERVAL_MIN);
            let sweep = Some(etcd::SweepRequest { records: own.config.sweep_records });
            let entry = etcd::InternalRaftRequest { sweep, ..Default::default() };
            self.sweep.slice = clients.queue_internal(own, self.sweep.slice, entry, out);
        }
    }
}
