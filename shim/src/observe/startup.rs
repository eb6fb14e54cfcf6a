//! The log lines with which a member starts: its version and its settings.

use crate::config::Config;
use crate::disk::DataDir;
use crate::os::host::Host;
use crate::os::urls::Url;
use crate::version;

/// Logs the program's version, the data directory and the main settings. Call it before anything can fail.
pub fn log_start(config: &Config, host: &Host) {
    let list = |urls: &[Url]| urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",");
    let initial_cluster = config.initial_cluster.iter().map(|(name, urls)| format!("{name}={}", list(urls)));
    tracing::info!(
        name = config.name,
        "etcd-version" = version::SERVER,
        "detcd-version" = env!("CARGO_PKG_VERSION"),
        "data-dir" = %config.data_dir.display(),
        "member-initialized" = DataDir::holds_member(&config.data_dir),
        "force-new-cluster" = config.forces_new_cluster,
        "heartbeat-interval" = ?config.heartbeat_interval,
        "election-timeout" = ?config.election_timeout,
        "snapshot-count" = config.snapshot_count,
        "initial-advertise-peer-urls" = list(config.advertised_peer_urls()),
        "listen-peer-urls" = list(&config.listen_peer_urls),
        "advertise-client-urls" = list(&config.advertise_client_urls),
        "listen-client-urls" = list(&config.listen_client_urls),
        "listen-metrics-urls" = list(&config.listen_metrics_urls),
        "initial-cluster" = initial_cluster.collect::<Vec<_>>().join(","),
        "initial-cluster-state" = if config.joins { "existing" } else { "new" },
        "quota-backend-bytes" = config.quota_bytes,
        "max-request-bytes" = config.request_bytes_max,
        cpus = host.threads().cpus,
        "worker-threads" = host.runtime_workers(),
        "job-threads" = host.threads().jobs,
        "node-thread" = if host.has_one_worker() { "shared" } else { "own" },
        "starting an etcd server"
    );
}
