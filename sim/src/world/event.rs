//! The events that the kernel schedules, and their payloads.

use bytes::Bytes;
use detcd_core::api::{Caller, ReadRequest, Request, Response, Status};
use detcd_core::effect::HashWork;
use detcd_core::proto::etcdserverpb::{ResponseHeader, WatchRequest};
use detcd_core::proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ResignRequest,
};
use detcd_core::proto::v3lockpb::{LockRequest, UnlockRequest};
use detcd_core::types::{CallId, DiskOp, Revision, StreamId};
use detcd_core::watch::WatchMessage;
use detcd_core::{DiskError, DiskReply, Job, StoreView, archive};

use crate::disk::Durable;
use crate::faults::Timer;
use crate::history::OpId;
use crate::machine::MachineId;
use crate::observe::DecodedFrame;

/// A peer frame in flight, which was decoded when it was sent.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    pub bytes: Bytes,
    pub decoded: Option<DecodedFrame>,
}

/// The time and the incarnation in which a message left its member. A crash before that time drops the message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Departure {
    pub machine: MachineId,
    pub boot: u32,
    pub at: u64,
}

/// A read that the node has confirmed, and that waits for a reader thread.
#[derive(Debug)]
pub(super) struct PendingRead {
    pub request: ReadRequest,
    pub view: StoreView,
    pub header: ResponseHeader,
}

/// The result of one attempt of a client operation.
#[derive(Debug)]
pub(super) enum Answer {
    /// The member's response.
    Result(Box<Result<Response, Status>>),
    /// The connection was refused, so the request had no effect.
    Refused,
    /// The connection broke, so the outcome is unknown.
    Reset,
}

/// A message from a client on a watch stream.
#[derive(Debug)]
pub(super) enum StreamIn {
    Open(Box<WatchRequest>),
    Request(Box<WatchRequest>),
    Credit(u64),
    Close(StreamId, u32),
}

/// How often a stream that requires a leader looks for one.
pub(super) const LEADER_CHECK_NS: u64 = 20_000_000;

/// A timer of a watch client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchTimer {
    /// Opens a new stream.
    Reopen,
    /// The creation of a watcher has timed out.
    Unanswered,
    /// The client notices that its stream broke some time ago.
    Broken,
    /// Requests another watcher on the same stream.
    Another,
    /// Sends a progress request.
    AskProgress,
    /// Checks that the member of a stream that requires a leader has one.
    CheckLeader,
    /// Ends the session.
    Enough,
}

/// A timer of a lock worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockTimer {
    /// Runs the worker's next step, unless a later timer has replaced the one with this number.
    Act(u64),
    /// Sends a keepalive for the worker's lease.
    Keep,
}

/// A request to a member's Lock or Election service.
#[derive(Clone, Debug)]
pub(super) enum LockServiceRequest {
    Lock(LockRequest),
    Unlock(UnlockRequest),
    /// Campaigns in the election with the lock's name. Its leader is the owner of the lock.
    Campaign(CampaignRequest),
    Resign(ResignRequest),
    /// Changes the leader's value.
    Proclaim(ProclaimRequest),
    /// Queries the owner of the lock.
    Leader(LeaderRequest),
    /// Streams each owner of the lock and its values, until the client cancels.
    Observe(LeaderRequest),
}

/// The reply to a Lock or Election request.
#[derive(Debug)]
pub(super) enum LockServiceReply {
    /// The worker owns the lock with `key`, and `waited` if it had to queue. The real Lock service does not return
    /// `created`, so a client would read the key for it. The Election service returns it in `elected`.
    Locked { key: Bytes, created: Revision, waited: bool, elected: Option<Box<LeaderKey>> },
    /// An `Unlock`, `Resign` or `Proclaim` has succeeded.
    Done,
    /// The current owner of the lock. An `Observe` call receives many of these.
    Led(Box<LeaderResponse>),
    /// The service failed.
    Failed(Status),
    /// The connection was refused, so the request had no effect.
    Refused,
    /// The connection broke, so the outcome is unknown.
    Reset,
}

/// An event of a Lock or Election call that a member is serving.
#[derive(Debug)]
pub(super) enum ConversationEvent {
    /// The request of this lock worker arrives. It is boxed to keep [`Event`] small.
    Begins { worker: u32, asked: Box<LockServiceRequest> },
    /// The node responds to the conversation's call.
    Answered { call: CallId, result: Box<Result<Response, Status>> },
    /// The conversation's watchers receive responses.
    Watched { stream: StreamId, batch: Vec<WatchMessage> },
    /// The node has closed the conversation's watch stream.
    Interrupted { stream: StreamId, why: Status },
    /// The response is sent to the client.
    Leaves,
    /// The client has disconnected.
    Hangup,
    /// Retries the cleanup of an abandoned call.
    Undo,
}

/// The reason why an archiver runs.
#[derive(Debug)]
pub(super) enum ArchiveStep {
    Poll,
    /// Its request has returned this, or has failed.
    Reply(Option<Box<archive::Reply>>),
}

/// The result of a disk operation.
pub(super) type DiskAnswer = Result<DiskReply, DiskError>;

#[derive(Debug)]
pub(super) enum Event {
    Wake {
        machine: MachineId,
        token: u64,
    },
    Frame {
        from: Departure,
        to: MachineId,
        frame: Frame,
    },
    MemoryDue {
        machine: MachineId,
        boot: u32,
    },
    KeysDue {
        machine: MachineId,
    },
    Idle {
        machine: MachineId,
    },
    LinkHint {
        machine: MachineId,
        peer: MachineId,
        up: bool,
    },
    /// Unlike a hint, this need not be true.
    LinkReport {
        machine: MachineId,
        peer: MachineId,
        up: bool,
    },
    DiskDone {
        machine: MachineId,
        boot: u32,
        op: DiskOp,
        reply: DiskAnswer,
        durable: Option<Durable>,
    },
    ReadDue {
        machine: MachineId,
        boot: u32,
        call: CallId,
        read: Box<PendingRead>,
    },
    HashDue {
        machine: MachineId,
        boot: u32,
        work: Box<HashWork>,
    },
    /// A background thread runs a job.
    JobDue {
        machine: MachineId,
        boot: u32,
        job: Job,
    },
    Arrive {
        client: u32,
        attempt: u64,
        machine: MachineId,
        asked: Box<(OpId, Caller, Request)>,
    },
    Probe {
        machine: MachineId,
        boot: u32,
        draw: u64,
    },
    Hangup {
        machine: MachineId,
        client: u32,
        attempt: u64,
    },
    Answer {
        client: u32,
        attempt: u64,
        from: Departure,
        answer: Answer,
    },
    GiveUp {
        client: u32,
    },
    Retry {
        client: u32,
        attempt: u64,
    },
    OpDue {
        index: usize,
    },
    StreamIn {
        session: usize,
        generation: u64,
        machine: MachineId,
        what: StreamIn,
    },
    StreamOut {
        session: usize,
        generation: u64,
        from: Departure,
        batch: Vec<WatchMessage>,
    },
    StreamEnded {
        session: usize,
        generation: u64,
        from: Departure,
    },
    Watch {
        session: usize,
        generation: u64,
        timer: WatchTimer,
    },
    Lock {
        worker: u32,
        session: u64,
        timer: LockTimer,
    },
    Conversation {
        machine: MachineId,
        number: u64,
        word: ConversationEvent,
    },
    LockServiceReply {
        worker: u32,
        number: u64,
        from: Departure,
        reply: LockServiceReply,
    },
    Fault(Timer),
    DelayedCrash {
        number: usize,
    },
    KilledAtDisk {
        machine: MachineId,
        boot: u32,
    },
    Start {
        machine: MachineId,
        boot: u32,
    },
    PowerReturns {
        machine: MachineId,
    },
    Join {
        machine: MachineId,
    },
    Dismissed {
        machine: MachineId,
        by: MachineId,
    },
    Archiver {
        machine: MachineId,
        boot: u32,
        step: ArchiveStep,
    },
    StoreRequest {
        machine: MachineId,
        reply_to: Option<u32>,
        request: Box<archive::Request>,
    },
    ArchiveTick,
    /// The steps are due, or the one with this index gets an input.
    Steps(Option<Box<(usize, crate::steps::Input)>>),
    Heal,
    Survey,
}
