//! What only the simulation kernel can observe: the clocks and timers of members, their processes, and the true state
//! of the machines and the network.

use std::collections::BTreeMap;

use bytes::Bytes;
use detcd_core::api::{ReadRequest, Response, Status};
use detcd_core::archive::{History, Point};
use detcd_core::proto::etcdserverpb::ResponseHeader;
use detcd_core::types::{DiskOp, LogIndex};
use detcd_core::{HaltReason, Input, Instant, NodeConfig, NodeStatus, Outputs, Phase, StoreView};

use super::PeerFrame;
use crate::drive::Drive;
use crate::history::{Nanos, OpId};
use crate::key_file::KeyFile;
use crate::machine::{MachineId, PerMachine};

/// An observation of the simulation kernel.
#[derive(Clone, Copy, Debug)]
pub enum KernelEvent<'a> {
    /// A member of this release is about to take a step.
    Input(&'a StepInput<'a>),
    /// A member of this release has taken a step. Its effects are performed next.
    Output(&'a StepOutput<'a>),
    /// A read was executed outside the node.
    Read(&'a ExecutedRead<'a>),
    /// The code of a member has panicked.
    Panicked {
        /// The member's machine.
        machine: MachineId,
        /// What the code was doing.
        task: Task,
        /// The panic's message.
        message: &'a str,
    },
    /// A member ends its own process.
    Exits {
        /// The member's machine.
        host: &'a HostState<'a>,
        /// Why it halts, or `None` after a graceful shutdown.
        reason: Option<&'a HaltReason>,
    },
    /// A member has processed an I/O error after which its disk has dropped data.
    DiskFailed {
        /// The member's machine.
        machine: MachineId,
        /// The operation that failed.
        op: DiskOp,
        /// Whether the same incarnation is still running.
        is_running: bool,
    },
    /// A machine is about to lose power, and to have its disk corrupted or wiped.
    BeforeDamage {
        /// The machine.
        host: &'a HostState<'a>,
        /// Whether another fault is active on the machine itself, rather than on its links.
        has_fault: bool,
    },
    /// A fault has ended that was on this machine itself, rather than on its links.
    FaultEnded(MachineId),
    /// A member's transport has delivered the notice of its removal.
    Dismissed {
        /// The removed member's machine.
        machine: MachineId,
        /// The sender.
        by: detcd_core::types::NodeId,
    },
    /// The members, their links or the active faults have changed.
    ConditionsChanged {
        /// The conditions from now on.
        conditions: &'a Conditions,
        /// The machines of the voters.
        voters: &'a [HostState<'a>],
    },
    /// A member reports a commit index that none has reported before.
    Committed {
        /// The commit index.
        index: LogIndex,
        /// The machines of the voters while a disk is full. Otherwise empty, because this event is frequent.
        voters: &'a [HostState<'a>],
    },
    /// A snapshot chunk waits for bandwidth until this time, and the leader has no quorum without its receiver.
    SnapshotQueued(Nanos),
    /// The network or a disk has drawn this delay, which begins now. Only a run without faults reports it.
    Delayed(Delay, Nanos),
    /// The network has lost a peer message at random.
    MessageLost,
    /// A peer message waits for bandwidth until this time.
    MessageQueued(Nanos),
    /// The announcement or a chunk of a snapshot is sent to this machine.
    SnapshotSent(MachineId),
    /// The state of the whole cluster. It is taken at short intervals after all faults have ended.
    Surveyed(&'a Survey<'a>),
    /// The contents of the object store, and the reason why they are shown.
    Archive(&'a BTreeMap<String, Bytes>, ArchiveChange<'a>),
}

/// What takes time in a simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delay {
    /// A peer message, including its wait for bandwidth.
    Message,
    /// A disk operation other than an fsync.
    Write,
    /// An fsync.
    Fsync,
    /// A wakeup that is due at once.
    Wakeup,
}

/// An event of continuous backup.
#[derive(Clone, Copy, Debug)]
pub enum ArchiveChange<'a> {
    /// A member has begun an upload, which may never arrive.
    Sent {
        /// The member's machine.
        machine: MachineId,
        /// The object's name.
        name: &'a str,
        /// Its contents.
        body: &'a Bytes,
        /// Whether the member has an active key.
        has_key: bool,
    },
    /// This object was stored.
    Stored(&'a str),
    /// This object was deleted.
    Deleted(&'a str),
    /// The store has refused an upload of this member, because it is full.
    Full(MachineId),
    /// A request of this member has failed, and may have been on the way to a deletion.
    Failed(MachineId),
    /// From now on the store serves these bytes for this object. It is still shown intact.
    Damaged(&'a str, &'a Bytes),
    /// The store has served this object to a member.
    Served(MachineId, &'a str),
    /// A member reports, as in its metrics, that it has read what restores this point.
    Verified(MachineId, History, Point),
    /// The same, but it also reports that the archive cannot be restored.
    VerifiedButUnhealthy,
    /// A clone, which shares the revisions up to this one, is writing to this history.
    Cloned(History, detcd_core::types::Revision),
    /// A member reports, as in its metrics, that a point can be restored.
    Restorable {
        /// The member's machine.
        machine: MachineId,
        /// The history that it archives to.
        history: History,
        /// The point.
        point: Point,
        /// The member's keys.
        keys: &'a KeyFile,
        /// Whether the store was damaged so recently that the member need not have noticed.
        may_be_unaware: bool,
    },
    /// A member has stopped archiving, because it takes this object for that of another history.
    Refused(MachineId, &'a str),
    /// The run has ended. If the cluster has converged, the archive must restore this entry.
    RunEnded(Option<LogIndex>),
}

/// The input of a step.
#[derive(Debug)]
pub struct StepInput<'a> {
    /// The member's machine.
    pub machine: MachineId,
    /// The time of the step, by the member's clock.
    pub now: Instant,
    /// The input.
    pub input: &'a Input,
    /// Its decoded frame, if it has one.
    pub frame: Option<PeerFrame<'a>>,
    /// The member's store before the step.
    pub view: &'a StoreView,
}

/// The result of a step.
#[derive(Debug)]
pub struct StepOutput<'a> {
    /// The member's machine.
    pub machine: MachineId,
    /// The time of the step, by the member's clock.
    pub now: Instant,
    /// When the member wants to be woken, by its clock.
    pub wakeup: Instant,
    /// The effects and notes of the step.
    pub out: &'a Outputs,
    /// The member's store after the step.
    pub view: &'a StoreView,
    /// Whether the member serves any watcher.
    pub has_watchers: bool,
}

/// A read and its result.
#[derive(Debug)]
pub struct ExecutedRead<'a> {
    /// The member's machine.
    pub machine: MachineId,
    /// The request.
    pub request: &'a ReadRequest,
    /// The store that was read.
    pub view: &'a StoreView,
    /// The header that the member has given the read.
    pub header: ResponseHeader,
    /// What the client gets.
    pub result: &'a Result<Response, Status>,
}

/// The ways in which the kernel runs the code of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// `Node::open`.
    Open,
    /// `Node::step`.
    Step,
    /// The execution of a read, outside the node.
    Read,
    /// The computation of a hash, outside the node.
    Hash,
    /// A background job.
    Job,
    /// A pass that verifies the member's invariants.
    Verify,
}

/// The true state of a machine.
#[derive(Debug)]
pub struct HostState<'a> {
    /// The machine.
    pub machine: MachineId,
    /// The settings of its member.
    pub config: &'a NodeConfig,
    /// The member's status. The phase is `Halted` while it is down.
    pub status: &'a NodeStatus,
    /// The member's store, or `None` while it is down.
    pub view: Option<StoreView>,
    /// The disk, and the corruption that it has suffered.
    pub drive: &'a Drive,
    /// The key file, in a run with encryption.
    pub keys: Option<&'a KeyFile>,
    /// Whether the member has ever been started.
    pub has_started: bool,
    /// Whether this incarnation was asked to stop.
    pub is_stopping: bool,
    /// Whether this incarnation has received an I/O error after which its disk has dropped data.
    pub has_disk_failed: bool,
    /// Whether the machine is connected to the majority after all faults have ended.
    pub is_connected: bool,
}

impl HostState<'_> {
    /// Returns whether the member refuses to start on its corrupt or wiped disk.
    pub fn refuses(&self) -> bool {
        self.drive.damages.refusal.is_some()
    }

    /// Returns whether the member cannot vote until others have elected a leader without it. A member that has not
    /// been started by the end of a run is known to no running member.
    pub fn is_lost(&self) -> bool {
        self.refuses() || !self.has_started || self.status.phase == Phase::Repairing
    }
}

/// The load, the faults and the connectivity under which the cluster runs.
#[derive(Clone, Debug, Default)]
pub struct Conditions {
    /// Whether all faults have ended.
    pub is_healed: bool,
    /// Whether a partition is active.
    pub is_partitioned: bool,
    /// The machines whose disks are full.
    pub full_disks: Vec<MachineId>,
    /// Whether there is no fault but partitions and members that are down.
    pub is_calm: bool,
    /// Whether there is no fault but full disks.
    pub has_only_full_disks: bool,
    /// Whether some quorum of serving voters is fully connected.
    pub has_clique: bool,
    /// The serving voters that each reach a quorum.
    pub reaching_quorum: Vec<MachineId>,
    /// The machines that a fault other than a partition slows down or stops.
    pub faulty: Vec<MachineId>,
    /// The directed links that are cut.
    pub cut_links: Vec<(MachineId, MachineId)>,
    /// The number of voters.
    pub voters: usize,
}

/// The state of the whole cluster after all faults have ended.
#[derive(Debug)]
pub struct Survey<'a> {
    /// All machines.
    pub hosts: PerMachine<HostState<'a>>,
    /// The machines of the voters, and then those of the learners.
    pub listed: Vec<MachineId>,
    /// Whether the connected voters that are not [lost](HostState::is_lost) can elect a leader.
    pub can_elect: bool,
    /// The first thing that a client still waits for.
    pub pending: Option<Pending>,
}

/// Something that a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pending {
    /// The write that probes this member.
    WriteProbe(MachineId),
    /// The read that probes this member.
    ReadProbe(MachineId),
    /// The membership change or the downgrade request that probes this member.
    ClusterProbe(MachineId),
    /// The client with this number has an open operation, or operations that it has yet to start.
    Operation(usize, Option<OpId>),
    /// The lock worker with this number still has a session.
    LockSession(usize),
    /// This member still serves a Lock or Election call.
    LockCall(MachineId),
    /// The watcher of the operation with this ID is not confirmed.
    Watch(u64),
    /// This member has not seen the log archived up to the end of the faults.
    Archive(MachineId),
}
