//! The one place where clock, entropy, sockets, tasks and threads come from.
//!
//! Everything asynchronous in this crate goes through here, and files are `disk`'s alone. The loop around the node
//! knows neither: it has a `Body`, so that it runs on a simulated runtime as well.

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

/// Sockets.
pub use crate::net::socket::{Listener, Stream};

use crate::config::urls::Url;

/// After so much silence the other end of a connection is asked whether it is there, and again after as much (etcd's
/// times).
const SILENCE: Duration = Duration::from_secs(30);
/// How many connections may wait to be accepted, as the standard library has it.
const WAITING_MAX: u32 = 1024;
/// How long data may stay unacknowledged by the other end before a connection counts as broken.
const UNACKNOWLEDGED_MS_MAX: u32 = 5_000;

/// Clock, entropy, sockets, tasks and threads of one member. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Host {
    start: std::time::Instant,
}

/// A task that ends when this is dropped.
#[derive(Debug)]
pub struct Task(tokio::task::JoinHandle<()>);

impl Task {
    /// Ends the task, and waits until it holds nothing any more, no port for example.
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
    /// A host whose clock starts now.
    pub fn start() -> Host {
        Host { start: std::time::Instant::now() }
    }

    /// The time on this host's monotonic clock.
    pub fn now(&self) -> Instant {
        Instant::from_nanos(detcd_core::time::nanos(self.start.elapsed()))
    }

    /// The nanoseconds since 1970 by this host's calendar, which may jump.
    pub fn calendar_nanos(&self) -> u128 {
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0, |since| since.as_nanos())
    }

    /// A number that nobody can foresee, from the operating system.
    pub fn seed(&self) -> io::Result<u64> {
        self.entropy().map(u64::from_ne_bytes)
    }

    /// Up to 256 such bytes.
    pub fn entropy<const N: usize>(&self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        let length = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
        if length < bytes.len() {
            return Err(io::Error::other("getrandom returned fewer bytes than requested"));
        }
        Ok(bytes)
    }

    /// Waits.
    pub async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    /// Runs a future for at most `limit`; `None` if it was not done by then.
    pub async fn within<F: Future>(&self, limit: Duration, future: F) -> Option<F::Output> {
        tokio::time::timeout(limit, future).await.ok()
    }

    /// The addresses of a host, as far as they are known.
    pub async fn addresses(&self, name: &str) -> Vec<IpAddr> {
        tokio::net::lookup_host((name, 0)).await.map_or(Vec::new(), |found| found.map(|one| one.ip()).collect())
    }

    /// The name of an address, if it has one.
    pub async fn name(&self, address: IpAddr) -> Option<String> {
        self.spawn_blocking(move || dns_lookup::lookup_addr(&address).ok()).await
    }

    /// Runs a future beside the others, for as long as the task is kept.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) -> Task {
        Task(tokio::spawn(future))
    }

    /// Runs a future beside the others until it ends by itself.
    pub fn spawn_detached(&self, future: impl Future<Output = ()> + Send + 'static) {
        drop(tokio::spawn(future));
    }

    /// Runs a function that takes long beside the tasks, on one of the runtime's threads for that.
    ///
    /// # Panics
    ///
    /// If the function does.
    pub async fn spawn_blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        match tokio::task::spawn_blocking(work).await {
            Ok(value) => value,
            Err(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }

    /// Lets the thread that calls it wait; not for tasks.
    pub fn pause_thread(&self, duration: Duration) {
        std::thread::sleep(duration);
    }

    /// Runs a function on a thread of its own.
    pub fn thread<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<std::thread::JoinHandle<T>> {
        std::thread::Builder::new().name(name.into()).spawn(work)
    }

    /// Listens on a URL. A name is resolved to one address, IPv4 if there is one, and every address of one family means
    /// those of the other, too, as in Go.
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
        TcpListener::bind(address).await.map(Listener::Network)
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

    /// How many files this process may have open, sockets among them.
    pub fn files_max(&self) -> usize {
        getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files.try_into().unwrap_or(usize::MAX))
    }

    /// Waits for a connection, with TCP_NODELAY set. One whose other end has vanished breaks some minutes later.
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

    /// Connects to a URL, with TCP_NODELAY set, and with a limit to how long the other end may stay silent.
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
