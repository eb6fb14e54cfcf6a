//! Serializes a state as a snapshot, one bounded chunk at a time.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use super::auth::Written;
use super::codec::Encoder;
use super::records::{encode_form, encode_position, encode_record};
use super::{
    CHUNK_HEAD_BYTES, CHUNK_TAIL_BYTES, ChunkKind, LEASE_BYTES, MAGIC, MAGIC_COMPRESSED, MAGIC_OF_STANDBY,
    MAGIC_OF_VERSION_1, MAGIC_WITH_USERS, PAYLOAD_BYTES_MAX,
};
use crate::log::SnapshotMeta;
use crate::state_machine::StoreView;
use crate::state_machine::record::{Position, Record};
use crate::types::{ClusterId, LeaseId, NodeId};

/// An upper estimate for the size of most records, with key and value.
const RECORD_BYTES_USUAL: usize = 4 << 10;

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
        }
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
    pub fn next_chunk(&mut self, about_bytes: usize) -> Option<Bytes> {
        // A chunk may exceed `about_bytes` by one record.
        let mut chunk = Encoder::with_capacity(self.bytes_left_max().min(about_bytes + RECORD_BYTES_USUAL));
        chunk.u32(0);
        chunk.u64(self.chunk);
        match std::mem::replace(&mut self.next, Next::Nothing) {
            Next::Header => self.header(&mut chunk),
            Next::Auth(written) => self.auth(&mut chunk, written, about_bytes),
            Next::Leases(after) => self.leases(&mut chunk, after, about_bytes),
            Next::Records(after) => self.records(&mut chunk, after, about_bytes),
            Next::Trailer => self.trailer(&mut chunk),
            Next::Nothing => return None,
        }
        self.chunk += 1;
        if let Next::Records(Some(last)) = self.next {
            self.view.release_through(last);
        }
        Some(seal(chunk))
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
        if let Some(standby) = &store.standby {
            chunk.bytes.extend_from_slice(MAGIC_OF_STANDBY);
            chunk.string(&standby.encode_to_vec());
        }
        let is_compressed = store.mvcc.history.has_compressed();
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

    fn records(&mut self, chunk: &mut Encoder, after: Option<Position>, about_bytes: usize) {
        chunk.u8(ChunkKind::Records as u8);
        let mvcc = &self.view.store.mvcc;
        let (mut previous, mut expanded_bytes) = (after, 0);
        let mut write = |record: &Record, is_retained: bool| {
            assert!(previous < Some(record.at()), "records are written in order, each once");
            previous = Some(record.at());
            encode_record(chunk, record);
            if mvcc.history.has_compressed() {
                encode_form(chunk, record, is_retained);
            }
            self.records_written += usize::from(!is_retained);
            self.records_bytes += record.stored_bytes();
            expanded_bytes += record.value_len();
            let is_full = chunk.bytes.len().max(expanded_bytes / EXPANSION_MAX) >= about_bytes;
            if is_full { ControlFlow::Break(record.at()) } else { ControlFlow::Continue(()) }
        };
        let mut retained = mvcc.history.bases.retained_after(after).peekable();
        let cut = mvcc.records_after(after).try_for_each(|record| {
            while let Some(base) = retained.next_if(|base| base.at() < record.at()) {
                write(base, true)?;
            }
            write(record, false)
        });
        self.next = cut.break_value().map_or(Next::Trailer, |last| Next::Records(Some(last)));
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
