//! Checks that no lease in a recorded history expired too early.
//!
//! A simulated member reports when it expires a lease, but in a real cluster only the deletion of the lease's keys is
//! visible. A lease that was granted exactly once must live for its TTL from the invocation of each acknowledged
//! renewal, unless a client asks to revoke it (contract, section 1.3). A key was deleted no later than the time at
//! which the reference watcher reported the deletion.

use bytes::Bytes;
use detcd_core::api::{Request, Response};
use detcd_core::proto::mvccpb::event::EventType;
use detcd_core::types::{LeaseId, Revision};
use detcd_sim::check::{Checker, Interest, KeyRange, Violation, has_effect, header_revision, leases};
use detcd_sim::finding;
use detcd_sim::history::{HistoryEvent, Nanos, OpId, Outcome};
use detcd_sim::observe::{Observation, Observed};
use detcd_sim::sorted::{SortedMap, SortedSet};

use crate::format::{Header, Part, parts};

#[derive(Debug, Default)]
struct Lease {
    /// The grants of this lease ID that succeeded or may have.
    grants: SortedSet<OpId>,
    revocations: SortedMap<OpId, Nanos>,
    promised: Nanos,
}

/// Tracks the earliest time at which each lease of a history may expire.
#[derive(Debug, Default)]
pub(crate) struct LeaseTimes {
    skew_ppm: u64,
    steps: Nanos,
    /// The operations that are pending or have an unknown outcome, with the times of their invocations.
    unsettled: SortedMap<OpId, (Nanos, Request)>,
    leases: SortedMap<i64, Lease>,
    attached: SortedMap<Bytes, i64>,
    last_reported: Revision,
    /// Revisions of acknowledged writes that the reference watcher has not reported yet.
    claimed: SortedSet<Revision>,
    /// The revisions that deleted a leased key and that no acknowledged write explains, with the time, lease and key.
    ends: SortedMap<Revision, (Nanos, i64, Bytes)>,
    unjudged: u64,
}

impl LeaseTimes {
    pub fn new(header: &Header) -> LeaseTimes {
        LeaseTimes { skew_ppm: header.clock_skew_ppm_max, steps: header.clock_steps, ..LeaseTimes::default() }
    }

    /// Returns the time until which `lease` must have existed, or 0 if that is unknown.
    pub fn lives_until(&self, lease: i64) -> Nanos {
        let Some(lease) = self.leases.get(&lease).filter(|lease| lease.grants.len() == 1) else { return 0 };
        lease.revocations.values().fold(lease.promised, |until, asked| until.min(*asked))
    }

    pub fn take(&mut self, at: Nanos, event: &HistoryEvent) {
        match event {
            HistoryEvent::Invoke { op, request, .. } => {
                match request {
                    Request::LeaseGrant(grant) => _ = self.lease(grant.id).grants.insert(*op),
                    Request::LeaseRevoke(revoke) => _ = self.lease(revoke.id).revocations.insert(*op, at),
                    Request::LeaseKeepAlive(_) | Request::DeleteRange(_) | Request::Txn(_) => {}
                    _ => return,
                }
                self.unsettled.insert(*op, (at, request.clone()));
            }
            HistoryEvent::Return { op, outcome } if *outcome != Outcome::Unknown => self.settle(*op, outcome),
            HistoryEvent::Revision { revision, events } => {
                let is_claimed = self.claimed.remove(revision);
                self.last_reported = *revision;
                for (kind, kv) in events.iter().filter_map(|event| Some((event.r#type(), event.kv.as_ref()?))) {
                    match (kind, self.attached.remove(&kv.key)) {
                        (EventType::Put, _) if kv.lease != 0 => _ = self.attached.insert(kv.key.clone(), kv.lease),
                        (EventType::Delete, Some(lease)) if !is_claimed => {
                            self.ends.insert(*revision, (at, lease, kv.key.clone()));
                        }
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }

    fn lease(&mut self, id: i64) -> &mut Lease {
        self.leases.entry(id).or_default()
    }

    fn settle(&mut self, op: OpId, outcome: &Outcome) {
        let Some((from, request)) = self.unsettled.remove(&op) else { return };
        match (request, outcome) {
            (Request::LeaseGrant(grant), Outcome::Failed(_)) => _ = self.lease(grant.id).grants.remove(&op),
            (Request::LeaseRevoke(revoke), Outcome::Failed(_)) => _ = self.lease(revoke.id).revocations.remove(&op),
            (_, Outcome::Ok(Response::LeaseGrant(resp))) => _ = self.promise(resp.id, from, resp.ttl).grants.insert(op),
            (Request::LeaseKeepAlive(keep), Outcome::Ok(Response::LeaseKeepAlive(resp))) if resp.ttl > 0 => {
                self.promise(keep.id, from, resp.ttl);
            }
            (_, Outcome::Ok(response)) if has_effect(response) => match header_revision(response).unwrap_or(0) {
                revision if revision > self.last_reported => _ = self.claimed.insert(revision),
                revision => _ = self.ends.remove(&revision),
            },
            _ => {}
        }
    }

    fn promise(&mut self, id: i64, from: Nanos, ttl_s: i64) -> &mut Lease {
        let shortest = leases::shortest_life(ttl_s, self.skew_ppm, self.steps);
        let lease = self.lease(id);
        lease.promised = lease.promised.max(from.saturating_add(shortest));
        lease
    }

    fn may_have_deleted(&self, key: &[u8], before: Nanos) -> bool {
        let asked = self.unsettled.values().filter(|(at, _)| *at <= before);
        asked.flat_map(|(_, request)| parts(request, None)).any(|(part, _)| match part {
            Part::Delete(delete, _) => KeyRange::new(&delete.key, &delete.range_end).contains(key),
            _ => false,
        })
    }
}

impl Checker for LeaseTimes {
    fn name(&self) -> &'static str {
        leases::NAME
    }

    fn interest(&self) -> Interest {
        Interest::HISTORY
    }

    fn observe(&mut self, seen: &Observed<'_>) -> Result<(), Violation> {
        if let Observation::History(event) = seen.what {
            self.take(seen.at, event);
        }
        Ok(())
    }

    fn finish(&mut self, _: Nanos) -> Result<(), Violation> {
        for (revision, (at, lease, key)) in std::mem::take(&mut self.ends) {
            let until = self.lives_until(lease);
            if until == 0 || (at < until && self.may_have_deleted(&key, at)) {
                self.unjudged += 1;
            } else if at < until {
                let (key, early_ms) = (key.escape_ascii(), (until - at) / 1_000_000);
                let what =
                    finding!("lease {lease:x} ended {early_ms} ms too early: revision {revision} deleted \"{key}\"");
                return Err(what.about(LeaseId(lease)).about_revision(revision).safety(leases::NAME, at));
            }
        }
        Ok(())
    }

    fn passed_over(&self) -> Option<(&'static str, u64)> {
        Some(("ends of leases beside a grant or a deletion of unknown outcome", self.unjudged))
    }
}
