//! `detcd-replay run --from MS --reseed A..B`: reruns a simulation with different randomness after a given time, and
//! counts the failures. This shows whether the failure was already inevitable at that time.

use std::collections::BTreeMap;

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
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    let ending = |weather| run.ending(&RunOptions { turn: Some(Turn { weather, ..turn }), ..run.options.clone() });
    let part = |job| (seeds.start..seeds.end).skip(job).step_by(jobs).filter_map(|it| Some((it, ending(it)?)));
    let failed: BTreeMap<_, _> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|job| scope.spawn(move || part(job).collect::<Vec<_>>())).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("a panic is a verdict")).collect()
    });
    print(&format!("{} of {} runs reseeded at {from_ms} ms fail", failed.len(), seeds.end - seeds.start));
    let firsts: BTreeMap<_, _> = failed.iter().rev().map(|(weather, it)| (&it.checker, (weather, it))).collect();
    firsts.values().for_each(|(weather, ending)| print(&format!("  --reseed {weather}: {}", trial::said(ending))));
    if let Some(weather) = (seeds.start..seeds.end).find(|weather| !failed.contains_key(weather)) {
        print(&format!("  --reseed {weather}: all invariants held"));
    }
    Ok(failed.values().map(|ending| ending.kind).max().unwrap_or_default().exit_status())
}
