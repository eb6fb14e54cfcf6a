//! The state that the checker keeps for each operation, and the classification of requests and responses.

use detcd_core::api::{Request, Response};
use detcd_core::proto::etcdserverpb as pb;
use detcd_core::types::{NodeId, Revision};
use pb::request_op::Request as Op;

use crate::check::Finding;
use crate::check::model::show;
use crate::history::OpId;
use crate::members::Members;

/// An operation from its invocation until it has been checked.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) request: Request,
    /// The position of its invocation in the history.
    pub(super) invoked: u64,
    /// It cannot have happened before this revision existed.
    pub(super) floor: Revision,
    /// The newest revision in any response before its invocation.
    pub(super) returned: Known,
    /// The newest compaction that was acknowledged before it began.
    pub(super) compacted: Known,
}

/// A revision, and the operation by whose answer it is known, if it was an operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Known {
    pub(super) revision: Revision,
    pub(super) by: Option<OpId>,
}

impl Known {
    /// Takes a newer one.
    pub(super) fn raise(&mut self, revision: Revision, by: Option<OpId>) {
        if revision > self.revision {
            *self = Known { revision, by };
        }
    }
}

/// Names the operation by which something is known.
pub(super) fn named(by: Option<OpId>) -> String {
    by.map_or(String::new(), |op| format!(", by operation {}", op.0))
}

impl Operation {
    /// Describes a revision newer than `revision` that existed at the invocation, with the operation that returned it,
    /// if one did.
    pub(super) fn existed(&self, revision: Revision) -> Finding {
        match self.returned {
            Known { revision: returned, by: Some(op) } if returned > revision => {
                finding!("{returned} existed before it began: operation {} had been answered with it", op.0).about(op)
            }
            _ => finding!("{} existed before it began", self.floor).about_revision(self.floor),
        }
    }

    /// The request in a few words.
    pub(super) fn summary(&self, members: &Members) -> String {
        summary(&self.request, members)
    }
}

/// A request in a few words.
pub(in crate::check) fn summary(request: &Request, members: &Members) -> String {
    match request {
        Request::Range(range) => format!(
            "range {}..{} at {}{}",
            show(&range.key),
            show(&range.range_end),
            range.revision,
            if range.serializable { ", serializable" } else { "" }
        ),
        Request::Put(put) => format!("put {}={}", show(&put.key), show(&put.value)),
        Request::DeleteRange(delete) => format!("delete {}..{}", show(&delete.key), show(&delete.range_end)),
        Request::Txn(txn) => {
            format!("txn of {} compares, {} and {} operations", txn.compare.len(), txn.success.len(), txn.failure.len())
        }
        Request::Compact(compact) => format!("compact at {}", compact.revision),
        Request::LeaseGrant(grant) => format!("grant lease {:x}", grant.id),
        Request::LeaseRevoke(revoke) => format!("revoke lease {:x}", revoke.id),
        Request::LeaseKeepAlive(keep) => format!("keep lease {:x} alive", keep.id),
        Request::LeaseTimeToLive(ask) => format!("time to live of lease {:x}", ask.id),
        Request::LeaseLeases(_) => "list leases".into(),
        Request::MemberList(_) => "list members".into(),
        Request::Alarm(alarm) => {
            let member = members.name(NodeId(alarm.member_id));
            format!("alarm {} of {member}", alarm.action().as_str_name())
        }
        Request::HashKv(hash) => format!("hash of keys at {}", hash.revision),
        other => other.name().replace('_', " "),
    }
}

/// Whether the operation may make a revision.
pub(in crate::check) fn may_write(request: &Request) -> bool {
    match request {
        Request::Put(_) | Request::DeleteRange(_) | Request::LeaseRevoke(_) => true,
        Request::Txn(txn) => !is_read_only(txn),
        _ => false,
    }
}

/// Whether it only reads; a nested transaction makes it a write (contract, section 1.1).
fn is_read_only(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| matches!(op.request, Some(Op::RequestRange(_))))
}

/// Whether all that it does is serializable reads, or nothing at all.
fn is_serializable(txn: &pb::TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(Op::RequestRange(range)) => range.serializable,
        _ => false,
    })
}

/// Returns whether the header revision in the response to `request` must respect real-time order. That is not so for a
/// keepalive, whose header is taken on the receiving member before the renewal (contract, section 1.3), or for lease
/// lists, status and hashes, which are local.
pub fn is_linearizable(request: &Request) -> bool {
    match request {
        Request::Range(range) => !range.serializable,
        Request::Txn(txn) => !is_serializable(txn),
        other => other.is_write(),
    }
}

/// Returns the revision in the header of `response`, or `None` for calls that do not set it. A missing header counts as
/// 0.
pub fn header_revision(response: &Response) -> Option<Revision> {
    header(response).map(|header| header.map_or(0, |header| header.revision))
}

/// The header of a response that has to have one with a revision.
pub(in crate::check) fn header(response: &Response) -> Option<Option<&pb::ResponseHeader>> {
    match response {
        Response::MemberList(_)
        | Response::MemberAdd(_)
        | Response::MemberRemove(_)
        | Response::MemberUpdate(_)
        | Response::MemberPromote(_)
        | Response::MoveLeader(_)
        | Response::Defragment(_) => None,
        other => Some(other.header()),
    }
}
