//! The observations that checkers receive during a run.
//!
//! Checkers draw no random numbers. They cannot change a run, but only end it.

mod frame;
mod kernel;

use bytes::Bytes;
use detcd_core::activity::Event;
use detcd_core::api::{Caller, Request, Status};
use detcd_core::proto::v3electionpb::LeaderResponse;
use detcd_core::types::{CallId, DiskOp, LogIndex, NodeId, Revision, StreamId};
use detcd_core::watch::WatchMessage;
use detcd_core::{DiskAction, Instant, MemoryUse, NodeConfig, NodeStatus, Note, StoreView, StreamOp};

pub(crate) use self::frame::{DecodedFrame, asks_for_read_index, read_index_of};
pub use self::frame::{PeerFrame, RaftHeader};
#[doc(hidden)]
pub use self::kernel::{
    ArchiveChange, Conditions, Delay, ExecutedRead, HostState, KernelEvent, Pending, StepInput, StepOutput, Survey,
    Task,
};
use crate::disk::{Disk, WalRecord};
use crate::history::{ClientId, HistoryEvent, Nanos, OpId, WatcherId};
use crate::key_file::KeyFile;
use crate::machine::MachineId;
use crate::workload::locks::{LooksOn, Mutex};

/// An event in the simulation, as checkers see it.
#[derive(Debug)]
pub enum Observation<'a> {
    /// A member started from the contents of its machine's disk.
    Opened {
        /// The member's machine.
        machine: MachineId,
    },
    /// A member processed one input.
    Stepped {
        /// The member's machine.
        machine: MachineId,
        /// The internal events of the step.
        notes: Notes<'a>,
        /// The member's status after the step.
        status: &'a NodeStatus,
        /// The member's store after the step.
        view: &'a StoreView,
    },
    /// A member crashed or stopped. It lost its memory, and its disk may have lost unsynced writes.
    Crashed {
        /// The member's machine.
        machine: MachineId,
    },
    /// Durable data was corrupted while the member was down, in a way that the member can detect.
    Damaged {
        /// The machine whose disk was corrupted.
        machine: MachineId,
        /// Whether the disk was wiped completely, so that it looks like a new one.
        is_emptied: bool,
        /// Whether the member had published its data directory to all its peers. If not, they cannot detect a wipe.
        is_known: bool,
    },
    /// An event of the client history: an operation, a watch response or a new revision.
    History(&'a HistoryEvent),
    /// Gives the credentials of an operation or watcher that is already in the history.
    Asks {
        /// The credentials.
        caller: &'a Caller,
        /// The operation or watcher that uses them.
        what: CallerRequest,
    },
    /// A lock worker did something that is not visible in its requests.
    Lock(LockEvent<'a>),
    /// All faults have ended. From now on a connected majority must converge.
    Healed,
    /// Something passed between a member and its disk, its peers or its clients. Only the simulator reports this.
    Io {
        /// The member's machine.
        machine: MachineId,
        /// What passed.
        event: IoEvent<'a>,
    },
    /// Something that only the simulation kernel can observe.
    #[doc(hidden)]
    Kernel(KernelEvent<'a>),
}

/// A member and its disk after the outputs of a step have been performed.
#[derive(Clone, Copy, Debug)]
pub struct StepEnd<'a> {
    /// The time of the step, by the member's clock.
    pub now: Instant,
    /// When the member wants to be woken, by its clock. It is idle if that is after `now`.
    pub wakeup: Instant,
    /// The notes of the step.
    pub notes: &'a [Note],
    /// The events that the step reported for the server's log.
    pub events: &'a [Event],
    /// The member's status.
    pub status: &'a NodeStatus,
    /// The member's store.
    pub view: &'a StoreView,
    /// The index before the first entry of the in-memory log.
    pub log_base: LogIndex,
    /// The size of the data of the entries in the in-memory log.
    pub log_bytes: u64,
    /// The member's disk.
    pub disk: &'a Disk,
}

/// An input or output of a member, as the simulated disk, network or client connection sees it.
///
/// The order for one step is: its input, what is newly durable, [`Observation::Stepped`], and then its outputs.
#[derive(Clone, Copy, Debug)]
pub enum IoEvent<'a> {
    /// The member has finished recovery, and runs with this configuration. [`IoEvent::Fsynced`] follows with the whole
    /// WAL.
    Recovered(&'a NodeConfig),
    /// The member reads its key file, at its start or after a change.
    Keys(&'a KeyFile),
    /// These WAL records would now survive a power loss. They follow the ones reported before.
    Fsynced(&'a [WalRecord]),
    /// The member has crashed or stopped. [`Observation::Crashed`] follows.
    Down {
        /// The disk as it is now.
        disk: &'a Disk,
        /// The member's last status.
        status: &'a NodeStatus,
        /// The member's last store.
        view: &'a StoreView,
    },
    /// The member starts a disk operation.
    DiskIssued {
        /// The ID of the operation.
        op: DiskOp,
        /// The operation.
        action: &'a DiskAction,
        /// The disk before the operation.
        disk: &'a Disk,
    },
    /// The member starts a background job, and waits for its completion.
    JobStarted,
    /// The member gets such a completion.
    JobDone,
    /// The member learns that a disk operation has completed.
    DiskDone {
        /// The ID of the operation.
        op: DiskOp,
        /// Whether it failed because the disk is full.
        is_refused: bool,
    },
    /// All outputs of a step have been performed, and the member is still running.
    StepEnded(&'a StepEnd<'a>),
    /// A frame is delivered to the member.
    Received {
        /// The sender.
        from: NodeId,
        /// The frame.
        frame: &'a PeerFrame<'a>,
    },
    /// A frame that is no [`PeerFrame`], such as a hello or a snapshot chunk, is delivered to the member.
    ReceivedOther {
        /// The sender.
        from: NodeId,
    },
    /// The member is notified that its link to a peer went up or down.
    LinkChanged {
        /// The peer.
        peer: NodeId,
        /// Whether the link is up.
        is_up: bool,
    },
    /// The member sends a frame, which the network may lose.
    Sent {
        /// The recipient.
        to: NodeId,
        /// The frame.
        frame: &'a PeerFrame<'a>,
    },
    /// A client's request arrives.
    Called {
        /// The call, which is unique in the member's incarnation.
        call: CallId,
        /// The client's credentials.
        caller: &'a Caller,
        /// The request.
        request: &'a Request,
    },
    /// Something arrives on a watch stream.
    StreamInput {
        /// The stream, which is unique in the member's incarnation.
        stream: StreamId,
        /// What arrives.
        op: &'a StreamOp,
    },
    /// The member sends responses on a watch stream.
    Pushed {
        /// The stream.
        stream: StreamId,
        /// The responses.
        batch: &'a [WatchMessage],
        /// The time on the member's clock.
        now: Instant,
    },
    /// The member closes a watch stream.
    StreamEnded(StreamId),
    /// A client's request to create a watcher arrives.
    WatcherRequested {
        /// The client's credentials.
        caller: &'a Caller,
        /// The start revision of the request.
        start: Revision,
    },
    /// The member responds to a call, or has chosen the state from which a read is answered.
    Answered {
        /// The call.
        call: CallId,
        /// The error, if the call failed.
        error: Option<Status>,
    },
    /// The client no longer waits for this call.
    Canceled(CallId),
    /// The member gets a measurement of its memory.
    MemoryMeasured(MemoryUse),
    /// The frame that was just delivered says that its sender, a learner, is short of memory.
    ShortageReported {
        /// The sender.
        from: NodeId,
    },
}

/// The operation or watcher that a caller's credentials belong to.
#[derive(Clone, Copy, Debug)]
pub enum CallerRequest {
    /// One attempt of an operation, at the moment when it arrives at a member.
    Call {
        /// The operation.
        op: OpId,
        /// The applied index of that member.
        applied: LogIndex,
    },
    /// The creation of a watcher.
    Watcher(WatcherId),
}

/// The former name of [`CallerRequest`].
pub type Asked = CallerRequest;

/// Classifies a step by how much it changed, so that checkers can skip uninteresting steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Novelty {
    /// The step has no notes. Status and revisions are the same as after the previous step of this incarnation.
    None,
    /// The step only appended, applied or synced entries, or only changed the status.
    Plain,
    /// The step has at least one note of another kind.
    Rare,
}

/// The internal events ([`Note`]s) that a member reported in one step.
#[derive(Clone, Copy, Debug)]
pub struct Notes<'a> {
    all: &'a [Note],
    novelty: Novelty,
    is_of_log_step: bool,
}

impl<'a> Notes<'a> {
    /// Wraps the notes of a step, in order, and classifies them.
    pub fn new(all: &'a [Note]) -> Notes<'a> {
        let is_rare =
            |note: &Note| !matches!(note, Note::Appended { .. } | Note::Applied { .. } | Note::Durable { .. });
        let novelty = if all.iter().any(is_rare) { Novelty::Rare } else { Novelty::Plain };
        Notes { all, novelty, is_of_log_step: false }
    }

    /// Like [`Notes::new`], for a step after which the member differs only in its last, durable or commit index.
    pub(crate) fn of_same_state(all: &'a [Note]) -> Notes<'a> {
        let is_of_log_step = all.iter().all(|note| matches!(note, Note::Appended { .. } | Note::Durable { .. }));
        Notes { is_of_log_step, ..Notes::new(all) }
    }

    pub(crate) fn is_of_log_step(self) -> bool {
        self.is_of_log_step
    }

    /// Returns the empty notes of a step that changed nothing.
    pub fn of_idle_step() -> Notes<'a> {
        Notes { all: &[], novelty: Novelty::None, is_of_log_step: false }
    }

    /// Returns all notes.
    pub fn all(self) -> &'a [Note] {
        self.all
    }

    /// Returns the classification of the step.
    pub fn novelty(self) -> Novelty {
        self.novelty
    }

    /// Returns all notes if the step is [`Novelty::Rare`], and otherwise none. A checker that only looks for rare notes
    /// thus skips most steps.
    pub fn with_rare(self) -> &'a [Note] {
        if self.novelty == Novelty::Rare { self.all } else { &[] }
    }
}

/// An action or belief of a lock worker that is not visible in its requests.
#[derive(Clone, Copy, Debug)]
pub enum LockEvent<'a> {
    /// The worker is about to request the lock.
    Wants {
        /// The lock, and the worker's key.
        mutex: &'a Mutex,
        /// The client that sends the requests: the worker's own, or the one that a member uses to serve the worker's
        /// Lock or Election call.
        worker: ClientId,
    },
    /// The worker considers itself the owner of the lock from now on, based on its last response.
    Owns {
        /// The lock, and the worker's key.
        mutex: &'a Mutex,
        /// The create revision of the worker's key.
        created: Revision,
        /// The client that requested the lock.
        worker: ClientId,
    },
    /// The worker's `Lock` or `Campaign` call has failed because its key was deleted.
    LosesKey {
        /// The lock, and the worker's key.
        mutex: &'a Mutex,
    },
    /// The worker is about to write to the protected key, on condition that it still owns the lock.
    Writes {
        /// The lock, and the worker's key.
        mutex: &'a Mutex,
        /// The create revision of the worker's key.
        created: Revision,
        /// The value to write, which is unique within the run.
        value: &'a Bytes,
    },
    /// The worker is about to call `Proclaim`, which must succeed only if it is still the leader.
    Proclaims {
        /// The lock, and the worker's key.
        mutex: &'a Mutex,
        /// The create revision of the worker's key.
        created: Revision,
        /// The value to proclaim, which is unique within the run.
        value: &'a Bytes,
    },
    /// The worker's `Proclaim` call succeeded.
    Proclaimed {
        /// The lock, and the worker's key.
        mutex: &'a Mutex,
        /// The value that was proclaimed.
        value: &'a Bytes,
    },
    /// The worker is about to call `Leader` or `Observe`.
    LooksOn {
        /// The lock.
        mutex: &'a Mutex,
        /// The client that the member uses to serve this call.
        worker: ClientId,
    },
    /// The worker received the current leader of the election, which is the owner of the lock.
    ToldLeader {
        /// The lock.
        mutex: &'a Mutex,
        /// The client that the member uses to serve this call.
        worker: ClientId,
        /// Whether the call is `Leader` or `Observe`.
        how: LooksOn,
        /// The response, or `None` if there is no leader.
        leader: Option<&'a LeaderResponse>,
    },
    /// The member cancelled a watcher that serves a call of a worker, because a compaction has overtaken it.
    Overtaken {
        /// The client that the member uses to serve this call.
        worker: ClientId,
        /// The compaction revision.
        compacted: Revision,
    },
    /// The run has converged, and the worker's `Observe` stream is still open.
    StillObserves {
        /// The lock.
        mutex: &'a Mutex,
        /// The client that the member uses to serve this call.
        worker: ClientId,
    },
}

/// An observation and its time.
#[derive(Debug)]
pub struct Observed<'a> {
    /// The virtual time of the observation.
    pub at: Nanos,
    /// The observation.
    pub what: Observation<'a>,
}
