//! Decides from the client history whether a lease can have existed at a given time. Expiry is always considered
//! possible here, and `check::leases` checks that it is not early.

use detcd_core::api::{Request, Response};
use detcd_core::types::{LeaseId, LogIndex};

use super::operation::named;
use crate::check::Finding;
use crate::history::OpId;
use crate::sorted::{SortedMap, SortedSet};

/// What is known of one lease id.
#[derive(Debug, Default)]
struct LeaseHistory {
    /// Grants of this id that may have happened and have not ended: open ones, and those of unknown outcome.
    loose_grants: SortedSet<OpId>,
    /// The position at which the first grant of this id was invoked that did not fail.
    granted_from: Option<u64>,
    /// The position at which the newest acknowledged grant returned.
    granted_until: u64,
    /// Invocation and return of the newest acknowledged revocation, and its number.
    revoked: Option<(u64, u64, OpId)>,
}

/// All leases of a history.
#[derive(Debug, Default)]
pub(super) struct LeaseHistories {
    by_id: SortedMap<i64, LeaseHistory>,
    open: SortedMap<OpId, u64>,
    /// Grants that leave the choice of the id to the server, while open or of unknown outcome: any id may be theirs.
    anonymous: SortedSet<OpId>,
    /// In a simulation, the position until which a lease with each ID has existed. It replaces the other knowledge.
    pub(super) applied: Option<SortedMap<i64, u64>>,
    /// The index of the newest grant or end.
    index: LogIndex,
}

impl LeaseHistories {
    /// Records that the entry at `index` lets a lease exist up to the position `until`.
    pub(super) fn changed(&mut self, lease: i64, index: LogIndex, until: u64) {
        if index > self.index {
            self.index = index;
            self.applied.get_or_insert_default().insert(lease, until);
        }
    }

    /// Returns whether the lease has existed at the position `since` or later, if the applied leases are known.
    fn has_existed(&self, lease: i64, since: u64) -> Option<bool> {
        Some(self.applied.as_ref()?.get(&lease).is_some_and(|until| *until >= since))
    }

    pub(super) fn invoked(&mut self, op: OpId, seq: u64, request: &Request) {
        match request {
            Request::LeaseGrant(grant) if grant.id == 0 => {
                self.open.insert(op, seq);
                self.anonymous.insert(op);
            }
            Request::LeaseGrant(grant) => {
                self.open.insert(op, seq);
                let history = self.by_id.entry(grant.id).or_default();
                history.loose_grants.insert(op);
                history.granted_from.get_or_insert(seq);
            }
            Request::LeaseRevoke(_) => {
                self.open.insert(op, seq);
            }
            _ => {}
        }
    }

    pub(super) fn failed(&mut self, op: OpId, request: &Request) {
        self.open.remove(&op);
        if let Request::LeaseGrant(grant) = request {
            self.anonymous.remove(&op);
            if let Some(history) = self.by_id.get_mut(&grant.id) {
                history.loose_grants.remove(&op);
            }
        }
    }

    pub(super) fn unknown(&mut self, op: OpId, request: &Request) {
        if !matches!(request, Request::LeaseGrant(_)) {
            self.open.remove(&op);
        }
    }

    pub(super) fn answered(&mut self, op: OpId, seq: u64, request: &Request, response: &Response) {
        match (request, response) {
            (Request::LeaseGrant(grant), Response::LeaseGrant(granted)) => {
                let invoked = self.open.remove(&op).unwrap_or(seq);
                self.anonymous.remove(&op);
                if let Some(history) = self.by_id.get_mut(&grant.id) {
                    history.loose_grants.remove(&op);
                }
                let history = self.by_id.entry(granted.id).or_default();
                history.granted_from.get_or_insert(invoked);
                history.granted_until = history.granted_until.max(seq);
            }
            (Request::LeaseRevoke(revoke), Response::LeaseRevoke(_)) => {
                let invoked = self.open.remove(&op).unwrap_or(seq);
                self.by_id.entry(revoke.id).or_default().revoked = Some((invoked, seq, op));
            }
            _ => {}
        }
    }

    /// Checks that an operation invoked at `invoked` can have found the lease alive.
    pub(super) fn check_use(&self, lease: i64, invoked: u64) -> Result<(), Finding> {
        match self.has_existed(lease, invoked) {
            Some(false) => {
                Err(finding!("it used lease {lease:x}, which did not exist meanwhile").about(LeaseId(lease)))
            }
            None if self.anonymous.is_empty() => self.check_requests(lease, invoked),
            _ => Ok(()),
        }
    }

    fn check_requests(&self, lease: i64, invoked: u64) -> Result<(), Finding> {
        let Some(history) = self.by_id.get(&lease).filter(|history| history.granted_from.is_some()) else {
            return Err(finding!("it used lease {lease:x}, which nobody asked for").about(LeaseId(lease)));
        };
        match history.revoked {
            Some((from, until, by))
                if until < invoked && history.granted_until < from && history.loose_grants.is_empty() =>
            {
                Err(finding!("it used lease {lease:x}, which was revoked before it began{}", named(Some(by)))
                    .about(LeaseId(lease)))
            }
            _ => Ok(()),
        }
    }

    /// Checks that some grant may have created a listed lease, even if it has ended since.
    pub(super) fn check_existence(&self, lease: i64) -> Result<(), Finding> {
        let is_asked_for = self.by_id.get(&lease).is_some_and(|history| history.granted_from.is_some());
        if self.has_existed(lease, 0).unwrap_or(is_asked_for || !self.anonymous.is_empty()) {
            return Ok(());
        }
        Err(finding!("it lists lease {lease:x}, which nobody asked for").about(LeaseId(lease)))
    }

    /// Whether the lease may exist for a grant that is refused because it does.
    pub(super) fn may_exist(&self, lease: i64, op: OpId, invoked: u64) -> bool {
        if let Some(has_existed) = self.has_existed(lease, invoked) {
            return has_existed;
        }
        let Some(history) = self.by_id.get(&lease) else { return !self.anonymous.is_empty() };
        let others = history.loose_grants.iter().any(|other| *other != op) || !self.anonymous.is_empty();
        let granted = history.granted_until > 0;
        let revoked = history.revoked.is_some_and(|(from, until, _)| until < invoked && history.granted_until < from);
        others || (granted && !revoked)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_without_an_id_explains_only_the_lease_that_it_has_created() {
        let mut leases = LeaseHistories::default();
        leases.invoked(OpId(1), 1, &Request::LeaseGrant(Default::default()));
        leases.changed(7, LogIndex(1), u64::MAX);
        assert!(leases.check_use(7, 2).is_ok() && leases.check_use(8, 2).is_err());
        leases.changed(7, LogIndex(2), 5);
        assert!(leases.check_use(7, 5).is_ok() && leases.check_use(7, 6).is_err());
    }
}
