//! Tests that the work on the node's thread is bounded by the size of values, too.

use super::*;
use crate::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::proto::etcdserverpb::request_op::Request as Op;
use crate::state_machine::footprint::{Footprint, Growth, long_read};

/// Returns a store with ten values of 100 KiB.
fn with_large_values() -> StateMachine {
    let mut machine = StateMachine::default();
    for n in 0..10 {
        let put = Some(put(&format!("k{n}"), &"v".repeat(100 << 10)));
        machine.apply(machine.applied().next(), &pb::InternalRaftRequest { put, ..Default::default() }.into());
    }
    machine
}

fn txn(compare: Vec<pb::Compare>, operations: Vec<Op>) -> Command<'static> {
    let success = operations.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    let txn = Some(pb::TxnRequest { compare, success, failure: Vec::new() });
    pb::InternalRaftRequest { txn, ..Default::default() }.into()
}

#[test]
fn only_a_compare_that_orders_values_pays_for_their_whole_length() {
    for (result, slices, is_admitted) in [(CompareResult::NotEqual, 1, true), (CompareResult::Greater, 10, false)] {
        let compare = pb::Compare {
            result: result.into(),
            target: CompareTarget::Value.into(),
            key: bytes("k"),
            range_end: bytes("l"),
            target_union: Some(TargetUnion::Value(bytes("a"))),
        };
        let (mut machine, command) = (with_large_values(), txn(vec![compare; 2], Vec::new()));
        assert_eq!(
            Footprint::of(&command).check_scans(&machine.view(), 1_000, Growth::default()).is_some(),
            is_admitted
        );
        assert_eq!((1..100).find(|_| machine.prepare(&command, 200).is_last), Some(slices));
        let applied = machine.apply(machine.applied().next(), &command);
        assert!(matches!(applied.result, Ok(Response::Txn(response)) if response.succeeded));
    }
}

/// Contract, section 1.1 Scans: each such compare may decompress the whole value.
#[test]
fn compares_that_order_the_value_of_a_single_key_count_against_the_scan_limit() {
    let view = with_large_values().view();
    let is_admitted = |result: CompareResult, nested: usize, new_keys: u64| {
        let compare = pb::Compare {
            result: result.into(),
            target: CompareTarget::Value.into(),
            key: bytes("k0"),
            range_end: bytes(""),
            target_union: Some(TargetUnion::Value(bytes("a"))),
        };
        let inner = Op::RequestTxn(pb::TxnRequest { compare: vec![compare; 3], ..Default::default() });
        let growth = Growth { keys: new_keys, ..Growth::default() };
        Footprint::of(&txn(Vec::new(), vec![inner; nested])).check_scans(&view, 1_000, growth).is_some()
    };
    assert!(is_admitted(CompareResult::Greater, 3, 0));
    assert!(is_admitted(CompareResult::Greater, 3, 500), "new keys do not lengthen the scan of a single key");
    assert!(is_admitted(CompareResult::NotEqual, 60, 0));
    assert!(!is_admitted(CompareResult::Greater, 4, 0));
    assert!(!is_admitted(CompareResult::Less, 60, 0));
}

#[test]
fn puts_that_keep_large_values_are_applied_in_slices() {
    let keep = |n| Op::RequestPut(pb::PutRequest { ignore_value: true, ..put(&format!("k{n}"), "") });
    let (mut machine, command) = (with_large_values(), txn(Vec::new(), (0..10).map(keep).collect()));
    assert_eq!((1..100).find(|_| machine.prepare(&command, 200).is_last), Some(5));
}

#[test]
fn a_response_with_many_bytes_of_values_is_left_to_the_driver() {
    let view = with_large_values().view();
    let is_long = |command: Command<'_>| long_read(&command, &view, 500, 500, false).is_some();
    let alone = |delete| pb::InternalRaftRequest { delete_range: Some(delete), ..Default::default() }.into();
    assert!(is_long(alone(delete("k", "l"))));
    assert!(!is_long(alone(delete("k", "k3"))));
    assert!(!is_long(alone(pb::DeleteRangeRequest { prev_kv: false, ..delete("k", "l") })));
    let overwrite = Op::RequestPut(pb::PutRequest { prev_kv: true, ..put("k0", "") });
    for op in [overwrite, Op::RequestRange(range("k0", "")), Op::RequestDeleteRange(delete("k0", ""))] {
        assert_eq!([2, 6].map(|count| is_long(txn(Vec::new(), vec![op.clone(); count]))), [false, true]);
    }
    let list = |keys_only| txn(Vec::new(), vec![Op::RequestRange(pb::RangeRequest { keys_only, ..everything() })]);
    assert_eq!([true, false].map(list).map(is_long), [false, true]);
}

/// Contract, section 1, "Large reads": only a response that the driver computes is encoded in pieces.
#[test]
fn a_response_with_many_copies_of_a_value_that_its_transaction_puts_is_left_to_the_driver() {
    let view = StateMachine::default().view();
    let is_long = |read: pb::RangeRequest, count: usize| {
        let mut operations = vec![Op::RequestPut(put("k", &"v".repeat(100 << 10)))];
        operations.extend(vec![Op::RequestRange(read); count]);
        long_read(&txn(Vec::new(), operations), &view, 500, 500, false).is_some()
    };
    for read in [range("k", ""), range("k", "l")] {
        assert_eq!([2, 100].map(|count| is_long(read.clone(), count)), [false, true]);
        assert!(!is_long(pb::RangeRequest { keys_only: true, ..read }, 100));
    }
}

/// Contract, section 1, "Large reads": with nesting, a transaction can have far more than `--max-txn-ops` operations.
#[test]
fn a_response_with_many_short_values_is_left_to_the_driver() {
    let mut machine = Machine::new();
    machine.put("k", &"v".repeat(1_000));
    let get = pb::RequestOp { request: Some(Op::RequestRange(range("k", ""))) };
    let nested = Op::RequestTxn(pb::TxnRequest { success: vec![get; 64], ..Default::default() });
    let view = machine.machine.view();
    let is_long = |count| long_read(&txn(Vec::new(), vec![nested.clone(); count]), &view, 500, 500, false).is_some();
    assert_eq!([2, 64].map(is_long), [false, true]);
}

#[test]
fn the_writes_of_an_entry_do_not_hide_the_bytes_that_it_sweeps() {
    let mut machine = Machine::new();
    for _ in 0..50 {
        machine.put("k", &"v".repeat(1_000));
    }
    machine.compact(51).unwrap();
    let before = machine.machine.view();
    machine.put("other", &"v".repeat(100_000));
    let after = machine.machine.view();
    assert!(after.stored_bytes() > before.stored_bytes());
    assert_eq!(
        after.swept_bytes() - before.swept_bytes(),
        16 * before.store.mvcc.newest(b"k").unwrap().logical_bytes().unsigned_abs()
    );
}

#[test]
fn a_slice_that_a_sweep_has_overtaken_is_stored_only_as_far_as_its_bases_exist() {
    let mut machine = StateMachine::default();
    let value: String = (0..500).map(|n| crate::seed::draw(0, &[n]).to_string()).collect();
    for _ in 0..3 {
        let put = Some(put("k", &value));
        machine.apply(machine.applied().next(), &pb::InternalRaftRequest { put, ..Default::default() }.into());
    }
    let history = machine.view().store.mvcc.history.clone();
    let slice =
        crate::state_machine::Compressor::new(0).compress_slice(history, machine.view().auth().sharing(), u64::MAX);
    let compaction = Some(pb::CompactionRequest { revision: 3, physical: false });
    machine.apply(machine.applied().next(), &pb::InternalRaftRequest { compaction, ..Default::default() }.into());
    assert_eq!(machine.view().swept_records(), 1);
    assert_eq!(machine.store_compressed(slice), Default::default());
    assert_eq!(machine.recompute_digest(), machine.digest());
    assert!(machine.view().unexamined_bytes() > 0, "the next slice examines the others again");
}
