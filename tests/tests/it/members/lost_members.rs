//! Tests recovery from permanently lost members: a lost quorum (`--force-new-cluster`), or a member that never started.

use std::process::Command;

use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::launch;

use crate::members::{
    WITHIN, add_flags, added, block_on, empty, members, operator, own_value, put, urls, wait_for, write_everywhere,
};

const FORCE: &str = "--force-new-cluster";

/// Loses two of three members, and continues with the third alone.
fn sole_survivor() -> Cluster {
    let mut cluster = members(3);
    write_everywhere(&cluster, &[0, 1, 2], "of three");
    (0..3).for_each(|place| cluster.kill(place));
    add_flags(&mut cluster, 0, &[FORCE]);
    cluster.restart(0).expect("it goes on alone");
    assert_eq!(block_on(own_value(&urls(&cluster, &[0])[0])).expect("it reads"), Some("of three".into()));
    cluster
}

#[test]
fn the_last_member_goes_on_with_all_keys_and_the_cluster_grows_to_three_again() {
    let mut cluster = sole_survivor();
    let (third, _) = added(&mut cluster, &[0]);
    cluster.restart(third).expect("it joins");
    let (fourth, _) = added(&mut cluster, &[0, third]);
    cluster.restart(fourth).expect("it joins");
    write_everywhere(&cluster, &[0, third, fourth], "of three again");

    // The flag is still on its command line.
    cluster.terminate(0).expect("it stops");
    cluster.restart(0).expect("it has its data");
    assert!(cluster.members()[0].log().contains("was given at an earlier start"), "{}", cluster.members()[0].log());
    write_everywhere(&cluster, &[fourth, third, 0], "still three");
}

#[test]
fn a_former_member_that_comes_back_is_excluded_until_it_is_added_again() {
    let mut cluster = sole_survivor();
    let url = urls(&cluster, &[0]);
    block_on(put(&url[0], "alone")).expect("it writes");
    cluster.launch(1).expect("it starts");
    let says_so = || cluster.members()[1].log().contains("rejecting Raft messages from remote peer");
    wait_for("the former member to say that there are two histories", says_so);
    assert_eq!(block_on(own_value(&url[0])).expect("it reads"), Some("alone".into()));
    assert_eq!(block_on(operator::list(&url)).len(), 1);

    cluster.kill(1);
    empty(&cluster, 1);
    block_on(operator::add(&url, &cluster.members()[1].peer_url(), false));
    let both = [0, 1].map(|place: usize| format!("m{}={}", place + 1, cluster.members()[place].peer_url())).join(",");
    add_flags(&mut cluster, 1, &["--initial-cluster-state", "existing", "--initial-cluster", &both]);
    cluster.restart(1).expect("it joins");
    write_everywhere(&cluster, &[1, 0], "of two");
}

#[test]
fn a_sole_member_that_has_diverged_gets_a_new_incarnation_when_it_is_forced() {
    let mut cluster = sole_survivor();
    let dir = cluster.members()[0].data_dir().to_path_buf();
    let mut incarnation_after = |flag: &str| {
        cluster.kill(0);
        add_flags(&mut cluster, 0, &[flag]);
        cluster.restart(0).expect("it starts");
        cluster.terminate(0).expect("it stops");
        let output = Command::new(launch::detcd()).args(["verify", "-w", "json"]).arg(&dir).output().expect("it runs");
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).expect("a report");
        report["cluster"]["founding"].as_str().expect("an incarnation ID").to_owned()
    };
    let before = incarnation_after("--force-new-cluster=false");
    std::fs::write(dir.join("member/diverged"), "").expect("it is writable");
    assert_ne!(incarnation_after(FORCE), before);
}

#[test]
fn nobody_goes_on_alone_while_another_member_answers_or_without_data() {
    let mut cluster = members(3);
    write_everywhere(&cluster, &[0, 1, 2], "of three");
    cluster.terminate(0).expect("it stops");
    add_flags(&mut cluster, 0, &[FORCE]);
    let refusal = |cluster: &mut Cluster| {
        cluster.launch(0).expect("it starts");
        let status = cluster.wait_exit(0, WITHIN).expect("it refuses");
        assert!(!status.success());
        cluster.members()[0].log()
    };
    let log = refusal(&mut cluster);
    assert!(log.contains("--force-new-cluster: member ") && log.contains(" may still be running: "), "{log}");
    add_flags(&mut cluster, 0, &["--force-new-cluster=false"]);
    cluster.restart(0).expect("it is one of three as before");
    write_everywhere(&cluster, &[0, 1, 2], "of three as before");

    cluster.kill(0);
    empty(&cluster, 0);
    add_flags(&mut cluster, 0, &[FORCE]);
    let log = refusal(&mut cluster);
    assert!(log.contains("contains no member data to start a new cluster from"), "{log}");
}

#[test]
fn a_founder_that_never_came_is_removed_and_another_one_takes_its_place() {
    let options = ClusterOptions { program: launch::detcd(), members: 3, flags: Vec::new() };
    let mut cluster = Cluster::prepare(&options).expect("a folder and ports");
    (0..2).for_each(|place| cluster.launch(place).expect("it starts"));
    (0..2).for_each(|place| cluster.wait_ready(place).expect("two are a quorum"));
    let present = urls(&cluster, &[0, 1]);
    let id = block_on(operator::id_at(&present, &cluster.members()[2].peer_url()));
    block_on(operator::remove(&present, id));
    let (fourth, _) = added(&mut cluster, &[0, 1]);
    cluster.restart(fourth).expect("it joins");
    write_everywhere(&cluster, &[0, 1, fourth], "three at last");

    cluster.launch(2).expect("it comes after all");
    let status = cluster.wait_exit(2, WITHIN).expect("it ends");
    let log = cluster.members()[2].log();
    assert!(status.code() == Some(1) && log.contains("add it first"), "{status}: {log}");
}
