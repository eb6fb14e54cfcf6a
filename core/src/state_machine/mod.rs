//! The replicated state machine: MVCC keys, leases, alarms, members and users. Its state is a deterministic function of
//! the applied entries.
//!
//! This module knows nothing about terms, leaders, peers, disks or time.

pub(crate) mod alarm;
pub(crate) mod auth;
mod command;
pub(crate) mod compression;
mod events;
pub(crate) mod footprint;
pub(crate) mod fork;
pub(crate) mod hash;
pub(crate) mod history;
mod index;
mod index_key;
mod invariants;
pub(crate) mod lease;
pub(crate) mod members;
pub(crate) mod mvcc;
pub(crate) mod needs;
mod packed;
mod plain_put;
mod put;
pub(crate) mod range;
pub(crate) mod record;
pub(crate) mod size;
mod sliced;
mod sort;
mod standby;
pub(crate) mod store;
mod succession;
pub(crate) mod txn;
pub(crate) mod value_file;
mod view;

#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use auth::{Auth, User};
pub(crate) use command::encode_request;
#[doc(hidden)]
pub use command::{Command, CommandError, MemberAction, MemberAttributes, MemberChange, PlainPut, bootstrap_entries};
#[doc(hidden)]
pub use compression::{Compressed, Compressor};
pub use lease::{LEASE_TTL_MAX_S, LeaseRecord, LeaseTime};
#[doc(hidden)]
pub use mvcc::SWEEP_RECORDS_MAX;
#[doc(hidden)]
pub use put::Put;
pub use record::{Contents, Position, Record};
#[doc(hidden)]
pub use sliced::Slice;
#[doc(hidden)]
pub use standby::PLACEHOLDER_TTL_S;
pub(crate) use succession::Succession;
#[doc(hidden)]
pub use value_file::{ReadError, Unreadable, ValuesOnDisk, parse_value_file_name, value_file_name};
pub use view::StoreView;

pub use crate::key_range::KeyRange;

use crate::config::{Member, TERM_STARTS_SINCE};
use crate::contract::{Response, Status};
use crate::digest::Digest;
use crate::log::Entry;
use crate::types::{ClusterId, LeaseId, LogIndex};
use members::Members;
use needs::{Held, Needs};
use sliced::SlicedEntry;
use store::{Settled, Store};

/// The slice in which a tool applies an entry, which bounds the values that it holds.
const TOOL_SLICE_KEYS: u64 = 1_000;

/// The result of applying an entry.
#[derive(Clone, Debug, PartialEq)]
#[doc(hidden)]
pub struct Applied {
    /// The response for the proposer. Only the revision of its header is set. An entry without a client request gets a
    /// member list as a placeholder.
    pub result: Result<Response, Status>,
    /// The lease changes, in order, for the leader's lease clock.
    pub leases: Vec<LeaseChange>,
    /// The number of keys that a transaction's compares and range operations scanned.
    pub scanned_keys: u64,
}

/// Whether a client on this member is waiting for an entry's response. Every member applies the entry, but only the
/// proposer responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Asker {
    /// A client is waiting here, so the full response is built.
    Waits,
    /// No client is waiting here, so previous values and read results are left out of the response.
    IsElsewhere,
}

/// A change to a lease, caused by applying an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum LeaseChange {
    /// The lease was granted.
    Granted {
        /// The lease.
        id: LeaseId,
        /// The TTL, in seconds.
        ttl_s: i64,
    },
    /// The lease's remaining TTL was checkpointed.
    Checkpointed {
        /// The lease.
        id: LeaseId,
        /// The TTL that a new leader starts from, in seconds; 0 means the full TTL.
        remaining_s: i64,
    },
    /// The lease was revoked, and its keys were deleted.
    Gone {
        /// The lease.
        id: LeaseId,
    },
}

/// The replicated state machine. **Invariant:** the effect of an entry depends only on the state and the entry.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct StateMachine {
    /// Copy-on-write: an entry updates it in place unless a reader holds a clone.
    view: StoreView,
    digest: Digest,
    /// The next entry, while it is applied in slices.
    sliced: Option<Box<SlicedEntry>>,
}

impl Default for StateMachine {
    fn default() -> StateMachine {
        StateMachine::from_store(Store::default())
    }
}

impl StateMachine {
    /// Returns the initial state of a new cluster. It equals the result of applying [`bootstrap_entries`].
    pub fn genesis(cluster_id: ClusterId, members: &[Member]) -> StateMachine {
        let applied = LogIndex(members.len() as u64);
        let members = Members::founded_by(members);
        StateMachine::from_store(Store { cluster_id, applied, members, ..Store::default() })
    }

    /// Sets [`crate::NodeConfig::index_width`]. It may be set once, and changes no digest.
    pub(crate) fn with_index_width(mut self, items: usize) -> StateMachine {
        Arc::make_mut(&mut self.view.store).mvcc.index_width = index::Width::new(items);
        self
    }

    /// Returns the placeholder state of a joining member, which has only the member list. The first snapshot replaces
    /// it. `founding` is the cluster incarnation ID if the member is being rebuilt and still knows it, otherwise 0.
    pub(crate) fn introduced(cluster_id: ClusterId, members: &[Member], founding: u64) -> StateMachine {
        let (members, settled) = (Members::founded_by(members), Settled { founding, ..Settled::default() });
        StateMachine::from_store(Store { cluster_id, settled, members, ..Store::default() })
    }

    pub(crate) fn from_store(store: Store) -> StateMachine {
        StateMachine { digest: store.digest(), view: StoreView { store: Arc::new(store) }, sliced: None }
    }

    /// Drops the keys and leases, and returns a view that still has them. See [`StoreView::is_unloaded`].
    pub(crate) fn unload(&mut self) -> StoreView {
        assert!(!self.is_applying(), "the entry's private copy would keep them");
        let store = Arc::new(self.view.store.unloaded());
        std::mem::replace(&mut self.view, StoreView { store })
    }

    /// Applies the entry at `index`. Panics unless `index` directly follows the applied index.
    pub fn apply(&mut self, index: LogIndex, command: &Command<'_>) -> Applied {
        self.apply_for(index, command, Asker::Waits)
    }

    /// Applies an entry like [`StateMachine::apply`], but builds the full response only if a client is waiting on this
    /// member. The resulting state does not depend on `asker`.
    ///
    /// An entry that was prepared in slices gets the response for [`Asker::IsElsewhere`]. Panics if a slice is left.
    pub fn apply_for(&mut self, index: LogIndex, command: &Command<'_>, asker: Asker) -> Applied {
        if let Some(sliced) = self.sliced.take() {
            let (store, applied) = sliced.finish(index);
            (self.digest, self.view.store) = (store.digest(), Arc::new(store));
            return applied;
        }
        let store = Arc::make_mut(&mut self.view.store);
        let applied = store.apply(index, command, asker);
        self.digest = store.digest();
        applied
    }

    /// Does one slice of the work of the next entry, if that may cost more than `keys_max` keys. Call this with the
    /// same `command` until [`Slice::is_last`], and then apply it. Until then, views and the digest do not change.
    pub fn prepare(&mut self, command: &Command<'_>, keys_max: u64) -> Slice {
        self.prepare_holding(command, keys_max, &|_| true).expect("no value is missing")
    }

    /// Like [`StateMachine::prepare`], for a store that may have values on disk.
    ///
    /// # Errors
    /// Returns the records that must be fetched first, because `is_held` rejects them. Those of the last slice must
    /// be held until the entry is applied.
    pub(crate) fn prepare_holding(
        &mut self,
        command: &Command<'_>,
        keys_max: u64,
        is_held: &dyn Fn(&Record) -> bool,
    ) -> Result<Slice, Vec<Record>> {
        let keys_max = keys_max.max(1);
        let mut cost_keys = None;
        if self.sliced.is_none() {
            cost_keys = footprint::apply_cost(command, &self.view, keys_max);
            if cost_keys.is_none() {
                self.sliced = SlicedEntry::begin(&self.view.store, command).map(Box::new);
            }
        }
        if let Some(sliced) = &mut self.sliced {
            return sliced.advance(keys_max, is_held);
        }
        // A costly transaction that is not sliced will be rejected before its compares.
        if self.view.has_value_files() && (cost_keys.is_some() || command.txn().is_none()) {
            let mut needs = Needs::new(&self.view.store, u64::MAX);
            needs.command(command);
            needs.missing(is_held)?;
        }
        Ok(Slice { is_last: true, cost_keys: cost_keys.unwrap_or(keys_max), ..Slice::default() })
    }

    /// Applies an entry in a tool, which reads values from disk as it needs them.
    ///
    /// # Errors
    /// Fails if one cannot be read. The state is then the one before the entry.
    pub(crate) fn apply_reading(&mut self, index: LogIndex, command: &Command<'_>) -> Result<(), Box<Unreadable>> {
        let mut held = Held::default();
        while self.view.has_value_files() {
            match self.prepare_holding(command, TOOL_SLICE_KEYS, &|record| held.has(record)) {
                Ok(slice) if slice.is_last => break,
                Ok(_) => held.clear(),
                Err(records) => {
                    for record in records {
                        let value = record.try_value().inspect_err(|_| self.sliced = None)?.into_owned();
                        held.insert(record, value);
                    }
                }
            }
        }
        self.apply_for(index, command, Asker::IsElsewhere);
        Ok(())
    }

    /// Notes a committed entry that has just been applied, for the comparison of histories.
    pub(crate) fn record_term_start(&mut self, entry: &Entry) {
        if self.view.version() >= TERM_STARTS_SINCE && self.view.store.term_starts.is_changed_by(entry) {
            self.store_mut().term_starts.record(entry);
        }
    }

    /// Returns the store, for a change that only affects how this member keeps its records.
    pub(crate) fn store_mut(&mut self) -> &mut Store {
        assert!(!self.is_applying(), "the entry's private copy would replace the result");
        Arc::make_mut(&mut self.view.store)
    }

    /// Returns whether an entry is being applied in slices. Its private copy will replace the store, so any other
    /// change to the store would be lost.
    pub fn is_applying(&self) -> bool {
        self.sliced.is_some()
    }

    /// Abandons the entry that is being applied in slices. Returns its private copy, which must only be dropped.
    pub(crate) fn abandon_entry(&mut self) -> Option<StoreView> {
        self.sliced.take().map(|sliced| StoreView { store: Arc::new(sliced.store) })
    }

    /// Compresses the values in the oldest `bytes` of [`StoreView::unexamined_bytes`]. The replicated state does not
    /// change, but its snapshots then need cluster version 5.
    pub fn compress(&mut self, compressor: &mut Compressor, bytes: u64) -> Compressed {
        compressor.run(self.store_mut(), bytes)
    }

    /// Stores a slice that was compressed from an earlier copy of the history.
    pub(crate) fn store_compressed(&mut self, slice: compression::CompressedSlice) -> Compressed {
        slice.store(&mut self.store_mut().mvcc)
    }

    /// Returns [`StoreView::deletion_bytes`], less the tombstones that a partly applied entry has made. Those already
    /// take their memory.
    pub(crate) fn deletion_bytes(&self) -> u64 {
        match &self.sliced {
            Some(sliced) => sliced.store.size().deletion_bytes(),
            None => self.view.deletion_bytes(),
        }
    }

    /// Copies the first records at `positions` into new allocations, up to `cost` records and KiB together. Returns
    /// where to continue, or `None` if there was none.
    pub(crate) fn repack(&mut self, positions: std::ops::Range<Position>, cost: u64) -> Option<Position> {
        assert!(!self.is_applying(), "the entry's private copy would replace the result");
        // While a view shares them, the nodes of the index and the history are copied, too.
        let before = self.view();
        let mvcc = &mut Arc::make_mut(&mut self.view.store).mvcc;
        let mut spent = 0;
        let mut next = None;
        for record in before.store.mvcc.history.range(positions) {
            if !mvcc.history.bases.has_dependents(record.at()) {
                mvcc.reallocate(record);
            }
            next = Some(record.at().next());
            spent += 1 + record.logical_bytes().unsigned_abs() / 1024;
            if spent >= cost {
                break;
            }
        }
        next
    }

    /// Returns an immutable view of the current state, in O(1).
    pub fn view(&self) -> StoreView {
        self.view.clone()
    }

    /// Borrows the current state. Keeping a clone of it forces the next apply to copy what it modifies.
    pub(crate) fn as_view(&self) -> &StoreView {
        &self.view
    }

    /// Returns the applied index.
    pub fn applied(&self) -> LogIndex {
        self.view.store.applied
    }

    /// Returns the state digest, which is equal on all members at the same applied index. O(1).
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Recomputes the state digest from the contents, to verify [`StateMachine::digest`]. O(n).
    pub fn recompute_digest(&self) -> Digest {
        self.view.store.recompute_digest()
    }
}
