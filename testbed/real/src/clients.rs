//! The clients, which make the calls and watches of the plan, and the reference watcher. All of them use the loop of
//! [`detcd_history::client`].

use std::cell::RefCell;
use std::marker::PhantomData;
use std::rc::Rc;
use std::time::Duration;

use detcd_core::api::validate::{Limits, validate};
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_core::proto::mvccpb::Event;
use detcd_history::client::{Client, Pool, Transport};
use detcd_history::recorder::{Connection, Endpoints, TIMEOUT, WatchStream};
use detcd_sim::balancer::Balancer;
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome, PROBES};
use detcd_sim::impact::Due;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{nth, permille};
use detcd_sim::steps::{Watch, no_leader};
use detcd_sim::workload::{self, OpKind, PlannedOp, Seen};
use tokio::task::{JoinSet, spawn_local};
use tokio::time::sleep;

use crate::balanced::Members;
use crate::world::{POLL, World};

/// How long after the end of the load the clients still work off their backlog.
const BACKLOG_NS_MAX: Nanos = 1_000_000_000;

/// A connection that is made with one client library. `detcd-sim real` uses the recorder's; tests add others.
#[allow(async_fn_in_trait, reason = "all clients run on one thread")]
pub trait Library: Sized {
    /// The responses to one watcher.
    type Stream;

    /// Returns whether the library can send `request` as it is. Other operations of the plan are skipped.
    fn supports(_request: &Request) -> bool {
        true
    }

    /// Connects to the first of these loopback ports. The others are for a library that fails over by itself.
    async fn connect(ports: &[u16], call_timeout: Duration) -> Option<Self>;

    /// Sends a request once, and waits for its outcome.
    async fn send(&mut self, request: Request) -> Outcome;

    /// Opens a stream with one watcher.
    async fn watch(&mut self, request: &WatchCreateRequest) -> Option<Self::Stream>;

    /// Returns the next response, or `None` if the stream has ended or has been silent for too long.
    async fn receive(stream: &mut Self::Stream) -> Option<WatchResponse>;
}

impl Library for Connection {
    type Stream = WatchStream;

    async fn connect(ports: &[u16], call_timeout: Duration) -> Option<Connection> {
        let mut connection = Endpoints::on_loopback(ports.iter().copied()).connect(0).await.ok()?;
        connection.timeout = call_timeout;
        Some(connection)
    }

    async fn send(&mut self, request: Request) -> Outcome {
        Connection::send(self, request).await
    }

    async fn watch(&mut self, request: &WatchCreateRequest) -> Option<WatchStream> {
        Connection::watch(self, request.clone()).await.ok()
    }

    async fn receive(stream: &mut WatchStream) -> Option<WatchResponse> {
        stream.receive().await
    }
}

/// A connection whose watches require a leader.
struct RequiringLeader(Connection);

impl Library for RequiringLeader {
    /// The stream, unless it was refused for lack of a leader, and its connection.
    type Stream = (Option<WatchStream>, Connection);

    async fn connect(ports: &[u16], call_timeout: Duration) -> Option<RequiringLeader> {
        Connection::connect(ports, call_timeout).await.map(RequiringLeader)
    }

    async fn send(&mut self, request: Request) -> Outcome {
        self.0.send(request).await
    }

    async fn watch(&mut self, request: &WatchCreateRequest) -> Option<Self::Stream> {
        match self.0.requiring_leader().watch(request.clone()).await {
            Err(error) if error != Status::NoLeader.message() => None,
            opened => Some((opened.ok(), self.0.clone())),
        }
    }

    async fn receive((stream, connection): &mut Self::Stream) -> Option<WatchResponse> {
        let Some(stream) = stream else { return Some(no_leader()) };
        loop {
            match stream.try_receive().await {
                Ok(response) => return response,
                Err(error) if error == Status::NoLeader.message() => return Some(no_leader()),
                // Keep a silent stream while its member answers. During an election, etcd would refuse a new one.
                Err(_) => _ = connection.call(Request::Status(Default::default())).await.ok()?,
            }
        }
    }
}

/// Makes all operations of the plan.
pub(crate) async fn run(world: Rc<World>) {
    let plan = &world.plan;
    let mut tasks = JoinSet::new();
    let clients = Vec::from_iter((0..plan.workload.clients).map(|number| PlannedClient::new(&world, number)));
    for client in &clients {
        match Pool::of(plan, client.number, Members { world: Rc::clone(&world), client: client.number }) {
            Some(pool) => tasks.spawn_local(Rc::clone(client).call_all_balanced(pool.into())),
            None => tasks.spawn_local(Rc::clone(client).call_all::<Connection>()),
        };
    }
    for op in &plan.ops {
        if let OpKind::Watch { until } = op.kind {
            world.sleep_during_load(op.at).await;
            if !world.admits(op) {
                continue;
            }
            let client = Rc::clone(&clients[op.client as usize]);
            let request = workload::watch_create(op.draw, &plan.workload, &client.seen.borrow());
            tasks.spawn_local(client.watch_for::<Connection>(Some(op.into()), request, op.draw, until));
        }
    }
    tasks.join_all().await;
}

/// One client of the plan.
pub struct PlannedClient {
    world: Rc<World>,
    number: u32,
    seen: RefCell<Seen>,
}

impl PlannedClient {
    /// Creates client `number`.
    pub fn new(world: &Rc<World>, number: u32) -> Rc<PlannedClient> {
        Rc::new(PlannedClient { world: Rc::clone(world), number, seen: Seen::of_revision(1).into() })
    }

    /// Makes this client's calls in order, until the load ends. Now and then it changes members without an error.
    pub async fn call_all<L: Library>(self: Rc<Self>) {
        let world = &*self.world;
        let mut client = Client::new(Route::<L>::new(world, self.number), self.number as usize);
        for op in self.calls() {
            world.sleep_during_load(op.at).await;
            if !client.connect(|| self.has_given_up()).await {
                return;
            }
            let Some(request) = self.request(op).filter(L::supports) else { continue };
            client.transport.due = Some(op.into());
            let outcome = client.call(request.clone()).await;
            if let Some(Outcome::Ok(response)) = &outcome {
                self.learn(&request, response);
            }
            if outcome != Some(Outcome::Unknown) && permille(nth(op.draw, 200), 20) {
                client.fail_over();
            }
        }
    }

    async fn call_all_balanced(self: Rc<Self>, pool: Rc<Pool<Members>>) {
        let mut in_flight = JoinSet::new();
        for op in self.calls() {
            self.world.sleep_during_load(op.at).await;
            let call = Rc::clone(&self).call_balanced(Rc::clone(&pool), op.clone());
            if self.world.plan.workload.is_open_loop {
                in_flight.spawn_local(call);
                while let Some(ended) = in_flight.try_join_next() {
                    ended.expect("a call does not panic");
                }
            } else if !self.has_given_up() {
                call.await;
            }
        }
        in_flight.join_all().await;
    }

    async fn call_balanced(self: Rc<Self>, pool: Rc<Pool<Members>>, op: PlannedOp) {
        let Some(request) = self.request(&op) else { return };
        let id = OpId(self.world.new_id(Some(Due::from(&op))));
        if let Outcome::Ok(response) = pool.call(id, &request).await {
            self.learn(&request, &response);
        }
    }

    fn calls(&self) -> impl Iterator<Item = &PlannedOp> {
        let is_call = |op: &&PlannedOp| op.client == self.number && !matches!(op.kind, OpKind::Watch { .. });
        self.world.plan.ops.iter().filter(is_call).take_while(|op| op.at <= self.world.load_ends_at.get())
    }

    /// Returns whether the time for its backlog is over.
    fn has_given_up(&self) -> bool {
        self.world.log.now() >= self.world.load_ends_at.get() + BACKLOG_NS_MAX
    }

    fn learn(&self, request: &Request, response: &Response) {
        self.seen.borrow_mut().learn(request, response);
        let is_write = matches!(response, Response::Put(_) | Response::DeleteRange(_) | Response::Txn(_));
        self.world.acknowledged_writes.update(|count| count + u64::from(is_write));
    }

    fn request(&self, op: &PlannedOp) -> Option<Request> {
        if !self.world.admits(op) {
            return None;
        }
        let plan = &self.world.plan;
        let mut request = workload::request(op, &plan.workload, &mut self.seen.borrow_mut());
        if let Request::Compact(compaction) = &mut request {
            compaction.revision = compaction.revision.min(self.world.reported.get());
        }
        // etcd accepts some transactions that write a key twice (docs/reference/differences.md), and the checkers
        // accept none.
        if validate(&request, &Limits::of(&plan.nodes[MachineId::at(0)])) == Err(Status::DuplicateKey) {
            self.world.account.borrow_mut().skipped.insert(op.id);
            return None;
        }
        Some(request)
    }

    /// Watches until the time `until`, or until the load ends. `draw` chooses the first member and the reading speed.
    pub async fn watch<L: Library>(self: Rc<Self>, request: WatchCreateRequest, draw: u64, until: Nanos) {
        self.watch_for::<L>(None, request, draw, until).await;
    }

    async fn watch_for<L: Library>(
        self: Rc<Self>,
        due: Option<Due>,
        request: WatchCreateRequest,
        draw: u64,
        until: Nanos,
    ) {
        let world = &*self.world;
        let read_time = world.plan.workload.watch_read_ms.map(|span| Duration::from_millis(span.pick(nth(draw, 901))));
        let route = Route::<L> { watch_ends_at: Some(until), read_time, due, ..Route::new(world, self.number) };
        let is_over = || world.log.now() >= until.min(world.load_ends_at.get());
        let nearest = Balancer::nearest(&world.plan, self.number, &world.endpoints.borrow());
        let first = nearest.unwrap_or(MachineId::drawn(nth(draw, 900), world.plan.founders));
        Client::new(route, first.place()).watch(request, is_over).await;
    }
}

/// Watches `machine` until the load ends, and passes each response to `report`.
pub(crate) async fn watch_for_step(world: Rc<World>, machine: MachineId, watch: Watch, report: impl Fn(WatchResponse)) {
    if watch.requires_leader {
        watch_member::<RequiringLeader>(&world, machine, watch.request, report).await;
    } else {
        watch_member::<Connection>(&world, machine, watch.request, report).await;
    }
}

async fn watch_member<L: Library>(
    world: &World,
    machine: MachineId,
    request: WatchCreateRequest,
    report: impl Fn(WatchResponse),
) {
    let route = Route::<L>::new(world, world.plan.workload.clients);
    let route = Route { via: Some(machine), watch_ends_at: Some(Nanos::MAX), ..route };
    Client::new(route, 0).watch_reporting(request, || world.log.now() >= world.load_ends_at.get(), report).await;
}

/// Follows the status and the revisions of a member.
pub(crate) fn observe(world: &Rc<World>, machine: MachineId) {
    spawn_local(Rc::clone(world).poll_status(machine));
    spawn_local(report_revisions(Rc::clone(world), machine));
}

/// Returns a client that connects only to `machine`, and that no network fault affects.
pub(crate) fn direct(world: &World, machine: MachineId) -> Client<Route<'_, Connection>> {
    Client::new(Route { only: Some(machine), ..Route::new(world, world.plan.workload.clients) }, 0)
}

/// Reports each revision that `machine` is the first to deliver. With one of these on every member, no fault delays the
/// reference watcher, which would hide an early lease expiry.
async fn report_revisions(world: Rc<World>, machine: MachineId) {
    let start_revision = world.reported.get() + 1;
    let all = WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), start_revision, ..Default::default() };
    let report = |revision, events: &[Event]| {
        if revision > world.reported.get() {
            world.reported.set(revision);
            world.log.event(HistoryEvent::Revision { revision, events: events.into() });
        }
    };
    direct(&world, machine).watch_revisions(all, || world.has_left(machine), report).await;
}

/// The transport of one client: the library `L`, and the ports on which it reaches the members.
pub(crate) struct Route<'a, L> {
    world: &'a World,
    client: u32,
    /// The one member to which it connects, bypassing the relays.
    only: Option<MachineId>,
    /// The one member to which it connects through the relays.
    via: Option<MachineId>,
    /// When a watch ends, unless the load ends earlier. `None` if it outlasts the load.
    watch_ends_at: Option<Nanos>,
    /// How long the client takes to consume a watch response.
    read_time: Option<Duration>,
    /// The planned operation that it works on.
    due: Option<Due>,
    library: PhantomData<L>,
}

impl<'a, L> Route<'a, L> {
    fn new(world: &'a World, client: u32) -> Route<'a, L> {
        Route {
            world,
            client,
            only: None,
            via: None,
            watch_ends_at: None,
            read_time: None,
            due: None,
            library: PhantomData,
        }
    }

    /// Awaits a step of a watch, unless the watch ends first.
    async fn while_watching<T>(&self, step: impl Future<Output = Option<T>>) -> Option<T> {
        let Some(until) = self.watch_ends_at else { return step.await };
        tokio::select! {
            result = step => result,
            () = self.world.sleep_during_load(until) => None,
        }
    }
}

impl<L: Library> Transport for Route<'_, L> {
    type Connection = L;
    /// A stream, and whether it has delivered a response.
    type Stream = (L::Stream, bool);

    async fn connect(&self, turn: usize) -> Option<(ClientId, L)> {
        let world = self.world;
        let (ports, timeout) = match self.only {
            Some(machine) => (vec![world.servers.borrow().client_ports()[machine]], TIMEOUT),
            None => {
                let mut members = self.via.map_or_else(|| world.endpoints.borrow().clone(), |machine| vec![machine]);
                let first = turn % members.len();
                members.rotate_left(first);
                (world.ports_for(self.client, &members).await?, Duration::from_nanos(world.plan.workload.timeout_ns))
            }
        };
        Some((ClientId(self.client), L::connect(&ports, timeout).await?))
    }

    async fn send(&self, connection: &mut L, request: Request) -> Outcome {
        connection.send(request).await
    }

    async fn watch(&self, connection: &mut L, request: &WatchCreateRequest) -> Option<Self::Stream> {
        Some((self.while_watching(connection.watch(request)).await?, false))
    }

    async fn receive(&self, (stream, has_received): &mut Self::Stream) -> Option<WatchResponse> {
        let read_time = self.read_time.filter(|_| *has_received);
        *has_received = true;
        self.while_watching(async {
            if let Some(time) = read_time {
                sleep(time).await;
            }
            L::receive(stream).await
        })
        .await
    }

    async fn back_off(&self) {
        sleep(POLL).await;
    }

    fn new_id(&self) -> u64 {
        self.world.new_id(self.due) + if self.only.is_some() { PROBES.start } else { 0 }
    }

    fn record(&self, event: HistoryEvent) {
        self.world.log.event(event);
    }
}
