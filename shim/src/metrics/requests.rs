//! Prometheus metrics for client requests that depend on what was asked, and not only on the gRPC method.

use std::sync::OnceLock;
use std::time::Duration;

use detcd_core::api::Status;
use prometheus::{Counter, CounterVec, Histogram, HistogramVec, IntCounter, IntCounterVec, Opts};

use super::{ApplyMetrics, Metrics, add, counter, counters, histogram, histograms};
use crate::driver::stages::{Stage, StageTimes};

/// The name for a transaction without writes, in the place of a [`detcd_core::api::Request::name`].
pub const READ_ONLY_TXN: &str = "read_only_txn";

/// The requests that etcd times, with their `type` labels. Lookup is linear, so the most frequent come first.
const TYPES: [(&str, &str); 25] = [
    ("range", "Range"),
    ("put", "Put"),
    ("txn", "Txn"),
    (READ_ONLY_TXN, "ReadonlyTxn"),
    ("delete_range", "DeleteRange"),
    ("lease_grant", "LeaseGrant"),
    ("lease_revoke", "LeaseRevoke"),
    ("compact", "Compaction"),
    ("alarm", "Alarm"),
    ("auth_enable", "AuthEnable"),
    ("auth_disable", "AuthDisable"),
    ("auth_status", "AuthStatus"),
    ("user_add", "AuthUserAdd"),
    ("user_delete", "AuthUserDelete"),
    ("user_change_password", "AuthUserChangePassword"),
    ("user_grant_role", "AuthUserGrantRole"),
    ("user_revoke_role", "AuthUserRevokeRole"),
    ("user_get", "AuthUserGet"),
    ("user_list", "AuthUserList"),
    ("role_add", "AuthRoleAdd"),
    ("role_delete", "AuthRoleDelete"),
    ("role_grant_permission", "AuthRoleGrantPermission"),
    ("role_revoke_permission", "AuthRoleRevokePermission"),
    ("role_get", "AuthRoleGet"),
    ("role_list", "AuthRoleList"),
];

/// The metrics of unary requests to the node.
pub struct RequestMetrics {
    durations: HistogramVec,
    /// The series of `durations` for each of [`TYPES`], for failure and success. Each is created on first use.
    by_type: [[OnceLock<Histogram>; 2]; TYPES.len()],
    stages: [Counter; Stage::NAMES.len()],
    hash: Histogram,
    hash_by_revision: Histogram,
    /// The metrics that reads share with applied entries.
    pub apply: ApplyMetrics,
    /// Requests that were large, or had a large result.
    pub large: IntCounter,
    /// Keys that reads have visited.
    pub scanned_keys: IntCounter,
    /// Rejected learner promotions, by error.
    pub learner_promote_failures: IntCounterVec,
    /// The time to stream a backup.
    pub backup: Histogram,
}

impl Metrics {
    /// Registers the request metrics.
    pub fn requests(&self) -> RequestMetrics {
        let registry = &self.registry;
        let times = |name, help, count| histogram(registry, name, help, (0.01, count));
        let (name, help) = ("etcd_server_request_duration_seconds", "Latency of requests, by type.");
        let stages = Opts::new("detcd_server_request_stage_seconds_total", "Time that requests have spent in a stage.");
        let stages = add(registry, CounterVec::new(stages, &["stage"]).expect("a valid name"));
        RequestMetrics {
            stages: Stage::NAMES.map(|name| stages.with_label_values(&[name])),
            scanned_keys: counter(registry, "detcd_server_scanned_keys_total", "Keys that reads have visited."),
            durations: histograms(registry, name, help, &["type", "success"], (0.001, 14)),
            by_type: Default::default(),
            hash: times("etcd_mvcc_hash_duration_seconds", "Latency of Hash requests.", 15),
            hash_by_revision: times("etcd_mvcc_hash_rev_duration_seconds", "Latency of HashKV requests.", 15),
            apply: self.node.apply.clone(),
            large: counter(registry, "detcd_server_large_requests_total", "Requests with a large size or result."),
            learner_promote_failures: counters(
                registry,
                "etcd_server_learner_promote_failures",
                "MemberPromote requests to this member that failed.",
                &["Reason"],
            ),
            backup: times("etcd_disk_backend_snapshot_duration_seconds", "Time to send a backup to a client.", 17),
        }
    }
}

impl RequestMetrics {
    /// Returns the latency histograms of the requests with these names, as far as they exist yet.
    pub fn histograms(&self, names: &[&str]) -> Vec<Histogram> {
        let wanted = TYPES.iter().zip(&self.by_type).filter(|((name, _), _)| names.contains(name));
        wanted.flat_map(|(_, outcomes)| outcomes).filter_map(OnceLock::get).cloned().collect()
    }

    /// Counts a failed `MemberPromote`. etcd's label is its internal error, which may differ from the client's.
    pub fn count_failed_promotion(&self, status: Status) {
        let reason = match status {
            Status::MemberNotFound => "membership: ID not found",
            Status::MemberNotLearner => "membership: can only promote a learner member",
            Status::UserEmpty => "auth: user name is empty",
            Status::UserNotFound => "auth: user not found",
            Status::InvalidAuthToken => "auth: invalid auth token",
            Status::PermissionDenied => "auth: permission denied",
            other => other.message(),
        };
        self.learner_promote_failures.with_label_values(&[reason]).inc();
    }

    /// Adds the stages of a request to their totals.
    pub fn record_stages(&self, times: &StageTimes) {
        for (total, (_, took)) in self.stages.iter().zip(&times.0) {
            if !took.is_zero() {
                total.inc_by(took.as_secs_f64());
            }
        }
    }

    /// Records the latency of the request of this name, if etcd has a metric for it.
    pub fn record(&self, name: &str, is_success: bool, took: Duration) {
        let latency = match TYPES.iter().position(|(known, _)| *known == name) {
            Some(index) => self.by_type[index][usize::from(is_success)].get_or_init(|| {
                self.durations.with_label_values(&[TYPES[index].1, if is_success { "true" } else { "false" }])
            }),
            None if name == "hash" => &self.hash,
            None if name == "hash_kv" => &self.hash_by_revision,
            None => return,
        };
        latency.observe(took.as_secs_f64());
    }
}
