//! The invariants between the parts of a member: its log, WAL, checkpoint, store, leases and watchers.

use super::Member;
use crate::types::WriteId;

impl Member {
    /// Asserts the invariants of all that is in flight or local. Returns the number of items that it has visited.
    pub(in crate::node) fn verify_parts(&self) -> usize {
        let consensus = &self.log.consensus;
        // Then Raft is not asked for its `Ready`, and the store is not the one that the log continues.
        if consensus.is_installing() || self.log_is_stopped() || consensus.has_work() {
            return 0;
        }
        let wal = self.log.writer.verify();
        consensus.verify(WriteId(self.log.writer.durable().0 + 1)..=wal.last_write);
        let hard_state = consensus.hard_state();
        assert_eq!((wal.hard_state.term, wal.hard_state.vote), (hard_state.term, hard_state.vote), "the WAL has them");
        assert!(wal.hard_state.commit <= hard_state.commit, "the WAL's commit index is not ahead");
        if let Some((index, term)) = wal.last_entry.filter(|(index, _)| *index > consensus.log_base()) {
            assert_eq!((index, Some(term)), (consensus.last(), consensus.term_of(index)), "the WAL ends as the log");
        }
        let view = self.store.state.as_view();
        let checkpointed = self.snapshots.checkpoints.newest_index();
        assert!(checkpointed <= view.applied(), "a checkpoint has only what is applied");
        assert!(wal.first_index <= checkpointed.next(), "the WAL continues the newest checkpoint");
        self.verify_applied()
            + self.log.in_flight.verify(consensus)
            + self.store.leases.verify(view, consensus.is_leader(), self.ctx.now)
            + self.store.watches.verify(view)
    }

    /// Asserts that the store and the entries that wait for it continue each other, and are those of the log.
    fn verify_applied(&self) -> usize {
        let consensus = &self.log.consensus;
        let mut index = self.store.applied();
        assert_eq!(index, consensus.applied().index, "the log and the store stand at one place");
        let mut bytes = 0;
        for entry in &self.store.unapplied {
            index = index.next();
            assert!(entry.index == index && consensus.term_of(index) == Some(entry.term), "apply follows the log");
            bytes += entry.data.len() as u64;
        }
        assert_eq!(bytes, self.store.unapplied_bytes, "the entries that wait for apply are counted");
        let due = consensus.commit().min(consensus.durable().0);
        assert!(index <= due, "only committed, durable entries are queued");
        assert!(index == due || !consensus.knows_durable(), "each committed, durable entry is queued");
        self.store.unapplied.len()
    }

    /// Asserts the invariants of the whole log and store. Returns the number of entries, records and leases.
    pub(in crate::node) fn verify_contents(&self) -> usize {
        let view = self.store.state.as_view();
        if !self.log.consensus.is_installing() && view.applied().0 > 0 {
            assert_eq!(view.conf_state(), self.log.consensus.applied().conf_state, "Raft has the store's members");
        }
        // An entry costs far less than a record.
        self.log.consensus.verify_entries() / 16 + view.store.verify()
    }
}
