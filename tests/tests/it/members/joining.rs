//! Tests members joining a cluster, and joins that must be rejected.

use std::time::Duration;

use detcd_tests::calls::wait_for;
use detcd_tests::cluster::{Cluster, ClusterOptions};
use etcd_client::{Client, MemberAddOptions};

use crate::members::{WITHIN, add_flags, added, block_on, empty, flag, members, operator, urls, write_everywhere};

#[test]
fn a_member_that_was_not_added_exits_with_instructions() {
    let mut cluster = members(1);
    let unlisted = cluster.prepare_joining(&[0]);
    cluster.launch(unlisted).expect("it starts");
    let status = cluster.wait_exit(unlisted, WITHIN).expect("it ends");
    let log = cluster.members()[unlisted].log();
    assert!(!status.success() && log.contains("add it first, with `etcdctl member add`"), "{status}: {log}");
}

#[test]
fn a_wiped_member_rejoins_only_after_it_is_added_again() {
    let mut cluster = members(2);
    let (third, old) = added(&mut cluster, &[0, 1]);
    cluster.restart(third).expect("it joins");
    write_everywhere(&cluster, &[0, 1, third], "three have it");
    cluster.kill(third);
    empty(&cluster, third);
    cluster.launch(third).expect("it starts");
    let status = cluster.wait_exit(third, WITHIN).expect("it refuses");
    let log = cluster.members()[third].log();
    assert!(!status.success() && log.contains("remove the member and add it again"), "{status}: {log}");

    // The replacement has the same ports and flags, but a new ID.
    let others = urls(&cluster, &[0, 1]);
    block_on(operator::remove(&others, old));
    let new = block_on(operator::add(&others, &cluster.members()[third].peer_url(), false));
    assert_ne!(old, new);
    cluster.restart(third).expect("it joins");
    write_everywhere(&cluster, &[third, 0, 1], "three have this, too");
    let ids: Vec<u64> = block_on(operator::list(&others)).iter().map(|member| member.id()).collect();
    assert!(ids.len() == 3 && ids.contains(&new), "{ids:x?} has {new:x}");
}

#[test]
fn a_member_can_be_replaced_on_its_own_ports_at_once_again_and_again() {
    let mut cluster = members(3);
    let all = [0, 1, 2];
    add_flags(&mut cluster, 2, &["--initial-cluster-state", "existing"]);
    for number in 0..3 {
        write_everywhere(&cluster, &all, &number.to_string());
        let (others, own_url) = (urls(&cluster, &[0, 1]), cluster.members()[2].peer_url());
        let old = block_on(operator::id_at(&others, &own_url));
        cluster.kill(2);
        empty(&cluster, 2);
        block_on(operator::remove(&others, old));
        block_on(operator::add(&others, &own_url, false));
        cluster.restart(2).expect("the new one joins");
    }
    write_everywhere(&cluster, &[2, 1, 0], "all have it");
}

#[test]
fn a_member_that_is_killed_at_any_moment_of_its_first_start_joins_with_the_same_flags() {
    let mut cluster = members(1);
    let mut present = vec![0];
    write_everywhere(&cluster, &present, "before");
    for uptime_ms in [3, 10, 30, 100, 300] {
        let (place, id) = added(&mut cluster, &present);
        for _ in 0..3 {
            cluster.launch(place).expect("it starts");
            std::thread::sleep(Duration::from_millis(uptime_ms));
            cluster.kill(place);
        }
        cluster.restart(place).expect("it joins");
        present.push(place);
        write_everywhere(&cluster, &present, &format!("after {uptime_ms} ms"));
        // Two members are enough for this test, and faster than more.
        present.pop();
        block_on(operator::remove(&urls(&cluster, &present), id));
        assert!(cluster.wait_exit(place, WITHIN).expect("it ends").success());
    }
}

#[test]
fn a_member_can_be_added_again_as_soon_as_it_is_removed() {
    let mut cluster = members(1);
    let second = cluster.prepare_joining(&[0]);
    block_on(async {
        let mut client = Client::connect(urls(&cluster, &[0]), None).await.expect("it serves");
        for _ in 0..5 {
            let as_learner = Some(MemberAddOptions::new().with_is_learner());
            let added = client.member_add([cluster.members()[second].peer_url()], as_learner).await;
            let id = added.expect("it is added").member().expect("it is told").id();
            client.member_remove(id).await.expect("it is removed");
        }
    });
}

#[test]
fn a_member_that_is_started_once_more_elsewhere_without_its_data_ends() {
    let mut cluster = members(3);
    write_everywhere(&cluster, &[0, 1, 2], "three are there");
    let twin = cluster.prepare_joining(&[]);
    let (peer_url, founders) = (cluster.members()[0].peer_url(), flag(&cluster, 0, "--initial-cluster"));
    let as_the_first = [
        ["--name", "m1"],
        ["--initial-advertise-peer-urls", &peer_url],
        ["--initial-cluster", &founders],
        ["--initial-cluster-state", "new"],
    ];
    add_flags(&mut cluster, twin, as_the_first.as_flattened());
    cluster.launch(twin).expect("it starts");
    let status = cluster.wait_exit(twin, WITHIN).expect("it ends");
    let log = cluster.members()[twin].log();
    assert!(!status.success() && log.contains("has already been bootstrapped"), "{status}: {log}");
}

#[test]
fn an_initial_member_that_comes_late_may_say_that_the_cluster_exists() {
    let mut cluster = Cluster::prepare(&ClusterOptions::three(detcd_tests::launch::detcd())).expect("three members");
    (0..2).for_each(|at| cluster.launch(at).expect("it starts"));
    (0..2).for_each(|at| cluster.wait_ready(at).expect("two are a quorum"));
    add_flags(&mut cluster, 2, &["--initial-cluster-state", "existing"]);
    cluster.restart(2).expect("it has never run");
    write_everywhere(&cluster, &[0, 1, 2], "three have it");
}

#[test]
fn a_member_that_restarts_without_a_quorum_says_that_it_has_no_leader() {
    let mut cluster = members(3);
    write_everywhere(&cluster, &[0, 1, 2], "three are there");
    (0..3).for_each(|at| cluster.kill(at));
    cluster.launch(0).expect("it starts");
    let says_so = || cluster.members()[0].log().contains("no leader; writes and linearizable reads fail");
    wait_for("the warning", says_so);
}
