//! Maps members to machines, and gives members their display names.

use std::fmt;

use detcd_core::types::NodeId;

use crate::machine::{MachineId, PerMachine};

/// The members of a cluster, indexed by machine.
///
/// Votes, response headers and proposals identify a member by its [`NodeId`]. Traces and messages use the name of its
/// machine instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    ids: PerMachine<NodeId>,
    /// Whether they are displayed by ID, because the machines of a real cluster have no names like `m1`.
    are_known_by_id: bool,
}

impl Members {
    /// Returns the members of a simulated cluster of `count` machines: member 1 is on `m1`, member 2 on `m2`, and so
    /// on.
    pub fn simulated(count: usize) -> Members {
        Members { ids: PerMachine::new(count, |machine| NodeId(machine.number())), are_known_by_id: false }
    }

    /// Returns the members of a real cluster. They are displayed by ID, as in etcd's tools.
    pub fn of_real_cluster(ids: impl IntoIterator<Item = u64>) -> Members {
        Members { ids: ids.into_iter().map(NodeId).collect(), are_known_by_id: true }
    }

    /// Returns the members of a real cluster. They are displayed as `m1`, `m2` and so on, in the order of `ids`.
    pub fn in_order(ids: impl IntoIterator<Item = NodeId>) -> Members {
        Members { ids: ids.into_iter().collect(), are_known_by_id: false }
    }

    /// Returns the number of members.
    pub fn count(&self) -> usize {
        self.ids.count()
    }

    /// Returns the member IDs, in machine order.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.ids.iter().copied()
    }

    /// Returns the ID of the member on `machine`.
    pub fn on(&self, machine: MachineId) -> NodeId {
        self.ids[machine]
    }

    /// Returns the machine of `member`, or `None` if the member is unknown.
    pub fn machine_of(&self, member: NodeId) -> Option<MachineId> {
        self.ids.by_machine().find(|(_, id)| **id == member).map(|(machine, _)| machine)
    }

    /// Returns the display name of `member`.
    pub fn name(&self, member: NodeId) -> MemberName {
        let machine = self.machine_of(member).filter(|_| !self.are_known_by_id);
        machine.map_or(MemberName::Id(member), MemberName::On)
    }
}

/// The display name of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberName {
    /// The member is displayed as the name of its machine.
    On(MachineId),
    /// The member is displayed as its ID.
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
        assert_eq!(simulated.name(NodeId(4)).to_string(), "member 4", "it has no machine");
        let real = Members::of_real_cluster([0x8e9e_05c5, 0x51]);
        assert_eq!(real.name(NodeId(0x8e9e_05c5)).to_string(), "member 8e9e05c5");
        assert_eq!(real.machine_of(NodeId(0x51)), Some(M2));
        assert_eq!(real.on(M2), NodeId(0x51));
    }
}
