//! Starts and stops a complete member: its listeners, data directory, node, peer connections and client services.

use std::io;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use detcd_core::api::{Caller, Request};
use detcd_core::config::CLUSTER_VERSION;
use detcd_core::encryption::{Encryption, EncryptionStatus, Keyring};
use detcd_core::types::NodeId;
use detcd_core::{Input, NodeConfig, NodeStatus, PeerRejection, Phase, Readiness, Role};
use detcd_recording::Recorder;
use detcd_wire::{ConnectionConfig, Memory, Server};
use futures_util::FutureExt as _;
use tokio::sync::{Semaphore, mpsc, watch};

use crate::archive::{self, Archiving, Feed};
use crate::bootstrap::etcdutl::{self, RestoredDirError};
use crate::bootstrap::force_new_cluster::{self, ForceError};
use crate::bootstrap::join::{JoinError, Joining};
use crate::bootstrap::{initial_cluster, replace, restore};
use crate::config::Config;
use crate::config::urls::Url;
use crate::disk::database_copy::{self, Copier};
use crate::disk::marks_link::MarksLink;
use crate::disk::own_directories::OwnDirectories;
use crate::disk::{DataDir, DataDirError, Disk, Done};
use crate::encryption::{self, Keys};
use crate::grpc::{LargeReads, Routes, Services};
use crate::net::client_port::{self, connections, memory};
use crate::net::port::Port;
use crate::net::tls::{Tls, TlsConfig, TlsError};
use crate::observe::http;
use crate::observe::log_rate_limit::limited;
use crate::observe::memory::{fit_to_limit, monitor};
use crate::observe::metrics::{DiskMetrics, Metrics};
use crate::observe::node::{NodeObserver, name_of};
use crate::observe::probes::Probes;
use crate::observe::startup;
use crate::peers::{Dialer, Links, Outboxes};
use crate::runtime::calls::Calls;
use crate::runtime::driver::{Driver, End, Published};
use crate::runtime::environment::Limit;
use crate::runtime::fair_queue::WINDOW_MIN;
use crate::runtime::hashing;
use crate::runtime::host::{Host, Task};
use crate::runtime::inbox::Inbox;
use crate::runtime::real_backend::{self, RealBackend};
use crate::runtime::recording::RecordConfig;
use crate::users::{JwtError, Users};

/// How long the node may take to stop cleanly: shorter than orchestrators' grace period, but long enough for a slow
/// disk. A second signal ends the process at once.
const STOP_TIME_MAX: Duration = Duration::from_secs(25);
/// How long a stopping leader keeps serving clients while it transfers leadership.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_millis(300);
/// How long to wait for open client requests, once before the node stops and once after.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(1);
/// How long a starting member waits after a failed round trip through the leader.
const READY_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The reason why a member could not start, as one line for the operator.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A listen address cannot be bound.
    #[error("--{flag}: cannot listen on {url}: {error}")]
    Listen {
        /// The flag that gave the address.
        flag: &'static str,
        /// The listen URL.
        url: Url,
        /// The I/O error.
        error: io::Error,
    },
    /// A TLS certificate, key or CRL file cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The JWT keys cannot be used.
    #[error(transparent)]
    Jwt(#[from] JwtError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The member cannot join or bootstrap the cluster.
    #[error(transparent)]
    Joining(#[from] JoinError),
    /// The data directory has etcd's files, and cannot be converted.
    #[error(transparent)]
    Restored(#[from] RestoredDirError),
    /// `--force-new-cluster` was rejected or failed.
    #[error(transparent)]
    ForceNewCluster(#[from] ForceError),
    /// The encryption keys cannot be loaded.
    #[error("{0}")]
    Keys(String),
    /// The settings of continuous backup cannot be used.
    #[error("{0}")]
    Archive(String),
    /// The flight recorder cannot be started.
    #[error("{0}")]
    Recording(String),
    /// The operating system could not provide entropy or a thread.
    #[error("operating system error: {0}")]
    System(#[from] io::Error),
}

/// A running member. Dropping it leaves the node's thread running; [`Member::stop`] ends it.
pub struct Member {
    host: Host,
    calls: Arc<Calls>,
    inbox: Arc<Inbox>,
    published: Arc<Published>,
    end: watch::Receiver<Option<End>>,
    stopping: watch::Sender<bool>,
    /// Set to true late in a shutdown, to reject new calls on open connections.
    refusing: watch::Sender<bool>,
    connections: (Arc<Semaphore>, u32),
    client_addresses: Vec<SocketAddr>,
    tasks: Vec<Task>,
    archiving: Option<Archiving>,
    copier: Option<Copier>,
    /// `None` in a simulation, whose volumes have no mounts.
    directories: Option<OwnDirectories>,
}

impl Member {
    /// Binds the ports, opens the data directory and starts the node.
    ///
    /// The node may still be loading when this returns; gRPC requests are accepted once it has loaded. The data
    /// directory is opened only after the ports are bound and any join has succeeded.
    pub async fn start(config: Config, host: Host) -> Result<Member, StartError> {
        startup::log_start(&config);
        let config = initial_cluster::resolve(config, &host).await?;
        config.warn_of_tls();
        let tls = client_tls(&config, &host)?;
        let dialer = Dialer::new(host.clone(), Tls::new(host.clone(), config.peer_tls.clone())?, &config);
        let users = Users::new(host.clone(), &config.users)?;
        let keys = Keys::load_in_background(&host, &config).await.map_err(StartError::Keys)?;
        let archive = archive::Prepared::of(&host, &config).map_err(StartError::Archive)?;
        let peer_ports = open(&host, "listen-peer-urls", &config.listen_peer_urls, &dialer.tls).await?;
        let client_ports = open(&host, "listen-client-urls", &config.listen_client_urls, &tls).await?;
        let probe_ports = open(&host, "listen-metrics-urls", &config.listen_metrics_urls, &tls).await?;
        let client_addresses = client_ports.iter().filter_map(|port| port.listener.address()).collect();
        crate::disk::wal_dir::attach_existing(&config.data_dir, config.wal_dir.as_deref())?;
        force_new_cluster::check(&config)?;
        let recorder = config.record.as_ref().map(RecordConfig::begin).transpose().map_err(StartError::Recording)?;
        let (dir, node) = prepare_directory(&config, &host, &keys, &dialer).await?;
        let directories = host.simulated().is_none().then(|| OwnDirectories::open(&dir));
        let inbox = Arc::new(Inbox::default());
        let (timeout, calls_max) = (node.request_timeout(), node.calls_waiting_max);
        let metrics = Metrics::new(&config);
        let observer = NodeObserver::new(host.clone(), metrics.node.clone(), &config);
        let outboxes = Outboxes::new(metrics.peers.clone());
        let observers = (observer, metrics.disk.clone(), archive.as_ref().map(archive::Prepared::feed));
        let node = (node, keys.for_writing()?);
        let (published, end) =
            start_driver(&host, node, Arc::clone(&dir), &inbox, outboxes.clone(), observers, recorder)?;

        let calls = Arc::new(Calls::new(host.clone(), Arc::clone(&inbox), Arc::clone(&published), timeout, calls_max));
        let start_copier = |interval| Copier::start(&host, Arc::clone(&dir), Arc::clone(&published), interval);
        let copier = config.backups.database_copy_interval.map(start_copier).transpose()?;
        let links = Links::new(dialer.clone(), Arc::clone(&published), Arc::clone(&inbox), outboxes, &config);
        let mut tasks = start_after_loading(&config, &calls, (links, peer_ports), dir, &metrics);

        let (stopping, stops) = watch::channel(false);
        let (refusing, refuses) = watch::channel(false);
        let chunk_bytes = host.limit(Limit::RangeChunk, config.request_bytes_max);
        let (plain, memory, connections) =
            (http::router(Arc::clone(&calls), metrics.clone()), memory(&host), connections(host.files_max()));
        let reads = LargeReads::new(&calls, Arc::clone(&memory), metrics.large_reads());
        let services = Services::new(reads, users, stops.clone(), config.election_timeout, chunk_bytes);
        let keyring = start_monitors(&config, &keys, &calls, &memory, &metrics)?;
        let archiving = archive.map(|it| it.start(&calls, &dialer, keyring, metrics.archive())).transpose()?;
        archiving.iter().for_each(|it| services.serve_archive(it.demands.clone()));
        let probes = Server::new(Probes::new(plain.clone()), 0, ConnectionConfig::default(), Arc::clone(&memory));
        // Serve probes at once, so that a liveness probe does not kill a member that is loading. gRPC calls are
        // accepted only afterwards.
        tasks.extend(client_port::all(&host, probe_ports, &[], probes, client_port::probes(), &stops));
        let mut routes = Routes::new(&config, services, http::with_variables(plain, calls.clone()), refuses, &metrics);
        tasks.extend(config.has_console.then(|| routes.start_console(&config, dialer, &metrics)));
        let server = Server::new(routes, config.grpc_receive_bytes_max(), config.manners, memory);
        let http_urls = &config.listen_client_http_urls;
        tasks.extend(client_port::all(&host, client_ports, http_urls, server, Arc::clone(&connections.0), &stops));
        Ok(Member {
            host,
            calls,
            inbox,
            published,
            end,
            stopping,
            refusing,
            connections,
            client_addresses,
            tasks,
            archiving,
            copier,
            directories,
        })
    }

    /// Returns the TCP addresses of the client listeners, with the actual ports where the flags said 0.
    pub fn client_addresses(&self) -> &[SocketAddr] {
        &self.client_addresses
    }

    /// Returns the node's published state: its store view and its status.
    pub fn published(&self) -> &Published {
        &self.published
    }

    /// Waits until the member is ready to serve clients, and has completed a ReadIndex round trip through the leader.
    /// A member that hears the leader but cannot reach it does not count towards the quorum, so it is not ready.
    /// Returns the node's exit reason if it ends first.
    pub async fn ready(&self) -> Result<(), End> {
        let mut status = self.published.status();
        let is_ready = |status: &NodeStatus| {
            status.phase == Phase::Serving && status.leader != NodeId(0) && status.readiness == Readiness::Ready
        };
        let round_trip = async {
            loop {
                let leader = status.wait_for(is_ready).await.ok()?.leader;
                let read = self.calls.call(Caller::Member, Request::AuthStatus(Default::default()));
                let Err(error) = read.await else { return Some(()) };
                tracing::warn!(
                    %leader,
                    error = error.message(),
                    "not ready: no response from the leader; check that this member can reach its peer URLs"
                );
                self.host.sleep(READY_RETRY_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            end = self.ended() => Err(end),
            Some(()) = round_trip => Ok(()),
        }
    }

    /// Returns whether the node answers a local `Status` request. This needs no quorum.
    pub async fn is_responsive(&self) -> bool {
        self.calls.call(Caller::Member, Request::Status(Default::default())).await.is_ok()
    }

    /// Waits until the node has exited, and returns the reason.
    pub async fn ended(&self) -> End {
        let mut end = self.end.clone();
        let ended = end.wait_for(Option::is_some).await;
        // The channel closes without a result only if the node's thread panicked.
        ended.ok().and_then(|end| end.clone()).unwrap_or(End::Panicked)
    }

    /// Waits until a path of the member no longer leads to the directory that it has opened, and returns that path.
    pub(crate) async fn moved(&self) -> std::path::PathBuf {
        match &self.directories {
            Some(directories) => directories.moved(&self.host).await,
            None => std::future::pending().await,
        }
    }

    /// Shuts down gracefully: transfers leadership, drains client connections and finishes pending disk writes.
    ///
    /// Returns `None` if the node does not stop within 25 seconds. Acknowledged writes are durable either way.
    pub async fn stop(self) -> Option<End> {
        self.transfer_leadership().await;
        // This fails only if no listener is left to stop.
        let _ = self.stopping.send(true);
        self.drain().await;
        self.refusing.send_replace(true);
        self.inbox.enqueue(Input::Stop.into());
        let end = self.host.within(STOP_TIME_MAX, self.ended()).await;
        // Let the connections deliver the errors of the requests that were still pending.
        self.drain().await;
        if let Some(archiving) = self.archiving {
            archiving.finish(&self.host).await;
        }
        if let Some(copier) = self.copier.filter(|_| end == Some(End::Stopped)) {
            copier.finish().await;
        }
        for task in self.tasks {
            task.end().await;
        }
        end
    }

    /// Transfers leadership if this member is the leader, so that its clients find a leader when they reconnect.
    async fn transfer_leadership(&self) {
        let mut status = self.published.status();
        let leads = status.borrow().role == Role::Leader;
        if leads && self.published.view().members().count() > 1 {
            tracing::info!("leadership transfer starting");
            self.inbox.enqueue(Input::HandOn.into());
            let is_done = |status: &NodeStatus| status.role != Role::Leader && status.leader != NodeId(0);
            let done = self.host.within(LEADERSHIP_TRANSFER_TIMEOUT, status.wait_for(is_done)).await;
            match done.and_then(Result::ok).map(|status| status.leader) {
                Some(leader) => {
                    let view = self.published.view();
                    tracing::info!(
                        "new-leader-member-id" = %leader,
                        "new-leader-name" = name_of(&view, leader),
                        "leadership transfer finished"
                    );
                }
                None => tracing::warn!(
                    error = "no member took over in time; trying once more",
                    "leadership transfer failed"
                ),
            }
        }
    }

    /// Waits until all client connections have closed, for at most [`DRAIN_TIME_MAX`].
    async fn drain(&self) {
        let (open, max) = &self.connections;
        let _ = self.host.within(DRAIN_TIME_MAX, open.acquire_many(*max)).await;
    }
}

/// Starts the tasks that wait for a successful load. A member that rejects its data thus never contacts its peers.
fn start_after_loading(
    config: &Config,
    calls: &Arc<Calls>,
    (links, peer_ports): (Links, Vec<Port>),
    dir: Arc<DataDir>,
    metrics: &Metrics,
) -> Vec<Task> {
    let (host, published) = (calls.host(), calls.published());
    if config.adds_itself {
        links.accept_joins(calls);
    }
    let accept = |port| host.spawn(after_loading(published.status(), links.clone().accept(port)));
    let mut tasks: Vec<Task> = peer_ports.into_iter().map(accept).collect();
    tasks.push(host.spawn(after_loading(published.status(), links.dial())));
    tasks.push(host.spawn(after_loading(published.status(), link_watermark(dir))));
    let changes = log_changes(Arc::clone(calls), metrics.clone(), config.holds_version);
    tasks.push(host.spawn(after_loading(published.status(), changes)));
    tasks
}

/// Loads the certificates of the client and metrics ports, if one of them uses TLS.
fn client_tls(config: &Config, host: &Host) -> Result<Arc<Tls>, StartError> {
    let has_tls = config.listen_client_urls.iter().chain(&config.listen_metrics_urls).any(Url::is_tls);
    Ok(Tls::new(host.clone(), if has_tls { config.tls.clone() } else { TlsConfig::default() })?)
}

/// Opens the ports that a flag names.
async fn open(host: &Host, flag: &'static str, urls: &[Url], tls: &Arc<Tls>) -> Result<Vec<Port>, StartError> {
    Port::open_all(host, urls, tls).await.map_err(|(url, error)| StartError::Listen { flag, url, error })
}

/// Opens the data directory, and joins, converts or forces a cluster as needed. Returns the node's configuration.
async fn prepare_directory(
    config: &Config,
    host: &Host,
    keys: &Keys,
    dialer: &Dialer,
) -> Result<(Arc<DataDir>, NodeConfig), StartError> {
    let replacement = replace::begin(config, dialer).await?;
    let discards_data = replacement.is_some();
    let joining = if discards_data { replacement } else { Joining::begin(config, dialer).await? };
    if joining.is_none() {
        restore::before_bootstrap(config, host).await.map_err(JoinError::Restore)?;
    }
    crate::disk::wal_dir::attach(&config.data_dir, config.wal_dir.as_deref())?;
    let dir = Arc::new(DataDir::open(&config.data_dir)?);
    if config.backups.database_copy_interval.is_none() {
        database_copy::remove(&dir)?;
    }
    if discards_data {
        replace::discard_data(config, &dir, host)?;
    }
    let mut node = config.node_config(host.seed()?);
    fit_to_limit(&mut node, config.memory_limit_bytes, host);
    host.simulated().inspect(|environment| environment.tune(&mut node));
    etcdutl::convert(config, &node, keys.for_writing()?, &dir)?;
    if let Some(joining) = joining {
        joining.save(&dir)?;
        node = joining.configure(node);
    }
    force_new_cluster::begin(config, &node, keys.for_writing()?, &dir, dialer).await?;
    replace::clear_markers(&config.data_dir)?;
    Ok((dir, node))
}

type Running = (Arc<Published>, watch::Receiver<Option<End>>);

/// Opens the node, and starts its driver on a dedicated thread.
fn start_driver(
    host: &Host,
    (config, encryption): (NodeConfig, Option<Encryption>),
    dir: Arc<DataDir>,
    inbox: &Arc<Inbox>,
    peers: Outboxes,
    (observer, disk_metrics, archive): (NodeObserver, DiskMetrics, Option<Feed>),
    recorder: Option<Recorder>,
) -> Result<Running, StartError> {
    let epoch_ns = (host.calendar_nanos() as u64).saturating_sub(host.now().as_nanos());
    let listing = dir.listing()?;
    let done: Done = {
        let inbox = Arc::clone(inbox);
        Arc::new(move |op, result| inbox.enqueue(Input::DiskDone { op, result }.into()))
    };
    let disk = Disk::new(host.clone(), dir, done, Arc::new(move |what, time| disk_metrics.record(what, time)));
    let (garbage, mut discarded) = mpsc::unbounded_channel();
    host.dedicated("garbage", async move { while discarded.recv().await.is_some() {} })?;
    let (hashes, hash_queue) = mpsc::unbounded_channel();
    let (end, ended) = watch::channel(None);
    let inbox = Arc::clone(inbox);
    let backend = RealBackend {
        host: host.clone(),
        inbox: Arc::clone(&inbox),
        disk,
        peers,
        unsent: None,
        hashes,
        garbage,
        observer,
        archive,
    };
    let host = backend.host.clone();
    let open = || Driver::open_recorded(config, encryption, listing, backend, recorder.zip(Some(epoch_ns)));
    let driver =
        catch_unwind(AssertUnwindSafe(open)).map_err(|_| io::Error::other("the node failed during startup"))?;
    let driver = driver.with_window_min(host.simulated().and_then(|it| it.admission_window()).unwrap_or(WINDOW_MIN));
    let published = driver.published();
    host.dedicated("hashes", hashing::run(host.clone(), hash_queue, Arc::clone(&published), Arc::clone(&inbox)))?;
    host.clone().dedicated("node", async move {
        if let Err(error) = crate::observe::log_outputs::queue_on_this_thread(&host) {
            tracing::warn!(%error, "cannot start the log thread; a blocked log output will block this member");
        }
        if AssertUnwindSafe(real_backend::run(driver, &end)).catch_unwind().await.is_err() {
            inbox.close();
            end.send_replace(Some(End::Panicked));
        }
    })?;
    Ok((published, ended))
}

/// Starts the threads that measure the memory and reload the keys once the node has loaded. They end with the node.
/// Returns the current keys.
fn start_monitors(
    config: &Config,
    keys: &Keys,
    calls: &Arc<Calls>,
    budget: &Arc<Memory>,
    metrics: &Metrics,
) -> io::Result<watch::Receiver<Keyring>> {
    let (current, keyring) = watch::channel(keys.keyring());
    let task = monitor(Arc::clone(calls), Arc::clone(budget), metrics.node.memory.clone(), config.memory_limit_bytes);
    calls.host().dedicated("memory", after_loading(calls.published().status(), task))?;
    if let Some(settings) = config.encryption.clone() {
        let task = encryption::reload(settings, current, Arc::clone(calls), metrics.encryption.reload_failures.clone());
        calls.host().dedicated("keys", after_loading(calls.published().status(), task))?;
    }
    Ok(keyring)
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

/// Runs `task` once the node has loaded its data, or never if loading fails.
async fn after_loading(mut status: watch::Receiver<NodeStatus>, task: impl Future<Output = ()>) {
    let has_loaded = |status: &NodeStatus| !matches!(status.phase, Phase::Loading { .. });
    if status.wait_for(has_loaded).await.is_ok_and(|status| status.phase.takes_part()) {
        task.await;
    }
}

/// Counts leader changes, and logs the cluster version, the encryption status and rejected peers.
async fn log_changes(calls: Arc<Calls>, metrics: Metrics, holds_version: bool) {
    let published = calls.published();
    let (mut status, mut led_by) = (published.status(), NodeId(0));
    let (mut logged_version, mut logged_rejection) = (0, None);
    let mut logged_encryption = EncryptionStatus::default();
    loop {
        let NodeStatus { phase, leader, unheard: rejection, version, encryption, .. } = *status.borrow_and_update();
        if std::mem::replace(&mut logged_encryption, encryption) != encryption {
            encryption::log_status(encryption);
        }
        if let Some((peer, why)) = rejection.filter(|_| logged_rejection != rejection) {
            log_rejection(published, peer, why);
        }
        if version > logged_version {
            tracing::info!(version, "updated cluster version");
            if holds_version && version < CLUSTER_VERSION {
                tracing::warn!(
                    version,
                    supported = CLUSTER_VERSION,
                    "next-step" = "run `etcdctl downgrade cancel` to finalize the upgrade",
                    "cluster version is below the supported one; --hold-cluster-version keeps it after an upgrade"
                );
            }
        }
        (logged_version, logged_rejection) = (version, rejection);
        if phase == Phase::Halted {
            return;
        }
        if leader != NodeId(0) && leader != std::mem::replace(&mut led_by, leader) {
            metrics.leader_changed();
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}

fn log_rejection(published: &Published, peer: NodeId, why: PeerRejection) {
    let next_step = match why {
        PeerRejection::OlderVersion => "upgrade the peer",
        PeerRejection::OtherDirectory => {
            "restore the peer's data directory, remove the peer and add it again, or start it with --auto-replace"
        }
        _ => "this is a split brain; stop the members on the wrong side, and keep their data directories",
    };
    let view = published.view();
    limited!(
        5,
        error,
        "remote-peer-id" = %peer,
        "remote-peer-name" = name_of(&view, peer),
        error = %why,
        "next-step" = next_step,
        "rejecting Raft messages from remote peer"
    );
}
