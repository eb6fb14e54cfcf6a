//! The storage quota, and the NOSPACE alarm that enforces it (contract, section 1.5 NOSPACE).
//!
//! Each member compares its own quota with the replicated size of the store, before it proposes a client's write and
//! after it applies any entry that adds data. If the quota is reached, it proposes an alarm. The alarm is replicated,
//! so from then on all members reject the same entries, whatever their own quotas are. Writes that were proposed
//! earlier can exceed the quota by at most the limit on uncommitted data. Puts with `ignore_value` store more than
//! they carry, so the leader limits them separately (`node/log/admission.rs`).
//!
//! A write is rejected only after the alarm is applied, so a client that gets the error also finds the alarm in the
//! list. It also waits for a ReadIndex round, because a lagging member may still have an alarm that was disarmed.
//!
//! Apply checks the size of the store again, but takes the cost of the leases from the entry. So an alarm that depends
//! on them is proposed only after a ReadIndex round: a lagging member may still have leases that were revoked. The same
//! holds for the values that `ignore_value` keeps, which may have been replaced.
//!
//! While a compaction is being swept, the store may be about to shrink. No alarm is raised then, and the writes that
//! would need one wait.

use crate::contract::quota::GRANT_BYTES;
use crate::effect::Outputs;
use crate::node::clients::Clients;
use crate::node::clients::propose::InternalProposal;
use crate::node::clients::reads::Waiter;
use crate::node::context::NodeContext;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;
use crate::state_machine::{Command, StoreView};
use crate::time::Instant;

/// The state of quota enforcement on this member.
#[derive(Default)]
pub(crate) struct Quota {
    /// Whether data was added since the size was last checked.
    has_grown: bool,
    /// This member's proposal to raise the alarm.
    alarm: InternalProposal,
    /// The earliest time at which to propose the alarm again.
    next_alarm: Instant,
    /// The cost of the write that needs the alarm, while a ReadIndex round confirms the number of leases.
    confirming: Option<i64>,
    /// The size of the store when writes that wait for a sweep were last admitted again.
    resumed_at_bytes: i64,
}

impl Quota {
    /// Records whether an applied entry may have added data.
    pub(crate) fn applied(&mut self, command: &Command<'_>) {
        self.has_grown |= !command.adds_no_data();
    }

    /// Records whether an installed snapshot has more data or more leases than the state that it replaced.
    pub(crate) fn installed(&mut self, before: &StoreView, after: &StoreView) {
        self.has_grown |= after.logical_bytes().0 > before.logical_bytes().0;
        self.has_grown |= after.lease_count() > before.lease_count();
    }

    /// Proposes the alarm if the applied data has reached the quota.
    pub(crate) fn enforce(&mut self, ctx: &NodeContext, clients: &mut Clients, store: &Store, out: &mut Outputs) {
        if std::mem::take(&mut clients.is_quota_confirmed)
            && let Some(cost_bytes) = self.confirming.take()
            && !ctx.is_stopping
            && reaches_quota(ctx, store, cost_bytes)
        {
            self.queue_alarm(ctx, clients, with_leases(store, cost_bytes), out);
        }
        // The check stays due while no alarm can be proposed, because no further write may come to trigger it.
        // A learner's quota counts once it is promoted.
        let is_voter = || !store.state.as_view().is_learner(ctx.config.node_id);
        let is_due = self.has_grown && self.may_propose_alarm(ctx, clients, store) && is_voter();
        self.has_grown &= !is_due;
        if is_due && reaches_quota(ctx, store, 0) {
            self.propose_alarm(ctx, clients, store, 0, out);
        }
    }

    /// Returns whether no alarm is being confirmed or proposed, none was rejected recently, and no sweep runs.
    pub(crate) fn may_propose_alarm(&self, ctx: &NodeContext, clients: &Clients, store: &Store) -> bool {
        let is_under_way = self.confirming.is_some() || clients.is_under_way(ctx, self.alarm);
        let is_due = ctx.now >= self.next_alarm && !store.state.as_view().is_sweeping();
        !is_under_way && (has_quota_alarm(ctx, store) || is_due)
    }

    /// Returns whether the store has shrunk since the last call, and is below the quota.
    pub(crate) fn has_shrunk(&mut self, ctx: &NodeContext, store: &Store) -> bool {
        let before = std::mem::replace(&mut self.resumed_at_bytes, charged_bytes(store));
        self.resumed_at_bytes < before && !reaches_quota(ctx, store, 0)
    }

    /// Proposes the alarm for a write of `cost_bytes` that would reach the quota, unless it is active or under way.
    pub(crate) fn propose_alarm(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        store: &Store,
        cost_bytes: i64,
        out: &mut Outputs,
    ) {
        if has_quota_alarm(ctx, store) || ctx.is_stopping || !self.may_propose_alarm(ctx, clients, store) {
            return;
        }
        if charged_bytes(store).saturating_add(cost_bytes) >= ctx.config.quota_bytes {
            self.queue_alarm(ctx, clients, cost_bytes, out);
        } else {
            self.confirming = Some(cost_bytes);
            clients.reads.enqueue(Waiter::Quota);
        }
    }

    fn queue_alarm(&mut self, ctx: &NodeContext, clients: &mut Clients, cost_bytes: i64, out: &mut Outputs) {
        let reached =
            etcd::QuotaReached { member_id: ctx.config.node_id.0, quota_bytes: ctx.config.quota_bytes, cost_bytes };
        let entry = etcd::InternalRaftRequest { quota_reached: Some(reached), ..Default::default() };
        self.alarm = clients.queue_internal(ctx, self.alarm, entry, out);
        self.next_alarm = ctx.now + ctx.config.heartbeat_interval;
    }
}

/// Returns whether adding `cost_bytes` to the store would reach this member's quota.
pub(crate) fn reaches_quota(ctx: &NodeContext, store: &Store, cost_bytes: i64) -> bool {
    let quota_bytes = ctx.config.quota_bytes;
    quota_bytes >= 0 && charged_bytes(store).saturating_add(with_leases(store, cost_bytes)) >= quota_bytes
}

fn charged_bytes(store: &Store) -> i64 {
    store.state.as_view().charged_bytes()
}

/// Adds the cost of the existing leases, which the replicated size of the store does not include.
fn with_leases(store: &Store, cost_bytes: i64) -> i64 {
    let leases = i64::try_from(store.state.as_view().lease_count()).unwrap_or(i64::MAX);
    cost_bytes.saturating_add(leases.saturating_mul(GRANT_BYTES))
}

/// Returns whether this member's own NOSPACE alarm is active.
pub(crate) fn has_quota_alarm(ctx: &NodeContext, store: &Store) -> bool {
    store.state.as_view().has_alarm(etcd::AlarmType::Nospace, ctx.config.node_id)
}
