//! White-box tests of a member's internal state, for bugs that the `step` API would expose only by chance.

mod comparison;
mod internal_proposals;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use crate::testing::cluster::{Cluster, snapshots_soon};
use bytes::Bytes;

use super::clients::calls::Kind;
use super::clients::reads::{LeaseOp, Waiter};
use super::context::PeerCall;
use super::member::Member;
use super::{Lifecycle, Node};
use crate::config::NodeConfig;
use crate::contract::{Caller, Request, Response};
use crate::effect::{Effect, Outputs};
use crate::input::{DiskError, Input};
use crate::mark::Mark;
use crate::peer::{self, Body};
use crate::proto::detcdpeer as pb;
use crate::proto::etcdserverpb as etcd;
use crate::time::Instant;
use crate::types::{CallId, ClusterId, NodeId};

fn member(cluster: &mut Cluster, at: usize) -> &mut Member {
    match &mut cluster.nodes[at].as_mut().expect("it lives").lifecycle {
        Lifecycle::Serving(member) => member,
        Lifecycle::Opening(_) | Lifecycle::Terminated => panic!("it does not serve"),
    }
}

fn put(key: &str) -> Request {
    Request::Put(etcd::PutRequest { key: key.to_string().into(), ..Default::default() })
}

fn grant(cluster: &mut Cluster, at: usize) -> i64 {
    let request = Request::LeaseGrant(etcd::LeaseGrantRequest { ttl: 60, id: 0 });
    let Ok(Response::LeaseGrant(granted)) = cluster.ask(at, request) else { panic!("not granted") };
    granted.id
}

/// ARCHITECTURE.md, "A step does bounded work".
#[test]
fn a_proposal_that_waits_for_admission_is_not_decoded_again_in_every_step() {
    for distance in [0, 1] {
        let mut cluster = Cluster::new(3, |config| config.scan_keys_max = 20);
        let leader = cluster.leader();
        for key in (0..10).map(|n| format!("k{n}")).chain(["other".into()]) {
            cluster.ask(leader, put(&key)).expect("the put commits");
        }
        cluster.sync_ms = 10;
        let all = etcd::Compare { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let nested = etcd::RequestOp { request: Some(etcd::request_op::Request::RequestTxn(Default::default())) };
        // Each one reaches the scan limit, so the leader admits one per fsync.
        let request = Request::Txn(etcd::TxnRequest { compare: vec![all; 2], success: vec![nested], failure: vec![] });
        let calls: Vec<_> = (0..100).map(|_| cluster.call((leader + distance) % 3, request.clone())).collect();
        let delete = Request::DeleteRange(etcd::DeleteRangeRequest { key: "none".into(), ..Default::default() });
        let plain = cluster.call((leader + distance) % 3, delete);
        cluster.run_ms(200);
        assert!(cluster.answers[&plain].is_ok(), "other writes do not wait for them");
        cluster.run_ms(5_000);
        assert!(calls.iter().all(|call| cluster.answers[call].is_ok()));
        let checks = member(&mut cluster, leader).log.in_flight.checks;
        assert!(checks < 300, "100 transactions were decoded {checks} times");
    }
}

/// A new leader admits all that have waited for it in one step, and each member may have 20,000.
#[test]
fn admitting_puts_that_keep_their_values_takes_linear_time() {
    const PUTS: usize = 2_000;
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    cluster.ask(leader, put("k")).expect("the put commits");
    cluster.sync_ms = 10;
    let request = Request::Put(etcd::PutRequest { key: "k".into(), ignore_value: true, ..Default::default() });
    let calls: Vec<_> = (0..PUTS).map(|_| cluster.call(leader, request.clone())).collect();
    cluster.run_ms(500);
    assert!(calls.iter().all(|call| cluster.answers[call].is_ok()));
    let visits = member(&mut cluster, leader).log.in_flight.visits.get();
    assert!(visits <= PUTS, "{PUTS} puts visited {visits} entries in flight");
}

#[test]
fn the_remaining_time_of_a_lease_is_not_reported_by_a_leader_that_has_stepped_down() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    let id = grant(&mut cluster, leader);
    let time_to_live = LeaseOp::TimeToLive(etcd::LeaseTimeToLiveRequest { id, keys: false });
    let member = member(&mut cluster, leader);
    let applied = member.store.applied();
    // The requests were confirmed during the leadership, and are served after it has ended.
    member.store.leases.step_down();
    let (call, until) = (CallId(99), Instant::NEVER);
    member.clients.calls.begin(call, Caller::Nobody, until, Kind::Read);
    member.clients.reads.confirmed_elsewhere(applied, Waiter::Lease { call, op: time_to_live.clone() });
    let requester = PeerCall { peer: NodeId(9), boot: 1, sequence: 1, until, caller: Caller::Nobody };
    let forwarded = Waiter::Forwarded { requester, lease: Some(time_to_live) };
    member.clients.reads.confirmed_elsewhere(applied, forwarded);
    let mut out = Outputs::default();
    let Member { ctx, clients, log, store, .. } = member;
    clients.advance_reads(ctx, log, store, &mut out);
    assert!(out.effects.is_empty(), "{:?}", out.effects);
    assert!(
        member.clients.reads.wants_round(),
        "the client's question is asked again, and the other member asks again itself"
    );
}

#[test]
fn nothing_leaves_in_a_step_after_the_disk_failed() {
    let mut cluster = Cluster::new(3, |_| {});
    let leader = cluster.leader();
    cluster.held[leader] = true;
    cluster.call(leader, put("k"));
    cluster.run_ms(1);
    let Some(Input::DiskDone { op, .. }) = cluster.withheld[leader].pop_front() else { panic!("nothing is written") };
    let node: &mut Node = cluster.nodes[leader].as_mut().unwrap();
    let mut out = Outputs::default();
    // At a time when it would tick, and send heartbeats.
    let now = node.now + Duration::from_millis(200);
    node.step(now, Input::DiskDone { op, result: Err(DiskError::Io("broken".to_string())) }, &mut out);
    assert!(matches!(out.effects[..], [Effect::Halt(_)]), "{:?}", out.effects);
}

#[test]
fn a_leader_refuses_reads_of_other_members_beyond_a_bound() {
    let mut cluster = Cluster::new(3, |config| config.calls_waiting_max = 2);
    let leader = cluster.leader();
    // No round comes back.
    cluster.filter(|kind| usize::from(kind != "heartbeat"));
    let (cluster_id, to, term) = {
        let member = member(&mut cluster, leader);
        (member.ctx.config.cluster_id, member.ctx.config.node_id, member.log.consensus.soft_state().term)
    };
    let from = NodeId((leader as u64 + 1) % 3 + 1);
    let speaker = member(&mut cluster, (leader + 1) % 3).ctx.speaker;
    let node: &mut Node = cluster.nodes[leader].as_mut().unwrap();
    let mut refused = Vec::new();
    for sequence in 1..=10 {
        let what = Some(pb::forward_request::What::ReadIndex(pb::ReadIndex {}));
        let ask = Body::Forward(pb::ForwardRequest { term: term.0, boot: 1, sequence, caller: None, what });
        let mut out = Outputs::default();
        node.step(node.now, Input::Peer { from, frame: peer::encode(&speaker, to, ask) }, &mut out);
        refused.extend(out.effects.iter().filter_map(|effect| reason(cluster_id, to, effect)));
    }
    assert_eq!(refused, [pb::refused::Reason::Busy; 6]);
}

/// Why a request was refused, if this effect says that one was.
fn reason(cluster_id: ClusterId, from: NodeId, effect: &Effect) -> Option<pb::refused::Reason> {
    let Effect::Send { to, frame, .. } = effect else { return None };
    let Ok((_, Body::ForwardReply(reply))) = peer::decode(cluster_id, from, *to, Bytes::clone(frame)) else {
        return None;
    };
    match reply.what {
        Some(pb::forward_reply::What::Refused(refused)) => Some(refused.reason()),
        _ => None,
    }
}

#[test]
fn an_unknown_lease_is_not_mistaken_for_a_stopped_lease_clock() {
    let mut cluster = Cluster::new(1, |_| {});
    cluster.leader();
    let ask = Request::LeaseTimeToLive(etcd::LeaseTimeToLiveRequest { id: 12345, keys: false });
    let Ok(Response::LeaseTimeToLive(answer)) = cluster.ask(0, ask) else { panic!("not answered") };
    assert_eq!((answer.id, answer.ttl), (12345, -1));
}

/// Kills a follower of a cluster that has [`snapshots_soon`], and writes until the log does not reach back to it.
fn kill_one_that_will_need_a_snapshot(cluster: &mut Cluster, leader: usize) -> usize {
    let behind = (leader + 1) % 3;
    cluster.kill(behind);
    for n in 0..60 {
        cluster.ask(leader, put(&format!("k{n}"))).unwrap();
    }
    behind
}

#[test]
fn a_snapshot_that_is_given_up_is_dropped_elsewhere() {
    let mut cluster = Cluster::new(3, snapshots_soon);
    let leader = cluster.leader();
    let behind = kill_one_that_will_need_a_snapshot(&mut cluster, leader);
    // A few chunks come, and then no more.
    let mut chunks = 0;
    cluster.filter(move |kind| {
        chunks += usize::from(kind == "snapshot-chunk");
        usize::from(kind != "snapshot-chunk" || chunks < 5)
    });
    cluster.open(behind);
    let before = loop {
        cluster.run_ms(1);
        if !member(&mut cluster, behind).snapshots.receiving.is_idle() {
            break cluster.discarded[behind].len();
        }
    };
    while !member(&mut cluster, behind).snapshots.receiving.is_idle() {
        cluster.run_ms(1);
    }
    let discarded = &cluster.discarded[behind][before..];
    assert!(discarded.iter().any(|view| view.revision() == cluster.node(leader).view().revision()));
}

/// A cluster with a follower that needs a snapshot, and that has got a part of it when its disk becomes slow.
struct SlowTransfer {
    cluster: Cluster,
    leader: usize,
    behind: usize,
    /// How many snapshots were announced to it.
    announced: Rc<Cell<usize>>,
}

impl SlowTransfer {
    fn begin(adjust: impl Fn(&mut NodeConfig)) -> SlowTransfer {
        let adjust = |config: &mut NodeConfig| {
            snapshots_soon(config);
            config.append_bytes_max = 200;
            adjust(config);
        };
        let mut cluster = Cluster::new(3, adjust);
        let leader = cluster.leader();
        let behind = kill_one_that_will_need_a_snapshot(&mut cluster, leader);
        let announced = Rc::new(Cell::new(0));
        let (counted, mut chunks) = (announced.clone(), 0);
        // Only a lost message takes time here: the fifth chunk arrives when it is requested again.
        cluster.filter(move |kind| {
            counted.set(counted.get() + usize::from(kind == "snapshot"));
            chunks += usize::from(kind == "snapshot-chunk");
            usize::from(kind != "snapshot-chunk" || chunks != 5)
        });
        cluster.open(behind);
        cluster.run_ms(1);
        let mut transfer = SlowTransfer { cluster, leader, behind, announced };
        transfer.repeat_until(|transfer| transfer.is_receiving(), |transfer| transfer.cluster.run_ms(1));
        transfer.cluster.held[behind] = true;
        transfer
    }

    fn repeat_until(&mut self, done: impl Fn(&mut SlowTransfer) -> bool, step: impl Fn(&mut SlowTransfer)) {
        for _ in 0..2_000 {
            if done(self) {
                return;
            }
            step(self);
        }
        panic!("it never ends");
    }

    fn is_receiving(&mut self) -> bool {
        !member(&mut self.cluster, self.behind).snapshots.receiving.is_idle()
    }

    /// Lets the slow disk do an operation.
    fn disk_does_one(&mut self) {
        let waits = !self.cluster.withheld[self.behind].is_empty();
        self.cluster.release(self.behind, usize::from(waits));
        self.cluster.run_ms(1);
    }

    /// The disk becomes fast.
    fn disk_does_all(&mut self) {
        self.cluster.held[self.behind] = false;
        let all = self.cluster.withheld[self.behind].len();
        self.cluster.release(self.behind, all);
    }

    /// Writes `count` entries, one every `each_ms`.
    fn put(&mut self, count: usize, each_ms: u64) {
        for _ in 0..count {
            self.cluster.call(self.leader, put("later"));
            self.cluster.run_ms(each_ms);
        }
    }

    fn commit(&self, at: usize) -> u64 {
        self.cluster.node(at).status().commit.0
    }

    /// How many applied entries the leader has in memory.
    fn kept(&mut self) -> u64 {
        let leading = member(&mut self.cluster, self.leader);
        leading.store.applied().0 - leading.log.consensus.log_base().0
    }
}

#[test]
fn a_snapshot_outlives_a_disk_that_stalls_for_longer_than_the_idle_timeout() {
    let mut transfer = SlowTransfer::begin(|_| {});
    transfer.repeat_until(
        |transfer| !transfer.is_receiving(),
        |transfer| {
            transfer.cluster.ask(transfer.leader, put("later")).unwrap();
            transfer.cluster.run_ms(6_000);
            transfer.disk_does_one();
        },
    );
    assert!(transfer.cluster.marked(transfer.behind, Mark::SnapshotInstalled));
    transfer.disk_does_all();
    transfer.cluster.run_ms(1_000);
    assert_eq!(transfer.commit(transfer.behind), transfer.commit(transfer.leader));
    assert_eq!(transfer.announced.get(), 1, "every chunk, the syncs and the rename stalled: it is still the first one");
}

#[test]
fn the_log_after_a_snapshot_is_kept_until_the_follower_has_it() {
    let mut transfer = SlowTransfer::begin(|_| {});
    // Many entries are written during the transfer, and more while the follower catches up on those.
    let SlowTransfer { leader, behind, .. } = transfer;
    transfer.put(60, 15);
    transfer.repeat_until(|transfer| !transfer.is_receiving(), |transfer| transfer.disk_does_one());
    let caught_up = transfer.commit(leader);
    transfer.repeat_until(
        |transfer| transfer.commit(behind) >= caught_up,
        |transfer| {
            transfer.put(10, 40);
            transfer.disk_does_one();
        },
    );
    assert_eq!(transfer.announced.get(), 1, "the first snapshot is the last one");
    // With that, the log is as short as it was before.
    transfer.disk_does_all();
    transfer.cluster.run_ms(1_000);
    transfer.put(30, 1);
    transfer.cluster.run_ms(1_000);
    assert!(transfer.kept() <= 50, "{} entries are kept without need", transfer.kept());
}

#[test]
fn the_log_after_a_snapshot_is_not_kept_for_a_dead_follower() {
    let mut transfer = SlowTransfer::begin(|_| {});
    let behind = transfer.behind;
    transfer.put(30, 1);
    transfer.repeat_until(|transfer| !transfer.is_receiving(), |transfer| transfer.disk_does_one());
    transfer.cluster.kill(behind);
    transfer.put(30, 10);
    assert!(transfer.kept() > 50, "it may come back at once: {}", transfer.kept());
    transfer.cluster.run_ms(6_000);
    transfer.put(30, 1);
    assert!(transfer.kept() <= 50, "{} entries are kept for nobody", transfer.kept());
}

#[test]
fn the_log_after_a_snapshot_is_bounded() {
    let mut transfer = SlowTransfer::begin(|config| config.catchup_entries = 20);
    let mut most = 0;
    for _ in 0..40 {
        transfer.put(30, 1);
        most = most.max(transfer.kept());
    }
    // The log may grow to eight times its usual limit, but not again for a follower that needs another snapshot.
    assert!((300..=400).contains(&most), "at most {most} entries are kept");
    assert!(transfer.kept() <= 80, "{} entries are kept for who needs another snapshot", transfer.kept());
    transfer.disk_does_all();
    transfer.cluster.run_ms(10_000);
    assert_eq!(transfer.commit(transfer.behind), transfer.commit(transfer.leader));
}

#[test]
fn the_log_after_a_snapshot_is_bounded_by_bytes() {
    let bytes_max = 500;
    let mut transfer = SlowTransfer::begin(|config| {
        (config.log_bytes_max, config.catchup_entries, config.checkpoint_entries) = (bytes_max, 100_000, 10);
    });
    let mut most = 0;
    for _ in 0..240 {
        transfer.put(5, 1);
        most = most.max(member(&mut transfer.cluster, transfer.leader).log.consensus.log_bytes());
    }
    assert!((7 * bytes_max..9 * bytes_max).contains(&most), "at most {most} bytes are kept");
    let kept = member(&mut transfer.cluster, transfer.leader).log.consensus.log_bytes();
    assert!(kept < 2 * bytes_max, "{kept} bytes are kept for who needs another snapshot");
}

#[test]
fn a_lost_acknowledgement_costs_no_second_snapshot() {
    let mut transfer = SlowTransfer::begin(|_| {});
    let SlowTransfer { leader, behind, .. } = transfer;
    transfer.put(30, 1);
    let again = transfer.announced.clone();
    transfer.cluster.filter(move |kind| {
        again.set(again.get() + usize::from(kind == "snapshot"));
        usize::from(kind != "append-reply")
    });
    transfer.disk_does_all();
    transfer.repeat_until(|transfer| !transfer.is_receiving(), |transfer| transfer.cluster.run_ms(1));
    assert!(transfer.cluster.marked(behind, Mark::SnapshotInstalled));
    assert!(transfer.commit(behind) < transfer.commit(leader));
    let again = transfer.announced.clone();
    transfer.cluster.filter(move |kind| {
        again.set(again.get() + usize::from(kind == "snapshot"));
        1
    });
    transfer.put(30, 200);
    transfer.cluster.run_ms(1_000);
    assert_eq!(transfer.commit(behind), transfer.commit(leader));
    assert_eq!(transfer.announced.get(), 1);
}

#[test]
fn a_snapshot_that_the_log_makes_needless_is_given_up() {
    let mut transfer = SlowTransfer::begin(|config| {
        // The next leader has the whole log.
        config.catchup_entries = if config.node_id == first_leader() { 5 } else { 100_000 };
    });
    let SlowTransfer { leader, behind, .. } = transfer;
    transfer.cluster.kill(leader);
    transfer.repeat_until(
        |transfer| !transfer.is_receiving(),
        |transfer| {
            transfer.cluster.run_ms(50);
            // Its vote has to become durable, and chunks do not come any more.
            (0..4).for_each(|_| transfer.disk_does_one());
        },
    );
    assert!(transfer.cluster.marked(behind, Mark::SnapshotNotNeeded));
    assert!(!transfer.cluster.marked(behind, Mark::SnapshotInstalled));
    transfer.disk_does_all();
    let leader = transfer.cluster.leader();
    assert_eq!(transfer.commit(behind), transfer.commit(leader));
}

/// Returns the first leader of a cluster of three.
fn first_leader() -> NodeId {
    NodeId(Cluster::new(3, snapshots_soon).leader() as u64 + 1)
}
