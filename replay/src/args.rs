//! Command-line arguments of `detcd-replay`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use detcd_scenarios::campaign::runner::quoted;
use detcd_scenarios::campaign::seeds::{SeedRange, parse_seed, parse_seeds};
use detcd_scenarios::cli::args::{parse_duration, parse_jobs, parse_ms};
use detcd_scenarios::extension::program_prefix;
use detcd_sim::facts::KINDS;
use detcd_sim::machine::MachineId;
use detcd_sim::zero::{ScenarioTime, Zero};

use crate::short_ids::Id;
use crate::subjects::Subject;

/// Replay, shrink and inspect a deterministic simulator run, or a recording of real detcd members
#[derive(Debug, Parser)]
#[command(name = "detcd-replay", bin_name = "detcd-replay", version)]
pub struct Cli {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands of `detcd-replay`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Replay a failure file or a recording, and check that it reproduces or report where it diverges
    ///
    /// Exits with 0 if the replay has the same state digests and the same violation, and with 1 if it diverges. With
    /// SCENARIO:SEED or --reseed there is nothing to compare against, so the exit status is the run's verdict, as for
    /// `detcd-sim run`.
    #[command(after_help = "Example:\n  detcd-replay run target/failures/ignored-fsync-1.json")]
    Run(RunSelector),
    /// Search for the smallest run that violates the same invariant, and save it as a failure file and a scenario
    #[command(after_help = "Example:\n  detcd-replay shrink target/failures/ignored-fsync-1.json --for 30s")]
    Shrink(ShrinkArgs),
    /// Summarize a failure by its shrunk run: the violated invariant, the steps that cause it, and what the members did
    #[command(after_help = "Example:\n  detcd-replay explain ignored-fsync:1")]
    Explain(ExplainArgs),
    /// Write a self-contained HTML report of a run; for a failure it has both the shrunk and the full run
    #[command(after_help = "Example:\n  detcd-replay report ignored-fsync:1 --html report.html")]
    Report(ReportArgs),
    /// Print the events of a run, one per line
    #[command(after_help = "Example:\n  detcd-replay trace calm:1 --since 0s --until 50ms")]
    Trace(TraceArgs),
    /// Step forwards and backwards through a run in an interactive terminal view
    #[command(after_help = "Example:\n  detcd-replay tui ignored-fsync:1")]
    Tui(ViewArgs),
    /// Print each member's Raft state, the active faults and the keys at a given time
    #[command(after_help = "Example:\n  detcd-replay state leader-partition:1 --at 7s")]
    State(StateArgs),
    /// Find the latest fault, operation or message whose removal makes the run pass, and show where the runs diverge
    #[command(after_help = "Example:\n  detcd-replay diff target/failures/ignored-fsync-1.json")]
    Diff(DiffArgs),
    /// Find when a failure becomes likely: reseed the run at different times, and plot how often it still fails
    #[command(after_help = "Example:\n  detcd-replay bisect target/failures/ignored-fsync-1.json")]
    Bisect(BisectArgs),
}

impl Command {
    /// Returns the argument that names the run.
    pub(crate) fn run(&self) -> &Path {
        match self {
            Command::Shrink(ShrinkArgs { file, .. }) | Command::Bisect(BisectArgs { file, .. }) => file,
            Command::Run(which)
            | Command::Explain(ExplainArgs { view: ViewArgs { which, .. }, .. })
            | Command::Report(ReportArgs { view: ViewArgs { which, .. }, .. })
            | Command::Trace(TraceArgs { which, .. })
            | Command::Tui(ViewArgs { which, .. })
            | Command::State(StateArgs { which, .. })
            | Command::Diff(DiffArgs { which, .. }) => &which.what,
        }
    }

    /// Converts each time of the scenario into the flag that has it in milliseconds of the run. `zero` is called only
    /// if there is such a time.
    pub(crate) fn convert_times<E>(&mut self, zero: impl FnOnce() -> Result<Zero, E>) -> Result<(), E> {
        let (which, mut times) = match self {
            Command::Shrink(_) | Command::Bisect(_) => return Ok(()),
            Command::Run(which) | Command::Diff(DiffArgs { which, .. }) => (which, Vec::new()),
            Command::Explain(ExplainArgs { view, .. }) | Command::Tui(view) => {
                (&mut view.which, vec![(view.until, &mut view.to_ms)])
            }
            Command::Report(ReportArgs { view, since, from_ms, .. }) => {
                (&mut view.which, vec![(*since, from_ms), (view.until, &mut view.to_ms)])
            }
            Command::Trace(it) => (&mut it.which, vec![(it.since, &mut it.from_ms), (it.until, &mut it.to_ms)]),
            Command::State(it) => (&mut it.which, vec![(it.at, &mut it.at_ms)]),
        };
        times.push((which.branch_at, &mut which.from));
        let times = Vec::from_iter(times.into_iter().filter_map(|(time, ms)| Some((time?, ms))));
        if !times.is_empty() {
            let zero = zero()?;
            times.into_iter().for_each(|(time, ms)| *ms = Some(zero.run_ms(time)));
        }
        Ok(())
    }
}

/// Arguments that select the run to replay. Every subcommand but `shrink` and `bisect` takes them.
#[derive(Args, Clone, Debug, Default)]
pub struct RunSelector {
    /// The run: a failure file written by `detcd-sim run`, SCENARIO:SEED, a client history, a directory written by
    /// `detcd --record`, or a directory that holds one such directory per member
    #[arg(value_name = "FILE")]
    pub what: PathBuf,
    /// Time of the scenario, such as 3.4s, at which --reseed takes effect; the run is unchanged before it
    #[arg(long, value_name = "TIME", requires = "reseed", group = "branch", allow_hyphen_values = true)]
    pub branch_at: Option<ScenarioTime>,
    /// Like --branch-at, but in milliseconds from the start of the run, as in JSON
    #[arg(long, value_name = "MS", value_parser = parse_ms, requires = "reseed", allow_hyphen_values = true)]
    #[arg(visible_alias = "reseed-at", group = "branch", hide_short_help = true)]
    pub from: Option<u64>,
    /// Seed for network, disk and crash randomness after --branch-at. `run` also accepts a range A..B, runs each seed
    /// in it, and counts how many fail
    #[arg(long = "reseed", visible_alias = "weather", value_name = "N", value_parser = parse_reseed)]
    #[arg(requires = "branch", allow_hyphen_values = true)]
    pub reseed: Option<SeedRange>,
    /// PEM file with the X25519 private key that decrypts an encrypted recording
    #[arg(long, value_name = "FILE")]
    pub private_key: Option<PathBuf>,
}

impl RunSelector {
    /// Returns the start of a command that writes a report of this run.
    pub(crate) fn report_command(&self) -> String {
        let mut command = format!("{}-replay report {}", program_prefix(), quoted(&self.what.to_string_lossy()));
        command.extend(self.from.zip(self.reseed).map(|(ms, seeds)| format!(" --from {ms} --reseed {}", seeds.start)));
        command.extend(self.private_key.iter().map(|key| format!(" --private-key {}", quoted(&key.to_string_lossy()))));
        command
    }
}

/// The former name of [`RunSelector`].
#[doc(hidden)]
pub type Which = RunSelector;

fn parse_reseed(text: &str) -> Result<SeedRange, &'static str> {
    let one = parse_seed(text).ok().and_then(|start| Some(SeedRange { start, end: start.checked_add(1)? }));
    one.or(parse_seeds(text).ok()).ok_or("expected a seed such as 7, or a range of seeds such as 0..100")
}

/// Arguments of `tui`, and part of those of `explain` and `report`.
#[derive(Args, Debug)]
pub struct ViewArgs {
    /// The run to show.
    #[command(flatten)]
    pub which: RunSelector,
    /// Show the run up to this time of the scenario, such as 3.4s, instead of up to the violation; at most the last
    /// 300,000 events are shown
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "to_ms")]
    pub until: Option<ScenarioTime>,
    /// Like --until, but in milliseconds from the start of the run, as in JSON
    #[arg(long, value_name = "MS", value_parser = parse_ms, allow_hyphen_values = true, hide_short_help = true)]
    pub to_ms: Option<u64>,
}

/// Arguments of `detcd-replay explain`.
#[derive(Args, Debug)]
pub struct ExplainArgs {
    /// The run to explain, and up to which time.
    #[command(flatten)]
    pub view: ViewArgs,
    /// Time limit for shrinking the failure. If NAME.shrunk.json exists next to NAME.json, it is used instead
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    #[arg(conflicts_with_all = ["until", "to_ms", "branch"])]
    pub for_time: Duration,
    /// Do not shrink; explain the given run
    #[arg(long, conflicts_with = "for_time")]
    pub no_shrink: bool,
}

/// What `detcd-replay diff` may remove from a failing run to make it pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Removal {
    /// Remove an injected fault or a crash point to make the failing run pass
    Fault,
    /// Remove a client operation to make the failing run pass
    Operation,
    /// Remove a message between members to make the failing run pass
    Message,
}

/// Arguments of `detcd-replay diff`.
#[derive(Args, Debug)]
pub struct DiffArgs {
    /// The failing run.
    #[command(flatten)]
    pub which: RunSelector,
    /// Only try removing this kind of event; by default faults are tried first, then operations, then messages
    #[arg(long, value_name = "WHAT")]
    pub without: Option<Removal>,
}

/// Arguments of `detcd-replay report`.
#[derive(Args, Debug)]
pub struct ReportArgs {
    /// The run to show, and up to which time.
    #[command(flatten)]
    pub view: ViewArgs,
    /// HTML file to write; an existing file is overwritten only if it is an earlier report
    #[arg(long, value_name = "OUT")]
    pub html: PathBuf,
    /// Show the events from this time of the scenario up to --until, at most 300,000 (default: the events around the
    /// violation and the largest incidents)
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "from_ms")]
    pub since: Option<ScenarioTime>,
    /// Like --since, but in milliseconds from the start of the run, as in JSON
    #[arg(long, value_name = "MS", value_parser = parse_ms, allow_hyphen_values = true, hide_short_help = true)]
    pub from_ms: Option<u64>,
    /// Time limit for shrinking the failure. If NAME.shrunk.json exists next to NAME.json, it is used instead
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    #[arg(conflicts_with_all = ["since", "until", "from_ms", "to_ms", "branch"])]
    pub for_time: Duration,
    /// Do not shrink; report only the given run
    #[arg(long, conflicts_with = "for_time")]
    pub no_shrink: bool,
    /// Time limit for the curve of `bisect`, which the report shows for the shrunk run
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "30s")]
    pub bisect_for: Duration,
}

/// Arguments of `detcd-replay bisect`.
#[derive(Args, Debug)]
pub struct BisectArgs {
    /// The failing run: a failure file, preferably a shrunk one, or SCENARIO:SEED
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Number of reseeded runs for each point of the curve
    #[arg(long, value_name = "N", default_value_t = BISECT_RUNS)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub runs: u64,
    /// Stop after this time, or on Ctrl-C, and show the points so far
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub for_time: Duration,
    /// Print the result as one JSON object
    #[arg(long)]
    pub json: bool,
}

/// The default number of reseeded runs for each point of a curve.
pub(crate) const BISECT_RUNS: u64 = 32;

/// Arguments of `detcd-replay state`.
#[derive(Args, Debug)]
pub struct StateArgs {
    /// The run to inspect.
    #[command(flatten)]
    pub which: RunSelector,
    /// Print the state at this time of the scenario, such as 3.4s, or -1s in the warm-up. The state includes all events
    /// of that millisecond
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "at_ms")]
    #[arg(required_unless_present = "at_ms")]
    pub at: Option<ScenarioTime>,
    /// Like --at, but in milliseconds from the start of the run, as in JSON
    #[arg(long, value_name = "MS", value_parser = parse_ms, allow_hyphen_values = true, hide_short_help = true)]
    pub at_ms: Option<u64>,
}

/// Arguments of `detcd-replay shrink`.
#[derive(Args, Debug)]
pub struct ShrinkArgs {
    /// A failure file (it may have been shrunk already), or the recording of a member that panicked or halted
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// PEM file with the private key of an encrypted recording; the shrunk recording is encrypted for the same key
    #[arg(long, value_name = "FILE")]
    pub private_key: Option<PathBuf>,
    /// Path of the shrunk failure file (default: FILE with the extension .shrunk.json); its scenario is written next to
    /// it as .toml. For a recording, the output directory (default: FILE.shrunk)
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Stop after this time, or on Ctrl-C, and keep the smallest failing run found so far
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, default_value = "60s")]
    pub for_time: Duration,
    /// Number of candidate runs to simulate in parallel (default: one for each CPU and 512 MiB of memory)
    #[arg(long, value_name = "N", value_parser = parse_jobs)]
    pub jobs: Option<usize>,
    /// Print the result as one JSON object
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `detcd-replay trace`.
#[derive(Args, Debug)]
pub struct TraceArgs {
    /// The run to trace.
    #[command(flatten)]
    pub which: RunSelector,
    /// Omit events before this time of the scenario, such as 3.4s, or -1s in the warm-up
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "from_ms")]
    pub since: Option<ScenarioTime>,
    /// Like --since, but in milliseconds from the start of the run, as in JSON
    #[arg(long, value_name = "MS", value_parser = parse_ms, allow_hyphen_values = true, hide_short_help = true)]
    pub from_ms: Option<u64>,
    /// Omit events after this time of the scenario
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "to_ms")]
    pub until: Option<ScenarioTime>,
    /// Like --until, but in milliseconds from the start of the run, as in JSON
    #[arg(long, value_name = "MS", value_parser = parse_ms, allow_hyphen_values = true, hide_short_help = true)]
    pub to_ms: Option<u64>,
    /// Show only events on this machine, such as m2 (or just 2)
    #[arg(long, value_name = "M", allow_hyphen_values = true)]
    pub node: Option<MachineId>,
    /// With --node, also show the events of clients and watchers
    #[arg(long, requires = "node")]
    pub with_clients: bool,
    /// Show only events of these kinds (comma-separated)
    #[arg(long, value_delimiter = ',', value_parser = KINDS.map(|(name, _)| name))]
    pub kind: Vec<String>,
    /// Show only what happens to the client operation with this number or short name. --op, --watcher, --key and
    /// --lease can be repeated and combined; an event is shown if it matches any of them
    #[arg(long, value_name = "N", value_parser = parse_op)]
    pub op: Vec<Id>,
    /// Show only events of the watcher with this number or short name
    #[arg(long, value_name = "N", value_parser = parse_watcher)]
    pub watcher: Vec<Id>,
    /// Show only requests, writes and watch events that involve this key
    #[arg(long)]
    pub key: Vec<String>,
    /// Show only events that involve this lease. Give its short name or its decimal ID, or prefix 0x to the
    /// hexadecimal ID that etcdctl and violation messages print
    #[arg(long, value_name = "ID", value_parser = parse_lease, allow_hyphen_values = true)]
    pub lease: Vec<Id>,
    /// Print each event as one JSON object per line
    #[arg(long)]
    pub json: bool,
}

fn parse_op(text: &str) -> Result<Id, &'static str> {
    let full = text.parse().ok().map(|id| Id::Full(Subject::Op(id)));
    full.or(Id::short('o', text)).ok_or("expected the number of an operation, or a short name such as o1")
}

fn parse_watcher(text: &str) -> Result<Id, &'static str> {
    let full = text.parse().ok().map(|id| Id::Full(Subject::Watcher(id)));
    full.or(Id::short('w', text)).ok_or("expected the number of a watcher, or a short name such as w1")
}

fn parse_lease(text: &str) -> Result<Id, &'static str> {
    let hexadecimal = |digits| u64::from_str_radix(digits, 16).map(u64::cast_signed);
    let full = text.strip_prefix("0x").map_or_else(|| text.parse(), hexadecimal).map(|id| Id::Full(Subject::Lease(id)));
    full.ok().or(Id::short('L', text)).ok_or(
        "expected a decimal lease ID such as 255, 0x followed by the hexadecimal ID that etcdctl prints, or a short \
         name such as L1",
    )
}
