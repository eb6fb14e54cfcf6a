//! Classifies observations more finely than [`Kind`], so that a checker is called only for those that it judges.

use detcd_core::api::{Request, Response};
use detcd_core::{Input, StreamOp};
use raft::eraftpb::MessageType;

use super::Kind;
use crate::history::{HistoryEvent, Outcome};
use crate::observe::{IoEvent, KernelEvent, Novelty, Observation, PeerFrame};

/// Declares [`Detail`], with the details of each kind.
macro_rules! details {
    ($($kind:ident: $($(#[$doc:meta])* $detail:ident),+;)+) => {
        /// A part of a [`Kind`]. One with the kind's own name has what the others leave.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(super) enum Detail {
            $($($(#[$doc])* $detail,)+)+
        }

        impl Detail {
            pub const ALL: &[Detail] = &[$($(Detail::$detail,)+)+];

            pub const fn kind(self) -> Kind {
                match self {
                    $($(Detail::$detail)|+ => Kind::$kind,)+
                }
            }
        }
    };
}

details! {
    IdleStep: IdleStep;
    PlainStep: PlainStep,
        /// Only the member's last, durable or commit index has changed.
        LogStep;
    RareStep: RareStep;
    Fate: Fate;
    Invoke: Invoke;
    InvokeCompaction: InvokeCompaction;
    KvAnswer: KvAnswer;
    Return: Return;
    Revision: Revision;
    OtherHistory: OtherHistory, WatchResponse;
    Caller: Caller;
    Lock: Lock;
    Wal: Wal, Fsynced;
    Disk: Disk, DiskIssued;
    Stream: Stream;
    StepEnd: StepEnd;
    Frame:
        /// Votes, snapshots and link changes.
        Frame,
        AppendSent, AppendReceived, AppendResponseSent, AppendResponseReceived,
        HeartbeatSent, HeartbeatReceived, HeartbeatResponseSent, HeartbeatResponseReceived,
        Forward, ForwardReply;
    Call: Call,
        /// A Range, Put, DeleteRange or Txn arrives.
        KvCall,
        /// A call is answered or canceled.
        CallEnd;
    KernelStep: Output, Read, Input,
        /// A frame, a disk completion, a wakeup or flow control credit.
        InternalInput;
    Commit: Commit;
    Delay: Delay;
    Kernel: Kernel, MessageFate, Archive;
}

impl Detail {
    /// It is inlined, because most callers know the variant.
    #[inline(always)]
    pub fn of(what: &Observation<'_>) -> Detail {
        match what {
            Observation::Stepped { notes, .. } => match notes.novelty() {
                Novelty::None => Detail::IdleStep,
                Novelty::Plain if notes.is_of_log_step() => Detail::LogStep,
                Novelty::Plain => Detail::PlainStep,
                Novelty::Rare => Detail::RareStep,
            },
            Observation::History(event) => Detail::of_history(event),
            Observation::Asks { .. } => Detail::Caller,
            Observation::Lock(_) => Detail::Lock,
            Observation::Io { event, .. } => Detail::of_io(event),
            Observation::Kernel(event) => Detail::of_kernel(event),
            Observation::Opened { .. }
            | Observation::Crashed { .. }
            | Observation::Damaged { .. }
            | Observation::Healed => Detail::Fate,
        }
    }

    fn of_history(event: &HistoryEvent) -> Detail {
        use Response::{DeleteRange, Put, Range, Txn};
        match event {
            HistoryEvent::Invoke { request: Request::Compact(_), .. } => Detail::InvokeCompaction,
            HistoryEvent::Invoke { .. } => Detail::Invoke,
            HistoryEvent::Return { outcome: Outcome::Ok(Range(_) | Put(_) | DeleteRange(_) | Txn(_)), .. } => {
                Detail::KvAnswer
            }
            HistoryEvent::Return { .. } => Detail::Return,
            HistoryEvent::Revision { .. } => Detail::Revision,
            HistoryEvent::WatchReceive { .. } => Detail::WatchResponse,
            _ => Detail::OtherHistory,
        }
    }

    #[inline(always)]
    fn of_io(event: &IoEvent<'_>) -> Detail {
        use Request::{DeleteRange, Put, Range, Txn};
        match event {
            IoEvent::StepEnded(_) => Detail::StepEnd,
            IoEvent::StreamInput { .. } | IoEvent::Pushed { .. } | IoEvent::StreamEnded(_) => Detail::Stream,
            IoEvent::Fsynced(_) => Detail::Fsynced,
            IoEvent::Keys(_) | IoEvent::Recovered(_) | IoEvent::Down { .. } => Detail::Wal,
            IoEvent::DiskIssued { .. } => Detail::DiskIssued,
            IoEvent::DiskDone { .. } | IoEvent::JobStarted | IoEvent::JobDone => Detail::Disk,
            IoEvent::Sent { frame, .. } => Detail::of_frame(frame).0,
            IoEvent::Received { frame, .. } => Detail::of_frame(frame).1,
            IoEvent::ReceivedOther { .. } | IoEvent::ShortageReported { .. } | IoEvent::LinkChanged { .. } => {
                Detail::Frame
            }
            IoEvent::Called { request: Range(_) | Put(_) | DeleteRange(_) | Txn(_), .. } => Detail::KvCall,
            IoEvent::Answered { .. } | IoEvent::Canceled(_) => Detail::CallEnd,
            IoEvent::Called { .. } | IoEvent::WatcherRequested { .. } | IoEvent::MemoryMeasured(_) => Detail::Call,
        }
    }

    /// Returns the details of sending and of receiving `frame`.
    fn of_frame(frame: &PeerFrame<'_>) -> (Detail, Detail) {
        match frame {
            PeerFrame::Raft(message) => match message.kind {
                MessageType::MsgAppend => (Detail::AppendSent, Detail::AppendReceived),
                MessageType::MsgAppendResponse => (Detail::AppendResponseSent, Detail::AppendResponseReceived),
                MessageType::MsgHeartbeat => (Detail::HeartbeatSent, Detail::HeartbeatReceived),
                MessageType::MsgHeartbeatResponse => (Detail::HeartbeatResponseSent, Detail::HeartbeatResponseReceived),
                _ => (Detail::Frame, Detail::Frame),
            },
            PeerFrame::Forward { .. } => (Detail::Forward, Detail::Forward),
            PeerFrame::ForwardReply { .. } => (Detail::ForwardReply, Detail::ForwardReply),
        }
    }

    #[inline(always)]
    fn of_kernel(event: &KernelEvent<'_>) -> Detail {
        match event {
            KernelEvent::Input(step) => match step.input {
                Input::Peer { .. } | Input::DiskDone { .. } | Input::Wakeup => Detail::InternalInput,
                Input::Stream { op: StreamOp::Credit(_), .. } => Detail::InternalInput,
                _ => Detail::Input,
            },
            KernelEvent::Output(_) => Detail::Output,
            KernelEvent::Read(_) => Detail::Read,
            KernelEvent::Committed { .. } => Detail::Commit,
            KernelEvent::Delayed(..) => Detail::Delay,
            KernelEvent::MessageLost | KernelEvent::MessageQueued(_) => Detail::MessageFate,
            KernelEvent::Archive(..) => Detail::Archive,
            _ => Detail::Kernel,
        }
    }
}
