//! Continuous backup: runs the core's archiver against a directory or an S3-compatible store.

mod bucket;
mod credentials;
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

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use detcd_core::Role;
use detcd_core::archive::{ArchiveConfig, Archiver, Backlog, Event, MemberState, Request};
use detcd_core::encryption::{Entropy, Keyring};
use detcd_core::types::LogIndex;
use tokio::sync::{oneshot, watch};

pub(crate) use self::profile::parse_profile;
pub(crate) use self::reading::{ArchiveReader, format_time};
pub use self::store::Location;
use self::store::Store;
use crate::observe::memory::limit_bytes;
use crate::observe::metrics::ArchiveMetrics;
use crate::runtime::driver::{Published, Step};
use crate::runtime::host::{Host, wall_clock};

/// The size of an object before compression.
const OBJECT_BYTES: usize = 4 << 20;
/// The archiver looks for work this many times within `--archive-max-lag`, and at least once a second.
const POLLS_PER_LAG: u32 = 40;
/// The default size of the backlog, unless that is more than one of this many parts of the memory limit.
const BUFFER_BYTES: u64 = 256 << 20;
const BUFFER_PARTS: u64 = 8;
/// How long a stopping member may take to upload its backlog.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings of continuous backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveSettings {
    /// Where the archive is.
    pub location: Location,
    /// How far it may be behind.
    pub lag_max: Duration,
    /// How long a revision stays restorable.
    pub retention: Duration,
    /// The size of the backlog, or 0 for a default that fits the memory limit.
    pub buffer_bytes: u64,
}

/// The end of the backlog that the node's thread fills.
pub struct Feed {
    backlog: Arc<Mutex<Backlog>>,
    applied: LogIndex,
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
        if std::mem::replace(&mut self.applied, step.view.applied()) != self.applied {
            let (is_leader, is_memory_scarce) = (step.status.role == Role::Leader, step.node.is_memory_scarce());
            let member =
                MemberState { now: step.began, unix_ms: unix_ms(), view: step.view, is_leader, is_memory_scarce };
            lock(&self.backlog).record(step.outputs, &member);
        }
    }
}

impl Prepared {
    /// Checks the settings and the environment. The store need not be reachable.
    pub(crate) fn new(host: &Host, settings: &ArchiveSettings, memory_limit_flag: i64) -> Result<Prepared, String> {
        let ArchiveSettings { ref location, lag_max, retention, buffer_bytes } = *settings;
        let store = Store::open(host, location, Duration::ZERO).map_err(|why| format!("--archive-url: {why}"))?;
        let random = host.seed().and_then(|seed| Ok((seed, Entropy::new(host.entropy()?))));
        let (seed, entropy) = random.map_err(|error| error.to_string())?;
        let archiver = Archiver::new(ArchiveConfig { lag_max, retention, object_bytes: OBJECT_BYTES }, seed, entropy);
        let bytes_max = match buffer_bytes {
            0 => limit_bytes(memory_limit_flag).map_or(BUFFER_BYTES, |limit| BUFFER_BYTES.min(limit / BUFFER_PARTS)),
            given => given,
        };
        tracing::info!(url = %location, "buffer-bytes" = bytes_max, "continuous backup is enabled");
        let poll_interval = (lag_max / POLLS_PER_LAG).min(Duration::from_secs(1));
        let backlog = Arc::new(Mutex::new(Backlog::new(bytes_max)));
        Ok(Prepared { host: host.clone(), store, archiver, backlog, poll_interval })
    }

    pub(crate) fn feed(&self) -> Feed {
        Feed { backlog: Arc::clone(&self.backlog), applied: LogIndex(0) }
    }

    /// Starts the archiver on a thread of its own, so that compression and hashing delay no request.
    pub(crate) fn start(
        self,
        published: Arc<Published>,
        keyring: watch::Receiver<Keyring>,
        metrics: ArchiveMetrics,
    ) -> io::Result<Archiving> {
        let ((stop, stops), (running, ended)) = (watch::channel(false), oneshot::channel());
        let Prepared { host, store, archiver, backlog, poll_interval } = self;
        let mut task = Task { host: host.clone(), archiver, backlog, published, metrics, poll_interval, error: None };
        host.dedicated_with_io("archive", async move {
            let mut dropped = stops.clone();
            tokio::select! {
                biased;
                _ = dropped.wait_for(|_| false) => {}
                () = task.run(&store, keyring, stops) => {}
            }
            drop(running);
        })?;
        Ok(Archiving { stop, ended })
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

impl Store {
    /// Executes a request of the archiver, and returns the names that it has listed.
    async fn execute(&self, request: Request) -> Result<Vec<String>, String> {
        match request {
            Request::List { dir, after } => Ok(self.list(&dir, &after).await?.0.into_iter().map(|it| it.0).collect()),
            Request::Put { name, body } => self.put(&name, body).await.map(|()| Vec::new()),
            Request::Delete { name } => self.delete(&name).await.map(|()| Vec::new()),
        }
    }
}

struct Task {
    host: Host,
    archiver: Archiver,
    backlog: Arc<Mutex<Backlog>>,
    published: Arc<Published>,
    metrics: ArchiveMetrics,
    poll_interval: Duration,
    /// When the last failure was logged, until a request of its kind succeeds.
    error: Option<(std::mem::Discriminant<Request>, detcd_core::Instant)>,
}

impl Task {
    /// Runs until the backlog has been flushed.
    async fn run(&mut self, store: &Store, keyring: watch::Receiver<Keyring>, mut stops: watch::Receiver<bool>) {
        let mut is_flushing = false;
        loop {
            if !is_flushing && *stops.borrow_and_update() {
                is_flushing = true;
                self.archiver.flush();
            }
            self.archiver.set_keyring(&keyring.borrow());
            if self.observe(true) {
                let request = self.archiver.request();
                let result = self.execute(store, request).await;
                self.archiver.complete(self.host.now(), result);
            } else if is_flushing {
                return;
            } else {
                self.host.within(self.poll_interval, stops.changed()).await;
            }
        }
    }

    /// Shows the archiver its member, and updates the metrics and the log. Returns whether it has planned a request.
    fn observe(&mut self, may_plan: bool) -> bool {
        let (view, now) = (self.published.view(), self.host.now());
        let is_leader = self.published.status().borrow().role == Role::Leader;
        let is_memory_scarce = self.published.is_memory_scarce();
        let member = MemberState { now, unix_ms: unix_ms(), view: &view, is_leader, is_memory_scarce };
        self.archiver.expire(&member);
        let (is_planned, lag, bytes) = {
            let mut backlog = lock(&self.backlog);
            (may_plan && self.archiver.plan(&member, &mut backlog), backlog.lag(now), backlog.bytes())
        };
        self.metrics.set(self.archiver.restorable(), lag, bytes);
        self.archiver.take_events().into_iter().for_each(|event| self.log(event));
        is_planned
    }

    async fn execute(&mut self, store: &Store, request: Request) -> Option<Vec<String>> {
        const LOG_INTERVAL: Duration = Duration::from_secs(60);
        let kind = std::mem::discriminant(&request);
        let bytes = if let Request::Put { body, .. } = &request { body.len() as u64 } else { 0 };
        let mut executing = std::pin::pin!(store.execute(request));
        let result = loop {
            match self.host.within(self.poll_interval, &mut executing).await {
                Some(result) => break result,
                None => self.observe(false),
            };
        };
        match &result {
            Ok(_) => {
                self.metrics.uploaded_bytes.inc_by(bytes);
                if self.error.take_if(|(failed, _)| *failed == kind).is_some() {
                    tracing::info!("the archive is reachable again");
                }
            }
            Err(error) => {
                self.metrics.failures.inc();
                if self.error.is_none_or(|(_, logged_at)| self.host.now().since(logged_at) >= LOG_INTERVAL) {
                    tracing::warn!(error, "failed to access the archive; retrying");
                    self.error = Some((kind, self.host.now()));
                }
            }
        }
        result.ok()
    }

    fn log(&self, event: Event) {
        match event {
            Event::BaseStored(at) => tracing::info!(revision = at.revision, "archived a base image"),
            Event::BaseAbandoned => tracing::warn!("abandoned a base image, because its upload made no progress"),
            Event::Gap(index) => {
                self.metrics.gaps.inc();
                tracing::warn!("before-index" = index.0, "the archive has a gap; uploading a new base image");
            }
            Event::Diverged(object) => {
                self.metrics.failures.inc();
                tracing::error!(
                    object,
                    "next-step" = "if the cluster was cloned or rolled back, give it a new --archive-url",
                    "the archive has a different history than this member; not archiving"
                );
            }
        }
    }
}
