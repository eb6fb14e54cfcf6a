//! The source of a run's events: the simulator, recordings of real members, or a client history.

use std::io::Write as _;
use std::ops::Range;
use std::path::{Path, PathBuf};

use detcd_scenarios::campaign::runner;
use detcd_scenarios::campaign::seeds::parse_seed;
use detcd_scenarios::catalogue::{self, Source};
use detcd_scenarios::failure::Ending;
use detcd_scenarios::usage::UsageError;
use detcd_sim::check::Finding;
use detcd_sim::history::MS;
use detcd_sim::impact::Impact;
use detcd_sim::plan::Plan;
use detcd_sim::report::TraceLine;
use detcd_sim::run::{RunOptions, Turn};
use detcd_sim::zero::Zero;

use crate::args::RunSelector;
use crate::flight::Flight;
use crate::history::{self, History};
use crate::replay::{Recorded, Replayed, other_build};
use crate::short_ids::ShortIds;

/// How the scenario of a shrunk run begins.
pub(crate) const SHRUNK_HEADING: &str = "# With seed ";

/// Everything needed to repeat a simulated run.
#[derive(Clone, Debug)]
pub struct Simulated {
    /// The scenario, parsed and as TOML text.
    pub source: Source,
    /// The seed of the run.
    pub seed: u64,
    /// Changes to the plain run of that seed, such as removed faults, a crash point or a reseed.
    pub options: RunOptions,
    /// A warning, if this build does not reproduce the run that the failure file describes.
    pub warning: Option<String>,
}

/// A run that can be replayed, and where its events come from.
pub enum Origin {
    /// A run of the simulator.
    Simulated(Box<Simulated>),
    /// Flight recordings of real members.
    Flight(Flight),
    /// A run that cannot be repeated.
    Observed(Box<Observed>),
}

/// The events of a run that depended on real time, as they were observed.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// What was run.
    pub title: String,
    /// The scenario as TOML, or empty if there is none.
    pub scenario: String,
    /// The events in order, with consecutive numbers.
    pub lines: Vec<TraceLine>,
    /// The violation, if there was one.
    pub ending: Option<Ending>,
    /// Its facts and subjects.
    #[doc(hidden)]
    pub finding: Option<Finding>,
    /// The impact, if the runner has measured it. It knew the plan, which the events lack.
    #[doc(hidden)]
    pub impact: Option<Impact>,
    /// The history file from which a report can be made again. Without one, a report keeps all events.
    #[doc(hidden)]
    pub path: Option<PathBuf>,
    /// The zero of its scenario's clock.
    #[doc(hidden)]
    pub zero: Zero,
    /// What the reader of a report should know besides the verdict.
    pub warning: Option<String>,
}

/// What the first warning of an inconclusive run or history starts with.
pub(crate) const INCONCLUSIVE: &str = "inconclusive";

impl Observed {
    fn of(RunSelector { what, from, private_key, .. }: &RunSelector) -> Result<Observed, UsageError> {
        if from.is_some() || private_key.is_some() {
            return Err(UsageError(format!("{}: a history takes neither --reseed nor --private-key", what.display())));
        }
        History::read(what).map(|history| Observed::of_history(what.display().to_string(), history))
    }

    /// Returns the events of a client history up to its violation.
    pub fn of_history(title: String, mut history: History) -> Observed {
        history.lines.truncate(history.proof_length());
        let History { lines, ending, checked, zero } = history;
        let inconclusive = checked.detail.filter(|_| ending.is_none()).map(|why| format!("{INCONCLUSIVE}: {why}"));
        let warning = inconclusive.or(checked.by_key.map(|why| format!("checked key by key, because {why}")));
        let finding = ending.as_ref().map(|_| checked.finding);
        Observed { title, lines, ending, finding, warning, zero, ..Observed::default() }
    }
}

impl Simulated {
    /// Loads the run from a failure file or from `SCENARIO:SEED`. If `--reseed` is a range, its first seed is used.
    ///
    /// # Errors
    /// Fails if the file, scenario or seed is invalid, if `--from` is after the end of the run, or if a private key is
    /// given.
    pub fn of(RunSelector { what, from, reseed, private_key, .. }: &RunSelector) -> Result<Simulated, UsageError> {
        if private_key.is_some() {
            return Err(UsageError(format!(
                "--private-key applies only to recordings, and {} is not a directory",
                what.display()
            )));
        }
        let turn = from.zip(*reseed).map(|(ms, all)| Turn { at: ms.saturating_mul(MS), weather: all.start });
        let mut run = match named_seed(what)? {
            Some((scenario, seed)) => {
                let source = catalogue::one(scenario).inspect(catalogue::warn_about)?;
                Simulated { source, seed, options: RunOptions::default(), warning: None }
            }
            None => {
                let recorded = Recorded::read(what)?;
                let other = other_build(&recorded.failure).filter(|_| matches!(recorded.replay(), Replayed::Parted(_)));
                let warning = other.map(|other| format!("the replay diverges from {}: {other}", what.display()));
                Simulated { options: recorded.options(), source: recorded.source, seed: recorded.failure.seed, warning }
            }
        };
        if let Some(from_ms) = *from {
            let so_far = RunOptions { until: turn.map(|turn| turn.at), ..run.options.clone() };
            let end_ms = runner::simulate(&run.source, run.seed, &so_far).sim_ms;
            if from_ms > end_ms {
                let [from, end] = [from_ms, end_ms].map(|ms| run.zero().time(ms.saturating_mul(MS)));
                return Err(UsageError(format!("cannot reseed at {from}, which is after the end of the run at {end}")));
            }
        }
        run.options.turn = turn;
        Ok(run)
    }

    /// Returns the zero of its scenario's clock.
    pub fn zero(&self) -> Zero {
        Plan::zero_of(&self.source.scenario, self.seed)
    }

    /// Returns whether the shrinker has written its scenario.
    pub(crate) fn is_shrunk(&self) -> bool {
        self.source.scenario.only.is_some() || self.source.toml.starts_with(SHRUNK_HEADING)
    }

    /// Simulates the run with `options` and returns its violation, or `None` if it passes.
    pub fn ending(&self, options: &RunOptions) -> Option<Ending> {
        runner::ending_of(&runner::simulate(&self.source, self.seed, options))
    }
}

impl Origin {
    /// Loads the run that the command line selects, and prints its [`Origin::warning`], if any, to stderr.
    ///
    /// # Errors
    /// Fails if the run cannot be loaded, or if `--reseed` names more than one seed.
    pub fn of(selector: &RunSelector) -> Result<Origin, UsageError> {
        match selector.reseed {
            _ if selector.what.is_dir() => Flight::of(selector).map(Origin::Flight),
            _ if history::is_history(&selector.what) => Observed::of(selector).map(|run| Origin::Observed(run.into())),
            Some(all) if all.end - all.start > 1 => {
                Err(UsageError("--reseed: only `run` accepts a range of seeds".into()))
            }
            _ => Simulated::of(selector).map(|run| Origin::Simulated(Box::new(run))),
        }
        .inspect(|origin| warn(origin.warning()))
    }

    /// Returns a warning if the replay may differ from the original run, for example because another build made it.
    pub fn warning(&self) -> Option<String> {
        match self {
            Origin::Simulated(run) => run.warning.clone(),
            Origin::Flight(flight) => flight.warning(),
            Origin::Observed(run) => run.warning.clone(),
        }
    }

    /// Returns the zero of the clock that its times are shown on.
    pub fn zero(&self) -> Zero {
        match self {
            Origin::Simulated(run) => run.zero(),
            Origin::Flight(_) => Zero::default(),
            Origin::Observed(run) => run.zero,
        }
    }

    /// Returns an empty table for the short names of its IDs.
    pub(crate) fn short_ids(&self) -> ShortIds {
        ShortIds::new(matches!(self, Origin::Simulated(_)))
    }

    /// Returns a title for display: the scenario and seed, or the recorded members and the start time.
    pub fn title(&self) -> String {
        match self {
            Origin::Simulated(run) => {
                let reseeded = |turn: Turn| format!(", reseeded with {} at {}", turn.weather, run.zero().time(turn.at));
                let turn = run.options.turn.map(reseeded);
                format!("{} (seed {}{})", run.source.scenario.name, run.seed, turn.unwrap_or_default())
            }
            Origin::Flight(flight) => flight.title(),
            Origin::Observed(run) => run.title.clone(),
        }
    }

    /// Formats the run's verdict for display: the violation, or a statement that there was none.
    pub fn said(&self, ending: Option<&Ending>) -> String {
        match (ending, self) {
            (Some(ending), _) => runner::describe_from(self.zero(), ending),
            (None, _) if self.warning().is_some_and(|it| it.starts_with(INCONCLUSIVE)) => INCONCLUSIVE.into(),
            (None, Origin::Simulated(_) | Origin::Observed(_)) => "all invariants held".into(),
            (None, Origin::Flight(_)) => "no member panicked or halted".into(),
        }
    }

    /// Replays the run, and passes every event before `window.end` (in nanoseconds) to `sink`. Only the events inside
    /// `window` get a text description. Returns the run's violation, if any.
    ///
    /// # Errors
    /// Fails if a recording is unreadable or diverges before the end of the window.
    pub fn play(&self, window: Range<u64>, sink: &mut dyn FnMut(&TraceLine)) -> Result<Option<Ending>, UsageError> {
        let options = |base: &RunOptions| RunOptions { worded: Some(window.clone()), ..base.clone() };
        Ok(self.play_with(window.clone(), &options, sink)?.ending)
    }

    /// Like [`Origin::play`]. `options` derives the options of a simulated run from its own.
    pub(crate) fn play_with(
        &self,
        window: Range<u64>,
        options: &dyn Fn(&RunOptions) -> RunOptions,
        sink: &mut dyn FnMut(&TraceLine),
    ) -> Result<Played, UsageError> {
        let run = match self {
            Origin::Simulated(run) => run,
            Origin::Flight(flight) => {
                return Ok(Played { ending: flight.play(&window, sink)?, ..Played::default() });
            }
            Origin::Observed(run) => {
                run.lines.iter().take_while(|line| line.at < window.end).for_each(sink);
                return Ok(Played {
                    ending: run.ending.clone(),
                    finding: run.finding.clone(),
                    impact: run.impact.clone(),
                    warnings: Vec::new(),
                });
            }
        };
        let mut sink = |line: &TraceLine| {
            if line.at < window.end {
                sink(line)
            }
        };
        let report = runner::simulate_traced(&run.source, run.seed, &options(&run.options), &mut sink);
        let finding = report.verdict.violation().map(|violation| violation.finding.clone());
        let inconclusive = report.why_inconclusive().map(|why| format!("{INCONCLUSIVE}: {why}"));
        let not_tested = report.not_tested();
        let others = report.warnings.iter().filter(|what| !not_tested.contains(what)).cloned();
        let gaps = not_tested.iter().map(|what| format!("not tested: {what}"));
        let warnings = inconclusive.into_iter().chain(gaps).chain(others).collect();
        Ok(Played { ending: runner::ending_of(&report), finding, warnings, impact: Some(report.impact) })
    }
}

/// Returns the zero of the run that this argument names, without replaying it.
pub(crate) fn zero_of(what: &Path) -> Result<Zero, UsageError> {
    match what {
        _ if what.is_dir() => Ok(Zero::default()),
        _ if history::is_history(what) => history::zero_of(what),
        _ => match named_seed(what)? {
            Some((scenario, seed)) => Ok(Plan::zero_of(&catalogue::one(scenario)?.scenario, seed)),
            None => Recorded::read(what).map(|recorded| recorded.zero()),
        },
    }
}

/// Splits an argument of the form `SCENARIO:SEED`, unless a file has that name.
fn named_seed(what: &Path) -> Result<Option<(&str, u64)>, UsageError> {
    match what.to_str().and_then(|it| it.rsplit_once(':')) {
        Some((scenario, seed)) if !what.exists() => {
            let seed = parse_seed(seed).map_err(|why| UsageError(format!("'{}': {why}", what.display())))?;
            Ok(Some((scenario, seed)))
        }
        _ => Ok(None),
    }
}

/// The result of a replay.
#[derive(Default)]
pub(crate) struct Played {
    /// How a simulated run has differed from its scenario.
    pub warnings: Vec<String>,
    pub ending: Option<Ending>,
    pub finding: Option<Finding>,
    /// The impact, if the run has a plan to measure it by.
    pub impact: Option<Impact>,
}

/// Prints the warning, if there is one, to stderr.
pub fn warn(warning: Option<String>) {
    if let Some(warning) = warning {
        let _ = writeln!(std::io::stderr(), "warning: {warning}");
    }
}

/// Converts an inclusive range of milliseconds to a half-open range of nanoseconds.
pub(crate) fn window(from_ms: Option<u64>, to_ms: Option<u64>) -> Range<u64> {
    from_ms.unwrap_or(0).saturating_mul(MS)..to_ms.map_or(u64::MAX, |ms| ms.saturating_add(1).saturating_mul(MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_and_a_seed_are_enough() {
        let of =
            |what: &str| Origin::of(&RunSelector { what: what.into(), ..RunSelector::default() }).map(|it| it.title());
        assert_eq!(of("calm:12").as_deref(), Ok("calm (seed 12)"));
        assert!(of("calm:x").expect_err("x is no seed").0.contains("a seed is a number"));
        assert!(of("no-such:1").expect_err("there is none").0.starts_with("no scenario 'no-such'"));
    }
}
