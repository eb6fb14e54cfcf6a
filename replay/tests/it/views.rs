//! Tests the views of a run (`trace`, `explain`, `diff`, `state`, `report`) and reseeding. They use the `must-fail`
//! scenario, which feeds a checker a wrong response to the twentieth put.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

const RUN: &str = "must-fail:1";

fn said(args: &[&str], status: i32) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_detcd-replay")).args(args).output().expect("it can be run");
    assert_eq!(output.status.code(), Some(status), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

fn events(filters: &[&str]) -> Vec<Value> {
    let text = said(&[&["trace", RUN, "--json"], filters].concat(), 0);
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// Runs a scenario that fails, replays its failure, and returns the result of shrinking it.
fn shrunk(text: &str, folder: &Path) -> Value {
    let source = detcd_scenarios::catalogue::parse("", text).expect("valid");
    let file = detcd_scenarios::campaign::runner::run_seed(&source, 1, false, folder).row.repro.expect("it fails");
    said(&["run", &file], 0);
    serde_json::from_str(&said(&["shrink", &file, "--json", "--for", "10m"], 0)).expect("JSON")
}

#[test]
fn an_operation_is_followed_through_the_cluster_and_a_key_through_the_run() {
    let all = events(&[]);
    let last = all.last().expect("the answer to that put");
    let (op, key) = (last["about"][0]["op"].to_string(), last["about"][1]["key"].as_str().expect("its key"));
    let way = events(&["--op", &op]);
    assert!(way.len() < 30 && way.last() == Some(last) && way[0]["about"] == last["about"], "{way:?}");
    assert!(["call", "disk"].iter().all(|kind| way.iter().any(|event| event["kind"] == *kind)), "{way:?}");
    assert_eq!(events(&["--op", &op, "--kind", "client,fault"]).len(), 2);
    let text = said(&["trace", RUN, "--op", &op], 0);
    assert!(["applies entry", "writes entry"].iter().all(|step| text.matches(step).count() >= 2), "{text}");
    assert!(text.split("op ").skip(1).all(|rest| rest.starts_with(&op)) && !text.contains("heartbeat"), "{text}");

    let (of_key, subject) = (events(&["--key", key]), json!({"key": key, "range_end": ""}));
    let names_it = |event: &&Value| event["about"].as_array().is_some_and(|about| about.contains(&subject));
    assert!(all.iter().filter(names_it).all(|event| of_key.contains(event)) && of_key.len() < all.len() / 4);
    assert_eq!(events(&["--lease", "0x1", "--watcher", "7777"]).len(), 0);
    said(&["trace", RUN, "--kind", "weather"], 64);
}

#[test]
fn the_story_has_the_leader_the_last_step_and_the_members() {
    let page = said(&["explain", RUN, "--no-shrink"], 0);
    let trace = said(&["trace", RUN], 0);
    for part in [
        "serializability violated",
        "is Leader in term",
        trace.lines().last().expect("one"),
        "Invariant: Each operation",
    ] {
        assert!(page.contains(part), "{part} in {page}");
    }
    let members: Vec<&str> =
        page.split_once("Member state after the last event").expect("a table").1.split_whitespace().collect();
    assert!(members.windows(2).any(|cells| matches!(cells, ["m3", "Follower" | "Leader"])), "{page}");
    assert!(page.lines().count() < 90);
}

#[test]
fn the_story_begins_with_all_that_shrinking_has_left() {
    let page = said(&["explain", "ignored-fsync:1", "--for", "10m"], 0);
    let (top, rest) = page.split_once("\nWhat is left after shrinking\n").expect("the causes");
    assert!(!top.contains("FAULT") && !page.contains("pause"), "{page}");
    let causes = rest.split("\n\n").next().expect("a section");
    let places = ["1 member", "sync-ignored m1", "power-loss"].map(|part| causes.find(part));
    assert!(places[0].is_some() && places.is_sorted() && causes.lines().count() < 8, "{page}");
    assert!(page.lines().all(|line| line.chars().count() <= 100), "{page}");
}

/// With so much loss nothing commits. Without its requests, the run would commit nothing even without the loss.
#[test]
fn a_stall_keeps_its_workload_and_its_cause() {
    let text = "name = 'stall'\nnodes = 3\nphases.faults = '12s'\nnetwork.loss_permille = 1000\n\
                knobs = { election_timeout = '100ms', heartbeat_interval = '10ms' }\n\
                workload = { ops_per_second = 20, timeout = '500ms', mix = { put = 10, others = 0 } }";
    let folder = tempfile::tempdir().expect("a folder");
    let shrunk = shrunk(text, folder.path());
    let scenario = std::fs::read_to_string(shrunk["scenario"].as_str().expect("a path")).expect("it is there");
    assert!(
        ["progress violated", "loss_permille", "ops_per_second = 20"].iter().all(|it| scenario.contains(it)),
        "{scenario}"
    );
    let page = said(&["explain", shrunk["repro"].as_str().expect("a path")], 0);
    assert!(page.contains(" requests: ") && page.lines().count() < 50, "{page}");
}

#[test]
fn a_printed_time_selects_its_event() {
    let trace = said(&["trace", RUN], 0);
    let all = events(&[]);
    // One event is in the warm-up, and one after it.
    for index in [50, all.len() - 2] {
        let line = trace.lines().nth(index).expect("a line");
        let time = line.split_whitespace().next().expect("a time");
        assert_eq!(time.starts_with('-'), index == 50, "{line}");
        assert!(said(&["trace", RUN, "--since", time, "--until", time], 0).contains(line), "{line}");
        let ms = (all[index]["at_ns"].as_u64().expect("a time of the run") / 1_000_000).to_string();
        assert_eq!(events(&["--since", time, "--until", time]), events(&["--from-ms", &ms, "--to-ms", &ms]));
        assert_eq!(said(&["state", RUN, "--at", time], 0), said(&["state", RUN, "--at-ms", &ms], 0));
    }
}

#[test]
fn an_exceeded_bound_is_replayed_shrunk_to_its_fault_and_explained() {
    let text = "name = 'bound'\nwhy = ''\nnodes = 3\nphases.faults_ms = 6000\nexpect.write_outage_ms_max = 3000\n\
                workload = { ops_per_second = 5, mix = { put = 1, others = 0 } }\n\
                faults = [{ kind = 'pause', at_ms = [100], duration_ms = 50 },\n\
                { kind = 'power-loss', at_ms = [1000], duration_ms = 4000 }]";
    let folder = tempfile::tempdir().expect("a folder");
    let shrunk = shrunk(text, folder.path());
    let page = said(&["explain", shrunk["repro"].as_str().expect("a path")], 0);
    for part in ["expect violated", "above its bound", "of 3000", "after power-loss", "\nknobs:", "  power-loss for "] {
        assert!(page.contains(part) && !page.contains("pause"), "{part} in {page}");
    }
}

#[test]
fn steps_that_exceed_a_bound_stay_steps_and_lose_the_harmless_ones() {
    let text = "name = 'bound'\nnodes = 3\nexpect.write_outage_max = '2900ms'\n\
                steps = [{ at = '1s', do = 'pause follower for 50ms' }, { at = '3s', do = 'kill m1, m2 for 3s' }]";
    let folder = tempfile::tempdir().expect("a folder");
    let shrunk = shrunk(text, folder.path());
    assert!(shrunk["steps"] == 1 && shrunk["failing_seeds"].as_u64() > Some(10), "{shrunk}");
}

#[test]
fn a_slow_failover_is_still_one_after_shrinking() {
    let text = "name = 'bound'\nnodes = 3\nphases.faults = '9s'\nexpect.write_outage_max = '700ms'\n\
                faults = [{ kind = 'crash', place = 'leader', at = '1s', duration = '3s' },\n\
                { kind = 'loss', at = ['5s', '7s'], duration = '1s', strength = 50 }]";
    let folder = tempfile::tempdir().expect("a folder");
    let shrunk = shrunk(text, folder.path());
    let source = detcd_scenarios::catalogue::one(shrunk["scenario"].as_str().expect("a path")).expect("valid");
    let report = detcd_sim::run(&source.scenario, shrunk["seed"].as_u64().expect("a seed"), &Default::default());
    assert_eq!((source.scenario.nodes.min, report.fault_count()), (3, 1));
    assert!(report.leader_changes > 0 && (701..2_900).contains(&report.impact.write_outage_ms), "{}", report.impact);
}

#[test]
fn the_nearest_run_that_passes_lacks_one_thing() {
    let folder = tempfile::tempdir().expect("a folder");
    // The second needs twenty operations, and takes long to shrink.
    let (name, difference) = detcd_core::testing::sized(
        ("ignored-fsync", "Without the step `power-loss"),
        ("must-fail", "Without operation"),
    );
    let source = detcd_scenarios::catalogue::one(name).expect("there is one");
    let file =
        detcd_scenarios::campaign::runner::run_seed(&source, 1, false, folder.path()).row.repro.expect("it fails");
    let shrunk: Value = serde_json::from_str(&said(&["shrink", &file, "--json", "--for", "10m"], 0)).expect("JSON");
    let page = said(&["diff", shrunk["repro"].as_str().expect("a path")], 0);
    assert!(page.contains(difference) && page.contains("The passing run"), "{page}");
}

#[test]
fn reseeded_runs_are_counted_and_each_can_be_inspected() {
    let counted = said(&["run", RUN, "--from", "500", "--weather", "0..4"], 1);
    assert!(counted.starts_with("4 of 4 runs reseeded at -0.5s fail"), "{counted}");
    assert_eq!(said(&["run", RUN, "--branch-at", "-0.5s", "--reseed", "0..4"], 1), counted);
    let is_same = |ms| events(&["--to-ms", ms]) == events(&["--to-ms", ms, "--from", "1500", "--weather", "7"]);
    assert!(is_same("1499") && !is_same("1700"));
    let state = said(&["state", RUN, "--at-ms", "1700"], 0);
    assert!(state.contains(&format!("after event {},", events(&["--to-ms", "1700"]).len())), "{state}");
    said(&["run", RUN, "--from", "99999999", "--weather", "1"], 64);
    said(&["explain", RUN, "--from", "99999999", "--weather", "1"], 64);
    said(&["trace", RUN, "--from", "5", "--weather", "0..2"], 64);
}

#[test]
fn bisection_finds_that_the_canary_fails_with_any_timing() {
    let curve = said(&["bisect", RUN, "--runs", "2", "--json", "--for", "10m"], 0);
    let curve: Value = serde_json::from_str(&curve).expect("JSON");
    let points = curve["points"].as_array().expect("a list");
    assert!(points.len() > 4 && points.iter().all(|point| point["failed"] == 2) && curve["event"].is_null(), "{curve}");
    said(&["bisect", RUN, "--runs", "0"], 64);
}

#[test]
fn a_short_name_selects_what_its_long_id_does() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("short.toml");
    std::fs::write(&file, "name = 'short'\nwhy = ''\nnodes = 3\nphases.faults_ms = 1000").expect("written");
    let run = format!("{}:1", file.display());
    let first = said(&["trace", &run, "--op", "o1", "--json"], 0);
    let first: Value = serde_json::from_str(first.lines().next().expect("its request")).expect("JSON");
    let long = first["about"][0]["op"].to_string();
    let text = said(&["trace", &run, "--op", &long], 0);
    assert!(text.contains("begins op o1:") && !text.contains(&long), "{text}");
    said(&["trace", RUN, "--op", "o999"], 64);
}

#[test]
fn the_released_flags_are_aliases_of_reseed_and_reseed_at() {
    let trace = |[at, seed]: [&str; 2]| events(&["--to-ms", "1700", at, "1500", seed, "7"]);
    let reseeded = trace(["--from", "--weather"]);
    assert!(reseeded == trace(["--from", "--reseed"]) && reseeded == trace(["--reseed-at", "--reseed"]));
    assert!(reseeded != events(&["--to-ms", "1700"]));
    let help = said(&["run", "--help"], 0);
    assert!(
        ["--reseed <N>", "--weather", "--from <MS>", "--reseed-at"].iter().all(|flag| help.contains(flag)),
        "{help}"
    );
}

#[test]
fn a_report_replaces_a_report_and_nothing_else() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("page.html");
    let report = |status| said(&["report", RUN, "--no-shrink", "--html", path.to_str().expect("text")], status);
    assert_eq!(report(0), report(0));
    let page = std::fs::read_to_string(&path).expect("it is there");
    let data = page.split_once("title=\"Full run\">").and_then(|it| it.1.split_once('<')).expect("its data").0;
    let data: Value = serde_json::from_str(data).expect("JSON");
    assert_eq!(data["text"].as_array().map(Vec::len), Some(events(&[]).len()));
    let story = data["story"].to_string();
    assert!(["begins op", "as entry", "as revision", "ends op"].iter().all(|part| story.contains(part)), "{story}");
    std::fs::write(&path, "mine").expect("written");
    report(64);
    assert_eq!(std::fs::read(&path).expect("it is there"), b"mine");
}

#[test]
fn messages_requests_and_answers_are_data() {
    let all = events(&[]);
    let appends = |event: &&Value| event["message"]["kind"] == "MsgAppend" && event["entries"][0]["appended"].is_u64();
    let append = all.iter().rfind(appends).expect("a follower gets an entry");
    assert_eq!(append["message"]["entries"][0]["index"], append["entries"][0]["appended"]);
    assert_eq!(append["message"]["term"], append["status"]["term"]);
    let answer = &all.last().expect("the answer to that put")["history"][0];
    assert!(answer["event"] == "return" && answer["response"]["put"].is_object(), "{answer}");
}

#[test]
fn a_view_of_another_run_than_the_files_says_so() {
    let folder = tempfile::tempdir().expect("a folder");
    let source = detcd_scenarios::catalogue::one("must-fail").expect("there is one");
    let file =
        detcd_scenarios::campaign::runner::run_seed(&source, 1, false, folder.path()).row.repro.expect("it fails");
    let mut failure = detcd_scenarios::failure::Failure::read(file.as_ref()).expect("it was just written");
    let page = folder.path().join("page.html");
    for (seed, is_another) in [(1, false), (2, true)] {
        (failure.build.source, failure.seed) = ("other".into(), seed);
        std::fs::write(&file, failure.to_text()).expect("written");
        let mut report = Command::new(env!("CARGO_BIN_EXE_detcd-replay"));
        let output =
            report.args(["report", &file, "--no-shrink", "--html"]).arg(&page).output().expect("it can be run");
        for text in [output.stderr, std::fs::read(&page).expect("it is there")] {
            assert_eq!(String::from_utf8_lossy(&text).contains("the replay diverges from"), is_another);
        }
    }
}
