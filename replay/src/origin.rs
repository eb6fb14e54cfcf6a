//! Where the events of a run come from: the simulator, or recordings of real members.

use std::io::Write as _;
use std::ops::Range;

use detcd_scenarios::catalogue::{self, Source};
use detcd_scenarios::failure::Ending;
use detcd_scenarios::seeds::parse_seed;
use detcd_scenarios::trial;
use detcd_scenarios::usage::UsageError;
use detcd_sim::report::TraceLine;
use detcd_sim::run::{RunOptions, Turn};

use crate::args::Which;
use crate::flight::Flight;
use crate::replay::{Recorded, Replayed, other_build};

/// Nanoseconds.
pub(crate) const MS: u64 = 1_000_000;

/// A simulated run.
#[derive(Clone, Debug)]
pub struct Simulated {
    /// Its scenario.
    pub source: Source,
    /// Its seed.
    pub seed: u64,
    /// What is different from a plain run.
    pub options: RunOptions,
    /// Why it is not the run that its file means, if so.
    pub warning: Option<String>,
}

/// A run that can be played.
pub enum Origin {
    /// By the simulator.
    Simulated(Box<Simulated>),
    /// From recordings.
    Flight(Flight),
}

impl Simulated {
    /// Of a failure file, or SCENARIO:SEED; in the first weather that is named.
    ///
    /// # Errors
    /// One line that says what is wrong.
    pub fn of(Which { what, from, weather, private_key }: &Which) -> Result<Simulated, UsageError> {
        if private_key.is_some() {
            return Err(UsageError(format!("--private-key is for a recording, and {} is no folder", what.display())));
        }
        let turn = from.zip(*weather).map(|(ms, all)| Turn { at: ms.saturating_mul(MS), weather: all.start });
        let mut run = match what.to_str().filter(|_| !what.exists()).and_then(|it| it.rsplit_once(':')) {
            Some((scenario, seed)) => {
                let seed = parse_seed(seed).map_err(|why| UsageError(format!("'{}': {why}", what.display())))?;
                Simulated { source: catalogue::one(scenario)?, seed, options: RunOptions::default(), warning: None }
            }
            None => {
                let recorded = Recorded::read(what)?;
                let other = other_build(&recorded.failure).filter(|_| matches!(recorded.replay(), Replayed::Parted(_)));
                let warning = other.map(|other| format!("this is not the run of {}: {other}", what.display()));
                Simulated { options: recorded.options(), source: recorded.source, seed: recorded.failure.seed, warning }
            }
        };
        if let Some(from_ms) = *from {
            let so_far = RunOptions { until: turn.map(|turn| turn.at), ..run.options.clone() };
            let end_ms = trial::play(&run.source, run.seed, &so_far).sim_ms;
            if from_ms > end_ms {
                return Err(UsageError(format!("--from {from_ms}: the run ends at {end_ms} ms")));
            }
        }
        run.options.turn = turn;
        Ok(run)
    }

    /// How it ends with these options, if badly.
    pub fn ending(&self, options: &RunOptions) -> Option<Ending> {
        trial::ending_of(&trial::play(&self.source, self.seed, options))
    }
}

impl Origin {
    /// The run that a command line names. Its [`Origin::warning`] goes to stderr.
    ///
    /// # Errors
    /// One line that says what is wrong.
    pub fn of(which: &Which) -> Result<Origin, UsageError> {
        match which.weather {
            _ if which.what.is_dir() => Flight::of(which).map(Origin::Flight),
            Some(all) if all.end - all.start > 1 => Err(UsageError("--weather: only `run` takes more than one".into())),
            _ => Simulated::of(which).map(|run| Origin::Simulated(Box::new(run))),
        }
        .inspect(|origin| warn(origin.warning()))
    }

    /// Why what is shown may not be what happened, if so.
    pub fn warning(&self) -> Option<String> {
        match self {
            Origin::Simulated(run) => run.warning.clone(),
            Origin::Flight(flight) => flight.warning(),
        }
    }

    /// What people call it.
    pub fn title(&self) -> String {
        match self {
            Origin::Simulated(run) => {
                let turn = run.options.turn.map(|turn| format!(", weather {} from {} ms", turn.weather, turn.at / MS));
                format!("{} (seed {}{})", run.source.scenario.name, run.seed, turn.unwrap_or_default())
            }
            Origin::Flight(flight) => flight.title(),
        }
    }

    /// An ending as people read it, also if there is none.
    pub fn said(&self, ending: Option<&Ending>) -> String {
        match (ending, self) {
            (Some(ending), _) => trial::said(ending),
            (None, Origin::Simulated(_)) => "every promise was kept".into(),
            (None, Origin::Flight(_)) => "no member panicked or halted".into(),
        }
    }

    /// Gives `sink` each event before the end of a window of time, with a text if it is in the window; how the run
    /// ends, if badly.
    ///
    /// # Errors
    /// A recording cannot be played so far.
    pub fn play(&self, window: Range<u64>, sink: &mut dyn FnMut(&TraceLine)) -> Result<Option<Ending>, UsageError> {
        let run = match self {
            Origin::Simulated(run) => run,
            Origin::Flight(flight) => return flight.play(&window, sink),
        };
        let options = RunOptions { worded: Some(window.clone()), ..run.options.clone() };
        let mut sink = |line: &TraceLine| {
            if line.at < window.end {
                sink(line)
            }
        };
        Ok(trial::ending_of(&trial::play_traced(&run.source, run.seed, &options, &mut sink)))
    }
}

/// Tells a warning, if there is one.
pub fn warn(warning: Option<String>) {
    if let Some(warning) = warning {
        let _ = writeln!(std::io::stderr(), "warning: {warning}");
    }
}

/// From the beginning of one millisecond to the end of another, in nanoseconds.
pub(crate) fn window(from_ms: Option<u64>, to_ms: Option<u64>) -> Range<u64> {
    from_ms.unwrap_or(0).saturating_mul(MS)..to_ms.map_or(u64::MAX, |ms| ms.saturating_add(1).saturating_mul(MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_and_a_seed_are_enough() {
        let of = |what: &str| Origin::of(&Which { what: what.into(), ..Which::default() }).map(|it| it.title());
        assert_eq!(of("calm:12").as_deref(), Ok("calm (seed 12)"));
        assert!(of("calm:x").expect_err("x is no seed").0.contains("a seed is a number"));
        assert!(of("no-such:1").expect_err("there is none").0.starts_with("no scenario 'no-such'"));
    }
}
