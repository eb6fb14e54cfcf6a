//! `cargo zoo`: mutation testing of the simulator's checkers. It plants known bugs, one at a time, in a scratch copy of
//! the workspace, and reports which checker catches each bug and after how many seeds. It then runs the unpatched code
//! for the same time, which must produce no violation.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use detcd_core::digest::Digest;
use detcd_scenarios::campaign::seeds::fresh_seed;
use detcd_scenarios::size::{Shrunk, Size};
use detcd_scenarios::usage::{self, UsageError};
use detcd_scenarios::zoo::hunt::{Hunt, HuntResult, shrink};
use detcd_scenarios::zoo::planted_bug::{PlantedBug, SCENARIOS, SERVER_SCENARIOS};
use detcd_scenarios::zoo::resume::{ResumeState, key};
use detcd_scenarios::zoo::table::{CLEAN, Line, head};
use detcd_scenarios::zoo::tree::Tree;

/// Plants known bugs in a copy of the source code, one at a time, and reports which simulator checker catches each.
#[derive(Debug, Parser)]
#[command(name = "zoo", version)]
struct Cli {
    /// Names of the bugs to plant, as in scenarios/bugs/SLUG.patch (default: all)
    #[arg(value_name = "SLUG")]
    slugs: Vec<String>,
    /// Maximum number of seconds to search for each bug in each scenario
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Scenario to simulate while searching (default: swarm, drills or archive, by the checkers that the bug expects)
    #[arg(long, value_name = "SCENARIO")]
    scenario: Option<String>,
    /// Plant the bugs of testbed/server-sim/bugs, and search at the server level, by default with server-swarm,
    /// operator-swarm and overload-swarm
    #[arg(long)]
    server: bool,
    /// First seed of each search (default: random)
    #[arg(long, value_name = "N", conflicts_with = "resume")]
    seed: Option<u64>,
    /// Number of runs to execute in parallel (default: one for each CPU and 512 MiB of memory)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    jobs: Option<u64>,
    /// Plant this patch file instead of the known bugs; any checker may catch it. Paths under raft/ refer to raft-rs
    #[arg(long, value_name = "FILE", conflicts_with = "slugs")]
    patch: Option<PathBuf>,
    /// Resume an interrupted invocation: reuse its results where the source, patch, scenario and --seconds are
    /// unchanged
    #[arg(long)]
    resume: bool,
    /// Shrink each failing run to a smaller reproduction, for up to --seconds each, and print the median sizes
    #[arg(long)]
    shrink: bool,
    /// Print one line of JSON for each bug
    #[arg(long)]
    json: bool,
}

fn main() -> ExitCode {
    let cli: Cli = match usage::parse() {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    match zoo(&cli) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => usage::refuse::<Cli>(&error),
    }
}

/// Searches for each selected bug, then tests the unpatched code. Returns whether every result was as expected.
fn zoo(cli: &Cli) -> Result<bool, UsageError> {
    let workspace = workspace()?;
    let plants = match &cli.patch {
        Some(patch) => vec![PlantedBug::undescribed(patch)?],
        None => PlantedBug::all(
            &workspace.join(if cli.server { "testbed/server-sim/bugs" } else { "scenarios/bugs" }),
            &cli.slugs,
        )?,
    };
    let tree = Tree::of(&workspace).map_err(UsageError)?;
    let tree = if cli.server { tree.at_server_level() } else { tree };
    for plant in &plants {
        tree.patched(&plant.patch).map_err(|error| UsageError(format!("{}: {error}", plant.slug)))?;
    }
    let done = ResumeState::begin(&tree.state_file(), cli.resume).map_err(UsageError)?;
    let digest = tree.digest().map_err(UsageError)?;
    let slug_width = plants.iter().map(|plant| plant.slug.len()).max().unwrap_or(0).max(CLEAN.len());
    let mut zoo = Zoo { cli, tree, digest, done, slug_width, all_ok: true, sizes: Default::default() };
    if !cli.json {
        print(&head(slug_width))?;
    }
    for plant in &plants {
        zoo.row(Some(plant))?;
    }
    zoo.row(None)?;
    if let Some((before, after)) = Size::median(&zoo.sizes.0).zip(Size::median(&zoo.sizes.1)) {
        let medians =
            format!("median sizes of {} failing runs\n  before: {before}\n  after:  {after}", zoo.sizes.0.len());
        if cli.json { eprintln!("{medians}") } else { print(&medians)? }
    }
    Ok(zoo.all_ok)
}

/// The state of one invocation of `zoo`.
struct Zoo<'a> {
    cli: &'a Cli,
    tree: Tree,
    digest: Digest,
    done: ResumeState,
    slug_width: usize,
    all_ok: bool,
    /// The sizes of the runs that were shrunk: before shrinking, and after.
    sizes: (Vec<Size>, Vec<Size>),
}

impl Zoo<'_> {
    /// Tests one planted bug, or the unpatched code for `None`, and prints its row. A saved result is reused.
    fn row(&mut self, plant: Option<&PlantedBug>) -> Result<(), UsageError> {
        let slug = plant.map_or(CLEAN, |plant| &plant.slug);
        let patch = plant.map_or("", |plant| &plant.patch);
        let key = key(slug, self.digest, patch, &self.scenarios(plant).join(" "), self.cli.seconds);
        let suffices = |line: &&Line| !self.cli.shrink || !line.found || line.shrunk.is_some();
        if let Some(line) = self.done.get(&key).filter(suffices).cloned() {
            return self.report(&line);
        }
        let what = plant.map_or("", |plant| &plant.what);
        eprintln!("{slug}: {}", if what.is_empty() { "building and simulating" } else { what });
        let result = self.hunt(slug, plant);
        let is_made = result.is_ok();
        let line = match plant {
            Some(plant) => Line::of_plant(plant, result),
            None => Line::of_clean(result),
        };
        if let Some(hard) = plant.and_then(|plant| plant.hard.as_ref()).filter(|_| is_made && !line.found) {
            eprintln!("{slug}: not caught in this attempt; it is known to be hard to find: {hard}");
        }
        if is_made {
            self.done.add(key, line.clone()).map_err(UsageError)?;
        }
        self.report(&line)
    }

    /// Returns the scenarios to simulate for a planted bug, or for the unpatched code, in order.
    fn scenarios(&self, plant: Option<&PlantedBug>) -> Vec<&str> {
        match &self.cli.scenario {
            Some(scenario) => vec![scenario],
            None if self.cli.server => plant.map_or(&SERVER_SCENARIOS[..], PlantedBug::server_scenarios).to_vec(),
            None => plant.map_or(&SCENARIOS[..], PlantedBug::scenarios).to_vec(),
        }
    }

    /// Searches one scenario after another, until a run fails.
    fn hunt(&self, slug: &str, plant: Option<&PlantedBug>) -> Result<HuntResult, String> {
        let binaries = self.tree.build(slug, plant.map(|plant| plant.patch.as_str()))?;
        let mut hunt = Hunt {
            scenario: String::new(),
            seconds: self.cli.seconds,
            until_first: plant.is_some(),
            seed: self.cli.seed.unwrap_or_else(fresh_seed),
            jobs: self.cli.jobs,
        };
        // Remove the failure files of the previous build of this bug.
        let _ = std::fs::remove_dir_all(self.tree.failures(slug));
        let mut catch = HuntResult::default();
        for scenario in self.scenarios(plant) {
            hunt.scenario = scenario.to_string();
            let next = hunt.go(&binaries, &self.tree.failures(slug))?;
            let events = next.events + if next.caught.is_none() { catch.events } else { 0 };
            catch =
                HuntResult { seeds: catch.seeds + next.seeds, wall_ms: catch.wall_ms + next.wall_ms, events, ..next };
            if catch.caught.is_some() {
                break;
            }
        }
        if let Some(file) = catch.caught.as_ref().and_then(|row| row.repro.as_ref()).filter(|_| self.cli.shrink) {
            catch.shrunk = Some(shrink(&binaries, file, &hunt)?);
        }
        Ok(catch)
    }

    fn report(&mut self, line: &Line) -> Result<(), UsageError> {
        self.all_ok &= line.ok;
        self.sizes.extend(line.shrunk.iter().map(|shrunk| (shrunk.before, shrunk.after)));
        if self.cli.json {
            print(&serde_json::to_string(line).expect("a line is JSON"))
        } else {
            print(&line.text(self.slug_width))?;
            let Some(Shrunk { before, after, repro, .. }) = &line.shrunk else { return Ok(()) };
            print(&format!("  before: {before}\n  after:  {after}\n  {repro}"))
        }
    }
}

/// Prints a line. Exits with success if the reader has closed the pipe.
fn print(line: &str) -> Result<(), UsageError> {
    match writeln!(io::stdout(), "{line}") {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => Err(UsageError(format!("cannot write to standard output: {error}"))),
    }
}

/// Returns the workspace to copy: the nearest ancestor of the working directory that contains `scenarios/bugs`, or else
/// the directory in which this program was built.
fn workspace() -> Result<PathBuf, UsageError> {
    let here = std::env::current_dir()
        .map_err(|error| UsageError(format!("cannot determine the working directory: {error}")))?;
    let built = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let found = here.ancestors().chain([built.as_path()]).find(|directory| directory.join("scenarios/bugs").is_dir());
    let found =
        found.ok_or_else(|| UsageError("cannot find scenarios/bugs; run this in a detcd checkout".to_string()))?;
    found.canonicalize().map_err(|error| UsageError(format!("{}: {error}", found.display())))
}
