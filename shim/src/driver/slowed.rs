//! The clients whose requests have waited for their turn, for the metrics and the console.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use detcd_core::Instant;
use serde::{Deserialize, Serialize};

use super::fair_queue::{Client, Connection};

/// The number of clients that are tracked. A new one replaces the one that has waited least.
const CLIENTS_MAX: usize = 32;
/// A client is forgotten when none of its requests has waited for this long.
const RETENTION: Duration = Duration::from_secs(60);

/// A user, or else the address of a connection, which a Unix socket lacks.
type Name = Result<Arc<str>, Option<IpAddr>>;

/// What happened to the requests that were not admitted at once.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub requests: u64,
    pub refused: u64,
    pub waited: Duration,
}

/// The counts of all clients together, and of the most affected ones.
#[derive(Debug, Default)]
pub struct Slowed(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    total: Counts,
    /// Each with the time and the address of its last request.
    clients: BTreeMap<Name, (Counts, Instant, Option<IpAddr>)>,
}

impl Slowed {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a request that leaves the queue.
    pub(crate) fn record(&self, client: &Client, from: Connection, waited: Duration, is_refused: bool, now: Instant) {
        let address = match from {
            Connection::Tcp(address) => Some(address.ip()),
            Connection::Unix(_) => None,
        };
        let name = match client {
            Client::User(name) => Ok(Arc::clone(name)),
            Client::Connection(_) => Err(address),
        };
        let State { total, clients } = &mut *self.lock();
        if clients.len() == CLIENTS_MAX && !clients.contains_key(&name) {
            let least = clients.iter().min_by_key(|(_, (counts, at, _))| (now - *at < RETENTION, counts.waited));
            clients.remove(&least.expect("there are clients").0.clone());
        }
        let (counts, at, last_address) = clients.entry(name).or_default();
        *last_address = address;
        if now - std::mem::replace(at, now) >= RETENTION {
            *counts = Counts::default();
        }
        for counts in [total, counts] {
            counts.requests += 1;
            counts.refused += u64::from(is_refused);
            counts.waited += waited;
        }
    }

    /// Returns the counts since the member started.
    pub fn total(&self) -> Counts {
        self.lock().total
    }

    /// Returns at most `rows_max` of the clients that were slowed lately, those that have waited longest first.
    pub fn clients(&self, rows_max: usize, now: Instant) -> Vec<SlowedClient> {
        let mut clients: Vec<_> = self.lock().clients.clone().into_iter().collect();
        clients.retain(|(_, (_, at, _))| now - *at < RETENTION);
        clients.sort_by_key(|(_, (counts, ..))| std::cmp::Reverse(counts.waited));
        let row = |(name, (Counts { requests, refused, waited }, _, address)): (Name, (_, _, Option<IpAddr>))| {
            let address = address.map_or("unix socket".into(), |address| address.to_string());
            let name = name.map_or_else(|_| address.clone(), |user| user.to_string());
            SlowedClient { name, address, requests, refused, waited_s: waited.as_secs_f64() }
        };
        clients.into_iter().take(rows_max).map(row).collect()
    }
}

/// A client whose requests had to wait for their turn. The counts start over after a minute without any.
#[derive(Debug, Deserialize, Serialize)]
pub struct SlowedClient {
    /// The user, or without authentication the address.
    pub name: String,
    /// The address of its last request, for the metrics, which anybody may read.
    #[serde(skip)]
    pub address: String,
    pub requests: u64,
    pub refused: u64,
    pub waited_s: f64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_that_waits_longest_stays_listed_among_many_until_it_has_been_quiet_for_a_minute() {
        let (slowed, now) = (Slowed::default(), Instant::default());
        let from = |host| Connection::Tcp(([10, 0, 0, host], 1).into());
        slowed.record(&Client::User("greedy".into()), from(255), Duration::from_secs(3), true, now);
        for host in 0..200 {
            slowed.record(&Client::Connection(from(host)), from(host), Duration::from_millis(1), false, now);
        }
        let listed = slowed.clients(100, now);
        assert_eq!((listed.len(), listed[0].name.as_str(), listed[0].refused), (CLIENTS_MAX, "greedy", 1));
        assert_eq!(listed[0].address, "10.0.0.255");
        assert!(slowed.clients(100, now + RETENTION).is_empty() && slowed.total().requests == 201);
    }
}
