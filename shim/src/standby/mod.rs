//! `--standby-of`: the task of a standby's leader that follows the source. [`detcd_core::standby`] has the decisions.
//!
//! A session is one connection to the source. It ends at any error of its watch, and the next one continues from the
//! store's revision, which is the only position.

mod comparisons;
mod lag;
pub(crate) mod preflight;
mod queue;
mod replay;
pub(crate) mod report;
mod revisions;
mod scratch;
mod snapshot;
pub(crate) mod source;
mod upkeep;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use detcd_core::api::{Caller, Request, Response, Status};
use detcd_core::proto::etcdserverpb::{self as pb, StandbyChange};
use detcd_core::standby::{costs, has_users_of};
use detcd_core::types::{ClusterId, NodeId, Revision};
use detcd_core::{Instant, NodeStatus, Role, StoreView};
use tokio::sync::{mpsc, oneshot, watch};

pub(crate) use self::comparisons::CANNOT_COMPARE;
use self::comparisons::Comparisons;
use self::lag::STALL_TIMEOUT;
pub(crate) use self::scratch::Scratch;
pub(crate) use self::snapshot::Snapshot;
use crate::client::{CallError, Client, Endpoints};
use crate::config::Config;
use crate::config::standby::StandbyConfig;
use crate::driver::calls::Calls;
use crate::driver::health;
use crate::driver::member_status::Following;
use crate::metrics::StandbyMetrics;
use crate::os::environment::Limit;
use crate::os::urls::Url;

/// Why a member with [`Config::may_expose_source`] serves nobody.
pub(crate) const EXPOSES_SOURCE: &str = "the source has no authentication, and is reached with --standby-cert, but \
    this member would serve its keys without a certificate; give it --trusted-ca-file, and only https client and \
    takeover URLs";

/// The pause after a session doubles between these, until one has caught up.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The wait for a revision doubles up to this, in case a response takes long to build.
const STALL_TIMEOUT_MAX: Duration = Duration::from_secs(160);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates the data directory that a configuration names, with the state of a view.
pub(crate) type WriteFormer = fn(&Config, &StoreView) -> Result<(), String>;

/// A member's part in following the source.
pub(crate) struct Standby {
    calls: Arc<Calls>,
    config: Config,
    pub settings: StandbyConfig,
    metrics: StandbyMetrics,
    /// `None` unless this member follows the source.
    progress: Mutex<Option<Progress>>,
    demands: mpsc::Sender<Demand>,
    snapshot_due_at: Mutex<Instant>,
    write_former: WriteFormer,
    writes_former: Arc<tokio::sync::Mutex<()>>,
    /// Whether the member listens on its `--takeover-listen-urls`.
    pub is_listening: AtomicBool,
}

#[derive(Default)]
struct Progress {
    /// How long the standby has taken to get the source's revision of the last probe.
    lag: Duration,
    /// The start of the oldest probe whose revision it does not have yet.
    behind_since: Option<Instant>,
    /// Why the last session has ended, until another one has caught up.
    session_error: Option<String>,
    poll_error: Option<String>,
    compare_error: Option<String>,
}

/// A step of a takeover that only the leader can take.
#[derive(Clone, Copy)]
pub(crate) enum Work {
    /// Catch up on everything, and expect the source's members to stall for their hashes.
    Prepare,
    /// Compare with this hash of the source, or else with a new one, and catch up again.
    Compare(Option<pb::HashKvResponse>),
    /// Get the last changes of a fenced source, and commit that.
    Drain(pb::TakeoverPoint),
}

pub(crate) struct Demand {
    work: Work,
    done: oneshot::Sender<Result<(), String>>,
}

/// Why a session has ended.
enum Interruption {
    Retry(String),
    /// Only a snapshot brings the next revisions without harm to the source.
    Missed(String),
    /// The source has a revision that has not arrived in time.
    Stalled(String),
    /// The source has proved that the standby cannot follow it.
    Stop(String),
}

impl From<Interruption> for String {
    fn from(interruption: Interruption) -> String {
        use Interruption::{Missed, Retry, Stalled, Stop};
        let (Retry(why) | Missed(why) | Stalled(why) | Stop(why)) = interruption;
        why
    }
}

impl From<String> for Interruption {
    fn from(why: String) -> Interruption {
        Interruption::Retry(why)
    }
}

impl From<CallError> for Interruption {
    fn from(error: CallError) -> Interruption {
        Interruption::Retry(error.into())
    }
}

/// One connection to the source.
struct Session<'a> {
    standby: &'a Standby,
    source: ClusterId,
    client: Client,
    /// How long a revision that the source has may take to arrive.
    revision_timeout: Duration,
    /// The revision after which the watch begins, and the last one that it has delivered.
    watched_after: Revision,
    received: watch::Sender<Revision>,
    received_bytes: Arc<AtomicUsize>,
    /// The store's revision.
    applied: watch::Sender<Revision>,
    /// The source's revision in the last probes, newest first, with the Unix time in milliseconds of their start.
    probes: Mutex<VecDeque<(Revision, u64)>>,
    may_stall_until: Mutex<Instant>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Proposes a change of the standby's state, on the member's own behalf. The future resolves when it is applied.
pub(crate) fn propose(
    calls: &Calls,
    change: StandbyChange,
) -> impl Future<Output = Result<pb::StandbyResponse, Status>> {
    let call = calls.call(Caller::Member, Request::Standby(pb::StandbyRequest { change: Some(change) }));
    async move {
        match call.await? {
            Response::Standby(response) => Ok(response),
            other => unreachable!("a response has the name of its request, and this is {other:?}"),
        }
    }
}

impl Standby {
    /// Returns the handle, and the task that must run once the node has loaded.
    pub fn new(
        calls: &Arc<Calls>,
        config: &Config,
        settings: &StandbyConfig,
        metrics: StandbyMetrics,
        write_former: WriteFormer,
    ) -> Result<(Arc<Standby>, impl Future<Output = ()> + use<>), String> {
        source::endpoints(calls.host(), settings)?;
        let (demands, queue) = mpsc::channel(1);
        let standby = Arc::new(Standby {
            calls: Arc::clone(calls),
            config: config.clone(),
            settings: settings.clone(),
            metrics,
            progress: Mutex::default(),
            demands,
            snapshot_due_at: Mutex::default(),
            write_former,
            writes_former: Arc::default(),
            is_listening: AtomicBool::new(false),
        });
        let own = Arc::clone(&standby);
        let task = async move {
            tokio::select! {
                biased;
                () = own.report() => {}
                () = own.follow_while_leading(queue) => {}
            }
        };
        Ok((standby, task))
    }

    /// Has the leader's task do a step of a takeover.
    pub async fn demand(&self, work: Work) -> Result<(), String> {
        let (done, result) = oneshot::channel();
        drop(self.demands.send(Demand { work, done }).await);
        result.await.unwrap_or_else(|_| Err("the standby has lost its leader or its source meanwhile".into()))
    }

    /// Connects to a member of the source, preferably to another one than `spared`. The files of the flags are read
    /// again, so that a new password or certificate needs no restart.
    async fn connect_source(&self, spared: Option<&Url>) -> Result<(Endpoints, Client, pb::StatusResponse), String> {
        let state = self.calls.view().standby().cloned().ok_or_else(|| own_error(Status::NotStandby))?;
        let named = source::endpoints(self.calls.host(), &self.settings)?;
        let (client, status) =
            source::connect_anywhere(&named, &state.source_urls, ClusterId(state.source), spared).await?;
        Ok((named, client, status))
    }

    /// Returns the largest backlog that a watch may bring, and that may wait in memory.
    fn backlog_bytes_max(&self) -> usize {
        self.calls.host().limit(Limit::StandbyBacklog, costs::SCAN_BYTES_MAX as usize)
    }

    /// Returns the current revision and the status of the users of the source.
    pub async fn ask_source(&self) -> Result<(Revision, pb::AuthStatusResponse), String> {
        let (_, client, _) = self.connect_source(None).await?;
        Ok((client.current().await?.revision, client.auth_status().await?))
    }

    /// Waits until this member has the keys and users that the source has now.
    pub async fn catch_up(&self, state: &pb::StandbyState) -> Result<(), String> {
        if state.differs || !state.stop_reason.is_empty() {
            return Err(detcd_core::standby::describe(state, self.calls.view().revision()));
        }
        let (revision, users) = self.ask_source().await?;
        let is_reached = |view: StoreView| {
            view.revision() >= revision && (has_users_of(&view, &users) || view.auth().revision() > users.auth_revision)
        };
        let host = self.calls.host();
        let reached = async {
            while !is_reached(self.calls.view()) {
                host.sleep(POLL_INTERVAL).await;
            }
        };
        host.within(CATCH_UP_TIMEOUT, reached).await.ok_or(format!("it lacks revision {revision}, or the users"))
    }

    /// Returns how the standby keeps up, if this member follows the source.
    pub fn following(&self) -> Option<Following> {
        let now = self.calls.host().now();
        lock(&self.progress).as_ref().map(|progress| Following {
            lag_s: progress.behind_since.map_or(progress.lag, |since| progress.lag.max(now - since)).as_secs_f64(),
            error: progress.session_error.clone().or(progress.poll_error.clone()).or(progress.compare_error.clone()),
        })
    }

    /// Returns whether the source has served this member's last probe.
    pub fn reaches_source(&self) -> bool {
        lock(&self.progress).as_ref().is_some_and(|it| it.session_error.is_none() && it.behind_since.is_none())
    }

    fn update_progress(&self, change: impl FnOnce(&mut Progress)) {
        if let Some(progress) = lock(&self.progress).as_mut() {
            change(progress);
        }
    }

    /// Reports for as long as the cluster is a standby.
    async fn report(&self) {
        report::until_promoted(&self.calls, &self.metrics, || self.following()).await;
        if self.calls.view().takes_over() {
            tracing::info!("this cluster has been promoted; ignoring --standby-of");
        } else {
            tracing::error!(
                "this cluster has data, but was not seeded as a standby, or was restored; \
                 ignoring --standby-of and --takeover-listen-urls"
            );
        }
    }

    async fn follow_while_leading(&self, mut demands: mpsc::Receiver<Demand>) {
        let mut status = self.calls.published().status();
        let leads = |status: &NodeStatus| status.role == Role::Leader;
        // Until then, the cluster may have been down for any time.
        let mut has_had_leader = false;
        loop {
            let is_elected = |status: &NodeStatus| {
                has_had_leader |= status.leader != NodeId(0) && !leads(status);
                leads(status)
            };
            tokio::select! {
                biased;
                is_alive = async { status.wait_for(is_elected).await.is_ok() } => if !is_alive { return },
                () = refuse(&mut demands, "this member is not the standby's leader") => {}
            }
            let behind_since = Some(self.calls.host().now());
            // A lapse lasts until this leader has caught up.
            let has_lapsed = self.calls.view().standby().is_some_and(|state| !state.lapse.is_empty());
            let lag = if has_lapsed || !has_had_leader { report::LAPSE_LAG } else { Duration::ZERO };
            *lock(&self.progress) = Some(Progress { lag, behind_since, ..Progress::default() });
            tokio::select! {
                biased;
                () = async { drop(status.wait_for(|status| !leads(status)).await) } => {}
                () = self.run_sessions(&mut demands) => {}
            }
            *lock(&self.progress) = None;
            has_had_leader = true;
        }
    }

    /// Follows the source through one connection after the other. Never returns.
    async fn run_sessions(&self, demands: &mut mpsc::Receiver<Demand>) {
        let comparisons = Comparisons::new(self);
        let mut pause = RETRY_PAUSE_MIN;
        let mut revision_timeout = STALL_TIMEOUT;
        let mut needs_snapshot = false;
        loop {
            let Err(interruption) =
                self.run_session(revision_timeout, &mut needs_snapshot, &comparisons, demands).await;
            needs_snapshot |= matches!(interruption, Interruption::Missed(_));
            revision_timeout = match interruption {
                Interruption::Stalled(_) => STALL_TIMEOUT_MAX.min(revision_timeout * 2),
                _ => STALL_TIMEOUT,
            };
            if let Interruption::Stop(why) = &interruption {
                // If this is lost, the next session finds the same reason.
                let _ = propose(&self.calls, StandbyChange::Stop(why.clone())).await;
            }
            let why = String::from(interruption);
            let now = self.calls.host().now();
            self.update_progress(|progress| {
                progress.behind_since.get_or_insert(now);
                let has_failed_before = progress.session_error.replace(why.clone()).is_some();
                pause = if has_failed_before { RETRY_PAUSE_MAX.min(pause * 2) } else { RETRY_PAUSE_MIN };
            });
            let pause = if needs_snapshot { pause.max(self.snapshot_pause()) } else { pause };
            self.calls.host().within(pause, refuse(demands, &why)).await;
        }
    }

    /// Begins with a snapshot if it `needs_snapshot`, or if a watch would cost the source too much. The watch then
    /// starts at the source's current revision, and its revisions wait in the queue.
    async fn run_session(
        &self,
        revision_timeout: Duration,
        needs_snapshot: &mut bool,
        comparisons: &Comparisons,
        demands: &mut mpsc::Receiver<Demand>,
    ) -> Result<Infallible, Interruption> {
        let (mut session, is_costly) = self.connect(revision_timeout).await?;
        let revision = *session.applied.borrow();
        let current = session.probe().await?;
        *needs_snapshot = (*needs_snapshot || is_costly) && current > revision;
        if *needs_snapshot && !self.snapshot_pause().is_zero() {
            return Err(Interruption::Missed("it is far behind, and the next snapshot is not due yet".into()));
        } else if *needs_snapshot {
            session.watched_after = current;
            session.received.send_replace(current);
        }
        tracing::info!(source = %session.client.url, revision, "following the source");
        let (queue, queued) = queue::queue(self.calls.host(), Scratch::of(&self.config), self.backlog_bytes_max());
        let follow = async {
            if *needs_snapshot {
                tokio::select! {
                    biased;
                    replayed = session.replay_snapshot() => replayed?,
                    () = refuse(demands, "the standby is catching up from a snapshot of its source") => {}
                }
                *needs_snapshot = false;
            }
            tokio::select! {
                biased;
                copied = session.copy(queued) => copied,
                never = session.keep_up(comparisons, demands) => match never {},
                never = comparisons.run(&session) => match never {},
            }
        };
        // The end of the watch closes the queue, and takes effect after the revisions that have arrived before it.
        let watch = async {
            tokio::select! {
                biased;
                Err(end) = session.receive(queue) => Ok(end),
                Err(end) = session.probe_lag() => Ok(end),
            }
        };
        let (end, ()) = futures_util::future::try_join(watch, follow).await?;
        Err(end)
    }

    /// Also returns whether a watch of the backlog would cost the source too much.
    async fn connect(&self, revision_timeout: Duration) -> Result<(Session<'_>, bool), String> {
        health::read(&self.calls, false).await.map_err(own_error)?;
        let state = self.calls.view().standby().cloned().ok_or_else(|| own_error(Status::NotStandby))?;
        if !state.stop_reason.is_empty() {
            return Err(state.stop_reason);
        } else if let Some(alarm) = self.calls.view().alarms().first() {
            return Err(format!("the standby has the alarm {}", alarm.alarm().as_str_name()));
        }
        self.wait_for_cluster_version().await?;
        let (_, client, status) = self.connect_source(None).await?;
        let view = self.calls.view();
        let session = Session {
            standby: self,
            source: ClusterId(state.source),
            client,
            revision_timeout,
            watched_after: view.revision(),
            received: watch::Sender::new(view.revision()),
            received_bytes: Arc::default(),
            applied: watch::Sender::new(view.revision()),
            probes: Mutex::default(),
            may_stall_until: Mutex::default(),
        };
        Ok((session, view.is_seeding() || costs::scan_bytes_from(&view, &status) > self.backlog_bytes_max() as u64))
    }

    /// The node would hold the first revisions until then, and let later ones overtake them.
    async fn wait_for_cluster_version(&self) -> Result<(), String> {
        let host = self.calls.host();
        let agreed = async {
            while !detcd_core::standby::can_follow(&self.calls.view()) {
                host.sleep(POLL_INTERVAL).await;
            }
        };
        host.within(VERSION_TIMEOUT, agreed).await.ok_or("not all members of the standby have started yet".into())
    }
}

/// Fails all demands. Never returns.
async fn refuse(demands: &mut mpsc::Receiver<Demand>, why: &str) {
    while let Some(demand) = demands.recv().await {
        drop(demand.done.send(Err(why.into())));
    }
}

/// Describes an error of the standby itself, as opposed to one of its source.
fn own_error(status: Status) -> String {
    format!("the standby: {status}")
}
