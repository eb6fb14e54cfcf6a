//! Applies the entries of a stopped etcd's WAL by the rules of the version that wrote them.
//!
//! The WAL also holds the requests that etcd rejected at apply time, and those rules have changed within minor
//! versions. The data records only the minor version. These are the differences from 3.7, with the newest releases that
//! are known to have them:
//!
//! | Older rule | Seen in | Replay |
//! |---|---|---|
//! | Nested transactions, and `lease` and `prev_kv` in a transaction, need no permission | 3.4.23, 3.5.23, 3.6.8 | A |
//! | Puts in nested transactions pass a NOSPACE alarm | 3.4.23, 3.6.0 | A |
//! | A permission may have an empty key or an empty range | 3.4.23, 3.5.5 | B |
//! | A NOSPACE alarm disables authorization until a restart, and one alarm hides another | 3.4.23 | B |
//! | Root needs the current auth revision to revoke a lease that has keys | 3.4.23, 3.5.9 | B |
//!
//! - A: Up to 3.5, the entry is applied, so that no acknowledged write is lost, and the operator is warned. With 3.6,
//!   or if the version is unknown, the import is refused.
//! - B: Up to 3.5, the import is refused.
//!
//! A refusal loses nothing: an etcd that is started, changes a key and is stopped cleanly needs its WAL no more.

use crate::contract::{Caller, Status};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::proto::etcdserverpb::{self as pb, AuthChange};
use crate::state_machine::alarm::Alarms;
use crate::state_machine::store::Store;
use crate::state_machine::{Asker, Command};
use crate::types::{LeaseId, LogIndex};

/// A store to which etcd's entries are being applied.
pub(super) struct Replay {
    pub(super) store: Store,
    /// The entries that were applied although later patch releases reject them.
    pub(super) assumed: Vec<LogIndex>,
    /// The minor number of etcd's cluster version, if it is known.
    minor_version: Option<u32>,
    /// Whether the NOSPACE and CORRUPT alarms have been active together.
    had_both_alarms: bool,
}

impl Replay {
    pub(super) fn new(store: Store, minor_version: Option<u32>) -> Replay {
        Replay { store, assumed: Vec::new(), minor_version, had_both_alarms: false }
    }

    /// Applies the request of the WAL entry at `index`, unless etcd rejected it.
    ///
    /// # Errors
    /// Returns `index` if it is impossible to determine what etcd did.
    pub(super) fn apply(&mut self, index: LogIndex, mut request: pb::InternalRaftRequest) -> Result<(), LogIndex> {
        let may_precede = |minor| self.minor_version.is_none_or(|version| version < minor);
        let (may_precede_3_6, may_precede_3_7) = (may_precede(6), may_precede(7));
        let lacks_space = self.store.alarms.any(pb::AlarmType::Nospace);
        self.had_both_alarms |= lacks_space && self.store.alarms.any(pb::AlarmType::Corrupt);
        if etcd_lets_pass(&self.store, &request) {
            let auth = &self.store.auth;
            let is_stale = request.header.as_ref().is_some_and(|header| header.auth_revision < auth.revision());
            if may_precede_3_6 && auth.is_enabled() && is_stale && revokes_keys(&self.store, &request) {
                return Err(index);
            }
            request.header = Some(Caller::Member.header(0));
        }
        let Err(rejection) = apply(&mut self.store, request.clone()) else { return Ok(()) };
        let grants = matches!(request.auth, Some(AuthChange::RoleGrantPermission(_)));
        if may_precede_3_6 && grants && rejection == Status::InvalidAuthManagement {
            return Err(index);
        }
        if !may_precede_3_7 {
            return Ok(());
        }
        let Some(unchecked) = apply_unchecked(&self.store, &request) else { return Ok(()) };
        let checked = checked_by_old_releases(request);
        let is_admitted = self.store.alarms.admit(&checked).is_ok();
        let is_empty = checked.txn.as_ref().is_some_and(|txn| *txn == pb::TxnRequest::default());
        if is_admitted && (is_empty || is_permitted(&self.store, &checked)) {
            if self.minor_version.is_none_or(|version| version > 5) {
                return Err(index);
            }
            self.store = unchecked;
            self.assumed.push(index);
        } else if may_precede_3_6 && (self.had_both_alarms || (lacks_space && is_admitted)) {
            return Err(index);
        }
        Ok(())
    }
}

/// Applies a request without advancing the applied index: the result is the new cluster's initial state.
fn apply(store: &mut Store, request: pb::InternalRaftRequest) -> Result<(), Status> {
    let index = store.applied;
    store.applied = LogIndex(index.0 - 1);
    store.apply(index, &Command::from(request), Asker::IsElsewhere).result.map(drop)
}

/// Returns the store after a request that neither permissions nor alarms restrict, or `None` if it changes nothing.
fn apply_unchecked(store: &Store, request: &pb::InternalRaftRequest) -> Option<Store> {
    let mut after = Store { alarms: Alarms::default(), ..store.clone() };
    apply(&mut after, pb::InternalRaftRequest { header: Some(Caller::Member.header(0)), ..request.clone() }).ok()?;
    let contents =
        |store: &Store| (store.mvcc.revision(), store.mvcc.compacted(), store.leases.digest(), store.auth.digest());
    (contents(&after) != contents(store)).then(|| Store { alarms: store.alarms.clone(), ..after })
}

/// Strips a request of the parts that older releases neither authorize nor count against the quota.
fn checked_by_old_releases(mut request: pb::InternalRaftRequest) -> pb::InternalRaftRequest {
    if let Some(txn) = &mut request.txn {
        for branch in [&mut txn.success, &mut txn.failure] {
            branch.retain(|operation| !matches!(operation.request, Some(Op::RequestTxn(_))));
            for operation in branch {
                if let Some(Op::RequestPut(put)) = &mut operation.request {
                    (put.lease, put.prev_kv) = (0, false);
                }
            }
        }
    }
    request
}

fn is_permitted(store: &Store, request: &pb::InternalRaftRequest) -> bool {
    store.permits_entry(&Command::from(request.clone())).is_ok()
}

/// Returns whether the request revokes a lease that has keys.
fn revokes_keys(store: &Store, request: &pb::InternalRaftRequest) -> bool {
    let lease = request.lease_revoke.as_ref().and_then(|revoke| store.leases.get(LeaseId(revoke.id)));
    lease.is_some_and(|lease| !lease.keys.is_empty())
}

/// Returns whether etcd applies an entry that detcd's authorization might reject. etcd checks the auth revision only
/// for requests that name keys, and authorizes some requests only before proposing them.
fn etcd_lets_pass(store: &Store, request: &pb::InternalRaftRequest) -> bool {
    let user = request.header.as_ref().and_then(|header| store.auth.user(&header.username));
    let is_root = user.is_some_and(|user| user.is_root());
    match request {
        pb::InternalRaftRequest { auth: Some(_), .. } => is_root,
        pb::InternalRaftRequest { lease_revoke: Some(_), .. } => is_root || !revokes_keys(store, request),
        _ => request.compaction.is_some() || request.lease_grant.is_some() || request.alarm.is_some(),
    }
}
