//! Starts and stops a complete member: its listeners, data directory, node, peer connections and client services.

mod disputes;
mod jobs;
mod launch;
pub(crate) mod real_backend;
mod scaling;
mod takeover_ports;
mod turns;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use detcd_core::api::{Caller, Request};
use detcd_core::encryption::Keyring;
use detcd_core::types::NodeId;
use detcd_core::{Input, NodeConfig, NodeStatus, Phase, Readiness, Role, Standing};
use detcd_wire::{ConnectionConfig, Memory, Server};
use futures_util::future::{BoxFuture, FutureExt as _, join_all};
use tokio::sync::{Semaphore, watch};

use self::launch::{Handles, Launch, Launched};
use self::scaling::Scaling;
use crate::archive::{self, Archiving};
pub use crate::bootstrap::error::StartError;
use crate::bootstrap::initial_cluster;
use crate::bootstrap::start::Start;
use crate::config::Config;
use crate::config::recording::RecordConfig;
use crate::config::tls::TlsConfig;
use crate::disk::lost;
use crate::disk::value_files::ValueFiles;
use crate::driver::budgets::Budgets;
use crate::driver::calls::Calls;
use crate::driver::{End, Published};
use crate::encryption::{self, Keys};
use crate::grpc::{LargeReads, Routes, Services};
use crate::logging::name_of;
use crate::metrics::Metrics;
use crate::net::client_port::{self, connections};
use crate::net::open_connections::OpenConnections;
use crate::net::port::Port;
use crate::net::tls::Tls;
use crate::observe::certificates::watch_expiries;
use crate::observe::memory::{fit_to_limit, monitor};
use crate::observe::probes::Probes;
use crate::observe::profiles::with_profiles;
use crate::observe::status_changes::{log_changes, warn_if_alone};
use crate::observe::{http, startup};
use crate::os::environment::Limit;
use crate::os::host::{Host, Task};
use crate::os::urls::Url;
use crate::peers::{Dialer, Links, Outboxes, probe_other_cluster};
use crate::recovery::restore::write_former;
use crate::standby::Standby;
use crate::traces::{Exporting, Tracer};
use crate::users::Users;
use crate::users::declared::DeclaredUsers;

/// Smaller reads would not keep the background threads busy.
const STARTUP_READ_BYTES: usize = 2 << 20;

/// How long the node may take to stop cleanly: shorter than orchestrators' grace period, but long enough for a slow
/// disk. A second signal ends the process at once.
const STOP_TIME_MAX: Duration = Duration::from_secs(25);
/// How long a stopping leader keeps serving clients while it transfers leadership.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_millis(300);
/// How long to wait for open client requests, once before the node stops and once after.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(1);
/// How long a starting member waits after a failed round trip through the leader.
const READY_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A running member. Dropping it leaves the node's thread running; [`Member::stop`] ends it.
pub struct Member {
    host: Host,
    calls: Arc<Calls>,
    node: Handles,
    /// The task that starts the node, if the member has had to wait for the other founders.
    launch: Option<Task>,
    stopping: watch::Sender<bool>,
    /// Set to true late in a shutdown, to reject new calls on open connections.
    refusing: watch::Sender<bool>,
    connections: (Arc<Semaphore>, u32),
    client_addresses: Vec<SocketAddr>,
    tasks: Vec<Task>,
    archiving: Option<Archiving>,
    exporting: Option<Exporting>,
    /// Set with `--statefulset`.
    pub(crate) scaling: Option<Arc<Scaling>>,
}

impl Member {
    /// Binds the ports, opens the data directory and starts the node.
    ///
    /// The node may still be loading when this returns; gRPC requests are accepted once it has loaded. The data
    /// directory is opened only after the ports are bound and any join has succeeded. This does not wait for other
    /// initial members; a failure after such a wait is [`End::NotStarted`].
    pub async fn start(config: Config, host: Host) -> Result<Member, StartError> {
        Member::start_boxed(config, host).await
    }

    /// The body of an `async fn` is compiled by each crate that polls it. Behind `dyn`, only this crate does.
    fn start_boxed(config: Config, host: Host) -> BoxFuture<'static, Result<Member, StartError>> {
        Box::pin(Member::open(config, host))
    }

    async fn open(config: Config, host: Host) -> Result<Member, StartError> {
        let host = host.fitted(config.cpus, config.memory_limit_bytes);
        startup::log_start(&config, &host);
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
        let recorder = config.record.as_ref().map(RecordConfig::begin).transpose().map_err(StartError::Recording)?;

        let node = Handles::new();
        let (node_config, budgets, values) = node_config(&config, &host, &node)?;
        let Handles { inbox, published, .. } = node.clone();
        let metrics = Metrics::new(&config);
        let outboxes = Outboxes::new(metrics.peers.clone());
        let links = Links::new(dialer.clone(), Arc::clone(&published), inbox, outboxes.clone(), &config);
        let calls = Arc::new(new_calls(&config, &host, &node, &node_config).with_budgets(budgets));
        let start = Start::new(config.clone(), dialer.clone(), links.starting())?;
        let mut tasks = start_peer_tasks(&config, &calls, links, peer_ports, &metrics);
        tasks.push(host.spawn(probe_other_cluster(dialer.clone(), Arc::clone(&published))));
        let scaling = start.stateful_set.clone();
        let scaling = scaling.map(|set| Arc::new(Scaling { set, calls: Arc::clone(&calls), dialer: dialer.clone() }));
        tasks.extend(start_upkeep(&config, &calls, scaling.clone()));

        let (stopping, stops) = watch::channel(false);
        let (refusing, refuses) = watch::channel(false);
        let chunk_bytes = host.limit(Limit::RangeChunk, config.request_bytes_max);
        let plain = http::router(Arc::clone(&calls), metrics.clone());
        let memory = Memory::new(budgets.connection_bytes);
        let connections = connections(host.files_max());
        let reads = LargeReads::new(&calls, Arc::clone(&memory), metrics.large_reads());
        let services = Services::new(reads, users, stops.clone(), config.election_timeout, chunk_bytes);
        services.defragment_with(values.clone());
        let counted = Arc::default();
        let keyring = start_monitors(&config, &keys, &calls, &memory, &counted, &metrics)?;
        tasks.extend(watch_expiries(&host, &config, &metrics));
        let exporting = start_tracing(&config, &host, &services, &metrics)?;
        let feed = archive.as_ref().map(archive::Prepared::feed);
        let archiving = archive.map(|it| it.start(&calls, &dialer, keyring, metrics.archive())).transpose()?;
        archiving.iter().for_each(|it| services.serve_archive(it.demands.clone()));
        let standby = start_standby(&config, &calls, &services, &metrics, &mut tasks)?;
        let probes = Server::new(Probes::new(plain.clone()), 0, ConnectionConfig::default(), Arc::clone(&memory));
        // Serve probes at once, so that a liveness probe does not kill a member that waits or loads.
        let permits = client_port::probes();
        tasks.extend(client_port::all(&host, probe_ports, &[], probes.into(), permits, Arc::default(), &stops));
        let plain = with_debugging(plain, &config, &calls, &metrics);
        let mut routes = Routes::new(&config, services, plain, refuses, &metrics);
        tasks.push(routes.start_console(&config, dialer, &metrics, Arc::clone(&counted)));
        let server = Server::new(routes, config.grpc_receive_bytes_max(), config.manners, memory);
        let serve = client_service(&host, &config, server, Arc::clone(&connections.0), counted);
        tasks.extend(serve(client_ports, &stops));
        tasks.extend(standby.map(|it| host.spawn(takeover_ports::run(Arc::clone(&calls), it, tls, stops, serve))));

        let queue_bytes = budgets.queue_bytes;
        let launch =
            Launch { start, keys, queue_bytes, handles: node.clone(), outboxes, metrics, feed, recorder, values };
        let launch = match launch.begin(node_config).await {
            Ok(launch) => launch,
            Err(error) => {
                join_all(tasks.into_iter().map(Task::end)).await;
                return Err(error);
            }
        };
        Ok(Member {
            host,
            calls,
            node,
            launch,
            stopping,
            refusing,
            connections,
            client_addresses,
            tasks,
            archiving,
            exporting,
            scaling,
        })
    }

    /// Returns the TCP addresses of the client listeners, with the actual ports where the flags said 0.
    pub fn client_addresses(&self) -> &[SocketAddr] {
        &self.client_addresses
    }

    /// Returns the node's published state: its store view and its status.
    pub fn published(&self) -> &Published {
        &self.node.published
    }

    /// Waits until the member is ready to serve clients, and has completed a ReadIndex round trip through the leader.
    /// A member that hears the leader but cannot reach it does not count towards the quorum, so it is not ready.
    /// Returns the node's exit reason if it ends first.
    pub async fn ready(&self) -> Result<(), End> {
        let mut status = self.node.published.status();
        let is_ready = |status: &NodeStatus| {
            status.phase == Phase::Serving && status.leader != NodeId(0) && status.readiness == Readiness::Ready
        };
        let round_trip = async {
            loop {
                let leader = status.wait_for(is_ready).await.ok()?.leader;
                if self.calls.awaits_auth() {
                    self.host.sleep(READY_RETRY_INTERVAL).await;
                    continue;
                }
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
        let mut end = self.node.end.subscribe();
        let ended = end.wait_for(Option::is_some).await;
        ended.ok().and_then(|end| end.clone()).expect("this member has the sender")
    }

    /// Shuts down gracefully: transfers leadership, drains client connections and finishes pending disk writes.
    ///
    /// Returns `None` if the node does not stop within 25 seconds. Acknowledged writes are durable either way.
    pub async fn stop(mut self) -> Option<End> {
        join_all(self.launch.take().map(Task::end)).await;
        self.transfer_leadership().await;
        // This fails only if no listener is left to stop.
        let _ = self.stopping.send(true);
        self.drain().await;
        self.refusing.send_replace(true);
        self.node.inbox.enqueue(Input::Stop.into());
        let end = self.host.within(STOP_TIME_MAX, self.ended()).await;
        // Let the connections deliver the errors of the requests that were still pending.
        self.drain().await;
        if let Some(archiving) = self.archiving {
            archiving.finish(&self.host).await;
        }
        if let Some(exporting) = self.exporting {
            exporting.finish(&self.host).await;
        }
        if let Some(Launched { tasks, copier }) = self.node.take_launched() {
            self.tasks.extend(tasks);
            if let Some(copier) = copier.filter(|_| end == Some(End::Stopped)) {
                copier.finish().await;
            }
        }
        for task in self.tasks {
            task.end().await;
        }
        end
    }

    /// Transfers leadership if this member is the leader, so that its clients find a leader when they reconnect.
    async fn transfer_leadership(&self) {
        let mut status = self.node.published.status();
        let leads = status.borrow().role == Role::Leader;
        if leads && self.node.published.view().members().count() > 1 {
            tracing::info!("leadership transfer starting");
            self.node.inbox.enqueue(Input::HandOn.into());
            let is_done = |status: &NodeStatus| status.role != Role::Leader && status.leader != NodeId(0);
            let done = self.host.within(LEADERSHIP_TRANSFER_TIMEOUT, status.wait_for(is_done)).await;
            match done.and_then(Result::ok).map(|status| status.leader) {
                Some(leader) => {
                    let view = self.node.published.view();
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

/// Returns the node's configuration and the member's budgets, fitted to the host, and the readers of its value files.
fn node_config(config: &Config, host: &Host, node: &Handles) -> io::Result<(NodeConfig, Budgets, ValueFiles)> {
    // The inbox holds views, which hold the readers.
    let inbox = Arc::downgrade(&node.inbox);
    let values = ValueFiles::of_member(&config.data_dir, move |revision, sub| {
        inbox.upgrade().inspect(|inbox| inbox.enqueue(Input::Unreadable { revision, sub }.into()));
    });
    let node_config = config.node_config(host.seed()?);
    let mut node_config = values.configure(node_config, config.value_memory_bytes, host.memory_limit_bytes());
    node_config.background_threads = host.threads().jobs;
    node_config.batches_calls = true;
    let budgets = fit_to_limit(&mut node_config, config, host);
    if node_config.background_threads > 0 {
        node_config.checkpoint_read_bytes = STARTUP_READ_BYTES;
    }
    host.simulated().inspect(|environment| environment.tune(&mut node_config));
    Ok((node_config, budgets, values))
}

/// Answers peers at once, but dials them only after a successful load.
fn start_peer_tasks(
    config: &Config,
    calls: &Arc<Calls>,
    links: Links,
    ports: Vec<Port>,
    metrics: &Metrics,
) -> Vec<Task> {
    let host = calls.host();
    if config.adds_itself {
        links.accept_joins(calls, config);
    }
    let mut tasks: Vec<Task> = ports.into_iter().map(|port| host.spawn(links.clone().accept(port))).collect();
    tasks.push(host.spawn(after_loading(calls.published().status(), links.dial())));
    let changes = log_changes(Arc::clone(calls), metrics.clone(), config.holds_version);
    tasks.push(host.spawn(after_loading(calls.published().status(), changes)));
    tasks.extend(config.expects_peers().then(|| host.spawn(warn_if_alone(Arc::clone(calls)))));
    tasks
}

/// Returns the function that serves clients on ports, until its receiver becomes true.
fn client_service(
    host: &Host,
    config: &Config,
    server: Server<Routes>,
    permits: Arc<Semaphore>,
    counted: Arc<OpenConnections>,
) -> impl Fn(Vec<Port>, &watch::Receiver<bool>) -> Vec<Task> + use<> {
    let host = host.clone();
    let server = Arc::new(server);
    let http_urls = config.listen_client_http_urls.clone();
    move |ports, stops| {
        client_port::all(
            &host,
            ports,
            &http_urls,
            Arc::clone(&server),
            Arc::clone(&permits),
            Arc::clone(&counted),
            stops,
        )
    }
}

fn new_calls(config: &Config, host: &Host, node: &Handles, node_config: &NodeConfig) -> Calls {
    let Handles { inbox, published, .. } = node.clone();
    let timeout = node_config.request_timeout();
    let mut calls = Calls::new(host.clone(), inbox, published, timeout, node_config.calls_waiting_max);
    calls.requires_auth = config.accounts.is_some();
    calls.may_expose_source = config.may_expose_source();
    calls.disconnects_when_stranded = config.disconnects_when_stranded;
    calls
}

/// With `--standby-of`, adds the task that follows the source. Returns its handle if it has addresses to take over.
fn start_standby(
    config: &Config,
    calls: &Arc<Calls>,
    services: &Services,
    metrics: &Metrics,
    tasks: &mut Vec<Task>,
) -> Result<Option<Arc<Standby>>, StartError> {
    let register = metrics.standby();
    let Some(settings) = &config.standby else {
        let own = Arc::clone(calls);
        let task = async move { crate::standby::report::without_source(&own, register).await };
        tasks.push(calls.host().spawn(after_loading(calls.published().status(), task)));
        return Ok(None);
    };
    let (standby, task) =
        Standby::new(calls, config, settings, register(), write_former).map_err(StartError::Standby)?;
    services.serve_standby(Arc::clone(&standby));
    tasks.push(calls.host().spawn(after_loading(calls.published().status(), task)));
    Ok((!settings.takeover_urls.is_empty()).then_some(standby))
}

/// Starts tracing, if it is enabled.
fn start_tracing(
    config: &Config,
    host: &Host,
    services: &Services,
    metrics: &Metrics,
) -> io::Result<Option<Exporting>> {
    let Some(tracing) = &config.diagnosis.tracing else { return Ok(None) };
    let (tracer, exporting) = Tracer::start(host, tracing, host.seed()?, metrics.traces());
    services.trace_with(tracer);
    Ok(Some(exporting))
}

/// Adds the routes under `/debug/`, which only client ports serve.
fn with_debugging(plain: Router, config: &Config, calls: &Arc<Calls>, metrics: &Metrics) -> Router {
    let router = http::with_variables(plain, Arc::clone(calls));
    if config.diagnosis.has_profiles { with_profiles(router, calls.host(), &metrics.node.memory) } else { router }
}

/// Starts the tasks that do an operator's work, once the node has loaded.
fn start_upkeep(config: &Config, calls: &Arc<Calls>, scaling: Option<Arc<Scaling>>) -> Vec<Task> {
    let users = config.accounts.clone().map(|it| DeclaredUsers::new(it, Arc::clone(calls), config.users.bcrypt_cost));
    let mut tasks = vec![prune_lost(Arc::clone(calls), config.data_dir.clone(), config.encryption.is_some()).boxed()];
    tasks.extend(users.map(|users| users.run().boxed()));
    tasks.push(disputes::run(Arc::clone(calls)).boxed());
    tasks.extend(scaling.clone().map(|scaling| scaling.keep_record().boxed()));
    tasks.extend(scaling.map(|scaling| scaling.run().boxed()));
    tasks.into_iter().map(|task| calls.host().spawn(after_loading(calls.published().status(), task))).collect()
}

/// Deletes all but the newest of the directories that were moved aside, once a linearizable read has shown that this
/// directory has all committed data and is bound. No key change rewrites them, so with encryption the newest goes too.
/// Data of another or an unknown history stays: it may have writes that a force or a restore has lost.
async fn prune_lost(calls: Arc<Calls>, data_dir: PathBuf, has_keys: bool) {
    let mut names = lost::names(&data_dir);
    names.pop_if(|_| !has_keys);
    for name in names {
        let read = || calls.call(Caller::Member, Request::AuthStatus(Default::default()));
        while read().await.is_err() || calls.status().standing != Standing::Counts {
            calls.host().sleep(READY_RETRY_INTERVAL).await;
        }
        if lost::incarnation(&data_dir, &name) != Some(calls.view().founding()) {
            tracing::warn!(name, "keeping data that may be of another history, and that no key change rewrites");
            continue;
        }
        let host = calls.host().clone();
        let data_dir = data_dir.clone();
        let delete = move || match lost::delete(&host, &data_dir, &name) {
            Ok(()) => tracing::info!(name, "deleted data that an earlier replacement had moved aside"),
            Err(error) => tracing::warn!(name, %error, "cannot delete data that was moved aside"),
        };
        calls.host().spawn_blocking(delete).await;
    }
}

/// Loads the certificates of the client and metrics ports, if one of them uses TLS.
fn client_tls(config: &Config, host: &Host) -> Result<Arc<Tls>, StartError> {
    let takeover_urls = config.standby.iter().flat_map(|it| &it.takeover_urls);
    let has_tls =
        config.listen_client_urls.iter().chain(&config.listen_metrics_urls).chain(takeover_urls).any(Url::is_tls);
    Ok(Tls::new(host.clone(), if has_tls { config.tls.clone() } else { TlsConfig::default() })?)
}

/// Opens the ports that a flag names.
async fn open(host: &Host, flag: &'static str, urls: &[Url], tls: &Arc<Tls>) -> Result<Vec<Port>, StartError> {
    Port::open_all(host, urls, tls).await.map_err(|(url, error)| StartError::Listen { flag, url, error })
}

/// Starts the threads that measure the memory and reload the keys once the node has loaded. They end with the node.
/// Returns the current keys.
fn start_monitors(
    config: &Config,
    keys: &Keys,
    calls: &Arc<Calls>,
    budget: &Arc<Memory>,
    connections: &Arc<OpenConnections>,
    metrics: &Metrics,
) -> io::Result<watch::Receiver<Keyring>> {
    let (current, keyring) = watch::channel(keys.keyring());
    let gauges = metrics.node.memory.clone();
    let task =
        monitor(Arc::clone(calls), Arc::clone(budget), Arc::clone(connections), gauges, config.memory_limit_bytes);
    calls.host().dedicated("memory", after_loading(calls.published().status(), task))?;
    if let Some(settings) = config.encryption.clone() {
        let (start, failures) = ((keys.clone(), config.data_dir.clone()), metrics.encryption.reload_failures.clone());
        let task = encryption::reload(settings, start, current, Arc::clone(calls), failures);
        calls.host().dedicated("keys", after_loading(calls.published().status(), task))?;
    }
    Ok(keyring)
}

/// Runs `task` once the node has loaded its data, or never if loading fails.
async fn after_loading(mut status: watch::Receiver<NodeStatus>, task: impl Future<Output = ()>) {
    let has_loaded = |status: &NodeStatus| !matches!(status.phase, Phase::Loading { .. });
    if status.wait_for(has_loaded).await.is_ok_and(|status| status.phase.takes_part()) {
        task.await;
    }
}
