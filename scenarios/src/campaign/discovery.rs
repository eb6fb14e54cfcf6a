//! How fast a campaign still finds new [abstract states](detcd_sim::abstract_state), which tells when to stop it.
//!
//! A campaign keeps them in `states.jsonl`, next to its results: a line `[DIGEST, [STATE, ...]]` for each run that
//! reached a state first. The union over shards is therefore exact, and the file stops growing with the discoveries.
//! The first run of a session always has a line, which tells that session from those of builds that record no states.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use detcd_sim::abstract_state::StateId;
use serde_json::{Value, json};

use crate::campaign::results::Line;

const FILE: &str = "states.jsonl";
const PERIODS: u64 = 10;
const BAR_WIDTH: f64 = 40.0;

/// The distinct states of a series of runs.
#[derive(Debug, Default)]
pub struct Discovery {
    seen: BTreeSet<StateId>,
    /// For each state, the number of runs before the one that found it.
    found_after: Vec<u64>,
    runs: u64,
    has_recorded: bool,
}

impl Discovery {
    /// Adds the next run, and returns those of its states that are new.
    pub fn add(&mut self, states: &[StateId]) -> Vec<StateId> {
        let new: Vec<_> = states.iter().copied().filter(|state| self.seen.insert(*state)).collect();
        self.found_after.extend(new.iter().map(|_| self.runs));
        self.runs += 1;
        new
    }

    /// Adds a run of this session, and stores its new states in the campaign's `directory`.
    ///
    /// # Errors
    /// Returns any I/O error.
    pub fn record(&mut self, directory: &Path, digest: &str, states: &[StateId]) -> io::Result<()> {
        let new = self.add(states);
        if std::mem::replace(&mut self.has_recorded, true) && new.is_empty() {
            return Ok(());
        }
        // The line break comes first, so that a line that a crash has torn cannot corrupt this one.
        let line = format!("\n{}", json!([digest, new]));
        File::options().create(true).append(true).open(directory.join(FILE))?.write_all(line.as_bytes())
    }

    /// Splits the runs into equal periods, and returns the last run and the number of new states of each.
    fn periods(&self) -> impl Iterator<Item = (u64, usize)> {
        let count = PERIODS.min(self.runs);
        (0..count).map(move |period| {
            let [start, end] = [period, period + 1].map(|it| it * self.runs / count);
            (end, self.found_after.iter().filter(|run| (start..end).contains(run)).count())
        })
    }

    /// Plots the new states of each period. Returns an empty text if no run has reported states.
    pub fn plot(&self) -> String {
        let Some(last) = self.found_after.last() else { return String::new() };
        let (states, runs) = (self.seen.len(), self.runs);
        let mut text = format!("\n{states} abstract states; the newest came in run {} of {runs}\n", last + 1);
        text += "   up to run  new states (logarithmic scale)\n";
        for (end, new) in self.periods() {
            let bar = "#".repeat((BAR_WIDTH * (new as f64).ln_1p() / (states as f64).ln_1p()).ceil() as usize);
            text.extend([format!("{end:>12}  {new:>10} {bar}").trim_end(), "\n"]);
        }
        text
    }

    /// Returns the data of the plot.
    pub fn json(&self) -> Value {
        let periods: Value = self.periods().map(|(end, new)| json!({"up_to_run": end, "new": new})).collect();
        json!({"total": self.seen.len(), "periods": periods})
    }
}

/// The states that the runs of a campaign reached first.
#[derive(Debug, Default)]
pub struct Stored {
    by_digest: BTreeMap<String, Vec<StateId>>,
    /// Whether the session that is being read recorded states.
    has_states: bool,
}

impl Stored {
    /// Takes the next line of the results. Returns its new states, if it is a run of a session that recorded states.
    pub fn take(&mut self, line: &Line) -> Option<&[StateId]> {
        let Line::Run(record) = line else {
            self.has_states = false;
            return None;
        };
        let states = self.by_digest.get(&record.row.digest);
        self.has_states |= states.is_some();
        (self.has_states && record.planted.is_none()).then(|| states.map_or(&[][..], Vec::as_slice))
    }
}

/// Reads the states of the campaign in `directory`. Older builds stored none, and a killed one may leave a torn line.
pub fn read(directory: &Path) -> Stored {
    let (text, mut stored) = (std::fs::read_to_string(directory.join(FILE)).unwrap_or_default(), Stored::default());
    for (digest, states) in text.lines().filter_map(|line| serde_json::from_str::<(_, Vec<StateId>)>(line).ok()) {
        stored.by_digest.entry(digest).or_default().extend(states);
    }
    stored
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::campaign::results::{Commit, RunRecord, SessionHeader};
    use crate::campaign::run_result::RunResult;
    use crate::campaign::seeds::Seeds;

    fn run(digest: &str) -> Line {
        let row = RunResult { digest: digest.into(), ..RunResult::default() };
        Line::Run(Box::new(RunRecord { row, ..RunRecord::default() }))
    }

    #[test]
    fn stored_shards_add_up_to_the_plot_of_all_their_runs() {
        let (mut whole, mut merged) = (Discovery::default(), Discovery::default());
        for runs in [[("a", [1, 2]), ("b", [2, 1])], [("c", [2, u64::MAX]), ("d", [1, 4])]] {
            let (folder, mut shard) = (tempfile::tempdir().expect("a folder"), Discovery::default());
            std::fs::write(folder.path().join(FILE), "[\"torn\",[7").expect("written");
            for (digest, states) in runs {
                whole.add(&states);
                shard.record(folder.path(), digest, &states).expect("written");
            }
            let mut stored = read(folder.path());
            for (digest, _) in runs {
                merged.add(stored.take(&run(digest)).expect("its session recorded states"));
            }
            let head = SessionHeader::new(&Commit::default(), &[], Seeds::From(0), "1/1".into());
            assert_eq!(stored.take(&Line::Head(Box::new(head))), None);
            assert_eq!(stored.take(&run("of an older build")), None);
        }
        assert_eq!(merged.periods().collect::<Vec<_>>(), [(1, 2), (2, 0), (3, 1), (4, 1)]);
        assert_eq!(merged.plot(), whole.plot());
    }
}
