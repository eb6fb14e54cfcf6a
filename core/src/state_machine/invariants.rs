//! The invariants between the keys and the leases of the replicated state.

use super::mvcc::ReadAt;
use super::store::Store;
use crate::key_range::KeyRange;

impl Store {
    /// Asserts the invariants of the MVCC store, and that exactly the keys with a lease are attached to it. Returns
    /// the number of records and leases.
    pub(crate) fn verify(&self) -> usize {
        if self.mvcc.is_unloaded() {
            return 0;
        }
        let gap = self.standby.as_ref().and_then(|standby| standby.gap.as_ref());
        self.mvcc.verify(gap.map_or(0, |gap| gap.until));
        let mut attached = 0;
        for (id, lease) in self.leases.after(None) {
            assert!(id.0 != 0 && lease.granted <= self.applied, "a lease has an ID, and its grant is applied");
            assert!((0..lease.ttl_s.max(1)).contains(&lease.remaining_s), "a checkpoint has less than the full TTL");
            for key in &lease.keys {
                let record = self.mvcc.get(key, ReadAt::Latest);
                assert!(record.is_some_and(|it| it.lease() == id.0), "an attached key exists, and has that lease");
            }
            attached += lease.keys.len();
        }
        let mut leased = 0;
        self.mvcc.visit(&KeyRange::From(Default::default()), ReadAt::Latest, |record| {
            leased += usize::from(record.lease() != 0);
            true
        });
        assert_eq!(leased, attached, "a key with a lease is attached to it");
        self.mvcc.len() + self.leases.len()
    }
}
