//! `detcd-load kube` and `detcd-load dump` against real members.

use std::process::{Command, Output};

use detcd_harness::cluster::{Cluster, ClusterOptions};
use detcd_harness::launch;
use serde_json::Value;

/// Runs `detcd-load` with `words` and then `last`, which may contain spaces.
fn run(words: &str, last: impl AsRef<std::ffi::OsStr>) -> Output {
    Command::new(env!("CARGO_BIN_EXE_detcd-load")).args(words.split(' ')).arg(last).output().expect("it starts")
}

fn stdout(output: Output) -> Vec<u8> {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

fn assert_fails(output: Output, expected: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains(expected), "{error}");
}

#[test]
fn phases_run_in_order_on_a_started_cluster() {
    let words = "kube fill,old-list,steady,flood,compact,restart,join,list --objects 600 --value-bytes 100 \
        --seconds 0.1 --rate 100 --creates 20 --watchers 2 --readers 1 --json --detcd";
    let results: Value = serde_json::from_slice(&stdout(run(words, launch::detcd()))).expect("one JSON object");
    let figure = |phase: usize, name: &str| results["detcd"][phase][name].as_f64().expect(name);
    assert_eq!(figure(0, "written_mb"), 0.06);
    assert_eq!(figure(2, "events"), 2.0 * figure(2, "writes"), "{results}");
    for (phase, name) in
        (1..).zip(["lists", "writes", "p99_ratio", "compaction_s", "ready_s", "member_disk_mb", "lists"])
    {
        assert!(figure(phase, name) > 0.0, "{name} in {results}");
    }
}

#[test]
fn objects_from_a_file_are_dumped_with_their_previous_versions() {
    let options = ClusterOptions { members: 1, ..ClusterOptions::three(launch::detcd()) };
    let cluster = Cluster::start(&options).expect("it serves");
    let (endpoint, file) = (&cluster.endpoints()[0], cluster.folder().join("objects"));
    assert_fails(run("kube list --objects 1 --endpoints", endpoint), "run `fill` first");
    assert_fails(run("kube steady --objects 1 --seconds 0.1 --endpoints", endpoint), "run `fill` first");
    assert_fails(run("kube join --endpoints", endpoint), "join: requires --detcd or --etcd");

    let field = |text: &str| [&(text.len() as u32).to_le_bytes(), text.as_bytes()].concat();
    let versions = |key| [key, "old", key, "new"].map(field).concat();
    let fill = format!("kube fill,update --objects 1 --endpoints {endpoint} --values-file");
    std::fs::write(&file, &versions("a")[..10]).expect("it is writable");
    assert_fails(run(&fill, &file), "truncated");
    std::fs::write(&file, versions("a")).expect("it is writable");
    stdout(run(&fill, &file));
    assert_eq!(stdout(run("dump --prefix /kubeload/ --endpoints", endpoint)), versions("/kubeload/pods/0/a"));
}
