//! The simulated clients: unary calls, watches and credentials. They can read the machines but not change them.

mod auth;
pub(super) mod call_state;
mod calls;
pub(super) mod watch_state;
mod watches;

use crate::machine::MachineId;
use crate::plan::Plan;
use crate::prng::Domain;
use crate::world::cluster::Cluster;
use crate::world::locks::worker_state::LockWorker;
use crate::world::run::Run;
use call_state::Client;
use watch_state::Session;

/// The state of all clients.
#[derive(Debug)]
pub(super) struct Clients {
    /// The clients that send one request at a time. Each lock worker has two of them.
    pub all: Vec<Client>,
    /// The watch clients.
    pub sessions: Vec<Session>,
    /// The lock workers.
    pub workers: Vec<LockWorker>,
    /// The probers whose write has not yet succeeded since the faults ended.
    pub to_probe: Vec<u32>,
    /// The probers whose membership change has been answered.
    pub have_probed_members: Vec<u32>,
    /// The probers whose linearizable read has been answered.
    pub have_read: Vec<u32>,
    /// The simple tokens that were issued, oldest first.
    pub tokens: Vec<bytes::Bytes>,
    /// The permissions that were granted, oldest first.
    pub permissions: Vec<detcd_core::proto::authpb::Permission>,
}

impl Clients {
    pub fn new(plan: &Plan) -> Clients {
        Clients {
            all: Client::all(plan),
            sessions: Vec::new(),
            workers: (0..plan.workload.locks.workers).map(|_| LockWorker::default()).collect(),
            to_probe: Vec::new(),
            have_probed_members: Vec::new(),
            have_read: Vec::new(),
            tokens: Vec::new(),
            permissions: Vec::new(),
        }
    }

    /// Returns the latency of a message between a client and a member.
    pub fn delay_ns(&mut self, run: &Run<'_>, client: u32, machine: MachineId, direction: u64) -> u64 {
        let ms = run.now() / 1_000_000;
        let position = match self.all.get_mut(client as usize) {
            Some(state) => state.position.next(ms),
            None => 0,
        };
        let words = [u64::from(client), machine.word(), direction, ms, position];
        run.plan.topology.client_delay_ns(client, machine, direction == 1, run.prng.draw(Domain::ClientLink, &words))
    }
}

/// The parts of the world that client logic may use. The cluster is read-only.
pub(super) struct ClientSide<'w, 'a> {
    pub clients: &'w mut Clients,
    pub cluster: &'w Cluster,
    pub run: &'w mut Run<'a>,
}
