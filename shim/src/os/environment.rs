//! The seam between a member and its environment: clocks, entropy, tasks, sockets, name resolution and files.
//!
//! By default the environment is the operating system. A simulator runs a member unchanged in another one by calling
//! [`enter`] around everything that it executes for that member. [`Host::start`](crate::host::Host::start) and
//! [`fs`](crate::os::fs::fs) then return the simulated environment. Timers are tokio's in both cases, so a simulator
//! pauses tokio's clock.

use std::cell::RefCell;
use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use detcd_core::{Input, Instant, Node, NodeConfig, NodeStatus, Outputs, StoreView};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

pub use super::dns::{NameService, Srv};
pub use super::fs::{File, FileKind, FileSystem, LockMode, Metadata, OpenFile, OpenMode};
pub use super::interceptor::{Interceptor, Reply, WatchInterceptor};
#[doc(hidden)]
pub use super::log_rate_limit::LogRateLimits;

/// What a simulator supplies to one process in place of the operating system.
pub trait Environment: FileSystem + NameService + Debug {
    /// Returns the time on the process's monotonic clock.
    fn now(&self) -> Instant;

    /// Returns how much of tokio's time passes while the process's clock advances by `duration`.
    fn true_duration(&self, duration: Duration) -> Duration;

    /// Returns the wall-clock time since the Unix epoch.
    fn wall_clock(&self) -> Duration;

    /// Fills `bytes` with random bytes.
    fn fill_random(&self, bytes: &mut [u8]);

    /// Returns the limit on open file descriptors.
    fn files_max(&self) -> usize;

    /// Runs a task until it finishes or the process ends. Threads are tasks, too.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Waits for the simulated time that this task's file system and DNS calls since its last yield would have blocked
    /// a thread. The calls themselves return at once.
    fn blocked(&self) -> BoxFuture<'static, ()>;

    /// Waits for the simulated CPU time of the node's steps since the last call. By default they take none.
    fn computed(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Observes that a blocking job scans a range, so that [`Environment::blocked`] can include its CPU time.
    fn observe_scan(&self) {}

    /// Binds a TCP listener.
    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Listen>>;

    /// Opens a TCP connection that breaks if sent data stays unacknowledged for `user_timeout`.
    fn connect(&self, address: SocketAddr, user_timeout: Duration) -> BoxFuture<'static, io::Result<Box<dyn Socket>>>;

    /// Observes that the next connection is bound to this local address.
    fn observe_bind(&self, _source: IpAddr) {}

    /// Runs a program with these arguments, and returns its output. By default there is no program.
    fn run_program(&self, _words: &[String]) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::NotFound.into())
    }

    /// Returns the system's CA certificates in PEM. By default there are none.
    fn system_cas(&self) -> Vec<u8> {
        Vec::new()
    }

    /// Returns the state of the process's rate limits on log lines. By default every line is logged.
    #[doc(hidden)]
    fn log_rate_limits(&self) -> Option<&LogRateLimits> {
        None
    }

    /// Returns the result of an expensive check that depends only on `inputs`, and may remember it.
    #[doc(hidden)]
    fn memoize(&self, _inputs: &[&[u8]], check: &dyn Fn() -> bool) -> bool {
        check()
    }

    /// Changes the node's settings that have no flag, so that a short run reaches their limits.
    fn tune(&self, config: &mut NodeConfig);

    /// Returns the value of one of the server's own limits, for the same purpose. `None` keeps the usual one.
    fn limit(&self, limit: Limit) -> Option<usize>;

    /// Returns the cost of the requests that may always be in the node before clients take turns, if it is not the
    /// default. A small put costs 3.
    fn admission_window(&self) -> Option<u64> {
        None
    }

    /// Returns the interceptor for the next call of the client at this address, if it has one.
    fn interceptor(&self, client: SocketAddr) -> Option<Box<dyn Interceptor>>;

    /// Observes an input that the node is about to process.
    fn observe_input(&self, input: &Input);

    /// Observes a step of the node, before its effects are dispatched.
    fn observe_step(&self, step: &Step<'_>);
}

/// A limit of the server that has no flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The memory budget of all client connections, in bytes. The gateway's is as large, but at least 4 MiB.
    ConnectionMemory,
    /// The target size of a chunk of `RangeStream`, in bytes.
    RangeChunk,
    /// The number of `RangeStream` calls in progress.
    RangeStreams,
    /// The size of the pieces in which a long response is encoded, in bytes. The slices of reads scale with it.
    ResponsePiece,
    /// The number of open watch streams.
    WatchStreams,
    /// A ceiling on the memory of the requests that wait for their turn, in bytes, whatever the memory limit allows.
    WaitingBytes,
    /// The cost of the requests per second below which a member does not count as busy.
    BusyCost,
    /// The backlog that a standby takes from a watch, and that it keeps in memory, in bytes.
    StandbyBacklog,
}

/// A simulated TCP listener.
pub trait Listen: Debug + Send + Sync {
    /// Returns the local address.
    fn address(&self) -> SocketAddr;

    /// Accepts a connection, and returns it with the remote address. It has TCP keepalive after `idle` of silence.
    fn poll_accept(&self, context: &mut Context<'_>, idle: Duration) -> Poll<(Box<dyn Socket>, SocketAddr)>;
}

/// A simulated TCP connection. The methods are those of tokio's `TcpStream`.
pub trait Socket: AsyncRead + AsyncWrite + Debug + Unpin + Send + Sync {
    /// Polls whether a read would not block.
    fn poll_read_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Polls whether a write would not block.
    fn poll_write_ready(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Reads without waiting.
    fn try_read(&self, into: &mut [u8]) -> io::Result<usize>;

    /// Writes without waiting.
    fn try_write_vectored(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize>;

    /// Returns the next byte without consuming it, or `None` if there is none now.
    fn peek(&self) -> Option<u8>;
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Environment>>> = const { RefCell::new(None) };
}

/// Runs `work` with `environment` in place of the operating system.
pub fn enter<T>(environment: Arc<dyn Environment>, work: impl FnOnce() -> T) -> T {
    struct Restore(Option<Arc<dyn Environment>>);
    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT.set(self.0.take());
        }
    }
    let _restore = Restore(CURRENT.replace(Some(environment)));
    work()
}

/// Returns the simulated environment of this thread, or `None` if it is the operating system.
pub(crate) fn current() -> Option<Arc<dyn Environment>> {
    CURRENT.with_borrow(Clone::clone)
}

/// Runs an expensive check that depends only on `inputs`. Only a simulator remembers its result.
pub(crate) fn pure_check(inputs: &[&[u8]], check: impl Fn() -> bool) -> bool {
    current().map_or_else(&check, |environment| environment.memoize(inputs, &check))
}

/// A step that the node has just taken, or its opening.
#[non_exhaustive]
pub struct Step<'a> {
    /// The time at which the step began.
    pub began: Instant,
    /// Its effects, notes and activity.
    pub outputs: &'a Outputs,
    /// The node after the step.
    pub node: &'a Node,
    /// The node's status after the step.
    pub status: &'a NodeStatus,
    /// The store after the step.
    pub view: &'a StoreView,
}
