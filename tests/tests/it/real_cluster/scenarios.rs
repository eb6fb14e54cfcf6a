//! Tests `detcd-sim real`, as `docs/simulator/runners.md` describes it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use detcd_tests::calls::wait_for;
use detcd_tests::{etcd, launch};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::tempdir;

/// Returns the command for a scenario with the sections `rest`. All its files are in `directory`.
pub fn real(directory: &Path, server: &Path, rest: &str) -> Command {
    let common = "name = 't'\nwhy = ''\nknobs = { heartbeat_interval_ms = 50, election_timeout_ms = 500 }";
    fs::write(directory.join("t.toml"), format!("{common}\n{rest}")).expect("written");
    let mut command = Command::new(launch::programs(&["detcd-sim", "detcd-real"]).join("detcd-sim"));
    command.args(["real", "t.toml", "--seed=1", "--out=.", "--json", "--server"]).arg(server);
    command.current_dir(directory).env("TMPDIR", directory).env_remove("DETCD_KEEP").stdout(Stdio::piped());
    command
}

pub fn result(command: &mut Command, status: i32) -> Value {
    let output = command.output().expect("it starts");
    assert_eq!(output.status.code(), Some(status), "{output:?}");
    serde_json::from_slice(&output.stdout).expect("one line of JSON")
}

/// Returns a server that runs the shell command `first` at each start, and then becomes detcd.
pub fn wrapped(directory: &Path, first: &str) -> PathBuf {
    let path = directory.join("server");
    fs::write(&path, format!("#!/bin/sh\n{first}\nexec '{}' \"$@\"\n", launch::detcd().display())).expect("written");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("it is ours");
    path
}

#[test]
fn a_sequence_restores_its_backup() {
    let Some(etcdctl) = etcd::etcdctl("restores a backup in a sequence") else { return };
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let scenario = "nodes = 1\nserver.operator.sequence = \
        ['start m1', 'expect m1', 'backup m1', 'stop m1', 'restore m1', 'start m1', 'expect m1']";
    let directory = tempdir().expect("a directory");
    let mut command = real(directory.path(), &launch::detcd(), scenario);
    let result = result(command.env("PATH", etcdctl.parent().expect("a directory")), 0);
    assert_eq!(result["servers"][0]["serving"], json!(["m1"]), "{result}");
}

#[test]
fn an_operators_steps_run_beside_requests() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let scenario =
        "nodes = 1\nsteps = ['put a 1', 'wipe leader', 'start m1', { until = 'get a', expect = 'a=1', within = '3s' }]";
    let directory = tempdir().expect("a directory");
    let result = result(&mut real(directory.path(), &launch::detcd(), scenario), 2);
    assert_eq!(result["servers"][0]["steps"][1]["machines"], json!(["m1"]), "{result}");
    assert!(result["servers"][0]["detail"].as_str().is_some_and(|it| it.contains("line 5: `until get a`")), "{result}");
}

#[test]
fn links_and_partitions_apply_to_both_peer_protocols() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    // Each member can receive from the leader, but not answer it.
    let scenario = "nodes = 3\nphases = { warmup_ms = 1000, faults_ms = 2500 }
        workload = { ops_per_second = 30, mix = { put = 5, get = 2, watch = 1, others = 0 } }
        regions = { site = ['m1', 'm2', 'm3'] }
        links = [{ from = 'site', to = 'site', latency_us = 20000 }]
        faults = [{ kind = 'one-way-cut', place = 'all follower', to = 'leader', at_ms = [0], duration_ms = 2500 }]";
    for server in [launch::detcd()].into_iter().chain(etcd::peer("relays between etcd members")) {
        // On a busy machine, the fault may fall into an election, and then has no link to cut.
        let attempt = |_| {
            let directory = tempdir().expect("a directory");
            let output = real(directory.path(), &server, scenario).output().expect("it starts");
            (output.status.code() != Some(4)).then_some((directory, output))
        };
        let (directory, output) = (0..5).find_map(attempt).expect("the fault is injected");
        assert!(output.status.success(), "{output:?}");
        let run: Value = serde_json::from_slice(&output.stdout).expect("one line of JSON");
        assert!(run["impact"]["write_latency_us"]["p50"].as_u64() >= Some(40_000), "{run}");
        assert!(run["impact"]["faults"][0]["write_outage_ms"].as_u64() >= Some(300), "{run}");
        assert!(run["by_key"].is_null(), "{run}");
        assert_eq!(directory.path().read_dir().expect("readable").count(), 1, "only the scenario is left");
    }
}

/// With a round trip of 100 ms, one client of a closed loop sends at most 20 of 50 puts in the two seconds that it has.
#[test]
fn every_planned_operation_is_counted_in_a_closed_and_in_an_open_loop() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    for (is_open, unsent) in [(false, 30..=50), (true, 0..=0)] {
        let scenario = format!(
            "nodes = 1\nphases = {{ warmup = 0, faults = '1s' }}\nnetwork.delay_min = '50ms'\n\
             workload = {{ clients = 1, ops_per_second = 50, open_loop = {is_open}, mix = {{ put = 1, others = 0 }} }}"
        );
        let directory = tempdir().expect("a directory");
        let run = result(&mut real(directory.path(), &launch::detcd(), &scenario), 0);
        let count = |name: &str| run["impact"][name].as_u64().expect("a count");
        assert_eq!(["succeeded", "failed", "indeterminate", "unsent"].map(count).iter().sum::<u64>(), 50, "{run}");
        assert!(unsent.contains(&count("unsent")) && run["warnings"][0].is_null() == is_open, "{run}");
    }
}

#[test]
fn steps_grow_a_cluster_and_fill_its_quota_and_one_that_fails_is_reported_with_its_line() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let scenario = "nodes = 1\nphases.warmup = 0\nsteps = [
        'crash m1', 'start m1 with quota=100KB', { until = 'ready' },
        { until = 'member add m2 --learner', expect = 'ok | already' }, 'member list', 'start m2',
        { until = 'member promote m2' }, { until = 'fill 99 keys of 10KB', expect = 'space exceeded' },
        { do = 'get a --consistency=s', via = 'm2', expect = 'count 7' }]";
    let directory = tempdir().expect("a directory");
    let run = result(&mut real(directory.path(), &launch::detcd(), scenario), 2);
    assert!(run["detail"].as_str().is_some_and(|it| it.starts_with("line 10: `get a")), "{run}");

    let refused =
        real(directory.path(), &launch::detcd(), "nodes = 3\nsteps = ['rot m1']").output().expect("it starts");
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.stdout.is_empty() && message.contains("t.toml:5: real processes do not support"), "{message}");
}

#[test]
fn a_watch_that_requires_a_leader_ends_without_one() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let directory = tempdir().expect("a directory");
    let mut command = real(directory.path(), &launch::detcd(), "");
    let scenario = include_str!("../../../../scenarios/tests/require-leader.toml");
    fs::write(directory.path().join("t.toml"), scenario).expect("written");
    result(&mut command, 0);
}

#[test]
fn a_run_without_any_of_its_faults_is_inconclusive() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let (directory, calm) = (tempdir().expect("a directory"), "nodes = 1\nphases = { warmup_ms = 0, faults_ms = 500 }");
    let scenario = format!("{calm}\nfaults = {{ kind = 'sync-stall', at_ms = 0, duration_ms = 100 }}");
    let run = result(real(directory.path(), &launch::detcd(), &scenario).arg("--host-disk"), 4);
    assert!(run["verdict"] == "not-judged" && run["detail"].to_string().contains("inconclusive"), "{run}");
    result(&mut real(directory.path(), &launch::detcd(), calm), 0);
    result(&mut real(directory.path(), &launch::detcd(), &format!("{calm}\nexpect.ops = 1_000_000")), 4);
}

#[test]
fn faults_are_injected_or_named_and_a_bound_fails_the_run() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let scenario = "nodes = 1\nphases = { warmup_ms = 200, faults_ms = 3500 }\ndisk = {}
        expect = { write_outage_ms_max = 100 }\nworkload.mix = { put = 9, alarm = 1, others = 0 }
        faults = [
            { kind = 'pause', at_ms = [0], duration_ms = 800 },
            { kind = 'client-cut', at_ms = [1000], duration_ms = 800 },
            { kind = 'restart', at_ms = [2000], duration_ms = 300 },
            { kind = 'disk-stall', name = 'stall', at_ms = [0], duration_ms = 1 },
            { kind = 'crash', after = 'stall ends', duration_ms = 1 },
        ]";
    let directory = tempdir().expect("a directory");
    let run = result(real(directory.path(), &launch::detcd(), scenario).arg("--host-disk"), 2);
    assert_eq!((&run["checker"], &run["deaths"]), (&json!("expect"), &json!(1)), "{run}");
    assert_eq!(run["faults"], json!({"pause": 1, "client-cut": 1, "restart": 1}));
    assert_eq!(
        run["left_out"],
        json!(["[disk]", "fault crash after `stall`", "fault disk-stall", "workload.mix.alarm"])
    );
    assert!([0, 1].iter().all(|at| run["impact"]["faults"][at]["write_outage_ms"].as_u64() >= Some(300)), "{run}");
}

#[test]
fn a_server_that_loses_its_data_or_exits_or_hangs_gets_a_report() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    for (at_restart, status, within_ms) in
        [("rm -r \"$4\"", 1, 60_000), ("exec sleep 600", 2, 200), ("exit 9", 3, 60_000)]
    {
        let scenario = format!(
            "nodes = 1\nphases = {{ warmup_ms = 0, faults_ms = 1200, converge_within_ms = {within_ms} }}
            faults = [{{ kind = 'crash', at_ms = [1000], duration_ms = 100 }}]"
        );
        let directory = tempdir().expect("a directory");
        let server = wrapped(directory.path(), &format!("[ -d \"$4\" ] && {at_restart}"));
        let run = result(&mut real(directory.path(), &server, &scenario), status);
        let read = |name| fs::read_to_string(directory.path().join(run[name].as_str().expect("a path"))).expect("kept");
        assert!(read("history").contains(r#""event":"died""#));
        assert!(read("report").contains("FAULT crash") && read("report").contains(" violated at "));
    }
}

#[test]
fn not_even_a_paused_member_outlives_the_command() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let scenario = "nodes = 1\nphases = { warmup_ms = 0, faults_ms = 100000 }
        faults = [{ kind = 'pause', at_ms = [0], duration_ms = 100000 }]";
    for (signal, status) in [(Signal::INT, Some(130)), (Signal::TERM, Some(130)), (Signal::KILL, None)] {
        let directory = tempdir().expect("a directory");
        let server = wrapped(directory.path(), "ln -s /proc/$$ process");
        let child = real(directory.path(), &server, scenario).spawn().expect("it starts");
        let state = || fs::read_to_string(directory.path().join("process/stat"));
        wait_for("the pause", || state().is_ok_and(|state| state.contains(") T ")));
        kill_process(Pid::from_child(&child), signal).expect("it is our child");
        assert_eq!(child.wait_with_output().expect("it exits").status.code(), status);
        wait_for("the member's exit", || state().map_or(true, |state| state.contains(") Z ")));
    }
}

#[test]
fn a_server_that_does_not_start_is_a_usage_error() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let directory = tempdir().expect("a directory");
    let output = real(directory.path(), Path::new("./absent"), "nodes = 3").output().expect("it starts");
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), error.lines().count()), (Some(64), 1), "{error}");
    assert!(error.contains("--server ./absent: ") && error.contains("No such file"), "{error}");
}

#[test]
fn a_crash_fails_an_operators_run() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    for (words, status) in [("panicked at a", 101), ("panic: failed to recover", 2)] {
        let directory = tempdir().expect("a directory");
        let script = format!("[ $1 = --name=m1 ] && mkdir once 2>&- && echo '{words}' && exit {status}");
        let scenario = "nodes = 1\nsteps = ['image m1', { do = 'get a', expect = 'error' }]";
        let run = result(&mut real(directory.path(), &wrapped(directory.path(), &script), scenario), 3);
        assert!(run["servers"][0]["detail"].as_str().is_some_and(|it| it.ends_with(words)), "{run}");
    }
}

#[test]
fn an_operators_run_is_inconclusive_if_each_act_has_failed() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let directory = tempdir().expect("a directory");
    let run = result(&mut real(directory.path(), &launch::detcd(), "nodes = 1\nsteps = ['roll-back m1']"), 4);
    assert_eq!(run["inconclusive"], "each of the operator's steps has failed", "{run}");
}

#[test]
fn an_operators_run_names_what_it_leaves_out_and_is_inconclusive_with_a_bound_or_without_its_judge() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let scenario = "nodes = 1\nsteps = ['image m1']";
    let directories = [(); 2].map(|()| tempdir().expect("a directory"));
    let bounded = format!("{scenario}\nexpect.ops_max = 0\ndisk = {{}}\nreal.flags = ['--no-such-flag=1']");
    let first = real(directories[0].path(), &launch::detcd(), &bounded).spawn().expect("it starts");
    let run = result(real(directories[1].path(), &launch::detcd(), scenario).arg("--server=false"), 4);
    assert!(run["inconclusive"].as_str().is_some_and(|it| it.starts_with("false has never taken a write")), "{run}");
    let output = first.wait_with_output().expect("it exits");
    let run: Value = serde_json::from_slice(&output.stdout).expect("one line of JSON");
    assert_eq!(output.status.code(), Some(4), "{run}");
    assert_eq!(run["left_out"], json!(["--no-such-flag", "[disk]", "[expect]"]));
}
