//! Makes the calls and watches of the plan, with the client loop of [`detcd_history::client`].

use std::rc::Rc;

use detcd_core::api::{Request, Status, read_stream};
use detcd_core::proto::etcdserverpb as pb;
use detcd_history::client::{Client, Transport};
use detcd_sim::balancer::Balancer;
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome};
use detcd_sim::impact::Due;
use detcd_sim::machine::MachineId;
use detcd_sim::prng::{below, nth, permille};
use detcd_sim::steps::{Watch, no_leader};
use detcd_sim::workload::{self, OpKind, PlannedOp};

use super::{Clients, Connection, gateway, is_call, messages, status_of, streams};
use crate::event::Event;
use crate::flags::founder_id;
use crate::host::world::{MS, SECOND, sleep, within};

/// A watch that is silent for this long requests progress, and after as long again gives up the connection.
const SILENCE_MAX: Nanos = 4 * SECOND;

/// Waits until `op` is due, and returns its request. Returns `None` if the steps have lowered the rate, or once
/// clients have given up their backlogs.
pub(super) async fn request_when_due(clients: &Clients, op: &PlannedOp) -> Option<Request> {
    let world = clients.world();
    let is_over = || world.now() > world.heal_at() + SECOND;
    if !is_over() {
        world.sleep_until(op.at).await;
    }
    if is_over() || !world.amendments().throttle.admits(op) {
        return None;
    }
    let mut request = workload::request(op, &world.plan.workload, &mut clients.seen[op.client as usize].borrow_mut());
    if let Request::Alarm(alarm) = &mut request {
        alarm.member_id = founder_id(world, MachineId::at(alarm.member_id as usize - 1));
    }
    Some(request)
}

/// Makes the calls of client `number`, one after the other. A call fails if its member is unreachable.
pub(super) async fn call_all(clients: Rc<Clients>, number: u32) {
    let world = clients.world();
    let seen = &clients.seen[number as usize];
    let mut ops = world.plan.ops.iter().filter(|op| op.client == number && is_call(op)).peekable();
    let Some(&op) = ops.peek() else { return };
    let mut client = Client::new(Planned { clients: &clients, op, via: None, requires_leader: false }, 0);
    for op in ops {
        let Some(request) = request_when_due(&clients, op).await else { continue };
        client.transport.op = op;
        if !client.try_connect().await {
            world.emit(Event::Unconnected(op.into(), request));
            client.transport.back_off().await;
        } else if let Some(outcome) = client.call(request.clone()).await {
            seen.borrow_mut().learn_outcome(&request, &outcome);
        }
    }
}

/// Watches until the virtual time `until`, or until the clients have finished.
pub(super) async fn watch(clients: Rc<Clients>, op: PlannedOp, until: Nanos) {
    let world = clients.world();
    let mut request = workload::watch_create(op.draw, &world.plan.workload, &clients.seen[op.client as usize].borrow());
    // The library does not show whether a response is a fragment.
    request.fragment = false;
    let is_over = || world.now() >= until || clients.has_finished.get();
    Client::new(Planned { clients: &clients, op: &op, via: None, requires_leader: false }, 0)
        .watch(request, is_over)
        .await;
}

/// Watches `machine` until the clients have finished, and passes each response to `report`.
pub(crate) async fn watch_for_step(
    clients: Rc<Clients>,
    machine: MachineId,
    Watch { request, requires_leader }: Watch,
    report: impl Fn(pb::WatchResponse),
) {
    let at = clients.world().now();
    let op = PlannedOp { id: 0, client: 0, at, draw: 0, kind: OpKind::Watch { until: Nanos::MAX } };
    let client = Client::new(Planned { clients: &clients, op: &op, via: Some(machine), requires_leader }, 0);
    client.watch_reporting(request, || clients.has_finished.get(), report).await;
}

/// The transport for one operation of the plan, whose draw chooses the member, the protocol and the client's options.
struct Planned<'a> {
    clients: &'a Rc<Clients>,
    op: &'a PlannedOp,
    /// The member of a step's watch, which is not in the plan.
    via: Option<MachineId>,
    /// Whether that watch has `--require-leader`.
    requires_leader: bool,
}

struct Stream {
    /// `None` if the member has refused a step's watch for lack of a leader.
    responses: Option<etcd_client::WatchStream>,
    machine: MachineId,
    /// How long the client takes to consume a response.
    read_ns: Nanos,
    has_received: bool,
}

impl Planned<'_> {
    fn is_plain(&self) -> bool {
        self.via.is_some() || self.clients.world().plan.workload.is_plain
    }

    fn lacks_leader(&self, error: &etcd_client::Error) -> bool {
        self.requires_leader && status_of(error) == Some(Status::NoLeader)
    }

    /// Returns the end of the operation if it is a watch.
    fn watch_end(&self) -> Option<Nanos> {
        if let OpKind::Watch { until } = self.op.kind { Some(until) } else { None }
    }
}

impl Transport for Planned<'_> {
    /// A connection, and the draw that chose its options.
    type Connection = (Connection, u64);
    type Stream = Stream;

    async fn connect(&self, turn: usize) -> Option<(ClientId, (Connection, u64))> {
        // A call connects at most once, and a watch once for each turn.
        let numbers = if self.watch_end().is_some() { [900 + turn as u64; 2] } else { [900, 901] };
        let [member, options] = numbers.map(|number| nth(self.op.draw, number));
        let world = self.clients.world();
        let machine = match Balancer::nearest(&world.plan, self.op.client, &world.members()) {
            Some(nearest) if turn == 0 => nearest,
            _ => self.clients.member(member),
        };
        let options = if self.is_plain() { 0 } else { options };
        let connection = self.clients.connect(self.via.unwrap_or(machine), options).await?;
        (!self.clients.has_finished.get()).then_some((connection.id, (connection, options)))
    }

    async fn send(&self, (connection, _): &mut (Connection, u64), request: Request) -> Outcome {
        self.clients.send(connection, request).await
    }

    /// Sends a request by gRPC, `RangeStream` or the gateway. Returns `None` if it was spawned or the login failed.
    async fn call(&self, client: ClientId, connection: &mut (Connection, u64), request: Request) -> Option<Outcome> {
        let spec = &self.clients.world().settings.spec;
        let id = OpId(self.op.id);
        let draw = nth(self.op.draw, 902);
        self.clients.world().emit(Event::CallAssigned(id, self.op.into()));
        self.clients.world().emit(Event::Attempted(id, connection.0.machine));
        match request {
            Request::Range(range)
                if !range.range_end.is_empty()
                    && read_stream::unsupported(&range).is_none()
                    && permille(draw, spec.range_stream_permille.into()) =>
            {
                let (clients, machine) = (Rc::clone(self.clients), connection.0.machine);
                let read = async move { _ = streams::range(&clients, machine, id, range, nth(draw, 0)).await };
                self.clients.spawn_awaited(read);
                None
            }
            _ if permille(nth(draw, 1), spec.gateway_permille.into()) && gateway::path(&request).is_some() => {
                gateway::call(self.clients, &connection.0, id, request, nth(draw, 2)).await
            }
            _ => Some(self.clients.record_call(id, client, request.clone(), self.send(connection, request)).await),
        }
    }

    async fn watch(
        &self,
        (connection, draw): &mut (Connection, u64),
        request: &pb::WatchCreateRequest,
    ) -> Option<Stream> {
        if self.requires_leader {
            connection.require_leader();
        }
        let opening = connection.client.watch(request.key.clone(), Some(messages::watch_options(request)));
        let responses = match within(self.clients.timeout(), opening).await? {
            Err(error) if self.lacks_leader(&error) => None,
            opened => Some(opened.ok()?),
        };
        let is_slow = !self.is_plain() && permille(nth(*draw, 10), 300);
        let slow_ms = if is_slow { below(nth(*draw, 11), 1_000) } else { 0 };
        let read_ms =
            self.clients.world().plan.workload.watch_read_ms.map_or(slow_ms, |span| span.pick(nth(*draw, 11)));
        Some(Stream { responses, machine: connection.machine, read_ns: read_ms * MS, has_received: false })
    }

    async fn receive(&self, stream: &mut Stream) -> Option<pb::WatchResponse> {
        let (world, until, mut has_asked) = (self.clients.world(), self.watch_end()?, false);
        if std::mem::replace(&mut stream.has_received, true) {
            sleep(stream.read_ns).await;
        }
        let Some(responses) = &mut stream.responses else { return Some(no_leader()) };
        while world.now() < until {
            let Some(received) = within(SILENCE_MAX.min(until - world.now()), responses.message()).await else {
                if std::mem::replace(&mut has_asked, true) {
                    return None;
                }
                responses.request_progress().await.ok()?;
                continue;
            };
            if received.as_ref().is_err_and(|error| self.lacks_leader(error)) {
                return Some(no_leader());
            }
            let Some(response) = received.ok()? else {
                self.clients.incomplete(format!("a watch stream of {} ended with OK", stream.machine));
                return None;
            };
            // Whether a denial is justified is checked at the core level.
            return Some(messages::watched(&response)).filter(|it| !it.canceled || it.compact_revision > 0);
        }
        None
    }

    async fn back_off(&self) {
        sleep(if self.watch_end().is_some() { 500 * MS } else { 20 * MS }).await;
    }

    fn new_id(&self) -> u64 {
        self.clients.new_number().into()
    }

    fn record(&self, event: HistoryEvent) {
        if let HistoryEvent::WatchOpen { watcher, .. } = event {
            // The lag of a watcher that resumes counts from the start of its watch, also if a step has opened that.
            let due = if self.via.is_some() { Due { at: self.op.at, planned: None } } else { self.op.into() };
            self.clients.world().emit(Event::WatcherAssigned(watcher, due));
        }
        self.clients.record(event);
    }
}
