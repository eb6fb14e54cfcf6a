//! Prometheus metrics. They have etcd's names, so etcd's dashboards and alert rules work unchanged (contract, section
//! 3).

mod archive;
mod calls;
mod disk;
mod encryption;
mod followers;
mod large_reads;
mod memory;
mod node;
mod peers;
mod requests;
mod slowed;
mod standby;
mod traces;
mod value_files;

use std::sync::Arc;

use detcd_core::StoreView;
use detcd_core::config::{CLUSTER_VERSION, RELEASE};
use detcd_core::types::NodeId;
use detcd_core::{NodeStatus, Role};
use prometheus::core::Collector;
#[cfg(target_os = "linux")]
use prometheus::process_collector::ProcessCollector;
use prometheus::proto::{LabelPair, Metric, MetricFamily};
use prometheus::{
    Encoder, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
    TextEncoder,
};

pub use self::archive::ArchiveMetrics;
pub(crate) use self::calls::PREFIX_BYTES;
pub use self::calls::{CallMetrics, MethodInfo};
pub use self::disk::DiskMetrics;
pub use self::followers::FollowerMetrics;
pub use self::large_reads::LargeReadMetrics;
pub use self::memory::MemoryMetrics;
pub use self::node::{ApplyMetrics, NodeMetrics, TransferMetrics};
pub use self::peers::{PeerCounters, PeerMetrics};
pub use self::requests::{READ_ONLY_TXN, RequestMetrics};
pub use self::standby::StandbyMetrics;
pub use self::traces::TraceMetrics;

use crate::config::Config;
use crate::driver::calls::Calls;
use crate::driver::member_status::split_brain;
use crate::os::fs::fs;
use crate::version;

/// Has an entry for each open file descriptor of this process.
const DESCRIPTORS_DIR: &str = if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" };

/// All metrics of a member. Cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    registry: Registry,
    /// The latencies of disk operations.
    pub disk: DiskMetrics,
    /// The metrics of encryption at rest.
    pub encryption: encryption::EncryptionMetrics,
    /// The metrics that the node's thread updates.
    pub node: NodeMetrics,
    /// The metrics for peer traffic.
    pub peers: PeerMetrics,
    gauges: Arc<StateGauges>,
    slowed: Arc<slowed::SlowedMetrics>,
    leader_changes: IntCounter,
    failed: IntCounter,
    /// The number of failed and of successful `/health` checks.
    health: [IntCounter; 2],
    /// The last result of each check of `/livez` and `/readyz`, and the number of results.
    probes: (IntGaugeVec, IntCounterVec),
}

/// Gauges that are set from the node's status and view on each scrape.
struct StateGauges {
    has_leader: IntGauge,
    is_leader: IntGauge,
    is_learner: IntGauge,
    committed: IntGauge,
    applied: IntGauge,
    pending: IntGauge,
    quota: IntGauge,
    size: IntGauge,
    size_in_use: IntGauge,
    revision: IntGauge,
    compacted: IntGauge,
    auth_revision: IntGauge,
    watch_streams: IntGauge,
    watchers: IntGauge,
    keys: IntGauge,
    leases: IntGauge,
    is_disk_full: IntGauge,
    is_stranded: IntGauge,
    is_recorder_paused: IntGauge,
    has_two_histories: IntGauge,
    is_alone: IntGauge,
    files_used: IntGauge,
    files_max: IntGauge,
    id: IntGaugeVec,
    cluster_version: IntGauge,
    is_version_held: IntGauge,
    /// Whether `--hold-cluster-version` is set.
    holds_version: bool,
    records: bool,
    expects_peers: bool,
}

fn gauge(registry: &Registry, name: &str, help: &str) -> IntGauge {
    add(registry, IntGauge::new(name, help).expect("a right name"))
}

fn gauges(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
    add(registry, IntGaugeVec::new(Opts::new(name, help), labels).expect("a valid name"))
}

fn counter(registry: &Registry, name: &str, help: &str) -> IntCounter {
    add(registry, IntCounter::new(name, help).expect("a valid name"))
}

fn counters(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
    add(registry, IntCounterVec::new(Opts::new(name, help), labels).expect("a valid name"))
}

/// Registers a histogram with `count` buckets, of which the first ends at `first` and each other at twice the previous.
fn histogram(registry: &Registry, name: &str, help: &str, (first, count): (f64, i32)) -> Histogram {
    let options = HistogramOpts::new(name, help).buckets(powers_of_two(first, count));
    add(registry, Histogram::with_opts(options).expect("a valid name"))
}

fn histograms(registry: &Registry, name: &str, help: &str, labels: &[&str], buckets: (f64, i32)) -> HistogramVec {
    let options = HistogramOpts::new(name, help).buckets(powers_of_two(buckets.0, buckets.1));
    add(registry, HistogramVec::new(options, labels).expect("a valid name"))
}

fn add<C: Collector + Clone + 'static>(registry: &Registry, metric: C) -> C {
    registry.register(Box::new(metric.clone())).expect("each name is there once");
    metric
}

/// Returns `count` bucket bounds, starting at `first` and doubling.
fn powers_of_two(first: f64, count: i32) -> Vec<f64> {
    (0..count).map(|exponent| first * 2f64.powi(exponent)).collect()
}

/// Registers an info metric: a gauge that is always 1, with the information in its label.
fn fact(registry: &Registry, name: &str, help: &str, label: &str, value: &str) {
    let fact = add(registry, IntGaugeVec::new(Opts::new(name, help), &[label]).expect("a right name"));
    fact.with_label_values(&[value]).set(1);
}

/// Drops the series that are labelled with a removed member. An active alarm stays, because it still has its effect.
fn without_removed(mut families: Vec<MetricFamily>, view: &StoreView) -> Vec<MetricFamily> {
    let is_removed = |label: &LabelPair| {
        ["To", "From", "Remote", "server_id"].contains(&label.name())
            && u64::from_str_radix(label.value(), 16).is_ok_and(|id| view.has_removed(NodeId(id)))
    };
    for family in &mut families {
        let is_alarm = family.name() == "etcd_debugging_server_alarms";
        let is_kept = |series: &Metric| {
            !series.get_label().iter().any(is_removed) || is_alarm && series.get_gauge().get_value() > 0.0
        };
        family.mut_metric().retain(is_kept);
    }
    families.retain(|family| !family.get_metric().is_empty());
    families
}

/// Exports the state of the feature gates that have an effect.
fn feature_gates(registry: &Registry, config: &Config) {
    let gates = gauges(registry, "etcd_server_feature_enabled", "Whether a feature gate is on.", &["name", "stage"]);
    gates.with_label_values(&["InitialCorruptCheck", "ALPHA"]).set(config.compares_itself.into());
    gates.with_label_values(&["CompactHashCheck", "ALPHA"]).set(config.compaction_check_interval.is_some().into());
}

impl Metrics {
    /// Creates and registers the metrics for a member with this configuration.
    pub fn new(config: &Config) -> Metrics {
        let registry = Registry::new();
        let new = |name, help| gauge(&registry, name, help);
        let gauges = StateGauges {
            has_leader: new("etcd_server_has_leader", "Whether the member knows a leader."),
            is_leader: new("etcd_server_is_leader", "Whether the member is the leader."),
            is_learner: new("etcd_server_is_learner", "Whether the member is a learner."),
            committed: new("etcd_server_proposals_committed_total", "The commit index."),
            applied: new("etcd_server_proposals_applied_total", "The applied index."),
            pending: new("etcd_server_proposals_pending", "Number of pending requests."),
            quota: new("etcd_server_quota_backend_bytes", "Storage quota in bytes."),
            size: new("etcd_mvcc_db_total_size_in_bytes", "Size of the store in bytes."),
            size_in_use: new("etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the store in use, in bytes."),
            revision: new("etcd_debugging_mvcc_current_revision", "The store's revision."),
            compacted: new("etcd_debugging_mvcc_compact_revision", "The revision of the last compaction."),
            auth_revision: new("etcd_debugging_auth_revision", "The revision of the auth store."),
            watch_streams: new("etcd_debugging_mvcc_watch_stream_total", "Number of open watch streams."),
            watchers: new("etcd_debugging_mvcc_watcher_total", "Number of watchers."),
            keys: new("etcd_debugging_mvcc_keys_total", "Number of keys."),
            leases: new("detcd_server_leases", "Number of leases."),
            is_disk_full: new("detcd_server_is_disk_full", "Whether the member rejects writes for lack of disk space."),
            is_stranded: new("detcd_server_is_stranded", "Whether this member cannot serve although a quorum can."),
            is_recorder_paused: new("detcd_recorder_is_paused", "Whether value files keep --record from recording."),
            has_two_histories: new("detcd_server_has_two_histories", "Whether a peer has a different history."),
            files_used: new("os_fd_used", "Number of open file descriptors."),
            files_max: new("os_fd_limit", "The limit on open file descriptors."),
            id: gauges(&registry, "etcd_server_id", "The member's ID.", &["server_id"]),
            cluster_version: new("detcd_cluster_version", "detcd's cluster version."),
            is_version_held: new("detcd_cluster_version_held", "Whether this member holds an older cluster version."),
            holds_version: config.holds_version,
            records: config.record.is_some(),
            is_alone: new("detcd_server_is_unexpectedly_alone", "Whether this sole member's flags list others."),
            expects_peers: config.expects_peers(),
        };
        new("detcd_cluster_version_supported", "The newest cluster version supported.")
            .set(CLUSTER_VERSION.cast_signed());
        fact(&registry, "detcd_server_version", "detcd's own version.", "server_version", RELEASE);
        gauges.quota.set(config.quota_bytes);
        feature_gates(&registry, config);
        fact(&registry, "etcd_server_version", "The server's version.", "server_version", version::SERVER);
        let major_minor = version::CLUSTER.trim_end_matches(".0");
        fact(&registry, "etcd_cluster_version", "The cluster's version.", "cluster_version", major_minor);
        let counter = |name: &str, help: &str| counter(&registry, name, help);
        let probes = (
            self::gauges(&registry, "etcd_server_healthcheck", "Whether a check last passed.", &["type", "name"]),
            counters(&registry, "etcd_server_healthchecks_total", "Results of checks.", &["type", "name", "status"]),
        );
        #[cfg(target_os = "linux")]
        if fs().exists("/proc/self".as_ref()) {
            let _ = registry.register(Box::new(ProcessCollector::for_self()));
        }
        Metrics {
            disk: DiskMetrics::new(&registry, config.slow_after),
            slowed: Arc::new(slowed::SlowedMetrics::new(&registry)),
            encryption: encryption::EncryptionMetrics::new(&registry),
            node: NodeMetrics::new(&registry),
            probes,
            peers: PeerMetrics::new(&registry),
            leader_changes: counter("etcd_server_leader_changes_seen_total", "Number of leader changes seen."),
            health: [
                counter("etcd_server_health_failures", "Number of failed /health checks."),
                counter("etcd_server_health_success", "Number of successful /health checks."),
            ],
            failed: counter("etcd_server_proposals_failed_total", "Writes that timed out or ended as Unavailable."),
            gauges: Arc::new(gauges),
            registry,
        }
    }

    /// Registers the metrics of continuous backup.
    pub fn archive(&self) -> ArchiveMetrics {
        ArchiveMetrics::new(&self.registry)
    }

    /// Returns the function that registers the metrics of a standby.
    pub fn standby(&self) -> impl FnOnce() -> StandbyMetrics + Send + use<> {
        let registry = self.registry.clone();
        move || StandbyMetrics::new(&registry)
    }

    /// Registers the metrics of tracing.
    pub fn traces(&self) -> TraceMetrics {
        TraceMetrics::new(&self.registry)
    }

    /// Registers the expiry times of the certificates.
    pub fn certificate_expiries(&self) -> IntGaugeVec {
        let help = "Unix time at which the certificate in the file of this flag expires.";
        gauges(&self.registry, "detcd_tls_certificate_expiry_timestamp_seconds", help, &["flag"])
    }

    /// Records the result of the check `name` of the endpoint `probe`, which is `livez` or `readyz`.
    pub fn record_probe(&self, probe: &str, name: &str, is_well: bool) {
        let (last, results) = &self.probes;
        last.with_label_values(&[probe, name]).set(is_well.into());
        results.with_label_values(&[probe, name, if is_well { "success" } else { "error" }]).inc();
    }

    /// Counts a successful or failed `/health` check.
    pub fn record_health_check(&self, is_well: bool) {
        self.health[usize::from(is_well)].inc();
    }

    /// Counts a leader change.
    pub fn leader_changed(&self) {
        self.leader_changes.inc();
    }

    /// Updates the gauges, and returns all metrics in the Prometheus text format.
    pub fn text(&self, calls: &Calls) -> Vec<u8> {
        let status = calls.status();
        let view = calls.view();
        let NodeStatus { role, leader, commit, applied, .. } = status;
        let number = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let (size, _) = view.logical_bytes();
        let gauges = &self.gauges;
        let has_met = calls.published().meetings.is_recent(calls.host().now());
        let has_two_histories = has_met || status.diverged_peer.is_some() || split_brain(&status, &view).is_some();
        for (gauge, value) in [
            (&gauges.has_leader, i64::from(leader != NodeId(0))),
            (&gauges.is_leader, i64::from(role == Role::Leader)),
            (&gauges.is_learner, i64::from(calls.is_learner())),
            (&gauges.committed, number(commit.0)),
            (&gauges.applied, number(applied.0)),
            (&gauges.pending, calls.waiting().try_into().unwrap_or(i64::MAX)),
            (&gauges.size, size),
            // The size in use equals the total size, because the store has no free pages.
            (&gauges.size_in_use, size),
            (&gauges.revision, view.revision()),
            (&gauges.compacted, view.compacted()),
            (&gauges.auth_revision, view.auth().revision().cast_signed()),
            (&gauges.watch_streams, calls.streams_open().try_into().unwrap_or(i64::MAX)),
            (&gauges.watchers, calls.published().watchers().try_into().unwrap_or(i64::MAX)),
            (&gauges.cluster_version, number(view.version())),
            (&gauges.is_version_held, i64::from(gauges.holds_version && view.version() < CLUSTER_VERSION)),
            (&gauges.is_alone, i64::from(gauges.expects_peers && role == Role::Leader && view.members().count() == 1)),
            (&gauges.keys, number(view.key_count())),
            (&gauges.leases, number(view.lease_count())),
            (&gauges.is_disk_full, i64::from(status.is_disk_full)),
            (&gauges.is_stranded, i64::from(status.is_stranded)),
            (&gauges.is_recorder_paused, i64::from(gauges.records && view.has_value_files())),
            (&gauges.has_two_histories, i64::from(has_two_histories)),
            (&gauges.files_used, fs().read_dir(DESCRIPTORS_DIR.as_ref()).map_or(0, |files| number(files.len() as u64))),
            (&gauges.files_max, number(calls.host().files_max() as u64)),
        ] {
            gauge.set(value);
        }
        self.encryption.set(status.encryption);
        self.slowed.update(calls);
        // The ID in the data directory, which need not be the one that the flags give.
        if status.member != NodeId(0) {
            gauges.id.with_label_values(&[status.member.to_string()]).set(1);
        }
        let mut families = without_removed(self.registry.gather(), &view);
        // The library rounds it down to whole seconds.
        for family in families.iter_mut().filter(|family| family.name() == "process_cpu_seconds_total") {
            let mut counter = prometheus::proto::Counter::default();
            counter.set_value(calls.host().process_cpu_time().as_secs_f64());
            family.mut_metric()[0].set_counter(counter);
        }
        let mut text = Vec::new();
        TextEncoder::new().encode(&families, &mut text).expect("into memory");
        text
    }
}
