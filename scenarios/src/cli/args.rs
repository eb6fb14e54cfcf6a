//! The command line of `detcd-sim`, and the values that its flags take.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
pub use detcd_history::export::Tool;
use detcd_history::import::Origin;
use detcd_sim::machine::MachineId;

use crate::campaign::seeds::{SeedRange, Shard, parse_seed, parse_seeds, parse_shard};
use crate::campaign::summary::{AMOUNTS, AtLeast};
use crate::coverage_marks;

/// Fault-injection scenarios for a simulated detcd cluster, from seeds.
#[derive(Debug, Parser)]
#[command(name = "detcd-sim", version)]
pub struct Cli {
    /// What to do; without a word: `run`.
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// What `detcd-sim` can do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Lists the scenarios of the catalogue
    List,
    /// Runs scenarios on seeds: without SCENARIO all of the catalogue, without seeds fresh ones for a minute
    Run(RunArgs),
    /// Runs SCENARIO on a seed again and again, with a crash of one member at every moment and every outcome of it
    #[command(name = "crashpoints")]
    CrashPoints(CrashPointsArgs),
    /// Folds the results of campaigns, or of the shards of one, into one summary
    Merge(MergeArgs),
    /// Judges the history of a cluster, real or simulated, that was recorded in FILE (docs/history-format.md)
    Check(CheckArgs),
    /// Records what clients do and see, as `check` reads it: in SCENARIO on a seed, or at the --endpoints of any etcd
    Record(RecordArgs),
    /// Prints a history for another tool
    Export(ExportArgs),
}

/// What `detcd-sim crashpoints` takes.
#[derive(Args, Debug)]
pub struct CrashPointsArgs {
    /// A name from `detcd-sim list`, or the path of a .toml file
    #[arg(value_name = "SCENARIO")]
    pub scenario: String,
    /// The seed
    #[arg(long, value_name = "N", value_parser = parse_seed, allow_hyphen_values = true)]
    pub seed: u64,
    /// The machine that crashes: m2, or only 2
    #[arg(long, value_name = "M", default_value_t = MachineId::at(0), allow_hyphen_values = true)]
    pub node: MachineId,
    /// Leave out the moments before this virtual time
    #[arg(long, value_name = "MS", default_value_t = 0, value_parser = parse_ms, allow_hyphen_values = true)]
    pub from_ms: u64,
    /// Leave out the moments from this virtual time on
    #[arg(long, value_name = "MS", value_parser = parse_ms, allow_hyphen_values = true)]
    pub to_ms: Option<u64>,
    /// Run so many crashes at most: moments at even distances, a few outcomes of each
    #[arg(long, value_name = "RUNS", default_value_t = 1_000, value_parser = parse_runs, allow_hyphen_values = true)]
    pub max: usize,
    /// Run so many at once; as many as there are cores by default
    #[arg(long, value_name = "N", value_parser = parse_jobs, allow_hyphen_values = true)]
    pub jobs: Option<usize>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
    /// Put failure files there; target/failures by default
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
}

/// What `detcd-sim merge` takes.
#[derive(Args, Debug)]
pub struct MergeArgs {
    /// Files of results: DIR/results.jsonl of `run --campaign DIR`, or the output of `run --json`
    #[arg(value_name = "FILE", required = true)]
    pub files: Vec<PathBuf>,
    /// Fail if less was done: runs=1000, ops=100000, faults=.., leader-changes=.., events=.., sim-s=.., mark:NAME=..
    #[arg(long, value_name = "WHAT=N", value_parser = parse_at_least)]
    pub at_least: Vec<AtLeast>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// What `detcd-sim check` takes.
#[derive(Args, Debug)]
pub struct CheckArgs {
    /// The history, also packed with gzip or zstd; - for standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Who wrote it
    #[arg(long, value_name = "TOOL", value_enum, default_value_t)]
    pub from: Origin,
    /// With --from jepsen or porcupine: the value that all registers have at first; none by default
    #[arg(long, value_name = "VALUE")]
    pub initial: Option<String>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// What `detcd-sim export` takes.
#[derive(Args, Debug)]
pub struct ExportArgs {
    /// For whom
    pub tool: Tool,
    /// The history; - for standard input
    pub file: PathBuf,
}

/// What `detcd-sim record` takes.
#[derive(Args, Debug)]
pub struct RecordArgs {
    /// A name from `detcd-sim list`, or the path of a .toml file
    #[arg(
        value_name = "SCENARIO",
        required_unless_present = "endpoints",
        requires = "seed",
        conflicts_with = "LiveArgs"
    )]
    pub scenario: Option<String>,
    /// The seed
    #[arg(long, value_name = "N", value_parser = parse_seed, allow_hyphen_values = true)]
    pub seed: Option<u64>,
    /// Write the history there; by default to standard output, or with --endpoints to a new history-N.jsonl
    #[arg(long, value_name = "FILE")]
    pub to: Option<PathBuf>,
    /// A real cluster in the place of the scenario.
    #[command(flatten)]
    pub live: LiveArgs,
}

/// What `detcd-sim record --endpoints` takes beside that.
#[derive(Args, Clone, Debug)]
pub struct LiveArgs {
    /// Load the cluster at these URLs, below a new prefix in /detcd-sim/ that is deleted afterwards; then judge it
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// For so long, or until Ctrl-C
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "20s")]
    pub for_time: Duration,
    /// With so many clients, each with up to a hundred operations a second
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub clients: u32,
    /// The authority of the members' certificates
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// The clients' certificate
    #[arg(long, value_name = "FILE", requires = "key", requires = "cacert")]
    pub cert: Option<PathBuf>,
    /// Its key
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// NAME:PASSWORD, or NAME with the password in the variable ETCDCTL_PASSWORD
    #[arg(long)]
    pub user: Option<String>,
}

/// What `detcd-sim run` takes.
#[derive(Args, Debug)]
pub struct RunArgs {
    /// Names from `detcd-sim list`, or paths of .toml files
    #[arg(value_name = "SCENARIO")]
    pub scenarios: Vec<String>,
    /// Run this seed only
    #[arg(long, value_name = "N", value_parser = parse_seed, allow_hyphen_values = true, conflicts_with = "seeds")]
    pub seed: Option<u64>,
    /// Run the seeds from A up to, and without, B
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, allow_hyphen_values = true)]
    pub seeds: Option<SeedRange>,
    /// Start no run after this time: 500ms, 60s, 10m, 2h
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, allow_hyphen_values = true)]
    pub for_time: Option<Duration>,
    /// Run this many seeds at once; as many as there are cores by default
    #[arg(long, value_name = "N", value_parser = parse_jobs, allow_hyphen_values = true)]
    pub jobs: Option<usize>,
    /// Take part I of N of the seeds, I from 1 to N
    #[arg(long, value_name = "I/N", value_parser = parse_shard, allow_hyphen_values = true)]
    pub shard: Option<Shard>,
    /// Run everything twice and compare the digests
    #[arg(long)]
    pub verify_determinism: bool,
    /// Print one JSON object a run, a line each
    #[arg(long)]
    pub json: bool,
    /// Put failure files there; target/failures by default, or failures in the campaign's folder
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Keep the results in this folder, and go on where they end if there are some
    #[arg(long, value_name = "DIR")]
    pub campaign: Option<PathBuf>,
    /// With --campaign: fail if less was done: runs=1000, ops=.., faults=.., leader-changes=.., events=.., sim-s=..,
    /// mark:NAME=..
    #[arg(long, value_name = "WHAT=N", value_parser = parse_at_least, requires = "campaign")]
    pub at_least: Vec<AtLeast>,
    /// With --campaign: what is run is called so in its results; the commit that was built by default
    #[arg(long, value_name = "NAME", requires = "campaign")]
    pub commit: Option<String>,
}

impl Default for RunArgs {
    /// What `detcd-sim run` means without more words.
    fn default() -> RunArgs {
        RunArgs {
            scenarios: Vec::new(),
            seed: None,
            seeds: None,
            for_time: None,
            jobs: None,
            shard: None,
            verify_determinism: false,
            json: false,
            out: None,
            campaign: None,
            at_least: Vec::new(),
            commit: None,
        }
    }
}

/// Where failure files go when nothing else is said.
pub const DEFAULT_OUT: &str = "target/failures";

/// A virtual time: whole milliseconds.
///
/// # Errors
/// A sentence that says what such a time is.
pub fn parse_ms(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("a virtual time is a number of milliseconds from 0 to {}", u64::MAX))
}

/// A time with its unit: `500ms`, `60s`, `10m`, `2h`.
///
/// # Errors
/// A sentence that says what a time is.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let form = || "a time is a whole number with its unit: 500ms, 60s, 10m, 2h".to_string();
    let unit_at = text.find(|c: char| !c.is_ascii_digit()).ok_or_else(form)?;
    let (number, unit) = text.split_at(unit_at);
    let number: u64 = number.parse().map_err(|_| form())?;
    let unit_ms = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return Err(form()),
    };
    let time = number.checked_mul(unit_ms).map(Duration::from_millis).ok_or_else(form)?;
    if time.is_zero() { Err("no time is not enough for anything: at least 1ms".into()) } else { Ok(time) }
}

fn parse_at_least(text: &str) -> Result<AtLeast, String> {
    let form = || format!("the least of something is WHAT=N, where WHAT is {} or mark:NAME", AMOUNTS.join(", "));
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
        _ => Err("the number of runs is from 1 to 100000000".to_string()),
    }
}

/// How many runs go at once.
///
/// # Errors
/// A sentence that says what is allowed.
pub fn parse_jobs(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(jobs) if (1..=1024).contains(&jobs) => Ok(jobs),
        _ => Err("the number of runs at once is from 1 to 1024".to_string()),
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
        assert_eq!(parse_duration("2h"), Ok(Duration::from_secs(7200)));
        for wrong in ["60", "s", "", "-1s", "1.5s", "1d", "99999999999999999999s"] {
            assert!(parse_duration(wrong).is_err(), "{wrong:?} is no time");
        }
    }

    #[test]
    fn numbers_that_cannot_be_are_told_what_can() {
        for (option, wrong, right) in
            [("--from-ms", "-1", "milliseconds from 0 to"), ("--to-ms", "x", "from 0 to"), ("--node", "0", "m1, m2")]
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
