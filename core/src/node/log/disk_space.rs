//! Decides which entries a member still accepts when its disk is full.
//!
//! It rejects ordinary proposals. It accepts entries that free space, a new leader's empty entry, and membership
//! changes: without the latter two, reads and member replacement would be impossible. Heartbeats, votes and responses
//! need almost no space, and are always accepted.

use bytes::Bytes;

use crate::consensus;
use crate::consensus::Carried;
use crate::log::EntryKind;
use crate::node::context::NodeContext;
use crate::node::log::Log;
use crate::node::space::Grants;
use crate::state_machine::Command;
use crate::wal::Claim;

/// The maximum size of an entry in the WAL, excluding its data.
const ENTRY_OVERHEAD_BYTES: u64 = 80;

/// The maximum size of a WAL snapshot record, including the configuration of a large cluster.
const SNAPSHOT_RECORD_BYTES_MAX: u64 = 1 << 10;

/// After a leader with a full disk has transferred leadership and regained it, it stays leader for this many election
/// timeouts: the other disks are full, too, and some member has to accept deletions.
const KEEP_ELECTION_TIMEOUTS: u32 = 5;

/// Returns the maximum WAL size of an entry with `data_bytes` of data.
fn wal_bytes_of(data_bytes: usize) -> u64 {
    data_bytes as u64 + ENTRY_OVERHEAD_BYTES
}

impl Log {
    /// Takes the decisions of the account of disk space.
    pub(crate) fn set_grants(&mut self, grants: Grants) {
        let lacked_reserve = self.lacks_reserve();
        self.grants = grants;
        if grants.write_bytes > self.refused_write_bytes {
            self.refused_write_bytes = 0;
        }
        if lacked_reserve && !self.lacks_reserve() && !self.writer.lacks_space() {
            self.has_refused_for_space = false;
        }
    }

    /// Returns whether the store must not grow, or not by a write like the last one that was refused.
    pub(crate) fn lacks_reserve(&self) -> bool {
        self.grants.write_bytes <= self.refused_write_bytes
    }

    /// Returns whether the WAL has space for this proposal, in addition to those that are already batched.
    pub(crate) fn has_space_to_propose(&self, kind: EntryKind, data: &Bytes) -> bool {
        let (proposals, data_bytes) = self.consensus.proposed();
        let bytes = data_bytes + proposals as u64 * ENTRY_OVERHEAD_BYTES + wal_bytes_of(data.len());
        let may_grow = self.in_flight.added_bytes() + (data.len() as u64) < self.grants.write_bytes;
        (may_grow && self.writer.has_space_for(bytes, Claim::Proposal))
            || (self.writer.has_space_for(bytes, Claim::Relief) && is_relief(kind, data))
    }

    /// Returns whether the member can hold what this encoded Raft message contains. It takes entries beyond its
    /// account's grant, because a deletion can only follow them.
    pub(crate) fn has_space_to_receive(&self, message: &[u8]) -> bool {
        if !self.may_refuse_entries() {
            return true;
        }
        match consensus::carried(message) {
            Carried::Nothing => true,
            // A snapshot adds only one record to the WAL, and releases the older WAL. The space for the snapshot file
            // is allocated separately.
            Carried::Snapshot => self.writer.has_space_for(SNAPSHOT_RECORD_BYTES_MAX, Claim::Relief),
            Carried::Entries(entries) => {
                let bytes = entries.iter().map(|entry| wal_bytes_of(entry.data.len())).sum();
                let relief = entries.iter().all(|entry| is_relief(entry.kind, &entry.data));
                let claim = if relief { Claim::Relief } else { Claim::Replication };
                self.writer.has_space_for(bytes, claim) && (relief || self.grants.may_replicate)
            }
        }
    }

    fn may_refuse_entries(&self) -> bool {
        self.writer.lacks_space() || !self.grants.may_replicate
    }

    /// Returns whether writes, or at least large ones, or a snapshot are being rejected for lack of disk space.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.lacks_reserve()
            || !self.writer.has_space()
            || self.has_refused_for_space && self.writer.lacks_space()
            || self.snapshot_refused_at.is_some_and(|last| last == self.consensus.last())
    }

    /// Returns whether the log cannot grow, because what the leader has sent to continue it does not fit on the disk.
    pub(crate) fn has_refused_next_entry(&self) -> bool {
        let last = Some(self.consensus.last());
        self.entries_refused_at == last && self.may_refuse_entries() || self.snapshot_refused_at == last
    }

    /// Returns whether a leader should transfer leadership because its disk has no space for some proposals. Returns
    /// false for a while after a transfer, since the other disks may be full, too.
    pub(crate) fn should_transfer_for_disk_space(&self, ctx: &NodeContext) -> bool {
        let pause = ctx.config.election_timeout * KEEP_ELECTION_TIMEOUTS;
        let lacks_space = self.lacked_space || self.lacks_reserve() || !self.writer.has_space();
        // No successor could accept more than this leader, unless this one cannot even accept deletions.
        let is_useless =
            self.full_peers.blocks_quorum && self.writer.has_space_for(SNAPSHOT_RECORD_BYTES_MAX, Claim::Relief);
        lacks_space && !is_useless && self.transferred_at.is_none_or(|at| ctx.now - at >= pause)
    }
}

/// Returns whether an entry adds no data to the store: it frees space, or the cluster needs it to make progress.
pub(super) fn is_relief(kind: EntryKind, data: &Bytes) -> bool {
    Command::decode(kind, data).is_ok_and(|command| command.adds_no_data())
}
