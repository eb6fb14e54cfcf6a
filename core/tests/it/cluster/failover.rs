//! Tests early elections, resignations, stranded members and leader priorities (contract, section 1).

use detcd_core::api::{Request, Status};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::testing::cluster::{Cluster, id};
use detcd_core::{Input, Mark, NodeConfig, Role};

use crate::cluster::{get, put};

/// Returns a cluster whose members have all caught up, its leader, and the followers.
fn settled(size: usize, adjust: impl Fn(&mut NodeConfig)) -> (Cluster, usize, Vec<usize>) {
    let mut cluster = Cluster::new(size, adjust);
    let leader = cluster.leader();
    cluster.ask(leader, put("k", "v")).unwrap();
    cluster.run_ms(1_000);
    (cluster, leader, (0..size).filter(|at| *at != leader).collect())
}

fn leads(cluster: &Cluster, at: usize) -> bool {
    cluster.nodes[at].as_ref().is_some_and(|node| node.status().role == Role::Leader)
}

fn cut(cluster: &mut Cluster, one: usize, other: usize) {
    cluster.cuts.extend([(one, other), (other, one)]);
}

/// Kills a member, and reports that to the others, `gap_ms` apart.
fn kill(cluster: &mut Cluster, at: usize, others: &[usize], gap_ms: u64) {
    cluster.kill(at);
    for other in others {
        cluster.input(*other, Input::Link { peer: id(at), up: false });
        cluster.run_ms(gap_ms);
    }
}

fn is_stranded(cluster: &Cluster, at: usize) -> bool {
    cluster.node(at).status().is_stranded
}

#[test]
fn one_election_follows_a_lost_link_in_whatever_order_the_followers_notice() {
    for size in [3, 5] {
        for (gap_ms, is_reversed) in [(0, false), (7, false), (7, true)] {
            let (mut cluster, leader, mut followers) = settled(size, |_| {});
            let term = cluster.node(leader).status().term;
            if is_reversed {
                followers.reverse();
            }
            kill(&mut cluster, leader, &followers, gap_ms);
            cluster.run_ms(105);
            let successor = followers.iter().find(|at| leads(&cluster, **at)).expect("it needs no timeout");
            assert_eq!(cluster.node(*successor).status().term, term.next());
        }
    }
}

#[test]
fn an_early_election_prefers_the_longer_log_and_then_the_higher_priority() {
    for is_behind in [false, true] {
        let (mut cluster, leader, followers) = settled(3, |config| config.leader_priority = config.node_id.0);
        let [lower, higher] = followers[..] else { unreachable!() };
        if is_behind {
            cut(&mut cluster, leader, higher);
            cluster.ask(leader, put("k", "w")).unwrap();
        }
        kill(&mut cluster, leader, &followers, 0);
        cluster.run_ms(105);
        assert!(leads(&cluster, if is_behind { lower } else { higher }));
    }
}

#[test]
fn neither_a_minority_nor_a_brief_or_false_report_causes_an_election() {
    let (mut cluster, leader, followers) = settled(3, |_| {});
    let term = cluster.node(leader).status().term;
    let report = |cluster: &mut Cluster, at: usize, up| cluster.input(at, Input::Link { peer: id(leader), up });
    for (down_ms, is_cut, reporters) in [(80, true, 2), (900, false, 2), (3_000, true, 1)] {
        for at in &followers[..reporters] {
            if is_cut {
                cut(&mut cluster, leader, *at);
            }
            report(&mut cluster, *at, false);
        }
        cluster.run_ms(down_ms);
        cluster.cuts.clear();
        followers.iter().for_each(|at| report(&mut cluster, *at, true));
        cluster.run_ms(530);
        assert!(leads(&cluster, leader) && cluster.node(leader).status().term == term, "{down_ms} ms");
    }
    assert_eq!(cluster.marks(followers[0], Mark::LeaderLinkLost), 1);
}

#[test]
fn a_leader_that_cannot_receive_is_replaced_after_one_election_timeout() {
    let (mut cluster, leader, followers) = settled(3, |_| {});
    cluster.cuts.extend(followers.iter().map(|at| (*at, leader)));
    cluster.run_ms(900);
    assert!(leads(&cluster, leader));
    cluster.run_ms(310);
    assert!(!leads(&cluster, leader) && followers.iter().any(|at| leads(&cluster, *at)));
}

#[test]
fn a_member_that_cannot_reach_the_leader_refuses_what_it_has_not_forwarded() {
    for (can_send, can_receive) in [(false, false), (true, false), (false, true)] {
        let (mut cluster, leader, followers) = settled(3, |_| {});
        let at = followers[0];
        cluster.cuts.extend((!can_send).then_some((at, leader)));
        cluster.cuts.extend((!can_receive).then_some((leader, at)));
        let forwarded = cluster.call(at, put("k", "forwarded"));
        let held = cluster.call(at, get("k"));
        cluster.run_ms(2_500);
        assert!(!is_stranded(&cluster, at));
        cluster.run_ms(2_000);
        assert_eq!(cluster.answers.remove(&held), Some(Err(Status::Stranded)));
        assert_eq!(cluster.ask(at, put("k", "refused")), Err(Status::NotForwarded));
        let serializable = pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
        assert!(cluster.ask(at, Request::Range(serializable)).is_ok());
        assert!(cluster.ask(at, Request::Status(pb::StatusRequest {})).is_ok());
        cluster.run_ms(3_000);
        assert_eq!(cluster.answers.remove(&forwarded), Some(Err(Status::Timeout)));
        cluster.cuts.clear();
        cluster.run_ms(800);
        assert!(cluster.ask(at, put("k", "served")).is_ok());
    }
}

#[test]
fn a_member_with_a_hung_disk_is_stranded_only_while_a_quorum_works_and_still_renews_leases() {
    let (mut cluster, leader, followers) = settled(3, |_| {});
    let at = followers[0];
    cluster.held[at] = true;
    cluster.ask(leader, Request::LeaseGrant(pb::LeaseGrantRequest { id: 5, ttl: 60 })).unwrap();
    cluster.run_ms(3_500);
    assert_eq!(cluster.ask(at, get("k")), Err(Status::Stranded));
    assert!(cluster.ask(at, Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: 5 })).is_ok());
    cluster.kill(leader);
    cluster.kill(followers[1]);
    cluster.run_ms(1_200);
    assert!(!is_stranded(&cluster, at));
}

#[test]
fn requests_wait_through_a_long_time_without_a_leader() {
    let (mut cluster, ..) = settled(3, |_| {});
    cluster.filter(|_| 0);
    cluster.run_ms(10_000);
    let calls = [0, 1, 2].map(|at| cluster.call(at, put("k", "v")));
    cluster.filter(|_| 1);
    cluster.run_ms(5_000);
    assert!(calls.iter().all(|call| cluster.answers[call].is_ok()));
    assert!((0..3).all(|at| !cluster.marked(at, Mark::Stranded)));
}

#[test]
fn the_highest_priority_leads_again_soon_but_at_most_once_a_minute() {
    let (mut cluster, ..) = settled(3, |config| config.leader_priority = config.node_id.0 - 1);
    cluster.run_ms(75_000);
    assert!(leads(&cluster, 2));
    for (is_flapping, wait_ms) in [(false, 14_000), (true, 50_000)] {
        kill(&mut cluster, 2, &[0, 1], 0);
        cluster.run_ms(500);
        assert!(leads(&cluster, 1), "the arbiter leads only when it must");
        cluster.open(2);
        cluster.run_ms(wait_ms);
        assert_eq!(leads(&cluster, 2), !is_flapping);
    }
    cluster.run_ms(12_000);
    assert!(leads(&cluster, 2));
}

#[test]
fn no_transfer_goes_to_a_member_that_is_slow_or_reaches_no_quorum() {
    for is_slow in [false, true] {
        let (mut cluster, leader, followers) = settled(5, |_| {});
        let preferred = followers[0];
        cluster.kill(preferred);
        cluster.config_mut(preferred).leader_priority = 1;
        cluster.open(preferred);
        cluster.run_ms(1_000);
        cluster.held[preferred] = is_slow;
        if !is_slow {
            followers[1..].iter().for_each(|at| cut(&mut cluster, preferred, *at));
        }
        for _ in 0..40 {
            cluster.ask(leader, put("k", "v")).unwrap();
            cluster.run_ms(400);
            cluster.release(preferred, cluster.withheld[preferred].len());
        }
        assert!(!cluster.marked(leader, Mark::PriorityTransfer), "{is_slow}");
        cluster.cuts.clear();
        cluster.held[preferred] = false;
        cluster.run_ms(1);
        cluster.release(preferred, cluster.withheld[preferred].len());
        cluster.run_ms(15_000);
        assert!(leads(&cluster, preferred), "{is_slow}");
    }
}

#[test]
fn a_stopping_leader_prefers_the_highest_priority_unless_its_link_is_down() {
    for is_down in [false, true] {
        let (mut cluster, ..) = settled(5, |config| config.leader_priority = config.node_id.0);
        cluster.run_ms(15_000);
        assert!(leads(&cluster, 4));
        cluster.run_ms(3_000);
        if is_down {
            kill(&mut cluster, 3, &[4], 10);
        }
        cluster.input(4, Input::Stop);
        cluster.run_ms(10);
        assert!(leads(&cluster, if is_down { 2 } else { 3 }));
    }
}
