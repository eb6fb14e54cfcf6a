//! Generates transactions: nested ones, ones whose comparisons succeed or fail, and invalid ones.

use bytes::Bytes;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use detcd_core::proto::etcdserverpb::request_op::Request as Op;
use detcd_core::proto::mvccpb::KeyValue;

use super::{key, key_range, kv, lease_of, value};
use crate::differential::prng::Prng;
use crate::differential::world::World;

/// How deep transactions are nested.
const DEPTH_MAX: u64 = 3;

/// The default of etcd's `--max-txn-ops` (contract, section 4).
const OPS_MAX: usize = 128;

const RESULTS: [CompareResult; 4] =
    [CompareResult::Equal, CompareResult::Greater, CompareResult::Less, CompareResult::NotEqual];
const TARGETS: [CompareTarget; 5] =
    [CompareTarget::Version, CompareTarget::Create, CompareTarget::Mod, CompareTarget::Value, CompareTarget::Lease];

pub(super) fn txn(prng: &mut Prng, world: &World) -> pb::TxnRequest {
    let shape = prng.below(100);
    let mut request = if shape < 20 { reads(prng, world) } else { body(prng, world, DEPTH_MAX) };
    match shape {
        96 => crowd(prng, world, &mut request),
        97 => request.success.push(pb::RequestOp { request: None }),
        98 => request = pb::TxnRequest { compare: request.compare, ..Default::default() },
        99 => request.compare.push(pb::Compare::default()),
        _ => {}
    }
    request
}

/// Draws a read-only transaction. A third of them have only serializable reads.
fn reads(prng: &mut Prng, world: &World) -> pb::TxnRequest {
    let serializable = prng.chance(33);
    let branch = |prng: &mut Prng| {
        let ranges = 1 + prng.below(3);
        let range = |_| {
            let mut range = kv::range(prng, world);
            range.serializable |= serializable;
            pb::RequestOp { request: Some(Op::RequestRange(range)) }
        };
        (0..ranges).map(range).collect()
    };
    let (success, failure) = (branch(prng), branch(prng));
    pb::TxnRequest { compare: compares(prng, world), success, failure }
}

/// A transaction of all kinds of operations, with `depth` levels at most.
fn body(prng: &mut Prng, world: &World, depth: u64) -> pb::TxnRequest {
    let compare = compares(prng, world);
    let success = branch(prng, world, depth);
    let failure = branch(prng, world, depth);
    pb::TxnRequest { compare, success, failure }
}

fn branch(prng: &mut Prng, world: &World, depth: u64) -> Vec<pb::RequestOp> {
    let operations = prng.below(4);
    (0..operations).map(|_| pb::RequestOp { request: Some(operation(prng, world, depth)) }).collect()
}

fn operation(prng: &mut Prng, world: &World, depth: u64) -> Op {
    match prng.below(100) {
        0..=29 => Op::RequestRange(kv::range(prng, world)),
        30..=64 => Op::RequestPut(kv::put(prng, world)),
        65..=79 => Op::RequestDeleteRange(kv::delete_range(prng)),
        _ if depth > 1 => Op::RequestTxn(body(prng, world, depth - 1)),
        _ => Op::RequestPut(kv::put(prng, world)),
    }
}

/// Fills a branch of the transaction, at the top level or nested, with exactly the maximum number of operations, or
/// with one more.
fn crowd(prng: &mut Prng, world: &World, request: &mut pb::TxnRequest) {
    let extra = usize::from(prng.chance(70));
    let range = |_| pb::RequestOp {
        request: Some(Op::RequestRange(pb::RangeRequest { key: Bytes::from_static(b"a/1"), ..Default::default() })),
    };
    if prng.chance(50) {
        request.failure = (0..OPS_MAX + extra).map(range).collect();
    } else {
        // The nested transaction itself counts as one operation.
        let success = (0..OPS_MAX - 1 + extra).map(range).collect();
        let nested = pb::TxnRequest { success, ..Default::default() };
        let success = vec![pb::RequestOp { request: Some(Op::RequestTxn(nested)) }];
        *request = pb::TxnRequest { compare: vec![compare(prng, world)], success, failure: Vec::new() };
    }
}

fn compares(prng: &mut Prng, world: &World) -> Vec<pb::Compare> {
    let compares = prng.weighted(&[(2, 0), (6, 1), (2, 2), (1, 3)]);
    (0..compares).map(|_| compare(prng, world)).collect()
}

/// Draws a comparison. Its operand is usually close to the key's actual state.
fn compare(prng: &mut Prng, world: &World) -> pb::Compare {
    let keys: Vec<&Bytes> = world.live.keys().collect();
    let (mut key, mut range_end) = (key(prng), Bytes::new());
    if !keys.is_empty() && prng.chance(60) {
        key = prng.pick(&keys).clone();
    }
    if prng.chance(20) {
        (key, range_end) = key_range(prng);
    }
    if prng.chance(1) {
        key = Bytes::new();
    }
    let target = prng.pick(&TARGETS);
    let target_union = Some(operand(prng, world, target, world.live.get(&key)));
    let (mut target, mut result) = (target as i32, prng.pick(&RESULTS) as i32);
    if prng.chance(3) {
        // etcd accepts an unknown target or result, and an operand that does not match the target.
        (target, result) = prng.pick(&[(9, result), (target, 9), ((target + 1) % 5, result)]);
    }
    pb::Compare { result, target, key, target_union, range_end }
}

fn operand(prng: &mut Prng, world: &World, target: CompareTarget, pair: Option<&KeyValue>) -> TargetUnion {
    let mut near = |number: fn(&KeyValue) -> i64| pair.map_or(0, number) + prng.pick(&[0, 0, 0, 0, -1, 1]);
    match target {
        CompareTarget::Version => TargetUnion::Version(near(|pair| pair.version)),
        CompareTarget::Create => TargetUnion::CreateRevision(near(|pair| pair.create_revision)),
        CompareTarget::Mod => TargetUnion::ModRevision(near(|pair| pair.mod_revision)),
        CompareTarget::Value => match pair {
            Some(pair) if prng.chance(60) => TargetUnion::Value(pair.value.clone()),
            _ => TargetUnion::Value(value(prng)),
        },
        CompareTarget::Lease => match pair {
            Some(pair) if prng.chance(60) => TargetUnion::Lease(pair.lease),
            _ => TargetUnion::Lease(lease_of(prng, world)),
        },
    }
}
