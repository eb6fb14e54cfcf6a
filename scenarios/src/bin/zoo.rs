//! `cargo zoo`: mutation testing of the simulator's checkers. It plants known bugs in a scratch copy of the workspace,
//! selects one at a time, and reports which checker catches it and after how many seeds. It then runs the unpatched
//! code for the same time, which must produce no violation.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use detcd_core::digest::Digest;
use detcd_scenarios::campaign::seeds::fresh_seed;
use detcd_scenarios::size::{Shrunk, Size};
use detcd_scenarios::usage::{self, UsageError};
use detcd_scenarios::zoo::hunt::{Hunt, HuntResult, shrink};
use detcd_scenarios::zoo::manual;
use detcd_scenarios::zoo::measure::Funnel;
use detcd_scenarios::zoo::planted_bug::{Level, PlantedBug, SCENARIOS, SERVER_SCENARIOS};
use detcd_scenarios::zoo::resume::{ResumeState, key};
use detcd_scenarios::zoo::table::{CLEAN, Line, head};
use detcd_scenarios::zoo::tree::{Binaries, Tree};

/// Plants known bugs in a copy of the source code, one at a time, and reports which simulator checker catches each.
#[derive(Debug, Parser)]
#[command(name = "zoo", version)]
struct Cli {
    /// Names of the bugs to plant, as in scenarios/bugs/SLUG.patch or testbed/server-sim/bugs/SLUG.patch (default: all)
    #[arg(value_name = "SLUG")]
    slugs: Vec<String>,
    /// Maximum number of seconds to search for each bug in each scenario
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Scenario to simulate while searching (default: swarm, drills or archive, depending on which checkers should
    /// catch the bug)
    #[arg(long, value_name = "SCENARIO")]
    scenario: Option<String>,
    /// Plant only the bugs of scenarios/bugs, and search at the core level. --scenario and --patch imply this, unless
    /// --server is given
    #[arg(long, conflicts_with = "server")]
    core: bool,
    /// Plant only the bugs of testbed/server-sim/bugs, and search at the server level, by default with server-swarm,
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
    /// Write each bug's result into docs/reference/planted-bugs.md
    #[arg(long, conflicts_with_all = ["patch", "scenario"])]
    table: bool,
    /// Go on after a failure, and count the seeds that reach the bug's lines, differ from the unpatched code, and fail
    #[arg(long, conflicts_with_all = ["resume", "shrink", "table", "jobs"])]
    measure: bool,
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
    let mut known = Vec::new();
    for level in Level::ALL {
        known.extend(PlantedBug::all(&workspace.join(level.directory()), &[])?.into_iter().map(|bug| (level, bug)));
    }
    let selected = select(cli, &known)?;
    if cli.table {
        manual::check(&workspace).map_err(|error| UsageError(format!("{}: {error}", manual::PAGE)))?;
    }
    let tree = Tree::of(&workspace).map_err(UsageError)?;
    for (_, plant) in &selected {
        tree.patched(&plant.patch).map_err(|error| UsageError(format!("{}: {error}", plant.slug)))?;
    }
    // Every known bug gets its switch, so that the next invocation finds the build up to date.
    let is_selected = |slug: &str| selected.iter().any(|(_, plant)| plant.slug == slug);
    known.retain(|(_, bug)| !is_selected(&bug.slug));
    let mut planted: Vec<PlantedBug> = known.into_iter().chain(selected.clone()).map(|(_, bug)| bug).collect();
    planted.sort_by(|one, other| one.slug.cmp(&other.slug));

    let slug_width = selected.iter().map(|(_, plant)| plant.slug.len()).max().unwrap_or(0).max(CLEAN.len());
    let mut done = ResumeState::begin(&tree.state_file(), cli.resume).map_err(UsageError)?;
    let mut report = Report { cli, workspace: &workspace, planted: &planted, slug_width, lines: Vec::new() };
    if !cli.json && !cli.measure {
        print(&head(slug_width))?;
    }
    for level in Level::ALL {
        let plants: Vec<_> = selected.iter().filter(|(of, _)| *of == level).map(|(_, plant)| Some(plant)).collect();
        if plants.is_empty() {
            continue;
        }
        let tree = Tree::of(&workspace).map_err(UsageError)?;
        let tree = if level == Level::Server { tree.at_server_level() } else { tree };
        let digest = tree.digest().map_err(UsageError)?;
        let mut zoo = Zoo { cli, level, tree, digest, planted: &planted, switched: None };
        if cli.measure {
            plants.into_iter().flatten().try_for_each(|plant| zoo.measure(plant, slug_width))?;
            continue;
        }
        for plant in plants.into_iter().chain([None]) {
            report.add(zoo.line(plant, &mut done)?)?;
        }
    }
    report.finish()
}

/// Returns the bugs that the command line asks for.
fn select(cli: &Cli, known: &[(Level, PlantedBug)]) -> Result<Vec<(Level, PlantedBug)>, UsageError> {
    let only = if cli.server { Level::Server } else { Level::Core };
    if let Some(patch) = &cli.patch {
        let plant = PlantedBug::undescribed(patch)?;
        if plant.slug == CLEAN {
            return Err(UsageError(format!("--patch: '{CLEAN}' is the name of the unpatched code; rename the file")));
        }
        return Ok(vec![(only, plant)]);
    }
    let mut bugs = known.to_vec();
    if cli.server || cli.core || cli.scenario.is_some() {
        bugs.retain(|(level, _)| *level == only);
    }
    let slugs: Vec<&str> = bugs.iter().map(|(_, bug)| bug.slug.as_str()).collect();
    if let Some(unknown) = cli.slugs.iter().find(|slug| !slugs.contains(&slug.as_str())) {
        return Err(UsageError(format!("unknown planted bug '{unknown}'; expected one of: {}", slugs.join(", "))));
    }
    bugs.retain(|(_, bug)| cli.slugs.is_empty() || cli.slugs.contains(&bug.slug));
    Ok(bugs)
}

/// The searches at one level.
struct Zoo<'a> {
    cli: &'a Cli,
    level: Level,
    tree: Tree,
    digest: Digest,
    planted: &'a [PlantedBug],
    /// The bugs of the shared build, once that has been tried.
    switched: Option<Result<BTreeSet<String>, String>>,
}

impl Zoo<'_> {
    /// Tests one planted bug, or the unpatched code for `None`. A saved result is reused.
    fn line(&mut self, plant: Option<&PlantedBug>, done: &mut ResumeState) -> Result<Line, UsageError> {
        let slug = plant.map_or(CLEAN, |plant| &plant.slug);
        let patch = plant.map_or("", |plant| &plant.patch);
        let key = key(slug, self.digest, patch, &self.scenarios(plant).join(" "), self.cli.seconds);
        let suffices = |line: &&Line| !self.cli.shrink || !line.found || line.shrunk.is_some();
        if let Some(line) = done.get(&key).filter(suffices) {
            return Ok(line.clone());
        }
        // Remove the failure files of the previous build of this bug.
        let _ = fs::remove_dir_all(self.tree.failures(slug));
        let result = self.build(plant).and_then(|binaries| self.hunt(slug, plant, &binaries));
        let is_made = result.is_ok();
        let line = match plant {
            Some(plant) => Line::of_plant(plant, result),
            None => Line::of_clean(result),
        };
        let line = Line { level: self.level, ..line };
        if is_made {
            if !line.found
                && let Some(hard) = plant.and_then(|plant| plant.hard.as_ref())
            {
                eprintln!("{slug}: not caught in this attempt; it is known to be hard to find: {hard}");
            }
            done.add(key, line.clone()).map_err(UsageError)?;
        }
        Ok(line)
    }

    /// Prints how far a bug comes in each of its scenarios.
    fn measure(&mut self, plant: &PlantedBug, slug_width: usize) -> Result<(), UsageError> {
        let failed = |error| UsageError(format!("{}: {error}", plant.slug));
        let patched = self.build(Some(plant)).map_err(failed)?;
        if self.switched.iter().flatten().any(|switched| !switched.contains(&plant.slug)) {
            return Err(failed("--measure needs a patch that changes only functions".into()));
        }
        let clean = self.tree.select(CLEAN).map_err(failed)?;
        for scenario in self.scenarios(Some(plant)) {
            let hunt = Hunt { scenario: scenario.into(), ..self.new_hunt(false) };
            let out = self.tree.failures(&plant.slug);
            let funnel = Funnel::measure(&plant.slug, &hunt, [&patched, &clean], &out).map_err(failed)?;
            print(&if self.cli.json { serde_json::json!(funnel).to_string() } else { funnel.text(slug_width) })?;
        }
        Ok(())
    }

    fn new_hunt(&self, until_first: bool) -> Hunt {
        let seed = self.cli.seed.unwrap_or_else(fresh_seed);
        Hunt { scenario: String::new(), seconds: self.cli.seconds, until_first, seed, jobs: self.cli.jobs }
    }

    /// Returns the programs with a bug, or without any.
    fn build(&mut self, plant: Option<&PlantedBug>) -> Result<Binaries, String> {
        let switched = self.switched.get_or_insert_with(|| {
            eprintln!("building the simulator with all planted bugs; the first time takes minutes");
            self.tree.build_with_switches(self.planted)
        });
        let switched = switched.as_ref().map_err(String::clone)?;
        let Some(PlantedBug { slug, patch, what, .. }) = plant else {
            eprintln!("{CLEAN}: simulating the unpatched code");
            return self.tree.select(CLEAN);
        };
        eprintln!("{slug}: {}", if what.is_empty() { "simulating" } else { what });
        if switched.contains(slug) {
            return self.tree.select(slug);
        }
        eprintln!("{slug}: it has no switch, and needs a build of its own");
        self.tree.build(slug, Some(patch))
    }

    /// Returns the scenarios to simulate for a planted bug, or for the unpatched code, in order.
    fn scenarios(&self, plant: Option<&PlantedBug>) -> Vec<&str> {
        match &self.cli.scenario {
            Some(scenario) => vec![scenario],
            None if self.level == Level::Server => {
                plant.map_or(&SERVER_SCENARIOS[..], PlantedBug::server_scenarios).to_vec()
            }
            None => plant.map_or(&SCENARIOS[..], PlantedBug::scenarios).to_vec(),
        }
    }

    /// Searches one scenario after another, until a run fails.
    fn hunt(&self, slug: &str, plant: Option<&PlantedBug>, binaries: &Binaries) -> Result<HuntResult, String> {
        let unpatched = if plant.is_some() { Some(self.tree.select(CLEAN)?) } else { None };
        let mut hunt = self.new_hunt(plant.is_some());
        let mut catch = HuntResult { cpu_ms: Some(0), ..HuntResult::default() };
        for scenario in self.scenarios(plant) {
            hunt.scenario = scenario.to_string();
            let next = hunt.go_against(binaries, unpatched.as_ref(), &self.tree.failures(slug))?;
            catch = HuntResult {
                seeds: catch.seeds + next.seeds,
                wall_ms: catch.wall_ms + next.wall_ms,
                cpu_ms: catch.cpu_ms.zip(next.cpu_ms).map(|(before, more)| before + more),
                events: next.events + if next.caught.is_none() { catch.events } else { 0 },
                ..next
            };
            if catch.caught.is_some() {
                break;
            }
        }
        if self.cli.shrink
            && let Some(file) = catch.caught.as_ref().and_then(|row| row.repro.as_ref())
        {
            catch.shrunk = Some(shrink(binaries, file, &hunt)?);
        }
        Ok(catch)
    }
}

/// The output of one invocation.
struct Report<'a> {
    cli: &'a Cli,
    workspace: &'a Path,
    planted: &'a [PlantedBug],
    slug_width: usize,
    lines: Vec<Line>,
}

impl Report<'_> {
    fn add(&mut self, line: Line) -> Result<(), UsageError> {
        if self.cli.json {
            print(&serde_json::to_string(&line).expect("a line is JSON"))?;
        } else {
            print(&line.text(self.slug_width))?;
            if let Some(Shrunk { before, after, repro, .. }) = &line.shrunk {
                print(&format!("  before: {before}\n  after:  {after}\n  {repro}"))?;
            }
        }
        // A bug that could not be built or run has no result.
        if self.cli.table && line.seeds > 0 {
            self.update_manual(&line).map_err(|error| UsageError(format!("{}: {error}", manual::PAGE)))?;
        }
        self.lines.push(line);
        Ok(())
    }

    fn update_manual(&self, line: &Line) -> io::Result<()> {
        let path = self.workspace.join(manual::PAGE);
        let known: Vec<&str> = self.planted.iter().map(|bug| bug.slug.as_str()).collect();
        let page = manual::update(&fs::read_to_string(&path)?, line, &known);
        fs::write(&path, page.ok_or_else(|| io::Error::other("the table of results is missing"))?)
    }

    /// Prints the median sizes of the runs that were shrunk. Returns whether every result was as expected.
    fn finish(self) -> Result<bool, UsageError> {
        let shrunk = self.lines.iter().filter_map(|line| line.shrunk.as_ref());
        let (before, after): (Vec<_>, Vec<_>) = shrunk.map(|shrunk| (shrunk.before, shrunk.after)).unzip();
        let count = before.len();
        if let Some((before, after)) = Size::median(&before).zip(Size::median(&after)) {
            let medians = format!("median sizes of {count} failing runs\n  before: {before}\n  after:  {after}");
            if self.cli.json { eprintln!("{medians}") } else { print(&medians)? }
        }
        Ok(self.lines.iter().all(|line| line.ok))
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
