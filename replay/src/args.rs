//! The command line of `detcd-replay`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use detcd_scenarios::args::{parse_duration, parse_jobs, parse_ms};
use detcd_sim::machine::MachineId;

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
    /// Runs a failure again: the same digests and the same violation, or where the two runs part
    Run {
        /// A failure file of `detcd-sim run`
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Prints what happened, one line an event
    Trace(TraceArgs),
    /// Looks for the smallest run that breaks the same promise, and writes it as a failure file and a scenario
    Shrink(ShrinkArgs),
}

/// What `detcd-replay shrink` takes.
#[derive(Args, Debug)]
pub struct ShrinkArgs {
    /// A failure file, also one that was shrunk before
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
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
    /// A failure file of `detcd-sim run`, or SCENARIO:SEED
    #[arg(value_name = "FILE")]
    pub what: String,
    /// Leave out what happened before this virtual time
    #[arg(long, value_name = "MS", value_parser = parse_ms, allow_hyphen_values = true)]
    pub from_ms: Option<u64>,
    /// Leave out what happened after this virtual time
    #[arg(long, value_name = "MS", value_parser = parse_ms, allow_hyphen_values = true)]
    pub to_ms: Option<u64>,
    /// Only what happened on this machine: m2, or only 2
    #[arg(long, value_name = "M", allow_hyphen_values = true)]
    pub node: Option<MachineId>,
}
