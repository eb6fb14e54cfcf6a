//! Records a program's watch streams, cuts them, and holds new watches back.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use detcd::environment::WatchInterceptor;
use detcd_core::KeyRange;
use detcd_core::api::read::execute;
use detcd_core::api::{ReadRequest, Response, Status};
use detcd_core::proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, watch_request::RequestUnion};
use detcd_core::watch::WatchMessage;
use detcd_sim::history::{HistoryEvent, Nanos, WatcherId};
use detcd_sim::scenario::FaultKind::{WatchCompact, WatchCut};
use futures_util::future::BoxFuture;

use super::{CallStrike, Caller};
use crate::event::{Encounter, WatchEnd};
use crate::host::world::SECOND;

/// How long a watch that follows a read is held back if its keys do not change. The program may be waiting for it.
const CHANGE_WITHIN: Nanos = 2 * SECOND;

pub(super) struct WatchStream {
    caller: Caller,
    watchers: Mutex<Watchers>,
}

#[derive(Default)]
struct Watchers {
    /// The watchers whose `created` responses are outstanding. Those arrive in the order of the requests.
    requested: VecDeque<WatcherId>,
    /// The created watchers, by their watch ID within the stream.
    created: BTreeMap<i64, WatcherId>,
    /// The index of the fault that has cut the stream.
    cut_by: Option<usize>,
    /// Whether the member has ended the stream with an error.
    has_failed: bool,
}

/// Reports when it is dropped that a fault has held a watch back, also if the client has given up.
struct Hold<'a> {
    caller: &'a Caller,
    index: usize,
    keys: KeyRange,
    watcher: Option<WatcherId>,
    from: Nanos,
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let Hold { index, watcher, from, .. } = *self;
        self.caller.report(Encounter::WatchHeld { index, keys: self.keys.clone(), watcher, from });
    }
}

impl WatchStream {
    pub fn new(caller: Caller) -> WatchStream {
        WatchStream { caller, watchers: Mutex::default() }
    }

    fn watchers(&self) -> MutexGuard<'_, Watchers> {
        self.watchers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns why the stream ends now, unless its member is healthy.
    fn trouble(&self, has_failed: bool) -> Option<WatchEnd> {
        let state = self.caller.world.lock();
        let host = &state.machines[self.caller.machine];
        let is_troubled = host.signalled_at.is_some() || host.status.is_none_or(|status| status.leader.0 == 0);
        match (has_failed, host.process) {
            (true, _) => is_troubled.then_some(WatchEnd::Refused),
            (false, None) => Some(WatchEnd::Orphaned),
            (false, Some(_)) => is_troubled.then_some(WatchEnd::Abandoned),
        }
    }

    fn end(&self, watcher: WatcherId) {
        self.caller.world.tap.lock().watched.remove(&watcher);
        self.caller.record(HistoryEvent::WatchEnd { watcher }, None);
    }

    /// Returns the index of a fault that cuts the member's watches now.
    fn cutter(&self) -> Option<usize> {
        let (index, _) = self.caller.fault(&[WatchCut, WatchCompact])?;
        self.caller.is_armed().then_some(index)
    }

    async fn until_uncut(&self) {
        self.caller.world.tap.until(|| self.cutter().is_none()).await;
    }

    async fn open(&self, create: &WatchCreateRequest) {
        let caller = &self.caller;
        let world = &*caller.world;
        let keys = KeyRange::new(&create.key, &create.range_end);
        let is_held = world.tap.lock().calls.holds_back(create);
        let strike = is_held.then(|| CallStrike::start(world, WatchCut, None));
        let index = strike.as_ref().map(|strike| strike.key.0).or_else(|| self.cutter());
        let mut hold = index.map(|index| Hold { caller, index, keys: keys.clone(), watcher: None, from: world.now() });
        if is_held && caller.is_armed() {
            self.until_changed(create).await;
        }
        self.until_uncut().await;
        let watcher = WatcherId(world.tap.new_number());
        self.watchers().requested.push_back(watcher);
        world.tap.lock().watched.insert(watcher, keys);
        caller.record(HistoryEvent::WatchOpen { watcher, client: caller.client, request: create.clone() }, None);
        hold.iter_mut().for_each(|hold| hold.watcher = Some(watcher));
    }

    /// Waits until the member has applied a change of the keys. Only the program changes them.
    async fn until_changed(&self, create: &WatchCreateRequest) {
        let world = &self.caller.world;
        let range = RangeRequest {
            key: create.key.clone(),
            range_end: create.range_end.clone(),
            keys_only: true,
            ..RangeRequest::default()
        };
        let request = ReadRequest::Range(range);
        let read = || {
            let view = world.lock().machines[self.caller.machine].view.clone();
            let Ok(Response::Range(found)) = execute(&view, &request, Default::default()) else { return None };
            Some(found.kvs)
        };
        let before = read();
        let is_healed = || world.tap.lock().calls.is_healed();
        world.wait_until(world.now() + CHANGE_WITHIN, || is_healed() || read() != before).await;
    }
}

impl WatchInterceptor for WatchStream {
    fn admit<'a>(&'a self, request: &'a WatchRequest) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            match &request.request_union {
                Some(RequestUnion::CreateRequest(create)) => self.open(create).await,
                _ => self.until_uncut().await,
            }
        })
    }

    fn observe(&self, response: &WatchMessage) {
        let head = response.head();
        let mut watchers = self.watchers();
        let watcher =
            if head.created { watchers.requested.pop_front() } else { watchers.created.remove(&head.watch_id) };
        let Some(watcher) = watcher else { return };
        self.caller.record(HistoryEvent::WatchReceive { watcher, response: response.clone().into_response() }, None);
        head.header.iter().for_each(|header| self.caller.show(header.revision));
        match head.canceled {
            true => self.end(watcher),
            false => _ = watchers.created.insert(head.watch_id, watcher),
        }
    }

    fn cut(&self) -> BoxFuture<'_, Status> {
        Box::pin(async {
            self.until_uncut().await;
            self.caller.world.tap.until(|| self.cutter().is_some()).await;
            let cutter = self.cutter();
            self.watchers().cut_by = cutter;
            Status::Stopped
        })
    }

    fn fail(&self) {
        self.watchers().has_failed = true;
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let Watchers { requested, created, cut_by, has_failed } = std::mem::take(&mut *self.watchers());
        let end = cut_by.map(WatchEnd::Cut).or_else(|| self.trouble(has_failed));
        for watcher in created.into_values().chain(requested) {
            end.into_iter().for_each(|end| self.caller.report(Encounter::WatchBroken(watcher, end)));
            self.end(watcher);
        }
    }
}
