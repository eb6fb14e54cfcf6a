//! `detcd gateway`: a TCP proxy that spreads client connections over the members, like `etcd gateway`. It forwards
//! bytes without interpreting them. The JSON gateway is unrelated: see `grpc/gateway`.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use detcd_core::Instant;
use futures_util::future::BoxFuture;
use tokio::io::copy_bidirectional;

pub use crate::config::arguments::Gateway;
use crate::net::client_port;
use crate::os::host::{Host, Stream};
use crate::os::log_rate_limit::LogRateLimiter;

/// How long to wait after the operating system refuses a new connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The proxy's endpoints and their recent connection failures.
struct Members {
    host: Host,
    args: Gateway,
    /// The SRV priority of each endpoint. Lower values are preferred.
    priorities: Vec<u16>,
    turn: AtomicUsize,
    /// When connecting to each endpoint last failed, by endpoint index.
    unreached: Mutex<Vec<Option<Instant>>>,
    log_limiter: LogRateLimiter,
}

impl Gateway {
    /// Accepts connections and forwards them to the endpoints in round-robin order. Never returns once it listens.
    ///
    /// # Errors
    /// Fails if the listen address cannot be bound, or if discovery finds no records. The error names the flag.
    pub async fn run(self, host: Host) -> io::Result<()> {
        self.run_boxed(host).await
    }

    /// Keeps the code of the future in this crate, as `Member::start_boxed` does.
    fn run_boxed(self, host: Host) -> BoxFuture<'static, io::Result<()>> {
        Box::pin(self.serve(host))
    }

    async fn serve(mut self, host: Host) -> io::Result<()> {
        let priorities = self.discover(&host).await?;
        let listener = host.listen(&self.listen).await;
        let listener = listener.map_err(|error| io::Error::new(error.kind(), format!("--listen-addr: {error}")))?;
        let endpoints: Vec<String> = self.endpoints.iter().map(ToString::to_string).collect();
        tracing::info!(endpoints = endpoints.join(","), listen = %self.listen, "ready to proxy client requests");
        // Each proxied connection needs two file descriptors.
        let (free, _) = client_port::connections(host.files_max() / 2);
        let unreached = Mutex::new(vec![None; self.endpoints.len()]);
        let members = Arc::new(Members {
            host: host.clone(),
            args: self,
            priorities,
            turn: AtomicUsize::new(0),
            unreached,
            log_limiter: LogRateLimiter::default(),
        });
        loop {
            let permit = Arc::clone(&free).acquire_owned().await.expect("this semaphore is never closed");
            let (mut client, from) = match host.accept(&listener).await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a client's connection");
                    host.sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let members = Arc::clone(&members);
            host.spawn_detached(async move {
                match members.connect().await {
                    // On EOF or an error, both connections are closed.
                    Some(mut member) => drop(copy_bidirectional(&mut client, &mut member).await),
                    None => tracing::debug!(?from, "no member can be reached"),
                }
                drop(permit);
            });
        }
    }

    /// Replaces the endpoints with the discovered ones, if there are any to use. Returns the priority of each endpoint.
    async fn discover(&mut self, host: &Host) -> io::Result<Vec<u16>> {
        if self.has_ca_file {
            tracing::warn!("--trusted-ca-file has no effect: clients verify the members' certificates themselves");
        }
        let Some(domain) = &self.discovery_domain else { return Ok(vec![0; self.endpoints.len()]) };
        let (mut found, failures) = host.discover("etcd-client", domain, self.discovery_suffix.as_deref()).await;
        if found.is_empty() {
            let what = format!("no SRV records of etcd-client-ssl or etcd-client found in {domain}{failures}");
            return Err(io::Error::other(format!("--discovery-srv: {what}")));
        }
        found.retain(|(_, url)| url.is_tls() || self.insecure_discovery);
        if found.is_empty() {
            tracing::warn!(
                error = "all are without TLS; set --insecure-discovery to use them instead of --endpoints",
                "failed to validate discovered endpoints"
            );
            return Ok(vec![0; self.endpoints.len()]);
        }
        let (priorities, endpoints) = found.into_iter().unzip();
        self.endpoints = endpoints;
        tracing::info!("srv-server" = domain, "discovered cluster from SRV");
        Ok(priorities)
    }
}

impl Members {
    /// Connects to the next reachable endpoint, round-robin within the best priority. Those that failed within
    /// `retry_delay` are tried last.
    async fn connect(&self) -> Option<Stream> {
        let mut indexes: Vec<usize> = (0..self.args.endpoints.len()).collect();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let now = self.host.now();
        let is_away = |index: &usize| {
            let unreached = self.unreached.lock().unwrap_or_else(PoisonError::into_inner);
            unreached[*index].is_some_and(|at| now.since(at) < self.args.retry_delay)
        };
        let mut ranks: Vec<_> = indexes.iter().map(|index| (is_away(index), self.priorities[*index])).collect();
        indexes.sort_by_key(|index| ranks[*index]);
        ranks.sort_unstable();
        let preferred = ranks.iter().take_while(|rank| **rank == ranks[0]).count();
        indexes[..preferred].rotate_left(turn.checked_rem(preferred)?);
        for index in indexes {
            let url = &self.args.endpoints[index];
            let stream = self.host.connect(url).await;
            let failed = stream.is_err().then(|| self.host.now());
            self.unreached.lock().unwrap_or_else(PoisonError::into_inner)[index] = failed;
            match stream {
                Ok(stream) => return Some(stream),
                Err(error) => {
                    if let Some(more) = self.log_limiter.allow(self.host.now()) {
                        tracing::warn!(%url, %error, more, "cannot reach a member");
                    }
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::os::urls::Url;

    async fn free() -> (TcpListener, Url) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        (listener, Url::parse(&url).expect("a URL"))
    }

    #[tokio::test]
    async fn discovered_endpoints_need_tls_and_are_used_by_priority() {
        let (plain, plain_url) = free().await;
        let (secure, secure_url) = free().await;
        let record = |priority: u16, url: &Url| format!("{priority} member.test {}", url.port());
        let (host, _) = crate::os::dns::mock::Zone::host(&[
            ("_etcd-client._tcp.test", &[record(1, &plain_url).as_str()]),
            ("_etcd-client-ssl._tcp.test", &[record(2, &secure_url).as_str()]),
            ("member.test", &["127.0.0.1"]),
        ]);
        for (insecure_discovery, expected) in [(false, &secure), (true, &plain)] {
            let mut args = Gateway { discovery_domain: Some("test".into()), insecure_discovery, ..Gateway::default() };
            let priorities = args.discover(&host).await.expect("records");
            let turn = AtomicUsize::new(0);
            let unreached = Mutex::new(vec![None; priorities.len()]);
            let log_limiter = LogRateLimiter::default();
            let members = Members { host: host.clone(), args, priorities, turn, unreached, log_limiter };
            for _ in 0..2 {
                let Some(Stream::Left(stream)) = members.connect().await else { panic!("a member listens") };
                assert_eq!(stream.peer_addr().ok(), expected.local_addr().ok());
            }
        }
        let mut args = Gateway { discovery_domain: Some("other".into()), ..Gateway::default() };
        assert!(args.discover(&host).await.expect_err("no records").to_string().starts_with("--discovery-srv: "));
    }

    #[tokio::test]
    async fn clients_are_spread_round_robin_over_reachable_members() {
        let (away, away_url) = free().await;
        drop(away);
        let (index, listen) = free().await;
        drop(index);
        let mut endpoints = vec![away_url];
        for name in ["a", "b"] {
            let (listener, url) = free().await;
            endpoints.push(url);
            tokio::spawn(async move {
                while let Ok((mut stream, _)) = listener.accept().await {
                    stream.write_all(name.as_bytes()).await.expect("written");
                }
            });
        }
        let host = Host::start();
        let gateway = Gateway { endpoints, listen: listen.clone(), ..Gateway::default() };
        let _running = host.spawn(async move { gateway.run(Host::start()).await.expect("a free port") });
        let mut met = String::new();
        while met.len() < 6 {
            let Ok(mut stream) = host.connect(&listen).await else {
                tokio::time::sleep(Duration::from_millis(5)).await;
                continue;
            };
            stream.read_to_string(&mut met).await.expect("a name");
        }
        assert!(met.contains('a') && met.contains('b'), "{met}");
    }
}
