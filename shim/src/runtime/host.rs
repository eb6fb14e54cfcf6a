//! Wraps the operating system and tokio: clock, entropy, sockets, tasks and threads.
//!
//! The async code of this crate gets these through [`Host`], and leaves the node's files to `disk`. The node's event
//! loop uses neither: it depends only on an `IoBackend`, so it also runs on a simulated runtime.

use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::time::Duration;

use detcd_core::Instant;
use rustix::net::sockopt;
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};

/// The socket types that [`Host`] returns.
pub use crate::net::socket::{Listener, Stream};

use crate::config::urls::Url;

/// After so much silence the other end of a connection is asked whether it is there, and again after as much (etcd's
/// times).
const SILENCE: Duration = Duration::from_secs(30);
/// The listen backlog. The kernel reduces it to `net.core.somaxconn`, which is what Go asks for.
const WAITING_MAX: u32 = 65_535;
/// How long data may stay unacknowledged by the other end before a connection counts as broken.
const UNACKNOWLEDGED_MS_MAX: u32 = 5_000;

/// A member's access to the clock, entropy, sockets, tasks and threads. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Host {
    start: std::time::Instant,
}

/// A spawned task that is aborted when this handle is dropped.
#[derive(Debug)]
pub struct Task(tokio::task::JoinHandle<()>);

impl Task {
    /// Aborts the task and waits until it has released its resources, such as a listening port.
    pub async fn end(mut self) {
        self.0.abort();
        // It was cut off, or had ended by itself; both are what is wanted.
        let _ = (&mut self.0).await;
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Host {
    /// Creates a host whose monotonic clock starts at 0 now.
    pub fn start() -> Host {
        Host { start: std::time::Instant::now() }
    }

    /// Returns the time on this host's monotonic clock.
    pub fn now(&self) -> Instant {
        Instant::from_nanos(detcd_core::time::nanos(self.start.elapsed()))
    }

    /// Returns the wall-clock time in nanoseconds since the Unix epoch. It may jump.
    pub fn calendar_nanos(&self) -> u128 {
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0, |since| since.as_nanos())
    }

    /// Returns a cryptographically random number from the operating system.
    pub fn seed(&self) -> io::Result<u64> {
        self.entropy().map(u64::from_ne_bytes)
    }

    /// Returns `N` cryptographically random bytes. `N` must be at most 256.
    pub fn entropy<const N: usize>(&self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        let length = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
        if length < bytes.len() {
            return Err(io::Error::other("getrandom returned fewer bytes than requested"));
        }
        Ok(bytes)
    }

    /// Suspends the current task for `duration`.
    pub async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    /// Runs a future with a timeout of `limit`. Returns `None` if it times out.
    pub async fn within<F: Future>(&self, limit: Duration, future: F) -> Option<F::Output> {
        tokio::time::timeout(limit, future).await.ok()
    }

    /// Resolves a host name to its IP addresses. Returns an empty list if the lookup fails.
    pub async fn addresses(&self, name: &str) -> Vec<IpAddr> {
        tokio::net::lookup_host((name, 0)).await.map_or(Vec::new(), |found| found.map(|one| one.ip()).collect())
    }

    /// Returns the host name of an IP address, by reverse DNS lookup.
    pub async fn name(&self, address: IpAddr) -> Option<String> {
        self.spawn_blocking(move || dns_lookup::lookup_addr(&address).ok()).await
    }

    /// Spawns a task that runs until it finishes or the returned handle is dropped.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) -> Task {
        Task(tokio::spawn(future))
    }

    /// Spawns a task that runs until it finishes.
    pub fn spawn_detached(&self, future: impl Future<Output = ()> + Send + 'static) {
        drop(tokio::spawn(future));
    }

    /// Runs a blocking or CPU-heavy function on the runtime's blocking thread pool, and returns its result.
    ///
    /// # Panics
    /// Panics if the function panics.
    pub async fn spawn_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        match tokio::task::spawn_blocking(work).await {
            Ok(value) => value,
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }

    /// Blocks the calling thread for `duration`. Do not call it from an async task.
    pub fn pause_thread(&self, duration: Duration) {
        std::thread::sleep(duration);
    }

    /// Spawns a named OS thread.
    pub fn thread<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<std::thread::JoinHandle<T>> {
        std::thread::Builder::new().name(name.into()).spawn(work)
    }

    /// Binds a listener for a URL. A host name is resolved to one address, preferably IPv4. As in Go, a wildcard
    /// address listens on both IPv4 and IPv6.
    pub async fn listen(&self, url: &Url) -> io::Result<Listener> {
        if let Some(path) = url.socket() {
            return self.listen_on_socket(path).map(Listener::Socket);
        }
        let address = resolve(url).await?;
        if address.ip().is_unspecified()
            && let Ok(listener) = listen_everywhere(address.port())
        {
            return Ok(Listener::Network(listener));
        }
        let listener = TcpListener::bind(address).await?;
        // `bind` sets a backlog of 128, which clients overflow when they all reconnect at once.
        rustix::net::listen(&listener, WAITING_MAX.cast_signed())?;
        Ok(Listener::Network(listener))
    }

    /// Listens on a unix socket. What is left of an earlier one makes way.
    fn listen_on_socket(&self, path: &Path) -> io::Result<UnixListener> {
        match std::os::unix::net::UnixStream::connect(path) {
            Ok(_) => return Err(io::ErrorKind::AddrInUse.into()),
            // An ordinary file refuses, too.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                if std::fs::symlink_metadata(path)?.file_type().is_socket() {
                    std::fs::remove_file(path)?;
                }
            }
            Err(_) => {}
        }
        UnixListener::bind(path)
    }

    /// Returns the process's limit on open file descriptors.
    pub fn files_max(&self) -> usize {
        getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files.try_into().unwrap_or(usize::MAX))
    }

    /// Accepts a connection and returns it with the remote address, if it is TCP. Sets `TCP_NODELAY` and TCP keepalive,
    /// so a connection to a vanished peer breaks after a few minutes.
    pub async fn accept(&self, listener: &Listener) -> io::Result<(Stream, Option<SocketAddr>)> {
        let (stream, from) = match listener {
            Listener::Network(listener) => listener.accept().await?,
            Listener::Socket(listener) => return Ok((Stream::Right(listener.accept().await?.0), None)),
        };
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, SILENCE)?;
        sockopt::set_tcp_keepintvl(&stream, SILENCE)?;
        // Whoever comes by IPv4 to a port for both families has an address of both kinds.
        Ok((Stream::Left(stream), Some(SocketAddr::new(from.ip().to_canonical(), from.port()))))
    }

    /// Connects to a URL. Sets `TCP_NODELAY` and a `TCP_USER_TIMEOUT` of 5 seconds.
    pub async fn connect(&self, url: &Url) -> io::Result<Stream> {
        if let Some(path) = url.socket() {
            return UnixStream::connect(path).await.map(Stream::Right);
        }
        let stream = TcpStream::connect(resolve(url).await?).await?;
        stream.set_nodelay(true)?;
        sockopt::set_tcp_user_timeout(&stream, UNACKNOWLEDGED_MS_MAX)?;
        Ok(Stream::Left(stream))
    }
}

/// Listens on all addresses of both families; fails where there is no IPv6.
fn listen_everywhere(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    sockopt::set_ipv6_v6only(&socket, false)?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    socket.listen(WAITING_MAX)
}

async fn resolve(url: &Url) -> io::Result<SocketAddr> {
    let mut addresses: Vec<SocketAddr> = tokio::net::lookup_host((url.host(), url.port())).await?.collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses
        .first()
        .copied()
        .ok_or_else(|| io::Error::other(format!("{} does not resolve to any address", url.host())))
}
