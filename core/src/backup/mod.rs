//! Backup and restore. A backup is the state written as etcd's bbolt database file, so that etcd's tools can verify and
//! restore it. This module also reads the data directories of stopped detcd and etcd members.

mod bolt;
mod catch_up;
mod etcd_hash;
mod etcd_members;
pub mod etcdutl;
mod from_etcd;
mod from_view;
mod inspect;
mod read;
mod replay;
mod restore;
mod seed;
mod source;
mod survivor;
#[cfg(test)]
mod tests;
mod value_files;
mod write;

use bytes::Bytes;
use prost::Message;
use serde_json::json;

use crate::contract::STORAGE_VERSION;
use crate::proto::etcdserverpb as pb;
use crate::proto::leasepb;
use crate::state_machine::hash::{store_record, try_store_record};
use crate::state_machine::record::Position;
use crate::state_machine::{StoreView, Unreadable};
use crate::types::{LeaseId, NodeId, Revision, Term};

use self::bolt::{PAGE_BYTES, Shape, Tree};
#[doc(hidden)]
pub use self::catch_up::{BackupHistory, CatchUp, CatchUpError};
#[doc(hidden)]
pub use self::etcd_hash::hash_kv_in_etcd;
pub use self::etcd_members::members_of_backup;
pub use self::from_etcd::{
    BroughtIn, HashPassword, StoppedEtcd, StoppedEtcdError, restore_stopped_etcd, restore_stopped_etcd_with_passwords,
};
#[doc(hidden)]
pub use self::from_view::{rescue, restore_revision_from};
pub use self::from_view::{restore_revision, restore_view};
pub use self::inspect::{CheckpointFile, Inspected, Newest, inspect, inspect_revision};
#[doc(hidden)]
pub use self::inspect::{Lineage, inspect_outline, inspect_within};
pub use self::read::ReadAt;
#[doc(hidden)]
pub use self::restore::RESTORE_BUMP;
pub use self::restore::{RestoreError, RestoreWarning, Restored, Revisions, restore, restore_with_warnings};
#[doc(hidden)]
pub use self::seed::{seed_standby, users_of_backup};
pub use self::source::{Source, is_unused_database, term_of_backup};
#[doc(hidden)]
pub use self::survivor::FORCE_BUMP;
pub use self::survivor::Survivor;
pub(crate) use self::value_files::spool_state;
#[doc(hidden)]
pub use self::value_files::unreadable_values;
pub use self::write::{Perform, write_member, write_member_after};
#[doc(hidden)]
pub use crate::state_machine::fork::{DifferingKey, Fork, KeyState};

/// All buckets except `key`: each one's name, and its keys and values in key order.
type Small = Vec<(&'static str, Vec<(Vec<u8>, Vec<u8>)>)>;

/// The bucket with the versions of all keys.
const KEYS: &str = "key";
/// The page of the root leaf, which lists the buckets. It follows the two meta pages and the free list.
const NAMES_PAGE: u64 = 3;

/// Streams a state as a bbolt file. The writer keeps only the records in memory that it has not written yet.
#[derive(Debug)]
pub struct BackupWriter {
    view: StoreView,
    /// The encoded pages that precede the `key` bucket. They are taken from here by the first piece.
    first: Vec<u8>,
    keys: Tree,
    /// The number of the next page to write. `leaf` is its index among the leaves of the `key` bucket.
    page: u64,
    leaf: usize,
    after: Option<Position>,
    /// The key of an empty record at the current revision, if no other record has that revision. etcd derives its
    /// revision from the last record, and `etcdutl` marks a bumped revision in the same way.
    revision_marker: Option<Vec<u8>>,
    pages: u64,
}

impl BackupWriter {
    /// Creates a writer for `view`, recording `term` as the current term. This scans every version of every key, so it
    /// can be slow.
    pub fn new(mut view: StoreView, term: Term) -> BackupWriter {
        assert!(!view.is_unloaded(), "a backup has all keys");
        view.release_through(Position::default());
        let mut first = Vec::new();
        let mut named = Vec::new();
        let mut page = NAMES_PAGE + 1;
        for (name, mut elements) in small_buckets(&view, term) {
            elements.sort_unstable();
            let (tree, pages) = bolt::bucket(page, &elements);
            named.push((name, tree.root));
            page += tree.pages();
            first.extend(pages);
        }
        let mut shape = Shape::default();
        let (mut stored, mut newest) = (Vec::new(), 1);
        for record in view.store.mvcc.records_after(None) {
            newest = record.at().revision;
            if record.value_len() == 0 {
                stored.clear();
                let key_bytes = store_record(record, &mut stored);
                shape.add(&stored[..key_bytes], stored.len() - key_bytes);
            } else {
                // The length follows without decompressing the value.
                let field_bytes = 1 + prost::length_delimiter_len(record.value_len()) + record.value_len();
                shape.add(&position_key(record.at()), record.to_key_only().encoded_len() + field_bytes);
            }
        }
        let revision_marker = (newest < view.revision()).then(|| revision_key(view.revision()));
        if let Some(key) = &revision_marker {
            shape.add(key, 0);
        }
        let keys = shape.tree(page);
        named.push((KEYS, keys.root));
        named.sort_unstable();
        let pages = page + keys.pages();
        let mut head = bolt::first_pages(NAMES_PAGE, pages);
        head.extend(bolt::buckets(NAMES_PAGE, &named));
        head.append(&mut first);
        BackupWriter { view, first: head, keys, page, leaf: 0, after: None, revision_marker, pages }
    }

    /// Returns the total size of the file, in bytes.
    pub fn file_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    /// Returns the next part of the file, or `None` at the end. Every part but the last has at least `about_bytes`.
    ///
    /// # Panics
    /// Panics if a value on disk cannot be read.
    pub fn next_piece(&mut self, about_bytes: usize) -> Option<Bytes> {
        self.try_next_piece(about_bytes).unwrap_or_else(|value| panic!("cannot read {value}"))
    }

    /// Like [`BackupWriter::next_piece`], for a state that may have value files.
    ///
    /// # Errors
    /// Fails if a value cannot be read. The writer must not be used after that.
    pub fn try_next_piece(&mut self, about_bytes: usize) -> Result<Option<Bytes>, Box<Unreadable>> {
        let mut piece = std::mem::take(&mut self.first);
        let mut records = self.view.store.mvcc.records_after(self.after);
        let mut stored = Vec::new();
        while piece.len() < about_bytes && self.leaf < self.keys.leaves() {
            stored.clear();
            let mut ends = Vec::new();
            for record in records.by_ref().take(self.keys.elements_at(self.leaf)) {
                let key_bytes = try_store_record(record, &mut stored)?;
                let start = ends.last().map_or(0, |(_, end)| *end);
                ends.push((start + key_bytes, stored.len()));
                self.after = Some(record.at());
            }
            if ends.len() < self.keys.elements_at(self.leaf) {
                stored.extend(self.revision_marker.take().expect("only the marker follows the records"));
                ends.push((stored.len(), stored.len()));
            }
            let starts = std::iter::once(0).chain(ends.iter().map(|(_, end)| *end));
            let elements = starts.zip(&ends).map(|(start, (key, end))| (&stored[start..*key], &stored[*key..*end]));
            let leaf = bolt::leaf(self.page, &elements.collect::<Vec<_>>());
            self.page += (leaf.len() / PAGE_BYTES) as u64;
            self.leaf += 1;
            piece.extend(leaf);
            if self.leaf == self.keys.leaves() {
                piece.append(&mut self.keys.branches);
            }
        }
        drop(records);
        if let Some(last) = self.after {
            self.view.release_through(last);
        }
        Ok((!piece.is_empty()).then(|| piece.into()))
    }
}

/// Returns the contents of all buckets except `key`.
fn small_buckets(view: &StoreView, term: Term) -> Small {
    let members: Vec<&pb::Member> = view.members().collect();
    let text = |text: &str| text.as_bytes().to_vec();
    let id = |id: u64| format!("{id:x}").into_bytes();
    let ids = |are_learners: bool| -> Vec<u64> {
        members.iter().filter(|member| member.is_learner == are_learners).map(|member| member.id).collect()
    };
    let conf_state = json!({ "voters": ids(false), "learners": ids(true), "auto_leave": false });
    let mut meta = vec![
        (text("consistent_index"), view.applied().0.to_be_bytes().to_vec()),
        (text("term"), term.0.to_be_bytes().to_vec()),
        (text("confState"), text(&conf_state.to_string())),
        (text("storageVersion"), text(STORAGE_VERSION)),
    ];
    if view.store.mvcc.compacted() >= 0 {
        meta.push((text("scheduledCompactRev"), revision_key(view.compacted())));
        // Without `finishedCompactRev`, a restore resumes the unfinished compaction.
        if !view.is_sweeping() {
            meta.push((text("finishedCompactRev"), revision_key(view.compacted())));
        }
    }
    let member = |member: &&pb::Member| {
        let pb::Member { id: number, name, peer_ur_ls, client_ur_ls, is_learner } = member;
        let attributes = json!({
            "id": number, "peerURLs": peer_ur_ls, "name": name, "clientURLs": client_ur_ls, "isLearner": is_learner,
        });
        (id(*number), text(&attributes.to_string()))
    };
    let lease = |(LeaseId(id), time): (LeaseId, crate::state_machine::lease::LeaseTime)| {
        let stored = leasepb::Lease { id, ttl: time.ttl_s, remaining_ttl: time.remaining_s };
        (id.to_be_bytes().to_vec(), stored.encode_to_vec())
    };
    let auth = view.auth();
    let switch = vec![
        (text("authEnabled"), vec![u8::from(auth.is_enabled())]),
        (text("authRevision"), auth.revision().to_be_bytes().to_vec()),
    ];
    // etcd would restore an alarm that it does not know, and report itself unhealthy.
    let alarms = view.alarms().into_iter().filter(|alarm| alarm.alarm != i32::from(pb::AlarmType::Nomemory));
    vec![
        ("alarm", alarms.map(|alarm| (alarm.encode_to_vec(), Vec::new())).collect()),
        ("auth", switch),
        ("authRoles", auth.roles_after(None).map(|role| (text(&role.name), role.encode())).collect()),
        ("authUsers", auth.users_after(None).map(|user| (text(&user.name), user.encode())).collect()),
        ("cluster", vec![(text("clusterVersion"), text(STORAGE_VERSION))]),
        ("lease", view.leases_after(None).map(lease).collect()),
        ("members", members.iter().map(member).collect()),
        ("members_removed", view.store.members.removed().map(|NodeId(gone)| (id(gone), text("removed"))).collect()),
        ("meta", meta),
    ]
}

/// Encodes a revision as a key of etcd's database.
fn revision_key(revision: Revision) -> Vec<u8> {
    position_key(Position::first_of(revision))
}

/// Encodes the position of a record that is no tombstone as a key of etcd's database.
fn position_key(Position { revision, sub }: Position) -> Vec<u8> {
    [&revision.to_be_bytes()[..], b"_", &i64::from(sub).to_be_bytes()].concat()
}
