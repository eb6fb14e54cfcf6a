//! `detcd-sim coverage`: counts the runs that reach each coverage mark, and that give each knob another value than its
//! default.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;

use detcd_history::input;
use detcd_sim::scenario::KnobSpec;

use crate::campaign::results::{Line, RunRecord};
use crate::cli::args::CoverageArgs;
use crate::coverage_marks;
use crate::usage::UsageError;

/// What fewer than one in so many runs reach is rare.
const RARE: usize = 20;

/// Prints the counts to `to`, lowest first, and returns the exit status.
///
/// # Errors
/// Fails if the file cannot be read, has an invalid line, or has no run.
pub fn coverage(args: &CoverageArgs, mut to: impl Write) -> Result<u8, UsageError> {
    let text = File::open(&args.file).and_then(input::text).map_err(|error| error.to_string());
    let runs = text.and_then(|text| runs_in(&text));
    let runs = runs.map_err(|why| UsageError(format!("{}: {why}", args.file.display())))?;
    let _ = to.write_all(table(&runs).as_bytes());
    Ok(0)
}

fn runs_in(text: &str) -> Result<Vec<RunRecord>, String> {
    let mut runs = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        match Line::parse(line).map_err(|why| format!("line {number}: {why}"))? {
            Line::Run(run) if run.planted.is_none() => runs.push(*run),
            _ => {}
        }
    }
    if runs.is_empty() { Err("it has no runs".into()) } else { Ok(runs) }
}

fn table(runs: &[RunRecord]) -> String {
    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for mark in coverage_marks::reachable() {
        counts.insert(("mark", mark), runs.iter().filter(|run| run.marks.contains_key(mark)).count());
    }
    for knob in KnobSpec::default().fields() {
        let setting = runs.iter().flat_map(|run| &run.measured).filter(|it| it.knobs.contains_key(knob.name));
        counts.insert(("knob", knob.name), setting.count());
    }
    let mut rows = Vec::from_iter(counts);
    rows.sort_by_key(|(_, count)| *count);
    let rare = rows.partition_point(|(_, count)| count * RARE < runs.len());
    let valid = runs.iter().filter(|run| run.is_valid()).count();
    let lines: String = rows.iter().map(|((kind, name), count)| format!("{count:>6}  {kind}  {name}\n")).collect();
    let summary = format!("{rare} of {} marks and knobs are in fewer than one run in {RARE}", rows.len());
    format!("  runs  kind  name\n{lines}{} runs, {valid} tested; {summary}\n", runs.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_counts_once_for_a_mark_and_what_no_run_reaches_is_listed_first() {
        let run = r#"{"scenario":"a","seed":1,"digest":"0","events":1,"sim_ms":1,"wall_ms":1,"ops":1,"faults":1,
            "leader_changes":1,"verdict":"ok","marks":{"snapshot: installed":7}}"#;
        let table = table(&runs_in(&(run.replace('\n', "") + "\n").repeat(2)).expect("they are runs"));
        assert!(table.contains("     0  knob  strict_reconfig_check\n"), "{table}");
        assert!(table.contains("     2  mark  snapshot: installed\n2 runs, 2 tested;"), "{table}");
        assert_eq!(runs_in("").err().as_deref(), Some("it has no runs"));
    }
}
