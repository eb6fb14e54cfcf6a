//! The clients, which make the calls and watches of the plan, and the reference watcher. All of them use the loop of
//! [`detcd_history::client`].

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;
use std::rc::Rc;
use std::time::Duration;

use detcd_core::api::validate::{Limits, validate};
use detcd_core::api::{Request, Response, Status};
use detcd_core::proto::etcdserverpb::{MoveLeaderRequest, WatchCreateRequest, WatchResponse};
use detcd_core::proto::mvccpb::Event;
use detcd_history::client::{Client, Pool, Transport};
use detcd_history::recorder::{Connection, TIMEOUT, WatchStream};
use detcd_sim::balancer::Balancer;
use detcd_sim::history::{ClientId, HistoryEvent, MS, Nanos, OpId, Outcome, PROBES};
use detcd_sim::impact::Due;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth, permille};
use detcd_sim::steps::{Watch, no_leader};
use detcd_sim::workload::{self, OpKind, PlannedOp, Seen};
use tokio::task::{JoinSet, spawn_local};
use tokio::time::sleep;

use crate::balanced::Members;
use crate::users;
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

    /// Like [`Library::connect`], but logs in as `user` if the run has users.
    async fn connect_as(ports: &[u16], call_timeout: Duration, user: Option<&str>) -> Option<Self> {
        assert!(user.is_none(), "this library does not log in");
        Self::connect(ports, call_timeout).await
    }

    /// Sends a request once, and waits for its outcome.
    async fn send(&mut self, request: Request) -> Outcome;

    /// Opens a stream with one watcher.
    async fn watch(&mut self, request: &WatchCreateRequest) -> Option<Self::Stream>;

    /// Returns the next response, or `None` if the stream has ended.
    async fn receive(stream: &mut Self::Stream) -> Option<WatchResponse>;

    /// Asks for a progress notification, if the library can.
    fn request_progress(_stream: &Self::Stream) {}
}

impl Library for Connection {
    type Stream = WatchStream;

    async fn connect(ports: &[u16], call_timeout: Duration) -> Option<Connection> {
        Connection::connect_as(ports, call_timeout, None).await
    }

    async fn connect_as(ports: &[u16], call_timeout: Duration, user: Option<&str>) -> Option<Connection> {
        users::connect(ports, call_timeout, user).await
    }

    async fn send(&mut self, request: Request) -> Outcome {
        Connection::send(self, request).await
    }

    async fn watch(&mut self, request: &WatchCreateRequest) -> Option<WatchStream> {
        Connection::watch(self, request.clone()).await.ok()
    }

    async fn receive(stream: &mut WatchStream) -> Option<WatchResponse> {
        stream.next().await.ok()?
    }

    fn request_progress(stream: &WatchStream) {
        stream.request_progress();
    }
}

/// A connection whose watches require a leader.
struct RequiringLeader(Connection);

impl Library for RequiringLeader {
    /// The stream, unless it was refused for lack of a leader.
    type Stream = Option<WatchStream>;

    async fn connect(ports: &[u16], call_timeout: Duration) -> Option<RequiringLeader> {
        RequiringLeader::connect_as(ports, call_timeout, None).await
    }

    async fn connect_as(ports: &[u16], call_timeout: Duration, user: Option<&str>) -> Option<RequiringLeader> {
        Connection::connect_as(ports, call_timeout, user).await.map(RequiringLeader)
    }

    async fn send(&mut self, request: Request) -> Outcome {
        self.0.send(request).await
    }

    async fn watch(&mut self, request: &WatchCreateRequest) -> Option<Self::Stream> {
        match self.0.requiring_leader().watch(request.clone()).await {
            Err(error) if error != Status::NoLeader.message() => None,
            opened => Some(opened.ok()),
        }
    }

    async fn receive(stream: &mut Self::Stream) -> Option<WatchResponse> {
        let Some(stream) = stream else { return Some(no_leader()) };
        stream.next().await.unwrap_or_else(|error| (error == Status::NoLeader.message()).then(no_leader))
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
    tasks.spawn_local(edit_users(Rc::clone(&world)));
    for op in &plan.ops {
        if let OpKind::Watch { until } = op.kind {
            world.sleep_during_load(op.at).await;
            if !world.admits(op) {
                continue;
            } else if world.log.now() >= until.min(plan.heal_at) {
                let mut account = world.account.borrow_mut();
                account.skipped.insert(op.id);
                account.late_watches += 1;
                continue;
            }
            let client = Rc::clone(&clients[op.client as usize]);
            let request = workload::watch_create(op.draw, &plan.workload, &client.seen.borrow());
            let until = (until < plan.heal_at).then_some(until);
            let watch = client.watch_for::<Connection>(Some(op.into()), request, op.draw, until);
            match until {
                Some(_) => _ = tasks.spawn_local(watch),
                None => _ = spawn_local(watch),
            }
        }
    }
    tasks.join_all().await;
}

/// Makes the plan's changes of users and roles, as root.
async fn edit_users(world: Rc<World>) {
    let Some(plan) = &world.plan.users else { return };
    for op in world.plan.ops.iter().filter(|op| op.kind == OpKind::EditUsers) {
        world.account.borrow_mut().skipped.insert(op.id);
        world.sleep_during_load(op.at).await;
        if !world.is_load_over() {
            send_to_leader(&world, users::edit(plan, op.draw)).await;
        }
    }
}

/// Sends a request that histories do not have. It may fail.
async fn send_to_leader(world: &World, request: Request) {
    if let Some(leader) = world.leader()
        && let Some(mut connection) = world.connect_directly(leader).await
    {
        let _ = connection.call(request).await;
    }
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
            if op.kind == OpKind::LogIn {
                client.fail_over();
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
        let is_call =
            |op: &&PlannedOp| op.client == self.number && !matches!(op.kind, OpKind::Watch { .. } | OpKind::EditUsers);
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
        let mut request = match op.kind {
            OpKind::Admin if permille(nth(op.draw, 0), 800) => Request::Defragment(Default::default()),
            OpKind::Admin | OpKind::LogIn => {
                self.world.account.borrow_mut().skipped.insert(op.id);
                if op.kind == OpKind::Admin {
                    self.transfer_leadership(nth(op.draw, 1));
                }
                return None;
            }
            _ => workload::request(op, &plan.workload, &mut self.seen.borrow_mut()),
        };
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

    fn transfer_leadership(&self, draw: u64) {
        let world = Rc::clone(&self.world);
        let target_id = world.ids[MachineId::drawn(draw, world.plan.founders)];
        spawn_local(async move { send_to_leader(&world, Request::MoveLeader(MoveLeaderRequest { target_id })).await });
    }

    /// Watches until the time `until`, or until the load ends. `draw` chooses the first member and the reading speed.
    pub async fn watch<L: Library>(self: Rc<Self>, request: WatchCreateRequest, draw: u64, until: Nanos) {
        self.watch_for::<L>(None, request, draw, Some(until)).await;
    }

    /// Without `until`, the last stream stays open after the load.
    async fn watch_for<L: Library>(
        self: Rc<Self>,
        due: Option<Due>,
        request: WatchCreateRequest,
        draw: u64,
        until: Option<Nanos>,
    ) {
        let world = &*self.world;
        let read_time = world.plan.workload.watch_read_ms.map(|span| Duration::from_millis(span.pick(nth(draw, 901))));
        let asks_progress = due.is_some() && !world.plan.workload.is_plain && permille(nth(draw, 902), 400);
        let progress_draw = asks_progress.then_some(nth(draw, 903));
        let route =
            Route::<L> { watch_ends_at: until, read_time, progress_draw, due, ..Route::new(world, self.number) };
        let is_over = || world.is_load_over() || until.is_some_and(|at| world.log.now() >= at);
        let nearest = Balancer::nearest(&world.plan, self.number, &world.endpoints.borrow());
        let first = nearest.unwrap_or(MachineId::drawn(nth(draw, 900), world.plan.founders));
        Client::new(route, first.place()).watch(request, is_over).await;
    }
}

/// Watches `machine` to the end of the run, and passes each response to `report`.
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
    let route = Route { via: Some(machine), ..route };
    Client::new(route, 0).watch_reporting(request, || world.is_load_over(), report).await;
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
    let all = WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let report = |revision, events: &[Event]| {
        let events = events.into();
        if let Err(violation) = world.replicas.borrow_mut().take(world.log.now(), machine, revision, &events) {
            world.violation.borrow_mut().get_or_insert(violation);
        }
        if revision > world.reported.get() {
            world.reported.set(revision);
            world.record(HistoryEvent::Revision { revision, events });
        }
    };
    let is_stopping = || world.is_stopping(machine);
    // etcd delays its shutdown for open streams, so this watcher leaves a member that is stopping.
    while !world.has_left(machine) {
        let start_revision = start_revision.max(world.replicas.borrow().reached(machine) + 1);
        let request = WatchCreateRequest { start_revision, ..all.clone() };
        tokio::select! {
            () = direct(&world, machine).watch_revisions(request, || world.has_left(machine), &report) => {}
            () = world.wait_until(is_stopping) => {}
        }
        world.wait_until(|| !is_stopping()).await;
    }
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
    /// Decides when a watcher requests progress, if it does.
    progress_draw: Option<u64>,
    /// Whether the member has refused the latest watcher.
    is_refused: Cell<bool>,
    /// The member to which it last connected through the relays.
    machine: Cell<Option<MachineId>>,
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
            progress_draw: None,
            is_refused: false.into(),
            machine: None.into(),
            due: None,
            library: PhantomData,
        }
    }

    /// Returns the user of a new connection, if the run has users. Only the workload's clients are not root.
    fn user(&self, turn: usize) -> Option<String> {
        let plan = &self.world.plan;
        let users = plan.users.as_ref()?;
        let draw = nth(nth(self.client.into(), turn as u64), self.due.map_or(0, |due| due.at));
        Some(if self.client < plan.workload.clients { users.name_of_caller(draw) } else { users::ROOT.into() })
    }

    /// Returns the time of a watcher's next progress request: from microseconds to a second away.
    fn next_progress_request(&self) -> Option<Nanos> {
        let now = self.world.log.now();
        let draw = nth(self.progress_draw?, now);
        (!self.world.is_load_over()).then(|| now + below(draw, (2_000 * MS) >> below(nth(draw, 0), 3).pow(3)))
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

/// The responses to one watcher.
pub(crate) struct Stream<L: Library> {
    responses: L::Stream,
    has_received: bool,
    requests_progress_at: Option<Nanos>,
}

impl<L: Library> Transport for Route<'_, L> {
    type Connection = L;
    type Stream = Stream<L>;

    async fn connect(&self, turn: usize) -> Option<(ClientId, L)> {
        let world = self.world;
        let (ports, timeout) = match self.only {
            Some(machine) => (vec![world.servers.borrow().client_ports()[machine]], TIMEOUT),
            None => {
                let mut members = self.via.map_or_else(|| world.endpoints.borrow().clone(), |machine| vec![machine]);
                let first = turn % members.len();
                members.rotate_left(first);
                self.machine.set(Some(members[0]));
                (world.ports_for(self.client, &members).await?, Duration::from_nanos(world.plan.workload.timeout_ns))
            }
        };
        Some((ClientId(self.client), L::connect_as(&ports, timeout, self.user(turn).as_deref()).await?))
    }

    async fn send(&self, connection: &mut L, request: Request) -> Outcome {
        connection.send(request).await
    }

    async fn watch(&self, connection: &mut L, request: &WatchCreateRequest) -> Option<Self::Stream> {
        let responses = self.while_watching(connection.watch(request)).await?;
        Some(Stream { responses, has_received: false, requests_progress_at: None })
    }

    async fn receive(&self, stream: &mut Stream<L>) -> Option<WatchResponse> {
        let response = self.while_watching(async {
            if let Some(time) = self.read_time
                && stream.has_received
                && !self.world.is_load_over()
            {
                sleep(time).await;
            }
            while let Some(at) = stream.requests_progress_at {
                tokio::select! {
                    biased;
                    () = self.world.sleep_until(at) => L::request_progress(&stream.responses),
                    response = L::receive(&mut stream.responses) => return response,
                }
                stream.requests_progress_at = self.next_progress_request();
            }
            L::receive(&mut stream.responses).await
        });
        let response = response.await;
        self.is_refused.set(response.as_ref().is_some_and(|it| it.created && it.canceled));
        if !std::mem::replace(&mut stream.has_received, true) {
            stream.requests_progress_at = self.next_progress_request();
        }
        response
    }

    async fn back_off(&self) {
        // Each attempt leaves three closed sockets behind, and a refusal is likely to be repeated.
        sleep(if self.is_refused.take() { 20 * POLL } else { POLL }).await;
    }

    fn new_id(&self) -> u64 {
        self.world.new_id(self.due) + if self.only.is_some() { PROBES.start } else { 0 }
    }

    fn record(&self, event: HistoryEvent) {
        if let (HistoryEvent::Invoke { op, .. }, Some(machine)) = (&event, self.machine.get()) {
            self.world.attempt(*op, machine);
        }
        self.world.record(event);
    }
}
