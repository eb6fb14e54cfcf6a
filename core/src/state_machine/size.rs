//! Estimates the memory of a state from its counts, so that a snapshot can be judged before it is loaded.

/// A key's share of the index.
const KEY_BYTES: u64 = 48;
/// A tombstone without its key, its slot in the history, and its share of a copy of the index.
const TOMBSTONE_BYTES: u64 = 112;
/// A lease without its keys, on a member that is not the leader.
const LEASE_BYTES: u64 = 128;

/// The counts that determine how much memory a state takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    /// See [`super::StoreView::resident_bytes`].
    pub(crate) stored_bytes: u64,
    /// The number of keys that currently exist, and their total length.
    pub(crate) keys: u64,
    pub(crate) key_bytes: u64,
    pub(crate) leases: u64,
}

impl Size {
    /// See [`super::StoreView::memory_bytes`].
    pub(crate) fn memory_bytes(self) -> u64 {
        self.stored_bytes + self.keys * KEY_BYTES
    }

    /// See [`super::StoreView::deletion_bytes`].
    pub(crate) fn deletion_bytes(self) -> u64 {
        // The allocator rounds a size up by at most a quarter.
        self.key_bytes * 5 / 4 + self.keys * TOMBSTONE_BYTES
    }

    /// Returns all that the state counts against a memory limit.
    pub(crate) fn total_bytes(self) -> u64 {
        self.memory_bytes() + self.deletion_bytes() + self.leases * LEASE_BYTES
    }
}
