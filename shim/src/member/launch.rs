//! Starts the node of a member whose ports already answer, once it is decided how.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, PoisonError};

use detcd_core::{HaltReason, Input, NodeConfig, NodeStatus, Phase};
use detcd_recording::Recorder;
use futures_util::FutureExt as _;
use tokio::sync::{mpsc, watch};

use super::after_loading;
use super::jobs::Jobs;
use super::real_backend::{self, RealBackend};
use super::turns::Turns;
use crate::archive::Feed;
use crate::bootstrap::directory::{record_halt, record_twin};
use crate::bootstrap::error::StartError;
use crate::bootstrap::start::Start;
use crate::disk::database_copy::Copier;
use crate::disk::marks_link::MarksLink;
use crate::disk::own_directories::OwnDirectories;
use crate::disk::value_files::ValueFiles;
use crate::disk::{DataDir, Disk, Done};
use crate::driver::fair_queue::QueueLimits;
use crate::driver::inbox::Inbox;
use crate::driver::{BEFORE_START, Driver, End, Published, hashing};
use crate::encryption::Keys;
use crate::logging::advice::Impasse;
use crate::metrics::Metrics;
use crate::observe::node::NodeObserver;
use crate::os::environment::Limit;
use crate::os::host::Task;
use crate::peers::Outboxes;

const MOVED: &str = "no longer leads to this member's directory: it was moved or deleted, or a volume was mounted over \
                     it";
const OUTDATED_JOIN: &str = "the cluster that this member was joining has been forced, restored or replaced";
const OUTDATED_UNUSED: &str = "this member has only run alone, holds nothing, and makes way for the cluster that \
                               --initial-cluster lists";

/// What the node needs.
pub(super) struct Launch {
    pub start: Start,
    pub keys: Keys,
    /// The memory for waiting requests.
    pub queue_bytes: usize,
    pub handles: Handles,
    pub outboxes: Outboxes,
    pub metrics: Metrics,
    pub feed: Option<Feed>,
    pub recorder: Option<Recorder>,
    pub values: ValueFiles,
}

/// What the rest of the member has of its node, from before that exists.
#[derive(Clone)]
pub(super) struct Handles {
    pub inbox: Arc<Inbox>,
    pub published: Arc<Published>,
    pub end: watch::Sender<Option<End>>,
    launched: Arc<Mutex<Option<Launched>>>,
}

/// What runs beside the node, and has its data directory open.
pub(super) struct Launched {
    pub tasks: [Task; 2],
    pub copier: Option<Copier>,
}

impl Handles {
    pub fn new() -> Handles {
        let status = NodeStatus::of_phase(BEFORE_START);
        let published = Arc::new(Published::new(Default::default(), status));
        Handles { published, inbox: Arc::default(), end: watch::Sender::default(), launched: Arc::default() }
    }

    pub fn take_launched(&self) -> Option<Launched> {
        self.launched.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Publishes why the member has ended, unless that is already known.
    fn end_with(&self, why: End) {
        self.end.send_modify(|end| _ = end.get_or_insert(why));
    }
}

/// Ends whatever waits for the node, if a launch fails or is cancelled.
struct Unlaunched(Option<Handles>);

impl Drop for Unlaunched {
    fn drop(&mut self) {
        if let Some(handles) = self.0.take() {
            handles.inbox.close();
            handles.published.publish_status(NodeStatus::of_phase(Phase::Halted));
            handles.end_with(if std::thread::panicking() { End::Panicked } else { End::Stopped });
        }
    }
}

impl Launch {
    /// Starts the node. If the member has to wait for the other founders, returns the task that keeps waiting,
    /// because the caller may be about to start them.
    pub async fn begin(self, node: NodeConfig) -> Result<Option<Task>, StartError> {
        let host = self.start.dialer.host.clone();
        let waits_to_found = Arc::clone(&self.start.waits_to_found);
        let mut launch = Box::pin(async move {
            let handles = self.handles.clone();
            let mut unlaunched = Unlaunched(Some(handles.clone()));
            let launched = self.run(node).await.inspect_err(|it| handles.end_with(End::NotStarted(it.to_string())))?;
            *handles.launched.lock().unwrap_or_else(PoisonError::into_inner) = Some(launched);
            unlaunched.0.take();
            Ok(())
        });
        tokio::select! {
            biased;
            result = &mut launch => result.map(|()| None),
            () = waits_to_found.notified() => Ok(Some(host.spawn(launch.map(drop)))),
        }
    }

    async fn run(mut self, node: NodeConfig) -> Result<Launched, StartError> {
        self.handles.published.flags_cluster.get_or_init(|| self.start.config.members().0);
        let (dir, node) = self.start.prepare(node, &self.keys).await?;
        let directories = OwnDirectories::open(&dir);
        self.start_driver(node, Arc::clone(&dir))?;
        let Launch { start, handles, .. } = self;
        let host = start.dialer.host.clone();
        let published = Arc::clone(&handles.published);
        let start_copier = |interval| Copier::start(&host, Arc::clone(&dir), Arc::clone(&published), interval);
        let copier = start.config.backups.database_copy_interval.map(start_copier).transpose()?;
        let link = host.spawn(after_loading(published.status(), link_watermark(dir)));
        // Without `launched`, which owns this task.
        let handles = Handles { launched: Arc::default(), ..handles };
        let guard = host.spawn(after_loading(published.status(), async move {
            handles.end_with(tokio::select! {
                biased;
                path = directories.moved(&start.dialer.host) => {
                    End::Failed(format!("{} {MOVED}. {}", path.display(), Impasse::MovedDirectory.advice()))
                }
                reason = published.meetings.halt_reason() => {
                    record_halt(&start.config, &reason, &published.view());
                    End::Halted(reason)
                }
                (witness, twin) = published.yielded() => End::Failed(record_twin(&start.config, witness, &twin)),
                () = start.unused_outdated(&published) => {
                    End::Failed(format!("{OUTDATED_UNUSED}; {}", Impasse::OutdatedJoin.advice()))
                }
                () = start.join_outdated(&published) => {
                    End::Failed(format!("{OUTDATED_JOIN}; {}", Impasse::OutdatedJoin.advice()))
                }
            });
            handles.inbox.enqueue(Input::Stop.into());
        }));
        Ok(Launched { tasks: [link, guard], copier })
    }

    /// Opens the node, and starts its driver.
    fn start_driver(&mut self, config: NodeConfig, dir: Arc<DataDir>) -> Result<(), StartError> {
        let Handles { inbox, published, end, .. } = self.handles.clone();
        let host = self.start.dialer.host.clone();
        let encryption = self.keys.for_writing()?;
        let epoch_ns = (host.calendar_nanos() as u64).saturating_sub(host.now().as_nanos());
        let listing = dir.listing()?;
        let done: Done = {
            let inbox = Arc::clone(&inbox);
            Arc::new(move |op, result| inbox.enqueue(Input::DiskDone { op, result }.into()))
        };
        let disk_metrics = self.metrics.disk.clone();
        let disk = Disk::new(host.clone(), dir, done, Arc::new(move |what, time| disk_metrics.record(what, time)));
        let (garbage, mut discarded) = mpsc::unbounded_channel();
        host.dedicated("garbage", async move { while discarded.recv().await.is_some() {} })?;
        let (hashes, hash_queue) = mpsc::unbounded_channel();
        let shared = host.has_one_worker().then(|| host.runtime());
        let backend = RealBackend {
            host: host.clone(),
            inbox: Arc::clone(&inbox),
            turns: shared.as_ref().map(|_| Turns::default()),
            jobs: Jobs::new(host.runtime(), Arc::clone(&inbox), config.background_threads),
            disk: disk.with_value_files(self.values.clone()),
            peers: self.outboxes.clone(),
            unsent: None,
            hashes,
            garbage,
            observer: NodeObserver::new(host.clone(), self.metrics.node.clone(), &self.start.config),
            archive: self.feed.take(),
        };
        let recorder = self.recorder.take().zip(Some(epoch_ns));
        let open = || Driver::open_recorded(config, encryption, listing, backend, recorder);
        let driver =
            catch_unwind(AssertUnwindSafe(open)).map_err(|_| io::Error::other("the node failed during startup"))?;
        let usual = QueueLimits::default();
        let ceiling = host.limit(Limit::WaitingBytes, usize::MAX);
        let limits = QueueLimits {
            window_min: host.simulated().and_then(|it| it.admission_window()).unwrap_or(usual.window_min),
            busy_cost_per_s: host.limit(Limit::BusyCost, usual.busy_cost_per_s as usize) as u64,
            bytes_max: self.queue_bytes.min(ceiling),
            spare_bytes_max: usual.spare_bytes_max.min(ceiling),
        };
        let driver = driver.with_queue_limits(limits).publishing_to(Arc::clone(&published));
        host.dedicated("hashes", hashing::run(host.clone(), hash_queue, Arc::clone(&published), Arc::clone(&inbox)))?;
        let start = self.start.clone();
        // The node's thread cannot open connections.
        let runtime = host.runtime();
        let after_halt = move |reason: HaltReason| async move {
            runtime.run(async move { start.end_after_halt(reason, &published).await }).await
        };
        host.clone().dedicated("node", async move {
            let running = AssertUnwindSafe(real_backend::run(driver, host, shared, &end, after_halt));
            if !matches!(running.catch_unwind().await, Ok(Some(()))) {
                inbox.close();
                end.send_replace(Some(End::Panicked));
            }
        })?;
        Ok(())
    }
}

/// Maintains the hard link to the watermark file, which makes a copy of the running member recoverable, until the
/// member stops.
async fn link_watermark(dir: Arc<DataDir>) {
    let link = MarksLink::create(&dir);
    drop(dir);
    match link {
        Ok(_link) => std::future::pending().await,
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
        Err(error) => {
            tracing::warn!(%error, "cannot create a hard link in member/wal; a copy of this member may not start");
        }
    }
}
