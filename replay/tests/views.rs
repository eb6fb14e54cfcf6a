//! Filters, `explain` and `diff`, on the planted failure: a checker is lied to about the twentieth put.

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

#[test]
fn an_operation_is_followed_through_the_cluster_and_a_key_through_the_run() {
    let all = events(&[]);
    let last = all.last().expect("the answer to that put");
    let (op, key) = (last["about"][0]["op"].to_string(), last["about"][1]["key"].as_str().expect("its key"));
    let way = events(&["--op", &op]);
    assert!(way.len() < 30 && way.last() == Some(last) && way[0]["about"] == last["about"], "{way:?}");
    assert!(["call", "disk"].iter().all(|kind| way.iter().any(|event| event["kind"] == *kind)), "{way:?}");
    assert_eq!(events(&["--op", &op, "--kind", "client,fault"]).len(), 2);

    let (of_key, subject) = (events(&["--key", key]), json!({"key": key, "range_end": ""}));
    let names_it = |event: &&Value| event["about"].as_array().is_some_and(|about| about.contains(&subject));
    assert!(all.iter().filter(names_it).all(|event| of_key.contains(event)) && of_key.len() < all.len() / 4);
    assert_eq!(events(&["--lease", "0x1", "--watcher", "7777"]).len(), 0);
    said(&["trace", RUN, "--kind", "weather"], 64);
}

#[test]
fn the_story_has_the_leader_the_last_step_and_the_members() {
    let (page, trace) = (said(&["explain", RUN], 0), said(&["trace", RUN], 0));
    for part in ["serializability violated", "is Leader in term", trace.lines().last().expect("one"), "m3  Serving"] {
        assert!(page.contains(part), "{part} in {page}");
    }
    assert!(page.lines().count() < 90);
}

#[test]
fn the_nearest_run_that_passes_lacks_one_thing() {
    let folder = tempfile::tempdir().expect("a folder");
    let source = detcd_scenarios::catalogue::one("must-fail").expect("there is one");
    let file = detcd_scenarios::trial::make(&source, 1, false, folder.path()).row.repro.expect("it fails");
    let shrunk: Value = serde_json::from_str(&said(&["shrink", &file, "--json", "--for", "10m"], 0)).expect("JSON");
    let page = said(&["diff", shrunk["repro"].as_str().expect("a path")], 0);
    assert!(page.contains("Without operation") && page.contains("The passing run"), "{page}");
}
