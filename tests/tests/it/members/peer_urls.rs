//! Tests changing a member's peer URLs.

use std::time::Duration;

use detcd_tests::cluster::{Cluster, free_port};

use crate::members::{add_flags, added, block_on, flag, members, operator, urls, wait_for, write_everywhere};

/// Updates a member's peer URL through the members `through`, and restarts it on the new port.
fn relocate(cluster: &mut Cluster, place: usize, through: &[usize]) {
    let (old, new) = (flag(cluster, place, "--listen-peer-urls"), format!("http://127.0.0.1:{}", free_port()));
    let others = urls(cluster, through);
    let id = block_on(operator::id_at(&others, &old));
    block_on(operator::relocate(&others, id, &new));
    if cluster.members()[place].pid().is_some() {
        cluster.terminate(place).expect("it stops");
    }
    let founders = flag(cluster, place, "--initial-cluster").replace(&old, &new);
    let flags =
        [["--listen-peer-urls", &new], ["--initial-advertise-peer-urls", &new], ["--initial-cluster", &founders]];
    add_flags(cluster, place, flags.as_flattened());
    cluster.restart(place).expect("it has its data");
}

#[test]
fn members_whose_peer_url_changes_are_reached_there() {
    let mut cluster = members(2);
    let (third, _) = added(&mut cluster, &[0, 1]);
    cluster.restart(third).expect("it joins");
    write_everywhere(&cluster, &[0, 1, third], "before");
    // Move an initial member, and one that has joined later.
    for place in [0, third] {
        relocate(&mut cluster, place, &[0, 1, third]);
        write_everywhere(&cluster, &[place, 0, 1, third], &format!("{place} is there"));
    }
}

#[test]
fn a_member_whose_peer_url_was_updated_works_on_the_old_one_until_it_moves() {
    let mut cluster = members(2);
    let both = urls(&cluster, &[0, 1]);
    let id = block_on(operator::id_at(&both, &cluster.members()[0].peer_url()));
    block_on(operator::relocate(&both, id, &format!("http://127.0.0.1:{}", free_port())));
    // This is longer than a leader remains in office without a quorum.
    std::thread::sleep(Duration::from_secs(3));
    write_everywhere(&cluster, &[0, 1], "both are there");
    cluster.kill(0);
    cluster.restart(0).expect("it starts as before");
    write_everywhere(&cluster, &[1, 0], "both are there again");
}

#[test]
fn a_member_finds_the_others_who_have_all_moved_while_it_was_down() {
    let mut cluster = members(3);
    write_everywhere(&cluster, &[0, 1, 2], "before");
    cluster.terminate(2).expect("it stops");
    for place in [0, 1] {
        relocate(&mut cluster, place, &[0, 1]);
    }
    write_everywhere(&cluster, &[0, 1], "after");
    cluster.launch(2).expect("it starts");
    wait_for("it to have the newest write", || {
        let own = block_on(crate::members::own_value(&cluster.members()[2].client_url()));
        own.is_ok_and(|value| value.as_deref() == Some("after"))
    });
    write_everywhere(&cluster, &[2, 0, 1], "all are there");
}

#[test]
fn a_cluster_whose_addresses_have_all_changed_finds_its_members_by_their_flags() {
    let mut cluster = members(3);
    write_everywhere(&cluster, &[0, 1, 2], "before");
    let new = [0, 1, 2].map(|_| format!("http://127.0.0.1:{}", free_port()));
    let all = [0, 1, 2].map(|place| format!("{}={}", cluster.members()[place].name(), new[place])).join(",");
    for (place, url) in new.iter().enumerate() {
        cluster.kill(place);
        let flags = [["--listen-peer-urls", url], ["--initial-advertise-peer-urls", url], ["--initial-cluster", &all]];
        add_flags(&mut cluster, place, flags.as_flattened());
    }
    cluster.start_all().expect("they elect a leader");
    write_everywhere(&cluster, &[0, 1, 2], "after");
    assert!(cluster.members()[0].log().contains("has another peer URL than the member list"));
    cluster.kill(0);
    add_flags(&mut cluster, 0, &["--force-new-cluster"]);
    assert!(cluster.restart(0).is_err() && cluster.members()[0].log().contains("may still be running"));
}
