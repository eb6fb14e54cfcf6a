//! The inputs of [`crate::Node::step`]: every event that a driver can deliver to a node.

use bytes::Bytes;

use crate::contract::{Caller, Request};
use crate::encryption::MasterKey;
use crate::proto::etcdserverpb::WatchRequest;
use crate::time::Instant;
use crate::types::{CallId, DiskOp, HashId, JobId, NodeId, Revision, StreamId};

/// One event that the driver delivers to a node.
#[derive(Clone, Debug)]
pub enum Input {
    /// The timer requested by [`crate::Node::next_wakeup`] has fired. Delivering it early is harmless.
    Wakeup,
    /// A message has arrived from a peer.
    Peer {
        /// The sender according to the transport. The frame is dropped if it names a different sender.
        from: NodeId,
        /// The encoded `detcdpeer.Frame`.
        frame: Bytes,
    },
    /// The connection to a peer came up or went down. This is only a hint; safety never depends on it.
    Link {
        /// The peer at the other end of the connection.
        peer: NodeId,
        /// Whether the connection is now up.
        up: bool,
    },
    /// The transport reports that a peer rejects this member because it was removed from the cluster.
    Removed {
        /// The peer that reported the removal.
        by: NodeId,
    },
    /// An unauthenticated client request. The node answers with exactly one `Reply` or `Read` effect, unless the call
    /// is cancelled or the node stops.
    Call {
        /// The ID that the response will carry.
        call: CallId,
        /// When the request times out: the client's deadline or the server's request timeout.
        deadline: Instant,
        /// The client's request.
        request: Request,
    },
    /// A client request with the identity of its caller. It is otherwise handled like [`Input::Call`].
    CallBy {
        /// The identity of the client.
        caller: Caller,
        /// The ID that the response will carry.
        call: CallId,
        /// When the request times out: the client's deadline or the server's request timeout.
        deadline: Instant,
        /// The client's request.
        request: Request,
    },
    /// The client cancelled a call or disconnected, so no response is needed. A write may still take effect.
    Cancel {
        /// The cancelled call.
        call: CallId,
    },
    /// An event on a watch stream.
    Stream {
        /// The watch stream.
        stream: StreamId,
        /// What happened on the stream.
        op: StreamOp,
    },
    /// A disk operation requested by [`crate::Effect::Disk`] has completed.
    DiskDone {
        /// The ID of the operation.
        op: DiskOp,
        /// The result of the operation.
        result: Result<DiskReply, DiskError>,
    },
    /// A background hash computation has finished. [`crate::effect::HashWork::execute`] returns this input.
    Hashed {
        /// The ID of the computation.
        id: HashId,
        /// The computed hash.
        hash: u32,
    },
    /// A background job has finished. [`crate::Job::completion`] returns this input.
    JobDone {
        /// The ID of the job.
        id: JobId,
    },
    /// The driver has measured the member's memory. A member that never gets this input raises no NOMEMORY alarm.
    Memory(MemoryUse),
    /// A value could not be read outside a step ([`crate::value_disk::ValueReader::report`]), and needs a repair.
    Unreadable {
        /// The revision that wrote the value.
        revision: Revision,
        /// The index of the write within that revision.
        sub: u32,
    },
    /// The active master key has changed; `None` turns encryption off. The node must have been opened with a keyring
    /// ([`crate::Node::open_encrypted`]). It ignores this input while it is loading.
    ActiveKey(Option<MasterKey>),
    /// Transfer leadership if this member is the leader, in preparation for a shutdown. The member keeps serving until
    /// [`Input::Stop`], so that there is already a new leader when its clients move to other members.
    #[doc(alias = "TransferLeadership")]
    HandOn,
    /// Shut down gracefully: transfer leadership, finish pending writes, then emit [`crate::Effect::Stopped`].
    Stop,
}

/// A measurement of a member's memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// The memory that the kernel cannot reclaim, including what the allocator keeps for reuse.
    pub used_bytes: u64,
    /// The use at which the kernel would kill the member, or 0 if there is no limit.
    pub limit_bytes: u64,
}

impl MemoryUse {
    /// The share of the limit at which a member raises the NOMEMORY alarm.
    pub const ALARM_PERCENT: u64 = 90;
    /// The share of the limit below which it clears the alarm.
    pub(crate) const RECOVERED_PERCENT: u64 = 85;
    /// The share of the limit at which a member warns, and frees what it can.
    pub const WARNING_PERCENT: u64 = 80;

    /// Returns `percent` of the limit, which must be at most 100.
    pub fn share_bytes(self, percent: u64) -> u64 {
        self.limit_bytes / 100 * percent
    }

    /// Adds the memory that is reserved for deleting all keys ([`crate::StoreView::deletion_bytes`]), as far as it
    /// exceeds half of the headroom between the alarm's threshold and the limit. The warning and the alarm depend on
    /// the result. Without a limit, nothing is reserved.
    #[must_use]
    pub fn with_reserve(self, deletion_bytes: u64) -> MemoryUse {
        let room_bytes = self.share_bytes((100 - MemoryUse::ALARM_PERCENT) / 2);
        let reserve_bytes = deletion_bytes.saturating_sub(room_bytes).min(self.limit_bytes);
        self.plus(reserve_bytes)
    }

    /// Returns the use with `bytes` more.
    pub(crate) fn plus(self, bytes: u64) -> MemoryUse {
        MemoryUse { used_bytes: self.used_bytes.saturating_add(bytes), ..self }
    }

    /// Returns whether there is a limit, and at least `percent` of it is used.
    pub fn reaches(self, percent: u64) -> bool {
        self.limit_bytes > 0 && self.used_bytes >= self.share_bytes(percent)
    }
}

/// An event on a watch stream, reported by the driver.
#[derive(Clone, Debug)]
pub enum StreamOp {
    /// A client opened the stream. A new stream has no credit.
    Open,
    /// An unauthenticated client sent a create, cancel or progress request.
    Request(WatchRequest),
    /// A client with the given identity sent a create, cancel or progress request.
    RequestBy(Caller, WatchRequest),
    /// Flow control: the driver can accept this many more bytes of watch responses.
    Credit(u64),
    /// The client closed the stream or disconnected.
    Close,
}

/// The result of a successful disk operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskReply {
    /// The operation completed and returns no data.
    Done,
    /// The bytes that were read. There are fewer than requested only at the end of the file.
    Data(Bytes),
}

/// The error of a failed disk operation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskError {
    /// The disk is full. Only `Allocate` may return this error, and it must then have had no effect.
    NoSpace,
    /// Any other I/O error, with the operating system's message. The node never retries such an operation.
    Io(String),
}

/// The names and sizes of the files in a data directory, taken when a node is opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// Each file's `/`-separated path relative to the data directory, and its size in bytes.
    pub files: Vec<(String, u64)>,
}

impl Listing {
    /// Returns whether the directory has a file with this path.
    pub fn has(&self, path: &str) -> bool {
        self.files.iter().any(|(file, _)| file == path)
    }
}
