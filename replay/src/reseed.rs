//! `detcd-replay run --from MS --reseed A..B`: reruns a simulation with different randomness after a given time, and
//! counts the failures. This shows whether the failure was already inevitable at that time.

use std::collections::BTreeMap;
use std::ops::Range;

use detcd_scenarios::failure::Ending;
use detcd_scenarios::trial;
use detcd_scenarios::usage::UsageError;
use detcd_sim::run::{RunOptions, Turn};

use crate::args::RunSelector;
use crate::origin::{Simulated, warn};

/// Runs the simulation once for each `--reseed` seed, on all CPUs, and prints the number of failures and the first
/// failure for each checker. Without `--reseed`, runs it once and prints the verdict. Returns the exit status of the
/// most severe verdict.
///
/// # Errors
/// Fails if the run cannot be loaded, or ends before `--from`.
pub fn run(selector: &RunSelector, print: fn(&str)) -> Result<u8, UsageError> {
    let run = Simulated::of(selector)?;
    warn(run.warning.clone());
    let Some(((from_ms, seeds), turn)) = selector.from.zip(selector.weather).zip(run.options.turn) else {
        let ending = run.ending(&run.options);
        print(&ending.as_ref().map_or("all invariants held".into(), trial::said));
        return Ok(ending.map_or(0, |ending| ending.kind.exit_status()));
    };
    let failed = failures(&run, turn.at, seeds.start..seeds.end, &|| false);
    print(&format!("{} of {} runs reseeded at {from_ms} ms fail", failed.len(), seeds.end - seeds.start));
    let firsts: BTreeMap<_, _> = failed.iter().rev().map(|(weather, it)| (&it.checker, (weather, it))).collect();
    firsts.values().for_each(|(weather, ending)| print(&format!("  --reseed {weather}: {}", trial::said(ending))));
    if let Some(weather) = (seeds.start..seeds.end).find(|weather| !failed.contains_key(weather)) {
        print(&format!("  --reseed {weather}: all invariants held"));
    }
    Ok(failed.values().map(|ending| ending.kind).max().unwrap_or_default().exit_status())
}

/// Reseeds the run at the time `at` with each of `seeds`, on all CPUs, until `is_over`. Returns the violations by seed.
pub(crate) fn failures(
    run: &Simulated,
    at: u64,
    seeds: Range<u64>,
    is_over: &(dyn Fn() -> bool + Sync),
) -> BTreeMap<u64, Ending> {
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    let ending = |weather| run.ending(&RunOptions { turn: Some(Turn { at, weather }), ..run.options.clone() });
    let part = |job| {
        let seeds = seeds.clone().skip(job).step_by(jobs).take_while(|_| !is_over());
        seeds.filter_map(|it| Some((it, ending(it)?))).collect::<Vec<_>>()
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|job| scope.spawn(move || part(job))).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("a panic is a verdict")).collect()
    })
}
