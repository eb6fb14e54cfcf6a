//! What the checkers of a run with an operator observe.
#![expect(missing_docs, reason = "each variant describes its fields")]

use std::collections::BTreeSet;

use detcd_sim::history::{MS, Nanos};
use detcd_sim::machine::MachineId;

/// Two processes or clusters that run and can meet have done so after this time.
pub const MEETING_TIME: Nanos = 10_000 * MS;

/// The clusters of a run are numbered in the order of their [`Seen::Founded`].
pub type ClusterNumber = usize;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    /// The members bootstrapped from their flags.
    #[default]
    Flags,
    /// It stands for one disk, which began empty, and may have founded or joined any cluster.
    Unknown,
    /// The operator forced or restored it, with the writes that the cluster `from` had acknowledged `before` this time.
    Recovery { from: ClusterNumber, before: Nanos },
}

/// What the operator or a client saw.
#[derive(Debug)]
pub enum Seen {
    /// A cluster is about to start.
    Founded(Origin),
    /// The operator starts a member that it had kept down.
    Returned,
    /// A put of a new key was acknowledged.
    Wrote { cluster: ClusterNumber, machine: MachineId, key: u64, sent_at: Nanos, term: u64 },
    /// A member's disk was replaced by a snapshot from the time `to`.
    RolledBack { cluster: ClusterNumber, machine: MachineId, to: Nanos },
    /// A quorum of the members has these keys on disk.
    OnQuorum { cluster: ClusterNumber, keys: BTreeSet<u64> },
    /// From now on, a running member has applied these keys, until a fault strikes or this is reported again.
    Held { cluster: ClusterNumber, keys: BTreeSet<u64> },
    /// A service starts a process. It `is_barred` if the last one has exited because its data must not vote, and
    /// neither the flags nor the disk allow more now.
    Starting { machine: MachineId, is_barred: bool },
    /// A member has exited because it has lost what it had acknowledged, or has had the time to learn of that.
    RollbackDetected { cluster: ClusterNumber, machine: MachineId },
    /// A copy of the disk of `original`, from the time `taken_at`, boots on the machine `clone`.
    Cloned { cluster: ClusterNumber, original: MachineId, clone: MachineId, taken_at: Nanos, is_original_down: bool },
    /// A new cluster has one machine of `former`, whose other members still run or will return.
    HostReused { cluster: ClusterNumber, former: ClusterNumber },
    /// A process has exited by itself.
    Exited { cluster: ClusterNumber, machine: MachineId, error: String },
    /// After a rollback, all members have had the time to compare their data. No clone or former member runs.
    Reunited { cluster: ClusterNumber },
    /// A member has these keys. By its `claim`, they include all that were acknowledged before `asked_at`.
    Read { cluster: ClusterNumber, machine: MachineId, keys: BTreeSet<u64>, asked_at: Nanos, claim: &'static str },
    /// A member that was ready answered `/health?serializable=true`. An error has the body of the response.
    Probed { machine: MachineId, health: Result<(), String> },
}
