//! Generates KV requests other than transactions.

use bytes::Bytes;
use detcd_core::api::Request;
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::{few_keys, key, key_range, lease_of, value};
use crate::differential::prng::Prng;
use crate::differential::step::Step;
use crate::differential::world::World;

/// The default of etcd's `--max-request-bytes` (contract, section 4).
const REQUEST_BYTES_MAX: usize = 1_572_864;

const ORDERS: [SortOrder; 3] = [SortOrder::None, SortOrder::Ascend, SortOrder::Descend];
const TARGETS: [SortTarget; 5] =
    [SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod, SortTarget::Value];

/// Draws a range request. Its options are independent, so that they occur in combination.
pub(super) fn range(prng: &mut Prng, world: &World) -> pb::RangeRequest {
    let (key, range_end) = key_range(prng);
    let mut request = pb::RangeRequest { key, range_end, ..Default::default() };
    if prng.chance(1) {
        request.key = Bytes::new();
    }
    if prng.chance(30) {
        request.limit = prng.pick(&[1, 2, 3, 5, 10, 1_000, i64::MAX, -1]);
    }
    if prng.chance(30) {
        request.revision = revision(prng, world);
    }
    if prng.chance(45) {
        request.sort_order = prng.pick(&ORDERS) as i32;
        request.sort_target = prng.pick(&TARGETS) as i32;
        if prng.chance(2) {
            request.sort_order = prng.pick(&[3, -1, 0]);
            request.sort_target = prng.pick(&[5, -1]);
        }
    }
    request.serializable = prng.chance(40);
    request.keys_only = prng.chance(15);
    request.count_only = prng.chance(10);
    if request.keys_only && request.sort_target == SortTarget::Value as i32 {
        // Without the values, ties in a sort by value cannot be recognized. So use few keys, which etcd sorts stably.
        (request.key, request.range_end) = few_keys();
    }
    if prng.chance(20) {
        let bound = |prng: &mut Prng| {
            let odd = prng.chance(5);
            if odd { prng.pick(&[-1, i64::MAX]) } else { prng.between(world.head - 60, world.head + 2) }
        };
        match prng.below(4) {
            0 => request.min_mod_revision = bound(prng),
            1 => request.max_mod_revision = bound(prng),
            2 => request.min_create_revision = bound(prng),
            _ => request.max_create_revision = bound(prng),
        }
        if prng.chance(30) {
            request.max_mod_revision = bound(prng);
            request.min_create_revision = bound(prng).saturating_sub(50);
        }
    }
    request
}

/// Draws a `RangeStream` request. Sort orders and revision filters are rare, because that RPC rejects them.
pub(super) fn chunks(prng: &mut Prng, world: &World) -> pb::RangeRequest {
    let mut request = range(prng, world);
    // A negative limit means no limit, but makes etcd send everything in one chunk.
    request.limit = request.limit.max(0);
    // With a sort target other than the key, etcd loses keys between chunks.
    if request.sort_order == SortOrder::None as i32 || prng.chance(80) {
        (request.sort_order, request.sort_target) = (SortOrder::None as i32, SortTarget::Key as i32);
    }
    if prng.chance(80) {
        (request.min_mod_revision, request.max_mod_revision) = (0, 0);
        (request.min_create_revision, request.max_create_revision) = (0, 0);
    }
    if prng.chance(50) {
        (request.key, request.range_end) = (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
    }
    request
}

/// Draws a revision of any kind: current, past, compacted, the compaction revision itself, future, or unset.
pub(super) fn revision(prng: &mut Prng, world: &World) -> i64 {
    let first = world.compacted.max(1);
    match prng.below(20) {
        0 => world.head + prng.between(1, 3),
        1 => -prng.between(1, 3),
        2 => prng.between(1, first),
        3..=4 => first,
        5..=6 => world.head,
        7..=13 => prng.between(first.max(world.head - 60), world.head),
        _ => prng.between(first, world.head),
    }
}

pub(super) fn put(prng: &mut Prng, world: &World) -> pb::PutRequest {
    let mut request = pb::PutRequest { key: key(prng), value: value(prng), ..Default::default() };
    if prng.chance(1) {
        request.key = Bytes::new();
    }
    if prng.chance(25) {
        request.lease = lease_of(prng, world);
    }
    request.prev_kv = prng.chance(30);
    if prng.chance(12) {
        request.ignore_value = true;
        if prng.chance(90) {
            request.value = Bytes::new();
        }
    }
    if prng.chance(12) {
        request.ignore_lease = true;
        if prng.chance(90) {
            request.lease = 0;
        }
    }
    request
}

/// Draws a deletion. Few of them delete all keys, so that most other requests find some.
pub(super) fn delete_range(prng: &mut Prng) -> pb::DeleteRangeRequest {
    let (mut key, mut range_end) = key_range(prng);
    if !range_end.is_empty() && prng.chance(60) {
        range_end = Bytes::new();
    }
    if prng.chance(1) {
        key = Bytes::new();
    }
    pb::DeleteRangeRequest { key, range_end, prev_kv: prng.chance(40) }
}

/// A compaction, usually of a part of the history.
pub(super) fn compaction(prng: &mut Prng, world: &World) -> pb::CompactionRequest {
    let revision = match prng.below(20) {
        0 => prng.between(-2, 0),
        1 => world.head + prng.between(1, 5),
        2 => world.compacted,
        3 => prng.between(0, world.compacted),
        4 => world.head,
        _ => prng.between(world.compacted + 1, world.head - (world.head - world.compacted) / 3),
    };
    pb::CompactionRequest { revision, physical: prng.chance(40) }
}

/// Returns three puts: one just within the limit of a proposal, one above it, and one above the limit of a gRPC message
/// (contract, section 1).
pub(super) fn oversize() -> Vec<Step> {
    let key = Bytes::from_static(b"a/long");
    let put = |value_bytes| {
        let (key, value) = (key.clone(), Bytes::from(vec![b'l'; value_bytes]));
        Step::Call(Request::Put(pb::PutRequest { key, value, ..Default::default() }))
    };
    let mut steps = [REQUEST_BYTES_MAX - 200, REQUEST_BYTES_MAX, REQUEST_BYTES_MAX + (512 << 10)].map(put).to_vec();
    steps.push(Step::Call(Request::DeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })));
    steps
}
