//! etcd's gRPC services. They decode each request, pass it to the node and encode the response. [`routes`] maps each
//! method to its implementation.
//!
//! A put enters at the `node!` macro in [`routes`]. `Services::call` in [`auth`] adds the caller's identity, and
//! [`Calls`] queues the request for the node and waits for the response.

mod abortable;
pub(crate) mod archive;
mod auth;
mod backup;
mod call_span;
mod call_stats;
mod cluster;
mod console;
mod defragment;
pub(crate) mod gateway;
mod health;
mod large_reads;
mod lease_keepalive;
mod lock_election;
mod origin;
mod producer;
mod range_stream;
mod request_log;
mod routes;
mod sharing;
pub(crate) mod standby;
pub mod status;
mod stranded;
mod stream_stats;
mod watch;
mod watch_backlog;
mod watch_credit;
mod watch_responses;
mod watch_values;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use detcd_core::api;
use detcd_wire::grpc::{Status, decode};
use detcd_wire::{Call, Peer};
use prost::Message;
use tokio::sync::Semaphore;
use tokio::sync::watch::Receiver;

pub use self::large_reads::LargeReads;
pub use self::routes::Routes;
use self::stranded::Library;

use crate::disk::value_files::ValueFiles;
use crate::driver::calls::Calls;
use crate::driver::fair_queue::{Connection, Origin};
use crate::driver::require_leader::Leadership;
use crate::driver::stages::Stages;
use crate::load::{Holders, Load};
use crate::os::environment::Interceptor;
use crate::traces::{Parent, Tracer};
use crate::users::{Credentials, Users};

/// The metadata key with which a client requires that the member has a leader (contract, section 1).
const HAS_LEADER: &str = "hasleader";
/// After this many election timeouts without a leader, calls that require one fail (contract, section 1).
const LEADERLESS_ELECTIONS_MAX: u32 = 3;

/// Larger messages are decoded on a blocking thread, so that they do not stall other tasks. It is also the size of the
/// pieces in which large responses are encoded.
pub const SHORT_BYTES_MAX: usize = 256 << 10;

/// The state that all gRPC services share.
pub struct Services {
    calls: Arc<Calls>,
    large_reads: Arc<LargeReads>,
    users: Users,
    leadership: Leadership,
    stopping: Receiver<bool>,
    /// The target size of a `RangeStream` response, in bytes.
    chunk_bytes: usize,
    stalled_ranges: producer::Stalled,
    stalled_backups: producer::Stalled,
    backups_free: Arc<Semaphore>,
    unauthenticated_streams_free: Arc<Semaphore>,
    keepalive_streams_free: Arc<Semaphore>,
    /// The memory for the requests that a stranded member holds.
    held_bytes_free: Semaphore,
    /// Set by the [`Routes`] that serve these services.
    stats: OnceLock<Arc<call_stats::CallStats>>,
    /// Set if the console is enabled, or once `detcd top` has asked.
    load: OnceLock<Arc<Load>>,
    holders: Arc<Holders>,
    /// Set if tracing is enabled.
    tracer: OnceLock<Arc<Tracer>>,
    /// Set if the member has an archive.
    archive: OnceLock<crate::archive::DemandQueue>,
    /// Set if the member has a data directory.
    values: OnceLock<ValueFiles>,
    /// Set with `--standby-of`.
    standby: OnceLock<Arc<crate::standby::Standby>>,
}

/// The metadata and credentials that come with a gRPC call.
#[derive(Clone, Default)]
struct CallMetadata {
    /// Whether the client sent etcd's require-leader metadata.
    wants_leader: bool,
    library: Library,
    /// The client's token and TLS identity.
    credentials: Credentials,
    /// The connection of a gateway call. Its credentials may hold a different `Peer`, without the certificate.
    gateway_peer: Option<Arc<Peer>>,
    /// The client's `grpc-timeout`.
    timeout: Option<Duration>,
    /// The parent of the call's spans, if it is traced.
    trace: Option<Arc<Parent>>,
    /// Set if the call is a single request to the node.
    stages: Option<Stages>,
}

impl CallMetadata {
    /// Reads the metadata of a call. `field` looks up a metadata value by name.
    fn new<'a>(field: impl Fn(&str) -> Option<&'a [u8]>, peer: Arc<Peer>) -> CallMetadata {
        let token = field("token").or_else(|| field("authorization"));
        CallMetadata {
            wants_leader: field(HAS_LEADER) == Some(b"true"),
            library: Library::Other,
            credentials: Credentials::new(token, peer),
            gateway_peer: None,
            timeout: None,
            trace: None,
            stages: None,
        }
    }

    /// Returns the client's connection. All calls of a connection share this `Arc`, so its address identifies it.
    fn connection(&self) -> &Arc<Peer> {
        self.gateway_peer.as_ref().unwrap_or(self.credentials.peer())
    }

    /// Returns where the call comes from, for the fair queue.
    fn origin(&self) -> Origin {
        let peer = self.connection();
        let connection = peer.address.map_or(Connection::Unix(Arc::as_ptr(peer).addr()), Connection::Tcp);
        Origin { connection, timeout: self.timeout }
    }
}

impl From<Call> for CallMetadata {
    fn from(call: Call) -> CallMetadata {
        let library = Library::of(call.request.field("user-agent").unwrap_or_default());
        CallMetadata { library, timeout: call.timeout, ..CallMetadata::new(|name| call.request.field(name), call.peer) }
    }
}

impl Services {
    /// Creates the services. Their streams end when `stopping` becomes true. `chunk_bytes` is the target size of
    /// `RangeStream` responses.
    pub fn new(
        large_reads: Arc<LargeReads>,
        users: Users,
        stopping: Receiver<bool>,
        election_timeout: Duration,
        chunk_bytes: usize,
    ) -> Arc<Services> {
        let calls = Arc::clone(&large_reads.calls);
        let timeout = LEADERLESS_ELECTIONS_MAX * election_timeout;
        let leadership = Leadership::follow(calls.host(), calls.published(), timeout);
        let backups_free = Arc::new(Semaphore::new(backup::BACKUPS_MAX));
        let unauthenticated_streams_free = Arc::new(Semaphore::new(watch::UNAUTHENTICATED_STREAMS_MAX));
        Arc::new(Services {
            keepalive_streams_free: Arc::new(Semaphore::new(calls.budgets.watch_streams)),
            held_bytes_free: Semaphore::new(calls.budgets.queue_bytes.min(Semaphore::MAX_PERMITS)),
            stalled_ranges: producer::Stalled::new(calls.host(), producer::RANGE_EVICTABLE_AFTER),
            stalled_backups: producer::Stalled::new(calls.host(), producer::STALL_TIMEOUT),
            calls,
            large_reads,
            users,
            leadership,
            stopping,
            chunk_bytes,
            backups_free,
            unauthenticated_streams_free,
            stats: OnceLock::new(),
            load: OnceLock::new(),
            holders: Arc::default(),
            tracer: OnceLock::new(),
            archive: OnceLock::new(),
            values: OnceLock::new(),
            standby: OnceLock::new(),
        })
    }

    /// Makes the services trace their calls.
    pub fn trace_with(&self, tracer: Arc<Tracer>) {
        self.tracer.get_or_init(|| tracer);
    }

    /// Returns the parent of a call's spans, if it is traced. `field` looks up its metadata.
    fn sample<'a>(&self, field: impl Fn(&str) -> Option<&'a [u8]>) -> Option<Arc<Parent>> {
        self.tracer.get()?.sample(field)
    }

    /// Decodes a request. A large one, which may have 100,000 operations, is decoded on a blocking thread.
    async fn decode_request<M: Message + Default + 'static>(&self, message: Bytes) -> Result<M, Status> {
        match message.len() <= SHORT_BYTES_MAX {
            true => decode(message),
            false => self.calls.spawn_blocking(|| decode(message), ()).await,
        }
    }

    /// Returns a simulator's interceptor for this client. A real process has none.
    fn interceptor(&self, metadata: &CallMetadata) -> Option<Box<dyn Interceptor>> {
        self.calls.host().simulated()?.interceptor(metadata.credentials.address()?)
    }

    /// Rejects a call that requires a leader if the member has had none for too long.
    async fn admit(&self, metadata: &CallMetadata) -> Result<(), Status> {
        if metadata.wants_leader && !self.leadership.is_there().await {
            return Err(status::to_grpc(api::Status::NoLeader));
        }
        Ok(())
    }

    /// Waits until the server must end a stream, because the member stops or sends its clients away, or a required
    /// leader is lost. Returns the status.
    async fn cut_off(&self, metadata: &CallMetadata) -> Status {
        let why = tokio::select! {
            biased;
            () = self.leadership.lost(), if metadata.wants_leader => api::Status::NoLeader,
            () = self.stops() => api::Status::Stopped,
            () = self.disconnects(metadata) => api::Status::Stranded,
            () = self.called_off() => api::Status::Stopped,
        };
        status::to_grpc(why)
    }

    /// Waits until the member stops, and returns the status with which to end a stream.
    async fn stopped(&self) -> Status {
        self.stops().await;
        status::to_grpc(api::Status::Stopped)
    }

    /// Waits until a shutdown is requested, or the node has halted or exited.
    async fn stops(&self) {
        let mut stopping = self.stopping.clone();
        tokio::select! {
            biased;
            Ok(_) = stopping.wait_for(|stopping| *stopping) => {}
            () = self.calls.gone() => {}
        }
    }
}
