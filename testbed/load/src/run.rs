//! Executes one load run: connects, preloads keys, runs the clients and collects the measurements.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use detcd_core::seed::draw_below;
use hdrhistogram::Histogram;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::client::{Client, Task};
use crate::cpu::CpuMeter;
use crate::fan_out::FanOut;
use crate::operation::Operation;
use crate::preload::Preload;
use crate::report::{Latency, Preloaded, Report};
use crate::shape::{Shape, TooFewKeys};
use crate::tls::TlsFiles;

/// The upper bound of the latency histogram. Longer latencies are recorded as this value.
const MAX_LATENCY_US: u64 = 60_000_000;

/// The timeout of a single gRPC request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of a whole operation, including any wait for a watch event or keepalive response.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The options of a load run.
#[derive(Clone, Debug, clap::Args)]
pub struct LoadOptions {
    /// Comma-separated client URLs of the cluster. Connections are distributed over them round-robin.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub endpoints: Vec<String>,
    /// The TLS files for https:// endpoints.
    #[command(flatten)]
    pub tls: TlsFiles,
    /// Number of HTTP/2 connections. The clients are distributed evenly over them.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..))]
    pub connections: u32,
    /// Number of concurrent clients. Each has one operation in flight at a time.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub clients: u32,
    /// Operation that each client repeats.
    #[arg(long, value_enum, default_value = "put")]
    pub op: Operation,
    /// Number of distinct keys that operations choose from.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub key_space: u64,
    /// Number of keys to write before measuring. Defaults to `--key-space` for `get` and `range`, and to 0 otherwise.
    #[arg(long)]
    pub preload: Option<u64>,
    /// Sizes of values, ranges and preload batches, and the number of watch streams.
    #[command(flatten)]
    pub shape: Shape,
    /// With `--op watch`, the number of watchers that receive every write. By default, each client watches only its own
    /// key.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub watchers: Option<u32>,
    /// Stop after this many seconds.
    #[arg(long, default_value_t = 10.0, value_parser = positive_seconds)]
    pub seconds: f64,
    /// Stop after this many operations, if that happens before `--seconds` have elapsed.
    #[arg(long)]
    pub ops: Option<u64>,
    /// Seed for the random choice of keys.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Comma-separated PIDs of the server processes whose CPU time to measure (Linux only).
    #[arg(long, value_delimiter = ',')]
    pub server_pids: Vec<u32>,
    /// Number of worker threads of the load generator.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    pub threads: u32,
}

/// Parses a positive number of seconds.
pub(crate) fn positive_seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(seconds) if seconds > 0.0 && seconds <= 1e6 => Ok(seconds),
        _ => Err("must be a number greater than 0 and at most 1000000".to_owned()),
    }
}

/// An error that prevents a load run from producing a report.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// `--watchers` was given with an operation other than `watch`.
    #[error("--watchers: requires --op watch, not --op {0}")]
    NothingWatched(&'static str),
    /// `--limit` exceeds the key space.
    #[error(transparent)]
    TooFewKeys(#[from] TooFewKeys),
    /// An endpoint is not a valid URL.
    #[error("--endpoints: {0:?} is not a valid URL")]
    Endpoint(String),
    /// Connecting to an endpoint failed.
    #[error("cannot connect to {0}: {1}")]
    Connect(String, String),
    /// Preloading keys, or creating a watcher or lease, failed.
    #[error("cannot prepare the run: {0}")]
    Prepare(String),
    /// The async runtime or its signal listeners could not be created.
    #[error("cannot start the async runtime: {0}")]
    Start(#[from] std::io::Error),
    /// The run was interrupted by SIGINT or SIGTERM.
    #[error("interrupted")]
    Interrupted,
}

fn cannot_prepare(status: Status) -> LoadError {
    LoadError::Prepare(status.message().to_owned())
}

/// Runs the load on a new async runtime, blocks until it ends, and returns the measurements.
///
/// # Errors
/// Fails if the run cannot start or is interrupted. Operations that fail during the run are only counted in the report.
pub fn run(options: &LoadOptions) -> Result<Report, LoadError> {
    if let (Some(_), true) = (options.watchers, options.op != Operation::Watch) {
        return Err(LoadError::NothingWatched(options.op.name()));
    }
    if options.op == Operation::Range {
        options.shape.fits(options.key_space)?;
    }
    on_threads(options.threads, drive(options))
}

/// Preloads the keys and returns the measurements of doing so. It keeps `options.clients` transactions in flight.
///
/// # Errors
/// Fails if the servers are unreachable or reject a transaction.
pub fn preload(options: &LoadOptions) -> Result<Preloaded, LoadError> {
    on_threads(options.threads, async {
        let channels = connect(&options.endpoints, &options.tls, connections(options)).await?;
        let meter = Meters::start(&options.server_pids);
        let keys = preload_over(options, &channels).await?;
        let (elapsed, server_cpu, _) = meter.stop();
        Ok(Preloaded { keys, elapsed, server_cpu })
    })
}

/// Runs `work` on a new runtime with `threads` workers. SIGINT or SIGTERM ends it with an error, so that callers clean
/// up as they do after any other error.
pub(crate) fn on_threads<T>(threads: u32, work: impl Future<Output = Result<T, LoadError>>) -> Result<T, LoadError> {
    let threads = usize::try_from(threads).expect("u32 fits");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    runtime.block_on(async {
        let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        tokio::select! {
            outcome = work => outcome,
            _ = interrupt.recv() => Err(LoadError::Interrupted),
            _ = terminate.recv() => Err(LoadError::Interrupted),
        }
    })
}

async fn drive(options: &LoadOptions) -> Result<Report, LoadError> {
    let channels = connect(&options.endpoints, &options.tls, connections(options)).await?;
    preload_over(options, &channels).await?;
    let fan_out = match options.watchers {
        Some(watchers) => {
            Some(FanOut::open(&channels, watchers, options.shape.watch_streams).await.map_err(cannot_prepare)?)
        }
        None => None,
    };
    let task = Task {
        operation: options.op,
        value: value(options),
        limit: options.shape.limit,
        key_space: options.key_space,
        fan_out: fan_out.clone(),
    };
    let mut clients = Vec::new();
    for (number, channel) in (0..options.clients).zip(channels.iter().cycle()) {
        let client = Client::open(task.clone(), channel.clone(), u64::from(number)).await;
        clients.push(client.map_err(cannot_prepare)?);
    }
    let meters = Meters::start(&options.server_pids);
    let total = repeat_all(options, clients).await;
    let (elapsed, server_cpu, own_cpu) = meters.stop();
    let operations = total.latencies_us.len();
    let events = fan_out.map(|fan_out| fan_out.delivered());
    Ok(Report {
        operation: options.op,
        watchers: options.watchers,
        connections: channels.len(),
        clients: usize::try_from(options.clients).expect("u32 fits"),
        elapsed,
        operations,
        events: events.or_else(|| (options.op == Operation::Watch).then_some(operations)),
        errors: total.errors,
        first_error: total.first_error,
        latency: Latency::of(&total.latencies_us),
        server_cpu,
        own_cpu,
    })
}

/// Lets all clients repeat their operation until `--seconds` or `--ops` is reached.
async fn repeat_all(options: &LoadOptions, clients: Vec<Client>) -> Tally {
    let budget = Arc::new(AtomicU64::new(options.ops.unwrap_or(u64::MAX)));
    let until = Instant::now() + Duration::from_secs_f64(options.seconds);
    let mut running = JoinSet::new();
    for (number, client) in (0..).zip(clients) {
        let draws = Draws { seed: options.seed, client: number, key_space: options.key_space };
        running.spawn(repeat(client, draws, budget.clone(), until));
    }
    let mut total = Tally::new();
    for tally in running.join_all().await {
        total.add(&tally);
    }
    total
}

/// The wall-clock and CPU times at the start of a measurement.
pub(crate) struct Meters {
    begin: Instant,
    servers: Option<(CpuMeter, Option<Duration>)>,
    own: (CpuMeter, Option<Duration>),
}

impl Meters {
    pub fn start(server_pids: &[u32]) -> Meters {
        let begin_with = |pids| {
            let meter = CpuMeter::new(pids);
            let before = meter.read();
            (meter, before)
        };
        Meters {
            servers: (!server_pids.is_empty()).then(|| begin_with(server_pids.to_vec())),
            own: begin_with(vec![std::process::id()]),
            begin: Instant::now(),
        }
    }

    /// Returns the elapsed time, the CPU time of the servers, and the CPU time of this process.
    pub fn stop(self) -> (Duration, Option<Duration>, Option<Duration>) {
        let elapsed = self.begin.elapsed();
        let used = |(meter, before): (CpuMeter, Option<Duration>)| {
            meter.read().zip(before).map(|(after, before)| after.saturating_sub(before))
        };
        (elapsed, self.servers.and_then(used), used(self.own))
    }
}

fn connections(options: &LoadOptions) -> usize {
    usize::try_from(options.connections).expect("u32 fits")
}

fn value(options: &LoadOptions) -> Bytes {
    Bytes::from(vec![b'v'; options.shape.value_bytes])
}

/// Writes the keys that the run needs, and returns their number.
async fn preload_over(options: &LoadOptions, channels: &[Channel]) -> Result<u64, LoadError> {
    let keys = options.preload.unwrap_or(if options.op.reads() { options.key_space } else { 0 });
    let (batch, in_flight) = (options.shape.preload_batch, options.clients);
    let preload = Preload { keys, value: value(options), batch, in_flight };
    preload.write(channels).await.map_err(cannot_prepare)?;
    Ok(keys)
}

/// Opens `count` connections, distributed over `endpoints` round-robin.
pub(crate) async fn connect(endpoints: &[String], tls: &TlsFiles, count: usize) -> Result<Vec<Channel>, LoadError> {
    connect_with_timeout(endpoints, tls, count, REQUEST_TIMEOUT).await
}

/// Like [`connect`], with `timeout` for each request.
pub(crate) async fn connect_with_timeout(
    endpoints: &[String],
    tls: &TlsFiles,
    count: usize,
    timeout: Duration,
) -> Result<Vec<Channel>, LoadError> {
    let mut channels = Vec::new();
    for endpoint in endpoints.iter().cycle().take(count) {
        let url = if endpoint.contains("://") { endpoint.clone() } else { format!("http://{endpoint}") };
        let failed = |why: String| LoadError::Connect(endpoint.clone(), why);
        let mut server = Endpoint::from_shared(url).map_err(|_| LoadError::Endpoint(endpoint.clone()))?;
        if let Some(config) = tls.read().map_err(failed)? {
            server = server.tls_config(config).map_err(|error| failed(root_cause(&error)))?;
        }
        let channel = server
            .tcp_nodelay(true)
            .connect_timeout(Duration::from_secs(5))
            .timeout(timeout)
            .connect()
            .await
            .map_err(|error| failed(root_cause(&error)))?;
        channels.push(channel);
    }
    Ok(channels)
}

fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

/// Chooses a client's keys, as a function of the seed, the client and the number of the operation.
struct Draws {
    seed: u64,
    client: u64,
    key_space: u64,
}

async fn repeat(mut client: Client, draws: Draws, budget: Arc<AtomicU64>, until: Instant) -> Tally {
    let mut tally = Tally::new();
    let take = |left: u64| left.checked_sub(1);
    for number in 0.. {
        let begin = Instant::now();
        if begin >= until || budget.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err() {
            break;
        }
        let operation = client.perform(draw_below(draws.seed, &[draws.client, number], draws.key_space));
        let late = |_| Err(Status::deadline_exceeded("the operation timed out"));
        match tokio::time::timeout(OPERATION_TIMEOUT, operation).await.unwrap_or_else(late) {
            Ok(()) => tally.succeeded(begin.elapsed()),
            Err(status) => {
                tally.failed(&status);
                // A server that is down refuses connections at once, so pause to avoid a busy loop.
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }
    tally
}

/// The latencies and errors of one client.
pub(crate) struct Tally {
    pub latencies_us: Histogram<u64>,
    pub errors: u64,
    pub first_error: Option<String>,
}

impl Tally {
    pub fn new() -> Tally {
        let latencies_us = Histogram::new_with_bounds(1, MAX_LATENCY_US, 3).expect("the bounds are in order");
        Tally { latencies_us, errors: 0, first_error: None }
    }

    pub fn succeeded(&mut self, took: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(MAX_LATENCY_US);
        self.latencies_us.saturating_record(took_us);
    }

    pub fn failed(&mut self, status: &tonic::Status) {
        self.errors += 1;
        self.first_error.get_or_insert_with(|| format!("{}: {}", status.code(), status.message()));
    }

    fn add(&mut self, other: &Tally) {
        self.latencies_us.add(&other.latencies_us).expect("all have the same bounds");
        self.errors += other.errors;
        if self.first_error.is_none() {
            self.first_error.clone_from(&other.first_error);
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Command {
        #[command(flatten)]
        load: LoadOptions,
    }

    fn parse(words: &str) -> Result<LoadOptions, String> {
        let words = std::iter::once("load").chain(words.split_ascii_whitespace());
        match Command::try_parse_from(words) {
            Ok(command) => Ok(command.load),
            Err(error) => Err(error.to_string().lines().next().unwrap_or_default().to_owned()),
        }
    }

    #[test]
    fn every_operation_has_the_name_by_which_it_is_asked_for() {
        for operation in <Operation as clap::ValueEnum>::value_variants() {
            let options = parse(&format!("--op {}", operation.name())).expect("it is one");
            assert_eq!(options.op, *operation);
        }
    }

    #[test]
    fn a_bad_value_gets_a_one_line_error_with_the_valid_ones() {
        for (words, expected) in [
            ("--limit 0", "error: invalid value '0' for '--limit <LIMIT>': 0 is not in 1..=1000000"),
            ("--preload many", "error: invalid value 'many' for '--preload <PRELOAD>': invalid digit found in string"),
            (
                "--preload-batch 129",
                "error: invalid value '129' for '--preload-batch <PRELOAD_BATCH>': 129 is not in 1..=128",
            ),
            (
                "--value-bytes 2000000",
                "error: invalid value '2000000' for '--value-bytes <VALUE_BYTES>': must be between 0 and 1500000, \
                 because requests are limited to 1.5 MiB",
            ),
            ("--watchers 0", "error: invalid value '0' for '--watchers <WATCHERS>': 0 is not in 1..=1000000"),
            (
                "--watch-streams 0",
                "error: invalid value '0' for '--watch-streams <WATCH_STREAMS>': 0 is not in 1..=10000",
            ),
        ] {
            assert_eq!(parse(words).expect_err("it is refused"), expected);
        }
    }

    #[test]
    fn watchers_of_an_operation_without_any_are_refused() {
        let options = parse("--op put --watchers 3").expect("each is right by itself");
        let refusal = run(&options).expect_err("together they are not").to_string();
        assert_eq!(refusal, "--watchers: requires --op watch, not --op put");
    }

    #[test]
    fn a_range_of_more_keys_than_there_are_is_refused() {
        let options = parse("--op range --limit 41 --key-space 40").expect("each is right by itself");
        let refusal = run(&options).expect_err("together they are not").to_string();
        let expected = "--limit: 41 exceeds the key space of 40 keys; lower --limit or raise --key-space";
        assert_eq!(refusal, expected);
    }
}
