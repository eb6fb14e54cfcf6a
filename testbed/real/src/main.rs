//! `detcd-sim real`: the command line of [`detcd_real`]. `docs/simulator/runners.md` is the manual.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, Parser};
use detcd_harness::launch;
use detcd_history::Verdict;
use detcd_real::outcome::Outcome;
use detcd_real::run::Runner;
use detcd_real::sequence::Comparison;
use detcd_real::support;
use detcd_scenarios::campaign::seeds::{SeedRange, fresh_seed, parse_seed, parse_seeds};
use detcd_scenarios::catalogue;
use detcd_scenarios::charts::{self, runs::Page};
use detcd_scenarios::cli::args::{DEFAULT_OUT, parse_duration};
use detcd_scenarios::interrupt::EXIT_INTERRUPTED;
use detcd_scenarios::output_file::Output;
use detcd_scenarios::usage::{self, UsageError};
use detcd_sim::Scenario;

/// The program behind `detcd-sim real`
#[derive(Debug, Parser)]
#[command(name = "detcd-sim", bin_name = "detcd-sim", version)]
enum Cli {
    /// Run a scenario against real processes of detcd or any etcd, and check what their clients see
    #[command(after_help = "Example:\n  detcd-sim real leader-partition --server etcd")]
    Real(RealArgs),
    /// Execute a server so that it is killed when its parent exits
    #[command(name = launch::EXEC, hide = true)]
    Exec {
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<OsString>,
    },
}

#[derive(Args, Debug)]
struct RealArgs {
    /// Scenario name (see `detcd-sim list`) or path of a scenario .toml file
    scenario: String,
    /// Server binary that accepts etcd's flags: a path, or a name in PATH. If repeated, each seed runs on each server
    #[arg(long, value_name = "PROGRAM", required = true)]
    server: Vec<PathBuf>,
    /// Run only this seed (default: a random one). A seed repeats the faults and operations, but not their timing
    #[arg(long, value_name = "N", value_parser = parse_seed, allow_hyphen_values = true, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the seeds from A (inclusive) to B (exclusive), or the first N, each on a new cluster
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, allow_hyphen_values = true)]
    seeds: Option<SeedRange>,
    /// Start new runs for this long, such as 60s or 20m
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, conflicts_with = "seed")]
    for_time: Option<Duration>,
    /// Directory for the history, the HTML report and the members' logs of each run that does not pass
    #[arg(long, value_name = "DIR", default_value = DEFAULT_OUT)]
    out: PathBuf,
    /// Keep those files for runs that pass, too
    #[arg(long)]
    keep: bool,
    /// Write the report of a single run, and keep its files. For several, write a page with the distribution of each
    /// figure, the failures, and each server's worst run over time
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Print one line of JSON for each run
    #[arg(long)]
    json: bool,
    /// Exit with status 4 if a run is inconclusive. This command always does; the flag is the same as for the others
    #[arg(long = "deny-inconclusive")]
    _deny_inconclusive: bool,
    /// Further flags for every member
    #[arg(last = true, value_name = "FLAG")]
    flags: Vec<String>,
}

fn main() -> ExitCode {
    let status = match usage::parse() {
        Ok(Cli::Real(args)) => run_seeds(&args),
        Ok(Cli::Exec { command }) => {
            // Ctrl-C goes to the terminal's process group, where it would look like a crash of all members.
            let _ = rustix::process::setpgid(None, None);
            Err(UsageError(launch::exec(&command[0], &command[1..]).to_string()))
        }
        Err(status) => return status,
    };
    status.map_or_else(|error| usage::refuse::<Cli>(&error), ExitCode::from)
}

/// Makes the runs one after the other, and returns the exit status of the worst.
fn run_seeds(args: &RealArgs) -> Result<u8, UsageError> {
    if !cfg!(target_os = "linux") {
        return Err(UsageError("`real` requires Linux: its relays find in /proc which member has dialled".into()));
    }
    let mut source = catalogue::one_of_any_level(&args.scenario).inspect(catalogue::warn_about)?;
    let has_sequence = !source.scenario.settled(0).sequence().is_empty();
    if !has_sequence && source.scenario.level() != detcd_sim::scenario::levels::Level::Core {
        source = catalogue::one_of_core_level(&args.scenario)?;
    }
    if let Some((line, why)) = source.scenario.step_refused_by_real() {
        return Err(UsageError(format!("{}:{line}: {why}", args.scenario)));
    }
    let is_unmodelled = |flag: &&String| ["-auto-compaction", "-max-txn-ops"].iter().any(|name| flag.contains(name));
    if let Some(flag) = args.flags.iter().find(is_unmodelled) {
        return Err(UsageError(format!("{flag} is not supported: the checkers assume etcd's default")));
    }
    let first = args.seed.unwrap_or_else(fresh_seed);
    let last = if args.for_time.is_some() { u64::MAX } else { first };
    let seeds = args.seeds.map_or(first..=last, |seeds| seeds.start..=seeds.end - 1);
    Output::Directory.check_flag("out", &args.out).map_err(UsageError)?;
    let mut runner = Runner::new().map_err(|error| UsageError(error.to_string()))?;
    if has_sequence {
        return run_sequences(args, &source.scenario, seeds, &mut runner);
    }
    let wants_report = args.html.is_some() && args.server.len() == 1 && seeds.start() == seeds.end();
    let mut page = Page::default();
    for server in args.server.iter().map(|path| path.display().to_string()) {
        page.add_group(&server, &["real", &args.scenario, "--server", &server].map(String::from), &args.flags);
    }
    let began = Instant::now();
    let mut results = Vec::new();
    let mut notes = BTreeSet::new();
    let mut report = None;
    for (seed, index) in seeds.flat_map(|seed| (0..args.server.len()).map(move |index| (seed, index))) {
        let setup = support::setup(&source.scenario, seed, &args.server[index], &args.flags);
        let directory = create_directory(&args.out, &format!("{}-{seed}", source.scenario.name))?;
        let recorded = runner.record(&setup, &directory);
        // This succeeds only if the cluster never ran.
        let _ = std::fs::remove_dir(&directory);
        let Some(recorded) = recorded.map_err(UsageError)? else { break };
        let outcome = Outcome::judge(&source, setup, recorded, directory, args.keep || wants_report)?;
        if !runner.is_interrupted {
            page.add(index, &outcome.record());
        }
        notes.extend(outcome.left_out());
        report = outcome.report();
        results.push((outcome.verdict(), outcome.exit_status()));
        let printed = writeln!(io::stdout(), "{}", if args.json { outcome.json() } else { outcome.to_string() });
        let is_time_up = index + 1 == args.server.len() && args.for_time.is_some_and(|time| began.elapsed() >= time);
        if printed.is_err() || runner.is_interrupted || is_time_up {
            break;
        }
    }
    notes.extend(runner.is_interrupted.then(|| charts::INTERRUPTED.into()));
    match (&args.html, report) {
        (Some(path), Some(report)) if wants_report => {
            std::fs::copy(report, path).map_err(|error| charts::unwritten(path, &error))?;
        }
        (Some(path), _) => {
            page.write(path, &format!("{} on real servers", source.scenario.name), &Vec::from_iter(notes))?
        }
        (None, _) => {}
    }
    if !args.json && results.len() > 1 {
        let passed = results.iter().filter(|(_, status)| *status == 0).count();
        let _ = writeln!(io::stdout(), "{passed} of {} runs passed in {} s", results.len(), began.elapsed().as_secs());
    }
    results.extend(runner.is_interrupted.then_some((Default::default(), EXIT_INTERRUPTED)));
    Ok(results.into_iter().max().map_or(0, |(_, status)| status))
}

/// Runs the operator's sequence of each seed on all servers, and returns the exit status of the worst.
fn run_sequences(
    args: &RealArgs,
    scenario: &Scenario,
    seeds: RangeInclusive<u64>,
    runner: &mut Runner,
) -> Result<u8, UsageError> {
    if args.html.is_some() {
        return Err(UsageError("--html: an operator's sequence has no report on real servers".into()));
    }
    let began = Instant::now();
    let mut worst = Verdict::Ok;
    for seed in seeds {
        let setups =
            Vec::from_iter(args.server.iter().map(|server| support::setup(scenario, seed, server, &args.flags)));
        let Some(compared) = runner.until_interrupted(Comparison::of(&setups, scenario.settled(seed).sequence()))
        else {
            return Ok(if worst == Verdict::Ok { EXIT_INTERRUPTED } else { worst.exit_status() });
        };
        let compared = compared.map_err(UsageError)?;
        worst = worst.max(compared.verdict());
        let mut text = format!("{} (seed {seed}): {compared}", scenario.name);
        let mut json = compared.json();
        json["scenario"] = scenario.name.as_str().into();
        json["seed"] = seed.into();
        if args.keep || compared.verdict() != Verdict::Ok {
            let directory = create_directory(&args.out, &format!("{}-{seed}", scenario.name))?;
            compared.save_logs(&directory).map_err(|error| UsageError(format!("{}: {error}", directory.display())))?;
            text += &format!("\n  logs: {}", directory.display());
            json["logs"] = directory.to_string_lossy().into();
        }
        let printed = writeln!(io::stdout(), "{}", if args.json { json.to_string() } else { text });
        if printed.is_err() || args.for_time.is_some_and(|time| began.elapsed() >= time) {
            break;
        }
    }
    Ok(worst.exit_status())
}

/// Creates a new directory for a run. An earlier run of the same seed cannot be repeated, so it is never overwritten.
fn create_directory(out: &Path, name: &str) -> Result<PathBuf, UsageError> {
    let failed = |error: io::Error| UsageError(format!("--out {}: {error}", out.display()));
    std::fs::create_dir_all(out).map_err(failed)?;
    let mut path = out.join(name);
    for number in 2_u64.. {
        match std::fs::create_dir(&path) {
            Ok(()) => break,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => path = out.join(format!("{name}.{number}")),
            Err(error) => return Err(failed(error)),
        }
    }
    Ok(path)
}
