//! The accept loop and the connection limits of client and metrics ports. One listener serves both gRPC and plain HTTP.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use detcd_wire::{Server, Service, Transport};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use crate::net::open_connections::OpenConnections;
use crate::net::port::{Acceptor, Admitted, PendingHandshakes, Port};
use crate::net::tls::Http;
use crate::os::host::{Host, Stream, Task};
use crate::os::log_rate_limit::LogRateLimiter;
use crate::os::urls::Url;

/// The maximum number of concurrent client handshakes, and their timeout. The number is lowered so that at least half
/// of the connections are left for established clients.
const HANDSHAKES_MAX: u32 = 1_024;
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(30);
/// The maximum number of client connections, if the limit on open files allows it. Further ones wait in the listen
/// backlog.
pub const CONNECTIONS_MAX: usize = 32_768;
/// The file descriptors reserved for the disk and for peers, but at most half of the process's limit.
const FILES_KEPT: usize = 512;
/// The maximum number of connections to the metrics ports, on top of the client connections.
const PROBES_MAX: usize = 64;
/// How long to wait after `accept` fails, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Spawns an accept loop for each port, which runs until `stopping` becomes true. Each connection holds a permit of
/// `open`, so all permits are free once the last connection has closed. `http_urls` is
/// `--listen-client-http-urls`.
pub fn all<S: Service>(
    host: &Host,
    ports: Vec<Port>,
    http_urls: &[Url],
    server: Arc<Server<S>>,
    open: Arc<Semaphore>,
    counted: Arc<OpenConnections>,
    stopping: &watch::Receiver<bool>,
) -> Vec<Task> {
    let half = u32::try_from(open.available_permits().div_ceil(2)).expect("a small number");
    let handshakes = PendingHandshakes::new(host.clone(), half.min(HANDSHAKES_MAX), HANDSHAKE_TIME_MAX);
    let (stopping, refused) = (stopping.clone(), LogRateLimiter::default());
    let serving = Arc::new(Serving { host: host.clone(), server, open, counted, handshakes, stopping, refused });
    let serve = |port| {
        let is_for_grpc = is_for_grpc(&port, http_urls);
        host.spawn(Arc::clone(&serving).serve(port, is_for_grpc))
    };
    ports.into_iter().map(serve).collect()
}

/// Returns whether etcd would serve only gRPC on this port. With TLS it limits pings only there: on its other TLS ports
/// gRPC runs inside Go's HTTP server, which has no keepalive enforcement (`embed/serve.go`).
fn is_for_grpc(port: &Port, http_urls: &[Url]) -> bool {
    let is_this_port = |url: &Url| match port.listener.address() {
        Some(address) => url.socket().is_none() && url.port() == address.port(),
        None => url.socket().is_some(),
    };
    !http_urls.is_empty() && !http_urls.iter().any(is_this_port)
}

/// The state that the accept loops of a group of ports share.
struct Serving<S> {
    host: Host,
    server: Arc<Server<S>>,
    open: Arc<Semaphore>,
    counted: Arc<OpenConnections>,
    handshakes: Arc<PendingHandshakes>,
    stopping: watch::Receiver<bool>,
    /// Limits the log lines about rejected connections.
    refused: LogRateLimiter,
}

impl<S: Service> Serving<S> {
    /// Accepts connections on a port until the member stops. Open connections then finish their calls in progress.
    async fn serve(self: Arc<Self>, port: Port, is_for_grpc: bool) {
        loop {
            let permit = Arc::clone(&self.open).acquire_owned().await.expect("this semaphore is never closed");
            let accepted = tokio::select! {
                biased;
                _ = wait_for_end(self.stopping.clone()) => return,
                accepted = self.host.accept(&port.listener) => accepted,
            };
            match accepted {
                Ok((stream, address)) => {
                    self.spawn_connection(port.acceptor.clone(), is_for_grpc, stream, address, permit).await
                }
                Err(error) => {
                    if let Some(more) = self.refused.allow(self.host.now()) {
                        let advice = "check the limit on open files";
                        tracing::warn!(%error, advice, more, "failed to accept client connection");
                    }
                    self.host.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Spawns the task that performs a client's handshake and then serves its connection.
    async fn spawn_connection(
        self: &Arc<Self>,
        acceptor: Acceptor,
        is_for_grpc: bool,
        stream: Stream,
        address: Option<SocketAddr>,
        permit: OwnedSemaphorePermit,
    ) {
        let serving = Arc::clone(self);
        let slot = self.handshakes.enter().await;
        self.host.spawn_detached(async move {
            let server = &serving.server;
            let end = wait_for_end(serving.stopping.clone());
            // Until gRPC is served, HTTP/2 connections are closed so that clients fail over. Prefer HTTP/1 then, so
            // that probes, which speak both, get a response.
            let preferred = if server.service().takes_calls() { Http::Two } else { Http::One };
            let served = match slot.run(acceptor.admit(stream, address, preferred)).await {
                Ok((stream, peer)) => {
                    let is_tls = matches!(stream, Admitted::Right(_));
                    let transport = Transport { is_tls, limits_pings: !is_tls || is_for_grpc };
                    let _counted = serving.counted.open(address.map(|address| address.ip()), is_tls);
                    server.serve_over(transport, stream, peer, end).await
                }
                // Not worth a log line: load balancers probe a port by connecting and closing.
                Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => Err(error),
                Err(error) => {
                    if let Some(more) = serving.refused.allow(serving.host.now()) {
                        let from = crate::os::socket::origin(address);
                        tracing::warn!(from, %error, more, "rejected connection on client endpoint");
                    }
                    Ok(())
                }
            };
            if let Err(error) = served {
                tracing::debug!(from = crate::os::socket::origin(address), %error, "client connection failed");
            }
            drop(permit);
        });
    }
}

async fn wait_for_end(mut stopping: watch::Receiver<bool>) {
    // An error means that the sender was dropped with the member.
    drop(stopping.wait_for(|stopping| *stopping).await);
}

/// Returns the semaphore that limits client connections, and its size, given the process's limit on open files.
pub fn connections(files_max: usize) -> (Arc<Semaphore>, u32) {
    let max = (files_max - FILES_KEPT.min(files_max / 2)).min(CONNECTIONS_MAX);
    (Arc::new(Semaphore::new(max)), u32::try_from(max).expect("a small number"))
}

/// Returns the semaphore that limits connections to the metrics ports.
pub fn probes() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(PROBES_MAX))
}

#[cfg(test)]
mod tests;
