//! Tests removing members.

use crate::members::{WITHIN, added, block_on, members, operator, urls, write_everywhere};

#[test]
fn a_removed_member_exits_with_status_0_and_does_so_again_when_it_is_restarted() {
    let mut cluster = members(3);
    let left = urls(&cluster, &[0, 1]);
    let id = block_on(operator::id_at(&left, &cluster.members()[2].peer_url()));
    block_on(operator::remove(&left, id));
    let status = cluster.wait_exit(2, WITHIN).expect("it ends");
    assert!(status.success(), "{status}: {}", cluster.members()[2].log());
    cluster.launch(2).expect("it starts");
    let status = cluster.wait_exit(2, WITHIN).expect("it ends again");
    assert!(status.success(), "{status}: {}", cluster.members()[2].log());
    write_everywhere(&cluster, &[0, 1], "two are left");
}

#[test]
fn a_member_that_was_removed_while_it_was_down_exits_with_status_0_when_it_is_started() {
    let mut cluster = members(2);
    let (third, id) = added(&mut cluster, &[0, 1]);
    cluster.restart(third).expect("it joins");
    write_everywhere(&cluster, &[0, 1, third], "three are there");
    cluster.kill(third);
    block_on(operator::remove(&urls(&cluster, &[0, 1]), id));
    cluster.launch(third).expect("it starts");
    let status = cluster.wait_exit(third, WITHIN).expect("it ends");
    let log = cluster.members()[third].log();
    assert!(
        status.success() && log.contains("the member has been permanently removed from the cluster"),
        "{status}: {log}"
    );
}
