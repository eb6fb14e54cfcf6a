//! The quota: how large the store may get before it takes no more (contract, section 1.5 NOSPACE).
//!
//! Each member looks at its own quota and at the size of the store, which is replicated: before it proposes a client's
//! write, and after data was added through whichever member. If the quota is reached, it proposes an alarm. The alarm
//! is part of the state, so that all members refuse the same entries from there on, whatever their own quotas are. What
//! was proposed before it was seen may exceed the quota by as much as may be uncommitted at once.
//!
//! A client is refused when the alarm is on, and not before: whoever hears of it finds the alarm in the list.

use crate::contract::{Request, Status};
use crate::effect::Outputs;
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::clients::propose::InternalProposal;
use crate::node::context::NodeContext;
use crate::node::store::Store;
use crate::proto::etcdserverpb as etcd;
use crate::state_machine::Command;
use crate::time::Instant;
use crate::types::CallId;

/// What a member does about its quota.
#[derive(Default)]
pub(crate) struct Quota {
    /// Data was added since the size was looked at last.
    has_grown: bool,
    /// The alarm that this member wants to be raised.
    alarm: InternalProposal,
    /// Not before that is another one proposed.
    next_alarm: Instant,
    /// Writes that would reach the quota, and wait for the alarm.
    waiting: Vec<(CallId, Request)>,
}

impl Quota {
    /// An entry is applied.
    pub(crate) fn applied(&mut self, command: &Command<'_>) {
        self.has_grown |= !command.adds_no_data();
    }
}

impl Store {
    /// Whether so many bytes more would reach this member's quota.
    pub(crate) fn reaches_quota(&self, ctx: &NodeContext, cost_bytes: i64) -> bool {
        let quota_bytes = ctx.config.quota_bytes;
        let (logical_bytes, _) = self.state.as_view().logical_bytes();
        quota_bytes >= 0 && logical_bytes.saturating_add(cost_bytes) >= quota_bytes
    }

    /// Refuses a write that would reach the quota, as soon as the alarm is on.
    pub(crate) fn refuse_for_quota(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        call: CallId,
        request: Request,
        out: &mut Outputs,
    ) {
        if self.state.as_view().has_alarm(etcd::AlarmType::Nospace, ctx.config.node_id) {
            out.mark(Mark::QuotaReached);
            return clients.reply(call, Err(Status::NoSpace), out);
        }
        self.propose_quota_alarm(ctx, clients, request.cost_bytes(), out);
        self.quota.waiting.push((call, request));
    }

    /// Raises the alarm if what was applied has reached the quota. When an alarm is applied, or seems to be lost, those
    /// who wait for it have another turn: the store may have shrunk meanwhile.
    pub(crate) fn enforce_quota(&mut self, ctx: &NodeContext, clients: &mut Clients, out: &mut Outputs) {
        if std::mem::take(&mut self.quota.has_grown) && self.reaches_quota(ctx, 0) {
            self.propose_quota_alarm(ctx, clients, 0, out);
        }
        if self.quota.waiting.is_empty() || !self.may_propose_alarm(ctx, clients) {
            return;
        }
        for (call, request) in std::mem::take(&mut self.quota.waiting) {
            if clients.calls.is_pending(call) {
                clients.queue_proposal(ctx, self, call, request, out);
            }
        }
    }

    /// Whether none is on its way, nor was one refused just now.
    fn may_propose_alarm(&self, ctx: &NodeContext, clients: &Clients) -> bool {
        let is_on = self.state.as_view().has_alarm(etcd::AlarmType::Nospace, ctx.config.node_id);
        !clients.is_under_way(ctx, self.quota.alarm) && (is_on || ctx.now >= self.quota.next_alarm)
    }

    fn propose_quota_alarm(&mut self, ctx: &NodeContext, clients: &mut Clients, cost_bytes: i64, out: &mut Outputs) {
        let is_on = self.state.as_view().has_alarm(etcd::AlarmType::Nospace, ctx.config.node_id);
        if is_on || ctx.is_stopping || !self.may_propose_alarm(ctx, clients) {
            return;
        }
        let reached =
            etcd::QuotaReached { member_id: ctx.config.node_id.0, quota_bytes: ctx.config.quota_bytes, cost_bytes };
        let entry = etcd::InternalRaftRequest { quota_reached: Some(reached), ..Default::default() };
        self.quota.alarm = clients.queue_internal(ctx, self.quota.alarm, entry, out);
        self.quota.next_alarm = ctx.now + ctx.config.heartbeat_interval;
    }
}
