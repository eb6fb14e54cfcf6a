//! `--html`, and what a single run prints about its incidents.

use std::path::Path;
use std::process::Command;

use detcd_scenarios::charts::terminal;
use detcd_sim::{RunOptions, Scenario};

const FAILOVER: &str = "name = 'failover'\nnodes = 3\nexpect.write_outage_max = '2900ms'\n\
    steps = ['put <i>key</i> 1', { at = '1s', do = 'crash leader for 5s' }]";

fn folder() -> tempfile::TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("mine.toml"), FAILOVER).expect("written");
    folder
}

pub fn sim(folder: &Path, line: &str, status: i32) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_detcd-sim")).args(line.split(' ')).current_dir(folder).output();
    let output = output.expect("it can be run");
    assert_eq!(output.status.code(), Some(status), "{line}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

pub fn page(folder: &Path, line: &str, status: i32) -> String {
    sim(folder, &format!("{line} --html page.html"), status);
    let page = std::fs::read_to_string(folder.join("page.html")).expect("it was written");
    assert!(!page.contains("<i>key"));
    page
}

pub fn between<'a>(text: &'a str, start: &str, end: &str) -> Vec<&'a str> {
    text.split(start).skip(1).filter_map(|rest| rest.split(end).next()).collect()
}

#[test]
fn a_single_run_explains_its_incident_in_the_times_of_its_file() {
    let said = sim(folder().path(), "run mine.toml --seed 1", 0);
    for part in ["\nAt 1.", "after crash m", ": no leader", "which was down", "  1s  ", "add --html FILE"] {
        assert!(said.contains(part), "{part} in {said}");
    }
    let options = RunOptions { has_overview: true, ..RunOptions::default() };
    let report = detcd_sim::run(&Scenario::parse("", FAILOVER).expect("valid"), 1, &options);
    let chart = terminal::chart(&report.impact.overview.expect("it was requested"));
    let mut leaders = Vec::from_iter(between(&chart, "\nleader      ", "\n")[0].chars());
    leaders.dedup();
    assert!(matches!(leaders[..], ['-', first, '-', second] if first != second), "{chart}");
}

#[test]
fn an_outage_names_the_step_that_raised_its_alarm_and_the_member_that_clients_wait_for() {
    for (incident, part) in [("quota-exceeded", "after fill 1000 keys"), ("quota-raised", "NOSPACE alarm")] {
        let said = sim(folder().path(), &format!("run {incident} --seed 1"), 0);
        assert!(said.contains(part), "{part} in {said}");
    }
    // So short a wait is no incident, but it is explained if it exceeds a bound.
    let said = sim(folder().path(), "run unstarted-member --seed 1 --set expect.write_outage_max=50ms", 2);
    assert!(said.contains("for m2 to finish joining"), "{said}");
}

#[test]
fn the_variants_of_a_sweep_share_their_axes_and_the_command_repeats_the_worst_run() {
    detcd_build::programs::directory(&["detcd-replay"]).expect("it builds");
    let folder = folder();
    let html = page(folder.path(), "sweep mine.toml --vary election_timeout_ms=500,4000 --seeds 3", 2);
    let ends = between(&html, "data-end='", "'");
    assert!(ends.len() == 2 && ends[0] == ends[1] && html.contains("3 of 3 × 4000"), "{ends:?}");
    let command = between(&html, "<code>detcd-sim ", " --html")[0];
    let incident = between(&html, "At 1.", " suffered")[0];
    let report = page(folder.path(), command, 0);
    assert!(report.contains(incident), "{command}: {incident}");
    assert!(folder.path().join(between(&report, "\"detcd-replay report ", ":")[0]).is_file());
}

#[test]
fn merged_results_have_the_distributions_of_their_campaign() {
    let folder = folder();
    let of_run = page(folder.path(), "run mine.toml --seeds 4 --campaign all", 0);
    let merged = page(folder.path(), "merge all/results.jsonl", 0);
    assert!(merged.contains("0 of 4 runs failed") && merged.contains("write outage, ms"));
    for (start, end) in [("<figure>", "</figure>"), ("<h3>", "</h3>")] {
        assert_eq!(between(&of_run, start, end), between(&merged, start, end));
    }
    for command in ["run mine.toml", "sweep mine.toml", "merge all/results.jsonl"] {
        sim(folder.path(), &format!("{command} --html mine.toml"), 64);
    }
}
