//! Read-only views of the store at one applied index.

use std::sync::Arc;

use bytes::Bytes;

use super::auth::Auth;
use super::lease::{LeaseRecord, LeaseTime};
use super::mvcc::ReadAt;
use super::record::{Position, Record};
use super::store::Store;
use super::value_file::ValuesOnDisk;
use crate::config::USERS_SINCE;
use crate::contract::Caller;
use crate::digest::Digest;
use crate::incarnation;
use crate::log::ConfState;
use crate::proto::{etcdserverpb as pb, mvccpb};
use crate::types::{ClusterId, LeaseId, LogIndex, NodeId, Revision};
use crate::voters::Binding;

/// The store at one applied index: immutable, O(1) to clone, readable from any thread.
#[derive(Clone, Debug, Default)]
pub struct StoreView {
    pub(crate) store: Arc<Store>,
}

impl StoreView {
    /// Returns whether the two views are clones of each other, in O(1). Equal stores that were built separately are
    /// not.
    pub fn is_same(&self, other: &StoreView) -> bool {
        Arc::ptr_eq(&self.store, &other.store)
    }

    /// Returns the cluster ID.
    pub fn cluster_id(&self) -> ClusterId {
        self.store.cluster_id
    }

    /// Returns the cluster version, which all members support. Features of later versions are not in use yet.
    pub fn version(&self) -> u64 {
        self.store.settled.version
    }

    /// Returns the cluster incarnation ID, or 0 if the cluster has not agreed on one yet.
    #[doc(alias = "cluster_incarnation_id")]
    pub fn founding(&self) -> u64 {
        self.store.settled.founding
    }

    /// Returns the ID of the data directory to which a member is bound, or 0 if there is none.
    pub fn directory_of(&self, member: NodeId) -> u64 {
        match self.binding_of(member) {
            Binding::Bound(directory) => directory,
            Binding::Open | Binding::Unbound => 0,
        }
    }

    /// Returns which data directory counts for a member.
    pub fn binding_of(&self, member: NodeId) -> Binding {
        self.store.members.binding(member)
    }

    /// Returns whether the cluster has version 6 or later, so that only bound directories count.
    pub fn binds(&self) -> bool {
        self.store.binds()
    }

    /// Returns whether clients see `member` as a learner.
    pub fn is_learner(&self, member: NodeId) -> bool {
        self.members().any(|listed| listed.id == member.0 && listed.is_learner)
    }

    /// Returns the members that clients see as voters, but that are learners in Raft until they are bound.
    pub fn unbound(&self) -> impl Iterator<Item = NodeId> + '_ {
        let listed = self.members().filter(|member| !member.is_learner).map(|member| NodeId(member.id));
        listed.filter(|id| self.binding_of(*id) == Binding::Unbound)
    }

    /// Returns the Raft configuration of this state.
    pub fn conf_state(&self) -> ConfState {
        let is_voter = |id: &NodeId| self.binding_of(*id).is_voter(self.is_learner(*id));
        let (voters, learners) = self.members().map(|member| NodeId(member.id)).partition(is_voter);
        ConfState { voters, learners, ..ConfState::default() }
    }

    /// Returns whether the cluster was bootstrapped from its flags. Restored and forced clusters were not, and those
    /// that began before cluster version 6 count as such.
    pub fn is_from_flags(&self) -> bool {
        incarnation::is_from_flags(self.founding())
    }

    /// Returns whether the cluster has one member, and has never removed one.
    #[doc(hidden)]
    pub fn has_never_had_peers(&self) -> bool {
        self.members().count() == 1 && self.store.members.removed().next().is_none()
    }

    /// Returns whether the cluster was bootstrapped alone, and never had a peer, a key or a user, and has no lease.
    #[doc(hidden)]
    pub fn is_unused(&self) -> bool {
        let has_writes = self.revision() > 1 || self.auth().revision() > 1 || self.leases().next().is_some();
        self.is_from_flags() && self.has_never_had_peers() && !has_writes
    }

    /// Returns the applied index.
    pub fn applied(&self) -> LogIndex {
        self.store.applied
    }

    /// Returns the current revision.
    pub fn revision(&self) -> Revision {
        self.store.mvcc.revision()
    }

    /// Returns the compacted revision, which is the oldest readable one, or 0 if there has been no compaction.
    pub fn compacted(&self) -> Revision {
        self.store.mvcc.compacted().max(0)
    }

    /// Returns whether compacted records are still waiting to be physically removed.
    pub fn is_sweeping(&self) -> bool {
        self.store.mvcc.is_sweeping()
    }

    /// Returns the number of compacted records that were physically removed since this store was loaded. It is for
    /// metrics, and differs between members.
    pub fn swept_records(&self) -> u64 {
        self.store.mvcc.swept_records
    }

    /// Returns the memory that the sweep and value files have freed on this member since the store was loaded.
    #[doc(hidden)]
    pub fn swept_bytes(&self) -> u64 {
        self.store.mvcc.swept_bytes
    }

    /// Lets go of the key index and of the records up to `at`, for a reader that passes through the history once. The
    /// view then keeps no garbage in memory but what lies ahead. Its later records and its totals stay valid, and no
    /// key can be looked up.
    pub(crate) fn release_through(&mut self, at: Position) {
        let mvcc = &mut Arc::make_mut(&mut self.store).mvcc;
        mvcc.index = Default::default();
        mvcc.history.drop_rows_through(at);
    }

    /// Returns the number of keys that currently exist, in O(1).
    pub fn key_count(&self) -> u64 {
        self.store.mvcc.live_keys()
    }

    /// Returns whether all records compacted at `revision` have been physically removed.
    pub(crate) fn has_swept(&self, revision: Revision) -> bool {
        self.store.mvcc.sweep_next().revision > revision
    }

    /// Returns the events from revision `first` on, in (revision, sub-revision) order and without previous values. Each
    /// has its revision in `kv.mod_revision`. Events before the compacted revision are omitted; those at it are
    /// included.
    pub fn events_since(&self, first: Revision) -> impl Iterator<Item = mvccpb::Event> + '_ {
        self.events_between(first, Revision::MAX)
    }

    /// Returns the events of the revisions `first..=last`, like [`StoreView::events_since`].
    pub fn events_between(&self, first: Revision, last: Revision) -> impl Iterator<Item = mvccpb::Event> + '_ {
        self.store.mvcc.events(first, last).map(|record| record.to_event())
    }

    /// Returns references to the records behind [`StoreView::events_between`], without copying them.
    ///
    /// They are collected eagerly, because internal iteration over the nested storage is much faster than calling
    /// `next`.
    pub fn records_between(&self, first: Revision, last: Revision) -> Vec<&Record> {
        let revisions = (last.min(self.revision()) - first.max(self.compacted())).saturating_add(1);
        // Most revisions have exactly one record.
        let mut records = Vec::with_capacity(usize::try_from(revisions).unwrap_or(0));
        self.store.mvcc.events(first, last).for_each(|record| records.push(record));
        records
    }

    /// Returns the current version of a key.
    pub fn get(&self, key: &Bytes) -> Option<mvccpb::KeyValue> {
        self.store.mvcc.get(key, ReadAt::Latest).map(|record| record.to_key_value())
    }

    /// Returns the key's version just before `revision`, which is the previous value of an event at that revision.
    /// Returns `None` if the key did not exist then or that version is compacted.
    pub fn value_before(&self, key: &Bytes, revision: Revision) -> Option<mvccpb::KeyValue> {
        let before = revision.checked_sub(1)?;
        if before < self.compacted() {
            return None;
        }
        self.store.mvcc.get(key, ReadAt::Revision(before)).map(|record| record.to_key_value())
    }

    /// Returns the lease with this ID, if it exists.
    pub fn lease(&self, id: LeaseId) -> Option<LeaseRecord> {
        self.store.leases.get(id).cloned()
    }

    /// Returns all lease IDs in ascending order.
    pub fn leases(&self) -> impl Iterator<Item = LeaseId> + '_ {
        self.store.leases.ids()
    }

    /// Returns the leases with IDs greater than `after`, in ascending order, with their TTLs.
    pub fn leases_after(&self, after: Option<LeaseId>) -> impl Iterator<Item = (LeaseId, LeaseTime)> + '_ {
        self.store.leases.after(after).map(|(id, lease)| (id, lease.time()))
    }

    /// Returns how many keys a range visits at most, at the newest revision.
    #[doc(hidden)]
    pub fn keys_to_scan(&self, request: &pb::RangeRequest) -> u64 {
        super::range::keys_to_scan(&self.store.mvcc, request) as u64
    }

    /// Returns the number of leases.
    pub fn lease_count(&self) -> u64 {
        self.store.leases.len() as u64
    }

    /// Returns a lease's granted and checkpointed TTLs, if it exists.
    pub fn lease_time(&self, id: LeaseId) -> Option<LeaseTime> {
        self.store.leases.get(id).map(LeaseRecord::time)
    }

    /// Returns a lease's granted TTL in seconds, if it exists.
    pub fn lease_ttl_s(&self, id: LeaseId) -> Option<i64> {
        self.store.leases.get(id).map(|lease| lease.ttl_s)
    }

    /// Returns the active alarms, ordered by type and member.
    pub fn alarms(&self) -> Vec<pb::AlarmMember> {
        self.store.alarms.list(pb::AlarmType::None.into())
    }

    /// Returns whether an alarm of this type is active for a member.
    pub(crate) fn has_alarm(&self, kind: pb::AlarmType, node: NodeId) -> bool {
        self.store.alarms.is_on((kind.into(), node))
    }

    /// Returns whether any CORRUPT alarm is active. The cluster then rejects client writes and compactions.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.store.alarms.any(pb::AlarmType::Corrupt)
    }

    /// Returns whether the state has something that release 0.1.0 would misread: compressed values or NOMEMORY.
    pub(crate) fn needs_version_5(&self) -> bool {
        self.store.mvcc.history.has_compressed()
            || self.has_value_files()
            || self.version() >= crate::config::MEMORY_ALARM_SINCE && self.store.alarms.any(pb::AlarmType::Nomemory)
    }

    /// Returns the users, roles and tokens.
    pub fn auth(&self) -> &Auth {
        &self.store.auth
    }

    /// Returns whether all members support users and roles. This also holds if any exist, as in a restored cluster that
    /// has not agreed on its version yet, because an older member could not load that state.
    pub(crate) fn knows_users(&self) -> bool {
        self.version() >= USERS_SINCE || self.auth().is_used()
    }

    /// Returns the caller to record in entries that a member proposes on its own behalf.
    pub fn member_as_caller(&self) -> Caller {
        if self.knows_users() { Caller::Member } else { Caller::Nobody }
    }

    /// Returns all members, ordered by ID.
    pub fn members(&self) -> impl Iterator<Item = &pb::Member> + '_ {
        self.store.members.iter()
    }

    /// Returns the digest of the member list, including removed IDs and data directory IDs.
    pub(crate) fn members_digest(&self) -> Digest {
        self.store.members.digest()
    }

    /// Returns whether `member` was removed from the cluster. A removed ID can never be used again.
    pub fn has_removed(&self, member: NodeId) -> bool {
        self.store.members.has_removed(member)
    }

    /// Returns the logical size of the store in bytes, with its history and without. The logical size counts keys,
    /// values and a fixed overhead per version, so it is the same on all members.
    pub fn logical_bytes(&self) -> (i64, i64) {
        self.store.mvcc.logical_bytes()
    }

    /// Returns the approximate memory that the keys and their history take on this member, in bytes. O(1).
    pub fn memory_bytes(&self) -> u64 {
        self.store.size().memory_bytes()
    }

    /// Returns whether the keys and leases were dropped, to free their memory for a snapshot that is being loaded.
    /// They must not be read from this view. Its revisions, digests, members, users and alarms are still valid.
    pub fn is_unloaded(&self) -> bool {
        self.store.mvcc.is_unloaded()
    }

    /// Returns the approximate memory that deleting all keys would add until the next compaction, in bytes. O(1).
    pub fn deletion_bytes(&self) -> u64 {
        self.store.size().deletion_bytes()
    }

    /// Returns the logical size with the history, less what compression saves on this member. It is an upper bound on
    /// what the records take in a snapshot.
    pub fn stored_bytes(&self) -> u64 {
        self.store.mvcc.history.stored_bytes()
    }

    /// Returns [`StoreView::stored_bytes`] without the values on disk. It is an upper bound on what the records take
    /// in a checkpoint.
    #[doc(hidden)]
    pub fn resident_bytes(&self) -> u64 {
        self.store.mvcc.history.resident_bytes()
    }

    /// Returns whether any value is on disk. Reading one blocks, and the methods that return no error panic if it
    /// fails.
    #[inline]
    pub fn has_value_files(&self) -> bool {
        !self.store.mvcc.history.files.is_empty()
    }

    /// Returns what is in value files. O(1).
    #[doc(hidden)]
    pub fn values_on_disk(&self) -> ValuesOnDisk {
        self.store.mvcc.history.files.totals
    }

    /// Returns the numbers and sizes of the value files.
    #[doc(hidden)]
    pub fn value_files(&self) -> impl Iterator<Item = (u64, u64)> {
        self.store.mvcc.history.files.iter().map(|used| (used.file.number, used.file.size_bytes))
    }

    /// Returns whether reading `key` at `revision`, or 0 for the current one, may need the disk.
    #[doc(hidden)]
    pub fn may_read_disk(&self, key: &[u8], revision: Revision) -> bool {
        self.has_value_files() && (revision > 0 || self.store.previous_on_disk(key).is_some())
    }

    /// Returns the size of the newest records, which this member has not considered for compression yet.
    pub fn unexamined_bytes(&self) -> u64 {
        self.store.mvcc.history.unexamined_bytes()
    }

    /// Returns the size of the history that counts against the quota: all but its compacted tombstones.
    #[doc(hidden)]
    pub fn charged_bytes(&self) -> i64 {
        self.store.mvcc.charged_bytes()
    }

    /// Returns the digests of the parts of the state, by name. They show where two states differ.
    pub fn digests(&self) -> [(&'static str, Digest); 5] {
        self.store.digests()
    }

    /// Returns the state digest, which is equal on all members at the same applied index. O(1).
    pub fn digest(&self) -> Digest {
        self.store.digest()
    }

    /// Recomputes the state digest from the contents, to verify [`StoreView::digest`]. O(n).
    pub fn recompute_digest(&self) -> Digest {
        self.store.recompute_digest()
    }
}
