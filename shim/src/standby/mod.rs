//! `--standby-of`: the task of a standby's leader that follows the source. [`detcd_core::standby`] has the decisions.
//!
//! A session is one connection to the source. It ends at any error of its watch, and the next one continues from the
//! store's revision, which is the only position.

pub(crate) mod report;
mod revisions;
mod snapshot;
pub(crate) mod source;
mod upkeep;

use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use detcd_core::api::{Caller, Request, Response, Status};
use detcd_core::proto::etcdserverpb::{self as pb, StandbyChange};
use detcd_core::standby::has_users_of;
use detcd_core::types::{ClusterId, Revision};
use detcd_core::{Instant, NodeStatus, Role, StoreView};
use tokio::sync::{mpsc, oneshot, watch};

use self::revisions::Watching;
pub(crate) use self::snapshot::Snapshot;
use self::upkeep::Upkeep;
use crate::client::{CallError, Client, Endpoints};
use crate::config::Config;
use crate::config::standby::StandbyConfig;
use crate::driver::calls::Calls;
use crate::driver::health;
use crate::driver::member_status::Following;
use crate::metrics::StandbyMetrics;
use crate::os::host::Host;

/// The pause after a session doubles between these, until one has caught up.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The pause while the standby's own alarm refuses revisions. Each session fetches the backlog again.
const ALARM_PAUSE: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// A member's part in following the source.
pub(crate) struct Standby {
    calls: Arc<Calls>,
    config: Config,
    pub settings: StandbyConfig,
    endpoints: Endpoints,
    metrics: StandbyMetrics,
    /// `None` unless this member follows the source.
    progress: Mutex<Option<Progress>>,
    demands: mpsc::Sender<Demand>,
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
    upkeep_error: Option<String>,
}

/// A step of a takeover that only the leader can take.
#[derive(Clone, Copy)]
pub(crate) enum Work {
    /// Catch up on everything, and compare the hashes.
    Compare,
    /// Like `Compare`, but a recent equal hash is enough.
    Prepare,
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
    /// A response of the watch has exceeded a size limit.
    TooLarge(String),
    /// The source has a revision that has not arrived in time.
    Stalled(String),
    /// The source has proved that the standby cannot follow it.
    Stop(String),
}

impl From<Interruption> for String {
    fn from(interruption: Interruption) -> String {
        use Interruption::{Retry, Stalled, Stop, TooLarge};
        let (Retry(why) | TooLarge(why) | Stalled(why) | Stop(why)) = interruption;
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
    watching: Watching,
    /// How much the watch has delivered.
    received_bytes: Arc<AtomicUsize>,
    /// The store's revision.
    applied: watch::Sender<Revision>,
    /// Whether the member of `client` computes a hash, which stops its applies.
    is_hashing: AtomicBool,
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

/// Validates the flags that reach the source, and loads their files.
pub(crate) fn endpoints(host: &Host, settings: &StandbyConfig) -> Result<Endpoints, String> {
    let renamed = |why: String| why.replace("--endpoints", "--of").replace("--", "--standby-");
    settings.source.resolve(host).map_err(renamed)
}

impl Standby {
    /// Returns the handle, and the task that must run once the node has loaded.
    pub fn new(
        calls: &Arc<Calls>,
        config: &Config,
        settings: &StandbyConfig,
        metrics: StandbyMetrics,
    ) -> Result<(Arc<Standby>, impl Future<Output = ()> + use<>), String> {
        let (demands, queue) = mpsc::channel(1);
        let standby = Arc::new(Standby {
            calls: Arc::clone(calls),
            config: config.clone(),
            settings: settings.clone(),
            endpoints: endpoints(calls.host(), settings)?,
            metrics,
            progress: Mutex::default(),
            demands,
            is_listening: AtomicBool::new(false),
        });
        let own = Arc::clone(&standby);
        let task = async move {
            Snapshot::remove_leftover(&own.config.data_dir);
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

    /// Returns the current revision and the status of the users of the source.
    pub async fn ask_source(&self, state: &pb::StandbyState) -> Result<(Revision, pb::AuthStatusResponse), String> {
        let (client, _) = source::connect(&self.endpoints, Some(ClusterId(state.source))).await?;
        Ok((client.current().await?.revision, client.auth_status().await?))
    }

    /// Waits until this member has the keys and users that the source has now.
    pub async fn catch_up(&self, state: &pb::StandbyState) -> Result<(), String> {
        if state.differs || !state.stop_reason.is_empty() {
            return Err(detcd_core::standby::describe(state));
        }
        let (revision, users) = self.ask_source(state).await?;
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
        self.lock_progress().as_ref().map(|progress| Following {
            lag_s: progress.behind_since.map_or(progress.lag, |since| progress.lag.max(now - since)).as_secs_f64(),
            error: progress.session_error.clone().or_else(|| progress.upkeep_error.clone()),
        })
    }

    /// Returns whether the source has served this member's last probe.
    pub fn reaches_source(&self) -> bool {
        self.lock_progress().as_ref().is_some_and(|it| it.session_error.is_none() && it.behind_since.is_none())
    }

    fn lock_progress(&self) -> MutexGuard<'_, Option<Progress>> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn update_progress(&self, change: impl FnOnce(&mut Progress)) {
        if let Some(progress) = self.lock_progress().as_mut() {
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
        loop {
            tokio::select! {
                biased;
                is_alive = async { status.wait_for(leads).await.is_ok() } => if !is_alive { return },
                () = refuse(&mut demands, "this member is not the standby's leader") => {}
            }
            let behind_since = Some(self.calls.host().now());
            *self.lock_progress() = Some(Progress { behind_since, ..Progress::default() });
            tokio::select! {
                biased;
                () = async { drop(status.wait_for(|status| !leads(status)).await) } => {}
                () = self.run_sessions(&mut demands) => {}
            }
            *self.lock_progress() = None;
        }
    }

    /// Follows the source through one connection after the other. Never returns.
    async fn run_sessions(&self, demands: &mut mpsc::Receiver<Demand>) {
        let mut upkeep = Upkeep::new(self.calls.host().now());
        let mut pause = RETRY_PAUSE_MIN;
        let mut watching = Watching::FIRST;
        loop {
            let Err(interruption) = self.run_session(watching, &mut upkeep, demands).await else {
                watching = Watching::FIRST;
                continue;
            };
            watching = watching.after(&interruption);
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
            let pause = if self.calls.view().alarms().is_empty() { pause } else { ALARM_PAUSE };
            self.calls.host().within(pause, refuse(demands, &why)).await;
        }
    }

    /// Succeeds only if a session with fragments has caught up.
    async fn run_session(
        &self,
        watching: Watching,
        upkeep: &mut Upkeep,
        demands: &mut mpsc::Receiver<Demand>,
    ) -> Result<(), Interruption> {
        let session = self.connect(watching).await?;
        let revision = *session.applied.borrow();
        tracing::info!(source = %session.client.url, revision, "following the source");
        tokio::select! {
            biased;
            Err(why) = session.copy_revisions() => Err(why),
            result = session.probe_lag() => result,
            never = upkeep.run(&session, demands) => match never {},
        }
    }

    async fn connect(&self, watching: Watching) -> Result<Session<'_>, String> {
        health::read(&self.calls, false).await.map_err(own_error)?;
        let state = self.calls.view().standby().cloned().ok_or_else(|| own_error(Status::NotStandby))?;
        if !state.stop_reason.is_empty() {
            return Err(state.stop_reason);
        }
        self.wait_for_cluster_version().await?;
        let source = ClusterId(state.source);
        let (client, _) = source::connect(&self.endpoints, Some(source)).await?;
        let applied = watch::Sender::new(self.calls.view().revision());
        Ok(Session {
            standby: self,
            source,
            client,
            watching,
            received_bytes: Arc::default(),
            applied,
            is_hashing: AtomicBool::new(false),
        })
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
