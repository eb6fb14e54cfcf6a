//! Prometheus metrics for the work of the node: apply, leases, watches, compactions, snapshots and alarms.

use prometheus::{Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry};

use super::value_files::ValueFileMetrics;
use super::{FollowerMetrics, MemoryMetrics, counter, counters, gauge, gauges, histogram, histograms};

/// The metrics that the node's thread updates. Cheap to clone.
#[derive(Clone)]
pub struct NodeMetrics {
    /// The memory in use. The node's thread sets only the size of the log.
    pub memory: MemoryMetrics,
    /// The metrics of applied entries.
    pub apply: ApplyMetrics,
    /// The leader's metrics of its followers.
    pub followers: FollowerMetrics,
    /// The metrics of leases.
    pub leases: LeaseMetrics,
    /// The metrics of compactions.
    pub compactions: CompactionMetrics,
    /// The metrics of snapshots that this member sends.
    pub sends: TransferMetrics,
    /// The metrics of snapshots that this member receives.
    pub receives: TransferMetrics,
    pub(crate) value_files: ValueFileMetrics,
    pub(crate) snapshot_apply_in_progress: IntGauge,
    pub(crate) snap_save_duration: Histogram,
    pub(crate) snap_db_save_duration: Histogram,
    pub(crate) events: IntCounter,
    pub(crate) slow_watchers: IntGauge,
    pub(crate) slow_read_indexes: IntCounter,
    pub(crate) read_indexes_failed: IntCounter,
    pub(crate) heartbeat_send_failures: IntCounter,
    pub(crate) learner_promote_successes: IntCounter,
    pub(crate) directories_replaced: IntCounter,
    pub(crate) comparisons: IntCounterVec,
    pub(crate) alarms: IntGaugeVec,
}

/// The metrics of applied entries and of the operations in them.
#[derive(Clone)]
pub struct ApplyMetrics {
    pub(crate) duration: HistogramVec,
    pub(crate) slow: IntCounter,
    pub(crate) ranges: IntCounter,
    pub(crate) puts: IntCounter,
    pub(crate) put_bytes: IntGauge,
    pub(crate) deletes: IntCounter,
    pub(crate) txns: IntCounter,
}

/// The metrics of leases.
#[derive(Clone)]
pub struct LeaseMetrics {
    pub(crate) granted: IntCounter,
    pub(crate) revoked: IntCounter,
    pub(crate) renewed: IntCounter,
    pub(crate) expired: IntCounter,
    pub(crate) ttl: Histogram,
}

/// The metrics of compactions. The durations are in milliseconds, as in etcd.
#[derive(Clone)]
pub struct CompactionMetrics {
    pub(crate) pause_ms: Histogram,
    pub(crate) total_ms: Histogram,
    pub(crate) last: IntGauge,
    pub(crate) keys: IntCounter,
}

/// The metrics of snapshot transfers in one direction, labelled by the peer's ID.
#[derive(Clone)]
pub struct TransferMetrics {
    pub(crate) successes: IntCounterVec,
    pub(crate) failures: IntCounterVec,
    pub(crate) inflights: IntGaugeVec,
    pub(crate) duration: HistogramVec,
}

impl NodeMetrics {
    pub(super) fn new(registry: &Registry) -> NodeMetrics {
        let counter = |name, help| counter(registry, name, help);
        NodeMetrics {
            memory: MemoryMetrics::new(registry),
            value_files: ValueFileMetrics::new(registry),
            apply: ApplyMetrics::new(registry),
            followers: FollowerMetrics::new(registry),
            leases: LeaseMetrics {
                granted: counter("etcd_debugging_lease_granted_total", "Leases granted."),
                revoked: counter("etcd_debugging_lease_revoked_total", "Leases revoked, including expired ones."),
                renewed: counter("etcd_debugging_lease_renewed_total", "Lease renewals by this member as the leader."),
                expired: counter("etcd_debugging_server_lease_expired_total", "Leases that this leader found expired."),
                ttl: histogram(registry, "etcd_debugging_lease_ttl_total", "TTLs of granted leases.", (1.0, 24)),
            },
            compactions: CompactionMetrics::new(registry),
            sends: TransferMetrics::new(registry, "send", "To"),
            receives: TransferMetrics::new(registry, "receive", "From"),
            snapshot_apply_in_progress: gauge(
                registry,
                "etcd_server_snapshot_apply_in_progress_total",
                "Whether the member is installing a snapshot.",
            ),
            snap_save_duration: histogram(
                registry,
                "etcd_debugging_snap_save_total_duration_seconds",
                "Time to write a checkpoint.",
                (0.001, 14),
            ),
            snap_db_save_duration: histogram(
                registry,
                "etcd_snap_db_save_total_duration_seconds",
                "Time to receive a snapshot and save it to disk.",
                (0.1, 10),
            ),
            events: counter("etcd_debugging_mvcc_events_total", "Watch events sent."),
            slow_watchers: gauge(registry, "etcd_debugging_mvcc_slow_watcher_total", "Watchers that lag behind."),
            slow_read_indexes: counter("etcd_server_slow_read_indexes_total", "ReadIndex rounds that timed out."),
            read_indexes_failed: counter("etcd_server_read_indexes_failed_total", "ReadIndex rounds lost with a term."),
            heartbeat_send_failures: counter("etcd_server_heartbeat_send_failures_total", "Heartbeats sent late."),
            learner_promote_successes: counter(
                "etcd_server_learner_promote_successes",
                "Learners promoted while this member was the leader.",
            ),
            directories_replaced: counter(
                "detcd_server_directories_replaced_total",
                "Lost data directories of any member that were unbound, so that new ones can replace them.",
            ),
            comparisons: comparisons(registry),
            alarms: gauges(registry, "etcd_debugging_server_alarms", "Active alarms.", &["server_id", "alarm_type"]),
        }
    }
}

/// All series exist from the start, so that `increase` sees a first incomplete comparison.
fn comparisons(registry: &Registry) -> IntCounterVec {
    let help = "Comparisons of this member's data with its peers', by whether all could be compared.";
    let comparisons = counters(registry, "detcd_server_comparisons_total", help, &["check", "result"]);
    for check in ["digest", "hash"] {
        for result in ["complete", "incomplete"] {
            comparisons.with_label_values(&[check, result]);
        }
    }
    comparisons
}

impl ApplyMetrics {
    fn new(registry: &Registry) -> ApplyMetrics {
        let counter = |name, help| counter(registry, name, help);
        let (name, labels) = ("etcd_server_apply_duration_seconds", ["version", "op", "success"]);
        ApplyMetrics {
            duration: histograms(registry, name, "Time to apply an entry.", &labels, (0.0001, 20)),
            slow: counter("etcd_server_slow_apply_total", "Applies and reads slower than --warning-apply-duration."),
            ranges: counter("etcd_mvcc_range_total", "Range operations."),
            puts: counter("etcd_mvcc_put_total", "Put operations."),
            put_bytes: gauge(registry, "etcd_debugging_mvcc_total_put_size_in_bytes", "Bytes of keys and values put."),
            deletes: counter("etcd_mvcc_delete_total", "Delete operations."),
            txns: counter("etcd_mvcc_txn_total", "Transactions that executed more than one operation."),
        }
    }
}

impl CompactionMetrics {
    fn new(registry: &Registry) -> CompactionMetrics {
        let name = |end: &str| format!("etcd_debugging_mvcc_db_compaction_{end}");
        let times = |end, help, buckets| histogram(registry, &name(end), help, buckets);
        CompactionMetrics {
            pause_ms: times("pause_duration_milliseconds", "Time of one compaction batch.", (1.0, 13)),
            total_ms: times("total_duration_milliseconds", "Time of a whole compaction.", (100.0, 14)),
            last: gauge(registry, &name("last"), "Unix time at which the last compaction finished, or 0."),
            keys: counter(registry, &name("keys_total"), "Key versions removed by compactions."),
        }
    }
}

impl TransferMetrics {
    fn new(registry: &Registry, direction: &str, label: &str) -> TransferMetrics {
        let (name, labels) = (|end: &str| format!("etcd_network_snapshot_{direction}_{end}"), &[label]);
        let time = "Time of a successful snapshot transfer.";
        TransferMetrics {
            successes: counters(registry, &name("success"), "Successful snapshot transfers.", labels),
            failures: counters(registry, &name("failures"), "Failed snapshot transfers.", labels),
            inflights: gauges(registry, &name("inflights_total"), "Snapshot transfers in progress.", labels),
            duration: histograms(registry, &name("total_duration_seconds"), time, labels, (0.1, 10)),
        }
    }
}
