//! The NOMEMORY alarm, which stops the store from growing before the kernel kills a member (contract, section 1.5).
//!
//! Every member stores every write, so rejecting only its own clients' writes would not save a member. It raises an
//! alarm through the log, and clears it again when its use has fallen. Before cluster version 5 it raises NOSPACE
//! instead, which only an operator clears. Only a voter does so (`member/memory.rs`).
//!
//! Deletion is the way out, but its tombstones take memory until they are compacted. The alarm reserves that memory.
//! `store/repacking.rs` makes the process shrink with the store.

use crate::config::MEMORY_ALARM_SINCE;
use crate::effect::Outputs;
use crate::input::MemoryUse;
use crate::mark::Mark;
use crate::node::clients::Clients;
use crate::node::clients::propose::InternalProposal;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::peers::Peers;
use crate::node::store::Store;
use crate::node_status::Readiness;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::{self as etcd, AlarmType};
use crate::types::NodeId;

/// The leader clears the alarm of a member that has been silent for this many election timeouts.
const SILENT_ELECTION_TIMEOUTS: u32 = 5;

/// This member's memory pressure, and its proposal to change an alarm.
#[derive(Default)]
pub(crate) struct MemoryAlarm {
    is_low: bool,
    /// Whether the last measurement reached the warning level. Compactions then run at full speed, and
    /// stalled snapshot transfers end early.
    pub(crate) is_scarce: bool,
    proposal: InternalProposal,
}

impl MemoryAlarm {
    /// Returns whether the member rejects writes that add data, even before its alarm is applied.
    pub(crate) fn is_low(&self) -> bool {
        self.is_low
    }

    /// Takes a measurement, with the reserve for deletions.
    pub(crate) fn on_measurement(&mut self, memory: MemoryUse) {
        self.is_low = memory.reaches(if self.is_low { MemoryUse::RECOVERED_PERCENT } else { MemoryUse::ALARM_PERCENT });
        self.is_scarce = memory.reaches(MemoryUse::WARNING_PERCENT);
    }

    /// Proposes to raise or clear this member's alarm if it does not match the last measurement.
    pub(crate) fn update_alarm(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        store: &Store,
        may_raise: bool,
        out: &mut Outputs,
    ) {
        let (view, own, readiness) = (store.state.as_view(), ctx.config.node_id, clients.deferred.readiness());
        if self.is_low() {
            let has_version = view.version() >= MEMORY_ALARM_SINCE;
            let alarm = if has_version { AlarmType::Nomemory } else { AlarmType::Nospace };
            // NOSPACE stays, so it is not raised by a member that may not know the current version yet.
            let is_known = has_version || readiness == Readiness::Ready && (view.version() > 1 || !ctx.is_founding);
            if may_raise && is_known && !view.has_alarm(alarm, own) && view.store.members.has(own) {
                self.propose_alarm(ctx, clients, store, (AlarmAction::Activate, alarm, own), out);
            }
        } else if readiness > Readiness::CatchingUp && view.has_alarm(AlarmType::Nomemory, own) {
            self.propose_alarm(ctx, clients, store, (AlarmAction::Deactivate, AlarmType::Nomemory, own), out);
        }
    }

    /// On the leader, proposes to clear the alarm of a member that was removed, is down, has no vote, or is about to
    /// replace its store. Otherwise the trouble of one member would stop all writes.
    pub(crate) fn clear_abandoned(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        log: &Log,
        store: &Store,
        peers: &Peers,
        out: &mut Outputs,
    ) {
        let state = &store.state.as_view().store;
        if !log.is_active_leader(ctx) || !state.alarms.any(AlarmType::Nomemory) {
            return;
        }
        let lately = ctx.config.election_timeout * SILENT_ELECTION_TIMEOUTS;
        let has_waited = clients.timeout_causes.leads_since().is_some_and(|elected| ctx.now - elected >= lately);
        let is_silent = |member| member != ctx.config.node_id && peers.version_of(member, ctx.now, lately).is_none();
        let owners = state.alarms.list(AlarmType::Nomemory.into()).into_iter().map(|alarm| NodeId(alarm.member_id));
        let is_voter = |member| log.consensus.applied().conf_state.voters.contains(&member);
        let is_away = |member| has_waited && is_silent(member) || log.consensus.wants_snapshot(member);
        let gone = owners.filter(|owner| !is_voter(*owner) || is_away(*owner)).min();
        if let Some(member) = gone {
            self.propose_alarm(ctx, clients, store, (AlarmAction::Deactivate, AlarmType::Nomemory, member), out);
        }
    }

    /// Proposes a change of an alarm, unless one is in flight.
    fn propose_alarm(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        store: &Store,
        (action, alarm, member): (AlarmAction, AlarmType, NodeId),
        out: &mut Outputs,
    ) {
        if ctx.is_stopping || clients.is_under_way(ctx, self.proposal) {
            return;
        }
        if action == AlarmAction::Activate {
            out.mark(Mark::MemoryAlarmProposed);
        }
        let request = etcd::AlarmRequest { action: action.into(), member_id: member.0, alarm: alarm.into() };
        let header = Some(store.state.as_view().member_as_caller().header(0));
        let entry = etcd::InternalRaftRequest { header, alarm: Some(request), ..Default::default() };
        self.proposal = clients.queue_internal(ctx, self.proposal, entry, out);
    }
}
