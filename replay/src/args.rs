//! The command line of `detcd-replay`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use detcd_scenarios::args::{parse_duration, parse_jobs, parse_ms};
use detcd_scenarios::seeds::{SeedRange, parse_seed, parse_seeds};
use detcd_sim::facts::KINDS;
use detcd_sim::machine::MachineId;

use crate::subjects::Subject;

/// Runs a failing seed again, and shows what happened.
#[derive(Debug, Parser)]
#[command(name = "detcd-replay", version)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What `detcd-replay` can do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Runs a failure or a recording again: the same digests and the same violation, or where the two runs part
    Run(Which),
    /// Prints what happened, one line an event
    Trace(TraceArgs),
    /// Looks for the smallest run that breaks the same promise, and writes it as a failure file and a scenario
    Shrink(ShrinkArgs),
    /// Tells on one page what was promised, which step broke it, and what led there
    Explain(ViewArgs),
    /// Finds the last fault, operation or message without which the run passes, and shows where the two runs part
    Diff(DiffArgs),
    /// Writes one page for a browser: the shrunk run, and the full one behind it
    Report(ReportArgs),
    /// Goes forwards and backwards through a run in the terminal
    Tui(ViewArgs),
    /// Prints how all members stand at a moment
    State(StateArgs),
}

/// Which run is meant.
#[derive(Args, Clone, Debug, Default)]
pub struct Which {
    /// A failure file of `detcd-sim run`, SCENARIO:SEED, a folder of `detcd --record`, or a folder of such folders
    #[arg(value_name = "FILE")]
    pub what: PathBuf,
    /// From this virtual time on, the run has other luck
    #[arg(long, value_name = "MS", value_parser = parse_ms, requires = "weather", allow_hyphen_values = true)]
    pub from: Option<u64>,
    /// Which luck: any number. `run` also takes A..B, and counts how many of these futures fail
    #[arg(long, value_name = "N", value_parser = parse_weathers, requires = "from", allow_hyphen_values = true)]
    pub weather: Option<SeedRange>,
    /// The PEM file that opens an encrypted recording
    #[arg(long, value_name = "FILE")]
    pub private_key: Option<PathBuf>,
}

fn parse_weathers(text: &str) -> Result<SeedRange, &'static str> {
    let one = parse_seed(text).ok().and_then(|start| Some(SeedRange { start, end: start.checked_add(1)? }));
    one.or(parse_seeds(text).ok()).ok_or("a weather is a number, and 0..100 are a hundred of them")
}

/// What the views of a whole run take.
#[derive(Args, Debug)]
pub struct ViewArgs {
    /// The run.
    #[command(flatten)]
    pub which: Which,
    /// End here, and not at the violation; the last 300,000 events are shown
    #[arg(long, value_name = "MS", value_parser = parse_ms, allow_hyphen_values = true)]
    pub to_ms: Option<u64>,
}

/// What a run may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Lack {
    /// A fault, or a crash point
    Fault,
    /// What a client asks for
    Operation,
    /// A message between members
    Message,
}

/// What `detcd-replay diff` takes.
#[derive(Args, Debug)]
pub struct DiffArgs {
    /// The run.
    #[command(flatten)]
    pub which: Which,
    /// Leave out only this; by default each in this order
    #[arg(long, value_name = "WHAT")]
    pub without: Option<Lack>,
}

/// What `detcd-replay report` takes.
#[derive(Args, Debug)]
pub struct ReportArgs {
    /// The run.
    #[command(flatten)]
    pub view: ViewArgs,
    /// The page; only an earlier report is written over
    #[arg(long, value_name = "OUT")]
    pub html: PathBuf,
    /// Shrink for so long at most, if no NAME.shrunk.json lies beside NAME.json
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    #[arg(conflicts_with_all = ["to_ms", "from"])]
    pub for_time: Duration,
    /// Show the run only as it is
    #[arg(long, conflicts_with = "for_time")]
    pub no_shrink: bool,
}

/// What `detcd-replay state` takes.
#[derive(Args, Debug)]
pub struct StateArgs {
    /// The run.
    #[command(flatten)]
    pub which: Which,
    /// The moment: the end of this millisecond
    #[arg(long, value_name = "MS", value_parser = parse_ms, allow_hyphen_values = true)]
    pub at_ms: u64,
}

/// What `detcd-replay shrink` takes.
#[derive(Args, Debug)]
pub struct ShrinkArgs {
    /// A failure file, also one that was shrunk before; or the recording of a member that panicked or halted
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The PEM file that opens an encrypted recording, and then the result
    #[arg(long, value_name = "FILE")]
    pub private_key: Option<PathBuf>,
    /// The new failure file; FILE with .shrunk.json by default. The scenario goes beside it, as .toml
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Take the smallest run so far after this time, or at Ctrl-C
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub for_time: Duration,
    /// Make this many runs at once; as many as there are cores by default
    #[arg(long, value_name = "N", value_parser = parse_jobs)]
    pub jobs: Option<usize>,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// What `detcd-replay trace` takes.
#[derive(Args, Debug)]
pub struct TraceArgs {
    /// The run.
    #[command(flatten)]
    pub which: Which,
    /// Leave out what happened before this virtual time
    #[arg(long, value_name = "MS", value_parser = parse_ms, allow_hyphen_values = true)]
    pub from_ms: Option<u64>,
    /// Leave out what happened after this virtual time
    #[arg(long, value_name = "MS", value_parser = parse_ms, allow_hyphen_values = true)]
    pub to_ms: Option<u64>,
    /// Only what happened on this machine: m2, or only 2
    #[arg(long, value_name = "M", allow_hyphen_values = true)]
    pub node: Option<MachineId>,
    /// With --node, keep the lines of clients and watchers
    #[arg(long, requires = "node")]
    pub with_clients: bool,
    /// Only events of these kinds
    #[arg(long, value_delimiter = ',', value_parser = KINDS.map(|(name, _)| name))]
    pub kind: Vec<String>,
    /// Only this operation, and its way through the cluster. This and the next three may be repeated, and add up
    #[arg(long, value_name = "N")]
    pub op: Vec<u64>,
    /// Only this watcher
    #[arg(long, value_name = "N")]
    pub watcher: Vec<u64>,
    /// Only what is asked, written or told of this key
    #[arg(long)]
    pub key: Vec<String>,
    /// Only this lease: in decimal as traces have it, or as etcdctl and violations do, with 0x before it
    #[arg(long, value_name = "ID", value_parser = parse_lease, allow_hyphen_values = true)]
    pub lease: Vec<i64>,
    /// Print one JSON object an event
    #[arg(long)]
    pub json: bool,
}

impl TraceArgs {
    /// What the events are to be about; nothing for all.
    pub fn subjects(&self) -> Vec<Subject> {
        let mut all: Vec<_> = self.key.iter().map(|key| Subject::Keys(key.clone().into(), Vec::new())).collect();
        all.extend(self.op.iter().copied().map(Subject::Op));
        all.extend(self.watcher.iter().copied().map(Subject::Watcher));
        all.extend(self.lease.iter().copied().map(Subject::Lease));
        all
    }
}

fn parse_lease(text: &str) -> Result<i64, &'static str> {
    let hexadecimal = |digits| u64::from_str_radix(digits, 16).map(u64::cast_signed);
    text.strip_prefix("0x")
        .map_or_else(|| text.parse(), hexadecimal)
        .map_err(|_| "a lease is like 255; put 0x before one that etcdctl prints")
}
