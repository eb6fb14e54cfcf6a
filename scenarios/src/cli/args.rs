//! The flags and subcommands of `detcd-sim`, and the parsers for flag values.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
pub use detcd_history::export::Tool;
use detcd_history::import::Origin;
use detcd_sim::machine::MachineId;
use detcd_sim::zero::ScenarioTime;

use super::delegate::Delegated;
use crate::campaign::seeds::{SeedRange, Shard, parse_seed, parse_seeds, parse_shard};
use crate::campaign::summary::{AMOUNTS, AtLeast};
use crate::coverage_marks;

/// Runs fault-injection scenarios on a deterministically simulated detcd cluster, and checks client histories.
#[derive(Debug, Parser)]
#[command(name = "detcd-sim", bin_name = "detcd-sim", version)]
pub struct Cli {
    /// The subcommand. The default is `run`.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// The subcommands of `detcd-sim`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Simulate scenarios on many seeds (by default: the core-level catalogue, on random seeds, for 60 seconds)
    #[command(after_help = "Example:\n  detcd-sim run leader-partition crash-storm --seeds 0..20")]
    Run(RunArgs),
    /// List the built-in scenarios
    #[command(after_help = "Example:\n  detcd-sim list")]
    List,
    /// Print a built-in scenario, to start your own from
    #[command(after_help = "Example:\n  detcd-sim show stalled-fsync > mine.toml")]
    Show {
        /// Scenario name (see `detcd-sim list`)
        name: String,
    },
    /// Serve a simulated, faulty cluster on loopback ports, and optionally run your program against it
    Serve(Delegated),
    /// Run a scenario against real processes of detcd or any etcd, and check what their clients see
    Real(Delegated),
    /// Compare the impact of faults across values of a knob or any other field, or across scenarios, and plot it
    #[command(after_help = "Example:\n  detcd-sim sweep three-regions --vary election_timeout_ms=500,1000,2000")]
    Sweep(SweepArgs),
    /// Check a recorded client history of a real or simulated cluster for consistency violations
    #[command(after_help = "Example:\n  detcd-sim check history.jsonl")]
    Check(CheckArgs),
    /// Record a client history for `check`, from a simulated scenario or from any etcd v3 cluster (--endpoints)
    #[command(after_help = "Example:\n  detcd-sim record crash-storm --seed 1 --to history.jsonl")]
    Record(RecordArgs),
    /// Inject a fault into the cluster of a running `serve`
    Fault(Delegated),
    /// Test crash recovery: repeat one run many times, crashing one member at a different point each time
    #[command(name = "crashpoints")]
    #[command(after_help = "Example:\n  detcd-sim crashpoints calm --seed 7 --max 200")]
    CrashPoints(CrashPointsArgs),
    /// Combine the result files of several campaigns or shards into one summary
    #[command(after_help = "Example:\n  detcd-sim merge shard-0/results.jsonl shard-1/results.jsonl")]
    Merge(MergeArgs),
    /// Convert a recorded history to the format of another tool, and print it
    #[command(after_help = "Example:\n  detcd-sim export perfetto history.jsonl > trace.json")]
    Export(ExportArgs),
    /// List each rule of the API contract with its checkers, and count the exceptions (excuses) that the checkers allow
    #[command(after_help = "Example:\n  detcd-sim contract swarm --runs 20")]
    Contract(ContractArgs),
    /// Count the runs that reach each coverage mark and that change each knob, to find what is rarely tested
    #[command(after_help = "Example:\n  detcd-sim coverage campaign/results.jsonl")]
    Coverage(CoverageArgs),
}

/// The arguments of `detcd-sim crashpoints`.
#[derive(Args, Debug)]
pub struct CrashPointsArgs {
    /// Scenario name (see `detcd-sim list`) or path of a scenario .toml file
    #[arg(value_name = "SCENARIO")]
    pub scenario: String,
    /// Seed of the run to repeat
    #[arg(long, value_name = "N", value_parser = parse_seed, allow_hyphen_values = true)]
    pub seed: u64,
    /// Simulated machine to crash, such as m2 or 2
    #[arg(long, value_name = "M", default_value_t = MachineId::at(0), allow_hyphen_values = true)]
    pub node: MachineId,
    /// Skip crash points before this time of the scenario, such as 3.4s
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "from_ms")]
    pub since: Option<ScenarioTime>,
    /// Skip crash points at or after this time of the scenario
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "to_ms")]
    pub until: Option<ScenarioTime>,
    /// Like --since, but in milliseconds from the start of the run, as in JSON
    #[arg(long, value_name = "MS", default_value_t = 0, value_parser = parse_ms, allow_hyphen_values = true)]
    #[arg(hide_short_help = true)]
    pub from_ms: u64,
    /// Like --until, but in milliseconds from the start of the run
    #[arg(long, value_name = "MS", value_parser = parse_ms, allow_hyphen_values = true, hide_short_help = true)]
    pub to_ms: Option<u64>,
    /// Maximum number of runs. If there are more combinations of crash point and post-crash disk state, test an evenly
    /// spaced sample
    #[arg(long, value_name = "RUNS", default_value_t = 1_000, value_parser = parse_runs, allow_hyphen_values = true)]
    pub max: usize,
    /// Number of runs to execute in parallel (default: one for each CPU and 512 MiB of memory)
    #[arg(long, value_name = "N", value_parser = parse_jobs, allow_hyphen_values = true)]
    pub jobs: Option<usize>,
    /// Print the summary as one JSON object
    #[arg(long)]
    pub json: bool,
    /// Directory for the failure files from which detcd-replay reproduces failed runs (default: target/failures)
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
}

/// The arguments of `detcd-sim sweep`.
#[derive(Args, Debug)]
pub struct SweepArgs {
    /// Scenario names (see `detcd-sim list`) or paths of scenario .toml files, for example one for each topology
    #[arg(value_name = "SCENARIO", required = true)]
    pub scenarios: Vec<String>,
    /// A field and its values, such as election_timeout_ms=500,1000 or nodes=3,5 or links.2.latency_us=1000,9000. If
    /// repeated, the nth variant takes the nth value of each field. A field with one value is constant
    #[arg(long, value_name = "FIELD=VALUES")]
    pub vary: Vec<String>,
    /// Run every combination of the values of --vary
    #[arg(long, requires = "vary")]
    pub grid: bool,
    /// Run each variant on the seeds from A (inclusive) to B (exclusive), or on the first N
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, allow_hyphen_values = true, default_value = "0..20")]
    pub seeds: SeedRange,
    /// Draw the result into this file
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
    /// Write a page with the distribution of each figure, the failures, and each variant's worst run over time
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Record a run as a timeout, and go on, if its simulated time stands still for this long (default: 10m)
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub timeout: Option<Duration>,
    /// Print one line of JSON for each variant
    #[arg(long)]
    pub json: bool,
    /// Number of runs to execute in parallel (default: one for each CPU and 512 MiB of memory)
    #[arg(long, value_name = "N", value_parser = parse_jobs, allow_hyphen_values = true)]
    pub jobs: Option<usize>,
    /// Directory for the failure files from which detcd-replay reproduces failed runs
    #[arg(long, value_name = "DIR", default_value = DEFAULT_OUT)]
    pub out: PathBuf,
}

/// The arguments of `detcd-sim contract`.
#[derive(Args, Debug)]
pub struct ContractArgs {
    /// Scenario in which the excuses are counted: a name (see `detcd-sim list`) or the path of a .toml file
    #[arg(value_name = "SCENARIO", default_value = "swarm")]
    pub scenario: String,
    /// Number of runs, on the seeds from 0 up. With 0, the tables have no counts
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub runs: u64,
}

/// The arguments of `detcd-sim coverage`.
#[derive(Args, Debug)]
pub struct CoverageArgs {
    /// Result file: DIR/results.jsonl from `run --campaign DIR`, or the saved output of `run --json`
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

/// The arguments of `detcd-sim merge`.
#[derive(Args, Debug)]
pub struct MergeArgs {
    /// Result files: DIR/results.jsonl from `run --campaign DIR`, or the saved output of `run --json`
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// Exit with status 4 unless the total of WHAT over all runs is at least N. WHAT is runs, ops, faults,
    /// leader-changes, events, sim-s (simulated seconds) or mark:NAME (hits of a coverage mark). May be repeated
    #[arg(long, value_name = "WHAT=N", value_parser = parse_at_least)]
    pub at_least: Vec<AtLeast>,
    /// Print the summary as one JSON object
    #[arg(long)]
    pub json: bool,
    /// Write a page with the distribution of each figure, the failures, and each scenario's worst seed
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

/// The arguments of `detcd-sim check`.
#[derive(Args, Debug)]
pub struct CheckArgs {
    /// History file, optionally compressed with gzip or zstd; - reads standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Format of the history, named after the tool that wrote it
    #[arg(long, value_name = "TOOL", value_enum, default_value_t)]
    pub from: Origin,
    /// Initial value of all registers, for --from jepsen or porcupine (default: no value)
    #[arg(long, value_name = "VALUE")]
    pub initial: Option<String>,
    /// Print the result as one JSON object
    #[arg(long)]
    pub json: bool,
}

/// The arguments of `detcd-sim export`.
#[derive(Args, Debug)]
pub struct ExportArgs {
    /// Tool whose input format to print
    pub tool: Tool,
    /// History file; - reads standard input
    pub file: PathBuf,
}

/// The arguments of `detcd-sim record`.
#[derive(Args, Debug)]
pub struct RecordArgs {
    /// Scenario to simulate: a name (see `detcd-sim list`) or the path of a .toml file
    #[arg(
        value_name = "SCENARIO",
        required_unless_present = "endpoints",
        requires = "seed",
        conflicts_with = "LiveArgs"
    )]
    pub scenario: Option<String>,
    /// Seed of the simulated run; with --endpoints, seed of the clients' random requests
    #[arg(long, value_name = "N", value_parser = parse_seed, allow_hyphen_values = true)]
    pub seed: Option<u64>,
    /// File to write the history to (default: standard output, or a new history-N.jsonl with --endpoints)
    #[arg(long, value_name = "FILE")]
    pub to: Option<PathBuf>,
    /// The flags for recording a real cluster instead of a scenario.
    #[command(flatten)]
    pub live: LiveArgs,
}

/// The arguments of `detcd-sim record --endpoints`.
#[derive(Args, Clone, Debug)]
pub struct LiveArgs {
    /// Comma-separated client URLs of a real cluster to load, record and check. The keys are written under a new prefix
    /// in /detcd-sim/ and deleted afterwards
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// How long to load the cluster, such as 20s or 10m; Ctrl-C stops earlier
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "20s")]
    pub for_time: Duration,
    /// Number of concurrent clients; each sends up to 100 requests per second
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub clients: u32,
    /// CA certificate for verifying the members' TLS certificates
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Client certificate for mutual TLS
    #[arg(long, value_name = "FILE", requires = "key", requires = "cacert")]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// User to authenticate as: NAME:PASSWORD, or NAME with the password in the environment variable ETCDCTL_PASSWORD
    #[arg(long)]
    pub user: Option<String>,
}

/// The arguments of `detcd-sim run`.
#[derive(Args, Debug)]
pub struct RunArgs {
    /// Scenario names (see `detcd-sim list`) or paths of scenario .toml files (default: the core-level catalogue)
    #[arg(value_name = "SCENARIO")]
    pub scenarios: Vec<String>,
    /// Set a field of the scenarios, such as nodes=5, election_timeout=500ms or faults.2.duration=3s. Set server={} to
    /// simulate whole servers. May be repeated
    #[arg(long, value_name = "FIELD=VALUE")]
    pub set: Vec<String>,
    /// Run only this seed
    #[arg(long, value_name = "N", value_parser = parse_seed, allow_hyphen_values = true, conflicts_with = "seeds")]
    pub seed: Option<u64>,
    /// Run the seeds from A (inclusive) to B (exclusive), or the first N
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, allow_hyphen_values = true)]
    pub seeds: Option<SeedRange>,
    /// Stop starting new runs after this much wall-clock time, such as 500ms, 60s, 10m or 2h
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub for_time: Option<Duration>,
    /// Number of runs to execute in parallel (default: one for each CPU and 512 MiB of memory)
    #[arg(long, value_name = "N", value_parser = parse_jobs, allow_hyphen_values = true)]
    pub jobs: Option<usize>,
    /// Split the seeds into N shards, for example one per machine, and run only shard I (from 1 to N)
    #[arg(long, value_name = "I/N", value_parser = parse_shard, allow_hyphen_values = true)]
    pub shard: Option<Shard>,
    /// Run each seed twice, and fail if the two runs do not produce the same events (default: one seed in fifty)
    #[arg(long)]
    pub verify_determinism: bool,
    /// Record a run as a timeout, and go on, if its simulated time stands still for this long (default: 10m)
    #[arg(long, value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub timeout: Option<Duration>,
    /// Print one line of JSON for each run
    #[arg(long)]
    pub json: bool,
    /// Directory for the failure files from which detcd-replay reproduces failed runs (default: target/failures, or
    /// failures/ in the --campaign directory)
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Write the results as JUnit XML, with a test case for each run. An inconclusive run is skipped
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// Write the report of a single run. For several, write a page with the distribution of each figure, the failures,
    /// and each scenario's worst run over time
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Exit with status 4 if more than half of a scenario's runs are inconclusive, as --campaign always does
    #[arg(long)]
    pub deny_inconclusive: bool,
    /// Save the result of every run in this directory. If it already holds results, resume after the last saved run
    #[arg(long, value_name = "DIR")]
    pub campaign: Option<PathBuf>,
    /// With --campaign: exit with status 4 unless the total of WHAT over all runs is at least N. WHAT is runs, ops,
    /// faults, leader-changes, events, sim-s (simulated seconds) or mark:NAME (hits of a coverage mark). May be
    /// repeated
    #[arg(long, value_name = "WHAT=N", value_parser = parse_at_least, requires = "campaign")]
    pub at_least: Vec<AtLeast>,
    /// With --campaign: label that identifies the tested code in the results (default: the git commit of this build)
    #[arg(long, value_name = "NAME", requires = "campaign")]
    pub commit: Option<String>,
}

impl Default for RunArgs {
    /// Returns the arguments of `detcd-sim run` without any flags.
    fn default() -> RunArgs {
        RunArgs {
            scenarios: Vec::new(),
            set: Vec::new(),
            seed: None,
            seeds: None,
            for_time: None,
            jobs: None,
            shard: None,
            verify_determinism: false,
            timeout: None,
            json: false,
            out: None,
            junit: None,
            html: None,
            deny_inconclusive: false,
            campaign: None,
            at_least: Vec::new(),
            commit: None,
        }
    }
}

/// The default directory for failure files, relative to the working directory.
pub const DEFAULT_OUT: &str = "target/failures";

/// Parses a simulated time, given in milliseconds or with a unit.
///
/// # Errors
/// Returns a message that describes the expected format.
pub fn parse_ms(text: &str) -> Result<u64, String> {
    let form = || format!("expected a whole number of milliseconds from 0 to {}, or a time such as 5s", u64::MAX);
    text.parse().ok().or_else(|| duration_ms(text)).ok_or_else(form)
}

fn duration_ms(text: &str) -> Option<u64> {
    detcd_sim::scenario::parse_duration_us(text).filter(|us| us % 1_000 == 0).map(|us| us / 1_000)
}

/// Parses a non-zero duration with a unit: `500ms`, `60s`, `10m` or `2h`.
///
/// # Errors
/// Returns a message that describes the expected format.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let time = duration_ms(text).ok_or("expected a number with a unit, such as 500ms, 60s, 10m or 2h")?;
    let time = Duration::from_millis(time);
    if time.is_zero() { Err("the duration must be at least 1ms".into()) } else { Ok(time) }
}

fn parse_at_least(text: &str) -> Result<AtLeast, String> {
    let form = || format!("expected WHAT=N, where WHAT is {} or mark:NAME", AMOUNTS.join(", "));
    let (what, least) = text.rsplit_once('=').ok_or_else(form)?;
    match what.strip_prefix("mark:") {
        Some(mark) => coverage_marks::check(mark)?,
        None if AMOUNTS.contains(&what) => {}
        None => return Err(form()),
    }
    Ok(AtLeast { what: what.to_string(), least: least.parse().map_err(|_| form())? })
}

fn parse_runs(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(runs) if (1..=100_000_000).contains(&runs) => Ok(runs),
        _ => Err("the number of runs must be from 1 to 100000000".to_string()),
    }
}

/// Parses the number of parallel runs (`--jobs`).
///
/// # Errors
/// Returns a message that gives the allowed range.
pub fn parse_jobs(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(jobs) if (1..=1024).contains(&jobs) => Ok(jobs),
        _ => Err("the number of parallel runs must be from 1 to 1024".to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::usage::UsageError;

    #[test]
    fn times_have_units() {
        assert_eq!(parse_duration("60s"), Ok(Duration::from_secs(60)));
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!((parse_ms("1500"), parse_ms("1.5s")), (Ok(1_500), Ok(1_500)));
        assert_eq!(parse_duration("2h"), Ok(Duration::from_secs(7200)));
        for wrong in ["60", "s", "", "-1s", "1.5ms", "1y", "99999999999999999999s"] {
            assert!(parse_duration(wrong).is_err(), "{wrong:?} is no time");
        }
    }

    #[test]
    fn an_invalid_number_is_reported_with_the_valid_range() {
        for (option, wrong, right) in
            [("--from-ms", "-1", "milliseconds from 0 to"), ("--to-ms", "x", "from 0 to"), ("--node", "0", "m1 or m2")]
        {
            let line = ["detcd-sim", "crashpoints", "calm", "--seed", "1", option, wrong];
            let line = UsageError::from(Cli::try_parse_from(line).expect_err("it cannot be")).to_string();
            assert!(line.contains(&format!("'{wrong}' for '{option} ")) && line.contains(right), "{line}");
        }
    }

    #[test]
    fn errors_of_the_command_line_fit_on_one_line() {
        let error = Cli::try_parse_from(["detcd-sim", "run", "--seed", "x"]).expect_err("x is no seed");
        let line = UsageError::from(error).to_string();
        assert!(!line.contains('\n'), "{line}");
        assert!(line.contains("'x'") && line.contains("a seed is a number"), "{line}");
    }
}
