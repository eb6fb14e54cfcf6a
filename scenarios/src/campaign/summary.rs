//! The summary table that is printed at the end of a campaign, with one line per scenario.

use std::fmt::Write;

use detcd_sim::impact::{Impact, thousandths};
use serde::Serialize;
use serde_json::{Value, json};

use crate::campaign::run_result::{RunResult, Verdict};

/// All runs of one scenario, added up.
#[derive(Clone, Debug, Default, Serialize)]
struct Sum {
    scenario: String,
    runs: u64,
    counting: u64,
    ops: u64,
    faults: u64,
    leader_changes: u64,
    events: u64,
    sim_ms: u64,
    wall_ms: u64,
    safety: u64,
    liveness: u64,
    crash: u64,
    /// The longest write outage of any run. This and the next two are `None` if only older builds made the runs.
    write_outage_ms: Option<u64>,
    write_p99_ms: Option<u64>,
    /// The total of failed, indeterminate and unsent operations.
    errors: Option<u64>,
    /// What the table shows in place of `ops`, which includes the final probes, and of the rounded percentile.
    #[serde(skip)]
    succeeded: Option<u64>,
    #[serde(skip)]
    write_p99_us: Option<u64>,
}

impl Sum {
    /// Returns the totals of a single run. `counts` is whether it met its scenario's `[expect]` section.
    fn of(row: &RunResult, counts: bool) -> Sum {
        let is = |verdict: Verdict| u64::from(row.verdict == verdict);
        Sum {
            runs: 1,
            counting: u64::from(counts),
            ops: row.ops,
            faults: row.faults,
            leader_changes: row.leader_changes,
            events: row.events,
            sim_ms: row.sim_ms,
            wall_ms: row.wall_ms,
            safety: is(Verdict::Safety),
            liveness: is(Verdict::Liveness),
            crash: is(Verdict::Crash),
            ..Sum::default()
        }
    }

    fn add(&mut self, other: &Sum) {
        self.runs += other.runs;
        self.counting += other.counting;
        self.ops += other.ops;
        self.faults += other.faults;
        self.leader_changes += other.leader_changes;
        self.events += other.events;
        self.sim_ms += other.sim_ms;
        self.wall_ms += other.wall_ms;
        self.safety += other.safety;
        self.liveness += other.liveness;
        self.crash += other.crash;
        self.write_outage_ms = self.write_outage_ms.max(other.write_outage_ms);
        self.write_p99_ms = self.write_p99_ms.max(other.write_p99_ms);
        self.errors = other.errors.map(|errors| errors + self.errors.unwrap_or(0)).or(self.errors);
        self.succeeded = other.succeeded.map(|count| count + self.succeeded.unwrap_or(0)).or(self.succeeded);
        self.write_p99_us = self.write_p99_us.max(other.write_p99_us);
    }
}

/// The names of the totals that [`Summary::total_of`] and `--at-least` accept.
pub const AMOUNTS: [&str; 6] = ["runs", "ops", "faults", "leader-changes", "events", "sim-s"];

/// A minimum amount of work that a campaign must do, as given with `--at-least`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AtLeast {
    /// The quantity: `runs`, `ops`, `faults`, `leader-changes`, `events`, `sim-s`, or `mark:NAME`.
    pub what: String,
    /// The minimum total over all runs.
    pub least: u64,
}

/// The per-scenario totals of a campaign.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    sums: Vec<Sum>,
    worst: Verdict,
}

impl Summary {
    /// Creates an empty summary with a line for each of `scenarios`, in that order.
    pub fn of(scenarios: impl IntoIterator<Item = String>) -> Summary {
        let sums = scenarios.into_iter().map(|scenario| Sum { scenario, ..Sum::default() }).collect();
        Summary { sums, worst: Verdict::Ok }
    }

    /// Adds a run to the totals. `counts` is whether the run met its scenario's `[expect]` section.
    pub fn add(&mut self, row: &RunResult, counts: bool) {
        self.sum_of(&row.scenario).add(&Sum::of(row, counts));
        self.worst = self.worst.max(row.verdict);
    }

    /// Adds the impact of a run of `scenario`.
    pub fn add_impact(&mut self, scenario: &str, impact: &Impact) {
        self.sum_of(scenario).add(&Sum {
            write_outage_ms: Some(impact.write_outage_ms),
            write_p99_ms: Some(impact.write_latency_us.p99.div_ceil(1_000)),
            errors: Some(impact.errors()),
            succeeded: Some(impact.succeeded),
            write_p99_us: Some(impact.write_latency_us.p99),
            ..Sum::default()
        });
    }

    fn sum_of(&mut self, scenario: &str) -> &mut Sum {
        let index = self.sums.iter().position(|sum| sum.scenario == scenario).unwrap_or_else(|| {
            self.sums.push(Sum { scenario: scenario.into(), ..Sum::default() });
            self.sums.len() - 1
        });
        &mut self.sums[index]
    }

    /// For each scenario that was run, returns its name, its number of runs, and how many of them met its `[expect]`
    /// section.
    pub fn counting(&self) -> impl Iterator<Item = (&str, u64, u64)> {
        let run = self.sums.iter().filter(|sum| sum.runs > 0);
        run.map(|sum| (sum.scenario.as_str(), sum.runs, sum.counting))
    }

    /// Returns the total of `what` over all runs, or `None` if `what` is not one of [`AMOUNTS`].
    pub fn total_of(&self, what: &str) -> Option<u64> {
        let total = self.total();
        let amounts = [total.runs, total.ops, total.faults, total.leader_changes, total.events, total.sim_ms / 1_000];
        AMOUNTS.iter().zip(amounts).find(|(name, _)| **name == what).map(|(_, amount)| amount)
    }

    /// Returns the overall totals and the per-scenario totals as JSON.
    pub fn json(&self) -> Value {
        let mut value = json!(self.total());
        value["scenarios"] = json!(self.sums);
        value
    }

    /// Returns the most severe verdict of all runs.
    pub fn worst(&self) -> Verdict {
        self.worst
    }

    /// Returns the number of runs.
    pub fn runs(&self) -> u64 {
        self.sums.iter().map(|sum| sum.runs).sum()
    }

    /// Returns the number of failed runs.
    pub fn failures(&self) -> u64 {
        self.sums.iter().map(|sum| sum.safety + sum.liveness + sum.crash).sum()
    }

    /// Formats the summary as a text table.
    pub fn table(&self) -> String {
        let mut lines = vec![HEAD.map(str::to_string)];
        lines.extend(self.sums.iter().map(cells));
        if self.sums.len() != 1 {
            lines.push(cells(&self.total()));
        }
        let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..HEAD.len()).map(width).collect();
        let mut text = String::new();
        for line in &lines {
            // Names and verdicts are left-aligned, and numbers right-aligned.
            let _ = write!(text, "{:<1$}", line[0], widths[0]);
            for column in 1..HEAD.len() - 1 {
                let _ = write!(text, "  {:>1$}", line[column], widths[column]);
            }
            let _ = writeln!(text, "  {}", line[HEAD.len() - 1]);
        }
        text
    }

    fn total(&self) -> Sum {
        let mut total = Sum { scenario: "total".to_string(), ..Sum::default() };
        for sum in &self.sums {
            total.add(sum);
        }
        total
    }
}

/// The column titles. `tested` is the number of runs that are not inconclusive.
const HEAD: [&str; 13] = [
    "scenario",
    "runs",
    "tested",
    "succeeded",
    "errors",
    "faults",
    "leader changes",
    "events",
    "sim s",
    "sim/wall",
    "outage ms",
    "p99 ms",
    "verdict",
];

fn cells(sum: &Sum) -> [String; HEAD.len()] {
    let speed = sum.sim_ms.checked_div(sum.wall_ms).map_or("-".to_string(), |times| format!("{times}x"));
    let measured = |value: Option<u64>| value.map_or("-".to_string(), |value| value.to_string());
    [
        sum.scenario.clone(),
        sum.runs.to_string(),
        sum.counting.to_string(),
        measured(sum.succeeded),
        measured(sum.errors),
        sum.faults.to_string(),
        sum.leader_changes.to_string(),
        sum.events.to_string(),
        (sum.sim_ms / 1000).to_string(),
        speed,
        measured(sum.write_outage_ms),
        sum.write_p99_us.map_or("-".into(), thousandths),
        verdicts(sum),
    ]
}

fn verdicts(sum: &Sum) -> String {
    let bad = [("crash", sum.crash), ("safety", sum.safety), ("liveness", sum.liveness)];
    let bad: Vec<String> =
        bad.iter().filter(|(_, count)| *count > 0).map(|(word, count)| format!("{count} {word}")).collect();
    match (bad.is_empty(), sum.runs) {
        (false, _) => bad.join(", "),
        (true, 0) => "not run".to_string(),
        (true, _) if sum.counting == 0 => "inconclusive".to_string(),
        (true, runs) if sum.counting < runs => format!("{} ok, {} inconclusive", sum.counting, runs - sum.counting),
        (true, _) => "ok".to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(verdict: Verdict) -> RunResult {
        RunResult {
            ops: 500,
            faults: 3,
            leader_changes: 1,
            sim_ms: 30_000,
            wall_ms: 100,
            verdict,
            ..RunResult::default()
        }
    }

    #[test]
    fn the_table_adds_up_and_names_what_failed() {
        let mut summary = Summary::of(["calm", "swarm", "idle"].map(str::to_string));
        let of = |scenario: &str, verdict| RunResult { scenario: scenario.to_string(), ..row(verdict) };
        summary.add(&of("calm", Verdict::Ok), true);
        summary.add(&of("swarm", Verdict::Ok), true);
        summary.add(&of("swarm", Verdict::Liveness), false);
        summary.add(&of("swarm", Verdict::Safety), true);
        for scenario in ["calm", "swarm", "swarm", "swarm"] {
            summary.add_impact(scenario, &Impact { succeeded: 500, ..Impact::default() });
        }
        let table = summary.table();
        let line = |name: &str| table.lines().find(|line| line.starts_with(name)).expect("it has a line").to_string();
        assert!(line("calm").ends_with("  ok"), "{table}");
        assert!(line("idle").ends_with("  not run"), "{table}");
        assert!(line("swarm").ends_with("  1 safety, 1 liveness"), "{table}");
        let numbers = |name: &str| -> Vec<String> { line(name).split_whitespace().map(str::to_string).collect() };
        assert_eq!(numbers("swarm")[1..4], ["3", "2", "1500"], "{table}");
        assert_eq!(numbers("total")[1..4], ["4", "3", "2000"], "{table}");
        assert_eq!(summary.worst(), Verdict::Safety);
        assert_eq!((summary.runs(), summary.failures()), (4, 2));
    }
}
