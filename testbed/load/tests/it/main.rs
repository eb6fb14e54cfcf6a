//! Integration tests of the `detcd-load` program.

mod kube;

use std::process::{Command, Output};

use detcd_harness::cluster::{Cluster, ClusterOptions, free_port};
use detcd_harness::launch;

fn load(endpoint: &str, more: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_detcd-load"));
    command.args(["--endpoints", endpoint]).args(more).output().expect("it starts")
}

#[test]
fn a_load_against_a_member_reports_its_operations() {
    let options = ClusterOptions { members: 1, ..ClusterOptions::three(launch::detcd()) };
    let cluster = Cluster::start(&options).expect("it serves");
    let output = load(&cluster.endpoints()[0], &["--seconds", "1", "--json"]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("one JSON object");
    assert!(report["operations"].as_u64() > Some(0), "{report}");
}

#[test]
fn an_unreachable_endpoint_is_named() {
    let address = format!("127.0.0.1:{}", free_port());
    let output = load(&format!("http://{address}"), &["--seconds", "1"]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains(&address), "{error}");
}
