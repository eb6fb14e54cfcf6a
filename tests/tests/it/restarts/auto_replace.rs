//! Tests `--auto-replace`: a member that has lost its data rejoins with no command but its restart.

use std::fs;

use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::launch;

use crate::restarts::rolling::{count, under_load};
use crate::restarts::{WITHIN, block_on, own_value, put, wait_for};

fn replacing() -> Cluster {
    let mut cluster = Cluster::prepare(&ClusterOptions::three(launch::detcd())).expect("ports and a folder");
    for at in 0..3 {
        cluster.set_arguments(at, [cluster.members()[at].arguments(), &["--auto-replace".into()]].concat());
    }
    cluster.start_all().expect("three members come up");
    wait_for("the directories to be bound", || cluster.has_met());
    cluster
}

#[test]
fn each_member_loses_its_volume_in_turn_under_load() {
    let mut cluster = replacing();
    let report = under_load(&mut cluster, "lost volumes", |cluster| {
        for at in 0..3 {
            cluster.terminate(at).expect("it stops");
            fs::remove_dir_all(cluster.members()[at].data_dir()).expect("it was there");
            cluster.restart(at).expect("it rejoins");
        }
    });
    let Some(report) = report else { return };
    assert!(count(&report, "writes") > 0, "{report}");
    assert!(cluster.members().iter().all(|member| member.log().contains("has lost its data; replacing it")));
    assert_eq!(cluster.members()[0].log().matches("replacing a member's data directory").count(), 2);
}

#[test]
fn data_beyond_repair_is_moved_aside_only_while_the_others_have_a_quorum() {
    let mut cluster = replacing();
    let (url, wal) = (cluster.members()[2].client_url(), cluster.members()[2].data_dir().join("member/wal"));
    block_on(put(&url, "kept")).expect("three write");
    cluster.terminate(2).expect("it stops");
    let files = || fs::read_dir(&wal).expect("a WAL").map(|entry| entry.expect("an entry").path());
    // Without its watermark, a corrupt WAL cannot be repaired.
    for file in files().filter(|file| file.extension().is_some_and(|it| it == "wal" || it == "marks")) {
        fs::write(file, [0xa5; 8192]).expect("writable");
    }
    cluster.terminate(1).expect("it stops");
    let other = cluster.members()[0].client_url();
    let leader = async || etcd_client::Client::connect([&other], None).await.ok()?.status().await.ok();
    wait_for("the loss of the leader", || block_on(leader()).is_some_and(|status| status.leader() == 0));
    for error in ["data is damaged", "belongs to the same cluster and has a leader"] {
        cluster.launch(2).expect("it starts");
        assert!(!cluster.wait_exit(2, WITHIN).expect("it exits").success());
        assert!(cluster.members()[2].log().contains(error), "{}", cluster.members()[2].log());
    }
    assert!(files().all(|file| file.is_file()));
    cluster.restart(1).expect("two are a quorum");
    cluster.restart(2).expect("it rejoins");
    assert_eq!(block_on(own_value(&url)).expect("it reads"), Some("kept".into()));
    let lost = files().find(|file| file.is_dir()).expect("the data is kept");
    assert!(fs::read_dir(lost).expect("readable").count() > 1);
}

#[test]
fn a_member_exits_when_its_volume_arrives_late_and_that_volume_no_longer_counts() {
    let mut cluster = replacing();
    let dir = cluster.members()[2].data_dir();
    let [volume, hidden, file] = ["volume", "hidden", "saved.db"].map(|name| cluster.folder().join(name));
    cluster.terminate(2).expect("it stops");
    fs::rename(&dir, &volume).expect("it is unmounted");
    cluster.restart(2).expect("it replaces itself");
    block_on(put(&cluster.members()[1].client_url(), "acknowledged")).expect("they write");
    fs::rename(&dir, &hidden).and_then(|()| fs::rename(&volume, &dir)).expect("it is mounted");
    assert!(!cluster.wait_exit(2, WITHIN).expect("it exits").success());
    assert!(cluster.members()[2].log().contains("no longer leads to this member's directory"));

    cluster.terminate(1).expect("it stops");
    let mut verify = std::process::Command::new(launch::detcd());
    let output = verify.arg("verify").args([&cluster.members()[1].data_dir(), &dir]).arg("--save").arg(file).output();
    let said = String::from_utf8(output.expect("it runs").stdout).expect("text");
    assert!(said.contains("may have acknowledged newer writes"), "{said}");
}
