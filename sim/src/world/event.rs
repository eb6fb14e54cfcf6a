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
use detcd_core::{DiskError, DiskReply, StoreView};

use crate::disk::Durable;
use crate::history::OpId;
use crate::machine::MachineId;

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
    /// The member's answer.
    Result(Box<Result<Response, Status>>),
    /// Nobody listens there: nothing was done.
    Refused,
    /// The connection broke: nobody knows.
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

/// A timer of a watch client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatchTimer {
    /// To try again.
    Reopen,
    /// The creation was not confirmed for too long.
    Unanswered,
    /// The stream broke some time ago; now the client notices.
    Broken,
    /// To ask for another watcher on the same stream.
    Another,
    /// To ask for the progress.
    AskProgress,
    /// The client has seen enough.
    Enough,
}

/// A timer of a lock worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockTimer {
    /// To do the next thing; the number tells whether it was planned anew since.
    Act(u64),
    /// To keep its session alive.
    Keep,
}

/// A request to a member's Lock or Election service.
#[derive(Clone, Debug)]
pub(super) enum LockServiceRequest {
    Lock(LockRequest),
    Unlock(UnlockRequest),
    /// To lead the election of the lock's name, which is the same as to own the lock.
    Campaign(CampaignRequest),
    Resign(ResignRequest),
    /// To say something else as the leader.
    Proclaim(ProclaimRequest),
    /// Queries the owner of the lock.
    Leader(LeaderRequest),
    /// To be told who owns the lock, and what each owner says, until one waits no longer.
    Observe(LeaderRequest),
}

/// The reply to a Lock or Election request.
#[derive(Debug)]
pub(super) enum LockServiceReply {
    /// It owns the lock by this key. Others were before it, or not. That it was created at this revision a lock service
    /// does not say, and who needs that reads the key; an election service does, with the leader's other names.
    Locked { key: Bytes, created: Revision, waited: bool, elected: Option<Box<LeaderKey>> },
    /// What it asked for is done: it has given the lock back, or has proclaimed something.
    Done,
    /// Somebody owns the lock. An observer is told so again and again.
    Led(Box<LeaderResponse>),
    /// The service failed.
    Failed(Status),
    /// Nobody listens there: nothing was done.
    Refused,
    /// The connection broke: nobody knows.
    Reset,
}

/// An event of a Lock or Election call that a member is serving.
#[derive(Debug)]
pub(super) enum ConversationEvent {
    /// The client of this lock worker asks for it. Boxed, since every event has room for the largest.
    Begins { worker: u32, asked: Box<LockServiceRequest> },
    /// The member answers its call.
    Answered { call: CallId, result: Box<Result<Response, Status>> },
    /// Its watchers tell something.
    Watched { stream: StreamId, batch: Vec<WatchMessage> },
    /// Its watchers tell nothing any more.
    Interrupted { stream: StreamId, why: Status },
    /// Its answer leaves for the client.
    Leaves,
    /// The client waits no longer.
    Hangup,
    /// To try again to take back what it did.
    Undo,
}

/// The result of a disk operation.
pub(super) type DiskAnswer = Result<DiskReply, DiskError>;

#[derive(Debug)]
pub(super) enum Event {
    Wake { machine: MachineId, token: u64 },
    Frame { from: Departure, to: MachineId, frame: Bytes },
    MemoryDue { machine: MachineId, boot: u32 },
    KeysDue { machine: MachineId },
    LinkHint { machine: MachineId, peer: MachineId, up: bool },
    DiskDone { machine: MachineId, boot: u32, op: DiskOp, reply: DiskAnswer, durable: Option<Durable> },
    ReadDue { machine: MachineId, boot: u32, call: CallId, read: Box<PendingRead> },
    HashDue { machine: MachineId, boot: u32, work: Box<HashWork> },
    Arrive { client: u32, attempt: u64, machine: MachineId, asked: Box<(OpId, Caller, Request)> },
    Probe { machine: MachineId, boot: u32, draw: u64 },
    Hangup { machine: MachineId, client: u32, attempt: u64 },
    Answer { client: u32, attempt: u64, from: Departure, answer: Answer },
    GiveUp { client: u32 },
    Retry { client: u32, attempt: u64 },
    OpDue { index: usize },
    StreamIn { session: usize, generation: u64, machine: MachineId, what: StreamIn },
    StreamOut { session: usize, generation: u64, from: Departure, batch: Vec<WatchMessage> },
    StreamEnded { session: usize, generation: u64, from: Departure },
    Watch { session: usize, generation: u64, timer: WatchTimer },
    Lock { worker: u32, session: u64, timer: LockTimer },
    Conversation { machine: MachineId, number: u64, word: ConversationEvent },
    LockServiceReply { worker: u32, number: u64, from: Departure, reply: LockServiceReply },
    FaultStart { index: usize },
    FaultEnd { index: usize },
    Round { index: usize },
    Look { index: usize },
    Flap { index: usize },
    Start { machine: MachineId, boot: u32 },
    PowerReturns { machine: MachineId },
    Join { machine: MachineId },
    Dismissed { machine: MachineId, by: MachineId },
    Heal,
    Survey,
}
