//! The payloads of WAL records in etcd's encoding: metadata, entries, hard states and snapshot records.
//!
//! Every field is always written, even an entry's empty data, so that one record type cannot be mistaken for another.
//! The checksum does not cover the type, and an entry without a data field would decode as a hard state.

use bytes::Bytes;
use prost::Message;

use crate::fields::Head;
use crate::log::{ConfState, Entry, EntryKind, HardState, SnapshotMeta};
use crate::proto::raftpb;
use crate::types::{ClusterId, LogIndex, NodeId, Term};

use super::NUMBER_MAX;
use super::record::{RecordKind, framed_bytes_max, put_record};

/// The maximum encoded size of an entry before its data: three varint fields, and the data's key and length.
const ENTRY_HEAD_BYTES_MAX: usize = 2 + 11 + 11 + 1 + 10;

/// A value to be written to the WAL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Payload {
    Entry(Entry),
    HardState(HardState),
    /// A snapshot record. Boxed, because it is large and rare.
    Snapshot(Box<SnapshotMeta>),
}

impl Payload {
    /// Returns an upper bound on the size of the framed record.
    pub(super) fn framed_bytes_max(&self) -> u64 {
        framed_bytes_max(match self {
            Payload::Entry(entry) => ENTRY_HEAD_BYTES_MAX + entry.data.len(),
            Payload::HardState(_) => 3 * 11,
            Payload::Snapshot(snapshot) => snapshot_message(snapshot).encoded_len(),
        })
    }

    /// Appends the framed record.
    pub(super) fn put(&self, out: &mut Vec<u8>, running_crc: &mut u32) {
        match self {
            Payload::Entry(entry) => put_entry(entry, out, running_crc),
            Payload::HardState(state) => {
                put_message(out, running_crc, RecordKind::HardState, &hard_state_message(state));
            }
            Payload::Snapshot(snapshot) => {
                put_message(out, running_crc, RecordKind::Snapshot, &snapshot_message(snapshot))
            }
        }
    }
}

/// Appends the framed record of an entry.
pub(super) fn put_entry(entry: &Entry, out: &mut Vec<u8>, running_crc: &mut u32) {
    let head = entry_head(entry);
    let head = head.bytes();
    put_record(out, running_crc, RecordKind::Entry, head.len() + entry.data.len(), |out| {
        out.extend_from_slice(head);
        out.extend_from_slice(&entry.data);
    });
}

/// Appends a segment header: the running checksum, the member and cluster IDs, and the state to carry over.
///
/// The very first segment starts with a snapshot record at index 0 and term 0. Later ones start with the current hard
/// state, if there is one.
pub(super) fn put_header(
    out: &mut Vec<u8>,
    running_crc: &mut u32,
    node_id: NodeId,
    cluster_id: ClusterId,
    first: bool,
    hard_state: HardState,
) {
    put_record(out, running_crc, RecordKind::Crc, 0, |_| ());
    let metadata = raftpb::Metadata { node_id: Some(node_id.0), cluster_id: Some(cluster_id.0) };
    put_message(out, running_crc, RecordKind::Metadata, &metadata);
    if first {
        Payload::Snapshot(Box::default()).put(out, running_crc);
    }
    if hard_state != HardState::default() {
        Payload::HardState(hard_state).put(out, running_crc);
    }
}

/// An upper bound of what [`put_header`] appends.
pub(super) fn header_bytes_max() -> u64 {
    framed_bytes_max(0) + 2 * framed_bytes_max(22) + framed_bytes_max(33)
}

fn put_message(out: &mut Vec<u8>, running_crc: &mut u32, kind: RecordKind, message: &impl Message) {
    put_record(out, running_crc, kind, message.encoded_len(), |out| {
        // `encode` fails only if the buffer is too small, and a `Vec` grows.
        message.encode(out).unwrap_or_else(|_| unreachable!("a vector grows"));
    });
}

/// Everything of an entry that comes before its data, in the encoding of [`raftpb::Entry`].
pub(super) fn entry_head(entry: &Entry) -> Head<ENTRY_HEAD_BYTES_MAX> {
    let mut head = Head::new();
    head.always(
        1,
        match entry.kind {
            EntryKind::Normal => 0,
            EntryKind::ConfChange => 1,
            EntryKind::ConfChangeV2 => 2,
        },
    );
    head.always(2, entry.term.0);
    head.always(3, entry.index.0);
    head.length(4, entry.data.len());
    head
}

pub(super) fn hard_state_message(state: &HardState) -> raftpb::HardState {
    raftpb::HardState { term: Some(state.term.0), vote: Some(state.vote.0), commit: Some(state.commit.0) }
}

pub(super) fn snapshot_message(snapshot: &SnapshotMeta) -> raftpb::SnapshotMark {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let conf_state = (snapshot.index > LogIndex(0)).then(|| raftpb::ConfState {
        voters: ids(&snapshot.conf_state.voters),
        learners: ids(&snapshot.conf_state.learners),
        voters_outgoing: ids(&snapshot.conf_state.voters_outgoing),
        learners_next: ids(&snapshot.conf_state.learners_next),
        auto_leave: Some(snapshot.conf_state.auto_leave),
    });
    raftpb::SnapshotMark { index: Some(snapshot.index.0), term: Some(snapshot.term.0), conf_state }
}

/// Decodes a message, and returns `None` if it has unknown, repeated or overlong fields.
pub(super) fn decode<M: Message + Default>(data: Bytes) -> Option<M> {
    let data_bytes = data.len();
    let message = M::decode(data).ok()?;
    (message.encoded_len() == data_bytes).then_some(message)
}

/// Converts a number from disk to an index, unless it is so large that incrementing it could overflow.
fn log_index(number: u64) -> Option<LogIndex> {
    (number <= NUMBER_MAX).then_some(LogIndex(number))
}

/// Decodes the member and cluster IDs of a metadata record.
pub(super) fn decode_metadata(data: Bytes) -> Option<(NodeId, ClusterId)> {
    let message: raftpb::Metadata = decode(data)?;
    Some((NodeId(message.node_id?), ClusterId(message.cluster_id?)))
}

/// Decodes an entry; its data shares the memory of `data`.
pub(super) fn decode_entry(data: Bytes) -> Option<Entry> {
    let message: raftpb::Entry = decode(data)?;
    let kind = match message.r#type? {
        0 => EntryKind::Normal,
        1 => EntryKind::ConfChange,
        2 => EntryKind::ConfChangeV2,
        _ => return None,
    };
    Some(Entry { term: Term(message.term?), index: log_index(message.index?)?, kind, data: message.data? })
}

/// Decodes a hard state.
pub(super) fn decode_hard_state(data: Bytes) -> Option<HardState> {
    let message: raftpb::HardState = decode(data)?;
    Some(HardState { term: Term(message.term?), vote: NodeId(message.vote?), commit: LogIndex(message.commit?) })
}

/// Decodes a snapshot record. Only the one at index 0 and term 0 may lack a configuration.
pub(super) fn decode_snapshot(data: Bytes) -> Option<SnapshotMeta> {
    let message: raftpb::SnapshotMark = decode(data)?;
    let (index, term) = (log_index(message.index?)?, Term(message.term?));
    let Some(conf) = message.conf_state else {
        let is_start = index == LogIndex(0) && term == Term(0);
        return is_start.then(SnapshotMeta::default);
    };
    let ids = |nodes: Vec<u64>| nodes.into_iter().map(NodeId).collect();
    let conf_state = ConfState {
        voters: ids(conf.voters),
        learners: ids(conf.learners),
        voters_outgoing: ids(conf.voters_outgoing),
        learners_next: ids(conf.learners_next),
        auto_leave: conf.auto_leave?,
    };
    Some(SnapshotMeta { index, term, conf_state })
}
