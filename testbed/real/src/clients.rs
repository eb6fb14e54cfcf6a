//! The clients, which make the calls and watches of the plan, and the reference watcher.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use detcd_core::api::validate::{Limits, validate};
use detcd_core::api::{Request, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_history::recorder::{Connection, revision_of};
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, Outcome, WatcherId};
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{nth, permille};
use detcd_sim::workload::{self, OpKind, PlannedOp, Seen};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::relay::dial;
use crate::world::{POLL, World};

/// How long after the faults the clients still work off their backlog.
const BACKLOG_NS_MAX: Nanos = 1_000_000_000;

struct Client {
    world: Rc<World>,
    number: u32,
    seen: RefCell<Seen>,
}

/// Makes all operations of the plan.
pub async fn run(world: Rc<World>) {
    let client = |number| Rc::new(Client { world: Rc::clone(&world), number, seen: Seen::of_revision(1).into() });
    let (clients, mut tasks) = (Vec::from_iter((0..world.plan.workload.clients).map(client)), JoinSet::new());
    for client in &clients {
        tasks.spawn_local(Rc::clone(client).call_all());
    }
    for op in &world.plan.ops {
        if let OpKind::Watch { until } = op.kind {
            world.sleep_until(op.at).await;
            tasks.spawn_local(Rc::clone(&clients[op.client as usize]).watch(op.draw, until.min(world.plan.heal_at)));
        }
    }
    tasks.join_all().await;
}

impl Client {
    /// Connects to `machine`, or to the next one that listens. Returns `None` once the clients' time is up.
    async fn connect(&self, machine: &mut MachineId) -> Option<Connection> {
        let (world, ports) = (&self.world, self.world.servers.borrow().client_ports());
        let endpoints = &world.relayed[self.number as usize % world.relayed.len()];
        while self.has_time() {
            // A relay accepts connections while its member refuses them, which would make a call indeterminate.
            if dial(ports[*machine]).await.is_ok()
                && let Ok(mut connection) = endpoints.connect(machine.place()).await
            {
                connection.timeout = Duration::from_nanos(world.plan.workload.timeout_ns);
                return Some(connection);
            }
            *machine = machine.behind(1, ports.count());
            sleep(POLL).await;
        }
        None
    }

    fn has_time(&self) -> bool {
        self.world.log.now() < self.world.plan.heal_at + BACKLOG_NS_MAX
    }

    /// Makes this client's calls in order. It turns to another member after an error, and now and then without one.
    async fn call_all(self: Rc<Self>) {
        let (world, plan) = (&self.world, &self.world.plan);
        let (mut machine, mut current) = (MachineId::at(self.number as usize % plan.founders), None);
        for op in plan.ops.iter().filter(|op| op.client == self.number && !matches!(op.kind, OpKind::Watch { .. })) {
            world.sleep_until(op.at).await;
            if current.is_none() {
                current = self.connect(&mut machine).await;
            }
            let Some(connection) = current.as_mut().filter(|_| self.has_time()) else { return };
            let Some(request) = self.request(op) else { continue };
            let outcome = world.log.call(connection, self.number, request.clone()).await;
            if let Outcome::Ok(response) = &outcome {
                self.seen.borrow_mut().learn(&request, response);
            }
            if outcome == Outcome::Unknown || permille(nth(op.draw, 200), 20) {
                (machine, current) = (machine.behind(1, plan.founders), None);
            }
        }
    }

    fn request(&self, op: &PlannedOp) -> Option<Request> {
        let plan = &self.world.plan;
        let mut request = workload::request(op, &plan.workload, &mut self.seen.borrow_mut());
        if let Request::Compact(compaction) = &mut request {
            compaction.revision = compaction.revision.min(self.world.reported.get());
        }
        // etcd accepts some transactions that write a key twice (docs/reference/differences.md), and the checkers
        // accept none.
        (validate(&request, &Limits::of(&plan.nodes[MachineId::at(0)])) != Err(Status::DuplicateKey)).then_some(request)
    }

    /// Watches until the time `until`, and resumes on the next member when the stream breaks or falls silent.
    async fn watch(self: Rc<Self>, draw: u64, until: Nanos) {
        let World { plan, log, .. } = &*self.world;
        let mut request = workload::watch_create(draw, &plan.workload, &self.seen.borrow());
        let read_time = plan.workload.watch_read_ms.map(|span| Duration::from_millis(span.pick(nth(draw, 901))));
        let mut machine = MachineId::drawn(nth(draw, 900), plan.founders);
        while log.now() < until
            && let Some(mut connection) = self.connect(&mut machine).await
        {
            let watcher = WatcherId(log.new_id().into());
            log.event(HistoryEvent::WatchOpen { watcher, client: ClientId(self.number), request: request.clone() });
            tokio::select! {
                _ = self.follow(&mut connection, watcher, &mut request, read_time) => {}
                () = self.world.sleep_until(until) => {}
            }
            log.event(HistoryEvent::WatchEnd { watcher });
            machine = machine.behind(1, plan.founders);
            sleep(POLL).await;
        }
    }

    /// Records the responses to one watcher, and moves `request` past them.
    async fn follow(
        &self,
        connection: &mut Connection,
        watcher: WatcherId,
        request: &mut pb::WatchCreateRequest,
        read_time: Option<Duration>,
    ) -> Option<()> {
        let mut stream = connection.watch(request.clone()).await.ok()?;
        loop {
            let response = stream.receive().await?;
            let next = response.events.last().filter(|_| !response.fragment).map_or(0, |event| revision_of(event) + 1);
            request.start_revision = request.start_revision.max(next).max(response.compact_revision);
            let is_canceled = response.canceled;
            self.world.log.event(HistoryEvent::WatchReceive { watcher, response });
            if is_canceled {
                return None;
            }
            if let Some(time) = read_time {
                sleep(time).await;
            }
        }
    }
}

/// Reports each revision that `machine` is the first to deliver. With one of these on every member, no fault delays the
/// reference watcher, which would hide an early lease expiry.
pub async fn report_revisions(world: Rc<World>, machine: MachineId) {
    loop {
        let start_revision = world.reported.get() + 1;
        let all =
            pb::WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), start_revision, ..Default::default() };
        if let Ok(mut connection) = world.direct.connect(machine.place()).await
            && let Ok(mut stream) = connection.watch(all).await
        {
            while let Some(response) = stream.receive().await.filter(|response| !response.canceled) {
                for events in response.events.chunk_by(|one, next| revision_of(one) == revision_of(next)) {
                    let revision = revision_of(&events[0]);
                    if revision > world.reported.get() {
                        world.reported.set(revision);
                        world.log.event(HistoryEvent::Revision { revision, events: events.into() });
                    }
                }
            }
        }
        sleep(POLL).await;
    }
}
