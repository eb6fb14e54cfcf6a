//! Makes the calls of a scenario's steps: each to one member, once.

use std::cell::{Cell, RefCell};

use detcd_core::api::{Request, Status};
use detcd_sim::history::{HistoryEvent, Nanos, OpId, Outcome};
use detcd_sim::machine::MachineId;
use detcd_sim::sorted::SortedMap;
use detcd_sim::steps::{Call, Reply, TIMEOUT, UNREACHABLE};

use super::Dialer;

/// A [`Dialer`] that can send every request of a step.
#[allow(async_fn_in_trait, reason = "all clients run on one thread")]
pub trait StepDialer: Dialer {
    /// Sends a request once. An error comes with the message of the server, if it has sent one.
    async fn ask(&self, connection: Self::Connection, request: Request) -> (Outcome, Option<String>);

    /// Returns the ID of a call in the history, or `None` if histories do not have such a request.
    fn new_op(&self, call: &Call) -> Option<OpId>;
}

/// The connections of the steps.
pub struct StepCalls<D: Dialer> {
    /// Whether the calls go into the history.
    pub are_recorded: Cell<bool>,
    /// Whether the calls stand for one client of all members, as an operator's writer does. Like a balancer, it uses a
    /// connection only once the member has answered, and a lack of connection counts only if it has no other.
    pub is_balanced: bool,
    dialer: D,
    timeout: Nanos,
    connections: RefCell<SortedMap<MachineId, D::Connection>>,
}

impl<D: StepDialer> StepCalls<D> {
    /// Creates a client whose calls have this `timeout`.
    pub fn new(dialer: D, timeout: Nanos) -> StepCalls<D> {
        StepCalls { are_recorded: true.into(), is_balanced: false, dialer, timeout, connections: RefCell::default() }
    }

    /// Makes a call, and records it. One that gets no connection has failed, as in a [`Pool`](super::Pool).
    pub async fn call(&self, call: Call) -> Reply {
        let dialer = &self.dialer;
        let deadline = dialer.now() + self.timeout;
        let silence = || if dialer.now() >= deadline { TIMEOUT } else { UNREACHABLE }.to_string();
        let mut op = if self.is_balanced { None } else { self.invoke(&call) };
        let connection = dialer.within(self.timeout, self.connect(call.machine)).await.flatten();
        if self.is_balanced && (connection.is_some() || !self.has_connection()) {
            op = self.invoke(&call);
        }
        let (outcome, message) = match connection {
            Some(connection) => {
                let time_left = deadline.saturating_sub(dialer.now());
                let asked = dialer.within(time_left, dialer.ask(connection, call.request)).await;
                asked.unwrap_or((Outcome::Unknown, Some(TIMEOUT.into())))
            }
            None => (Outcome::Failed(Status::Stopped), Some(silence())),
        };
        if let Some(op) = op {
            dialer.record(HistoryEvent::Return { op, outcome: outcome.clone() });
        }
        match outcome {
            Outcome::Ok(response) => Ok(response),
            Outcome::Failed(status) => {
                // A new connection logs in again.
                if status.refuses_caller() {
                    self.disconnect(call.machine);
                }
                Err(message.unwrap_or(status.message().into()))
            }
            Outcome::Unknown => {
                self.disconnect(call.machine);
                Err(message.unwrap_or_else(silence))
            }
        }
    }

    /// Records the start of a call, if it goes into the history.
    fn invoke(&self, call: &Call) -> Option<OpId> {
        if !self.are_recorded.get() {
            return None;
        }
        let op = self.dialer.new_op(call)?;
        let client = self.dialer.new_client();
        self.dialer.record(HistoryEvent::Invoke { op, client, request: call.request.clone() });
        Some(op)
    }

    fn has_connection(&self) -> bool {
        self.connections.borrow().iter().any(|(machine, connection)| !self.dialer.is_closed(*machine, connection))
    }

    /// Makes the next call to `machine` dial again.
    pub fn disconnect(&self, machine: MachineId) {
        self.connections.borrow_mut().remove(&machine);
    }

    async fn connect(&self, machine: MachineId) -> Option<D::Connection> {
        let known = self.connections.borrow().get(&machine).cloned();
        if let Some(connection) = known.filter(|it| !self.dialer.is_closed(machine, it)) {
            return Some(connection);
        }
        let connection = self.dialer.dial(machine).await?;
        if self.is_balanced && !self.dialer.greet(connection.clone()).await {
            return None;
        }
        self.connections.borrow_mut().insert(machine, connection.clone());
        Some(connection)
    }
}
