//! Which member lives on which machine, and what texts call a member.

use std::fmt;

use detcd_core::types::NodeId;

use crate::machine::{MachineId, PerMachine};

/// The members of a cluster, by the machines that they live on.
///
/// A member is known by core's own [`NodeId`], since that is what members and clients say of it: in votes, headers and
/// proposals. Texts call it by its machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    ids: PerMachine<NodeId>,
    /// Nobody knows the machines of a real cluster by our names.
    are_known_by_id: bool,
}

impl Members {
    /// Those of a simulated cluster of so many machines: 1 lives on `m1`, 2 on `m2`, and so on.
    pub fn simulated(count: usize) -> Members {
        Members { ids: PerMachine::new(count, |machine| NodeId(machine.number())), are_known_by_id: false }
    }

    /// Those of a real cluster. Texts call them by their ids, as etcd's tools do.
    pub fn of_real_cluster(ids: impl IntoIterator<Item = u64>) -> Members {
        Members { ids: ids.into_iter().map(NodeId).collect(), are_known_by_id: true }
    }

    /// Those of a real cluster, which texts call `m1`, `m2` and so on, in this order.
    pub fn in_order(ids: impl IntoIterator<Item = NodeId>) -> Members {
        Members { ids: ids.into_iter().collect(), are_known_by_id: false }
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.ids.count()
    }

    /// Their ids, in the order of their machines.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.ids.iter().copied()
    }

    /// The member on a machine.
    pub fn on(&self, machine: MachineId) -> NodeId {
        self.ids[machine]
    }

    /// The machine of a member, if it is one of these.
    pub fn machine_of(&self, member: NodeId) -> Option<MachineId> {
        self.ids.by_machine().find(|(_, id)| **id == member).map(|(machine, _)| machine)
    }

    /// What texts call a member.
    pub fn name(&self, member: NodeId) -> MemberName {
        let machine = self.machine_of(member).filter(|_| !self.are_known_by_id);
        machine.map_or(MemberName::Id(member), MemberName::On)
    }
}

/// What texts call a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberName {
    /// That of its machine.
    On(MachineId),
    /// That it has this id.
    Id(NodeId),
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MemberName::On(machine) => write!(f, "{machine}"),
            MemberName::Id(member) => write!(f, "member {member}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::M2;

    #[test]
    fn a_simulated_member_is_called_by_its_machine_and_a_real_one_by_its_id() {
        let simulated = Members::simulated(3);
        assert_eq!(simulated.name(NodeId(2)).to_string(), "m2");
        assert_eq!(simulated.name(NodeId(4)).to_string(), "member 4", "nobody knows where it lives");
        let real = Members::of_real_cluster([0x8e9e_05c5, 0x51]);
        assert_eq!(real.name(NodeId(0x8e9e_05c5)).to_string(), "member 8e9e05c5");
        assert_eq!(real.machine_of(NodeId(0x51)), Some(M2));
        assert_eq!(real.on(M2), NodeId(0x51));
    }
}
