//! `detcd-replay run --branch-at TIME --reseed A..B`: reruns a simulation with different randomness after a given
//! time, and counts the failures. This shows whether the failure was already inevitable at that time.

use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use detcd_scenarios::campaign::runner;
use detcd_scenarios::failure::Ending;
use detcd_scenarios::usage::UsageError;
use detcd_sim::run::{RunOptions, Turn};
use detcd_sim::sorted::SortedMap;

use crate::args::RunSelector;
use crate::origin::{Simulated, warn};

/// How often the wait for a run checks the time limit and Ctrl-C.
const POLL: Duration = Duration::from_millis(50);

/// Runs the simulation once for each `--reseed` seed, in parallel, and prints the number of failures and the first
/// failure for each checker. Without `--reseed`, runs it once and prints the verdict. Returns the exit status of the
/// most severe verdict.
///
/// # Errors
/// Fails if the run cannot be loaded, or ends before `--from`.
pub fn run(selector: &RunSelector, print: fn(&str)) -> Result<u8, UsageError> {
    let run = Simulated::of(selector)?;
    warn(run.warning.clone());
    let zero = run.zero();
    let describe = |ending: &Ending| runner::describe_from(zero, ending);
    let Some((seeds, turn)) = selector.reseed.zip(run.options.turn) else {
        let ending = run.ending(&run.options);
        print(&ending.as_ref().map_or("all invariants held".into(), describe));
        return Ok(ending.map_or(0, |ending| ending.kind.exit_status()));
    };
    let failed = failures(&run, turn.at, seeds.start..seeds.end, &|| false).expect("there is no time limit");
    print(&format!("{} of {} runs reseeded at {} fail", failed.len(), seeds.end - seeds.start, zero.time(turn.at)));
    let firsts: SortedMap<_, _> = failed.iter().rev().map(|(seed, it)| (&it.checker, (seed, it))).collect();
    firsts.values().for_each(|(seed, ending)| print(&format!("  --reseed {seed}: {}", describe(ending))));
    if let Some(seed) = (seeds.start..seeds.end).find(|seed| !failed.contains_key(seed)) {
        print(&format!("  --reseed {seed}: all invariants held"));
    }
    Ok(failed.values().map(|ending| ending.kind).max().unwrap_or_default().exit_status())
}

/// Reseeds the run at the time `at` with each of `seeds`, in parallel. Returns the violations by seed, or `None` as
/// soon as `is_over`. The threads are detached, because a bug may make a run go on for ever.
pub(crate) fn failures(
    run: &Simulated,
    at: u64,
    seeds: Range<u64>,
    is_over: &dyn Fn() -> bool,
) -> Option<SortedMap<u64, Ending>> {
    let jobs = detcd_scenarios::jobs::default_jobs();
    let (sender, endings) = mpsc::channel();
    for job in (0..jobs).take_while(|_| !is_over()) {
        let (run, sender, mut seeds) = (run.clone(), sender.clone(), seeds.clone().skip(job).step_by(jobs));
        let ending =
            move |seed| run.ending(&RunOptions { turn: Some(Turn { at, weather: seed }), ..run.options.clone() });
        std::thread::spawn(move || seeds.try_for_each(|seed| sender.send((seed, ending(seed))).ok()));
    }
    drop(sender);
    let mut failed = SortedMap::new();
    let mut left = seeds.end - seeds.start;
    while left > 0 && !is_over() {
        match endings.recv_timeout(POLL) {
            Ok((seed, ending)) => {
                failed.extend(ending.map(|ending| (seed, ending)));
                left -= 1;
            }
            Err(error) => assert_eq!(error, RecvTimeoutError::Timeout, "a panic is a verdict"),
        }
    }
    (left == 0).then_some(failed)
}
