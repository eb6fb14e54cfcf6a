//! Tests the disks of real members. `conformance/` compares each disk fault with the simulated levels.

use detcd_tests::{etcd, launch};
use serde_json::json;
use tempfile::tempdir;

use super::scenarios::{real, result};

/// Returns whether this machine has no disk faults, and then reports the test as skipped.
pub fn lacks_fuse() -> bool {
    let obstacle = detcd_real::support::disk_obstacle();
    obstacle.inspect(|why| etcd::skipped(&format!("disk faults of real members: {why}"))).is_some()
}

#[test]
fn any_server_has_the_latency_of_the_disk_and_keeps_its_data_through_its_faults() {
    if lacks_fuse() {
        return;
    }
    let scenario = "nodes = 1\nphases.warmup = 0\ndisk = { sync = '40ms' }
        workload = { ops_per_second = 20, mix = { put = 1, others = 0 } }
        steps = ['put a 1', 'sleep 1s',
            'kill-at-fsync m1 by 3', { until = 'm1 down' }, 'heal', { until = 'ready' },
            'write-error m1', { until = 'm1 down' }, 'heal', { until = 'get a', expect = 'a=1' }]";
    for server in [launch::detcd()].into_iter().chain(etcd::peer("disk faults on etcd")) {
        let directory = tempdir().expect("a directory");
        let run = result(&mut real(directory.path(), &server, scenario), 0);
        assert_eq!((&run["faults"], &run["deaths"]), (&json!({"kill-at-fsync": 1, "write-error": 1}), &json!(2)));
        assert!(run["impact"]["write_latency_us"]["p90"].as_u64() >= Some(10_000), "{run}");
        assert_eq!(directory.path().read_dir().expect("readable").count(), 1, "the disk is unmounted and deleted");
    }
}

#[test]
fn without_disks_a_step_with_a_disk_fault_is_refused_before_the_run() {
    if etcd::lacks_linux("`detcd-sim real`") {
        return;
    }
    let directory = tempdir().expect("a directory");
    let mut command = real(directory.path(), &launch::detcd(), "nodes = 1\nsteps = ['no-space m1']");
    let refused = command.arg("--host-disk").output().expect("it starts");
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.stdout.is_empty() && message.contains("t.toml:5: `no-space` is a disk fault"), "{message}");
}
