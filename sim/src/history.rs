//! Client histories: the operations that clients invoked and the results that they saw. Simulated and real clusters
//! both produce histories, and the client-side checkers need nothing else.

use std::ops::Range;
use std::sync::Arc;

use detcd_core::api::{Code, Request, Response, Status};
use detcd_core::in_order::Number;
use detcd_core::proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use detcd_core::proto::mvccpb;
use detcd_core::types::Revision;

/// Nanoseconds since the run began, on one clock that all clients share (virtual in a simulation).
pub type Nanos = u64;

/// One millisecond.
#[doc(hidden)]
pub const MS: Nanos = 1_000_000;

/// Identifies one logical client operation. Retries belong to the same operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

/// The IDs of the operations that do not count in a run's impact: the probes of each member after the faults, and the
/// calls that cause an overload.
#[doc(hidden)]
pub const PROBES: Range<u64> = 1 << 40..1 << 41;

impl Number for OpId {
    fn places_behind(self, first: OpId) -> usize {
        self.0.places_behind(first.0)
    }
}

/// Identifies a client. A client has at most one operation in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u32);

/// Identifies a watcher from its creation to its end. A client that resumes a watch creates a new watcher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatcherId(pub u64);

/// One event in a history.
#[derive(Clone, Debug, PartialEq)]
pub enum HistoryEvent {
    /// A client sent a request.
    Invoke {
        /// The operation.
        op: OpId,
        /// The client that invoked it.
        client: ClientId,
        /// The request.
        request: Request,
    },
    /// The operation completed, or the client gave up on it.
    Return {
        /// The operation.
        op: OpId,
        /// The outcome that the client saw.
        outcome: Outcome,
    },
    /// A client requested a new watcher. Watchers can share a stream. A response that concerns the whole stream is
    /// recorded once for each watcher whose creation was confirmed.
    WatchOpen {
        /// The new watcher.
        watcher: WatcherId,
        /// The client that owns it.
        client: ClientId,
        /// The request that creates it.
        request: WatchCreateRequest,
    },
    /// The client received a response for this watcher.
    WatchReceive {
        /// The watcher.
        watcher: WatcherId,
        /// The complete response.
        response: WatchResponse,
    },
    /// The watcher ended: its stream broke, or its client closed it.
    WatchEnd {
        /// The watcher.
        watcher: WatcherId,
    },
    /// The store reached a new revision, according to the trusted reference watcher. In a simulation that is the first
    /// replica to apply the revision. In a real cluster it is a watcher on all keys from revision 1. Every revision is
    /// reported exactly once, in order.
    Revision {
        /// The revision.
        revision: Revision,
        /// The events of the revision in sub-revision order, without previous values. Several checkers share them.
        events: Arc<[mvccpb::Event]>,
    },
    /// The store was compacted. A simulation reports this when the first replica applies the compaction, after the
    /// revisions of the same step. Recorded histories may omit it, and the checkers then rely on the compactions that
    /// clients requested.
    Compaction {
        /// The compaction revision, which itself stays readable.
        revision: Revision,
    },
}

/// The outcome of an operation, as its client saw it.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The operation succeeded with this response.
    Ok(Response),
    /// The operation failed with an error that guarantees that it had no effect.
    Failed(Status),
    /// The outcome is indeterminate: the operation may have taken effect, or may still do so at any later time.
    Unknown,
}

/// Returns whether `status` guarantees that the request had no effect. The outcome of a write is indeterminate after
/// `Unavailable` (contract, section 2), `DeadlineExceeded`, `Cancelled` and `Internal`, except for "unhealthy cluster"
/// and a stranded member's refusal.
pub fn says_nothing_was_done(status: Status) -> bool {
    matches!(status, Status::Unhealthy | Status::NotForwarded | Status::ValueUnreadable)
        || !matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Internal)
}
