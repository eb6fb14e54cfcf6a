//! The invariants of the lease clock, and those between it and the replicated leases.

use super::LeaseClock;
use crate::state_machine::StoreView;
use crate::time::Instant;

impl LeaseClock {
    /// Asserts that the deadlines are indexed, and are those of the leases of `view`. Returns their number.
    pub(crate) fn verify(&self, view: &StoreView, is_leader: bool, now: Instant) -> usize {
        let count = self.leases.len();
        assert!(is_leader || !self.leading, "the lease clock runs only on a leader");
        assert!(self.leading || count == 0 && self.adopting.is_none(), "only a leader has deadlines");
        let is_complete = self.leading && self.adopting.is_none();
        assert!(!is_complete || count as u64 == view.lease_count(), "a leader has a deadline for each lease");
        let mut scheduled = 0;
        for (id, lease) in &self.leases {
            let time = view.lease_time(*id).expect("a lease with a deadline exists");
            let checkpoint = lease.checkpoint;
            assert_eq!(lease.ttl_s, time.ttl_s, "a deadline is renewed by the granted TTL");
            assert_eq!(checkpoint.is_applied, time.remaining_s > 0, "the leader knows of each applied checkpoint");
            assert!(lease.due >= lease.deadline, "no revocation is due before its deadline");
            assert!(!lease.revoke_proposed || lease.deadline <= now, "only an expired lease is revoked");
            assert!(self.orders.due.contains(&(lease.due, *id)), "every lease is due some time");
            assert!(self.orders.deadlines.contains(&(lease.deadline, *id)), "every deadline is listed");
            if let Some(at) = checkpoint.next_at {
                assert!(self.orders.checkpoints.contains(&(at, *id)), "a planned checkpoint is scheduled");
                assert!(!checkpoint.is_proposed, "none is planned while one is under way");
                scheduled += 1;
            }
        }
        let listed = (self.orders.due.len(), self.orders.deadlines.len(), self.orders.checkpoints.len());
        assert_eq!(listed, (count, count, scheduled), "the indexes have nothing but the leases");
        count
    }
}
