//! Tests how `detcd-sim real` reports, sets aside and shrinks the violations of a faulty server.

use std::fs;
use std::path::Path;
use std::process::Command;

use detcd_tests::{etcd, launch};
use serde_json::{Value, json};
use tempfile::tempdir;

use super::scenarios::{real, result, wrapped};

/// A start of the server that loses all its data.
const FORGETS: &str = "[ -d \"$4\" ] && rm -r \"$4\"";
const RESTARTED: &str = "nodes = 1\nphases = { warmup = 0, faults = '1s', converge_within = '2s' }
    workload = { ops_per_second = 20, mix = { put = 1, others = 0 } }
    faults = [{ kind = 'kill', at = '600ms', duration = '50ms' }]";

fn sim(directory: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(launch::programs(&["detcd-sim", "detcd-real"]).join("detcd-sim"));
    command.arg("real").args(arguments).current_dir(directory).env("TMPDIR", directory);
    command
}

#[test]
fn a_campaign_groups_its_violations_and_sets_known_ones_aside() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let directory = tempdir().expect("a directory");
    let server = wrapped(directory.path(), "[ -d \"$4\" ] && echo 'last but one' && echo 'fatal: no 7' && exit 9");
    let run = result(&mut real(directory.path(), &server, RESTARTED), 3);
    assert_eq!(run["last_log_lines"], json!(["last but one", "fatal: no 7"]));
    let report = fs::read_to_string(directory.path().join(run["report"].as_str().expect("a path"))).expect("kept");
    assert!(report.contains(r#"["Observed","m1 exited"#) && report.contains("last but one"));

    let campaign = |known: &str| {
        fs::write(directory.path().join("known.toml"), known).expect("written");
        let arguments = ["t.toml", "--server=./server", "--seeds=3", "--jobs=3", "--out=.", "--known=known.toml"];
        let output = sim(directory.path(), &arguments).output().expect("it starts");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let signature = run["violations"][0]["signature"].as_str().expect("a text");
    let (status, text) = campaign("other = 'watches'");
    assert!(status == Some(3) && text.contains(&format!(" 3  {signature}\n")) && text.contains("| last but"), "{text}");
    let (status, text) = campaign(&format!("'bug 7' = '{signature}'"));
    assert!(status == Some(0) && text.contains(" 3  known: bug 7\n") && text.contains("0 of 3 runs passed"), "{text}");
    assert!(text.contains("not tested: the rest of the run"), "{text}");
}

#[test]
fn a_failure_shrinks_to_steps_that_fail_again() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let directory = tempdir().expect("a directory");
    // It exits at any restart, so only the kill matters.
    let server = wrapped(directory.path(), "[ -d \"$4\" ] && exit 9");
    result(&mut real(directory.path(), &server, RESTARTED), 3);
    let shrunk = result(&mut sim(directory.path(), &["--shrink=t-1", "--server=./server", "--jobs=3", "--json"]), 0);
    assert_eq!([&shrunk["steps"], &shrunk["failures"], &shrunk["runs"]], [1, 10, 10], "{shrunk}");
    let again = result(&mut sim(directory.path(), &["t-1/shrunk.toml", "--server=./server", "--out=.", "--json"]), 3);
    assert_eq!((&again["violations"][0]["signature"], &again["ops"]), (&shrunk["signature"], &json!(0)));
}

#[test]
fn a_member_that_forgets_its_revisions_breaks_several_rules_in_one_run() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let directory = tempdir().expect("a directory");
    let server = wrapped(directory.path(), FORGETS);
    let scenario = "nodes = 1\nphases = { warmup = 0, converge_within = '2s' }\nworkload.ops_per_second = 0
        steps = ['put a 1', 'put a 2', 'get a', 'sleep 200ms', 'restart m1', { until = 'get a' }, 'put a 3']";
    let run = result(&mut real(directory.path(), &server, scenario), 1);
    let checkers = Vec::from_iter(run["violations"].as_array().expect("a list").iter().map(|it| &it["checker"]));
    assert_eq!(checkers, ["serializability", "lives", "serializability"], "{run}");
}

/// Runs a scenario with users on `server`, and returns the lines of its history.
fn history_with_users(server: &Path, guests_permille: u32, seconds: u32) -> Vec<Value> {
    let scenario = format!(
        "nodes = 1\nphases = {{ warmup = 0, faults = '{seconds}s' }}\nreal.flags = ['--no-such-flag=1']
        users = {{ users = 1, roles = 1, edits_per_minute = 600, guests_permille = {guests_permille} }}
        [workload]\nops_per_second = 60\nopen_watches_max = 200
        mix = {{ put = 4, watch = 4, admin = 1, hash = 1, others = 0 }}"
    );
    let is_detcd = server == launch::detcd();
    let directory = tempdir().expect("a directory");
    // etcd 3.7.4 has a race in the creation of watchers.
    fs::write(directory.path().join("known.toml"), "race = 'right after its creation'").expect("written");
    let mut command = real(directory.path(), server, &scenario);
    command.args((!is_detcd).then_some("--known=known.toml"));
    let run = result(command.arg("--keep"), 0);
    assert_eq!(run["left_out"], json!(["--no-such-flag"]));
    let history = fs::read_to_string(directory.path().join(run["history"].as_str().expect("a path"))).expect("kept");
    let lines = Vec::from_iter(history.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")));
    assert_eq!(lines[0]["server_version"].as_str().map(|version| version.starts_with("detcd ")), Some(is_detcd));
    assert_eq!(lines[0]["users"], true);
    lines
}

/// A kind of line in a history, with its name.
type Wanted = (&'static str, fn(&Value) -> bool);

/// Makes longer runs until their histories have had each `wanted` line. A run skips the watches for which it is late,
/// as it is on a busy machine.
fn check_history(server: &Path, guests_permille: u32, wanted: &[Wanted]) {
    let mut missing = wanted.to_vec();
    for seconds in [2, 8, 32] {
        let lines = history_with_users(server, guests_permille, seconds);
        missing.retain(|(_, is_wanted)| !lines.iter().any(is_wanted));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no history of {} has {}", server.display(), missing[0].0);
}

#[test]
fn clients_log_in_defragment_and_request_progress_on_any_server() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    for server in [launch::detcd()].into_iter().chain(etcd::peer("users on etcd")) {
        check_history(&server, 1000, &[("a denial", |line| line["refused"] == "etcdserver: permission denied")]);
        // Only root may defragment, and a revocation ends a guest's watchers, often before they request progress.
        let is_progress = |line: &Value| line["response"]["watch_id"] == -1 && line["response"]["created"].is_null();
        let is_defragment = |line: &Value| line["response"]["defragment"].is_object();
        check_history(&server, 0, &[("progress", is_progress), ("a defragmentation", is_defragment)]);
    }
}

#[test]
fn a_panic_during_a_shutdown_is_a_crash() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let directory = tempdir().expect("a directory");
    // The panic is only in the log, which the member keeps until it is stopped.
    let server = wrapped(directory.path(), "[ -n \"$4\" ] && echo 'panic: oh'");
    let scenario = "nodes = 1\nphases.warmup = 0\nsteps = ['restart m1', { until = 'get a' }]";
    let run = result(&mut real(directory.path(), &server, scenario), 3);
    assert!(run["detail"].as_str().is_some_and(|it| it.ends_with("panic: oh")), "{run}");
}

#[test]
fn a_failed_step_is_not_shrunk() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let directory = tempdir().expect("a directory");
    let scenario = "nodes = 1\nphases.warmup = 0\nsteps = ['put a 1', { do = 'get a', expect = 'a=2' }]";
    result(&mut real(directory.path(), &launch::detcd(), scenario), 2);
    let output = sim(directory.path(), &["--shrink=t-1", "--server"]).arg(launch::detcd()).output().expect("it starts");
    assert!(String::from_utf8_lossy(&output.stderr).contains("a failed step cannot be shrunk"), "{output:?}");
}
