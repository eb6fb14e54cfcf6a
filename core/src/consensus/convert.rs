//! Conversions between raft-rs's types and the core's.
//!
//! The conf change type for adding a learner is 2 in raft-rs and 3 in etcd. The WAL and the state machine use etcd's
//! numbers; raft-rs and the messages between members use raft-rs's.

use bytes::Bytes;
use prost::Message as _;
use protobuf::Message;
use raft::eraftpb;

use super::wire;
use crate::digest::Digest;
use crate::fields::Malformed;
use crate::log::{ConfState, Entry, EntryKind, HardState, SnapshotMeta};
use crate::proto::raftpb;
use crate::types::{LogIndex, NodeId, Term};

/// etcd's number for "add a learner" (contract, section 7).
const ETCD_ADD_LEARNER: i32 = 3;
/// etcd's number for "change a member's addresses"; raft-rs has no such change.
const ETCD_UPDATE: i32 = 2;

/// Converts a raft-rs entry to the core's type. The entry must not be a stub.
pub(super) fn entry_from_raft(entry: eraftpb::Entry) -> Entry {
    assert!(!wire::is_stub(&entry), "its data stands elsewhere");
    let kind = match entry.entry_type {
        1 => EntryKind::ConfChange,
        2 => EntryKind::ConfChangeV2,
        _ => EntryKind::Normal,
    };
    let data = match kind {
        EntryKind::ConfChange => conf_change_to_etcd(&entry.data),
        EntryKind::Normal | EntryKind::ConfChangeV2 => Bytes::from(entry.data),
    };
    Entry { term: Term(entry.term), index: LogIndex(entry.index), kind, data }
}

/// Converts an entry to raft-rs's type. A normal entry with data becomes a stub without the data.
#[inline]
pub(super) fn entry_to_raft(entry: &Entry) -> eraftpb::Entry {
    if entry.kind == EntryKind::Normal && !entry.data.is_empty() {
        return wire::stub(entry.term, entry.index);
    }
    all_to_raft(entry)
}

/// Converts an entry to raft-rs's type, including its data.
fn all_to_raft(entry: &Entry) -> eraftpb::Entry {
    let (entry_type, data) = match entry.kind {
        EntryKind::Normal => (0, entry.data.to_vec()),
        EntryKind::ConfChange => (1, conf_change_from_etcd(&entry.data)),
        EntryKind::ConfChangeV2 => (2, entry.data.to_vec()),
    };
    eraftpb::Entry { entry_type, term: entry.term.0, index: entry.index.0, data, ..Default::default() }
}

/// Returns a digest of an entry's kind and data, with which observers compare logs.
pub(crate) fn entry_digest(entry: &Entry) -> Digest {
    Digest::of(&entry.data).then(Digest(match entry.kind {
        EntryKind::Normal => 0,
        EntryKind::ConfChange => 1,
        EntryKind::ConfChangeV2 => 2,
    }))
}

/// Decodes a raft-rs protobuf message.
pub(super) fn read<M: Message + Default>(bytes: &[u8]) -> Result<M, Malformed> {
    let mut message = M::default();
    message.merge_from_bytes(bytes).map_err(|_| Malformed)?;
    Ok(message)
}

/// Encodes a raft-rs protobuf message.
pub(super) fn write(message: &impl Message) -> Vec<u8> {
    message.write_to_bytes().expect("a vector has room")
}

fn conf_change_to_etcd(data: &[u8]) -> Bytes {
    let Ok(change) = read::<eraftpb::ConfChange>(data) else {
        return Bytes::copy_from_slice(data);
    };
    let number = if change.change_type == 2 { ETCD_ADD_LEARNER } else { change.change_type };
    let etcd = raftpb::ConfChange {
        id: Some(change.id),
        r#type: Some(number),
        node_id: Some(change.node_id),
        context: Some(Bytes::from(change.context)),
    };
    Bytes::from(etcd.encode_to_vec())
}

/// Re-encodes a conf change from etcd's encoding to raft-rs's. Data that cannot be converted is copied unchanged.
pub(super) fn conf_change_from_etcd(data: &[u8]) -> Vec<u8> {
    to_raft_conf_change(data).map_or_else(|| data.to_vec(), |change| write(&change))
}

/// Decodes a conf change in etcd's encoding into raft-rs's type. Returns `None` if it is malformed or only updates a
/// member's addresses.
pub(super) fn to_raft_conf_change(data: &[u8]) -> Option<eraftpb::ConfChange> {
    let change = raftpb::ConfChange::decode(data).ok()?;
    let change_type = match change.r#type() {
        0 => 0,
        1 => 1,
        ETCD_ADD_LEARNER => 2,
        ETCD_UPDATE => return None,
        _ => return None,
    };
    Some(eraftpb::ConfChange {
        change_type,
        node_id: change.node_id(),
        id: change.id(),
        context: change.context().to_vec(),
    })
}

/// Converts a raft-rs hard state to the core's type.
pub(super) fn hard_state_from_raft(state: &eraftpb::HardState) -> HardState {
    HardState { term: Term(state.term), vote: NodeId(state.vote), commit: LogIndex(state.commit) }
}

/// Converts a hard state to raft-rs's type.
pub(super) fn hard_state_to_raft(state: HardState) -> eraftpb::HardState {
    eraftpb::HardState { term: state.term.0, vote: state.vote.0, commit: state.commit.0 }
}

/// Converts a raft-rs configuration to the core's type, and sorts each list, which raft-rs keeps in hash order.
pub(super) fn conf_state_from_raft(state: &eraftpb::ConfState) -> ConfState {
    let sorted = |ids: &[u64]| {
        let mut ids: Vec<NodeId> = ids.iter().map(|id| NodeId(*id)).collect();
        ids.sort_unstable();
        ids
    };
    ConfState {
        voters: sorted(&state.voters),
        learners: sorted(&state.learners),
        voters_outgoing: sorted(&state.voters_outgoing),
        learners_next: sorted(&state.learners_next),
        auto_leave: state.auto_leave,
    }
}

/// Converts a configuration to raft-rs's type.
pub(super) fn conf_state_to_raft(state: &ConfState) -> eraftpb::ConfState {
    let ids = |ids: &[NodeId]| ids.iter().map(|id| id.0).collect();
    eraftpb::ConfState {
        voters: ids(&state.voters),
        learners: ids(&state.learners),
        voters_outgoing: ids(&state.voters_outgoing),
        learners_next: ids(&state.learners_next),
        auto_leave: state.auto_leave,
    }
}

/// Converts raft-rs snapshot metadata to the core's type.
pub(super) fn meta_from_raft(meta: &eraftpb::SnapshotMetadata) -> SnapshotMeta {
    let conf_state = meta.conf_state.as_ref().map(conf_state_from_raft).unwrap_or_default();
    SnapshotMeta { index: LogIndex(meta.index), term: Term(meta.term), conf_state }
}

/// Converts snapshot metadata to raft-rs's type.
pub(super) fn meta_to_raft(meta: &SnapshotMeta) -> eraftpb::SnapshotMetadata {
    eraftpb::SnapshotMetadata {
        conf_state: Some(conf_state_to_raft(&meta.conf_state)),
        index: meta.index.0,
        term: meta.term.0,
    }
}

/// Returns the name of a Raft message type, for traces.
pub(super) fn kind_name(msg_type: i32) -> &'static str {
    match msg_type {
        3 => "append",
        4 => "append-reply",
        5 => "vote",
        6 => "vote-reply",
        7 => "snapshot",
        8 => "heartbeat",
        9 => "heartbeat-reply",
        14 => "timeout-now",
        17 => "pre-vote",
        18 => "pre-vote-reply",
        _ => "raft-other",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_has_number_three_on_disk_and_two_in_raft_rs() {
        let change = eraftpb::ConfChange { change_type: 2, node_id: 7, id: 1, context: vec![1, 2] };
        let raft_entry = eraftpb::Entry { entry_type: 1, data: change.encode_to_vec(), ..Default::default() };
        let entry = entry_from_raft(raft_entry.clone());
        assert_eq!(raftpb::ConfChange::decode(entry.data.clone()).unwrap().r#type(), 3);
        assert_eq!(entry_to_raft(&entry).data, raft_entry.data);
    }

    #[test]
    fn an_address_change_never_reaches_raft_rs() {
        let etcd = raftpb::ConfChange { r#type: Some(ETCD_UPDATE), node_id: Some(7), ..Default::default() };
        assert_eq!(to_raft_conf_change(&etcd.encode_to_vec()), None);
    }

    #[test]
    fn configurations_come_back_sorted() {
        let state = eraftpb::ConfState { voters: vec![3, 1, 2], ..Default::default() };
        assert_eq!(conf_state_from_raft(&state).voters, vec![NodeId(1), NodeId(2), NodeId(3)]);
    }
}
