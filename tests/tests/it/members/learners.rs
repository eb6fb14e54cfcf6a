//! Tests adding learners and promoting them to voters.

use crate::members::{add_flags, block_on, members, operator, urls, wait_for, write_everywhere};

#[test]
fn a_learner_that_is_promoted_votes() {
    let mut cluster = members(1);
    let second = cluster.prepare_joining(&[0]);
    let first = urls(&cluster, &[0]);
    let id = block_on(operator::add(&first, &cluster.members()[second].peer_url(), true));
    cluster.restart(second).expect("it joins");
    block_on(operator::promote(&first, id));
    write_everywhere(&cluster, &[0, second], "both have it");
    // The other member can no longer commit without this one.
    cluster.pause(second);
    let alone = async {
        tokio::time::timeout(std::time::Duration::from_secs(2), crate::members::put(&first[0], "alone")).await
    };
    assert!(!matches!(block_on(alone), Ok(Ok(()))), "one of two is no majority");
    cluster.resume(second);
    write_everywhere(&cluster, &[second, 0], "both have this, too");
}

#[test]
fn a_learner_with_auto_promotion_becomes_a_voter() {
    let mut cluster = members(1);
    let second = cluster.prepare_joining(&[0]);
    add_flags(&mut cluster, second, &["--auto-promote-learner"]);
    let first = urls(&cluster, &[0]);
    block_on(operator::add(&first, &cluster.members()[second].peer_url(), true));
    assert!(block_on(operator::list(&first)).iter().any(|member| member.is_learner()));
    cluster.restart(second).expect("it joins");
    wait_for("the promotion", || !block_on(operator::list(&first)).iter().any(|member| member.is_learner()));
    write_everywhere(&cluster, &[second, 0], "both have it");
}
