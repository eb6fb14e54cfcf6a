//! The simulated cluster: its machines, members and links, and queries about the leader and connectivity.

mod client_requests;
pub(super) mod host;
mod jobs;
mod link_reports;
pub(super) mod membership;
mod probes;
mod reads;
mod reconfiguration;
pub(super) mod start_stop;
mod step;
mod timers;
mod upgrades;
mod watch_streams;

use std::ops::{Index, IndexMut};

use detcd_core::types::{LogIndex, NodeId};
use detcd_core::{Phase, Role};

use crate::machine::{MachineId, PerMachine};
use crate::members::Members;
use crate::network::Network;
use crate::plan::Plan;
use crate::prng::Prng;
use crate::world::event::Departure;
use host::Host;
use membership::Membership;

/// The simulated cluster.
pub(super) struct Cluster {
    pub hosts: PerMachine<Host>,
    pub members: Members,
    pub membership: Membership,
    pub network: Network,
    /// The initial member that starts late, and the time at which it does.
    pub late_start: Option<(MachineId, u64)>,
    /// The highest cluster version that any member has applied.
    pub version: u64,
    /// The highest commit index of any member.
    pub commit: LogIndex,
    /// The highest index at which any member has reported a configuration.
    pub configured_at: LogIndex,
}

impl Index<MachineId> for Cluster {
    type Output = Host;

    fn index(&self, machine: MachineId) -> &Host {
        &self.hosts[machine]
    }
}

impl IndexMut<MachineId> for Cluster {
    fn index_mut(&mut self, machine: MachineId) -> &mut Host {
        &mut self.hosts[machine]
    }
}

impl Cluster {
    /// Creates a cluster in which no member has started.
    pub fn new(plan: &Plan, prng: Prng) -> Cluster {
        let machines = plan.nodes.count();
        Cluster {
            hosts: plan.clock_ppm.iter().map(|rate_ppm| Host::new(*rate_ppm)).collect(),
            members: Members::simulated(machines),
            membership: Membership::of_founders(plan.founders, machines),
            network: Network::new(prng, &plan.topology),
            late_start: plan.rollout.late_start,
            version: 0,
            commit: LogIndex(0),
            configured_at: LogIndex(plan.founders as u64),
        }
    }

    /// Returns the time before which the member on `machine` is not started.
    pub fn first_start_at(&self, machine: MachineId) -> u64 {
        self.late_start.filter(|(late, _)| *late == machine).map_or(0, |(_, at)| at)
    }

    /// Returns the machines that host a member.
    pub fn machines(&self) -> impl Iterator<Item = MachineId> + Clone + use<> {
        self.membership.taken().into_iter()
    }

    /// Draws one of the machines that host a member.
    pub fn drawn(&self, draw: u64) -> MachineId {
        let taken = self.membership.taken();
        taken[MachineId::drawn(draw, taken.len()).place()]
    }

    /// Returns the machine that is `places` after `machine` among those that host a member, wrapping around.
    pub fn behind(&self, machine: MachineId, places: usize) -> MachineId {
        let taken = self.membership.taken();
        let place = taken.iter().position(|other| *other == machine).unwrap_or(0);
        taken[(place + places) % taken.len()]
    }

    /// Returns the machine of the recipient of a peer message.
    pub fn machine_of(&self, member: NodeId) -> MachineId {
        self.members.machine_of(member).expect("members speak to members")
    }

    /// Returns whether the member on `machine` has applied the removal of the one on `other`.
    pub fn knows_removed(&self, machine: MachineId, other: MachineId) -> bool {
        let node = self[machine].process.node.as_ref();
        node.is_some_and(|node| node.view().has_removed(self.members.on(other)))
    }

    /// Returns the departure of a message with this latency. It leaves its member after a small part of that time.
    pub fn departure(&self, machine: MachineId, now: u64, journey_ns: u64) -> Departure {
        Departure { machine, boot: self[machine].process.boot, at: now + journey_ns / 16 }
    }

    /// The machine whose member leads in the newest term, if there is one.
    pub fn leader(&self) -> Option<MachineId> {
        let status = |machine: &MachineId| &self[*machine].process.status;
        self.machines()
            .filter(|machine| status(machine).role == Role::Leader)
            .max_by_key(|machine| status(machine).term)
    }

    /// Returns whether `machine` has the previous release, and that does not support the cluster version.
    pub fn is_too_old(&self, machine: MachineId) -> bool {
        self[machine].previous_release.is_some_and(|supported| supported < self.version)
    }

    /// Returns whether `count` voters are a quorum.
    pub fn is_majority(&self, count: usize) -> bool {
        count > self.membership.voters.len() / 2
    }

    /// Whether the voters that count, and that have their bound directories, are a quorum.
    pub fn is_quorum(&self, counts: impl Fn(MachineId) -> bool) -> bool {
        let counts = |machine: &&MachineId| !self.membership.is_excluded[**machine] && counts(**machine);
        self.is_majority(self.membership.voters.iter().filter(counts).count())
    }

    /// Returns whether a member is running, but has not applied any entry.
    pub fn is_empty(&self, machine: MachineId) -> bool {
        self.is_healthy(machine) && self[machine].process.status.applied.0 == 0
    }

    /// Returns whether the voters that count can elect a leader. Before cluster version 6, an odd number of voters does
    /// not count one member that has joined and has no data yet, and an initial member that starts late may abstain.
    pub fn can_elect(&self, counts: impl Fn(MachineId) -> bool) -> bool {
        if self.membership.binds {
            return self.is_quorum(counts);
        }
        let votes = |machine: MachineId| self.first_start_at(machine) == 0 || self[machine].process.status.version > 0;
        let voters = || self.membership.voters.iter().copied().filter(|machine| counts(*machine) && votes(*machine));
        let has_empty = voters().any(|machine| self.is_empty(machine));
        self.is_majority(voters().count() - usize::from(has_empty && self.membership.voters.len() % 2 == 1))
    }

    /// The healthy voters that reach a quorum of healthy ones, themselves included.
    pub fn reaching_quorum(&self) -> Vec<MachineId> {
        let voters = self.membership.voters.iter().copied();
        let healthy: Vec<MachineId> = voters.filter(|machine| self.is_healthy(*machine)).collect();
        let reaches = |machine: MachineId, other| healthy.contains(&other) && self.reach_each_other(machine, other);
        healthy.iter().copied().filter(|machine| self.can_elect(|other| reaches(*machine, other))).collect()
    }

    /// Returns whether some quorum of healthy voters is fully connected.
    pub fn has_clique(&self) -> bool {
        let voters = &self.membership.voters;
        (0..1u32 << voters.len()).filter(|set| self.is_majority(set.count_ones() as usize)).any(|set| {
            let within = (0..voters.len()).filter(|place| set & 1 << place != 0);
            let members: Vec<MachineId> = within.map(|place| voters[place]).collect();
            let all_reach = |one: &MachineId| members.iter().all(|other| self.reach_each_other(*one, *other));
            members.iter().all(|machine| self.is_healthy(*machine))
                && members.iter().all(all_reach)
                && self.can_elect(|machine| members.contains(&machine))
        })
    }

    pub fn is_healthy(&self, machine: MachineId) -> bool {
        self[machine].is_up() && self[machine].process.status.phase == Phase::Serving && !self.is_too_old(machine)
    }

    /// Returns whether `leader` lacks a quorum of up-to-date members without `other`.
    fn needs_for_quorum(&self, leader: MachineId, other: MachineId) -> bool {
        let (reaching, commit) = (self.reaching_quorum(), self[leader].process.status.commit);
        let helps =
            |it| reaching.contains(&it) && self.reach_each_other(leader, it) && self[it].process.status.last >= commit;
        !self.is_quorum(|machine| machine != other && helps(machine))
    }

    fn reach_each_other(&self, one: MachineId, other: MachineId) -> bool {
        one == other || self.network.is_usable(one, other) && self.network.is_usable(other, one)
    }
}
