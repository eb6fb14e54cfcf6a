//! A member's clock, entropy and sockets. They are the operating system's, unless the member runs in a simulated
//! [`Environment`]. The module `tasks` adds tasks and threads to [`Host`], and files are in `disk`.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this is the real environment")]

use std::future::{Future, poll_fn};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use detcd_core::Instant;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use ring::rand::{SecureRandom as _, SystemRandom};
use rustix::net::sockopt;
use rustix::process::{Resource, getrlimit};
use rustix::time::ClockId;
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio_util::either::Either;

/// The socket types that [`Host`] returns.
pub use super::socket::{Listener, Stream};

use super::dns::{NameService, Resolver, System};
use super::environment::{self, Environment, Limit};
pub use super::tasks::Task;
use super::threads::Threads;
use super::urls::Url;

/// The TCP keepalive idle time, and the interval between probes, as in etcd.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// The listen backlog. The kernel reduces it to `net.core.somaxconn`, which is what Go asks for.
const LISTEN_BACKLOG: u32 = 65_535;
/// How long data may stay unacknowledged by the other end before a connection counts as broken.
const USER_TIMEOUT_MS: u32 = 5_000;
/// How long one address of a name may take before the next is dialled as well (RFC 8305).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// How long [`Host::connect`] waits for each address.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);

/// A member's access to the clock, entropy, sockets, tasks and threads. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Host {
    start: std::time::Instant,
    resolver: Arc<Resolver>,
    /// `None` until [`Host::fitted`].
    threads: Option<Threads>,
    memory_limit_bytes: Option<u64>,
    pub(super) simulated: Option<Arc<dyn Environment>>,
}

/// Returns the time since the Unix epoch on the wall clock of this thread's environment. It may jump.
pub(crate) fn wall_clock() -> Duration {
    match environment::current() {
        Some(environment) => environment.wall_clock(),
        None => std::time::UNIX_EPOCH.elapsed().unwrap_or_default(),
    }
}

impl Host {
    /// Creates a host in this thread's environment. The operating system's monotonic clock starts at 0 now.
    pub fn start() -> Host {
        match environment::current() {
            Some(environment) => Host { simulated: Some(environment.clone()), ..Host::with_name_service(environment) },
            None => Host::with_name_service(Arc::new(System)),
        }
    }

    pub(crate) fn with_name_service(service: Arc<dyn NameService>) -> Host {
        Host {
            start: std::time::Instant::now(),
            resolver: Arc::new(Resolver::new(service)),
            threads: None,
            memory_limit_bytes: None,
            simulated: None,
        }
    }

    /// Returns the time on this host's monotonic clock.
    pub fn now(&self) -> Instant {
        match &self.simulated {
            Some(environment) => environment.now(),
            None => Instant::from_nanos(detcd_core::time::nanos(self.start.elapsed())),
        }
    }

    /// Returns the allocator's free pages to the kernel. A simulated host has no allocator of its own.
    pub(crate) fn release_free_memory(&self) {
        if self.simulated.is_none() {
            // The collection of any heap purges the arenas that all heaps share.
            mimalloc::Heap::new().collect(true);
        }
    }

    /// Returns the CPU time that this thread has used. A simulated thread uses none.
    pub(crate) fn cpu_time(&self) -> Duration {
        self.read_cpu_clock(ClockId::ThreadCPUTime)
    }

    /// The same for all threads of the process.
    pub(crate) fn process_cpu_time(&self) -> Duration {
        self.read_cpu_clock(ClockId::ProcessCPUTime)
    }

    fn read_cpu_clock(&self, clock: ClockId) -> Duration {
        match self.simulated {
            Some(_) => Duration::ZERO,
            None => rustix::time::clock_gettime(clock).try_into().unwrap_or_default(),
        }
    }

    /// Returns the wall-clock time in nanoseconds since the Unix epoch. It may jump.
    pub fn calendar_nanos(&self) -> u128 {
        wall_clock().as_nanos()
    }

    /// Returns a cryptographically random number from the operating system.
    pub fn seed(&self) -> io::Result<u64> {
        self.entropy().map(u64::from_ne_bytes)
    }

    /// Returns `N` cryptographically random bytes.
    pub fn entropy<const N: usize>(&self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        if let Some(environment) = &self.simulated {
            environment.fill_random(&mut bytes);
            return Ok(bytes);
        }
        SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("the operating system gave no entropy"))?;
        Ok(bytes)
    }

    /// Suspends the current task for `duration`.
    pub async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(self.true_duration(duration)).await;
    }

    /// Runs a future with a timeout of `limit`. Returns `None` if it times out.
    pub async fn within<F: Future>(&self, limit: Duration, future: F) -> Option<F::Output> {
        tokio::time::timeout(self.true_duration(limit), future).await.ok()
    }

    fn true_duration(&self, duration: Duration) -> Duration {
        self.simulated.as_ref().map_or(duration, |environment| environment.true_duration(duration))
    }

    /// Returns the number of threads for one kind of CPU-bound work: half the CPUs, and at most four.
    pub fn worker_threads(&self) -> usize {
        self.threads().workers
    }

    /// Reads the memory limit and sizes the thread pools, for the values of `--cpus` and `--memory-limit-bytes`. Only
    /// the first call has an effect.
    #[doc(hidden)]
    pub fn fitted(self, cpus: usize, memory_limit_bytes: i64) -> Host {
        if self.threads.is_some() {
            return self;
        }
        let cpus = if cpus == 0 { self.cpus() } else { cpus };
        let memory_limit_bytes = super::memory::limit_bytes(memory_limit_bytes);
        Host { threads: Some(Threads::new(cpus, memory_limit_bytes)), memory_limit_bytes, ..self }
    }

    pub(crate) fn threads(&self) -> Threads {
        self.threads.unwrap_or_else(|| Threads::new(self.cpus(), None))
    }

    /// Returns the limit that [`Host::fitted`] has read.
    pub(crate) fn memory_limit_bytes(&self) -> Option<u64> {
        self.memory_limit_bytes
    }

    /// Returns the number of CPUs that the process may use.
    fn cpus(&self) -> usize {
        if self.simulated.is_some() { 1 } else { std::thread::available_parallelism().map_or(1, usize::from) }
    }

    /// Lowers the CPU priority of the calling thread. Only Linux has a priority for each thread.
    pub(crate) fn lower_priority(&self) {
        if cfg!(target_os = "linux") && self.simulated.is_none() {
            // This fails if the whole process has a lower priority already.
            let _ = rustix::process::setpriority_process(None, 10);
        }
    }

    /// Returns `usual`, unless a simulator has chosen another value for `limit`.
    pub(crate) fn limit(&self, limit: Limit, usual: usize) -> usize {
        self.simulated.as_ref().and_then(|environment| environment.limit(limit)).unwrap_or(usual)
    }

    /// Returns the simulated environment, or `None` if this is a real process.
    pub(crate) fn simulated(&self) -> Option<&dyn Environment> {
        self.simulated.as_deref()
    }

    /// Resolves a host name to its IP addresses. Returns an empty list if the lookup fails.
    pub async fn addresses(&self, name: &str) -> Vec<IpAddr> {
        self.resolver.addresses(self, name, 0).await.unwrap_or_default().iter().map(SocketAddr::ip).collect()
    }

    /// Returns the first host name of an IP address, by reverse lookup.
    pub async fn name(&self, address: IpAddr) -> Option<String> {
        self.names(address).await.into_iter().next()
    }

    /// Returns all host names of an IP address, without trailing dots. Returns an empty list if the lookup fails.
    pub async fn names(&self, address: IpAddr) -> Vec<String> {
        self.resolver.names(self, address).await.unwrap_or_default()
    }

    /// Returns the addresses of a TCP URL: at least one, IPv4 first.
    pub async fn resolve(&self, url: &Url) -> io::Result<Vec<SocketAddr>> {
        self.resolver.addresses(self, url.host(), url.port()).await
    }

    /// Looks up `_SERVICE-ssl[-SUFFIX]._tcp.DOMAIN` for `https` URLs, and the same without `-ssl` for `http` URLs.
    /// Returns each URL with its priority, and the failures as a text to append to an error message.
    pub(crate) async fn discover(
        &self,
        service: &str,
        domain: &str,
        suffix: Option<&str>,
    ) -> (Vec<(u16, Url)>, String) {
        let ask = |is_tls| self.resolver.services(self, (service, suffix), is_tls, domain);
        let (secure, plain) = tokio::join!(ask(true), ask(false));
        let (mut urls, mut failures) = (Vec::new(), String::new());
        for (is_tls, records) in [(true, secure), (false, plain)] {
            match records {
                Ok(records) => {
                    // The target "." says that there is no such service (RFC 2782).
                    for srv in records.iter().filter(|srv| !srv.target.is_empty()) {
                        match Url::of_host(is_tls, &srv.target, srv.port) {
                            Ok(url) => urls.push((srv.priority, url)),
                            Err(_) => {
                                let error = format!("ignoring the SRV target {:?}, which is no host name", srv.target);
                                tracing::warn!(error, "failed to resolve during SRV discovery");
                                failures.push_str(&format!("; {error}"));
                            }
                        }
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to resolve during SRV discovery");
                    failures.push_str(&format!("; {error}"));
                }
            }
        }
        (urls, failures)
    }

    /// Binds a listener for a URL. A host name is resolved to one address, preferably IPv4. As in Go, a wildcard
    /// address listens on both IPv4 and IPv6.
    pub async fn listen(&self, url: &Url) -> io::Result<Listener> {
        if let Some(path) = url.socket() {
            self.check_unix_sockets()?;
            return self.listen_on_socket(path).map(Listener::Socket);
        }
        let address = self.resolve(url).await?[0];
        if let Some(environment) = &self.simulated {
            return environment.listen(address).map(Listener::Simulated);
        }
        if address.ip().is_unspecified()
            && let Ok(listener) = listen_dual_stack(address.port())
        {
            return Ok(Listener::Network(listener));
        }
        let listener = TcpListener::bind(address).await?;
        // `bind` sets a backlog of 128, which clients overflow when they all reconnect at once.
        rustix::net::listen(&listener, LISTEN_BACKLOG.cast_signed())?;
        Ok(Listener::Network(listener))
    }

    fn check_unix_sockets(&self) -> io::Result<()> {
        let unsupported = io::Error::new(io::ErrorKind::Unsupported, "Unix sockets are not simulated");
        if self.simulated.is_some() { Err(unsupported) } else { Ok(()) }
    }

    /// Listens on a Unix socket, replacing a stale socket file from an earlier process.
    fn listen_on_socket(&self, path: &Path) -> io::Result<UnixListener> {
        match std::os::unix::net::UnixStream::connect(path) {
            Ok(_) => return Err(io::ErrorKind::AddrInUse.into()),
            // Connecting to a regular file is refused, too, so remove the file only if it is a socket.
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
        if let Some(environment) = &self.simulated {
            return environment.files_max();
        }
        getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files.try_into().unwrap_or(usize::MAX))
    }

    /// Accepts a connection and returns it with the remote address, if it is TCP. Sets `TCP_NODELAY` and TCP keepalive,
    /// so a connection to a vanished peer breaks after a few minutes.
    pub async fn accept(&self, listener: &Listener) -> io::Result<(Stream, Option<SocketAddr>)> {
        let (stream, from) = match listener {
            Listener::Network(listener) => listener.accept().await?,
            Listener::Socket(listener) => return Ok((Stream::Right(Either::Left(listener.accept().await?.0)), None)),
            Listener::Simulated(listener) => {
                let (socket, from) = poll_fn(|context| listener.poll_accept(context, KEEPALIVE_INTERVAL)).await;
                return Ok((Stream::Right(Either::Right(socket)), Some(from)));
            }
        };
        stream.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
        // On a dual-stack socket, an IPv4 client has an IPv4-mapped IPv6 address. Convert it back.
        Ok((Stream::Left(stream), Some(SocketAddr::new(from.ip().to_canonical(), from.port()))))
    }

    /// Connects to a URL like [`Host::connect_within`], with a timeout of 5 seconds.
    pub async fn connect(&self, url: &Url) -> io::Result<Stream> {
        self.connect_within(url, CONNECT_TIME_MAX, None).await
    }

    /// Connects to whichever address of a URL accepts first, from the address `source` if it is of the same family.
    /// `timeout` applies to each address, and not to the name lookup. Sets `TCP_NODELAY` and, on Linux, a
    /// `TCP_USER_TIMEOUT` of 5 seconds.
    pub async fn connect_within(&self, url: &Url, timeout: Duration, source: Option<IpAddr>) -> io::Result<Stream> {
        if let Some(path) = url.socket() {
            self.check_unix_sockets()?;
            return Ok(Stream::Right(Either::Left(UnixStream::connect(path).await?)));
        }
        let attempt = |address: SocketAddr| async move {
            let connected = self.within(timeout, self.connect_to(address, source)).await;
            let connected = connected.unwrap_or_else(|| Err(io::Error::new(io::ErrorKind::TimedOut, "i/o timeout")));
            connected.map_err(|error| (error.kind(), format!("dial tcp {address}: {error}")))
        };
        let mut untried = self.resolve(url).await?.into_iter();
        let (mut attempts, mut failures) = (FuturesUnordered::new(), Vec::new());
        loop {
            attempts.extend(untried.next().map(attempt));
            tokio::select! {
                biased;
                ended = attempts.next() => match ended {
                    Some(Ok(stream)) => return Ok(stream),
                    Some(Err(failure)) => failures.push(failure),
                    None => break,
                },
                () = self.sleep(NEXT_ADDRESS_DELAY), if untried.len() > 0 => {}
            }
        }
        // In a fixed order, so that callers can tell a repeated error from a new one.
        failures.sort();
        let (kinds, texts): (Vec<io::ErrorKind>, Vec<String>) = failures.into_iter().unzip();
        Err(io::Error::new(kinds[0], texts.join("; ")))
    }

    async fn connect_to(&self, address: SocketAddr, source: Option<IpAddr>) -> io::Result<Stream> {
        let Some(environment) = &self.simulated else { return connect_tcp(address, source).await.map(Stream::Left) };
        source.into_iter().for_each(|source| environment.observe_bind(source));
        let socket = environment.connect(address, Duration::from_millis(USER_TIMEOUT_MS.into())).await?;
        Ok(Stream::Right(Either::Right(socket)))
    }
}

async fn connect_tcp(address: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if let Some(source) = source.filter(|source| source.is_ipv4() == address.is_ipv4())
        && let Err(error) = socket.bind((source, 0).into())
    {
        // Behind NAT the advertised address is not local. Failing would make every peer look dead.
        static WARNED: std::sync::Once = std::sync::Once::new();
        WARNED.call_once(|| tracing::warn!(%source, %error, "cannot dial from the advertised address; using any"));
    }
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    #[cfg(target_os = "linux")]
    sockopt::set_tcp_user_timeout(&stream, USER_TIMEOUT_MS)?;
    Ok(stream)
}

/// Listens on all IPv4 and IPv6 addresses. Fails if the host has no IPv6.
fn listen_dual_stack(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    sockopt::set_ipv6_v6only(&socket, false)?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    socket.listen(LISTEN_BACKLOG)
}
