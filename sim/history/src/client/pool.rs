//! A client that has a balancer, and a connection to each member. It may have many calls in flight.
//!
//! As in etcd's Go client, a call has one deadline for all its attempts. A read is retried until then, and a write only
//! while it has found no connection.

use std::cell::{Cell, RefCell};

use detcd_core::api::{Request, Status};
use detcd_sim::balancer::{BACKOFF_NS, Balancer, Health};
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome};
use detcd_sim::machine::MachineId;
use detcd_sim::plan::Plan;
use detcd_sim::sorted::SortedMap;

use super::record_call;

/// How a [`Pool`] reaches the members and the clock, and where its history goes.
#[allow(async_fn_in_trait, reason = "all clients run on one thread")]
pub trait Dialer {
    /// A connection to one member, which calls share.
    type Connection: Clone;

    /// Returns the time of the history.
    fn now(&self) -> Nanos;

    /// Returns the current members.
    fn members(&self) -> Vec<MachineId>;

    /// Awaits `work` for at most `time`.
    async fn within<T>(&self, time: Nanos, work: impl Future<Output = T>) -> Option<T>;

    /// Connects to a member.
    async fn dial(&self, machine: MachineId) -> Option<Self::Connection>;

    /// Makes a round trip without an effect on a new connection, and returns whether the member has answered. gRPC's
    /// balancers use a connection only once they have the server's SETTINGS, which hyper does not wait for.
    async fn greet(&self, connection: Self::Connection) -> bool;

    /// Returns whether the member has closed a connection.
    fn is_closed(&self, machine: MachineId, connection: &Self::Connection) -> bool;

    /// Sends a request once, and waits for its outcome.
    async fn send(&self, connection: Self::Connection, request: Request) -> Outcome;

    /// Notes that a call waits for this member from now on.
    fn attempt(&self, op: OpId, machine: MachineId);

    /// Returns an ID that no other client has.
    fn new_client(&self) -> ClientId;

    /// Appends an event to the history.
    fn record(&self, event: HistoryEvent);
}

/// The connections of one client.
pub struct Pool<D: Dialer> {
    dialer: D,
    timeout: Nanos,
    balancer: RefCell<Balancer>,
    connections: RefCell<SortedMap<MachineId, D::Connection>>,
    /// In a history, a client has one call at a time. So each call in flight takes one of these IDs.
    idle_lanes: RefCell<Vec<ClientId>>,
}

/// What is known about a call when its deadline passes.
struct Attempts {
    op: OpId,
    /// The member that it waits for, and what a timeout says about that member.
    awaited: Cell<Option<(MachineId, Health)>>,
    was_sent: Cell<bool>,
}

impl<D: Dialer> Pool<D> {
    /// Returns the pool of `client`, or `None` if the workload has no balancer.
    pub fn of(plan: &Plan, client: u32, dialer: D) -> Option<Pool<D>> {
        Some(Pool {
            dialer,
            timeout: plan.workload.timeout_ns,
            balancer: Balancer::of(plan, client)?.into(),
            connections: RefCell::default(),
            idle_lanes: RefCell::default(),
        })
    }

    /// Makes a call, and records it as the operation `op`.
    pub async fn call(&self, op: OpId, request: &Request) -> Outcome {
        let lane = self.idle_lanes.borrow_mut().pop().unwrap_or_else(|| self.dialer.new_client());
        let outcome =
            record_call(|event| self.dialer.record(event), op, lane, request.clone(), self.send(op, request)).await;
        self.idle_lanes.borrow_mut().push(lane);
        outcome
    }

    async fn send(&self, op: OpId, request: &Request) -> Outcome {
        let attempts = Attempts { op, awaited: Cell::default(), was_sent: Cell::default() };
        if let Some(outcome) = self.dialer.within(self.timeout, self.retry(request, &attempts)).await {
            return outcome;
        }
        if let Some((machine, health)) = attempts.awaited.get() {
            self.report(machine, health);
        }
        let has_effect = request.is_write() || matches!(request, Request::LeaseKeepAlive(_));
        if has_effect && attempts.was_sent.get() { Outcome::Unknown } else { Outcome::Failed(Status::Stopped) }
    }

    async fn retry(&self, request: &Request, attempts: &Attempts) -> Outcome {
        loop {
            if let Some((machine, connection)) = self.connect(attempts).await {
                let was_sent = attempts.was_sent.replace(true);
                attempts.awaited.set(Some((machine, Health::Unavailable)));
                let outcome = self.dialer.send(connection, request.clone()).await;
                let is_refused = outcome == Outcome::Failed(Status::NotForwarded);
                let is_answered = outcome != Outcome::Unknown && !is_refused;
                self.report(machine, if is_answered { Health::Serving } else { Health::Unavailable });
                // The next connection logs in again.
                if matches!(outcome, Outcome::Failed(status) if status.refuses_caller()) {
                    self.connections.borrow_mut().remove(&machine);
                }
                if is_refused {
                    attempts.was_sent.set(was_sent);
                } else if is_answered || request.is_write() {
                    return outcome;
                }
            }
            attempts.awaited.set(None);
            self.dialer.within(BACKOFF_NS, std::future::pending::<()>()).await;
        }
    }

    /// Returns the first member that the balancer picks and that accepts a connection.
    async fn connect(&self, attempts: &Attempts) -> Option<(MachineId, D::Connection)> {
        let members = self.dialer.members();
        for _ in &members {
            let machine = self.balancer.borrow_mut().pick(self.dialer.now(), &members)?;
            self.dialer.attempt(attempts.op, machine);
            if let Some(connection) = self.connections.borrow().get(&machine)
                && !self.dialer.is_closed(machine, connection)
            {
                return Some((machine, connection.clone()));
            }
            attempts.awaited.set(Some((machine, Health::Down)));
            if let Some(connection) = self.dialer.dial(machine).await
                && self.dialer.greet(connection.clone()).await
            {
                self.connections.borrow_mut().insert(machine, connection.clone());
                return Some((machine, connection));
            }
            self.report(machine, Health::Down);
        }
        None
    }

    fn report(&self, machine: MachineId, health: Health) {
        self.balancer.borrow_mut().report(self.dialer.now(), machine, health);
    }
}
