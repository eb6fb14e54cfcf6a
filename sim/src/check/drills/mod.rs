//! The `drills` checker: limits and schedules hold exactly, and damaged files are never ignored.
//!
//! Faults blur when a check is due and which write reaches a limit, and members never diverge in a run. So each drill
//! exercises one feature on a small cluster of its own, without delays or other load. The seed decides its sizes.
//!
//! A drill does not depend on what happens in the run, so only a scenario with `drills = true` has this checker. Every
//! seed of it runs every drill.

/// Fails the drill unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($text:tt)+) => {
        if !$holds {
            return Err(format!($($text)+));
        }
    };
}

/// Sends a request that must succeed, and evaluates to its response.
macro_rules! call {
    ($cluster:expr, $place:expr, $Call:ident($request:expr)) => {
        match $cluster.succeed($place, Request::$Call($request))? {
            Response::$Call(response) => response,
            _ => return Err(concat!(stringify!($Call), " gets the response of another call").into()),
        }
    };
}

mod checked_cluster;
mod compaction;
mod corruption;
mod damage;
#[cfg(test)]
mod digests;
mod falsifier;
mod leases;
mod limits;
mod live_copy;
mod maintenance;
mod memory;
mod slices;
mod start;
mod streams;
mod tokens;
mod validation;
mod versions;
mod wal;

use std::panic::catch_unwind;
use std::rc::Rc;

pub use self::falsifier::{DrillObservation, Falsifier};
use super::{Checker, Interest, Violation};
use crate::describe;
use crate::history::Nanos;
use crate::observe::{IoEvent, Observation, Observed};
use crate::prng::nth;

/// The checker's name.
pub const NAME: &str = "drills";

/// Lists the member IDs of alarms.
fn alarmed(ids: &[u64]) -> String {
    let names: Vec<_> = ids.iter().map(|id| format!("member {id}")).collect();
    if names.is_empty() { "no member".into() } else { names.join(" and ") }
}

/// Runs a drill with the sizes that `draw` decides, and returns what went wrong.
type Drill = fn(draw: u64, &Falsifier) -> Result<(), String>;

const DRILLS: [(&str, Drill); 30] = [
    ("corruption check", corruption::drill),
    ("quota", limits::quota),
    ("scan limit", limits::scans),
    ("auto-compaction", compaction::automatic),
    ("compaction", compaction::physical),
    ("memory alarm", memory::alarm),
    ("restart", memory::restart),
    ("damage", damage::drill),
    ("validation", validation::drill),
    ("slices", slices::drill),
    ("tokens", tokens::drill),
    ("versions", versions::drill),
    ("response", slices::response),
    ("renewal", corruption::renewal),
    ("live copy", live_copy::drill),
    ("maintenance", maintenance::calls),
    ("leadership transfer", maintenance::transfer),
    ("strict check", maintenance::strict_check),
    ("old version", versions::users),
    ("lease time", leases::time),
    ("expiry rate", leases::expiry_rate),
    ("range stream", streams::chunks),
    ("watch creation", streams::rejected_watchers),
    ("compared values", limits::compared_values),
    ("WAL format", wal::format),
    ("WAL ordering", wal::ordering),
    ("disk reserve", wal::reserve),
    ("last copy", damage::last_copy),
    ("histories", corruption::histories),
    ("start", start::drill),
];

/// Runs `drills` in order, and returns the name and the error of the first that fails or panics.
fn run(drills: &[(&str, Drill)], seed: u64) -> Result<(), String> {
    (0..).zip(drills).try_for_each(|(number, (name, drill))| {
        catch_unwind(|| drill(nth(seed, number), &(Rc::new(|_: DrillObservation<'_>| {}) as Falsifier)))
            .unwrap_or_else(|why| Err(format!("panic: {}", describe::panic(&*why))))
            .map_err(|why| format!("{name} drill: {why}"))
    })
}

/// Runs the drill `name` on the observations that `falsifier` leaves it.
///
/// # Errors
/// Returns what the drill objects to.
///
/// # Panics
/// Panics if there is no such drill, or if the drill panics.
pub fn run_falsified(name: &str, seed: u64, falsifier: &Falsifier) -> Result<(), String> {
    let (_, drill) = DRILLS.iter().find(|(known, _)| *known == name).expect("the drill exists");
    drill(nth(seed, 0), falsifier)
}

/// Runs all drills at the end of a simulated run. It does nothing without [`IoEvent`]s.
#[derive(Debug, Default)]
pub struct Drills {
    /// The seed of the member that started first, which is derived from the seed of the run.
    seed: Option<u64>,
}

impl Checker for Drills {
    fn name(&self) -> &'static str {
        NAME
    }

    fn interest(&self) -> Interest {
        Interest::WALS
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        if let Observation::Io { event: IoEvent::Recovered(config), .. } = seen.what {
            self.seed.get_or_insert(config.seed);
        }
        Ok(())
    }

    fn finish(&mut self, at: Nanos) -> Result<(), Violation> {
        self.seed.map_or(Ok(()), |seed| run(&DRILLS, seed)).map_err(|detail| Violation::safety(NAME, at, detail))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check;
    use crate::plan::Plan;
    use crate::run::{RunOptions, check_config};
    use crate::scenario::Scenario;

    #[test]
    fn the_core_passes_every_drill() {
        for seed in 0..detcd_core::testing::sized(4, 20) {
            assert_eq!(run(&DRILLS, seed), Ok(()), "seed {seed}");
        }
    }

    #[test]
    fn a_failure_says_which_drill_failed_and_how() {
        let passes: (&str, Drill) = ("first", |_, _| Ok(()));
        let failed = run(&[passes, ("second", |_, _| Err("a put fails".into()))], 0);
        assert_eq!(failed, Err("second drill: a put fails".into()));
        let panicked = run(&[passes, ("second", |_, _| panic!("no leader"))], 0).unwrap_err();
        assert!(panicked.starts_with("second drill: panic: ") && panicked.contains("no leader"), "{panicked}");
    }

    #[test]
    fn only_a_scenario_without_faults_that_asks_for_the_drills_has_them() {
        let has_drills = |fields: &str| {
            let scenario = Scenario::parse("", &format!("name = \"a\"\nwhy = \"b\"\nnodes = 1\n{fields}")).ok()?;
            let config = check_config(&Plan::draw(&scenario, 0, &RunOptions::default()));
            Some(check::all(&config).iter().any(|checker| checker.name() == NAME))
        };
        assert_eq!(["", "swarm = true", "drills = true"].map(has_drills), [Some(false), Some(false), Some(true)]);
        for other in ["swarm = true", "faults = []", "[server.operator]"] {
            assert!(has_drills(other).is_some(), "{other}");
            assert_eq!(has_drills(&format!("drills = true\n{other}")), None, "{other}");
        }
    }
}
