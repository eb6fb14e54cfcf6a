//! How a client that has a balancer reaches real members.

use std::rc::Rc;
use std::time::Duration;

use detcd_core::api::{Request, Status};
use detcd_history::client::Dialer;
use detcd_history::recorder::Connection;
use detcd_sim::history::{ClientId, HistoryEvent, Nanos, OpId, Outcome};
use detcd_sim::machine::MachineId;

use crate::users;
use crate::world::World;

pub(crate) struct Members {
    pub world: Rc<World>,
    pub client: u32,
}

impl Members {
    fn pid(&self, machine: MachineId) -> Option<u32> {
        self.world.servers.borrow().process(machine).pid()
    }
}

impl Dialer for Members {
    /// A connection, and the process at its other end. tonic would hide that it is closed, and reconnect.
    type Connection = (Connection, u32);

    fn now(&self) -> Nanos {
        self.world.log.now()
    }

    fn members(&self) -> Vec<MachineId> {
        self.world.endpoints.borrow().clone()
    }

    async fn within<T>(&self, time: Nanos, work: impl Future<Output = T>) -> Option<T> {
        tokio::time::timeout(Duration::from_nanos(time), work).await.ok()
    }

    async fn dial(&self, machine: MachineId) -> Option<Self::Connection> {
        self.world.relays.wait_for_host(machine).await;
        let ports = self.world.ports_for(self.client, &[machine]).await?;
        let pid = self.pid(machine)?;
        let timeout = Duration::from_nanos(self.world.plan.workload.timeout_ns);
        Some((users::connect(&ports, timeout, self.world.root()).await?, pid))
    }

    async fn greet(&self, (mut connection, _): Self::Connection) -> bool {
        let listed = connection.call(Request::MemberList(Default::default())).await;
        listed.err().is_none_or(|message| Status::of_message(&message).is_some())
    }

    fn is_closed(&self, machine: MachineId, (_, pid): &Self::Connection) -> bool {
        // A member that shuts down may have sent GOAWAY.
        let is_gone = self.pid(machine) != Some(*pid) || self.world.is_stopping(machine);
        is_gone && !self.world.relays.is_silent(machine)
    }

    async fn send(&self, (mut connection, _): Self::Connection, request: Request) -> Outcome {
        connection.send(request).await
    }

    fn attempt(&self, op: OpId, machine: MachineId) {
        self.world.attempt(op, machine);
    }

    fn new_client(&self) -> ClientId {
        // The IDs up to the number of clients are those of the watches and the probes.
        ClientId(self.world.plan.workload.clients + self.world.log.new_id())
    }

    fn record(&self, event: HistoryEvent) {
        self.world.record(event);
    }
}
