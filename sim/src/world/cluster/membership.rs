//! Tracks the current members of the cluster, and which machines are in use.
//!
//! Each member has its own machine. A machine is free until a member is added for it, and is never reused after that
//! member has been removed.

use detcd_core::types::{LogIndex, NodeId};
use detcd_core::{NodeStatus, StoreView};

use crate::machine::{MachineId, PerMachine};
use crate::members::Members;

/// Whether a machine hosts a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) enum MachineState {
    /// It has never had a member.
    Free,
    /// A member was added for it, and is started soon.
    Expected,
    /// It has a member, which may be down.
    Taken,
    /// Its member was removed, and has exited.
    Left,
}

/// The membership according to the member that has applied the most entries.
#[derive(Debug)]
pub(in crate::world) struct Membership {
    pub machine_states: PerMachine<MachineState>,
    known_at: LogIndex,
    /// The voters and learners in Raft.
    pub voters: Vec<MachineId>,
    pub learners: Vec<MachineId>,
    /// Whether the cluster has version 6 or later.
    pub binds: bool,
    /// Whether each machine lacks the data directory that counts for its member.
    pub is_excluded: PerMachine<bool>,
    removed: PerMachine<bool>,
    /// The newest voters that each member has applied, with the index.
    applied: PerMachine<(LogIndex, Vec<NodeId>)>,
}

impl Membership {
    /// Creates the membership of a new cluster, whose initial members are on the first `founders` machines.
    pub fn of_founders(founders: usize, machines: usize) -> Membership {
        let seat =
            |machine: MachineId| if machine.place() < founders { MachineState::Taken } else { MachineState::Free };
        Membership {
            machine_states: PerMachine::new(machines, seat),
            known_at: LogIndex(0),
            voters: MachineId::first(founders).collect(),
            learners: Vec::new(),
            binds: false,
            is_excluded: PerMachine::new(machines, |_| false),
            removed: PerMachine::new(machines, |_| false),
            applied: PerMachine::new(machines, |_| Default::default()),
        }
    }

    /// Notes the voters in a member's store. It has them again after a restart.
    pub fn record_applied(&mut self, machine: MachineId, view: &StoreView) {
        if view.applied() > self.applied[machine].0 {
            self.applied[machine] = (view.applied(), view.conf_state().voters);
        }
    }

    /// Returns the voters whose votes a member would request.
    pub fn voters_known_to(&self, machine: MachineId) -> &[NodeId] {
        &self.applied[machine].1
    }

    /// Returns whether a member whose status has changed like this may have a newer membership.
    pub fn may_learn(&self, before: &NodeStatus, now: &NodeStatus) -> bool {
        before.members != now.members && now.applied > self.known_at
    }

    /// Takes the membership from `view`. Returns the machines of the members that it adds.
    pub fn learn(&mut self, members: &Members, view: &StoreView) -> Vec<MachineId> {
        self.known_at = view.applied();
        let machine = |id: NodeId| members.machine_of(id).expect("members are added for machines that there are");
        let conf = view.conf_state();
        self.voters = conf.voters.into_iter().map(machine).collect();
        self.learners = conf.learners.into_iter().map(machine).collect();
        self.binds = view.binds();
        for gone in self.removed.machines() {
            self.removed[gone] = view.has_removed(members.on(gone));
        }
        let new =
            self.listed().filter(|machine| self.machine_states[*machine] == MachineState::Free).collect::<Vec<_>>();
        new.iter().for_each(|machine| self.machine_states[*machine] = MachineState::Expected);
        new
    }

    /// The machines of all members.
    pub fn listed(&self) -> impl Iterator<Item = MachineId> + '_ {
        self.voters.iter().chain(&self.learners).copied()
    }

    /// Whether the cluster has a member on this machine.
    pub fn lists(&self, machine: MachineId) -> bool {
        self.listed().any(|listed| listed == machine)
    }

    /// Whether the member on this machine was removed.
    pub fn has_removed(&self, machine: MachineId) -> bool {
        self.removed[machine]
    }

    /// Returns the machines that host a member, in order.
    pub fn taken(&self) -> Vec<MachineId> {
        self.machine_states
            .by_machine()
            .filter(|(_, seat)| **seat == MachineState::Taken)
            .map(|(machine, _)| machine)
            .collect()
    }

    /// The first machine that is free, and for which there was never a member.
    pub fn free(&self) -> Option<MachineId> {
        let is_free =
            |machine: &MachineId| self.machine_states[*machine] == MachineState::Free && !self.removed[*machine];
        self.machine_states.machines().find(is_free)
    }
}
