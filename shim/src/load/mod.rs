//! The statistics behind the console and `detcd top`. They begin at the start with `--enable-console`, and otherwise
//! with the first report. All are bounded.
//!
//! Space and writes are sampled from the MVCC history, off the path of requests, and so cover the whole cluster.
//! Clients, reads and watchers are those of this member.

mod charts;
mod clients;
mod collect;
mod holders;
mod prefixes;
pub mod report;
mod sample;
mod watchers;

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use detcd_core::Instant;
use serde::Serialize;
use tokio::sync::watch;

pub use self::clients::Exchange;
pub use self::collect::Sources;
pub use self::holders::Holders;
pub use self::watchers::WatchProgress;

use self::charts::Point;
use self::clients::Attributed;
use self::prefixes::Version;
use self::report::{Client, PrefixSpace, PrefixWrites, Report, Space};
use self::sample::Sample;
use crate::driver::calls::Calls;
use crate::logging::name_of;

/// In samples and rankings, an operation weighs as much as this many bytes.
const OPERATION_WEIGHT: u64 = 1024;
/// So much does a key that a request scans.
const KEY_WEIGHT: u64 = 16;
/// A request that scans fewer keys is never listed among the scans.
const SCANNED_KEYS_MIN: u64 = 256;
const SAMPLES_PER_INTERVAL: usize = 1024;
const SPACE_SAMPLES: usize = 16_384;
/// A smaller response is never listed among the largest reads.
const READ_BYTES_MIN: usize = 4096;
const REQUEST_TEXT_BYTES_MAX: usize = 600;
const ROWS_MAX: usize = 10;
/// The number of slow requests and of elections that are kept.
const EVENTS_MAX: usize = 20;
/// A prime, so that lease IDs with any stride spread over all slots.
const LEASE_SLOTS: u64 = 16_381;
/// The store is scanned only on demand, and at most this often.
const SCAN_INTERVAL_MIN: Duration = Duration::from_secs(3);
/// A scan is followed by a pause this many times as long.
const SCAN_PAUSE_FACTOR: u32 = 100;
/// How long a report waits for a scan before it uses the previous one.
const SCAN_WAIT: Duration = Duration::from_millis(30);

/// The statistics of one member.
pub struct Load {
    calls: Arc<Calls>,
    traffic: Sample<Attributed>,
    writes: Sample<Version>,
    /// When each interval of these samples began.
    intervals: Mutex<VecDeque<Instant>>,
    /// The last scan of the store, and when the next one may start.
    space: watch::Sender<(Space, Instant)>,
    /// A direct-mapped cache of the client that last granted or renewed a lease.
    lease_holders: Vec<Mutex<(i64, Client)>>,
    holders: Arc<Holders>,
    pub points: Mutex<VecDeque<Point>>,
    pub slow: Mutex<VecDeque<SlowRequest>>,
    pub elections: Mutex<VecDeque<Election>>,
}

/// A request that took longer than `--warning-unary-request-duration`.
#[derive(Clone, Serialize)]
pub struct SlowRequest {
    time: u64,
    took_s: f64,
    client: Client,
    request: String,
    error: Option<&'static str>,
}

/// The start of a term's leadership, as this member saw it.
#[derive(Clone, Serialize)]
pub struct Election {
    time: u64,
    /// Whether the member found this leader in office at its start. `time` is then only an upper bound.
    before_start: bool,
    term: u64,
    /// The member ID.
    leader: String,
}

impl Load {
    /// Creates empty statistics. [`Load::collect`] keeps them current.
    pub fn new(calls: &Arc<Calls>, holders: &Arc<Holders>) -> Arc<Load> {
        let now = calls.host().now();
        Arc::new(Load {
            calls: Arc::clone(calls),
            traffic: Sample::new(SAMPLES_PER_INTERVAL),
            writes: Sample::new(SAMPLES_PER_INTERVAL),
            intervals: Mutex::new([now].into()),
            space: watch::Sender::new((Space::default(), now)),
            lease_holders: (0..LEASE_SLOTS).map(|_| Mutex::default()).collect(),
            holders: Arc::clone(holders),
            points: Mutex::default(),
            slow: Mutex::default(),
            elections: Mutex::default(),
        })
    }

    /// Counts an exchange. `nonce` differs between exchanges. The closures run only if it is sampled.
    #[inline]
    pub fn record(
        &self,
        exchange: Exchange,
        nonce: u64,
        client: impl FnOnce() -> Client,
        read: impl FnOnce() -> Option<String>,
    ) {
        let bytes = (exchange.received_bytes + exchange.sent_bytes) as u64;
        let weight = OPERATION_WEIGHT + bytes + KEY_WEIGHT * exchange.scanned_keys;
        self.traffic.offer(weight, nonce, || {
            let is_large = exchange.sent_bytes >= READ_BYTES_MIN || exchange.scanned_keys >= SCANNED_KEYS_MIN;
            let read = is_large.then(read).flatten().map(truncated);
            Attributed { exchange, client: client(), read }
        });
    }

    /// Notes a slow request, unless one at least half as slow was noted in this second: a stall delays thousands.
    pub fn record_slow(
        &self,
        took: Duration,
        error: Option<&'static str>,
        describe: impl FnOnce() -> (Client, String),
    ) {
        let (time, took_s) = (self.unix_time(), took.as_secs_f64());
        if lock(&self.slow).back().is_none_or(|last| last.time != time || 2.0 * last.took_s < took_s) {
            let (client, request) = describe();
            push_bounded(
                &self.slow,
                SlowRequest { time, took_s, client, request: truncated(request), error },
                EVENTS_MAX,
            );
        }
    }

    /// Notes that the client at `address` has granted or renewed a lease.
    pub fn record_lease(&self, lease: i64, address: Option<SocketAddr>, client: impl FnOnce() -> Client) {
        let mut slot = self.lease_slot(lease);
        if (slot.0, slot.1.address) != (lease, address) {
            *slot = (lease, client());
        }
    }

    /// Returns the client that last granted or renewed a lease through this member, if that is still known.
    pub fn lease_holder(&self, lease: i64) -> Option<Client> {
        Some(self.lease_slot(lease)).filter(|slot| slot.0 == lease && lease != 0).map(|slot| slot.1.clone())
    }

    fn lease_slot(&self, lease: i64) -> MutexGuard<'_, (i64, Client)> {
        lock(&self.lease_holders[(lease.unsigned_abs() % LEASE_SLOTS) as usize])
    }

    /// Summarizes the statistics, and starts a scan of the store if one is due. `connections` has their number for
    /// each host.
    pub async fn report(self: &Arc<Self>, connections: Vec<(Option<IpAddr>, u64)>) -> Report {
        let host = self.calls.host();
        let starts =
            |(space, due): &mut (Space, Instant)| *due <= host.now() && !std::mem::replace(&mut space.scanning, true);
        if self.space.send_if_modified(starts) {
            let (load, scanning) = (Arc::clone(self), host.clone());
            host.spawn_detached(async move { scanning.spawn_blocking(move || load.scan_space()).await });
        }
        let mut space = self.space.subscribe();
        host.within(SCAN_WAIT, async { space.wait_for(|(space, _)| !space.scanning).await.is_ok() }).await;
        let load = Arc::clone(self);
        self.calls.spawn_blocking(move || load.summarize(connections), ()).await
    }

    fn scan_space(&self) {
        let (began, sample) = (self.calls.host().now(), Sample::new(SPACE_SAMPLES));
        let last = self.calls.view().revision();
        prefixes::scan(|| self.calls.view(), 0, last, 0, &sample);
        let prefixes = prefixes::heaviest(&sample).into_iter().map(|found| PrefixSpace {
            prefix: found.name,
            depth: found.depth,
            bytes: found.bytes.round(),
            versions: found.versions.round(),
        });
        let space = Space { scanning: false, time: self.unix_time(), prefixes: prefixes.collect() };
        let now = self.calls.host().now();
        self.space.send_replace((space, now + SCAN_INTERVAL_MIN.max((now - began) * SCAN_PAUSE_FACTOR)));
    }

    fn summarize(&self, connections: Vec<(Option<IpAddr>, u64)>) -> Report {
        let (traffic, window_s) = (self.traffic.items(), self.window_s());
        let writes = prefixes::heaviest(&self.writes).into_iter().map(|found| PrefixWrites {
            prefix: found.name,
            depth: found.depth,
            writes_per_s: found.versions / window_s,
            bytes_per_s: found.bytes / window_s,
            new_keys_per_s: found.new_keys / window_s,
        });
        let host = |client: &Client| host_name(client.address.map(|address| address.ip()));
        Report {
            member: name_of(&self.calls.view(), self.calls.status().member).unwrap_or_default().to_string(),
            window_s,
            space: self.space.borrow().0.clone(),
            writes: writes.collect(),
            users: clients::heaviest(&traffic, window_s, |client| client.user.clone()),
            addresses: clients::heaviest(&traffic, window_s, host),
            reads: clients::largest_reads(&traffic),
            scans: clients::largest_scans(&traffic, window_s),
            watcher_holders: self.holders.watchers.heaviest(),
            lease_holders: self.holders.leases.heaviest(&self.calls.view()),
            connections: holders::busiest_hosts(connections),
            watchers: self.holders.watchers.lagging(ROWS_MAX).1,
            slowed: self.calls.published().slowed.clients(ROWS_MAX, self.calls.host().now()),
        }
    }

    fn window_s(&self) -> f64 {
        let began = lock(&self.intervals)[0];
        self.calls.host().now().since(began).as_secs_f64().max(1.0)
    }

    fn unix_time(&self) -> u64 {
        (self.calls.host().calendar_nanos() / 1_000_000_000) as u64
    }
}

/// Returns a copy of the points, the slow requests or the elections, oldest first.
pub fn recent<T: Clone>(queue: &Mutex<VecDeque<T>>) -> VecDeque<T> {
    lock(queue).clone()
}

fn host_name(host: Option<IpAddr>) -> String {
    host.map_or("unix socket".into(), |host| host.to_string())
}

fn truncated(text: String) -> String {
    if text.len() <= REQUEST_TEXT_BYTES_MAX {
        return text;
    }
    format!("{}...", &text[..text.floor_char_boundary(REQUEST_TEXT_BYTES_MAX - "...".len())])
}

fn push_bounded<T>(queue: &Mutex<VecDeque<T>>, item: T, items_max: usize) {
    let mut queue = lock(queue);
    if queue.len() == items_max {
        queue.pop_front();
    }
    queue.push_back(item);
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
