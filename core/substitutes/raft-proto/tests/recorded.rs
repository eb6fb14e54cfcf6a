//! Members that were built with the published crate read what this one writes, and the other way round: the bytes here
//! were written by raft-proto 0.7.0 with prost 0.11.

use std::fmt::Debug;

use prost::Message as Encoded;
use raft_proto::prelude::*;

/// The first has every field, the second the largest numbers.
fn same<M: Encoded + PartialEq + Default + Debug>(messages: [M; 2], recorded: [&str; 2]) {
    for (message, recorded) in messages.into_iter().zip(recorded) {
        let bytes = message.encode_to_vec();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, recorded, "{message:?}");
        assert_eq!(M::decode(&bytes[..]).as_ref(), Ok(&message));
    }
    assert!(M::default().encode_to_vec().is_empty());
}

fn conf_state() -> ConfState {
    ConfState {
        voters: vec![1, 300, u64::MAX],
        learners: vec![4],
        voters_outgoing: vec![1, 2],
        learners_next: vec![2],
        auto_leave: true,
    }
}

fn entry() -> Entry {
    Entry { entry_type: 1, term: 2, index: 300, data: b"data".to_vec(), context: b"context".to_vec(), sync_log: true }
}

fn snapshot() -> Snapshot {
    let metadata = SnapshotMetadata { conf_state: Some(conf_state()), index: 300, term: 2 };
    Snapshot { data: b"state".to_vec(), metadata: Some(metadata) }
}

#[test]
fn entries_are_as_recorded() {
    let large = Entry { entry_type: 2, term: u64::MAX, index: u64::MAX, ..Entry::default() };
    same(
        [entry(), large],
        ["0801100218ac0222046461746128013207636f6e74657874", "080210ffffffffffffffffff0118ffffffffffffffffff01"],
    );
}

#[test]
fn snapshots_are_as_recorded() {
    let metadata = SnapshotMetadata { conf_state: Some(ConfState::default()), index: u64::MAX, term: u64::MAX };
    let large = Snapshot { data: Vec::new(), metadata: Some(metadata) };
    same(
        [snapshot(), large],
        [
            "0a05737461746512220a1b0a0d01ac02ffffffffffffffffff011201041a020102220102280110ac021802",
            "12180a0010ffffffffffffffffff0118ffffffffffffffffff01",
        ],
    );
}

#[test]
fn messages_are_as_recorded() {
    let all = Message {
        msg_type: 3,
        to: 1,
        from: 2,
        term: 3,
        log_term: 4,
        index: 5,
        entries: vec![entry(), Entry::default()],
        commit: 6,
        commit_term: 7,
        snapshot: Some(snapshot()),
        request_snapshot: 8,
        reject: true,
        reject_hint: 9,
        context: b"context".to_vec(),
        deprecated_priority: 10,
        priority: 11,
    };
    let large = Message { msg_type: 18, to: u64::MAX, term: 1 << 63, priority: -1, ..Message::default() };
    same(
        [all, large],
        [
            "0803100118022003280430053a180801100218ac0222046461746128013207636f6e746578743a0040064a2b0a057374\
         61746512220a1b0a0d01ac02ffffffffffffffffff011201041a020102220102280110ac021802500158096207636f6e\
         746578746808700a780780010b",
            "081210ffffffffffffffffff0120808080808080808080018001ffffffffffffffffff01",
        ],
    );
}

#[test]
fn hard_states_are_as_recorded() {
    let all = HardState { term: 1, vote: 300, commit: 3 };
    let large = HardState { term: u64::MAX, vote: u64::MAX, commit: u64::MAX };
    same([all, large], ["080110ac021803", "08ffffffffffffffffff0110ffffffffffffffffff0118ffffffffffffffffff01"]);
}

#[test]
fn changes_of_one_member_are_as_recorded() {
    let all = ConfChange { change_type: 2, node_id: 300, context: b"context".to_vec(), id: 7 };
    let large = ConfChange { change_type: 1, node_id: u64::MAX, id: u64::MAX, ..ConfChange::default() };
    same([all, large], ["0807100218ac022207636f6e74657874", "08ffffffffffffffffff01100118ffffffffffffffffff01"]);
}

#[test]
fn changes_of_many_members_are_as_recorded() {
    let single = |change_type, node_id| ConfChangeSingle { change_type, node_id };
    let changes = vec![single(0, 1), single(1, 2), single(2, 300)];
    let all = ConfChangeV2 { transition: 2, changes, context: b"context".to_vec() };
    let large = ConfChangeV2 { transition: 1, changes: vec![single(1, u64::MAX)], context: Vec::new() };
    same(
        [all, large],
        ["0802120210011204080110021205080210ac021a07636f6e74657874", "0801120d080110ffffffffffffffffff01"],
    );
}
