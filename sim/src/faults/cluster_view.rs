//! What the fault schedule asks of each level.

use detcd_core::types::LogIndex;

use crate::machine::MachineId;
use crate::scenario::{FaultKind, FaultSpec};

/// What the schedule needs to know about a running cluster.
pub trait ClusterView {
    /// Returns the number of machines, including those of members that may join later.
    fn machine_count(&self) -> usize;

    /// Returns the machines that a fault of this template can strike.
    fn candidates(&self, spec: &FaultSpec) -> Vec<MachineId>;

    /// Returns the machine of the leader of the newest term.
    fn leader(&self) -> Option<MachineId>;

    /// Returns whether the member on `machine` has been started, and has not been removed.
    fn is_member(&self, _machine: MachineId) -> bool {
        true
    }

    /// Returns whether a member's process runs on `machine`.
    fn is_running(&self, _machine: MachineId) -> bool {
        true
    }

    /// Returns how often faults of this kind have had their effect on `machine`.
    fn hits_on(&self, _kind: FaultKind, _machine: MachineId) -> u64 {
        0
    }

    /// Returns how often faults of this kind have had their effect on the link from `from` to `to`.
    fn hits_between(&self, _kind: FaultKind, _from: MachineId, _to: MachineId) -> u64 {
        0
    }

    /// Returns the highest commit index. `each` and `is back` need it.
    fn commit_index(&self) -> LogIndex {
        LogIndex(0)
    }

    /// Returns whether the member on `machine` has a leader and has applied `index`, or has been removed.
    fn has_recovered(&self, _machine: MachineId, _index: LogIndex) -> bool {
        true
    }
}
