//! Tests wiped data directories: no acknowledged write is lost with a wiped member, and a cluster that is bootstrapped
//! a second time does not merge with the first.

use std::time::Duration;

use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::launch;

use crate::restarts::{WITHIN, block_on, own_value, put, tries, wait_for};

/// Starts three members, and waits until they know each other's directory IDs.
fn founded() -> (Cluster, [String; 3]) {
    let cluster = Cluster::start(&ClusterOptions::three(launch::detcd())).expect("three members come up");
    let urls = [0, 1, 2].map(|at: usize| cluster.members()[at].client_url());
    wait_for("the directories to be known", || cluster.has_met());
    (cluster, urls)
}

fn empty(cluster: &Cluster, at: usize) {
    std::fs::remove_dir_all(cluster.members()[at].data_dir()).expect("it was there");
}

#[test]
fn an_emptied_member_refuses_and_takes_no_acknowledged_write_with_it() {
    for _ in 0..tries(1) {
        let (mut cluster, urls) = founded();
        block_on(put(&urls[0], "older")).expect("three write");
        cluster.terminate(0).expect("it stops");
        block_on(put(&urls[1], "newer")).expect("two write");
        cluster.terminate(1).expect("it stops");
        cluster.kill(2);
        empty(&cluster, 2);
        cluster.launch(2).expect("it starts");
        cluster.launch(0).expect("it starts");
        let status = cluster.wait_exit(2, WITHIN).expect("it refuses");
        let log = cluster.members()[2].log();
        assert!(!status.success() && log.contains("has already been bootstrapped"), "{status}: {log}");
        assert_eq!(block_on(own_value(&urls[0])).expect("alone it reads"), Some("older".into()));
        cluster.restart(1).expect("it has the newer write");
        cluster.wait_ready(0).expect("two are a quorum");
        block_on(put(&urls[0], "newest")).expect("two write");
        assert_eq!(block_on(own_value(&urls[0])).expect("it reads"), Some("newest".into()));
    }
}

#[test]
fn a_cluster_that_is_bootstrapped_twice_keeps_both_histories_apart_and_reports_it() {
    let (mut cluster, urls) = founded();
    block_on(put(&urls[0], "first")).expect("three write");
    wait_for("the write to be everywhere", || {
        urls.iter().all(|url| block_on(own_value(url)).is_ok_and(|value| value.as_deref() == Some("first")))
    });
    for at in 0..3 {
        cluster.terminate(at).expect("it stops");
    }
    for at in [1, 2] {
        empty(&cluster, at);
        cluster.launch(at).expect("it starts");
    }
    cluster.wait_ready(1).expect("two are a quorum");
    cluster.wait_ready(2).expect("two are a quorum");
    block_on(put(&urls[1], "second")).expect("two write");
    cluster.launch(0).expect("it starts");
    wait_for("the first history to say so", || {
        cluster.members()[0].log().contains("rejecting Raft messages from remote peer")
    });
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(block_on(own_value(&urls[0])).expect("it reads"), Some("first".into()));
    assert_eq!(block_on(own_value(&urls[1])).expect("it reads"), Some("second".into()));
}
