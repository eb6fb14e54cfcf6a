//! The command line of `detcd-load kube`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ValueEnum, value_parser};
use tonic::transport::Channel;

use super::Error;
use super::readers::Flood;
use super::requests::TIMEOUT;
use crate::run::{connect_with_timeout, positive_seconds};
use crate::tls::TlsFiles;

/// One step of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Phase {
    /// Write every object, in batches.
    Fill,
    /// Write the next version of every object, in batches.
    Update,
    /// Wait for `--seconds`, and then until the members are idle, for at most a minute.
    Rest,
    /// List all objects in pages of 500, repeatedly for `--seconds`.
    List,
    /// List at older revisions, beside `--rate` updates per second.
    OldList,
    /// Update `--rate` objects per second by compare-and-put, in an open loop.
    Steady,
    /// Find the highest rate at which `steady` stays under `--p99-ms`. Later phases use that rate.
    Search,
    /// Run `steady` twice: alone, and then with a lease of 5 s while `--readers` greedy clients flood the cluster.
    Flood,
    /// Measure the throughput of 64 closed-loop writers before, during and after a physical compaction.
    Compact,
    /// Kill a member, start it, and wait until it serves the newest revision.
    Restart,
    /// Add an empty learner, wait until it serves the newest revision, and remove it.
    Join,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().expect("no phase is hidden").get_name())
    }
}

/// How to reach a running cluster.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Remote {
    /// Comma-separated client URLs of a running cluster.
    #[arg(long, value_delimiter = ',')]
    pub(super) endpoints: Vec<String>,
    #[command(flatten)]
    pub(super) tls: TlsFiles,
}

impl Remote {
    pub(super) async fn connect(&self, count: usize) -> Result<Vec<Channel>, Error> {
        if self.endpoints.is_empty() {
            return Err("--endpoints: requires at least one URL".into());
        }
        Ok(connect_with_timeout(&self.endpoints, &self.tls, count, TIMEOUT).await?)
    }
}

/// The options of `detcd-load kube`.
#[derive(Clone, Debug, clap::Args)]
pub struct KubeOptions {
    /// Comma-separated phases, in the order in which they run.
    #[arg(value_enum, value_delimiter = ',', required = true)]
    pub(super) phases: Vec<Phase>,
    /// Start and measure a cluster of this `detcd` binary.
    #[arg(long, conflicts_with_all = ["endpoints", "cacert", "server_pids"])]
    #[arg(required_unless_present_any = ["etcd", "endpoints"])]
    detcd: Option<PathBuf>,
    /// Start and measure a cluster of this `etcd` binary, or of another server to compare with.
    #[arg(long, conflicts_with_all = ["endpoints", "cacert", "server_pids"])]
    etcd: Option<PathBuf>,
    /// Number of members in each started cluster.
    #[arg(long, default_value_t = 1, conflicts_with = "endpoints", value_parser = value_parser!(u8).range(1..10))]
    pub(super) members: u8,
    /// A flag for the started members, such as `--server-flag=--snapshot-count=100`. May be repeated.
    #[arg(long, allow_hyphen_values = true, conflicts_with = "endpoints")]
    pub(super) server_flag: Vec<String>,
    #[command(flatten)]
    pub(super) remote: Remote,
    /// With `--endpoints`, the PIDs of the members whose CPU time and memory to measure (Linux only).
    #[arg(long, value_delimiter = ',')]
    pub(super) server_pids: Vec<u32>,
    /// Number of objects.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1..=100_000_000))]
    pub(super) objects: u64,
    /// Size of each object, in bytes.
    #[arg(long, default_value_t = 4_000, value_parser = value_parser!(u32).range(8..=1_500_000))]
    pub(super) value_bytes: u32,
    /// Write incompressible values, which change entirely with each update.
    #[arg(long)]
    pub(super) random: bool,
    /// Take the objects from this output of `detcd-load dump`, repeated with new IDs as often as `--objects` requires.
    #[arg(long, conflicts_with_all = ["random", "value_bytes"])]
    pub(super) values_file: Option<PathBuf>,
    /// Duration of each timed measurement.
    #[arg(long, default_value_t = 10.0, value_parser = positive_seconds)]
    seconds: f64,
    /// Number of measurements in `list`, `old-list`, `steady`, `search` and `flood`. The median is reported.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    pub(super) rounds: u32,
    /// Updates per second, and the rate at which `search` begins.
    #[arg(long, default_value_t = 300, value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub(super) rate: u32,
    /// Objects of 10 KB created per second, in addition to the updates.
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u32).range(..=1_000_000))]
    pub(super) creates: u32,
    /// Number of watchers of all objects, with `prev_kv`, beside timed writes.
    #[arg(long, default_value_t = 0)]
    pub(super) watchers: u16,
    /// Seconds between compactions in `steady`, `search` and `flood`. Each keeps the history of one interval.
    #[arg(long, value_parser = positive_seconds)]
    pub(super) compact_every: Option<f64>,
    /// Latency limit in milliseconds. A rate counts as sustained if nothing fails, and the p99 latency of writes and of
    /// events is below this limit.
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u32).range(1..))]
    pub(super) p99_ms: u32,
    /// Number of greedy clients in `flood`.
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u16).range(1..))]
    pub(super) readers: u16,
    #[command(flatten)]
    pub(super) flood: Flood,
    /// In `list`, read only this many evenly spaced pages, and estimate the cost of a whole list from them.
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    pub(super) sample_pages: Option<u32>,
}

impl KubeOptions {
    pub(super) fn validate(&self) -> Result<(), Error> {
        match self.phases.iter().find(|phase| matches!(phase, Phase::Restart | Phase::Join)) {
            Some(phase) if !self.remote.endpoints.is_empty() => {
                Err(format!("{phase}: requires --detcd or --etcd instead of --endpoints").into())
            }
            _ => Ok(()),
        }
    }

    /// Returns the name of each cluster to measure, and its binary unless it is already running.
    pub(super) fn servers(&self) -> Vec<(&'static str, Option<&Path>)> {
        let mut servers = vec![("detcd", self.detcd.as_deref()), ("etcd", self.etcd.as_deref())];
        servers.retain(|(_, program)| program.is_some());
        if servers.is_empty() { vec![("cluster", None)] } else { servers }
    }

    pub(super) fn duration(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }
}
