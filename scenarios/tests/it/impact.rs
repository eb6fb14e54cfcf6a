//! End-to-end tests of the impact in the output of `run` and `merge`, of its bounds, and of `sweep`.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};

use crate::command_line::{detcd_sim, folder_with, refused, status, text};

const OUTAGE: &str = "name = 'outage'\nwhy = ''\nnodes = 3\nphases.faults_ms = 6000\nworkload.ops_per_second = 30\n\
                      knobs.election_timeout_ms = { min = 500, max = 600 }\n\
                      faults = [{ kind = 'power-loss', at_ms = [500], duration_ms = 3000 }]\n";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn objects(output: &Output) -> Vec<Value> {
    text(&output.stdout).lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[test]
fn an_outage_is_in_the_json_the_table_and_a_merge_with_released_results() {
    let (folder, _) = folder_with("x.toml", OUTAGE);
    let run = |line| detcd_sim(folder.path(), &words(line));
    let row = &objects(&run("run x.toml --seed 1 --json --campaign c"))[0];
    let (outage_ms, timeout_ms) = (&row["impact"]["write_outage_ms"], &row["knobs"]["election_timeout_ms"]);
    assert!(matches!((outage_ms.as_u64(), timeout_ms.as_u64()), (Some(3_000..5_500), Some(500..=600))), "{row}");
    assert!(row["impact"]["faults"][0]["write_outage_ms"] == *outage_ms && row["costs"]["fsyncs"].as_u64() > Some(0));

    let page = text(&run("run x.toml --seed 1").stdout);
    assert!(page.contains(&format!("election_timeout_ms = {timeout_ms}")), "{page}");
    for start in ["writes:", "power-loss"] {
        assert!(page.lines().any(|line| line.starts_with(start) && line.contains(&format!(" {outage_ms} "))), "{page}");
    }

    fs::write(folder.path().join("old"), include_str!("../released/results.jsonl")).expect("written");
    let merged = &objects(&run("merge --json old c/results.jsonl"))[0];
    assert_eq!((&merged["runs"], &merged["write_outage_ms"]), (&json!(3), outage_ms));
    assert_eq!(merged["scenarios"][0]["write_outage_ms"], Value::Null, "{merged}");
}

#[test]
fn each_bound_admits_the_measured_value_and_nothing_above_it() {
    let lossy = "name = 'x'\nwhy = ''\nnodes = 3\nphases.faults_ms = 9000\n\
                 workload = { clients = 40, timeout_ms = 500, lease_ttl_s = 2, mix.lease = 20 }\n\
                 faults = [{ kind = 'client-cut', place = 'all members', at_ms = [2000], duration_ms = 5000 }]\n";
    let parse = |bound: &str| detcd_sim::Scenario::parse("", &format!("{lossy}{bound}")).expect("valid");
    let mut report = detcd_sim::RunReport { leader_changes: 2, ..detcd_sim::run(&parse(""), 1, &Default::default()) };
    // With more unserved operations than this, a 99th percentile exceeds every bound.
    for name in ["write", "read"] {
        assert!(report.impact.excess(&parse(&format!("expect.{name}_p99_max = '1h'")).expect).is_some());
    }
    report.impact.writes_unserved = report.impact.writes / 100;
    report.impact.reads_unserved = report.impact.reads / 100;
    let impact = &report.impact;
    for (name, value) in [
        ("write_outage_ms", impact.write_outage_ms),
        ("read_outage_ms", impact.read_outage_ms),
        ("write_p99_ms", impact.write_latency_us.p99.div_ceil(1_000)),
        ("read_p99_ms", impact.read_latency_us.p99.div_ceil(1_000)),
        ("watch_lag_p99_ms", impact.watch_lag_us.p99.div_ceil(1_000)),
        ("failed", impact.failed),
        ("indeterminate", impact.indeterminate),
        ("leases_lost", impact.leases_lost),
        ("ops", report.ops),
        ("faults", report.fault_count()),
        ("fault_kinds", 1),
        ("leader_changes", report.leader_changes),
        ("sim_ms", report.sim_ms),
    ] {
        assert!(value > 0, "{name} in {impact}");
        let checker = |bound| {
            let report = report.clone().checked_against(&parse(&format!("expect.{name}_max = {bound}")).expect);
            report.verdict.violation().map(|violation| violation.checker)
        };
        assert_eq!([value, value - 1].map(checker), [None, Some("expect")], "{name}");
    }
}

#[test]
fn a_sweep_measures_and_draws_each_variant_and_fails_with_one_that_exceeds_a_bound() {
    let (folder, _) = folder_with("x.toml", OUTAGE);
    let line = "sweep x.toml --seeds 0..2 --json --svg x.svg --vary expect.write_outage_ms_max=3000 \
                --vary faults.1.duration_ms=100,4000 --vary election_timeout_ms=500,700";
    let output = detcd_sim(folder.path(), &words(line));
    assert_eq!(status(&output), 2, "{output:?}");
    assert_eq!(text(&output.stderr).matches("detcd-replay run").count(), 1, "{output:?}");
    let [short, long] = &objects(&output)[..] else { panic!("{output:?}") };
    assert_eq!([&short["failures"], &long["failures"], &long["values"]["election_timeout_ms"]], [0, 2, 700]);
    assert!(long["write_outage_ms"]["p50"].as_f64() > Some(4_000.0), "{long}");
    let svg = fs::read_to_string(folder.path().join("x.svg")).expect("it is there");
    assert!(
        svg.contains("by faults.1.duration_ms / election_timeout_ms") && svg.matches("<circle").count() == 18,
        "{svg}"
    );
}

#[test]
fn the_chart_of_a_grid_joins_only_the_values_of_its_last_field() {
    let (folder, _) = folder_with("x.toml", OUTAGE);
    let line = "sweep x.toml --seeds 0..1 --svg x.svg --grid --vary faults.kind=pause,crash --vary nodes=1,3";
    let output = detcd_sim(folder.path(), &words(line));
    let svg = fs::read_to_string(folder.path().join("x.svg")).expect("it is there");
    assert_eq!([svg.matches("<circle").count(), svg.matches("<polyline").count()], [36, 18], "{output:?}");
}

#[test]
fn a_sweep_compares_scenarios_whatever_runs_at_once() {
    let (folder, _) = folder_with("x.toml", OUTAGE);
    fs::write(folder.path().join("y.toml"), OUTAGE.replace("outage", "five").replace("s = 3\n", "s = 5\n"))
        .expect("written");
    let [one, three] = [1, 3].map(|jobs| {
        let line = format!("sweep x.toml y.toml --vary faults.kind=pause --seeds 0..2 --svg x.svg --jobs {jobs}");
        text(&detcd_sim(folder.path(), &words(&line)).stdout)
    });
    assert_eq!(one.lines().nth(1).map(words), Some(words("scenario outage five")), "{one}");
    assert_eq!(one, three);
}

#[test]
fn a_sweep_refuses_bad_input_before_anything_runs() {
    let (folder, _) = folder_with("x.toml", OUTAGE);
    for (flags, expected) in [
        ("--vary nodes", "expected FIELD=VALUES"),
        ("--vary nodes=3,9", "nodes=9: `nodes` must be between 1 and 7"),
        ("--vary nodes=3,x", "nodes=\"x\""),
        ("--vary nodes=3 --vary nodes=5", "given twice"),
        ("--vary disk.sync=1,2", "`sync_us`"),
        ("--vary faults.2.kind=crash", "there is no `2`"),
        ("--vary nodes=3,5 --vary disk.sync_us=1,2,3", "expected 1 or 2 values"),
        ("--svg x.toml", "refusing to overwrite"),
        ("--svg no/x.svg", "--svg no/x.svg"),
    ] {
        let line = refused(folder.path(), &words(&format!("sweep x.toml {flags}")));
        assert!(line.contains(expected), "{line}");
    }
}

#[test]
fn a_sweep_replaces_a_duration_whatever_its_unit() {
    let (folder, _) = folder_with("x.toml", OUTAGE);
    let [typed, strict] =
        ["duration=1s --vary election_timeout=0.7s", "duration_ms=1000 --vary election_timeout_ms=700"]
            .map(|flags| format!("sweep x.toml --seeds 0..1 --json --vary faults.{flags}"))
            .map(|line| objects(&detcd_sim(folder.path(), &words(&line)))[0]["write_outage_ms"].clone());
    assert!(typed == strict && typed["max"].as_f64() > Some(1_000.0), "{typed}, {strict}");
}

#[test]
fn a_slow_disk_adds_its_latency_to_a_write_until_the_fault_ends() {
    let text = "name = 'x'\nnodes = 1\nworkload = { clients = 1, ops_per_second = 2, mix = { put = 1, others = 0 } }\n\
                faults = [{ kind = 'slow-disk', latency = '80ms', at = 0, duration = '10s' }]";
    let scenario = detcd_sim::Scenario::parse("", text).expect("valid");
    let latency_us = detcd_sim::run(&scenario, 1, &Default::default()).impact.write_latency_us;
    assert!(latency_us.p50 < 10_000 && (80_000..90_000).contains(&latency_us.p90), "{latency_us}");
}

#[test]
fn a_sweep_names_each_varied_field_and_each_region() {
    let (folder, _) =
        folder_with("x.toml", &format!("{OUTAGE}regions = {{ a = [], b = [] }}\nworkload.regions = ['a', 'b']"));
    let line = "sweep x.toml --seeds 0..1 --vary nodes=1,3 --vary election_timeout_ms=500,700";
    let table = text(&detcd_sim(folder.path(), &words(line)).stdout);
    let rows = Vec::from_iter(table.lines().map(words));
    assert_eq!(rows[1..3], [words("nodes 1 3"), words("election_timeout_ms 500 700")], "{table}");
    assert_eq!([rows[3][0], rows[4][0], rows[5][0]], ["write", "a", "b"], "{table}");
}

#[test]
fn a_run_with_an_untested_bound_is_inconclusive_in_every_output() {
    let (folder, _) = folder_with("x.toml", &format!("{OUTAGE}workload.mix.lease = 0\nexpect.leases_lost_max = 0"));
    let run = |flags: &str| detcd_sim(folder.path(), &words(&format!("run x.toml --seeds 0..2 {flags}")));
    let junit = || fs::read_to_string(folder.path().join("a/junit.xml")).expect("it is there");
    let why = "`leases_lost_max` is untested, because no lease was kept alive";
    let output = run("--junit a/junit.xml");
    assert_eq!((status(&output), text(&output.stderr)), (0, format!("inconclusive: outage (seed 0): {why}\n")));
    assert!(text(&output.stdout).contains(&format!("inconclusive: 2 x outage, such as seed 0: {why}")), "{output:?}");
    assert!(!text(&output.stdout).contains("  ok"), "{output:?}");
    assert!(junit().contains(r#"tests="2" failures="0" errors="0" skipped="2""#), "{}", junit());

    let output = run("--junit a/junit.xml --deny-inconclusive --json");
    let row = &objects(&output)[0];
    assert_eq!(
        json!([status(&output), row["verdict"], row["shortfalls"], row["untested"]]),
        json!([4, "ok", null, [why]])
    );
    assert!(junit().contains(r#"tests="3" failures="1""#), "{}", junit());
    assert!(refused(folder.path(), &words("run x.toml --junit x.toml")).contains("refusing to overwrite"));
}

#[test]
fn a_failure_is_in_the_junit_report_with_its_command() {
    let (folder, _) = folder_with("x.toml", &format!("{OUTAGE}expect.write_outage_max = '1s'"));
    assert_eq!(status(&detcd_sim(folder.path(), &words("run x.toml --seed 1 --junit j.xml"))), 2);
    let xml = fs::read_to_string(folder.path().join("j.xml")).expect("it is there");
    assert!(xml.contains("<failure message=\"expect: write_outage_ms is") && xml.contains("detcd-replay run"), "{xml}");
}

/// The first run is short. Once its result is printed, the second one has begun, and would take many minutes.
#[test]
fn ctrl_c_stops_a_long_run_and_a_campaign_does_not_store_it() {
    let (folder, _) = folder_with("x.toml", OUTAGE);
    fs::write(
        folder.path().join("day.toml"),
        "name = 'day'\nnodes = 7\nphases.faults = '24h'\nworkload.ops_per_second = 1",
    )
    .expect("written");
    let mut command = Command::new(env!("CARGO_BIN_EXE_detcd-sim"));
    command.args(words("run x.toml day.toml --seed 1 --jobs 2 --json --campaign c")).current_dir(folder.path());
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts");
    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    assert!(lines.next().is_some());
    assert!(Command::new("sh").args(["-c", &format!("kill -INT {}", child.id())]).status().expect("it runs").success());
    assert_eq!((lines.count(), child.wait().expect("it ends").code()), (0, Some(130)));
    assert_eq!(objects(&detcd_sim(folder.path(), &words("merge --json c/results.jsonl")))[0]["runs"], 1);
}

#[test]
fn set_changes_a_field_and_a_grid_runs_every_combination() {
    let scenario = "name = 'x'\nnodes = 1\n\n\n\nsteps = [{ do = 'member list', expect = 'count 1' }]";
    let (folder, _) = folder_with("x.toml", scenario);
    let run = |line| objects(&detcd_sim(folder.path(), &words(line)));
    let rows = run("run x.toml --seeds 2 --json --set nodes=2 --set quota=1MB");
    assert_eq!((rows.len(), &rows[0]["knobs"]["quota_bytes"]), (2, &json!(1_000_000)));
    assert!(rows[0].to_string().contains("line 6: `member list`: expected"), "{}", rows[0]);

    let rows = run("sweep x.toml --seeds 1 --json --grid --vary nodes=1,2 --vary learners_max=1,2,3");
    let cell = |row: &Value| format!("{}{}{}", row["values"]["nodes"], row["values"]["learners_max"], row["failures"]);
    assert_eq!(Vec::from_iter(rows.iter().map(cell)), ["110", "120", "130", "211", "221", "231"]);
}
