//! Intercepts the calls of a user's program inside the members. It records them, and injects the faults that are aimed
//! at clients.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use detcd::environment::{Interceptor, Reply, WatchInterceptor};
use detcd_core::api::{Request, Status};
use detcd_core::proto::etcdserverpb::{WatchRequest, watch_request::RequestUnion};
use detcd_core::watch::WatchMessage;
use detcd_sim::faults::Episode;
use detcd_sim::history::{ClientId, HistoryEvent, OpId, Outcome, WatcherId, says_nothing_was_done};
use detcd_sim::machine::MachineId;
use detcd_sim::scenario::FaultKind::{self, ConnectionReset, LostReply, WatchCompact, WatchCut, WithheldKeepalives};
use futures_util::future::BoxFuture;
use tokio::sync::Notify;

use super::operations::written_revision;
use crate::event::Event;
use crate::world::World;

/// The number of a strike, and its machine unless it affects all.
pub(crate) type FaultKey = (usize, Option<MachineId>);

#[derive(Default)]
pub(crate) struct Tap {
    state: Mutex<TapState>,
    changed: Notify,
}

#[derive(Default)]
pub(crate) struct TapState {
    /// The program's connections, by the port from which they were dialled.
    pub clients: BTreeMap<u16, ClientId>,
    /// The active faults that are aimed at programs, each with its draw.
    pub faults: BTreeMap<FaultKey, (FaultKind, u64)>,
    /// The member that served the latest serializable read.
    pub serializable_at: Option<MachineId>,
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

    pub fn end(&self, key: FaultKey) {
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
    let client = *world.tap.lock().clients.get(&port)?;
    Some(Box::new(Caller { world: Arc::clone(world), machine, client }))
}

struct Caller {
    world: Arc<World>,
    machine: MachineId,
    client: ClientId,
}

impl Caller {
    /// Returns an active fault of one of these kinds that affects the member.
    fn fault(&self, kinds: &[FaultKind]) -> Option<FaultKey> {
        let state = self.world.tap.lock();
        let mut active = state.faults.iter().filter(|(_, (kind, _))| kinds.contains(kind)).map(|(key, _)| *key);
        active.find(|(_, machine)| machine.is_none_or(|machine| machine == self.machine))
    }

    fn record(&self, event: HistoryEvent) {
        self.world.emit(Event::Served(self.machine, event, None));
    }
}

/// Records the end of an operation when it is dropped, also if the client cancels it or the member dies.
struct Operation<'a> {
    caller: &'a Caller,
    op: OpId,
    outcome: Outcome,
    status: Option<Status>,
}

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        let event =
            HistoryEvent::Return { op: self.op, outcome: std::mem::replace(&mut self.outcome, Outcome::Unknown) };
        self.caller.world.emit(Event::Served(self.caller.machine, event, self.status));
    }
}

impl Interceptor for Caller {
    fn call(self: Box<Self>, request: Request, reply: Reply<'_>) -> Reply<'_> {
        Box::pin(async move {
            let (tap, is_keepalive) = (&self.world.tap, matches!(request, Request::LeaseKeepAlive(_)));
            if matches!(&request, Request::Range(range) if range.serializable) {
                tap.lock().serializable_at = Some(self.machine);
            }
            let op = OpId(tap.new_number());
            self.record(HistoryEvent::Invoke { op, client: self.client, request });
            let mut operation = Operation { caller: &self, op, outcome: Outcome::Unknown, status: None };
            tap.until(|| !is_keepalive || self.fault(&[WithheldKeepalives]).is_none()).await;
            let mut result = reply.await;
            if let Some(fault) = result.as_ref().ok().and_then(written_revision).and(self.fault(&[LostReply])) {
                tap.end(fault);
                result = Err(Status::Timeout);
            }
            match &result {
                Ok(response) => operation.outcome = Outcome::Ok(response.clone()),
                Err(status) if says_nothing_was_done(*status) => operation.outcome = Outcome::Failed(*status),
                Err(status) => operation.status = Some(*status),
            }
            drop(operation);
            result
        })
    }

    fn watch(self: Box<Self>) -> Arc<dyn WatchInterceptor> {
        Arc::new(WatchStream { caller: *self, watchers: Mutex::default() })
    }
}

struct WatchStream {
    caller: Caller,
    watchers: Mutex<Watchers>,
}

#[derive(Default)]
struct Watchers {
    /// The watchers whose `created` responses are outstanding. Those arrive in the order of the requests.
    requested: VecDeque<WatcherId>,
    /// The created watchers, by their watch ID within the stream.
    created: BTreeMap<i64, WatcherId>,
}

impl WatchStream {
    fn watchers(&self) -> MutexGuard<'_, Watchers> {
        self.watchers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a fault, rather than the client, is the likely reason why the stream ends now.
    fn is_broken(&self) -> bool {
        let state = self.caller.world.lock();
        let host = &state.machines[self.caller.machine];
        let is_reset =
            |(machine, fault): &(_, Episode)| *machine == self.caller.machine && fault.kind == ConnectionReset;
        self.caller.fault(&[WatchCut, WatchCompact]).is_some()
            || host.signalled_at.is_some()
            || host.status.is_none_or(|status| status.leader.0 == 0)
            || state.tcp.traps.iter().any(is_reset)
    }

    async fn until_cut_is(&self, is_active: bool) {
        self.caller.world.tap.until(|| self.caller.fault(&[WatchCut, WatchCompact]).is_some() == is_active).await;
    }
}

impl WatchInterceptor for WatchStream {
    fn admit<'a>(&'a self, request: &'a WatchRequest) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            self.until_cut_is(false).await;
            if let Some(RequestUnion::CreateRequest(create)) = &request.request_union {
                let (watcher, client) = (WatcherId(self.caller.world.tap.new_number()), self.caller.client);
                self.watchers().requested.push_back(watcher);
                self.caller.record(HistoryEvent::WatchOpen { watcher, client, request: create.clone() });
            }
        })
    }

    fn observe(&self, response: &WatchMessage) {
        let (head, mut watchers) = (response.head(), self.watchers());
        let watcher =
            if head.created { watchers.requested.pop_front() } else { watchers.created.remove(&head.watch_id) };
        let Some(watcher) = watcher else { return };
        self.caller.record(HistoryEvent::WatchReceive { watcher, response: response.clone().into_response() });
        match head.canceled {
            true => self.caller.record(HistoryEvent::WatchEnd { watcher }),
            false => _ = watchers.created.insert(head.watch_id, watcher),
        }
    }

    fn cut(&self) -> BoxFuture<'_, Status> {
        Box::pin(async {
            self.until_cut_is(false).await;
            self.until_cut_is(true).await;
            Status::Stopped
        })
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let Watchers { requested, created } = std::mem::take(&mut *self.watchers());
        let (world, is_broken) = (&self.caller.world, self.is_broken());
        for watcher in created.into_values().chain(requested) {
            if is_broken {
                world.emit(Event::WatchBroken(watcher));
            }
            self.caller.record(HistoryEvent::WatchEnd { watcher });
        }
    }
}
