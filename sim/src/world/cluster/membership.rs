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
    /// Nobody has lived there yet.
    Free,
    /// The cluster has a member for it, which is started soon.
    Expected,
    /// A member lives there, or is down.
    Taken,
    /// Its member was removed, and knows it.
    Left,
}

/// The membership according to the member that has applied the most entries.
#[derive(Debug)]
pub(in crate::world) struct Membership {
    pub machine_states: PerMachine<MachineState>,
    known_at: LogIndex,
    pub voters: Vec<MachineId>,
    pub learners: Vec<MachineId>,
    removed: PerMachine<bool>,
}

impl Membership {
    /// That of so many founders, on the first of `machines`.
    pub fn of_founders(founders: usize, machines: usize) -> Membership {
        let seat =
            |machine: MachineId| if machine.place() < founders { MachineState::Taken } else { MachineState::Free };
        Membership {
            machine_states: PerMachine::new(machines, seat),
            known_at: LogIndex(0),
            voters: MachineId::first(founders).collect(),
            learners: Vec::new(),
            removed: PerMachine::new(machines, |_| false),
        }
    }

    /// Whether a member that was changed by a step may know better.
    pub fn may_learn(&self, before: &NodeStatus, now: &NodeStatus) -> bool {
        before.members != now.members && now.applied > self.known_at
    }

    /// A member knows the cluster so. Gives the machines for which there are members now, and were none before.
    pub fn learn(&mut self, members: &Members, view: &StoreView) -> Vec<MachineId> {
        self.known_at = view.applied();
        let machine = |id: u64| members.machine_of(NodeId(id)).expect("members are added for machines that there are");
        let listed = |learn| view.members().filter(move |member| member.is_learner == learn);
        self.voters = listed(false).map(|member| machine(member.id)).collect();
        self.learners = listed(true).map(|member| machine(member.id)).collect();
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

    /// The machines on which somebody lives, in order.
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
