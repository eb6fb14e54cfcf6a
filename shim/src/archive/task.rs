//! Executes the archiver's requests, and reports its findings.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use detcd_core::archive::{Archiver, Backlog, Event, Health, MemberState, Page, Reply, Request};
use detcd_core::encryption::Keyring;
use detcd_core::{Instant, standby};
use futures_util::future::join_all;
use tokio::sync::watch;

use super::demands::{Demands, Progress};
use super::store::Store;
use super::{format_time, lock, unix_ms};
use crate::driver::calls::Calls;
use crate::metrics::ArchiveMetrics;
use crate::os::urls::Url;
use crate::peers::{Dialer, measure};

/// A lasting problem is logged once in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

const DIVERGED: &str = "the archive has a different history than this member; not archiving";
const DIVERGED_REMEDY: &str = "the cluster was cloned or rolled back: stop any clone or give it another --archive-url, \
                               and then delete the object log/diverged";
const WRONG_KEY: &str = "this member's keys do not open the archive";
const WRONG_KEY_REMEDY: &str = "put the same key first in the key files of all members, and keep their own after it";
const UNREADABLE: &str = "cannot archive a base image, because a value is damaged";
const UNREADABLE_REMEDY: &str = "unless a peer repairs it, overwrite or delete the key, and compact";

/// The archiver of a running member.
pub(super) struct Task {
    pub archiver: Archiver,
    pub backlog: Arc<Mutex<Backlog>>,
    pub calls: Arc<Calls>,
    pub metrics: ArchiveMetrics,
    pub poll_interval: Duration,
    pub demands: Demands,
    /// For each kind of request that fails, the last error and when one was logged.
    pub errors: BTreeMap<&'static str, (String, Option<Instant>)>,
    /// Since when the cluster has been a standby that does not follow its source.
    pub unfollowed_since: Option<Instant>,
}

/// Where the requests go.
pub(super) struct Executor {
    pub store: Store,
    pub calls: Arc<Calls>,
    pub dialer: Dialer,
}

impl Executor {
    async fn execute(&self, request: Request) -> Result<Reply, String> {
        match request {
            Request::ListHistories => self.store.histories().await.map(Reply::Histories),
            Request::List { dir, after } => {
                let (objects, has_more) = self.store.list(&dir, &after).await?;
                Ok(Reply::Page(Page { objects, has_more }))
            }
            Request::Put { name, body } => self.store.put(&name, body).await.map(|()| Reply::Done),
            Request::Get { name } => self.store.get(&name).await.map(Reply::Object),
            Request::Delete { name } => self.store.delete(&name).await.map(|()| Reply::Done),
            Request::CatchUp => {
                let read = crate::driver::health::read(&self.calls, false).await;
                read.map(|()| Reply::Done).map_err(|status| status.to_string())
            }
            Request::ReadPeerClock => {
                let time = self.peer_clock().await;
                time.map(Reply::Time).ok_or_else(|| "no peer has answered, so nothing is deleted".into())
            }
        }
    }

    async fn peer_clock(&self) -> Option<u64> {
        let own = self.calls.status().member.0;
        let peers: Vec<_> = self.calls.view().members().filter(|member| member.id != own).cloned().collect();
        let probes = peers.into_iter().map(|peer| async move {
            let urls: Vec<Url> = peer.peer_ur_ls.iter().filter_map(|url| Url::parse(url).ok()).collect();
            let measured = self.calls.host().within(PEER_TIMEOUT, measure(&self.dialer, &urls)).await?.ok()?;
            measured.unix_ms.filter(|_| measured.status.is_some_and(|status| status.id == peer.id))
        });
        join_all(probes).await.into_iter().max()?
    }
}

/// The last attempt to store [`Task::flags_object`].
#[derive(Default)]
struct FlagsRecord {
    stored: Option<String>,
    retry_at: Instant,
}

impl FlagsRecord {
    fn is_due(&self, name: &str, now: Instant) -> bool {
        self.stored.as_deref() != Some(name) && now >= self.retry_at
    }
}

/// The pause before that attempt is repeated.
const FLAGS_PAUSE: Duration = Duration::from_secs(30);

const GET: &str = "get";
const DELETE: &str = "delete";

fn kind_of(request: &Request) -> &'static str {
    match request {
        Request::ListHistories | Request::List { .. } => "list",
        Request::Put { .. } => "put",
        Request::Get { .. } => GET,
        Request::Delete { .. } => DELETE,
        Request::CatchUp => "linearizable read",
        Request::ReadPeerClock => "read a peer's clock",
    }
}

impl Task {
    /// Runs until the backlog has been flushed.
    pub async fn run(
        &mut self,
        executor: &Executor,
        keyring: watch::Receiver<Keyring>,
        mut stops: watch::Receiver<bool>,
    ) {
        let mut is_flushing = false;
        let mut flags = FlagsRecord::default();
        loop {
            if !is_flushing && *stops.borrow_and_update() {
                is_flushing = true;
                self.archiver.flush();
            }
            self.archiver.set_keyring(&keyring.borrow());
            self.demands.pass_to(&mut self.archiver, || self.calls.view().applied());
            if self.observe(true) {
                let request = self.archiver.request();
                let reply = self.execute(executor, request).await;
                self.archiver.complete(self.calls.host().now(), reply);
            } else if let Some(name) = self.flags_object().filter(|name| flags.is_due(name, self.calls.host().now())) {
                let reply = self.execute(executor, Request::Put { name: name.clone(), body: Bytes::new() }).await;
                flags = FlagsRecord { stored: reply.map(|_| name), retry_at: self.calls.host().now() + FLAGS_PAUSE };
            } else if is_flushing && self.archiver.is_retrying() {
                self.calls.host().sleep(self.poll_interval).await;
            } else if is_flushing {
                return;
            } else {
                self.calls.host().within(self.poll_interval, stops.changed()).await;
            }
        }
    }

    /// Returns the object that ties the archived history to the member's flags, if those would found another cluster
    /// ID, as after a restore with a token of its own. Empty members with such flags then find the history.
    fn flags_object(&self) -> Option<String> {
        let history = self.archiver.restorable().and(self.archiver.history())?;
        let cluster = *self.calls.published().flags_cluster.get()?;
        (cluster != history.cluster_id).then(|| history.flags_object(cluster))
    }

    /// Shows the archiver its member, and updates the metrics and the log. Returns whether it has planned a request.
    fn observe(&mut self, may_plan: bool) -> bool {
        let now = self.calls.host().now();
        // The view comes first, so that the wall clock is not earlier than its last entry.
        let member = MemberState {
            now,
            view: &self.calls.view(),
            unix_ms: unix_ms(),
            status: &self.calls.status(),
            is_memory_scarce: self.calls.published().is_memory_scarce(),
        };
        self.archiver.expire(&member);
        self.archiver.limit_memory(member.view, self.calls.published().memory_use());
        let before = self.archiver.health();
        let (is_planned, lag, bytes) = {
            let mut backlog = lock(&self.backlog);
            (may_plan && self.archiver.plan(&member, &mut backlog), backlog.lag(now), backlog.bytes())
        };
        let health = self.archiver.health();
        if health == Health::Unverified
            && before != health
            && let Some((error, _)) = self.errors.get(GET)
        {
            tracing::warn!(
                error,
                "next-step" = "allow this member to get the archive's objects",
                "the archive is unverified, because it cannot be read"
            );
        }
        self.archiver.take_events().into_iter().for_each(|event| self.report(event));
        let restorable = self.archiver.restorable();
        let vouched = restorable.filter(|_| health.is_restorable()).map_or(0, |point| point.revision);
        self.calls.published().archived_revision.store(vouched, Ordering::Relaxed);
        self.unfollowed_since = standby::trouble(member.view).map(|_| self.unfollowed_since.unwrap_or(now));
        let lag = self.unfollowed_since.map_or(lag, |since| lag.max(now.since(since)));
        let is_stale = self.unfollowed_since.is_some() && health.is_restorable();
        self.metrics.set(if is_stale { Health::NotFollowing } else { health }, restorable, lag, bytes);
        is_planned
    }

    async fn execute(&mut self, executor: &Executor, request: Request) -> Option<Reply> {
        let kind = kind_of(&request);
        let bytes = if let Request::Put { body, .. } = &request { body.len() as u64 } else { 0 };
        let mut executing = std::pin::pin!(executor.execute(request));
        let result = loop {
            match self.calls.host().within(self.poll_interval, &mut executing).await {
                Some(result) => break result,
                None => self.observe(false),
            };
        };
        match &result {
            Ok(_) => {
                self.metrics.uploaded_bytes.inc_by(bytes);
                if self.errors.remove(kind).is_some_and(|(_, logged_at)| logged_at.is_some()) {
                    tracing::info!("the archive is reachable again");
                }
            }
            Err(error) => self.failed(kind, error),
        }
        result.ok()
    }

    fn failed(&mut self, request: &'static str, error: &str) {
        let now = self.calls.host().now();
        let (last, logged_at) = self.errors.entry(request).or_default();
        error.clone_into(last);
        // The policies of release 0.3.0 deny gets. That makes the archive unverified, and is no failure to archive.
        // Once gets have worked, a failed one is reported, because it can hold up deletions.
        if request == GET && self.metrics.verified_at.get() == 0 {
            return;
        }
        self.metrics.failures.inc();
        self.metrics.delete_failures.inc_by((request == DELETE).into());
        self.demands.report(&Progress::Waiting(error.into()));
        if logged_at.is_none_or(|logged_at| now.since(logged_at) >= LOG_INTERVAL) {
            tracing::warn!(request, error, "failed to access the archive; retrying");
            *logged_at = Some(now);
        }
    }

    fn report(&mut self, event: Event) {
        match event {
            Event::BaseStored(at) => tracing::info!(revision = at.revision, "archived a base image"),
            Event::BaseAbandoned => {
                tracing::warn!("abandoned a base image, because its upload made no progress or memory is low")
            }
            Event::BaseUnreadable(value) => {
                self.metrics.failures.inc();
                tracing::error!(value, "next-step" = UNREADABLE_REMEDY, "{UNREADABLE}");
                self.demands.report(&Progress::Waiting(format!("{UNREADABLE}: {value}; {UNREADABLE_REMEDY}")));
            }
            Event::Gap(index) => {
                self.metrics.gaps.inc();
                tracing::warn!("before-index" = index.0, "the archive has a gap; uploading a new base image");
            }
            Event::Diverged(object) => {
                self.metrics.failures.inc();
                tracing::error!(object, "next-step" = DIVERGED_REMEDY, "{DIVERGED}");
                self.demands.report(&Progress::Refused(format!("{DIVERGED}; {DIVERGED_REMEDY}")));
            }
            Event::Branched(history) => tracing::info!(%history, "archiving to a new branch of the history"),
            Event::Broken(lost) => {
                self.metrics.breaks.inc();
                tracing::error!(lost, "the archive is broken; a new base image follows");
                self.demands.report(&Progress::Waiting(format!("the archive lacks {lost}")));
            }
            Event::Unreadable(problem) => {
                tracing::warn!(object = problem.object, error = problem.what, "an object of the archive is unusable");
            }
            Event::WrongKey(key) => {
                tracing::error!("needed-key" = %key, "next-step" = WRONG_KEY_REMEDY, "{WRONG_KEY}");
                self.demands.report(&Progress::Refused(format!("{WRONG_KEY}; {WRONG_KEY_REMEDY}")));
            }
            Event::Verified => {
                self.metrics.verified_at.set((unix_ms() / 1_000).cast_signed());
                tracing::info!("read the archive through from its newest base image");
            }
            Event::Expired(kept) => {
                tracing::info!(
                    "before-revision" = kept.revision,
                    "before-time" = format_time(kept.unix_ms),
                    "deleting expired objects of the archive"
                );
            }
            Event::DemandMet(base) => {
                let read_error = self.errors.get(GET).map(|(error, _)| error.clone());
                self.demands.report(&Progress::Done { revision: base.revision, read_error });
            }
        }
    }
}
