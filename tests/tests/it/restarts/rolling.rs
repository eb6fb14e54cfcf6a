//! Tests rolling restarts while etcd's Go client writes and watches.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::{etcd, launch};
use serde_json::Value;

use crate::restarts::tries;

/// Runs `trouble` on the cluster while etcd's Go client writes and watches. Returns that client's report.
pub fn under_load(cluster: &mut Cluster, untested: &str, trouble: impl FnOnce(&mut Cluster)) -> Option<Value> {
    let program = etcd::steady(untested)?;
    let mut command = launch::dying_with_us(&program).expect("the launcher is built");
    command.args(cluster.endpoints()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut client = launch::spawn(command).expect("it starts");
    let mut lines = BufReader::new(client.stdout.take().expect("piped")).lines();
    let mut line = || lines.next().expect("it has something to say").expect("text");
    let endpoints: Vec<String> = serde_json::from_str(&line()).expect("a list");
    assert!(!endpoints.is_empty(), "clients that look for the members find some");
    trouble(cluster);
    drop(client.stdin.take());
    let report = serde_json::from_str(&line()).expect("a report");
    assert!(client.wait().expect("our own child").success());
    Some(report)
}

pub fn count(report: &Value, what: &str) -> i64 {
    report[what].as_i64().expect("a number")
}

#[test]
fn a_rolling_restart_fails_no_write_and_ends_no_watch() {
    let mut cluster = Cluster::start(&ClusterOptions::three(launch::detcd())).expect("three members come up");
    let report = under_load(&mut cluster, "a rolling restart", |cluster| {
        for number in 0..tries(3) {
            cluster.terminate(number % 3).expect("it stops");
            cluster.restart(number % 3).expect("it comes back");
            std::thread::sleep(Duration::from_millis(200));
        }
    });
    let Some(report) = report else { return };
    assert!(report["failures"].is_null() && report["ends"].is_null(), "{report}");
    assert!(count(&report, "writes") > 100 && report["events"] == report["writes"], "{report}");
}

#[test]
fn kills_end_no_watch() {
    let mut cluster = Cluster::start(&ClusterOptions::three(launch::detcd())).expect("three members come up");
    let report = under_load(&mut cluster, "watches through kills", |cluster| {
        for number in 0..tries(3) {
            cluster.kill(number % 3);
            cluster.restart(number % 3).expect("it comes back");
            std::thread::sleep(Duration::from_millis(200));
        }
    });
    let Some(report) = report else { return };
    assert!(report["ends"].is_null(), "{report}");
    // A write that was in flight during a kill may have been applied without an acknowledgement.
    assert!(count(&report, "events") >= count(&report, "writes"), "{report}");
}
