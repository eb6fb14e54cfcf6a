//! Tests a member whose data differs from its peers' because it was restored from a different backup.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::{block_on, launch};
use etcd_client::{AlarmAction, AlarmType, Client};

use super::{restore, sole};

/// How long the cluster may take to detect the corruption.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns a backup of a cluster whose only write was a put of `value` to `key`.
fn backup(folder: &Path, value: &str) -> PathBuf {
    let cluster = Cluster::start(&sole(&launch::detcd())).expect("it comes up");
    let bytes = block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        client.put("key", value, None).await.expect("it writes");
        let mut stream = client.snapshot().await.expect("it begins");
        let mut bytes = Vec::new();
        while let Some(part) = stream.message().await.expect("the stream continues") {
            bytes.extend_from_slice(part.blob());
        }
        bytes
    });
    let file = folder.join(value);
    std::fs::write(&file, bytes).expect("it can be written");
    file
}

/// Returns the IDs of the members that have a CORRUPT alarm.
fn corrupt(cluster: &Cluster) -> Vec<u64> {
    block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        let list = client.alarm(AlarmAction::Get, AlarmType::Corrupt, None).await.expect("it answers");
        list.alarms().iter().map(|alarm| alarm.member_id()).collect()
    })
}

#[test]
fn the_others_find_a_member_with_other_data_and_it_finds_itself_when_it_starts() {
    let folder = tempfile::tempdir().expect("a folder");
    let [right, wrong] = ["right", "wrong"].map(|value| backup(folder.path(), value));
    let flags = vec!["--corrupt-check-time=1s".to_owned()];
    let mut cluster = Cluster::prepare(&ClusterOptions { flags, ..ClusterOptions::three(launch::detcd()) });
    let cluster = cluster.as_mut().expect("folders and ports");
    for (place, file) in [&right, &right, &wrong].into_iter().enumerate() {
        let (is_done, said) = restore(cluster, place, file, &[]);
        assert!(is_done, "{said}");
    }
    cluster.start_all().expect("they open it");
    let member = block_on(async {
        let mut client = Client::connect([&cluster.endpoints()[2]], None).await.expect("it serves");
        client.status().await.expect("told").header().expect("a header").member_id()
    });
    let begin = Instant::now();
    while corrupt(cluster).is_empty() {
        assert!(begin.elapsed() < TIMEOUT, "nobody finds out");
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(corrupt(cluster), [member]);
    block_on(async {
        let mut client = Client::connect(cluster.endpoints(), None).await.expect("it serves");
        let refused = client.put("key", "value", None).await.expect_err("it is refused");
        assert!(refused.to_string().contains("etcdserver: corrupt cluster"), "{refused}");
    });

    cluster.terminate(2).expect("it stops");
    let checks = "--feature-gates=InitialCorruptCheck=true".to_owned();
    let arguments = [cluster.members()[2].arguments(), &[checks]].concat();
    cluster.set_arguments(2, arguments);
    cluster.launch(2).expect("it is started");
    assert!(!cluster.wait_exit(2, TIMEOUT).expect("it ends").success());
    let log = cluster.members()[2].log();
    assert!(log.contains("found data inconsistency with peers"), "{log}");
}
