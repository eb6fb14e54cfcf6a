//! Name resolution that tolerates slow name servers.
//!
//! A lookup takes five seconds for each silent name server, which is longer than any handshake may take. So lookups run
//! in the background, where they outlive a caller that times out, and concurrent callers share one. A caller that has
//! waited briefly gets the previous answer, if that is recent. A healthy name server is thus always obeyed at once.

#[cfg(test)]
pub(crate) mod mock;
mod system;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::{FutureExt as _, Shared};
use tokio::sync::oneshot;
use tokio::time::Instant;

pub(crate) use self::system::System;
use super::host::Host;

/// How long a caller waits for a lookup before it takes the previous answer.
const FRESH_ANSWER_WAIT: Duration = Duration::from_millis(200);
/// How long an answer may stand in for a slow lookup.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(60);
/// Lookups that take this long are logged, each name at most once per `SLOW_LOG_INTERVAL`.
const SLOW: Duration = Duration::from_millis(500);
const SLOW_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// A DNS SRV record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Srv {
    /// Lower values are preferred.
    pub priority: u16,
    /// The host name, without a trailing dot.
    pub target: String,
    /// The TCP port.
    pub port: u16,
}

/// The source of answers. Its calls block.
pub trait NameService: Send + Sync + 'static {
    /// Returns the addresses of a host, with port 0.
    fn addresses(&self, host: &str) -> io::Result<Vec<SocketAddr>>;
    /// Returns all host names of an address, without trailing dots.
    fn names(&self, address: IpAddr) -> io::Result<Vec<String>>;
    /// Returns the SRV records of a name, or an empty list if it has none.
    fn services(&self, name: &str) -> io::Result<Vec<Srv>>;
}

/// Runs and shares the lookups of one process.
pub(crate) struct Resolver {
    service: Arc<dyn NameService>,
    addresses: Lookups<SocketAddr>,
    names: Lookups<String>,
    services: Lookups<Srv>,
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

impl Resolver {
    pub(crate) fn new(service: Arc<dyn NameService>) -> Resolver {
        Resolver { service, addresses: Lookups::new(), names: Lookups::new(), services: Lookups::new() }
    }

    /// Returns all addresses of a host name or IP address, at least one, IPv4 first.
    pub(crate) async fn addresses(&self, own: &Host, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(address.to_canonical(), port)]);
        }
        let (service, name) = (Arc::clone(&self.service), host.to_string());
        let mut addresses = self.addresses.get(own, host, move || service.addresses(&name)).await?;
        if addresses.is_empty() {
            return Err(io::Error::other(format!("lookup {host}: no such host")));
        }
        addresses.sort_by_key(SocketAddr::is_ipv6);
        addresses.iter_mut().for_each(|address| address.set_port(port));
        Ok(addresses)
    }

    /// Returns all host names of an address.
    pub(crate) async fn names(&self, own: &Host, address: IpAddr) -> io::Result<Vec<String>> {
        let service = Arc::clone(&self.service);
        self.names.get(own, &address.to_string(), move || service.names(address)).await
    }

    /// Returns the SRV records of etcd's `service` (`etcd-server` or `etcd-client`) in `domain`, in a fixed order.
    /// `suffix` is the value of `--discovery-srv-name`.
    pub(crate) async fn services(
        &self,
        own: &Host,
        (service, suffix): (&str, Option<&str>),
        is_tls: bool,
        domain: &str,
    ) -> io::Result<Vec<Srv>> {
        let (ssl, suffix) = (if is_tls { "-ssl" } else { "" }, suffix.map(|suffix| format!("-{suffix}")));
        let name = format!("_{service}{ssl}{}._tcp.{domain}", suffix.unwrap_or_default());
        let (source, asked) = (Arc::clone(&self.service), name.clone());
        let mut records = self.services.get(own, &name, move || source.services(&asked)).await?;
        records.sort();
        Ok(records)
    }
}

type Answer<T> = Result<Vec<T>, String>;

/// A lookup that several callers wait for. tokio's `watch` would wake them in a random order, which the simulator
/// cannot undo for the futures of one `FuturesUnordered`.
type Running<T> = Shared<oneshot::Receiver<Answer<T>>>;

/// The running and recent lookups of one kind, by name.
struct Lookups<T>(Arc<Mutex<BTreeMap<String, Lookup<T>>>>);

struct Lookup<T> {
    running: Option<Running<T>>,
    /// When the last lookup ended, and its records if it succeeded.
    ended_at: Instant,
    records: Option<Vec<T>>,
    logged_at: Option<Instant>,
}

impl<T: Clone + Send + Sync + 'static> Lookups<T> {
    fn new() -> Lookups<T> {
        Lookups(Arc::default())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Lookup<T>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn get(
        &self,
        host: &Host,
        name: &str,
        ask: impl FnOnce() -> io::Result<Vec<T>> + Send + 'static,
    ) -> io::Result<Vec<T>> {
        let (running, previous) = self.start_or_join(host, name, ask);
        let fresh = running.map(|answer| answer.unwrap_or_else(|_| Err("the lookup was aborted".into())));
        let answer = match previous {
            Some(previous) => host.within(FRESH_ANSWER_WAIT, fresh).await.unwrap_or(Ok(previous)),
            None => fresh.await,
        };
        answer.map_err(|error| io::Error::other(format!("lookup {name}: {error}")))
    }

    /// Returns the running lookup of `name`, which it starts if there is none, and the previous answer.
    fn start_or_join(
        &self,
        host: &Host,
        name: &str,
        ask: impl FnOnce() -> io::Result<Vec<T>> + Send + 'static,
    ) -> (Running<T>, Option<Vec<T>>) {
        let mut lookups = self.lock();
        lookups.retain(|_, lookup| lookup.running.is_some() || lookup.ended_at.elapsed() < ANSWER_AGE_MAX);
        let new = || Lookup { running: None, ended_at: Instant::now(), records: None, logged_at: None };
        let lookup = lookups.entry(name.to_string()).or_insert_with(new);
        let previous = lookup.records.clone().filter(|_| lookup.ended_at.elapsed() < ANSWER_AGE_MAX);
        let running = lookup.running.get_or_insert_with(|| {
            let (done, running) = oneshot::channel();
            let (lookups, name, own) = (Lookups(Arc::clone(&self.0)), name.to_string(), host.clone());
            host.spawn_detached(async move {
                let begun = Instant::now();
                let answer = own.spawn_blocking(ask).await.map_err(|error| error.to_string());
                lookups.record(&name, &answer, begun.elapsed());
                done.send(answer).ok();
            });
            running.shared()
        });
        (running.clone(), previous)
    }

    fn record(&self, name: &str, answer: &Answer<T>, took: Duration) {
        let mut lookups = self.lock();
        let Some(lookup) = lookups.get_mut(name) else { return };
        (lookup.running, lookup.ended_at, lookup.records) = (None, Instant::now(), answer.clone().ok());
        if took < SLOW || lookup.logged_at.is_some_and(|at| at.elapsed() < SLOW_LOG_INTERVAL) {
            return;
        }
        lookup.logged_at = Some(lookup.ended_at);
        drop(lookups);
        tracing::warn!(
            host = name,
            took = format!("{:.3}s", took.as_secs_f64()),
            error = answer.as_ref().err(),
            "slow DNS lookup; check that the name servers in /etc/resolv.conf respond"
        );
    }
}
