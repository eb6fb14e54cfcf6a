//! Intercepts the calls of a user's program inside the members. It records them, and injects the faults that are aimed
//! at clients. With inert faults, it does and reports everything but the harm.

mod watches;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use detcd::environment::{Interceptor, Reply, WatchInterceptor};
use detcd_core::KeyRange;
use detcd_core::api::read::execute;
use detcd_core::api::{ReadRequest, Request, Response, Status};
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::etcdserverpb::watch_create_request::FilterType;
use detcd_core::proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, watch_request::RequestUnion};
use detcd_core::types::{LeaseId, Revision};
use detcd_sim::faults::Episode;
use detcd_sim::history::{ClientId, HistoryEvent, OpId, Outcome, WatcherId, says_nothing_was_done};
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::FaultKind::{self, *};
use detcd_sim::scenario::FaultSpec;
use futures_util::future::BoxFuture;
use tokio::sync::{Notify, oneshot};

use self::watches::WatchStream;
use super::call_faults::{CallFaults, CallName, Hazard};
use super::world::World;
use crate::event::{Encounter, Event, Route};
use crate::operations::{conditions, is_read, key_ranges, operations, overlaps, range_responses};
use crate::operations::{serializable_keys, written_revision};

/// The numbers and IDs of the faults that are tied to calls start here, above those of faults on demand.
pub(crate) const FIRST_OF_CALLS: u32 = 2_000_000_000;

/// The number of a strike, and its machine unless it affects all.
pub(crate) type FaultKey = (usize, Option<MachineId>);

#[derive(Default)]
pub(crate) struct Tap {
    state: Mutex<TapState>,
    changed: Notify,
}

#[derive(Default)]
pub(crate) struct TapState {
    /// The client and the number of each of the program's connections, by the port from which it was dialled.
    pub clients: BTreeMap<u16, (ClientId, u64)>,
    /// The active faults that are aimed at programs, each with its draw.
    pub faults: BTreeMap<FaultKey, (FaultKind, u64)>,
    /// The member that served the latest serializable read.
    pub serializable_at: Option<MachineId>,
    /// The leases whose keepalives a `lease-expiry` withholds, by its strike.
    withheld: BTreeMap<FaultKey, i64>,
    pub calls: CallFaults,
    /// The faults of calls that need the operator, each with its index and a channel to drop when it is done.
    pub for_operator: VecDeque<(FaultKind, usize, oneshot::Sender<()>)>,
    /// The keys of the program's open watchers.
    watched: BTreeMap<WatcherId, KeyRange>,
    /// The leases to which the program has attached keys.
    leases: BTreeSet<i64>,
    /// The newest revision that each member has shown to the program.
    shown: BTreeMap<MachineId, Revision>,
    /// The last number that was given to an operation or watcher.
    number: u64,
}

impl Tap {
    pub fn lock(&self) -> MutexGuard<'_, TapState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn start(&self, key: FaultKey, kind: FaultKind, draw: u64) {
        self.lock().faults.insert(key, (kind, draw));
        self.changed.notify_waiters();
    }

    /// Withholds the keepalives of one lease until the fault ends.
    pub fn withhold(&self, key: FaultKey, lease: i64) {
        self.lock().withheld.insert(key, lease);
    }

    pub fn has_watches(&self) -> bool {
        !self.lock().watched.is_empty()
    }

    pub fn end(&self, key: FaultKey) {
        self.lock().withheld.remove(&key);
        self.lock().faults.remove(&key);
        self.changed.notify_waiters();
    }

    /// Waits for a condition that depends on the active faults.
    pub async fn until(&self, holds: impl Fn() -> bool) {
        while !holds() {
            self.changed.notified().await;
        }
    }

    pub fn is_fast_forwarding(&self) -> bool {
        self.lock().faults.values().any(|(kind, _)| *kind == FaultKind::FastForward)
    }

    fn new_number(&self) -> u64 {
        let mut state = self.lock();
        state.number += 1;
        state.number
    }
}

/// Returns the interceptor for a call that `machine` has received from `port`, if that belongs to the program.
pub(crate) fn interceptor(world: &Arc<World>, machine: MachineId, port: u16) -> Option<Box<dyn Interceptor>> {
    let (client, connection) = *world.tap.lock().clients.get(&port)?;
    Some(Box::new(Caller { world: Arc::clone(world), machine, client, connection }))
}

struct Caller {
    world: Arc<World>,
    machine: MachineId,
    client: ClientId,
    connection: u64,
}

impl Caller {
    /// Returns an active fault of one of these kinds that affects the member.
    fn fault(&self, kinds: &[FaultKind]) -> Option<FaultKey> {
        let state = self.world.tap.lock();
        let mut active = state.faults.iter().filter(|(_, (kind, _))| kinds.contains(kind)).map(|(key, _)| *key);
        active.find(|(_, machine)| machine.is_none_or(|machine| machine == self.machine))
    }

    /// Returns whether faults do harm.
    fn is_armed(&self) -> bool {
        !self.world.plan.has_inert_faults
    }

    fn record(&self, event: HistoryEvent, status: Option<Status>) {
        self.world.emit(Event::Served(Route { machine: self.machine, connection: self.connection }, event, status));
    }

    fn report(&self, encounter: Encounter) {
        self.world.emit(Event::Encountered(encounter));
    }

    fn is_member_dead(&self) -> bool {
        self.world.lock().machines[self.machine].process.is_none()
    }

    /// Notes the revision of a response's header. Some RPCs leave it 0.
    fn show(&self, revision: Revision) {
        let mut state = self.world.tap.lock();
        let shown = state.shown.entry(self.machine).or_insert(1);
        *shown = revision.max(*shown);
    }
}

/// A fault that is tied to a call. It ends when it is dropped.
struct CallStrike<'a> {
    world: &'a World,
    key: FaultKey,
    fault: Episode,
}

impl<'a> CallStrike<'a> {
    fn start(world: &'a World, kind: FaultKind, machine: Option<MachineId>) -> CallStrike<'a> {
        let id = u64::from(FIRST_OF_CALLS) + world.tap.new_number();
        let fault = Episode::on_demand(&FaultSpec::new(kind, Default::default()), id, world.now(), 0);
        let strike = CallStrike { world, key: (id as usize, machine), fault };
        strike.report(true);
        strike
    }

    fn report(&self, is_active: bool) {
        let CallStrike { world, key: (index, machine), fault } = *self;
        world.emit(Event::Fault { index, fault, variant: None, machine, is_active, cut: Vec::new() });
    }

    /// Waits until the operator has done its part of the fault.
    async fn finish(self) {
        if matches!(self.fault.kind, WatchCompact | LeaseExpiry) {
            let (sender, done) = oneshot::channel();
            self.world.tap.lock().for_operator.push_back((self.fault.kind, self.key.0, sender));
            self.world.tap.changed.notify_waiters();
            let _ = done.await;
        }
    }
}

impl Drop for CallStrike<'_> {
    fn drop(&mut self) {
        self.world.tap.end(self.key);
        self.report(false);
    }
}

/// Records the end of an operation when it is dropped, also if the client cancels it or the member dies.
struct Operation<'a> {
    caller: &'a Caller,
    op: OpId,
    name: CallName,
    request: Request,
    outcome: Outcome,
    status: Option<Status>,
}

impl<'a> Operation<'a> {
    /// Offers the call to the faults of this kind that are tied to calls, and starts one if it is due.
    fn offer(&self, kind: FaultKind) -> Option<CallStrike<'a>> {
        let Caller { world, machine, .. } = self.caller;
        let strikes = world.tap.lock().calls.strikes(kind, self.name, &self.request);
        let strike = strikes.then(|| CallStrike::start(world, kind, (kind == StaleMember).then_some(*machine)))?;
        match kind {
            WatchCut | WatchCompact => world.tap.start(strike.key, kind, 0),
            LeaseExpiry => {}
            _ => self.caller.report(Encounter::CallStruck(strike.key.0, self.op)),
        }
        Some(strike)
    }

    /// Returns whether a timed fault of this kind is active. It then hits the call, and ends.
    fn uses_up(&self, kind: FaultKind) -> bool {
        let Some(key) = self.caller.fault(&[kind]) else { return false };
        self.caller.report(Encounter::CallStruck(key.0, self.op));
        self.caller.world.tap.end(key);
        true
    }

    /// Waits while a fault withholds the keepalives of this lease.
    async fn withhold(&self, lease: i64) {
        let tap = &self.caller.world.tap;
        let chosen = || tap.lock().withheld.iter().find(|(_, id)| **id == lease).map(|(key, _)| *key);
        let fault = || chosen().or_else(|| self.caller.fault(&[WithheldKeepalives]));
        while let Some(key) = fault().filter(|_| self.caller.is_armed()) {
            self.caller.report(Encounter::CallStruck(key.0, self.op));
            tap.until(|| fault() != Some(key)).await;
        }
    }

    async fn perform(&self, reply: Reply<'_>) -> Result<Response, Status> {
        if let Request::LeaseKeepAlive(renewal) = &self.request {
            self.withhold(renewal.id).await;
        } else if (self.uses_up(LostRequest) || self.offer(LostRequest).is_some()) && self.caller.is_armed() {
            if !is_read(&self.request) {
                self.note(Hazard::LostWrite, true);
            }
            return Err(Status::Timeout);
        }
        let cut = [WatchCompact, WatchCut].into_iter().filter(|_| self.is_watched()).find_map(|kind| self.offer(kind));
        let response = reply.await?;
        if let Some(cut) = cut {
            cut.finish().await;
        }
        if self.may_hold_leases()
            && let Some(expiry) = self.offer(LeaseExpiry)
        {
            expiry.finish().await;
        }
        let has_written = written_revision(&response).is_some();
        let has_effect = has_written || self.request.is_write() && operations(&self.request).is_empty();
        let is_struck = has_written && self.uses_up(LostReply) || has_effect && self.offer(LostReply).is_some();
        let is_lost = is_struck && self.caller.is_armed();
        if has_effect {
            self.note(Hazard::LostReply, is_lost);
            self.note(Hazard::LostWrite, false);
        }
        if is_lost {
            return Err(Status::Timeout);
        }
        match self.stale(&response, self.caller.machine) {
            Some(stale) if self.offer(StaleMember).is_some() && self.caller.is_armed() => Ok(stale),
            _ => Ok(response),
        }
    }

    fn note(&self, hazard: Hazard, is_met: bool) {
        self.caller.world.tap.lock().calls.note(hazard, self.name, &self.request, is_met);
    }

    fn is_watched(&self) -> bool {
        let (ranges, state) = (key_ranges(&self.request), self.caller.world.tap.lock());
        ranges.iter().any(|(keys, is_write)| *is_write && state.watched.values().any(|it| overlaps(it, keys)))
    }

    /// Returns whether a lease to which the program has attached a key still exists.
    fn may_hold_leases(&self) -> bool {
        let Caller { world, machine, .. } = self.caller;
        let (view, leases) = (world.lock().machines[*machine].view.clone(), &mut world.tap.lock().leases);
        let puts = operations(&self.request).into_iter();
        leases.extend(puts.filter_map(|it| if let Op::RequestPut(put) = it { Some(put.lease) } else { None }));
        leases.retain(|id| view.lease_ttl_s(LeaseId(*id)).is_some());
        !leases.is_empty()
    }

    /// Returns what a serializable read would get if its member had been partitioned since it last answered the
    /// program, unless that is `fresh`. A transaction's comparisons cannot be evaluated at an earlier revision.
    fn stale(&self, fresh: &Response, machine: MachineId) -> Option<Response> {
        if serializable_keys(&self.request).is_empty() || !conditions(&self.request).is_empty() {
            return None;
        }
        let world = &self.caller.world;
        let view = world.lock().machines[machine].view.clone();
        let revision = world.tap.lock().shown.get(&machine).copied().unwrap_or(1).max(view.compacted());
        let mut stale = fresh.clone();
        let mut differs = false;
        for (operation, result) in operations(&self.request).into_iter().zip(range_responses(&mut stale)) {
            let Op::RequestRange(range @ RangeRequest { revision: 0, .. }) = operation else { return None };
            let request = ReadRequest::Range(RangeRequest { revision, ..range });
            let Ok(Response::Range(mut old)) = execute(&view, &request, result.header?) else { return None };
            old.header.as_mut()?.revision = revision;
            differs |= old.kvs != result.kvs || old.count != result.count;
            *result = old;
        }
        stale.header_mut().as_mut()?.revision = revision;
        differs.then_some(stale)
    }
}

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        if is_read(&self.request) {
            self.note(Hazard::FailedRead, self.outcome == Outcome::Unknown);
        }
        if self.caller.is_member_dead() {
            self.caller.report(Encounter::CallOrphaned(self.op));
        }
        let outcome = std::mem::replace(&mut self.outcome, Outcome::Unknown);
        self.caller.record(HistoryEvent::Return { op: self.op, outcome }, self.status);
    }
}

impl Interceptor for Caller {
    fn call(self: Box<Self>, request: Request, reply: Reply<'_>) -> Reply<'_> {
        Box::pin(async move {
            let tap = &self.world.tap;
            if !serializable_keys(&request).is_empty() {
                tap.lock().serializable_at = Some(self.machine);
            }
            let op = OpId(tap.new_number());
            let name = tap.lock().calls.name(&request);
            self.record(HistoryEvent::Invoke { op, client: self.client, request: request.clone() }, None);
            let mut operation = Operation { caller: &self, op, name, request, outcome: Outcome::Unknown, status: None };
            let result = operation.perform(reply).await;
            result.iter().filter_map(Response::header).for_each(|header| self.show(header.revision));
            match &result {
                Ok(response) => operation.outcome = Outcome::Ok(response.clone()),
                Err(status) if says_nothing_was_done(*status) => operation.outcome = Outcome::Failed(*status),
                Err(_) => {}
            }
            operation.status = result.as_ref().err().copied();
            drop(operation);
            result
        })
    }

    fn watch(self: Box<Self>) -> Arc<dyn WatchInterceptor> {
        Arc::new(WatchStream::new(*self))
    }

    /// An observer is recorded as a watch that wants no events, because it starts again from the current leader.
    fn observe(self: Box<Self>, election: Bytes) -> BoxFuture<'static, Status> {
        let filters = vec![FilterType::Noput as i32, FilterType::Nodelete as i32];
        let create = WatchCreateRequest { key: election, filters, ..WatchCreateRequest::default() };
        let stream = self.watch();
        Box::pin(async move {
            stream.admit(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).await;
            stream.cut().await
        })
    }
}
