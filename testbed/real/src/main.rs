//! `detcd-sim real`: the command line of [`detcd_real`]. `docs/simulator/runners.md` is the manual.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use clap::{Args, Parser};
use detcd_harness::launch;
use detcd_history::Verdict;
use detcd_history::check::EXIT_NOT_JUDGED;
use detcd_real::campaign::{Tally, in_parallel};
use detcd_real::findings::Known;
use detcd_real::operator::Comparison;
use detcd_real::outcome::{Keep, Outcome};
use detcd_real::run::{NOT_READY, Runner};
use detcd_real::support::{self, Setup, Target};
use detcd_real::{catalogue, shrink};
use detcd_scenarios::campaign::seeds::{SeedRange, fresh_seed, parse_seed, parse_seeds};
use detcd_scenarios::charts::{self, runs::Page};
use detcd_scenarios::cli::args::{DEFAULT_OUT, parse_duration};
use detcd_scenarios::interrupt::EXIT_INTERRUPTED;
use detcd_scenarios::output_file::Output;
use detcd_scenarios::usage::{self, UsageError};
use detcd_sim::Scenario;

const EXAMPLES: &str = "Examples:
  detcd-sim real leader-partition --server etcd
  detcd-sim real swarm --server etcd --for 10m --jobs 4
  detcd-sim real --shrink target/failures/swarm-7 --server etcd";

/// The program behind `detcd-sim real`
#[derive(Debug, Parser)]
#[command(name = "detcd-sim", bin_name = "detcd-sim", version)]
enum Cli {
    /// Run a scenario against real processes of detcd or any etcd, and check what their clients see
    #[command(after_help = EXAMPLES)]
    Real(Box<RealArgs>),
    /// Execute a server so that it is killed when its parent exits
    #[command(name = launch::EXEC, hide = true)]
    Exec {
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<OsString>,
    },
}

#[derive(Args, Debug)]
struct RealArgs {
    /// Scenario name (see --list and `detcd-sim list`) or path of a scenario .toml file
    #[arg(required_unless_present_any = ["list", "shrink"])]
    scenario: Option<String>,
    /// List the built-in scenarios that are meant for real servers only
    #[arg(long, exclusive = true)]
    list: bool,
    /// Server binary that accepts etcd's flags: a path, or a name in PATH. If repeated, each seed runs on each server
    #[arg(long, value_name = "PROGRAM", required_unless_present = "list")]
    server: Vec<PathBuf>,
    /// Run only this seed (default: a random one). A seed repeats the faults and operations, but not their timing
    #[arg(long, value_name = "N", value_parser = parse_seed, allow_hyphen_values = true, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run the seeds from A (inclusive) to B (exclusive), or the first N, each on a new cluster
    #[arg(long, value_name = "A..B", value_parser = parse_seeds, allow_hyphen_values = true)]
    seeds: Option<SeedRange>,
    /// Start new runs for this long, such as 60s or 20m. With --shrink, the default is 10m
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration, conflicts_with = "seed")]
    for_time: Option<Duration>,
    /// Run this many clusters side by side. They share the CPUs, which shows in their latencies
    #[arg(long, short, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Treat violations as known if they match a pattern in this TOML file. Each line has the form
    /// `name = "part of a message"`
    #[arg(long, value_name = "FILE")]
    known: Option<PathBuf>,
    /// Instead of running a scenario, rerun the failed run in this directory to reduce it to a few steps
    #[arg(long, value_name = "DIR", conflicts_with_all = ["scenario", "seed", "seeds", "keep", "html", "out"])]
    shrink: Option<PathBuf>,
    /// Keep the members' data on the host's disk. `[disk]` and disk faults, which need FUSE, are then left out
    #[arg(long)]
    host_disk: bool,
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
    /// Has no effect: this command always exits with status 4 if a run is inconclusive
    #[arg(long = "deny-inconclusive")]
    _deny_inconclusive: bool,
    /// Further flags for every member
    #[arg(last = true, value_name = "FLAG")]
    flags: Vec<String>,
}

fn main() -> ExitCode {
    let status = match usage::parse() {
        Ok(Cli::Real(args)) => run(&args),
        Ok(Cli::Exec { command }) => {
            // Ctrl-C goes to the terminal's process group, where it would look like a crash of all members.
            let _ = rustix::process::setpgid(None, None);
            Err(UsageError(launch::exec(&command[0], &command[1..]).to_string()))
        }
        Err(status) => return status,
    };
    status.map_or_else(|error| usage::refuse::<Cli>(&error), ExitCode::from)
}

impl RealArgs {
    fn target(&self, program: &Path) -> Target {
        Target { program: program.into(), flags: self.flags.clone(), has_host_disk: self.host_disk }
    }
}

/// Does what the arguments ask for, and returns the exit status.
fn run(args: &RealArgs) -> Result<u8, UsageError> {
    if args.list {
        let lines = catalogue::all().into_iter().map(|it| format!("{:<26}{}\n", it.scenario.name, it.scenario.why));
        let _ = write!(io::stdout(), "{}", String::from_iter(lines));
        return Ok(0);
    }
    if !cfg!(target_os = "linux") {
        return Err(UsageError("`real` requires Linux: its relays find in /proc which member has dialled".into()));
    }
    let known = args.known.as_deref().map(Known::read).transpose()?.unwrap_or_default();
    let Some(name) = &args.scenario else { return run_shrinker(args, &known) };
    let scenario = catalogue::one(name)?.scenario;
    let mut flags = args.flags.iter().chain(scenario.real.iter().flat_map(|real| &real.flags));
    if let Some(flag) = flags.find(|flag| support::is_unmodelled(flag)) {
        return Err(UsageError(format!("{flag} is not supported: the checkers assume etcd's default")));
    }
    if scenario.real.iter().flat_map(|real| &real.flags).any(|flag| flag.contains("quota-backend-bytes")) {
        return Err(UsageError(format!(
            "{name}: set the quota with `knobs.quota_bytes`, so that the run expects its alarm"
        )));
    }
    let first = args.seed.unwrap_or_else(fresh_seed);
    let last = if args.for_time.is_some() { u64::MAX } else { first };
    let seeds = args.seeds.map_or(first..=last, |seeds| seeds.start..=seeds.end - 1);
    Output::Directory.check_flag("out", &args.out).map_err(UsageError)?;
    let refusal = |program: &PathBuf| Setup::draw(&scenario, *seeds.start(), &args.target(program)).refusal();
    if let Some(why) = args.server.iter().find_map(refusal) {
        return Err(UsageError(format!("{name}:{why}")));
    }
    if scenario.has_operator_steps() {
        let mut runner = Runner::new().map_err(|error| UsageError(error.to_string()))?;
        return run_operator(args, &scenario, seeds, &mut runner);
    }
    run_seeds(args, name, &scenario, seeds, &known)
}

fn run_shrinker(args: &RealArgs, known: &Known) -> Result<u8, UsageError> {
    let directory = args.shrink.as_ref().expect("clap requires it without a scenario");
    let [program] = &args.server[..] else { return Err(UsageError("--shrink takes one --server".into())) };
    let time = args.for_time.unwrap_or(Duration::from_secs(600));
    let shrunk = shrink::shrink(directory, &args.target(program), known, args.jobs.into(), time)?;
    let _ = writeln!(io::stdout(), "{}", if args.json { shrunk.json() } else { shrunk.to_string() });
    Ok(shrunk.exit_status())
}

/// Runs each seed on each server, and returns the exit status of the worst run.
fn run_seeds(
    args: &RealArgs,
    name: &str,
    scenario: &Scenario,
    seeds: RangeInclusive<u64>,
    known: &Known,
) -> Result<u8, UsageError> {
    let is_single = args.server.len() == 1 && seeds.start() == seeds.end();
    let wants_report = args.html.is_some() && is_single;
    let keep = if args.keep || wants_report { Keep::All } else { Keep::Failures };
    let mut page = Page::default();
    for server in args.server.iter().map(|path| path.display().to_string()) {
        page.add_group(&server, &["real", name, "--server", &server].map(String::from), &args.flags);
    }
    let began = Instant::now();
    let first = *seeds.start();
    let seeds = seeds.take_while(|seed| *seed == first || args.for_time.is_none_or(|time| began.elapsed() < time));
    let jobs = seeds.flat_map(|seed| (0..args.server.len()).map(move |index| (seed, index)));
    let has_run = Vec::from_iter(args.server.iter().map(|_| AtomicBool::new(false)));
    let has_skipped = AtomicBool::new(false);
    let work = |runner: &mut Runner, (seed, index): (u64, usize)| {
        let setup = Setup::draw(scenario, seed, &args.target(&args.server[index]));
        let directory = create_directory(&args.out, &format!("{}-{seed}", scenario.name))?;
        let outcome = match Outcome::of_run(runner, setup, directory, known, keep) {
            // The server is known to work, so the machine is too busy. That must not end a campaign.
            Err(UsageError(why)) if why.contains(NOT_READY) && has_run[index].load(Relaxed) => {
                let _ = writeln!(io::stderr(), "seed {seed} is inconclusive: {why}");
                has_skipped.store(true, Relaxed);
                None
            }
            result => result?,
        };
        has_run[index].store(true, Relaxed);
        Ok(outcome.map(|outcome| (index, outcome, runner.is_interrupted)))
    };
    let mut tally = Tally::default();
    let mut worst = (Verdict::Ok, 0);
    let mut notes = BTreeSet::new();
    let mut report = None;
    let is_interrupted = in_parallel(args.jobs.into(), jobs, work, |(index, outcome, is_interrupted)| {
        if !is_interrupted {
            page.add(index, &outcome.record());
        }
        tally.add(&outcome);
        notes.extend(outcome.left_out());
        report = outcome.report();
        worst = worst.max((outcome.verdict(), outcome.exit_status()));
        let printed = match args.json {
            true => writeln!(io::stdout(), "{}", outcome.json()),
            false if is_single || args.jobs == 1 && !scenario.swarm => writeln!(io::stdout(), "{outcome}"),
            false => write!(io::stdout(), "{outcome:#}"),
        };
        printed.is_ok()
    })?;
    notes.extend(is_interrupted.then(|| charts::INTERRUPTED.into()));
    match (&args.html, report) {
        (Some(path), Some(report)) if wants_report => {
            std::fs::copy(report, path).map_err(|error| charts::unwritten(path, &error))?;
        }
        (Some(path), _) => page.write(path, &format!("{} on real servers", scenario.name), &Vec::from_iter(notes))?,
        (None, _) => {}
    }
    let Tally { runs, passed, only_known, .. } = tally;
    if !args.json && runs > 1 {
        let known =
            if only_known > 0 { format!(", and {only_known} had only known violations") } else { String::new() };
        let _ =
            writeln!(io::stdout(), "{tally}{passed} of {runs} runs passed in {} s{known}", began.elapsed().as_secs());
    }
    worst = worst.max((Verdict::Ok, if has_skipped.into_inner() { EXIT_NOT_JUDGED } else { 0 }));
    Ok(worst.max((Verdict::Ok, if is_interrupted { EXIT_INTERRUPTED } else { 0 })).1)
}

/// Runs the operator's steps of each seed on all servers, and returns the exit status of the worst.
fn run_operator(
    args: &RealArgs,
    scenario: &Scenario,
    seeds: RangeInclusive<u64>,
    runner: &mut Runner,
) -> Result<u8, UsageError> {
    if args.html.is_some() {
        return Err(UsageError("--html: an operator's steps have no report on real servers".into()));
    }
    if args.jobs > 1 || args.known.is_some() {
        return Err(UsageError("an operator's steps take neither --jobs nor --known".into()));
    }
    let began = Instant::now();
    let mut worst = (Verdict::Ok, 0);
    for seed in seeds {
        let setups =
            Vec::from_iter(args.server.iter().map(|server| support::setup(scenario, seed, server, &args.flags)));
        let Some(compared) = runner.until_interrupted(Comparison::of(&setups)) else {
            return Ok(worst.max((Verdict::Ok, EXIT_INTERRUPTED)).1);
        };
        let compared = compared.map_err(UsageError)?;
        worst = worst.max((compared.verdict(), compared.exit_status()));
        let mut text = format!("{} (seed {seed}): {compared}", scenario.name);
        let mut json = compared.json();
        json["scenario"] = scenario.name.as_str().into();
        json["seed"] = seed.into();
        if args.keep || compared.exit_status() != 0 {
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
    Ok(worst.1)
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
