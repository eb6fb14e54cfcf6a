//! Invalid requests fail with their own errors and change nothing, and the limits of the flags are exact (contract,
//! sections 1, 1.1, 1.3, 1.4 and 1.6). No fault affects these rules, so the workload spends no operations on them.

// `drills` requires: 1 Size of a write, encoded as a log entry; 1.1 Size; 2 InvalidArgument
// `drills` forbids: 1 Size of a write, encoded as a log entry; 1.1 Size; 1.3 Grant; 2 InvalidArgument
// `drills` forbids: 2 FailedPrecondition

use detcd_core::api::{Request, Status};
use detcd_core::proto::etcdserverpb as pb;
use pb::request_op::Request as Op;

use super::checked_cluster::{CheckedCluster, between, put, txn};
use super::falsifier::Falsifier;
use crate::prng::nth;

const LEASE_TTL_MAX_S: i64 = 9_000_000_000;
const TXN_DEPTH_MAX: usize = 32;
/// In etcd's encoding, a put of a few KiB to a key of one byte is this much longer than its value: 14 bytes for the
/// header with the request ID, and 3 each for the put, the key and the value.
const PUT_OVERHEAD_BYTES: usize = 23;

/// Sends each kind of invalid request, and the valid ones next to the limits.
pub(super) fn drill(draw: u64, falsifier: &Falsifier) -> Result<(), String> {
    let (ops_max, bytes_max): (usize, usize) = (between(nth(draw, 0), 40, 60), between(nth(draw, 1), 2_000, 4_000));
    let learners_max = between(nth(draw, 2), 1, 3);
    let mut cluster = CheckedCluster::start(falsifier, 2, nth(draw, 3), |config| {
        (config.txn_ops_max, config.request_bytes_max) = (ops_max, bytes_max);
        (config.learners_max, config.strict_reconfiguration) = (learners_max, false);
    })?;
    let place = between(nth(draw, 4), 0, 1);
    for (request, error) in invalid(ops_max, bytes_max) {
        cluster.fail(place, request, error)?;
    }
    if cluster.view(place).revision() != 1 || cluster.view(place).leases_after(None).next().is_some() {
        return Err("a rejected request changes the store".into());
    }
    let largest_put = Request::Put(put("k", &"v".repeat(bytes_max - PUT_OVERHEAD_BYTES)));
    let valid = [reads(ops_max), nest(reads(ops_max - 1), 1), nest(txn([]), TXN_DEPTH_MAX - 1)].map(Request::Txn);
    for request in valid.into_iter().chain([largest_put, grant(LEASE_TTL_MAX_S), add_user("root")]) {
        cluster.succeed(place, request)?;
    }
    cluster.fail(place, Request::AuthEnable(Default::default()), Status::RootRoleMissing)?;
    let add_learner = |number| {
        let peer_ur_ls = vec![format!("http://learner{number}")];
        Request::MemberAdd(pb::MemberAddRequest { peer_ur_ls, is_learner: true, id: 0 })
    };
    (0..learners_max).try_for_each(|number| cluster.succeed(place, add_learner(number)).map(drop))?;
    cluster.fail(place, add_learner(learners_max), Status::TooManyLearners)
}

fn invalid(ops_max: usize, bytes_max: usize) -> Vec<(Request, Status)> {
    let nothing = pb::TxnRequest { failure: vec![pb::RequestOp { request: None }], ..txn([]) };
    let compaction = pb::CompactionRequest { revision: 2, physical: false };
    let no_permission = pb::AuthRoleGrantPermissionRequest { name: "role".into(), perm: None };
    vec![
        (Request::Range(Default::default()), Status::EmptyKey),
        (Request::DeleteRange(Default::default()), Status::EmptyKey),
        (Request::Range(pb::RangeRequest { sort_order: 3, ..get() }), Status::InvalidSortOption),
        (Request::Range(pb::RangeRequest { sort_target: 5, ..get() }), Status::InvalidSortOption),
        (Request::Txn(pb::TxnRequest { compare: vec![Default::default()], ..txn([]) }), Status::EmptyKey),
        (Request::Txn(nothing), Status::KeyNotFound),
        (Request::Txn(reads(ops_max + 1)), Status::TooManyOps),
        (Request::Txn(nest(reads(ops_max), 1)), Status::TooManyOps),
        (Request::Txn(nest(txn([]), TXN_DEPTH_MAX)), Status::TooManyOps),
        (Request::Put(put("k", &"v".repeat(bytes_max - PUT_OVERHEAD_BYTES + 1))), Status::RequestTooLarge),
        (Request::Compact(compaction), Status::FutureRevision),
        (grant(LEASE_TTL_MAX_S + 1), Status::LeaseTtlTooLarge),
        (add_user(""), Status::UserEmpty),
        (Request::RoleAdd(Default::default()), Status::RoleEmpty),
        (Request::RoleGrantPermission(no_permission), Status::PermissionNotGiven),
        (Request::AuthEnable(Default::default()), Status::RootUserMissing),
    ]
}

fn get() -> pb::RangeRequest {
    pb::RangeRequest { key: "k".into(), ..Default::default() }
}

fn reads(count: usize) -> pb::TxnRequest {
    txn(std::iter::repeat_n(Op::RequestRange(get()), count))
}

fn nest(inner: pb::TxnRequest, levels: usize) -> pb::TxnRequest {
    (0..levels).fold(inner, |inner, _| txn([Op::RequestTxn(inner)]))
}

fn grant(ttl: i64) -> Request {
    Request::LeaseGrant(pb::LeaseGrantRequest { id: 0, ttl })
}

fn add_user(name: &str) -> Request {
    Request::UserAdd(pb::AuthUserAddRequest { name: name.into(), ..Default::default() })
}
