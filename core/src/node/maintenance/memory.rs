//! The NOMEMORY alarm, which stops the store from growing before the kernel kills a member (contract, section 1.5).
//!
//! Every member stores every write, so rejecting only its own clients' writes would not save a member. It raises an
//! alarm through the log, and clears it again when its use has fallen. Before cluster version 5 it raises NOSPACE
//! instead, which only an operator clears.
//!
//! Deletion is the way out, but its tombstones take memory until they are compacted. The alarm reserves that memory.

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
use crate::state_machine::StoreView;
use crate::types::NodeId;

/// The share of the limit by which the store must shrink to end the alarm although the process has not shrunk.
const FREED_PERCENT: u64 = 10;
/// At this share of the limit, memory is low whatever the store has freed.
const CRITICAL_PERCENT: u64 = 97;
/// The leader clears the alarm of a member that has been silent for this many election timeouts.
const SILENT_ELECTION_TIMEOUTS: u32 = 5;

/// The size of the store in memory, by two measures.
#[derive(Clone, Copy, Debug)]
struct StoreSize {
    /// Live keys count twice, so that a deletion changes it little until it is compacted.
    bytes: u64,
    /// The size with the reserve for deleting all keys, and at least `bytes`.
    reserved_bytes: u64,
}

impl StoreSize {
    fn of(view: &StoreView, reserve_bytes: u64) -> StoreSize {
        let bytes = view.memory_bytes() + view.store.mvcc.live_key_bytes();
        StoreSize { bytes, reserved_bytes: bytes.max(view.memory_bytes() + reserve_bytes) }
    }

    fn max(self, other: StoreSize) -> StoreSize {
        StoreSize { bytes: self.bytes.max(other.bytes), reserved_bytes: self.reserved_bytes.max(other.reserved_bytes) }
    }

    /// Returns how far the store is below `peak` by both measures.
    fn bytes_below(self, peak: StoreSize) -> u64 {
        peak.bytes.saturating_sub(self.bytes).min(peak.reserved_bytes.saturating_sub(self.reserved_bytes))
    }
}

/// What a member concludes from its measurements.
#[derive(Clone, Copy, Debug, Default)]
enum Pressure {
    #[default]
    Normal,
    /// The use is at the warning level. Since then, the store has had at most this size. What it frees now counts
    /// towards ending a later alarm, which the reserve can raise for a store too small to free enough by itself.
    High { peak: StoreSize },
    /// Memory is low. Since the warning level, the store has had at most this size.
    Low { peak: StoreSize },
    /// The store has shrunk, but the process has not: an allocator cannot return pages that are partly in use. It
    /// reuses them, so writes are safe until the store is back at this size.
    Reusing { peak: StoreSize },
}

impl Pressure {
    fn after(self, measured: MemoryUse, view: &StoreView) -> Pressure {
        let (memory, is_critical) = (measured.with_reserve(view.deletion_bytes()), measured.reaches(CRITICAL_PERCENT));
        let size = StoreSize::of(view, memory.used_bytes - measured.used_bytes);
        let is_low = memory.reaches(MemoryUse::ALARM_PERCENT);
        let by_use = |peak| if is_low { Pressure::Low { peak } } else { Pressure::High { peak } };
        match self {
            _ if !memory.reaches(MemoryUse::WARNING_PERCENT) => Pressure::Normal,
            Pressure::Low { peak } => {
                if !is_critical && size.bytes_below(peak) >= memory.share_bytes(FREED_PERCENT) {
                    Pressure::Reusing { peak }
                } else if !is_low && size.bytes < peak.bytes - peak.bytes / 4 {
                    // Most of the memory is not the store's, so it may never get the use below the warning level.
                    Pressure::High { peak }
                } else {
                    Pressure::Low { peak: peak.max(size) }
                }
            }
            Pressure::Reusing { peak } if is_critical => Pressure::Low { peak },
            Pressure::Reusing { peak } if size.bytes_below(peak) > 0 => self,
            Pressure::High { peak } | Pressure::Reusing { peak } => by_use(peak.max(size)),
            Pressure::Normal => by_use(size),
        }
    }
}

/// This member's memory pressure, and its proposal to change an alarm.
#[derive(Default)]
pub(crate) struct MemoryAlarm {
    pressure: Pressure,
    /// Whether the last measurement reached the warning level. Compactions then run at full speed, and
    /// stalled snapshot transfers end early.
    pub(crate) is_scarce: bool,
    proposal: InternalProposal,
}

impl MemoryAlarm {
    /// Returns whether the member rejects writes that add data, even before its alarm is applied.
    pub(crate) fn is_low(&self) -> bool {
        matches!(self.pressure, Pressure::Low { .. })
    }

    /// Takes a measurement, and proposes to raise or clear this member's alarm if it does not match.
    pub(crate) fn on_measurement(
        &mut self,
        ctx: &NodeContext,
        clients: &mut Clients,
        store: &Store,
        memory: MemoryUse,
        out: &mut Outputs,
    ) {
        let (view, own, readiness) = (store.state.as_view(), ctx.config.node_id, clients.deferred.readiness());
        self.pressure = self.pressure.after(memory, view);
        self.is_scarce = memory.with_reserve(view.deletion_bytes()).reaches(MemoryUse::WARNING_PERCENT);
        if self.is_low() {
            let has_version = view.version() >= MEMORY_ALARM_SINCE;
            let alarm = if has_version { AlarmType::Nomemory } else { AlarmType::Nospace };
            // NOSPACE stays, so it is not raised by a member that may not know the current version yet.
            let is_known = has_version || readiness == Readiness::Ready && (view.version() > 1 || !ctx.is_founding);
            if is_known && !view.has_alarm(alarm, own) && view.store.members.has(own) {
                self.propose_alarm(ctx, clients, store, (AlarmAction::Activate, alarm, own), out);
            }
        } else if readiness > Readiness::CatchingUp && view.has_alarm(AlarmType::Nomemory, own) {
            self.propose_alarm(ctx, clients, store, (AlarmAction::Deactivate, AlarmType::Nomemory, own), out);
        }
    }

    /// On the leader, proposes to clear the alarm of a member that was removed or is down. Otherwise the loss of one
    /// member would stop all writes.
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
        let gone = owners.filter(|owner| !state.members.has(*owner) || has_waited && is_silent(*owner)).min();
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
