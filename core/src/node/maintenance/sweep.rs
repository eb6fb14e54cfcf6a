//! The slices of the sweep, which physically deletes compacted records.
//!
//! Every entry sweeps some records, enough to outpace any load. A slice is an entry that only sweeps. It takes the CPU
//! of every member from its clients, so it is proposed only for a [`Need`].
//!
//! An entry sweeps in proportion to its puts. Writers thus pay for their own history on every member, without a
//! feedback loop that could lag behind them.

use std::time::Duration;

use crate::config::PROPORTIONAL_SWEEP_SINCE;
use crate::effect::Outputs;
use crate::node::clients::Clients;
use crate::node::clients::propose::InternalProposal;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::maintenance::quota::reaches_quota;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;
use crate::state_machine::Command;
use crate::time::Instant;

/// The minimum time between two slices.
const SLICE_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// Each entry other than a slice keeps the cluster busy for this much longer, so it is idle at times if it applies
/// fewer than 500 a second. A transaction counts once for each operation.
const BUSY_PER_ENTRY: Duration = Duration::from_millis(2);

/// A busy cluster is idle after a pause of this length.
const BUSY_TIME_MAX: Duration = Duration::from_millis(100);

/// On a slow disk, a busy cluster pauses between its batches, but has more entries than this in flight.
const IDLE_IN_FLIGHT_MAX: u64 = 50;

/// Each entry between two slices delays the next one by a millisecond, up to this limit.
const BACKOFF_MS_MAX: u64 = 50;

/// A sweep is overdue after this time. With Kubernetes' compaction every five minutes, a steady load takes 100 s.
const OVERDUE_AFTER: Duration = Duration::from_secs(120);

/// An overdue sweep divides the size of its slices by this, because nobody waits for it.
const OVERDUE_PARTS: u32 = 4;

/// The quota needs the sweep if less than one of this many parts of it is left.
const QUOTA_PARTS: i64 = 8;

/// A slice removes about this much at most, because each plain value is hashed to update the state digest.
const SLICE_BYTES_MAX: usize = 16 << 20;

/// The reason for a slice.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    /// This member's memory, its quota or one of its clients waits for the sweep. Only it knows that, so it proposes
    /// the slice even as a follower.
    Urgent,
    Idle,
    /// There are too few writes to finish the sweep, and too many to be idle.
    Overdue,
}

/// The pacing of the sweep's proposals.
#[derive(Default)]
pub(crate) struct Sweep {
    slice: InternalProposal,
    /// Since when the store has had records to sweep, without interruption.
    began_at: Option<Instant>,
    /// The earliest time at which to propose the next slice.
    next_at: Instant,
    /// When the cluster becomes idle, unless another entry comes.
    idle_at: Instant,
    /// The entries since the last slice.
    entries: u64,
    is_memory_scarce: bool,
    /// Whether a client has asked for a defragmentation during this sweep.
    pub(crate) is_requested: bool,
}

impl Sweep {
    /// Records an applied entry. Slices of other members count for the pacing, too.
    pub(crate) fn applied(&mut self, ctx: &NodeContext, command: &Command<'_>, is_own: bool) {
        if command.request().is_none_or(|request| request.sweep.is_none()) {
            self.entries += 1;
            let txn = command.request().and_then(|request| request.txn.as_ref());
            let operations = txn.map_or(1, |txn| txn.success.len().max(txn.failure.len()).max(1));
            let busy = BUSY_PER_ENTRY * u32::try_from(operations).unwrap_or(u32::MAX);
            self.idle_at = (self.idle_at.max(ctx.now) + busy).min(ctx.now + BUSY_TIME_MAX);
        } else if !is_own {
            self.pause(ctx);
        }
    }

    fn pause(&mut self, ctx: &NodeContext) {
        let entries = std::mem::take(&mut self.entries);
        let backoff = Duration::from_millis(if self.is_memory_scarce { 0 } else { entries.min(BACKOFF_MS_MAX) });
        self.next_at = self.next_at.max(ctx.now + ctx.config.sweep_interval.max(SLICE_INTERVAL_MIN) + backoff);
    }

    /// Returns when this member has to propose the next slice, if nothing changes until then.
    pub(crate) fn due_at(&self, ctx: &NodeContext, clients: &Clients, log: &Log, store: &Store) -> Option<Instant> {
        self.next(ctx, clients, log, store).map(|(at, _)| at)
    }

    fn next(&self, ctx: &NodeContext, clients: &Clients, log: &Log, store: &Store) -> Option<(Instant, Need)> {
        let began_at = self.began_at.filter(|_| !clients.is_under_way(ctx, self.slice))?;
        let is_leader = log.is_active_leader(ctx);
        let is_urgent = self.is_memory_scarce
            || self.is_requested
            || !clients.compacting.is_empty()
            || !clients.waiting.quota_alarm.is_empty()
            || reaches_quota(ctx, store, ctx.config.quota_bytes / QUOTA_PARTS)
            || is_leader && store.state.as_view().version() < PROPORTIONAL_SWEEP_SINCE;
        if is_urgent {
            // A follower waits longer, so that it adds nothing to the slices of a leader with the same need.
            let at = if is_leader { self.next_at } else { self.next_at + ctx.config.sweep_interval };
            return (is_leader || log.follows(ctx) && !ctx.is_stopping).then_some((at, Need::Urgent));
        }
        let overdue_at = self.next_at.max(began_at + OVERDUE_AFTER);
        let idle_at = self.next_at.max(self.idle_at);
        let in_flight = log.consensus.last().0.saturating_sub(store.applied().0);
        let is_idle_first = in_flight <= IDLE_IN_FLIGHT_MAX && idle_at <= overdue_at.max(ctx.now);
        is_leader.then_some(if is_idle_first { (idle_at, Need::Idle) } else { (overdue_at, Need::Overdue) })
    }

    /// Proposes the next slice if it is due.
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
            self.began_at = None;
            self.entries = 0;
            self.is_requested = false;
            return;
        }
        self.began_at.get_or_insert(ctx.now);
        self.is_memory_scarce = is_memory_scarce;
        let Some((_, need)) = self.next(ctx, clients, log, store).filter(|(at, _)| *at <= ctx.now) else { return };
        // This also paces the retry of a rejected slice.
        self.pause(ctx);
        let records_max = ctx.config.sweep_records.div_ceil(if need == Need::Overdue { OVERDUE_PARTS } else { 1 });
        let records = store.state.as_view().store.mvcc.sweep_batch(records_max, SLICE_BYTES_MAX);
        let entry = etcd::InternalRaftRequest { sweep: Some(etcd::SweepRequest { records }), ..Default::default() };
        self.slice = clients.queue_internal(ctx, self.slice, entry, out);
    }
}
