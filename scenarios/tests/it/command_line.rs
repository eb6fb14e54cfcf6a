//! End-to-end tests of the `detcd-sim` command line: `list`, `run`, `merge`, `record` and `check`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use detcd_scenarios::campaign::run_result::{RunResult, Verdict};

/// A run of a few simulated seconds without faults.
const BRIEF: &str =
    "name = \"brief\"\nwhy = \"To be quick.\"\nnodes = 3\n\n[phases]\nwarmup_ms = 1_000\nfaults_ms = 2_000\n";

/// A scenario that always fails: every message is lost, so no leader is ever elected.
const HOPELESS: &str = "name = \"hopeless\"\nwhy = \"To fail.\"\nnodes = 3\n\n[network]\nloss_permille = 1_000\n
[phases]\nfaults_ms = 2_000\nconverge_within_ms = 2_000\n";

pub fn detcd_sim(folder: &Path, args: &[&str]) -> Output {
    let mut program = Command::new(env!("CARGO_BIN_EXE_detcd-sim"));
    program.args(args).current_dir(folder).output().expect("it can be run")
}

pub fn folder_with(file: &str, text: &str) -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join(file);
    fs::write(&path, text).expect("written");
    (folder, path)
}

fn names_in(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("it can be read");
    entries.map(|entry| entry.expect("it can be read").file_name().to_string_lossy().into_owned()).collect()
}

/// Returns the single line on stderr of a rejected command, and checks that it printed and wrote nothing else.
pub fn refused(folder: &Path, args: &[&str]) -> String {
    let before = names_in(folder);
    let output = detcd_sim(folder, args);
    let line = String::from_utf8(output.stderr).expect("text");
    assert_eq!(output.status.code(), Some(64), "{args:?}: {line}");
    assert!(output.stdout.is_empty(), "{args:?} printed something");
    assert_eq!(line.trim_end().lines().count(), 1, "{args:?}: {line}");
    assert!(line.starts_with("detcd-sim: "), "{line}");
    assert_eq!(names_in(folder), before, "{args:?} left something behind");
    line
}

fn rows(output: &Output) -> Vec<RunResult> {
    let text = String::from_utf8(output.stdout.clone()).expect("text");
    text.lines().map(|line| serde_json::from_str(line).expect("each line is a row")).collect()
}

#[test]
fn a_seed_that_is_no_number_is_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    assert!(refused(folder.path(), &["run", "--seed", "seven"]).contains("'seven'"));
    let line = refused(folder.path(), &["run", "--seed", "-1"]);
    assert!(line.contains("'-1' for '--seed <N>'") && line.contains("a seed is a number from 0 to "), "{line}");
    let line = refused(folder.path(), &["run", "--for", "-5s"]);
    assert!(line.contains("'-5s' for '--for <TIME>'") && line.contains("expected a number with a unit"), "{line}");
    assert!(refused(folder.path(), &["run", "--seeds", "1..x"]).contains("0..200"));
}

#[test]
fn one_seed_and_a_range_of_seeds_exclude_each_other() {
    let folder = tempfile::tempdir().expect("a folder");
    let line = refused(folder.path(), &["run", "--seed", "1", "--seeds", "1..5"]);
    assert!(line.contains("--seed") && line.contains("--seeds"), "{line}");
}

#[test]
fn unknown_flags_and_words_are_refused() {
    let folder = tempfile::tempdir().expect("a folder");
    assert!(refused(folder.path(), &["run", "--sead", "1"]).contains("--sead"));
    assert!(refused(folder.path(), &["fly"]).contains("fly"));
    assert!(refused(folder.path(), &["run", "--for", "60"]).contains("60s"));
    assert!(refused(folder.path(), &["run", "--jobs", "0"]).contains("from 1"));
    assert!(refused(folder.path(), &["run", "--seed", "3", "--shard", "1/2"]).contains("--shard leaves no seed"));
}

#[test]
fn the_error_for_an_unknown_scenario_lists_the_nearest_ones() {
    let folder = tempfile::tempdir().expect("a folder");
    let line = refused(folder.path(), &["run", "quota"]);
    assert!(line.contains("'quota'") && line.contains("`quota-raised`, `quota-exceeded`"), "{line}");
    assert!(refused(folder.path(), &["run", "no-such.toml"]).contains("no-such.toml"));
}

#[test]
fn a_scenario_that_names_no_nodes_is_refused() {
    let (folder, _) = folder_with("x.toml", "name = \"x\"\nwhy = \"x\"\n");
    let line = refused(folder.path(), &["run", "x.toml", "--seed", "1"]);
    assert!(line.contains("x.toml:") && line.contains("nodes"), "{line}");
    let (folder, _) = folder_with("x.toml", "name = \"x\"\nwhy = \"x\"\nnodes = 0\n");
    let line = refused(folder.path(), &["run", "x.toml", "--seed", "1"]);
    assert!(line.contains("x.toml:3: ") && line.contains("nodes"), "{line}");
}

#[test]
fn an_unknown_fault_is_refused_with_its_line_and_what_there_is() {
    let text = "name = \"x\"\nwhy = \"x\"\nnodes = 3\n\n[[faults]]\nkind = \"gremlin\"\nat_ms = [1]\nduration_ms = 1\n";
    let (folder, _) = folder_with("x.toml", text);
    let line = refused(folder.path(), &["run", "x.toml", "--seed", "1"]);
    assert!(line.contains("x.toml:6: ") && line.contains("`gremlin`; the nearest are") && line.len() < 200, "{line}");
}

#[test]
fn an_unknown_field_is_refused_with_its_line_and_what_is_allowed() {
    let (folder, _) = folder_with("x.toml", &format!("{BRIEF}converge_ms = 5\n"));
    let line = refused(folder.path(), &["run", "x.toml", "--seed", "1"]);
    assert!(line.contains("x.toml:8: "), "{line}");
    assert!(line.contains("converge_ms") && line.contains("converge_within_ms"), "{line}");
}

#[test]
fn a_folder_for_failures_that_cannot_be_written_is_refused_before_anything_runs() {
    let (folder, path) = folder_with("occupied", "not a folder");
    let line = refused(folder.path(), &["run", "calm", "--seed", "1", "--out", "occupied"]);
    assert!(line.contains("--out occupied"), "{line}");
    assert!(refused(folder.path(), &["run", "--out", "occupied/below"]).contains("not a directory"));
    assert_eq!(fs::read_to_string(path).expect("it is still there"), "not a folder");
}

#[test]
fn the_list_names_the_catalogue_from_any_folder() {
    let folder = tempfile::tempdir().expect("a folder");
    let output = detcd_sim(folder.path(), &["list"]);
    assert_eq!(output.status.code(), Some(0));
    let text = String::from_utf8(output.stdout).expect("text");
    let names: Vec<&str> = text.lines().filter_map(|line| line.split_whitespace().next()).collect();
    for name in ["calm", "leader-partition", "one-way-cut", "crash-storm", "power-loss-all", "slow-disk", "clock-skew"]
    {
        assert!(names.contains(&name), "{name} is listed");
    }
    assert!(names.contains(&"client-churn") && names.contains(&"swarm"));
}

#[test]
fn the_same_seeds_give_the_same_rows_whatever_runs_at_once() {
    let (folder, _) = folder_with("brief.toml", BRIEF);
    let run = |jobs: &str| {
        let output = detcd_sim(folder.path(), &["run", "brief.toml", "--seeds", "0..6", "--jobs", jobs, "--json"]);
        assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
        rows(&output).into_iter().map(|row| RunResult { wall_ms: 0, ..row }).collect::<Vec<_>>()
    };
    let alone = run("1");
    assert_eq!(alone.iter().map(|row| row.seed).collect::<Vec<_>>(), [0, 1, 2, 3, 4, 5]);
    assert!(alone.iter().all(|row| row.events > 100 && row.ops > 0 && row.sim_ms >= 3_000), "{alone:?}");
    assert!(alone.windows(2).all(|pair| pair[0].digest != pair[1].digest), "seeds differ");
    assert_eq!(run("4"), alone);
}

#[test]
fn runs_that_time_out_keep_their_places_in_a_campaign_that_resumes() {
    let (folder, _) = folder_with("brief.toml", BRIEF);
    // Planning ten minutes outlasts this timeout.
    let line = "run brief.toml --set phases.faults=10m --timeout 1ms --seeds 3..6 --campaign c --json";
    let args = Vec::from_iter(line.split(' '));
    let output = detcd_sim(folder.path(), &args);
    let results = Vec::from_iter(rows(&output).into_iter().map(|row| (row.seed, row.checker)));
    assert_eq!(results, [3, 4, 5].map(|seed| (seed, Some("timeout".to_string()))));
    assert_eq!(output.status.code(), Some(2));
    let resumed = detcd_sim(folder.path(), &args);
    assert_eq!((rows(&resumed).len(), resumed.status.code()), (0, Some(2)));
}

#[test]
fn a_run_that_times_out_has_no_figures_in_a_sweep() {
    let (folder, _) = folder_with("brief.toml", BRIEF);
    let line = "sweep brief.toml --vary phases.faults=10m --timeout 1ms --seeds 3..4 --json";
    let output = detcd_sim(folder.path(), &Vec::from_iter(line.split(' ')));
    let variant: serde_json::Value = serde_json::from_slice(&output.stdout).expect("one line of JSON");
    assert_eq!(["runs", "valid", "failures"].map(|key| variant[key].as_u64()), [1, 0, 1].map(Some));
    assert!(variant["write_outage_ms"]["p50"].is_null(), "{variant}");
}

#[test]
fn determinism_is_verified_and_nothing_is_left_behind() {
    let (folder, _) = folder_with("brief.toml", BRIEF);
    let output = detcd_sim(folder.path(), &["run", "brief.toml", "--seeds", "0..2", "--verify-determinism"]);
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stdout));
    let text = String::from_utf8(output.stdout).expect("text");
    assert!(text.lines().any(|line| line.starts_with("brief") && line.ends_with("ok")), "{text}");
    assert_eq!(names_in(folder.path()), ["brief.toml"]);
}

#[test]
fn a_failure_has_its_exit_status_its_file_and_the_command_to_run_it_again() {
    let (folder, _) = folder_with("hopeless.toml", HOPELESS);
    let args = ["run", "hopeless.toml", "--seed", "5", "--json", "--out", "failed/here"];
    let output = detcd_sim(folder.path(), &args);
    assert_eq!(output.status.code(), Some(2), "a liveness violation");
    let rows = rows(&output);
    assert_eq!(rows.len(), 1);
    assert_eq!(rows[0].verdict, Verdict::Liveness);
    assert!(rows[0].checker.is_some() && rows[0].detail.is_some());
    assert_eq!(rows[0].repro.as_deref(), Some("failed/here/hopeless-5.json"));
    assert!(folder.path().join("failed/here/hopeless-5.json").is_file());
    let said = String::from_utf8(output.stderr).expect("text");
    assert!(said.contains("detcd-replay run failed/here/hopeless-5.json"), "{said}");
}

/// Records the history of a short simulated run in which members crash.
fn recorded() -> (tempfile::TempDir, String) {
    let faults = "\n[[faults]]\nkind = \"crash\"\nat_ms = [200, 900]\nduration_ms = 400\n";
    let (folder, path) = folder_with("brief.toml", &format!("{BRIEF}{faults}"));
    let output = detcd_sim(folder.path(), &["record", "brief.toml", "--seed", "3", "--to", "history.jsonl"]);
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    let text = fs::read_to_string(path.with_file_name("history.jsonl")).expect("it is there");
    (folder, text)
}

fn checked(folder: &Path, text: &str) -> serde_json::Value {
    fs::write(folder.join("judged.jsonl"), text).expect("written");
    let output = detcd_sim(folder, &["check", "--json", "judged.jsonl"]);
    let line = String::from_utf8(output.stdout).expect("text");
    let value: serde_json::Value = serde_json::from_str(&line).expect("one object");
    let status = if value["verdict"] == "ok" { 0 } else { 1 };
    assert_eq!(output.status.code(), Some(status), "{line}{}", String::from_utf8_lossy(&output.stderr));
    value
}

#[test]
fn a_recorded_history_is_judged_and_its_spoilt_copies_are_refused_by_the_right_checker() {
    let (folder, text) = recorded();
    let counted = |what: &str| text.matches(what).count() as u64;
    let good = checked(folder.path(), &text);
    assert_eq!(good["verdict"], "ok", "{good}");
    assert_eq!(good["lines"], text.lines().count() as u64);
    assert!(good["ops"] == counted("\"event\":\"invoke\"") && counted("\"event\":\"invoke\"") > 50, "{good}");
    assert!(good["deaths"].as_u64().expect("a number") >= 2, "{good}");
    assert!(counted("\"event\":\"receive\"") > 0, "somebody watched");

    let without = |wrong: &dyn Fn(&str) -> bool| -> String {
        let place = text.lines().position(wrong).expect("there is such a line");
        text.lines().enumerate().filter(|(at, _)| *at != place).map(|(_, line)| format!("{line}\n")).collect()
    };
    let revision = |line: &str| line.contains("\"event\":\"revision\"");
    assert_eq!(checked(folder.path(), &without(&revision))["checker"], "serializability");
    // Remove a response of a watcher that received more later, so that it has a gap.
    let events = |line: &&str| line.contains("\"event\":\"receive\"") && line.contains("\"events\"");
    let watcher = |line: &str| line.split("\"watcher\":").nth(1).map(str::to_string);
    let received: Vec<&str> = text.lines().filter(events).collect();
    let more = |place: &usize| received[place + 1..].iter().any(|later| watcher(later) == watcher(received[*place]));
    let missed = received[(0..received.len()).find(more).expect("somebody received twice")];
    assert_eq!(checked(folder.path(), &without(&|line: &str| line == missed))["checker"], "watches");
    // Falsify the revision in the first response to a put.
    let put = text.lines().find(|line| line.contains("\"response\":{\"put\"")).expect("something was put");
    let lied = put.replacen("\"revision\":", "\"revision\":1", 1);
    assert_eq!(checked(folder.path(), &text.replacen(put, &lied, 1))["checker"], "serializability");
}

#[test]
fn a_history_of_7734d58_is_judged_as_then() {
    let answer = checked(tempfile::tempdir().expect("a folder").path(), include_str!("../released/history.jsonl"));
    let expected = r#"{"lines":329,"ops":91,"acknowledged":86,"unknown":2,"revisions":41,"events":110,"deaths":2,
        "verdict":"ok","checker":null,"detail":null,"by_key":null,"unjudged":{}}"#;
    assert_eq!(answer, serde_json::from_str::<serde_json::Value>(expected).expect("one object"));
}

#[test]
fn a_history_with_a_bad_line_is_refused_with_the_line_and_what_would_be_right() {
    let (folder, text) = recorded();
    let cut = &text[..text.trim_end().len() - 2];
    fs::write(folder.path().join("cut.jsonl"), cut).expect("written");
    let line = refused(folder.path(), &["check", "cut.jsonl"]);
    let last = text.lines().count();
    assert!(line.contains(&format!("cut.jsonl: line {last}: not a JSON object on one line")), "{line}");
    assert!(refused(folder.path(), &["check", "brief.toml"]).contains("brief.toml: line 1: "));
    assert!(refused(folder.path(), &["check", "no-such.jsonl"]).contains("no-such.jsonl: "));
    assert!(refused(folder.path(), &["record", "brief.toml"]).contains("--seed"));
}

#[test]
fn a_run_with_users_and_changing_members_is_recorded_and_judged() {
    let more = "[users]\n[members]\nchanges_per_minute = 120\n";
    let (folder, _) = folder_with("more.toml", &format!("{}{more}", BRIEF.replace("2_000", "6_000")));
    let output = detcd_sim(folder.path(), &["record", "more.toml", "--seed", "3"]);
    assert_eq!(status(&output), 0, "{}", text(&output.stderr));
    let history = text(&output.stdout);
    assert_eq!(checked(folder.path(), &history)["verdict"], "ok");
    let without = history.replace("\"users\":true", "\"users\":false");
    assert_eq!(checked(folder.path(), &without)["verdict"], "safety", "then nobody may be refused");
}

pub fn status(output: &Output) -> i32 {
    output.status.code().expect("it ended by itself")
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("text")
}

/// Returns the runs in a campaign's results, without the canary and without their wall-clock times.
fn kept(folder: &Path, campaign: &str) -> Vec<RunResult> {
    let results = fs::read_to_string(folder.join(campaign).join("results.jsonl")).expect("it is there");
    let runs = results.lines().filter(|line| !line.contains("\"planted\"") && !line.contains("\"format\""));
    runs.map(|line| RunResult { wall_ms: 0, ..serde_json::from_str(line).expect("each line is a row") }).collect()
}

#[test]
fn an_interrupted_campaign_goes_on_where_it_was_and_comes_to_the_same() {
    let (folder, _) = folder_with("brief.toml", BRIEF);
    let run = |args: &[&str]| {
        let output = detcd_sim(folder.path(), &[&["run", "brief.toml"], args].concat());
        assert_eq!(status(&output), 0, "{}{}", text(&output.stdout), text(&output.stderr));
        text(&output.stdout)
    };
    let coverage = |said: &str| said.split_once("marks were not reached").expect("a list, then a plot").1.to_string();
    let uninterrupted = coverage(&run(&["--seeds", "0..8", "--campaign", "whole"]));
    assert!(!uninterrupted.contains("wal: a torn tail was cut") && uninterrupted.contains("abstract states"));
    let said = run(&["--seeds", "0..8", "--campaign", "parts"]);
    assert!(said.contains("the canary failure was reported"), "{said}");
    // Simulate a crash that leaves three runs and half of the next line.
    let path = folder.path().join("parts/results.jsonl");
    let results = fs::read_to_string(&path).expect("it is there");
    let whole: usize = results.lines().take(5).map(|line| line.len() + 1).sum();
    fs::write(&path, &results[..whole + 40]).expect("written");
    let said = run(&["--campaign", "parts", "--jobs", "3"]);
    assert_eq!(coverage(&said), uninterrupted);
    assert!(!said.contains("canary"), "once is enough: {said}");
    assert!(said.lines().any(|line| line.starts_with("brief") && line.contains(" 8 ")), "{said}");
    assert_eq!(kept(folder.path(), "parts"), kept(folder.path(), "whole"));
    run(&["--campaign", "parts"]);
    assert_eq!(kept(folder.path(), "parts").len(), 8, "nothing was left to do");
    assert!(refused(folder.path(), &["run", "calm", "--campaign", "parts"]).contains("scenarios brief, not calm"));
    let others = refused(folder.path(), &["run", "brief.toml", "--seeds", "1..9", "--campaign", "parts"]);
    assert!(others.contains("other seeds"), "{others}");
}

/// That campaign had finished two runs of four, and was killed during the third.
#[test]
fn a_campaign_of_7734d58_goes_on() {
    let (folder, _) = folder_with("brief.toml", include_str!("../released/brief.toml"));
    let (results, before) = (folder.path().join("c/results.jsonl"), include_str!("../released/results.jsonl"));
    fs::create_dir(folder.path().join("c")).expect("made");
    fs::write(&results, before).expect("written");
    assert_eq!(status(&detcd_sim(folder.path(), &["run", "brief.toml", "--campaign", "c"])), 0);
    let after = kept(folder.path(), "c");
    assert_eq!(after.iter().map(|row| row.seed).collect::<Vec<_>>(), [0, 1, 2, 3]);
    let (done, _) = before.rsplit_once('\n').expect("whole lines, and half of one");
    assert!(fs::read_to_string(&results).expect("it is there").starts_with(done), "what was done stays");
}

#[test]
fn a_campaign_does_not_go_on_with_a_scenario_that_was_changed() {
    let (folder, path) = folder_with("brief.toml", BRIEF);
    let args = ["run", "brief.toml", "--seeds", "0..2", "--campaign", "c"];
    assert_eq!(status(&detcd_sim(folder.path(), &args)), 0);
    fs::write(&path, format!("{BRIEF}\n[expect]\nops = 1\n")).expect("written");
    let line = refused(folder.path(), &args);
    assert!(line.contains("the scenario brief has changed since the campaign was started by build "), "{line}");
    // A campaign that an older build started has no checksums, and can still be resumed.
    let results = folder.path().join("c/results.jsonl");
    let text = fs::read_to_string(&results).expect("it is there");
    let (before, rest) = text.split_once("\"texts\":[").expect("the head has checksums");
    let after = rest.split_once("],").expect("the list ends").1;
    fs::write(&results, format!("{before}{after}")).expect("written");
    assert_eq!(status(&detcd_sim(folder.path(), &args)), 0);
    assert!(refused(folder.path(), &["run", "calm", "--campaign", "c"]).contains("scenarios brief, not calm"));
}

#[test]
fn each_session_of_a_campaign_has_its_own_time_limit() {
    let (folder, _) = folder_with("brief.toml", BRIEF);
    let args = ["run", "brief.toml", "--campaign", "c", "--jobs", "1", "--for"];
    assert_eq!(status(&detcd_sim(folder.path(), &[&args[..], &["400ms"]].concat())), 0);
    let before = kept(folder.path(), "c");
    assert!(!before.is_empty());
    assert_eq!(status(&detcd_sim(folder.path(), &[&args[..], &["400ms"]].concat())), 0);
    let after = kept(folder.path(), "c");
    assert!(after.len() > before.len() && after.starts_with(&before));
    assert!(after.windows(2).all(|pair| pair[0].seed + 1 == pair[1].seed), "seed after seed");
}

#[test]
#[cfg(unix)]
fn ctrl_c_ends_a_run_with_its_summary() {
    use std::io::{BufRead, BufReader};
    use std::process::Stdio;

    let (folder, _) = folder_with("brief.toml", BRIEF);
    let mut program = Command::new(env!("CARGO_BIN_EXE_detcd-sim"));
    program.args(["run", "brief.toml", "--for", "2m", "--json"]).current_dir(folder.path());
    let mut child = program.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it can be run");
    let mut rows = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    rows.next().expect("a run is made").expect("text");
    assert!(Command::new("sh").args(["-c", &format!("kill -INT {}", child.id())]).status().expect("a shell").success());
    let runs = 1 + rows.count();
    let output = child.wait_with_output().expect("it ends");
    let summary = String::from_utf8_lossy(&output.stderr);
    let total = summary.lines().find_map(|line| line.strip_prefix("brief ")?.split_whitespace().next()?.parse().ok());
    assert_eq!((total, output.status.code()), (Some(runs), Some(130)), "{summary}");
}

#[test]
fn shards_are_merged_into_what_the_whole_would_have_been() {
    let (folder, _) = folder_with("brief.toml", BRIEF);
    fs::write(folder.path().join("hopeless.toml"), HOPELESS).expect("written");
    let run = |campaign: &str, shard: &str| {
        let args = ["run", "brief.toml", "hopeless.toml", "--seeds", "0..6", "--campaign", campaign, "--shard", shard];
        assert_eq!(status(&detcd_sim(folder.path(), &args)), 2, "the hopeless one fails");
    };
    run("one", "1/2");
    run("two", "2/2");
    run("all", "1/1");
    let merge = |files: &[&str]| -> serde_json::Value {
        let output = detcd_sim(folder.path(), &[&["merge", "--json"], files].concat());
        assert_eq!(status(&output), 2, "{}", text(&output.stderr));
        serde_json::from_str(&text(&output.stdout)).expect("one object")
    };
    let parts = merge(&["one/results.jsonl", "two/results.jsonl"]);
    let whole = merge(&["all/results.jsonl"]);
    for field in ["runs", "counting", "ops", "faults", "events", "sim_ms", "liveness", "marks", "verdict", "lacking"] {
        assert_eq!(parts[field], whole[field], "{field}");
    }
    assert!(parts["states"]["total"] == whole["states"]["total"] && whole["states"]["total"].as_u64() > Some(5));
    assert_eq!(parts["runs"], 12);
    assert!(parts["marks"].is_object());
    assert_eq!(parts["notes"], serde_json::json!([]));
    let twice = merge(&["one/results.jsonl", "two/results.jsonl", "one/results.jsonl"]);
    assert_eq!((&twice["runs"], &twice["failures"][0]["count"]), (&12.into(), &6.into()), "each run counts once");
    assert_eq!(twice["notes"], serde_json::json!(["duplicate runs, counted only once: 6"]));
    let half = merge(&["two/results.jsonl"]);
    let missing = "missing shards of the campaign on seeds 0..6: 1/2";
    assert_eq!(half["notes"], serde_json::json!([missing]));
    let failures = parts["failures"].as_array().expect("a list");
    assert_eq!(failures.len(), 1, "one mistake, however many seeds show it: {failures:?}");
    assert_eq!((&failures[0]["count"], &failures[0]["verdict"]), (&6.into(), &"liveness".into()));
    assert!(folder.path().join(failures[0]["repro"].as_str().expect("a path")).is_file());
}

#[test]
fn the_output_of_a_plain_run_is_merged_into_what_a_campaign_would_have_been() {
    let faults = "\n[[faults]]\nkind = \"crash\"\nat_ms = [200, 900]\nduration_ms = 400\n";
    let (folder, _) = folder_with("brief.toml", &format!("{BRIEF}{faults}\n[expect]\nops = 1_000_000\n"));
    let run = ["run", "brief.toml", "--seeds", "0..3"];
    let rows = detcd_sim(folder.path(), &[&run[..], &["--json"]].concat());
    assert_eq!(status(&rows), 0, "{}", text(&rows.stderr));
    fs::write(folder.path().join("rows"), &rows.stdout).expect("written");
    assert_eq!(status(&detcd_sim(folder.path(), &[&run[..], &["--campaign", "c"]].concat())), 4, "no run counts");
    let merge = |file: &str| -> serde_json::Value {
        let output = detcd_sim(folder.path(), &["merge", "--json", file]);
        assert_eq!(status(&output), 4, "{}", text(&output.stdout));
        serde_json::from_str(&text(&output.stdout)).expect("one object")
    };
    let (plain, campaign) = (merge("rows"), merge("c/results.jsonl"));
    for field in ["runs", "counting", "ops", "events", "marks", "verdict", "lacking"] {
        assert_eq!(plain[field], campaign[field], "{field}");
    }
    assert!(plain["marks"].as_object().is_some_and(|marks| !marks.is_empty()), "{plain}");
}

#[test]
fn a_campaign_that_did_too_little_or_lost_the_planted_failure_fails() {
    let (folder, _) = folder_with("brief.toml", &format!("{BRIEF}\n[expect]\nops = 1_000_000\n"));
    let output = detcd_sim(folder.path(), &["run", "brief.toml", "--seeds", "0..2", "--campaign", "idle"]);
    assert_eq!(status(&output), 4, "no run counts");
    assert!(text(&output.stdout).contains("inconclusive: only 0 of 2 runs of brief"), "{}", text(&output.stdout));
    let (folder, _) = folder_with("brief.toml", BRIEF);
    let args = ["run", "brief.toml", "--seeds", "0..2", "--campaign", "c", "--at-least"];
    assert_eq!(status(&detcd_sim(folder.path(), &[&args[..], &["runs=2"]].concat())), 0);
    let output = detcd_sim(folder.path(), &[&args[..], &["mark:repair: over=1"]].concat());
    assert_eq!(status(&output), 4);
    assert!(text(&output.stdout).contains("mark:repair: over is 0, below the minimum of 1"));
    assert!(
        refused(folder.path(), &["merge", "c/results.jsonl", "--at-least", "luck=1"]).contains("sim-s or mark:NAME")
    );

    let path = folder.path().join("c/results.jsonl");
    let results = fs::read_to_string(&path).expect("it is there");
    fs::write(&path, results.replace("\"planted\":true", "\"planted\":false")).expect("written");
    let output = detcd_sim(folder.path(), &["merge", "c/results.jsonl"]);
    assert_eq!(status(&output), 4);
    assert!(text(&output.stdout).contains("does not report the canary failure"));
    fs::write(&path, format!("{results}nonsense\n")).expect("written");
    let last = results.lines().count() + 1;
    assert!(refused(folder.path(), &["merge", "c/results.jsonl"]).contains(&format!("line {last}: ")));
}

#[test]
fn a_misspelt_mark_is_refused_before_anything_runs() {
    let (folder, _) = folder_with("x.toml", &format!("{BRIEF}\n[expect]\nmarks = [\"repair: ovr\"]\n"));
    let line = refused(folder.path(), &["run", "x.toml", "--seed", "1"]);
    assert!(line.contains("x.toml:10: ") && line.contains("did you mean 'repair: over'"), "{line}");
    let line = refused(folder.path(), &["run", "--campaign", "c", "--at-least", "mark:repair: ovr=1"]);
    assert!(line.contains("--at-least") && line.contains("did you mean 'repair: over'"), "{line}");
}

#[test]
fn the_planted_failure_fails_and_is_in_no_list() {
    let folder = tempfile::tempdir().expect("a folder");
    let output = detcd_sim(folder.path(), &["run", "must-fail", "--seeds", "0..3", "--json"]);
    assert_eq!(status(&output), 1, "{}", text(&output.stderr));
    assert!(rows(&output).iter().all(|row| row.checker.as_deref() == Some("serializability")));
    let list = detcd_sim(folder.path(), &["list"]);
    assert!(!text(&list.stdout).contains("must-fail"));
}

#[test]
fn a_run_that_does_not_count_says_why_once_and_a_mix_what_it_adds() {
    let (folder, _) =
        folder_with("brief.toml", &format!("\u{feff}{BRIEF}[workload.mix]\nput = 1\n[expect]\nfaults = 2\n"));
    let said = detcd_sim(folder.path(), &["run", "brief.toml", "--seeds", "0..3"]).stdout;
    let said = String::from_utf8(said).expect("text");
    assert_eq!(said.matches("[expect] is not met: 0 of 2 faults").count(), 1, "{said}");
    assert!(said.contains("brief: the mix also has get = 20, range = 8,"), "{said}");
}

#[test]
fn a_file_that_only_has_the_name_of_results_stays_as_it_is() {
    for text in ["mine", "mine\n{ too"] {
        let (folder, path) = folder_with("results.jsonl", text);
        assert_eq!(status(&detcd_sim(folder.path(), &["run", "calm", "--seed", "1", "--campaign", "."])), 64);
        assert_eq!(status(&detcd_sim(folder.path(), &["merge", "results.jsonl"])), 64);
        assert_eq!(fs::read_to_string(path).expect("it is there"), text);
    }
}

#[test]
fn show_prints_a_built_in_scenario_of_any_level() {
    let folder = tempfile::tempdir().expect("a folder");
    let show = |name| text(&detcd_sim(folder.path(), &["show", name]).stdout);
    assert_eq!(show("calm"), include_str!("../../catalogue/calm.toml"));
    assert_eq!(show("clients"), include_str!("../../catalogue/clients.toml"));
    assert!(refused(folder.path(), &["show", "helthy"]).contains("did you mean `healthy`?"));
}
