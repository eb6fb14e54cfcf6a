//! The rules of `responses` for the limits that a member applies to a write before it proposes it.
//!
//! * A write fails with "request is too large" exactly if its log entry exceeds the member's limit (contract, section
//!   1), or if it names a user or a role with more than 32 KiB.
//! * It fails with "not capable" only if the member's cluster version lacked that request when it arrived (sections 1.4
//!   to 1.6).
//! * It does not succeed if it would reach the member's quota, unless the store has shrunk since (section 1.5 NOSPACE).

use detcd_core::api::validate::{self, Proposal};
use detcd_core::api::{Caller, Request, Status, quota};
use detcd_core::proto::etcdserverpb::{self as pb, request_op::Request as Op};
use detcd_core::types::LeaseId;
use detcd_core::{NodeConfig, StoreView};
use prost::Message as _;

use crate::check::Finding;
use crate::check::alarms::{LEASE_BYTES, put_bytes};

/// An upper bound on what a log entry adds to the size of a request, with a simulated user's name.
const ENTRY_HEADER_BYTES_MAX: usize = 1 << 10;
const NAME_BYTES_MAX: usize = 32 << 10;

/// A pending write to which a limit may apply.
#[derive(Debug, Default)]
pub(super) struct Limited {
    /// A request near the size limit, its caller, and the size of its entry at its arrival.
    large: Option<(Request, Caller, usize)>,
    has_long_name: bool,
    is_unsupported: bool,
    pub reaches_quota: bool,
}

impl Limited {
    /// Returns `None` for most requests. `view` is the store at which the request arrives.
    pub fn of(config: &NodeConfig, view: &StoreView, caller: &Caller, request: &Request) -> Option<Limited> {
        let (bytes, cost_bytes, version) = match request {
            _ if !request.is_write() => return None,
            Request::Txn(txn) if validate::is_read_only(txn) => return None,
            Request::Put(put) => (put.encoded_len(), put_bytes(put), 0),
            Request::Txn(txn) => (txn.encoded_len(), cost_of(txn), 0),
            Request::DeleteRange(delete) => (delete.encoded_len(), 0, 0),
            Request::LeaseGrant(_) => (0, LEASE_BYTES, 0),
            Request::LeaseRevoke(_) | Request::Compact(_) => (0, 0, 0),
            Request::MemberAdd(_) | Request::MemberRemove(_) | Request::MemberUpdate(_) | Request::MemberPromote(_) => {
                (0, 0, 3)
            }
            Request::Alarm(alarm) => (0, 0, if alarm.alarm() == pb::AlarmType::Nomemory { 5 } else { 0 }),
            _ => entry_of(request, caller)
                .map_or((0, 0, 0), |it| (it.encoded_len(), 0, 4 * u64::from(it.auth.is_some()))),
        };
        let is_large = bytes + ENTRY_HEADER_BYTES_MAX > config.request_bytes_max;
        let limited = Limited {
            large: is_large.then(|| (request.clone(), caller.clone(), entry_bytes(request, caller, view))),
            has_long_name: match request {
                Request::UserAdd(pb::AuthUserAddRequest { name, .. }) => name.len() > NAME_BYTES_MAX,
                Request::RoleAdd(pb::AuthRoleAddRequest { name }) => name.len() > NAME_BYTES_MAX,
                _ => false,
            },
            is_unsupported: view.version() < version,
            reaches_quota: cost_bytes > 0 && reaches_quota(config.quota_bytes, view, cost_bytes),
        };
        (is_large || limited.has_long_name || limited.is_unsupported || limited.reaches_quota).then_some(limited)
    }

    /// Checks the outcome of the call. `view` is the store after the step that answers it.
    pub fn check(&self, config: &NodeConfig, view: &StoreView, error: Option<Status>) -> Result<(), Finding> {
        // The member looks up a token at some time in between.
        let sizes = self.large.iter().flat_map(|(request, caller, bytes)| [*bytes, entry_bytes(request, caller, view)]);
        let mut exceeds = sizes.map(|bytes| bytes > config.request_bytes_max);
        match error {
            None if self.has_long_name || self.large.is_some() && exceeds.all(|it| it) => {
                Err("accepts a write that is too large".into())
            }
            None if self.reaches_quota => Err("accepts a write that reaches its quota".into()),
            Some(Status::RequestTooLarge) if !self.has_long_name && !exceeds.any(|it| it) => {
                Err("refuses a request as too large, which is within its limit".into())
            }
            Some(Status::NotCapable) if !self.is_unsupported => {
                Err(finding!("refuses a request with \"not capable\" at cluster version {}", view.version()))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the entry of a write in etcd's encoding, where the request ID takes ten bytes.
pub(in crate::check) fn entry_of(request: &Request, caller: &Caller) -> Option<pb::InternalRaftRequest> {
    let proposal = Proposal { id: u64::MAX, drawn_lease: LeaseId(i64::MAX), lease_ttl_min_s: 1 };
    validate::propose(request.clone(), caller, proposal)
}

fn entry_bytes(request: &Request, caller: &Caller, view: &StoreView) -> usize {
    entry_of(request, &view.auth().identify(caller)).map_or(0, |entry| entry.encoded_len())
}

/// Returns the cost of the more expensive branch, without the values that it keeps.
fn cost_of(txn: &pb::TxnRequest) -> i64 {
    let of = |op: &pb::RequestOp| match &op.request {
        Some(Op::RequestPut(put)) => put_bytes(put),
        Some(Op::RequestTxn(nested)) => cost_of(nested),
        _ => 0,
    };
    txn.success.iter().map(of).sum::<i64>().max(txn.failure.iter().map(of).sum())
}

/// Returns whether a write reaches the quota for as long as no lease ends and nothing more is compacted.
fn reaches_quota(quota_bytes: i64, view: &StoreView, cost_bytes: i64) -> bool {
    if !(0..quota::DEFAULT_BYTES).contains(&quota_bytes) {
        return false;
    }
    let bytes = view.logical_bytes().0 + view.leases().map(|_| LEASE_BYTES).sum::<i64>() + cost_bytes;
    let compacted = || view.records_between(view.compacted().max(1), view.compacted().max(1));
    let tombstone_bytes =
        || compacted().iter().filter(|it| it.is_tombstone()).map(|it| it.logical_bytes()).sum::<i64>();
    bytes >= quota_bytes && bytes - tombstone_bytes() >= quota_bytes
}

#[cfg(test)]
mod tests {
    use detcd_core::types::{ClusterId, NodeId};

    use super::*;

    fn passes(config: &NodeConfig, request: &Request, error: Option<Status>) -> bool {
        let view = StoreView::default();
        Limited::of(config, &view, &Caller::Nobody, request).unwrap_or_default().check(config, &view, error).is_ok()
    }

    #[test]
    fn each_limit_applies_from_its_exact_value() {
        let defaults = NodeConfig::with_etcd_defaults(ClusterId(1), NodeId(1), Vec::new(), 0);
        let put = Request::Put(pb::PutRequest { key: "k".into(), value: "value".into(), ..Default::default() });
        // The request has 10 bytes, the header 11, and their tags and lengths 5.
        for (request_bytes_max, fits) in [(25, false), (26, true)] {
            let config = NodeConfig { request_bytes_max, ..defaults.clone() };
            assert_eq!([None, Some(Status::RequestTooLarge)].map(|it| passes(&config, &put, it)), [fits, !fits]);
        }
        for (quota_bytes, fits) in [(262, false), (263, true)] {
            assert_eq!(passes(&NodeConfig { quota_bytes, ..defaults.clone() }, &put, None), fits);
        }
        let refused = |request| passes(&defaults, request, Some(Status::NotCapable));
        let add = Request::RoleAdd(Default::default());
        assert!(refused(&add) && !refused(&put));
    }
}
