//! Tests that no internal proposal outlives a snapshot that contains it. Its task would wait for it until the timeout,
//! and with it the calls that depend on the task.

use std::time::Duration;

use super::{member, put};
use crate::config::AutoCompaction;
use crate::contract::{Caller, Request, Status};
use crate::effect::{Effect, Outputs};
use crate::input::{Input, MemoryUse};
use crate::mark::Mark;
use crate::node::maintenance::auto_compaction::Compactor;
use crate::node::member::Member;
use crate::node_status::Role;
use crate::proto::etcdserverpb as pb;
use crate::testing::cluster::{Cluster, id, snapshots_soon};

/// Makes the member at this index want to propose something.
type Trigger = fn(&mut Cluster, usize);

/// Returns a cluster with some history, and its leader.
fn started() -> (Cluster, usize) {
    let mut cluster = Cluster::new(3, |config| {
        snapshots_soon(config);
        config.strict_reconfiguration = false;
        config.token_ttl = Duration::from_secs(4);
    });
    let leader = cluster.leader();
    for _ in 0..200 {
        cluster.call(leader, put("k"));
    }
    cluster.run_ms(1_000);
    (cluster, leader)
}

fn pending(cluster: &mut Cluster, at: usize) -> Vec<u64> {
    member(cluster, at).clients.proposals.internal().collect()
}

/// Runs the cluster. No frame reaches the member `at` while it has an internal proposal.
fn run_without_replies(cluster: &mut Cluster, at: usize, ms: u64) {
    let until_ms = cluster.now_ms + ms;
    while cluster.wake_next(until_ms) {
        while let Some((from, mut out)) = cluster.step_next() {
            if !pending(cluster, at).is_empty() {
                out.effects.retain(|effect| !matches!(effect, Effect::Send { to, .. } if *to == id(at)));
            }
            cluster.perform(from, out);
        }
    }
}

/// Lets the others commit the next internal proposal of the member `at`, which then gets it in a snapshot.
fn cover_by_snapshot(cluster: &mut Cluster, at: usize, kind: &str) {
    run_without_replies(cluster, at, 5_000);
    let leader = (0..3).find(|other| cluster.node(*other).status().role == Role::Leader).expect("the others elect one");
    for _ in 0..5 {
        // These take an entry each, whatever the alarms.
        let nothing = Request::DeleteRange(pb::DeleteRangeRequest { key: "none".into(), ..Default::default() });
        for _ in 0..100 {
            cluster.call(leader, nothing.clone());
        }
        run_without_replies(cluster, at, 100);
    }
    let covered = pending(cluster, at);
    assert!(!covered.is_empty(), "{kind} is not proposed");
    let installed = cluster.marks(at, Mark::SnapshotInstalled);
    cluster.run_ms(500);
    assert!(cluster.marks(at, Mark::SnapshotInstalled) > installed, "{kind}: no snapshot");
    assert!(pending(cluster, at).iter().all(|sequence| !covered.contains(sequence)), "{kind} outlives the snapshot");
}

fn reach_quota(cluster: &mut Cluster, at: usize) {
    member(cluster, at).ctx.config.quota_bytes = 1;
    cluster.call(at, put("k"));
}

fn run_out_of_memory(cluster: &mut Cluster, at: usize) {
    cluster.input(at, Input::Memory(MemoryUse { used_bytes: 1 << 30, limit_bytes: 1 << 30 }));
}

fn change_attributes(cluster: &mut Cluster, at: usize) {
    member(cluster, at).ctx.config.client_urls = vec!["http://moved:2379".into()];
}

fn need_sweep(cluster: &mut Cluster, at: usize) {
    for other in (0..3).filter(|other| *other != at) {
        member(cluster, other).ctx.config.sweep_records = 1;
    }
    let revision = cluster.node(at).view().revision();
    cluster.call(at, Request::Compact(pb::CompactionRequest { revision, physical: true }));
}

fn use_token(cluster: &mut Cluster, at: usize) {
    cluster.caller = Caller::certified("root");
    for request in [
        Request::UserAdd(pb::AuthUserAddRequest { name: "root".into(), ..Default::default() }),
        Request::UserGrantRole(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }),
        Request::AuthEnable(pb::AuthEnableRequest {}),
        Request::Login(pb::LoginRequest { token_hash: "hash".into() }),
    ] {
        cluster.ask(at, request).expect("applied");
    }
    let Member { maintenance, store, .. } = member(cluster, at);
    maintenance.tokens.record_use(store.state.as_view(), &Caller::Token("hash".into()));
}

fn compact_automatically(cluster: &mut Cluster, at: usize) {
    let mode = AutoCompaction::Revisions { kept: 1, every: Duration::from_millis(100) };
    member(cluster, at).maintenance.compactor = Compactor::new(mode, cluster.now());
}

fn find_corruption(cluster: &mut Cluster, at: usize) {
    let Member { ctx, clients, store, maintenance, .. } = member(cluster, at);
    maintenance.comparison.raise_for_cluster(ctx, clients, store, &mut Outputs::default());
}

#[test]
fn a_snapshot_ends_the_proposals_of_a_follower_and_of_a_deposed_leader() {
    let kinds: [(&str, Trigger, &[usize]); 7] = [
        ("NOSPACE", reach_quota, &[0, 1]),
        ("NOMEMORY", run_out_of_memory, &[0, 1]),
        ("CORRUPT", find_corruption, &[0, 1]),
        ("the publication", change_attributes, &[0, 1]),
        ("the sweep", need_sweep, &[0, 1]),
        ("the use of a token", use_token, &[0, 1]),
        ("the compaction", compact_automatically, &[0]),
    ];
    for (kind, trigger, distances_from_leader) in kinds {
        for distance in distances_from_leader {
            let (mut cluster, leader) = started();
            let at = (leader + distance) % 3;
            trigger(&mut cluster, at);
            cover_by_snapshot(&mut cluster, at, kind);
        }
    }
}

#[test]
fn a_snapshot_ends_a_learners_request_for_its_promotion() {
    let (mut cluster, leader) = started();
    let add = pb::MemberAddRequest { peer_ur_ls: vec!["http://m3:2380".into()], is_learner: true, id: 4 };
    cluster.ask(leader, Request::MemberAdd(add)).expect("added");
    let learner = cluster.join(leader, |_| {});
    cluster.open(learner);
    cluster.run_ms(2_000);
    member(&mut cluster, learner).ctx.config.seeks_promotion = true;
    cover_by_snapshot(&mut cluster, learner, "the promotion");
}

#[test]
fn a_put_fails_at_once_after_the_members_own_alarm_has_arrived_in_a_snapshot() {
    let (mut cluster, leader) = started();
    let follower = (leader + 1) % 3;
    member(&mut cluster, follower).ctx.config.quota_bytes = 1;
    let call = cluster.call(follower, put("k"));
    cover_by_snapshot(&mut cluster, follower, "NOSPACE");
    assert_eq!(cluster.answers.get(&call), Some(&Err(Status::NoSpace)));
}
