//! Makes the calls of a client that has a balancer. They all use gRPC, with the library's default options.

use std::rc::Rc;

use detcd_core::api::Request;
use detcd_history::client::{Dialer, Pool};
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome};
use detcd_sim::machine::MachineId;
use detcd_sim::workload::PlannedOp;
use tonic::body::Body;

use super::{Clients, Connection, is_call, messages, planned};
use crate::event::Event;
use crate::host::world::within;

/// Makes the calls of client `number`.
pub(super) async fn call_all(clients: Rc<Clients>, number: u32) {
    let world = clients.world();
    let pool = Rc::new(Pool::of(&world.plan, number, Members(Rc::clone(&clients))).expect("it has a balancer"));
    for op in world.plan.ops.iter().filter(|op| op.client == number && is_call(op)) {
        let Some(request) = planned::request_when_due(&clients, op).await else { continue };
        let call = call(Rc::clone(&clients), Rc::clone(&pool), op.clone(), request);
        if world.plan.workload.is_open_loop { clients.spawn_awaited(call) } else { call.await }
    }
}

async fn call(clients: Rc<Clients>, pool: Rc<Pool<Members>>, op: PlannedOp, request: Request) {
    clients.world().emit(Event::CallAssigned(OpId(op.id), (&op).into()));
    let outcome = pool.call(OpId(op.id), &request).await;
    clients.seen[op.client as usize].borrow_mut().learn_outcome(&request, &outcome);
}

pub(crate) struct Members(pub Rc<Clients>);

impl Dialer for Members {
    type Connection = Connection;

    fn now(&self) -> Nanos {
        self.0.world().now()
    }

    fn members(&self) -> Vec<MachineId> {
        self.0.world().members()
    }

    async fn within<T>(&self, time: Nanos, work: impl Future<Output = T>) -> Option<T> {
        within(time, work).await
    }

    async fn dial(&self, machine: MachineId) -> Option<Connection> {
        Box::pin(self.0.connect(machine, 0)).await
    }

    async fn greet(&self, mut connection: Connection) -> bool {
        let request = http::Request::get(format!("{}/version", self.0.origin(connection.machine))).body(Body::empty());
        connection.http.send_request(request.expect("it is a URL")).await.is_ok()
    }

    fn is_closed(&self, _: MachineId, connection: &Connection) -> bool {
        connection.http.is_closed()
    }

    async fn send(&self, mut connection: Connection, request: Request) -> Outcome {
        self.0.outcome(Box::pin(messages::send(&mut connection.client, request)).await)
    }

    fn attempt(&self, op: OpId, machine: MachineId) {
        self.0.world().emit(Event::Attempted(op, machine));
    }

    fn new_client(&self) -> ClientId {
        ClientId(self.0.new_number())
    }

    fn record(&self, event: HistoryEvent) {
        self.0.record(event);
    }
}
