//! Tests a member whose data differs from its peers' because it was restored from a different backup.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::{block_on, launch};
use etcd_client::{AlarmAction, AlarmType, Client};
use serde_json::{Value, json};

use super::{UNBUMPED, restore, sole};
use crate::monitoring::metric;
use crate::security::wait_for;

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

/// Returns the IDs of the members that have a CORRUPT alarm, if the member at `place` answers.
fn corrupt(cluster: &Cluster, place: usize) -> Option<Vec<u64>> {
    block_on(async {
        let mut client = Client::connect([&cluster.endpoints()[place]], None).await.ok()?;
        let list = client.alarm(AlarmAction::Get, AlarmType::Corrupt, None).await.ok()?;
        Some(list.alarms().iter().map(|alarm| alarm.member_id()).collect())
    })
}

/// Restores each member from a backup with its value, and starts them all.
fn restored(values: [&str; 3], flags: &[&str]) -> Cluster {
    let flags = flags.iter().map(ToString::to_string).collect();
    let options = ClusterOptions { flags, ..ClusterOptions::three(launch::detcd()) };
    let mut cluster = Cluster::prepare(&options).expect("folders and ports");
    for (place, value) in values.into_iter().enumerate() {
        let (is_done, said) = restore(&cluster, place, &backup(cluster.folder(), value), &[UNBUMPED]);
        assert!(is_done, "{said}");
    }
    (0..3).for_each(|place| cluster.launch(place).expect("it is started"));
    cluster
}

#[test]
fn a_member_with_another_backup_exits_and_the_others_take_writes() {
    let mut cluster = restored(["right", "right", "wrong"], &["--corrupt-check-time=1s"]);
    assert!(!cluster.wait_exit(2, TIMEOUT).expect("it ends").success());
    let log = cluster.members()[2].log();
    assert!(log.contains("differs from that of a quorum") && !log.contains("ready to serve"), "{log}");
    cluster.wait_ready(0).expect("two are a quorum");
    assert_eq!(corrupt(&cluster, 0), Some(Vec::new()));
    block_on(async {
        let mut client = Client::connect(&cluster.endpoints()[..1], None).await.expect("it serves");
        client.put("key", "value", None).await.expect("it writes");
    });
    for place in 0..2 {
        wait_for("the report", || metric(&cluster, place, "detcd_server_has_two_histories", &[]) == 1.0);
    }

    cluster.terminate(0).expect("it stops");
    for (other, revision) in [(cluster.folder().join("right"), 2), (cluster.members()[0].data_dir(), 3)] {
        let mut verify = Command::new(launch::detcd());
        verify.args(["verify", "-w", "json", "--compare"]).arg(other).arg(cluster.members()[2].data_dir());
        let report: Value = serde_json::from_slice(&verify.output().expect("it runs").stdout).expect("JSON");
        let put = |revision: i64| json!({ "revision": revision, "deleted": false });
        let keys = [json!({ "key": "a2V5", "here": put(2), "there": put(revision) })];
        assert_eq!(report["comparison"], json!({ "commonRevision": 1, "conflictRevision": 2, "keys": keys }));
    }
}

#[test]
fn three_different_backups_raise_the_alarm_and_serve_nothing() {
    let cluster = restored(["one", "two", "three"], &[]);
    for place in 0..3 {
        let begin = Instant::now();
        while corrupt(&cluster, place) != Some(vec![0]) {
            assert!(begin.elapsed() < TIMEOUT, "nobody finds out");
            std::thread::sleep(Duration::from_millis(100));
        }
        block_on(async {
            let mut client = Client::connect([&cluster.endpoints()[place]], None).await.expect("it serves");
            for refused in [client.put("key", "value", None).await.err(), client.get("key", None).await.err()] {
                let refused = refused.expect("it is refused").to_string();
                assert!(refused.contains("etcdserver: corrupt cluster"), "{refused}");
            }
        });
    }
}
