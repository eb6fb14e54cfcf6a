//! Tests a data directory that was rolled back to an earlier state, for example by restoring a machine image.

use std::process::Command;
use std::time::Duration;

use detcd_tests::cluster::{Cluster, ClusterOptions};
use detcd_tests::launch;
use etcd_client::Client;

use crate::restarts::{WITHIN, block_on, own_value, put, tries, wait_for};

/// The time after which a member has durably recorded a commit index, and so still knows it after a restart.
const KNOWN_WITHIN: Duration = Duration::from_millis(500);

/// Starts three members, writes `older`, and copies a follower's data directory. Returns the indexes and client URLs of
/// the leader, that follower and the other one.
fn with_a_copy() -> (Cluster, [usize; 3], [String; 3]) {
    let mut cluster = Cluster::start(&ClusterOptions::three(launch::detcd())).expect("three members come up");
    wait_for("the directories to be known", || cluster.has_met());
    let leads = |at: &usize| block_on(is_leader(&cluster.members()[*at].client_url()));
    let leader = (0..3).find(leads).expect("somebody leads");
    let places = [0, 1, 2].map(|next| (leader + next) % 3);
    let urls = places.map(|at| cluster.members()[at].client_url());
    block_on(put(&urls[0], "older")).expect("three write");
    wait_for("the write", || block_on(own_value(&urls[1])).is_ok_and(|value| value.as_deref() == Some("older")));
    cluster.terminate(places[1]).expect("it stops");
    let dir = cluster.members()[places[1]].data_dir();
    let copied = Command::new("cp").arg("-r").arg(&dir).arg(dir.with_extension("old")).status().expect("cp starts");
    assert!(copied.success());
    cluster.restart(places[1]).expect("it starts again");
    (cluster, places, urls)
}

async fn is_leader(url: &str) -> bool {
    let mut client = Client::connect([url], None).await.expect("it serves");
    let status = client.status().await.expect("it tells");
    status.header().is_some_and(|header| header.member_id() == status.leader())
}

/// Kills the member, and replaces its data directory with the old copy.
fn bring_back(cluster: &mut Cluster, at: usize) {
    cluster.kill(at);
    let dir = cluster.members()[at].data_dir();
    std::fs::remove_dir_all(&dir).expect("it was there");
    std::fs::rename(dir.with_extension("old"), dir).expect("it was copied");
}

#[test]
fn a_member_with_an_old_disk_halts_or_gets_everything_back() {
    for _ in 0..tries(1) {
        let (mut cluster, [_, old, _], urls) = with_a_copy();
        block_on(put(&urls[0], "newer")).expect("three write");
        wait_for("the write", || block_on(own_value(&urls[1])).is_ok_and(|value| value.as_deref() == Some("newer")));
        bring_back(&mut cluster, old);
        cluster.launch(old).expect("it starts");
        // A leader that was elected since does not know what the member had acknowledged, and just sends it everything.
        wait_for("the member to halt, or to have everything back", || {
            cluster.members()[old].log().contains("this member lost data that it had acknowledged")
                || block_on(own_value(&urls[1])).is_ok_and(|value| value.as_deref() == Some("newer"))
        });
        assert_eq!(block_on(own_value(&urls[0])).expect("it reads"), Some("newer".into()));
        if cluster.members()[old].log().contains("this member lost data") {
            cluster.wait_exit(old, WITHIN).expect("it exits");
            // Nobody is left to tell it again.
            (0..3).for_each(|at| cluster.kill(at));
            expect_exit(&mut cluster, old);
            assert!(cluster.members()[old].log().contains("so it must not vote"));
        }
    }
}

#[test]
fn a_write_lost_through_an_old_disk_is_kept_and_reported_by_the_member_that_has_it() {
    for _ in 0..tries(1) {
        let (mut cluster, [knows, old, behind], urls) = with_a_copy();
        cluster.kill(behind);
        wait_for("two to write", || block_on(put(&urls[0], "newer")).is_ok());
        std::thread::sleep(KNOWN_WITHIN);
        cluster.kill(knows);
        bring_back(&mut cluster, old);
        cluster.launch(old).expect("it starts");
        cluster.restart(behind).expect("two are a quorum");
        cluster.wait_ready(old).expect("two are a quorum");
        assert_eq!(block_on(own_value(&urls[2])).expect("it reads"), Some("older".into()), "nobody here can know");
        block_on(put(&urls[2], "later")).expect("two write");
        let arguments = cluster.members()[knows].arguments().to_vec();
        cluster.set_arguments(knows, [&arguments[..], &["--auto-replace".into()]].concat());
        for _ in 0..2 {
            expect_exit(&mut cluster, knows);
            assert!(cluster.members()[knows].log().contains("differs from that of a quorum"));
        }
        block_on(put(&urls[1], "latest")).expect("the quorum has no alarm");

        // Both remedies of the message.
        let saved = cluster.folder().join("saved.db");
        let mut verify = Command::new(launch::detcd());
        verify.arg("verify").arg(cluster.members()[knows].data_dir()).arg("--save").arg(&saved);
        let verified = verify.output().expect("it starts");
        assert!(String::from_utf8_lossy(&verified.stdout).contains("give --revision 3"), "{verified:?}");
        assert!(std::fs::read(saved).expect("a backup").windows(5).any(|bytes| bytes == b"newer"));
        cluster.kill(old);
        cluster.kill(behind);
        cluster.set_arguments(knows, [&arguments[..], &["--force-new-cluster".into()]].concat());
        cluster.restart(knows).expect("it is forced");
        assert_eq!(block_on(own_value(&urls[0])).expect("it reads"), Some("newer".into()));
    }
}

fn expect_exit(cluster: &mut Cluster, at: usize) {
    cluster.launch(at).expect("it starts");
    assert!(!cluster.wait_exit(at, WITHIN).expect("it exits").success());
}
