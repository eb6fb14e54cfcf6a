//! Tests that compacted values leave a member's files (contract, section 1.5).

use detcd_core::NodeConfig;
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::seed::draw_below;

use super::*;

/// Returns 1,200 bytes that do not compress, except against each other.
fn text(number: u64) -> String {
    let letters = (0..1_200).map(|at| 33 + u8::try_from(draw_below(number, &[at], 94)).unwrap());
    String::from_utf8(letters.collect()).unwrap()
}

fn has_secret(cluster: &Cluster, at: usize) -> bool {
    let secret = &text(1_000).into_bytes()[600..624];
    cluster.disks[at].values().any(|file| file.windows(secret.len()).any(|bytes| bytes == secret))
}

fn compact(cluster: &mut Cluster, at: usize) {
    let revision = cluster.node(at).view().revision();
    cluster.ask(at, Request::Compact(pb::CompactionRequest { revision, physical: false })).unwrap();
}

fn defragment(cluster: &mut Cluster, at: usize) -> Result<(), Status> {
    cluster.ask(at, Request::Defragment(pb::DefragmentRequest {})).map(drop)
}

/// Returns a cluster in which a secret has been overwritten and compacted, amid values that stay. Its successor shares
/// half of it.
fn with_compacted_secret(members: usize, adjust: impl Fn(&mut NodeConfig)) -> (Cluster, usize) {
    let mut cluster = Cluster::new(members, |config| {
        snapshots_soon(config);
        (config.compress_hot_bytes, config.compress_step_bytes) = (0, 1);
        adjust(config);
    });
    let leader = cluster.leader();
    cluster.run_ms(1_000);
    for number in 0..40 {
        if number == 5 {
            cluster.ask(leader, put("secret", &format!("{}{}", text(1_001), &text(1_000)[600..624]))).unwrap();
            cluster.ask(leader, put("secret", &text(1_001))).unwrap();
        }
        cluster.ask(leader, put(&format!("k{number}"), &text(number))).unwrap();
    }
    compact(&mut cluster, leader);
    (cluster, leader)
}

fn in_value_files(config: &mut NodeConfig) {
    (config.value_budget_bytes, config.value_file_bytes, config.compresses_values) = (Some(0), 20_000, false);
}

#[test]
fn defragment_erases_a_compacted_value_from_a_value_file_with_little_garbage() {
    let delete_k4 = pb::DeleteRangeRequest { key: "k4".into(), ..Default::default() };
    for members in [1, 3] {
        let (mut cluster, leader) = with_compacted_secret(members, in_value_files);
        for at in 0..members {
            assert!(has_secret(&cluster, at));
            defragment(&mut cluster, at).unwrap();
            assert!(!has_secret(&cluster, at));
            cluster.kill(at);
            cluster.open(at);
            cluster.run_ms(5_000);
        }
        let target_union = Some(pb::compare::TargetUnion::Value(text(4).into()));
        let target = pb::compare::CompareTarget::Value.into();
        let compare = vec![pb::Compare { key: "k4".into(), target, target_union, ..Default::default() }];
        let success = vec![pb::RequestOp { request: Some(Op::RequestDeleteRange(delete_k4.clone())) }];
        let answer = cluster.ask(leader, Request::Txn(pb::TxnRequest { compare, success, failure: Vec::new() }));
        assert!(matches!(answer, Ok(Response::Txn(txn)) if txn.succeeded), "the secret's neighbor is intact");
    }
}

#[test]
fn defragment_compresses_again_what_depends_on_a_compacted_value() {
    let (mut cluster, leader) = with_compacted_secret(1, |_| {});
    defragment(&mut cluster, leader).unwrap();
    assert!(cluster.marked(leader, Mark::Rebased));
    cluster.kill(leader);
    cluster.open(leader);
    cluster.run_ms(5_000);
    assert_eq!(value_of(cluster.ask(leader, get("secret"))), Some(text(1_001)));
    defragment(&mut cluster, leader).unwrap();
    assert!(cluster.marks(leader, Mark::Rebased) == 1 && !has_secret(&cluster, leader));
}

#[test]
fn a_member_erases_by_itself_within_the_delay_which_is_below_a_day() {
    assert!(Cluster::new(1, |_| {}).config(0).erasure_delay_ms < 24 * 3_600_000);
    let (mut cluster, leader) = with_compacted_secret(3, |config| {
        in_value_files(config);
        config.erasure_delay_ms = 60_000;
    });
    cluster.run_ms(2_000);
    assert!((0..3).all(|at| !has_secret(&cluster, at)), "the first erasure of a boot comes early");
    cluster.ask(leader, put("secret", &text(1_000))).unwrap();
    cluster.ask(leader, put("secret", "")).unwrap();
    compact(&mut cluster, leader);
    cluster.run_ms(29_000);
    assert!((0..3).all(|at| has_secret(&cluster, at)));
    cluster.run_ms(32_000);
    assert!((0..3).all(|at| !has_secret(&cluster, at)));
}

#[test]
fn defragment_fails_without_a_quorum() {
    let (mut cluster, leader) = with_compacted_secret(3, in_value_files);
    (1..3).for_each(|step| cluster.kill((leader + step) % 3));
    assert!(defragment(&mut cluster, leader).is_err());
}
