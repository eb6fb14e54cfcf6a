//! Continuous backup: runs the core's archiver against a directory or an S3-compatible store.

mod bucket;
mod credentials;
mod demands;
mod directory;
mod endpoint;
mod failure;
mod http;
mod listing;
mod profile;
mod proxy;
mod reading;
mod retry;
mod store;
mod task;
pub(crate) mod witness;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use detcd_core::Instant;
use detcd_core::archive::{ArchiveConfig, Archiver, Backlog, MemberState};
use detcd_core::encryption::{Entropy, Keyring};
use detcd_core::types::LogIndex;
use tokio::sync::{oneshot, watch};

use self::demands::Demands;
use self::store::Store;
use self::task::{Executor, Task};
use crate::config::Config;
use crate::config::backups::ArchiveSettings;
use crate::driver::calls::Calls;
use crate::metrics::ArchiveMetrics;
use crate::os::environment::Step;
use crate::os::host::{Host, wall_clock};
use crate::peers::Dialer;

pub(crate) use self::demands::{DemandQueue, Progress};
pub(crate) use self::profile::parse_profile;
pub(crate) use self::reading::{ArchiveReader, format_time};
pub use crate::config::location::Location;

/// The size of an object before compression.
const OBJECT_BYTES: usize = 4 << 20;
/// The archiver looks for work this many times within `--archive-max-lag`, and at least once a second.
const POLLS_PER_LAG: u32 = 40;
/// The default size of the backlog, unless that is more than one of this many parts of the memory limit.
const BUFFER_BYTES: u64 = 256 << 20;
const BUFFER_PARTS: u64 = 8;
/// An idle member makes less than one request in this time.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// Less than a day, so that the read-through does not always follow the daily base, when the log is short.
const READ_INTERVAL: Duration = Duration::from_hours(19);
/// The backlog sees steps that apply nothing this often, to notice a stall or the loss of the leader.
const IDLE_STEP_INTERVAL: Duration = Duration::from_millis(50);
/// How long a stopping member may take to upload its backlog.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// The end of the backlog that the node's thread fills.
pub struct Feed {
    backlog: Arc<Mutex<Backlog>>,
    applied: LogIndex,
    recorded_at: Instant,
}

/// An archiver that has not started yet.
pub(crate) struct Prepared {
    host: Host,
    store: Store,
    archiver: Archiver,
    backlog: Arc<Mutex<Backlog>>,
    poll_interval: Duration,
}

/// A running archiver. Dropping this ends it.
pub(crate) struct Archiving {
    pub demands: DemandQueue,
    stop: watch::Sender<bool>,
    ended: oneshot::Receiver<()>,
}

fn lock(backlog: &Mutex<Backlog>) -> MutexGuard<'_, Backlog> {
    backlog.lock().unwrap_or_else(PoisonError::into_inner)
}

fn unix_ms() -> u64 {
    wall_clock().as_millis().try_into().unwrap_or(u64::MAX)
}

impl Feed {
    /// Adds the entries that a step has applied. The archiver holds the lock only to copy or drop references.
    pub(crate) fn record(&mut self, step: &Step<'_>) {
        if step.view.applied() != self.applied || step.began.since(self.recorded_at) >= IDLE_STEP_INTERVAL {
            self.applied = step.view.applied();
            self.recorded_at = step.began;
            let Step { began: now, view, status, .. } = *step;
            let member =
                MemberState { now, unix_ms: unix_ms(), view, status, is_memory_scarce: step.node.is_memory_scarce() };
            lock(&self.backlog).record(step.outputs, &member);
        }
    }
}

impl Prepared {
    /// Checks the settings and the environment. The store need not be reachable.
    pub(crate) fn of(host: &Host, config: &Config) -> Result<Option<Prepared>, String> {
        config.backups.archive.as_ref().map(|it| Prepared::new(host, it)).transpose()
    }

    fn new(host: &Host, settings: &ArchiveSettings) -> Result<Prepared, String> {
        let ArchiveSettings { ref location, lag_max, retention, buffer_bytes } = *settings;
        let store = Store::open(host, location, Duration::ZERO).map_err(|why| format!("--archive-url: {why}"))?;
        let random = host.seed().and_then(|seed| Ok((seed, Entropy::new(host.entropy()?))));
        let (seed, entropy) = random.map_err(|error| error.to_string())?;
        let config = ArchiveConfig {
            lag_max,
            retention,
            object_bytes: OBJECT_BYTES,
            idle_interval: IDLE_INTERVAL,
            read_interval: READ_INTERVAL,
            has_store_clock: matches!(location, Location::S3 { .. }),
        };
        let archiver = Archiver::new(config, seed, entropy);
        let bytes_max = match buffer_bytes {
            0 => host.memory_limit_bytes().map_or(BUFFER_BYTES, |limit| BUFFER_BYTES.min(limit / BUFFER_PARTS)),
            given => given,
        };
        tracing::info!(url = %location, "buffer-bytes" = bytes_max, "continuous backup is enabled");
        let poll_interval = (lag_max / POLLS_PER_LAG).min(Duration::from_secs(1));
        let backlog = Arc::new(Mutex::new(Backlog::new(bytes_max)));
        Ok(Prepared { host: host.clone(), store, archiver, backlog, poll_interval })
    }

    pub(crate) fn feed(&self) -> Feed {
        Feed { backlog: Arc::clone(&self.backlog), applied: LogIndex(0), recorded_at: Instant::default() }
    }

    /// Starts the archiver on a thread of its own, so that compression and hashing delay no request.
    pub(crate) fn start(
        self,
        calls: &Arc<Calls>,
        dialer: &Dialer,
        keyring: watch::Receiver<Keyring>,
        metrics: ArchiveMetrics,
    ) -> io::Result<Archiving> {
        let (stop, stops) = watch::channel(false);
        let (running, ended) = oneshot::channel();
        let Prepared { host, store, archiver, backlog, poll_interval } = self;
        let (queue, demands) = Demands::new();
        let executor = Executor { store, calls: Arc::clone(calls), dialer: dialer.clone() };
        let mut task = Task {
            archiver,
            backlog,
            calls: Arc::clone(calls),
            metrics,
            poll_interval,
            demands,
            errors: BTreeMap::new(),
            unfollowed_since: None,
        };
        host.dedicated_with_io("archive", async move {
            let mut dropped = stops.clone();
            tokio::select! {
                biased;
                _ = dropped.wait_for(|_| false) => {}
                () = task.run(&executor, keyring, stops) => {}
            }
            drop(running);
        })?;
        Ok(Archiving { demands: queue, stop, ended })
    }
}

impl Archiving {
    /// Uploads the backlog of a node that has stopped, unless the store fails or is slow.
    pub(crate) async fn finish(self, host: &Host) {
        self.stop.send_replace(true);
        if host.within(FLUSH_TIMEOUT, self.ended).await.is_none() {
            tracing::warn!("timed out archiving the last entries; another member or the next start will");
        }
    }
}
