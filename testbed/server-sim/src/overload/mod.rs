//! The runs of `[server.overload]`: one load beside a well-behaved client, on members whose steps take time
//! (`host::cpu`) and whose memory is counted (`host::memory`).
//!
//! The checkers judge only what clients see. `fairness` and `alarm-exit` are in `bystander`. Each load states its own
//! promise, which belongs to `backlog`, `refusals`, `alarm-exit` or `goodput`.

// `alarm-exit` requires: 1.5 NOMEMORY
// `alarm-exit` forbids: 1 Slow readers
// `goodput` requires: 1 Overload
// `refusals` requires: 1 Beyond the limits
// `refusals` forbids: 1 Overload

mod bystander;
mod floods;
mod followers;
mod ordinary;
mod reads;
mod watchers;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::alarm_request::AlarmAction;
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op};
use detcd_core::types::Revision;
use detcd_sim::check::{Finding, ViolationKind};
use detcd_sim::finding;
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome, PROBES, says_nothing_was_done};
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth};
use detcd_sim::scenario::Load;
use etcd_client::Client;

use crate::clients::{Clients, Connection, messages, status_of};
use crate::cluster::Cluster;
use crate::event::Event;
use crate::host::executor::spawn;
use crate::host::world::{SECOND, World, sleep, within};

/// How long a load waits for a response.
const TIMEOUT: Nanos = 60 * SECOND;
/// The client that makes all calls of a load, in the trace.
const LOAD_CLIENT: ClientId = ClientId(0);
const COMPACTION_INTERVAL: Nanos = 2 * SECOND;

/// A broken promise: the name of its checker, and what happened.
type Broken = (&'static str, Finding);
type Kept<T = ()> = Result<T, Broken>;

struct Overload {
    world: Arc<World>,
    clients: Rc<Clients>,
    /// The member that all clients use.
    machine: MachineId,
    /// The connection of the load.
    client: Client,
    /// How long an entry of the load may rightly keep all later ones waiting.
    longest_entry: Cell<Nanos>,
    /// The number of calls that the load has made.
    calls: Cell<u64>,
}

/// Starts a cluster and the well-behaved client, and applies `load`.
pub(crate) async fn run(world: &Arc<World>, load: Load) {
    let clients = Clients::new(&Cluster::start(world));
    match apply(clients, load).await {
        Ok(()) => world.mark(load.mark()),
        Err((checker, detail)) => {
            world.fail(ViolationKind::Liveness, checker, finding!("{}: ", load.name()).then(detail))
        }
    }
}

async fn apply(clients: Rc<Clients>, load: Load) -> Kept {
    let world = Arc::clone(clients.world());
    wait_until_healthy(&world).await?;
    let members = world.members();
    let machine = members[below(nth(world.settings.draw, 24), members.len() as u64) as usize];
    let client = connect(&clients, machine).await?.client;
    let run =
        Rc::new(Overload { world, clients, machine, client, longest_entry: Cell::default(), calls: Cell::default() });
    run.start_bystander(load).await?;
    sleep(2 * SECOND).await;
    run.world.emit(Event::Noted(format!("the load `{}` begins on {machine}", load.name())));
    match load {
        Load::PutFlood => run.flood(1).await,
        Load::TxnFlood => run.flood(run.pick(0, 40, 48)).await,
        Load::WatchedDeletion => run.watched_deletion().await,
        Load::StalledWatcher => run.stalled_watcher().await,
        Load::HungFollower => run.hung_follower().await,
        Load::SlowLink => run.slow_link().await,
        Load::QueueWorkers => run.queue_workers().await,
        Load::LargeDeletion => run.large_deletion().await,
        Load::FullQuota => run.full_quota().await,
        Load::UnevenDisk => run.uneven_disk().await,
        Load::Proxy => run.proxy().await,
    }?;
    run.world.emit(Event::Noted("the load has ended".into()));
    sleep(2 * SECOND).await;
    wait_until_healthy(&run.world).await?;
    let recovered = run.expect(Request::Put(put("after".into(), 0))).await;
    recovered.map(drop).map_err(|(_, detail)| ("goodput", finding!("after the load, ").then(detail)))
}

async fn wait_until_healthy(world: &World) -> Kept {
    let is_healthy = world.wait_until(world.now() + world.plan.converge_within_ns, || world.is_healthy()).await;
    ensure(is_healthy, "goodput", || "without load, the members do not become ready under one leader".into())
}

async fn connect(clients: &Clients, machine: MachineId) -> Kept<Connection> {
    Box::pin(clients.connect(machine, 0)).await.ok_or(("goodput", finding!("accepts no client").by(machine)))
}

fn ensure(holds: bool, checker: &'static str, detail: impl FnOnce() -> Finding) -> Kept {
    if holds { Ok(()) } else { Err((checker, detail())) }
}

fn put(key: String, value_bytes: usize) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: vec![b'v'; value_bytes].into(), ..Default::default() }
}

fn txn(operations: impl IntoIterator<Item = Op>) -> Request {
    let success = operations.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    Request::Txn(pb::TxnRequest { success, ..Default::default() })
}

/// Returns the range of the keys that begin with `prefix` and a slash.
fn under(prefix: &str) -> (Bytes, Bytes) {
    (format!("{prefix}/").into(), format!("{prefix}0").into())
}

fn deletion(prefix: &str) -> pb::DeleteRangeRequest {
    let (key, range_end) = under(prefix);
    pb::DeleteRangeRequest { key, range_end, prev_kv: false }
}

fn revision_of(response: &Response) -> Revision {
    response.header().map_or(0, |header| header.revision)
}

/// A call that has failed.
#[derive(Clone, Copy, Debug)]
struct Failure {
    op: OpId,
    /// `None` if the member sent no known status in time.
    status: Option<Status>,
}

impl Failure {
    /// Says that `call` has failed, and how.
    fn of(self, call: impl std::fmt::Display) -> Finding {
        let finding = match self.status {
            Some(status) => finding!("{call} fails with \"{status}\""),
            None => finding!("{call} gets no answer, or an error that is not etcd's"),
        };
        finding.about(self.op)
    }
}

impl Overload {
    /// Makes a call, and records it for the report. The impact of a run is that on the well-behaved client alone.
    async fn call(&self, mut client: Client, request: Request) -> Result<Response, Failure> {
        self.calls.update(|calls| calls + 1);
        let op = OpId(PROBES.start + self.calls.get());
        self.world.emit(Event::History(HistoryEvent::Invoke { op, client: LOAD_CLIENT, request: request.clone() }));
        let result = within(TIMEOUT, Box::pin(messages::send(&mut client, request))).await;
        let result = result.map_or(Err(None), |result| result.map_err(|error| status_of(&error)));
        let outcome = match &result {
            Ok(response) => Outcome::Ok(response.clone()),
            Err(status) => status.filter(|it| says_nothing_was_done(*it)).map_or(Outcome::Unknown, Outcome::Failed),
        };
        self.world.emit(Event::History(HistoryEvent::Return { op, outcome }));
        result.map_err(|status| Failure { op, status })
    }

    /// Draws the parameter `number` of the load.
    fn pick(&self, number: u64, min: usize, max: usize) -> usize {
        min + below(nth(nth(self.world.settings.draw, 25), number), (max - min + 1) as u64) as usize
    }

    /// Returns how long work of this real CPU time takes here.
    fn slowed(&self, real: Nanos) -> Nanos {
        real * self.world.settings.cpu_slowdown
    }

    /// Makes a call that the member has no cause to refuse.
    async fn expect(&self, request: Request) -> Kept<Response> {
        let name = request.name();
        self.call(self.client.clone(), request).await.map_err(|error| ("refusals", error.of(format!("a {name}"))))
    }

    /// Writes `keys` in transactions of `batch`.
    async fn fill(&self, keys: impl Iterator<Item = String>, value_bytes: usize, batch: usize) -> Kept {
        for keys in keys.collect::<Vec<_>>().chunks(batch) {
            self.expect(txn(keys.iter().map(|key| Op::RequestPut(put(key.clone(), value_bytes))))).await?;
        }
        Ok(())
    }

    /// Puts `keys` in order, and waits while the NOMEMORY alarm is active. It must not be after `time`.
    async fn put_patiently(
        &self,
        keys: impl Iterator<Item = String>,
        value_bytes: usize,
        pause: Nanos,
        time: Nanos,
    ) -> Kept {
        let deadline = self.world.now() + time;
        for (written, key) in keys.enumerate() {
            while let Err(error) = self.call(self.client.clone(), Request::Put(put(key.clone(), value_bytes))).await {
                ensure(error.status == Some(Status::NoMemory), "refusals", || error.of("a put"))?;
                let detail = || {
                    finding!("NOMEMORY lasts, although the keys fit; only {written} puts were accepted").about(error.op)
                };
                ensure(self.world.now() < deadline, "alarm-exit", detail)?;
                sleep(SECOND).await;
            }
            sleep(pause).await;
        }
        Ok(())
    }

    /// Compacts the whole history.
    async fn compact(&self, physical: bool) -> Kept {
        let get = pb::RangeRequest { key: "none".into(), ..Default::default() };
        let revision = revision_of(&self.expect(Request::Range(get)).await?);
        match self.call(self.client.clone(), Request::Compact(pb::CompactionRequest { revision, physical })).await {
            Ok(_) | Err(Failure { status: Some(Status::Compacted), .. }) => Ok(()),
            Err(error) => Err(("refusals", error.of("a compaction"))),
        }
    }

    /// Compacts the history every [`COMPACTION_INTERVAL`], for the rest of the run.
    fn start_compactor(self: &Rc<Self>) {
        self.spawn_checked(async |run| {
            loop {
                sleep(COMPACTION_INTERVAL).await;
                run.compact(false).await?;
            }
        });
    }

    /// Runs a task whose error is a violation.
    fn spawn_checked(self: &Rc<Self>, task: impl AsyncFnOnce(&Overload) -> Kept + 'static) {
        let run = Rc::clone(self);
        spawn(async move {
            if let (Err((checker, detail)), Some(load)) = (task(&run).await, run.world.settings.load) {
                run.world.fail(ViolationKind::Liveness, checker, finding!("{}: ", load.name()).then(detail));
            }
        });
    }

    /// Once keys without values have filled the quota, deleting, compacting and disarming lets writes succeed again.
    async fn full_quota(&self) -> Kept {
        let key = |number: usize| put(format!("seen/{number:0width$}", width = self.pick(0, 4, 100)), 0);
        let mut keys = 0;
        loop {
            match self.call(self.client.clone(), Request::Put(key(keys))).await {
                Ok(_) => keys += 1,
                Err(Failure { status: Some(Status::NoSpace), .. }) => break,
                Err(error) => return Err(("refusals", error.of("a put"))),
            }
        }
        self.expect(Request::DeleteRange(deletion("seen"))).await?;
        self.compact(true).await?;
        self.disarm().await?;
        for number in 0..keys / 2 {
            let written = self.call(self.client.clone(), Request::Put(key(number))).await;
            let detail =
                |error: Failure| error.of(format!("after {keys} keys were deleted and compacted, put {number}"));
            written.map_err(|error| ("alarm-exit", detail(error)))?;
        }
        Ok(())
    }

    async fn disarm(&self) -> Kept {
        let Response::Alarm(listed) = self.expect(Request::Alarm(Default::default())).await? else { unreachable!() };
        for pb::AlarmMember { member_id, alarm } in listed.alarms {
            self.expect(Request::Alarm(pb::AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm }))
                .await?;
        }
        Ok(())
    }
}
