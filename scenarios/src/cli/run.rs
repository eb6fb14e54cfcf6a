//! `detcd-sim run`, which runs a campaign and prints its progress and summary, and `detcd-sim list` and `show`.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use detcd_sim::history::MS;
use detcd_sim::prng::{below, nth};
use detcd_sim::scenario::Mix;
use indicatif::ProgressBar;

use super::progress::{self, Ended};
use super::warnings::Warnings;
use super::{edit, html};
use crate::campaign::aggregate::Aggregate;
use crate::campaign::canary;
use crate::campaign::discovery;
use crate::campaign::plan::Plan;
use crate::campaign::results::{self, Commit, Line, SessionHeader};
use crate::campaign::results_file::{PastResults, ResultsFile};
use crate::campaign::runner::{self, RunOutcome};
use crate::campaign::seeds::{SeedRange, Seeds, Shard, fresh_seed, parse_shard};
use crate::catalogue::{self, Source};
use crate::charts::{self, runs::Page, terminal};
use crate::cli::args::{DEFAULT_OUT, RunArgs};
use crate::extension::Level;
use crate::junit::{Status, Suite};
use crate::output_file::Output;
use crate::usage::{EXIT_USAGE, UsageError};

/// The duration of a campaign if neither seeds nor a time limit are given.
const FOR_DEFAULT: Duration = Duration::from_secs(60);

/// Prints the name and the purpose of each built-in scenario.
///
/// # Errors
/// Fails if a built-in scenario does not parse, or if the output cannot be written.
pub fn list(mut to: impl Write) -> Result<(), UsageError> {
    let sources = catalogue::of_all_levels()?;
    let width = sources.iter().map(|source| source.scenario.name.len()).max().unwrap_or(0);
    for Source { scenario, .. } in &sources {
        let failing = (scenario.name == catalogue::FAILS_BY_DESIGN).then_some("fails by design");
        let label = Level::of(scenario).map(|level| level.label).or(failing);
        let level = label.map_or(String::new(), |label| format!("[{label}] "));
        printed(writeln!(to, "{:<width$}  {level}{}", scenario.name, scenario.why))?;
    }
    Ok(())
}

/// Prints the text of the scenario `name`, of any level.
pub(super) fn show(name: &str, mut to: impl Write) -> Result<(), UsageError> {
    printed(to.write_all(catalogue::one_of_any_level(name)?.toml.as_bytes()))
}

fn printed(result: io::Result<()>) -> Result<(), UsageError> {
    match result {
        // A closed pipe, as after `| head`, is not an error.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(UsageError(format!("cannot write to standard output: {error}")))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Runs a campaign, prints its failures and its summary, and returns the exit status.
///
/// # Errors
/// Fails before the first run if the arguments are invalid, conflict with the campaign being resumed, or name a
/// directory that cannot be written.
pub fn run(args: &RunArgs) -> Result<u8, UsageError> {
    let Some(directory) = &args.campaign else {
        let sources = edit::select(&args.scenarios, &args.set)?;
        let plan = plan(args, sources.len(), &PastResults::default())?;
        let out = args.out.clone().unwrap_or_else(|| PathBuf::from(DEFAULT_OUT));
        Output::Directory.check_flag("out", &out).map_err(UsageError)?;
        return execute(args, &sources, &plan, &out, Reporter::new(args, &sources, &plan));
    };
    // Validate the scenarios and seeds before the directory is created.
    let checked = plan(args, edit::select(&args.scenarios, &args.set)?.len(), &PastResults::default())?;
    let (mut results_file, past) = ResultsFile::open(directory)?;
    let sources = sources_of(args, &past)?;
    let plan = if past.head().is_some() { plan(args, sources.len(), &past)? } else { checked };
    let out = args.out.clone().unwrap_or_else(|| directory.join("failures"));
    Output::Directory.check_flag("out", &out).map_err(UsageError)?;
    let commit = args.commit.as_ref().map_or_else(Commit::of_this_build, |name| name.parse().unwrap_or_default());
    let kept = results_file.keep(&SessionHeader::new(&commit, &sources, plan.seeds, plan.shard.to_string()));
    kept.map_err(|error| UsageError(format!("--campaign {}: {error}", directory.display())))?;
    let mut reporter = Reporter::new(args, &sources, &plan);
    reporter.load_past(&past);
    let mut stored = discovery::read(directory);
    for line in &past.lines {
        if let Some(states) = stored.take(line) {
            reporter.aggregate.discovery.add(states);
        }
    }
    reporter.results_file = Some(results_file);
    reporter.commit = commit;
    reporter.run_canary(&past, &out)?;
    execute(args, &sources, &plan, &out, reporter)
}

/// Executes the plan and returns the exit status.
fn execute(
    args: &RunArgs,
    sources: &[Source],
    plan: &Plan,
    out: &Path,
    mut reporter: Reporter,
) -> Result<u8, UsageError> {
    let bar = reporter.bar.clone();
    bar.suspend(|| super::warnings::print_before_runs(sources, plan));
    reporter.say(&opening_line(plan, sources));
    for Source { scenario, toml } in sources.iter().filter(|source| !source.is_of_catalogue()) {
        let added = Mix::added_to(toml).join(", ");
        if !added.is_empty() && scenario.only.is_none() {
            reporter
                .say(&format!("{}: the mix also has {added} by default; `others = 0` disables them", scenario.name));
        }
    }
    let has_overview = args.html.is_some() || reporter.is_single;
    let is_single = reporter.is_single;
    let timeout = args.timeout.unwrap_or(progress::TIMEOUT_DEFAULT);
    let make = |index: usize, seed| {
        let verifies = args.verify_determinism || !is_single && is_repeated(seed);
        progress::run_seed(&sources[index], seed, progress::Settings { verifies, has_overview, timeout }, out, &bar)
    };
    plan.execute(make, |ended| match ended {
        Ended::Finished(outcome) => reporter.add(&outcome),
        Ended::Interrupted(outcome) => reporter.add_interrupted(&outcome),
    });
    let status = reporter.finish(args)?;
    reporter.write_html(args, sources, out)?;
    Ok(status)
}

/// Selects one seed in fifty, evenly in every shard.
fn is_repeated(seed: u64) -> bool {
    below(nth(seed, 0), 50) == 0
}

/// Loads the scenarios. When a campaign is resumed, checks that they are the ones it was started with.
fn sources_of(args: &RunArgs, past: &PastResults) -> Result<Vec<Source>, UsageError> {
    let Some(head) = past.head() else { return edit::select(&args.scenarios, &args.set) };
    let wanted = if args.scenarios.is_empty() { &head.scenarios } else { &args.scenarios };
    let sources = edit::select(wanted, &args.set)?;
    let names: Vec<&str> = sources.iter().map(|source| source.scenario.name.as_str()).collect();
    if names != head.scenarios {
        let (was, is) = (head.scenarios.join(", "), names.join(", "));
        return Err(UsageError(format!("--campaign: the campaign was started with the scenarios {was}, not {is}")));
    }
    let changed = sources.iter().zip(past.texts()).find(|(source, text)| source.checksum() != **text);
    if let Some((source, _)) = changed {
        let (name, build) = (&source.scenario.name, &head.commit);
        let way_out = "restore that scenario and build, or use a new directory for a new campaign";
        let what =
            format!("the scenario {name} has changed since the campaign was started by build {build}; {way_out}");
        return Err(UsageError(format!("--campaign: {what}")));
    }
    Ok(sources)
}

/// Builds the plan of the runs that remain after those in `past`.
fn plan(args: &RunArgs, scenarios: usize, past: &PastResults) -> Result<Plan, UsageError> {
    let one = |seed: u64| match seed.checked_add(1) {
        Some(end) => Seeds::Range(SeedRange { start: seed, end }),
        None => Seeds::From(seed),
    };
    let named = args.seed.map(one).or_else(|| args.seeds.map(Seeds::Range));
    let (mut seeds, mut shard) = (named.unwrap_or_else(|| Seeds::From(fresh_seed())), args.shard);
    if let Some(head) = past.head() {
        if named.is_some_and(|named| named != head.seeds())
            || shard.is_some_and(|shard| shard.to_string() != head.shard)
        {
            let what = "it was started with other seeds or another shard; omit --seed, --seeds and --shard to resume";
            return Err(UsageError(format!("--campaign: {what}")));
        }
        seeds = head.seeds();
        shard = Some(parse_shard(&head.shard).map_err(UsageError)?);
    }
    let endless = matches!(seeds, Seeds::From(_)) && (named.is_none() || past.head().is_some());
    let for_time = args.for_time.or(endless.then_some(FOR_DEFAULT));
    let plan = Plan {
        scenarios,
        seeds,
        shard: shard.unwrap_or(Shard::WHOLE),
        for_time,
        jobs: args.jobs.unwrap_or_else(crate::jobs::default_jobs),
        begin: past.runs().count() as u64,
    };
    if plan.runs() == Some(0) {
        return Err(UsageError("--shard leaves no seed to run".to_string()));
    }
    Ok(plan)
}

fn opening_line(plan: &Plan, sources: &[Source]) -> String {
    let seeds = match plan.seeds {
        Seeds::Range(SeedRange { start, end }) if start + 1 == end => format!("seed {start}"),
        Seeds::Range(SeedRange { start, end }) => format!("seeds {start}..{end}"),
        Seeds::From(start) => format!("seeds from {start} (chosen at random)"),
    };
    let shard = if plan.shard == Shard::WHOLE {
        String::new()
    } else {
        format!(", shard {} of {}", plan.shard.remainder + 1, plan.shard.parts)
    };
    let time = plan.for_time.map_or(String::new(), |time| format!(", for {} s", time.as_secs_f64()));
    let scenarios = match sources {
        [only] => only.scenario.name.clone(),
        all => format!("{} scenarios", all.len()),
    };
    let at_once = plan.runs().unwrap_or(u64::MAX).min(plan.jobs as u64);
    let parallel = if at_once > 1 { format!(", {at_once} in parallel") } else { String::new() };
    format!("{scenarios}, {seeds}{shard}{parallel}{time}")
}

/// Formats a single run: what its clients suffered, its figures, and its verdict.
fn first_screen(RunOutcome { row, measured, .. }: &RunOutcome, record: &results::RunRecord) -> String {
    let overview = measured.impact.overview.as_ref().map(|overview| terminal::summary(overview, row.excess()));
    let verdict = match row.verdict.word() {
        _ if record.why_inconclusive().is_some() => "inconclusive".into(),
        word @ ("safety" | "liveness") => format!("{word} violation"),
        word => word.into(),
    };
    let changes = format!("{} leader change{}", row.leader_changes, if row.leader_changes == 1 { "" } else { "s" });
    let end = measured.impact.zero().time(row.sim_ms * MS);
    let totals = format!("{changes} and {} events, at {end}", row.events);
    let figures = measured.to_string();
    let separator = if figures.contains("\n\n") { "\n\n" } else { "\n" };
    format!("{}{figures}{separator}verdict:    {verdict}, after {totals}", overview.unwrap_or_default())
}

/// Stores the results of a campaign as they arrive, and prints failures, progress and the summary.
struct Reporter {
    json: bool,
    /// Whether there is only one run, whose measurements are then printed in full.
    is_single: bool,
    bar: ProgressBar,
    aggregate: Aggregate,
    commit: Commit,
    results_file: Option<ResultsFile>,
    campaign: Option<PathBuf>,
    warnings: Warnings,
    junit: Option<Suite>,
    page: Option<Page>,
    /// The seed of the run that has finished last.
    last_seed: Option<u64>,
}

impl Reporter {
    fn new(args: &RunArgs, sources: &[Source], plan: &Plan) -> Reporter {
        let bar = progress::bar(plan);
        let aggregate = Aggregate::of(sources.iter().map(|source| source.scenario.name.clone()));
        Reporter {
            json: args.json,
            is_single: plan.runs() == Some(1),
            bar,
            aggregate,
            commit: Commit::of_this_build(),
            results_file: None,
            campaign: args.campaign.clone(),
            warnings: Warnings::default(),
            junit: args.junit.is_some().then(Suite::default),
            page: args.html.is_some().then(|| html::page(args, sources)),
            last_seed: None,
        }
    }

    /// Adds the results of earlier sessions to the aggregate.
    fn load_past(&mut self, past: &PastResults) {
        let mut commit = Commit::default();
        for line in &past.lines {
            match line {
                Line::Head(head) => commit = head.commit.parse().unwrap_or_default(),
                Line::Run(record) if record.planted.is_none() => {
                    self.aggregate.add(record, &commit);
                    self.add_test_case(record);
                    self.page.iter_mut().for_each(|page| page.add_by_name(record));
                }
                Line::Run(_) => {}
            }
        }
    }

    /// Runs the canary, unless an earlier session has reported it.
    fn run_canary(&mut self, past: &PastResults, out: &Path) -> Result<(), UsageError> {
        if past.planted() {
            return Ok(());
        }
        let source = catalogue::one(catalogue::MUST_FAIL)?;
        let outcome = runner::run_seed(&source, canary::SEED, false, out);
        let reported = canary::was_reported(&source, &outcome);
        self.keep(&results::RunRecord { planted: Some(reported.is_ok()), ..results::RunRecord::of(&outcome) });
        match reported {
            Ok(()) => self.say("self-test passed: the canary failure was reported"),
            Err(what) => self.aggregate.mark_inconclusive(format!("the canary failure was not reported: {what}")),
        }
        Ok(())
    }

    /// Appends a run to the campaign's results file. Exits the process if the file cannot be written.
    fn keep(&mut self, record: &results::RunRecord) {
        exit_if_unwritten(self.results_file.as_mut().map_or(Ok(()), |results_file| results_file.keep(record)));
    }

    /// Prints a message for the user: to stdout, or to stderr with `--json`.
    fn say(&self, text: &str) {
        self.bar.suspend(|| if self.json { drop(writeln!(io::stderr(), "{text}")) } else { self.print(text) });
    }

    /// Prints to stdout. Exits on an error; if the reader has closed the pipe, with the status of the verdict so far.
    fn print(&self, text: &str) {
        let mut out = io::stdout().lock();
        match writeln!(out, "{text}").and_then(|()| out.flush()) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                std::process::exit(i32::from(self.aggregate.worst().exit_status()));
            }
            Err(error) => {
                let _ = writeln!(io::stderr(), "detcd-sim: cannot write to standard output: {error}");
                std::process::exit(i32::from(EXIT_USAGE));
            }
        }
    }

    fn add(&mut self, outcome: &RunOutcome) {
        let record = results::RunRecord::of(outcome);
        if let Some(directory) = &self.campaign {
            exit_if_unwritten(self.aggregate.discovery.record(directory, &record.row.digest, &outcome.states));
        }
        self.keep(&record);
        let is_new = self.aggregate.add(&record, &self.commit);
        if self.json {
            let line = serde_json::to_string(&record).expect("a run is JSON");
            self.bar.suspend(|| self.print(&line));
        } else if self.is_single {
            self.say(&first_screen(outcome, &record));
        }
        // A failure is printed only for the first seed that has its signature.
        if let Some(notice) = outcome.notice.as_ref().filter(|_| is_new) {
            self.say(notice);
        }
        self.bar.suspend(|| self.warnings.print(&record.row.scenario, &record));
        self.add_test_case(&record);
        self.page.iter_mut().for_each(|page| page.add_by_name(&record));
        self.last_seed = Some(record.row.seed);
        let runs = self.aggregate.runs();
        let failures = self.aggregate.failures();
        self.bar.set_message(format!("{runs} runs, {failures} failed"));
        if self.bar.length() != Some(0) {
            self.bar.inc(1);
        }
    }

    fn add_test_case(&mut self, record: &results::RunRecord) {
        let Some(suite) = &mut self.junit else { return };
        let row = &record.row;
        let (status, message) = match row.checker.as_ref().zip(row.detail.as_ref()) {
            Some((checker, detail)) => (Status::Failure, format!("{checker}: {detail}")),
            None if let Some(why) = record.why_inconclusive() => (Status::Skipped, format!("inconclusive: {why}")),
            None => (Status::Passed, String::new()),
        };
        let again = row.repro.iter().map(|path| format!("again: {}", runner::replay_command(path)));
        let warnings = record.remarks().into_iter().map(|(label, what)| format!("{label}: {what}"));
        let text = Vec::from_iter(again.chain(warnings)).join("\n");
        suite.add(&format!("{} (seed {})", row.scenario, row.seed), row.wall_ms as f32 / 1e3, status, &message, &text);
    }

    fn add_interrupted(&mut self, RunOutcome { row, measured, .. }: &RunOutcome) {
        // A campaign resumes by the number of its stored runs, so it stores none after a gap.
        self.results_file = None;
        self.campaign = None;
        let title = format!("{} (seed {})", row.scenario, row.seed);
        let what = format!("was interrupted after {} simulated seconds, and is not counted", row.sim_ms / 1_000);
        if let Some(suite) = &mut self.junit {
            suite.add(&title, row.wall_ms as f32 / 1e3, Status::Error, &what, "");
        }
        if self.aggregate.runs() == 0 {
            self.say(&format!("\n{title} {what}. Until then:\n{measured}\n"));
        }
    }

    fn write_html(&self, args: &RunArgs, sources: &[Source], out: &Path) -> Result<(), UsageError> {
        let Some((page, path)) = self.page.as_ref().zip(args.html.as_ref()) else {
            if self.is_single && !self.json {
                self.say("for a report with charts and a timeline, add --html FILE");
            }
            return Ok(());
        };
        let title =
            if let [only] = sources { only.scenario.name.clone() } else { format!("{} scenarios", sources.len()) };
        page.write(path, &title, &[self.aggregate.lacking(), &charts::interruption()].concat())?;
        if let Some(seed) = self.last_seed
            && self.is_single
            && self.aggregate.runs() == 1
            && !html::report(args, &sources[0], seed, out, path)?
        {
            self.say("the page has no timeline, because detcd-replay is not installed");
        }
        self.say(&format!("wrote {}; open it in a browser", path.display()));
        Ok(())
    }

    fn finish(&mut self, args: &RunArgs) -> Result<u8, UsageError> {
        self.bar.finish_and_clear();
        let is_campaign = args.campaign.is_some();
        // Ctrl-C during the first runs has an exit status of its own.
        let is_cut_short = self.aggregate.runs() == 0 && crate::interrupt::is_requested();
        if (is_campaign || args.deny_inconclusive) && !is_cut_short {
            self.aggregate.check_minimums(&args.at_least);
        }
        if self.is_single && !self.json && !is_campaign {
            self.aggregate.lacking().iter().for_each(|what| self.say(&format!("inconclusive: {what}")));
        } else {
            self.say(self.aggregate.text(is_campaign).trim_end());
        }
        if let Some((mut suite, path)) = self.junit.take().zip(args.junit.as_ref()) {
            let lacking = self.aggregate.lacking().join("; ");
            if !lacking.is_empty() {
                suite.add("the runs are conclusive", 0.0, Status::Failure, &lacking, "");
            }
            suite.write("run", path)?;
        }
        Ok(self.aggregate.exit_status())
    }
}

fn exit_if_unwritten(written: io::Result<()>) {
    if let Err(error) = written {
        let _ = writeln!(io::stderr(), "detcd-sim: cannot write the campaign's results: {error}");
        std::process::exit(i32::from(EXIT_USAGE));
    }
}
