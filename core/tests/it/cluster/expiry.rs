//! Tests the expiry of very many leases at once, and of leases whose IDs are reused.

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;

use crate::cluster::put;
use detcd_core::testing::cluster::Cluster;

const LEASES: i64 = 100_000;

#[test]
fn a_hundred_thousand_leases_that_end_together_hold_up_no_write() {
    for size in crate::sized(vec![1], vec![1, 3]) {
        let mut cluster = Cluster::new(size, |config| config.checkpoint_entries = 1_000_000);
        let leader = cluster.leader();
        for first in (1..=LEASES).step_by(10_000) {
            let grant = |id| Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 60 });
            let calls: Vec<_> = (first..first + 10_000).map(|id| cluster.call(leader, grant(id))).collect();
            cluster.run_ms(100);
            for call in calls {
                assert!(matches!(cluster.answers.remove(&call), Some(Ok(Response::LeaseGrant(_)))));
            }
        }
        cluster.run_ms(59_000);
        // From here on they end, a thousand a second.
        for _ in 0..110 {
            let call = cluster.call(leader, put("k", "v"));
            cluster.run_ms(3);
            assert!(matches!(cluster.answers.remove(&call), Some(Ok(Response::Put(_)))), "a write waits");
            cluster.run_ms(997);
        }
        assert_eq!(cluster.node(leader).view().leases().count(), 0);
    }
}

#[test]
fn an_expiry_never_ends_a_later_lease_with_the_same_id() {
    let grant = |ttl| Request::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl });
    let mut has_raced = false;
    for revoked_after_ms in (1_860..1_910).step_by(5) {
        let mut cluster = Cluster::new(3, |_| {});
        let leader = cluster.leader();
        cluster.ask(leader, grant(2)).expect("the lease is granted");
        cluster.sync_ms = 20;
        cluster.run_ms(revoked_after_ms);
        cluster.call(leader, Request::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 }));
        cluster.ask(leader, grant(60)).expect("the ID is free again");
        cluster.run_ms(5_000);
        assert_eq!(cluster.node(leader).view().leases().count(), 1, "revoked after {revoked_after_ms} ms");
        has_raced |= cluster.marked(leader, detcd_core::Mark::ExpiryDuringRevocation);
    }
    assert!(has_raced);
}

#[test]
fn a_stopping_leader_expires_no_lease_whose_keepalive_it_refuses() {
    for stopped_after_ms in (0..100).step_by(20) {
        let mut cluster = Cluster::new(3, |_| {});
        let leader = cluster.leader();
        let follower = (leader + 1) % 3;
        // A pending call and a transfer that fails keep it the leader for two election timeouts.
        cluster.holds_hashes = true;
        cluster.ask(leader, put("k", "v")).expect("it is put");
        cluster.ask(leader, Request::Compact(pb::CompactionRequest { revision: 2, physical: false })).expect("done");
        cluster.call(leader, Request::HashKv(pb::HashKvRequest { revision: 2 }));
        cluster.filter(|kind| usize::from(kind != "timeout-now"));
        cluster.ask(leader, Request::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 2 })).expect("it is granted");
        cluster.run_ms(500 + stopped_after_ms);
        cluster.input(leader, detcd_core::Input::Stop);
        let answer = cluster.ask(follower, Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: 1 }));
        let is_renewed = matches!(&answer, Ok(Response::LeaseKeepAlive(kept)) if kept.ttl == 2);
        assert!(is_renewed, "stopped after {stopped_after_ms} ms: {answer:?}");
    }
}
