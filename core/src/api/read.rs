//! Executes read requests on a store view. These functions are pure and can run on any thread.

use std::collections::BTreeSet;

use im::OrdSet;

use crate::contract::{CLUSTER_PROTOCOL, ReadRequest, Response, Status, validate};
use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::alarm_request::AlarmAction;
use crate::proto::etcdserverpb::downgrade_request::DowngradeAction;
use crate::state_machine::store::Store;
use crate::state_machine::txn::{self as transaction, read_txn};
use crate::state_machine::{Asker, ReadError, StoreView, hash, range};
use crate::time::Instant;
use crate::types::LeaseId;

/// A read request, with the consistency that it requires.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reading {
    /// A serializable read, served from the local store immediately.
    AsItStands(ReadRequest),
    /// A linearizable read, served from the local store after a ReadIndex round.
    Confirmed(ReadRequest),
}

impl Reading {
    fn of(read: ReadRequest, is_serializable: bool) -> Reading {
        if is_serializable { Reading::AsItStands(read) } else { Reading::Confirmed(read) }
    }
}

/// Classifies a range request as serializable or linearizable.
pub(crate) fn range(request: pb::RangeRequest) -> Reading {
    let is_serializable = request.serializable;
    Reading::of(ReadRequest::Range(request), is_serializable)
}

/// Classifies a read-only transaction, or returns the request as an error if it writes.
pub(crate) fn txn(request: pb::TxnRequest) -> Result<Reading, pb::TxnRequest> {
    if !validate::is_read_only(&request) {
        return Err(request);
    }
    let is_serializable = validate::is_serializable(&request);
    Ok(Reading::of(ReadRequest::Txn(request), is_serializable))
}

/// Classifies a member list request as serializable or linearizable.
pub(crate) fn member_list(request: pb::MemberListRequest) -> Reading {
    Reading::of(ReadRequest::MemberList, !request.linearizable)
}

/// Classifies a request to list alarms, or returns the request as an error if it changes them.
pub(crate) fn alarms(request: pb::AlarmRequest) -> Result<Reading, pb::AlarmRequest> {
    let lists = request.action == i32::from(AlarmAction::Get);
    if lists { Ok(Reading::Confirmed(ReadRequest::Alarm(request))) } else { Err(request) }
}

/// Classifies `Hash` as a local read.
pub(crate) fn hash(_: pb::HashRequest) -> Reading {
    Reading::AsItStands(ReadRequest::Hash)
}

/// Classifies a downgrade request. As in etcd, a cancellation is served even without a leader.
pub(crate) fn downgrade(request: pb::DowngradeRequest) -> Reading {
    Reading::of(ReadRequest::Downgrade, request.action() == DowngradeAction::Cancel)
}

/// Classifies `AuthStatus` as a linearizable read.
pub(crate) fn auth_status(_: pb::AuthStatusRequest) -> Reading {
    Reading::Confirmed(ReadRequest::AuthStatus)
}

/// Classifies `UserGet` as a linearizable read.
pub(crate) fn user_get(request: pb::AuthUserGetRequest) -> Reading {
    Reading::Confirmed(ReadRequest::UserGet(request))
}

/// Classifies `UserList` as a linearizable read.
pub(crate) fn user_list(_: pb::AuthUserListRequest) -> Reading {
    Reading::Confirmed(ReadRequest::UserList)
}

/// Classifies `RoleGet` as a linearizable read.
pub(crate) fn role_get(request: pb::AuthRoleGetRequest) -> Reading {
    Reading::Confirmed(ReadRequest::RoleGet(request))
}

/// Classifies `RoleList` as a linearizable read.
pub(crate) fn role_list(_: pb::AuthRoleListRequest) -> Reading {
    Reading::Confirmed(ReadRequest::RoleList)
}

/// Executes `request` on `view`.
///
/// `header` supplies the cluster ID, member ID and term. The revision is the view's, and is left unset for requests
/// about the cluster (contract, section 1). The request must have passed [`super::validate::validate`].
///
/// A transaction that writes is executed on a private copy of the view, only to compute its response. The node hands
/// one over, with the view from before its entry, after it has applied the writes and skipped the range operations.
///
/// If the view has value files, this may block on the disk.
pub fn execute(view: &StoreView, request: &ReadRequest, header: pb::ResponseHeader) -> Result<Response, Status> {
    try_execute(view, request, header).map_err(|error| error.status())
}

/// Returns whether `request` computes the response to a write that has been applied.
#[doc(hidden)]
pub fn is_of_write(request: &ReadRequest) -> bool {
    match request {
        ReadRequest::Txn(txn) => !validate::is_read_only(txn),
        other => matches!(other, ReadRequest::DeleteRange(_)),
    }
}

/// Like [`execute`], with an error that names the value that cannot be read.
#[doc(hidden)]
pub fn try_execute(view: &StoreView, request: &ReadRequest, header: pb::ResponseHeader) -> Result<Response, ReadError> {
    respond(view, request, header).map_err(|error| if is_of_write(request) { error.after_write() } else { error })
}

fn respond(view: &StoreView, request: &ReadRequest, header: pb::ResponseHeader) -> Result<Response, ReadError> {
    let with_revision = Some(pb::ResponseHeader { revision: view.revision(), ..header });
    match request {
        ReadRequest::Range(request) => {
            let response = range::range(&view.store.mvcc, request)?;
            Ok(Response::Range(pb::RangeResponse { header: with_revision, ..response }))
        }
        ReadRequest::Txn(request) if !validate::is_read_only(request) => {
            let mut copy = Store::clone(&view.store);
            let response = transaction::txn(&mut copy, request, Asker::Waits, &mut 0)?;
            let header = Some(pb::ResponseHeader { revision: copy.mvcc.revision(), ..header });
            Ok(Response::Txn(pb::TxnResponse { header, ..response }))
        }
        ReadRequest::Txn(request) => {
            let response = read_txn(&view.store, request)?;
            Ok(Response::Txn(pb::TxnResponse { header: with_revision, ..response }))
        }
        ReadRequest::DeleteRange(request) => deletion(view, request, header).map(Response::DeleteRange),
        ReadRequest::LeaseLeases { by_deadline, caller } => {
            view.permits_all_leases(caller)?;
            let leases = all_leases(view, by_deadline);
            Ok(Response::LeaseLeases(pb::LeaseLeasesResponse { header: with_revision, leases }))
        }
        ReadRequest::LeaseTimeToLive { request, remaining_ttl_s } => {
            Ok(Response::LeaseTimeToLive(time_to_live(view, request, *remaining_ttl_s, with_revision)))
        }
        ReadRequest::Alarm(request) => {
            let alarms = view.store.alarms.list(request.alarm);
            Ok(Response::Alarm(pb::AlarmResponse { header: with_revision, alarms }))
        }
        ReadRequest::Hash => {
            Ok(Response::Hash(pb::HashResponse { header: with_revision, hash: hash::hash(&view.store) }))
        }
        ReadRequest::HashKv(request) => {
            let (hash, hash_revision) = hash::hash_kv(&view.store.mvcc, request.revision)?;
            let compact_revision = view.store.mvcc.compacted();
            let header = with_revision;
            Ok(Response::HashKv(pb::HashKvResponse { header, hash, compact_revision, hash_revision }))
        }
        ReadRequest::Downgrade => {
            let (major, minor) = CLUSTER_PROTOCOL;
            let version = format!("{major}.{minor}");
            Ok(Response::Downgrade(pb::DowngradeResponse { header: with_revision, version }))
        }
        ReadRequest::MemberList => {
            let header = Some(pb::ResponseHeader { revision: 0, ..header });
            Ok(Response::MemberList(pb::MemberListResponse { header, members: view.members().cloned().collect() }))
        }
        ReadRequest::AuthStatus => {
            let (enabled, auth_revision) = (view.auth().is_enabled(), view.auth().revision());
            Ok(Response::AuthStatus(pb::AuthStatusResponse { header: with_revision, enabled, auth_revision }))
        }
        ReadRequest::UserGet(request) => {
            let roles = view.auth().user(&request.name).ok_or(Status::UserNotFound)?.roles.clone();
            Ok(Response::UserGet(pb::AuthUserGetResponse { header: with_revision, roles }))
        }
        ReadRequest::UserList => {
            let users = view.auth().users_after(None).map(|user| user.name.to_string()).collect();
            Ok(Response::UserList(pb::AuthUserListResponse { header: with_revision, users }))
        }
        ReadRequest::RoleGet(request) => {
            let perm = view.auth().role(&request.role)?.shown();
            Ok(Response::RoleGet(pb::AuthRoleGetResponse { header: with_revision, perm }))
        }
        ReadRequest::RoleList => {
            let roles = view.auth().roles_after(None).map(|role| role.name.to_string()).collect();
            Ok(Response::RoleList(pb::AuthRoleListResponse { header: with_revision, roles }))
        }
    }
}

/// Builds the response to a deletion with `prev_kv`, from the view before it.
fn deletion(
    view: &StoreView,
    request: &pb::DeleteRangeRequest,
    header: pb::ResponseHeader,
) -> Result<pb::DeleteRangeResponse, ReadError> {
    let keys =
        pb::RangeRequest { key: request.key.clone(), range_end: request.range_end.clone(), ..Default::default() };
    let pb::RangeResponse { kvs: prev_kvs, count: deleted, .. } = range::range(&view.store.mvcc, &keys)?;
    let header = Some(pb::ResponseHeader { revision: view.revision() + i64::from(deleted > 0), ..header });
    Ok(pb::DeleteRangeResponse { header, deleted, prev_kvs })
}

/// Lists the existing leases: those with a known deadline in deadline order, then the others by ID.
fn all_leases(view: &StoreView, by_deadline: &OrdSet<(Instant, LeaseId)>) -> Vec<pb::LeaseStatus> {
    let ordered: BTreeSet<LeaseId> = by_deadline.iter().map(|(_, id)| *id).collect();
    let known = by_deadline.iter().map(|(_, id)| *id).filter(|id| view.lease_time(*id).is_some());
    let others = view.leases().filter(|id| !ordered.contains(id));
    known.chain(others).map(|id| pb::LeaseStatus { id: id.0 }).collect()
}

/// Builds a `LeaseTimeToLive` response. An unknown lease is not an error and has TTL −1 (contract, section 1.3).
fn time_to_live(
    view: &StoreView,
    request: &pb::LeaseTimeToLiveRequest,
    remaining_ttl_s: Option<i64>,
    header: Option<pb::ResponseHeader>,
) -> pb::LeaseTimeToLiveResponse {
    let unknown = pb::LeaseTimeToLiveResponse { header, id: request.id, ttl: -1, granted_ttl: 0, keys: Vec::new() };
    match view.lease(LeaseId(request.id)).zip(remaining_ttl_s) {
        Some((lease, ttl)) => pb::LeaseTimeToLiveResponse {
            ttl,
            granted_ttl: lease.ttl_s,
            keys: if request.keys { lease.keys.iter().cloned().collect() } else { Vec::new() },
            ..unknown
        },
        None => unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state_machine::{Command, StateMachine};

    #[test]
    fn leases_are_listed_by_deadline_where_known_and_then_by_id() {
        let mut state = StateMachine::default();
        for id in [6, -5, 3] {
            let lease_grant = Some(pb::LeaseGrantRequest { id, ttl: 60 });
            let grant = pb::InternalRaftRequest { lease_grant, ..Default::default() };
            state.apply(state.applied().next(), &Command::from(grant)).result.expect("granted");
        }
        let listed = |known: &[(u64, i64)]| {
            let by_deadline = known.iter().map(|&(ms, id)| (Instant::from_millis(ms), LeaseId(id))).collect();
            all_leases(&state.view(), &by_deadline).iter().map(|lease| lease.id).collect::<Vec<_>>()
        };
        assert_eq!(listed(&[]), [-5, 3, 6]);
        assert_eq!(listed(&[(1, 6), (2, -5), (3, 3)]), [6, -5, 3]);
        assert_eq!(listed(&[(1, 9), (2, 6)]), [6, -5, 3], "one is gone, two are not known yet");
    }
}
