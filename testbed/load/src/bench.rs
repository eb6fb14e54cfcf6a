//! `detcd-load bench`: benchmarks a local detcd cluster against a local etcd cluster.
//!
//! Both clusters run for the whole benchmark and are loaded alternately (A B B A A B …), so that background activity on
//! the machine affects both and neither always goes first. The result compares the medians over all rounds.

use std::path::{Path, PathBuf};

use detcd_core::proto::etcdserverpb as pb;

use crate::comparison::{Comparison, MemberSize, OperationComparison, Pair, Series, SizeComparison};
use crate::counters::Counters;
use crate::cpu::CpuMeter;
use crate::memory::Memory;
use crate::operation::Operation;
use crate::report::{Preloaded, Report};
use crate::run::{LoadError, LoadOptions, connect, on_threads, positive_seconds, preload, run};
use crate::shape::{Shape, TooFewKeys};
use crate::tls::TlsFiles;
use detcd_harness::certificates::Authority;
use detcd_harness::cluster::{Cluster, ClusterError, ClusterOptions};
use detcd_harness::etcd;
use detcd_rpc::maintenance_client::MaintenanceClient;

/// Key space size when neither `--key-space` nor `--preload` is given.
const KEY_SPACE: u64 = 10_000;

/// Duration of the unmeasured warm-up run before the first round.
const WARM_UP_SECONDS: f64 = 1.0;

/// The options of `detcd-load bench`.
#[derive(Clone, Debug, clap::Args)]
pub struct BenchOptions {
    /// Path of the `detcd` binary to measure.
    #[arg(long)]
    pub detcd: PathBuf,
    /// Path of the `etcd` binary to compare with. Defaults to `DETCD_ETCD_BIN`, then the binary built by `.ci/run
    /// packages`, then `etcd` in PATH.
    #[arg(long)]
    pub etcd: Option<PathBuf>,
    /// Comma-separated list of operations to benchmark.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put,get")]
    pub op: Vec<Operation>,
    /// Number of rounds. Each round loads each cluster once.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub rounds: u32,
    /// Seconds of load on each cluster in each round.
    #[arg(long, default_value_t = 5.0, value_parser = positive_seconds)]
    pub seconds: f64,
    /// Number of HTTP/2 connections.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub connections: u32,
    /// Number of concurrent clients. Each has one operation in flight at a time.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub clients: u32,
    /// Number of distinct keys that operations choose from. Defaults to `--preload` if that is set, otherwise 10,000.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub key_space: Option<u64>,
    /// Number of keys to write to each cluster before measuring.
    #[arg(long, default_value_t = 0)]
    pub preload: u64,
    /// Sizes of values, ranges and preload batches, and the number of watch streams.
    #[command(flatten)]
    pub shape: Shape,
    /// Comma-separated list of watcher counts. The `watch` operation is benchmarked once for each count, with every
    /// watcher receiving every write. By default, each client watches only its own key.
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub watchers: Vec<u32>,
    /// Number of members in each cluster.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..10))]
    pub members: u32,
    /// Also benchmark a second pair of clusters that use mutual TLS for client and peer traffic, in the same rounds.
    #[arg(long)]
    pub tls: bool,
    /// Count system calls and, if the machine has a counter for them, instructions per operation. Counting costs CPU
    /// time, so it gets an additional round. Requires `perf` and the permission to trace.
    #[arg(long)]
    pub counters: bool,
}

/// An error that prevents the benchmark from producing a result.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// `--watchers` was given, but `--op` does not include `watch`.
    #[error("--watchers: requires watch in --op")]
    NothingWatched,
    /// `--limit` exceeds the key space.
    #[error(transparent)]
    TooFewKeys(#[from] TooFewKeys),
    /// No etcd binary was found.
    #[error("--etcd: no etcd binary found in PATH; pass one, or build one with `.ci/run packages`")]
    NoEtcd,
    /// `perf` is missing or cannot count.
    #[error("--counters: cannot run perf: {0}")]
    Counters(std::io::Error),
    /// A cluster failed to start.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A load run could not start.
    #[error("{server}: {source}")]
    Load {
        /// The server under load: `detcd` or `etcd`.
        server: &'static str,
        /// The underlying error.
        source: LoadError,
    },
    /// So many operations failed that the measurements would be misleading.
    #[error("{server}: {failed} operations failed and {operations} succeeded; first error: {first}")]
    Failures {
        /// The server under load: `detcd` or `etcd`.
        server: &'static str,
        /// The number of successful operations.
        operations: u64,
        /// The number of failed operations.
        failed: u64,
        /// The message of the first error.
        first: String,
    },
}

/// Runs the benchmark, and calls `progress` with a status line after each stage and round.
///
/// # Errors
/// Fails if a cluster or a load run cannot start, or if more than 0.1% of the operations of a run fail.
pub fn compare(options: &BenchOptions, progress: &mut dyn FnMut(&str)) -> Result<Comparison, BenchError> {
    if !options.watchers.is_empty() && !options.op.contains(&Operation::Watch) {
        return Err(BenchError::NothingWatched);
    }
    if options.op.contains(&Operation::Range) {
        options.shape.fits(key_space(options))?;
    }
    if !CpuMeter::AVAILABLE {
        progress("server CPU time and memory can only be measured on Linux and are omitted");
    }
    let etcd = options.etcd.clone().or_else(|| etcd::program("etcd")).ok_or(BenchError::NoEtcd)?;
    progress(&format!("starting the detcd and etcd clusters (etcd binary: {})", etcd.display()));
    let start = |has_tls| -> Result<Pair<Server>, BenchError> {
        Ok(Pair {
            detcd: Server::start("detcd", &options.detcd, options.members, has_tls)?,
            etcd: Server::start("etcd", &etcd, options.members, has_tls)?,
        })
    };
    let (servers, with_tls) = (start(false)?, options.tls.then(|| start(true)).transpose()?);
    let preloaded = preload_both(options, &servers, progress)?;
    if let Some(servers) = &with_tls {
        preload_both(options, servers, progress)?;
    }
    let pairs: Vec<&Pair<Server>> = [&servers].into_iter().chain(&with_tls).collect();
    let mut sizes = Vec::new();
    if preloaded.is_some() {
        sizes.push(sizes_now("preloaded", &servers)?);
        progress(sizes[0].to_string().trim_end());
    }
    let mut operations = Vec::new();
    for turn in turns(options) {
        operations.extend(compare_operation(options, &turn, &pairs, progress)?);
    }
    sizes.push(sizes_now("at the end", &servers)?);
    Ok(Comparison { preloaded, sizes, operations })
}

/// A running cluster under test.
struct Server {
    name: &'static str,
    cluster: Cluster,
    certificates: Option<tempfile::TempDir>,
}

impl Server {
    fn start(name: &'static str, program: &Path, members: u32, has_tls: bool) -> Result<Server, BenchError> {
        let members = usize::try_from(members).expect("u32 fits");
        let certificates = has_tls.then(tempfile::tempdir).transpose();
        let certificates =
            certificates.map_err(|source| ClusterError::Io { what: "create a temporary directory".into(), source })?;
        let flags = certificates.as_ref().map_or(Vec::new(), |folder| {
            let authority = Authority::new("bench");
            authority.flags(folder.path(), &["", "peer-"], &authority.sign(&["127.0.0.1"], |_| {}))
        });
        let options = ClusterOptions { program: program.to_owned(), members, flags };
        Ok(Server { name, cluster: Cluster::start(&options)?, certificates })
    }

    /// Returns the clients' TLS files. Clients present the same certificate as the members.
    fn tls(&self) -> TlsFiles {
        let file = |name| self.certificates.as_ref().map(|folder| folder.path().join(name));
        TlsFiles { cacert: file("trusted-ca-file"), cert: file("cert-file"), key: file("key-file") }
    }

    fn failed(&self, source: LoadError) -> BenchError {
        BenchError::Load { server: self.name, source }
    }
}

/// One benchmark case: an operation, its watcher count and the duration of each round.
#[derive(Clone, Copy, Debug)]
struct Turn {
    operation: Operation,
    watchers: Option<u32>,
    seconds: f64,
}

impl Turn {
    fn name(&self, options: &BenchOptions) -> String {
        match (self.operation, self.watchers) {
            (Operation::Range, _) => format!("range {}", options.shape.limit),
            (operation, Some(watchers)) => format!("{} {watchers}", operation.name()),
            (operation, None) => operation.name().to_owned(),
        }
    }
}

/// Returns the benchmark cases in order. `watch` has one for each watcher count.
fn turns(options: &BenchOptions) -> Vec<Turn> {
    let mut turns = Vec::new();
    for operation in options.op.iter().copied() {
        let turn = Turn { operation, watchers: None, seconds: options.seconds };
        if operation == Operation::Watch && !options.watchers.is_empty() {
            turns.extend(options.watchers.iter().map(|watchers| Turn { watchers: Some(*watchers), ..turn }));
        } else {
            turns.push(turn);
        }
    }
    turns
}

fn key_space(options: &BenchOptions) -> u64 {
    let preloaded = if options.preload == 0 { KEY_SPACE } else { options.preload };
    options.key_space.unwrap_or(preloaded)
}

/// Preloads both clusters with `--preload` keys, or with the keys that the read operations need.
fn preload_both(
    options: &BenchOptions,
    servers: &Pair<Server>,
    progress: &mut dyn FnMut(&str),
) -> Result<Option<Pair<Preloaded>>, BenchError> {
    let read = if options.op.iter().any(|operation| operation.reads()) { key_space(options) } else { 0 };
    let keys = options.preload.max(read);
    if keys == 0 {
        return Ok(None);
    }
    let mut write = |server: &Server| -> Result<Preloaded, BenchError> {
        let turn = Turn { operation: Operation::Put, watchers: None, seconds: options.seconds };
        let load = LoadOptions { preload: Some(keys), ..load_options(options, &turn, server, 0) };
        let preloaded = preload(&load).map_err(|error| server.failed(error))?;
        let (seconds, rate) = (preloaded.elapsed.as_secs_f64(), preloaded.throughput());
        progress(&format!("preload {:<6}{keys} keys in {seconds:.1} s, {rate:.0} keys/s", server.name));
        Ok(preloaded)
    };
    Ok(Some(Pair { detcd: write(&servers.detcd)?, etcd: write(&servers.etcd)? }))
}

fn sizes_now(when: &'static str, servers: &Pair<Server>) -> Result<SizeComparison, BenchError> {
    let members = Pair { detcd: member_sizes(&servers.detcd)?, etcd: member_sizes(&servers.etcd)? };
    Ok(SizeComparison { when, members })
}

fn member_sizes(server: &Server) -> Result<Vec<MemberSize>, BenchError> {
    let (endpoints, pids) = (server.cluster.endpoints(), server.cluster.pids());
    let statuses = on_threads(1, async {
        let mut statuses = Vec::new();
        for channel in connect(&endpoints, &server.tls(), endpoints.len()).await? {
            let answer = MaintenanceClient::new(channel).status(pb::StatusRequest {}).await;
            let refused = |status: tonic::Status| LoadError::Prepare(status.message().to_owned());
            statuses.push(answer.map_err(refused)?.into_inner());
        }
        Ok(statuses)
    });
    let size = |(status, pid): (pb::StatusResponse, u32)| MemberSize {
        memory: Memory::of(pid),
        db_bytes: status.db_size,
        db_in_use_bytes: status.db_size_in_use,
    };
    Ok(statuses.map_err(|error| server.failed(error))?.into_iter().zip(pids).map(size).collect())
}

/// Benchmarks one case on each pair of clusters. In every round, each cluster is loaded once.
fn compare_operation(
    options: &BenchOptions,
    turn: &Turn,
    pairs: &[&Pair<Server>],
    progress: &mut dyn FnMut(&str),
) -> Result<Vec<OperationComparison>, BenchError> {
    let name = |server: &Server| turn.name(options) + if server.certificates.is_some() { " tls" } else { "" };
    let series = || Pair { detcd: Series::default(), etcd: Series::default() };
    let mut compared: Vec<_> =
        pairs.iter().map(|pair| OperationComparison { name: name(&pair.detcd), series: series() }).collect();
    let all_series = compared.iter_mut().flat_map(|one| [&mut one.series.detcd, &mut one.series.etcd]);
    let mut all: Vec<_> = all_series.zip(pairs.iter().flat_map(|pair| [&pair.detcd, &pair.etcd])).collect();
    for (_, server) in &all {
        take(options, &Turn { seconds: WARM_UP_SECONDS, ..*turn }, server, 0)?;
    }
    if options.counters {
        for (series, server) in &mut all {
            let counters = Counters::start(&server.cluster.pids()).map_err(BenchError::Counters)?;
            let report = take(options, turn, server, 0)?;
            series.counts = counters.stop(report.operations).map_err(BenchError::Counters)?;
        }
    }
    for round in 1..=options.rounds {
        for (series, server) in &mut all {
            let report = take(options, turn, server, round)?;
            progress(&line(&name(server), server.name, round, &report));
            series.rounds.push(report);
        }
        all.reverse();
    }
    Ok(compared)
}

/// Runs one round of load against one cluster.
fn take(options: &BenchOptions, turn: &Turn, server: &Server, round: u32) -> Result<Report, BenchError> {
    let report = run(&load_options(options, turn, server, round)).map_err(|error| server.failed(error))?;
    if report.operations == 0 || report.errors * 1000 > report.operations {
        let first = report.first_error.unwrap_or_else(|| "no response received".to_owned());
        let (operations, failed) = (report.operations, report.errors);
        return Err(BenchError::Failures { server: server.name, operations, failed, first });
    }
    Ok(report)
}

fn load_options(options: &BenchOptions, turn: &Turn, server: &Server, round: u32) -> LoadOptions {
    LoadOptions {
        endpoints: server.cluster.endpoints(),
        tls: server.tls(),
        connections: options.connections,
        clients: options.clients,
        op: turn.operation,
        key_space: key_space(options),
        shape: options.shape.clone(),
        // `preload_both` has already written the keys.
        preload: Some(0),
        watchers: turn.watchers,
        seconds: turn.seconds,
        ops: None,
        seed: u64::from(round),
        server_pids: server.cluster.pids(),
        threads: 2,
    }
}

fn line(name: &str, server: &str, round: u32, report: &Report) -> String {
    let cpu = report.server_cpu_us().map_or_else(String::new, |cpu| format!("{cpu:.1} us of CPU per op, "));
    let event = match report.watchers {
        Some(_) => report.server_cpu_us_per_event().map_or_else(String::new, |cpu| format!("{cpu:.2} per event, ")),
        None => String::new(),
    };
    let (rate, p99) = (report.throughput(), report.latency.p99_us);
    format!("round {round} {name:<16}{server:<6} {cpu}{event}{rate:.0} op/s, p99 {p99} us")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Command {
        #[command(flatten)]
        options: BenchOptions,
    }

    fn parse(words: &str) -> BenchOptions {
        let words = ["bench", "--detcd", "a", "--etcd", "b"].into_iter().chain(words.split_ascii_whitespace());
        Command::try_parse_from(words).expect("these are good").options
    }

    #[test]
    fn watches_are_compared_with_each_number_of_watchers() {
        let options = parse("--op range,watch,lease-grant --watchers 100,10000 --limit 1000");
        let names: Vec<String> = turns(&options).iter().map(|turn| turn.name(&options)).collect();
        assert_eq!(names, ["range 1000", "watch 100", "watch 10000", "lease-grant"]);
        let options = parse("--op watch");
        assert_eq!(turns(&options).len(), 1, "with a watcher for each client");
    }

    #[test]
    fn keys_are_drawn_from_what_is_preloaded_unless_something_else_is_said() {
        assert_eq!(key_space(&parse("")), 10_000);
        assert_eq!(key_space(&parse("--preload 500")), 500);
        assert_eq!(key_space(&parse("--preload 500 --key-space 40")), 40);
    }

    #[test]
    fn watchers_without_a_watch_are_refused_before_anything_starts() {
        let refusal = compare(&parse("--op put --watchers 3"), &mut |_| ()).expect_err("nothing watches");
        assert_eq!(refusal.to_string(), "--watchers: requires watch in --op");
    }

    #[test]
    fn a_range_of_more_keys_than_there_are_is_refused_before_anything_starts() {
        let words = "--op get,range --preload 99";
        let refusal = compare(&parse(words), &mut |_| ()).expect_err("a hundred are read if nothing is said");
        let expected = "--limit: 100 exceeds the key space of 99 keys; lower --limit or raise --key-space";
        assert_eq!(refusal.to_string(), expected);
    }
}
