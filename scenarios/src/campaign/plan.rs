//! Orders the runs of a campaign and executes them in parallel. The set of runs and the order of their results do not
//! depend on the number of threads; only the number of runs that fit into a time limit does.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::campaign::seeds::{Seeds, Shard};
use crate::interrupt;

/// The ordered list of runs in a campaign: every scenario on the first seed, then every scenario on the next seed.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The number of scenarios.
    pub scenarios: usize,
    /// The seeds to run.
    pub seeds: Seeds,
    /// The shard of those seeds that this process runs.
    pub shard: Shard,
    /// The wall-clock time after which no further run is started.
    pub for_time: Option<Duration>,
    /// The number of runs that execute in parallel.
    pub jobs: usize,
    /// The index of the first run to execute. Runs before it were completed before the campaign was resumed.
    pub begin: u64,
}

impl Plan {
    /// Returns the total number of runs, or `None` if the seeds are unbounded.
    pub fn runs(&self) -> Option<u64> {
        self.seeds.count(self.shard).map(|seeds| seeds.saturating_mul(self.scenarios as u64))
    }

    /// Returns the scenario index and the seed of the run at `index`, counted from 0.
    fn at(&self, index: u64) -> Option<(usize, u64)> {
        let scenarios = self.scenarios as u64;
        let seed = self.seeds.at(index / scenarios, self.shard)?;
        Some(((index % scenarios) as usize, seed))
    }

    /// Calls `run(scenario, seed)` for each run, on `jobs` threads. Passes the results to `report` on the calling
    /// thread, in plan order. Stops starting runs when the time limit is reached or Ctrl-C is pressed.
    pub fn execute<T: Send>(&self, run: impl Fn(usize, u64) -> T + Sync, mut report: impl FnMut(T)) {
        assert!(self.scenarios > 0, "a plan has a scenario");
        let began = Instant::now();
        let next = AtomicU64::new(self.begin);
        let (sender, results) = mpsc::channel();
        let work = |sender: mpsc::Sender<(u64, T)>| {
            while self.for_time.is_none_or(|time| began.elapsed() < time) && !interrupt::is_requested() {
                let index = next.fetch_add(1, Ordering::Relaxed);
                let Some((scenario, seed)) = self.at(index) else { break };
                let result = run(scenario, seed);
                if sender.send((index, result)).is_err() {
                    break;
                }
            }
        };
        thread::scope(|scope| {
            for job in 0..self.jobs {
                let (sender, work) = (sender.clone(), &work);
                let thread = thread::Builder::new().name(format!("run-{job}"));
                thread.spawn_scoped(scope, move || work(sender)).expect("the system starts a thread");
            }
            drop(sender);
            report_in_order(self.begin, results, &mut report);
        });
    }
}

fn report_in_order<T>(mut due: u64, results: mpsc::Receiver<(u64, T)>, report: &mut impl FnMut(T)) {
    let mut pending = BTreeMap::new();
    for (index, result) in results {
        pending.insert(index, result);
        while let Some(result) = pending.remove(&due) {
            report(result);
            due += 1;
        }
    }
    assert!(pending.is_empty(), "every place that was taken was run");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::campaign::seeds::SeedRange;

    fn reported(jobs: usize, shard: Shard) -> Vec<(usize, u64)> {
        let seeds = Seeds::Range(SeedRange { start: 3, end: 20 });
        let plan = Plan { scenarios: 3, seeds, shard, for_time: Some(Duration::from_hours(1)), jobs, begin: 0 };
        let mut reported = Vec::new();
        let run = |scenario, seed| {
            // Earlier runs take longer, so that results arrive out of order.
            thread::sleep(Duration::from_micros(2_000 - 100 * seed));
            (scenario, seed)
        };
        plan.execute(run, |run| reported.push(run));
        assert_eq!(reported.len() as u64, plan.runs().expect("a range has an end"));
        reported
    }

    #[test]
    fn the_results_do_not_depend_on_the_number_of_jobs() {
        let alone = reported(1, Shard::WHOLE);
        assert_eq!(alone.len(), 51);
        assert_eq!(alone[..4], [(0, 3), (1, 3), (2, 3), (0, 4)]);
        assert_eq!(reported(7, Shard::WHOLE), alone);
    }

    #[test]
    fn shards_cut_the_seeds_without_gap_or_overlap() {
        let mut parts: Vec<_> = (0..4).flat_map(|remainder| reported(2, Shard { remainder, parts: 4 })).collect();
        parts.sort_by_key(|(scenario, seed)| (*seed, *scenario));
        assert_eq!(parts, reported(1, Shard::WHOLE));
    }

    #[test]
    fn a_later_session_resumes_where_the_last_one_ended() {
        let seeds = Seeds::Range(SeedRange { start: 3, end: 20 });
        let plan = Plan { scenarios: 3, seeds, shard: Shard::WHOLE, for_time: None, jobs: 3, begin: 40 };
        let mut rest = Vec::new();
        plan.execute(|scenario, seed| (scenario, seed), |run| rest.push(run));
        assert_eq!(rest, reported(1, Shard::WHOLE)[40..]);
    }

    #[test]
    fn no_run_starts_after_the_time_is_over() {
        let plan = Plan {
            scenarios: 1,
            seeds: Seeds::From(0),
            shard: Shard::WHOLE,
            for_time: Some(Duration::from_millis(30)),
            jobs: 2,
            begin: 0,
        };
        let mut runs = 0;
        plan.execute(|_, _| thread::sleep(Duration::from_millis(1)), |()| runs += 1);
        assert!(runs <= 60, "{runs} runs of a millisecond on two threads in 30 ms");
    }
}
