//! Aggregates the results of many runs: totals per scenario, coverage mark counts, and failures grouped by signature.
//! It also decides whether a campaign without failures did enough work to be meaningful.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::{Value, json};

use crate::campaign::discovery::Discovery;
use crate::campaign::results::{Commit, RunRecord, kind_of_reason};
use crate::campaign::run_result::Verdict;
use crate::campaign::runner::replay_command;
use crate::campaign::signature::grouped_by;
use crate::campaign::summary::{AtLeast, Summary};
use crate::coverage_marks;

/// A campaign is inconclusive if fewer than this percentage of a scenario's runs are conclusive.
const COUNTING_PERCENT_MIN: u64 = 50;

/// The exit status of an inconclusive campaign: it found no failure, but did too little work or did not report the
/// canary failure.
pub const EXIT_LACKING: u8 = 4;

/// A group of failures with the same signature, represented by the shortest run on the newest commit.
#[derive(Clone, Debug, Serialize)]
pub struct Group {
    /// The signature that the failures share.
    pub signature: String,
    /// The number of failed runs in the group.
    pub count: u64,
    /// The newest commit on which the failure occurred.
    pub commit: String,
    /// The scenario of the representative run.
    pub scenario: String,
    /// The seed of the representative run.
    pub seed: u64,
    /// The number of events in the representative run.
    pub events: u64,
    /// The wall-clock duration of the representative run, in milliseconds.
    pub wall_ms: u64,
    /// The verdict of the representative run.
    pub verdict: Verdict,
    /// A one-line description of the representative run's violation.
    pub detail: Option<String>,
    /// The path of the representative run's failure file.
    pub repro: Option<String>,
    #[serde(skip)]
    newest: Commit,
}

/// The accumulated results of a campaign.
#[derive(Debug, Default)]
pub struct Aggregate {
    /// The abstract states of the runs.
    pub discovery: Discovery,
    summary: Summary,
    marks: BTreeMap<String, u64>,
    groups: BTreeMap<String, Group>,
    /// By scenario and kind of reason, the number of inconclusive runs, and the reason of the first.
    inconclusive: BTreeMap<(String, String), (u64, String)>,
    lacking: Vec<String>,
    notes: Vec<String>,
}

impl Aggregate {
    /// Creates an empty aggregate whose table has a line for each of `scenarios`, even for those that are never run.
    pub fn of(scenarios: impl IntoIterator<Item = String>) -> Aggregate {
        Aggregate { summary: Summary::of(scenarios), ..Aggregate::default() }
    }

    /// Adds a run that was executed by a build of `commit`. Returns true if it failed with a signature not seen before.
    pub fn add(&mut self, record: &RunRecord, commit: &Commit) -> bool {
        self.summary.add(&record.row, record.is_valid());
        if let Some(why) = record.why_inconclusive() {
            let first = format!("seed {}: {why}", record.row.seed);
            self.inconclusive.entry((record.row.scenario.clone(), kind_of_reason(&why))).or_insert((0, first)).0 += 1;
        }
        if let Some(measured) = &record.measured {
            self.summary.add_impact(&record.row.scenario, &measured.impact);
        }
        for (mark, count) in &record.marks {
            *self.marks.entry(mark.clone()).or_default() += count;
        }
        record.signature().is_some_and(|signature| self.add_failure(signature, record, commit))
    }

    fn add_failure(&mut self, signature: String, record: &RunRecord, commit: &Commit) -> bool {
        let (row, key) = (&record.row, grouped_by(&signature));
        let group = Group {
            signature,
            count: 1,
            commit: commit.to_string(),
            scenario: row.scenario.clone(),
            seed: row.seed,
            events: row.events,
            wall_ms: row.wall_ms,
            verdict: row.verdict,
            detail: row.detail.clone(),
            repro: row.repro.clone(),
            newest: commit.clone(),
        };
        let Some(before) = self.groups.get_mut(&key) else {
            self.groups.insert(key, group);
            return true;
        };
        let count = before.count + 1;
        let is_better = commit > &before.newest || (*commit == before.newest && row.events < before.events);
        if is_better {
            *before = group;
        }
        before.count = count;
        false
    }

    /// Records a reason why the campaign is inconclusive. Without failures, the exit status is then [`EXIT_LACKING`].
    pub fn mark_inconclusive(&mut self, what: String) {
        self.lacking.push(what);
    }

    /// Returns the reasons why the campaign is inconclusive.
    pub(crate) fn lacking(&self) -> &[String] {
        &self.lacking
    }

    /// Adds a note to the summary. Notes do not affect the exit status.
    pub fn note(&mut self, what: String) {
        self.notes.push(what);
    }

    /// Marks the campaign as inconclusive if it has no runs, if a total is below its minimum in `wanted`, or if fewer
    /// than half of a scenario's runs are conclusive.
    pub fn check_minimums(&mut self, wanted: &[AtLeast]) {
        for (scenario, runs, counting) in self.summary.counting() {
            if counting * 100 < runs * COUNTING_PERCENT_MIN {
                self.lacking.push(format!("only {counting} of {runs} runs of {scenario} have tested enough"));
            }
        }
        if self.summary.runs() == 0 {
            self.lacking.push("no runs were executed".to_string());
        }
        for AtLeast { what, least } in wanted {
            let done = self.done(what).unwrap_or(0);
            if done < *least {
                self.lacking.push(format!("{what} is {done}, below the minimum of {least}"));
            }
        }
    }

    fn done(&self, what: &str) -> Option<u64> {
        match what.strip_prefix("mark:") {
            Some(mark) => self.marks.get(mark).copied(),
            None => self.summary.total_of(what),
        }
    }

    /// Returns the number of runs.
    pub fn runs(&self) -> u64 {
        self.summary.runs()
    }

    /// Returns the number of failed runs.
    pub fn failures(&self) -> u64 {
        self.summary.failures()
    }

    /// Returns the most severe verdict of all runs.
    pub fn worst(&self) -> Verdict {
        self.summary.worst()
    }

    /// Returns the exit status of the most severe verdict, or [`EXIT_LACKING`] if no run failed but the campaign is
    /// inconclusive.
    pub fn exit_status(&self) -> u8 {
        match self.worst() {
            Verdict::Ok if !self.lacking.is_empty() => EXIT_LACKING,
            worst => worst.exit_status(),
        }
    }

    /// Returns the failure groups, sorted by commit (newest first) and then by count (highest first).
    pub fn groups(&self) -> Vec<&Group> {
        let mut groups: Vec<&Group> = self.groups.values().collect();
        groups.sort_by(|a, b| (&b.newest, b.count).cmp(&(&a.newest, a.count)));
        groups
    }

    /// Formats the summary as text. The coverage, and the failures that occurred only once, which the caller may have
    /// printed already, are included only if `is_full` is set.
    pub fn text(&self, is_full: bool) -> String {
        self.summary.table() + &if is_full { self.coverage() } else { String::new() } + &self.findings(is_full)
    }

    /// Formats the summary with all failures, for runs that repeat one seed and so say nothing about coverage.
    pub fn text_without_coverage(&self) -> String {
        self.summary.table() + &self.findings(true)
    }

    fn findings(&self, is_full: bool) -> String {
        let mut text = String::from(if self.inconclusive.is_empty() { "" } else { "\n" });
        for ((scenario, _), (count, first)) in &self.inconclusive {
            text.push_str(&format!("inconclusive: {count} x {scenario}, such as {first}\n"));
        }
        for group in self.groups().into_iter().filter(|group| is_full || group.count > 1) {
            let Group { signature, count, commit, scenario, seed, events, .. } = group;
            text.push_str(&format!("\n{count} x {signature}\n"));
            text.push_str(&format!("  {scenario} (seed {seed}, {events} events), build {commit}\n"));
            if let Some(detail) = &group.detail {
                text.push_str(&format!("  {detail}\n"));
            }
            if let Some(path) = &group.repro {
                text.push_str(&format!("  again: {}\n", replay_command(path)));
            }
        }
        for what in &self.lacking {
            text.push_str(&format!("\ninconclusive: {what}\n"));
        }
        for what in &self.notes {
            text.push_str(&format!("\nnote: {what}\n"));
        }
        text
    }

    fn unreached_marks(&self) -> Vec<&'static str> {
        coverage_marks::reachable().filter(|mark| !self.marks.contains_key(*mark)).collect()
    }

    /// Lists the coverage marks that no run reached, and plots how fast new abstract states still come.
    fn coverage(&self) -> String {
        let unreached = self.unreached_marks();
        // The marks are about detcd's code, most of which a user's scenario is not meant to reach.
        let list: String = match self.summary.counting().any(|(name, ..)| crate::catalogue::has(name)) {
            true => unreached.iter().map(|mark| format!("  {mark}\n")).collect(),
            false => "  `detcd-sim coverage` lists them\n".into(),
        };
        let all = coverage_marks::reachable().count();
        let count = unreached.len();
        let plot = self.discovery.plot();
        format!("\n{count} of this build's {all} coverage marks were not reached\n{list}{plot}")
    }

    /// Returns the summary as JSON.
    pub fn json(&self) -> Value {
        let mut value = self.summary.json();
        value["marks"] = json!(self.marks);
        value["unreached_marks"] = json!(self.unreached_marks());
        value["states"] = self.discovery.json();
        value["failures"] = json!(self.groups());
        value["lacking"] = json!(self.lacking);
        value["notes"] = json!(self.notes);
        value["verdict"] = json!(self.worst());
        value
    }
}
