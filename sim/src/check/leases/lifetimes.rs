//! Follows each lease from its applied grant to its applied end, which separates leases that share an ID.
//!
//! These rules hold in a simulation, and need no allowance for clocks (contract, sections 1.3 and 2):
//! * Each grant and each revocation has a request of its own that did not fail, and an acknowledged grant was applied.
//! * Any other end is an expiry that the leader of the entry's term has proposed for this very lease. `deadlines.rs`
//!   checks that a whole TTL had passed by then, on the clocks of the leaders that counted it.
//! * That TTL began no earlier than the invocation of any acknowledged keepalive.
//! * The grants and ends that members report are those in their stores.

use detcd_core::api::{Request, Response};
use detcd_core::types::{LeaseId, LogIndex, Term};
use detcd_core::{Note, StoreView};

use crate::check::model::Causes;
use crate::check::{Finding, Source};
use crate::history::{Nanos, Outcome};
use crate::sorted::SortedMap;

/// All leases of a run, by ID. ID 0 has the grants that leave the choice to the member.
#[derive(Debug, Default)]
pub(super) struct Lifetimes {
    ids: SortedMap<i64, Id>,
    /// The index of the newest grant or end.
    index: LogIndex,
    alive: usize,
    /// The grants and ends since the leases of a store were last counted.
    uncounted: usize,
}

#[derive(Debug, Default)]
struct Id {
    requested: u64,
    grants: Causes,
    revocations: Causes,
    /// The leases with this ID, the newest last.
    lifetimes: Vec<Lifetime>,
}

#[derive(Debug)]
struct Lifetime {
    index: LogIndex,
    granted_at: Nanos,
    /// `None` if it ended in the step that granted it.
    ttl_s: Option<i64>,
    /// The invocation of the last acknowledged keepalive.
    renewed_from: Nanos,
    /// The terms in which its expiry was proposed, each with the start of the TTL that had passed.
    expiries: SortedMap<Term, Nanos>,
    /// When it ended, and the start of the TTL that had passed. That is `Nanos::MAX` after a revocation.
    end: Option<(Nanos, Nanos)>,
}

impl Lifetimes {
    pub fn invoked(&mut self, request: &Request) {
        match request {
            Request::LeaseGrant(grant) => {
                let id = self.ids.entry(grant.id).or_default();
                id.requested += 1;
                id.grants.invoked();
            }
            Request::LeaseRevoke(revoke) => self.ids.entry(revoke.id).or_default().revocations.invoked(),
            _ => {}
        }
    }

    /// Checks the outcome of an operation that was invoked at `from`.
    pub fn returned(&mut self, from: Nanos, request: &Request, outcome: &Outcome) -> Result<(), Finding> {
        let (lease, is_grant) = match (request, outcome) {
            (Request::LeaseKeepAlive(keep), Outcome::Ok(Response::LeaseKeepAlive(kept))) if kept.ttl > 0 => {
                return self.renewed(keep.id, from, kept.ttl);
            }
            (Request::LeaseGrant(grant), _) => (grant.id, true),
            (Request::LeaseRevoke(revoke), _) => (revoke.id, false),
            _ => return Ok(()),
        };
        let id = self.ids.entry(lease).or_default();
        let (what, causes) = if is_grant { ("grant", &mut id.grants) } else { ("revocation", &mut id.revocations) };
        let has_ended = id.lifetimes.iter().rev().find_map(|lifetime| lifetime.end).is_some_and(|(at, _)| at >= from);
        match outcome {
            // An end for which an expiry was proposed too counts as that expiry.
            Outcome::Ok(_) if !(causes.acknowledged() || !is_grant && has_ended) => {
                Err(finding!("a {what} of lease {lease:x} was acknowledged")
                    .but(Source::Log, "not applied")
                    .about(LeaseId(lease)))
            }
            Outcome::Failed(status) if !causes.denied() => Err(finding!("a {what} of lease {lease:x} was applied")
                .but(Source::History, format!("failed with \"{status}\""))
                .about(LeaseId(lease))),
            _ => Ok(()),
        }
    }

    /// Checks that some lease with this ID got its whole TTL after `from`, or can still get it.
    fn renewed(&mut self, lease: i64, from: Nanos, ttl_s: i64) -> Result<(), Finding> {
        let lifetimes = self.ids.get_mut(&lease).into_iter().flat_map(|id| id.lifetimes.iter_mut().rev());
        let met = lifetimes.take_while(|lifetime| lifetime.end.is_none_or(|(at, _)| at >= from));
        let fits = |lifetime: &&mut Lifetime| {
            lifetime.ttl_s.is_none_or(|it| it == ttl_s)
                && lifetime.end.is_none_or(|(_, counted_from)| counted_from >= from)
        };
        let Some(lifetime) = met.filter(fits).last() else {
            return Err(
                finding!("a keepalive was promised {ttl_s} s, which no lease {lease:x} has got").about(LeaseId(lease))
            );
        };
        lifetime.renewed_from = lifetime.renewed_from.max(from);
        Ok(())
    }

    /// Checks a step. `counted_from` returns when the TTL began that this member counts for a lease.
    pub fn stepped(
        &mut self,
        at: Nanos,
        notes: &[Note],
        view: &StoreView,
        counted_from: impl Fn(LeaseId) -> Nanos,
    ) -> Result<(), Finding> {
        let entries = notes.iter().filter(|note| matches!(note, Note::Applied { .. })).count() as u64;
        let (mut applied, mut term) = (LogIndex(view.applied().0.saturating_sub(entries)), Term(0));
        let mut changed = Vec::new();
        for note in notes {
            match *note {
                Note::Applied { index, term: of, .. } => (applied, term) = (index, of),
                Note::LeaseExpired { lease, term } => {
                    // A deposed leader may mean an earlier lease with this ID.
                    let lifetime = self.ids.get_mut(&lease.0).and_then(|id| id.lifetimes.last_mut());
                    if let Some(lifetime) = lifetime.filter(|lifetime| lifetime.index <= applied) {
                        lifetime.expiries.entry(term).or_insert_with(|| counted_from(lease));
                    }
                }
                Note::LeaseGranted { lease, index } if index > self.index => {
                    self.granted(at, lease.0, index, view.lease_ttl_s(lease))?;
                    changed.push(lease);
                }
                Note::LeaseGone { lease, index } if index > self.index => {
                    self.ended(at, lease.0, index, term)?;
                    changed.push(lease);
                }
                _ => {}
            }
        }
        if changed.is_empty() || view.applied() < self.index { Ok(()) } else { self.compare(&changed, view) }
    }

    fn granted(&mut self, at: Nanos, lease: i64, index: LogIndex, ttl_s: Option<i64>) -> Result<(), Finding> {
        if ![lease, 0].iter().any(|id| self.ids.get_mut(id).is_some_and(|id| id.grants.apply())) {
            return Err(finding!("entry {index} granted lease {lease:x}, which no request explains")
                .about(index)
                .about(LeaseId(lease)));
        }
        let lifetimes = &mut self.ids.entry(lease).or_default().lifetimes;
        if lifetimes.last().is_some_and(|lifetime| lifetime.end.is_none()) {
            return Err(finding!("entry {index} granted lease {lease:x}, which exists")
                .about(index)
                .about(LeaseId(lease)));
        }
        lifetimes.push(Lifetime {
            index,
            granted_at: at,
            ttl_s,
            renewed_from: 0,
            expiries: SortedMap::new(),
            end: None,
        });
        (self.index, self.alive) = (index, self.alive + 1);
        Ok(())
    }

    fn ended(&mut self, at: Nanos, lease: i64, index: LogIndex, term: Term) -> Result<(), Finding> {
        let Id { lifetimes, revocations, .. } = self.ids.entry(lease).or_default();
        let Some(lifetime) = lifetimes.last_mut().filter(|lifetime| lifetime.end.is_none()) else {
            return Err(finding!("entry {index} ended lease {lease:x}, which does not exist")
                .about(index)
                .about(LeaseId(lease)));
        };
        let expiry = std::mem::take(&mut lifetime.expiries).remove(&term);
        let counted_from = match expiry.filter(|from| *from >= lifetime.renewed_from) {
            Some(from) if !revocations.may_apply() => from,
            Some(_) => Nanos::MAX,
            None if revocations.apply() => Nanos::MAX,
            None => {
                let why = if expiry.is_some() { "before the TTL of its last keepalive" } else { "without an expiry" };
                return Err(finding!("entry {index} ended lease {lease:x} {why}, and no revocation explains that")
                    .about(index)
                    .about(LeaseId(lease)));
            }
        };
        lifetime.end = Some((at, counted_from));
        lifetime.ttl_s.take_if(|_| lifetime.granted_at == at);
        (self.index, self.alive) = (index, self.alive - 1);
        Ok(())
    }

    /// Compares the leases with the store of the step that has `changed` some.
    fn compare(&mut self, changed: &[LeaseId], view: &StoreView) -> Result<(), Finding> {
        if let Some(lease) = changed.iter().find(|id| view.lease_ttl_s(**id).is_some() == self.has_ended(id.0)) {
            return Err(finding!("at entry {}, the store contradicts the report of lease {lease}", view.applied())
                .about(view.applied())
                .about(lease));
        }
        // Counting visits every lease, so it is the rarer the more there are.
        self.uncounted += changed.len();
        if self.uncounted * 8 < self.alive {
            return Ok(());
        }
        self.uncounted = 0;
        match view.leases().count() {
            count if count == self.alive => Ok(()),
            count => Err(finding!("at entry {}, the store has {count} leases", view.applied())
                .instead_of(Source::Log, self.alive)
                .about(view.applied())),
        }
    }

    /// Returns the time of the grant and the TTL, if the last lease with this ID has ended without a revocation.
    pub fn expired(&self, lease: i64) -> Option<(Nanos, i64)> {
        let id = self.ids.get(&lease).filter(|id| id.revocations == Causes::default())?;
        let lifetime = id.lifetimes.last().filter(|lifetime| lifetime.end.is_some())?;
        Some((lifetime.granted_at, lifetime.ttl_s?))
    }

    /// Returns whether more than one grant of the ID was requested.
    pub fn is_reused(&self, lease: i64) -> bool {
        self.ids.get(&lease).is_some_and(|id| id.requested > 1)
    }

    /// Returns whether the last lease with this ID has ended.
    pub fn has_ended(&self, lease: i64) -> bool {
        self.ids.get(&lease).and_then(|id| id.lifetimes.last()).is_some_and(|lifetime| lifetime.end.is_some())
    }

    /// Forgets an ID whose last lease ended long ago, unless a request for it is open.
    pub fn forget(&mut self, lease: i64) {
        let is_idle = |id: &Id| [id.grants, id.revocations] == [Causes::default(); 2];
        if self.has_ended(lease) && self.ids.get(&lease).is_some_and(is_idle) {
            self.ids.remove(&lease);
        }
    }
}

#[cfg(test)]
mod tests {
    use detcd_core::api::Status;
    use detcd_core::proto::etcdserverpb as pb;

    use super::*;

    const GRANT: Request = Request::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 10 });

    fn grant(lifetimes: &mut Lifetimes, at: Nanos) {
        lifetimes.invoked(&GRANT);
        lifetimes.granted(at, 7, LogIndex(at), Some(10)).expect("it was requested");
    }

    #[test]
    fn a_grant_needs_a_request_that_did_not_fail() {
        let mut lifetimes = Lifetimes::default();
        assert!(lifetimes.granted(1, 7, LogIndex(1), Some(10)).is_err());
        grant(&mut lifetimes, 2);
        assert!(lifetimes.returned(0, &GRANT, &Outcome::Failed(Status::NoSpace)).is_err());
    }

    #[test]
    fn an_unknown_revocation_ends_only_one_lease() {
        let mut lifetimes = Lifetimes::default();
        lifetimes.invoked(&Request::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 }));
        for (at, is_allowed) in [(1, true), (3, false)] {
            grant(&mut lifetimes, at);
            assert_eq!(lifetimes.ended(at + 1, 7, LogIndex(at + 1), Term(1)).is_ok(), is_allowed);
        }
    }

    #[test]
    fn an_expiry_counts_from_the_last_acknowledged_keepalive() {
        for (counted_from, is_allowed) in [(4, false), (5, true)] {
            let (mut lifetimes, expired) =
                (Lifetimes::default(), Note::LeaseExpired { lease: LeaseId(7), term: Term(1) });
            grant(&mut lifetimes, 0);
            lifetimes.renewed(7, 5, 10).expect("it exists");
            lifetimes.stepped(9, &[expired], &StoreView::default(), |_| counted_from).expect("a proposal");
            assert_eq!(lifetimes.ended(10, 7, LogIndex(2), Term(1)).is_ok(), is_allowed);
            assert!(!is_allowed || lifetimes.renewed(7, 6, 10).is_err(), "a late response is judged too");
        }
    }
}
