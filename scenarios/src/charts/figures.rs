//! The figures by which runs are compared.

use std::collections::BTreeMap;

use detcd_sim::impact::{Impact, Percentiles, thousandths};

/// A figure of a run: its key in JSON, its title, and its value in thousandths, from the impact and the leader changes.
type Figure = (&'static str, &'static str, fn(&Impact, u64) -> u64);

pub(crate) const FIGURES: [Figure; 9] = [
    ("write_outage_ms", "write outage, ms", |it, _| 1_000 * it.write_outage_ms),
    ("leader_changes", "leader changes", |_, leader_changes| 1_000 * leader_changes),
    ("errors", "errors", |it, _| 1_000 * it.errors()),
    ("write_p50_ms", "write latency p50, ms", |it, _| it.write_latency_us.p50),
    ("write_p99_ms", "write latency p99, ms", |it, _| it.write_latency_us.p99),
    ("read_p99_ms", "read latency p99, ms", |it, _| it.read_latency_us.p99),
    ("read_outage_ms", "read outage, ms", |it, _| 1_000 * it.read_outage_ms),
    ("watch_lag_p99_ms", "watch lag p99, ms", |it, _| it.watch_lag_us.p99),
    ("leases_lost", "leases lost", |it, _| 1_000 * it.leases_lost),
];

/// The figures that are repeated for each region.
const REGIONAL: [&str; 3] = ["write_outage_ms", "errors", "write_p50_ms"];

/// What [`Runs::cell`] has.
pub(crate) const STATISTICS: &str = "median/90th percentile";

/// The figures of each of several runs.
#[derive(Default)]
pub(crate) struct Runs {
    all: Vec<[u64; FIGURES.len()]>,
    /// The same for the clients of each region.
    pub regions: BTreeMap<String, Runs>,
}

impl Runs {
    pub fn add(&mut self, impact: &Impact, leader_changes: u64) {
        self.all.push(FIGURES.map(|(.., of)| of(impact, leader_changes)));
        for (name, region) in &impact.regions {
            self.regions.entry(name.clone()).or_default().add(region, leader_changes);
        }
    }

    /// Returns the regions for which a table repeats the figure at `index`.
    pub fn regions_of(&self, index: usize) -> impl Iterator<Item = (&String, &Runs)> {
        let is_repeated = self.regions.len() > 1 && REGIONAL.contains(&FIGURES[index].0);
        self.regions.iter().take(if is_repeated { usize::MAX } else { 0 })
    }

    /// Formats the statistics of the figure at `index`.
    pub fn cell(&self, index: usize) -> String {
        let all = self.percentiles(index);
        if self.all.is_empty() { "-".into() } else { format!("{}/{}", thousandths(all.p50), thousandths(all.p90)) }
    }

    fn percentiles(&self, index: usize) -> Percentiles {
        Percentiles::of(self.all.iter().map(|run| run[index]).collect())
    }

    /// Returns at most `count` values of the figure at `index`, at even ranks from the lowest to the highest.
    pub fn quantiles(&self, index: usize, count: usize) -> Vec<f64> {
        let mut all = Vec::from_iter(self.all.iter().map(|run| run[index]));
        all.sort_unstable();
        let count = count.min(all.len());
        (0..count).map(|rank| all[rank * (all.len() - 1) / (count - 1).max(1)] as f64 / 1e3).collect()
    }

    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Returns the median, the 90th percentile and the maximum of the figure at `index`.
    pub fn summary(&self, index: usize) -> [f64; 3] {
        let all = self.percentiles(index);
        [all.p50, all.p90, all.max].map(|thousandths| thousandths as f64 / 1e3)
    }
}
