//! The requests sent to both servers, and their responses.

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;

/// One step of a run.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// A unary call.
    Call(Request),
    /// A `RangeStream` call.
    Chunks(pb::RangeRequest),
    /// A request on the watch stream of this number.
    Watch {
        /// Which stream, from 0.
        stream: usize,
        /// The request.
        request: pb::WatchRequest,
    },
    /// The watch stream of this number is dropped with its watchers, and a new one takes its place.
    Reopen {
        /// Which stream, from 0.
        stream: usize,
    },
    /// Revokes the lease whose ID each server chose itself.
    RevokeDrawn,
    /// Waits until this lease has expired on both servers.
    AwaitExpiry {
        /// The lease.
        id: i64,
    },
}

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The gRPC status code.
    pub code: tonic::Code,
    /// The status message.
    pub text: String,
}

impl From<tonic::Status> for Refusal {
    fn from(status: tonic::Status) -> Refusal {
        Refusal { code: status.code(), text: status.message().to_owned() }
    }
}

/// A server's answer to a request.
pub type Answer = Result<Response, Refusal>;

/// The chunks of a `RangeStream` call, or its error.
pub type Chunks = Result<Vec<pb::RangeResponse>, Refusal>;

/// A watch response without events, or the error that ended the stream.
pub type Reply = Result<pb::WatchResponse, Refusal>;
