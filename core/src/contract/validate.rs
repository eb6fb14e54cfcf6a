//! Stateless request validation, which the proposer runs before a request enters the log, and the conversion of a write
//! into a log entry.

use prost::encoding::encoded_len_varint;

use super::{Caller, Request, Status};
use crate::config::NodeConfig;
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::types::{LeaseId, NodeId};

mod downgrade;
mod overlap;
#[cfg(test)]
mod tests;

pub(super) use downgrade::downgrade;

/// The maximum nesting depth of transactions. It is far beyond what clients use, and low enough that the log entry,
/// which adds a level, stays within the decoder's recursion limit.
const TXN_DEPTH_MAX: usize = 32;

/// The maximum length of a user or role name. Names are keys in a backup, and this is bbolt's limit for a key.
const NAME_BYTES_MAX: usize = 32_768;

/// Request size limits. They are per member, and are checked before proposing, never at apply time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of compares, or of operations in one branch, of a transaction, including nested ones.
    pub txn_ops_max: usize,
    /// The maximum size of an encoded proposal, in bytes.
    pub request_bytes_max: usize,
}

/// The maximum lease TTL, in seconds (contract, section 1.3).
pub const LEASE_TTL_MAX_S: i64 = 9_000_000_000;

impl Limits {
    /// Returns the limits set in a node's configuration.
    pub fn of(config: &NodeConfig) -> Limits {
        Limits { txn_ops_max: config.txn_ops_max, request_bytes_max: config.request_bytes_max }
    }
}

/// Runs all validation that does not need the store; see [`Request::check`].
///
/// # Errors
/// Returns the error to send to the client.
pub fn validate(request: &Request, limits: &Limits) -> Result<(), Status> {
    request.check(limits)
}

/// Accepts every request.
pub(super) fn anything<R>(_: &R, _: &Limits) -> Result<(), Status> {
    Ok(())
}

/// Converts the size of detcd's encoding of a proposal to the size of etcd's, which is what the request size limit
/// applies to. etcd does not encode the proposer, and its request ID takes ten bytes (nine on about half of the
/// members, because the ID starts with the low bits of the member ID).
pub fn etcd_bytes(encoded_bytes: usize, proposer: NodeId, id: u64) -> usize {
    const ETCD_ID_BYTES: usize = 10;
    let proposer_bytes = 1 + encoded_len_varint(proposer.0);
    encoded_bytes - proposer_bytes - encoded_len_varint(id) + ETCD_ID_BYTES
}

/// Rejects a proposal if its size in etcd's encoding exceeds the request size limit.
pub fn check_size(encoded_bytes: usize, limits: &Limits) -> Result<(), Status> {
    if encoded_bytes > limits.request_bytes_max { Err(Status::RequestTooLarge) } else { Ok(()) }
}

/// Validates a range request.
pub(super) fn range(request: &pb::RangeRequest, _: &Limits) -> Result<(), Status> {
    check_range(request)
}

/// Validates a put request.
pub(super) fn put(request: &pb::PutRequest, _: &Limits) -> Result<(), Status> {
    check_put(request)
}

/// Validates a delete request.
pub(super) fn delete_range(request: &pb::DeleteRangeRequest, _: &Limits) -> Result<(), Status> {
    check_delete_range(request)
}

/// Validates a transaction, including its nested transactions.
pub(super) fn txn(request: &pb::TxnRequest, limits: &Limits) -> Result<(), Status> {
    check_txn(request, limits.txn_ops_max, TXN_DEPTH_MAX)?;
    overlap::check(&request.success)?;
    overlap::check(&request.failure)
}

/// Rejects a lease grant whose TTL is too large.
pub(super) fn lease_grant(request: &pb::LeaseGrantRequest, _: &Limits) -> Result<(), Status> {
    if request.ttl > LEASE_TTL_MAX_S { Err(Status::LeaseTtlTooLarge) } else { Ok(()) }
}

/// Validates the peer URLs of a member to add.
pub(super) fn member_add(request: &pb::MemberAddRequest, _: &Limits) -> Result<(), Status> {
    check_peer_urls(&request.peer_ur_ls)
}

/// Validates the new peer URLs of a member.
pub(super) fn member_update(request: &pb::MemberUpdateRequest, _: &Limits) -> Result<(), Status> {
    check_peer_urls(&request.peer_ur_ls)
}

/// Rejects a new user whose name is too long or whose password is not hashed.
pub(super) fn user_add(request: &pb::AuthUserAddRequest, _: &Limits) -> Result<(), Status> {
    check_name(&request.name)?;
    check_hashed(&request.password)
}

/// Rejects a new role whose name is too long.
pub(super) fn role_add(request: &pb::AuthRoleAddRequest, _: &Limits) -> Result<(), Status> {
    check_name(&request.name)
}

fn check_name(name: &str) -> Result<(), Status> {
    if name.len() > NAME_BYTES_MAX { Err(Status::RequestTooLarge) } else { Ok(()) }
}

/// Rejects a new password that is not hashed.
pub(super) fn user_change_password(request: &pb::AuthUserChangePasswordRequest, _: &Limits) -> Result<(), Status> {
    check_hashed(&request.password)
}

/// Rejects a plaintext password, so that it never reaches the log. The driver is responsible for hashing passwords.
fn check_hashed(password: &str) -> Result<(), Status> {
    if password.is_empty() { Ok(()) } else { Err(Status::InvalidAuthManagement) }
}

/// Requires at least one peer URL, and no empty one. URL syntax depends on the transport, which validates it.
fn check_peer_urls(urls: &[String]) -> Result<(), Status> {
    if urls.is_empty() || urls.iter().any(String::is_empty) { Err(Status::MemberBadUrls) } else { Ok(()) }
}

/// Validates a range request, whether standalone or inside a transaction.
///
/// # Errors
/// Fails if the key is empty or a sort option is invalid.
pub fn check_range(request: &pb::RangeRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(Status::EmptyKey);
    }
    let order = pb::range_request::SortOrder::try_from(request.sort_order);
    let target = pb::range_request::SortTarget::try_from(request.sort_target);
    if order.is_err() || target.is_err() { Err(Status::InvalidSortOption) } else { Ok(()) }
}

fn check_put(request: &pb::PutRequest) -> Result<(), Status> {
    if request.key.is_empty() {
        return Err(Status::EmptyKey);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(Status::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(Status::LeaseProvided);
    }
    Ok(())
}

fn check_delete_range(request: &pb::DeleteRangeRequest) -> Result<(), Status> {
    if request.key.is_empty() { Err(Status::EmptyKey) } else { Ok(()) }
}

/// Validates a transaction recursively. Nested transactions get what their parents leave of `ops_max`.
fn check_txn(request: &pb::TxnRequest, ops_max: usize, depth_max: usize) -> Result<(), Status> {
    let ops = request.compare.len().max(request.success.len()).max(request.failure.len());
    if ops > ops_max || depth_max == 0 {
        return Err(Status::TooManyOps);
    }
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Status::EmptyKey);
    }
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(Op::RequestRange(request)) => check_range(request)?,
            Some(Op::RequestPut(request)) => check_put(request)?,
            Some(Op::RequestDeleteRange(request)) => check_delete_range(request)?,
            Some(Op::RequestTxn(nested)) => check_txn(nested, ops_max - ops, depth_max - 1)?,
            None => return Err(Status::KeyNotFound),
        }
    }
    Ok(())
}

/// Returns whether a transaction is read-only and can bypass the log. A nested transaction counts as a write.
pub fn is_read_only(request: &pb::TxnRequest) -> bool {
    all_ranges(request, |_| true)
}

/// Returns whether every operation of a transaction is a serializable range, so that any member can serve it from its
/// local store. This is true for a transaction without operations.
pub fn is_serializable(request: &pb::TxnRequest) -> bool {
    all_ranges(request, |range| range.serializable)
}

fn all_ranges(request: &pb::TxnRequest, accept: impl Fn(&pb::RangeRequest) -> bool) -> bool {
    let mut operations = request.success.iter().chain(&request.failure);
    operations.all(|operation| matches!(&operation.request, Some(Op::RequestRange(range)) if accept(range)))
}

/// The values that the proposer chooses for a write, so that applying it depends only on the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The request ID. A member never reuses one.
    pub id: u64,
    /// A random, positive lease ID for a grant that does not specify one.
    pub drawn_lease: LeaseId,
    /// The minimum lease TTL in seconds. Shorter TTLs are raised to it.
    pub lease_ttl_min_s: i64,
}

/// Builds the log entry for a write by `caller`, or returns `None` if the request does not go through the log. Must not
/// be called for a transaction that [`is_read_only`], or for a request to list alarms.
pub fn propose(request: Request, caller: &Caller, proposal: Proposal) -> Option<pb::InternalRaftRequest> {
    let header = Some(caller.header(proposal.id));
    let mut entry = pb::InternalRaftRequest { header, ..pb::InternalRaftRequest::default() };
    if !request.enter(&mut entry) {
        return None;
    }
    if let Some(grant) = &mut entry.lease_grant {
        *grant = normalise_grant(*grant, proposal);
    }
    Some(entry)
}

/// Fills in a random lease ID if the client chose none, and raises a TTL below the minimum (contract, section 1.3).
fn normalise_grant(grant: pb::LeaseGrantRequest, proposal: Proposal) -> pb::LeaseGrantRequest {
    let id = if grant.id == 0 { proposal.drawn_lease.0 } else { grant.id };
    assert!(grant.id != 0 || id > 0, "a drawn lease id is positive");
    pb::LeaseGrantRequest { id, ttl: grant.ttl.max(proposal.lease_ttl_min_s) }
}
