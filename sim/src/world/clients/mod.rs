//! The simulated clients: unary calls, watches and credentials. They can read the machines but not change them.

mod auth;
mod balanced;
pub(super) mod call_state;
mod calls;
mod steps;
pub(super) mod watch_state;
mod watches;

use crate::balancer::Balancer;
use crate::machine::MachineId;
use crate::plan::Plan;
use crate::prng::Domain;
use crate::world::cluster::Cluster;
use crate::world::locks::worker_state::LockWorker;
use crate::world::run::Run;
use call_state::{Client, Role};
use watch_state::Session;

/// The state of all clients.
#[derive(Debug)]
pub(super) struct Clients {
    /// The clients that send one request at a time. Each lock worker has two of them. Lanes are added at the end.
    pub all: Vec<Client>,
    /// One for each client of the workload, or none.
    pub balancers: Vec<Balancer>,
    /// The watch clients.
    pub sessions: Vec<Session>,
    /// The number of calls and watches that steps have made.
    pub step_ops: u64,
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
            balancers: (0..plan.workload.clients).filter_map(|client| Balancer::of(plan, client)).collect(),
            sessions: Vec::new(),
            step_ops: 0,
            workers: (0..plan.workload.locks.workers).map(|_| LockWorker::default()).collect(),
            to_probe: Vec::new(),
            have_probed_members: Vec::new(),
            have_read: Vec::new(),
            tokens: Vec::new(),
            permissions: Vec::new(),
        }
    }

    /// Returns how long `client` waits for a response. If the workload's timeout is too short for the links and disks,
    /// probers take that of the members: they could otherwise never show that the cluster has converged.
    pub fn timeout_ns(&self, plan: &Plan, client: u32) -> u64 {
        let Client { role, machine, .. } = self.all[client as usize];
        let write_ns = || {
            let between_members_ns = 4 * plan.topology.max_between(|link| link.delay_min_ns);
            plan.topology.client_round_trip_ns(client, machine) + between_members_ns + plan.disk.sync_ns
        };
        if role == Role::Prober && plan.workload.timeout_ns < write_ns() {
            return detcd_core::time::nanos(plan.nodes[machine].request_timeout());
        }
        plan.workload.timeout_ns
    }

    /// Returns the latency of a message between a client and a member.
    pub fn delay_ns(&mut self, run: &Run<'_>, client: u32, machine: MachineId, direction: u64) -> u64 {
        let ms = run.now() / 1_000_000;
        let state = &mut self.all[client as usize];
        let words = [u64::from(client), machine.word(), direction, ms, state.position.next(ms)];
        let draw = run.prng.draw(Domain::ClientLink, &words);
        run.plan.topology.client_delay_ns(state.owner, machine, direction == 1, draw)
    }
}

/// The parts of the world that client logic may use. The cluster is read-only.
pub(super) struct ClientSide<'w, 'a> {
    pub clients: &'w mut Clients,
    pub cluster: &'w Cluster,
    pub run: &'w mut Run<'a>,
}

impl ClientSide<'_, '_> {
    /// Returns whether packets pass between `client` and `machine`. Partitions cut only the clients of the workload,
    /// and only during the faults: those beside a minority that is left behind could never finish.
    pub(super) fn reaches(&self, client: u32, machine: MachineId) -> bool {
        let plan = &self.run.plan;
        let owner = self.clients.all[client as usize].owner;
        let is_partitioned = plan.topology.cuts_client(&self.cluster.network, owner, machine)
            && owner < plan.workload.clients
            && self.run.now() < plan.heal_at;
        self.cluster[machine].service.lets_pass() && !is_partitioned
    }
}
