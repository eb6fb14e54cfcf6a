//! Tests two processes that run as one member (docs/reference/start-rules.md, "Clones").

use std::process::Command;

use detcd_tests::cluster::Cluster;
use detcd_tests::launch;

use crate::members::{WITHIN, add_flags, block_on, empty, members, own_value, urls, wait_for, write_everywhere};

const ORIGINAL: usize = 2;

/// Starts three members, stops one, and gives a copy of its directory to a process with other ports. Returns the index
/// of that process, which has not started.
fn with_a_clone() -> (Cluster, usize) {
    let mut cluster = members(3);
    write_everywhere(&cluster, &[0, 1, 2], "before");
    cluster.terminate(ORIGINAL).expect("it stops");
    let clone = cluster.prepare_joining(&[0, 1]);
    let entry = |name: usize, place: usize| format!("m{}={}", name + 1, cluster.members()[place].peer_url());
    let list = [entry(0, 0), entry(1, 1), entry(ORIGINAL, clone)].join(",");
    add_flags(&mut cluster, clone, &["--name", "m3", "--initial-cluster", &list, "--auto-replace"]);
    copy(&cluster, ORIGINAL, clone);
    (cluster, clone)
}

fn copy(cluster: &Cluster, from: usize, to: usize) {
    let dirs = [from, to].map(|place| cluster.members()[place].data_dir());
    assert!(Command::new("cp").arg("-a").args(dirs).status().expect("cp starts").success());
}

/// Starts a process, which must exit with an error. Returns its log.
fn expect_exit(cluster: &mut Cluster, place: usize) -> String {
    cluster.launch(place).expect("it starts");
    assert!(!cluster.wait_exit(place, WITHIN).expect("it exits").success());
    cluster.members()[place].log()
}

/// Follows the advice of `Rule::Cloned`, `JoinError::Cloned`.
#[test]
fn a_clone_exits_beside_its_original_stays_down_without_it_and_can_be_restored() {
    let (mut cluster, clone) = with_a_clone();
    cluster.restart(ORIGINAL).expect("it resumes");
    write_everywhere(&cluster, &[0, 1, 2], "after");
    assert!(expect_exit(&mut cluster, clone).contains("another process runs as this member"));
    cluster.kill(ORIGINAL);
    assert!(expect_exit(&mut cluster, clone).contains(r#""rule":"cloned""#));
    cluster.restart(ORIGINAL).expect("it still is the member");
    write_everywhere(&cluster, &[ORIGINAL, 0, 1], "rebooted");

    // The advice for a separate cluster.
    let separate = cluster.prepare_joining(&[]);
    let [from, to] = [clone, separate].map(|place| cluster.members()[place].data_dir());
    let mut restore = Command::new(launch::detcd());
    restore.arg("restore").arg(from).arg("--data-dir").arg(to);
    let refusal = String::from_utf8(restore.output().expect("it runs").stderr).expect("text");
    let (_, revision) = refusal.trim_end().rsplit_once("give --revision ").expect("it names the way out");
    let restored = restore.args(["--revision", revision]).output();
    assert!(restored.as_ref().is_ok_and(|it| it.status.success()), "{restored:?}");
    cluster.restart(separate).expect("it is a cluster of its own");
    assert_eq!(block_on(own_value(&urls(&cluster, &[separate])[0])).expect("it reads"), Some("before".into()));

    // The advice for moving the member.
    cluster.terminate(ORIGINAL).expect("it stops");
    empty(&cluster, clone);
    copy(&cluster, ORIGINAL, clone);
    cluster.restart(clone).expect("it is the member now");
    write_everywhere(&cluster, &[clone, 0, 1], "moved");
}

#[test]
fn the_process_at_the_listed_url_exits_if_it_lacks_what_the_other_has_acknowledged() {
    let (mut cluster, clone) = with_a_clone();
    cluster.restart(clone).expect("a silent original refuses nobody");
    cluster.kill(1);
    write_everywhere(&cluster, &[0, clone], "only here");
    // Nobody is left who knows what the member has acknowledged.
    cluster.kill(0);
    cluster.launch(ORIGINAL).expect("it starts");
    cluster.launch(1).expect("it starts");
    assert!(!cluster.wait_exit(ORIGINAL, WITHIN).expect("it exits").success());
    assert!(cluster.members()[ORIGINAL].log().contains("it has entries that this one lacks"));
    let lagging = &urls(&cluster, &[1])[0];
    wait_for("the write", || block_on(own_value(lagging)).is_ok_and(|value| value.as_deref() == Some("only here")));
    write_everywhere(&cluster, &[clone, 1], "both");
}
