//! Serializes a state as a snapshot, one bounded chunk at a time.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::auth::Written;
use super::codec::Encoder;
use super::records::{encode_form, encode_position, encode_record, encode_reference};
use super::{
    CHUNK_HEAD_BYTES, CHUNK_TAIL_BYTES, ChunkKind, LEASE_BYTES, MAGIC, MAGIC_COMPRESSED, MAGIC_OF_STANDBY,
    MAGIC_OF_VERSION_1, MAGIC_WITH_TERM_STARTS, MAGIC_WITH_USERS, MAGIC_WITH_VALUE_FILES, PAYLOAD_BYTES_MAX,
};
use crate::log::SnapshotMeta;
use crate::state_machine::record::{Contents, Position, Record};
use crate::state_machine::{StoreView, Unreadable};
use crate::types::{ClusterId, LeaseId, NodeId};

/// An upper estimate for the size of most records, with key and value.
const RECORD_BYTES_USUAL: usize = 4 << 10;

/// The size of a record without its key, its value and its form.
const RECORD_HEAD_BYTES: usize = 44;

/// The loader decompresses a chunk in one step, so its values may be at most this many times larger than it.
const EXPANSION_MAX: usize = 8;

/// The next section to write, with the last item written in it.
#[derive(Clone, Debug)]
enum Next {
    Header,
    Auth(Written),
    Leases(Option<LeaseId>),
    Records(Option<Position>),
    Trailer,
    Nothing,
}

/// What a writer does with the values that are on disk.
#[derive(Clone, Debug)]
enum OnDisk {
    /// It reads them, which blocks.
    Read,
    /// It refers to them, as a checkpoint does.
    Referred,
    /// It gets them from a node, which reads ahead.
    Supplied {
        stored: BTreeMap<Position, Vec<u8>>,
        /// The last record that [`SnapshotWriter::wanted`] has passed.
        requested: Option<Position>,
    },
}

/// Writes a state as a snapshot, chunk by chunk. The bytes depend on how the member has compressed its values.
/// The writer keeps only the records in memory that it has not written yet.
#[derive(Clone, Debug)]
pub struct SnapshotWriter {
    view: StoreView,
    meta: SnapshotMeta,
    next: Next,
    chunk: u64,
    /// The stored size of the records and retained bases written so far.
    records_bytes: u64,
    /// The number of leases written so far.
    leases_written: usize,
    /// The number of records written so far.
    records_written: usize,
    on_disk: OnDisk,
}

impl SnapshotWriter {
    /// Creates a writer for `view`, which must be the state of cluster `cluster_id` at exactly `meta.index`.
    pub fn new(mut view: StoreView, meta: SnapshotMeta, cluster_id: ClusterId) -> SnapshotWriter {
        assert_eq!(view.applied(), meta.index, "a snapshot is of one state");
        assert!(!view.is_unloaded(), "a snapshot has all keys");
        assert_eq!(view.cluster_id(), cluster_id, "a snapshot is of one cluster");
        view.release_through(Position::default());
        SnapshotWriter {
            view,
            meta,
            next: Next::Header,
            chunk: 0,
            records_bytes: 0,
            leases_written: 0,
            records_written: 0,
            on_disk: OnDisk::Read,
        }
    }

    /// Makes it write a checkpoint, which refers to the value files of the state.
    pub(crate) fn referring(self) -> SnapshotWriter {
        SnapshotWriter { on_disk: OnDisk::Referred, ..self }
    }

    /// Makes it safe for a step: it reads no value file, and needs [`SnapshotWriter::supply`] instead.
    pub(crate) fn supplied(self) -> SnapshotWriter {
        SnapshotWriter { on_disk: OnDisk::Supplied { stored: BTreeMap::new(), requested: None }, ..self }
    }

    /// Returns the unwritten records that a chunk of `about_bytes` has at most.
    fn ahead(&self, about_bytes: usize) -> impl Iterator<Item = &Record> {
        let (after, bytes_max) = match self.next {
            _ if !self.view.has_value_files() => (None, 0),
            Next::Header | Next::Auth(_) | Next::Leases(_) => (None, about_bytes.max(1)),
            Next::Records(after) => (after, about_bytes.max(1)),
            Next::Trailer | Next::Nothing => (None, 0),
        };
        let mut bytes = 0;
        self.view.store.mvcc.records_after(after).take_while(move |record| {
            let is_within = bytes < bytes_max;
            bytes += RECORD_HEAD_BYTES + record.key().len() + record.stored_len();
            is_within
        })
    }

    /// Returns the records on disk within the next `ahead_bytes`, each only once.
    pub(crate) fn wanted(&mut self, ahead_bytes: usize) -> Vec<Record> {
        let OnDisk::Supplied { requested, .. } = self.on_disk else { return Vec::new() };
        let is_wanted = |record: &&Record| record.is_on_disk() && Some(record.at()) > requested;
        let wanted: Vec<Record> = self.ahead(ahead_bytes).filter(is_wanted).cloned().collect();
        if let (OnDisk::Supplied { requested, .. }, Some(last)) = (&mut self.on_disk, wanted.last()) {
            *requested = Some(last.at());
        }
        wanted
    }

    /// Takes the value or frame of a record that was [`SnapshotWriter::wanted`].
    pub(crate) fn supply(&mut self, record: &Record, bytes: Vec<u8>) {
        let is_own = self.view.store.mvcc.history.get(record.at()).is_some_and(|own| own.is_same(record));
        if let OnDisk::Supplied { stored, .. } = &mut self.on_disk
            && is_own
        {
            stored.insert(record.at(), bytes);
        }
    }

    /// Returns whether the next chunk lacks a value that has not been supplied yet.
    pub(crate) fn is_blocked(&self, about_bytes: usize) -> bool {
        let (OnDisk::Supplied { stored, .. }, Next::Records(_)) = (&self.on_disk, &self.next) else { return false };
        self.ahead(about_bytes).any(|record| record.is_on_disk() && !stored.contains_key(&record.at()))
    }

    /// Returns the metadata of the snapshot being written.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Returns what is left of the view. It may hold the last reference to a lot of old data, so dropping it can be
    /// slow.
    pub fn into_view(self) -> StoreView {
        self.view
    }

    /// Like [`SnapshotWriter::into_view`], for a writer that continues.
    pub(crate) fn view(&self) -> &StoreView {
        &self.view
    }

    /// Returns the next chunk, or `None` after the last one. A chunk exceeds `about_bytes` by at most one record.
    ///
    /// # Panics
    /// Panics if a value on disk cannot be read.
    pub fn next_chunk(&mut self, about_bytes: usize) -> Option<Bytes> {
        self.try_next_chunk(about_bytes).unwrap_or_else(|value| panic!("cannot read {value}"))
    }

    /// Like [`SnapshotWriter::next_chunk`], for a state that may have value files.
    ///
    /// # Errors
    /// Fails if a value cannot be read. The writer must not be used after that.
    pub fn try_next_chunk(&mut self, about_bytes: usize) -> Result<Option<Bytes>, Box<Unreadable>> {
        // A chunk may exceed `about_bytes` by one record.
        let mut chunk = Encoder::with_capacity(self.bytes_left_max().min(about_bytes + RECORD_BYTES_USUAL));
        chunk.u32(0);
        chunk.u64(self.chunk);
        match std::mem::replace(&mut self.next, Next::Nothing) {
            Next::Header => self.header(&mut chunk),
            Next::Auth(written) => self.auth(&mut chunk, written, about_bytes),
            Next::Leases(after) => self.leases(&mut chunk, after, about_bytes),
            Next::Records(after) => self.records(&mut chunk, after, about_bytes)?,
            Next::Trailer => self.trailer(&mut chunk),
            Next::Nothing => return Ok(None),
        }
        self.chunk += 1;
        if let Next::Records(Some(last)) = self.next {
            self.view.release_through(last);
        }
        Ok(Some(seal(chunk)))
    }

    /// Returns an upper bound on the size of the next chunk, so that its buffer is not allocated larger than needed.
    fn bytes_left_max(&self) -> usize {
        let store = &self.view.store;
        let payload = match &self.next {
            Next::Header | Next::Trailer | Next::Nothing => 512,
            Next::Auth(_) => usize::try_from(store.auth.stored_bytes()).unwrap_or(usize::MAX),
            Next::Leases(_) => store.leases.len() * LEASE_BYTES,
            Next::Records(_) => usize::try_from(self.view.stored_bytes() - self.records_bytes).unwrap_or(usize::MAX),
        };
        payload.saturating_add(CHUNK_HEAD_BYTES + size_of::<ChunkKind>() + CHUNK_TAIL_BYTES)
    }

    fn header(&mut self, chunk: &mut Encoder) {
        assert_eq!(self.chunk, 0, "the header is the first chunk");
        let store = &self.view.store;
        chunk.u8(ChunkKind::Header as u8);
        if let starts @ [_, ..] = store.term_starts.as_slice() {
            chunk.bytes.extend_from_slice(MAGIC_WITH_TERM_STARTS);
            chunk.u32(u32::try_from(starts.len()).expect("few terms are kept"));
            for start in starts {
                chunk.u64(start.index.0);
                chunk.u64(start.term.0);
                chunk.u64(start.fingerprint);
            }
        }
        let files = &store.mvcc.history.files;
        if !files.is_empty() {
            chunk.bytes.extend_from_slice(MAGIC_WITH_VALUE_FILES);
            let count = if matches!(self.on_disk, OnDisk::Referred) { files.totals.files } else { 0 };
            chunk.u32(u32::try_from(count).expect("fewer files than 2^32"));
            for used in files.iter().take(count as usize) {
                chunk.u64(used.file.number);
                chunk.u64(used.file.size_bytes);
                chunk.string(used.file.key.as_ref().map_or(&[], |(envelope, _)| envelope));
            }
        }
        if let Some(standby) = &store.standby {
            chunk.bytes.extend_from_slice(MAGIC_OF_STANDBY);
            chunk.string(&standby.encode_to_vec());
        }
        let is_compressed = store.mvcc.history.has_compressed() || !files.is_empty();
        let all_know = is_compressed || store.settled.version > 1 || store.auth.is_used();
        let without_users = if all_know { MAGIC } else { MAGIC_OF_VERSION_1 };
        let plain = if store.auth.is_used() { MAGIC_WITH_USERS } else { without_users };
        chunk.bytes.extend_from_slice(if is_compressed { MAGIC_COMPRESSED } else { plain });
        chunk.u64(store.cluster_id.0);
        chunk.u64(self.meta.index.0);
        chunk.u64(self.meta.term.0);
        // Include the outgoing voters of a joint configuration. Without them, a restored member would compute wrong
        // quorums (the planted bug snapshot-drops-joint).
        let conf_state = &self.meta.conf_state;
        for ids in [&conf_state.voters, &conf_state.learners, &conf_state.voters_outgoing, &conf_state.learners_next] {
            assert!(ids.is_sorted_by(|a, b| a < b), "the lists of a configuration are sorted");
            chunk.ids(ids.iter().map(|NodeId(id)| *id));
        }
        chunk.u8(u8::from(conf_state.auto_leave));
        chunk.i64(store.mvcc.revision());
        chunk.i64(store.mvcc.compacted());
        encode_position(chunk, store.mvcc.sweep_next());
        let members: Vec<_> = store.members.iter().collect();
        chunk.u32(u32::try_from(members.len()).expect("fewer members than 2^32"));
        for member in members {
            chunk.string(&member.encode_to_vec());
        }
        let removed: Vec<u64> = store.members.removed().map(|NodeId(id)| id).collect();
        chunk.ids(removed.into_iter());
        let alarms: Vec<_> = store.alarms.iter().collect();
        chunk.u32(u32::try_from(alarms.len()).expect("fewer alarms than 2^32"));
        for (kind, NodeId(id)) in alarms {
            chunk.i64(i64::from(kind));
            chunk.u64(id);
        }
        if all_know {
            chunk.u64(store.settled.version);
            chunk.u64(store.settled.founding);
            let directories = store.members.directories();
            chunk.u32(u32::try_from(directories.len()).expect("fewer members than 2^32"));
            for (NodeId(id), directory) in directories {
                chunk.u64(id);
                chunk.u64(directory);
            }
        }
        if is_compressed {
            encode_position(chunk, store.mvcc.history.compress_next);
            chunk.u8(u8::from(store.auth.is_used()));
        }
        self.next = Next::Leases(None);
        if store.auth.is_used() {
            chunk.u8(u8::from(store.auth.is_enabled()));
            chunk.u64(store.auth.revision());
            self.next = Next::Auth(Written::default());
        }
    }

    fn auth(&mut self, chunk: &mut Encoder, mut written: Written, about_bytes: usize) {
        chunk.u8(ChunkKind::Auth as u8);
        self.next = Next::Leases(None);
        while written.next(self.view.auth(), chunk) {
            if chunk.bytes.len() >= about_bytes {
                self.next = Next::Auth(written);
                return;
            }
        }
    }

    fn leases(&mut self, chunk: &mut Encoder, after: Option<LeaseId>, about_bytes: usize) {
        chunk.u8(ChunkKind::Leases as u8);
        self.next = Next::Records(None);
        // A lease's keys are not written. The loader derives them from the lease IDs in the latest records.
        for (id, lease) in self.view.store.leases.after(after) {
            assert!(after < Some(id), "a chunk continues after the last lease of the one before");
            self.leases_written += 1;
            chunk.i64(id.0);
            chunk.i64(lease.ttl_s);
            chunk.i64(lease.remaining_s);
            chunk.u64(lease.granted.0);
            if chunk.bytes.len() >= about_bytes {
                self.next = Next::Leases(Some(id));
                return;
            }
        }
    }

    fn records(
        &mut self,
        chunk: &mut Encoder,
        mut after: Option<Position>,
        about_bytes: usize,
    ) -> Result<(), Box<Unreadable>> {
        chunk.u8(ChunkKind::Records as u8);
        let history = &self.view.store.mvcc.history;
        let has_files = !history.files.is_empty();
        let mut expanded_bytes = 0;
        let mut retained = history.bases.retained_after(after).peekable();
        let mut records = self.view.store.mvcc.records_after(after).peekable();
        while let Some(next) = records.peek().map(|record| record.at()) {
            let base = retained.next_if(|base| base.at() < next);
            let record = base.or_else(|| records.next()).expect("it was peeked at");
            assert!(after.replace(record.at()) < Some(record.at()), "records are written in order, each once");
            let contents = record.stored_contents();
            if let (Some(location), OnDisk::Referred) = (record.location(), &self.on_disk) {
                encode_record(chunk, &contents);
                encode_reference(chunk, record, location);
            } else {
                let read = self.on_disk.take(record)?;
                encode_record(chunk, &Contents { value: read.as_deref().unwrap_or(contents.value), ..contents });
                if has_files || history.has_compressed() {
                    let is_base = has_files && history.bases.has_dependents(record.at());
                    encode_form(chunk, record, base.is_some(), is_base);
                }
                expanded_bytes += record.value_len();
            }
            self.records_written += usize::from(base.is_none());
            self.records_bytes += record.stored_bytes();
            if chunk.bytes.len().max(expanded_bytes / EXPANSION_MAX) >= about_bytes {
                self.next = Next::Records(after);
                return Ok(());
            }
        }
        self.next = Next::Trailer;
        Ok(())
    }

    fn trailer(&mut self, chunk: &mut Encoder) {
        assert_eq!(self.leases_written, self.view.store.leases.len(), "every lease is written");
        assert_eq!(self.records_written, self.view.store.mvcc.len(), "every record is written");
        assert_eq!(self.records_bytes, self.view.stored_bytes(), "every retained base is written");
        chunk.u8(ChunkKind::Trailer as u8);
        chunk.u64(self.view.store.leases.len() as u64);
        chunk.u64(self.view.store.mvcc.len() as u64);
        chunk.u128(self.view.digest().0);
    }
}

impl OnDisk {
    /// Returns the value or frame of a record, if it is on disk.
    fn take(&mut self, record: &Record) -> Result<Option<Vec<u8>>, Box<Unreadable>> {
        match self {
            _ if !record.is_on_disk() => Ok(None),
            OnDisk::Supplied { stored, .. } => {
                Ok(Some(stored.remove(&record.at()).expect("the writer is not blocked")))
            }
            OnDisk::Read | OnDisk::Referred => record.read_stored().map(Some),
        }
    }
}

/// Fills in the length and adds the checksum.
fn seal(mut chunk: Encoder) -> Bytes {
    let payload = chunk.bytes.len() - CHUNK_HEAD_BYTES;
    assert!(payload <= PAYLOAD_BYTES_MAX, "a chunk is cut long before this");
    let length = u32::try_from(payload).expect("bounded above");
    chunk.bytes[..4].copy_from_slice(&length.to_le_bytes());
    let crc = crc32c::crc32c(&chunk.bytes);
    chunk.u32(crc);
    assert_eq!(chunk.bytes.len(), CHUNK_HEAD_BYTES + payload + CHUNK_TAIL_BYTES);
    Bytes::from(chunk.bytes)
}
